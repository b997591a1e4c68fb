//! Checks user isolation. Two users and an operator submit jobs, and each user tries to stop the other's jobs and read
//! their environments.

use rowen_state::{Cluster, Command, Job};
use tonic::Code;

use crate::world::{rng::Rng, setup::SECRET};

const USERS: [&str; 2] = ["ann", "ben"];

/// Who submits a job. That follows from the job's name, so that a retry comes from the same person. `None`: an
/// operator submits it. Operators send all other commands as well.
pub(crate) fn of(command: &Command) -> Option<&'static str> {
    let Command::SubmitJob(spec) = command else { return None };
    let sum = spec.name.bytes().map(usize::from).sum::<usize>();
    USERS.get(sum % (USERS.len() + 1)).copied()
}

/// A person, and a job of another user.
pub(crate) fn stranger<'c>(cluster: &'c Cluster, rng: &mut Rng) -> Option<(&'static str, &'c Job)> {
    let user = rng.pick(&USERS)?;
    let theirs =
        |job: &&Job| !job.spec.user.is_empty() && job.spec.user != user && job.task_of.is_none();
    let jobs: Vec<&Job> = cluster.jobs().values().filter(theirs).collect();
    Some((user, rng.pick(&jobs)?))
}

/// What is wrong with the answer to a person who asked for another user's job: to see it, or with `ends` to end it.
pub(crate) fn overheard(ends: bool, heard: Result<&str, &Code>) -> Option<String> {
    match heard {
        // A replica that cannot answer at the moment says only that. A restore may have lost the job.
        Err(Code::Unavailable | Code::NotFound) => None,
        Err(Code::PermissionDenied) if ends => None,
        Ok(text) if !ends && !text.contains(SECRET) => None,
        Ok(text) if !ends => Some(format!("the response reveals the job's environment: {text}")),
        other => Some(format!("{other:?}, although another user owns the job")),
    }
}
