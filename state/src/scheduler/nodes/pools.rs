//! Node pools, which restrict the nodes on which a queue's jobs may run. An operator defines a pool with labels, for
//! example to keep a tenant's data in one location.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{
        FieldError, NodeId, QueueId,
        reasons::Problem,
        rules::{self, Problems},
    },
    scheduler::jobs::{JobSpec, LabelRule},
};

/// The most bytes that the rules of a queue may have. Each of its jobs stores them, and those of the queues above it.
const RULES_BYTES: usize = 1_024;

/// Checks the rules of a queue, and returns the first error.
pub(crate) fn validate(labels: &[LabelRule]) -> Result<(), FieldError> {
    let mut found = Problems::default();
    LabelRule::check_all("labels", labels, &mut found);
    rules::first(found.all())?;
    let bytes: usize = labels.iter().map(LabelRule::len_bytes).sum();
    match bytes <= RULES_BYTES {
        true => Ok(()),
        false => {
            Err(FieldError::invalid("labels", Problem::LabelsTooLong { bytes, limit: RULES_BYTES }))
        }
    }
}

impl Cluster {
    /// The label rules of a queue and its ancestors.
    pub fn labels_of_queue(&self, name: &str) -> Vec<&LabelRule> {
        self.queue_line(name).into_iter().flat_map(|queue| &queue.spec.labels).collect()
    }

    /// Adds the label rules of a job's queue and its ancestors to the job. This happens on submission, so a later
    /// change of the queue does not move the job.
    pub fn in_its_pool(&self, spec: &JobSpec) -> JobSpec {
        let mut spec = spec.clone();
        if planted(Bug::PoolForgotten) {
            return spec;
        }
        for rule in self.labels_of_queue(&spec.queue) {
            if !spec.shape.nodes.labels.contains(rule) {
                spec.shape.nodes.labels.push(rule.clone());
            }
        }
        for role in spec.roles_mut() {
            let rules = role.pool.iter().flat_map(|pool| self.labels_of_queue(pool));
            *role.pool_labels = rules.cloned().collect();
        }
        spec
    }

    /// Determines which rules of the active jobs come from their queues, during the upgrade to version 3.
    pub(crate) fn count_pool_rules(&mut self) {
        let live = self.jobs.values().filter(|job| !job.state.ended());
        let counts = live.map(|job| {
            let (pool, own) = (self.labels_of_queue(&job.spec.queue), &job.spec.shape.nodes.labels);
            (job.id, own.iter().rev().take_while(|rule| pool.contains(rule)).count() as u32)
        });
        for (id, count) in counts.collect::<Vec<_>>() {
            self.jobs.get_mut(id).expect("it was just listed").pool_rules = count;
        }
    }

    /// Whether new jobs of a queue may run on a node.
    pub(crate) fn is_in_pool(&self, queue: &str, node: NodeId) -> bool {
        self.admitted(&self.labels_of_queue(queue), node)
    }

    /// For each position in the index, whether the node is closed to a queue. `None` if no node is.
    pub(crate) fn closed_to(&self, queue: QueueId) -> Option<Vec<bool>> {
        let rules = self.labels_of_queue(&self.queues.get(queue)?.spec.name);
        let is_closed = |pos| !self.admitted(&rules, self.node_at(pos).id);
        let positions = (0..self.derived.index.node_count()).map(rowen_topology::NodePos);
        (!rules.is_empty()).then(|| positions.map(is_closed).collect())
    }

    fn admitted(&self, rules: &[&LabelRule], node: NodeId) -> bool {
        let Some(pos) = self.pos_of(node).filter(|_| !rules.is_empty()) else {
            return rules.is_empty();
        };
        let record = &self.fabric.nodes[self.derived.index.node_record(pos)];
        rules.iter().all(|rule| rule.admits(&record.labels))
    }
}
