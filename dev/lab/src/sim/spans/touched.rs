//! Counts the domains that gangs spanned, and the minimum number that could have held them.

use std::collections::BTreeMap;

use rowen_experiment::ReportMaker;
use rowen_state::{Cluster, scheduler::jobs::Job};
use rowen_topology::{FlatIndex, Level, NodePos};

use crate::sim::peers::fewest_parts;

/// The kinds of domains: nodes on the same leafs, nodes in the same rack, and nodes whose leafs reach the same spines.
const KINDS: [&str; 3] = ["span_leafs", "span_racks", "span_spines"];

/// Sums over gangs, weighted by their GPU time.
pub(crate) struct Spans<'f> {
    fabric: &'f FlatIndex,
    /// The domain of each node, by kind.
    domains: [Vec<u32>; 3],
    /// The fewest domains that hold a gang, by its workers and the GPUs of each.
    fewest: BTreeMap<(u32, u32), [u64; 3]>,
    touched: [u128; 3],
    needed: [u128; 3],
}

impl<'f> Spans<'f> {
    pub(crate) fn new(fabric: &'f FlatIndex) -> Self {
        let nodes = || (0..fabric.node_count()).map(NodePos);
        let level = |level| nodes().map(|pos| fabric.domain_of(pos, level).ordinal).collect();
        let mut racks = BTreeMap::new();
        let rack = |pos| {
            // A node without a known rack counts as a rack of its own.
            let name = fabric.failure_domain(pos, "rack").unwrap_or(fabric.node_name(pos));
            let next = racks.len() as u32;
            *racks.entry(name).or_insert(next)
        };
        let domains = [level(Level::Block), nodes().map(rack).collect(), level(Level::Pod)];
        Spans { fabric, domains, fewest: BTreeMap::new(), touched: [0; 3], needed: [0; 3] }
    }

    /// Adds a gang with `gpus` a worker, which stood on these nodes for `ms`.
    pub(crate) fn add(&mut self, gpus: u32, nodes: &[u32], ms: u64) {
        let workers = nodes.len() as u32;
        let needed = match self.fewest.get(&(workers, gpus)) {
            Some(needed) => *needed,
            None => {
                let needed = self.domains.each_ref().map(|kind| self.fewest(kind, workers, gpus));
                self.fewest.insert((workers, gpus), needed);
                needed
            }
        };
        let gpu_ms = u128::from(ms) * u128::from(workers * gpus);
        for (kind, needed) in needed.into_iter().enumerate() {
            let mut touched: Vec<u32> =
                nodes.iter().map(|node| self.domains[kind][*node as usize]).collect();
            touched.sort_unstable();
            touched.dedup();
            self.touched[kind] += gpu_ms * touched.len() as u128;
            self.needed[kind] += gpu_ms * u128::from(needed);
        }
    }

    /// Adds the last attempt of a gang that has ended.
    pub(crate) fn add_job(&mut self, cluster: &Cluster, job: &Job) {
        if let Some(stay) = Stay::of(cluster, job) {
            self.add(stay.gpus, &stay.nodes, stay.to_ms - stay.from_ms);
        }
    }

    /// The fewest domains that hold a gang in an empty fabric.
    fn fewest(&self, kind: &[u32], workers: u32, gpus: u32) -> u64 {
        let mut slots = BTreeMap::<u32, u32>::new();
        for (domain, pos) in kind.iter().zip(0..) {
            *slots.entry(*domain).or_default() +=
                u32::from(self.fabric.gpu_count(NodePos(pos))) / gpus;
        }
        let slots: Vec<u32> = slots.into_values().collect();
        fewest_parts(&slots, workers).len() as u64
    }

    pub(crate) fn figures(&self, report: ReportMaker) -> ReportMaker {
        let kinds = KINDS.into_iter().zip(self.touched.into_iter().zip(self.needed));
        kinds.fold(report, |report, (name, (touched, needed))| {
            report.figure(name, touched as f64 / needed.max(1) as f64, "x")
        })
    }
}

/// The attempt of a gang: when it had its GPUs, and where.
pub(super) struct Stay {
    pub(super) from_ms: u64,
    pub(super) to_ms: u64,
    pub(super) gpus: u32,
    pub(super) nodes: Vec<u32>,
}

impl Stay {
    /// `None`: it never had whole GPUs, or one of its nodes is gone.
    pub(super) fn of(cluster: &Cluster, job: &Job) -> Option<Stay> {
        let nodes = job.last_tasks.iter().map(|task| Some(cluster.pos_of(task.node)?.0));
        let (nodes, gpus) = (nodes.collect::<Option<Vec<u32>>>()?, job.spec.resources.gpus);
        let stay = Stay { from_ms: job.bound_ms?, to_ms: job.ended_ms?, gpus, nodes };
        (gpus > 0 && !stay.nodes.is_empty()).then_some(stay)
    }
}
