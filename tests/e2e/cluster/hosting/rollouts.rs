//! Tests that clients are served throughout `filler restart` and the automatic rollback of a bad revision.

use rowen_lab::load::{Chat, Load};
use serde_json::json;
use tokio::runtime::Runtime;

use super::fixture::{
    PROMPT, ask_until, assert_all_served, connect, deploy, endpoints, engine_command, kill_engine,
    sell_chat, wait_ready,
};
use crate::cluster::curl::Curl;
use crate::cluster::group::Group;
use crate::rig::{shared, wait};

#[test]
fn a_rollback_and_a_restart_fail_no_request() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(1);
    let url = group.start_gateway("g1", &[]);
    let secret = sell_chat(&group, &json!({}));
    let first = wait_ready(&group, "chat", 1).remove(0);
    ask_until(&connect(&Curl::new(url.clone()), &secret), "chat", 200);
    let runtime = Runtime::new().unwrap();
    // A stream cannot continue on another revision, whose tokenizer may differ. Other requests are retried.
    let chat = Chat { stream: false, ..Chat::new("chat", PROMPT, 50) };
    let load = runtime.block_on(async { Load::start(&[url], &secret, &chat, 2) });

    // The new revision becomes ready, and then crashes.
    deploy(&group, "chat", &json!({"command": format!("true; {}", engine_command(&group))}));
    let trial = wait_ready(&group, "chat", 2).into_iter().find(|endpoint| *endpoint != first);
    kill_engine(&group, &trial.unwrap());
    wait("the automatic rollback", 10, || {
        (group.poll().filler("chat")["rolled_back"] == true).then_some(())
    });
    assert_eq!(endpoints(&group, "chat"), std::slice::from_ref(&first));

    group.ok(&["filler", "restart", "chat"]);
    wait("the restart to replace the instance", 20, || {
        let ready = endpoints(&group, "chat");
        assert!(!ready.is_empty(), "the instance left before its successor was ready");
        ready.iter().all(|endpoint| endpoint["instance"] != first["instance"]).then_some(())
    });
    let served = load.tally().served;
    wait("the new instance to serve", 10, || (load.tally().served > served + 2).then_some(()));
    let tally = runtime.block_on(load.stop());
    assert_all_served(&tally);
    assert_eq!(tally.retried, 0);
}
