//! Tests that a batch uses only GPUs that no other filler wants, and that its forecast follows the calendar.
//! `tests/batches` checks the API and faults.

use rowen_lab::load::Chat;
use serde_json::{Value, json};

use super::fixture::{
    PROMPT, billed, connect, deploy, endpoints, sell_chat, submit_batch, wait_ready,
};
use crate::cluster::curl::Curl;
use crate::cluster::group::Group;
use crate::rig::{shared, wait};

#[test]
fn a_batch_uses_only_gpus_that_nothing_else_wants() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(1);
    let store = folder.path().join("store");
    let url = group.start_gateway("g1", &["--batch-store", store.to_str().unwrap()]);
    let valuable = json!({
        "resources": {"gpus": 4}, "instances": {"min": 0, "max": 2}, "value_per_gpu_hour": 9,
        "serve": {"model": "chat", "engine": "vllm", "concurrency": 1, "autoscale": {"idle": "1s"}},
    });
    let client = connect(&Curl::new(url), &sell_chat(&group, &valuable));
    let scale_cheap = |max: usize| {
        deploy(
            &group,
            "cheap",
            &json!({"resources": {"gpus": 4}, "instances": {"min": 0, "max": max}}),
        );
        wait_ready(&group, "cheap", max)
    };
    scale_cheap(2);
    let id = submit_batch(
        &group,
        &client,
        &Chat { stream: false, ..Chat::new("chat", PROMPT, 20) },
        600,
    );
    let batch = || client.get(&format!("/v1/batches/{id}")).json();
    assert_eq!(batch()["expected_completion_at"], Value::Null);

    let cheap = scale_cheap(1);
    wait("answers", 20, || (batch()["request_counts"]["completed"] != 0).then_some(()));
    assert_eq!(group.json(&["filler", "show", "chat"])["wanted_instances"], 2);
    assert_eq!(endpoints(&group, "cheap")[0]["instance"], cheap[0]["instance"]);

    let hours = || {
        let batch = batch();
        (batch["expected_completion_at"].as_u64().unwrap() - batch["created_at"].as_u64().unwrap())
            / 3_600
    };
    assert_eq!(hours(), 0);
    group.ok(&["calendar", "reserve", "disks", "--nodes", "n1", "--start", "+1m", "--for", "5h"]);
    assert_eq!(hours(), 5);

    scale_cheap(2);
    assert!(group.ok(&["model", "batch", "cancel", &id, "--dry-run"]).contains(&id));
    assert_eq!(batch()["status"], "in_progress");
    group.ok(&["model", "batch", "cancel", &id]);
    let ended = wait("the end", 10, || Some(batch()).filter(|it| it["status"] == "cancelled"));
    let [answers, errors] = ["output_file_id", "error_file_id"].map(|file| {
        client.get(&format!("/v1/files/{}/content", ended[file].as_str().unwrap())).lines().len()
            as u64
    });
    assert_eq!((answers + errors, billed(&group)), (600, (6 * answers, 20 * answers)));
}
