//! Observes the leader's disk and its contact with the nodes, and transfers the leadership when `handover.rs` decides
//! so. It never waits for the log, which may be the part that has stalled.

use std::{sync::Arc, time::Duration};

use rowen_api::v1::GetCheckpointRequest;
use rowen_raft::MemberStatus;
use rowen_state::model::NodeId;
use tokio::time::sleep;

use super::{
    handover::{Cause, Follower, Observation, RECENT_MS},
    hellos,
    leading::Leading,
};
use crate::{
    consensus::{log::Log, members::CAUGHT_UP_ENTRIES, timing},
    leader::state::Leader,
    mutex::lock,
    system_time::boot_ms,
};

/// Short, because a handover must finish within the agents' heartbeat timeout.
const PERIOD: Duration = Duration::from_millis(250);
/// The period when every silent node has been silent for long, so that no timeout is about to expire.
const SLOW_PERIOD: Duration = Duration::from_secs(2);

/// Runs until it is aborted at the end of the term.
pub(super) async fn run(leader: Arc<Leader>, leading: Arc<Leading>) {
    let (began_ms, mut period, mut probes_all) = (boot_ms(), PERIOD, false);
    lock(&leader.handover).begin_term(began_ms);
    loop {
        sleep(period).await;
        let (mut seen, mut answers) = (observe(&leader, &leading, began_ms), Vec::new());
        if seen.is_in_doubt() {
            // The leader's own nodes matter only if others reach a follower. Dead nodes therefore cause no traffic.
            let reached = seen.reached.iter().filter(|_| probes_all);
            let probed: Vec<u32> = seen.silent.keys().chain(reached).copied().collect();
            leader.probe(seen.silent.keys().copied().map(NodeId));
            answers = followers(&leader.log, &probed).await;
            // Nodes may connect while the followers are queried.
            seen = observe(&leader, &leading, began_ms);
        }
        probes_all = answers.iter().any(|one| seen.diverted_to(one).next().is_some());
        let decision = lock(&leader.handover).decide(&seen, &answers, boot_ms());
        let is_old = seen.silent.values().all(|silence_ms| *silence_ms > RECENT_MS);
        let is_settled = is_old && seen.is_in_doubt() && !lock(&leader.handover).is_suspected();
        period = if is_settled { SLOW_PERIOD } else { PERIOD };
        let Some((to, cause)) = decision else { continue };
        let why = match cause {
            Cause::Isolated => "more agents can reach another replica than this one",
            Cause::DiskStalled => "this replica's disk has stalled",
        };
        tracing::warn!(to = to.0, "handing over the leadership, because {why}");
        if let Err(error) = leader.log.replica.transfer_leadership(to).await {
            tracing::warn!(%error, "cannot hand over the leadership");
        }
    }
}

fn observe(leader: &Leader, leading: &Leading, began_ms: u64) -> Observation {
    let write_blocked_ms = leader.log.replica.metrics().write_blocked.as_millis() as u64;
    let (watch, hellos) = (lock(&leading.watch), lock(&leader.hellos));
    let (view, now_ms) = (leader.log.view(), boot_ms());
    let quiet_ms =
        2 * timing::in_force(&leader.log, &view).heartbeat_interval_ms(view.nodes().len());
    let mut seen = Observation { write_blocked_ms, ..Observation::default() };
    for node in hellos::sample(&view) {
        // A hello counts even if it was rejected or postponed, because it has reached the leader.
        let contact_ms = watch.contact(node).map(|one| one.last_ms).max(hellos.last_ms(node.id));
        let silence_ms = now_ms.saturating_sub(contact_ms.unwrap_or(0).max(began_ms));
        if silence_ms > quiet_ms {
            seen.silent.insert(node.id.0, silence_ms);
        } else {
            seen.reached.push(node.id.0);
        }
    }
    seen
}

async fn followers(log: &Log, probed: &[u32]) -> Vec<Follower> {
    let last_log = log.replica.metrics().last_log.unwrap_or(0);
    let can_lead = |status: &MemberStatus| {
        status.voter
            && status.member.id != log.replica.id()
            && status.matched.is_some_and(|matched| matched + CAUGHT_UP_ENTRIES >= last_log)
    };
    let ask = |MemberStatus { member, .. }| async move {
        let request = GetCheckpointRequest { probed_nodes: probed.to_vec(), ..Default::default() };
        Some((member.id, log.peers.ask(&member, request).await.ok()?, boot_ms()))
    };
    let answers = log.replica.members().into_iter().filter(can_lead).map(ask);
    let answers = futures::future::join_all(answers).await.into_iter().flatten();
    let survey = log.peers.survey(&log.replica);
    let followers = answers.map(|(id, about, at_ms)| {
        let is_sick = survey.sickness(&log.peers.sample(id)).is_some();
        let mut hellos = about.hello_ages_ms;
        // Another follower may have taken much longer to answer.
        let waited_ms = boot_ms().saturating_sub(at_ms);
        hellos.values_mut().for_each(|age_ms| *age_ms += waited_ms);
        Follower {
            id,
            is_sick,
            write_blocked_ms: about.write_blocked_ms,
            hellos,
            standbys: about.standby_nodes,
        }
    });
    followers.collect()
}
