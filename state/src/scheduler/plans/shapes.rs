//! Validates a decision's placement against the gang's group, spread and node constraints, as defined by
//! [`crate::scheduler::jobs::Shape`]. This module never searches for a better placement.

use std::collections::{BTreeMap, BTreeSet};

use rowen_planted::{Bug, planted};
use rowen_topology::{DomainId, Level, NodePos};

use crate::{
    Cluster,
    model::{AllocationId, JobId, NodeId, Place, reasons::Misfit},
    scheduler::{
        jobs::{Group, LabelRule, Shape, Spread},
        nodes::{Allocation, Node, Owner},
    },
};

impl Cluster {
    /// Checks that places satisfy a gang's required shape. The caller checks that they are free, and preferences are
    /// not checked.
    pub(crate) fn check_shape(
        &self,
        id: JobId,
        places: &[Place],
        victims: &[AllocationId],
    ) -> Result<(), Misfit> {
        let shape = &self.jobs.get(id).ok_or(Misfit::JobGone(id))?.spec.shape;
        if !planted(Bug::GroupsForgotten) {
            self.check_groups(shape, places)?;
        }
        for place in places {
            let node = self.nodes.get(place.node).ok_or(Misfit::NodeGone(place.node))?;
            if !self.admits(shape, node) {
                return Err(Misfit::NodeUnsuitable(node.id));
            }
        }
        for near in self.wanted(id, places) {
            let node = self.nodes.get(near).ok_or(Misfit::NodeGone(near))?;
            if shape.nodes.exclusive.is_some() && !self.is_empty_but_for(id, node, victims) {
                return Err(Misfit::NodeTaken(near));
            }
        }
        Ok(())
    }

    fn check_groups(&self, shape: &Shape, places: &[Place]) -> Result<(), Misfit> {
        for Group { workers, level, .. } in shape.groups.iter().filter(|group| !group.preferred) {
            for group in places.chunks(*workers as usize) {
                self.check_level(*level, group)?;
            }
        }
        shape.spread.iter().try_for_each(|spread| self.check_spread(*spread, places))
    }

    /// The nodes of `places`. If the gang wants NVLink domains for itself, these are all nodes of the domains.
    pub(crate) fn wanted(&self, id: JobId, places: &[Place]) -> BTreeSet<NodeId> {
        self.around(id, places.iter().map(|place| place.node))
    }

    /// The nodes of an allocation. If it is a gang that wants NVLink domains for itself, these are all nodes of the
    /// domains.
    pub(crate) fn reach(&self, allocation: &Allocation) -> BTreeSet<NodeId> {
        let nodes = allocation.tasks.iter().map(|task| task.node);
        match allocation.owner {
            Owner::Gang { job, .. } => self.around(job, nodes),
            Owner::Instance { .. } => nodes.collect(),
        }
    }

    fn around(&self, id: JobId, nodes: impl Iterator<Item = NodeId>) -> BTreeSet<NodeId> {
        self.around_at(self.jobs.get(id).and_then(|job| job.spec.shape.nodes.exclusive), nodes)
    }

    /// These nodes, or all nodes of their domains of a wider level.
    pub(crate) fn around_at(
        &self,
        level: Option<Level>,
        nodes: impl Iterator<Item = NodeId>,
    ) -> BTreeSet<NodeId> {
        let Some(level) = level.filter(|level| *level < Level::Node) else {
            return nodes.collect();
        };
        let domains: BTreeSet<DomainId> =
            nodes.filter_map(|node| self.domain_of(node, level)).collect();
        domains.into_iter().flat_map(|domain| self.nodes_in(domain)).map(|node| node.id).collect()
    }

    fn check_spread(
        &self,
        Spread { workers, level }: Spread,
        places: &[Place],
    ) -> Result<(), Misfit> {
        let mut counts: BTreeMap<Option<DomainId>, u32> = BTreeMap::new();
        for place in places {
            *counts.entry(self.domain_of(place.node, level)).or_default() += 1;
        }
        match counts.values().max() {
            Some(most) if *most > workers => Err(Misfit::TooClose { workers: *most, level }),
            _ => Ok(()),
        }
    }

    pub(crate) fn domain_of(&self, node: NodeId, level: Level) -> Option<DomainId> {
        self.pos_of(node).map(|pos| self.derived.index.domain_of(pos, level))
    }

    /// Whether the node has a GPU model and labels that the shape allows.
    pub(crate) fn admits(&self, shape: &Shape, node: &Node) -> bool {
        let Some(pos) = self.pos_of(node.id) else { return false };
        let record = &self.fabric.nodes[self.derived.index.node_record(pos)];
        shape.nodes.admits(&node.gpu_model, &record.labels)
            && shape.nodes.admits_name(&node.name)
            && node.takes_jobs()
            && node.accepts(*shape.nodes.pod_class)
            && shape.nodes.within.as_ref().is_none_or(|domain| domain.contains(self.index(), pos))
    }

    /// Whether the labels of a node keep a rule.
    pub(crate) fn has_label(&self, node: NodeId, rule: &LabelRule) -> bool {
        let record = self.pos_of(node).map(|pos| self.derived.index.node_record(pos));
        record.is_some_and(|record| rule.admits(&self.fabric.nodes[record].labels))
    }

    /// The name of the domain that holds a node. `kind` is a level of the fabric, `rack`, or a kind of failure domain.
    pub fn failure_domain(&self, node: NodeId, kind: &str) -> Option<&str> {
        let (index, pos) = (&self.derived.index, self.pos_of(node)?);
        let record = &self.fabric.nodes[index.node_record(pos)];
        match Level::ALL.into_iter().find(|level| level.as_str() == kind) {
            Some(level) => Some(&index.domain(index.domain_of(pos, level)).name),
            None if kind == "rack" => Some(&record.rack),
            None => record.failure_domains.get(kind).map(String::as_str),
        }
    }

    fn is_empty_but_for(&self, id: JobId, node: &Node, victims: &[AllocationId]) -> bool {
        let owners = node.owners();
        node.holders().is_empty()
            && self.spare_of(node.id).is_none_or(|other| other == id)
            && owners.iter().all(|owner| victims.binary_search(owner).is_ok())
    }

    /// A gang that wants NVLink domains for itself, and shares one with others. This can only happen after a change of
    /// the fabric.
    pub(crate) fn crowded(&self) -> Option<JobId> {
        let wide = self.derived.exclusive.iter().take_while(|(level, _)| *level < Level::Node);
        wide.map(|(_, id)| *id).find(|id| {
            let Some(job) = self.jobs.get(*id) else { return false };
            let own = job.allocation.and_then(|own| self.allocations.get(own));
            let tasks = own.iter().flat_map(|own| &own.tasks).filter(|task| !task.released);
            let tasks = tasks.map(|task| Place { node: task.node, gpus: task.gpus });
            let held = job.hold.iter().flat_map(|hold| hold.places.iter().copied());
            let others = |node: &Node| {
                node.owners().into_iter().any(|owner| Some(owner) != job.allocation)
                    || node.holders().into_iter().any(|holder| holder != *id)
            };
            let near = self.wanted(*id, &tasks.chain(held).collect::<Vec<_>>()).into_iter();
            near.filter_map(|node| self.nodes.get(node)).any(others)
        })
    }

    /// The nodes of a domain.
    pub(crate) fn nodes_in(&self, domain: DomainId) -> impl Iterator<Item = &Node> {
        let nodes = self.derived.index.domain(domain).nodes.clone();
        nodes.map(|pos| self.node_at(NodePos(pos)))
    }

    /// Whether a gang that is exclusive on the node or its NVLink domain runs there or has a pending placement there.
    /// No other workload can then use the node. Gangs in the sorted list `leaving` are ignored.
    pub fn is_taken_whole(&self, node: &Node, leaving: &[AllocationId]) -> bool {
        let exclusive = self.derived.exclusive.get_min();
        let Some((widest, _)) = exclusive.filter(|_| !planted(Bug::ExclusiveShared)) else {
            return false;
        };
        let levels = [Level::Node, Level::Nvlink].into_iter().filter(|level| level >= widest);
        let domains = levels.filter_map(|level| self.domain_of(node.id, level));
        domains.into_iter().any(|domain| {
            self.nodes_in(domain).any(|near| self.has_alone(near, domain.level, leaving))
        })
    }

    /// Gangs that are not on this node, but want its NVLink domain for themselves: the allocations on other nodes of
    /// the domain, and the jobs that have GPUs held there.
    pub fn shut_by(&self, node: &Node) -> (BTreeSet<AllocationId>, BTreeSet<JobId>) {
        let (mut owners, mut holders) = (BTreeSet::new(), BTreeSet::new());
        let wide = |job| self.derived.exclusive.contains(&(Level::Nvlink, job));
        if self.derived.exclusive.get_min().is_none_or(|(level, _)| *level >= Level::Node) {
            return (owners, holders); // this is called whenever a task ends, and hardly any cluster has such gangs
        }
        let domain = self.domain_of(node.id, Level::Nvlink);
        for near in domain.into_iter().flat_map(|domain| self.nodes_in(domain)) {
            owners.extend(near.owners().into_iter().filter(|id| {
                let owner = self.allocations.get(*id).map(|allocation| allocation.owner);
                matches!(owner, Some(Owner::Gang { job, .. }) if wide(job))
            }));
            holders.extend(near.holders().into_iter().filter(|job| wide(*job)));
        }
        let (own, held) = (node.owners(), node.holders());
        owners.retain(|owner| !own.contains(owner));
        holders.retain(|holder| !held.contains(holder));
        (owners, holders)
    }

    /// Marks all nodes of a gang's exclusive NVLink domains as changed, because the gang's start and end change their
    /// capacity.
    pub(crate) fn touch_around(&mut self, id: JobId, nodes: impl IntoIterator<Item = NodeId>) {
        let level = self.jobs.get(id).and_then(|job| job.spec.shape.nodes.exclusive);
        let Some(level) = level.filter(|level| *level < Level::Node) else { return };
        let domains = nodes.into_iter().filter_map(|node| self.domain_of(node, level));
        for domain in domains.collect::<BTreeSet<_>>() {
            for node in self.nodes_in(domain).map(|node| node.id).collect::<Vec<_>>() {
                self.nodes.touch(node);
            }
        }
    }

    /// Whether a gang that wants the domain of this level for itself is on the node, or has GPUs held there. Gangs
    /// among `leaving` do not count.
    fn has_alone(&self, node: &Node, level: Level, leaving: &[AllocationId]) -> bool {
        let exclusive = |job| self.derived.exclusive.contains(&(level, job));
        let owns = |id| match self.allocations.get(id).map(|allocation| allocation.owner) {
            Some(Owner::Gang { job, .. }) => exclusive(job) && leaving.binary_search(&id).is_err(),
            _ => false,
        };
        node.owners().into_iter().any(owns) || node.holders().into_iter().any(exclusive)
    }
}
