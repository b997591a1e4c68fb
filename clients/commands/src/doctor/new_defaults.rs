//! Names the settings that the previous release accepted and that this release refuses, so that an operator can change
//! them before a restart. It relies only on what the previous release's processes and replicas reveal.

use std::{collections::BTreeSet, net::ToSocketAddrs as _};

use rowen_api::v1::{AccountUpgrade, Accounts, Filler, FillerSpec};

use rowen_views::words::shortened;

use super::finding::{Check, Finding};

const CHECK: Check = Check("new-defaults");

/// The words of a gateway's command line, and where the operator changes them.
pub(super) struct GatewayFlags {
    pub(super) words: Vec<String>,
    pub(super) place: String,
}

/// Checks this machine. The cluster cannot check gateways, because it learns only their public URLs.
pub(super) fn of_machine(gateways: &[GatewayFlags]) -> Vec<Finding> {
    let problems = gateways.iter().filter_map(plain_http).collect();
    CHECK.or_ok(problems, "this release refuses none of this machine's settings")
}

/// Checks a cluster.
pub(crate) fn of_cluster(fillers: &[Filler], accounts: Option<&Accounts>) -> Vec<Finding> {
    let specs = fillers.iter().filter_map(|filler| filler.spec.as_ref());
    let mut problems: Vec<Finding> = specs.filter_map(unguarded_engine).collect();
    match accounts {
        Some(accounts) => problems.extend(accounts.upgrade.iter().flat_map(refused_users)),
        None => {
            problems.push(CHECK.skipped(
                "accounts are checked only for an operator, after the replicas are upgraded",
            ))
        }
    }
    CHECK.or_ok(problems, "this release refuses none of the cluster's settings")
}

/// For 0.6.0: its agents report neither their accounts nor `--task-user`, so each finding states its condition.
fn refused_users(upgrade: &AccountUpgrade) -> Vec<Finding> {
    let AccountUpgrade { root_nodes, other_nodes, .. } = upgrade;
    let list = |names: &[String]| shortened(&names.join(", "), 2_000);
    let mut problems = Vec::new();
    if !root_nodes.is_empty() && !upgrade.needed_accounts.is_empty() {
        problems.push(CHECK.warning(
            format!(
                "new jobs on {root_nodes} will no longer run as root, and will wait unless these accounts exist: {}",
                list(&upgrade.needed_accounts)
            ),
            "Create the accounts before the agents restart, or set ROWEN_TASK_USER=root.",
        ));
    }
    if !other_nodes.is_empty() && !upgrade.submitters.is_empty() {
        problems.push(CHECK.warning(
            format!(
                "if an agent on {other_nodes} is not root, it will refuse these users, except the one with its own name: {}",
                list(&upgrade.submitters)
            ),
            "Run the agent as root, or set ROWEN_TASK_USER to its own user.",
        ));
    }
    if !other_nodes.is_empty() && upgrade.tenants.len() > 1 {
        problems.push(CHECK.warning(
            format!(
                "if --task-user on {other_nodes} is a fixed name, it will refuse all but one of these tenants: {}",
                list(&upgrade.tenants)
            ),
            "Remove the setting, so that each tenant has its own accounts.",
        ));
    }
    if !upgrade.namesakes.is_empty() {
        problems.push(CHECK.warning(
            format!(
                "only one tenant's user will keep each of these accounts: {}",
                list(&upgrade.namesakes)
            ),
            "Rename the users, or use --task-user '{tenant}-{user}'.",
        ));
    }
    problems
}

/// Whether a gateway with these further flags refuses to listen on an address.
pub(crate) fn is_refused_http(listen: &str, flags: &[String]) -> bool {
    let has = |flag: &str| flags.iter().any(|word| word.split('=').next() == Some(flag));
    let address = || listen.to_socket_addrs().ok()?.next();
    !has("--https-cert")
        && !has("--allow-http")
        && address().is_some_and(|address| !address.ip().to_canonical().is_loopback())
}

fn plain_http(GatewayFlags { words, place }: &GatewayFlags) -> Option<Finding> {
    let mut from_flag = words.iter().flat_map(|word| word.splitn(2, '='));
    from_flag.find(|word| *word == "--listen")?;
    let listen = from_flag.next()?;
    is_refused_http(listen, words).then(|| {
        CHECK.failed(
            format!("the gateway on {listen} serves plain HTTP beyond loopback, and will refuse to start"),
            format!(
                "Before it restarts, add --https-cert and --https-key to {place}, or --allow-http if a proxy provides TLS."
            ),
        )
    })
}

/// Only a gateway's probe is certain, because a script or an image can add a middleware too.
fn unguarded_engine(spec: &FillerSpec) -> Option<Finding> {
    let words = spec.command.iter().flat_map(|part| part.split([' ', '=', '\n']));
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    let is_vllm = words.windows(2).any(|pair| pair[0].ends_with("vllm") && pair[1] == "serve")
        || words.iter().any(|word| word.starts_with("vllm.entrypoints"));
    let middleware: BTreeSet<&str> =
        words.windows(2).filter(|pair| pair[0] == "--middleware").map(|pair| pair[1]).collect();
    let is_bare = middleware.iter().all(|name| *name == "rowen.vllm.Continuation");
    (spec.serve.is_some() && is_vllm && is_bare).then(|| {
        CHECK.warning(
            format!(
                "filler {} starts vLLM without a middleware that requires its key, so its new instances will be stopped",
                spec.name
            ),
            "Add the middleware of examples/engines/vllm.yaml, and deploy the filler again.",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_hosted_vllm_without_a_middleware_is_named() {
        let check = |command: &str, is_hosted: bool, is_named: bool| {
            let serve = is_hosted.then(Default::default);
            let spec = FillerSpec { command: vec![command.into()], serve, ..Default::default() };
            assert_eq!(unguarded_engine(&spec).is_some(), is_named, "{command}");
        };
        check("exec vllm serve m", true, true);
        check("exec vllm serve m", false, false);
        check("/opt/vllm serve m --middleware=rowen.vllm.Continuation", true, true);
        check("exec llama-server", true, false);
        check(include_str!("../../../../examples/engines/vllm.yaml"), true, false);
    }
}
