//! Records which of the market's secrets each key derives from. The server derives the keys.
//!
//! Secrets are numbered from 0, in the order in which they were set. A replaced secret stays in the state, because
//! running engines, the host keys of leases and stored Responses still depend on it.

pub(crate) mod commands;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{commerce::market::Market, model::AllocationId};

/// A secret that an operator has replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerSecret {
    /// The random bytes.
    pub secret: [u8; 32],
    /// The newest allocation at the time of the replacement.
    pub(crate) last_allocation: AllocationId,
}

/// Selects the SSH keys that Rowen derives for a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseSecrets {
    /// The number of the host key's secret. It never changes, because the buyer's clients would refuse a new host key.
    pub host_secret: u32,
    /// The number of the secret of the internal key, with which the lease's nodes log in to each other.
    pub peer_secret: u32,
    /// How often the internal key was replaced.
    pub peer_replacements: u32,
    /// For 0.6.0: the internal key is replaced as soon as all agents of the lease can install a new one.
    pub is_peer_due: bool,
    /// How often a key was revoked or a member removed. Each time, the agents end the sessions that have lost access.
    pub revocations: u32,
}

impl LeaseSecrets {
    /// For a lease that is bought now.
    pub(crate) fn new(market: &Market) -> LeaseSecrets {
        let number = market.secret_number();
        LeaseSecrets { host_secret: number, peer_secret: number, ..LeaseSecrets::default() }
    }
}

impl Market {
    /// The number of the current secret.
    pub fn secret_number(&self) -> u32 {
        self.former_secrets.len() as u32
    }

    /// The secret with this number. `None`: the market has no secret yet.
    pub fn numbered_secret(&self, number: u32) -> Option<&[u8; 32]> {
        let former = self.former_secrets.get(number as usize);
        former.map(|former| &former.secret).or(self.secret.as_ref())
    }

    /// The number of the secret that was current when an allocation was created.
    pub fn secret_number_of(&self, allocation: AllocationId) -> u32 {
        self.former_secrets.partition_point(|former| former.last_allocation < allocation) as u32
    }
}
