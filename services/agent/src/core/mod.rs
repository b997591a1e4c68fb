//! The agent's decision logic, which performs no IO and reads no clock.
//!
//! [`Core`] receives events with their times and returns the resulting [`Action`]s. The shell performs the actions, or
//! the chaos simulator does in tests. This module never launches or kills a process, or writes a file.

mod fence;
mod outage;
mod reconcile;
mod state;
mod steps;
mod task;
mod visit;

pub use fence::{Fence, Seen};
pub use outage::{Briefing, Deadline, Outage, Request, Saved, Witness, WitnessSet};
pub use reconcile::{Action, Observed, reconcile};
pub use state::{Core, StaleTerm};
pub use steps::{StepKey, Steps};
pub use task::{Desired, Epoch, LAUNCH_FAILED, Ordinal, Phase, StopAt, Task, TaskKey, Wanted};
pub use visit::Visit;

#[cfg(test)]
mod tests;
