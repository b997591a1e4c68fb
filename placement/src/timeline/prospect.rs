//! Projects the availability of one node over time, from time limits and the cycle's commitments. This module does not
//! consider other nodes.

use std::borrow::Cow;

use rowen_state::{
    model::{GpuMask, JobId},
    scheduler::index::{End, Evictable, Host, Room},
};

use super::periods::{Period, UNKNOWN};
use crate::{ask::Claim, capacity::occupant::Leaving, grant::NEVER};

/// A node's available resources, with its future releases and commitments.
pub(super) struct Prospect<'c> {
    /// The GPUs that are free, used by fillers, or being released.
    pub(super) open: GpuMask,
    /// The corresponding cores and memory, before bookings are subtracted.
    pub(super) host: Host,
    /// The resources that running gangs release at their time limits.
    pub(super) ends: Cow<'c, [End]>,
    pub(super) periods: &'c [Period],
    pub(super) now_ms: u64,
}

/// The resources that a node releases at one time.
pub(super) struct Freed {
    pub(super) at_ms: u64,
    pub(super) gpus: GpuMask,
    pub(super) cpus: i64,
    pub(super) memory_mib: i64,
}

impl Prospect<'_> {
    /// A node without time limits or periods.
    pub(super) fn new(room: Room, fillers: &Evictable, leaving: Leaving, now_ms: u64) -> Self {
        Prospect {
            open: room.free.or(fillers.gpus).or(leaving.gpus),
            host: room.host.plus(
                i64::from(fillers.cpus) + leaving.cpus as i64,
                fillers.memory_mib as i64 + leaving.memory_mib as i64,
            ),
            ends: Cow::Borrowed(&[]),
            periods: &[],
            now_ms,
        }
    }

    /// The releases of a node without bookings, in chronological order. A GPU that is promised to one gang while
    /// another still uses it is released with the later gang.
    pub(super) fn freed(&self) -> Vec<Freed> {
        let ends = self.releases().map(|(at_ms, end)| Freed {
            at_ms,
            gpus: end.gpus,
            cpus: end.cpus as i64,
            memory_mib: end.memory_mib as i64,
        });
        let periods = self.periods.iter().map(|period| Freed {
            at_ms: period.until_ms,
            gpus: period.gpus,
            cpus: period.cpus,
            memory_mib: period.memory_mib,
        });
        let mut all: Vec<Freed> = ends.chain(periods).collect();
        all.sort_unstable_by_key(|freed| freed.at_ms);
        let mut later = GpuMask::NONE;
        for freed in all.iter_mut().rev() {
            freed.gpus = freed.gpus.without(later);
            later = later.or(freed.gpus);
        }
        all.retain(|freed| freed.at_ms < UNKNOWN);
        all
    }

    /// If one booking has all GPUs and ends after everything else: its end, and the resources that are free from then on.
    pub(super) fn after_only_booking(&self) -> Option<(u64, GpuMask, Host)> {
        let ([period], mut gpus, mut host) = (self.periods, self.open, self.host) else {
            return None;
        };
        for (at_ms, end) in self.releases() {
            (at_ms <= period.until_ms).then_some(())?;
            (gpus, host) = (gpus.or(end.gpus), host.plus(end.cpus as i64, end.memory_mib as i64));
        }
        let is_last =
            period.is_booked && period.until_ms < UNKNOWN && gpus.without(period.gpus).is_empty();
        is_last.then_some((period.until_ms, period.gpus, host))
    }

    /// The first time from which `count` GPUs stay free. Returns `None` if time limits do not tell.
    pub(super) fn first_ms(&self, count: u32) -> Option<u64> {
        let mut free = self.gpu_releases().fold(self.open, |all, (_, gpus)| all.or(gpus));
        // Go back in time, and remove the GPUs of the latest release until too few remain.
        let mut at_ms = NEVER;
        while free.count() >= count {
            let releases = self.gpu_releases().filter(|(_, gpus)| !gpus.and(free).is_empty());
            let Some(last) = releases.max_by_key(|(at_ms, _)| *at_ms) else { return Some(0) };
            (at_ms, free) = (last.0, free.without(last.1));
        }
        (at_ms < UNKNOWN).then_some(at_ms)
    }

    /// The time of the next release after `after_ms`.
    pub(super) fn next_ms(&self, after_ms: u64) -> Option<u64> {
        let times = self.gpu_releases().map(|(at_ms, _)| at_ms);
        times.filter(|at_ms| (after_ms + 1..UNKNOWN).contains(at_ms)).min()
    }

    pub(super) fn gpu_releases(&self) -> impl Iterator<Item = (u64, GpuMask)> {
        let periods = self.periods.iter().map(|period| (period.until_ms, period.gpus));
        self.releases().map(|(at_ms, end)| (at_ms, end.gpus)).chain(periods)
    }

    /// The resources that running gangs release at their time limits, with the times.
    pub(super) fn releases(&self) -> impl Iterator<Item = (u64, &End)> {
        self.ends.iter().map(|end| (self.release_ms(end), end))
    }

    /// When a running gang releases its resources. The time is never in the past.
    pub(super) fn release_ms(&self, end: &End) -> u64 {
        end.at_ms(self.now_ms).max(self.now_ms + 1)
    }

    /// Compares two prospects of a node without periods. Returns the times from which they agree in everything and in their
    /// GPUs, and whether nothing is available earlier in this prospect than in `old`.
    pub(super) fn difference_from(&self, old: &Prospect<'_>) -> (u64, u64, bool) {
        let key = |(at_ms, end): (u64, &End)| (at_ms, end.job, end.gpus, end.cpus, end.memory_mib);
        let releases: Vec<_> = self.releases().map(key).collect();
        let old_releases: Vec<_> = old.releases().map(key).collect();
        let all = || releases.iter().chain(&old_releases);
        let changed = all().filter(|one| !releases.contains(one) || !old_releases.contains(one));
        let last_ms = changed.map(|(at_ms, ..)| *at_ms).max().unwrap_or(0);
        let available = |one: &Prospect<'_>, at_ms| (one.gpus_at(at_ms), one.host_then(at_ms));
        let (then, old_then) = (available(self, last_ms), available(old, last_ms));
        let from_ms = |agree| if agree { last_ms } else { NEVER };
        let is_loss = all().map(|(at_ms, ..)| *at_ms).chain([0]).all(|at_ms| {
            let ((gpus, host), (old_gpus, old_host)) =
                (available(self, at_ms), available(old, at_ms));
            gpus.without(old_gpus).is_empty()
                && host.cpus <= old_host.cpus
                && host.memory_mib <= old_host.memory_mib
        });
        (from_ms(then == old_then), from_ms(then.0 == old_then.0), is_loss)
    }

    /// GPUs that are free from then on.
    pub(super) fn gpus_at(&self, by_ms: u64) -> GpuMask {
        let (mut free, mut later) = (self.open, GpuMask::NONE);
        let mut end = |at_ms, gpus| match at_ms <= by_ms {
            true => free = free.or(gpus),
            false => later = later.or(gpus),
        };
        self.releases().for_each(|(at_ms, release)| end(at_ms, release.gpus));
        self.periods.iter().for_each(|period| end(period.until_ms, period.gpus));
        free.without(later)
    }

    /// Cores and memory that are unclaimed from then on.
    pub(super) fn host_at(&self, from_ms: u64) -> Host {
        let booked = self.periods.iter().filter(|period| period.is_booked);
        let drops = booked.map(|period| period.from_ms).filter(|at_ms| *at_ms > from_ms);
        let at = |at_ms| self.host_then(at_ms);
        drops.map(at).fold(at(from_ms), |least, host| Host {
            cpus: least.cpus.min(host.cpus),
            memory_mib: least.memory_mib.min(host.memory_mib),
        })
    }

    fn host_then(&self, at_ms: u64) -> Host {
        let mut host = self.host;
        for (_, end) in self.releases().filter(|(end_ms, _)| *end_ms <= at_ms) {
            host = host.plus(end.cpus as i64, end.memory_mib as i64);
        }
        for period in self.periods {
            match period.is_booked {
                false if period.until_ms <= at_ms => {
                    host = host.plus(period.cpus, period.memory_mib)
                }
                true if period.from_ms <= at_ms && at_ms < period.until_ms => {
                    host = host.plus(-period.cpus, -period.memory_mib);
                }
                _ => {}
            }
        }
        host
    }

    pub(super) fn slots(&self, claim: &Claim, least: u32, from_ms: u64) -> u32 {
        let host = if claim.needs_host() { self.host_at(from_ms) } else { self.host };
        workers(claim, least, self.gpus_at(from_ms).count(), host)
    }

    /// When the last owner has left these GPUs.
    pub(super) fn clear_ms(&self, gpus: GpuMask) -> u64 {
        let ends = self.releases().map(|(end_ms, end)| (end_ms, end.gpus));
        let periods = self.periods.iter().map(|period| (period.until_ms, period.gpus));
        let theirs = ends.chain(periods).filter(|(_, theirs)| !theirs.and(gpus).is_empty());
        let (covered, last_ms) = theirs
            .fold((self.open, 0), |(covered, last_ms), (end_ms, theirs)| {
                (covered.or(theirs), last_ms.max(end_ms))
            });
        if gpus.without(covered).is_empty() { last_ms } else { NEVER }
    }

    /// The job that releases some of the GPUs at this time.
    pub(super) fn ends_at(&self, at_ms: u64, gpus: GpuMask) -> Option<JobId> {
        let ends = self.releases().map(|(end_ms, end)| (end_ms, end.gpus, end.job));
        let periods = self.periods.iter().map(|period| (period.until_ms, period.gpus, period.job));
        let mut all = ends.chain(periods);
        let found =
            all.find(|(end_ms, theirs, _)| *end_ms == at_ms && !theirs.and(gpus).is_empty());
        found.map(|(.., job)| job).filter(|job| *job != JobId::default())
    }
}

/// The number of workers that fit. It is 0 with fewer than `least` GPUs.
pub(super) fn workers(claim: &Claim, least: u32, gpus: u32, host: Host) -> u32 {
    if gpus < least {
        return 0;
    }
    claim.times_in(gpus, host)
}
