//! A desired member of the Raft group. The leader changes the group's membership to match the state.

pub(crate) mod commands;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::model::{ReplicaId, Since};

/// A replica that was admitted and not removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// Its id, never reused.
    pub id: ReplicaId,
    /// Where the other replicas reach it: host:port.
    pub addr: String,
    /// When it was admitted.
    pub admitted_ms: u64,
    /// A digest of each setting that must be equal on all replicas, by its key in `serve.toml`. Unset keys are omitted.
    pub settings: Since<4, std::collections::BTreeMap<String, u64>>,
}
