//! Lists the jobs that have no usable Unix account, and those that are still root.

use std::collections::{BTreeMap, BTreeSet};

use rowen_api::v1::EarlierUser;
use rowen_state::{Cluster, model::reasons::EndCause, scheduler::jobs::JobState};
use rowen_views::words;

use crate::{
    convert,
    leader::state::Leader,
    problem_kind::{Kind, LIST_CHARS, Problem, listed},
};

/// The most accounts that are listed.
const LISTED: usize = 20;

/// One problem for each account with which the latest attempt of a job could not be launched.
pub(super) fn unusable(view: &Cluster) -> Vec<Problem> {
    let mut by_message: BTreeMap<&str, (BTreeSet<u64>, BTreeSet<String>)> = BTreeMap::new();
    let retried = view
        .jobs()
        .values()
        .filter(|job| job.retry.is_some() && !job.state.ended() && job.state != JobState::Running);
    for job in retried {
        for task in job.last_tasks.iter().filter(|task| *task.cause == Some(EndCause::NoAccount)) {
            let (jobs, nodes) = by_message.entry(&task.message).or_default();
            jobs.insert(job.id.0);
            nodes.insert(convert::node_name(view, task.node));
        }
    }
    let problems = by_message.into_iter().take(LISTED).map(|(message, (jobs, nodes))| {
        let nodes = listed(&Vec::from_iter(nodes));
        let fact = format!("{} cannot start on {nodes}: {message}", job_list(jobs));
        Kind::AccountUnusable.advising(fact, "see `rowen user accounts`")
    });
    problems.collect()
}

/// For 0.6.0: the jobs that keep running as root because that release has started them. Only the leader knows that.
pub(super) fn root_jobs(leader: &Leader, view: &Cluster) -> Option<Problem> {
    leader.leading().filter(|own| own.claims.earlier_user() == EarlierUser::Root)?;
    let jobs = view
        .jobs()
        .values()
        .filter(|job| *job.keeps_account && !job.state.ended() && job.spec.run.pods.is_none());
    let jobs: BTreeSet<u64> = jobs.map(|job| job.id.0).collect();
    (!jobs.is_empty()).then(|| {
        let fact = format!("the root account of an earlier release is kept by {}", job_list(jobs));
        Kind::RootJobs.advising(fact, "submit them again to run them as their users")
    })
}

fn job_list(jobs: BTreeSet<u64>) -> String {
    let noun = if jobs.len() == 1 { "job" } else { "jobs" };
    let ids: Vec<String> = jobs.iter().take(LIST_CHARS).map(u64::to_string).collect();
    format!("{noun} {}", words::shortened(&ids.join(", "), LIST_CHARS))
}
