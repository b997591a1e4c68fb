//! Follows the catalog from any replica, and exchanges limits, demand and load with the leader.
//!
//! Requests never wait for the control plane. While it is unreachable, they use the last catalog and the last shares.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use rowen_api::v1::{InstanceLoad, ModelDemand, SyncGatewayRequest, WatchCatalogRequest};
use rowen_client::Client;
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{instance::Instance, shared::Shared, sync::lock};

/// A replica sends an update every 250 ms. One that is silent for longer may be hiding a revocation.
const WATCH_SILENCE: Duration = Duration::from_millis(750);
const SYNC_INTERVAL: Duration = Duration::from_millis(200);
/// The shortest time between two exchanges, or between two attempts to watch the catalog.
const PAUSE: Duration = Duration::from_millis(50);
/// The most probes at once. Each needs a socket, and a first catalog can have over 100,000 instances.
const PROBES: usize = 1_024;
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Logs a problem that persists, but neither one that passes quickly nor every repetition.
#[derive(Default)]
pub(crate) struct Trouble(Option<Instant>);

impl Trouble {
    pub(crate) fn warn(&mut self, what: &str, why: impl std::fmt::Display) {
        let due = *self.0.get_or_insert_with(|| Instant::now() + Duration::from_secs(3));
        if Instant::now() >= due {
            tracing::warn!("cannot {what}: {why}");
            self.0 = Some(Instant::now() + WARNING_INTERVAL);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.0 = None;
    }
}

/// Keeps the catalog current, and never returns.
pub(crate) async fn watch_catalog(shared: Arc<Shared>, gateway: String) {
    let mut client = Client::new(shared.config.cluster.clone());
    let (mut probes, mut trouble) = (JoinSet::new(), Trouble::default());
    let request = WatchCatalogRequest { gateway, separate_instances: true };
    let turns = Arc::new(Semaphore::new(PROBES));
    loop {
        let why = match client.watch_catalog(request.clone()).await {
            Err(error) => error.to_string(),
            Ok(mut updates) => {
                // A busy replica can take a while to assemble the whole catalog.
                let (mut parts, mut patience) = (Vec::new(), WARNING_INTERVAL);
                loop {
                    let part = match timeout(patience, updates.message()).await {
                        Ok(Ok(Some(part))) => part,
                        Ok(Err(status)) => break status.message().to_owned(),
                        Ok(Ok(None)) | Err(_) => break "the replica stopped sending".to_owned(),
                    };
                    if shared.catalog().version > Some((part.incarnation, part.index)) {
                        break "the replica is behind this gateway; restart the gateway if the cluster was replaced".to_owned();
                    }
                    let is_whole = !part.has_more;
                    parts.push(part);
                    if is_whole {
                        for instance in shared.update(std::mem::take(&mut parts)) {
                            probes.spawn(probe(shared.clone(), instance, turns.clone()));
                        }
                        while probes.try_join_next().is_some() {}
                        patience = WATCH_SILENCE;
                        trouble.clear();
                    }
                }
            }
        };
        trouble.warn("watch the catalog", why);
        client.next_replica();
        sleep(PAUSE).await;
    }
}

/// Probes a new instance until it requires its key. Until then, it gets no requests.
async fn probe(shared: Arc<Shared>, instance: Arc<Instance>, turns: Arc<Semaphore>) {
    let mut trouble = Trouble::default();
    while let Ok(turn) = turns.acquire().await
        && !instance.is_gone.load(Relaxed)
    {
        let result = Box::pin(instance.probe()).await;
        drop(turn);
        match result {
            Ok(is_protected) => {
                instance.is_unprotected.store(!is_protected, Relaxed);
                shared.instances_changed.notify_waiters();
                if is_protected {
                    return;
                }
                tracing::error!(
                    instance = instance.id,
                    "the instance gets no traffic, because it accepts requests without its key; \
                     start the engine with --api-key \"$ROWEN_API_KEY\""
                );
                sleep(WARNING_INTERVAL * 6).await;
            }
            Err(error) => {
                trouble.warn(&format!("probe instance {}", instance.id), error);
                sleep(SYNC_INTERVAL).await;
            }
        }
    }
}

/// Exchanges use for shares five times a second, and never returns.
pub(crate) async fn sync_limits(shared: Arc<Shared>, gateway: String, url: String) {
    let (mut client, mut trouble) =
        (Client::new(shared.config.cluster.clone()), Trouble::default());
    let mut other_loads = Vec::new();
    loop {
        let buckets = lock(&shared.limits).uses(shared.uptime_ms());
        let (demand, loads) = (take_demand(&shared), shared.in_use.sweep());
        let (gateway, process) = (gateway.clone(), shared.process);
        let request = SyncGatewayRequest {
            gateway,
            process,
            buckets: buckets.clone(),
            demand,
            loads,
            url: url.clone(),
        };
        let others = match client.sync_gateway(request).await {
            Ok(response) => {
                lock(&shared.limits).synced(&buckets, &response, shared.uptime_ms());
                shared.note_leader();
                trouble.clear();
                response.other_loads
            }
            Err(error) => {
                trouble.warn("exchange rate limits with the leader", error);
                Vec::new()
            }
        };
        other_loads = set_other_loads(&shared, others, &other_loads);
        sleep(PAUSE).await;
        _ = timeout(SYNC_INTERVAL - PAUSE, shared.demand_changed.notified()).await;
    }
}

/// The demand since the last call. If the exchange fails, the next one still reports the requests that are waiting.
fn take_demand(shared: &Shared) -> Vec<ModelDemand> {
    let mut rows = Vec::new();
    for (name, model) in &shared.catalog().models {
        let traffic = &mut *lock(&model.traffic);
        if traffic.latencies.iter().any(|count| *count > 0) {
            traffic.demand.entry("".into()).or_default();
        }
        traffic.demand.retain(|tenant, demand| {
            let latencies =
                tenant.is_empty().then(|| std::mem::take(&mut traffic.latencies).to_vec());
            rows.push(ModelDemand {
                model: name.clone(),
                tenant: tenant.to_string(),
                active: std::mem::replace(&mut demand.peak, demand.active),
                rejected: std::mem::take(&mut demand.rejected),
                earned_picos: std::mem::take(&mut demand.earned_picos),
                tokens: std::mem::take(&mut demand.tokens),
                latencies: latencies.unwrap_or_default(),
            });
            demand.active > 0
        });
    }
    rows
}

/// Replaces the loads of the other gateways. Returns the IDs of the loaded instances, sorted, as `earlier` for the next call.
fn set_other_loads(shared: &Shared, loads: Vec<InstanceLoad>, earlier: &[u64]) -> Vec<u64> {
    let mut ids: Vec<u64> = loads.iter().map(|load| load.instance).collect();
    ids.sort_unstable();
    let catalog = shared.catalog();
    let ended = earlier.iter().filter(|id| ids.binary_search(id).is_err()).map(|id| (*id, 0));
    for (id, requests) in loads.into_iter().map(|load| (load.instance, load.requests)).chain(ended)
    {
        if let Some(listing) = catalog.instances.get(id) {
            listing.instance.other_load.store(requests, Relaxed);
        }
    }
    ids
}
