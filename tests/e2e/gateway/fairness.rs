//! Tenants that compete for a model.

use std::time::Duration;

use futures::future::join_all;
use serde_json::json;

use super::{
    engine::Act,
    rig::{CHAT, KEY, Rig, chat, filler, until},
};

const OTHER: (&str, &str) = ("x-api-key", "sk-b");

/// A rig with one instance of two slots.
async fn small() -> Rig {
    let rig = Rig::with("vllm", |config| config.hold = Duration::from_secs(60)).await;
    rig.change(|it| {
        filler(it).instances.truncate(1);
        filler(it).instances[0].concurrency = 2;
    })
    .await;
    rig
}

#[tokio::test]
async fn a_full_queue_of_one_tenant_does_not_block_another() {
    let rig = small().await;
    (0..16).for_each(|_| rig.engines[0].after(1, [Act::Hang]));
    let request = chat(json!({"stream": true}));
    let streams = join_all((0..20).map(|_| rig.send("POST", CHAT, &[KEY], &request))).await;
    assert_eq!(streams.iter().filter(|it| it.status() == 200).count(), 16);
    assert_eq!(rig.send("POST", CHAT, &[OTHER], chat(json!({}))).await.status(), 200);
    // The tenants now compete, so the next request waits at the gateway for a free slot.
    let release = async {
        until(async || rig.metric("held_requests").await == 1).await;
        drop(streams);
    };
    assert_eq!(tokio::join!(rig.post(CHAT, chat(json!({}))), release).0.status, 200);
}

#[tokio::test]
async fn reserved_throughput_passes_a_waiting_request() {
    let rig = small().await;
    rig.change(|it| it.models[0].reserved = [("b".into(), 100_000)].into()).await;
    (0..6).for_each(|_| rig.engines[0].after(1, [Act::Hang]));
    let request = chat(json!({"stream": true}));
    let _open = join_all((0..2).map(|_| rig.send("POST", CHAT, &[KEY], &request))).await;
    let reserved = async {
        until(async || rig.metric("held_requests").await == 1).await;
        join_all((0..4).map(|_| rig.send("POST", CHAT, &[OTHER], &request))).await
    };
    tokio::select! {
        _ = rig.post(CHAT, &request) => panic!("no slot is free"),
        streams = reserved => assert!(streams.iter().all(|it| it.status() == 200)),
    }
}
