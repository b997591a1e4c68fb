//! Counts the idle GPUs that an exclusive job keeps from others, in addition to the GPUs of its workers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use rowen_topology::{FlatIndex, Level, ModelId, NodePos};

use crate::{
    Cluster,
    model::{Feature, GpuMask, JobId, NodeId, Place},
    scheduler::{
        jobs::{Job, JobSpec},
        queues::{ModelGpus, queue::Charge},
    },
};

/// The GPUs of one kind of node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeSize {
    model: ModelId,
    gpus: u64,
    /// The nodes of its NVLink domain.
    nodes: u64,
}

impl NodeSize {
    /// The distinct sizes of a fabric's nodes with GPUs.
    pub(crate) fn all(index: &FlatIndex) -> Arc<[NodeSize]> {
        let size = |pos| NodeSize {
            model: index.model(pos),
            gpus: index.gpu_count(pos).into(),
            nodes: index.domain(index.domain_of(pos, Level::Nvlink)).nodes.len() as u64,
        };
        let all: BTreeSet<NodeSize> = (0..index.node_count()).map(NodePos).map(size).collect();
        all.into_iter().filter(|size| size.gpus > 0).collect()
    }
}

/// The GPUs that jobs keep from others.
pub struct KeptGpus;

impl KeptGpus {
    /// Whether a job can keep more GPUs than its workers have.
    pub fn exceed_own(cluster: &Cluster, spec: &JobSpec) -> bool {
        let is_exclusive = match spec.roles() {
            Some(roles) => roles.all.iter().any(|role| role.shape.nodes.exclusive.is_some()),
            None => spec.shape.nodes.exclusive.is_some(),
        };
        is_exclusive && cluster.has(Feature::ExclusiveUsage)
    }

    /// The GPUs that a job keeps on `places`, by model.
    pub fn on(cluster: &Cluster, spec: &JobSpec, mut places: &[Place]) -> ModelGpus {
        if !KeptGpus::exceed_own(cluster, spec) {
            return cluster.gpus_of(places);
        }
        let Some(roles) = spec.roles() else {
            return cluster.gpus_on(&reach(cluster, spec.shape.nodes.exclusive, places));
        };
        let mut all = ModelGpus::new();
        for role in roles.required().map(|role| &roles.all[role]) {
            let own;
            (own, places) = places.split_at(places.len().min(role.workers as usize));
            let gpus = match role.shape.nodes.exclusive {
                None => cluster.gpus_of(own),
                level => cluster.gpus_on(&reach(cluster, level, own)),
            };
            gpus.into_iter().for_each(|(model, gpus)| *all.entry(model).or_default() += gpus);
        }
        all
    }

    /// How many of those none of the workers has.
    pub fn idle_on(cluster: &Cluster, spec: &JobSpec, places: &[Place]) -> u64 {
        if !KeptGpus::exceed_own(cluster, spec) {
            return 0;
        }
        let own: u64 = places.iter().map(|place| u64::from(place.gpus.count())).sum();
        KeptGpus::on(cluster, spec, places).values().sum::<u64>().saturating_sub(own)
    }

    /// The GPUs that a job's queue is charged if the job receives `places` in addition to what it has.
    pub fn added(cluster: &Cluster, id: JobId, places: &[Place]) -> ModelGpus {
        let Some(job) = cluster.jobs.get(id) else { return ModelGpus::new() };
        match job.spec.shape.nodes.exclusive.filter(|_| cluster.has(Feature::ExclusiveUsage)) {
            None if job.allocation.is_some() => cluster.held_beside(id, places),
            None => KeptGpus::on(cluster, &job.spec, places),
            level => {
                let (own, mut new) = (masks(cluster, job), reach(cluster, level, places));
                new.retain(|node| !own.contains_key(node));
                cluster.gpus_on(&new)
            }
        }
    }

    /// A lower bound of the GPUs that a job keeps if its workers have `gpus`. It assumes the nodes that suit it best.
    pub fn at_least(cluster: &Cluster, spec: &JobSpec, gpus: u64) -> u64 {
        if !KeptGpus::exceed_own(cluster, spec) {
            return gpus;
        }
        if let Some(roles) = spec.roles() {
            let replicas = roles.required().map(|role| spec.replica(role, None));
            return replicas.map(|one| KeptGpus::at_least(cluster, &one, one.gpus())).sum();
        }
        let (each, shape) = (u64::from(spec.resources.gpus).max(1), &spec.shape);
        let spread = shape.spread.iter().filter(|spread| spread.level == Level::Node);
        let most_workers = spread.map(|spread| u64::from(spread.workers)).min().unwrap_or(u64::MAX);
        let suits = |size: &&NodeSize| {
            size.gpus >= each && spec.accepts_model(cluster.index().model_name(size.model))
        };
        let kept = |size: &NodeSize| {
            let nodes = (gpus / each).div_ceil((size.gpus / each).min(most_workers));
            let together = if shape.nodes.exclusive == Some(Level::Node) { 1 } else { size.nodes };
            nodes.next_multiple_of(together) * size.gpus
        };
        cluster.derived.node_sizes.iter().filter(suits).map(kept).min().unwrap_or(gpus)
    }

    /// The GPUs that a job keeps now, but that none of its attempt, pending placement and spare nodes has.
    pub fn idle(cluster: &Cluster, job: &Job) -> ModelGpus {
        if job.spec.shape.nodes.exclusive.is_none() || !cluster.has(Feature::ExclusiveUsage) {
            return ModelGpus::new();
        }
        let idle = |(id, own): (NodeId, GpuMask)| {
            Some(Place { node: id, gpus: cluster.nodes.get(id)?.mask(|_| true).without(own) })
        };
        cluster.gpus_of(&masks(cluster, job).into_iter().filter_map(idle).collect::<Vec<_>>())
    }

    /// Runs a change of a job's attempt, pending placement or spare nodes, and updates the charge for its idle GPUs.
    pub(crate) fn recharge<T>(
        cluster: &mut Cluster,
        id: JobId,
        change: impl FnOnce(&mut Cluster) -> T,
    ) -> T {
        let idle = |cluster: &Cluster| {
            let job = cluster.jobs.get(id).filter(|_| !cluster.queues.is_empty());
            job.map_or_else(ModelGpus::new, |job| KeptGpus::idle(cluster, job))
        };
        let (before, result, after) = (idle(cluster), change(cluster), idle(cluster));
        if before != after {
            let spec = cluster.jobs.get(id).expect("it keeps GPUs").spec.clone();
            cluster.queue_uses(&spec, &after, Charge::Taken);
            cluster.queue_uses(&spec, &before, Charge::GivenBack);
            cluster.may_be_over(id); // GPUs that a worker has released can become idle ones.
        }
        result
    }

    /// Counts the usage of all queues again, after the fabric or the cluster version has changed.
    pub(crate) fn recount(cluster: &mut Cluster) {
        if cluster.has(Feature::ExclusiveUsage) && !cluster.derived.exclusive.is_empty() {
            cluster.recount_queues();
        }
    }
}

impl JobSpec {
    /// Whether the job can run on a GPU model. An empty name stands for any model.
    pub fn accepts_model(&self, model: &str) -> bool {
        let listed = &self.shape.nodes.gpu_models;
        model.is_empty()
            || (self.resources.gpu_model.as_ref().is_none_or(|own| own == model)
                && (listed.is_empty() || listed.iter().any(|own| own == model)))
    }
}

fn reach(cluster: &Cluster, level: Option<Level>, places: &[Place]) -> Vec<NodeId> {
    cluster.around_at(level, places.iter().map(|place| place.node)).into_iter().collect()
}

/// Each node that an exclusive job keeps, with the GPUs that are charged for another reason.
fn masks(cluster: &Cluster, job: &Job) -> BTreeMap<NodeId, GpuMask> {
    let own = job.allocation.and_then(|own| cluster.allocations.get(own));
    let tasks = own.iter().flat_map(|own| &own.tasks);
    let held = job.hold.iter().flat_map(|hold| hold.places.iter().copied());
    let places: Vec<Place> =
        tasks.map(|task| Place { node: task.node, gpus: task.gpus }).chain(held).collect();
    let nodes = reach(cluster, job.spec.shape.nodes.exclusive, &places).into_iter();
    let mut masks: BTreeMap<_, _> = nodes.map(|node| (node, GpuMask::NONE)).collect();
    for place in places {
        masks.entry(place.node).and_modify(|own| *own = own.or(place.gpus));
    }
    masks.extend(job.spares.iter().map(|node| (*node, GpuMask(u64::MAX))));
    masks
}
