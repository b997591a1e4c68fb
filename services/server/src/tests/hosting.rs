//! Tests API keys, the catalog stream and usage reports on a group of replicas.

use rowen_api::v1::{
    gateway_service_client::GatewayServiceClient, market_service_server::MarketService as _,
    model_service_server::ModelService as _,
};
use rowen_state::{
    commerce::market::{BuyerSpec, Trade},
    model::LeaseKind,
};
use sha2::{Digest as _, Sha256};
use tonic::{Code, Streaming, transport::Channel};

use super::*;
use crate::{
    mutex::lock,
    services::{ModelApi, market::MarketApi},
};

/// Three replicas with the buyers `acme` and `beta` and a price for the model `m`. The first replica leads.
pub(super) async fn market(dir: &Path) -> (Vec<Arc<Server>>, ModelApi) {
    let servers = group(configs(dir).map(patient), |_, machine| machine).await;
    let is_leading = async {
        while servers[0].leader.leading().is_none() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    in_time("the first replica leads", is_leading).await;
    for tenant in ["acme", "beta"] {
        let kinds = LeaseKind::ALL.to_vec();
        let buyer = BuyerSpec { tenant: tenant.into(), credit_micros: 9_000_000, kinds };
        let command = Command::Trade(Box::new(Trade::SetBuyer(buyer)));
        servers[0].log.propose(&Principal::own("leader"), None, command).await.unwrap();
    }
    let models = ModelApi(servers[0].clone());
    let price =
        Some(v1::TokenPrice { model: "m".into(), output_micros: 2_000_000, ..Default::default() });
    let request = v1::SetTokenPriceRequest { request: None, price };
    models.set_token_price(RunningReplica::authorized(request)).await.unwrap();
    (servers, models)
}

async fn create(models: &ModelApi, tenant: &str, name: &str) -> Result<v1::CreatedKey, Code> {
    let request = Some(v1::RequestId { client: name.into(), seq: 1 });
    let request = v1::CreateKeyRequest { request, name: name.into(), ..Default::default() };
    let created = models.create_key(RunningReplica::authorized_for(tenant, request)).await;
    created.map(tonic::Response::into_inner).map_err(|status| status.code())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_buyer_is_changed_in_one_entry_or_not_at_all() {
    let dir = tempfile::tempdir().unwrap();
    let (servers, _) = market(dir.path()).await;
    let (api, buyer) = (MarketApi(servers[0].clone()), || {
        servers[0].log.view().commerce().buyer_named("acme").cloned().unwrap()
    });
    let set = async |approved_micros, weight| {
        let request = v1::SetBuyerRequest {
            tenant: "acme".into(),
            credit_micros: Some(5),
            approved_micros: Some(approved_micros),
            weight: Some(weight),
            ..Default::default()
        };
        api.set_buyer(RunningReplica::authorized(request))
            .await
            .map(drop)
            .map_err(|status| status.code())
    };
    let before = buyer();
    assert_eq!(set(u64::MAX, 2).await, Err(Code::InvalidArgument));
    assert_eq!(set(7, 0).await, Err(Code::InvalidArgument));
    assert_eq!(buyer(), before);
    set(7, 2).await.unwrap();
    let after = buyer();
    assert_eq!(
        (after.spec.credit_micros, *after.approved_micros, after.token_limits.weight),
        (5, 7, 2)
    );
}

async fn connect(server: &Server) -> GatewayServiceClient {
    let endpoint = Channel::from_shared(format!("http://{}", server.config.listen)).unwrap();
    GatewayServiceClient::new(endpoint.connect().await.unwrap())
}

/// The next update that contains a row.
async fn next_rows(updates: &mut Streaming<v1::CatalogUpdate>) -> v1::CatalogUpdate {
    let next = async {
        loop {
            let update = updates.message().await.unwrap().unwrap();
            if update.keys.len() + update.removed_keys.len() + update.tenants.len() > 0 {
                return update;
            }
        }
    };
    in_time("an update arrives", next).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_buyer_reaches_only_its_own_keys_and_a_retry_never_returns_a_wrong_secret() {
    let dir = tempfile::tempdir().unwrap();
    let (servers, models) = market(dir.path()).await;
    let created = create(&models, "acme", "app").await.unwrap();
    assert_eq!(create(&models, "acme", "app").await.unwrap().secret, created.secret);
    lock(&servers[0].leader.leading().unwrap().key_secrets).expire(u64::MAX);
    assert_eq!(create(&models, "acme", "app").await.unwrap_err(), Code::FailedPrecondition);
    assert_ne!(create(&models, "beta", "app").await.unwrap().secret, created.secret);

    let id = created.key.unwrap().id;
    let key = Some(v1::KeySelector { id, ..Default::default() });
    let revoke = v1::RevokeKeyRequest { request: None, key };
    let refused = models.revoke_key(RunningReplica::authorized_for("beta", revoke)).await;
    assert_eq!(refused.unwrap_err().code(), Code::NotFound);
    let list = RunningReplica::authorized_for("acme", v1::ListKeysRequest::default());
    let keys = models.list_keys(list).await.unwrap().into_inner().keys;
    assert_eq!(keys.iter().map(|key| key.id).collect::<Vec<_>>(), [id]);
    let key = Some(v1::KeySelector { name: "app".into(), ..Default::default() });
    let ambiguous = models.get_key(RunningReplica::authorized(v1::GetKeyRequest { key })).await;
    assert_eq!(ambiguous.unwrap_err().code(), Code::InvalidArgument);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_streams_only_the_changes_until_it_loses_the_leader() {
    let dir = tempfile::tempdir().unwrap();
    let (servers, models) = market(dir.path()).await;
    let created = create(&models, "acme", "app").await.unwrap();
    create(&models, "beta", "other").await.unwrap();
    let (mut leader, mut follower) = (connect(&servers[0]).await, connect(&servers[1]).await);
    let watch = v1::WatchCatalogRequest {
        gateway: "g".into(),
        separate_instances: true,
        knows_teams: true,
        site: String::new(),
    };
    let mut updates = follower.watch_catalog(watch.clone()).await.unwrap().into_inner();
    let all = next_rows(&mut updates).await;
    assert_eq!((all.is_reset, all.keys.len(), all.tenants.len()), (true, 2, 2));
    assert_eq!(all.keys[0].sha256, Sha256::digest(&created.secret).to_vec());
    assert_ne!(all.tenants[0].cache_salt, all.tenants[1].cache_salt);

    let id = all.keys[0].id;
    let counts = Some(v1::TokenCounts { output_tokens: 500, ..Default::default() });
    let line = v1::TokenUse {
        priced_unix_ms: 0,
        key: id,
        tenant: "acme".into(),
        model: "m".into(),
        is_flex: false,
        counts,
    };
    let report = v1::ReportTokensRequest {
        gateway: "g".into(),
        number: 1,
        unix_ms: all.unix_ms,
        lines: vec![line],
        refunds: Vec::new(),
        incarnation: 1,
    };
    let of_restored = v1::ReportTokensRequest { incarnation: 9, number: 5, ..report.clone() };
    let refusal = leader.report_tokens(of_restored).await.unwrap_err();
    assert!(refusal.message().contains("--ignore-incarnation 9"), "{refusal}");
    for _ in 0..2 {
        assert_eq!(leader.report_tokens(report.clone()).await.unwrap().get_ref().reported, 1);
    }
    let billed = next_rows(&mut updates).await;
    assert_eq!((billed.is_reset, billed.reported, billed.keys.len()), (false, 1, 0));
    let credits: Vec<i64> = billed.tenants.iter().map(|one| one.credit_left_micros).collect();
    assert_eq!(credits, [8_999_000]);

    let key = Some(v1::KeySelector { id, ..Default::default() });
    let revoke = v1::RevokeKeyRequest { request: None, key };
    models.revoke_key(RunningReplica::authorized_for("acme", revoke)).await.unwrap();
    let revoked = next_rows(&mut updates).await;
    assert_eq!((revoked.removed_keys, revoked.tenants.len()), (vec![id], 0));

    let old = v1::SyncGatewayRequest { gateway: "g".into(), ..Default::default() };
    assert_eq!(
        leader.sync_gateway(old.clone()).await.unwrap_err().code(),
        Code::FailedPrecondition
    );
    let sync = v1::SyncGatewayRequest { exchange: 1, ..old };
    let old = v1::WatchCatalogRequest { separate_instances: false, ..watch.clone() };
    assert_eq!(leader.watch_catalog(old).await.unwrap_err().code(), Code::FailedPrecondition);
    assert_eq!(leader.sync_gateway(sync.clone()).await.unwrap().get_ref().gateways, 1);
    assert!(rowen_api::leader(&follower.sync_gateway(sync).await.unwrap_err()).is_some());

    for other in [&servers[0], &servers[2]] {
        other.log.replica.shutdown().await;
    }
    let end = async {
        loop {
            if let Err(status) = updates.message().await {
                return status.code();
            }
        }
    };
    assert_eq!(in_time("the stream ends", end).await, Code::Unavailable);
    assert_eq!(follower.watch_catalog(watch).await.unwrap_err().code(), Code::Unavailable);
}
