//! The phrases that are stored in files, in logs and in the state, and that later releases read.
//!
//! The text here is frozen, so it never follows a change of today's messages.

/// How an agent begins the message of a task that it could not launch. Old records have no other cause.
pub const NOT_LAUNCHED: &str = "it could not be launched: ";
/// How an agent begins an error about a task's program. A debug bundle hides the arguments between this and the next two
/// phrases, in the logs of all releases.
pub const COMMAND: &str = "command: ";
/// Follows the name of a program that is not in `PATH`.
pub const NOT_FOUND_ON: &str = " not found on ";
/// Follows the path of a program that does not exist.
pub const DOES_NOT_EXIST_ON: &str = " does not exist on ";
/// The reason of a node that the leader has taken out of service for this cause. It is stored, and compared later.
pub const SURVIVED_SIGKILL: &str = "a task survived SIGKILL";
