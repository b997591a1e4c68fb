//! Manages the cluster version, which determines the format of log entries. A new cluster starts at the latest version.
//! An older cluster upgrades by one version once every replica supports the next version. Until then, commands that
//! require that version are rejected. `floor.rs` has the rules for the versions that are too old to be served.
//!
//! All members of the Raft group are queried, including learners. As a result, no replica receives entries that its
//! build cannot read, and every replica can be rolled back to its previous build until the version upgrade.

use futures::future::BoxFuture;
use rowen_state::{
    command::{Command, Entry},
    model::{
        RequestId, SERVED_VERSION,
        codec::{self, CodecError},
    },
};
use tonic::Status;

use crate::{
    consensus::{
        log::{Done, Log},
        members,
    },
    identity::principal::Principal,
};

impl Log {
    /// Puts a command into the log and waits until it is applied here. If the command needs a newer cluster version,
    /// and every replica reads that one, the cluster rises first.
    pub(crate) fn propose<'a>(
        &'a self,
        principal: &'a Principal,
        request: Option<RequestId>,
        command: Command,
    ) -> BoxFuture<'a, Result<Done, Status>> {
        Box::pin(async move {
            self.check_floor(&command)?;
            // For 0.6.0: its cluster version lacks some commands. On a follower, `commit` names the leader.
            if self.is_leading() {
                rise_to(self, command.since()).await?;
            }
            self.commit(principal, request, command).await
        })
    }
}

/// Upgrades the cluster to version `needs`, or fails if a replica does not support it.
async fn rise_to(log: &Log, needs: u32) -> Result<(), Status> {
    let mut version = log.view().meta().version;
    while needs > version {
        step(log).await;
        let risen = log.view().meta().version;
        if risen == version {
            return Err(Status::failed_precondition(
                CodecError::Older { version, needs }.to_string(),
            ));
        }
        version = risen;
    }
    Ok(())
}

/// Begins the log of a new cluster with the newest version that all its members read, before anything else is proposed.
/// A member that does not answer counts as one of the oldest supported release. Returns false if the log is still empty.
pub(crate) async fn found(log: &Log) -> bool {
    if log.view().applied() > 0 {
        return true;
    }
    let answers = log.peers.versions_read(log.replica.id(), &log.replica.members()).await;
    let oldest = answers.iter().map(|(_, reads)| reads.unwrap_or(0)).min();
    let to = oldest.unwrap_or(0).max(SERVED_VERSION);
    let command = Command::RaiseVersion { to, asked: answers.iter().map(|(id, _)| *id).collect() };
    let propose = async |command| {
        // This leader's clock does not run yet. A later entry sets the state's clock.
        let principal = Principal::own("leader").in_log(&log.view());
        let entry = Entry { at_ms: 0, principal, request: None, command };
        let bytes = codec::encode(to, entry).expect("the entry is within the size limit");
        log.replica.propose(bytes).await.map(drop)
    };
    if let Err(error) = propose(command).await {
        tracing::warn!(%error, "cannot bootstrap the new cluster; retrying");
        return false;
    }
    tracing::info!(version = to, "bootstrapped a new cluster");
    // The defaults depend on the configuration, so apply cannot set them with the version.
    let defaults = Command::SetDefaults(log.timing().initial_defaults());
    if let Err(error) = propose(defaults).await {
        tracing::warn!(%error, "the new cluster has no defaults; run `rowen doctor --cluster`");
    }
    true
}

/// Raises the cluster version by one if every member reads the next. Does nothing on a replica that does not lead.
pub(crate) async fn step(log: &Log) {
    let to = log.view().meta().version + 1;
    if to > log.peers.reads_version() {
        return;
    }
    // Apply checks the rise against the list of replicas in the state, so that has to be complete.
    if let Err(status) = members::record(log).await {
        tracing::debug!(%status, "cannot list the members; retrying");
        return;
    }
    let (view, group) = (log.view(), log.replica.members());
    if !members::settled(&view, &group) {
        return;
    }
    let answers = log.peers.versions_read(log.replica.id(), &group).await;
    let behind = answers.iter().find(|(_, reads)| reads.is_none_or(|reads| reads < to));
    if let Some((id, reads)) = behind {
        tracing::debug!(
            to,
            replica = id.0,
            ?reads,
            "the cluster version upgrade is waiting for a replica"
        );
        return;
    }
    let asked = answers.iter().map(|(id, _)| *id).collect();
    let command = Command::RaiseVersion { to, asked };
    match log.commit(&Principal::own("leader"), None, command).await {
        Ok(_) => {
            tracing::info!(version = to, "all replicas support a newer cluster version; upgrading")
        }
        Err(status) => {
            tracing::warn!(%status, "cannot upgrade the cluster version; retrying")
        }
    }
}

/// Refuses a new replica that could not read what the cluster writes. `reads`: the newest version that it reads.
pub(crate) fn admits(log: &Log, reads: u32) -> Result<(), Status> {
    let version = log.view().meta().version;
    if reads < version {
        return Err(Status::failed_precondition(format!(
            "cluster version is {version}, but the joining replica supports only up to {reads}; \
             join with a newer version of Rowen"
        )));
    }
    Ok(())
}
