//! Shows Rowen's state in Kubernetes: why pods are waiting, and which nodes are out of service.

use std::sync::Arc;

use k8s_openapi::jiff::Timestamp;

use rowen_api::v1;

use super::{Round, Write};
use crate::{
    pod::{Pod, controller, unix_ms},
    request::WaitingPod,
};

pub(crate) const NODE_CONDITION: &str = "RowenUnavailable";
/// A pod that starts within this time receives no report, which saves two writes.
const QUIET_MS: u64 = 3_000;
/// The shortest time between two reports for one pod.
const UPDATE_MS: u64 = 10_000;
/// An unchanged report is repeated after this time, because events expire after an hour.
const REPEAT_MS: u64 = 30 * 60_000;
const MESSAGE_BYTES: usize = 1_024;

impl<'a> Round<'a> {
    /// Reports a wait that more nodes would not end.
    pub(super) fn report(&mut self, pod: &Arc<Pod>, message: &str) {
        self.report_wait(pod, message, false);
    }

    /// For an expected pod, the first message of the round goes to its owner.
    fn report_wait(&mut self, pod: &Arc<Pod>, message: &str, needs_nodes: bool) {
        let message = &message[..message.floor_char_boundary(MESSAGE_BYTES)];
        if pod.uid.is_empty() {
            let owner = controller(&pod.meta).map(|owner| owner.uid.clone());
            self.reasons.entry(owner.unwrap_or_default()).or_insert_with(|| message.into());
            return;
        }
        let last = pod.condition("PodScheduled");
        let due_ms = match last.and_then(|last| {
            let has_reason = (last.reason.as_deref() == Some("Unschedulable")) == needs_nodes;
            let message = last.message.as_deref().filter(|_| has_reason);
            Some((unix_ms(last.last_probe_time.as_ref()?), message))
        }) {
            None => pod.created_ms() + QUIET_MS,
            Some((at_ms, last)) => {
                at_ms + if last == Some(message) { REPEAT_MS } else { UPDATE_MS }
            }
        };
        if due_ms <= self.input.now_ms {
            let (pod, message) = (pod.clone(), message.into());
            self.plan.writes.push(Write::Report { pod, message, needs_nodes });
        }
    }

    /// Reports nothing while the group's pods are still being created.
    pub(super) fn report_all(&mut self, members: &[WaitingPod<'a>], message: &str) {
        if members.iter().all(|one| one.pod.created_ms() + QUIET_MS <= self.input.now_ms) {
            members.iter().for_each(|one| self.report(one.pod, message));
        }
    }

    pub(super) fn report_queued(
        &mut self,
        members: &[WaitingPod<'a>],
        subject: &str,
        workload: &v1::PodWorkload,
    ) {
        if workload.reason.is_empty() {
            return;
        }
        let start = Timestamp::from_second(workload.start_ms.div_ceil(1_000) as i64)
            .ok()
            .filter(|_| workload.start_ms > 0);
        for WaitingPod { pod, demand, .. } in members {
            let nodes = self.nodes.fit(demand, 1).describe();
            let start = start.map(|at| format!("expected to start by {at}"));
            let parts: Vec<_> = [Some(format!("{subject}: {}", workload.reason)), start, nodes]
                .into_iter()
                .flatten()
                .collect();
            self.report_wait(pod, &parts.join("; "), workload.needs_nodes.unwrap_or(true));
        }
    }

    pub(super) fn report_nodes(&mut self) {
        for (node, rowen) in self.nodes.shared() {
            let (status, reason) = if rowen.unavailable.is_empty() {
                ("False", "InService")
            } else {
                ("True", &*rowen.unavailable)
            };
            let last = node
                .status
                .iter()
                .flat_map(|status| &status.conditions)
                .flatten()
                .find(|one| one.type_ == NODE_CONDITION);
            let shown = last.map(|last| {
                (last.reason.as_deref().unwrap_or(""), last.message.as_deref().unwrap_or(""))
            });
            // A node that has always been in service needs no condition.
            if shown.unwrap_or(("InService", "")) != (reason, &rowen.reason) {
                let (node, reason, message) =
                    (rowen.name.clone(), reason.into(), rowen.reason.clone());
                self.plan.writes.push(Write::NodeCondition { node, status, reason, message });
            }
        }
    }
}
