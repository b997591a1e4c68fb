//! Tests the models of teams and personal keys: who can call what, whose data a key reaches, and when it ends.

use rowen_lab::load::Chat;
use serde_json::{Value, json};

use super::fixture::{
    PROMPT, ask, ask_until, connect, deploy, sell_chat, submit_batch, wait_ready,
};
use crate::cluster::curl::Curl;
use crate::cluster::group::Group;
use crate::cluster::users::Asker;
use crate::rig::{shared, wait};

fn open_to(group: &Group, teams: &[&str]) {
    deploy(group, "own", &json!({"serve": {"model": "own", "engine": "vllm", "teams": teams}}));
    wait_ready(group, "own", 1);
}

#[track_caller]
fn secret(person: &Asker<'_>, args: &[&str]) -> String {
    let (code, said) = person.asks(&[&["key", "create"], args].concat());
    assert_eq!(code, 0, "{said}");
    said.lines().next().unwrap().to_owned()
}

fn person<'g>(group: &'g Group, name: &str) -> Asker<'g> {
    Asker::new(group, name, &["--role", "submitter", "--user", name])
}

#[test]
fn a_model_is_either_for_its_teams_or_for_buyers() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start_secure(folder.path(), 1);
    group.start_agents(1);
    let gateway = Curl::new(group.start_gateway("g1", &[]));
    group.ok(&["team", "set", "lab"]);
    group.ok(&["team", "set", "nlp", "--parent", "lab", "--members", "ann,ben"]);
    open_to(&group, &["lab"]);
    let (ann, ben, eve) = (person(&group, "ann"), person(&group, "ben"), person(&group, "eve"));
    assert_ne!(eve.asks(&["key", "create", "k", "--team", "nlp"]).0, 0);
    let buyer = connect(&gateway, &sell_chat(&group, &json!({})));
    let [of_ann, of_ben, of_eve] =
        [&ann, &ben, &eve].map(|one| connect(&gateway, &secret(one, &["laptop"])));
    ask_until(&buyer, "chat", 200);
    ask_until(&of_ann, "own", 200);
    for (client, model) in [(&buyer, "own"), (&of_eve, "own"), (&of_ann, "chat")] {
        assert_eq!(ask(client, model).status, 404, "{model}");
    }
    assert_eq!(of_ann.get("/v1/models").json()["data"].as_array().unwrap().len(), 1);
    group.refused(2, &["model", "price", "own", "--input", "1", "--output", "1"]);
    assert_ne!(ann.asks(&["key", "create", "k", "--tenant", "acme"]).0, 0);

    // The keys have the IDs 1 for the buyer, 2 for Ann, and 3 for Ben.
    for args in [["show", "1"], ["show", "3"], ["revoke", "1"], ["revoke", "3"]] {
        assert_ne!(ann.asks(&[&["key"], &args[..]].concat()).0, 0, "{args:?}");
    }
    assert!(
        !ann.asks(&["key", "list"]).1.contains("ben")
            && !ann.asks(&["model", "list"]).1.contains("chat")
    );
    group.ok(&["key", "set", "2", "--rpm", "1000"]);
    assert_ne!(ann.asks(&["key", "set", "laptop", "--rpm", "none"]).0, 0);

    let tokens = |args: &[&str]| {
        group.json(&[&["report", "--since", "2d"], args].concat())["total"]["output_tokens"].clone()
    };
    wait("the tokens", 10, || (tokens(&[]) == 20).then_some(()));
    assert_eq!(
        [&["--team", "lab"], &["--user", "ann"], &["--user", "ben"]].map(|args| tokens(args)),
        [10, 10, 0]
    );

    group.ok(&["team", "set", "lab", "--rpm", "1"]);
    assert!(ask_until(&of_ann, "own", 429).body.contains("team lab"));
    assert_eq!(ask(&of_ben, "own").status, 429, "the members share the limit");
    group.ok(&["team", "set", "lab", "--rpm", "none"]);
    group.ok(&["team", "remove-member", "nlp", "ann"]);
    ask_until(&of_ann, "own", 401);
    ask_until(&of_ben, "own", 200);
}

#[test]
fn a_personal_key_reaches_only_its_owners_data() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start_secure(folder.path(), 1);
    group.start_agents(1);
    let store = folder.path().join("store");
    let gateway = Curl::new(group.start_gateway("g1", &["--batch-store", store.to_str().unwrap()]));
    open_to(&group, &["*"]);
    let (ann, ben) = (person(&group, "ann"), person(&group, "ben"));
    let [first, second, other] = [(&ann, "a"), (&ann, "b"), (&ben, "a")]
        .map(|(one, name)| connect(&gateway, &secret(one, &[name])));
    // The keys from before the first team keep working.
    group.ok(&["team", "set", "nlp", "--members", "ann,ben"]);
    ask_until(&first, "own", 200);
    let id =
        submit_batch(&group, &first, &Chat { stream: false, ..Chat::new("own", PROMPT, 5) }, 3);
    let batch = format!("/v1/batches/{id}");
    let ended = wait("the batch", 20, || {
        Some(first.get(&batch).json()).filter(|it| it["status"] == "completed")
    });
    let output = format!("/v1/files/{}/content", ended["output_file_id"].as_str().unwrap());
    for path in [&batch, &output] {
        assert_eq!([&second, &other].map(|client| client.get(path).status), [200, 404], "{path}");
    }
    assert_eq!(
        [&ann, &ben].map(|one| one.asks(&["model", "batch", "list", "--all"]).1.contains(&id)),
        [true, false]
    );
    let used: Value = group.json(&["report", "--since", "2d", "--team", "nlp", "--user", "ann"]);
    assert!(used["total"]["output_tokens"].as_u64().unwrap() >= 15, "{used}");
}
