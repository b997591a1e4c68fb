//! Decides between a cluster and its restored successor, which has a higher incarnation.
//!
//! A replica stops for good when one of its members' addresses answers for such a successor. An agent or a gateway that
//! has seen a higher incarnation only raises a problem, because a restore drill, or a buyer with root on a node, could
//! otherwise stop the cluster. For the same reason, a restored cluster never contacts the replicas in its backup.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use rowen_planted::{Bug, planted};
use rowen_raft::restored_incarnation;
use rowen_state::scheduler::nodes::{Liveness, Node};
use rowen_topology::hostlist;
use rowen_views::words;

use super::claims::{Claims, REPORTED};
use crate::{
    config::Config,
    consensus::log::Log,
    mutex::lock,
    problem_kind::{Kind, Problem},
    system_time::boot_ms,
};

/// The time between two checks of the other members.
const PERIOD: Duration = Duration::from_secs(1);

/// The incarnation of the leader that issued this term to agents.
pub fn of_fence(term: u64) -> u64 {
    term >> 32
}

/// Whether a replica must stop because a member's address is served by a cluster with the incarnation `peer`.
/// `ignored` is the operator's override.
pub fn is_superseded(own: u64, peer: u64, ignored: Option<u64>) -> bool {
    peer > own && Some(peer) != ignored && !planted(Bug::OldReplicaContinues)
}

/// Whether this replica was started to undo a restore. It then runs no lease hook and no repair, because the nodes may
/// have the tasks and the data of the restored cluster.
pub(crate) fn is_undoing(config: &Config) -> bool {
    config.ignore_incarnation.is_some()
}

/// Refuses an agent or a gateway that has seen a higher incarnation than this cluster's. Only the leader checks this,
/// because another replica may not have received the state yet.
pub(crate) fn check_claim(
    log: &Log,
    claims: &Mutex<Claims>,
    kind: &str,
    name: &str,
    seen: u64,
) -> Result<(), String> {
    let own = log.view().meta().incarnation;
    let who = format!("{kind} {name:.64}");
    if seen <= own || !log.is_leading() {
        lock(claims).withdraw(&who);
        return Ok(());
    }
    if planted(Bug::AgentClaimStops) {
        log.stop(Superseded(seen).to_string());
    }
    lock(claims).add(who, seen, boot_ms());
    Err(format!(
        "this {kind} belongs to a restored cluster with incarnation {seen}, but the replica has the older incarnation \
         {own}; if the restore was a drill or a mistake, restart the {kind} with `--ignore-incarnation {seen}`"
    ))
}

/// The refusals that need an operator, and the nodes that have not found the restored cluster.
pub(crate) fn problems(log: &Log, config: &Config, claims: &Mutex<Claims>) -> Vec<Problem> {
    let is_restored = log.view().meta().incarnation > 1;
    let refused = log.replica.within_cluster().older_call();
    let old = refused.filter(|(_, at)| is_restored && at.elapsed() < REPORTED).map(|(cluster, _)| {
        Kind::OldReplicas.problem(format!(
            "replica {} has refused replicas from before the restore (cluster {cluster}); make sure that they are \
             stopped, and empty their data directories before they join again",
            log.replica.id().0
        ))
    });
    let claims = lock(claims).problem(boot_ms());
    let absent = (is_restored && log.is_leading()).then(|| absent_nodes(log, config));
    [old, claims, absent.flatten(), held_hooks(log, config)].into_iter().flatten().collect()
}

fn held_hooks(log: &Log, config: &Config) -> Option<Problem> {
    let has_hooks = [&config.hand_over, &config.hand_back, &config.partitions, &config.repair]
        .iter()
        .any(|hook| hook.is_some());
    (is_undoing(config) && has_hooks).then(|| {
        Kind::RestoreUnfinished.problem(format!(
            "replica {} was started with `--ignore-incarnation`, so it runs no `hand_over`, `hand_back` or `repair` \
             hook, and changes no partitions; when the agents have returned and you have saved the restored \
             cluster's data from the nodes, restart the replica without the option",
            log.replica.id().0
        ))
    })
}

fn absent_nodes(log: &Log, config: &Config) -> Option<Problem> {
    let view = log.view();
    let is_forgotten =
        |node: &Node| node.liveness == Liveness::Lost && !*node.witnessing.is_unreported;
    let absent = view
        .nodes()
        .values()
        .filter(|node| node.liveness != Liveness::Unknown && view.is_absent_since_restore(node))
        .filter(|node| !is_forgotten(node));
    let names: Vec<String> = absent.map(|node| node.name.clone()).collect();
    (!names.is_empty()).then(|| {
        Kind::RestoreUnfinished.problem(format!(
            "no agent has connected from {} since the restore; if the agents are running, they may know only old \
             addresses, so restart them with `--server {}`",
            words::shortened(&hostlist::compress(&names), 200),
            config.address()
        ))
    })
}

/// Returns the incarnation of a restored cluster as soon as that cluster has superseded this replica's.
/// `ignored` is the operator's override.
pub(crate) async fn watch(log: Arc<Log>, ignored: Option<u64>) -> u64 {
    loop {
        let (own, has_state) = {
            let view = log.view();
            (view.meta().incarnation, view.applied() > 0)
        };
        log.replica.within_cluster().set_incarnation(own);
        let members = log.replica.members();
        let others = members.iter().filter(|one| has_state && one.member.id != log.replica.id());
        let mut answers: futures::stream::FuturesUnordered<_> =
            others.map(|one| log.peers.about(&one.member, 0)).collect();
        while let Some(answer) = futures::StreamExt::next(&mut answers).await {
            if let Some(peer) = answer.err().as_ref().and_then(restored_incarnation)
                && is_superseded(own, peer, ignored)
            {
                return peer;
            }
        }
        // A replica that has just started must check as soon as it has replayed its log, before it can win an election.
        tokio::time::sleep(if has_state { PERIOD } else { PERIOD / 50 }).await;
    }
}

/// The error of a replica that the restored cluster with this incarnation has superseded.
#[derive(Debug, thiserror::Error)]
#[error(
    "this replica is from before a restore: a restored cluster with incarnation {0} has replaced its cluster. To add \
     this machine to the restored cluster, empty its data directory and join again. If the restore was a mistake, stop \
     the restored replica, and start this one with `--ignore-incarnation {0}`"
)]
pub struct Superseded(pub u64);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_higher_incarnation_that_is_not_ignored_supersedes() {
        assert!(is_superseded(1, 9, None) && is_superseded(1, 9, Some(8)));
        assert!(!is_superseded(1, 9, Some(9)));
        assert!(!is_superseded(9, 9, None) && !is_superseded(9, 1, None));
    }
}
