//! Fillers: their stored form, serving settings, rolling updates and event history.

mod changes;
pub(crate) mod filler;
pub(crate) mod history;
pub(crate) mod moves;
pub(crate) mod rollout;
pub(crate) mod serve;
pub(crate) mod serving;
pub(crate) mod warm;
pub(crate) mod workers;
