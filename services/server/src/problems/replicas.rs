//! Collects the problems of all replicas, so that the result does not depend on which replica was asked. It needs no leader.

use rowen_api::v1;
use rowen_raft::{MemberStatus, ReplicaId};

use super::{certificates, clocks::Clocks, local, reach};
use crate::{
    consensus::{health::Contact, peers},
    monitoring::Monitor,
    problem_kind::{Kind, Problem, messages},
    problems::maintenance,
};

/// Every replica calls the others about once a second.
const CALLS_MS: u64 = 3_000;

/// Returns the failures and the maintenance tasks. This can take a second if a replica is down.
pub(super) async fn list(monitor: &Monitor) -> (Vec<Problem>, Vec<Problem>) {
    let members = monitor.log.replica.members();
    let answers =
        futures::future::join_all(members.iter().map(|member| ask(monitor, member))).await;
    // In a partial partition, the leader reaches a majority although this replica does not.
    let follows = !monitor.log.replica.leadership().borrow().is_leader;
    let serves =
        |one: &v1::Checkpoint| !one.members.is_empty() && one.quorum_round_trip_ms.is_some();
    let is_served = follows && answers.iter().flatten().any(serves);
    let mut failures = Vec::from_iter(outage(&members, &answers).filter(|_| !is_served));
    let (has_leader, mut upkeep) = (failures.is_empty(), Vec::new());
    let times = members.iter().zip(&answers);
    let times =
        times.filter_map(|(one, answer)| Some((one.member.id.0, answer.as_ref()?.system_unix_ms)));
    let clocks = Clocks::new(monitor.log.view().now_ms(), times);
    failures.extend(clocks.cluster_ahead());
    let answered = members.iter().zip(&answers);
    let answered: Vec<_> =
        answered.filter_map(|(one, answer)| Some((one.member.id.0, answer.as_ref()?))).collect();
    failures.extend(reach::diverted(&monitor.log.view(), &answered));
    upkeep.extend(lost_redundancy(monitor, &members));
    for (MemberStatus { member, .. }, answer) in members.iter().zip(answers.iter().cloned()) {
        let name = format!("replica {} at {}", member.id.0, member.addr);
        let Some(answer) = answer else {
            let problem = certificates::of_replica(&monitor.log, &name, &member.addr)
                .or_else(|| broken_link(monitor, &name, member.id.0, &answered));
            failures.push(problem.unwrap_or_else(|| down(monitor, &name, member.id, has_leader)));
            continue;
        };
        let own = answer.problems.unwrap_or_default();
        if has_leader && !own.unready.is_empty() {
            failures.push(
                Kind::ReplicaNotReady.problem(format!("{name} is not ready: {}", own.unready)),
            );
        }
        let with_kind = |message: String| {
            let kind = own.kinds.get(&message).map_or(Kind::Unclassified, |name| Kind::named(name));
            match own.details.get(&message).cloned() {
                Some(v1::Problem { summary, advice, nodes, .. }) => {
                    kind.advising(summary, &advice).on_nodes(nodes)
                }
                None => kind.problem(message),
            }
        };
        // Several replicas can report the same nodes, or warn of the same certificate.
        add_new(&mut failures, own.failures.into_iter().map(with_kind));
        // A replica whose own clock is ahead believes that the cluster clock is behind.
        let ahead = clocks.replica_ahead(member.id.0);
        let tasks = own.upkeep.into_iter().chain(answer.agent_warnings).map(with_kind);
        let tasks = tasks.filter(|task| ahead.is_none() || task.kind != Kind::ClockBehind);
        add_new(&mut upkeep, tasks);
        failures.extend(ahead.or(clocks.replica_behind(member.id.0)));
    }
    (failures, upkeep)
}

fn add_new(known: &mut Vec<Problem>, more: impl Iterator<Item = Problem>) {
    let is_new = |one: &Problem| !known.iter().any(|known| known.message() == one.message());
    known.extend(more.filter(is_new).collect::<Vec<_>>());
}

fn down(monitor: &Monitor, name: &str, id: ReplicaId, has_leader: bool) -> Problem {
    let advice = match monitor.log.peers.sample(id).contact {
        Contact::Refused => "start it or allow connections to it",
        Contact::Silent | Contact::Answered => {
            "it may be down or slower than `timing.election_timeout_ms`, so check its machine and its network"
        }
    };
    let or_remove = if has_leader { ", or remove it with `rowen cluster remove`" } else { "" };
    Kind::ReplicaDown.advising(format!("{name} does not answer"), &format!("{advice}{or_remove}"))
}

/// The problem of a replica that does not answer this one, if it has answered another replica since then.
fn broken_link(
    monitor: &Monitor,
    name: &str,
    id: u64,
    answers: &[(u64, &v1::Checkpoint)],
) -> Option<Problem> {
    let silence_ms = monitor.log.peers.answer_ages_ms().get(&id).copied().unwrap_or(u64::MAX);
    let (other, _) = answers.iter().find(|(_, answer)| {
        let age_ms = answer.problems.as_ref().and_then(|own| own.answer_ages_ms.get(&id));
        age_ms.is_some_and(|age_ms| *age_ms <= CALLS_MS && age_ms + CALLS_MS < silence_ms)
    })?;
    let own = monitor.log.replica.id().0;
    Some(Kind::ReplicaDown.advising(
        format!("{name} does not answer replica {own}, but it answers replica {other}"),
        &format!("check the network between replicas {own} and {id}"),
    ))
}

/// A problem if the cluster could once survive the loss of a replica, and no longer can.
fn lost_redundancy(monitor: &Monitor, members: &[MemberStatus]) -> Option<Problem> {
    // A new replica that is not a voter yet has a deadline of its own.
    (*monitor.log.view().meta().was_redundant && members.len() < 3).then(|| {
        let count = rowen_views::words::count(members.len() as u64, "replica");
        let fact = format!("the cluster has only {count}, so it cannot survive the loss of one");
        Kind::RedundancyLost.advising(fact, "join replicas until there are three")
    })
}

/// A member's answer, with its problems. `None` if it does not answer.
async fn ask(monitor: &Monitor, status: &MemberStatus) -> Option<v1::Checkpoint> {
    match status.member.id == monitor.log.replica.id() {
        true => Some(describe(monitor, true)),
        false => monitor.log.peers.problems(&status.member).await.ok(),
    }
}

/// The part of this replica's answer to its peers that describes its condition.
pub(crate) fn describe(monitor: &Monitor, list_problems: bool) -> v1::Checkpoint {
    // A follower may lag behind, and not have a new member yet.
    let leads = monitor.log.replica.leadership().borrow().ready;
    let members = monitor.log.replica.possible_members().into_iter().filter(|_| leads);
    let agent_warnings = maintenance::agent_warnings(&monitor.leader, &monitor.log.view());
    v1::Checkpoint {
        members: members.collect(),
        agent_warnings: messages(&agent_warnings),
        quorum_round_trip_ms: monitor
            .log
            .peers
            .survey(&monitor.log.replica)
            .quorum_round_trip()
            .map(|time| time.as_millis() as u64),
        problems: list_problems.then(|| local::list(monitor, &agent_warnings)),
        ..peers::measurements(&monitor.log.replica)
    }
}

fn outage(members: &[MemberStatus], answers: &[Option<v1::Checkpoint>]) -> Option<Problem> {
    let voters = || members.iter().zip(answers).filter(|(member, _)| member.voter);
    let (all, up) = (voters().count(), voters().filter(|(_, answer)| answer.is_some()).count());
    let (kind, cause) = if 2 * up <= all {
        (Kind::NoQuorum, format!("no quorum: only {up} of {all} voting replicas can be reached"))
    } else if answers.iter().flatten().all(|answer| answer.members.is_empty()) {
        (Kind::NoLeader, "no leader can be reached".to_owned())
    } else {
        return None;
    };
    Some(kind.problem(format!(
        "{cause}; no job can start without a leader, and this status may be outdated"
    )))
}
