//! The Raft group: its state machine, membership, reads and consistency checks.

pub(crate) mod claims;
pub(crate) mod clock;
pub(crate) mod floor;
pub(crate) mod hash_history;
pub(crate) mod health;
pub mod incarnation;
pub(crate) mod log;
pub(crate) mod members;
pub(crate) mod membership_check;
pub(crate) mod outage_log;
pub(crate) mod peers;
pub(crate) mod read;
pub(crate) mod readiness;
pub(crate) mod shared_settings;
pub(crate) mod state_hashes;
pub(crate) mod state_machine;
pub(crate) mod timing;
pub(crate) mod versions;
