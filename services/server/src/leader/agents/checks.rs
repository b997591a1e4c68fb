//! Keeps each agent's list of health checks current.

use std::sync::Arc;

use rowen_api::v1::NodeChecks;
use rowen_state::{
    Cluster,
    scheduler::{care::Policy, nodes::Node},
};

use crate::convert::care;

/// Identifies the checks that an agent was last sent, without a copy of them.
#[derive(Default)]
pub(super) struct SentChecks {
    policy: Option<Arc<Policy>>,
    /// Whether each check of the policy applies to the node.
    applies: Vec<bool>,
    run: Option<u64>,
    pauses_gpu_monitor: bool,
}

impl SentChecks {
    /// Returns the node's checks if they have changed.
    pub(super) fn update(&mut self, view: &Cluster, node: &Node) -> Option<NodeChecks> {
        let (policy, run) = (view.health_policy(), view.check_run(node.id).map(|run| run.id));
        let applies = || policy.checks.iter().map(|check| view.check_applies(check, node));
        let pauses_gpu_monitor = care::releases_driver(view, node);
        let is_current = self.policy.as_ref().is_some_and(|sent| Arc::ptr_eq(sent, policy))
            && self.run == run
            && self.pauses_gpu_monitor == pauses_gpu_monitor
            && applies().eq(self.applies.iter().copied());
        (!is_current).then(|| {
            *self = SentChecks {
                policy: Some(policy.clone()),
                applies: applies().collect(),
                run,
                pauses_gpu_monitor,
            };
            care::node_checks(view, node)
        })
    }
}
