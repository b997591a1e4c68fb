//! Defines the health policy file, which `rowen health set` reads and `rowen health get` writes.

use std::collections::BTreeMap;

use rowen_api::v1;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::values::{Command, Millis, NAME_PATTERN};
use super::{FileError, Kind, Problem, Source};

/// The health checks of a cluster, and its rules for repair and probation.
#[derive(Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "HealthPolicy")]
pub struct HealthFile {
    /// The checks, in the order in which they run.
    checks: Vec<CheckFile>,
    /// The circuit breaker trips if checks would keep more nodes out of service. Default: 10%.
    max_drained: Option<NodeLimit>,
    /// How many nodes may run idle checks at once. Default: 5%.
    max_idle_nodes: Option<NodeLimit>,
    /// The rules for the repair command.
    #[serde(default)]
    repair: RepairFile,
    /// How long a repaired node runs only fillers and small jobs. Default: 1d.
    probation: Option<Millis>,
    /// A job that requests at least this many GPUs is a large gang. Default: 64.
    large_gang_gpus: Option<u32>,
    /// Large gangs avoid nodes with at least this many faults in 28 days. 0 turns this off. Default: 1.
    repeat_faults: Option<u32>,
}

/// A command that tests a node.
#[derive(Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Check")]
struct CheckFile {
    /// Unique name of the check.
    #[schemars(regex(pattern = NAME_PATTERN))]
    name: String,
    /// A list of arguments, or a string to run with `sh -c`.
    command: Command,
    /// One or more of start, periodic, prolog, epilog, after-failure, idle and after-repair.
    when: Triggers,
    /// Time between periodic or idle runs. Default: 5m if the check is periodic, and otherwise 1d.
    #[serde(skip_serializing_if = "Option::is_none")]
    interval: Option<Millis>,
    /// A check that takes longer is critical. Default: 30m for the formats dcgm and nccl, and otherwise 1m.
    timeout: Option<Millis>,
    /// How often a critical check runs again before its result counts.
    #[serde(default)]
    retries: u32,
    /// warn, cordon or drain. Default: cordon for a prolog or an epilog, and otherwise drain.
    on_failure: Option<String>,
    /// nagios, exit-code, dcgm or nccl. Default: exit-code for a prolog or an epilog, and otherwise nagios.
    format: Option<String>,
    /// The lowest acceptable average bus bandwidth of nccl-tests, in GB/s.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<f64>")]
    min_bandwidth: Option<Bandwidth>,
    /// Run only on nodes with this GPU model.
    #[serde(skip_serializing_if = "Option::is_none")]
    gpu_model: Option<String>,
    /// Run only on nodes with all of these labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    labels: BTreeMap<String, String>,
}

/// The rules for the command that `repair` in serve.toml defines.
#[derive(Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Repair")]
struct RepairFile {
    /// The time limit of the command, and then for the node's agent to connect. Default: 30m.
    timeout: Option<Millis>,
    /// How often a node is repaired without completing its probation, before it needs an operator. Default: 3.
    attempts: Option<u32>,
    /// How many nodes may be in repair at once. Default: 8.
    max_nodes: Option<NodeLimit>,
    /// Wait for the node to reboot before testing it.
    reboots: bool,
    /// Also repair a node that has been down for this long. Default: never.
    #[serde(skip_serializing_if = "Option::is_none")]
    down_after: Option<Millis>,
}

#[derive(Debug, Deserialize, Serialize, JsonSchema)]
#[serde(untagged, expecting = "expected a trigger such as periodic, or a list of triggers")]
enum Triggers {
    One(String),
    Several(Vec<String>),
}

/// A number of nodes, or a percentage of all nodes such as `10%`.
#[derive(Debug, Deserialize, Serialize, JsonSchema)]
#[serde(untagged, expecting = "expected a number of nodes, or a percentage such as 10%")]
enum NodeLimit {
    Count(u32),
    Text(String),
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(untagged, expecting = "expected a number in GB/s without the unit, such as 400")]
enum Bandwidth {
    Gbs(f64),
}

impl HealthFile {
    /// Reads and validates a policy.
    pub fn policy(source: &Source) -> Result<v1::HealthPolicy, FileError> {
        let HealthFile {
            checks,
            max_drained,
            max_idle_nodes,
            repair,
            probation,
            large_gang_gpus,
            repeat_faults,
        } = source.decode_as(Kind::Health)?;
        let mut problems: Vec<_> =
            checks.iter().enumerate().flat_map(|(at, check)| check.problems(at)).collect();
        let mut limit = |field, limit: Option<NodeLimit>| {
            let read = limit?.message();
            let text = "use a number of nodes, or a whole percentage such as 10%";
            problems.extend(read.is_none().then(|| Problem::new(field, text)));
            read
        };
        let policy = v1::HealthPolicy {
            checks: checks.into_iter().map(CheckFile::message).collect(),
            max_drained: limit("max_drained", max_drained),
            max_idle_nodes: limit("max_idle_nodes", max_idle_nodes),
            probation_ms: probation.map(|time| time.0),
            large_gang_gpus,
            repeat_faults,
            repair_timeout_ms: repair.timeout.map(|time| time.0),
            repair_attempts: repair.attempts,
            repair_max_nodes: limit("repair.max_nodes", repair.max_nodes),
            repair_reboots: repair.reboots,
            repair_down_after_ms: repair.down_after.map(|time| time.0),
        };
        let broken = rowen_convert::policy_from_proto(policy.clone());
        let broken = broken.map_or_else(|error| vec![error], |policy| policy.problems());
        problems.extend(broken.into_iter().map(Problem::from));
        if problems.is_empty() { Ok(policy) } else { Err(source.error(problems)) }
    }

    /// The file that describes a policy.
    pub fn new(policy: v1::HealthPolicy) -> HealthFile {
        let limit = |v1::NodeLimit { value, is_percent }| match is_percent {
            true => NodeLimit::Text(format!("{value}%")),
            false => NodeLimit::Count(value),
        };
        HealthFile {
            checks: policy.checks.into_iter().map(CheckFile::new).collect(),
            max_drained: policy.max_drained.map(limit),
            max_idle_nodes: policy.max_idle_nodes.map(limit),
            repair: RepairFile {
                timeout: policy.repair_timeout_ms.map(Millis),
                attempts: policy.repair_attempts,
                max_nodes: policy.repair_max_nodes.map(limit),
                reboots: policy.repair_reboots,
                down_after: policy.repair_down_after_ms.map(Millis),
            },
            probation: policy.probation_ms.map(Millis),
            large_gang_gpus: policy.large_gang_gpus,
            repeat_faults: policy.repeat_faults,
        }
    }
}

impl CheckFile {
    fn new(check: v1::HealthCheck) -> CheckFile {
        let when = Triggers::Several(check.triggers);
        CheckFile {
            name: check.name,
            command: Command(check.command),
            interval: check.interval_ms.filter(|_| when.repeat()).map(Millis),
            when,
            timeout: check.timeout_ms.map(Millis),
            retries: check.retries,
            on_failure: check.on_failure,
            format: check.format,
            min_bandwidth: rowen_convert::given(check.min_bandwidth_mbs)
                .map(|mbs| Bandwidth::Gbs(mbs as f64 / 1e3)),
            gpu_model: check.gpu_model,
            labels: check.labels,
        }
    }

    fn problems(&self, at: usize) -> impl Iterator<Item = Problem> {
        let is_unused = self.interval.is_some() && !self.when.repeat();
        let is_invalid =
            self.min_bandwidth.is_some_and(|Bandwidth::Gbs(gbs)| !(0.001..=1e6).contains(&gbs));
        let all = [
            is_unused.then_some(("interval", "has no effect; add periodic or idle to `when`")),
            is_invalid
                .then_some(("min_bandwidth", "is out of range; use a value in GB/s, such as 150")),
        ];
        all.into_iter()
            .flatten()
            .map(move |(key, text)| Problem::new(format!("checks[{at}].{key}"), text))
    }

    fn message(self) -> v1::HealthCheck {
        v1::HealthCheck {
            name: self.name,
            command: self.command.0,
            triggers: self.when.names(),
            interval_ms: self.interval.map(|time| time.0),
            timeout_ms: self.timeout.map(|time| time.0),
            retries: self.retries,
            on_failure: self.on_failure,
            format: self.format,
            min_bandwidth_mbs: self
                .min_bandwidth
                .map_or(0, |Bandwidth::Gbs(gbs)| (gbs * 1e3).round() as u64),
            gpu_model: self.gpu_model,
            labels: self.labels,
        }
    }
}

impl Triggers {
    fn names(&self) -> Vec<String> {
        match self {
            Triggers::One(text) => text.split(',').map(|name| name.trim().to_owned()).collect(),
            Triggers::Several(names) => names.clone(),
        }
    }

    fn repeat(&self) -> bool {
        self.names().iter().any(|name| name == "periodic" || name == "idle")
    }
}

impl NodeLimit {
    fn message(&self) -> Option<v1::NodeLimit> {
        let (value, is_percent) = match self {
            NodeLimit::Count(count) => (*count, false),
            NodeLimit::Text(text) => {
                let percent = text.trim().strip_suffix('%');
                (percent.unwrap_or(text).trim().parse().ok()?, percent.is_some())
            }
        };
        Some(v1::NodeLimit { value, is_percent })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<v1::HealthPolicy, FileError> {
        HealthFile::policy(&Source::from_bytes("health", text.as_bytes(), crate::Format::Yaml)?)
    }

    #[test]
    fn the_example_is_valid() {
        let policy = read(include_str!("../../../examples/health.yaml")).unwrap();
        assert_eq!(
            (policy.checks[4].min_bandwidth_mbs, policy.repair_down_after_ms),
            (400_000, Some(900_000))
        );
    }

    #[test]
    fn errors_name_the_field() {
        let cases = [
            ("when: hourly}]", "checks[0].when"),
            ("when: []}]", "checks[0].when"),
            ("when: start, interval: 5m}]", "checks[0].interval"),
            ("when: idle, min_bandwidth: 9}]", "checks[0].min_bandwidth"),
            ("when: idle}, {name: a, command: b, when: idle}]", "checks[1].name"),
            ("when: idle}]\nmax_drained: 101%", "max_drained"),
            ("when: idle}]\nmax_drained: half", "max_drained"),
        ];
        for (rest, field) in cases {
            let error = read(&format!("checks: [{{name: a, command: b, {rest}")).unwrap_err();
            assert_eq!(error.problems[0].field, field, "{error}");
        }
    }

    #[test]
    fn a_bandwidth_with_a_unit_is_explained() {
        let text =
            "checks: [{name: a, command: b, when: idle, format: nccl, min_bandwidth: 400GB/s}]";
        let error = read(text).unwrap_err().to_string();
        assert!(error.contains("min_bandwidth: expected a number in GB/s without"), "{error}");
    }
}
