//! Converts between the leader's protocol types and this crate's types.

use std::collections::BTreeMap;

use rowen_api::v1;

use crate::{
    cause::StopKind,
    core::{
        Briefing, Core, Deadline, Desired, Epoch, Ordinal, Phase, StaleTerm, StepKey, StopAt, Task,
        TaskKey, Wanted, Witness, WitnessSet,
    },
    spec::{OwnerKind, OwnerSpec, ProbeSpec, Role, Spec},
};

/// The default interval between probes.
const PROBE_PERIOD_MS: u64 = 500;

/// The fields of a `Hello` that describe this build. The benchmarks' simulated agents send them too, so add every new
/// capability here.
pub fn capabilities() -> v1::Hello {
    v1::Hello {
        protocol: rowen_api::AGENT_PROTOCOL,
        version: env!("CARGO_PKG_VERSION").to_string(),
        takes_texts: true,
        runs_checks: true,
        has_sessions: true,
        takes_host_lists: true,
        enforces_failure_notices: true,
        keeps_standbys: true,
        ..Default::default()
    }
}

/// The key of a desired task.
pub fn key(task: &v1::DesiredTask) -> TaskKey {
    let epoch = epoch_from_proto(task.epoch.unwrap_or_default());
    TaskKey { allocation: task.allocation, rank: task.rank, epoch }
}

/// Passes a desired state that has arrived at `now` to the core, and returns whether the core has accepted it.
pub fn desire(core: &mut Core, message: &v1::Desired, now: u64) -> Result<bool, StaleTerm> {
    let tasks: BTreeMap<TaskKey, Wanted> =
        message.tasks.iter().map(|task| (key(task), wanted(task, now))).collect();
    if message.awaits_witnesses {
        core.await_witnesses(now);
    }
    core.desire(Desired { generation: message.generation, term: message.term, tasks })
}

/// The steps of a desired state.
pub fn steps(tasks: &[v1::DesiredTask]) -> impl Iterator<Item = (StepKey, &v1::DesiredStep)> {
    tasks.iter().flat_map(|task| {
        task.steps
            .iter()
            .map(|step| (StepKey { task: key(task), session: step.session.clone() }, step))
    })
}

/// The report that a step's part has exited.
pub fn step_exit(StepKey { task, session }: StepKey, exit_code: i32) -> v1::StepExit {
    v1::StepExit { allocation: task.allocation, rank: task.rank, session, exit_code, usage: None }
}

pub(crate) fn target(target: &v1::BridgeTarget) -> TaskKey {
    let epoch = epoch_from_proto(target.epoch.unwrap_or_default());
    TaskKey { allocation: target.allocation, rank: target.rank, epoch }
}

/// The part that a task plays in its job.
pub fn role(task: &v1::DesiredTask) -> Role {
    match (task.kind.as_str(), task.first_rank + task.rank) {
        ("", _) | ("batch", 0) => Role::Command,
        (_, 0) => Role::Attached,
        _ => Role::Holder,
    }
}

/// The number of copies of its command that a task runs.
pub(crate) fn processes(task: &v1::DesiredTask) -> u32 {
    if task.kind.is_empty() { task.processes_per_worker.max(1) } else { 1 }
}

/// The grace period of a task after the node lease and the tolerance have expired.
pub fn failure_notice_ms(task: &v1::DesiredTask) -> u64 {
    task.failure_notice_ms.map_or(task.notice_ms, |ms| ms.min(task.notice_ms))
}

fn wanted(task: &v1::DesiredTask, now: u64) -> Wanted {
    let stop = task.stop.as_ref().map(|stop| StopAt {
        term_at_ms: now + stop.withdraw_ms.min(stop.remaining_ms),
        kill_at_ms: now + stop.remaining_ms,
        reason: stop.reason.clone(),
        cause: StopKind::from(stop.kind()).into(),
    });
    let gpus = task.gpus.iter().copied().map(Ordinal).collect();
    Wanted {
        gpus,
        share_milli: task.gpu_milli,
        notice_ms: task.notice_ms,
        failure_notice_ms: failure_notice_ms(task),
        stop_grace_ms: task.stop.as_ref().and_then(|stop| stop.grace_ms),
        tolerance_ms: task.tolerance_ms,
        is_firm: task.firm,
        is_ssh: task.owner.as_ref().is_some_and(|owner| owner.kind() == v1::OwnerKind::Lease),
        peer_group: (task.peer_group != 0).then_some(task.peer_group),
        stop,
    }
}

/// Passes the clocks and the advice in a heartbeat's acknowledgement to the core.
pub fn acknowledged(core: &mut Core, ack: &v1::HeartbeatAck, now: u64) {
    core.outage.answered(ack.leader_ms, ack.cluster_ms, now);
    if ack.is_recovering {
        core.outage.keep_vouching(now);
    }
}

/// Passes the parts of a welcome that concern witnesses to the core.
pub fn welcome_witnesses(core: &mut Core, welcome: &v1::Welcome) {
    let known = [welcome.saved_witnesses, welcome.next_witnesses].into_iter().flatten();
    let known: Vec<Epoch> = known.map(epoch_from_proto).collect();
    core.outage.welcome(welcome.node_lease_ms, welcome.heartbeat_ms, &known);
}

/// Converts the leader's instructions for an outage.
pub fn briefing(message: v1::Briefing) -> Briefing {
    let witness = |v1::WitnessAddress { key, addr }| Witness { key, addr };
    let deadline = |deadline: v1::Deadline| Deadline {
        allocation: deadline.allocation,
        cluster_ms: deadline.cluster_ms,
        kind: deadline.kind().into(),
        reason: deadline.reason,
    };
    let set = message.witnesses.map(|set| WitnessSet {
        id: epoch_from_proto(set.id.unwrap_or_default()),
        timeout_ms: set.timeout_ms,
        witnesses: set.witnesses.into_iter().map(witness).collect(),
    });
    Briefing { set, deadlines: message.deadlines.into_iter().map(deadline).collect() }
}

/// The testimony for a heartbeat that is sent at `now`.
pub fn testimony(core: &Core, now: u64) -> Option<v1::Testimony> {
    let (leader_ms, held_ms, quiet_ms) = core.outage.quiet(now)?;
    Some(v1::Testimony {
        quiet_ms,
        leader_ms,
        held_ms,
        saved_index: core.confirmed_set(now).unwrap_or(0),
    })
}

fn epoch_from_proto(v1::Epoch { incarnation, index }: v1::Epoch) -> Epoch {
    Epoch { incarnation, index }
}

pub(crate) fn owner(owner: Option<&v1::Owner>) -> OwnerSpec {
    let owner = owner.cloned().unwrap_or_default();
    let kind = match owner.kind() {
        v1::OwnerKind::Filler => OwnerKind::Filler,
        v1::OwnerKind::Lease => OwnerKind::Lease,
        _ => OwnerKind::Job,
    };
    OwnerSpec { kind, id: owner.id, name: owner.name, part: owner.part }
}

pub(crate) fn probe(task: &v1::DesiredTask) -> Option<ProbeSpec> {
    task.has_probe.then(|| ProbeSpec {
        path: task.probe_path.clone(),
        port: u16::try_from(task.probe_port).unwrap_or(0),
        period_ms: match task.probe_period_ms {
            0 => PROBE_PERIOD_MS,
            period_ms => period_ms,
        },
        exec: task.probe_exec.clone(),
        failures: task.probe_failures,
        timeout_ms: task.probe_timeout_ms,
    })
}

pub(crate) fn key_of(spec: &Spec) -> TaskKey {
    let epoch = Epoch { incarnation: spec.incarnation, index: spec.index };
    TaskKey { allocation: spec.allocation, rank: spec.rank, epoch }
}

/// The report that a task has saved a checkpoint for its gang.
pub(crate) fn checkpoint(key: &TaskKey) -> v1::WorkSaved {
    v1::WorkSaved { allocation: key.allocation, epoch: Some(epoch(key)) }
}

pub(crate) fn epoch(key: &TaskKey) -> v1::Epoch {
    v1::Epoch { incarnation: key.epoch.incarnation, index: key.epoch.index }
}

/// Converts a task's state to its report for the leader.
pub fn report(key: &TaskKey, task: &Task) -> v1::TaskReport {
    let (phase, exit_code, message) = match &task.phase {
        Phase::Starting => (v1::TaskPhase::Unspecified, 0, String::new()),
        Phase::Running => (v1::TaskPhase::Running, 0, String::new()),
        Phase::Ready => (v1::TaskPhase::Ready, 0, String::new()),
        Phase::Lost { message, .. } => (v1::TaskPhase::Lost, 0, message.clone()),
        Phase::Exited { code, message, .. } => (v1::TaskPhase::Exited, *code, message.clone()),
    };
    let cause = match task.phase {
        Phase::Starting | Phase::Running | Phase::Ready => v1::EndCause::Unspecified,
        Phase::Exited { cause, .. } | Phase::Lost { cause, .. } => cause.into(),
    };
    v1::TaskReport {
        allocation: key.allocation,
        rank: key.rank,
        epoch: Some(epoch(key)),
        phase: phase.into(),
        exit_code,
        message,
        cause: cause.into(),
        port: u32::from(task.port),
        ..Default::default()
    }
}
