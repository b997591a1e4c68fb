//! What a replica remembers between requests for the overview.

use std::{collections::VecDeque, sync::Mutex};

use rowen_api::v1;
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct Overviews {
    pub(super) history: Mutex<VecDeque<v1::UseSample>>,
    /// Locked while the other replicas are queried, so that all callers share one query.
    pub(super) problems: tokio::sync::Mutex<Option<(Instant, Vec<v1::Problem>)>>,
    pub(super) last: Mutex<Option<(Instant, v1::Overview)>>,
}
