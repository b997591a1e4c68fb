//! Tests that removals and leadership transfers do not rely on a replica that responds but cannot write.

use tonic::{Code, Status};

use super::*;
use crate::consensus::{health::STALLED, peers::PeerCalls};

/// Replica 2 reports a stalled disk. A real stall would take seconds to be detected.
struct SecondIsStalled;

#[tonic::async_trait]
impl PeerCalls for SecondIsStalled {
    async fn about(
        &self,
        peer: &RaftMember,
        _: v1::GetCheckpointRequest,
    ) -> Result<v1::Checkpoint, Status> {
        let write_blocked_ms = if peer.id == ReplicaId(2) { STALLED.as_millis() as u64 } else { 0 };
        let reads_version = self.reads_version();
        let timing = Some(convert::timing_to_proto(Timing::default().initial()));
        Ok(v1::Checkpoint { write_blocked_ms, reads_version, timing, ..Default::default() })
    }

    async fn quarantine(&self, _: &RaftMember, _: v1::QuarantineRequest) -> Result<(), Status> {
        Ok(())
    }

    fn reads_version(&self) -> u32 {
        rowen_state::model::READS_VERSION
    }
}

/// Starts three replicas, and returns the leader's API once the state lists them all.
async fn start(dir: &Path) -> services::ClusterApi {
    let peers = || Transport::Simulated(Arc::new(SecondIsStalled));
    let servers =
        Box::pin(group_with_peers(configs(dir).map(patient), |_, machine| machine, peers)).await;
    let mut views = servers[0].log.feed.views.clone();
    in_time("the replica list", views.wait_for(|view| view.replicas().len() == 3)).await.unwrap();
    services::ClusterApi(servers[0].clone())
}

#[track_caller]
fn assert_rejected(status: &Status, expect: &str) {
    assert_eq!(status.code(), Code::FailedPrecondition, "{status}");
    assert!(status.message().contains(expect), "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_stalled_replica_can_be_removed() {
    let dir = tempfile::tempdir().unwrap();
    let api = start(dir.path()).await;
    let remove = async |id| {
        let request = Some(v1::RequestId { client: format!("remove-{id}"), seq: 1 });
        let request = v1::RemoveReplicaRequest { request, id };
        api.remove_replica(RunningReplica::authorized(request)).await
    };
    for healthy in [1, 3] {
        assert_rejected(&remove(healthy).await.unwrap_err(), "[2] are unreachable");
    }
    remove(2).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leadership_is_not_transferred_to_the_stalled_replica() {
    let dir = tempfile::tempdir().unwrap();
    let api = start(dir.path()).await;
    let transfer = async |to| {
        let request = v1::TransferLeadershipRequest { to };
        api.transfer_leadership(RunningReplica::authorized(request)).await
    };
    assert_rejected(&transfer(2).await.unwrap_err(), "replica 2 cannot lead, because its disk");
    assert_eq!(transfer(3).await.unwrap().get_ref().to, 3);
}
