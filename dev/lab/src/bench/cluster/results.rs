//! Turns the measurements of each size into figures with targets, and into checks. This module measures nothing.
//!
//! Only counts are checked, with limits that a slow machine does not exceed. Times are figures, which fail the
//! benchmark only with `--enforce`.

use rowen_experiment::{Check, Figure, percentile};

pub(super) const SMALL_JOB: &str = "small-job";
pub(super) const WHY: &str = "why";
pub(super) const QUOTE: &str = "quote";
pub(super) const DRAIN: &str = "drain-preview";

/// The targets for starting or restarting the gang.
const GANG_CPU_S: f64 = 10.0;
const GANG_MIB: f64 = 2048.0;
/// The target for a leader change.
const FAILOVER_CPU_S: f64 = 5.0;
/// The log entries of a phase that changes no task.
const ENTRIES: f64 = 100.0;
/// The target for an idle leader.
const IDLE_CORES: f64 = 0.5;
/// The target for the growth of a cost, relative to the growth of the cluster: five times for four times the nodes.
const GROWTH: f64 = 1.25;
/// The target for the leader's CPU time until a small job starts.
const SMALL_JOB_MS: f64 = 50.0;
/// The targets for the latency of questions.
const QUESTIONS_MS: [(&str, f64); 3] = [(WHY, 100.0), (QUOTE, 100.0), (DRAIN, 200.0)];

/// A measured part of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Phase {
    #[default]
    Connect,
    Idle,
    Fill,
    IdleFilled,
    Start,
    Restart,
    Failover,
    Cancel,
    Backlog,
    IdleBacklog,
    SiteReturn,
}

impl Phase {
    pub(super) fn name(self) -> &'static str {
        match self {
            Phase::Connect => "connect",
            Phase::Idle => "idle",
            Phase::Fill => "fill",
            Phase::IdleFilled => "idle-filled",
            Phase::Start => "start",
            Phase::Restart => "restart",
            Phase::Failover => "failover",
            Phase::Cancel => "cancel",
            Phase::Backlog => "backlog",
            Phase::IdleBacklog => "idle-backlog",
            Phase::SiteReturn => "site-return",
        }
    }

    fn is_idle(self) -> bool {
        matches!(self, Phase::Idle | Phase::IdleFilled | Phase::IdleBacklog)
    }

    /// Whether the phase's cost must be linear in the size of the cluster.
    fn is_linear(self) -> bool {
        matches!(
            self,
            Phase::Fill | Phase::Start | Phase::Restart | Phase::Failover | Phase::Cancel
        )
    }
}

/// The cost of one phase. The first three times end when the phase reaches its goal. The other values also include the
/// time until the leader has stopped sending messages.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) phase: Phase,
    pub(super) wall_s: f64,
    pub(super) cpu_s: f64,
    pub(super) agents_cpu_s: f64,
    pub(super) total_wall_s: f64,
    pub(super) total_cpu_s: f64,
    pub(super) heartbeats: u64,
    pub(super) peak_mib: f64,
    pub(super) follower_peak_mib: f64,
    pub(super) handshakes: u64,
    pub(super) bytes: u64,
    pub(super) entries: u64,
    pub(super) terms: u64,
    pub(super) reconnections: u64,
    pub(super) launched: u64,
    pub(super) stopped: u64,
}

/// The cost of one request.
pub(super) struct Probe {
    pub(super) name: &'static str,
    pub(super) wall_s: f64,
    pub(super) cpu_s: f64,
    pub(super) heartbeats: u64,
}

/// The figures and checks of all sizes so far.
pub(super) struct Results {
    pub(super) figures: Vec<Figure>,
    pub(super) checks: Vec<Check>,
    /// The end of every figure's case.
    conditions: String,
    previous: Option<Size>,
}

struct Size {
    nodes: f64,
    phases: Vec<Usage>,
    /// The idle leader's CPU time, divided by the heartbeats that it acknowledged.
    heartbeat_s: f64,
}

impl Size {
    fn phase(&self, phase: Phase) -> Option<&Usage> {
        self.phases.iter().find(|usage| usage.phase == phase)
    }

    fn without_heartbeats(&self, cpu_s: f64, heartbeats: u64) -> f64 {
        (cpu_s - heartbeats as f64 * self.heartbeat_s).max(0.0)
    }

    fn net_cpu_s(&self, usage: &Usage) -> f64 {
        self.without_heartbeats(usage.total_cpu_s, usage.heartbeats)
    }

    /// Only a leader change makes agents reconnect.
    fn expected_reconnections(&self, phase: Phase) -> f64 {
        if phase == Phase::Failover { self.nodes } else { 0.0 }
    }
}

impl Results {
    pub(super) fn new(conditions: String) -> Results {
        Results { figures: Vec::new(), checks: Vec::new(), conditions, previous: None }
    }

    /// Adds a size that is larger than all earlier ones.
    pub(super) fn add(&mut self, nodes: u32, phases: &[Usage], probes: &[Probe]) {
        let mut size = Size { nodes: nodes.into(), phases: phases.to_vec(), heartbeat_s: 0.0 };
        let per_heartbeat = |idle: &Usage| idle.total_cpu_s / idle.heartbeats.max(1) as f64;
        size.heartbeat_s = size.phase(Phase::Idle).map_or(0.0, per_heartbeat);
        let previous = self.previous.take();
        for usage in phases {
            self.add_phase(&size, usage);
            if usage.phase.is_linear() {
                self.check_entries(&size, usage);
                previous.iter().for_each(|small| self.add_growth(small, &size, usage));
            }
        }
        self.add_probes(&size, probes);
        self.previous = Some(size);
    }

    fn case(&self, name: &str, size: &Size) -> String {
        format!("{name} nodes={}{}", size.nodes, self.conditions)
    }

    fn add_phase(&mut self, size: &Size, usage: &Usage) {
        let phase = usage.phase;
        let case = self.case(phase.name(), size);
        let mut add = |name, value: f64, unit, target: Option<f64>| {
            let figure = Figure::new(name, &case, value, unit);
            self.figures.push(target.into_iter().fold(figure, Figure::at_most));
        };
        let is_failover = phase == Phase::Failover;
        if phase.is_idle() {
            add("leader_cores", usage.cpu_s / usage.wall_s, "cores", Some(IDLE_CORES));
        } else {
            // A restart first waits for the heartbeat timeout, and the heartbeats of that time are not its cost.
            let (gross, net) = match phase {
                Phase::Start => (Some(GANG_CPU_S), None),
                Phase::Restart => (None, Some(GANG_CPU_S)),
                _ => (is_failover.then_some(FAILOVER_CPU_S), None),
            };
            add("leader_cpu", usage.cpu_s, "s", gross);
            add("leader_cpu_without_heartbeats", size.net_cpu_s(usage), "s", net);
            add("wall_time", usage.wall_s, "s", None);
        }
        add("agent_cores", usage.agents_cpu_s / usage.wall_s, "cores", None);
        let memory = matches!(phase, Phase::Start | Phase::Restart).then_some(GANG_MIB);
        add("leader_peak_memory", usage.peak_mib, "MiB", memory);
        add("follower_peak_memory", usage.follower_peak_mib, "MiB", None);
        add("bytes_to_agents", usage.bytes as f64, "bytes", None);
        add("log_entries", usage.entries as f64, "1", is_failover.then_some(ENTRIES));
        let reconnections = size.expected_reconnections(phase);
        add("reconnections", usage.reconnections as f64, "1", Some(reconnections));
        add("raft_terms", usage.terms as f64, "1", Some(f64::from(u8::from(is_failover))));
        if is_failover && self.conditions.ends_with(" tls") {
            add("handshakes_per_node", usage.handshakes as f64 / size.nodes, "1", Some(0.0));
        }
        if is_failover || phase == Phase::SiteReturn {
            add("tasks_stopped", usage.stopped as f64, "1", Some(0.0));
        }
    }

    /// Batching depends on timing, so the limit allows one entry for each task that changed, and one tick per second.
    fn check_entries(&mut self, size: &Size, usage: &Usage) {
        let changes = usage.launched + usage.stopped;
        let limit = ENTRIES + changes as f64 + usage.total_wall_s.ceil();
        let case = self.case(usage.phase.name(), size);
        self.checks.push(Check {
            name: format!("log entries are proportional to the change in {case}"),
            ok: usage.entries as f64 <= limit,
            detail: format!("{} entries for {changes} task changes; limit {limit}", usage.entries),
        });
    }

    fn add_growth(&mut self, small: &Size, large: &Size, usage: &Usage) {
        let Some(before) = small.phase(usage.phase) else { return };
        let (phase, factor) = (usage.phase, large.nodes / small.nodes);
        let case =
            format!("{} nodes={}/{}{}", phase.name(), large.nodes, small.nodes, self.conditions);
        let growth = |name, now: f64, before: f64| Figure::new(name, &case, now / before, "times");
        let net = growth(
            "leader_cpu_without_heartbeats_growth",
            large.net_cpu_s(usage),
            small.net_cpu_s(before),
        );
        let bytes = usage.bytes as f64 / before.bytes as f64;
        self.figures.extend([
            growth("leader_cpu_growth", usage.cpu_s, before.cpu_s),
            net.at_most(GROWTH * factor),
            growth("leader_peak_memory_growth", usage.peak_mib, before.peak_mib),
            Figure::new("bytes_to_agents_growth", &case, bytes, "times").at_most(GROWTH * factor),
            growth("log_entries_growth", usage.entries as f64, before.entries as f64),
        ]);
        // The limit is halfway between linear and quadratic growth. A stalled machine can cause an election, after
        // which every agent receives its state again.
        let extra = (usage.reconnections as f64 - large.expected_reconnections(phase)).max(0.0);
        let limit = factor.powf(1.5) * (1.0 + extra / large.nodes);
        self.checks.push(Check {
            name: format!("bytes do not grow quadratically in {case}"),
            ok: bytes <= limit,
            detail: format!(
                "{bytes:.1} times the bytes for {factor} times the nodes; limit {limit:.1}"
            ),
        });
    }

    fn add_probes(&mut self, size: &Size, probes: &[Probe]) {
        let mut add =
            |figure, name: &str, of: &dyn Fn(&Probe) -> f64, percent, target: Option<f64>| {
                let named = probes.iter().filter(|probe| probe.name == name);
                let samples_ms: Vec<f64> = named.map(|probe| of(probe) * 1e3).collect();
                if !samples_ms.is_empty() {
                    let value = percentile(&samples_ms, percent);
                    let figure = Figure::new(figure, self.case(name, size), value, "ms");
                    self.figures.push(target.into_iter().fold(figure, Figure::at_most));
                }
            };
        let net = |probe: &Probe| size.without_heartbeats(probe.cpu_s, probe.heartbeats);
        add("leader_cpu_p50", SMALL_JOB, &|probe| probe.cpu_s, 50, Some(SMALL_JOB_MS));
        add("leader_cpu_without_heartbeats_p50", SMALL_JOB, &net, 50, None);
        add("latency_p50", SMALL_JOB, &|probe| probe.wall_s, 50, None);
        for (name, target_ms) in QUESTIONS_MS {
            add("latency_p50", name, &|probe| probe.wall_s, 50, Some(target_ms));
            add("latency_max", name, &|probe| probe.wall_s, 100, None);
            add("leader_cpu_without_heartbeats_p50", name, &net, 50, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the failed checks of a phase on 100 and 400 nodes with their expected beginnings.
    fn check(usage: impl Fn(u64) -> Usage, expect: &[&str]) {
        let mut results = Results::new(String::new());
        for nodes in [100, 400] {
            results.add(nodes, &[usage(nodes.into())], &[]);
        }
        let failed: Vec<_> = results.checks.iter().filter(|check| !check.ok).collect();
        assert_eq!(failed.len(), expect.len(), "{failed:?}");
        assert!(failed.iter().zip(expect).all(|(check, start)| check.name.starts_with(start)));
    }

    #[test]
    fn quadratic_bytes_fail_and_linear_bytes_pass() {
        let start = |bytes| Usage { phase: Phase::Start, bytes, ..Usage::default() };
        check(|nodes| start(500 * nodes), &[]);
        check(|nodes| start(500 * nodes + 30 * nodes * nodes), &["bytes"]);
    }

    #[test]
    fn an_entry_for_each_node_is_allowed_only_if_its_tasks_change() {
        let usage = |phase, entries| Usage { phase, entries, bytes: 1, ..Usage::default() };
        check(|nodes| Usage { stopped: nodes, ..usage(Phase::Cancel, nodes) }, &[]);
        check(|nodes| usage(Phase::Failover, nodes), &["log entries"]);
    }

    #[test]
    fn heartbeats_are_subtracted_at_their_idle_cost() {
        let usage = |phase, total_cpu_s, heartbeats| Usage {
            phase,
            total_cpu_s,
            heartbeats,
            ..Usage::default()
        };
        let mut results = Results::new(" tls".into());
        results.add(100, &[usage(Phase::Idle, 1.0, 1000), usage(Phase::Restart, 14.0, 3000)], &[]);
        let net = results.figures.iter().find(|one| one.name == "leader_cpu_without_heartbeats");
        let Figure { case, value, ok, .. } = net.unwrap();
        assert_eq!((case.as_str(), *value, *ok), ("restart nodes=100 tls", 11.0, false));
    }
}
