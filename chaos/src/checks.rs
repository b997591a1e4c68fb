//! Final checks that run after fault injection stops: the cluster converges, every job that fits has run, no
//! acknowledged request is lost, and replaying the log produces the same state. `at_end` lists the checks.

pub(crate) mod accounting;
pub(crate) mod archive;
pub(crate) mod audit;
mod clock;
mod guests;
mod hangs;
pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod identifiers;
pub(crate) mod invariant;
pub(crate) mod joins;
pub(crate) mod journal;
pub(crate) mod lifecycle;
pub(crate) mod linear;
pub(crate) mod log;
pub(crate) mod ordering;
pub(crate) mod panics;
pub(crate) mod preemption;
pub(crate) mod reference_log;
pub(crate) mod resources;
mod roles;
pub(crate) mod serving;
pub(crate) mod steps;
pub(crate) mod tenants;
pub(crate) mod tokens;
mod tolerance;
pub(crate) mod users;
mod witnesses;

use std::collections::{BTreeMap, BTreeSet};

use rowen_server::{Core, desired_tasks};
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    commerce::hosting::Hosting,
    model::{
        AllocationId,
        reasons::{Note, Why},
    },
    scheduler::{
        fillers::FillerState,
        jobs::{Group, Job, JobSpec, JobState},
        nodes::{Sharer, StopReason},
        queues::KeptGpus,
    },
};
use rowen_topology::{DomainId, Level};

use crate::{
    checks::{
        invariant::{Finding, Invariant},
        linear::Verdict,
        log::job_of,
    },
    workload::{calendar, clients::Operation},
    world::{
        World,
        message::Killed,
        setup::{self, Timing},
    },
};

/// The maximum number of requests per second from one replica to an unavailable replica. Heartbeats, entries and votes
/// are each at least 50 ms apart.
const ASKED_A_SECOND: u64 = 60;

/// Checks the recovery features after an entry. `is_done` is false if the entry was rejected or repeats a request.
pub(crate) fn recovery(world: &mut World, before: &Cluster, entry: &Entry, is_done: bool) {
    world.check_clock(before);
    world.check_identifiers(before);
    world.check_tolerance();
    world.check_roles(before);
    world.check_guests(before);
    if is_done {
        world.check_health(before, &entry.command);
        world.check_hang(before, &entry.command);
        world.check_join(before, &entry.command);
    }
}

/// Whether the cluster has converged, and no work remains.
pub(crate) fn at_rest(world: &World) -> bool {
    let cluster = world.control.core.cluster();
    world.healed
        && world.operations.iter().all(Operation::is_over)
        && world.group.converged().is_ok()
        && world.unended().all(|(id, state)| {
            state == JobState::Queued
                && !will_start(cluster, cluster.jobs().get(id).expect("listed"))
        })
        && !calendar::is_on(cluster)
        && !crate::workload::market::is_on(cluster)
        && crate::workload::health::cleanup(cluster).is_none()
        && unfilled(cluster).is_none()
        && guests::unsettled(world).is_none()
}

/// Reports why the cluster has not converged in time.
pub(crate) fn unrest(world: &mut World) {
    let cluster = world.control.core.cluster();
    let mut what = vec![];
    for (id, state) in world.unended() {
        let job = cluster.jobs().get(id).expect("listed");
        if will_start(cluster, job) {
            what.push(format!("job {id} is {state:?}: {:?}", job.reason));
        }
    }
    what.extend(unfilled(cluster));
    what.extend(guests::unsettled(world));
    what.extend(world.operations.iter().filter(|o| !o.is_over()).map(|o| format!("{:?}", o.want)));
    what.extend(world.group.converged().err());
    world.context.finding(
        Invariant::Converges,
        format!("the cluster did not converge: {}", what.join("; ")),
    );
}

/// Runs all checks of a converged cluster.
pub(crate) fn at_end(world: &mut World) {
    let mut findings: Vec<Finding> =
        diverging(world).into_iter().map(|what| Finding::new(Invariant::Converges, what)).collect();
    world.context.checked.add(Invariant::Converges, 1);
    jobs_are_as_they_should_be(world, &mut findings);
    nothing_acknowledged_is_lost(world, &mut findings);
    for unbilled in world.control.bills.unbilled(&world.operations) {
        world.context.check(Invariant::TokensBilledOnce, unbilled);
    }
    replay(world, &mut findings);
    linearizable(world, &mut findings);
    bounded(world, &mut findings);
    let found = findings.into_iter();
    found.for_each(|found| world.context.finding(found.invariant, found.what));
}

/// Describes the machines whose running tasks differ from their desired state.
pub(crate) fn diverging(world: &World) -> Vec<String> {
    let mut findings = Vec::new();
    let cluster = world.control.core.cluster();
    for machine in &world.machines {
        let wanted = desired_tasks(cluster, machine.node).into_iter();
        let wanted: BTreeSet<(u64, u32)> =
            wanted.map(|(allocation, rank)| (allocation.id.0, rank as u32)).collect();
        let runs: BTreeSet<(u64, u32)> =
            machine.living().into_iter().map(|key| (key.allocation, key.rank)).collect();
        if wanted != runs {
            findings.push(format!("machine {}: runs {runs:?}, should run {wanted:?}", machine.at));
        }
    }
    findings
}

/// Checks that a job fails only because of its own program or its time limit.
fn jobs_are_as_they_should_be(world: &World, findings: &mut Vec<Finding>) {
    for (id, job) in world.control.core.cluster().jobs().iter().filter(|(_, job)| !job.has_parts())
    {
        let own_fault = setup::fails(id.0) || job.spec.time_limit_ms.is_some();
        if job.state == JobState::Failed && !own_fault {
            let what = format!("job {id} failed although its program succeeds: {:?}", job.reason);
            findings.push(Finding::new(Invariant::NothingLost, what));
        }
        if job.state == JobState::Completed && setup::fails(id.0) {
            let what = format!("job {id} completed although its program fails");
            findings.push(Finding::new(Invariant::AllOrNone, what));
        }
        if job.state == JobState::Queued && job.reason == Note::Runs {
            let what = format!("job {id} is queued without a reason");
            findings.push(Finding::new(Invariant::Converges, what));
        }
    }
}

/// Checks that each acknowledged submission exists once, and that each acknowledged cancellation and revocation is in
/// effect.
fn nothing_acknowledged_is_lost(world: &mut World, findings: &mut Vec<Finding>) {
    let cluster = world.control.core.cluster();
    let mut names = BTreeSet::new();
    world.context.checked.add(Invariant::Once, cluster.jobs().len() as u64);
    for (id, job) in cluster.jobs().iter() {
        if job.task_of.is_none() && !names.insert(job.spec.name.clone()) {
            let what = format!("submitted twice: job {id} duplicates {}", job.spec.name);
            findings.push(Finding::new(Invariant::Once, what));
        }
    }
    for operation in &world.operations {
        let Some(answer) = operation.answer.as_ref().filter(|_| !operation.lost) else { continue };
        world.context.checked.add(Invariant::NothingLost, 1);
        let Some(command) = operation.command() else { continue };
        match command {
            Command::SubmitJob(spec) => {
                if answer.is_err() && world.control.unwelcome.contains(&spec.name) {
                    continue;
                }
                let job = job_of(answer).and_then(|id| cluster.jobs().get(id));
                let awaits_replica = spec.control.after.iter().any(|one| {
                    let parent = cluster.jobs().get(one.parent.job);
                    one.parent.index.is_some() && parent.is_some_and(|job| job.members.is_some())
                });
                if (spec.validate().is_err() || awaits_replica) && answer.is_err() {
                    continue;
                }
                if job.is_none_or(|job| job.spec.name != spec.name) {
                    let what =
                        format!("lost write: {} was acknowledged with {answer:?}", spec.name);
                    findings.push(Finding::new(Invariant::NothingLost, what));
                }
            }
            Command::CancelJob(id) if answer.is_ok() => {
                let state = cluster.jobs().get(*id).map(|job| job.state);
                if state != Some(JobState::Cancelled) {
                    let what = format!("job {id} was cancelled and is {state:?}");
                    findings.push(Finding::new(Invariant::NothingLost, what));
                }
            }
            Command::Hosting(hosting) if answer.is_ok() => {
                if let Hosting::RevokeKey(id) = **hosting
                    && cluster.commerce().keys().get(id).is_some_and(|key| key.revoked_ms.is_none())
                {
                    let what = format!("key {} was revoked and still works", id.0);
                    findings.push(Finding::new(Invariant::NothingLost, what));
                }
            }
            _ => {}
        }
    }
}

/// Checks that a task had its grace period before SIGKILL. The period starts at the decision to stop the task, or at
/// the expiry of the node lease.
pub(crate) fn notice(world: &mut World, killed: Killed) {
    let Killed { machine, key, had_notice } = killed;
    let allocation = world.control.core.cluster().allocations().get(AllocationId(key.allocation));
    let since_stop = allocation.and_then(|allocation| {
        let stop = allocation.stop?;
        // This needs true time, because the leaders' clocks may be wrong.
        let since_ms = world.control.stopped_ms.get(&allocation.id)?;
        let now_ms = world.context.now_ms;
        let is_failure = matches!(
            stop.reason,
            StopReason::TaskFailed
                | StopReason::NodeLost
                | StopReason::NoProgress
                | StopReason::GpuDown
        );
        let failure_ms = allocation.service.failure_notice_ms.filter(|_| is_failure);
        let notice_ms = failure_ms.unwrap_or(allocation.notice_ms);
        let slack_ms = 200 + notice_ms / 500;
        Some((now_ms + slack_ms >= since_ms + notice_ms, stop.reason, notice_ms))
    });
    let fine = had_notice || since_stop.is_some_and(|(fine, ..)| fine);
    let what = format!(
        "killed before its grace period expired: {key:?} on machine {machine}: {since_stop:?}"
    );
    world.context.check(Invariant::Notice, (!fine).then_some(what));
}

/// Checks that resource use is bounded. Agents must drop acknowledged tasks, logs must be purged after snapshots, and
/// requests to an unavailable replica must back off.
fn bounded(world: &mut World, findings: &mut Vec<Finding>) {
    world.context.checked.add(Invariant::Bounded, 1);
    let (asked, most) = (world.group.net().most_refused(), ASKED_A_SECOND);
    if asked > most {
        let what = format!("an unavailable replica received {asked} requests within one second");
        findings.push(Finding::new(Invariant::Bounded, what));
    }
    for at in world.group.active() {
        world.context.checked.add(Invariant::Bounded, 1);
        let Timing { snapshot_every, keep_log, retain_entries, segment_bytes, .. } = world.timing;
        let behind = 3 * snapshot_every + keep_log + retain_entries;
        let needed = world.truth.last().saturating_sub(behind);
        // The limit is twice the size of the entries, to allow for their framing.
        let most = world.truth.bytes_from(needed) * 2 + 3 * segment_bytes as usize;
        let bytes = world.group.log_bytes(at);
        if bytes > most {
            let what =
                format!("replica {at}: the log has {bytes} bytes, above the limit of {most}");
            findings.push(Finding::new(Invariant::Bounded, what));
        }
    }
    for machine in &world.machines {
        world.context.checked.add(Invariant::Bounded, 1);
        let leftovers = machine.leftovers();
        if leftovers > 0 {
            let what =
                format!("machine {}: its agent retains {leftovers} finished tasks", machine.at);
            findings.push(Finding::new(Invariant::Bounded, what));
        }
    }
}

/// Checks that the history of client requests and responses is linearizable.
fn linearizable(world: &mut World, findings: &mut Vec<Finding>) {
    // In the model, only operators change whether a node is in service.
    let mut history = world.history.clone();
    history.operations.retain(|one| match one.op {
        history::Op::ReadNode { node } => !world.drained.was_repaired(node),
        _ => true,
    });
    let (verdict, stats) = linear::check(&history, linear::BUDGET);
    world.context.checked.add(Invariant::Linearizable, stats.parts);
    let what = match verdict {
        Verdict::Ok => return,
        Verdict::Violation(violation) => violation.to_string(),
        Verdict::Unknown { part, operations } => {
            format!(
                "unknown: the check of {part} with {operations} operations exceeded its search limit"
            )
        }
    };
    findings.push(Finding::new(Invariant::Linearizable, what));
}

/// Checks that replaying the whole log and restoring a snapshot both reproduce the current state.
fn replay(world: &mut World, findings: &mut Vec<Finding>) {
    let hash = world.control.core.cluster().state_hash();
    world.context.checked.add(Invariant::SameHash, 1);
    let mut replayed = world.control.began.clone();
    for (index, entry) in &world.control.entries {
        replayed.apply_entry(*index, entry);
    }
    if replayed.cluster().state_hash() != hash {
        let what = "replaying the log produces a different state";
        findings.push(Finding::new(Invariant::SameHash, what));
    }
    world.context.checked.add(Invariant::SnapshotReplays, 1);
    let bytes =
        world.control.core.cluster().to_snapshot().expect("the state is within the size limit");
    let mut restored = Core::default();
    match restored.restore(&bytes) {
        Ok(()) if restored.cluster().state_hash() == hash => {
            let again = asked_again(&world.control.entries, replayed, restored);
            findings.extend(again.map(|what| Finding::new(Invariant::SnapshotReplays, what)));
        }
        Ok(()) => {
            let what = "restoring a snapshot produces a different state";
            findings.push(Finding::new(Invariant::SnapshotReplays, what));
        }
        Err(error) => {
            let what = format!("a snapshot cannot be read: {error}");
            findings.push(Finding::new(Invariant::SnapshotReplays, what));
        }
    }
}

/// Retries every request in the log. A state from a snapshot must give the same responses as the replayed state.
fn asked_again(log: &[(u64, Entry)], mut whole: Core, mut restored: Core) -> Option<String> {
    let mut index = whole.cluster().applied();
    for (first, entry) in log.iter().filter(|(_, entry)| entry.request.is_some()) {
        index += 1;
        let entry = Entry { at_ms: whole.cluster().now_ms(), ..entry.clone() };
        let known = whole.apply_entry(index, &entry).answer;
        let answer = restored.apply_entry(index, &entry).answer;
        if answer != known {
            return Some(format!(
                "retrying #{first} returns {known:?}, but {answer:?} after a snapshot"
            ));
        }
    }
    None
}

/// Whether a queued job starts without any further request. `checks/lifecycle.rs` checks that a blocked job has a cause.
fn will_start(cluster: &Cluster, job: &Job) -> bool {
    // The fabric never empties while a guarantee covers a filler's minimum instances.
    let gets_empty = cluster.allocations().values().all(|one| one.service.guaranteed.is_none());
    // Generated roles certainly fit if all their workers would fit with the largest size.
    let gang = job
        .spec
        .roles()
        .map(|roles| JobSpec { workers: roles.workers(), ..JobSpec::clone(&job.spec) });
    matches!(job.reason.why(), Some(Why::Begins { .. }))
        || gets_empty
            && !job.blocked
            && job.array.is_none()
            && fits(cluster, gang.as_ref().unwrap_or(&job.spec))
}

/// Whether the gang would fit if the fabric were empty and all nodes in service, and whether its queues allow it.
fn fits(cluster: &Cluster, spec: &JobSpec) -> bool {
    let index = cluster.index();
    let level = spec.required.unwrap_or(Level::Site);
    let least = spec.shape.min_workers.unwrap_or(spec.workers);
    let gpus = spec.resources.place_gpus();
    let room = index.domains(level).iter().any(|domain| {
        let nodes = domain.nodes.clone().map(rowen_topology::NodePos);
        let workers = nodes.filter(|pos| {
            let model = index.model_name(index.model(*pos));
            let labels = &cluster.fabric().nodes[index.node_record(*pos)].labels;
            spec.resources.gpu_model.as_ref().is_none_or(|wanted| wanted == model)
                && spec.shape.nodes.labels.iter().all(|rule| rule.admits(labels))
                && spec.shape.nodes.admits_name(&cluster.node_at(*pos).name)
                && !cluster.node_at(*pos).is_guest()
                && spec.shape.nodes.within.as_ref().is_none_or(|site| site.contains(index, *pos))
        });
        let on_node = |pos| {
            let node = &cluster.fabric().nodes[index.node_record(pos)];
            // On an empty node with GPUs, all cores are reserved for those GPUs.
            let may_have =
                spec.resources.preemptible || spec.resources.cpus == 0 || node.gpu_count == 0;
            let without = if may_have { node.cpus } else { 0 };
            let by_gpus = u32::from(index.gpu_count(pos)).checked_div(gpus).unwrap_or(without);
            let by_cpus = node.cpus.checked_div(spec.resources.cpus).unwrap_or(by_gpus);
            let by_memory = node.memory_mib.checked_div(spec.resources.memory_mib);
            by_gpus.min(by_cpus).min(by_memory.map_or(by_gpus, |workers| workers as u32))
        };
        let most = spec.shape.spread.first().map_or(u32::MAX, |spread| spread.workers);
        let whole = |group: &Group| {
            let mut rooms: BTreeMap<DomainId, u32> = BTreeMap::new();
            for pos in workers.clone() {
                *rooms.entry(index.domain_of(pos, group.level)).or_default() += on_node(pos);
            }
            rooms.values().map(|room| room / group.workers * group.workers).sum()
        };
        // A generated job has either one kind of group or a limit per node.
        let room: u32 = match spec.shape.groups.first() {
            Some(group) => whole(group),
            None => workers.clone().map(|pos| on_node(pos).min(most)).sum(),
        };
        room >= least
    });
    // The limits also count the GPUs that an exclusive job keeps idle.
    let own = u64::from(least * gpus);
    room && queues_allow(cluster, spec, KeptGpus::at_least(cluster, spec, own).max(own))
}

/// Whether the job's queues would allow this many GPUs in an idle cluster. The limits of all its queues and of its user
/// apply, and GPUs that other queues are guaranteed and do not lend are unavailable.
fn queues_allow(cluster: &Cluster, spec: &JobSpec, gpus: u64) -> bool {
    let line = cluster.queue_line(&spec.queue);
    let Some(own) = line.first() else { return true };
    // A job that names no GPU model counts against the limits of every model.
    let wanted = spec.resources.gpu_model.as_deref();
    let counts = |model: &str| model.is_empty() || wanted.is_none_or(|wanted| wanted == model);
    let mut quotas = line.iter().flat_map(|queue| queue.spec.quotas());
    let within = quotas.all(|(model, quota)| {
        !counts(model) || quota.limit_gpus.is_none_or(|limit_gpus| gpus <= limit_gpus)
    });
    let of_user = line.iter().filter_map(|queue| queue.spec.user_limit_gpus);
    let within = within && of_user.min().is_none_or(|limit_gpus| gpus <= limit_gpus);
    let others = cluster.queues().values();
    let others = others.filter(|queue| line.iter().all(|above| above.id != queue.id));
    let kept = others.map(|other| {
        let guarantee_gpus = other.spec.quota.guarantee_gpus;
        other.spec.lend_gpus.map_or(0, |lent| guarantee_gpus.saturating_sub(lent))
    });
    let kept: u64 = kept.sum();
    let nodes = cluster.nodes().values().filter(|node| !node.is_guest());
    let all: u64 = nodes.map(|node| node.gpus.len() as u64).sum();
    let borrows = gpus > own.spec.quota.guarantee_gpus;
    within && (!borrows || kept == 0 || gpus + kept <= all)
}

/// Describes a filler that has room for another instance but has not started it.
fn unfilled(cluster: &Cluster) -> Option<String> {
    let active = cluster.fillers().values().filter(|filler| filler.state == FillerState::Active);
    let now_ms = cluster.now_ms();
    let mut lacking = active.filter(|filler| {
        filler.instances.len() < filler.may_have(now_ms) as usize
            && filler.backoff_until_ms <= now_ms
            && !filler.is_on_trial()
    });
    let beside_free_gpus = lacking.find_map(|filler| {
        let wanted = &filler.spec.resources;
        let mut nodes = cluster.nodes().values().filter(|node| {
            let may_join = |gpu: u32| {
                let mut others = cluster.sharing(&node.gpus[gpu as usize]);
                others.all(|one| cluster.may_share(Sharer::of_filler(&filler.spec), one))
            };
            let has_room =
                |milli| node.shared().any(|(gpu, room_milli)| room_milli >= milli && may_join(gpu));
            let beside = wanted.gpu_milli.is_some_and(has_room);
            let labels = cluster
                .fabric()
                .nodes
                .iter()
                .find(|one| one.name == node.name)
                .map(|one| &one.labels);
            labels.is_some_and(|labels| {
                filler.spec.serving.labels.iter().all(|rule| rule.admits(labels))
            }) && !filler.rollout.backoff.pauses(node.id, now_ms)
                && guests::admits(cluster, node, filler, now_ms)
                && (node.free().count() >= wanted.place_gpus() || beside)
                && wanted.gpu_model.as_ref().is_none_or(|model| *model == node.gpu_model)
        });
        let node = nodes.nth(filler.spec.workers() as usize - 1)?;
        Some(format!("{} could have an instance on {}", filler.spec.name, node.name))
    });
    beside_free_gpus.or_else(|| crate::checks::serving::outbid_in_vain(cluster, now_ms))
}
