//! Discovers this node's GPUs, their health and their current use.
//!
//! Drivers are queried only from a child process, because the binding panics if an old driver lacks a symbol, and a
//! broken driver may crash. Missing GPUs or drivers are not an error: the node reports no GPUs.

mod allocation;
mod ask;
mod bursts;
mod cuda;
mod events;
mod fabric;
mod gpu;
mod listing;
mod memory;
mod nvml;
mod ordinals;
mod probe;
mod recovery;
mod silence;
mod simulated;
mod throttle;
mod watch;
mod xid;
mod xid_faults;

pub(crate) use allocation::guest_index;
pub(crate) use ask::{PROBE_LIMIT, usage};
pub use ask::{confine, discover};
pub(crate) use fabric::node_domain;
pub use gpu::{Discovery, Fabric, Gpu, Program, Usage};
pub(crate) use gpu::{Load, trouble_of, wire};
pub(crate) use listing::Listing;
pub(crate) use ordinals::{forget as forget_ordinals, keep as keep_ordinals};
pub use probe::probe_main;
pub use simulated::{FAULTS_FILE, simulated};
pub(crate) use watch::{Monitor, run as watch};
pub use xid::Catalogue;
