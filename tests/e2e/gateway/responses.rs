//! Stored Responses: what the engine receives, who can use them, and when they end.

use serde_json::{Value, json};

use super::{
    engine::{Act, event},
    rig::{Reply, Rig, until},
};

const SECRET: &str = "a confidential text";

/// The engine gives every response the same IDs.
async fn respond(rig: &Rig, key: &str, mut request: Value) -> Reply {
    let item = json!({"type": "message", "id": "msg_0", "role": "assistant", "content": SECRET});
    let response =
        json!({"id": "resp_0", "output": [item], "usage": {"input_tokens": 3, "output_tokens": 1}});
    rig.engines[0].state().scripts.clear();
    rig.engines[0].then(match request["stream"] == true {
        true => vec![
            event(json!({"type": "response.created", "response": {"id": "resp_0"}})),
            event(json!({"type": "response.output_item.added", "item": item})),
            event(json!({"type": "response.completed", "response": response})),
        ],
        false => vec![Act::Json(200, response.to_string())],
    });
    request["model"] = "m".into();
    rig.call(key, "POST /v1/responses", request).await
}

fn sent(rig: &Rig) -> Value {
    rig.engines[0].state().seen.last().unwrap().body.clone()
}

fn user(text: &str) -> Value {
    json!({"role": "user", "content": text})
}

/// The statuses of the three ways to read a response.
async fn reads(rig: &Rig, key: &str, response: &Value) -> [u16; 3] {
    let reference = json!({"type": "item_reference", "id": response["output"][0]["id"]});
    [
        rig.call(key, &format!("GET /v1/responses/{}", response["id"].as_str().unwrap()), "")
            .await
            .status,
        respond(rig, key, json!({"previous_response_id": response["id"], "store": false}))
            .await
            .status,
        respond(rig, key, json!({"input": [reference], "store": false})).await.status,
    ]
}

const FOUND: [u16; 3] = [200; 3];
const NOT_FOUND: [u16; 3] = [404, 400, 400];

#[tokio::test]
async fn a_conversation_continues_after_a_restart_and_without_its_start() {
    let mut rig = Rig::with_store(|_| {}).await;
    let first = respond(&rig, "a", json!({"input": SECRET, "instructions": "once"})).await.json();
    let request =
        json!({"input": [user("two")], "previous_response_id": first["id"], "stream": true});
    let events = respond(&rig, "a", request).await.events();
    let second = &events[2]["response"];
    assert_eq!(
        [&second["id"], &second["output"][0]],
        [&events[0]["response"]["id"], &events[1]["item"]]
    );
    assert_eq!(
        [&second["previous_response_id"], &second["usage"]["cost"]],
        [&first["id"], &json!(0.000_004)]
    );
    rig.restart().await;
    rig.wait_for_store().await;

    let path = format!("/v1/responses/{}", first["id"].as_str().unwrap());
    assert_eq!(rig.call("a", &format!("GET {path}"), "").await.json(), first);
    assert_eq!(rig.call("a", &format!("DELETE {path}"), "").await.json()["deleted"], true);
    assert_eq!(
        (reads(&rig, "a", &first).await, rig.stored("rowen-responses").len()),
        (NOT_FOUND, 2)
    );
    let reference = json!({"type": "item_reference", "id": second["output"][0]["id"]});
    respond(&rig, "a", json!({"input": [reference], "previous_response_id": second["id"]})).await;
    let (sent, answer) = (sent(&rig), &second["output"][0]);
    assert_eq!(
        sent["input"],
        json!([user(SECRET), first["output"][0], user("two"), answer, answer])
    );
    assert_eq!(
        json!(["store", "previous_response_id", "instructions"].map(|it| &sent[it])),
        json!([false, null, null])
    );
    assert!(rig.stored("").iter().all(|file| !String::from_utf8_lossy(file).contains(SECRET)));
    assert_eq!(
        respond(&rig, "a", json!({"conversation": "conv_1"})).await.json()["error"]["param"],
        "conversation"
    );
}

#[tokio::test]
async fn another_buyer_or_a_limited_key_cannot_read_a_response() {
    let rig = Rig::with_store(|_| {}).await;
    let own = respond(&rig, "a", json!({"input": "hi"})).await.json();
    let limited = respond(&rig, "c", json!({"input": "hi"})).await.json();
    for key in ["b", "c"] {
        assert_eq!(reads(&rig, key, &own).await, NOT_FOUND);
        assert_eq!(
            rig.call(key, &format!("DELETE /v1/responses/{}", own["id"].as_str().unwrap()), "")
                .await
                .status,
            404
        );
    }
    for (key, response) in [("a", &own), ("a", &limited), ("c", &limited)] {
        assert_eq!(reads(&rig, key, response).await, FOUND);
    }
    let area = rig.config.data_dir.join("store/rowen-responses");
    std::fs::rename(area.join("a"), area.join("b")).unwrap();
    assert_eq!(reads(&rig, "b", &own).await, NOT_FOUND);
}

#[tokio::test]
async fn a_response_stays_readable_with_a_former_key() {
    let rig = Rig::with_store(|_| {}).await;
    let old = respond(&rig, "a", json!({"input": "hi"})).await.json();
    rig.change(|catalog| {
        let tenant = &mut catalog.tenants[0];
        let former = std::mem::replace(&mut tenant.responses_key, vec![1; 32]);
        tenant.former_responses_keys = vec![vec![2; 32], former];
    })
    .await;
    let new = respond(&rig, "a", json!({"input": "hi"})).await.json();
    assert_eq!([reads(&rig, "a", &old).await, reads(&rig, "a", &new).await], [FOUND, FOUND]);
    rig.change(|catalog| catalog.tenants[0].former_responses_keys.clear()).await;
    assert_eq!([reads(&rig, "a", &old).await, reads(&rig, "a", &new).await], [NOT_FOUND, FOUND]);
}

#[tokio::test]
async fn a_response_ends_with_its_lifetime_or_its_buyers_consent() {
    let rig = Rig::with_store(|_| {}).await;
    let old = respond(&rig, "a", json!({"input": "hi"})).await.json();
    rig.cluster().ahead_ms = 3_601_000;
    rig.change(|_| {}).await;
    let new = respond(&rig, "a", json!({"input": "hi"})).await.json();
    assert_eq!([reads(&rig, "a", &old).await, reads(&rig, "a", &new).await], [NOT_FOUND, FOUND]);
    rig.change(|catalog| catalog.tenants[0].stores_no_responses = true).await;
    assert_eq!(reads(&rig, "a", &new).await, NOT_FOUND);
    assert_eq!(
        respond(&rig, "a", json!({"input": "hi", "store": true})).await.json()["id"],
        "resp_0"
    );
    until(async || rig.stored("rowen-responses").is_empty()).await;
}

#[tokio::test]
async fn stored_input_counts_toward_the_quota_the_body_limit_and_the_credit() {
    let mut rig = Rig::with_store(|config| config.max_body_bytes = 1 << 20).await;
    rig.engines.iter().for_each(|engine| engine.state().hides_context = true);
    rig.change(|catalog| {
        catalog.tenants[0].limits.get_or_insert_default().storage_mib = Some(1);
        catalog.tenants[0].credit_left_micros = 1 << 40;
    })
    .await;
    rig.restart().await;
    rig.wait_for_store().await;
    let large = "x".repeat(600_000);
    let first = respond(&rig, "a", json!({"input": large})).await.json();
    let events = respond(&rig, "a", json!({"input": large, "stream": true})).await.events();
    let unstored = &events[2]["response"];
    assert_eq!([&first["store"], &unstored["store"]], [true, false]);
    assert_eq!(
        (reads(&rig, "a", unstored).await, rig.metric("unstored_responses_total").await),
        (NOT_FOUND, 1)
    );
    assert_eq!(
        respond(&rig, "a", json!({"input": large, "previous_response_id": first["id"]}))
            .await
            .status,
        413
    );
    rig.change(|catalog| catalog.tenants[0].credit_left_micros = 100_000).await;
    let expanded =
        respond(&rig, "a", json!({"input": "hi", "previous_response_id": first["id"]})).await;
    assert_eq!(expanded.error(), (429, "insufficient_quota".into()));
    assert_eq!(respond(&rig, "a", json!({"input": "hi"})).await.status, 200);
}

#[tokio::test]
async fn a_stored_response_cannot_be_streamed() {
    let rig = Rig::with_store(|_| ()).await;
    let reply = rig.call("a", "GET /v1/responses/resp_1?stream=true", "").await;
    assert_eq!(reply.error(), (400, "invalid_value".into()));
}
