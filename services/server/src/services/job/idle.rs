//! Shows a caller the idle jobs that `leader/idle.rs` finds, and the jobs that a stricter idle limit would cancel.

use std::{cmp::Reverse, collections::BTreeSet};

use rowen_api::v1;
use rowen_state::{Cluster, scheduler::jobs::IdleReport};

use super::tenant::Seen;
use crate::leader::{
    idle::{Idle, find},
    leading::Leading,
};

const DEFAULT_MIN_IDLE_MS: u64 = 600_000;
const MAX_LISTED: usize = 1_000;

/// The idle jobs that the caller can see.
pub(crate) fn list(seen: &Seen<'_>, leading: &Leading, min_idle_ms: u64) -> v1::IdleJobs {
    let mut all =
        find(seen.view, leading, if min_idle_ms == 0 { DEFAULT_MIN_IDLE_MS } else { min_idle_ms });
    // A job that its queue has warned is listed however short its idle time is.
    let listed: BTreeSet<_> = all.iter().map(|one| one.job.id).collect();
    let is_warned =
        |one: &Idle<'_>| one.job.idle_warning.is_some() && !listed.contains(&one.job.id);
    all.extend(find(seen.view, leading, 1).into_iter().filter(is_warned));
    all.retain(|one| seen.has(one.job));
    all.sort_by_key(|one| Reverse(one.idle_ms.saturating_mul(one.idle_gpus.into())));
    let jobs =
        all.iter().take(MAX_LISTED).map(|&Idle { job, gpus, idle_gpus, idle_ms, report }| {
            v1::IdleJob {
                id: seen.label(job),
                name: job.spec.name.clone(),
                user: seen.view.user_of_job(job).name,
                queue: job.spec.queue.clone(),
                gpus,
                idle_gpus,
                idle_ms,
                stops_unix_ms: report
                    .and_then(|report| seen.view.idle_deadline_ms(job, report.idle_ms)),
            }
        });
    v1::IdleJobs { jobs: jobs.collect(), omitted: all.len().saturating_sub(MAX_LISTED) as u32 }
}

/// The idle jobs that the changed limits in `after` would cancel.
pub(crate) fn endangered(
    seen: &Seen<'_>,
    after: &Cluster,
    leading: &Leading,
) -> Vec<v1::DryRunEffect> {
    let effect = |Idle { job, gpus, idle_gpus, .. }| {
        let [old, new] = [seen.view, after].map(|view| {
            let policies = view.policies(&job.spec.queue);
            let stop_ms = policies.idle_limits_ms().map(|(_, stop_ms)| stop_ms);
            stop_ms.filter(|ms| *ms > 0 && idle_gpus >= policies.idle_rules().least_gpus(gpus))
        });
        let is_stricter = new? < old.unwrap_or(u64::MAX);
        let later =
            IdleReport { job: job.id, attempt: job.attempt, idle_ms: u64::MAX, part: None.into() };
        (is_stricter && seen.has(job) && after.is_idle_news(&later)).then(|| {
            let (name, user) = (seen.label(job), seen.view.user_of_job(job).name);
            let message = format!(
                "warn and then cancel job {name} ({}, user {user}) if it stays idle",
                job.spec.name
            );
            v1::DryRunEffect { kind: "job".into(), name, message, user, lost_gpu_ms: 0 }
        })
    };
    find(seen.view, leading, 1).into_iter().filter_map(effect).collect()
}
