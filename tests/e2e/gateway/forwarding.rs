//! What reaches the engine, and what reaches the client.

use serde_json::json;

use super::{
    engine::{Act, done, event},
    rig::{CHAT, Rig, chat, collect},
};

#[tokio::test]
async fn unknown_fields_roles_and_tools_keep_their_bytes() {
    let rig = Rig::start().await;
    let long = "é".repeat(200_000);
    let fields = format!(
        r#""messages":[ {{"role":"critic","content":"{long}\u00e9","x-new":1.50}} ],"tools":[{{"function":{{"name":"f"}}}}],"big":123456789012345678901234567890"#
    );
    let reply = rig.post(CHAT, format!(r#"{{"model":"m",{fields}}}"#)).await;
    assert_eq!((reply.status, &reply.json()["model"]), (200, &json!("m")));
    assert!(reply.headers["x-request-id"].as_bytes().starts_with(b"req_"));
    let sent = rig.engines[0].state().seen[0].text.clone();
    assert!(sent == format!(r#"{{"model":"weights","cache_salt":"salt-a",{fields}}}"#));
}

#[tokio::test]
async fn clients_cannot_set_cache_slot_or_priority_fields() {
    let request = r#"{"model":"m","cache\u005fsalt":"salt-b","cache_prompt":true,"id_slot":0,"priority":-9,
        "extra_key":"salt-b","routed_dp_rank":1,"response_fields":["x"],"kv_transfer_params":{}}"#;
    for (engine, expect) in [
        ("vllm", json!({"model": "weights", "cache_salt": "salt-a"})),
        ("sglang", json!({"model": "weights", "cache_salt": "salt-a", "extra_key": "salt-a"})),
        ("llama.cpp", json!({"model": "weights", "cache_prompt": false})),
    ] {
        let rig = Rig::with(engine, |_| {}).await;
        rig.post(CHAT, request).await;
        assert_eq!(rig.engines[0].state().seen[0].body, expect);
    }
}

#[tokio::test]
async fn sglang_serves_messages_only_for_one_tenant_or_with_a_salt() {
    let mut rig = Rig::with("sglang", |_| {}).await;
    assert_eq!(rig.post("/v1/messages", chat(json!({}))).await.status, 400);
    assert!(rig.engines.iter().all(|engine| engine.state().seen.is_empty()));
    rig.change(|catalog| super::rig::filler(catalog).tenant = "b".into()).await;
    let reply = rig.send("POST", "/v1/messages", &[("x-api-key", "sk-b")], chat(json!({}))).await;
    assert_eq!(reply.status(), 200);
    rig.change(|catalog| super::rig::filler(catalog).tenant.clear()).await;
    rig.engines.iter().for_each(|engine| engine.state().version = "1.0.1");
    rig.restart().await;
    assert_eq!(rig.post("/v1/messages", chat(json!({}))).await.status, 200);
}

#[tokio::test]
async fn sglang_serves_embeddings_only_for_one_tenant_or_without_its_cache() {
    let mut rig = Rig::with("sglang", |_| {}).await;
    let request = json!({"model": "m", "input": "hi"});
    let refused = rig.post("/v1/embeddings", &request).await;
    assert_eq!(refused.error(), (400, "invalid_value".into()));
    assert!(rig.engines.iter().all(|engine| engine.state().seen.is_empty()));
    rig.change(|catalog| super::rig::filler(catalog).tenant = "b".into()).await;
    assert_eq!(rig.call("b", "POST /v1/embeddings", &request).await.status, 200);
    rig.change(|catalog| super::rig::filler(catalog).tenant.clear()).await;
    rig.engines.iter().for_each(|engine| engine.state().disables_radix_cache = true);
    rig.restart().await;
    assert_eq!(rig.post("/v1/embeddings", &request).await.status, 200);
}

#[tokio::test]
async fn token_ids_are_embedded_only_if_the_client_confirms_their_tokenizer() {
    let rig = Rig::start().await;
    for (fields, status) in [
        (r#""input": [1, 2]"#, 400),
        (r#""input": [ [1, 2], [3]]"#, 400),
        (r#""input": [[1]], "rowen_token_ids": false"#, 400),
        (r#""input": ["1", "2"]"#, 200),
        (r#""input": [[1]], "rowen_token_ids": true"#, 200),
    ] {
        let reply = rig.post("/v1/embeddings", format!(r#"{{"model": "m", {fields}}}"#)).await;
        assert_eq!(reply.status, status, "{fields}");
    }
    let seen = rig.engines[0].state().seen.clone();
    assert_eq!((seen.len(), seen[1].body.get("rowen_token_ids")), (2, None));
}

#[tokio::test]
async fn anthropic_headers_pass_and_credentials_do_not() {
    let rig = Rig::start().await;
    let headers = [
        ("x-api-key", "sk-b"),
        ("anthropic-beta", "one"),
        ("cookie", "sk-b"),
        ("x-data-parallel-rank", "1"),
    ];
    let reply =
        collect(rig.send("POST", "/v1/messages?beta=true", &headers, chat(json!({}))).await).await;
    assert_eq!(reply.headers["request-id"], reply.headers["x-request-id"]);
    let seen = rig.engines[0].state().seen[0].clone();
    assert!(
        seen.head.contains("anthropic-beta: one")
            && !seen.head.contains("sk-b")
            && !seen.head.contains("rank")
    );
    assert_eq!(seen.body["cache_salt"], "salt-b");
}

#[tokio::test]
async fn running_totals_reach_only_clients_that_ask() {
    let rig = Rig::start().await;
    for (options, expect) in [
        (
            json!({"include_usage": false, "continuous_usage_stats": false}),
            json!([null, null, null]),
        ),
        (json!({"include_usage": true}), json!([null, null, null, 2])),
        (json!({"include_usage": true, "continuous_usage_stats": true}), json!([0, 1, 2, 2])),
    ] {
        let reply = rig
            .post(CHAT, chat(json!({"stream": true, "max_tokens": 2, "stream_options": options})))
            .await;
        let totals =
            reply.events().into_iter().map(|event| event["usage"]["completion_tokens"].clone());
        assert_eq!(serde_json::Value::from_iter(totals), expect);
        assert_eq!(reply.story(), "3 4 [DONE]");
        assert!(!reply.text.contains("token_ids") && !reply.text.contains("weights"));
    }
}

#[tokio::test]
async fn parallel_tool_calls_survive_split_and_long_events() {
    let rig = Rig::start().await;
    let calls = json!([{"index": 1, "id": "b", "function": {"arguments": "x".repeat(1 << 20)}}, {"index": 0, "id": "a"}]);
    let first = format!("data: {}\n\n", json!({"choices": [{"delta": {"tool_calls": calls}}]}));
    let pieces = [&first[..3], &first[3..70], &first[70..first.len() - 1], "\n"];
    let last = json!({"choices": [{"delta": {}, "finish_reason": "tool_calls"}]});
    rig.engines[0].then(
        [&pieces.map(|piece| Act::Send(piece.into()))[..], &[event(last.clone()), done()]].concat(),
    );
    let reply = rig.post(CHAT, chat(json!({"stream": true, "tools": [{}], "max_tokens": 9}))).await;
    assert!(reply.text == format!("{first}data: {last}\n\ndata: [DONE]\n\n"));
}

#[tokio::test]
async fn invalid_requests_never_reach_an_engine() {
    let rig = Rig::start().await;
    for (path, body, status, code) in [
        (CHAT, r#"{"model":"m","#, 400, "invalid_json"),
        (CHAT, "[]", 400, "invalid_json"),
        (CHAT, r#"{"model":"m","mod\u0065l":"n"}"#, 400, "invalid_json"),
        (CHAT, "{}", 400, "invalid_value"),
        (CHAT, r#"{"model":"m","stream":"true"}"#, 400, "invalid_value"),
        (CHAT, r#"{"model":"m","service_tier":"priority"}"#, 400, "invalid_value"),
        ("/v1/responses", r#"{"model":"m","conversation":"c"}"#, 400, "invalid_value"),
        ("/v1/responses", r#"{"model":"m","previous_response_id":"r"}"#, 400, "invalid_value"),
        ("/v1/responses", r#"{"model":"m","background":true}"#, 400, "invalid_value"),
        (
            "/v1/responses",
            r#"{"model":"m","input":[{"type":"item_reference"}]}"#,
            400,
            "invalid_value",
        ),
        (
            CHAT,
            r#"{"model":"m","messages":[{"content":[{"image_url":"http://node1/"}]}]}"#,
            400,
            "invalid_value",
        ),
        (CHAT, r#"{"model":"m","max_tokens":"1_000"}"#, 400, "invalid_value"),
        (CHAT, r#"{"model":"n"}"#, 404, "model_not_found"),
        ("/tokenize", "{}", 404, "unknown_url"),
        ("/v1/models", "{}", 405, "method_not_allowed"),
    ] {
        let reply = rig.post(path, body).await;
        assert_eq!(reply.error(), (status, code.into()), "{body}");
        let keys = Vec::from_iter(reply.json()["error"].as_object().unwrap().keys().cloned());
        assert_eq!(keys.len(), 4, "{keys:?}");
    }
    let error = rig.post("/v1/messages", r#"{"model":"n"}"#).await.json();
    assert_eq!([&error["type"], &error["error"]["type"]], ["error", "not_found_error"]);
    assert!(rig.engines[0].state().seen.is_empty());
}

#[tokio::test]
async fn a_connection_that_the_engine_has_closed_causes_no_error() {
    let rig = Rig::start().await;
    let engine = &rig.engines[0];
    let request = async |stream| {
        assert_eq!(rig.post(CHAT, chat(json!({"stream": stream}))).await.status, 200)
    };
    request(false).await;
    request(false).await;
    assert_eq!(engine.state().connections, 1);
    // The engine closes the connection first while it is idle, and then just as a request arrives.
    engine.after(1, [Act::Die]);
    request(false).await;
    request(false).await;
    engine.then([Act::Die]);
    request(true).await;
    assert_eq!(engine.state().connections, 3);
    assert!(rig.engines[1].state().seen.is_empty());
}

#[tokio::test]
async fn only_listed_origins_pass_a_preflight() {
    let rig =
        Rig::with("vllm", |config| config.cors_origins = vec!["https://app.example".into()]).await;
    for (origin, is_listed) in [("https://app.example", true), ("https://other.example", false)] {
        let headers = [("origin", origin), ("access-control-request-headers", "authorization")];
        let reply = rig.send("OPTIONS", CHAT, &headers, "").await;
        assert_eq!(reply.status(), 204);
        assert_eq!(reply.headers().contains_key("access-control-allow-origin"), is_listed);
        assert_eq!(reply.headers()["access-control-allow-headers"], "authorization");
        // A page must also be able to read an error.
        let reply = rig.send("POST", CHAT, &[("origin", origin)], chat(json!({}))).await;
        assert_eq!(reply.status(), 401);
        assert_eq!(reply.headers().contains_key("access-control-allow-origin"), is_listed);
    }
}

#[tokio::test]
async fn the_model_list_has_the_context_length_and_prices() {
    let rig = Rig::start().await;
    rig.post(CHAT, chat(json!({}))).await;
    let model =
        collect(rig.send("GET", "/v1/models/m", &[("x-api-key", "sk-a")], "").await).await.json();
    assert_eq!(
        json!([model["context_length"], model["pricing"]["completion"]]),
        json!([8, "0.000001"])
    );
}

#[tokio::test]
async fn a_silent_stream_receives_comments() {
    use http_body_util::BodyExt as _;
    let rig =
        Rig::with("vllm", |config| config.keep_alive = std::time::Duration::from_millis(20)).await;
    rig.engines[0].after(2, [Act::Hang]);
    let request = chat(json!({"stream": true}));
    let mut body = rig.send("POST", CHAT, &[("x-api-key", "sk-a")], request).await.into_body();
    let mut text = String::new();
    while !(text.contains("3 ") && text.ends_with("\n\n: keep-alive\n\n")) {
        text += str::from_utf8(body.frame().await.unwrap().unwrap().data_ref().unwrap()).unwrap();
    }
}
