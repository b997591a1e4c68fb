//! Tests that clients are served throughout an update, a restart, an automatic rollback and the move of an alias.

use std::thread;

use rowen_lab::load::{Chat, Load};
use serde_json::json;
use tokio::runtime::Runtime;

use super::fixture::{
    PROMPT, ask_until, assert_all_served, billed, connect, create_key, deploy, endpoints, engine,
    engine_command, kill_engine, metric, sell_chat, set_price, slow_chat, wait_ready,
};
use crate::curl::Curl;
use crate::group::Group;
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

#[test]
fn an_update_waits_for_an_answer_while_gpus_are_free_and_does_not_bill_one_that_it_cuts() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(1);
    let gateway = Curl::new(group.start_gateway("g1", &[]));
    let client = connect(&gateway, &sell_chat(&group, &json!({})));
    // Returns the stream during which the filler is updated to this number of GPUs.
    let update = |gpus: u32, tokens: u64| {
        let old = engine(&wait_ready(&group, "chat", 1)[0]);
        let (body, before) = (slow_chat(tokens, 100).body(), billed(&group));
        thread::scope(|scope| {
            let stream =
                scope.spawn(|| client.upload("/v1/chat/completions", "application/json", &body));
            wait("the answer to be billed", 10, || (billed(&group) > before).then_some(()));
            assert!(metric(&old, "vllm:num_requests_running") > 0.0);
            deploy(
                &group,
                "chat",
                &json!({"resources": {"gpus": gpus}, "env": {"V": gpus.to_string()}}),
            );
            stream.join().unwrap().body
        })
    };
    // The answer outlasts the trial and the grace period of the old instance.
    let whole = update(2, 120);
    assert!(whole.contains("[DONE]") && !whole.contains("stream_interrupted"), "{whole}");
    wait("the whole bill", 10, || (billed(&group) == (6, 120)).then_some(()));
    let cut = update(8, 600);
    assert!(cut.contains("stream_interrupted"), "{cut}");
    wait("the refund", 10, || (billed(&group) == (6, 120)).then_some(()));
}

#[test]
fn an_alias_moves_to_another_model_and_receipts_name_the_revision() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(1);
    let store = folder.path().join("store");
    let gateway = Curl::new(group.start_gateway("g1", &["--batch-store", store.to_str().unwrap()]));
    let client = connect(&gateway, &sell_chat(&group, &json!({})));
    deploy(&group, "next", &json!({}));
    set_price(&group, "next");
    let fixed = connect(&gateway, &create_key(&group, "acme", "fixed", &["--model", "gpt-4"]));
    let receipt = |client: &Curl, name: &str| {
        let answer = ask_until(client, name, 200);
        assert_eq!(answer.json()["model"], name);
        client.get(&format!("/v1/receipts/{}", answer.header("x-request-id").unwrap())).json()
    };
    for (at, model) in ["chat", "next"].into_iter().enumerate() {
        group.ok(&["model", "alias", "gpt-4", model]);
        let moved = wait("the alias", 10, || {
            Some(receipt(&fixed, "gpt-4")).filter(|it| it["model"] == model)
        });
        assert_eq!(
            json!([moved["revision"]]),
            group.json(&["model", "list"])["models"][at]["revisions"]
        );
    }
    assert_eq!(fixed.get("/v1/models").json()["data"][0]["id"], "gpt-4");
    ask_until(&fixed, "next", 404);
    assert_eq!(group.refusal_code(&["model", "alias", "next", "chat"]), "alias_chain");

    group.ok(&["model", "alias", "chat", "next"]);
    wait("the old name to move", 10, || {
        (receipt(&client, "chat")["model"] == "next").then_some(())
    });
    let warning = group.rowen(&["model", "ration", "chat", "--tpm", "1000"]).stderr;
    assert!(crate::rig::text(&warning).contains("next"), "the warning must name the alias's model");
    group.ok(&["model", "alias", "gpt-4", "--off"]);
    ask_until(&fixed, "gpt-4", 404);
}
