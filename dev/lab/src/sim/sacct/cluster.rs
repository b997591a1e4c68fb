//! Infers a cluster's nodes from the jobs that ran on it, and fits each job to the nodes that it may use.
//!
//! An export shows only the GPUs that were in use, so an inferred cluster is usually smaller than the real one.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use rowen_spec::partition_label;
use rowen_state::scheduler::jobs::{LabelRule, LabelTest, NodeFilter};
use rowen_topology::{FabricRecord, NodeRecord};

use crate::sim::{
    jobs::{MAX_NODE_GPUS, MAX_NODES, uniform_fabric, worker_gpus},
    trace::Run,
};

/// The model of GPUs whose type the export does not state.
pub(super) const UNTYPED: &str = "GPU";
/// The GPUs per node if the export has no node counts.
const DEFAULT_NODE_GPUS: u32 = 8;
/// The maximum number of labels of a node.
const MAX_PARTITIONS: usize = 64;

/// The simulated cluster.
#[derive(Clone, Debug)]
pub(super) struct Cluster {
    pub(super) fabric: FabricRecord,
    pub(super) source: Source,
}

/// The origin of the cluster's size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Given,
    NodeLists,
    PeakUsage,
}

/// The workers of a job, and the nodes that they may use.
#[derive(Clone, Debug)]
pub(super) struct Fit {
    pub(super) worker_gpus: u32,
    pub(super) filter: NodeFilter,
}

/// The runs that used one node, or one pool of identical nodes.
#[derive(Default)]
struct Usage<'r> {
    /// The times at which GPUs were allocated or released.
    changes: Vec<(u64, i64)>,
    model: &'r str,
    partitions: BTreeSet<&'r str>,
}

impl<'r> Usage<'r> {
    fn add(&mut self, run: &'r Run, gpus: u32) {
        self.changes.extend([(run.start_ms, gpus.into()), (run.end_ms(), -i64::from(gpus))]);
        if self.model.is_empty() {
            self.model = &run.model;
        }
        self.partitions.insert(&run.partition);
    }

    /// The most GPUs in use at one time. Releases sort before allocations at the same time.
    fn peak(&mut self) -> u32 {
        self.changes.sort_unstable();
        let in_use = self.changes.iter().scan(0, |sum, (_, change)| {
            *sum += change;
            Some(*sum)
        });
        in_use.max().unwrap_or(0).try_into().unwrap_or(u32::MAX)
    }
}

impl Cluster {
    pub(super) fn given(fabric: FabricRecord) -> Cluster {
        Cluster { fabric, source: Source::Given }
    }

    pub(super) fn infer(runs: &[Run]) -> Result<Cluster> {
        let (source, nodes) = match from_node_lists(runs) {
            Some(nodes) => (Source::NodeLists, nodes),
            None => (Source::PeakUsage, from_peak_usage(runs)),
        };
        ensure!(
            nodes.len() <= MAX_NODES as usize,
            "the jobs used more than {MAX_NODES} nodes; export fewer partitions with `sacct -r`"
        );
        let mut fabric = uniform_fabric(nodes.len() as u32, 1);
        for (record, node) in fabric.nodes.iter_mut().zip(nodes) {
            record.gpu_count = node.gpus as u16;
            record.gpu_model = if node.model.is_empty() { UNTYPED } else { node.model }.to_owned();
            let labels = node.partitions.iter().filter(|name| !name.is_empty());
            let labels = labels.map(|name| (partition_label(name), "true".to_owned()));
            record.labels = labels.take(MAX_PARTITIONS).collect();
        }
        fabric.check_limits()?;
        Ok(Cluster { fabric, source })
    }

    pub(super) fn gpus(&self) -> u64 {
        self.fabric.nodes.iter().map(|node| u64::from(node.gpu_count)).sum()
    }

    /// The number of nodes, by GPU model and GPUs per node.
    pub(super) fn kinds(&self) -> BTreeMap<(&str, u16), usize> {
        let mut kinds = BTreeMap::new();
        for node in self.fabric.nodes.iter().filter(|node| node.gpu_count > 0) {
            *kinds.entry((node.gpu_model.as_str(), node.gpu_count)).or_default() += 1;
        }
        kinds
    }

    /// Restricts a run to its partition and its GPU model, if the cluster has them. `None`: the run is too large.
    pub(super) fn fit(&self, run: &Run) -> Option<Fit> {
        let mut filter = NodeFilter::default();
        let mut nodes: Vec<&NodeRecord> = self.fabric.nodes.iter().collect();
        let key = partition_label(&run.partition);
        if nodes.iter().any(|node| node.labels.contains_key(&key)) {
            nodes.retain(|node| node.labels.contains_key(&key));
            filter.labels.push(LabelRule { key, test: LabelTest::Exists });
        }
        let is_model = |node: &&NodeRecord| {
            node.gpu_count > 0 && node.gpu_model.eq_ignore_ascii_case(&run.model)
        };
        if let Some(node) = nodes.iter().copied().find(is_model) {
            nodes.retain(|other| other.gpu_model == node.gpu_model);
            filter.gpu_models.push(node.gpu_model.clone());
        }
        let sizes = nodes.iter().map(|node| u32::from(node.gpu_count));
        let recorded = run.nodes.and_then(|nodes| run.gpus.checked_div(nodes)).filter(|each| {
            run.nodes.is_some_and(|nodes| nodes * each == run.gpus)
                && sizes.clone().map(|size| size / each * each).sum::<u32>() >= run.gpus
        });
        Some(Fit { worker_gpus: recorded.or_else(|| worker_gpus(run.gpus, sizes))?, filter })
    }
}

/// The most GPUs that a run used on one node.
pub(super) fn node_gpus<'r>(runs: impl IntoIterator<Item = &'r Run>) -> u32 {
    let each = |run: &Run| match run.nodes.filter(|nodes| *nodes > 0) {
        Some(nodes) => run.gpus.div_ceil(nodes),
        None => run.gpus.min(DEFAULT_NODE_GPUS),
    };
    runs.into_iter().map(each).max().unwrap_or(1).min(MAX_NODE_GPUS)
}

#[derive(Clone)]
struct Node<'r> {
    gpus: u32,
    model: &'r str,
    partitions: BTreeSet<&'r str>,
}

/// Each named node, with the most GPUs that were in use on it. `None`: some run does not list its nodes.
fn from_node_lists<'r>(runs: &'r [Run]) -> Option<Vec<Node<'r>>> {
    let mut usages: BTreeMap<String, Usage<'_>> = BTreeMap::new();
    for run in runs {
        let names = run.node_names()?;
        // The export does not show how an uneven job was divided. Rounding down avoids inventing GPUs.
        let each = (run.gpus / names.len() as u32).max(1);
        names.into_iter().for_each(|name| usages.entry(name).or_default().add(run, each));
    }
    let node = |mut usage: Usage<'r>| Node {
        gpus: usage.peak().min(MAX_NODE_GPUS),
        model: usage.model,
        partitions: usage.partitions,
    };
    Some(usages.into_values().map(node).collect())
}

/// Enough identical nodes for the peak usage of each GPU model, or of all GPUs if some run has no model.
fn from_peak_usage(runs: &[Run]) -> Vec<Node<'_>> {
    let is_typed = runs.iter().all(|run| !run.model.is_empty());
    let mut pools: BTreeMap<&str, Vec<&Run>> = BTreeMap::new();
    for run in runs {
        pools.entry(if is_typed { &run.model } else { "" }).or_default().push(run);
    }
    let nodes = pools.into_iter().flat_map(|(model, runs)| {
        let mut usage = Usage::default();
        runs.iter().for_each(|run| usage.add(run, run.gpus));
        let gpus = node_gpus(runs);
        let node = Node { gpus, model, partitions: BTreeSet::new() };
        std::iter::repeat_n(node, usage.peak().div_ceil(gpus) as usize)
    });
    nodes.take(MAX_NODES as usize + 1).collect()
}
