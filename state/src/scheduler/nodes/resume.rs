//! Decides whether an agent can reconnect without a log entry, which is the case if `NodeUp` would change nothing but
//! the record of the connection. After a leader change, that is true of almost every node.

use crate::{
    Cluster,
    model::{Earlier, Part},
    scheduler::nodes::{Liveness, Node, NodeReport, TaskPhase, TaskReport},
};

impl Cluster {
    /// Whether the state already contains everything in an agent's report. Usage and probe results are not compared,
    /// because the agent sends their changes again until they are acknowledged.
    pub fn is_resumable(&self, report: &NodeReport) -> bool {
        let Some(node) = self.nodes.get(report.node) else { return false };
        let NodeReport { boot_id, addr, ports, simulated, version, folder, witness, .. } = report;
        self.has(Earlier::NodeBatches)
            && self.may_come(report).is_ok()
            && node.liveness == Liveness::Up
            && (&node.boot_id, &node.addr, &node.ports) == (boot_id, addr, ports)
            && (&node.simulated, &node.version, &node.folder) == (simulated, version, folder)
            && node.witnessing.own == **witness
            && !node.witnessing.is_awaited
            && !self.is_absent_since_restore(node)
            && self.unsure_gangs_on(node.id).is_empty()
            && self.has_no_gpu_faults(node, report)
            && self.has_same_tasks(node, &report.tasks)
            && self.has_same_ssh(node, &report.tasks)
    }

    /// A report about a GPU that has a fault history is always logged, because it counts toward the GPU's recovery.
    fn has_no_gpu_faults(&self, node: &Node, report: &NodeReport) -> bool {
        let faults = self.health.rows();
        (0..node.gpus.len() as u16).all(|gpu| {
            report.healthy.contains(gpu.into())
                && (faults.is_empty()
                    || !faults.contains_key(&Part::Gpu { node: node.name.clone(), gpu }))
        })
    }

    fn has_same_tasks(&self, node: &Node, reports: &[TaskReport]) -> bool {
        let mut allocations = node.owners().into_iter().filter_map(|id| self.allocations.get(id));
        allocations.all(|own| {
            self.ranks_on(own, node.id).all(|rank| {
                let is_its =
                    |one: &&TaskReport| (one.allocation, one.rank as usize) == (own.id, rank);
                let reported = reports.iter().find(is_its);
                let phase = own.tasks[rank].phase;
                !phase.live() || reported.map_or(TaskPhase::Bound, |one| one.phase) == phase
            })
        })
    }

    fn has_same_ssh(&self, node: &Node, reports: &[TaskReport]) -> bool {
        let Some(ssh) = node.sold.as_ref().and_then(|tenure| tenure.live_ssh()) else {
            return true;
        };
        match reports.iter().find(|one| one.allocation == ssh.allocation) {
            Some(reported) => reported.phase.up() && ssh.port == Some(reported.port),
            None => ssh.port.is_none(),
        }
    }
}
