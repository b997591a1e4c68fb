//! Runs the operator's hook for each finished job, in completion order. Only the leader runs the hook.
//!
//! Progress is recorded in the log, so a new leader resumes from that point. It may rerun the hook for jobs that
//! finished in the last second.

use std::{sync::Arc, time::Duration};

use rowen_api::v1;
use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    cluster::Ends,
    command::Command,
    messages::{Reader, Words},
    scheduler::jobs::Job,
};
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::{
    consensus::{log::Log, state_machine::next_view},
    convert,
    hooks::{self, Hooks},
    identity::principal::Principal,
    storage::archive::{self, archive_status},
};

/// The time between two log entries that record the leader's progress.
const PAUSE: Duration = Duration::from_secs(1);

/// Runs as long as the replica does.
pub(crate) async fn run(hooks: Arc<Hooks>) {
    let Some(program) = &hooks.config.on_job_end else { return };
    let health = &hooks.job_ends;
    tell_all(&hooks.log, |job| async move {
        // After a restore, a job of the backup may end a second time.
        let input = rowen_views::end_json(&format!("{}-{}", job.id, job.ended_ms), &job);
        hooks::notify(program, &input, health, |attempt, error| {
            let of = hooks::HOOK_TRIES;
            tracing::warn!(job = job.id, attempt, of, "on_job_end failed: {error:#}");
        })
        .await;
    })
    .await;
}

/// Calls `tell` with each job that ends while this replica leads, or that the last leader has left.
pub(crate) async fn tell_all<F: Future<Output = ()>>(log: &Log, tell: impl Fn(v1::Job) -> F) {
    let mut views = log.feed.views.clone();
    loop {
        let view = views.borrow_and_update().clone();
        let is_due = view.meta().ends.is_none_or(|ends| ends.told < ends.last);
        if !is_due || !log.is_leading() {
            let Ok(()) = next_view(&mut views).await else { return };
        } else if let Err(status) = tell_some(log, &view, &tell).await {
            tracing::warn!(why = status.message(), "on_job_end has to wait");
            sleep(PAUSE).await;
        }
    }
}

async fn tell_some<F: Future<Output = ()>>(
    log: &Log,
    view: &Cluster,
    tell: &impl Fn(v1::Job) -> F,
) -> Result<(), Status> {
    let (Ends { last, mut told }, began) = (view.meta().ends.unwrap_or_default(), Instant::now());
    while told < last && began.elapsed() < PAUSE {
        told = if planted(Bug::EndsSkipped) { last } else { told + 1 };
        let is_recent = |job: &Job| {
            job.ended_ms.is_some_and(|at_ms| at_ms + hooks::OLDEST_EVENT_MS > view.now_ms())
        };
        let Some(job) = ended(log, view, told)?.filter(is_recent) else { continue };
        let mut answer = convert::job_to_proto(view, &job, Words::new(view, Reader::Everything));
        answer.person = view.user_of_job(&job).name;
        tell(answer).await;
    }
    log.propose(&Principal::own("leader"), None, Command::EndsTold(told)).await.map(drop)
}

/// The job whose end has this number. `None`: the archive does not reach back so far.
fn ended(log: &Log, view: &Cluster, number: u64) -> Result<Option<Job>, Status> {
    let archive = log.replica.archive();
    match archive::archived(archive, &Cluster::end_key(number))? {
        Some(id) => archive::known(archive, view, id),
        None if archive.has_gap().map_err(archive_status)? => {
            Err(Status::unavailable("this replica is still fetching a part of its archive"))
        }
        None => Ok(None),
    }
}
