//! Reservations of credit under concurrent requests, and gateways that are rejected or restarted.

use futures::future::join_all;
use rowen_api::v1::{RateLimits, TokenLimits};
use serde_json::json;

use super::{
    engine::{Act, event},
    rig::{CHAT, KEY, Rig, chat, collect, until},
};

/// A rig whose engines report no context length, and whose first tenant can pay for this many tokens.
async fn with_credit(tokens: i64) -> Rig {
    let mut rig = Rig::start().await;
    rig.engines.iter().for_each(|engine| engine.state().hides_context = true);
    rig.cluster().catalog.tenants[0].credit_left_micros = tokens;
    rig.restart().await;
    rig
}

#[tokio::test]
async fn concurrent_requests_stay_within_the_credit() {
    let mut rig = with_credit(5_000).await;
    let request = chat(json!({"max_tokens": 700}));
    let replies = join_all((0..50).map(|_| rig.post(CHAT, &request))).await;
    assert!(replies.iter().all(|it| it.status == 200 || it.error().1 == "insufficient_quota"));
    let [_, input, _, output] = rig.billed().await;
    assert!((4_700..=5_000).contains(&(input + output)), "{input} + {output}");
}

#[tokio::test]
async fn a_limit_is_lowered_only_if_the_credit_cannot_cover_it() {
    let rig = with_credit(10_000).await;
    for (limit, is_lowered) in
        [(json!(50), false), (json!(1_000_000_000), true), (json!(null), true)]
    {
        let reply = rig.post(CHAT, chat(json!({"max_tokens": limit}))).await;
        let sent = rig.engines[0].state().seen.pop().unwrap().body["max_tokens"].as_u64().unwrap();
        assert_eq!((reply.status, sent != 50), (200, is_lowered));
        assert_eq!(reply.headers.contains_key("x-rowen-max-tokens"), is_lowered);
        assert!(sent < 10_000);
    }
}

#[tokio::test]
async fn an_upper_bound_stays_within_the_lowered_limit() {
    let mut rig = with_credit(300).await;
    rig.engines[0].then([Act::Json(200, json!({"choices": [], "x": "x".repeat(999)}).to_string())]);
    assert_eq!(rig.post(CHAT, chat(json!({}))).await.status, 200);
    let [_, input, _, output] = rig.billed().await;
    assert_eq!(input + output, 300);
}

#[tokio::test]
async fn a_limit_is_lowered_for_the_context_only_if_the_engine_rejects_it() {
    let mut rig = Rig::start().await;
    // The prompt reserves the context of 8 tokens, and its 13 bytes are estimated as 4 tokens.
    rig.cluster().catalog.tenants[0].credit_left_micros = 8 + 7;
    rig.restart().await;
    rig.engines[0].then([Act::Json(400, "{}".into())]);
    let reply = rig.post(CHAT, r#"{"model":"m"}"#).await;
    let seen = rig.engines[0].state().seen.clone();
    let limits = Vec::from_iter(seen.iter().map(|it| it.body["max_tokens"].as_u64().unwrap()));
    assert_eq!((reply.status, limits), (200, vec![7, 4]));
}

#[tokio::test]
async fn a_ration_does_not_lower_reserved_throughput() {
    let rig = Rig::start().await;
    rig.change(|it| {
        let ration = RateLimits { tokens_per_minute: Some(100), requests_per_minute: None };
        (it.models[0].ration, it.models[0].reserved) = (Some(ration), [("a".into(), 9_000)].into());
    })
    .await;
    let reply = rig.post(CHAT, chat(json!({}))).await;
    assert_eq!(reply.headers["x-ratelimit-limit-tokens"], "9000");
}

#[tokio::test]
async fn a_stream_that_exhausts_the_credit_ends_with_an_error() {
    let mut rig = with_credit(300).await;
    let story = rig.post(CHAT, chat(json!({"stream": true, "max_tokens": 400}))).await.story();
    assert!(story.ends_with(" insufficient_quota"), "{story}");
    let [_, input, _, output] = rig.billed().await;
    assert_eq!(output as usize, story.split(' ').count() - 1);
    assert!(input + output <= 300);
}

#[tokio::test]
async fn a_stream_without_running_counts_is_cut_off_by_its_tokens_and_not_its_bytes() {
    for (tokens, ending) in [(100, "response.completed"), (400, "insufficient_quota")] {
        let rig = with_credit(300).await;
        let delta = json!({"type": "response.output_text.delta", "delta": "word".repeat(100)});
        let usage = json!({"usage": {"input_tokens": 3, "output_tokens": 100}});
        let last = json!({"type": "response.completed", "response": usage});
        let resume = std::sync::Arc::new(tokio::sync::Notify::new());
        rig.engines[0].then([event(delta), Act::Await(resume.clone()), event(last)]);
        rig.engines[0].then([Act::Json(200, json!({"count": tokens}).to_string())]);
        let request = json!({"model": "m", "input": "hi", "stream": true});
        let response = rig.send("POST", "/v1/responses", &[KEY], request).await;
        resume.notify_one();
        let text = collect(response).await.text;
        assert!(text.contains(ending), "{text}");
    }
}

#[tokio::test]
async fn a_stream_does_not_spend_the_reservation_of_a_prompt_that_is_counted_last() {
    let mut rig = with_credit(500).await;
    let delta = event(json!({"type": "response.output_text.delta", "delta": "a"}));
    let usage = json!({"usage": {"input_tokens": 200, "output_tokens": 400}});
    let last = event(json!({"type": "response.completed", "response": usage}));
    let resume = std::sync::Arc::new(tokio::sync::Notify::new());
    rig.engines[0].then([vec![delta; 400], vec![Act::Await(resume.clone()), last]].concat());
    let request = json!({"model": "m", "input": "a".repeat(200), "stream": true});
    let response = rig.send("POST", "/v1/responses", &[KEY], request).await;
    resume.notify_one();
    let text = collect(response).await.text;
    assert!(text.contains("insufficient_quota"), "{text}");
    let [.., output] = rig.billed().await;
    assert!(output <= 500 - 200, "{output} tokens leave no credit for the prompt");
}

#[tokio::test]
async fn the_limits_of_a_buyer_apply() {
    let rig = Rig::start().await;
    let limits =
        TokenLimits { concurrency: Some(1), requests_per_minute: Some(1), ..Default::default() };
    rig.change(|it| it.tenants[0].limits = Some(limits)).await;
    rig.engines[0].after(2, [Act::Hang]);
    let open = rig.send("POST", CHAT, &[KEY], chat(json!({"stream": true}))).await;
    assert!(rig.post(CHAT, chat(json!({}))).await.text.contains("1 requests at once"));
    drop(open);
    until(async || {
        rig.post(CHAT, chat(json!({}))).await.text.contains("account is limited to 1 requests per")
    })
    .await;
}

#[tokio::test]
async fn a_gateway_serves_nothing_while_the_leader_rejects_it() {
    let rig = Rig::start().await;
    for (is_rejected, status) in [(true, 503), (false, 200)] {
        rig.cluster().rejects_gateway = is_rejected;
        until(async || rig.send("GET", "/healthz", &[], "").await.status() == status).await;
        assert_eq!(rig.post(CHAT, chat(json!({}))).await.status, status);
    }
}

#[tokio::test]
async fn a_gateway_that_restarts_during_an_outage_serves_from_its_saved_catalog() {
    let mut rig = Rig::start().await;
    until(async || rig.config.data_dir.join("catalog").exists()).await;
    rig.cluster().has_no_leader = true;
    rig.kill_and_start().await;
    until(async || rig.send("GET", "/healthz", &[], "").await.status() == 200).await;
    assert_eq!(collect(rig.send("POST", CHAT, &[KEY], chat(json!({}))).await).await.status, 200);
}
