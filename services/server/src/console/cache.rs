//! What a replica remembers between requests for the overview.

use std::{collections::VecDeque, sync::Mutex};

use rowen_api::v1;
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct Overviews {
    pub(super) history: Mutex<VecDeque<v1::UseSample>>,
    /// The problems that other replicas reported at the last sample.
    pub(super) of_peers: Mutex<Vec<String>>,
    pub(super) last: Mutex<Option<(Instant, v1::Overview)>>,
}
