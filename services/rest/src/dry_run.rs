//! Previews another request. Its ordinary handler runs with a channel that lets only reads through, and the change that
//! the handler tries to make is sent to `DryRun` instead.

use std::sync::{Arc, LazyLock, OnceLock};

use axum::{
    Router,
    body::{Body, to_bytes},
    http::{Request, header},
};
use prost::Message as _;
use rowen_api::v1;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use tonic::Status;
use tower::{ServiceExt as _, service_fn};

use crate::{
    api::Api,
    call::{Call, Channel, Connect},
    error::{Error, Result},
    input::Json,
    routes,
};

/// The length of the header that precedes each gRPC message.
const GRPC_HEADER_BYTES: usize = 5;

pub(crate) fn with_all_routes() -> Api {
    let mut api = routes::all();
    api.tag = "Cluster";
    api.add(
        "POST /v1/dry-run",
        "Show what a request would stop or discard, without making it",
        dry_run,
    );
    api
}

/// A request that can stop running work or discard data.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct DryRunRequest {
    /// Its method: `POST`, `PUT`, `PATCH` or `DELETE`.
    method: String,
    /// Its path and query, for example `/v1/nodes/n1/drain`.
    path: String,
    /// Its JSON body.
    #[serde(default)]
    body: serde_json::Map<String, Value>,
}

async fn dry_run(
    call: Call,
    (): (),
    Json(body): Json<DryRunRequest>,
) -> Result<Json<v1::DryRunResponse>> {
    static ROUTES: LazyLock<Router<Connect>> = LazyLock::new(|| routes::all().finish().0);
    let request = Request::builder()
        .method(&*body.method.to_uppercase())
        .uri(body.path)
        .header(header::CONTENT_TYPE, "application/json");
    let request = request
        .body(Body::from(Value::Object(body.body).to_string()))
        .map_err(|error| Error::invalid("body", error))?;
    let change = Arc::new(OnceLock::new());
    let channel = withholding(call.channel.clone(), change.clone());
    let connect: Connect = Arc::new(move |_| channel.clone());
    let Ok(response) = ROUTES.clone().with_state(connect).oneshot(request).await;
    if let Some(change) = change.get() {
        let request = v1::DryRunRequest { requests: vec![change.clone()] };
        return Ok(Json(call.dry_runs().dry_run(request).await?.into_inner()));
    }
    let status = response.status();
    if status.is_success() {
        return Err(unsupported().into());
    }
    let failure: Value =
        serde_json::from_slice(&crate::api::read(response.into_body()).await?).unwrap_or_default();
    Err(match ["code", "message"].map(|key| failure["error"][key].as_str()) {
        [Some(code), Some(message)] => Error::new(status, code, message),
        _ => Error::invalid("path", "there is no such operation; see /openapi.json"),
    })
}

fn unsupported() -> Status {
    Status::invalid_argument(
        "path: this request stops and discards nothing, so it has no dry run; nothing was changed",
    )
}

fn withholding(channel: Channel, change: Arc<OnceLock<v1::GuardedRequest>>) -> Channel {
    Channel::new(service_fn(move |request: Request<tonic::body::Body>| {
        let (channel, change) = (channel.clone(), change.clone());
        async move {
            let rpc = request.uri().path().rsplit('/').next().unwrap_or_default();
            if rpc.starts_with("Get") || rpc.starts_with("List") {
                return channel.oneshot(request).await;
            }
            if let Some((_, field)) = rowen_api::GUARDED_RPCS.iter().find(|(name, _)| *name == rpc)
                && let Ok(message) = to_bytes(Body::new(request.into_body()), usize::MAX).await
            {
                let mut wrapped = Vec::new();
                prost::encoding::bytes::encode(
                    *field,
                    &message.slice(GRPC_HEADER_BYTES..),
                    &mut wrapped,
                );
                change.get_or_init(|| v1::GuardedRequest::decode(&*wrapped).unwrap_or_default());
            }
            Ok(unsupported().into_http())
        }
    }))
}
