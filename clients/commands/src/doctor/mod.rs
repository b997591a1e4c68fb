//! The logic of `rowen doctor`: the checks of one node, and the evaluation of a cluster's acceptance test.
//!
//! This module changes nothing, prints nothing and never contacts a cluster. `verbs/doctor` runs the jobs.

pub(crate) mod defaults;
pub(crate) mod fabric;
pub(crate) mod finding;
pub(crate) mod fuzz;
pub(crate) mod isolation;
pub(crate) mod new_defaults;
pub(crate) mod node;
pub(crate) mod policies;
pub(crate) mod releases;
pub(crate) mod replicas;
pub(crate) mod report;
pub(crate) mod search;
pub(crate) mod sites;
