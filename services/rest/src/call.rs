//! The context of one request: its path parameter, its request ID, and gRPC clients that act as its caller.

use std::{convert::Infallible, sync::Arc};

use axum::{
    extract::{FromRequestParts as _, Path},
    http::{Request, Response, request::Parts},
};
use rowen_api::v1::{
    RequestId, access_service_client::AccessServiceClient,
    calendar_service_client::CalendarServiceClient, cluster_service_client::ClusterServiceClient,
    console_service_client::ConsoleServiceClient, dryrun_service_client::DryRunServiceClient,
    fabric_service_client::FabricServiceClient, filler_service_client::FillerServiceClient,
    job_service_client::JobServiceClient, join_service_client::JoinServiceClient,
    market_service_client::MarketServiceClient, model_service_client::ModelServiceClient,
    node_service_client::NodeServiceClient, queue_service_client::QueueServiceClient,
    session_service_client::SessionServiceClient, team_service_client::TeamServiceClient,
    teams_service_client::TeamsServiceClient,
};
use sha2::{Digest as _, Sha256};
use tonic::body::Body;
use tower::util::BoxCloneSyncService;

use crate::error::{Error, Result, reject_empty};

/// A gRPC channel whose calls are authorized as those of one HTTP caller.
pub type Channel = BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>;
/// Opens a channel for the caller of an HTTP request.
pub type Connect = Arc<dyn Fn(&Parts) -> Channel + Send + Sync>;

const MAX_KEY_BYTES: usize = 255;
/// A list of all nodes exceeds tonic's default of 4 MiB.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// Makes gRPC calls on behalf of the caller of one HTTP request.
#[derive(Clone)]
pub struct Call {
    /// The path parameter, or an empty string if the path has none.
    pub(crate) name: String,
    /// The ID for the one change that a write makes. It is `None` for reads.
    pub request: Option<RequestId>,
    pub(crate) channel: Channel,
}

macro_rules! clients {
    ($($name:ident: $client:ident),*) => {$(
        #[doc = concat!("A `", stringify!($client), "`.")]
        pub fn $name(&self) -> $client {
            $client::new(self.channel.clone()).max_decoding_message_size(MAX_RESPONSE_BYTES)
        }
    )*};
}

impl Call {
    /// `body` is the request's body, to which an idempotency key is bound.
    pub async fn new(connect: &Connect, parts: &mut Parts, body: &[u8]) -> Result<Call> {
        let path = Path::<Vec<String>>::from_request_parts(parts, &()).await;
        let name = path.map_err(|error| Error::invalid("path", error))?.0.pop();
        name.iter().try_for_each(|name| reject_empty("path", name))?;
        let name = name.unwrap_or_default();
        let request = (!parts.method.is_safe()).then(|| request_id(parts, body)).transpose()?;
        Ok(Call { name, request, channel: connect(parts) })
    }

    /// The ID for a change that stores the hash of a new secret. A repeated request has another secret, so it must be
    /// rejected instead of receiving the first response.
    pub(crate) fn request_with(&self, secret: &[u8]) -> Option<RequestId> {
        let (key, _) = self.request.as_ref()?.client.rsplit_once(':')?;
        Some(RequestId { client: format!("{key}:{}", digest(secret)), seq: 1 })
    }

    clients! {
        access: AccessServiceClient,
        calendar: CalendarServiceClient,
        cluster: ClusterServiceClient,
        console: ConsoleServiceClient,
        fabric: FabricServiceClient,
        fillers: FillerServiceClient,
        jobs: JobServiceClient,
        market: MarketServiceClient,
        models: ModelServiceClient,
        nodes: NodeServiceClient,
        dry_runs: DryRunServiceClient,
        joins: JoinServiceClient,
        sessions: SessionServiceClient,
        members: TeamServiceClient,
        teams: TeamsServiceClient,
        queues: QueueServiceClient
    }
}

/// A request without an idempotency key gets a random one, so that the server can still retry it during an election.
fn request_id(parts: &Parts, body: &[u8]) -> Result<RequestId> {
    let id = |key: &[u8], request: &[u8]| {
        let client =
            format!("{}{}:{}", rowen_api::IDEMPOTENCY_PREFIX, digest(key), digest(request));
        RequestId { client, seq: 1 }
    };
    let Some(key) = parts.headers.get("idempotency-key") else {
        return Ok(id(&random()?, &[]));
    };
    // The IETF draft quotes the key, and most clients do not.
    let key = key.as_bytes();
    let key = key.strip_prefix(b"\"").and_then(|key| key.strip_suffix(b"\"")).unwrap_or(key);
    if !(1..=MAX_KEY_BYTES).contains(&key.len()) {
        let problem = format!("must have 1 to {MAX_KEY_BYTES} bytes");
        return Err(Error::invalid("Idempotency-Key", problem));
    }
    // A JSON library may order keys differently when it sends the request again.
    let json = serde_json::from_slice::<serde_json::Value>(body).ok().map(|mut json| {
        json.sort_all_objects();
        json.to_string()
    });
    let body = json.as_ref().map_or(body, String::as_bytes);
    let target = parts.uri.path_and_query().map_or("", |target| target.as_str());
    // The log stores the fingerprint. For a secret, it includes the key, so that readers cannot test guesses.
    let salt = if target.starts_with("/v1/secrets/") { key } else { &[] };
    Ok(id(key, &[salt, format!("{} {target}\n", parts.method).as_bytes(), body].concat()))
}

pub(crate) fn random() -> Result<[u8; 32]> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(Error::internal)?;
    Ok(bytes)
}

fn digest(bytes: &[u8]) -> String {
    hex::encode(&Sha256::digest(bytes)[..12])
}
