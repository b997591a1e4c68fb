//! A gang's placement constraints other than its worker count and topology level: groups, spread, node selection and
//! sizes.
//!
//! A single structure describes segments, nested groups and all other constraints on where workers may run. This module
//! validates the constraints, and never searches for free GPUs.

use std::collections::{BTreeMap, BTreeSet};

use rowen_derive::Deserialize;
use rowen_planted::{Bug, planted};
use rowen_topology::{FlatIndex, Level, NodePos};
use serde::Serialize;

use crate::{
    model::{
        FieldError, Since,
        reasons::Problem,
        rules::{Problems, length, range, time},
    },
    scheduler::{
        jobs::{
            JobSpec,
            spec::{MAX_DURATION_MS, MAX_GPUS, MAX_MODEL_BYTES},
        },
        pods::PodClass,
    },
};

/// The longest label key or value in bytes, as in Kubernetes.
const LABEL_BYTES: usize = 253;
const MAX_RULES: usize = 16;
const MAX_VALUES: usize = 64;
const MAX_MODELS: usize = 16;
const MAX_SPARES: u64 = 1_024;

/// A gang's placement constraints. The default has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Shape {
    /// Groups of consecutive ranks, the outer ones first. If there is only one level of them, they are segments.
    pub groups: Vec<Group>,
    /// How groups are distributed over several domains, or workers if there are no groups.
    pub packing: Packing,
    /// Limits for the number of workers in one domain, so that one failure does not take too many of them.
    pub spread: Vec<Spread>,
    /// Until the job has waited this long, the levels that it prefers count as required.
    pub locality_wait_ms: Option<u64>,
    /// The nodes on which it may run.
    pub nodes: NodeFilter,
    /// The fewest workers with which the gang can start. If absent, it needs all of them.
    pub min_workers: Option<u32>,
    /// How long an attempt with fewer than all workers runs before a larger one can replace it. If absent, it never
    /// grows.
    pub grow_after_ms: Option<u64>,
    /// How many spare nodes are kept for the gang, in case it loses a node.
    pub spares: u32,
    /// How long an attempt runs before it can be moved for another gang. If absent, it is never moved.
    pub move_after_ms: Option<u64>,
}

/// How groups are distributed over the domains that hold them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Packing {
    /// Each domain is filled before the next one is used.
    #[default]
    Packed,
    /// They are distributed evenly over as few domains as possible.
    Balanced,
}

/// Groups of one size: the first `workers` ranks are inside one domain of a level, the next `workers` ranks are inside
/// one, and so on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Group {
    /// How many workers each group has. This divides the size of the groups around it.
    pub workers: u32,
    /// The level of the domains.
    pub level: Level,
    /// Whether the rule only holds where that is possible.
    pub preferred: bool,
}

/// A limit for the number of workers in each domain of a level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Spread {
    /// The most workers in one domain.
    pub workers: u32,
    /// The level of the domains.
    pub level: Level,
}

/// The nodes on which a gang may run.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeFilter {
    /// The GPU models that the nodes may have. Empty: all models.
    pub gpu_models: Vec<String>,
    /// Rules that each node must fulfil.
    pub labels: Vec<LabelRule>,
    /// Rules that the nodes fulfil if possible. Such nodes are used if they are free and keep the gang as close
    /// together as others would.
    pub preferred: Vec<LabelRule>,
    /// Keeps all other workloads off the gang's nodes or out of their NVLink domains.
    pub exclusive: Option<Level>,
    /// The names of the nodes that the gang can use, from version 3. If empty, it can use any node.
    pub only: BTreeSet<String>,
    /// The nodes with these names will not do. From version 3 on.
    pub exclude: BTreeSet<String>,
    /// The domain of a member's job, or the site in which a job must restart.
    pub within: Since<5, Option<Box<Within>>>,
    /// The class of pods that the nodes must accept.
    pub pod_class: Since<5, Option<PodClass>>,
}

/// One domain of the fabric.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Within {
    /// Its level.
    pub level: Level,
    /// Its name.
    pub name: String,
}

impl Within {
    /// The domain that contains a node.
    pub fn of(index: &FlatIndex, pos: NodePos, level: Level) -> Within {
        Within { level, name: index.domain(index.domain_of(pos, level)).name.clone() }
    }

    /// Whether the domain contains a node.
    pub fn contains(&self, index: &FlatIndex, pos: NodePos) -> bool {
        index.domain(index.domain_of(pos, self.level)).name == self.name
    }
}

/// A rule for one label of a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LabelRule {
    /// The key of the label.
    pub key: String,
    /// The condition.
    pub test: LabelTest,
}

/// A condition on a label.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LabelTest {
    /// The label has one of these values.
    In(Vec<String>),
    /// The label has none of these values. A node without the label also matches.
    NotIn(Vec<String>),
    /// The node has the label.
    Exists,
    /// The node does not have the label.
    Missing,
}

impl LabelRule {
    /// Whether a node with these labels fulfils the rule.
    pub fn admits(&self, labels: &BTreeMap<String, String>) -> bool {
        let value = labels.get(&self.key);
        match &self.test {
            LabelTest::In(values) => value.is_some_and(|value| values.contains(value)),
            LabelTest::NotIn(values) => value.is_none_or(|value| !values.contains(value)),
            LabelTest::Exists => value.is_some(),
            LabelTest::Missing => value.is_none(),
        }
    }
}

impl NodeFilter {
    /// Whether a node with this name is acceptable.
    pub fn admits_name(&self, name: &str) -> bool {
        let is_excluded = self.exclude.contains(name) && !planted(Bug::ExcludeIgnored);
        (self.only.is_empty() || self.only.contains(name)) && !is_excluded
    }

    /// The approximate size of its rules and names.
    pub(crate) fn len_bytes(&self) -> usize {
        let rules = self.labels.iter().chain(&self.preferred).map(LabelRule::len_bytes);
        rules.chain(self.names().map(String::len)).sum()
    }

    /// All nodes that it names.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.only.iter().chain(&self.exclude)
    }

    /// Whether a gang may run on a node with this GPU model and these labels. What is on the node now does not matter.
    pub fn admits(&self, gpu_model: &str, labels: &BTreeMap<String, String>) -> bool {
        (self.gpu_models.is_empty() || self.gpu_models.iter().any(|model| model == gpu_model))
            && self.labels.iter().all(|rule| rule.admits(labels))
    }

    fn check(&self, spec: &JobSpec, found: &mut Problems) {
        let fail =
            |field: &str, problem| Err(FieldError::invalid(&format!("nodes.{field}"), problem));
        if !self.gpu_models.is_empty() && spec.resources.gpu_model.is_some() {
            found.check(fail("gpu_models", Problem::ModelAndModels));
        }
        if self.gpu_models.len() > MAX_MODELS {
            found
                .check(fail("gpu_models", Problem::TooManyModels { count: self.gpu_models.len() }));
        }
        for model in &self.gpu_models {
            if model.is_empty() {
                found.check(fail("gpu_models", Problem::EmptyModelInList));
            }
            found.check(length("nodes.gpu_models", model.len(), MAX_MODEL_BYTES));
        }
        if let Some(level) = self.exclusive.filter(|level| *level < Level::Nvlink) {
            found.check(fail("exclusive", Problem::ExclusiveLevelTooCoarse { level }));
        }
        LabelRule::check_all("nodes.labels", &self.labels, found);
        LabelRule::check_all("nodes.preferred", &self.preferred, found);
    }
}

impl LabelRule {
    /// How many bytes its key and its values have.
    pub(crate) fn len_bytes(&self) -> usize {
        let values = match &self.test {
            LabelTest::In(values) | LabelTest::NotIn(values) => values.as_slice(),
            LabelTest::Exists | LabelTest::Missing => &[],
        };
        self.key.len() + values.iter().map(String::len).sum::<usize>()
    }

    pub(crate) fn check_all(field: &str, rules: &[LabelRule], found: &mut Problems) {
        if rules.len() > MAX_RULES {
            found.check(Err(FieldError::invalid(
                field,
                Problem::TooManyRules { count: rules.len() },
            )));
        }
        for (at, rule) in rules.iter().enumerate() {
            found.check(rule.check().map_err(|error| error.inside(&format!("{field}[{at}]"))));
        }
    }

    fn check(&self) -> Result<(), FieldError> {
        let fail = |problem| Err(FieldError::invalid("", problem));
        if self.key.is_empty() {
            return fail(Problem::RuleWithoutKey);
        }
        length("", self.key.len(), LABEL_BYTES)?;
        let (LabelTest::In(values) | LabelTest::NotIn(values)) = &self.test else { return Ok(()) };
        if values.is_empty() || values.len() > MAX_VALUES {
            return fail(Problem::RuleValueCount { key: self.key.clone(), count: values.len() });
        }
        let longest = values.iter().map(String::len).max().unwrap_or(0);
        length("", longest, LABEL_BYTES)
    }
}

impl Shape {
    /// Whether there are no constraints, so that the gang has only a size and possibly levels.
    pub fn is_plain(&self) -> bool {
        *self == Shape::default()
    }

    /// The size of a gang must be a multiple of this, so that its outermost groups are whole.
    pub fn step(&self) -> u32 {
        self.groups.first().map_or(1, |group| group.workers.max(1))
    }

    /// Whether a gang that requests `all` workers can run with this many.
    pub fn admits_size(&self, all: u32, workers: u32) -> bool {
        let least = self.min_workers.unwrap_or(all);
        (least..=all).contains(&workers) && workers.is_multiple_of(self.step())
    }

    /// Validates the placement constraints of the job `spec`.
    pub(crate) fn check(&self, spec: &JobSpec, found: &mut Problems) {
        self.check_groups(spec, found);
        self.check_spread(spec, found);
        let prefers = spec.preferred.is_some() || self.groups.iter().any(|group| group.preferred);
        if self.locality_wait_ms.is_some() && !prefers {
            found.check(Err(FieldError::invalid(
                "topology.locality_wait",
                Problem::LocalityWaitWithoutPreference,
            )));
        }
        let at_most =
            |field: &str, ms: Option<u64>| time(field, ms.unwrap_or(0), 0, MAX_DURATION_MS);
        found.check(at_most("topology.locality_wait", self.locality_wait_ms));
        self.nodes.check(spec, found);
        if self.grow_after_ms.is_some() && self.min_workers.is_none() {
            found.check(Err(FieldError::invalid("grow_after", Problem::GrowthWithoutMinimum)));
        }
        found.check(at_most("grow_after", self.grow_after_ms));
        found.check(range("nodes.spares", self.spares.into(), 0, MAX_SPARES));
        found.check(at_most("move_after", self.move_after_ms));
        let least = self.min_workers.unwrap_or(0);
        found.check(range("min_workers", least.into(), 0, spec.workers.into()));
        found.check(divides("min_workers", self.step(), least));
    }

    fn check_groups(&self, spec: &JobSpec, found: &mut Problems) {
        if self.groups.len() > Level::ALL.len() {
            found.check(Err(FieldError::invalid(
                "topology.groups",
                Problem::TooManyGroups { count: self.groups.len() },
            )));
        }
        let (mut outer, mut above) = (spec.workers, None);
        for (at, group) in self.groups.iter().enumerate() {
            let place = format!("topology.groups[{at}]");
            found.check(group.check(spec, outer, above).map_err(|error| error.inside(&place)));
            (outer, above) = (group.workers, Some(group.level));
        }
    }

    fn check_spread(&self, spec: &JobSpec, found: &mut Problems) {
        for (at, spread) in self.spread.iter().enumerate() {
            let place = format!("topology.spread[{at}]");
            let checked = spread.check(spec, &self.groups, &self.spread[..at]);
            found.check(checked.map_err(|error| error.inside(&place)));
        }
    }
}

impl Group {
    /// Checks a group that is inside one of `outer` workers and of the level `above`.
    fn check(&self, spec: &JobSpec, outer: u32, above: Option<Level>) -> Result<(), FieldError> {
        let Group { workers, level, .. } = *self;
        range("workers", workers.into(), 1, spec.workers.into())?;
        divides("workers", workers, outer)?;
        let fail = |problem| Err(FieldError::invalid("level", problem));
        if spec.required.is_some_and(|required| level < required) {
            return fail(Problem::GroupCoarserThanRequired { level });
        }
        if above.is_some_and(|above| level <= above) {
            return fail(Problem::GroupsOutOfOrder { level });
        }
        if level == Level::Node && workers.saturating_mul(spec.resources.place_gpus()) > MAX_GPUS {
            let gpus = spec.resources.gpus;
            return fail(Problem::GroupExceedsNode { workers, gpus });
        }
        Ok(())
    }
}

impl Spread {
    /// Checks a spread limit against the gang's groups and the preceding limits.
    fn check(&self, spec: &JobSpec, groups: &[Group], others: &[Spread]) -> Result<(), FieldError> {
        let Spread { workers, level } = *self;
        range("workers", workers.into(), 1, spec.workers.into())?;
        let fail = |field: &str, problem| Err(FieldError::invalid(field, problem));
        if others.iter().any(|other| other.level == level) {
            return fail("level", Problem::DuplicateSpread { level });
        }
        let group = groups.iter().find(|group| group.level >= level);
        if let Some(group) = group.filter(|group| group.workers > workers) {
            return fail(
                "workers",
                Problem::SpreadSplitsGroup { workers, level, group: group.workers },
            );
        }
        // A gang never spans sites.
        let together = spec.required.max(spec.preferred).unwrap_or(Level::Site);
        if together >= level && workers < spec.workers {
            return fail("level", Problem::SpreadInsideOneDomain { workers, level });
        }
        Ok(())
    }
}

fn divides(field: &str, part: u32, whole: u32) -> Result<(), FieldError> {
    if whole.is_multiple_of(part) {
        return Ok(());
    }
    Err(FieldError::invalid(field, Problem::UnevenGroups { workers: whole, group: part }))
}
