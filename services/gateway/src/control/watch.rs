//! Follows the catalog from any replica, and probes its new instances.

use std::{
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
    time::Duration,
};

use rowen_api::v1::{CatalogUpdate, WatchCatalogRequest};
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::{
    accounts::{ledger::Ledger, limits::Limits},
    catalog::live::LiveCatalog,
    clock::Clock,
    config::Config,
    contact::Contact,
    control::{outage, plane::ControlPlane, reports::Reports},
    inspector::Inspector,
    instances::{instance::Instance, links::Links},
    metrics::Metrics,
    sync::lock,
    trouble::{Trouble, WARNING_INTERVAL},
};

/// A replica sends an update every 250 ms. One that is silent for longer may be hiding a revocation.
const WATCH_SILENCE: Duration = Duration::from_millis(750);
/// The shortest time between two attempts to watch the catalog.
const PAUSE: Duration = Duration::from_millis(50);
/// The most probes at once. Each needs a socket, and a first catalog can have over 100,000 instances.
const PROBES: usize = 1_024;
/// How long a new gateway waits for the control plane before it uses its saved catalog.
const SAVED_CATALOG_DELAY: Duration = Duration::from_secs(2);

/// Applies the updates of the catalog, or the saved catalog during an outage.
pub(crate) struct Watcher {
    pub(crate) config: Arc<Config>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) clock: Arc<Clock>,
    pub(crate) contact: Arc<Contact>,
    pub(crate) catalog: Arc<LiveCatalog>,
    pub(crate) ledger: Arc<Mutex<Ledger>>,
    pub(crate) limits: Arc<Mutex<Limits>>,
    pub(crate) links: Option<Arc<Links>>,
    pub(crate) plane: Arc<ControlPlane>,
    pub(crate) reports: Arc<Reports>,
    pub(crate) inspector: Arc<Inspector>,
}

impl Watcher {
    /// Keeps the catalog current, and never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        let turns = Arc::new(Semaphore::new(PROBES));
        tokio::join!(self.clone().follow(turns.clone()), self.restore(turns));
    }

    /// Applies the saved catalog if no replica has sent one in time.
    async fn restore(self: Arc<Self>, turns: Arc<Semaphore>) {
        sleep(SAVED_CATALOG_DELAY).await;
        let is_needed = self.catalog.read().version.is_none();
        let Some((catalog, saved)) =
            is_needed.then(|| outage::load(&self.config.data_dir)).flatten()
        else {
            return;
        };
        if self.config.ignore_incarnation == Some(catalog.incarnation) {
            return;
        }
        tracing::warn!("the control plane is unreachable; serving from the saved catalog");
        self.reports.count_backlog(&catalog);
        if let Some(links) = self.links.as_ref().filter(|_| !self.contact.has_leader()) {
            links.learn(&saved);
        }
        let gateways = saved.gateways;
        (lock(&self.ledger).funds.gateways, lock(&self.limits).gateways) = (gateways, gateways);
        let instances =
            self.update(vec![CatalogUpdate { unix_ms: self.clock.unix_ms(), ..catalog }]);
        let probes =
            instances.into_iter().map(|instance| self.clone().probe(instance, turns.clone()));
        probes.collect::<JoinSet<()>>().join_all().await;
    }

    async fn follow(self: Arc<Self>, turns: Arc<Semaphore>) {
        let mut client = self.plane.client();
        let (mut probes, mut trouble) = (JoinSet::new(), Trouble::default());
        let site = self.config.site.clone().unwrap_or_default();
        let gateway = self.reports.id.clone();
        // For 0.6.0: its replicas nest the instances in their models without `separate_instances`.
        let request =
            WatchCatalogRequest { gateway, site, separate_instances: true, knows_teams: true };
        loop {
            self.plane.replicas.inform(&mut client);
            let why = match client.watch_catalog(request.clone()).await {
                Err(error) => error.to_string(),
                Ok(mut updates) => {
                    // A busy replica can take a while to assemble the whole catalog.
                    let (mut parts, mut patience) = (Vec::new(), WARNING_INTERVAL);
                    loop {
                        let part = match timeout(patience, updates.message()).await {
                            Ok(Ok(Some(part))) => part,
                            Ok(Err(status)) => break status.message().to_owned(),
                            Ok(Ok(None)) | Err(_) => {
                                break "the replica stopped sending".to_owned();
                            }
                        };
                        if !self.plane.replicas.adopt(&part) {
                            break format!(
                                "the replica is from before a restore; if the restored cluster was a drill or is gone for good, \
                             restart the gateway with `--ignore-incarnation {}`",
                                self.plane.replicas.incarnation()
                            );
                        }
                        if self.catalog.read().version > Some((part.incarnation, part.index)) {
                            break "the replica is behind this gateway; restart the gateway if the cluster was replaced".to_owned();
                        }
                        let is_whole = !part.has_more;
                        parts.push(part);
                        if is_whole {
                            for instance in self.update(std::mem::take(&mut parts)) {
                                probes.spawn(self.clone().probe(instance, turns.clone()));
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

    /// Applies the parts of one update. Returns the new instances.
    fn update(&self, parts: Vec<CatalogUpdate>) -> Vec<Arc<Instance>> {
        if let Some(last) = parts.last() {
            self.clock.set(last.unix_ms);
        }
        self.catalog.update(parts, &self.metrics, |number| lock(&self.ledger).applied(number))
    }

    /// Probes a new instance until it requires its key. Until then, it gets no requests. An instance with an
    /// open route is reported, so that the leader stops it.
    async fn probe(self: Arc<Self>, instance: Arc<Instance>, turns: Arc<Semaphore>) {
        let mut trouble = Trouble::default();
        while let Ok(turn) = turns.acquire().await
            && !instance.is_gone.load(Relaxed)
        {
            let result = Box::pin(instance.probe()).await;
            drop(turn);
            match result {
                Ok(is_protected) => {
                    instance.is_unprotected.store(!is_protected, Relaxed);
                    self.catalog.instances_changed.notify_waiters();
                    if let Some(route) = instance.open_route.get() {
                        tracing::error!(
                            instance = instance.id,
                            "the instance answers {route} without its key; make the engine require \
                             the key on all routes, as the files in examples/engines do"
                        );
                    }
                    if instance.fatal_route().is_some() {
                        return self.inspector.in_use.add(&instance);
                    }
                    if is_protected {
                        return self.inspector.welcome(&instance);
                    }
                    tracing::error!(
                        instance = instance.id,
                        "the instance gets no traffic, because it does not reject requests without its key; \
                         make the engine require $ROWEN_API_KEY"
                    );
                    sleep(WARNING_INTERVAL * 6).await;
                }
                Err(error) => {
                    // A broken link is reported once for its site.
                    if instance.is_reachable() {
                        trouble.warn(&format!("probe instance {}", instance.id), error);
                    }
                    sleep(self.config.sync_interval).await;
                }
            }
        }
    }
}
