//! Names the agents of older releases. It uses the version that each agent last registered, so it also finds those that
//! the cluster now refuses.

use rowen_api::v1::Node;
use rowen_server::releases::{is_refused, release};
use rowen_views::words::host_list;

use super::finding::{Check, Finding};

const CHECK: Check = Check("agent-releases");

/// A failure for the agents that the cluster refuses, and a warning for the other agents that are older than this program.
pub(crate) fn findings(nodes: &[Node]) -> Vec<Finding> {
    let own = env!("CARGO_PKG_VERSION");
    let named = |is_wanted: &dyn Fn(&str) -> bool| {
        let nodes = nodes.iter().filter(|node| is_wanted(&node.agent_version));
        let names: Vec<String> = nodes.map(|node| node.name.clone()).collect();
        (!names.is_empty()).then(|| host_list(names))
    };
    let refused = named(&is_refused).map(|names| {
        let fix = format!(
            "Run `rowen node drain '{names}'`, because a running task keeps its old shim. Then restart these agents \
             with Rowen {own}, and undrain them."
        );
        CHECK.failed(format!("the cluster refuses agents older than 0.6.0: {names}"), fix)
    });
    let is_older = |version: &str| release(version).is_some_and(|found| Some(found) < release(own));
    let behind = named(&|version| is_older(version) && !is_refused(version)).map(|names| {
        let fix = format!("Restart these agents with Rowen {own}.");
        CHECK.warning(format!("agents older than {own}: {names}"), fix)
    });
    refused.into_iter().chain(behind).collect()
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
