//! Follows the site's jobs from poll to poll, and measures how long they wait for guests. It performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use rowen_api::v1::SlurmWaits;
use serde::{Deserialize, Serialize};

use crate::{
    partition::Partition,
    snapshot::{Job, Snapshot},
    way::{Memory, Way},
};

/// A job that does not start on free nodes waits for something that `squeue` does not show. It is ignored for this long.
const DOUBT_S: u64 = 600;

/// The waits that have ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Totals {
    jobs: u64,
    total_s: u64,
    longest_s: u64,
}

#[derive(Default)]
pub(crate) struct Waits {
    pub(crate) totals: Totals,
    /// The jobs that could start without guests, by [`Job::group`].
    claims: BTreeMap<String, Claim>,
    /// The jobs that are ignored, each until a time.
    doubted: BTreeMap<String, u64>,
    /// The time of the last poll, and the jobs that had started by then.
    last: Option<(u64, BTreeSet<String>)>,
}

#[derive(Clone, Copy)]
struct Claim {
    since_s: u64,
    /// When a guest was last in its way, or when it became eligible.
    clear_since_s: u64,
    is_delayed: bool,
}

impl Waits {
    pub(crate) fn new(totals: Totals) -> Waits {
        Waits { totals, ..Waits::default() }
    }

    /// Whether a job that guests have delayed has not started yet.
    pub(crate) fn is_watching(&self) -> bool {
        self.claims.values().any(|claim| claim.is_delayed)
    }

    /// Counts the jobs that have started since the last poll, and returns what guests must leave to the others.
    pub(crate) fn observe(&mut self, site: &Snapshot, partition: &Partition, poll_s: u64) -> Way {
        let started = site.others.iter().filter(|job| has_started(job));
        let ids = started.clone().map(|job| job.id.clone()).collect();
        let (last_s, known) = self
            .last
            .replace((site.now_s, ids))
            .unwrap_or_else(|| (site.now_s, started.clone().map(|job| job.id.clone()).collect()));
        for job in started.filter(|job| {
            !known.contains(&job.id) && (!job.is_heterogeneous || job.id == job.group)
        }) {
            if let Some(wait_s) = self.wait_s(site, job, last_s) {
                let Totals { jobs, total_s, longest_s } = self.totals;
                self.totals = Totals {
                    jobs: jobs + 1,
                    total_s: total_s + wait_s,
                    longest_s: longest_s.max(wait_s),
                };
            }
        }

        self.doubted.retain(|_, until_s| site.now_s < *until_s);
        let memory = Memory {
            claimed: &|group| self.claims.contains_key(group),
            doubted: &|group| self.doubted.contains_key(group),
            horizon_s: site.now_s + poll_s + partition.grace_ms.div_ceil(1_000) + 1,
        };
        let way = Way::find(site, partition, &memory);
        self.follow(site, &way, last_s);
        // The main scheduler runs every minute by default.
        let patience_s = poll_s + 2 * partition.interval_s + 60;
        let is_stuck =
            |_: &String, claim: &mut Claim| site.now_s > claim.clear_since_s + patience_s;
        let stuck = self.claims.extract_if(.., is_stuck);
        self.doubted.extend(stuck.map(|(group, _)| (group, site.now_s + DOUBT_S)));
        way
    }

    pub(crate) fn report(&self) -> SlurmWaits {
        let now_s = self.last.as_ref().map_or(0, |(now_s, _)| *now_s);
        let waiting = self.claims.values().filter(|claim| claim.is_delayed);
        let current_s = waiting.clone().map(|claim| now_s.saturating_sub(claim.since_s));
        SlurmWaits {
            jobs: self.totals.jobs,
            total_ms: self.totals.total_s * 1_000,
            longest_ms: current_s.fold(self.totals.longest_s, u64::max) * 1_000,
            waiting: waiting.count() as u32,
        }
    }

    fn follow(&mut self, site: &Snapshot, way: &Way, last_s: u64) {
        self.claims.retain(|group, _| way.claims.contains_key(group));
        let preempted_s =
            site.own.iter().filter_map(|guest| guest.preempt_s).filter(|s| *s >= last_s).min();
        for job in site.others.iter().filter(|job| job.is_pending()) {
            let Some(&is_delayed) = way.claims.get(&job.group) else { continue };
            let eligible_s = job.eligible_s.unwrap_or(site.now_s);
            let claim = self.claims.entry(job.group.clone()).or_insert_with(|| {
                // A requeue has erased the job's first eligible time.
                let failed_s =
                    preempted_s.filter(|_| job.is_heterogeneous && eligible_s > site.now_s);
                let since_s = failed_s.unwrap_or(eligible_s.max(last_s));
                Claim { since_s, clear_since_s: site.now_s, is_delayed: failed_s.is_some() }
            });
            claim.is_delayed |= is_delayed;
            claim.clear_since_s = claim.clear_since_s.max(if is_delayed {
                site.now_s.max(eligible_s)
            } else {
                eligible_s
            });
        }
    }

    /// The time from when a job could have started until its start, if a guest was in its way.
    fn wait_s(&self, site: &Snapshot, job: &Job, last_s: u64) -> Option<u64> {
        let start_s = job.start_s?;
        let is_beside = |other: &&Job| other.nodes.iter().any(|node| job.nodes.contains(node));
        let since_s = match self.claims.get(&job.group).filter(|claim| claim.is_delayed) {
            Some(claim) => claim.since_s,
            None => {
                let eligible_s = job.eligible_s?;
                let preempted =
                    site.own.iter().filter(is_beside).filter_map(|guest| guest.preempt_s);
                let preempted_s = preempted.filter(|s| (eligible_s..=start_s).contains(s)).max()?;
                eligible_s.max(last_s).min(preempted_s)
            }
        };
        let earlier = site
            .others
            .iter()
            .filter(|other| !other.is_guest && other.id != job.id)
            .filter(is_beside);
        let freed_s =
            earlier.filter_map(|other| other.end_s).filter(|end_s| *end_s <= start_s).max();
        Some(start_s.saturating_sub(since_s.max(freed_s.unwrap_or(0)))).filter(|wait_s| *wait_s > 0)
    }
}

/// A completing job may be on its way back to the queue, and a canceled one may never have run.
fn has_started(job: &Job) -> bool {
    !job.is_guest && !job.nodes.is_empty() && !["PENDING", "COMPLETING"].contains(&&*job.state)
}
