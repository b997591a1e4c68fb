//! The version floor: a replica replays a log of any cluster version, but serves only at [`SERVED_VERSION`] or later.
//!
//! Below the floor, the log accepts only changes of the members and of the version, and `auth.rs` admits only the calls
//! that an operator needs to finish the upgrade. The rest of the server can therefore ignore all earlier versions. This
//! module raises no version: `leader/upgrade.rs` does.

use rowen_api::{LEADER_KEY, REASON_KEY, v1::ErrorParts};
use rowen_state::{Cluster, command::Command, model::SERVED_VERSION};
use tonic::{Status, metadata::MetadataValue};

use super::{health::Contact, log::Log};

/// The code of the error below the floor.
const REASON: &str = "upgrade_pending";

/// The calls that a replica answers below the floor. Without them, one dead replica would lock old data for ever.
const ANSWERED: &[&str] = &[
    "/rowen.v1.ClusterService/Backup",
    "/rowen.v1.ClusterService/GetStatus",
    "/rowen.v1.ClusterService/RemoveReplica",
    // `cluster remove` begins with a dry run. The service rejects the dry runs of all other requests.
    "/rowen.v1.DryRunService/DryRun",
    "/rowen.v1.ReplicaService/",
];

/// Whether a replica with this state serves requests.
pub(crate) fn is_served(view: &Cluster) -> bool {
    view.meta().version >= SERVED_VERSION
}

/// Whether a replica refuses the RPC at `path` below the floor.
pub(crate) fn refuses(path: &str) -> bool {
    path.starts_with("/rowen.v1.") && !ANSWERED.iter().any(|call| path.starts_with(call))
}

impl Log {
    /// Returns when this replica's state has reached the floor, which it then never leaves.
    pub(crate) async fn served(&self) {
        if self.feed.views.clone().wait_for(|view| is_served(view)).await.is_err() {
            std::future::pending::<()>().await; // The replica is stopping.
        }
    }

    /// Fails below the floor, with an error that clients retry.
    pub(crate) fn check_served(&self) -> Result<(), Status> {
        if is_served(&self.view()) {
            return Ok(());
        }
        let redirect = self.not_leading();
        let Some(why) = self.pending_upgrade() else { return Err(redirect) };
        let mut status = ErrorParts::temporary(&why).attach(Status::unavailable(&why));
        let metadata = status.metadata_mut();
        metadata.insert(REASON_KEY, MetadataValue::from_static(REASON));
        metadata.insert(rowen_api::NOT_PROPOSED_KEY, MetadataValue::from_static("1"));
        // This replica may only lag behind. If the upgrade is blocked, however, the leader has the same answer.
        if let Some(leader) = redirect.metadata().get(LEADER_KEY)
            && self.awaited_replicas().is_empty()
        {
            metadata.insert(LEADER_KEY, leader.clone());
        }
        Err(status)
    }

    /// Fails if the floor forbids `command` now.
    pub(super) fn check_floor(&self, command: &Command) -> Result<(), Status> {
        match command {
            Command::AdmitReplica { .. }
            | Command::RemoveReplica(_)
            | Command::RaiseVersion { .. } => Ok(()),
            _ => self.check_served(),
        }
    }

    /// Why old data is not served yet, and what the operator must do. `None` above the floor, and for an empty state,
    /// which only waits for its first entry.
    pub(crate) fn pending_upgrade(&self) -> Option<String> {
        let view = self.view();
        let is_old = view.applied() > 0 && !is_served(&view);
        is_old.then(|| describe(view.meta().version, &self.awaited_replicas()))
    }

    /// The replicas that keep the cluster below the floor, each with its cause and the remedy.
    pub(crate) fn awaited_replicas(&self) -> Vec<String> {
        let others = self.replica.members().into_iter().map(|status| status.member);
        let obstacle = |member: rowen_raft::RaftMember| {
            let (sample, id) = (self.peers.sample(member.id), member.id.0);
            let replica = format!("replica {id} at {}", member.addr);
            match sample.contact {
                Contact::Answered if sample.reads_version >= SERVED_VERSION => None,
                Contact::Answered => Some(format!(
                    "{replica} runs a release older than 0.6.0, so restart it with this release"
                )),
                Contact::Refused | Contact::Silent => Some(format!(
                    "{replica} does not answer, so start it with this release or run `rowen cluster remove {id}`"
                )),
            }
        };
        others.filter(|member| member.id != self.replica.id()).filter_map(obstacle).collect()
    }
}

fn describe(version: u32, awaited: &[String]) -> String {
    let fact = format!(
        "the cluster serves no requests until it is upgraded from cluster version {version} to {SERVED_VERSION}"
    );
    if awaited.is_empty() { fact } else { format!("{fact}: {}", awaited.join("; ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_calls_that_finish_an_upgrade_are_answered() {
        for path in [
            "/rowen.v1.JobService/GetJob",
            "/rowen.v1.AgentService/Attach",
            "/rowen.v1.ClusterService/AdmitReplica",
            "/rowen.v1.ClusterService/SetTiming",
        ] {
            assert!(refuses(path), "{path}");
        }
        for path in [
            "/metrics",
            "/rowen.raft.v1.RaftTransport/Vote",
            "/rowen.v1.ReplicaService/GetCheckpoint",
            "/rowen.v1.ClusterService/RemoveReplica",
        ] {
            assert!(!refuses(path), "{path}");
        }
    }
}
