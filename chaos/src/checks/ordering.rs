//! Checks scheduling order. A plan must not give GPUs to a job or filler if another one is ahead of it and could have
//! used the same GPUs. A queue below its guarantee must reclaim GPUs from borrowers.
//!
//! The check shares no code with the planner and covers only simple cases: jobs that request whole GPUs without
//! placement constraints, and fillers while nothing in the cluster is reserved. The plan must have been computed from
//! exactly the state being checked.

use std::collections::{BTreeMap, BTreeSet};

use rowen_state::{
    Cluster,
    model::{AllocationId, FillerId, JobId, Place, reasons::Why},
    scheduler::{
        fillers::{Filler, FillerState},
        jobs::{Job, JobState, Resources, Shape},
        nodes::{Allocation, Node, Owner},
        plans::{Decision, Plan, ReplicaDecision},
        queues::{JobOrder, Queue},
    },
};
use rowen_topology::{Domain, Level, NodePos};

use crate::checks::{
    guests,
    preemption::{is_restarting, keeps_gpus},
    serving::outbid_in_vain,
};

/// Returns the number of checked decisions, and the violations. `now_ms` is the planning time, which can be later than
/// the state's own time.
pub(crate) fn check(cluster: &Cluster, plan: &Plan, now_ms: u64) -> (u64, Vec<String>) {
    let (mut checked, mut found) = (0, early(cluster, plan, now_ms));
    if cluster.has_cells() {
        return (checked, found); // The guests and owners of a cell cannot use the same places.
    }
    let kept = keeps_gpus(cluster, None);
    let turns = Turns::new(cluster, plan);
    for decision in &plan.decisions {
        match decision {
            // A provisional attempt starts on GPUs that an earlier job may not use.
            Decision::Start { job, places, why } if why.provisional_for().is_none() => {
                let is_new = |job: &&Job| job.members.is_none() && !is_restarting(cluster, job);
                let Some(job) = cluster.jobs().get(*job).filter(is_new) else {
                    continue;
                };
                checked += 1;
                let passed = turns.waiting.iter().find(|other| turns.passes(job, places, other));
                found.extend(passed.map(|other| {
                    let (spec, theirs) = (&job.spec, &other.spec);
                    format!(
                        "job {} starts on {places:?} ahead of job {}, whose reason is {:?}: {theirs:?} precedes {spec:?}",
                        job.id, other.id, other.reason
                    )
                }));
            }
            Decision::Wait { job, .. } if !kept => {
                let Some(job) = cluster.jobs().get(*job) else { continue };
                checked += 1;
                found.extend(turns.borrower(job).map(|other| {
                    let Allocation { id, owner, .. } = other;
                    format!("job {} waits below its guarantee; {owner:?} borrows ({id})", job.id)
                }));
            }
            _ => {}
        }
    }
    if kept {
        return (checked, found);
    }
    let (more, wrong) = fillers(cluster, plan, now_ms);
    found.extend(wrong);
    found.extend(wrong_waits(cluster, plan, now_ms));
    (checked + more, found)
}

/// Finds a gang or filler that a plan leaves waiting although it could preempt the workloads that block it. Checks only
/// plans that assign no resources, and only while no allocation is stopping.
fn wrong_waits(cluster: &Cluster, plan: &Plan, now_ms: u64) -> Option<String> {
    let only_says = |one: &Decision| match one {
        Decision::Wait { reason, .. } => !reason.keeps(),
        _ => matches!(one, Decision::Unfilled { .. }),
    };
    if !plan.decisions.iter().all(only_says) || cluster.stopping().next().is_some() {
        return None;
    }
    plan.decisions.iter().find_map(|decision| match decision {
        Decision::Wait { job, reason } if matches!(reason.why, Why::NoRoom { .. }) => {
            let waits = fits_without_preemptible(cluster, cluster.jobs().get(*job)?);
            waits.then(|| {
                format!(
                    "job {job} is pending, although only workloads that it may preempt block it"
                )
            })
        }
        Decision::Unfilled { .. } => outbid_in_vain(cluster, now_ms),
        _ => None,
    })
}

/// Whether a gang that requests cores and has no placement constraints fits once the preemptible jobs have stopped.
fn fits_without_preemptible(cluster: &Cluster, job: &Job) -> bool {
    let (spec, claim) = (&job.spec, &job.spec.resources);
    let is_plain = claim.gpus > 0
        && job.members.is_none()
        && claim.cpus > 0
        && spec.required.is_none_or(|level| level == Level::Site)
        && spec.shape.nodes == Default::default()
        && spec.shape.groups.is_empty()
        && spec.shape.spread.is_empty()
        && spec.shape.spares == 0
        && job.retry.is_none()
        && !cluster.is_unsure_of(job.id);
    let workers_on = |node: &Node| {
        let all = node.owners().into_iter().filter_map(|id| cluster.allocations().get(id));
        let staying = all.filter(|one| !one.resources.preemptible);
        let cpus: u32 = staying.map(|one| one.resources.cpus * cluster.tasks_on(node, one)).sum();
        let gpus = node.free().or(cluster.reclaimable(node)).count();
        // Ignore memory: generated jobs request it in proportion to cores, and cores run out first.
        (gpus / claim.gpus).min(node.cpus.unwrap_or(0).saturating_sub(cpus) / claim.cpus)
    };
    let will_do = |node: &&Node| {
        node.schedulable()
            && !node.is_guest()
            && !cluster.is_taken_whole(node, &[])
            && claim.gpu_model.as_ref().is_none_or(|model| *model == node.gpu_model)
    };
    // A gang stays within one site.
    let fits_in = |site: &Domain| {
        let nodes = site.nodes.clone().map(|pos| cluster.node_at(NodePos(pos)));
        nodes.filter(will_do).map(workers_on).sum::<u32>() >= spec.workers
    };
    is_plain && cluster.index().domains(Level::Site).iter().any(fits_in)
}

/// Finds attempts that are grown or moved before the delay that their job specifies, and gangs that are preempted
/// before their queue's minimum run time.
fn early(cluster: &Cluster, plan: &Plan, now_ms: u64) -> Vec<String> {
    let mut found = Vec::new();
    // A gang that is grown or moved releases its GPUs after its own delay, regardless of the minimum run time.
    let replaced: BTreeSet<JobId> = plan
        .decisions
        .iter()
        .filter_map(|decision| match decision {
            Decision::Grow { job, .. } | Decision::Move { job, .. } => Some(*job),
            _ => None,
        })
        .collect();
    for decision in &plan.decisions {
        let after = |job: &JobId, after_ms: fn(&Shape) -> Option<u64>| {
            let job = cluster.jobs().get(*job)?;
            Some((job.id, job.running_ms? + after_ms(&job.spec.shape)?))
        };
        let early = match decision {
            Decision::Grow { job, .. } => after(job, |shape| shape.grow_after_ms),
            Decision::Move { job, .. } => after(job, |shape| shape.move_after_ms),
            _ => None,
        };
        if let Some((job, at_ms)) = early.filter(|(_, at_ms)| now_ms < *at_ms) {
            found.push(format!("job {job} is replaced {} ms too early", at_ms - now_ms));
        }
        if cluster.has_cells() || !cluster.reservations().is_empty() {
            continue; // Guests of a cell or reservation are preempted whenever its queue needs the nodes.
        }
        for victim in victims(decision).iter().filter_map(|id| cluster.allocations().get(*id)) {
            let Owner::Gang { job, .. } = victim.owner else { continue };
            let queue = cluster.jobs().get(job).map(|job| job.spec.queue.as_str());
            let queue = queue.and_then(|name| cluster.queue_named(name));
            let least_ms = queue.map_or(0, |queue| queue.spec.min_run_ms);
            let leaves = victim.stop.is_none()
                && !victim.resources.preemptible
                && !victim.is_provisional()
                && !replaced.contains(&job);
            if leaves && now_ms < victim.bound_ms + least_ms {
                found.push(format!(
                    "job {job} is preempted before its minimum run time of {least_ms} ms"
                ));
            }
        }
    }
    found
}

fn victims(decision: &Decision) -> &[AllocationId] {
    match decision {
        Decision::Hold { victims, .. }
        | Decision::Grow { victims, .. }
        | Decision::Move { victims, .. }
        | Decision::Swap { victims, .. } => victims,
        _ => &[],
    }
}

/// The jobs that a plan leaves waiting, and the GPUs that it assigns and releases.
struct Turns<'a> {
    cluster: &'a Cluster,
    /// Jobs that request only whole GPUs and receive none in the plan.
    waiting: Vec<&'a Job>,
    /// The number of GPUs that the plan assigns to each queue, or keeps for its restarting replicas.
    given: BTreeMap<&'a str, u64>,
    /// The number of GPUs of the allocations that are already stopping or that the plan preempts.
    leaving: u64,
}

impl<'a> Turns<'a> {
    fn new(cluster: &'a Cluster, plan: &'a Plan) -> Self {
        let mut got: BTreeSet<JobId> = BTreeSet::new();
        let mut given: BTreeMap<&str, u64> = BTreeMap::new();
        for decision in &plan.decisions {
            let (job, places) = match decision {
                Decision::Start { job, places, .. }
                | Decision::Hold { job, places, .. }
                | Decision::Grow { job, places, .. }
                | Decision::Move { job, places, .. }
                | Decision::Swap { job, places, .. } => (job, places),
                _ => continue,
            };
            got.insert(*job);
            if let Some(job) = cluster.jobs().get(*job) {
                *given.entry(&job.spec.queue).or_default() += gpus(places);
            }
        }
        let restarts = |job: &&Job| is_restarting(cluster, job) && !got.contains(&job.id);
        for job in cluster.queue().filter(restarts) {
            let kept = job.last_tasks.iter().map(|task| u64::from(task.gpus.count()));
            *given.entry(&job.spec.queue).or_default() += kept.sum::<u64>();
        }
        let asks_little = |job: &&Job| {
            let (shape, claim) = (&job.spec.shape, &job.spec.resources);
            !got.contains(&job.id)
                && job.members.is_none()
                && !cluster.is_unsure_of(job.id)
                && job.retry.is_none()
                && job.hold.is_none()
                && shape.groups.is_empty()
                && shape.spread.is_empty()
                && shape.nodes == Default::default()
                && claim.gpu_milli.is_none()
                && claim.cpus == 0
                && claim.memory_mib == 0
        };
        let waiting = cluster.queue().filter(asks_little).collect();
        let told = plan.decisions.iter().flat_map(|one| victims(one).iter().copied());
        let leaving: BTreeSet<AllocationId> =
            cluster.stopping().map(|one| one.id).chain(told).collect();
        let leaving = leaving.into_iter().map(|id| cluster.gpus_of_allocation(id)).sum();
        Turns { cluster, waiting, given, leaving }
    }

    /// Whether `other` precedes `job` in scheduling order and could have used its places.
    fn passes(&self, job: &Job, places: &[Place], other: &Job) -> bool {
        let (spec, theirs) = (&job.spec, &other.spec);
        let fits = theirs.workers as usize <= places.len()
            && theirs.resources.gpus <= spec.resources.gpus
            && theirs.resources.gpu_model == spec.resources.gpu_model
            && spec.resources.gpu_milli.is_none()
            && theirs.required <= spec.required
            && ends_by(theirs.time_limit_ms, spec.time_limit_ms);
        fits && self.comes_first(job, other)
    }

    fn comes_first(&self, job: &Job, other: &Job) -> bool {
        let (spec, theirs) = (&job.spec, &other.spec);
        if self.cluster.queues().is_empty() {
            return (theirs.priority, job.turn(), job.id) > (spec.priority, other.turn(), other.id);
        }
        let own = self.cluster.queue_named(&spec.queue);
        if spec.queue == theirs.queue {
            let fifo = own.is_some_and(|queue| queue.spec.order == JobOrder::Fifo);
            let older = theirs.priority == spec.priority
                && (other.turn(), other.id) < (job.turn(), job.id)
                && fifo;
            // Compare only jobs of one user, because another user may have reached the per-user GPU limit.
            return spec.user == theirs.user && (theirs.priority > spec.priority || older);
        }
        if !self.cluster.reservations().is_empty() {
            return false; // The job may be placed on nodes that are reserved for its queue.
        }
        let above = |queue: &Queue| {
            queue.spec.quotas().all(|(model, quota)| queue.used_of(model) >= quota.guarantee_gpus)
        };
        own.is_some_and(|own| own.spec.parent.is_none() && above(own)) && self.is_below(other)
    }

    /// Whether a job's queue stays within its guarantee even if the job starts.
    fn is_below(&self, job: &Job) -> bool {
        let Some(queue) = self.cluster.queue_named(&job.spec.queue) else { return false };
        let given = self.given.get(job.spec.queue.as_str()).copied().unwrap_or(0);
        let wants = u64::from(job.spec.workers * job.spec.resources.gpus);
        // The room under a limit may be reserved for an earlier job in the queue, and limits take precedence over
        // guarantees.
        let has_limit = queue.spec.quota.limit_gpus.or(queue.spec.user_limit_gpus).is_some();
        let is_rival = |other: &Job| {
            other.id != job.id
                && other.spec.queue == job.spec.queue
                && other.spec.priority >= job.spec.priority
        };
        !(has_limit && self.cluster.queue().any(is_rival))
            && queue.spec.parent.is_none()
            && queue.spec.by_model.is_empty()
            && queue.user_limit_passed(&job.spec.user, given + wants).is_none()
            && queue.used_of("") + given + wants <= queue.spec.quota.guarantee_gpus
            && !queue.over
    }

    /// Finds a gang that can be preempted and borrows GPUs that the job's queue is guaranteed. Checks only jobs with
    /// one worker, for which the borrower's GPUs on a single node are sufficient.
    fn borrower(&self, job: &Job) -> Option<&'a Allocation> {
        let cluster = self.cluster;
        let is_plain = self.waiting.iter().any(|other| other.id == job.id)
            && job.spec.workers == 1
            && job.spec.resources.gpu_model.is_none()
            && job.spec.required.is_none();
        if !is_plain || !self.is_below(job) {
            return None;
        }
        cluster.allocations().values().find(|one| {
            let Owner::Gang { job: theirs, .. } = one.owner else { return false };
            let Some(theirs) = cluster.jobs().get(theirs) else { return false };
            let Some(queue) = cluster.queue_named(&theirs.spec.queue) else { return false };
            let rest = queue.used_of("").saturating_sub(cluster.gpus_of_allocation(one.id));
            let may_leave = matches!(theirs.state, JobState::Starting | JobState::Running)
                && !one.resources.is_share()
                && !one.resources.is_extra()
                && queue.spec.name != job.spec.queue
                && queue.spec.parent.is_none()
                && one.stop.is_none()
                && rest >= queue.spec.quota.guarantee_gpus + self.leaving
                && cluster.now_ms() >= one.bound_ms + queue.spec.min_run_ms;
            let enough = |node: &Node| {
                let here = one.tasks.iter().filter(|task| task.node == node.id && !task.released);
                let healthy = node.mask(|slot| slot.healthy);
                let gpus: u32 = here.map(|task| task.gpus.and(healthy).count()).sum();
                node.schedulable() && gpus >= job.spec.resources.gpus
            };
            may_leave
                && one.tasks.iter().any(|task| cluster.nodes().get(task.node).is_some_and(enough))
        })
    }
}

fn gpus(places: &[Place]) -> u64 {
    places.iter().map(|place| u64::from(place.gpus.count())).sum()
}

/// Whether `limit_ms` is at most `other_ms`, where `None` means unlimited.
fn ends_by(limit_ms: Option<u64>, other_ms: Option<u64>) -> bool {
    other_ms.is_none_or(|other_ms| limit_ms.is_some_and(|limit_ms| limit_ms <= other_ms))
}

/// Checks that no filler exceeds its minimum while another is below its own, and that no filler receives GPUs on which
/// another filler would earn more.
fn fillers(cluster: &Cluster, plan: &Plan, now_ms: u64) -> (u64, Vec<String>) {
    let (mut checked, mut found) = (0, Vec::new());
    let victims: BTreeSet<AllocationId> = plan
        .decisions
        .iter()
        .flat_map(|one| match one {
            Decision::MakeRoom { victims, .. }
            | Decision::Replica(ReplicaDecision::MakeRoom { victims, .. }) => victims,
            one => victims(one),
        })
        .copied()
        .collect();
    // Skip fillers in a rolling update, which may temporarily have extra instances and have first claim on the GPUs
    // that they release.
    let is_plain = |filler: &Filler| filler.is_steady() && filler.rollout.owed == 0;
    let stay = |filler: &Filler| {
        let live = filler.instances.iter().filter_map(|id| cluster.allocations().get(*id));
        live.filter(|one| one.stop.is_none() && !victims.contains(&one.id)).count() as u32
    };
    // The plan's own preemptions may push a filler over its eviction limit, so count only on its minimum.
    let may_have = |filler: &Filler| match victims.is_empty() {
        true => filler.may_have(cluster.now_ms()),
        false => filler.min_instances(),
    };
    let mut have: BTreeMap<FillerId, u32> =
        cluster.fillers().iter().map(|(id, filler)| (id, stay(filler))).collect();
    let mut after = have.clone();
    let started = plan.decisions.iter().filter_map(|decision| match decision {
        Decision::StartInstance { filler, place } => Some((*filler, place)),
        _ => None,
    });
    let started: Vec<(FillerId, &Place)> = started.collect();
    for (filler, _) in &started {
        *after.entry(*filler).or_default() += 1;
    }
    for (id, place) in started {
        let Some(filler) = cluster.fillers().get(id).filter(|one| is_plain(one)) else { continue };
        let had = have.insert(id, have[&id] + 1).unwrap_or(0);
        checked += 1;
        if had >= filler.max_instances() {
            found.push(format!("filler {} exceeds its maximum", filler.spec.name));
        }
        let beyond = had >= filler.min_instances();
        let first = cluster.fillers().values().find(|other| {
            let lacks = after[&other.id] < other.min_instances();
            let more = after[&other.id] < may_have(other);
            let earns_more = other.value_micros() > filler.value_micros();
            let waits_less = other.settle_ms() <= filler.settle_ms() || lacks;
            other.id != id
                && is_plain(other)
                && cluster
                    .nodes()
                    .get(place.node)
                    .is_some_and(|node| guests::admits(cluster, node, other, now_ms))
                && other.spec.serving.labels.is_empty()
                && !other.rollout.backoff.pauses(place.node, cluster.now_ms())
                && other.state == FillerState::Active
                && other.backoff_until_ms <= cluster.now_ms()
                && asks_no_more(&other.spec.resources, &filler.spec.resources)
                && waits_less
                && ((lacks && beyond) || (earns_more && beyond && more) || (earns_more && lacks))
        });
        if let Some(first) = first {
            let (name, other) = (&filler.spec.name, &first.spec.name);
            found.push(format!("filler {name} receives {place:?} ahead of {other}"));
        }
    }
    (checked, found)
}

fn asks_no_more(one: &Resources, other: &Resources) -> bool {
    one.place_gpus() <= other.place_gpus()
        && one.taken_milli() <= other.taken_milli()
        && (one.gpu_model.is_none() || one.gpu_model == other.gpu_model)
        && one.cpus <= other.cpus
        && one.memory_mib <= other.memory_mib
}
