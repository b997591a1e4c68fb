//! Chooses the name that replaces `{user}` in an agent's `--task-user`.
//!
//! The server decides this, so the rule is the same on all nodes.

use rowen_api::v1;
use rowen_state::{
    Cluster,
    model::{User, UserKind},
};

/// Sets the user of a task. A token or certificate without a user must not run as the person who has its name, so it
/// runs as `rowen-TENANT`. A buyer's member runs as the user who has the buyer's name. Its own name still
/// replaces `%u` in the names of output files.
pub(super) fn set(cluster: &Cluster, user: &User, task: &mut v1::DesiredTask) {
    task.user = name(cluster, user, &task.tenant);
    if user.is_program() || user.kind == UserKind::Member {
        task.output = with_user(&task.output, &user.name);
        task.error = with_user(&task.error, &user.name);
    }
}

/// The value of `{user}` for the tasks that `user` submits for `tenant`.
pub(crate) fn name(cluster: &Cluster, user: &User, tenant: &str) -> String {
    match user.kind {
        UserKind::Token | UserKind::Certificate => format!("rowen-{tenant}"),
        UserKind::Member => tenant.to_owned(),
        UserKind::Person | UserKind::Operator => {
            cluster.binding_of(user).map_or(&*user.name, |binding| binding.unix_name()).to_owned()
        }
    }
}

/// Replaces `%u` in a Slurm filename pattern, and leaves everything else for the agent to expand.
fn with_user(pattern: &str, user: &str) -> String {
    if pattern.contains('\\') {
        return pattern.to_owned(); // a backslash turns off all replacements
    }
    let replace = |part: &str| {
        let mut pieces = part.split('%');
        let first = pieces.next().unwrap_or_default().to_owned();
        pieces.fold(first, |done, piece| {
            match piece.trim_start_matches(|c: char| c.is_ascii_digit()).strip_prefix('u') {
                Some(rest) => done + user + rest,
                None => done + "%" + piece,
            }
        })
    };
    pattern.split("%%").map(replace).collect::<Vec<_>>().join("%%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_does_not_run_as_the_person_with_its_name() {
        let task = |user: &str| {
            let (tenant, output) = ("lab".into(), "%u/%j-%3u-%%u-%%%u%".into());
            let mut task = v1::DesiredTask { tenant, output, ..Default::default() };
            set(&Cluster::newest(), &User::parse(None, user), &mut task);
            task
        };
        for (user, unix_user) in [
            ("lab/ann", "ann"),
            ("operator:ann", "ann"),
            ("lab/token:ann", "rowen-lab"),
            ("lab/certificate:lab", "rowen-lab"),
            ("lab/member:root", "lab"),
        ] {
            assert_eq!(task(user).user, unix_user);
        }
        assert_eq!(task("lab/token:ci").output, "ci/%j-ci-%%u-%%ci%");
    }
}
