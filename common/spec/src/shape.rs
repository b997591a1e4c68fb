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

/// How close together the workers must be: levels are site, pod, block, nvlink and node.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Topology")]
pub(super) struct TopologyFile {
    /// All workers inside one domain of this level, or the job waits. Left out: anywhere.
    #[serde(default)]
    pub(super) required: Option<Level>,
    /// All workers inside one domain of this level where that can be had. Left out: the tightest
    /// that fits.
    #[serde(default)]
    pub(super) preferred: Option<Level>,
    /// So long after it was queued, what is preferred counts as required (Slurm's
    /// `--switches=COUNT@TIME`). Left out: at no time.
    #[serde(default)]
    pub(super) locality_wait: Option<Millis>,
    /// Equal parts of consecutive ranks, outer to inner: each group inside one domain of its level.
    /// One group is a segment.
    #[serde(default)]
    groups: Vec<GroupFile>,
    /// How groups (or workers) go over several domains.
    #[serde(default)]
    packing: Packing,
    /// So that one failure does not take too many.
    #[serde(default)]
    spread: Vec<SpreadFile>,
}

/// Ranks 0 to workers - 1 inside one domain of a level, the next likewise, and so on.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Group")]
struct GroupFile {
    /// Workers of each group; divides those of the next outer one.
    #[schemars(range(min = 1, max = 16384))]
    workers: u32,
    /// Each group inside one domain of this level.
    level: Level,
    /// Only where that can be had.
    #[serde(default)]
    preferred: bool,
}

/// How groups go over several domains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Packing {
    /// One domain is filled after the other.
    #[default]
    Packed,
    /// Evenly over as few domains as hold them.
    Balanced,
}

/// No more than so many workers in any domain of a level.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Spread")]
struct SpreadFile {
    /// At most so many.
    #[schemars(range(min = 1, max = 16384))]
    workers: u32,
    /// In any domain of this level.
    level: Level,
}

/// On which nodes the workers may be.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Nodes")]
pub(super) struct NodesFile {
    /// GPU models, any of which will do. Left out: as `resources.gpu_model` says.
    gpu_models: Vec<String>,
    /// Rules about the labels of nodes; each must hold.
    labels: Vec<LabelFile>,
    /// Rules likewise; each holds where such nodes are free and hold the gang as close together.
    preferred: Vec<LabelFile>,
    /// Nobody else on these nodes, no other job and no filler; `nvlink`: nor in their NVLink domains.
    pub(super) exclusive: Exclusive,
    /// So many nodes beside its own are kept from other gangs: when it loses one, the next attempt
    /// begins on a spare node in its place. Fillers run there meanwhile.
    #[schemars(range(max = 1024))]
    pub(super) spares: u32,
    /// Only nodes of this host list will do: `node[1-8]`.
    pub(super) only: Option<Commas>,
    /// No node of this host list will do.
    pub(super) exclude: Option<Commas>,
}

/// A rule about one label: exactly one of `in`, `not_in` and `exists`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "LabelRule")]
pub(super) struct LabelFile {
    /// Of which label.
    key: String,
    /// It has one of these values.
    #[serde(default, rename = "in")]
    any_of: Option<Vec<String>>,
    /// It has none of them; a node without the label will do.
    #[serde(default)]
    not_in: Option<Vec<String>>,
    /// Whether the node has it at all.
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
        let text = "write exactly one of in, not_in and exists";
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
