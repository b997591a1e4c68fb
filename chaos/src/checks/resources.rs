//! Checks that each job receives the resources it requested. The state must store the submitted spec, and the GPUs,
//! cores, memory and topology of each allocation must satisfy it. The check uses simple counting and shares no code
//! with the planner or with apply.

use std::collections::BTreeMap;

use rowen_state::{
    Cluster,
    command::Command,
    model::{JobId, NodeId, Reply, reasons::Refusal},
    scheduler::{
        jobs::{JobSpec, Text},
        nodes::{Allocation, Owner},
    },
};
use rowen_topology::{DomainId, Level};

use crate::checks::users;

/// The spec with which each job was submitted, according to the log.
#[derive(Debug, Default)]
pub(crate) struct Asked(BTreeMap<JobId, JobSpec>);

impl Asked {
    /// Records a submission, and compares it with the spec that the state stored.
    pub(crate) fn go_on(
        &mut self,
        cluster: &Cluster,
        command: &Command,
        answer: &Result<Reply, Refusal>,
    ) -> Option<String> {
        let (Command::SubmitJob(asked), Ok(Reply::Job(id))) = (command, answer) else {
            return None;
        };
        if self.0.insert(*id, asked.clone()).is_some() {
            return None; // This is a duplicate request, and the queue's rules may have changed since.
        }
        let stored = &cluster.jobs().get(*id)?.spec;
        // Expect three differences: the user comes from the certificate, the queue adds its label rules, and scripts
        // and environments are stored separately.
        let mut expect = JobSpec { user: stored.user.clone(), ..asked.clone() };
        *expect.shape.nodes.within = None; // A rerun is not bound to the site of its original.
        for (asked, kept) in [
            (&mut expect.run.script, &stored.run.script),
            (&mut expect.run.environment, &stored.run.environment),
        ] {
            if let (Some(Text::Whole(whole)), Some(Text::Stored(id))) = (&*asked, kept)
                && cluster.text(*id).is_some_and(|text| **text == **whole)
            {
                asked.clone_from(kept);
            }
        }
        let line = cluster.queue_line(&asked.queue);
        for rule in line.iter().flat_map(|queue| &queue.spec.labels) {
            if !expect.shape.nodes.labels.contains(rule) {
                expect.shape.nodes.labels.push(rule.clone());
            }
        }
        // A job whose parent has already failed finishes on submission, and its stored texts are removed.
        if **stored != expect && !cluster.jobs().get(*id)?.state.ended() {
            return Some(format!("job {id} requested {expect:?}, but has {stored:?}"));
        }
        let most = line.iter().filter_map(|queue| queue.spec.max_priority).min();
        let beyond = most.is_some_and(|most| asked.priority > most);
        let by_user = users::of(command).is_some();
        (beyond && by_user).then(|| format!("job {id} has a priority of {}", asked.priority))
    }

    /// Forgets the jobs after `last`, which is the last job in a restored backup.
    pub(crate) fn go_back(&mut self, last: JobId) {
        self.0.retain(|id, _| *id <= last);
    }

    /// Checks a new allocation against its job's request, and describes any violation.
    pub(crate) fn check(&self, cluster: &Cluster, allocation: &Allocation) -> Option<String> {
        let Owner::Gang { job, .. } = allocation.owner else { return None };
        let asked = self.0.get(&cluster.jobs().get(job)?.turn())?;
        let row = cluster.jobs().get(job)?;
        let member = row.replica_index().map(|index| asked.replica(index.role, None));
        let asked = member.as_ref().unwrap_or(asked);
        let text = |text: &Option<Text>| match text {
            Some(Text::Stored(id)) => cluster.text(*id).map(|text| text.to_string()),
            Some(Text::Whole(text)) => Some(text.clone()),
            None => None,
        };
        if text(&cluster.jobs().get(job)?.spec.run.script) != text(&asked.run.script) {
            return Some(format!("job {job} starts without its script"));
        }
        let nodes: Vec<NodeId> = allocation.tasks.iter().map(|task| task.node).collect();
        for task in &allocation.tasks {
            let node = cluster.nodes().get(task.node)?;
            if task.gpus.count() != asked.resources.place_gpus() {
                return Some(format!("job {job} received {:?} for a worker", task.gpus));
            }
            if asked.resources.gpu_model.as_ref().is_some_and(|model| *model != node.gpu_model) {
                return Some(format!("job {job} received GPUs of model {}", node.gpu_model));
            }
            let (cpus, memory_mib) = claimed(cluster, task.node);
            if node.cpus.is_some_and(|has| cpus > has)
                || node.memory_mib.is_some_and(|has| memory_mib > has)
            {
                return Some(format!(
                    "job {job} raises the allocated total to {cpus} cores and {memory_mib} MiB on {}",
                    node.name
                ));
            }
        }
        let domain = |node: &NodeId, level| -> Option<DomainId> {
            Some(cluster.index().domain_of(cluster.pos_of(*node)?, level))
        };
        for group in &asked.shape.groups {
            let at = |node: &NodeId| domain(node, group.level);
            let one = |ranks: &[NodeId]| ranks.iter().all(|node| at(node) == at(&ranks[0]));
            if !nodes.chunks(group.workers as usize).all(one) {
                return Some(format!("job {job} violates {group:?} on {nodes:?}"));
            }
        }
        for spread in &asked.shape.spread {
            let at = |node: &NodeId| domain(node, spread.level);
            let beside = |node| nodes.iter().filter(|other| at(other) == at(node)).count();
            if nodes.iter().any(|node| beside(node) > spread.workers as usize) {
                return Some(format!("job {job} violates {spread:?} on {nodes:?}"));
            }
        }
        let level = asked.required.unwrap_or(Level::Site);
        let first = domain(nodes.first()?, level);
        (!nodes.iter().all(|node| domain(node, level) == first))
            .then(|| format!("job {job} is not in one {level:?}: {nodes:?}"))
    }
}

/// Returns the total cores and memory (in MiB) that the tasks on a node requested.
fn claimed(cluster: &Cluster, node: NodeId) -> (u32, u64) {
    let mut sum = (0, 0);
    for allocation in cluster.allocations().values() {
        let tasks = allocation.tasks.iter().filter(|task| task.node == node && !task.released);
        let count = tasks.count() as u32;
        sum.0 += allocation.resources.cpus * count;
        sum.1 += allocation.resources.memory_mib * u64::from(count);
    }
    sum
}
