//! Lists the group's members and applies membership changes one at a time. The caller decides which replicas should be
//! members.

use std::collections::{BTreeMap, BTreeSet};

use openraft::{
    BasicNode, ChangeMembers,
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, RaftError as CoreError},
};

use crate::{
    RaftError, RaftMember, Replica, ReplicaId,
    core::OpenRaft,
    replica::{leader_of, member},
    types::TypeConfig,
};

/// This replica's view of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member's ID and address.
    pub member: RaftMember,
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
    pub async fn add_learner(&self, member: RaftMember) -> Result<(), RaftError> {
        let node = BasicNode { addr: member.addr };
        let add = |raft: OpenRaft| async move { raft.add_learner(member.id.0, node, false).await };
        let written = self.core().ask(add).await;
        written.map(drop).map_err(|error| self.membership_error(error))
    }

    /// Promotes learners to voters. This is safe at any time, and fast once the learners have caught up.
    pub async fn promote(&self, ids: &[ReplicaId]) -> Result<(), RaftError> {
        self.change(ChangeMembers::AddVoterIds(ids.iter().map(|id| id.0).collect())).await
    }

    /// Whether a change of the voters is not committed yet, or the group is in joint consensus. Releases before 0.5.0
    /// use joint consensus even for a single voter, and a new leader leaves it only with [`Replica::end_change`].
    pub fn is_between(&self) -> bool {
        let metrics = self.core().raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters = metrics.membership_config.membership().get_joint_config();
        voters.len() > 1
            || voters != metrics.committed_membership_config.membership().get_joint_config()
    }

    /// Completes a membership change that a previous leader left in joint consensus.
    pub async fn end_change(&self) -> Result<(), RaftError> {
        self.change(ChangeMembers::AddVoterIds(BTreeSet::new())).await
    }

    /// Changes the address of the only member. With several, two members could come to share an address.
    pub async fn set_address(&self, member: RaftMember) -> Result<(), RaftError> {
        let nodes = BTreeMap::from([(member.id.0, BasicNode { addr: member.addr })]);
        self.change(ChangeMembers::SetNodes(nodes)).await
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
