//! Shares the catalog between requests and background tasks, and signals its changes. It fetches no updates.

use std::sync::{
    Arc, PoisonError, RwLock, RwLockReadGuard,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use rowen_api::v1::CatalogUpdate;
use tokio::sync::Notify;

use crate::{
    catalog::Catalog,
    instances::{instance::Instance, links::Links},
    metrics::Metrics,
};

/// The current catalog. It is locked before any other lock, and no lock is held across an `await`.
pub(crate) struct LiveCatalog {
    catalog: RwLock<Catalog>,
    /// The names in the file of `--model-details`.
    described: Vec<String>,
    /// Wakes the held requests when an instance may have become usable.
    pub(crate) instances_changed: Notify,
    /// Starts an exchange with the leader early, to wake a model.
    pub(crate) demand_changed: Notify,
    /// Whether the copy in the data directory is outdated.
    pub(crate) is_unsaved: AtomicBool,
}

impl LiveCatalog {
    /// `links` is `None` if the gateway has no site.
    pub(crate) fn new(links: Option<Arc<Links>>, described: Vec<String>) -> LiveCatalog {
        let mut catalog = Catalog::default();
        catalog.instances.links = links;
        LiveCatalog {
            catalog: RwLock::new(catalog),
            described,
            instances_changed: Notify::new(),
            demand_changed: Notify::new(),
            is_unsaved: AtomicBool::new(false),
        }
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Catalog> {
        self.catalog.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies the parts of one update. Returns the new instances.
    ///
    /// `applied` receives the number of the last applied report before any request sees the new amounts, so that no
    /// request counts the report's use twice.
    pub(crate) fn update(
        &self,
        parts: Vec<CatalogUpdate>,
        metrics: &Metrics,
        applied: impl FnOnce(u64),
    ) -> Vec<Arc<Instance>> {
        let has_models = parts.iter().any(|it| {
            it.models.len()
                + it.removed_models.len()
                + it.instances.len()
                + it.removed_instances.len()
                > 0
        });
        let has_accounts = parts.iter().any(|it| {
            it.keys.len() + it.removed_keys.len() + it.tenants.len() + it.removed_tenants.len() > 0
        });
        let is_reset = parts.iter().any(|it| it.is_reset);
        let mut catalog = self.catalog.write().unwrap_or_else(PoisonError::into_inner);
        let new = catalog.apply(parts, metrics);
        applied(catalog.reported);
        self.is_unsaved.fetch_or(has_models || has_accounts, Relaxed);
        if has_models {
            self.instances_changed.notify_waiters();
        }
        if is_reset {
            self.warn_of_unknown_models(&catalog);
        }
        new
    }

    /// A model can be deployed later, so its details are not an error.
    fn warn_of_unknown_models(&self, catalog: &Catalog) {
        let known = || catalog.models.keys().chain(catalog.aliases.keys());
        for name in
            self.described.iter().filter(|it| !known().any(|own| own.eq_ignore_ascii_case(it)))
        {
            tracing::warn!(model = %name, "--model-details describes a model that is not served; see `rowen model list`");
        }
    }
}
