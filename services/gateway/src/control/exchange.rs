//! Exchanges limits, holdings, demand and load with the leader. It never changes the catalog's rows.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
    time::Duration,
};

use rowen_api::v1::{
    Holding, InstanceLoad, ModelDemand, SyncGatewayRequest, SyncGatewayResponse, UnreachableSite,
};
use rowen_client::CallError;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

use crate::{
    accounts::{ledger::Ledger, limits::Limits},
    catalog::{Audience, live::LiveCatalog},
    clock::Clock,
    config::Config,
    contact::Contact,
    control::plane::ControlPlane,
    inspector,
    instances::{instance::InUse, links::Links},
    store::Store,
    sync::lock,
    trouble::Trouble,
};

/// The shortest time between two exchanges.
const PAUSE: Duration = Duration::from_millis(50);
/// The leader rejects a gateway for 2 seconds after it has been restarted, so only a longer rejection counts.
const REJECTION_DELAY: Duration = Duration::from_secs(3);

/// Reports this gateway's use to the leader, and applies the shares and the other gateways' use.
pub(crate) struct Exchanger {
    pub(crate) config: Arc<Config>,
    pub(crate) clock: Arc<Clock>,
    pub(crate) contact: Arc<Contact>,
    pub(crate) catalog: Arc<LiveCatalog>,
    pub(crate) in_use: Arc<InUse>,
    pub(crate) ledger: Arc<Mutex<Ledger>>,
    pub(crate) limits: Arc<Mutex<Limits>>,
    pub(crate) links: Option<Arc<Links>>,
    pub(crate) plane: Arc<ControlPlane>,
    pub(crate) store: Option<Store>,
}

impl Exchanger {
    /// Exchanges use for shares in each interval, and never returns.
    pub(crate) async fn run(self, gateway: String, url: String) {
        let (mut client, mut trouble) = (self.plane.client(), Trouble::default());
        let (mut other_loads, mut rejected_since) = (Vec::new(), None);
        loop {
            let buckets = lock(&self.limits).uses(self.clock.uptime_ms());
            let (demand, loads) = (self.take_demand(), self.in_use.sweep());
            let (gateway, process) = (gateway.clone(), self.plane.process);
            let exchange = lock(&self.ledger).funds.exchange();
            let request = SyncGatewayRequest {
                gateway,
                process,
                buckets: buckets.clone(),
                demand,
                loads,
                url: url.clone(),
                holdings: self.holdings(),
                exchange,
                failed_instances: inspector::reports(&self.in_use),
                store_problem: self.store.as_ref().map(Store::problem).unwrap_or_default(),
                incarnation: self.plane.replicas.incarnation(),
                site: self.config.site.clone().unwrap_or_default(),
                site_address: self.config.site_advertise.clone().unwrap_or_default(),
                unreachable_sites: self.unreachable_sites(),
                peer_identities: self
                    .links
                    .iter()
                    .flat_map(|it| lock(&it.trust.seen).clone())
                    .collect(),
            };
            self.plane.replicas.inform(&mut client);
            let others = match client.sync_gateway(request).await {
                Ok(response) => {
                    lock(&self.limits).synced(&buckets, &response, self.clock.uptime_ms());
                    self.set_other_holdings(&response);
                    let is_news = self.links.as_ref().is_some_and(|links| links.learn(&response));
                    self.catalog.is_unsaved.fetch_or(is_news, Relaxed);
                    self.contact.note_leader();
                    self.set_rejected(false);
                    rejected_since = None;
                    trouble.clear();
                    response.other_loads
                }
                Err(error) => {
                    if !is_rejection(&error) {
                        rejected_since = None;
                    } else if rejected_since.get_or_insert_with(Instant::now).elapsed()
                        >= REJECTION_DELAY
                    {
                        self.set_rejected(true);
                    }
                    trouble.warn("exchange rate limits with the leader", error);
                    Vec::new()
                }
            };
            other_loads = self.set_other_loads(others, &other_loads);
            sleep(PAUSE).await;
            _ = timeout(
                self.config.sync_interval.saturating_sub(PAUSE),
                self.catalog.demand_changed.notified(),
            )
            .await;
        }
    }

    /// A rejected gateway deletes its saved catalog, and saves it again when it is accepted.
    fn set_rejected(&self, is_rejected: bool) {
        if self.contact.set_rejected(is_rejected) {
            self.catalog.is_unsaved.store(true, Relaxed);
        }
    }

    /// Time without a leader does not count, because this gateway's own site may have been cut off.
    fn unreachable_sites(&self) -> Vec<UnreachableSite> {
        let (Some(links), catalog) = (&self.links, self.catalog.read()) else { return Vec::new() };
        links.unreachable(|site| self.contact.has_leader() && catalog.instances.has_any_in(site))
    }

    fn holdings(&self) -> Vec<Holding> {
        let catalog = self.catalog.read();
        let mut rows = lock(&self.ledger).funds.holdings(|key| catalog.has_budget(key));
        for (name, model) in &catalog.models {
            let traffic = &mut *lock(&model.traffic);
            let needs_no_room = traffic.spare.needed_until_ms <= self.clock.uptime_ms();
            rows.extend(traffic.turns.sweep(self.clock.uptime_ms()).map(|(tenant, slots)| {
                Holding {
                    tenant: tenant.into(),
                    model: name.clone(),
                    requests: slots.try_into().unwrap_or(u32::MAX),
                    needs_no_room,
                    ..Holding::default()
                }
            }));
        }
        rows
    }

    fn set_other_holdings(&self, response: &SyncGatewayResponse) {
        let catalog = self.catalog.read();
        let mut by_model: BTreeMap<&str, BTreeMap<String, (u64, u64)>> = BTreeMap::new();
        for row in response.other_holdings.iter().filter(|row| !row.model.is_empty()) {
            if let Some(model) = catalog.models.get(&row.model).filter(|_| !row.needs_no_room) {
                lock(&model.traffic).spare.note_busy(self.clock.uptime_ms());
            }
            let weight =
                catalog.tenants.get(&row.tenant).and_then(|it| it.limits).map_or(1, |it| it.weight);
            by_model
                .entry(&row.model)
                .or_default()
                .insert(row.tenant.clone(), (row.requests.into(), weight.into()));
        }
        for (name, model) in &catalog.models {
            let turns = &mut lock(&model.traffic).turns;
            turns.gateways = response.gateways;
            turns.elsewhere = by_model.remove(name.as_str()).unwrap_or_default();
        }
        let funds = &mut lock(&self.ledger).funds;
        let before = funds.gateways;
        funds.synced(response, catalog.version.map_or(0, |it| it.1), self.clock.uptime_ms());
        self.catalog.is_unsaved.fetch_or(funds.gateways != before, Relaxed);
    }

    /// The demand since the last call. If the exchange fails, the next one still reports the requests that are waiting.
    fn take_demand(&self) -> Vec<ModelDemand> {
        let mut rows = Vec::new();
        for (name, model) in &self.catalog.read().models {
            let traffic = &mut *lock(&model.traffic);
            if traffic.latencies.iter().any(|count| *count > 0) {
                traffic.demand.entry(Audience::default()).or_default();
            }
            traffic.demand.retain(|Audience { tenant, only_in }, demand| {
                let latencies = (tenant.is_empty() && only_in.is_empty())
                    .then(|| std::mem::take(&mut traffic.latencies).to_vec());
                rows.push(ModelDemand {
                    model: name.clone(),
                    tenant: tenant.to_string(),
                    only_in: only_in.to_vec(),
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

    /// Replaces the loads of the other gateways. Returns the IDs of the loaded instances, sorted, as `earlier`
    /// for the next call.
    fn set_other_loads(&self, loads: Vec<InstanceLoad>, earlier: &[u64]) -> Vec<u64> {
        let mut ids: Vec<u64> = loads.iter().map(|load| load.instance).collect();
        ids.sort_unstable();
        let catalog = self.catalog.read();
        let ended = earlier.iter().filter(|id| ids.binary_search(id).is_err()).map(|id| (*id, 0));
        for (id, requests) in
            loads.into_iter().map(|load| (load.instance, load.requests)).chain(ended)
        {
            if let Some(listing) = catalog.instances.get(id) {
                listing.instance.other_load.store(requests, Relaxed);
            }
        }
        ids
    }
}

/// Whether the leader has answered and refuses this gateway. An outage is not a rejection.
fn is_rejection(error: &CallError) -> bool {
    use Code::{AlreadyExists, PermissionDenied, ResourceExhausted, Unauthenticated};
    matches!(error, CallError::Refused { status }
        if [AlreadyExists, PermissionDenied, ResourceExhausted, Unauthenticated].contains(&status.code()))
}
