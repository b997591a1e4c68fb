//! Tests billing and keys when engines or a gateway are killed, when there is no leader, and after a restore.

use nix::sys::signal::Signal;
use rowen_lab::load::{Chat, Load};
use serde_json::json;
use tokio::runtime::Runtime;

use super::fixture::{
    PROMPT, ask, ask_until, billed, connect, create_key, engine, engine_pid, kill_engine, metric,
    sell_chat, wait_ready,
};
use crate::curl::Curl;
use crate::group::Group;
use crate::rig::{ROWEN, shared, wait};

#[test]
fn a_killed_gateway_never_overbills() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(1);
    let secret = sell_chat(&group, &json!({}));
    wait_ready(&group, "chat", 1);
    let runtime = Runtime::new().unwrap();
    let mut received = 0;
    for _ in 0..2 {
        let url = group.start_gateway("g1", &[]);
        connect(&Curl::new(url.clone()), &secret);
        let endless = Chat::new("chat", PROMPT, 20_000);
        let load = runtime.block_on(async { Load::start(&[url], &secret, &endless, 4) });
        wait("open streams to be billed", 10, || (billed(&group).1 > received).then_some(()));
        group.end_gateway("g1", Signal::SIGKILL);
        let tally = runtime.block_on(load.stop());
        assert_eq!((tally.served, tally.wrong_text), (0, 0), "{:?}", tally.first_failure);
        received += tally.received_tokens;
    }
    // The restarted gateway resends any report that it has stored.
    connect(&Curl::new(group.start_gateway("g1", &[])), &secret);
    group.end_gateway("g1", Signal::SIGTERM);
    let (input, output) = billed(&group);
    assert!(input <= 2 * 4 * 7 && output <= received, "billed {input}+{output} of {received}");
}

#[test]
fn the_gateway_serves_without_a_leader_and_bills_afterwards() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    // The engine must outlive the outage, so the heartbeat timeout is long.
    let mut group = Group::start_as(ROWEN.into(), 120_000, folder.path(), 1);
    group.start_agents(1);
    let secret = sell_chat(&group, &json!({}));
    let client = connect(&Curl::new(group.start_gateway("g1", &[])), &secret);
    ask_until(&client, "chat", 200);

    group.end(1, Signal::SIGKILL);
    // Each answer takes 0.1 s, so the outage outlasts the gateway's timeouts for the catalog and for reports.
    for _ in 0..40 {
        assert_eq!(ask(&client, "chat").status, 200);
    }
    // The reports must survive on the gateway's disk.
    group.end_gateway("g1", Signal::SIGTERM);
    group.serve(1);
    group.wait_voters(&[1]);
    assert!(billed(&group).1 <= 10);
    group.start_gateway("g1", &[]);
    wait("the stored reports", 10, || (billed(&group).1 >= 41 * 10).then_some(()));
    group.end_gateway("g1", Signal::SIGTERM);
    assert_eq!(billed(&group), (41 * 6, 41 * 10));
}

#[test]
fn a_request_finds_the_last_running_engine_before_the_catalog_changes() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start_as(ROWEN.into(), 120_000, folder.path(), 1);
    group.start_agents(1);
    let secret = sell_chat(&group, &json!({"instances": {"min": 8, "max": 8}}));
    let ready = wait_ready(&group, "chat", 8);
    let metrics = crate::rig::free_addr();
    let url = group.start_gateway("g1", &["--metrics-listen", &metrics]);
    let metrics = Curl::new(format!("http://{metrics}"));
    let client = connect(&Curl::new(url.clone()), &secret);
    // The gateway uses an instance only after probing it, and never tries an instance that was killed before that.
    let (runtime, short) = (Runtime::new().unwrap(), Chat::new("chat", PROMPT, 10));
    wait("the gateway to use every engine", 10, || {
        runtime.block_on(Load::run(std::slice::from_ref(&url), &secret, &short, 8, 8));
        let has_served = |endpoint| metric(&engine(endpoint), "vllm:generation_tokens_total") > 0.0;
        ready.iter().all(has_served).then_some(())
    });
    // The survivor is busy, so the gateway prefers every other instance.
    let endless = Chat::new("chat", PROMPT, 20_000);
    let _load = runtime.block_on(async { Load::start(&[url], &secret, &endless, 1) });
    let survivor = wait("a busy engine", 10, || {
        ready.iter().find(|endpoint| metric(&engine(endpoint), "vllm:num_requests_running") > 0.0)
    });
    group.end(1, Signal::SIGKILL);
    // Like a dying engine, a stopped one accepts the request but never reads it. Its end is not the request's fault.
    let others = || ready.iter().filter(|endpoint| *endpoint != survivor);
    for endpoint in others() {
        nix::sys::signal::kill(engine_pid(&group, endpoint), Signal::SIGSTOP).unwrap();
    }
    std::thread::scope(|scope| {
        let request = scope.spawn(|| ask(&client, "chat"));
        for endpoint in others() {
            std::thread::sleep(std::time::Duration::from_millis(100));
            kill_engine(&group, endpoint);
        }
        assert_eq!(request.join().unwrap().status, 200);
    });
    assert!(metric(&metrics, "rowen_gateway_retries_total") > 4.0);
}

#[test]
fn a_restore_suspends_keys_until_an_operator_confirms_them() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    let gateway = Curl::new(group.start_gateway("g1", &[]));
    group.ok(&["buyer", "set", "acme", "--credit", "10"]);
    let client = |group: &Group, name| connect(&gateway, &create_key(group, "acme", name, &[]));
    let (kept, leaked) = (client(&group, "kept"), client(&group, "leaked"));
    let backup = group.folder.join("backup").to_str().unwrap().to_owned();
    group.ok(&["cluster", "backup", &backup]);
    group.ok(&["key", "revoke", "leaked", "--tenant", "acme"]);
    let newer = client(&group, "newer");

    group.end(1, Signal::SIGKILL);
    let config = group.write_config(1, "restored");
    group.ok(&["cluster", "restore", &backup, "--config", &config, "--longest-lease", "10s"]);
    group.serve(1);
    wait("the suspension", 10, || (kept.get("/v1/models").status == 403).then_some(()));
    assert_eq!(group.json(&["key", "show", "leaked", "--tenant", "acme"])["state"], "suspended");

    group.ok(&["key", "confirm", "kept", "--tenant", "acme"]);
    wait("the confirmation", 10, || (kept.get("/v1/models").status == 200).then_some(()));
    assert_eq!(leaked.get("/v1/models").error(), "403 key_suspended");
    assert_eq!(newer.get("/v1/models").error(), "401 invalid_api_key");
}
