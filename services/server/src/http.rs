//! Serves plain HTTP on the gRPC port: Prometheus metrics, filler endpoints, offers, and liveness and readiness checks.
//! Also updates `grpc.health.v1`, which reports the replica's health over gRPC.

pub(crate) mod backend;
pub(crate) mod endpoints;
pub(crate) mod metrics;
pub(crate) mod offers;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use axum::{
    extract::State,
    http::{StatusCode, header::CONTENT_TYPE},
    response::{IntoResponse, Response},
    routing::get,
};
use rowen_raft::task;
use tonic::service::Routes;
use tonic_health::{ServingStatus, server::HealthReporter};

use crate::{
    auth::OFFERS_PATH,
    consensus::{floor, health::STALLED, membership_check},
    identity::principal::Principal,
    monitoring::{Disk, ServerLatencies},
    mutex::lock,
    problems::{local, maintenance::Upkeep},
    server::Server,
};

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// How often the replica checks whether it is ready.
const LOOK: Duration = Duration::from_secs(1);

/// Adds the paths to the gRPC services.
pub(crate) fn add(mut routes: Routes, server: &Arc<Server>, rest: axum::Router) -> Routes {
    let router = std::mem::take(routes.axum_router_mut());
    let own = axum::Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(readyz))
        .route("/metrics", get(scraped))
        .route("/v1/fillers/{name}/endpoints", get(endpoints::get))
        .with_state(server.clone());
    let offers = axum::Router::new().route(OFFERS_PATH, get(offers::get));
    let offers = offers.with_state((server.clone(), offers::Last::default()));
    router.merge(own).merge(offers).merge(rest).into()
}

/// Answers with the result of the last check. So a caller may ask often at no cost.
async fn readyz(State(server): State<Arc<Server>>) -> Response {
    match server.readiness.unready.borrow().as_ref() {
        None => "ok\n".into_response(),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}

async fn scraped(State(server): State<Arc<Server>>) -> Response {
    match metrics_text(server).await {
        Ok(text) => ([(CONTENT_TYPE, OPEN_METRICS)], text).into_response(),
        Err(status) => {
            (StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", status.message())).into_response()
        }
    }
}

/// This replica's metrics. It needs no quorum, and waits for neither another replica nor the disk.
pub(crate) async fn metrics_text(server: Arc<Server>) -> Result<String, tonic::Status> {
    let (pool, view) = (server.clone(), server.log.view());
    // This part takes locks that heartbeats need, so it must not run at a low priority.
    let own = task::blocking(move || {
        let own = metrics::Own {
            is_leader: server.log.replica.leadership().borrow().is_leader,
            is_ready: server.readiness.unready.borrow().is_none(),
            disagreements: server.leader.disagreements.load(Relaxed),
            failed_commands: server.hooks.failed_commands.load(Relaxed),
            gateways: server.leader.leading().map_or(0, |leading| lock(&leading.gateways).count()),
            token_reports: server.token_reports.load(Relaxed),
            problems: lock(&server.monitor.problems).clone(),
            latencies: ServerLatencies::of(&server.leader),
            upkeep: Upkeep::of(&server.monitor, &view),
            disk: Disk::of(&server.monitor),
            node_disks: crate::problems::node_disks::reports(&server.leader),
            hooks: local::hooks(&server.hooks, &view),
        };
        (view, server.log.replica.metrics(), own)
    });
    let (view, replica, own) =
        own.await.map_err(|error| tonic::Status::internal(error.to_string()))?;
    let text = move |view: &_| metrics::text(view, &replica, &own);
    pool.questions.scan(&Principal::own("metrics"), &view, text).await
}

/// Checks again and again whether this replica is ready, and never returns.
pub(crate) async fn watch_health(server: Arc<Server>, reporter: HealthReporter) {
    let mut leadership = server.log.replica.leadership();
    loop {
        leadership.mark_unchanged();
        let is_served = floor::is_served(&server.log.view());
        let mut why = unready(&server).await;
        membership_check::look(&server.log, &server.readiness, why.is_some()).await;
        why = why.or_else(|| Some(server.log.check_served().err()?.message().to_owned()));
        if let Some(outside) = server.readiness.outside.get() {
            why = Some(outside.clone());
        }
        let status = if why.is_none() { ServingStatus::Serving } else { ServingStatus::NotServing };
        reporter.set_service_status("", status).await;
        server.readiness.unready.send_replace(why);
        // Checking again after an election makes the replica ready as soon as it can serve requests.
        tokio::select! {
            () = tokio::time::sleep(LOOK) => {}
            Ok(()) = leadership.changed() => {}
            () = server.log.served(), if !is_served => {}
        }
    }
}

/// Why this replica takes no requests. It asks a majority of the replicas, because one that is cut off still remembers
/// the last leader.
async fn unready(server: &Server) -> Option<String> {
    if server.log.stopped.borrow().is_some() {
        return Some("this replica is stopping".into());
    }
    if server.log.replica.metrics().write_blocked >= STALLED {
        return Some("this replica's disk has stalled".into());
    }
    if server.log.replica.metrics().recovering {
        return Some(
            "this replica is recovering log entries that it lost in a power failure".into(),
        );
    }
    if let Some(why) = server.log.wrong_clock() {
        return Some(why.into());
    }
    server.log.why_unreadable().await
}
