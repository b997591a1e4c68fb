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
    catalog::live::LiveCatalog, clock::Clock, config::Config, inspector::Inspector,
    instances::instance::InUse, metrics::Metrics,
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
