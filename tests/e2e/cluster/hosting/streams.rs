//! Tests that streamed answers continue on another instance, and that clients pay only for the tokens they receive.

use nix::sys::signal::Signal;
use rowen_lab::load::{Chat, Load};
use serde_json::json;
use tokio::runtime::Runtime;

use super::fixture::{
    PROMPT, assert_all_served, billed, connect, engine, kill_engine, metric, sell_chat, wait_ready,
};
use crate::cluster::curl::Curl;
use crate::cluster::group::Group;
use crate::rig::{shared, wait};

const CLIENTS: u64 = 8;
/// At 25 ms per token, an answer lasts long enough for a fault to interrupt it.
const TOKENS: u64 = 240;

#[test]
fn streams_survive_a_preemption_an_engine_crash_and_a_leader_change() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 3);
    group.start_agents(2);
    let metrics = crate::rig::free_addr();
    let url = group.start_gateway("g1", &["--metrics-listen", &metrics]);
    let metrics = Curl::new(format!("http://{metrics}"));
    let two_nodes = json!({"resources": {"gpus": 8}, "instances": {"min": 0, "max": 2}});
    let secret = sell_chat(&group, &two_nodes);
    connect(&Curl::new(url.clone()), &secret);
    let runtime = Runtime::new().unwrap();
    let mut chat = Chat::new("chat", PROMPT, TOKENS);
    chat.extra.insert("sim".into(), json!({"token_interval_ms": 25}));

    for is_crash in [false, true] {
        let (ready, leader) = (wait_ready(&group, "chat", 2), group.leader());
        let continued = metric(&metrics, "rowen_gateway_continuations_total");
        let generated = |endpoint| metric(&engine(endpoint), "vllm:generation_tokens_total");
        let before: Vec<f64> = ready.iter().map(generated).collect();
        let (urls, secret, chat) = ([url.clone()], secret.clone(), chat.clone());
        let tally = runtime.spawn(async move {
            Load::run(&urls, &secret, &chat, CLIENTS as usize, CLIENTS).await
        });
        let (victim, _) = wait("answers to be in progress", 10, || {
            ready
                .iter()
                .zip(&before)
                .find(|(endpoint, before)| generated(endpoint) > *before + 40.0)
        });
        if is_crash {
            group.end(leader, Signal::SIGKILL);
            kill_engine(&group, victim);
        } else {
            let node = victim["node"].as_str().unwrap();
            let job = group.submit(&["--nodes", node, "--gpus", "8", "--", "true"]);
            group.wait_state(&job, "completed");
        }
        let tally = runtime.block_on(tally).unwrap();
        assert_all_served(&tally);
        assert_eq!((tally.served, tally.received_tokens), (CLIENTS, CLIENTS * TOKENS));
        let usage = (tally.usage.prompt_tokens, tally.usage.completion_tokens);
        assert_eq!(usage, (CLIENTS * 7, CLIENTS * TOKENS), "a continuation is not new input");
        assert!(metric(&metrics, "rowen_gateway_continuations_total") > continued);
    }
    // A gateway that ends during an election keeps its last report for its next start.
    group.leader();
    group.end_gateway("g1", Signal::SIGTERM);
    assert_eq!(billed(&group), (2 * CLIENTS * 7, 2 * CLIENTS * TOKENS));
    assert_eq!(group.json(&["status"])["violations"], json!([]));
}

#[test]
fn streams_survive_the_replacement_of_the_markets_secret() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(1);
    let url = group.start_gateway("g1", &[]);
    let secret = sell_chat(&group, &json!({"instances": {"min": 0, "max": 1}}));
    connect(&Curl::new(url.clone()), &secret);
    let old = wait_ready(&group, "chat", 1).remove(0);
    let generated = || metric(&engine(&old), "vllm:generation_tokens_total");
    let (before, runtime) = (generated(), Runtime::new().unwrap());
    let load = |tokens| {
        let (urls, secret, mut chat) =
            ([url.clone()], secret.clone(), Chat::new("chat", PROMPT, tokens));
        chat.extra.insert("sim".into(), json!({"token_interval_ms": 25}));
        runtime
            .spawn(async move { Load::run(&urls, &secret, &chat, CLIENTS as usize, CLIENTS).await })
    };
    let running = load(TOKENS);
    wait("answers to be in progress", 10, || (generated() > before + 40.0).then_some(()));

    let replaced = group.json(&["market", "replace-secret"]);
    assert_eq!(replaced["restarted_fillers"], json!(["chat"]), "{replaced}");
    assert_all_served(&runtime.block_on(load(2)).unwrap());
    let tally = runtime.block_on(running).unwrap();
    assert_all_served(&tally);
    assert_eq!(tally.received_tokens, CLIENTS * TOKENS);
    wait("a new instance", 30, || (wait_ready(&group, "chat", 1)[0] != old).then_some(()));
    assert_all_served(&runtime.block_on(load(2)).unwrap());
}
