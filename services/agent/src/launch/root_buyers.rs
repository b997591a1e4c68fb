//! Whether this node can separate a buyer's jobs and SSH shells from the agent and from earlier users.
//!
//! The agent reports its policy so that the leader can reject a sale, and enforces it at every launch. Enforcement does
//! not depend on the leader, which may move a lease to this node after the sale.

use std::time::Duration;

use nix::unistd::Uid;
use rowen_api::v1::BuyerAccess;
use tokio::{task::spawn_blocking, time::timeout};

use super::accounts::Policy;
use crate::{Config, shim, user};

/// The agent renews no node lease until it has started, so it does not wait long for the name service.
const LOOKUP_LIMIT: Duration = Duration::from_secs(1);

/// Why a buyer's task does not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refused {
    #[error(
        "this node does not run a buyer's tasks as root or as the agent's user; the operator must start its agent \
         as root without `--task-user root`, or with --allow-root-buyers"
    )]
    AgentUser,
    #[error(
        "this node cannot give a buyer its own /tmp; the operator must allow its agent to create mounts, or start \
         it with --allow-root-buyers"
    )]
    Unisolated,
}

/// Whether buyers must be separated. A cluster without TLS is confined to one machine and authenticates nobody.
pub(crate) fn is_forbidden(config: &Config) -> bool {
    config.connector.credentials().is_some() && !config.allow_root_buyers
}

/// Whether a task runs as the agent's own user, which `None` also means.
pub(crate) fn is_agents(account: Option<&user::Account>) -> bool {
    account.is_none_or(|account| account.uid() == Uid::effective())
}

/// The policy to report to the leader.
pub(crate) async fn access(config: &Config) -> BuyerAccess {
    // A rule with a placeholder never resolves to root, whatever the names are.
    let is_agents = match Policy::new(config).of_any_buyer() {
        None => true,
        Some(name) if !name.may_be_root() => false,
        Some(name) => {
            match timeout(LOOKUP_LIMIT, spawn_blocking(move || user::find(&name))).await {
                Ok(Ok(Ok(account))) => is_agents(Some(&account)),
                _ => return BuyerAccess::Unspecified,
            }
        }
    };
    match is_agents {
        false if is_forbidden(config) && shim::obstacle().is_some() => BuyerAccess::Unisolated,
        true if is_forbidden(config) => BuyerAccess::RootRefused,
        _ if !is_agents || !Uid::effective().is_root() => BuyerAccess::Unprivileged,
        _ if config.allow_root_buyers => BuyerAccess::RootAllowed,
        _ => BuyerAccess::RootTolerated,
    }
}
