//! Sends admitted requests to instances, relays their answers, and continues an interrupted answer on another instance.

pub(crate) mod attempts;
pub(crate) mod call;
pub(crate) mod forward;
pub(crate) mod quarantine;
mod recount;
pub(crate) mod relay;
mod resume;
mod source;

use std::{sync::Arc, time::Duration};

use rowen_api::v1::CatalogKey;

use crate::{
    catalog::live::LiveCatalog,
    clock::Clock,
    config::Config,
    failure::Failure,
    inspector::Inspector,
    instances::instance::{InUse, Instance},
    metrics::Metrics,
};

/// How often a request in progress checks that its key is still valid.
const KEY_CHECK: Duration = Duration::from_secs(1);

/// The parts that choose instances for requests and for the lines of batches, and that send them there.
pub(crate) struct Dispatcher {
    pub(crate) config: Arc<Config>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) clock: Arc<Clock>,
    pub(crate) catalog: Arc<LiveCatalog>,
    pub(crate) in_use: Arc<InUse>,
    pub(crate) inspector: Arc<Inspector>,
    pub(crate) quarantine: quarantine::Quarantine,
    /// Makes gateways decide differently between equal instances.
    pub(crate) process: u64,
}

impl Dispatcher {
    /// The error if a key was revoked, or its account was suspended.
    fn revocation(&self, key: &CatalogKey) -> Option<Failure> {
        let catalog = self.catalog.read();
        if !catalog.keys.contains_key(&key.sha256) {
            return Some(Failure::new(401, "invalid_api_key", "the API key was revoked"));
        }
        catalog.tenants.get(&key.tenant)?.is_suspended.then(Failure::suspended)
    }

    /// Whether an instance may have received SIGTERM.
    pub(crate) fn is_terminating(&self, instance: &Instance) -> bool {
        self.catalog.read().instances.get(instance.id).is_none_or(|it| {
            let sigterm_ms = it.row.endpoint.as_ref().and_then(|endpoint| endpoint.sigterm_unix_ms);
            sigterm_ms.is_some_and(|at_ms| at_ms <= self.clock.unix_ms())
        })
    }
}
