//! Tracks whether each node's cache contains private files, so that a node is not provisioned for a buyer before its
//! agent has deleted them. Agents also delete the files before they start any task of a buyer.

use rowen_api::v1::{CachePlan, Desired, Heartbeat};
use rowen_state::{
    Cluster,
    scheduler::{
        fillers::Filler,
        nodes::{Liveness, Node},
    },
};

/// What one agent's stream has shown about its private files.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PrivateFiles {
    /// Whether the node may have private files. `None` until the first heartbeat.
    are_present: Option<bool>,
    /// The generation of the last desired state that contained a private file.
    desired_generation: Option<u64>,
    /// The number of the last cache plan that contained a private file.
    plan: Option<u64>,
    /// Whether a heartbeat has reported private files since the last update of the desired state.
    is_reported: bool,
}

impl PrivateFiles {
    /// Records a desired state that is sent to the agent.
    pub(super) fn desire(&mut self, desired: &Desired) {
        let files = desired.tasks.iter().flat_map(|task| &task.cache);
        if files.filter_map(|keyed| keyed.file.as_ref()).any(|file| file.private) {
            (self.are_present, self.desired_generation) = (Some(true), Some(desired.generation));
        }
    }

    /// Records a cache plan that is sent to the agent.
    pub(super) fn plan(&mut self, plan: &CachePlan) {
        if plan.prefetch.iter().filter_map(|keyed| keyed.file.as_ref()).any(|file| file.private) {
            (self.are_present, self.plan) = (Some(true), Some(plan.seq));
        }
    }

    /// An agent can start a download until it has received a later desired state, whatever its heartbeat says.
    pub(super) fn observe(&mut self, heartbeat: &Heartbeat) {
        let may_download = self.desired_generation.is_some_and(|last| heartbeat.generation <= last)
            || self.plan.is_some_and(|last| heartbeat.cache_plan <= last);
        self.are_present = Some(heartbeat.has_private_files || may_download);
        self.is_reported = heartbeat.has_private_files;
    }

    /// Returns true once for each heartbeat that reports private files.
    pub(super) fn take_reported(&mut self) -> bool {
        std::mem::take(&mut self.is_reported)
    }
}

/// Whether provisioning a node for its lease has to wait for the deletion of private files. `files` is `None` if the
/// node's agent is not connected.
pub(super) fn may_be_present(files: Option<PrivateFiles>, view: &Cluster, node: &Node) -> bool {
    files.and_then(|files| files.are_present).unwrap_or_else(|| {
        // An earlier attempt to provision the node may have removed its agent, which then never reports again.
        let is_removed = view.commerce().lease_on(node).is_some_and(|lease| lease.removes_agent);
        // Cached files outlive their filler, so a node that is up must report first.
        node.liveness == Liveness::Up
            || (!is_removed && view.fillers().values().any(has_private_files))
    })
}

fn has_private_files(filler: &Filler) -> bool {
    let specs = [&filler.spec, filler.settings()];
    specs.iter().flat_map(|spec| &spec.serving.cache).any(|file| *file.private)
}

#[cfg(test)]
mod tests {
    use rowen_api::v1::{CachedFile, DesiredTask, KeyedFile};

    use super::*;

    #[test]
    fn a_private_prefetch_counts_until_the_agent_has_a_later_plan() {
        let file = Some(CachedFile { private: true, ..Default::default() });
        let prefetch = vec![KeyedFile { file, ..Default::default() }];
        let mut files = PrivateFiles::default();
        files.plan(&CachePlan { seq: 2, for_buyer: false, prefetch });
        for (cache_plan, expect) in [(1, true), (2, true), (3, false)] {
            files.observe(&Heartbeat { cache_plan, ..Default::default() });
            assert_eq!(files.are_present, Some(expect));
        }
    }

    #[test]
    fn only_a_heartbeat_after_the_last_private_task_shows_that_the_files_are_gone() {
        let file = Some(CachedFile { private: true, ..Default::default() });
        let task = DesiredTask {
            cache: vec![KeyedFile { file, ..Default::default() }],
            ..Default::default()
        };
        let mut files = PrivateFiles::default();
        files.desire(&Desired { generation: 5, tasks: vec![task], ..Default::default() });
        files.desire(&Desired { generation: 6, for_buyer: true, ..Default::default() });
        let mut after = |generation, has_private_files| {
            files.observe(&Heartbeat { generation, has_private_files, ..Default::default() });
            files.are_present
        };
        assert_eq!([after(4, false), after(5, false), after(6, true)], [Some(true); 3]);
        assert_eq!(after(6, false), Some(false));
    }
}
