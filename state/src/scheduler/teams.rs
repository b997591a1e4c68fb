//! Teams, to which colleagues' jobs are charged. See `docs/designs/0041-teams.md`.
//!
//! A team's limits and usage are its *account*: a [`Queue`] that no job waits in, with an ID that no queue has. The code
//! for limits therefore needs no second case. `table.rs` stores the teams and their members, `commands.rs` changes them,
//! and `charge.rs` decides which team pays for a job.
//!
//! [`Queue`]: crate::scheduler::queues::Queue

pub(crate) mod charge;
pub(crate) mod commands;
pub(crate) mod member;
pub(crate) mod table;

pub use self::charge::{Applicant, charged};
pub use self::commands::{TeamCommand, TeamSettings, own_queue};
pub use self::member::Member;
pub use self::table::{
    DEFAULT_TEAM, GroupSource, MAX_GROUPS, MAX_TEAM_DEPTH, Person, Roster, Teams,
};
