//! Usage reports: every route, open streams, outages and restarts.

use serde_json::json;

use super::{
    engine::{Act, done, event},
    rig::{CHAT, KEY, Rig, chat, until},
};

#[tokio::test]
async fn every_route_is_billed() {
    let mut rig = Rig::start().await;
    let openai = json!({"prompt_tokens": 15, "completion_tokens": 2, "prompt_tokens_details": {"cached_tokens": 3}});
    let responses = json!({"input_tokens": 15, "output_tokens": 2, "input_tokens_details": {"cached_tokens": 3}});
    let messages = json!({"input_tokens": 12, "output_tokens": 2, "cache_read_input_tokens": 3});
    let chunks =
        vec![event(json!({"choices": [{"finish_reason": "stop"}], "usage": openai})), done()];
    let completed = json!({"type": "response.completed", "response": {"usage": responses}});
    let message = [
        json!({"type": "message_start", "message": {"usage": messages}}),
        json!({"type": "message_delta", "delta": {"stop_reason": "end_turn"}, "usage": {"output_tokens": 2}}),
        json!({"type": "message_stop"}),
    ];
    for (path, usage, events) in [
        (CHAT, &openai, chunks.clone()),
        ("/v1/completions", &openai, chunks),
        ("/v1/responses", &responses, vec![event(completed)]),
        ("/v1/messages", &messages, message.map(event).into()),
    ] {
        rig.engines[0].then([Act::Json(200, json!({"usage": usage}).to_string())]);
        assert_eq!(rig.post(path, chat(json!({}))).await.status, 200);
        rig.engines[0].then(events);
        assert!(!rig.post(path, chat(json!({"stream": true}))).await.text.contains("error"));
    }
    rig.engines[0].then([Act::Json(200, json!({"usage": {"prompt_tokens": 1_000}}).to_string())]);
    rig.post("/v1/embeddings", json!({"model": "m", "input": "hi"})).await;
    rig.engines[0].then([Act::Json(200, json!({"input_tokens": 7}).to_string())]);
    assert_eq!(
        rig.post("/v1/messages/count_tokens", chat(json!({}))).await.json()["input_tokens"],
        7
    );
    assert_eq!(rig.billed().await, [9, 1_096, 24, 16]);
}

#[tokio::test]
async fn an_open_stream_is_reported_and_not_billed_again() {
    let mut rig = Rig::start().await;
    rig.engines[0].after(3, [Act::Hang]);
    let response = rig.send("POST", CHAT, &[KEY], chat(json!({"stream": true}))).await;
    until(async || rig.reported() == [1, 3, 0, 2]).await;
    drop(response);
    assert_eq!(rig.billed().await, [1, 3, 0, 2]);
}

#[tokio::test]
async fn cached_tokens_that_are_reported_last_get_their_price() {
    let mut rig = Rig::start().await;
    rig.change(|it| it.models[0].price.as_mut().unwrap().cached_micros = 1).await;
    let usage = json!({"prompt_tokens": 3, "completion_tokens": 5, "prompt_tokens_details": {"cached_tokens": 2}});
    rig.engines[0].after(6, [event(json!({"choices": [], "usage": usage})), done()]);
    rig.post(CHAT, chat(json!({"stream": true}))).await;
    assert_eq!(rig.billed().await, [1, 1, 2, 5]);
}

#[tokio::test]
async fn reports_survive_an_outage_and_a_kill_and_are_applied_once() {
    let mut rig = Rig::start().await;
    rig.cluster().loses_acknowledgements = true;
    rig.post(CHAT, chat(json!({}))).await;
    until(async || rig.reported()[0] == 1).await;
    rig.cluster().has_no_leader = true;
    assert_eq!(rig.post(CHAT, chat(json!({}))).await.status, 200);
    until(async || rig.metric("spooled_reports").await == 2).await;
    rig.gateway = None;
    rig.cluster().has_no_leader = false;
    rig.cluster().loses_acknowledgements = false;
    rig.restart().await;
    assert_eq!(rig.billed().await, [2, 6, 0, 10]);
    // The numbers continue, although the spool is empty and this cluster's catalog never has the last number.
    rig.restart().await;
    rig.post(CHAT, chat(json!({}))).await;
    assert_eq!(rig.billed().await, [3, 9, 0, 15]);
    let reports = &rig.cluster().reports;
    assert_eq!(reports[0].gateway, reports[1].gateway);
    assert_ne!(reports[1].gateway, reports[2].gateway, "each process has its own ID");
}
