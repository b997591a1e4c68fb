//! The twins. Each begins with a state in which the planner has nothing left to do, and most add a *probe* job to it.
//!
//! Once a job is placed differently, later jobs can differ for harmless reasons. So a comparison covers only the first
//! job that a plan places. A function returns `None` if its twin does not apply to the state.

use rowen_placement::plan;
use rowen_state::{
    Cluster,
    command::Command,
    commerce::{Commerce, market::Trade},
    model::{
        AllocationId, JobChange, JobId, LimitKind, NewLimit, Place, Settings,
        reasons::{Lack, Note, RoleWhy, Start, Wait, Why},
    },
    scheduler::{
        jobs::{Job, JobSpec, JobState},
        nodes::{Allocation, Liveness, Node, Owner, StopReason},
        plans::Decision,
        queues::{Queue, QueueSpec, Quota},
    },
};

use super::{
    CRASH, FILLERS, GUARANTEE, GUESTS, HEAD, IMPOSSIBLE, ONE_ROLE, POWER, REPORTED, SPOT,
    generate::{CORES, Generator, head, role_of, whole_node, with_roles},
    guests, picture,
    sim::{Sim, is_unplaced, is_wait, waits},
    sites,
};
use crate::{
    rules::Checker,
    workload::{GRACE_MS, Workload},
    world::HOOK_MS,
};

pub(super) fn all(sim: &Sim, generator: &mut Generator, checker: &mut Checker) {
    // Drawing first keeps the workload of a seed independent of the comparisons.
    let (gang, job) = (generator.gang(), generator.job());
    let (impossible, choice) =
        (generator.impossible(&sim.cluster), generator.rng.between(0, 999) as usize);
    if choice.is_multiple_of(3) {
        without_borrowed_heads(sim, &gang, checker);
        with_other_forms(sim, &gang, checker);
        return;
    }
    let Some(probe) = Probe::new(sim, &job, checker) else { return };
    // If the probe starts, the jobs that were already waiting are compared.
    let busy = if probe.decisions.iter().all(is_wait) { &probe.after } else { sim };
    without_fillers(busy, checker);
    without_spot_leases(busy, checker);
    with_power_limit(sim, &probe, &job, Workload::new(choice as u64), checker);
    if choice % 6 == 4 {
        with_guests(sim, &probe, &job, choice % 12 == 4, checker);
    }
    match choice % 6 {
        1 => with_impossible_job(&probe, &impossible, checker),
        2 => with_crash(busy, choice / 6, checker),
        _ => without_borrowed_heads(sim, &gang, checker),
    };
}

/// A job that was added to a copy of a state, and the next plan.
pub(super) struct Probe {
    id: JobId,
    pub(super) before: Sim,
    decisions: Vec<Decision>,
    after: Sim,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fate {
    Starts { victims: usize },
    Waits { until_ms: Option<u64> },
}

impl Probe {
    pub(super) fn new(sim: &Sim, spec: &JobSpec, checker: &mut Checker) -> Option<Probe> {
        let mut before = sim.fork();
        let id = before.submit(spec)?;
        let mut after = before.fork();
        Some(Probe { id, before, decisions: after.decide(checker), after })
    }

    /// `None` if another job is placed first.
    fn fate(&self) -> Option<Fate> {
        let first = first_placed(&self.before.cluster, &self.decisions);
        first.is_none_or(|job| job.id == self.id).then(|| self.fate_of(self.id))
    }

    pub(super) fn fate_of(&self, id: JobId) -> Fate {
        let placed = self.decisions.iter().filter_map(placement).find(|(job, ..)| *job == id);
        match (placed, self.after.cluster.jobs().get(id).map(|job| &job.reason)) {
            (Some((_, _, victims)), _) => Fate::Starts { victims: victims.len() },
            (_, Some(Note::Waits(Wait { start: Start::By(start), .. }))) => {
                Fate::Waits { until_ms: Some(start.by_ms) }
            }
            _ => Fate::Waits { until_ms: None },
        }
    }

    fn start_ms(&self, id: JobId) -> u64 {
        match self.fate_of(id) {
            Fate::Starts { .. } => 0,
            Fate::Waits { until_ms } => until_ms.unwrap_or(u64::MAX),
        }
    }

    fn starts(&self) -> Option<bool> {
        Some(matches!(self.fate()?, Fate::Starts { .. }))
    }

    pub(super) fn beside(&self, twin: &Probe, id: JobId) -> String {
        let title =
            format!("job {id} {:?}, but in the twin {:?}", self.fate_of(id), twin.fate_of(id));
        picture::twins(&title, &self.before.cluster, &twin.before.cluster)
    }
}

/// Rewrites a gang as a job with one role, and then adds a head to that job.
fn with_other_forms(sim: &Sim, gang: &JobSpec, checker: &mut Checker) -> Option<()> {
    let plain = Probe::new(sim, gang, checker)?;
    let role = Probe::new(sim, &with_roles(gang, vec![role_of(gang)]), checker)?;
    // Only a role can keep the cores that are set aside for GPUs, so it may start where a plain job waits.
    let may_borrow = |queue: &&Queue| queue.spec.limits.borrows_over_budget;
    let lacks_budget = matches!(role.after.job(role.id).reason.why(), Some(Why::AtLimit { .. }));
    let holds = match gang.gpus() {
        // A job with roles never runs over budget.
        _ if lacks_budget && sim.cluster.queue_line(&gang.queue).iter().any(may_borrow) => true,
        0 => role.starts()? || !plain.starts()?,
        _ => role.fate()? == plain.fate()?,
    };
    checker.check(ONE_ROLE, holds, || plain.beside(&role, plain.id));
    sim.cluster
        .nodes()
        .values()
        .find(|node| gang.gpus() > 0 && has_free_core(&role, gang, node))?;
    let twin = Probe::new(sim, &with_roles(gang, vec![head(1), role_of(gang)]), checker)?;
    checker.check(HEAD, role.fate()? == twin.fate()?, || role.beside(&twin, role.id));
    Some(())
}

/// Whether a node certainly has a core for the probe's head, which neither its workers nor a waiting job can need.
fn has_free_core(probe: &Probe, gang: &JobSpec, node: &Node) -> bool {
    let cluster = &probe.before.cluster;
    let mut waiting = cluster
        .jobs()
        .values()
        .filter(|job| waits(job) && job.whole() != probe.id && !job.spec.is_extra());
    let places = probe.decisions.iter().filter_map(placement).filter(|(job, ..)| *job == probe.id);
    let workers =
        places.flat_map(|(_, places, _)| places).filter(|place| place.node == node.id).count()
            as u32;
    let is_usable = if node.gpus.is_empty() {
        cluster.queue_line(&gang.queue).iter().all(|queue| queue.spec.labels.is_empty())
            && waiting.all(|job| job.spec.gangs().all(|one| one.gpus() > 0))
    } else {
        workers > 0 && gang.shape.nodes.exclusive.is_none() && waiting.next().is_none()
    };
    is_usable
        && node.schedulable()
        && !node.is_guest()
        && cluster.claimed(node).0 + workers * gang.resources.cpus < CORES
}

/// Adds a guest of each GPU model. If `fills` is set, fillers can occupy the guests before the probe arrives.
fn with_guests(
    sim: &Sim,
    probe: &Probe,
    spec: &JobSpec,
    fills: bool,
    checker: &mut Checker,
) -> Option<()> {
    let mut twin = sim.fork();
    for like in ["a1", "b1"] {
        guests::add(&mut twin, like, guests::LONG_VISIT_MS);
    }
    (!fills || twin.settle(checker)).then_some(())?;
    let Some(twin) = Probe::new(&twin, spec, checker) else {
        checker.check(GUESTS, false, || {
            picture::twins("the twin refuses the job", &probe.before.cluster, &twin.cluster)
        });
        return None;
    };
    let id = first_placed(&probe.before.cluster, &probe.decisions).map_or(probe.id, |job| job.id);
    // A task of an array can start while the twin settles, and then takes the probe's ID.
    let in_twin = if id == probe.id { twin.id } else { id };
    checker.check(GUESTS, twin.start_ms(in_twin) <= probe.start_ms(id), || probe.beside(&twin, id));
    Some(())
}

/// Adds a limit. In half of the twins, work is shed for it before the probe arrives.
fn with_power_limit(
    sim: &Sim,
    probe: &Probe,
    spec: &JobSpec,
    mut rng: Workload,
    checker: &mut Checker,
) -> Option<()> {
    let (cluster, mut twin) = (&probe.before.cluster, sim.fork());
    let job = first_placed(cluster, &probe.decisions).unwrap_or(probe.before.job(probe.id));
    (cluster.power().is_empty()
        && !Commerce::yields_to_training(cluster, &job.spec)
        && !job.spec.is_leased())
    .then_some(())?;
    sites::limit(&mut twin, &mut rng);
    if rng.chance(50) {
        twin.decide(checker);
    }
    let twin = Probe::new(&twin, spec, checker)?;
    // Shedding can let another job start earlier, which then has the GPUs.
    first_placed(&twin.before.cluster, &twin.decisions)
        .is_none_or(|first| first.id == job.id)
        .then_some(())?;
    // It can also give a more urgent or an older job an earlier placement or backfill reservation.
    let gains = |other: &Job| {
        let is_placed = twin
            .before
            .cluster
            .jobs()
            .get(other.id)
            .is_some_and(|new| matches!(new.reason, Note::Holds { .. }));
        (other.spec.priority, job.id) > (job.spec.priority, other.id)
            && matches!(other.reason, Note::Waits(_))
            && !Commerce::yields_to_training(cluster, &other.spec)
            && (is_placed || twin.start_ms(other.id) < probe.start_ms(other.id))
    };
    (!cluster.jobs().values().any(gains)).then_some(())?;
    // If the minimum of a filler is shed, its queue's guarantee protects another instance instead.
    let is_guaranteed = |sim: &Sim, id| {
        sim.cluster.allocations().get(id).is_some_and(|one| one.service.guaranteed.is_some())
    };
    let mut all = twin.before.cluster.allocations().iter();
    all.all(|(id, _)| is_guaranteed(&probe.before, id) || !is_guaranteed(&twin.before, id))
        .then_some(())?;
    // Waiting for work that is already being shed takes no longer than preempting it.
    let mut starts_after_shedding = || {
        let mut later = twin.after.fork();
        let stopping = || twin.before.cluster.stopping().map(|one| (one, one.stop.unwrap()));
        let shed = stopping().filter(|(_, stop)| stop.reason == StopReason::PowerLimit);
        let end_ms = shed.map(|(_, stop)| stop.deadline_ms).max();
        let gone = stopping().filter(|(_, stop)| Some(stop.deadline_ms) <= end_ms);
        gone.for_each(|(one, _)| later.exit(one, 0));
        let mut after = later.fork();
        let later = Probe { id: twin.id, before: later, decisions: after.decide(checker), after };
        match probe.fate_of(job.id) {
            Fate::Starts { victims } => {
                victims > 0 && later.fate_of(job.id) == Fate::Starts { victims: 0 }
            }
            Fate::Waits { .. } => later.start_ms(job.id) <= probe.start_ms(job.id),
        }
    };
    let is_on_time = twin.start_ms(job.id) <= probe.start_ms(job.id) || starts_after_shedding();
    checker.check(POWER, is_on_time, || probe.beside(&twin, job.id));
    Some(())
}

/// The impossible job must take nothing, so this twin compares all jobs.
fn with_impossible_job(probe: &Probe, spec: &JobSpec, checker: &mut Checker) -> Option<()> {
    let mut twin = Probe::new(&probe.before, spec, checker)?;
    let mut others = probe.before.cluster.jobs().iter().map(|(id, _)| id);
    let changed = others.find(|id| probe.fate_of(*id) != twin.fate_of(*id));
    checker.check(IMPOSSIBLE, changed.is_none(), || probe.beside(&twin, changed.unwrap()));
    // A plan can end before it reaches the job.
    if twin.after.job(twin.id).reason.why().is_none() {
        twin.after.settle(checker).then_some(())?;
    }
    let why = twin.after.job(twin.id).reason.why();
    checker.check(REPORTED, why.is_some_and(says_never), || {
        picture::one(&format!("job {} has {why:?}", twin.id), &twin.before.cluster)
    });
    Some(())
}

fn says_never(why: &Why) -> bool {
    match why {
        Why::Roles(RoleWhy::Member { why, .. }) => says_never(why),
        Why::Roles(RoleWhy::NotTogether { is_never, .. }) => *is_never,
        // The job is checked against the cluster once it is eligible.
        Why::AtLimit { .. } => true,
        Why::OverLimit { limit_gpus, more_gpus, .. }
        | Why::OverUserLimit { limit_gpus, more_gpus, .. } => more_gpus > limit_gpus,
        _ => matches!(why, Why::TooLarge { .. } | Why::NoSuchHost | Why::NoCores(Lack::Never)),
    }
}

fn without_fillers(sim: &Sim, checker: &mut Checker) -> Option<()> {
    let mut twin = is_comparable(&sim.cluster).then(|| sim.fork())?;
    for one in sim.cluster.allocations().values() {
        if let Some(extra) = sim.cluster.extra_replica(one) {
            twin.apply(Command::RequeueJob(extra.id))?;
            twin.exit(one, 143);
        } else if one.owner.filler().is_some() && one.service.guaranteed.is_none() {
            twin.exit(one, 0);
        }
    }
    (twin.cluster.applied() > sim.cluster.applied()).then_some(())?;
    let blocked = starts_despite(&twin, GRACE_MS);
    checker.check(FILLERS, blocked.is_none(), || only_in_twin(blocked, sim, &twin));
    Some(())
}

fn without_spot_leases(sim: &Sim, checker: &mut Checker) -> Option<()> {
    sim.cluster.commerce().spot_leases().next()?;
    let mut twin = is_comparable(&sim.cluster).then(|| sim.fork())?;
    for lease in sim.cluster.commerce().spot_leases() {
        twin.trade(Trade::End { lease: lease.id, waive: true })?;
    }
    twin.advance(0);
    // That tick can also move a guaranteed shape off a drained node.
    let mut queues = sim.cluster.queues().values().zip(twin.cluster.queues().values());
    queues.all(|(old, new)| old.cells == new.cells).then_some(())?;
    // Neither a job without GPUs, nor a buyer's job, nor one over its budget ends a lease.
    let blocked = starts_despite(&twin, GRACE_MS + HOOK_MS)
        .filter(|job| !lacks_budget(job))
        .filter(|job| job.spec.gpus() > 0 && job.spec.tenant == "lab" && !starts_alone(sim, job));
    checker.check(SPOT, blocked.is_none(), || only_in_twin(blocked, sim, &twin));
    Some(())
}

fn lacks_budget(job: &Job) -> bool {
    matches!(job.reason.why(), Some(Why::AtLimit { excess, .. }) if excess.kind == LimitKind::Budget)
}

/// Whether jobs wait, but none for resources that are already being released. Such a job would start sooner in the twin.
fn is_comparable(cluster: &Cluster) -> bool {
    cluster.queue().chain(cluster.cpu_queue()).next().is_some()
        && cluster.stopping().next().is_none()
        && cluster.jobs().values().all(|job| job.hold.is_none())
}

/// The first job that starts, unless it is backfilled and the delay would push it past its window.
fn starts_despite(sim: &Sim, delay_ms: u64) -> Option<&Job> {
    let job = first_placed(&sim.cluster, &plan(&sim.cluster).decisions)?;
    let mut longer = sim.fork();
    let change = JobChange::Set(Settings {
        time_limit: Some(NewLimit::More(delay_ms)),
        ..Settings::default()
    });
    longer.apply(Command::ChangeJob { job: job.turn(), index: None, change });
    (first_placed(&longer.cluster, &plan(&longer.cluster).decisions)?.id == job.id).then_some(job)
}

/// Whether only other waiting jobs are in the way. Their backfill reservations may be on other nodes in the twin.
fn starts_alone(sim: &Sim, job: &Job) -> bool {
    let mut alone = sim.fork();
    for other in sim
        .cluster
        .queue()
        .chain(sim.cluster.cpu_queue())
        .filter(|other| other.turn() != job.turn())
    {
        alone.apply(Command::ChangeJob { job: other.turn(), index: None, change: JobChange::Hold });
    }
    first_placed(&alone.cluster, &plan(&alone.cluster).decisions)
        .is_some_and(|first| first.id == job.id)
}

fn only_in_twin(job: Option<&Job>, sim: &Sim, twin: &Sim) -> String {
    picture::twins(
        &format!("job {} starts only in the twin", job.unwrap().id),
        &sim.cluster,
        &twin.cluster,
    )
}

/// Crashes a required replica. Work that could have preempted it does so in the copy without the crash.
fn with_crash(sim: &Sim, choice: usize, checker: &mut Checker) -> Option<()> {
    let cluster = &sim.cluster;
    let runs = |job: &&Job| job.state == JobState::Running;
    let replicas = cluster.jobs().values().filter(runs).filter(|row| {
        let role = cluster.role_of(row).filter(|_| !row.spec.is_extra());
        role.is_some_and(|(_, role)| role.restarts_alone && row.failures < role.restarts)
    });
    let replicas: Vec<_> = replicas.collect();
    let row = replicas[choice.checked_rem(replicas.len())?];
    // A buyer does not pay between attempts, and the minimum of a filler can take a queue above its limit.
    let is_over = |queue: &&Queue| {
        queue.spec.quotas().any(|(model, quota)| {
            quota.limit_gpus.is_some_and(|limit| queue.used_of(model) > limit)
        })
    };
    if cluster.commerce().pays_by_the_hour(&row.spec).is_some()
        || cluster.queue_line(&row.spec.queue).iter().any(is_over)
    {
        return None;
    }
    let (mut healthy, mut twin) = (sim.fork(), sim.fork());
    twin.exit(cluster.allocations().get(row.allocation?)?, 1);
    let crashed = twin.cluster.clone();
    twin.verify(checker);
    twin.settle(checker);
    let backoff_ms = crashed
        .jobs()
        .get(row.id)?
        .retry
        .as_ref()
        .map_or(0, |retry| retry.from_ms.saturating_sub(cluster.now_ms()));
    for one in [&mut healthy, &mut twin] {
        one.advance(backoff_ms);
        one.settle(checker).then_some(())?;
    }
    let stopped = |sim: &Sim, old: &Job| sim.cluster.jobs().get(old.id).filter(runs).is_none();
    let members = || cluster.tasks_of(row.whole()).filter(runs);
    members().all(|one| !stopped(&healthy, one)).then_some(())?;
    let is_back = |sim: &Sim| {
        sim.cluster.jobs().get(row.id).is_some_and(|new| {
            new.allocation.is_some() || new.hold.is_some() || new.spec.is_extra()
        })
    };
    // A pending placement and its victims both claim cores and limits until the victims have stopped.
    let own: Vec<_> = cluster.allocations().get(row.allocation?)?.nodes().collect();
    let mut later = twin.fork();
    let is_victim = |one: &&Allocation| {
        one.stop.is_some_and(|stop| matches!(stop.reason, StopReason::Evicted { .. }))
    };
    twin.cluster.stopping().filter(is_victim).for_each(|one| later.exit(one, 143));
    later.decide(checker);
    let is_back = is_back(&twin) || is_back(&later);
    // A node that has failed, or that a lease or the calendar needs soon, starts no new attempt.
    let is_closed = own.iter().copied().any(|id| {
        let node = cluster.nodes().get(id).unwrap();
        let is_needed = [cluster, &twin.cluster]
            .iter()
            .any(|all| all.reserved(id).next().is_some() || all.sold_from_ms(id).is_some());
        node.liveness != Liveness::Up || (is_needed && !row.spec.is_leased())
    });
    // A job that a guarantee covers precedes the restart of a borrower.
    let is_covered = |job: &Job| {
        let line = cluster.queue_line(&job.spec.queue);
        let is_owed = |queue: &&Queue| {
            let mut quotas = queue.spec.quotas();
            !queue.spec.shapes.is_empty()
                || quotas.any(|(model, quota)| queue.used_of(model) < quota.guarantee_gpus)
        };
        job.spec.queue != row.spec.queue && line.iter().any(is_owed)
    };
    let has_started = |job: &Job| {
        twin.cluster.jobs().get(job.id).is_some_and(|new| !is_unplaced(&twin.cluster, new))
    };
    let is_replaced = cluster.queue().any(|job| is_covered(job) && has_started(job));
    // Fillers and other jobs can preempt an extra replica at any time. So can a replica that moves into a reservation,
    // or whose own node is closed.
    let is_reserved = |one: &Job| {
        let own = one.allocation.and_then(|id| cluster.allocations().get(id));
        own.is_some_and(|own| own.nodes().any(|id| cluster.reserved(id).next().is_some()))
    };
    let yields = |one: &Job| match twin.cluster.jobs().get(one.id).and_then(|new| new.stopping) {
        Some(StopReason::Evicted { by }) => {
            one.spec.is_extra() && (by != row.id || is_reserved(one) || is_closed)
        }
        other => matches!(other, Some(StopReason::Outbid { .. } | StopReason::PowerLimit)),
    };
    let peer = members().find(|one| one.id != row.id && stopped(&twin, one) && !yields(one));
    let peer = peer.map(|one| one.id);
    checker.check(CRASH, (is_back || is_closed || is_replaced) && peer.is_none(), || {
        let title = format!(
            "job {} has crashed, stopped peer: {peer:?}; the twin shows the end of the backoff",
            row.id
        );
        picture::twins(&title, &crashed, &twin.cluster)
    });
    Some(())
}

/// Lets the heads of borrowers complete, and submits a covered probe for all nodes that it can then clear.
fn without_borrowed_heads(sim: &Sim, gang: &JobSpec, checker: &mut Checker) -> Option<()> {
    let cluster = &sim.cluster;
    let protects = |one: &&Queue| {
        let covers =
            |(model, quota): (&str, Quota)| quota.guarantee_gpus >= one.used_of(model).max(1);
        one.spec.min_run_ms > 0 || !one.spec.shapes.is_empty() || one.spec.quotas().any(covers)
    };
    let borrows = |job: &Job| !cluster.queue_line(&job.spec.queue).iter().any(protects);
    let mut twin = cluster.stopping().next().is_none().then(|| sim.fork())?;
    for row in cluster
        .jobs()
        .values()
        .filter(|row| row.state == JobState::Running && !row.spec.is_leased())
    {
        if cluster.role_of(row).is_some_and(|(_, role)| role.name == "head") && borrows(row) {
            twin.exit(cluster.allocations().get(row.allocation?)?, 0);
        }
    }
    (twin.cluster.applied() > cluster.applied()).then_some(())?;
    let can_leave = |id: &AllocationId| {
        let one = cluster.allocations().get(*id).unwrap();
        one.is_evictable()
            || matches!(one.owner, Owner::Gang { job, .. } if !one.resources.is_cpu_only() && borrows(sim.job(job)))
    };
    let nodes = twin
        .cluster
        .nodes()
        .values()
        .filter(|node| node.schedulable() && !node.is_guest() && !node.gpus.is_empty());
    let workers = nodes
        .filter(|node| node.owners().iter().chain(&node.cpu_tasks).all(can_leave))
        .count() as u32;
    let (shape, required, time_limit_ms) = Default::default();
    let (queue, tenant, resources) = ("owner".into(), "lab".into(), whole_node());
    let spec = JobSpec {
        queue,
        tenant,
        workers,
        resources,
        shape,
        required,
        time_limit_ms,
        ..gang.clone()
    };
    let mut submit = |mut sim: Sim| {
        let quota = Quota { guarantee_gpus: spec.gpus(), limit_gpus: None };
        sim.apply(Command::SetQueue(QueueSpec { quota, ..QueueSpec::named(&spec.queue) }))?;
        Probe::new(&sim, &spec, checker)
    };
    let twin = submit(twin).filter(|twin| twin.starts() == Some(true))?;
    let probe = submit(sim.fork())?;
    checker.check(GUARANTEE, probe.starts()?, || probe.beside(&twin, probe.id));
    Some(())
}

fn placement(decision: &Decision) -> Option<(JobId, &[Place], &[AllocationId])> {
    match decision {
        Decision::Start { job, places, .. } => Some((*job, places, &[])),
        Decision::Hold { job, places, victims, .. } | Decision::Recall { job, places, victims } => {
            Some((*job, places, victims))
        }
        _ => None,
    }
}

fn first_placed<'a>(cluster: &'a Cluster, decisions: &[Decision]) -> Option<&'a Job> {
    let placed = decisions.iter().filter_map(placement);
    placed.filter_map(|(id, ..)| cluster.jobs().get(id)).find(|job| !job.spec.is_extra())
}
