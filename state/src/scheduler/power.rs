//! Power limits, and the declared watts with which they are planned. Measured watts never enter the state.
//!
//! A limit restricts only preemptible work. See `docs/designs/0034-sites-and-power.md`.

pub(crate) mod budget;
pub(crate) mod checks;
pub(crate) mod commands;
pub(crate) mod draw;
pub(crate) mod loads;

pub use self::budget::{PowerBudget, PowerCost};
pub use self::commands::{LimitChange, PowerCommand};
pub use self::draw::{DomainDraw, PowerDraws};
pub use self::loads::{PowerLoad, ShedClass, Shedding};

use std::collections::BTreeMap;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::model::{PowerDomain, PowerLimit};

/// The declared watts of the nodes with one GPU model.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PowerRating {
    /// A node without its GPUs.
    pub host_watts: u64,
    /// A GPU that is not allocated.
    pub idle_gpu_watts: u64,
    /// An allocated or leased GPU.
    pub busy_gpu_watts: u64,
}

/// All ratings and limits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Power {
    /// The ratings by GPU model. Nodes without GPUs have the empty model.
    pub ratings: BTreeMap<String, PowerRating>,
    /// The limits of each domain, by start. A limit is kept until its ramp has ended.
    pub limits: BTreeMap<PowerDomain, Vec<PowerLimit>>,
}
