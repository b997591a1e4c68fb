//! Checks user isolation. Two users and an operator submit jobs, and each user tries to stop the other's jobs and read
//! their environments.

use rowen_state::{Cluster, command::Command, scheduler::jobs::Job};
use tonic::Code;

use crate::world::{rng::Rng, setup::SECRET};

const USERS: [&str; 2] = ["ann", "ben"];

/// Returns the user who sends a command, or `None` for an operator. The job's name determines the user, so that a retry
/// comes from the same user. Operators send all commands other than submissions.
pub(crate) fn of(command: &Command) -> Option<&'static str> {
    let Command::SubmitJob(spec) = command else { return None };
    let sum = spec.name.bytes().map(usize::from).sum::<usize>();
    USERS.get(sum % (USERS.len() + 1)).copied()
}

/// Picks a user, and a job that belongs to another user.
pub(crate) fn stranger<'c>(cluster: &'c Cluster, rng: &mut Rng) -> Option<(&'static str, &'c Job)> {
    let user = rng.pick(&USERS)?;
    let theirs =
        |job: &&Job| !job.spec.user.is_empty() && job.spec.user != user && job.task_of.is_none();
    let jobs: Vec<&Job> = cluster.jobs().values().filter(theirs).collect();
    Some((user, rng.pick(&jobs)?))
}

/// Checks the response to a user who tried to read another user's job or, if `ends` is set, to stop it. Describes any
/// violation.
pub(crate) fn overheard(ends: bool, heard: Result<&str, &Code>) -> Option<String> {
    match heard {
        // An unavailable replica reveals nothing, and a restore may have lost the job.
        Err(Code::Unavailable | Code::NotFound) => None,
        Err(Code::PermissionDenied) if ends => None,
        Ok(text) if !ends && !text.contains(SECRET) => None,
        Ok(text) if !ends => Some(format!("the response reveals the job's environment: {text}")),
        other => Some(format!("{other:?}, although another user owns the job")),
    }
}
