//! Calls between replicas that are not part of Raft. A replica uses them to query state hashes, versions and timings,
//! to stop a replica whose state has diverged, and to forward audit events to the leader. The calls use gRPC, or a
//! replacement in simulations.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use rowen_api::v1::{self, replica_service_client::ReplicaServiceClient};
use rowen_raft::{ClusterId, FromCluster, MemberStatus, RaftMember, Replica};
use rowen_state::{
    Cluster,
    commerce::market::Segment,
    model::{READS_VERSION, ReplicaId},
};
use rowen_tls::{Connector, Credentials};
use tokio::time::{Instant, sleep};
use tonic::{
    Code, Response, Status,
    service::interceptor::InterceptedService,
    transport::{Channel, Endpoint},
};

use super::{
    health::{Contact, Sample, Survey},
    state_machine::Views,
};
use crate::{
    mutex::lock,
    system_time::{boot_ms, wall_ms},
};

/// The bounds of a call's time limit, which is otherwise the election timeout.
const TIMEOUTS: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(5));
/// How often the list of revoked certificates is read.
const LOOK: Duration = Duration::from_secs(2);

/// How this replica reaches the others.
pub(crate) enum Transport {
    /// The id of the cluster goes with each call, so that a replica of another cluster refuses it.
    Grpc(ClusterId, Connector),
    Simulated(Arc<dyn PeerCalls>),
}

/// The connections to the other replicas, and what the calls have shown of their health.
pub(crate) struct Peers {
    transport: Transport,
    timeout: Duration,
    channels: Mutex<BTreeMap<String, Channel>>,
    samples: Mutex<BTreeMap<rowen_raft::ReplicaId, Sample>>,
}

/// The same calls in a simulated world.
#[tonic::async_trait]
pub trait PeerCalls: Send + Sync {
    /// What a peer says of itself: its state hash after the entry at the request's `index` (0: its newest one), the newest
    /// cluster version that its build reads, and its configured timing.
    async fn about(
        &self,
        peer: &RaftMember,
        request: v1::GetCheckpointRequest,
    ) -> Result<v1::Checkpoint, Status>;
    /// Tells a peer that its state differs from the majority's.
    async fn quarantine(&self, peer: &RaftMember, why: v1::QuarantineRequest)
    -> Result<(), Status>;
    /// The newest cluster version that this replica's own build reads.
    fn reads_version(&self) -> u32;
}

impl Peers {
    pub(crate) fn new(transport: Transport, election_timeout: Duration) -> Peers {
        let timeout = election_timeout.clamp(TIMEOUTS.0, TIMEOUTS.1);
        Peers { transport, timeout, channels: Mutex::default(), samples: Mutex::default() }
    }

    /// `None` in a simulation.
    pub(crate) fn connector(&self) -> Option<&Connector> {
        match &self.transport {
            Transport::Grpc(_, connector) => Some(connector),
            Transport::Simulated(_) => None,
        }
    }

    /// The credentials of this replica, if it uses TLS.
    pub(crate) fn credentials(&self) -> Option<&Arc<Credentials>> {
        self.connector()?.credentials()
    }

    /// The newest cluster version that this replica's own build reads.
    pub(crate) fn reads_version(&self) -> u32 {
        match &self.transport {
            Transport::Grpc(..) => READS_VERSION,
            Transport::Simulated(calls) => calls.reads_version(),
        }
    }

    /// Updates the samples of all members.
    pub(crate) async fn probe(&self, own: &Replica) {
        self.versions_read(own.id(), &own.members()).await;
    }

    /// What the latest calls of [`Peers::about`] have shown of another replica.
    pub(crate) fn sample(&self, id: rowen_raft::ReplicaId) -> Sample {
        lock(&self.samples).get(&id).copied().unwrap_or_default()
    }

    /// The latest samples of the voters. It calls no replica.
    pub(crate) fn survey(&self, replica: &Replica) -> Survey {
        let mut voters = replica.members();
        voters.retain(|one| one.voter && one.member.id != replica.id());
        voters.sort_by_key(|one| one.matched);
        let others = voters.iter().map(|one| (one.member.id, self.sample(one.member.id))).collect();
        let mut own = Sample::default();
        own.record(&measurements(replica), Duration::ZERO, boot_ms());
        Survey { own, others, election_timeout: self.timeout }
    }

    /// The newest cluster version that each member of `group` reads. `None`: that member does not answer. `own`: this
    /// replica, which need not be asked.
    pub(crate) async fn versions_read(
        &self,
        own: rowen_raft::ReplicaId,
        group: &[MemberStatus],
    ) -> Vec<(ReplicaId, Option<u32>)> {
        let answers = group.iter().map(|MemberStatus { member, .. }| async move {
            let reads = match member.id == own {
                true => Some(self.reads_version()),
                false => self.about(member, 0).await.ok().map(|about| about.reads_version),
            };
            (ReplicaId(member.id.0), reads)
        });
        futures::future::join_all(answers).await
    }

    /// See [`PeerCalls::about`].
    pub(crate) async fn about(
        &self,
        peer: &RaftMember,
        index: u64,
    ) -> Result<v1::Checkpoint, Status> {
        self.ask(peer, v1::GetCheckpointRequest { index, ..Default::default() }).await
    }

    /// The time since each other replica last answered, by its ID.
    pub(crate) fn answer_ages_ms(&self) -> BTreeMap<u64, u64> {
        let age = |sample: &Sample| Some(boot_ms().saturating_sub(sample.answered_ms?));
        lock(&self.samples).iter().filter_map(|(id, sample)| Some((id.0, age(sample)?))).collect()
    }

    /// Like [`Peers::about`], with further requests.
    pub(crate) async fn ask(
        &self,
        peer: &RaftMember,
        request: v1::GetCheckpointRequest,
    ) -> Result<v1::Checkpoint, Status> {
        let began = Instant::now();
        let answer = self.checkpoint(peer, request).await;
        let mut samples = lock(&self.samples);
        let sample = samples.entry(peer.id).or_default();
        match &answer {
            Ok(answer) => sample.record(answer, began.elapsed(), boot_ms()),
            Err(status) if status.code() == Code::DeadlineExceeded => {
                sample.contact = Contact::Silent
            }
            Err(_) => sample.contact = Contact::Refused,
        }
        answer
    }

    /// Like [`Peers::about`], with the problems that only the peer can detect.
    pub(crate) async fn problems(&self, peer: &RaftMember) -> Result<v1::Checkpoint, Status> {
        self.checkpoint(
            peer,
            v1::GetCheckpointRequest { list_problems: true, ..Default::default() },
        )
        .await
    }

    async fn checkpoint(
        &self,
        peer: &RaftMember,
        request: v1::GetCheckpointRequest,
    ) -> Result<v1::Checkpoint, Status> {
        match &self.transport {
            Transport::Grpc(..) => {
                within(self.timeout, self.client(&peer.addr)?.get_checkpoint(request))
                    .await
                    .map(Response::into_inner)
            }
            Transport::Simulated(calls) => within(self.timeout, calls.about(peer, request)).await,
        }
    }

    /// A peer's recent log lines and metrics. In a large cluster, the metrics take longer than other calls.
    pub(crate) async fn diagnostics(
        &self,
        peer: &RaftMember,
        timeout: Duration,
    ) -> Result<v1::Diagnostics, Status> {
        let mut client = self.client(&peer.addr)?;
        Ok(within(timeout, client.get_diagnostics(v1::DiagnosticsRequest {})).await?.into_inner())
    }

    /// The issuers of the certificates that the replica at `addr` has seen, or that all replicas have seen.
    pub(crate) async fn issuers(
        &self,
        addr: &str,
        ask_replicas: bool,
    ) -> Result<v1::Issuers, Status> {
        let (mut client, request) = (self.client(addr)?, v1::ListIssuersRequest { ask_replicas });
        let timeout = TIMEOUTS.1 * if ask_replicas { 6 } else { 1 };
        Ok(within(timeout, client.list_issuers(request)).await?.into_inner())
    }

    /// See [`PeerCalls::quarantine`].
    pub(crate) async fn quarantine(
        &self,
        peer: &RaftMember,
        why: v1::QuarantineRequest,
    ) -> Result<(), Status> {
        match &self.transport {
            Transport::Grpc(..) => {
                within(self.timeout, self.client(&peer.addr)?.quarantine(why)).await.map(drop)
            }
            Transport::Simulated(calls) => within(self.timeout, calls.quarantine(peer, why)).await,
        }
    }

    /// Sends the leader what the audit lacks. In a simulated world nothing is denied, so there is nothing to send.
    pub(crate) async fn witness(
        &self,
        leader: &RaftMember,
        request: v1::WitnessRequest,
    ) -> Result<(), Status> {
        let Transport::Grpc(..) = self.transport else { return Ok(()) };
        within(self.timeout, self.client(&leader.addr)?.witness(request)).await.map(drop)
    }

    /// The connection stays open, so that a call takes one round trip.
    fn client(&self, addr: &str) -> Result<ReplicaServiceClient, Status> {
        let Transport::Grpc(cluster, connector) = &self.transport else {
            return Err(Status::unimplemented("gRPC is not available in simulation"));
        };
        let endpoint = Endpoint::from_shared(format!("http://{addr}"))
            .map_err(|error| Status::internal(error.to_string()))?
            .connect_timeout(TIMEOUTS.1)
            .http2_keep_alive_interval(TIMEOUTS.1)
            .keep_alive_timeout(TIMEOUTS.1)
            .keep_alive_while_idle(true);
        let mut channels = lock(&self.channels);
        let channel =
            channels.entry(addr.to_owned()).or_insert_with(|| connector.connect_lazy(&endpoint));
        Ok(ReplicaServiceClient::new(InterceptedService::new(
            channel.clone(),
            FromCluster(*cluster),
        )))
    }
}

/// The clock and the disk of this replica, as it reports them.
pub(crate) fn measurements(replica: &Replica) -> v1::Checkpoint {
    let metrics = replica.metrics();
    v1::Checkpoint {
        system_unix_ms: wall_ms(),
        write_blocked_ms: metrics.write_blocked.as_millis() as u64,
        sync_us: Some(metrics.recent_sync.as_micros() as u64),
        ..Default::default()
    }
}

/// The segments of the billing store that `view` lists and this replica lacks.
pub(crate) fn missing_segments(replica: &Replica, view: &Cluster) -> Vec<Segment> {
    view.commerce()
        .segments()
        .filter(|segment| !replica.blobs().contains(segment.first))
        .copied()
        .collect()
}

/// Keeps `connector` from connecting to replicas whose certificates were revoked: somebody else may have them.
pub(crate) async fn distrust(connector: Connector, views: Views) {
    loop {
        connector.distrust(&views.borrow().revoked_replicas());
        sleep(LOOK).await;
    }
}

async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let answer = tokio::time::timeout(limit, call).await;
    answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("the replica did not answer in time")))
}
