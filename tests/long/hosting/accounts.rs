//! Tests that all purchases share one balance, and that a seller can suspend and close a buyer.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    thread,
};

use rowen_lab::load::Chat;
use serde_json::{Value, json};

use super::fixture::{
    ask_until, billed, connect, engine, metric, sell_chat, slow_chat, submit_batch, wait_ready,
};
use crate::buyer::{Buyer, key, reachable, ssh};
use crate::curl::Curl;
use crate::group::Group;
use crate::rig::{shared, text, wait};

const CHAT: &str = "/v1/chat/completions";

#[test]
fn an_upload_that_a_suspension_overtakes_names_the_suspension() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(1);
    let store = folder.path().join("store");
    let url = group.start_gateway("g1", &["--batch-store", store.to_str().unwrap()]);
    let secret = sell_chat(&group, &json!({}));
    connect(&Curl::new(url.clone()), &secret);
    let line = json!({"custom_id": "1", "body": {"model": "chat", "messages": [{"role": "user", "content": "Hi"}]}});
    let part = "--b\r\nContent-Disposition: form-data; name=";
    let form = format!(
        "{part}\"purpose\"\r\n\r\nbatch\r\n{part}\"file\"; filename=\"in.jsonl\"\r\n\r\n{line}\r\n--b--\r\n"
    );

    // The gateway asks for the body only after it has admitted the request.
    let mut upload = TcpStream::connect(url.trim_start_matches("http://")).unwrap();
    let head = format!(
        "POST /v1/files HTTP/1.1\r\nHost: g1\r\nAuthorization: Bearer {secret}\r\nConnection: close\r\n\
         Content-Type: multipart/form-data; boundary=b\r\nContent-Length: {}\r\nExpect: 100-continue\r\n\r\n",
        form.len()
    );
    upload.write_all(head.as_bytes()).unwrap();
    let mut interim = [0; 12];
    upload.read_exact(&mut interim).unwrap();
    assert_eq!(text(&interim), "HTTP/1.1 100");
    group.ok(&["buyer", "suspend", "acme", "--yes"]);
    upload.write_all(form.as_bytes()).unwrap();
    let mut answer = String::new();
    upload.read_to_string(&mut answer).unwrap();
    assert!(answer.contains("HTTP/1.1 403") && answer.contains("account_suspended"), "{answer}");
}

#[test]
fn a_request_and_a_lease_each_get_nearly_the_whole_balance_but_not_both() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(2);
    let store = folder.path().join("store");
    let flags = ["--batch-store", store.to_str().unwrap()];
    let gateways = ["g1", "g2"].map(|name| Curl::new(group.start_gateway(name, &flags)));
    let secret = sell_chat(&group, &json!({}));
    let instance = engine(&wait_ready(&group, "chat", 1)[0]);
    group.ok(&["buyer", "set", "acme", "--credit", "1"]);
    group.ok(&[
        "price",
        "set",
        "H100",
        "--kind",
        "spot",
        "--per-gpu-hour",
        "0.1",
        "--notice",
        "2s",
    ]);
    let clients = gateways.map(|gateway| connect(&gateway, &secret));
    let wait_balance = |dollars: &str| {
        let has = |client: &Curl| client.get("/v1/balance").json()["remaining"] == dollars;
        wait("the balance", 10, || clients.iter().all(has).then_some(()));
    };
    wait_balance("1");
    let buyer = Buyer::of(&group, "acme");
    let quote = buyer.json(&["quote", "--shape", "1xnode", "--for", "1h", "--kind", "spot"]);
    let buy = || buyer.rowen(&["lease", "buy", quote["quote"]["body"]["quote"].as_str().unwrap()]);

    // The answer costs $0.606 and takes six seconds. The lease costs $0.80.
    let body = Chat { stream: false, ..slow_chat(300, 20) }.body();
    thread::scope(|scope| {
        let answer = scope.spawn(|| clients[0].upload(CHAT, "application/json", &body));
        wait("the answer to begin", 10, || {
            (metric(&instance, "vllm:generation_tokens_total") > 5.0).then_some(())
        });
        let refusal = text(&buy().stderr);
        assert!(refusal.contains("requests in progress have reserved"), "{refusal}");
        assert_eq!(answer.join().unwrap().json()["usage"]["completion_tokens"], 300);
    });
    wait_balance("0.394");
    group.ok(&["buyer", "paid", "acme", "0.406", "--reference", "wire"]);
    assert!(buy().status.success());
    wait_balance("0");
    assert_eq!(ask_until(&clients[1], "chat", 429).error(), "429 insufficient_quota");

    // Each line costs $0.203, which is more than a gateway's share.
    group.ok(&["buyer", "paid", "acme", "0.6", "--reference", "card"]);
    wait_balance("0.6");
    let id = submit_batch(&group, &clients[0], &Chat { stream: false, ..slow_chat(200, 0) }, 3);
    let batch = || clients[0].get(&format!("/v1/batches/{id}")).json();
    wait("two lines", 20, || (batch()["request_counts"]["completed"] == 2).then_some(()));
    wait("the reason", 20, || (batch()["wait_reason"] == "insufficient_quota").then_some(()));
}

#[test]
fn a_suspension_stops_everything_reversibly_and_closing_keeps_only_the_bills() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(2);
    let store = folder.path().join("store");
    let gateway = Curl::new(group.start_gateway("g1", &["--batch-store", store.to_str().unwrap()]));
    let client = connect(&gateway, &sell_chat(&group, &json!({})));
    group.ok(&["price", "set", "H100", "--kind", "spot", "--notice", "2s", "--per-gpu-hour", "1"]);
    let (buyer, key) = (Buyer::of(&group, "acme"), key(&group.folder));
    let public = key.as_ref().map(|key| format!("{key}.pub"));
    let keys: Vec<&str> = public.iter().flat_map(|public| ["--ssh-key", public]).collect();
    buyer.buy(&["--shape", "1xnode", "--for", "1h", "--kind", "spot"], &keys);
    buyer.wait_lease("the hand-over", |lease| lease["state"] == "active");
    buyer.json(&["submit", "--queue", "@leased", "--gpus", "1", "--", "sleep", "600"]);
    group.wait_state("1", "running");
    let logs_in =
        |node: &Value, key: &str| ssh(node, key, "true").output().unwrap().status.success();
    let access = key.map(|key| (reachable(&buyer), key));
    assert!(access.iter().all(|(node, key)| logs_in(node, key)));
    ask_until(&client, "chat", 200);
    let id = submit_batch(&group, &client, &Chat { stream: false, ..slow_chat(10, 50) }, 2_000);
    let batch =
        || group.json(&["model", "batch", "list", "--tenant", "acme"])["batches"][0].clone();

    let warning = text(&group.rowen(&["buyer", "suspend", "acme", "--yes"]).stderr);
    assert!(warning.contains("lease 1 continues and is billed"), "{warning}");
    assert_eq!(ask_until(&client, "chat", 403).error(), "403 account_suspended");
    assert!(text(&buyer.rowen(&["lease", "list"]).stderr).contains("suspended"));
    assert_eq!(batch()["wait_reason"], "account_suspended");
    wait("the hold", 10, || {
        group
            .rowen(&["why", "1"])
            .stdout
            .windows(17)
            .any(|it| it == b"resumes the buyer")
            .then_some(())
    });
    wait("the end of SSH", 10, || {
        access.iter().all(|(node, key)| !logs_in(node, key)).then_some(())
    });
    assert_eq!(group.refusal_code(&["job", "release", "1"]), "buyer_suspended");

    group.ok(&["buyer", "resume", "acme"]);
    ask_until(&client, "chat", 200);
    group.wait_state("1", "running");
    assert!(access.iter().all(|(_, key)| logs_in(&reachable(&buyer), key)));
    let finished =
        || client.get(&format!("/v1/batches/{id}")).json()["request_counts"]["completed"].as_u64();
    let before = finished();
    wait("the batch to continue", 20, || (finished() > before).then_some(()));

    let files = || {
        let entries = fs::read_dir(store.join("rowen-batches")).unwrap();
        entries.filter(|entry| entry.as_ref().unwrap().file_name() != "identity").count()
    };
    assert!(files() > 0);
    group.ok(&["buyer", "close", "acme", "--yes"]);
    assert!(group.json(&["lease", "show", "1"])["state"] != "ending", "no grace period is billed");
    assert_eq!(group.refusal_code(&["buyer", "set", "acme", "--credit", "5"]), "buyer_closed");
    ask_until(&client, "chat", 401);
    group.wait_state("1", "cancelled");
    wait("the files to be erased", 20, || (files() == 0).then_some(()));
    assert_eq!(batch(), Value::Null);
    assert!(billed(&group).1 >= 20, "the answers stay on the invoice");
    assert_eq!(group.refusal_code(&["buyer", "resume", "acme"]), "buyer_closed");
}
