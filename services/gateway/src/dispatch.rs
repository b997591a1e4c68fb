//! Sends admitted requests to instances, relays their answers, and continues an interrupted answer on another instance.

pub(crate) mod attempts;
pub(crate) mod call;
pub(crate) mod forward;
pub(crate) mod quarantine;
mod recount;
pub(crate) mod relay;
mod resume;
mod source;

use std::sync::Arc;

use crate::{
    catalog::live::LiveCatalog,
    clock::Clock,
    config::Config,
    inspector::Inspector,
    instances::instance::{InUse, Instance},
    metrics::Metrics,
};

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
    /// Whether an instance may have received SIGTERM.
    pub(crate) fn is_terminating(&self, instance: &Instance) -> bool {
        self.catalog.read().instances.get(instance.id).is_none_or(|it| {
            let sigterm_ms = it.row.endpoint.as_ref().and_then(|endpoint| endpoint.sigterm_unix_ms);
            sigterm_ms.is_some_and(|at_ms| at_ms <= self.clock.unix_ms())
        })
    }
}
