//! Reconciles the Raft group's membership with the replica list in the state, one change at a time.
//!
//! Operators edit the list through commands in the log, so a new leader can read it from the state and finish a change
//! that the previous leader started.

use std::time::Duration;

use futures::future::join_all;
use rowen_raft::{MemberStatus, RaftError, RaftMember};
use rowen_state::{
    Cluster,
    command::Command,
    model::{ReplicaId, RequestId},
};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::{membership_check::has_left, peers::missing_segments};
use crate::{
    consensus::{health::STALLED, log::Log},
    identity::principal::Principal,
};

/// A learner (a member without a vote) that lacks at most this many entries gets its vote. The rest reaches it while
/// its promotion is committed.
pub(crate) const CAUGHT_UP_ENTRIES: u64 = 1_000;
/// A replica counts as silent after this many unanswered calls. One alone may be due to a busy machine.
const ASKED_TIMES: usize = 3;
/// How long a removal waits for a replica that has just joined to become a voter.
const PROMOTION_LIMIT: Duration = Duration::from_secs(3);
/// How long a request waits for its removal to take effect. A client's last attempt lasts longer than this.
const REMOVAL_LIMIT: Duration = Duration::from_secs(6);
const POLL: Duration = Duration::from_millis(50);

/// A change that brings the group nearer to the list.
#[derive(Debug, PartialEq, Eq)]
enum Change {
    /// Ends a change that the previous leader began. Until then the group needs a majority of its old voters and one of
    /// its new voters for every decision.
    End,
    /// Adds a member of the group to the list. Groups of early versions are older than their lists.
    Record(RaftMember),
    AddLearner(RaftMember),
    Promote(rowen_raft::ReplicaId),
    Remove(rowen_raft::ReplicaId),
    /// The leader is to be removed. It hands over to another voter, which then removes it.
    HandOver,
}

fn next_change(
    wanted: &Cluster,
    members: &[MemberStatus],
    own: rowen_raft::ReplicaId,
    last_log: u64,
) -> Option<Change> {
    let listed = |id: rowen_raft::ReplicaId| wanted.replicas().contains(ReplicaId(id.0));
    if let Some(member) = unrecorded(wanted, members).next() {
        return Some(Change::Record(member));
    }
    let present = |id: ReplicaId| members.iter().any(|status| status.member.id.0 == id.0);
    if let Some(new) = wanted.replicas().values().find(|replica| !present(replica.id)) {
        let id = rowen_raft::ReplicaId(new.id.0);
        return Some(Change::AddLearner(RaftMember { id, addr: new.addr.clone() }));
    }
    let caught_up = |status: &&MemberStatus| {
        !status.voter
            && status.matched.is_some_and(|matched| matched + CAUGHT_UP_ENTRIES >= last_log)
    };
    if let Some(learner) = members.iter().filter(|status| listed(status.member.id)).find(caught_up)
    {
        return Some(Change::Promote(learner.member.id));
    }
    // A dead voter lags behind, and must leave first: the group may have no quorum without a healthy voter until then.
    let leaving = members.iter().filter(|status| !listed(status.member.id));
    let gone = leaving.min_by_key(|one| (one.voter, one.member.id == own, one.matched))?;
    if awaited_learner(wanted, members, ReplicaId(gone.member.id.0)).is_some() {
        return None;
    }
    Some(if gone.member.id == own { Change::HandOver } else { Change::Remove(gone.member.id) })
}

/// Whether the group has exactly the members in the list, with or without a vote.
pub(crate) fn settled(wanted: &Cluster, members: &[MemberStatus]) -> bool {
    let listed = |status: &MemberStatus| wanted.replicas().contains(ReplicaId(status.member.id.0));
    members.len() == wanted.replicas().len() && members.iter().all(listed)
}

/// A membership change that has not finished.
#[derive(Clone, Copy)]
pub(crate) enum Pending {
    Joining,
    Leaving,
}

impl Pending {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Pending::Joining => "joining",
            Pending::Leaving => "leaving",
        }
    }
}

/// The change that a member still has to make.
pub(crate) fn pending(wanted: &Cluster, status: &MemberStatus) -> Option<Pending> {
    let id = status.member.id.0;
    match id <= wanted.meta().last_replica && !wanted.replicas().contains(ReplicaId(id)) {
        true => Some(Pending::Leaving),
        false => (!status.voter).then_some(Pending::Joining),
    }
}

/// Removes a replica at `addr` that was admitted but has never started, so that its join can be repeated. The new join
/// gets another ID, because the first one may have left a data directory.
pub(crate) async fn abandon_join(
    log: &Log,
    principal: &Principal,
    addr: &str,
) -> Result<(), Status> {
    let listed = log.view().replicas().values().find(|one| one.addr == addr).map(|one| one.id);
    let Some(id) = listed else { return Ok(()) };
    let member = RaftMember { id: rowen_raft::ReplicaId(id.0), addr: addr.to_owned() };
    let has_started =
        |one: &MemberStatus| one.member == member && (one.voter || one.matched.is_some());
    if log.peers.about(&member, 0).await.is_err() && !log.replica.members().iter().any(has_started)
    {
        log.propose(principal, None, Command::RemoveReplica(id)).await?;
    }
    Ok(())
}

/// Members of the group that were never in the list, by id. Ids come from a counter in the state. An id above the
/// counter was never listed; an id below it that is not in the list was removed.
fn unrecorded(
    wanted: &Cluster,
    members: &[MemberStatus],
) -> impl Iterator<Item = RaftMember> + use<> {
    let last = wanted.meta().last_replica;
    let mut unknown: Vec<RaftMember> = members
        .iter()
        .filter(|status| status.member.id.0 > last)
        .map(|status| status.member.clone())
        .collect();
    unknown.sort_by_key(|member| member.id);
    unknown.into_iter()
}

/// Adds all members of the group to the list. It has to be complete before a new replica gets its id, or two could have
/// the same.
pub(crate) async fn record(log: &Log) -> Result<(), Status> {
    let view = log.read().await?;
    for member in unrecorded(&view, &log.replica.members()) {
        record_one(log, member).await?;
    }
    Ok(())
}

/// Removes a replica, and returns a log index once it has left the Raft group. Until then, the quorum may depend on the
/// replica's data, so the entry in the log is not enough to report success.
pub(crate) async fn remove(
    log: &Log,
    principal: &Principal,
    request: Option<RequestId>,
    gone: ReplicaId,
) -> Result<u64, Status> {
    check_removal(log, gone).await?;
    let is_member = || log.replica.possible_members().contains(&gone.0);
    let was_member = is_member();
    let index = match log.propose(principal, request, Command::RemoveReplica(gone)).await {
        // An earlier request began the removal.
        Err(status) if status.code() == Code::NotFound && was_member => log.view().applied(),
        done => done?.index,
    };
    if principal.rehearsal.is_some() {
        return Ok(index);
    }
    let left = async {
        // A leader that removes itself hands over, and then receives no further entries.
        while is_member() && (log.is_leading() || !has_left(log, gone.0).await) {
            sleep(POLL).await;
        }
    };
    timeout(REMOVAL_LIMIT, left).await.map(|()| index).map_err(|_| {
        Status::failed_precondition(format!(
            "replica {gone} is marked for removal, but has not left yet; keep it and its data directory until \
             `rowen cluster status` no longer lists it, and start or remove any other replica that is down"
        ))
    })
}

/// Rejects a removal that cannot take effect now, because a new replica has no vote yet or too few voters answer.
/// Without a majority, the group could not even add the replica again.
pub(crate) async fn check_removal(log: &Log, gone: ReplicaId) -> Result<(), Status> {
    record(log).await?;
    if !log.view().replicas().contains(gone) {
        return Ok(()); // apply refuses it, or knows that it was removed by the same request
    }
    let deadline = Instant::now() + PROMOTION_LIMIT;
    while let Some(new) = awaited_learner(&log.view(), &log.replica.members(), gone) {
        if Instant::now() >= deadline {
            return Err(Status::failed_precondition(format!(
                "cannot remove replica {gone}: replica {new} has joined, but does not vote yet; start it and wait \
                 until `rowen cluster status` shows it as a voter, or run `rowen cluster remove {new}` first"
            )));
        }
        sleep(POLL).await;
    }
    let (staying, silent) = silent_without(log, gone).await;
    match keeps_majority(staying, silent.len()) {
        true => check_billing_store(log, &log.view(), gone).await,
        false => Err(Status::failed_precondition(format!(
            "cannot remove replica {gone}: {staying} voters would remain, and {silent:?} are \
             unreachable, so there would be no quorum; start or remove those replicas first, and check their disks"
        ))),
    }
}

/// A new replica that must become a voter before `gone` can leave. Otherwise, replacing one of three voters would leave
/// two, and neither of them could fail.
fn awaited_learner(wanted: &Cluster, group: &[MemberStatus], gone: ReplicaId) -> Option<ReplicaId> {
    let votes = |id: ReplicaId| group.iter().any(|one| one.voter && one.member.id.0 == id.0);
    wanted.replicas().values().map(|replica| replica.id).find(|id| votes(gone) && !votes(*id))
}

/// Rejects the removal of a running replica whose billing store is more complete than that of every remaining voter.
async fn check_billing_store(log: &Log, view: &Cluster, gone: ReplicaId) -> Result<(), Status> {
    let group = log.replica.members();
    let leaving = group.iter().find(|status| status.member.id.0 == gone.0);
    let Some(leaving) = leaving.filter(|_| view.commerce().segments().next().is_some()) else {
        return Ok(());
    };
    let mut staying = other_voters(&group, gone);
    staying.retain(|status| view.replicas().contains(ReplicaId(status.member.id.0)));
    let mut missing = Vec::new();
    for status in [leaving].into_iter().chain(&staying) {
        missing.push(count_missing_segments(log, &status.member).await);
    }
    match (missing[0], missing[1..].iter().flatten().min()) {
        (Some(own), Some(others)) if own < *others => Err(Status::failed_precondition(format!(
            "cannot remove replica {gone}: the other replicas are still fetching billing records from it; try again \
             when `rowen status` no longer reports this"
        ))),
        _ => Ok(()),
    }
}

/// The number of segments that a member's billing store lacks. `None` if the member does not answer.
async fn count_missing_segments(log: &Log, member: &RaftMember) -> Option<u64> {
    if member.id == log.replica.id() {
        return Some(missing_segments(&log.replica, &log.view()).len() as u64);
    }
    Some(log.peers.problems(member).await.ok()?.problems?.missing_segments)
}

/// The number of voters that there would be without `gone`, and the IDs of those that do not answer or whose disk has
/// stalled.
async fn silent_without(log: &Log, gone: ReplicaId) -> (usize, Vec<u64>) {
    let mut silent = other_voters(&log.replica.members(), gone);
    let staying = silent.len();
    for _ in 0..ASKED_TIMES {
        let delays = join_all(silent.iter().map(|status| write_delay(log, &status.member))).await;
        let mut delays = delays.into_iter();
        silent.retain(|_| !can_write(delays.next().flatten()));
    }
    (staying, silent.iter().map(|status| status.member.id.0).collect())
}

/// How long the member's current write has been blocked. `None` if the member does not answer.
async fn write_delay(log: &Log, member: &RaftMember) -> Option<Duration> {
    if member.id == log.replica.id() {
        return Some(log.replica.metrics().write_blocked);
    }
    let about = log.peers.about(member, 0).await.ok()?;
    Some(Duration::from_millis(about.write_blocked_ms))
}

/// Whether a member with this [`write_delay`] can take part in a quorum.
fn can_write(delay: Option<Duration>) -> bool {
    delay.is_some_and(|delay| delay < STALLED)
}

/// The voters right after `gone` has left. A voter whose own removal is pending still counts toward the quorum.
fn other_voters(group: &[MemberStatus], gone: ReplicaId) -> Vec<MemberStatus> {
    group.iter().filter(|status| status.voter && status.member.id.0 != gone.0).cloned().collect()
}

fn keeps_majority(staying: usize, silent: usize) -> bool {
    silent == 0 || silent * 2 < staying
}

async fn record_one(log: &Log, member: RaftMember) -> Result<(), Status> {
    let command = Command::AdmitReplica { id: Some(ReplicaId(member.id.0)), addr: member.addr };
    log.commit(&Principal::own("leader"), None, command).await.map(drop)
}

/// Records that the only replica of a cluster has the address `addr`. Returns when it is recorded, or if there are others.
pub(crate) async fn move_only_replica(log: &Log, addr: String) {
    let member = RaftMember { id: log.replica.id(), addr };
    while matches!(&log.replica.members()[..], [only] if only.member.addr != member.addr) {
        tokio::time::sleep(POLL).await;
        // These fail until this replica leads. Raft's address changes last, so that a crash repeats both steps.
        if log.view().replicas().len() <= 1
            && record_one(log, member.clone()).await.is_ok()
            && log.replica.set_address(member.clone()).await.is_ok()
        {
            return tracing::info!("the replica has moved to {}", member.addr);
        }
    }
}

/// Makes the next change, if one is due. Does nothing on a replica that does not lead.
pub(crate) async fn step(log: &Log) {
    let view = log.view();
    let replica = &log.replica;
    let last_log = replica.metrics().last_log.unwrap_or(0);
    let next = || next_change(&view, &replica.members(), replica.id(), last_log);
    let change = if replica.is_between() { Some(Change::End) } else { next() };
    let Some(change) = change else { return };
    tracing::info!(?change, "changing the Raft membership");
    let result = match change {
        Change::End => replica.end_change().await,
        Change::Record(member) => record_one(log, member)
            .await
            .map_err(|status| RaftError::Members(status.message().to_owned())),
        Change::AddLearner(member) => replica.add_learner(member).await,
        Change::Promote(id) => replica.promote(&[id]).await,
        // This was checked when the operator asked for it, but another replica may have died since then.
        Change::Remove(id) => match silent_without(log, ReplicaId(id.0)).await {
            (staying, silent) if keeps_majority(staying, silent.len()) => replica.remove(id).await,
            (_, silent) => Err(RaftError::Members(format!("replicas {silent:?} are unreachable"))),
        },
        Change::HandOver => match log.peers.survey(replica).replacement() {
            Some(to) => replica.transfer_leadership(to).await,
            None => Err(RaftError::Members("there is no other voter".to_owned())),
        },
    };
    if let Err(error) = result {
        tracing::warn!(%error, "cannot change the Raft membership; retrying");
    }
}

#[cfg(test)]
mod tests {
    use rowen_state::{command::Entry, model::codec};

    use super::*;
    use crate::core::Core;

    const OWN: rowen_raft::ReplicaId = rowen_raft::ReplicaId(1);

    fn member(id: u64, voter: bool, matched: u64) -> MemberStatus {
        let id = rowen_raft::ReplicaId(id);
        let member = RaftMember { id, addr: format!("10.0.0.{}:7077", id.0) };
        MemberStatus { member, voter, matched: Some(matched) }
    }

    fn core_after(commands: Vec<Command>) -> Core {
        let mut core = Core::default();
        for (at, command) in commands.into_iter().enumerate() {
            let principal = "test".to_owned();
            let entry = Entry { at_ms: 1_000, principal: principal.into(), request: None, command };
            let bytes = codec::encode(1, entry).unwrap();
            core.apply(at as u64 + 1, &bytes).unwrap().answer.unwrap();
        }
        core
    }

    fn admit(id: Option<u64>, host: u64) -> Command {
        Command::AdmitReplica { id: id.map(ReplicaId), addr: format!("10.0.0.{host}:7077") }
    }

    fn next(core: &Core, members: &[MemberStatus]) -> Option<Change> {
        next_change(core.cluster(), members, OWN, 5_000)
    }

    #[test]
    fn members_that_were_never_listed_are_listed_first_and_none_is_taken_out() {
        let group = [member(2, true, 5_000), member(1, true, 5_000)];
        let record = |at: usize| Some(Change::Record(group[at].member.clone()));
        assert_eq!(next(&core_after(vec![]), &group), record(1));
        assert_eq!(next(&core_after(vec![admit(Some(1), 1)]), &group), record(0));
        let both = core_after(vec![admit(Some(1), 1), admit(Some(2), 2)]);
        assert_eq!(next(&both, &group), None);
    }

    #[test]
    fn a_removal_leaves_a_majority_that_answers() {
        let group =
            [member(1, true, 9), member(2, true, 9), member(3, true, 9), member(4, false, 9)];
        let staying = |gone| other_voters(&group, ReplicaId(gone)).len();
        assert_eq!((staying(2), staying(4)), (2, 3), "a learner has no vote to lose");
        assert!(!keeps_majority(2, 1), "replica 3 is dead, and 2 is to go");
        assert!(keeps_majority(2, 0), "the dead one goes");
        assert!(keeps_majority(3, 1));
        assert_eq!([None, Some(STALLED), Some(STALLED / 2)].map(can_write), [false, false, true]);
        assert!(!keeps_majority(4, 2));
        assert!(keeps_majority(0, 0), "a learner follows the last voter once it has caught up");
    }

    #[test]
    fn one_learns_then_votes_and_one_that_was_taken_out_leaves() {
        let mut commands = vec![admit(Some(1), 1), admit(None, 2)];
        let joined = core_after(commands.clone());
        let alone = [member(1, true, 5_000)];
        assert!(matches!(next(&joined, &alone), Some(Change::AddLearner(new)) if new.id.0 == 2));
        let behind = [member(1, true, 5_000), member(2, false, 10)];
        assert_eq!(next(&joined, &behind), None, "it catches up");
        let ready = [member(1, true, 5_000), member(2, false, 4_990)];
        assert_eq!(next(&joined, &ready), Some(Change::Promote(rowen_raft::ReplicaId(2))));
        let both = [member(1, true, 5_000), member(2, true, 5_000)];
        commands.push(Command::RemoveReplica(ReplicaId(1)));
        assert_eq!(next(&core_after(commands.clone()), &both), Some(Change::HandOver));
        commands.pop();
        commands.push(Command::RemoveReplica(ReplicaId(2)));
        let removed = Some(Change::Remove(rowen_raft::ReplicaId(2)));
        assert_eq!(next(&core_after(commands), &both), removed);
    }

    #[test]
    fn a_dead_voter_leaves_before_a_healthy_voter_and_a_learner_is_never_blocked() {
        let check = |group: &[MemberStatus]| {
            let admitted = (1..=group.len() as u64).map(|id| admit(Some(id), id));
            let removed = [2, 3].map(|id| Command::RemoveReplica(ReplicaId(id)));
            let core = core_after(admitted.chain(removed).collect());
            assert_eq!(next(&core, group), Some(Change::Remove(rowen_raft::ReplicaId(3))));
        };
        let healthy = |id| member(id, true, 5_000);
        check(&[healthy(1), healthy(2), member(3, true, 4_999)]);
        check(&[healthy(1), healthy(2), member(3, false, 0), member(4, false, 0)]);
    }

    /// In chaos seed 2126 a replica was removed before its replacement had a vote. One of the two that stayed had just
    /// died, and nothing could be decided any more, although two of three replicas were up.
    #[test]
    fn nobody_leaves_before_who_comes_in_his_place_votes() {
        let mut commands: Vec<_> = (1..=4).map(|id| admit(Some(id), id)).collect();
        commands.push(Command::RemoveReplica(ReplicaId(3)));
        let core = core_after(commands);
        let group = |new_votes| {
            let new = if new_votes { 5_000 } else { 10 };
            [1, 2, 3]
                .map(|id| member(id, true, 5_000))
                .into_iter()
                .chain([member(4, new_votes, new)])
        };
        assert_eq!(next(&core, &group(false).collect::<Vec<_>>()), None);
        let gone = Some(Change::Remove(rowen_raft::ReplicaId(3)));
        assert_eq!(next(&core, &group(true).collect::<Vec<_>>()), gone);
    }
}
