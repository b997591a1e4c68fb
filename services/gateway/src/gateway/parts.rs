//! Creates the parts of a gateway, and gives each the parts that it uses. It starts no task.

use std::sync::{Arc, Mutex, atomic::AtomicBool};

use crate::{
    accounts::{ledger::Ledger, limits::Limits, outbox::Outbox},
    api::{
        auth::Authenticator,
        batches::Api,
        proxy::{Proxy, StoredData},
    },
    batches::runner::RunnerParts,
    billing::Billing,
    buffers::Buffers,
    catalog::live::LiveCatalog,
    clock::Clock,
    config::Config,
    contact::Contact,
    control::{
        exchange::Exchanger,
        outage::Saver,
        plane::ControlPlane,
        replicas::Replicas,
        reports::Reports,
        spool::{Backlog, Spool},
        watch::Watcher,
    },
    dispatch::Dispatcher,
    inspector::Inspector,
    instances::{instance::InUse, links::Links},
    metrics::Metrics,
    receipts::archive::Archive,
    request_id::RequestIds,
    responses::storage::Storage,
    server::site::Site,
    store::Store,
};

/// The parts that several others share. Only the code that starts a gateway has all of them.
pub(crate) struct Parts {
    pub(crate) config: Arc<Config>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) clock: Arc<Clock>,
    pub(crate) ids: Arc<RequestIds>,
    pub(crate) buffers: Arc<Buffers>,
    pub(crate) contact: Arc<Contact>,
    pub(crate) catalog: Arc<LiveCatalog>,
    pub(crate) in_use: Arc<InUse>,
    pub(crate) links: Option<Arc<Links>>,
    pub(crate) ledger: Arc<Mutex<Ledger>>,
    pub(crate) limits: Arc<Mutex<Limits>>,
    pub(crate) receipts: Arc<Outbox>,
    pub(crate) plane: Arc<ControlPlane>,
    pub(crate) inspector: Arc<Inspector>,
    pub(crate) billing: Arc<Billing>,
    pub(crate) dispatcher: Arc<Dispatcher>,
}

impl Parts {
    /// `process` is a random number that identifies this process.
    pub(crate) fn new(config: Config, links: Option<Arc<Links>>, process: u64) -> Parts {
        let config = Arc::new(config);
        let metrics = Arc::new(Metrics::new());
        let clock = Arc::new(Clock::start());
        let contact = Arc::new(Contact::new(clock.clone()));
        let catalog = Arc::new(LiveCatalog::new(
            links.clone(),
            config.model_details.keys().cloned().collect(),
        ));
        let in_use = Arc::new(InUse::default());
        let ledger = Arc::new(Mutex::new(Ledger::default()));
        let limits = Arc::new(Mutex::new(Limits::default()));
        let receipts = Arc::new(Outbox::new(&config, &metrics));
        let inspector = Arc::new(Inspector {
            clock: clock.clone(),
            catalog: catalog.clone(),
            in_use: in_use.clone(),
            test_timeout: config.test_timeout,
        });
        let billing = Arc::new(Billing {
            clock: clock.clone(),
            contact: contact.clone(),
            catalog: catalog.clone(),
            ledger: ledger.clone(),
            limits: limits.clone(),
            receipts: receipts.clone(),
            hold: config.hold,
            unmetered: metrics.unmetered.clone(),
        });
        let dispatcher = Arc::new(Dispatcher {
            config: config.clone(),
            metrics: metrics.clone(),
            clock: clock.clone(),
            catalog: catalog.clone(),
            in_use: in_use.clone(),
            inspector: inspector.clone(),
            quarantine: Default::default(),
            process,
        });
        let replicas = Arc::new(Replicas::open(&config));
        Parts {
            ids: Arc::new(RequestIds::new(clock.clone(), process)),
            buffers: Arc::new(Buffers::new(config.max_buffered_bytes)),
            plane: Arc::new(ControlPlane { options: config.cluster.clone(), replicas, process }),
            config,
            metrics,
            clock,
            contact,
            catalog,
            in_use,
            links,
            ledger,
            limits,
            receipts,
            inspector,
            billing,
            dispatcher,
        }
    }

    pub(super) fn proxy(&self) -> Proxy {
        let authenticator =
            Authenticator::new(self.clock.clone(), self.contact.clone(), self.catalog.clone());
        Proxy {
            config: self.config.clone(),
            metrics: self.metrics.clone(),
            contact: self.contact.clone(),
            catalog: self.catalog.clone(),
            buffers: self.buffers.clone(),
            ids: self.ids.clone(),
            billing: self.billing.clone(),
            dispatcher: self.dispatcher.clone(),
            authenticator,
            is_stopping: AtomicBool::new(false),
        }
    }

    pub(super) fn stored_data(&self, store: &Store) -> StoredData {
        let Parts { config, metrics, clock, buffers, contact, catalog, receipts, plane, .. } = self;
        StoredData {
            batches: Api::new(
                config.clone(),
                catalog.clone(),
                buffers.clone(),
                plane,
                store.clone(),
            ),
            receipts: Archive::open(config, clock, contact, receipts, plane, store),
            responses: Storage::open(config, metrics, clock, contact, catalog, store),
        }
    }

    /// `None` if the gateway has no site.
    pub(super) fn site(&self) -> Option<Site> {
        let links = self.links.clone()?;
        Some(Site { contact: self.contact.clone(), catalog: self.catalog.clone(), links })
    }

    pub(super) fn reports(&self, spool: (Spool, Backlog)) -> Arc<Reports> {
        Reports::new(
            self.config.report_interval,
            self.clock.clone(),
            self.catalog.clone(),
            self.ledger.clone(),
            self.plane.clone(),
            self.metrics.spooled_reports.clone(),
            spool,
        )
    }

    pub(super) fn for_runners(&self, reports: Arc<Reports>) -> RunnerParts {
        RunnerParts {
            metrics: self.metrics.clone(),
            catalog: self.catalog.clone(),
            receipts: self.receipts.clone(),
            ids: self.ids.clone(),
            plane: self.plane.clone(),
            billing: self.billing.clone(),
            dispatcher: self.dispatcher.clone(),
            reports,
        }
    }

    pub(super) fn watcher(&self, reports: Arc<Reports>) -> Watcher {
        Watcher {
            config: self.config.clone(),
            metrics: self.metrics.clone(),
            clock: self.clock.clone(),
            contact: self.contact.clone(),
            catalog: self.catalog.clone(),
            ledger: self.ledger.clone(),
            limits: self.limits.clone(),
            links: self.links.clone(),
            plane: self.plane.clone(),
            inspector: self.inspector.clone(),
            reports,
        }
    }

    pub(super) fn exchanger(&self, store: Option<Store>) -> Exchanger {
        Exchanger {
            config: self.config.clone(),
            clock: self.clock.clone(),
            contact: self.contact.clone(),
            catalog: self.catalog.clone(),
            in_use: self.in_use.clone(),
            ledger: self.ledger.clone(),
            limits: self.limits.clone(),
            links: self.links.clone(),
            plane: self.plane.clone(),
            store,
        }
    }

    pub(super) fn saver(&self) -> Saver {
        Saver {
            contact: self.contact.clone(),
            catalog: self.catalog.clone(),
            ledger: self.ledger.clone(),
            links: self.links.clone(),
            data_dir: self.config.data_dir.clone(),
        }
    }
}
