//! The model list for OpenRouter, and keys that do not wait.

use std::time::Duration;

use rowen_api::v1::{InstanceLoad, RateLimits};
use serde_json::json;

use super::{
    engine::Act,
    rig::{CHAT, Rig, chat, filler},
};

#[tokio::test]
async fn zero_data_retention_is_declared_only_to_buyers_whose_responses_are_not_stored() {
    let details = json!({"m": {"name": "M", "zdr": true, "supported_parameters": ["Tools, tools"], "image_sources": ["base64"]}});
    let rig =
        Rig::with_store(|config| config.model_details = serde_json::from_value(details).unwrap())
            .await;
    rig.change(|catalog| catalog.tenants[0].stores_no_responses = true).await;
    for (key, zdr) in [("a", true), ("b", false)] {
        let model = &rig.call(key, "GET /v1/openrouter/models", "").await.json()["data"][0];
        assert_eq!([&model["name"], &model["compliance"]["zdr"]], [&json!("M"), &json!(zdr)]);
        assert_eq!(model["input_modalities"][0]["pricing"][0]["cost_usd"], "0.000001");
        assert_eq!(
            model["input_modalities"][1]["supported_inputs"]["sources"]["values"],
            json!(["base64"])
        );
        assert_eq!(
            model["output_modalities"][0]["supported_parameters"],
            json!({"tools": {"type": "boolean"}})
        );
    }
}

#[tokio::test]
async fn a_key_that_does_not_wait_gets_429_and_is_demand_only_within_its_limits() {
    let rig = Rig::with("vllm", |config| config.hold = Duration::from_secs(3_600)).await;
    let rejected =
        || rig.cluster().syncs.iter().flat_map(|it| &it.demand).map(|it| it.rejected).sum::<u32>();
    let check = async |code: &str, demand: u32| {
        let before = rejected();
        let reply = tokio::time::timeout(Duration::from_secs(30), rig.post(CHAT, chat(json!({}))))
            .await
            .unwrap();
        assert_eq!(reply.error(), (429, code.into()));
        assert_eq!(reply.headers.contains_key("retry-after"), code != "insufficient_quota");
        rig.synced().await;
        assert_eq!(rejected() - before, demand, "{code}");
    };
    rig.change(|catalog| catalog.keys[0].no_wait = true).await;
    assert_eq!(rig.post(CHAT, chat(json!({}))).await.status, 200);

    rig.cluster().response.other_loads =
        [1, 2].map(|instance| InstanceLoad { instance, requests: 100 }).into();
    rig.synced().await;
    check("overloaded_error", 1).await;
    assert_eq!(
        rig.call("b", &format!("POST {CHAT}"), chat(json!({}))).await.status,
        200,
        "another key queues"
    );

    rig.cluster().response.other_loads.clear();
    rig.change(|catalog| filler(catalog).instances.truncate(1)).await;
    rig.synced().await;
    rig.engines[0].then([Act::Json(503, "{}".into())]);
    check("overloaded_error", 0).await;

    rig.change(|catalog| filler(catalog).instances.clear()).await;
    check("model_unavailable", 1).await;
    rig.change(|catalog| filler(catalog).can_scale_up = true).await;
    check("model_starting", 1).await;
    rig.change(|catalog| catalog.tenants[0].credit_left_micros = 0).await;
    check("insufficient_quota", 0).await;
    rig.change(|catalog| {
        catalog.tenants[0].credit_left_micros = 1_000_000;
        catalog.keys[0].limits =
            Some(RateLimits { requests_per_minute: Some(1), ..Default::default() });
    })
    .await;
    check("model_starting", 1).await;
    check("rate_limit_exceeded", 0).await;
}
