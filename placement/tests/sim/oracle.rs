//! Decides by exhaustive search whether a waiting job could start if it preempted others. It tries every set of running jobs,
//! so it only suits the tiny clusters of these workloads.

use rowen_state::{model::JobId, scheduler::jobs::Job};

use crate::model::{Model, Run, is_buyers};

/// A state with more possible victims is not searched.
const MOST_VICTIMS: usize = 10;

/// Whether `job` may preempt `victim` after the jobs in `gone`, apart from its minimum run time. `only` is the one GPU model
/// that the job then gets, or is empty.
pub(crate) fn may_preempt(
    model: &Model<'_>,
    (job, only): (&Job, &str),
    victim: &Run<'_>,
    gone: &[JobId],
) -> bool {
    let theirs = victim.job;
    match theirs.spec.queue == job.spec.queue {
        _ if is_buyers(theirs) != is_buyers(job) => {
            is_buyers(theirs) && !model.is_protected(victim, job, gone)
        }
        true => model.line(&job.spec.queue)[0].preempts && job.spec.priority > theirs.spec.priority,
        false => {
            model
                .guarantees(job)
                .iter()
                .any(|(queue, of)| ["", only].contains(of) && !model.is_under(theirs, queue))
                && !model.is_protected(victim, job, gone)
        }
    }
}

/// Whether any set of jobs that have had their minimum run time makes room for `job` on the nodes and under its limits.
/// `fits` decides that for one set.
pub(crate) fn has_victims(
    model: &Model<'_>,
    job: (&Job, &str),
    fits: impl Fn(&[JobId]) -> bool,
) -> Option<bool> {
    let is_mature = |run: &Run<'_>| {
        let min_run_ms = model.line(&run.job.spec.queue)[0].min_run_ms;
        run.allocation.is_some_and(|one| one.bound_ms + min_run_ms <= model.now_ms)
    };
    let mut all: Vec<&Run<'_>> = model.runs.iter().filter(|run| run.is_running()).collect();
    all.retain(|run| run.gpus("") > 0 && is_mature(run) && may_preempt(model, job, run, &[]));
    // The last victim can take its queue below the guarantee, so this order allows the most.
    all.sort_by_key(|run| run.gpus(""));
    let works = |set: u32| {
        let mut gone = Vec::new();
        let mut chosen = (0..all.len()).filter(|at| set >> at & 1 == 1).map(|at| all[at]);
        let may_leave = chosen.all(|run| {
            let may = may_preempt(model, job, run, &gone);
            gone.push(run.job.id);
            may
        });
        may_leave && fits(&gone)
    };
    (1..=MOST_VICTIMS).contains(&all.len()).then(|| (1..1 << all.len()).any(works))
}
