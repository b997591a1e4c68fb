//! GPU time accounting, and the demand forecast that is based on it.

pub(crate) mod classes;
pub(crate) mod closed_day;
pub(crate) mod days;
pub(crate) mod forecast;
pub(crate) mod gpu_hours;
pub(crate) mod meter;
pub(crate) mod sums;
pub(crate) mod tenant;

pub use self::days::{KEPT_DAYS, Ledger, day_of};
pub use self::forecast::Forecast;
pub use self::gpu_hours::HOUR_MS;
pub use self::meter::{Class, Meter, UsageKey};
pub use self::sums::{Line, Measure, Sums};
pub use self::tenant::{Tenant, speaks_for};
