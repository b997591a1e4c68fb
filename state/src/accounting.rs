//! GPU time accounting, and the demand forecast that is based on it.

pub(crate) mod forecast;
pub(crate) mod gpu_hours;
pub(crate) mod ledger;
pub(crate) mod tenant;
