//! [`Core`] combines the state and the planner, and performs no IO. The same core runs in `rowen serve`, in `rowen sim`
//! and in the `chaos` crate's simulations.

pub use rowen_placement::Planner;
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    model::{
        Effect, NodeId, Record, Replan, Reply, SegmentFile,
        codec::{self, CodecError},
        reasons::Refusal,
    },
    scheduler::nodes::Allocation,
    snapshot::SnapshotError,
};

/// The answer to a command.
pub type Answer = Result<Reply, Refusal>;

/// One replica's copy of the state.
#[derive(Clone, Debug, Default)]
pub struct Core {
    cluster: Cluster,
}

/// The results of applying one entry.
#[derive(Debug)]
pub struct Step {
    /// For the client that sent the command.
    pub answer: Answer,
    /// For the archive. Every replica writes them.
    pub records: Vec<Record>,
    /// For the billing store. Every replica writes it.
    pub segment: Option<SegmentFile>,
    /// What has to be done outside the state. Only the leader does it.
    pub effects: Vec<Effect>,
    /// Which waiting jobs may be able to start now.
    pub replan: Replan,
}

impl Core {
    /// An empty state at the newest cluster version, for simulations that do not replay an old log.
    pub fn newest() -> Self {
        Core { cluster: Cluster::newest() }
    }

    /// The state as it is now.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Applies the entry at `index`. Fails only if this build cannot read the entry. Then the replica must stop.
    pub fn apply(&mut self, index: u64, bytes: &[u8]) -> Result<Step, CodecError> {
        let entry: Entry = codec::decode(bytes)?;
        Ok(self.apply_entry(index, &entry))
    }

    /// Applies an entry that is already decoded.
    pub fn apply_entry(&mut self, index: u64, entry: &Entry) -> Step {
        let outcome = self.cluster.apply(index, entry);
        Step {
            answer: outcome.answer.expect("apply always returns a reply"),
            records: outcome.records,
            segment: outcome.segment,
            effects: outcome.effects,
            replan: outcome.replan,
        }
    }

    /// The plan of a planner that remembers nothing of earlier plans. `None`: there is nothing to do.
    pub fn plan(cluster: &Cluster) -> Option<Command> {
        Planner::default().plan(cluster, Replan::All)
    }

    /// Replaces the state by that of a snapshot.
    pub fn restore(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        self.cluster = Cluster::from_snapshot(bytes)?;
        Ok(())
    }
}

/// The tasks that should run on a node, including those that were told to end and still have time. Each comes as its
/// allocation and its rank. No other task may run there.
pub fn desired_tasks(cluster: &Cluster, node: NodeId) -> Vec<(&Allocation, usize)> {
    let Some(row) = cluster.nodes().get(node) else { return Vec::new() };
    let allocations = row.owners().into_iter().filter_map(|id| cluster.allocations().get(id));
    allocations
        // A member that waits for another role is not launched. If it must stop first, its agents report that it has ended.
        .filter(|allocation| !*allocation.service.is_deferred || allocation.stop.is_some())
        .flat_map(|allocation| {
            let ranks = cluster.ranks_on(allocation, node);
            ranks
                .filter(move |rank| allocation.tasks[*rank].phase.live())
                .map(move |rank| (allocation, rank))
        })
        .collect()
}
