//! Queues and reservations, which divide the cluster among tenants.

pub(crate) mod calendar;
pub(crate) mod cell;
pub(crate) mod charges;
pub(crate) mod commands;
pub(crate) mod exclusive;
pub(crate) mod guarantee;
pub(crate) mod policy;
pub(crate) mod queue;
pub(crate) mod reservation;
pub(crate) mod windows;

pub use self::cell::Cell;
pub use self::exclusive::KeptGpus;
pub use self::guarantee::GivenBack;
pub use self::policy::{Policies, QueuePolicy};
pub use self::queue::{HALF_LIFE_MS, JobOrder, ModelGpus, Queue, QueueSpec, Quota, of_model};
pub use self::reservation::{Phase, Reservation, ReservationSpec};
pub use self::windows::Windows;
