//! The GPUs that an interrupted job keeps while it has no pending placement, and its restart on them.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use rowen_state::{
    Cluster,
    model::{GpuMask, NodeId, Place, reasons::Why},
    scheduler::{
        care::Risk,
        jobs::{Job, JobSpec, Recovery, Retry, Within},
        nodes::Task,
        queues::ModelGpus,
    },
};
use rowen_topology::NodePos;

use crate::{
    ask::{Ask, Candidate, Claim},
    book::Right,
    capacity::{counts::Pool, draft::Draft, overlay::Overlay},
    fit,
    grant::{Grant, Part, Placement, put_on},
    ledger::Ledger,
    passes::{
        reclaim::Searches,
        replace::{self, Gang, place_of},
        roles,
    },
    trial::Trial,
};

/// The GPUs that the cycle has granted so far.
#[derive(Default)]
pub(crate) struct Granted {
    gpus: BTreeMap<NodePos, GpuMask>,
    /// The number of grants that `gpus` includes.
    count: usize,
}

impl Granted {
    /// Ignores the grants since the last call of [`Granted::catch_up`].
    pub(crate) fn skip(&mut self, ledger: &Ledger<'_>) {
        self.count = ledger.given.len();
    }

    pub(crate) fn catch_up(&mut self, ledger: &Ledger<'_>, draft: &Overlay<'_>) {
        let from = std::mem::replace(&mut self.count, ledger.given.len());
        for given in &ledger.given[from..] {
            let whole = given.claim.exclusive.map(|_| GpuMask(u64::MAX));
            let own = given.on.iter().map(|grant| (grant.pos, whole.unwrap_or(grant.gpus)));
            let around = given.kept_clear(draft).into_iter().map(|pos| (pos, GpuMask(u64::MAX)));
            for (pos, new) in own.chain(around) {
                let gpus = self.gpus.entry(pos).or_default();
                *gpus = gpus.or(new);
            }
        }
    }

    pub(crate) fn at(&self, pos: NodePos) -> GpuMask {
        self.gpus.get(&pos).copied().unwrap_or_default()
    }
}

/// The places of one gang's last attempt that no other gang has taken. They can have fillers.
pub(crate) struct Kept<'a> {
    /// The job, or one of its replicas.
    pub(crate) row: &'a Job,
    pub(crate) claim: Claim,
    pub(crate) on: Vec<Grant>,
}

impl<'a> Kept<'a> {
    /// What a job keeps, for each of its gangs whose attempt has ended.
    pub(crate) fn all(draft: &mut Draft<'a>, job: &'a Job, granted: &Granted) -> Vec<Kept<'a>> {
        let ended = rows(draft.view, job).filter(|row| row.allocation.is_none());
        ended.map(|row| Kept::of(draft, row, granted)).collect()
    }

    fn of(draft: &mut Draft<'a>, row: &'a Job, granted: &Granted) -> Kept<'a> {
        let (view, claim) = (draft.view, draft.ask(&row.spec, false).claim);
        let whole = view.jobs().get(row.whole()).unwrap_or(row);
        let ended_ms = whole.recovery.as_ref().filter(|_| whole.keeps_until_ms().is_some());
        let ended_ms = ended_ms.map_or(u64::MAX, |recovery| recovery.ended_ms);
        let mut on: BTreeMap<NodePos, Grant> = BTreeMap::new();
        for place in row.last_tasks.iter().map(place_of) {
            let Some(pos) = view.pos_of(place.node) else { continue };
            if is_available(view, pos, place.gpus, ended_ms)
                && place.gpus.and(granted.at(pos)).is_empty()
                && !(claim.exclusive.is_some() && granted.gpus.contains_key(&pos))
                && (!claim.is_wide()
                    || draft.neighbors(&[pos]).iter().all(|near| granted.at(*near).is_empty()))
                && draft.admits(&claim, pos)
                && Recovery::may_return(view, row.id, place)
            {
                let grant = on.entry(pos).or_insert(Grant { pos, gpus: GpuMask::NONE, workers: 0 });
                (grant.gpus, grant.workers) = (grant.gpus.or(place.gpus), grant.workers + 1);
            }
        }
        Kept { row, claim, on: on.into_values().collect() }
    }

    pub(crate) fn gpus(&self) -> u64 {
        self.on.iter().map(|grant| u64::from(grant.gpus.count())).sum()
    }

    /// The placement of the gang's next attempt, with replacements where it needs them or has failed before. It is on the
    /// draft. `None`: the job needs a new placement.
    pub(crate) fn restart(
        &self,
        ledger: &Ledger<'a>,
        trial: &mut Trial<'a>,
        searches: &mut Searches<'a>,
    ) -> Option<Placement> {
        let (view, job, ask) = (ledger.view, self.row, trial.draft.ask(&self.row.spec, false));
        let workers = job.last_tasks.len() as u32;
        let book = &ledger.book;
        let demand = book.demand(job.id, &job.spec, u64::from(workers) * u64::from(ask.claim.gpus));
        let narrowed = book.without_full_models(&demand);
        let allowed = narrowed.as_ref().unwrap_or(&job.spec);
        let whole = Candidate { spec: allowed, ..Candidate::placed_before(job, ask) };
        let can_grow = workers < ask.workers && {
            let most = fit::largest_request(&mut trial.draft, &ask, Pool::Evicted).workers;
            most > workers && book.most_workers(&whole, most, None) > Some(workers)
        };
        let demand = book.demand(job.id, allowed, ask.with(workers).gpus());
        if can_grow || book.admit(&demand, Right::Own).is_err() {
            return None;
        }
        let before = trial.draft.checkpoint();
        let seats = self.take_seats(&mut trial.draft);
        let gang = Gang::new(&mut trial.draft, job, seats.clone());
        // No pending placement closes the rest of an exclusive NVLink domain, and other jobs may be there by now.
        let spares: Vec<NodePos> =
            job.spares.iter().filter_map(|node| view.pos_of(*node)).collect();
        spares.iter().for_each(|pos| trial.draft.open(*pos));
        let is_admitted = |found: &Placement| {
            let mut nodes = found.places.iter().filter_map(|place| view.nodes().get(place.node));
            let models = &allowed.shape.nodes.gpu_models;
            (narrowed.is_none() || nodes.all(|node| models.contains(&node.gpu_model)))
                && Recovery::admits(view, job.id, &found.places, &found.victims)
        };
        let moved = match seats.iter().all(Option::is_some) {
            true => {
                let (nodes, is_urgent) = avoided(&trial.draft, job, &ask);
                gang.leave(&mut trial.draft, &nodes, is_urgent).filter(is_admitted)
            }
            false => None,
        };
        let found = moved
            .or_else(|| gang.complete(ledger, trial, searches, &demand).filter(is_admitted))
            .or_else(|| smaller(job, &seats).filter(is_admitted));
        let draft = &mut trial.draft;
        draft.rollback(before);
        let mut found = found?;
        found.on = grants(view, &found.places);
        let victims = found.victims.iter().filter_map(|id| view.allocations().get(*id));
        let notices = victims.map(|one| crate::capacity::occupant::leaves_in_ms(view, one));
        found.notice_ms = notices.max().unwrap_or(0);
        put_on(draft, &ask.claim, &found.on, &found.victims);
        Some(found)
    }

    /// The placement of a job with roles on the places of its last attempt, if all are free. It is on the draft.
    pub(crate) fn restart_roles(
        all: &[Kept<'a>],
        draft: &mut Draft<'a>,
        job: &Candidate<'_>,
    ) -> Option<Placement> {
        let (view, before) = (draft.view, draft.checkpoint());
        let part = |kept: &Kept<'a>| {
            let places = kept.take_seats(draft).into_iter().collect::<Option<Vec<Place>>>()?;
            let (on, why) = (grants(view, &places), Why::KeptGpus);
            let placement =
                Placement { places, on, victims: Vec::new(), notice_ms: 0, why, parts: Vec::new() };
            let spec = Rc::new(JobSpec::clone(&kept.row.spec));
            Some(Part { role: kept.row.replica_index()?.role, spec, claim: kept.claim, placement })
        };
        let parts: Option<Vec<Part>> = all.iter().map(part).collect();
        draft.rollback(before);
        let parts =
            parts.filter(|parts| parts.iter().all(|part| !part.placement.places.is_empty()))?;
        let found = Placement { why: Why::KeptGpus, ..roles::combine(draft, parts) };
        let roles = found.parts.iter().map(|part| part.role);
        roles.eq(job.spec.roles()?.required()).then_some(())?;
        view.check_replicas(job.id, &found.places, &[]).ok()?;
        found.put_on(draft, &job.ask.claim);
        Some(found)
    }

    /// Takes the kept GPUs that are free. Returns the place of each rank that has one.
    fn take_seats(&self, draft: &mut Draft<'_>) -> Vec<Option<Place>> {
        let view = draft.view;
        let mut taken: BTreeMap<NodeId, GpuMask> = BTreeMap::new();
        for Grant { pos, gpus, workers } in self.on.iter().copied() {
            // The draft lacks the GPUs that are booked for the calendar, which the gang can use until then.
            let is_free = gpus.without(view.rooms().room(pos).free).is_empty();
            let host = draft.room(pos).host.plus(
                -(self.claim.cpus as i64) * i64::from(workers),
                -(self.claim.memory_mib as i64) * i64::from(workers),
            );
            if is_free
                && (self.claim.cpus == 0 || host.cpus >= 0)
                && (self.claim.memory_mib == 0 || host.memory_mib >= 0)
            {
                draft.promise(pos, gpus, &self.claim, workers);
                taken.insert(draft.rooms().node(pos), gpus);
            }
        }
        let is_taken = |place: &Place| {
            taken.get(&place.node).is_some_and(|gpus| place.gpus.without(*gpus).is_empty())
        };
        self.row.last_tasks.iter().map(|task| Some(place_of(task)).filter(is_taken)).collect()
    }
}

/// The required gangs of a job that have no pending placement.
fn rows<'a>(view: &'a Cluster, job: &'a Job) -> impl Iterator<Item = &'a Job> {
    let own = job.members.is_none().then_some(job);
    let replicas = job.members.iter().flat_map(|_| view.tasks_of(job.id));
    own.into_iter().chain(replicas).filter(|row| !row.spec.is_extra() && row.hold.is_none())
}

/// The GPUs of a job's last attempt for which its queue is no longer charged.
pub(crate) fn uncharged(view: &Cluster, job: &Job) -> ModelGpus {
    let replicas = job.members.iter().flat_map(|_| view.tasks_of(job.id));
    let mut all = ModelGpus::new();
    for row in
        replicas.chain(job.members.is_none().then_some(job)).filter(|row| !row.spec.is_extra())
    {
        let places: Vec<Place> = replace::tasks(view, row).iter().map(place_of).collect();
        let gpus = match places.is_empty() {
            true => [(String::new(), row.spec.gpus())].into(),
            false => view.beyond(row.id, &places),
        };
        gpus.into_iter().for_each(|(model, gpus)| *all.entry(model).or_default() += gpus);
    }
    all
}

/// A request for the workers that each gang of a job must replace. It ignores the rules for their layout, except for the
/// innermost domain.
pub(crate) fn missing(view: &Cluster, job: &Job, kept: &[Kept<'_>]) -> Vec<JobSpec> {
    let kept: BTreeMap<_, _> = kept.iter().map(|kept| (kept.row.id, &kept.on)).collect();
    let request = |row: &Job| {
        let stays = |task: &&Task| match (kept.get(&row.id), view.pos_of(task.node)) {
            (Some(on), Some(pos)) => on
                .binary_search_by_key(&pos, |grant| grant.pos)
                .is_ok_and(|at| task.gpus.without(on[at].gpus).is_empty()),
            (None, Some(pos)) => {
                let node = view.node_at(pos);
                node.schedulable() && task.gpus.without(node.mask(|slot| slot.healthy)).is_empty()
            }
            (_, None) => false,
        };
        let tasks = replace::tasks(view, row);
        let lost: Vec<&Task> = tasks.iter().filter(|task| !stays(task)).collect();
        let first = lost.first()?;
        let mut spec = JobSpec::clone(&row.spec);
        (spec.workers, spec.shape.min_workers) = (lost.len() as u32, None);
        if lost.len() < tasks.len() {
            let groups = std::mem::take(&mut spec.shape.groups).into_iter();
            let levels = groups.filter(|group| !group.preferred).map(|group| group.level);
            let level = levels.chain(spec.required.take()).max();
            if let Some((level, pos)) = level.zip(view.pos_of(first.node)) {
                *spec.shape.nodes.within = Some(Box::new(Within::of(view.index(), pos, level)));
            }
        }
        Some(spec)
    };
    rows(view, job).filter_map(request).collect()
}

/// Whether these GPUs are free or have only fillers, and no other gang has used them after `ended_ms`.
fn is_available(view: &Cluster, pos: NodePos, gpus: GpuMask, ended_ms: u64) -> bool {
    let node = view.node_at(pos);
    let open = || {
        node.mask(|slot| {
            let is_evictable =
                |id| view.allocations().get(id).is_some_and(|one| one.is_evictable());
            slot.healthy
                && slot.held.is_none()
                && slot.meter.gang_left_ms <= ended_ms
                && slot.owners().all(is_evictable)
        })
    };
    node.schedulable()
        && view.spare_of(node.id).is_none()
        && !view.is_taken_whole(node, &[])
        && gpus.without(open()).is_empty()
}

/// The nodes that a gang leaves if it can, the most suspicious first, and whether that is worth preempting fillers.
fn avoided(draft: &Draft<'_>, job: &Job, ask: &Ask) -> (Vec<NodeId>, bool) {
    let (view, retry) = (draft.view, job.retry.as_ref());
    let mut nodes = retry.map_or(Vec::new(), Retry::avoided);
    let own = job.last_tasks.iter().filter_map(|task| view.pos_of(task.node));
    let risky = own.filter(|pos| draft.risk(&ask.claim, *pos) > Some(Risk::NONE));
    let others: BTreeSet<NodePos> = draft.suspects().iter().copied().chain(risky).collect();
    nodes.extend(others.into_iter().map(|pos| draft.rooms().node(pos)));
    (nodes, retry.is_some_and(Retry::is_repeated))
}

/// The placement of an elastic gang on what it keeps.
fn smaller(job: &Job, seats: &[Option<Place>]) -> Option<Placement> {
    let places = replace::remainder(job, seats)?;
    let why = Why::Fewer { workers: places.len() as u32, of: seats.len() as u32 };
    let (on, victims, parts) = Default::default();
    Some(Placement { places, on, victims, notice_ms: 0, why, parts })
}

fn grants(view: &Cluster, places: &[Place]) -> Vec<Grant> {
    let mut on: BTreeMap<NodePos, Grant> = BTreeMap::new();
    for (pos, place) in places.iter().filter_map(|place| Some((view.pos_of(place.node)?, place))) {
        let grant = on.entry(pos).or_insert(Grant { pos, gpus: GpuMask::NONE, workers: 0 });
        (grant.gpus, grant.workers) = (grant.gpus.or(place.gpus), grant.workers + 1);
    }
    on.into_values().collect()
}
