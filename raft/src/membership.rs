//! Lists the group's members and applies membership changes one at a time. The caller decides which replicas should be
//! members.

use std::collections::BTreeSet;

use openraft::{
    BasicNode, ChangeMembers,
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, RaftError as CoreError},
};

use crate::{
    Member, RaftError, Replica, ReplicaId,
    core::OpenRaft,
    replica::{leader_of, member},
    types::TypeConfig,
};

/// This replica's view of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member's ID and address.
    pub member: Member,
    /// Whether the member is a voter. A learner only receives the log.
    pub voter: bool,
    /// The index of the last entry that the member has on disk. Only the leader tracks this, so it is `None` on other
    /// replicas.
    pub matched: Option<u64>,
}

type WriteError = CoreError<TypeConfig, ClientWriteError<TypeConfig>>;

impl Replica {
    /// Returns all members of the group, ordered by ID.
    pub fn members(&self) -> Vec<MemberStatus> {
        let metrics = self.core().raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = &metrics.membership_config;
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let nodes = membership.nodes();
        nodes
            .map(|(id, node)| {
                let matched = metrics.replication.as_ref().and_then(|all| all.get(id));
                MemberStatus {
                    member: member(*id, node),
                    voter: voters.contains(id),
                    matched: matched
                        .and_then(|log_id| log_id.as_ref())
                        .map(|log_id| log_id.index()),
                }
            })
            .collect()
    }

    /// Returns the IDs of all members, including those whose removal is not committed yet and can still be undone.
    pub fn possible_members(&self) -> BTreeSet<u64> {
        let metrics = self.core().raft.metrics();
        let metrics = metrics.borrow_watched();
        let committed = metrics.committed_membership_config.nodes();
        committed.chain(metrics.membership_config.nodes()).map(|(id, _)| *id).collect()
    }

    /// Adds a learner, which receives the log but does not vote. Its ID must never have belonged to another replica.
    pub async fn add_learner(&self, member: Member) -> Result<(), RaftError> {
        let node = BasicNode { addr: member.addr };
        let add = |raft: OpenRaft| async move { raft.add_learner(member.id.0, node, false).await };
        let written = self.core().ask(add).await;
        written.map(drop).map_err(|error| self.membership_error(error))
    }

    /// Promotes a learner to a voter. This is safe at any time, and fast once the learner has caught up.
    pub async fn promote(&self, id: ReplicaId) -> Result<(), RaftError> {
        self.change(ChangeMembers::AddVoterIds(BTreeSet::from([id.0]))).await
    }

    /// Whether the group is in joint consensus, which requires a majority of both the old and the new voters. If
    /// leadership changes in this state, the new leader does not complete the change automatically. See
    /// [`Replica::end_change`].
    pub fn is_between(&self) -> bool {
        let metrics = self.core().raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().get_joint_config().len() > 1
    }

    /// Completes a membership change that a previous leader left in joint consensus.
    pub async fn end_change(&self) -> Result<(), RaftError> {
        self.change(ChangeMembers::AddVoterIds(BTreeSet::new())).await
    }

    /// Removes a member from the group. A leader that removes itself steps down.
    pub async fn remove(&self, id: ReplicaId) -> Result<(), RaftError> {
        let voter = self.members().iter().any(|status| status.member.id == id && status.voter);
        let ids = BTreeSet::from([id.0]);
        self.change(if voter {
            ChangeMembers::RemoveVoters(ids)
        } else {
            ChangeMembers::RemoveNodes(ids)
        })
        .await
    }

    async fn change(&self, change: ChangeMembers<u64, BasicNode>) -> Result<(), RaftError> {
        // With `false`, a removed voter is not retained as a learner.
        let change = |raft: OpenRaft| async move { raft.change_membership(change, false).await };
        let written = self.core().ask(change).await;
        written.map(drop).map_err(|error| self.membership_error(error))
    }

    fn membership_error(&self, error: WriteError) -> RaftError {
        match error {
            CoreError::Fatal(fatal) => RaftError::Stopped(self.why_stopped(&fatal)),
            CoreError::APIError(ClientWriteError::ForwardToLeader(to)) => {
                RaftError::NotLeader { leader: leader_of(to) }
            }
            CoreError::APIError(error) => RaftError::Members(error.to_string()),
        }
    }
}
