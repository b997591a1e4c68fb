//! The placement constraints of a job file: levels, groups, spread, nodes and sizes. This module has no access to the
//! fabric, so the cluster checks whether a level or label exists.

use rowen_api::v1::{self, JobSpec};
use rowen_topology::Level;
use schemars::JsonSchema;
use serde::Deserialize;

use super::Problem;
use super::control::Commas;
use super::values::{Exclusive, Millis};

/// An attempt with fewer workers runs at least so long, unless the file says otherwise.
const DEFAULT_GROW_AFTER: Millis = Millis(600_000);

/// Topology constraints for the workers. The levels are site, pod, block, nvlink and node.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Topology")]
pub(super) struct TopologyFile {
    /// Place all workers in one domain of this level, and wait until that is possible. Default: no constraint.
    #[serde(default)]
    pub(super) required: Option<Level>,
    /// Place all workers in one domain of this level if possible. Default: the smallest domain that fits.
    #[serde(default)]
    pub(super) preferred: Option<Level>,
    /// How long a queued job waits for its preferred placement before it accepts another, like Slurm's
    /// `--switches=COUNT@TIME`. Default: it does not wait.
    #[serde(default)]
    pub(super) locality_wait: Option<Millis>,
    /// Equal groups of consecutive ranks, from outermost to innermost. Each group is placed in one domain of its level.
    /// A single entry is equivalent to a Slurm segment.
    #[serde(default)]
    groups: Vec<GroupFile>,
    /// How groups, or workers, are distributed across domains.
    #[serde(default)]
    packing: Packing,
    /// Limits on the number of workers per domain, which reduce the impact of a single failure.
    #[serde(default)]
    spread: Vec<SpreadFile>,
}

/// Divides the workers into groups of consecutive ranks, each placed in one domain of a level.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Group")]
struct GroupFile {
    /// Number of workers in each group. It must divide the size of the enclosing group.
    #[schemars(range(min = 1, max = 16384))]
    workers: u32,
    /// Place each group in one domain of this level.
    level: Level,
    /// Treat this grouping as a preference instead of a requirement.
    #[serde(default)]
    preferred: bool,
}

/// How groups are distributed across domains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Packing {
    /// Fill one domain before using the next.
    #[default]
    Packed,
    /// Distribute evenly across as few domains as possible.
    Balanced,
}

/// Limits the number of workers in each domain of a level.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Spread")]
struct SpreadFile {
    /// Maximum number of workers in one domain.
    #[schemars(range(min = 1, max = 16384))]
    workers: u32,
    /// The level whose domains the limit applies to.
    level: Level,
}

/// Constraints on the nodes that run the workers.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Nodes")]
pub(super) struct NodesFile {
    /// Acceptable GPU models. Default: the value of `resources.gpu_model`.
    gpu_models: Vec<String>,
    /// Node label rules, all of which must match.
    labels: Vec<LabelFile>,
    /// Preferred node label rules. Each rule applies if matching nodes are free and allow an equally compact placement.
    preferred: Vec<LabelFile>,
    /// Do not share these nodes with other jobs or fillers. With `nvlink`, do not share their NVLink domains either.
    pub(super) exclusive: Exclusive,
    /// Number of spare nodes to withhold from other gangs. If the job loses a node, its next attempt uses a spare.
    /// Fillers may run on idle spares.
    #[schemars(range(max = 1024))]
    pub(super) spares: u32,
    /// Run only on nodes in this host list, for example `node[1-8]`.
    pub(super) only: Option<Commas>,
    /// Do not run on nodes in this host list.
    pub(super) exclude: Option<Commas>,
}

/// A rule for one node label. Set exactly one of `in`, `not_in` and `exists`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "LabelRule")]
pub(super) struct LabelFile {
    /// The label's key.
    key: String,
    /// The label must have one of these values.
    #[serde(default, rename = "in")]
    any_of: Option<Vec<String>>,
    /// The label must have none of these values. A node without the label matches.
    #[serde(default)]
    not_in: Option<Vec<String>>,
    /// Whether the label must be present or absent.
    #[serde(default)]
    exists: Option<bool>,
}

impl NodesFile {
    /// Rules that say nothing, or two things at once.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let mut problems = LabelFile::problems("labels", &self.labels);
        problems.extend(LabelFile::problems("preferred", &self.preferred));
        problems
    }
}

impl LabelFile {
    /// What is wrong with the rules under a key of `nodes`.
    pub(super) fn problems(key: &str, rules: &[LabelFile]) -> Vec<Problem> {
        let unclear = rules.iter().enumerate().filter(|(_, rule)| !rule.is_clear());
        let text = "set exactly one of in, not_in and exists";
        unclear.map(|(at, _)| Problem::new(format!("nodes.{key}[{at}]"), text)).collect()
    }

    fn is_clear(&self) -> bool {
        let tests = [self.any_of.is_some(), self.not_in.is_some(), self.exists.is_some()];
        tests.into_iter().filter(|test| *test).count() == 1
    }

    pub(super) fn message(&self) -> v1::LabelRule {
        let (test, values) = match (&self.any_of, &self.not_in, self.exists) {
            (Some(values), ..) => ("in", values.clone()),
            (_, Some(values), _) => ("not-in", values.clone()),
            (_, _, Some(false)) => ("missing", Vec::new()),
            _ => ("exists", Vec::new()),
        };
        v1::LabelRule { key: self.key.clone(), test: test.to_owned(), values }
    }
}

/// Fills in what the file says of all this.
pub(super) fn fill_in(
    spec: &mut JobSpec,
    topology: &TopologyFile,
    nodes: &NodesFile,
    (min_workers, grow_after): (Option<u32>, Option<Millis>),
) {
    let word = |level: Option<Level>| level.map(|l| l.to_string()).unwrap_or_default();
    spec.required_level = word(topology.required);
    spec.preferred_level = word(topology.preferred);
    spec.locality_wait_ms = topology.locality_wait.map_or(0, |wait| wait.0);
    let group = |group: &GroupFile| v1::Group {
        workers: group.workers,
        level: group.level.to_string(),
        preferred: group.preferred,
    };
    spec.groups = topology.groups.iter().map(group).collect();
    spec.balanced = topology.packing == Packing::Balanced;
    let spread = |spread: &SpreadFile| v1::Spread {
        workers: spread.workers,
        level: spread.level.to_string(),
    };
    spec.spread = topology.spread.iter().map(spread).collect();
    spec.gpu_models = nodes.gpu_models.clone();
    spec.node_labels = nodes.labels.iter().map(LabelFile::message).collect();
    spec.preferred_labels = nodes.preferred.iter().map(LabelFile::message).collect();
    spec.exclusive = word(nodes.exclusive.0);
    spec.spare_nodes = nodes.spares;
    spec.min_workers = min_workers.unwrap_or(0);
    spec.grow_after_ms = match min_workers {
        Some(1..) => grow_after.unwrap_or(DEFAULT_GROW_AFTER).0,
        _ => 0,
    };
}
