//! Limits on the number, size and GPU-hours of the jobs of a queue or a team. See `docs/designs/0037-limits-and-budgets.md`.
//!
//! A limit applies to a *scope*: a queue or a team with those below it, or one user there. `settings.rs` has the limits,
//! `index.rs` counts the active jobs of each scope, and `budgets.rs` stores the GPU time of the attempts that have
//! ended. `allowance.rs` combines the three for both apply and the planner. `restarts.rs` shortens the attempt of an
//! interrupted job to what its budgets cover.

pub(crate) mod allowance;
pub(crate) mod budgets;
pub(crate) mod checks;
pub mod holders;
pub(crate) mod index;
pub(crate) mod restarts;
pub(crate) mod settings;

pub use self::allowance::{Allowance, BudgetUse, Need};
pub use self::checks::check_submission;
pub use self::index::LimitScope;
pub use self::settings::{Limit, LimitSet, MAX_LIMITED_USERS, QueueLimits};
