//! Decides which desired state changes must be sent to a node immediately.
//!
//! When a task finishes, it is removed from the node's desired state, and the agent only has to discard its record.
//! Such changes can be deferred. Under load they make up half of all changes, and the next task for the same GPU
//! usually follows within milliseconds, so one message can carry both. This module performs no IO and does not decide
//! which tasks a node runs.

use std::collections::{BTreeMap, BTreeSet};

use rowen_state::{
    Cluster,
    commerce::Commerce,
    model::{AllocationId, NodeId},
};

use crate::core::desired_tasks;

/// What an agent has to do about a task: the allocation and the rank of the task, whether it must end,
/// the number of a step to start in it, and whether its sources are unresolved. For an SSH server, the number counts
/// revocations and new internal keys.
type Act = (AllocationId, usize, bool, Option<u32>, bool);

/// Remembers what each node was last sent.
#[derive(Debug, Default)]
pub(crate) struct PushFilter {
    nodes: BTreeMap<NodeId, Vec<Act>>,
    /// Nodes with a change that they have not been sent yet.
    later: BTreeSet<NodeId>,
}

impl PushFilter {
    /// Returns those of the `changed` nodes that must hear of their change now. The others are kept for
    /// [`PushFilter::postponed`].
    pub(crate) fn urgent(
        &mut self,
        view: &Cluster,
        changed: impl IntoIterator<Item = NodeId>,
    ) -> Vec<NodeId> {
        let mut now = Vec::new();
        for node in changed {
            let acts = desired_tasks(view, node).into_iter();
            let acts: Vec<Act> = acts
                .flat_map(|(allocation, rank)| {
                    let steps = view.steps_on(allocation, rank as u32);
                    let steps = steps.map(|(step, _)| Some(step.id.number)).chain([None]);
                    let (id, stops) = (allocation.id, allocation.stop.is_some());
                    let is_unresolved = view.unresolved_files(allocation).next().is_some();
                    steps.map(move |step| (id, rank, stops, step, is_unresolved))
                })
                .chain(ssh(view, node))
                .collect();
            let before = self.nodes.entry(node).or_default();
            // A task's pod can change at any time, and the kubelet then waits for the agent.
            let has_pods = || {
                acts.iter().any(|(id, ..)| {
                    view.allocations().get(*id).is_some_and(|own| own.service.pods.is_some())
                })
            };
            if acts.iter().all(|act| before.contains(act)) && !has_pods() {
                self.later.insert(node);
            } else {
                self.later.remove(&node);
                now.push(node);
            }
            *before = acts;
        }
        now
    }

    /// Returns all nodes whose change was kept back.
    pub(crate) fn postponed(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.later)
    }
}

fn ssh(view: &Cluster, node: NodeId) -> Option<Act> {
    let node = view.nodes().get(node).filter(|_| !view.commerce().leases().is_empty())?;
    let allocation = node.sold.as_ref()?.live_ssh()?.allocation;
    let secrets = view.commerce().lease_on(node).map(|lease| *lease.secrets);
    let changes = secrets.map(|own| own.revocations.wrapping_add(own.peer_replacements));
    Some((allocation, 0, Commerce::ssh_ends_ms(view, node).is_some(), changes, false))
}

#[cfg(test)]
mod tests {
    use rowen_state::{
        command::{Command, Entry},
        model::JobId,
        scheduler::nodes::{TaskPhase, TaskReport},
    };

    use super::*;
    use crate::{convert, core::Core};

    const NODE: NodeId = NodeId(1);

    fn apply(core: &mut Core, command: Command) {
        let entry = Entry { at_ms: 1_000, principal: "test".into(), request: None, command };
        let index = core.cluster().applied() + 1;
        core.apply_entry(index, &entry).answer.expect("the command is right");
    }

    /// One node of two GPUs, and two jobs on it.
    fn two_jobs() -> Core {
        let mut core = Core::default();
        let fabric = rowen_topology::drawing::parse("block a: n1 x2");
        apply(&mut core, Command::SetFabric(fabric.expect("it is a drawing")));
        let gpu = |ordinal| rowen_api::v1::Gpu { ordinal, healthy: true, ..Default::default() };
        let hello = rowen_api::v1::Hello {
            boot_id: "boot".into(),
            gpus: (0..2).map(gpu).collect(),
            ..Default::default()
        };
        apply(&mut core, Command::NodeUp(convert::node_report(NODE, &hello).expect("a hello")));
        for _ in 0..2 {
            let spec = rowen_api::v1::JobSpec {
                name: "job".into(),
                workers: 1,
                resources: Some(rowen_api::v1::Resources { gpus: 1, ..Default::default() }),
                command: vec!["true".into()],
                ..Default::default()
            };
            let spec = convert::job_spec_from_proto(spec).expect("a job");
            apply(&mut core, Command::SubmitJob(spec));
        }
        let plan = Core::plan(core.cluster()).expect("they fit");
        apply(&mut core, plan);
        core
    }

    fn exits(core: &mut Core) {
        let allocation = core.cluster().allocations().values().next().expect("it runs");
        let report = TaskReport {
            node: NODE,
            allocation: allocation.id,
            rank: 0,
            epoch: allocation.epoch,
            phase: TaskPhase::Exited { code: 0 },
            port: 0,
            message: String::new(),
            usage: None,
            instance: None,
            ended_ms: Default::default(),
            steps: Default::default(),
            cause: None.into(),
        };
        apply(core, Command::Report(vec![report]));
    }

    #[test]
    fn a_start_and_a_stop_are_news_and_an_end_can_wait() {
        let mut core = two_jobs();
        let mut filter = PushFilter::default();
        assert_eq!(filter.urgent(core.cluster(), [NODE]), [NODE], "two tasks start");
        assert_eq!(filter.urgent(core.cluster(), [NODE]), [], "as it was told");
        assert_eq!(filter.postponed(), [NODE].into());
        exits(&mut core);
        assert_eq!(filter.urgent(core.cluster(), [NODE]), [], "one is over");
        apply(&mut core, Command::CancelJob(JobId(2)));
        assert_eq!(filter.urgent(core.cluster(), [NODE]), [NODE], "the other has to end");
        assert_eq!(filter.postponed(), [].into(), "one push was enough for both");
        exits(&mut core);
        assert_eq!(filter.urgent(core.cluster(), [NODE]), []);
        assert_eq!(filter.postponed(), [NODE].into(), "it is told in the end");
        assert_eq!(filter.postponed(), [].into());
    }
}
