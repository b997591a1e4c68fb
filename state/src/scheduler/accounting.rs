//! GPU time accounting, and the demand forecast that is based on it.

pub(crate) mod forecast;
pub(crate) mod gpu_hours;
pub(crate) mod ledger;
pub(crate) mod tenant;

pub use self::forecast::Forecast;
pub use self::gpu_hours::HOUR_MS;
pub use self::ledger::{Class, Meter, UsageKey};
pub use self::tenant::{Tenant, speaks_for};
