//! The current cycle's commitments on each node, with their durations: gangs that start and run until their time
//! limits, and backfill reservations for waiting gangs.

use std::{borrow::Cow, cell::OnceCell, collections::BTreeSet, ops::Range};

use rowen_state::{
    Cluster,
    model::{GpuMask, JobId},
    scheduler::{
        index::{End, Host},
        jobs::JobSpec,
    },
};
use rowen_topology::NodePos;

use crate::{
    ask::Claim,
    capacity::{overlay::Overlay, sparse::Sparse},
    grant::{Given, Grant, Grants, NEVER},
};

/// The start of a booking that time limits do not determine. Every gang with a time limit ends earlier.
pub(crate) const UNKNOWN: u64 = NEVER - 1;

/// GPUs set aside for a waiting gang, from `start_ms` on.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Booking {
    /// By the time limits of the gangs that have the GPUs now, or [`UNKNOWN`].
    pub(crate) start_ms: u64,
    /// The job whose time limit decides that.
    pub(crate) after: Option<JobId>,
    pub(crate) on: Grants,
    /// For a job with roles, the claim of each grant.
    pub(crate) claims: Vec<Claim>,
}

impl Booking {
    /// When a job that starts with this booking has released it at the latest.
    pub(crate) fn until_ms(&self, spec: &JobSpec) -> u64 {
        match self.start_ms {
            UNKNOWN => NEVER,
            start_ms => End::of_new(spec, start_ms).unwrap_or(NEVER),
        }
    }
}

/// The resources of one node that are granted or booked for an interval.
#[derive(Debug)]
pub(super) struct Period {
    pub(super) job: JobId,
    pub(super) gpus: GpuMask,
    pub(super) cpus: i64,
    pub(super) memory_mib: i64,
    /// No other job can use the node.
    pub(super) is_exclusive: bool,
    pub(super) from_ms: u64,
    pub(super) until_ms: u64,
    /// It is a part of a booking. Otherwise, it begins now.
    pub(super) is_booked: bool,
}

/// The periods of every node.
pub(crate) struct Periods<'a> {
    view: &'a Cluster,
    by_node: Sparse<Vec<Period>>,
    /// Gangs that are evicted in this cycle, so that their time limits do not count any more.
    evicted: BTreeSet<JobId>,
    /// The number of the cycle's grants that are recorded.
    written: usize,
    /// At least one period ends at a time that is known.
    pub(super) limited: bool,
    /// How often anything here has changed.
    pub(super) changes: usize,
    /// At least one booking includes cores or memory.
    pub(crate) books_host: bool,
    has_waiting_roles: OnceCell<bool>,
}

impl<'a> Periods<'a> {
    pub(super) fn new(view: &'a Cluster) -> Self {
        let (by_node, evicted) = (Sparse::new(view.index().node_count()), BTreeSet::new());
        Periods {
            view,
            by_node,
            evicted,
            written: 0,
            limited: false,
            changes: 0,
            books_host: false,
            has_waiting_roles: OnceCell::new(),
        }
    }

    /// Records the grants since the previous call.
    pub(crate) fn write(&mut self, draft: &Overlay<'_>, given: &[Given]) {
        let whole = |pos: NodePos| draft.view.node_at(pos).mask(|slot| slot.healthy);
        for one in &given[self.written..] {
            let claim = &one.claim;
            let own = one.on.iter().map(|Grant { pos, gpus, workers }| {
                let gpus = match claim {
                    _ if claim.is_share() => GpuMask::NONE, // the end of a share releases no whole GPU
                    _ if claim.exclusive.is_some() => whole(*pos),
                    _ => *gpus,
                };
                (*pos, gpus, *workers)
            });
            let near = one.kept_clear(draft).into_iter().map(|pos| (pos, whole(pos), 0));
            for (pos, gpus, workers) in own.chain(near) {
                let (cpus, memory_mib) = host_of(claim, workers);
                let (job, until_ms, from_ms) = (one.job, one.until_ms, self.view.now_ms());
                let period = Period {
                    job,
                    gpus,
                    cpus,
                    memory_mib,
                    from_ms,
                    until_ms,
                    is_exclusive: claim.exclusive.is_some(),
                    is_booked: false,
                };
                self.add(pos, period);
            }
        }
        self.written = given.len();
    }

    /// Drops the recorded grants after one has changed. [`Periods::write`] records them again. No waiting gang may have
    /// a booking yet.
    pub(crate) fn forget_given(&mut self) {
        self.written = 0;
        let periods = self.by_node.values_mut();
        periods.for_each(|periods| periods.retain(|period| period.is_booked));
        self.changes += 1;
    }

    /// Whether a booking needs a node's cores or memory before `until_ms`.
    pub(crate) fn books_host_on(&self, pos: NodePos, until_ms: u64) -> bool {
        let mut all = self.of(pos).iter().filter(|one| one.cpus > 0 || one.memory_mib > 0);
        all.any(|one| one.is_booked && one.from_ms < until_ms)
    }

    /// The cores and memory that gangs with GPUs release on a node at their time limits, unless a booking needs any.
    pub(crate) fn host_releases(&self, pos: NodePos) -> Vec<(u64, Host)> {
        if self.books_host_on(pos, NEVER) {
            return Vec::new();
        }
        let (ends, now_ms) = (self.ends(pos), self.view.now_ms());
        let running = ends.iter().filter(|end| !end.gpus.is_empty()).map(|end| {
            let host = Host { cpus: end.cpus as i64, memory_mib: end.memory_mib as i64 };
            (end.at_ms(now_ms).max(now_ms + 1), host)
        });
        let granted = self.of(pos).iter().filter(|one| !one.is_booked && !one.gpus.is_empty());
        let granted =
            granted.map(|one| (one.until_ms, Host { cpus: one.cpus, memory_mib: one.memory_mib }));
        let is_useful = |(at_ms, host): &(u64, Host)| {
            *at_ms < UNKNOWN && (host.cpus > 0 || host.memory_mib > 0)
        };
        running.chain(granted).filter(is_useful).collect()
    }

    /// Records that a gang is preempted. Its GPUs count as being released, regardless of its time limit.
    pub(crate) fn evict(&mut self, job: JobId) {
        self.evicted.insert(job);
        self.changes += 1;
    }

    /// Records one node's part of a booking. Returns false if it has only prolonged the node's previous booking.
    ///
    /// Equal bookings of a whole node are merged, so that the cost of a search does not grow with their number. Only a
    /// role without GPUs could use the time between them, because other bookings need GPUs that stay free.
    pub(crate) fn book(
        &mut self,
        &Grant { pos, gpus, workers }: &Grant,
        job: JobId,
        during_ms: Range<u64>,
        claim: &Claim,
    ) -> bool {
        let (cpus, memory_mib) = host_of(claim, workers);
        self.books_host |= claim.needs_host();
        let period = Period {
            job,
            gpus,
            cpus,
            memory_mib,
            is_exclusive: claim.exclusive.is_some() || job == JobId::default(),
            from_ms: during_ms.start,
            until_ms: during_ms.end,
            is_booked: true,
        };
        let resources = |one: &Period| (one.gpus, one.cpus, one.memory_mib, one.is_exclusive);
        let has_roles =
            || self.view.queue().chain(self.view.cpu_queue()).any(|job| job.spec.roles().is_some());
        if gpus == GpuMask::first(self.view.index().gpu_count(pos).into())
            && let Some(periods) = self.by_node.get_mut(pos)
            && let Some(last) = periods.iter_mut().rfind(|one| one.is_booked)
            && resources(last) == resources(&period)
            && last.until_ms <= period.from_ms
            && !gpus.is_empty()
            && !((claim.needs_host() || period.is_exclusive)
                && *self.has_waiting_roles.get_or_init(has_roles))
        {
            (last.job, last.until_ms) = (job, period.until_ms);
            self.note_end(period.until_ms);
            return false;
        }
        self.add(pos, period);
        true
    }

    /// Records that a period ends at this time.
    pub(crate) fn note_end(&mut self, until_ms: u64) {
        self.limited |= until_ms < UNKNOWN;
        self.changes += 1;
    }

    fn add(&mut self, pos: NodePos, period: Period) {
        self.note_end(period.until_ms);
        let periods = self.by_node.get_or_init_mut(pos);
        periods.reserve_exact(usize::from(periods.is_empty())); // Most nodes never get a second one.
        periods.push(period);
    }

    pub(super) fn of(&self, pos: NodePos) -> &[Period] {
        self.by_node.get(pos).map_or(&[], Vec::as_slice)
    }

    /// The resources that running gangs release on a node at their time limits.
    pub(super) fn ends(&self, pos: NodePos) -> Cow<'a, [End]> {
        let (ends, stays) =
            (self.view.rooms().ends(pos), |end: &End| !self.evicted.contains(&end.job));
        match self.evicted.is_empty() || ends.iter().all(stays) {
            true => ends.into(),
            false => ends.iter().copied().filter(stays).collect(),
        }
    }

    /// The cores and memory of a node that the bookings selected by `bind` need, beyond those that are released in
    /// time.
    fn charge(&self, pos: NodePos, bind: impl Fn(&Period) -> bool) -> (i64, i64) {
        let periods = self.of(pos);
        let binds = |period: &Period| period.is_booked && bind(period);
        let mut most = (0, 0);
        for at_ms in periods.iter().filter(|period| binds(period)).map(|period| period.from_ms) {
            let in_progress = |period: &&Period| {
                binds(period) && period.from_ms <= at_ms && at_ms < period.until_ms
            };
            let claims = periods.iter().filter(in_progress);
            let (cpus, memory_mib) = claims.fold((0, 0), |(cpus, memory_mib), period| {
                (cpus + period.cpus, memory_mib + period.memory_mib)
            });
            let (freed_cpus, freed_memory_mib) = self.freed(pos, at_ms);
            most = (most.0.max(cpus - freed_cpus), most.1.max(memory_mib - freed_memory_mib));
        }
        most
    }

    /// Cores and memory of a node that time limits have released by then.
    fn freed(&self, pos: NodePos, at_ms: u64) -> (i64, i64) {
        let now_ms = self.view.now_ms();
        let ends = self.ends(pos);
        let ends = ends.iter().filter(|end| end.at_ms(now_ms) <= at_ms);
        let ends = ends.map(|end| (end.cpus as i64, end.memory_mib as i64));
        let periods = self.of(pos).iter();
        let over = periods.filter(|period| !period.is_booked && period.until_ms <= at_ms);
        let over = over.map(|period| (period.cpus, period.memory_mib));
        ends.chain(over).fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
    }
}

/// Cores and memory that a draft keeps unclaimed for bookings, by node.
#[derive(Default)]
pub(crate) struct Charged(Vec<(i64, i64)>);

impl Charged {
    /// Updates a draft with the cores and memory that the bookings that begin before `until_ms` need of a node.
    pub(crate) fn update(
        &mut self,
        draft: &mut Overlay<'_>,
        periods: &Periods<'_>,
        pos: NodePos,
        until_ms: u64,
    ) {
        if !periods.books_host {
            return;
        }
        let new = periods.charge(pos, |period| period.from_ms < until_ms);
        let old = self.at(pos);
        if new != old {
            draft.book(pos, GpuMask::NONE, new.0 - old.0, new.1 - old.1);
            self.0.resize(draft.index().node_count() as usize, (0, 0));
            self.0[pos.0 as usize] = new;
        }
    }

    pub(super) fn at(&self, pos: NodePos) -> (i64, i64) {
        self.0.get(pos.0 as usize).copied().unwrap_or_default()
    }
}

/// The total cores and memory of the workers.
fn host_of(claim: &Claim, workers: u32) -> (i64, i64) {
    let times = |each: u64| (each as i64).saturating_mul(workers.into());
    (times(claim.cpus), times(claim.memory_mib))
}
