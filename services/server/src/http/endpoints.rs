//! Serves a filler's endpoints (the instances that routers may call) over gRPC and plain HTTP. Any replica can respond.
//!
//! If a request includes the version of the previous response, the replica waits for the list to change before it
//! responds.

use std::{sync::Arc, time::Duration};

use axum::{
    Extension, Json,
    extract::{Path, Query, State},
    http::{StatusCode, header::CACHE_CONTROL},
    response::{IntoResponse, Response},
};
use prost::Message as _;
use rowen_api::v1;
use rowen_state::{Cluster, model::FillerId, scheduler::fillers::Filler};
use serde::Deserialize;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;
use xxhash_rust::xxh3::xxh3_64;

use crate::{convert, identity::principal::Principal, server::Server};

/// No caller waits longer, so that one whose token was revoked has to show it again.
const LONGEST_WAIT: Duration = Duration::from_secs(60);
/// The state is checked at most this often for one caller, however many entries are applied.
const LOOK: Duration = Duration::from_millis(20);

/// The endpoints of a filler, as soon as they have another version than the request names, or its time is over.
pub(crate) async fn next(
    server: &Server,
    principal: &Principal,
    asked: &v1::GetEndpointsRequest,
) -> Result<v1::Endpoints, Status> {
    let deadline = Instant::now() + Duration::from_millis(asked.wait_ms).min(LONGEST_WAIT);
    let tenant = principal.tenant().filter(|_| !server.config.public_endpoints);
    let mut views = server.log.feed.views.clone();
    let mut last = None;
    loop {
        let view = views.borrow_and_update().clone();
        let filler = view.filler_named(&asked.name);
        let filler = filler.filter(|filler| tenant.is_none_or(|own| own == filler.spec.tenant));
        let listing = Listing::new(&view, filler.ok_or_else(|| no_filler(&asked.name))?, last);
        if listing.endpoints.version != asked.version {
            return Ok(listing.endpoints);
        }
        let changed = async {
            sleep(LOOK).await;
            views.changed().await
        };
        if !matches!(timeout_at(deadline, changed).await, Ok(Ok(()))) {
            return Ok(listing.endpoints);
        }
        last = Some(listing);
    }
}

/// A filler's endpoints in one state.
pub(crate) struct Listing {
    view: Arc<Cluster>,
    pub(crate) endpoints: v1::Endpoints,
    filler: FillerId,
    /// When the next instance moves from `ready` to `leaving`.
    expires_ms: Option<u64>,
}

impl Listing {
    /// Reads the filler's instances only if they may have changed since `earlier`.
    pub(crate) fn new(view: &Arc<Cluster>, filler: &Filler, earlier: Option<Listing>) -> Listing {
        let is_current = |earlier: &Listing| {
            (earlier.filler, &earlier.endpoints.model) == (filler.id, &filler.spec.model)
                && earlier.expires_ms.is_none_or(|at_ms| view.now_ms() < at_ms)
                && view.changed_instances(&earlier.view).iter().all(|(own, _)| *own != filler.id)
        };
        if let Some(earlier) = earlier.filter(is_current) {
            return Listing { view: view.clone(), ..earlier };
        }
        let endpoints = of(view, filler);
        let expires_ms = endpoints.ready.iter().filter_map(convert::withdrawal_ms).min();
        Listing { view: view.clone(), endpoints, filler: filler.id, expires_ms }
    }
}

pub(crate) fn no_filler(name: &str) -> Status {
    Status::not_found(format!(
        "filler {name} not found; run `rowen filler list` to see all fillers"
    ))
}

fn of(view: &Cluster, filler: &Filler) -> v1::Endpoints {
    let (name, model) = (filler.spec.name.clone(), filler.spec.model.clone());
    let mut all = v1::Endpoints { filler: name, model, ..Default::default() };
    let is_routable = convert::routable(view, filler);
    for instance in view.instances_of(filler).filter(|one| is_routable(one)) {
        let list =
            if filler.lists(instance, view.now_ms()) { &mut all.ready } else { &mut all.leaving };
        list.extend(convert::endpoint(view, filler, instance));
    }
    v1::Endpoints { version: format!("{:016x}", xxh3_64(&all.encode_to_vec())), ..all }
}

/// The query of `GET /v1/fillers/NAME/endpoints`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Asked {
    version: String,
    wait_ms: u64,
    /// A replica that cannot reach a majority answers all the same.
    stale: bool,
}

/// `GET /v1/fillers/NAME/endpoints`.
pub(crate) async fn get(
    State(server): State<Arc<Server>>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
    Query(Asked { version, wait_ms, stale }): Query<Asked>,
) -> Response {
    let asked = v1::GetEndpointsRequest { name, version, wait_ms };
    let mut unready = server.readiness.unready.subscribe();
    let unavailable =
        |why: &str| (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response();
    // What is known may be a second old, and a leader may have been elected since.
    let known = unready.borrow_and_update().clone().filter(|_| !stale);
    if let Some(why) = known
        && (server.readiness.outside.get().is_some() || server.log.linear().await.is_err())
    {
        return unavailable(&why);
    }
    let cut_off = async {
        loop {
            unready.changed().await.ok()?;
            if let Some(why) = unready.borrow_and_update().clone() {
                return Some(why);
            }
        }
    };
    let found = tokio::select! {
        Some(why) = cut_off, if !stale => return unavailable(&why),
        found = next(&server, &principal, &asked) => found,
    };
    match found {
        Ok(found) => ([(CACHE_CONTROL, "no-store")], Json(found)).into_response(),
        Err(status) => (StatusCode::NOT_FOUND, format!("{}\n", status.message())).into_response(),
    }
}
