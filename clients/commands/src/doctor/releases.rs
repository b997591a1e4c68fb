//! Names the agents of older releases. It uses the version that each agent last registered, so it also finds those that
//! the cluster now refuses.

use rowen_api::v1::Node;
use rowen_views::words::host_list;

use super::finding::{Check, Finding};

const CHECK: Check = Check("agent-releases");
/// The oldest release whose agents a replica accepts, as its major and minor numbers.
const OLDEST: (u32, u32) = (0, 6);

/// A failure for the agents that the cluster refuses, and a warning for the other agents that are older than this program.
pub(crate) fn findings(nodes: &[Node]) -> Vec<Finding> {
    let own = env!("CARGO_PKG_VERSION");
    let named = |is_wanted: &dyn Fn((u32, u32)) -> bool| {
        let nodes = nodes.iter().filter(|node| release(&node.agent_version).is_some_and(is_wanted));
        let names: Vec<String> = nodes.map(|node| node.name.clone()).collect();
        (!names.is_empty()).then(|| host_list(names))
    };
    let fix = format!("Restart these agents with Rowen {own}.");
    let refused = named(&|found| found < OLDEST).map(|names| {
        let message = format!("the cluster refuses agents older than 0.6.0: {names}");
        CHECK.failed(message, &fix)
    });
    let behind = named(&|found| found >= OLDEST && Some(found) < release(own))
        .map(|names| CHECK.warning(format!("agents older than {own}: {names}"), &fix));
    refused.into_iter().chain(behind).collect()
}

/// `None` for a node that has never had an agent.
fn release(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::finding::Status;

    #[test]
    fn older_agents_are_named() {
        let versions = ["0.4.0", "0.5.0", "0.6.0", env!("CARGO_PKG_VERSION"), ""];
        let node = |(number, version): (u32, &str)| Node {
            name: format!("n{number}"),
            agent_version: version.into(),
            ..Default::default()
        };
        let found = findings(&Vec::from_iter((1..).zip(versions).map(node)));
        let named = found.iter().map(|one| (one.status, one.message.rsplit(' ').next().unwrap()));
        assert!(named.eq([(Status::Failed, "n[1-2]"), (Status::Warning, "n3")]), "{found:?}");
    }
}
