//! Instances that fail the gateway's test requests.

use std::time::Duration;

use serde_json::json;

use super::{
    engine::Act,
    rig::{CHAT, KEY, Rig, chat, filler, until},
};

async fn start() -> Rig {
    Rig::with("vllm", |config| config.test_timeout = Duration::from_secs(1)).await
}

/// The instances in the latest report to the leader, each with whether it is removed.
fn reported(rig: &Rig) -> Vec<(u64, bool)> {
    let rows = rig.cluster().syncs.last().unwrap().failed_instances.clone();
    let mut rows = Vec::from_iter(rows.iter().map(|it| (it.instance, it.is_removed)));
    rows.sort_unstable();
    rows
}

#[tokio::test]
async fn a_new_revision_is_tested_without_traffic() {
    for (status, fails_only_chats) in [(404, false), (500, true)] {
        let rig = start().await;
        rig.engines[1].state().fault = Some(Act::Json(status, "{}".into()));
        rig.engines[1].state().fails_only_chats = fails_only_chats;
        rig.change(|catalog| filler(catalog).instances[1].revision = 2).await;
        until(async || reported(&rig) == [(2, true)]).await;
    }
}

#[tokio::test]
async fn clients_are_told_not_to_repeat_a_request_that_has_failed_twice() {
    for act in [Act::Json(500, "{}".into()), Act::Die] {
        let rig = start().await;
        rig.engines.iter().for_each(|engine| engine.then([act.clone()]));
        assert_eq!(rig.post(CHAT, chat(json!({}))).await.headers["x-should-retry"], "false");
    }
}

#[tokio::test]
async fn a_failed_instance_gets_no_traffic_until_it_passes_and_the_last_one_stays() {
    let (rig, error) = (start().await, Act::Json(500, "{}".into()));
    for (at, status) in [200, 500].into_iter().enumerate() {
        rig.engines[at].state().fault = Some(error.clone());
        rig.engines[at].then([error.clone()]);
        assert_eq!(rig.post(CHAT, chat(json!({}))).await.status, status);
        until(async || reported(&rig) == [(1, true), (2, false)][..=at]).await;
    }
    for expected in [1, 2] {
        assert_eq!(rig.post(CHAT, chat(json!({}))).await.status, 200);
        assert_eq!(rig.engines[0].state().seen.len(), expected);
        rig.engines.iter().for_each(|engine| engine.state().fault = None);
        until(async || reported(&rig).is_empty()).await;
    }
}

#[tokio::test]
async fn a_silent_instance_fails_only_without_progress_and_a_client_that_left_pays_nothing() {
    let mut rig = start().await;
    let engine = rig.engines[0].clone();
    engine.state().fault = Some(Act::Hang);
    engine.state().is_generating = true;
    engine.after(1, [Act::Hang]);
    engine.then([Act::Hang]);
    drop(rig.send("POST", CHAT, &[KEY], chat(json!({"stream": true}))).await);
    until(async || engine.state().scrapes > 20).await;
    assert_eq!(reported(&rig), []);
    engine.state().is_generating = false;
    until(async || reported(&rig) == [(1, true)] && engine.state().cancelled == 2).await;
    assert!(rig.engines[1].state().seen.is_empty());
    assert_eq!(rig.billed().await, [0; 4]);
}

#[tokio::test]
async fn a_full_queue_is_no_failure_while_the_engine_generates() {
    let (rig, full) = (start().await, Act::Json(503, "{}".into()));
    let engine = &rig.engines[0];
    engine.then([full.clone()]);
    engine.state().fault = Some(full);
    engine.state().is_generating = true;
    assert_eq!(rig.post(CHAT, chat(json!({}))).await.status, 200);
    until(async || engine.state().scrapes > 20).await;
    assert!(rig.cluster().syncs.iter().all(|sync| sync.failed_instances.is_empty()));
    engine.state().is_generating = false;
    until(async || reported(&rig) == [(1, true)]).await;
}

#[tokio::test]
async fn a_stream_that_advances_survives_lost_connections_on_both_instances() {
    let rig = start().await;
    rig.engines.iter().for_each(|engine| engine.after(2, [Act::Die]));
    assert!(rig.post(CHAT, chat(json!({"stream": true}))).await.story().ends_with("[DONE]"));
    assert_eq!(rig.metric("continuations_total").await, 2);
}

#[test]
fn removed_instances_count_until_they_are_replaced() {
    for (size, expected) in [(1, 0), (2, 1), (3, 1), (5, 1), (6, 2), (30, 10)] {
        let mut limit = rowen_api::RemovalLimit::default();
        let removed = (1..=size).rev().take_while(|left| limit.admit(*left, *left, 0));
        assert_eq!(removed.count(), expected);
        assert_eq!(limit.admit(size, size, 1), size > 1);
    }
}

#[tokio::test]
async fn a_request_that_has_crashed_two_instances_reaches_no_further_ones() {
    let rig = start().await;
    rig.engines.iter().for_each(|engine| engine.then([Act::Die]));
    assert_eq!(rig.post(CHAT, chat(json!({}))).await.status, 502);
    rig.change(|catalog| filler(catalog).instances.iter_mut().for_each(|one| one.id += 2)).await;
    let again = rig.post(CHAT, chat(json!({}))).await;
    assert_eq!((again.status, &again.headers["x-should-retry"]), (502, &"false".parse().unwrap()));
    assert!(rig.engines.iter().all(|engine| engine.state().seen.len() == 1));
    assert_eq!(rig.post(CHAT, chat(json!({"seed": 1}))).await.status, 200);
}

#[tokio::test]
async fn a_request_is_not_blamed_if_its_instances_are_announced_as_leaving_after_both_have_exited()
{
    let rig = start().await;
    rig.engines.iter().for_each(|engine| engine.then([Act::Die]));
    let announce = async {
        until(async || rig.engines.iter().all(|engine| engine.state().seen.len() == 1)).await;
        rig.change(|catalog| {
            let all = &mut filler(catalog).instances;
            all.push(all[0].clone());
            (all[0].is_leaving, all[1].is_leaving, all[2].id) = (true, true, 3);
        })
        .await;
    };
    assert_eq!(tokio::join!(rig.post(CHAT, chat(json!({}))), announce).0.status, 200);
}
