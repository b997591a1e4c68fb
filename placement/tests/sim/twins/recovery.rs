//! The twin for section 8 of docs/concepts/scheduling.md. It interrupts a running job, the *run*, and compares its
//! recovery with a copy in which all jobs that could not have preempted it are on hold.

use std::collections::{BTreeMap, BTreeSet};

use rowen_state::{
    Cluster,
    command::Command,
    commerce::Commerce,
    model::{
        GpuMask, JobChange, JobId, NodeId, Part,
        reasons::{Note, Why},
    },
    scheduler::{
        jobs::{HangStage, Job, JobSpec, JobState, Resources},
        nodes::{Allocation, Node, PartReport, Seer, TaskPhase},
        queues::{JobOrder, Queue, QueueSpec},
        roles::ReplicasPhase,
    },
};

use super::{
    KEEPS, KEEPS_LIMIT, RESTARTS, RESTARTS_FIRST, RESTARTS_SOONEST,
    generate::set_timing,
    picture,
    sim::{Sim, is_unplaced, waits},
};
use crate::{
    rules::Checker,
    workload::{GRACE_MS, Workload},
    world::reports,
};

/// The pauses between two looks at the cluster. They end inside the wait for evidence, at its end, at the end of both
/// grace periods, and after the grace periods of victims and the backoff.
const PAUSES_MS: [u64; 8] = [0, 1_000, 3_000, 6_000, 20_000, 4_000, GRACE_MS, GRACE_MS];
/// Fillers can use kept GPUs during a backoff of this length.
const LONG_BACKOFF_MS: u64 = 30_000 + GRACE_MS;

const FAULTS: [(Fault, &str); 5] = [
    (Fault::Crash, "a run restarts after a crash"),
    (Fault::Hang, "a run restarts after a hang"),
    (Fault::Gpu, "a run restarts after a GPU fault"),
    (Fault::Drain, "a run restarts after a drain"),
    (Fault::Loss, "a run restarts after a lost node"),
];
const BATCH: &str = "a batch script restarts";
const ROLES: &str = "a job with roles restarts";
const EVIDENCE: &str = "a run restarts in a cluster with a timing";
const DURING: &str = "a run restarts after a failure during its recovery";
const AGAIN: &str = "a run restarts twice";
const CONTESTED: &str = "a run restarts while a job that could not have preempted it waits";

/// The recoveries that a sample must contain.
pub(super) fn cases() -> impl Iterator<Item = &'static str> {
    let others = [BATCH, ROLES, EVIDENCE, DURING, AGAIN, CONTESTED];
    FAULTS.into_iter().map(|(_, case)| case).chain(others)
}

/// Interrupts one of the running jobs, once or twice. Returns `None` if no job would keep its GPUs.
pub(super) fn check(sim: &Sim, rng: &mut Workload, checker: &mut Checker) -> Option<()> {
    let all = sim.cluster.jobs().values().filter(|job| keeps_gpus(&sim.cluster, job));
    let all: Vec<&Job> = all.collect();
    let run = (!all.is_empty()).then(|| rng.pick(&all))?;
    let mut sim = sim.fork();
    if rng.chance(50) {
        set_timing(&mut sim);
    }
    add_competitor(&mut sim, run, rng)?;
    sim.settle(checker).then_some(())?;
    let mut restarted = interrupt(&sim, run.id, rng, checker)?;
    (rng.chance(40) && restarted.settle(checker)).then_some(())?;
    interrupt(&restarted, run.id, rng, checker)?;
    checker.count(AGAIN);
    Some(())
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Crash,
    Hang,
    Gpu,
    Drain,
    Loss,
}

/// A fault that hits one worker of the interrupted attempt.
struct Event<'a> {
    /// The position in [`PAUSES_MS`] of the pause before it.
    step: usize,
    fault: Fault,
    attempt: &'a Allocation,
    rank: usize,
}

/// A job as it was before its interruption.
struct Run<'a> {
    cluster: &'a Cluster,
    job: &'a Job,
    attempts: Vec<&'a Allocation>,
}

/// What happened until the run restarted, or was no longer entitled to.
struct Recovery {
    sim: Sim,
    /// The position in [`PAUSES_MS`] of the last pause.
    step: usize,
    /// The GPUs of the next attempt, if it has started.
    gpus: Option<u64>,
    /// The jobs that could have preempted the run at some time.
    rivals: BTreeSet<JobId>,
    /// Whether the run has looked for a replacement at some time, and found none.
    has_lacked_room: bool,
    /// The nodes that no other job had or awaited at the last fault.
    open: BTreeSet<NodeId>,
    /// The run's reason after each step.
    reasons: Vec<String>,
}

/// Returns the cluster in which the run has restarted.
fn interrupt(sim: &Sim, id: JobId, rng: &mut Workload, checker: &mut Checker) -> Option<Sim> {
    let cluster = &sim.cluster;
    let job = cluster.jobs().get(id).filter(|job| keeps_gpus(cluster, job))?;
    let run = Run { cluster, job, attempts: attempts(cluster, job).collect() };
    let mut events = vec![run.draw(0, rng)];
    if rng.chance(50) {
        events.push(run.draw(rng.pick(&[0, 1, 1, 2, 3, 4]), rng));
    }
    let real = run.recover(sim.fork(), &events, checker)?;
    let rivals = || real.rivals.iter().filter_map(|id| real.sim.cluster.jobs().get(*id));
    if rivals().any(|rival| !is_unplaced(&real.sim.cluster, rival)) {
        return None;
    }
    let title = |what: &str| {
        format!("job {id} {what} after {}\n  {:?}", describe(&events, real.step), real.reasons)
    };

    let (mut alone, mut held) = (sim.fork(), BTreeSet::new());
    for other in cluster.jobs().values().filter(|other| other.task_of.is_none()) {
        // Other interrupted jobs have the same rights as the run.
        let is_new = other.attempt == 0 && cluster.tasks_of(other.id).all(|row| row.attempt == 0);
        let mut rows = cluster.tasks_of(other.id).chain([other]);
        let is_placed = rows.any(|row| cluster.pending_placement(row).is_some());
        if is_new && waits(other) && !is_placed && !real.rivals.contains(&other.id) {
            alone.apply(Command::ChangeJob { job: other.id, index: None, change: JobChange::Hold });
            held.insert(other.id);
        }
    }
    let is_contested = alone.cluster.applied() > cluster.applied();
    if is_contested {
        let twin = run.recover(alone, &events, checker)?;
        // An elastic run waits for a replacement's victims instead of starting with fewer workers.
        let is_on_time = real.gpus > twin.gpus || (real.gpus.is_some() && real.step <= twin.step);
        // Nothing is reserved for a replacement that does not exist yet.
        let is_entitled = real.gpus.is_some() || run.is_entitled(&real.sim.cluster);
        if twin.gpus.is_some() && !twin.has_lacked_room && is_entitled {
            // Otherwise, the planner has only packed fillers or other interrupted jobs differently.
            let kind = if is_taken_by(&real, &twin, &held, id) {
                RESTARTS_FIRST
            } else {
                RESTARTS_SOONEST
            };
            checker.count(if kind == RESTARTS_FIRST { RESTARTS_SOONEST } else { RESTARTS_FIRST });
            checker.check(kind, is_on_time, || {
                let title = title(&format!("restarts in step {} only if it is alone", twin.step));
                picture::story(&title, &[cluster, &real.sim.cluster, &twin.sim.cluster])
            });
        }
    }
    if real.gpus.is_none() {
        let is_stuck = real.step == PAUSES_MS.len() && run.has_room(&real.sim.cluster);
        checker.check(RESTARTS, !is_stuck, || {
            picture::story(&title("does not restart"), &[cluster, &real.sim.cluster])
        });
        return None;
    }
    let cases = FAULTS.map(|(fault, case)| (case, fault == events[0].fault));
    let others = [
        (RESTARTS, true),
        (BATCH, job.spec.runs_once()),
        (ROLES, job.spec.roles().is_some()),
        (EVIDENCE, cluster.meta().timing.is_some()),
        (DURING, events.get(1).is_some_and(|second| second.step < real.step)),
        (CONTESTED, is_contested),
    ];
    for (case, _) in cases.into_iter().chain(others).filter(|(_, applies)| *applies) {
        checker.count(case);
    }
    Some(real.sim)
}

impl<'a> Run<'a> {
    fn draw(&self, step: usize, rng: &mut Workload) -> Event<'a> {
        let mut attempts = self.attempts.clone();
        attempts.retain(|one| step > 0 || stops_whole_job(self.cluster, one));
        let attempt = rng.pick(&attempts);
        let rank = rng.between(0, attempt.tasks.len() as u64 - 1) as usize;
        Event { step, fault: rng.pick(&FAULTS).0, attempt, rank }
    }

    /// Applies the events, and checks that the run keeps its GPUs. Returns `None` if the first event does not stop it.
    fn recover(
        &self,
        mut sim: Sim,
        events: &[Event<'_>],
        checker: &mut Checker,
    ) -> Option<Recovery> {
        let (mut rivals, mut kept) = (BTreeSet::new(), BTreeMap::<NodeId, GpuMask>::new());
        for task in self.attempts.iter().flat_map(|one| &one.tasks) {
            let gpus = kept.entry(task.node).or_default();
            *gpus = gpus.or(task.gpus);
        }
        let (mut has_lacked_room, mut reasons) = (false, Vec::new());
        let mut open = BTreeSet::new();
        for (step, pause_ms) in PAUSES_MS.into_iter().enumerate() {
            if step > 0 {
                sim.advance(pause_ms);
            }
            let mut due = events.iter().filter(|event| event.step == step);
            if step == 0 {
                due.next()?.happen(&mut sim);
                let old = sim.cluster.allocations().get(events[0].attempt.id);
                old.is_none_or(|old| old.stop.is_some()).then_some(())?;
            }
            if step == 0 || due.clone().next().is_some() {
                open = self.open_nodes(&sim.cluster);
            }
            if self.next_gpus(&sim.cluster).is_none() {
                due.for_each(|event| event.happen(&mut sim));
            }
            rivals.extend(self.rivals(&sim.cluster));
            sim.settle(checker).then_some(())?;
            rivals.extend(self.rivals(&sim.cluster));
            let gpus = self.next_gpus(&sim.cluster);
            reasons.push(format!("{:.30}", format!("{:?}", self.now(&sim.cluster).reason.why())));
            if gpus.is_some() || !self.is_entitled(&sim.cluster) {
                sim.verify(checker);
                return Some(Recovery { sim, step, gpus, rivals, has_lacked_room, open, reasons });
            }
            let hold = sim.cluster.pending_placement(self.now(&sim.cluster));
            has_lacked_room |= hold.is_some_and(|hold| hold.lacks > 0);
            if let Note::Waits(wait) = &self.now(&sim.cluster).reason {
                match wait.why {
                    Why::Failed { .. } => {}
                    // The state does not show which GPUs the next attempt awaits. The copy shows whether it gets them.
                    Why::ComesFree(_) => kept.clear(),
                    _ => has_lacked_room = true,
                }
            }
            self.release(&sim.cluster, &mut kept);
            // Interrupted jobs that have no replacements can use each other's GPUs.
            let others = sim.cluster.jobs().values().filter(|job| job.recovery.is_some());
            let peers = others.filter(|_| has_lacked_room).map(|job| job.id);
            give_up(
                &sim.cluster,
                &mut kept,
                &peers.chain(rivals.clone()).filter(|id| *id != self.job.id).collect(),
            );
            // A job keeps nothing while a limit forbids its restart.
            let fits_limits = self.fits_limits(&sim.cluster);
            let intruder = self.intruder(&sim.cluster, &kept).filter(|_| fits_limits);
            if rivals
                .iter()
                .filter_map(|id| sim.cluster.jobs().get(*id))
                .all(|rival| is_unplaced(&sim.cluster, rival))
            {
                checker.check(KEEPS_LIMIT, fits_limits, || {
                    let title = format!(
                        "job {} loses its limit after {}",
                        self.job.id,
                        describe(events, step)
                    );
                    picture::story(&title, &[self.cluster, &sim.cluster])
                });
            }
            checker.check(KEEPS, intruder.is_none(), || {
                let (id, events) = (self.job.id, describe(events, step));
                let title = format!("{} has GPUs of job {id} after {events}", intruder.unwrap());
                picture::story(&title, &[self.cluster, &sim.cluster])
            });
        }
        sim.verify(checker);
        Some(Recovery {
            sim,
            step: PAUSES_MS.len(),
            gpus: None,
            rivals,
            has_lacked_room,
            open,
            reasons,
        })
    }

    fn now<'c>(&self, cluster: &'c Cluster) -> &'c Job {
        cluster.jobs().get(self.job.id).unwrap()
    }

    fn next_gpus(&self, cluster: &Cluster) -> Option<u64> {
        let job = self.now(cluster);
        (job.attempt > self.job.attempt).then(|| gpus_of(attempts(cluster, job)))
    }

    /// The last start that followed a wait in the queue.
    fn since_ms(&self) -> u64 {
        let since_ms = self.job.recovery.as_ref().and_then(|recovery| recovery.since_ms);
        since_ms.unwrap_or(self.attempts.iter().map(|one| one.bound_ms).min().unwrap())
    }

    /// Whether the run has restarts left, and is within its time limit and the limits of its queues.
    fn is_entitled(&self, cluster: &Cluster) -> bool {
        let (job, limit_ms) = (self.now(cluster), self.job.spec.time_limit_ms);
        !job.state.ended()
            && limit_ms.is_none_or(|limit_ms| cluster.now_ms() < self.since_ms() + limit_ms)
            && !self.exceeds_limit(cluster)
    }

    /// The minimum of a filler, or a job that precedes a restart, can take a queue above its limit.
    fn exceeds_limit(&self, cluster: &Cluster) -> bool {
        cluster.queue_line(&self.job.spec.queue).iter().any(|queue| {
            queue.spec.quotas().any(|(model, quota)| {
                let used = self.cluster.queues().get(queue.id).unwrap().used_of(model);
                quota.limit_gpus.is_some_and(|limit| used > limit)
            })
        })
    }

    fn open_nodes(&self, cluster: &Cluster) -> BTreeSet<NodeId> {
        let is_own = |id: JobId| cluster.jobs().get(id).unwrap().whole() == self.job.id;
        let is_open = |node: &&Node| {
            let owners = node.owners().into_iter().filter(|id| cluster.is_gang(*id));
            let jobs = owners.filter_map(|id| cluster.allocations().get(id)?.owner.job());
            jobs.chain(node.holders()).all(is_own)
        };
        cluster.nodes().values().filter(is_open).map(|node| node.id).collect()
    }

    /// Whether the jobs that stay leave room for the run's next attempt, or else its last one, under the limits of its queues.
    fn fits_limits(&self, cluster: &Cluster) -> bool {
        let gpus = |row: &Job| match (
            &row.hold,
            row.allocation.and_then(|id| cluster.allocations().get(id)),
        ) {
            (Some(hold), _) => hold.places.iter().map(|place| u64::from(place.gpus.count())).sum(),
            (None, own) => gpus_of(own.into_iter().filter(|one| one.stop.is_none())),
        };
        let next = cluster.pending_placement(self.now(cluster)).filter(|hold| hold.lacks == 0);
        let own = next.map_or(gpus_of(self.attempts.iter().copied()), |next| {
            next.places.iter().map(|place| u64::from(place.gpus.count())).sum()
        });
        cluster.queue_line(&self.job.spec.queue).iter().all(|queue| {
            let others = cluster.jobs().values().filter(|row| {
                row.whole() != self.job.id
                    && !row.spec.is_extra()
                    && cluster.queue_line(&row.spec.queue).contains(queue)
            });
            let used = others.map(gpus).sum::<u64>() + own;
            queue.spec.quota.limit_gpus.is_none_or(|limit| used <= limit)
        })
    }

    /// Removes the GPUs that the run cannot use, or that its next attempt does not use.
    fn release(&self, cluster: &Cluster, kept: &mut BTreeMap<NodeId, GpuMask>) {
        let next = cluster.pending_placement(self.now(cluster)).filter(|hold| hold.lacks == 0);
        kept.retain(|id, gpus| {
            let node = cluster.nodes().get(*id).unwrap();
            // A worker needs all its GPUs.
            let tasks = self.attempts.iter().flat_map(|one| &one.tasks);
            for task in tasks.filter(|task| task.node == *id) {
                if !task.gpus.and(node.mask(|slot| !slot.healthy)).is_empty() {
                    *gpus = gpus.without(task.gpus);
                }
            }
            if let Some(next) = &next {
                let here = next.places.iter().filter(|place| place.node == *id);
                *gpus = gpus.and(here.fold(GpuMask::NONE, |all, place| all.or(place.gpus)));
            }
            is_open(cluster, node)
        });
    }

    /// A job or filler that has some of the kept GPUs, or a pending placement on them, without the right to.
    fn intruder(&self, cluster: &Cluster, kept: &BTreeMap<NodeId, GpuMask>) -> Option<String> {
        let backoff_end_ms = self.now(cluster).retry.as_ref().map_or(0, |retry| retry.from_ms);
        let is_lent = backoff_end_ms >= self.cluster.now_ms() + LONG_BACKOFF_MS;
        let job = |id: JobId| {
            let row = cluster.jobs().get(id).unwrap();
            let may = match row.spec.is_extra() {
                true => is_lent,
                false => row.whole() == self.job.id,
            };
            (!may).then(|| format!("job {id}"))
        };
        let owner = |one: &Allocation| match one.owner.job() {
            Some(id) => job(id),
            None => (!is_lent).then(|| format!("instance {}", one.id)),
        };
        kept.iter().find_map(|(id, gpus)| {
            let slots = cluster.nodes().get(*id).unwrap().gpus.iter().enumerate();
            slots.filter(|(at, _)| gpus.0 >> at & 1 == 1).find_map(|(_, slot)| {
                let mut owners = slot.owners().map(|id| cluster.allocations().get(id).unwrap());
                slot.held.and_then(job).or_else(|| owners.find_map(owner))
            })
        })
    }

    fn rivals<'c>(&'c self, cluster: &'c Cluster) -> impl Iterator<Item = JobId> + 'c {
        let others = cluster.jobs().values().filter(|other| {
            other.id != self.job.id && other.spec.gpus() > 0 && !other.spec.is_extra()
        });
        let others = others.filter(|other| waits(other) && other.hold.is_none());
        others.filter(|other| self.could_preempt(cluster, &other.spec)).map(Job::whole)
    }

    /// Whether a job could preempt the run if that were still running. This errs on the side of the job.
    fn could_preempt(&self, cluster: &Cluster, other: &JobSpec) -> bool {
        let own = &self.job.spec;
        let mut nodes = self.attempts.iter().flat_map(|one| one.nodes());
        if nodes.any(|id| cluster.is_home(&other.queue, id) && !cluster.is_home(&own.queue, id)) {
            return true;
        }
        let (line, theirs) = (cluster.queue_line(&own.queue), cluster.queue_line(&other.queue));
        let queue = &line[0].spec;
        if Commerce::yields_to_training(cluster, other)
            || cluster.now_ms() < self.since_ms() + queue.min_run_ms
        {
            return false;
        }
        if other.queue == own.queue {
            let is_shorter = other.priority == own.priority && queue.order == JobOrder::Shortest;
            return queue.preempts && (other.priority > own.priority || is_shorter);
        }
        let workers = other.shape.min_workers.filter(|_| other.roles().is_none());
        let least = workers.map_or(other.gpus(), |count| (count * other.resources.gpus).into());
        let covers = |queue: &&Queue| {
            let mut quotas = queue.spec.quotas();
            quotas.any(|(model, quota)| queue.used_of(model) + least <= quota.guarantee_gpus)
        };
        let released = gpus_of(self.attempts.iter().copied())
            .saturating_sub(gpus_of(attempts(cluster, self.now(cluster))));
        let protects =
            |queue: &&Queue| queue.used_of("") + released <= queue.spec.quota.guarantee_gpus;
        let is_in = |line: &[&Queue], queue: &Queue| line.iter().any(|one| one.id == queue.id);
        theirs.iter().filter(|queue| !is_in(&line, queue)).any(covers)
            && !line.iter().filter(|queue| !is_in(&theirs, queue)).any(protects)
    }

    /// Whether each node of the run is intact, or has an idle replacement that is like it in every way.
    fn has_room(&self, cluster: &Cluster) -> bool {
        let own: BTreeSet<NodeId> = self.attempts.iter().flat_map(|one| one.nodes()).collect();
        let is_sound =
            |node: &Node| is_open(cluster, node) && node.gpus.iter().all(|slot| slot.healthy);
        let others = cluster.jobs().values().filter(|job| waits(job) && job.whole() != self.job.id);
        let kept: BTreeSet<NodeId> =
            others.flat_map(|job| job.last_tasks.iter()).map(|task| task.node).collect();
        let is_idle = |node: &&Node| {
            is_sound(node)
                && !own.contains(&node.id)
                && !kept.contains(&node.id)
                && node.owners().is_empty()
                && node.cpu_tasks.is_empty()
                && node.holders().is_empty()
                && cluster.spare_of(node.id).is_none_or(|job| job == self.job.id)
                && !cluster.is_foreign(&self.job.spec.queue, node.id)
        };
        let mut idle: Vec<&Node> = cluster.nodes().values().filter(is_idle).collect();
        let is_limited = matches!(self.now(cluster).reason.why(), Some(Why::OverLimit { .. }));
        !is_limited
            && own.iter().map(|id| cluster.nodes().get(*id).unwrap()).all(|node| {
                let like = idle.iter().position(|other| other.name[..1] == node.name[..1]);
                is_sound(node) || like.map(|at| idle.remove(at)).is_some()
            })
    }
}

impl Event<'_> {
    fn happen(&self, sim: &mut Sim) {
        let (cluster, task) = (&sim.cluster, &self.attempt.tasks[self.rank]);
        let node = cluster.nodes().get(task.node).unwrap();
        let command = match self.fault {
            Fault::Crash => {
                let exits = reports(self.attempt, TaskPhase::Exited { code: 1 });
                // Only the script can fail a batch job.
                let row = cluster.jobs().get(self.attempt.owner.job().unwrap());
                let script = row.is_some_and(|row| row.spec.runs_once());
                Command::Report(exits.skip(if script { 0 } else { self.rank }).take(1).collect())
            }
            Fault::Hang => Command::Hang(self.attempt.id, HangStage::Detected),
            Fault::Gpu if task.gpus.is_empty() => return,
            Fault::Gpu => {
                let gpu = task.gpus.0.trailing_zeros() as u16;
                Command::SetHealth(vec![PartReport {
                    part: Part::Gpu { node: node.name.clone(), gpu },
                    left_milli: 0,
                    mended: false,
                    seer: Seer::Agent,
                    reason: "XID 79".into(),
                }])
            }
            Fault::Drain => Command::DrainNode { node: node.id, reason: String::new() },
            Fault::Loss => Command::NodeLost { node: node.id, came: node.came },
        };
        sim.apply(command);
    }
}

/// Whether one of the `later` jobs has received a node on which the run restarts in the twin, although all those nodes
/// were open to the run.
fn is_taken_by(real: &Recovery, twin: &Recovery, later: &BTreeSet<JobId>, run: JobId) -> bool {
    let (cluster, alone) = (&real.sim.cluster, &twin.sim.cluster);
    let nodes: Vec<NodeId> =
        attempts(alone, alone.jobs().get(run).unwrap()).flat_map(Allocation::nodes).collect();
    cluster.jobs().values().filter(|row| later.contains(&row.turn())).any(|row| {
        let own = row.allocation.and_then(|id| cluster.allocations().get(id));
        let held = row.hold.iter().flat_map(|hold| &hold.places).map(|place| place.node);
        own.into_iter().flat_map(Allocation::nodes).chain(held).any(|node| nodes.contains(&node))
    }) && nodes.iter().all(|node| real.open.contains(node))
}

/// Removes the kept GPUs of each node on which one of `takers` has or awaits any of them.
fn give_up(cluster: &Cluster, kept: &mut BTreeMap<NodeId, GpuMask>, takers: &BTreeSet<JobId>) {
    let may_take = |id: JobId| takers.contains(&cluster.jobs().get(id).unwrap().whole());
    kept.retain(|id, gpus| {
        let taken = cluster.nodes().get(*id).unwrap().mask(|slot| {
            let owners = slot.owners().filter_map(|id| cluster.allocations().get(id)?.owner.job());
            owners.chain(slot.held).any(may_take)
        });
        taken.and(*gpus).is_empty()
    });
}

fn describe(events: &[Event<'_>], step: usize) -> String {
    let events = events.iter().map(|event| {
        let node = event.attempt.tasks[event.rank].node;
        format!(
            "{:?} of #{} on node {node} in step {}, ",
            event.fault, event.attempt.id, event.step
        )
    });
    format!("{}seen in step {step}", events.collect::<String>())
}

/// Whether a job is running, has a restart left, and is of a kind that keeps its GPUs.
fn keeps_gpus(cluster: &Cluster, job: &Job) -> bool {
    let spec = &job.spec;
    let runs = |row: &Job| {
        let restarts = cluster.role_of(row).map_or(spec.restarts, |(_, role)| role.restarts);
        row.state == JobState::Running && row.failures < restarts
    };
    let is_running = match spec.roles() {
        Some(roles) => {
            job.phase() == Some(ReplicasPhase::Active)
                && rows(cluster, job).filter(|row| runs(row)).count() as u32
                    == roles.all.iter().map(|role| role.min).sum::<u32>()
        }
        None => runs(job) && (job.task_of.is_none() || spec.workers > 1),
    };
    is_running
        && spec.gpus() > 0
        && !(spec.is_replica() || spec.is_leased() || spec.resources.is_share())
        && cluster.commerce().pays_by_the_hour(spec).is_none()
        && attempts(cluster, job).any(|one| stops_whole_job(cluster, one))
}

fn stops_whole_job(cluster: &Cluster, attempt: &Allocation) -> bool {
    let row = attempt.owner.job().and_then(|id| cluster.jobs().get(id)).unwrap();
    cluster.role_of(row).is_none_or(|(_, role)| !role.restarts_alone)
}

/// The job, or its required replicas.
fn rows<'c>(cluster: &'c Cluster, job: &'c Job) -> impl Iterator<Item = &'c Job> {
    let replicas = cluster.tasks_of(job.id).filter(|row| !row.spec.is_extra());
    replicas.chain(job.spec.roles().is_none().then_some(job))
}

fn attempts<'c>(cluster: &'c Cluster, job: &'c Job) -> impl Iterator<Item = &'c Allocation> {
    rows(cluster, job).filter_map(|row| cluster.allocations().get(row.allocation?))
}

fn gpus_of<'c>(attempts: impl Iterator<Item = &'c Allocation>) -> u64 {
    attempts.flat_map(|one| &one.tasks).map(|task| u64::from(task.gpus.count())).sum()
}

/// Leases and calendar reservations apply to a restart as to a new job.
fn is_open(cluster: &Cluster, node: &Node) -> bool {
    node.schedulable()
        && !node.is_guest()
        && cluster.reserved(node.id).next().is_none()
        && cluster.sold_from_ms(node.id).is_none()
}

/// Submits a job that goes first in the scheduling order, and lacks one GPU.
fn add_competitor(sim: &mut Sim, run: &Job, rng: &mut Workload) -> Option<JobId> {
    let cluster = &sim.cluster;
    let is_filler = |id| cluster.allocations().get(id).unwrap().is_evictable();
    let nodes = cluster.nodes().values().filter(|node| node.schedulable() && !node.is_guest());
    let nodes = nodes.filter(|node| cluster.spare_of(node.id).is_none());
    let slots = nodes.flat_map(|node| &node.gpus);
    let idle = slots.filter(|slot| slot.held.is_none() && slot.owners().all(is_filler)).count();
    let queue = rng.pick(&["later", "later", &run.spec.queue]).to_owned();
    sim.apply(Command::SetQueue(QueueSpec::named("later")))?;
    sim.submit(&JobSpec {
        queue,
        user: "cy".into(),
        tenant: "lab".into(),
        priority: 9,
        workers: idle as u32 + 1,
        resources: Resources { gpus: 1, ..Resources::default() },
        ..rng.plain_job()
    })
}
