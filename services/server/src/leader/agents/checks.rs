//! Keeps each agent's list of health checks current.

use std::sync::Arc;

use rowen_api::v1::{ServerMessage, server_message::Kind};
use rowen_state::{Cluster, NodeId};

use super::{SentChecks, Sessions};
use crate::convert::care;

impl Sessions {
    /// Sends a node its checks, if they have changed.
    pub(crate) fn send_checks(&self, view: &Cluster, id: NodeId) {
        let Some(node) = view.nodes().get(id) else { return };
        let (policy, run) = (view.health_policy(), view.check_run(id).map(|run| run.id));
        let applies = policy.checks.iter().map(|check| view.check_applies(check, node)).collect();
        let mut attached = self.attached();
        let Some(session) = attached.nodes.get_mut(&id).filter(|one| one.machine.runs_checks)
        else {
            return;
        };
        let is_current = |sent: &SentChecks| {
            sent.applied >= view.applied()
                || (Arc::ptr_eq(&sent.policy, policy) && sent.applies == applies && sent.run == run)
        };
        if session.checks.as_ref().is_some_and(is_current) {
            return;
        }
        session.checks =
            Some(SentChecks { applied: view.applied(), policy: policy.clone(), applies, run });
        let kind = Some(Kind::Checks(care::node_checks(view, node)));
        if session.sender.try_send(Ok(ServerMessage { kind })).is_err() {
            attached.nodes.remove(&id); // Otherwise, a task could start without its prolog.
        }
    }
}
