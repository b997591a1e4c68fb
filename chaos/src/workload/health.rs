//! Simulates the operator who sets the health policy, requests repairs and resets the circuit breaker. When the faults
//! end, this operator removes the checks and returns all nodes to service.

use std::collections::BTreeMap;

use rowen_state::{
    Cluster,
    command::Command,
    model::NodeId,
    scheduler::care::{
        Care, CheckFormat, HealthCheck, NodeLimit, OnFailure, Policy, RepairStage, Trigger,
    },
};

use crate::world::{World, machine::MOUNT_CHECK, rng::Rng, setup::Timing};

/// The interval of the periodic checks.
pub(crate) const INTERVAL_MS: u64 = 5_000;

/// Sends one command at a time.
pub(crate) struct Caretaker {
    /// `None` if the cluster has no health checks.
    rng: Option<Rng>,
    /// The operation of the last command.
    last: Option<usize>,
    /// Whether a drill is using the health checks.
    pub(crate) is_paused: bool,
}

impl Caretaker {
    pub(crate) fn new(seed: u64, timing: Timing) -> Caretaker {
        let rng = timing.has_repairs.then(|| Rng::new(seed.rotate_left(17)));
        Caretaker { rng, last: None, is_paused: false }
    }
}

impl World {
    pub(crate) fn take_care(&mut self) {
        let (cluster, Caretaker { rng, last, is_paused }) =
            (self.control.core.cluster(), &mut self.caretaker);
        let is_free = !*is_paused && last.is_none_or(|at| self.operations[at].is_over());
        let Some(rng) = rng.as_mut().filter(|_| is_free) else {
            return;
        };
        if let Some(command) = if self.healed { cleanup(cluster) } else { draw(cluster, rng) } {
            *last = Some(self.operations.len());
            self.begin(command);
        }
    }
}

/// A policy with two periodic checks, and a diagnostic that needs the GPUs.
pub(crate) fn policy(max_drained: u32) -> Policy {
    let check = |name: &str, triggers: &[Trigger], interval_ms, on_failure| HealthCheck {
        name: name.into(),
        command: vec![name.into()],
        triggers: triggers.iter().copied().collect(),
        interval_ms,
        timeout_ms: 5_000,
        retries: 0,
        on_failure,
        format: CheckFormat::Nagios,
        min_bandwidth_mbs: 0,
        gpu_model: None,
        labels: BTreeMap::new(),
    };
    let diagnostic = [Trigger::Idle, Trigger::AfterFailure, Trigger::AfterRepair];
    let checks = vec![
        check("nhc", &[Trigger::Periodic], INTERVAL_MS, OnFailure::Drain),
        check(MOUNT_CHECK, &[Trigger::Periodic], INTERVAL_MS, OnFailure::Drain),
        check("diag", &diagnostic, 120_000, OnFailure::Cordon),
    ];
    let mut policy =
        Policy { checks, max_drained: NodeLimit::Count(max_drained), ..Policy::default() };
    (policy.repair.timeout_ms, policy.repair.reboots) = (60_000, true);
    policy
}

fn draw(cluster: &Cluster, rng: &mut Rng) -> Option<Command> {
    if cluster.health_policy().checks.is_empty() {
        let mut policy = policy(rng.between(1, 3) as u32);
        policy.checks[0].on_failure = rng.pick(&[OnFailure::Drain, OnFailure::Cordon])?;
        policy.repair.max_nodes = NodeLimit::Count(rng.between(1, 2) as u32);
        policy.repair.reboots = rng.chance(50);
        policy.repair.down_after_ms = rng.chance(50).then(|| rng.between(0, 20_000));
        return Some(Command::Care(Care::SetPolicy(policy)));
    }
    let nodes: Vec<NodeId> = cluster.nodes().iter().map(|(id, _)| id).collect();
    let node = rng.pick(&nodes)?;
    let needs_operator =
        cluster.repair_of(node).is_some_and(|one| one.stage == RepairStage::Manual);
    Some(Command::Care(match rng.between(0, 99) {
        0..=4 if cluster.breaker_tripped_ms().is_some() => Care::ResetBreaker,
        5 => Care::Repair { node, reason: "chaos".into(), is_planned: rng.chance(50) },
        6 => Care::Trust(node),
        7..=30 if needs_operator => Care::Test(node),
        _ => return None,
    }))
}

/// The next command that undoes an effect of the health policy. Returns `None` if no effect remains.
pub(crate) fn cleanup(cluster: &Cluster) -> Option<Command> {
    if !cluster.health_policy().checks.is_empty() {
        return Some(Command::Care(Care::SetPolicy(Policy::default())));
    }
    let mut rows = cluster.node_care().iter();
    let out = rows.find(|(_, row)| row.repair.is_some() || row.planned.is_some());
    let reset = || cluster.breaker_tripped_ms().map(|_| Command::Care(Care::ResetBreaker));
    out.map(|(node, _)| Command::UndrainNode(node)).or_else(reset)
}
