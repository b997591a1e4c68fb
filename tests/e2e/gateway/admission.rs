//! Keys, rate limits, rations, budgets and credit.

use std::time::Duration;

use rowen_api::v1::*;
use serde_json::json;

use super::{
    engine::Act,
    rig::{CHAT, KEY, Rig, chat, collect, filler, until},
};

#[tokio::test]
async fn changes_to_a_key_take_effect() {
    let rig = Rig::start().await;
    let original = rig.cluster().catalog.clone();
    let check = async |change: fn(&mut CatalogUpdate), status, code: &str| {
        rig.cluster().catalog = original.clone();
        rig.change(change).await;
        assert_eq!(rig.post(CHAT, chat(json!({}))).await.error(), (status, code.into()));
    };
    check(|it| drop(it.keys.remove(0)), 401, "invalid_api_key").await;
    check(|it| it.keys[0].expires_unix_ms = Some(1), 401, "key_expired").await;
    check(|it| it.keys[0].is_suspended = true, 403, "key_suspended").await;
    check(|it| it.keys[0].sites = vec!["eu".into()], 503, "model_unavailable").await;
    check(|it| it.tenants[0].credit_left_micros = -1, 429, "insufficient_quota").await;
    check(|it| filler(it).tenant = "b".into(), 404, "model_not_found").await;
    check(|it| it.keys[0].models = vec!["n".into()], 404, "model_not_found").await;
    assert_eq!(
        collect(rig.send("GET", "/v1/models", &[KEY], "").await).await.json()["data"],
        json!([])
    );
    assert!(rig.engines.iter().all(|engine| engine.state().seen.is_empty()));
    let in_site = |it: &mut CatalogUpdate| {
        (it.keys[0].sites, filler(it).instances[1].site) = (vec!["eu".into()], "eu".into());
    };
    check(in_site, 200, "").await;
    assert_eq!(rig.engines[1].state().seen.len(), 1);
}

#[tokio::test]
async fn a_suspension_or_a_revocation_ends_a_request_that_is_not_streamed() {
    let check = async |change: fn(&mut CatalogUpdate), status: u16, code: &str| {
        let rig = Rig::start().await;
        rig.engines[0].then([Act::Hang]);
        let request =
            tokio::time::timeout(Duration::from_secs(30), rig.post(CHAT, chat(json!({}))));
        let (reply, ()) = tokio::join!(request, async {
            until(async || rig.engines[0].state().hanging == 1).await;
            rig.change(change).await;
        });
        assert_eq!(reply.unwrap().error(), (status, code.into()));
        until(async || rig.engines[0].state().cancelled == 1).await;
        until(async || rig.reported() == [1, 3, 0, 0]).await;
    };
    check(|it| it.tenants[0].is_suspended = true, 403, "account_suspended").await;
    check(|it| drop(it.keys.remove(0)), 401, "invalid_api_key").await;
}

#[tokio::test]
async fn the_balance_shows_the_credit_that_jobs_leave_for_requests() {
    let rig = Rig::start().await;
    for (committed_micros, available, status) in [(250_000, "0.75", 200), (2_000_000, "0", 429)] {
        rig.change(|it| it.tenants[0].committed_micros = committed_micros).await;
        let balance = rig.call("a", "GET /v1/balance", "").await.json();
        assert_eq!([&balance["remaining"], &balance["available"]], ["1", available]);
        assert_eq!(rig.post(CHAT, chat(json!({}))).await.status, status);
    }
}

#[tokio::test]
async fn invalid_keys_are_throttled_without_affecting_valid_ones() {
    let rig = Rig::start().await;
    let status = async || rig.send("POST", CHAT, &[("x-api-key", "wrong")], "{}").await.status();
    assert_eq!(status().await, 401);
    until(async || {
        futures::future::join_all((0..30).map(|_| status())).await.iter().any(|it| *it == 429)
    })
    .await;
    assert_eq!(rig.post(CHAT, chat(json!({}))).await.status, 200);
}

#[tokio::test]
async fn rate_limits_have_headers_and_settle_to_the_real_tokens() {
    let rig = Rig::start().await;
    let limits = RateLimits { requests_per_minute: Some(2), tokens_per_minute: Some(1_000) };
    rig.change(|it| it.keys[0].limits = Some(limits)).await;
    for remaining in ["1", "0"] {
        let reply = rig.post(CHAT, chat(json!({}))).await;
        assert_eq!(reply.headers["x-ratelimit-remaining-requests"], remaining);
        assert_eq!(reply.headers["x-ratelimit-limit-tokens"], "1000");
    }
    let reply = rig.post(CHAT, chat(json!({}))).await;
    assert_eq!(reply.error(), (429, "rate_limit_exceeded".into()));
    assert!(
        (1..=30).contains(&reply.headers["retry-after"].to_str().unwrap().parse::<u32>().unwrap())
    );
    rig.synced().await;
    let mut used = [0, 0];
    for bucket in rig.cluster().syncs.iter().flat_map(|sync| &sync.buckets) {
        used[usize::from(bucket.id.as_ref().unwrap().counts_tokens)] += bucket.used;
    }
    assert_eq!(used, [2, 16]);
}

#[tokio::test]
async fn a_ration_that_other_gateways_have_drained_applies_to_its_tenant() {
    let rig = Rig::start().await;
    let id = BucketId {
        key: 0,
        tenant: "a".into(),
        model: "m".into(),
        counts_tokens: true,
        is_reserved: false,
    };
    rig.cluster().response.buckets =
        vec![BucketShare { id: Some(id), level: -500, share_ppm: 500_000 }];
    rig.change(|it| {
        it.models[0].ration =
            Some(RateLimits { tokens_per_minute: Some(600), ..Default::default() })
    })
    .await;
    rig.synced().await;
    assert_eq!(rig.post(CHAT, chat(json!({}))).await.status, 429);
    assert_eq!(
        rig.send("POST", CHAT, &[("x-api-key", "sk-b")], chat(json!({}))).await.status(),
        200
    );
}

#[tokio::test]
async fn a_gateway_without_a_leader_spends_only_its_share_of_a_budget() {
    let rig = Rig::start().await;
    // A request costs 8, and reserves 13. The amount that was spent belongs to an earlier day.
    let budget = Budget { amount_micros: 70, period: "day".into() };
    rig.change(|it| (it.keys[0].budget, it.keys[0].spent_micros) = (Some(budget), 70)).await;
    let admitted = async || {
        for count in 0..20 {
            let reply = rig.post(CHAT, chat(json!({"max_tokens": 5}))).await;
            if reply.status != 200 {
                assert_eq!(reply.error(), (429, "budget_exceeded".into()));
                assert_eq!(reply.headers["x-should-retry"], "false");
                return count;
            }
        }
        panic!("the budget is not enforced");
    };
    // Two gateways may each hold a third, which is 23.
    rig.cluster().response.gateways = 2;
    rig.synced().await;
    rig.cluster().has_no_leader = true;
    until(async || rig.metric("has_leader").await == 0).await;
    assert_eq!(admitted().await, 2);
}

#[tokio::test]
async fn the_address_for_clients_has_no_metrics_and_needs_a_flag_for_public_http() {
    let mut rig = Rig::with("vllm", |config| config.metrics_listen = None).await;
    assert_eq!(rig.send("GET", "/metrics", &[], "").await.status(), 404);
    let (dir, listen) = (tempfile::tempdir().unwrap(), "0.0.0.0:0".to_owned());
    let public =
        rowen_gateway::Config { listen, data_dir: dir.path().into(), ..rig.config.clone() };
    let refused = rowen_gateway::Gateway::start(public).await;
    assert!(matches!(refused, Err(rowen_gateway::StartError::PlainHttp(_))));
    (rig.config.listen, rig.config.allow_http) = ("0.0.0.0:0".into(), true);
    rig.kill_and_start().await;
}
