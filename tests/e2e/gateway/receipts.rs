//! Receipts: their contents, who can read them, and their sum.

use std::time::Duration;

use http_body_util::BodyExt as _;
use rowen_api::v1::{InvoiceRow, TokenCharge};
use serde_json::{Value, json};

use super::{
    engine::Act,
    rig::{CHAT, KEY, Reply, Rig, chat, collect, until},
};

fn id(headers: &http::HeaderMap) -> String {
    headers["x-request-id"].to_str().unwrap().into()
}

async fn ask(rig: &Rig, key: &str) -> Reply {
    rig.call(key, &format!("POST {CHAT}"), chat(json!({"max_tokens": 2}))).await
}

async fn look_up(rig: &Rig, key: &str, id: &str) -> Reply {
    rig.call(key, &format!("GET /v1/receipts/{id}"), "").await
}

async fn export(rig: &Rig, key: &str, query: &str) -> Vec<Value> {
    until(async || rig.metric("unwritten_receipts").await == 0).await;
    let reply = rig.call(key, &format!("GET /v1/receipts/export?format=jsonl&{query}"), "").await;
    assert_eq!(reply.status, 200, "{}", reply.text);
    reply.text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn summary(receipt: &Value) -> Value {
    json!(["outcome", "tier", "input_tokens", "output_tokens", "cost"].map(|name| &receipt[name]))
}

#[tokio::test]
async fn every_billed_request_has_a_receipt_with_the_cost_of_its_response() {
    let rig = Rig::with_store(|_| {}).await;
    rig.change(|it| it.models[0].price.as_mut().unwrap().flex_discount_basis_points = 5_000).await;
    let check = async |id: String, expected: Value| {
        assert_eq!(summary(&look_up(&rig, "a", &id).await.json()), expected);
    };
    let whole = rig.post(CHAT, chat(json!({"max_tokens": 2, "service_tier": "flex"}))).await;
    assert!(
        whole.text.contains(r#""cost":0.0000025}"#) && whole.headers["x-rowen-cost"] == "0.0000025"
    );
    check(id(&whole.headers), json!(["completed", "flex", 3, 2, "0.0000025"])).await;

    rig.engines[0].after(2, [Act::Die]);
    let stream =
        json!({"stream": true, "max_tokens": 4, "stream_options": {"include_usage": true}});
    let moved = rig.post(CHAT, chat(stream.clone())).await;
    assert_eq!(moved.events().last().unwrap()["usage"]["cost"], 0.000_007);
    check(id(&moved.headers), json!(["completed", "default", 3, 4, "0.000007"])).await;

    rig.engines[0].after(2, [Act::Die]);
    let broken = rig.post(CHAT, chat(json!({"stream": true, "logprobs": true}))).await;
    check(id(&broken.headers), json!(["interrupted", "default", 3, 1, "0.000004"])).await;

    rig.engines.iter().for_each(|engine| engine.after(2, [Act::Hang]));
    let mut left = rig.send("POST", CHAT, &[KEY], chat(stream)).await;
    while !String::from_utf8_lossy(left.frame().await.unwrap().unwrap().data_ref().unwrap())
        .contains("3 ")
    {}
    let head = left.into_parts().0;
    check(id(&head.headers), json!(["disconnected", "default", 3, 1, "0.000004"])).await;

    let rejected = rig.post(CHAT, chat(json!({"model": "unknown"}))).await;
    assert_eq!(look_up(&rig, "a", &id(&rejected.headers)).await.status, 404);
    assert_eq!(export(&rig, "a", "").await.len(), 4);
}

#[tokio::test]
async fn revoking_a_key_ends_its_stream_and_bills_what_was_delivered() {
    let rig = Rig::with_store(|_| {}).await;
    let resume = std::sync::Arc::new(tokio::sync::Notify::new());
    rig.engines[0].pause_after(2, resume.clone());
    let body = chat(json!({"stream": true, "max_tokens": 4}));
    let stream =
        tokio::spawn(collect(rig.send("POST", CHAT, &[("x-api-key", "sk-c")], body).await));
    until(async || rig.reported()[3] == 1).await;
    rig.change(|catalog| catalog.keys.retain(|key| key.id != 3)).await;
    // A stream checks its key once a second.
    tokio::time::sleep(Duration::from_secs(1)).await;
    resume.notify_one();
    let reply = stream.await.unwrap();
    assert_eq!(reply.events().last().unwrap()["error"]["code"], "invalid_api_key");
    let receipt = look_up(&rig, "a", &id(&reply.headers)).await.json();
    assert_eq!(summary(&receipt), json!(["interrupted", "default", 3, 1, "0.000004"]));
}

#[tokio::test]
async fn pages_have_only_the_receipts_that_the_key_may_read() {
    let rig = Rig::with_store(|_| {}).await;
    let mut ids = Vec::new();
    for key in ["a", "c", "b", "a", "a", "c", "a"] {
        ids.push(id(&ask(&rig, key).await.headers));
        rig.cluster().ahead_ms += 25_000 * (ids.len() as u64).pow(3);
        rig.change(|_| {}).await;
    }
    assert_eq!(look_up(&rig, "a", &ids[6]).await.status, 200);
    let list = async |key, query: &str| {
        let (mut found, mut after) = (Vec::new(), String::new());
        loop {
            let page =
                rig.call(key, &format!("GET /v1/receipts?limit=2&{query}{after}"), "").await.json();
            let data = page["data"].as_array().unwrap();
            found.extend(data.iter().map(|it| ids.iter().position(|id| it["id"] == **id).unwrap()));
            let Some(next) = page["next"].as_str() else { return found };
            after = format!("&after={next}");
        }
    };
    assert_eq!(list("a", "").await, [6, 5, 4, 3, 1, 0]);
    assert_eq!([list("a", "key=3").await, list("c", "").await], [[5, 1]; 2]);
    assert_eq!([list("b", "model=m").await, list("a", "model=other").await], [vec![2], vec![]]);
    let time = look_up(&rig, "a", &ids[3]).await.json()["time"].as_str().unwrap().to_owned();
    assert_eq!(list("a", &format!("from={time}")).await, [6, 5, 4, 3]);
    assert_eq!(list("a", &format!("to={time}")).await, [1, 0]);
    for key in ["b", "c"] {
        assert_eq!(look_up(&rig, key, &ids[0]).await.status, 404);
    }
    for line in
        ["GET /v1/receipts?key=1", "GET /v1/files", "POST /v1/batches", "GET /v1/files/f/content"]
    {
        assert_eq!(rig.call("c", line, "").await.error(), (403, "inference_only".into()));
    }
    assert_eq!(rig.call("a", "GET /v1/files", "").await.status, 200);
}

#[tokio::test]
async fn a_months_export_shows_how_the_invoice_differs() {
    let rig = Rig::with_store(|_| {}).await;
    rig.change(|it| it.models[0].price.as_mut().unwrap().input_micros = 500_000).await;
    ask(&rig, "a").await;
    let row = |token_type: &str, count: u64, million_micros: u64| {
        let (model, tier, token_type) = ("m".into(), "default".into(), token_type.into());
        let tokens = TokenCharge {
            model,
            key: 1,
            token_type,
            tier,
            count,
            million_micros,
            ..Default::default()
        };
        let amount_micros = (count * million_micros / 1_000_000) as i64;
        InvoiceRow { tokens: Some(tokens), amount_micros, ..Default::default() }
    };
    rig.cluster().invoice = vec![row("input", 3, 500_000), row("output", 9, 1_000_000)];
    let query = format!("month={:.7}", export(&rig, "a", "").await[0]["time"].as_str().unwrap());
    let expected = json!([
        ["completed", "default", 3, 2, "0.0000035"],
        ["difference", "default", 0, 7, "0.000007"],
        ["rounding", "", 0, 0, "-0.0000005"],
    ]);
    assert_eq!(Value::from_iter(export(&rig, "a", &query).await.iter().map(summary)), expected);
    assert_eq!(
        export(&rig, "c", &query).await.iter().map(summary).collect::<Value>(),
        json!([["rounding", "", 0, 0, "0"]])
    );
}

#[tokio::test]
async fn a_stream_is_divided_between_months_like_its_bill() {
    let rig = Rig::with_store(|_| {}).await;
    let first_ms: u64 = 4_105_123_200_000; // 1 February 2100
    let resume = std::sync::Arc::new(tokio::sync::Notify::new());
    rig.cluster().ahead_ms = (first_ms - 60_000).saturating_sub(rowen_client::now_ms());
    rig.change(|_| {}).await;
    rig.engines[0].pause_after(2, resume.clone());
    let stream =
        rig.send("POST", CHAT, &[KEY], chat(json!({"stream": true, "max_tokens": 4}))).await;
    let stream = tokio::spawn(collect(stream));
    until(async || rig.reported()[3] == 1).await;
    // These requests are served before, during and after the last seconds of the month.
    rig.cluster().ahead_ms = (first_ms - 3_000).saturating_sub(rowen_client::now_ms());
    let mut requests = 1;
    while rowen_client::now_ms() + rig.cluster().ahead_ms < first_ms + 700 {
        requests += u64::from(ask(&rig, "a").await.status == 200);
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
    resume.notify_one();
    let whole = look_up(&rig, "a", &id(&stream.await.unwrap().headers)).await.json();
    assert_eq!(summary(&whole), json!(["completed", "default", 3, 4, "0.000007"]));
    until(async || rig.reported()[3] == 2 * requests + 2).await;
    for (month, outcome) in [("2100-01", "continued"), ("2100-02", "completed")] {
        let mut receipts = export(&rig, "a", &format!("month={month}")).await;
        receipts.retain(|it| it["id"] != "");
        assert!(receipts.iter().any(|it| it["id"] == whole["id"] && it["outcome"] == outcome));
        let reports = rig.cluster().reports.clone();
        let lines = reports
            .iter()
            .filter(|it| (it.unix_ms < first_ms) == (month == "2100-01"))
            .flat_map(|it| &it.lines);
        let billed: u64 = lines.map(|line| line.counts.unwrap().output_tokens).sum();
        assert_eq!(
            billed,
            receipts.iter().map(|it| it["output_tokens"].as_u64().unwrap()).sum::<u64>()
        );
    }
}

#[tokio::test]
async fn receipts_outlast_an_unmounted_store_and_a_stop_but_not_their_lifetime() {
    let mut rig = Rig::with_store(|_| {}).await;
    let (store, away) = (rig.config.data_dir.join("store"), rig.config.data_dir.join("away"));
    std::fs::rename(&store, &away).unwrap();
    let first = id(&ask(&rig, "a").await.headers);
    assert_eq!(look_up(&rig, "a", &first).await.error(), (503, "store_unavailable".into()));
    rig.synced().await;
    assert_eq!((rig.metric("unwritten_receipts").await, store.exists()), (1, false));
    std::fs::rename(&away, &store).unwrap();
    rig.wait_for_store().await;
    assert_eq!(look_up(&rig, "a", &first).await.status, 200);

    ask(&rig, "a").await;
    rig.billed().await;
    let expired = store.join("rowen-receipts/0/a/0/0");
    std::fs::create_dir_all(&expired).unwrap();
    std::fs::write(expired.join("old"), "").unwrap();
    rig.restart().await;
    until(async || !store.join("rowen-receipts/0").exists()).await;
    assert_eq!(export(&rig, "a", "").await.len(), 2);
}
