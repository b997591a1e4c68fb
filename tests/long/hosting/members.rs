//! Tests a buyer's members on a cluster with TLS: invitations, browser sessions, the options of keys, and removal.

use rowen_lab::load::Chat;
use serde_json::json;

use super::fixture::{ask_until, connect, sell_chat, slow_chat, submit_batch};
use crate::curl::Curl;
use crate::group::Group;
use crate::rig::{shared, wait};

/// The text between `start` and the next `end`.
fn between<'a>(text: &'a str, start: &str, end: char) -> &'a str {
    text.split_once(start).expect(text).1.split(end).next().unwrap()
}

#[test]
fn a_removed_member_loses_its_token_its_browser_and_its_keys() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start_secure(folder.path(), 1);
    group.start_agents(1);
    let store = folder.path().join("store");
    let gateway = Curl::new(group.start_gateway("g1", &["--batch-store", store.to_str().unwrap()]));
    let others = connect(&gateway, &sell_chat(&group, &json!({})));
    let replica = Curl::new(format!("https://{}", group.addrs[0])).with(&["--insecure"]);
    let bearer = |token: &str| replica.header(&format!("Authorization: Bearer {token}"));
    // Returns clients with the member's token and with its browser's session.
    let accept = |url: &str| {
        let (form, jar) = (
            format!("with=link&{}", url.split_once('?').unwrap().1),
            folder.path().join("cookies"),
        );
        let browser = replica
            .header("Sec-Fetch-Site: same-origin")
            .with(&["--cookie-jar", jar.to_str().unwrap()]);
        let page =
            browser.upload("/console/sign-in", "application/x-www-form-urlencoded", &form).body;
        let cookies = std::fs::read_to_string(jar).unwrap();
        [
            format!("rowen_{}", between(&page, ">rowen_", '<')),
            between(&cookies, "rowen_console\t", '\n').to_owned(),
        ]
        .map(|token| bearer(&token))
    };
    let [ann, _] = accept(&group.ok(&["member", "invite", "ann", "--admin", "--tenant", "acme"]));
    let invited = ann.post("/v1/members", &json!({"name": "bob"})).json();
    let [bob, browser] = accept(invited["url"].as_str().unwrap());
    assert_eq!(browser.get("/v1/whoami").json(), bob.get("/v1/whoami").json());

    let created = bob.post("/v1/keys", &json!({"name": "bobs", "inference_only": true})).json();
    let key = connect(&gateway, created["secret"].as_str().unwrap());
    ask_until(&key, "chat", 200);
    assert_eq!([key.get("/v1/files").status, key.get("/v1/batches").status], [403; 2]);
    assert_eq!(bob.post("/v1/keys/app/revoke", &json!({})).error(), "403 not_administrator");
    let created = bob.post("/v1/keys", &json!({"name": "limited", "models": ["chat"]})).json();
    let limited = connect(&gateway, created["secret"].as_str().unwrap());
    let line = Chat { stream: false, ..slow_chat(10, 50) };
    let [foreign, own] = [(&others, 1), (&limited, 40)].map(|(client, lines)| {
        format!("/v1/batches/{}", submit_batch(&group, client, &line, lines))
    });
    assert_eq!([&foreign, &own].map(|batch| limited.get(batch).status), [404, 200]);
    let input = others.get(&foreign).json()["input_file_id"].as_str().unwrap().to_owned();
    assert_eq!(limited.get(&format!("/v1/files/{input}/content")).status, 404);
    assert_eq!(limited.get("/v1/balance").json()["remaining"], json!(null));
    let job = json!({"name": "left", "hold": true, "command": "true"});
    bob.post("/v1/jobs", &job).json();

    let planned = group.ok(&["member", "remove", "bob", "--tenant", "acme", "--dry-run"]);
    assert!(planned.contains("1 unfinished job"), "{planned}");
    assert!(!planned.contains("stop batch"), "{planned}");
    let removed = ann.send("DELETE", "/v1/members/bob", &json!({})).json();
    assert!(removed["warnings"][0].as_str().unwrap().contains("1 unfinished job"), "{removed}");
    assert_eq!([bob, browser].map(|client| client.get("/v1/whoami").status), [401; 2]);
    ask_until(&key, "chat", 401);
    ask_until(&others, "chat", 200);
    ask_until(&limited, "chat", 401);
    wait("the removed member's batch to finish", 30, || {
        (others.get(&own).json()["request_counts"]["completed"] == 40).then_some(())
    });
    assert_eq!(ann.post("/v1/members", &json!({"name": "bob"})).error(), "409 member_has_jobs");
    ann.post("/v1/jobs/1/cancel", &json!({})).json();

    let rotated = ann.post("/v1/members/ann/rotate", &json!({})).json();
    assert_eq!(ann.get("/v1/whoami").status, 401);
    let members = bearer(rotated["token"].as_str().unwrap()).get("/v1/members");
    assert_eq!(members.json()["members"].as_array().unwrap().len(), 1);
}
