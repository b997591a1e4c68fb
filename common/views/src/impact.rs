//! Sums up the jobs that a change affects.

use std::{cmp::Reverse, collections::BTreeMap};

use rowen_api::v1::DryRunResponse;

use crate::words;

const NAMED_USERS: usize = 8;

/// Counts jobs by their users: `5 jobs of ann (3), bob (2)`.
pub fn jobs_of<'a>(users: impl IntoIterator<Item = &'a str>) -> String {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    users.into_iter().for_each(|user| *counts.entry(user).or_default() += 1);
    let jobs = words::count(counts.values().sum(), "job");
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| Reverse(*count));
    let named = counts.iter().take(NAMED_USERS).map(|(user, count)| format!("{user} ({count})"));
    let others = crate::some(counts.len().saturating_sub(NAMED_USERS) as u64);
    let others = others.map(|count| format!("and {}", words::count(count, "other user")));
    match counts[..] {
        [] => jobs,
        [(user, _)] => format!("{jobs} of {user}"),
        _ => format!("{jobs} of {}", named.chain(others).collect::<Vec<_>>().join(", ")),
    }
}

/// A sentence about the work that stopped jobs would lose.
pub fn lost_work(gpu_ms: u64) -> String {
    match gpu_ms {
        0 => "No GPU time is lost.".to_owned(),
        _ => {
            format!("Lost work, since the last checkpoint or start: {}.", words::gpu_hours(gpu_ms))
        }
    }
}

/// How many jobs a dry run affects, whose they are, and the work that they lose. `None`: it affects no job.
pub fn impact(result: &DryRunResponse) -> Option<String> {
    let jobs = result.effects.iter().filter(|effect| !effect.user.is_empty());
    // The parts of a job, such as `12_3`, count once.
    let users: BTreeMap<_, _> =
        jobs.clone().map(|job| (job.name.split('_').next(), &*job.user)).collect();
    users.first_key_value()?;
    Some(format!(
        "This affects {}{}. {}",
        if result.omitted > 0 { "at least " } else { "" },
        jobs_of(users.into_values()),
        lost_work(jobs.map(|job| job.lost_gpu_ms).sum()),
    ))
}
