//! Initializes an empty data directory for a replica that bootstraps a new cluster or joins an existing cluster. A file
//! in the directory then records the replica's identity.

use std::{
    collections::VecDeque,
    fs,
    io::Write as _,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use futures::future::BoxFuture;
use rowen_api::v1::{self, cluster_service_client::ClusterServiceClient};
use rowen_atomic::{Draft, Flush};
use rowen_raft::{
    ClusterId, RaftMember, Replica, ReplicaConfig, ReplicaId, dial_by, disk::RealDisk,
};
use rowen_state::model::READS_VERSION;
use rowen_tls::{Authority, Connector};
use serde::{Deserialize, Serialize};
use tonic::{Code, Response, Status, transport::Endpoint};

use crate::{
    config::Config,
    consensus::{
        peers::{Peers, Transport},
        state_machine::{ClusterStateMachine, Feed},
    },
    idempotency::random_id,
};

const FILE: &str = "identity.toml";
/// How long a new replica goes on asking while the cluster has no leader.
const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(200);
const CONNECT: Duration = Duration::from_secs(2);
/// How long one replica may take to answer before the next is asked.
const TRY: Duration = Duration::from_secs(3);

/// Which replica a data folder belongs to. It is written once and never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Identity {
    /// The replica's id in the Raft group.
    pub(crate) replica: u64,
    /// The cluster's id. Clusters of the first release have none; it is left out for them, so that that release can
    /// still read the file.
    #[serde(default, skip_serializing_if = "ClusterId::is_unnamed")]
    pub(crate) cluster: ClusterId,
    /// It was the first replica of its cluster. All others wait until a leader connects to them.
    pub(crate) founder: bool,
}

impl Identity {
    /// The identity of the first replica of a new cluster.
    pub(super) fn founder(config: &Config) -> anyhow::Result<Identity> {
        Ok(Identity {
            replica: config.replica.unwrap_or(1),
            cluster: ClusterId::random()?,
            founder: true,
        })
    }

    /// The folder's identity, if it has one.
    pub(crate) fn load(dir: &Path) -> anyhow::Result<Option<Identity>> {
        let path = dir.join(FILE);
        match fs::read_to_string(&path) {
            Ok(text) => {
                let identity = toml::from_str(&text);
                Ok(Some(identity.with_context(|| format!("{} is corrupt", path.display()))?))
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| path.display().to_string()),
        }
    }

    /// Writes the identity atomically and durably, so that a crash never leaves a partial file.
    pub(crate) fn save(self, dir: &Path) -> anyhow::Result<()> {
        rowen_tls::private::create(dir)
            .with_context(|| format!("data: cannot create {}", dir.display()))?;
        let mut file = Draft::with_prefix(dir, FILE, 0o600)
            .with_context(|| format!("data: cannot write to {}", dir.display()))?;
        file.write_all(toml::to_string(&self)?.as_bytes())?;
        Ok(file.commit(&dir.join(FILE), Flush::FileAndDirectory)?)
    }
}

/// Whether the data directory belongs to a replica.
pub fn is_initialized(config: &Config) -> anyhow::Result<bool> {
    Ok(Identity::load(&config.data)?.is_some())
}

/// Makes an empty data folder the first replica of a new cluster.
pub fn init(config: &Config) -> BoxFuture<'_, anyhow::Result<u64>> {
    Box::pin(async move {
        config.validate().map_err(anyhow::Error::msg)?;
        refuse_used(config)?;
        found_authority(config)?;
        let identity = Identity::founder(config)?;
        identity.save(&config.data)?;
        let (replica, _) = open(config, identity, &Connector::default(), None).await?;
        replica.shutdown().await;
        Ok(identity.replica)
    })
}

/// Makes an empty data folder that of one more replica of the cluster that answers at one of `peers`. The replica gets
/// the log, and its vote, once it is served.
pub fn join<'a>(config: &'a Config, peers: &'a [String]) -> BoxFuture<'a, anyhow::Result<u64>> {
    Box::pin(async move {
        config.validate().map_err(anyhow::Error::msg)?;
        refuse_used(config)?;
        let connector = Connector::open(config.tls.as_deref())?;
        let admitted = admit(config.address(), peers, &connector).await?;
        let v1::AdmitReplicaResponse { id, cluster, .. } = admitted;
        let cluster = match cluster.as_str() {
            "" => ClusterId::default(),
            id => id.parse().context(
                "the peer did not send a valid cluster ID; check that it is a Rowen replica",
            )?,
        };
        Identity { replica: id, cluster, founder: false }.save(&config.data)?;
        Ok(id)
    })
}

/// Asks the running replica of this data directory which CAs the cluster's certificates have.
pub fn issuers(config: &Config) -> BoxFuture<'_, anyhow::Result<v1::Issuers>> {
    Box::pin(async move {
        let identity = Identity::load(&config.data)?;
        let identity = identity
            .with_context(|| format!("data: {} contains no replica", config.data.display()))?;
        let transport = Transport::Grpc(identity.cluster, Connector::open(config.tls.as_deref())?);
        let addr = config.address();
        Peers::new(transport, TRY).issuers(&addr, true).await.map_err(|status| {
            anyhow::anyhow!(
                "cannot query the replica at {addr}: {}; see `rowen status`",
                status.message()
            )
        })
    })
}

/// Opens the folder's replica. The first replica of a new cluster begins the Raft group, unless it has done so already.
pub(crate) async fn open(
    config: &Config,
    identity: Identity,
    connector: &Connector,
    runtime: Option<tokio::runtime::Handle>,
) -> anyhow::Result<(Replica, Feed)> {
    let (machine, feed) = ClusterStateMachine::new();
    let id = ReplicaId(identity.replica);
    let (disk, connector) = (Arc::new(RealDisk::default()), connector.for_raft());
    let dial = dial_by(move |endpoint| connector.connect_lazy(endpoint));
    let raft = ReplicaConfig { runtime, ..raft_config(config, identity) };
    let replica = Replica::open_on(raft, machine, disk, dial)
        .await
        .with_context(|| format!("data: cannot open {}", config.data.display()))?;
    // The log contains the variables of jobs. Release 0.6.0 and sled create files that others can read.
    rowen_tls::private::restrict_all(&config.data)
        .with_context(|| format!("data: cannot make {} private", config.data.display()))?;
    if identity.founder && !replica.is_initialized().await? {
        replica.initialize(vec![RaftMember { id, addr: config.address() }]).await?;
    }
    Ok((replica, feed))
}

pub(super) fn raft_config(config: &Config, identity: Identity) -> ReplicaConfig {
    ReplicaConfig {
        cluster: identity.cluster,
        heartbeat_ms: config.timing.raft_heartbeat_ms,
        election_min_ms: config.timing.election_timeout_ms / 2,
        election_max_ms: config.timing.election_timeout_ms,
        archive_retain: config.archive_retain,
        accept_torn_tail: config.accept_torn_tail,
        ..ReplicaConfig::new(ReplicaId(identity.replica), config.data.clone())
    }
}

/// Which replica the folder belongs to. With `bootstrap`, an empty folder becomes that of a new cluster's first
/// replica.
pub(crate) fn identify(config: &Config) -> anyhow::Result<Identity> {
    if let Some(identity) = Identity::load(&config.data)? {
        if config.replica.is_some_and(|replica| replica != identity.replica) {
            bail!(
                "replica: the directory {} belongs to replica {}; remove `replica` from the \
                 configuration file",
                config.data.display(),
                identity.replica
            );
        }
        return Ok(identity);
    }
    if !config.bootstrap {
        bail!(
            "data: {} is not initialized; run `rowen cluster init` or `rowen cluster join`, or set ROWEN_JOIN_TOKEN",
            config.data.display()
        );
    }
    found_authority(config)?;
    let identity = Identity::founder(config)?;
    identity.save(&config.data)?;
    Ok(identity)
}

/// Makes the certificate authority of a new cluster, and certificates for its first replica and its first operator.
/// Files that exist already are kept.
fn found_authority(config: &Config) -> anyhow::Result<()> {
    // Without join tokens, the operator distributes this key, and a generated one would differ from the others.
    if let Some(file) =
        config.secret_key.as_deref().filter(|file| config.join_tokens && !file.exists())
    {
        let mut key = [0; 32];
        getrandom::fill(&mut key).map_err(anyhow::Error::msg)?;
        let dir = file.parent().unwrap_or(file);
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        rowen_tls::write_secret(file, &hex::encode(key))?;
    }
    issue_first_certificates(config)
}

/// Issues certificates for the replica and for an operator, unless the replica has one.
pub(super) fn issue_first_certificates(config: &Config) -> anyhow::Result<()> {
    let Some(dir) = config.tls.as_deref().filter(|dir| !dir.join("tls.crt").exists()) else {
        return Ok(());
    };
    let authority = match dir.join("ca.key").exists() {
        true => Authority::open(dir)?,
        false => Authority::create(dir)?,
    };
    let replica = rowen_tls::Identity::of_replica(&config.address())?;
    authority.issue(&replica, rowen_tls::DEFAULT_DAYS, dir)?;
    let operator = rowen_tls::Identity::new(rowen_tls::Role::Operator, "first")?;
    authority.issue(&operator, rowen_tls::DEFAULT_DAYS, &dir.join("operator"))
}

pub(super) fn refuse_used(config: &Config) -> anyhow::Result<()> {
    let used = match fs::read_dir(&config.data) {
        // A new ext4 file system already contains `lost+found`.
        Ok(mut entries) => {
            // An interrupted join can leave the temporary file of its identity.
            let is_ignored =
                |name: &str| name == "lost+found" || (name.starts_with(FILE) && name != FILE);
            entries.any(|entry| {
                !entry.is_ok_and(|entry| is_ignored(&entry.file_name().to_string_lossy()))
            })
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => false,
        Err(error) => return Err(error).with_context(|| config.data.display().to_string()),
    };
    if config.data.join(rowen_raft::UNFINISHED).exists() {
        bail!(
            "data: {} contains a restore that did not finish; empty the directory, and restore again",
            config.data.display()
        );
    }
    if let Ok(Some(Identity { replica, .. })) = Identity::load(&config.data) {
        bail!(
            "data: {} is not empty, because it belongs to replica {replica}; run it with `rowen serve`, or choose \
             another directory",
            config.data.display()
        );
    }
    if used {
        bail!(
            "data: {} is not empty; choose another directory, or move its contents",
            config.data.display()
        );
    }
    Ok(())
}

/// Asks the cluster to admit this replica, and gets its id. All tries have the same request id, so that they add one
/// replica and not several.
async fn admit(
    addr: String,
    peers: &[String],
    connector: &Connector,
) -> anyhow::Result<v1::AdmitReplicaResponse> {
    let mut next: VecDeque<String> = peers.iter().cloned().collect();
    let request = v1::RequestId { client: random_id("join")?, seq: 1 };
    let deadline = Instant::now() + PATIENCE;
    while let Some(peer) = next.pop_front() {
        let status = match tokio::time::timeout(TRY, ask(&peer, &addr, &request, connector)).await {
            Ok(Ok(admitted)) => return Ok(admitted),
            Ok(Err(status)) => status,
            Err(_) => Status::unavailable("the request timed out"), // the peer hangs, or is cut off from the others
        };
        // A replica that exits, or that rejects the certificate, causes a transport error.
        let may_pass =
            status.code() == Code::Unavailable || std::error::Error::source(&status).is_some();
        if !may_pass || Instant::now() >= deadline {
            bail!("peer: {peer} did not admit this replica: {}", status.message());
        }
        next.push_back(peer);
        match rowen_api::leader(&status) {
            Some(leader) => next.push_front(leader.to_owned()),
            None => tokio::time::sleep(PAUSE).await, // there is no leader now, or the peer is down
        }
    }
    bail!("peer: specify at least one replica of the cluster")
}

async fn ask(
    peer: &str,
    addr: &str,
    id: &v1::RequestId,
    connector: &Connector,
) -> Result<v1::AdmitReplicaResponse, Status> {
    let unavailable = |error: tonic::transport::Error| {
        let cause = std::error::Error::source(&error).map(ToString::to_string);
        Status::unavailable(cause.unwrap_or_else(|| error.to_string()))
    };
    let endpoint = Endpoint::from_shared(format!("http://{peer}"))
        .map_err(|_| Status::invalid_argument("invalid address; use host:port"))?
        .connect_timeout(CONNECT);
    let channel = connector.connect(&endpoint).await.map_err(unavailable)?;
    let mut client = ClusterServiceClient::new(channel);
    let request = v1::AdmitReplicaRequest {
        request: Some(id.clone()),
        addr: addr.to_owned(),
        reads_version: READS_VERSION,
    };
    client.admit_replica(request).await.map(Response::into_inner)
}
