//! The operator's health checks, and the rules for repair and probation.

use std::collections::{BTreeMap, BTreeSet};

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    model::{
        FieldError, READS_VERSION,
        reasons::Problem,
        rules::{self, Problems, length, range, time},
    },
    scheduler::{
        care::CheckStatus,
        jobs::spec::{DAY_MS, MAX_MODEL_BYTES},
    },
};

const MAX_CHECKS: u64 = 64;
/// Every agent receives its checks, so a long script belongs in a file on the node.
const CHECK_BYTES: usize = 8 << 10;

/// The health policy of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The checks, in the order in which they run.
    pub checks: Vec<HealthCheck>,
    /// The circuit breaker trips if more nodes than this would be out of service automatically.
    pub max_drained: NodeLimit,
    /// How many nodes may run idle checks at once.
    pub max_idle_nodes: NodeLimit,
    /// The rules for repairs.
    pub repair: RepairPolicy,
    /// How long a repaired node is closed to large gangs. 0 turns probation off.
    pub probation_ms: u64,
    /// A job that requests at least this many GPUs is a large gang.
    pub large_gang_gpus: u32,
    /// Large gangs avoid nodes with at least this many faults in 28 days. 0 turns this off.
    pub repeat_faults: u32,
}

/// The rules for the repair command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairPolicy {
    /// The time limit of the command, and then for the node's agent to connect.
    pub timeout_ms: u64,
    /// How often a node is repaired without completing its probation, before it needs an operator.
    pub attempts: u32,
    /// How many nodes may be in repair at once.
    pub max_nodes: NodeLimit,
    /// Whether the test waits until the node has rebooted.
    pub reboots: bool,
    /// A node that has been down for this long is repaired too.
    pub down_after_ms: Option<u64>,
}

impl Default for Policy {
    fn default() -> Self {
        Policy {
            checks: Vec::new(),
            max_drained: NodeLimit::Percent(10),
            max_idle_nodes: NodeLimit::Percent(5),
            repair: RepairPolicy {
                timeout_ms: 1_800_000,
                attempts: 3,
                max_nodes: NodeLimit::Count(8),
                reboots: false,
                down_after_ms: None,
            },
            probation_ms: DAY_MS,
            large_gang_gpus: 64,
            repeat_faults: 1,
        }
    }
}

/// A number of nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeLimit {
    /// A fixed number.
    Count(u32),
    /// A share of the cluster's nodes, rounded up.
    Percent(u32),
}

impl NodeLimit {
    /// The limit in a cluster with this many nodes.
    pub fn of(self, nodes: usize) -> u32 {
        match self {
            NodeLimit::Count(count) => count,
            NodeLimit::Percent(percent) => (nodes as u32 * percent).div_ceil(100),
        }
    }

    fn check(self, field: &str) -> Result<(), FieldError> {
        match self {
            NodeLimit::Count(_) => Ok(()),
            NodeLimit::Percent(percent) => range(field, percent.into(), 0, 100),
        }
    }
}

/// A command that tests a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCheck {
    /// Its unique name.
    pub name: String,
    /// The program and its arguments.
    pub command: Vec<String>,
    /// When it runs.
    pub triggers: BTreeSet<Trigger>,
    /// The time between periodic or idle runs.
    pub interval_ms: u64,
    /// A check that takes longer is critical.
    pub timeout_ms: u64,
    /// How often a critical check runs again before its result counts.
    pub retries: u32,
    /// The consequence of a critical result.
    pub on_failure: OnFailure,
    /// How the result is read.
    pub format: CheckFormat,
    /// The lowest acceptable average bus bandwidth of nccl-tests, in MB/s.
    pub min_bandwidth_mbs: u64,
    /// It runs only on nodes with this GPU model.
    pub gpu_model: Option<String>,
    /// It runs only on nodes with all of these labels.
    pub labels: BTreeMap<String, String>,
}

/// Defines an enum whose variants have names in files and in the protocol.
macro_rules! named {
    ($(#[$doc:meta])+ $name:ident { $($(#[$about:meta])+ $variant:ident $text:literal,)+ }) => {
        $(#[$doc])+
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum $name {
            $($(#[$about])+ $variant,)+
        }

        impl $name {
            /// Every value with its name.
            pub const NAMED: &[(&str, $name)] = &[$(($text, $name::$variant),)+];

            /// The name that users see.
            pub fn as_str(self) -> &'static str {
                Self::NAMED[self as usize].0
            }
        }
    };
}
pub(super) use named;

named! {
    /// When a check runs.
    Trigger {
        /// When the agent starts.
        Start "start",
        /// At an interval, beside any tasks.
        Periodic "periodic",
        /// Before each attempt of a job.
        Prolog "prolog",
        /// After each attempt of a job.
        Epilog "epilog",
        /// After a job has failed on the node.
        AfterFailure "after-failure",
        /// At an interval, when the node has no jobs. Fillers make room.
        Idle "idle",
        /// Before a repaired node returns to service.
        AfterRepair "after-repair",
    }
}

named! {
    /// The consequence of a critical result, in order of severity.
    OnFailure {
        /// The node stays in service, and is suspect.
        Warn "warn",
        /// The node leaves service, and its running jobs may finish.
        Cordon "cordon",
        /// The node leaves service, and its jobs restart elsewhere.
        Drain "drain",
    }
}

named! {
    /// How an agent reads the result of a check.
    CheckFormat {
        /// Exit code 0 is OK, 1 a warning, 2 critical, and any other unknown.
        Nagios "nagios",
        /// Any exit code but 0 is critical.
        ExitCode "exit-code",
        /// The output of `dcgmi diag`.
        Dcgm "dcgm",
        /// The output of nccl-tests.
        Nccl "nccl",
    }
}

impl Policy {
    /// Every rule that the policy breaks.
    pub fn problems(&self) -> Vec<FieldError> {
        if let Err(error) = range("checks", self.checks.len() as u64, 0, MAX_CHECKS) {
            return vec![error];
        }
        let (mut found, repair) = (Problems::default(), &self.repair);
        found.check(self.max_drained.check("max_drained"));
        found.check(self.max_idle_nodes.check("max_idle_nodes"));
        found.check(repair.max_nodes.check("repair.max_nodes"));
        found.check(time("repair.timeout", repair.timeout_ms, 1_000, 28 * DAY_MS));
        found.check(time("repair.down_after", repair.down_after_ms.unwrap_or(0), 0, 28 * DAY_MS));
        found.check(range("repair.attempts", repair.attempts.into(), 0, 100));
        found.check(time("probation", self.probation_ms, 0, 28 * DAY_MS));
        found.check(range("large_gang_gpus", self.large_gang_gpus.into(), 2, 1 << 20));
        found.check(range("repeat_faults", self.repeat_faults.into(), 0, 32));
        for (at, check) in self.checks.iter().enumerate() {
            let mut own = check.problems();
            if self.checks[..at].iter().any(|other| other.name == check.name) {
                own.push(FieldError::invalid("name", Problem::DuplicateCheck));
            }
            own.into_iter().for_each(|one| found.check(Err(one.inside(&format!("checks[{at}]")))));
        }
        found.all()
    }
}

impl HealthCheck {
    /// Whether a result takes the node out of service.
    pub fn is_fatal(&self, status: CheckStatus) -> bool {
        status == CheckStatus::Critical && self.on_failure != OnFailure::Warn
    }

    /// Whether the check can run only as a prolog or an epilog.
    pub(crate) fn needs_job(&self) -> bool {
        self.triggers.iter().all(|trigger| matches!(trigger, Trigger::Prolog | Trigger::Epilog))
    }

    fn problems(&self) -> Vec<FieldError> {
        let mut found = Problems::default();
        found.check(rules::name("name", &self.name));
        rules::process(Some(&self.command), &BTreeMap::new(), None, READS_VERSION, &mut found);
        found.check(length("command", rules::text_bytes(&self.command, &self.labels), CHECK_BYTES));
        found.check(length(
            "gpu_model",
            self.gpu_model.as_ref().map_or(0, String::len),
            MAX_MODEL_BYTES,
        ));
        found.check(time("interval", self.interval_ms, 1_000, 366 * DAY_MS));
        found.check(time("timeout", self.timeout_ms, 100, DAY_MS));
        found.check(range("retries", self.retries.into(), 0, 10));
        if self.triggers.is_empty() {
            found.check(Err(FieldError::invalid("when", Problem::NoTrigger)));
        }
        found.all()
    }
}
