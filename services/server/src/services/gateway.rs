//! `GatewayService`: the catalog stream, and the exchanges and usage reports of gateways.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use rowen_api::v1;
use rowen_raft::task;
use rowen_state::{
    commerce::hosting::{Hosting, REPORT_LINES},
    model::Reply,
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout, timeout_at},
};
use tonic::{Request, Response, Status};

use super::{
    market::invoice,
    shared::{Answers, answers},
};
use crate::{
    consensus::incarnation,
    convert,
    hosting::catalog::Catalog,
    identity::principal::{Principal, principal},
    mutex::lock,
    server::Server,
    system_time::boot_ms,
};

/// The shortest time between two updates, except for evictions. All changes in this time share one update.
const BATCH: Duration = Duration::from_millis(50);
/// The time after which an update is sent even if it is empty.
const KEEP_ALIVE: Duration = Duration::from_millis(200);
/// How long a replica streams its state without confirming that the state is current.
const CONTACT: Duration = Duration::from_secs(1);
/// How long a gateway may take to accept one message.
const SEND_LIMIT: Duration = Duration::from_secs(10);
const MAX_SITE_BYTES: usize = 256;
const MAX_ID_BYTES: usize = 64;
/// The most buckets, instance loads or holdings in one exchange.
const MAX_ROWS: usize = 100_000;
const MAX_DEMANDS: usize = 16_384;

pub(super) struct GatewayApi(pub(super) Arc<Server>);

type Updates = mpsc::Sender<Result<v1::CatalogUpdate, Status>>;

impl v1::gateway_service_server::GatewayService for GatewayApi {
    type WatchCatalogStream = Answers<v1::CatalogUpdate>;

    async fn watch_catalog(
        &self,
        request: Request<v1::WatchCatalogRequest>,
    ) -> Result<Response<Self::WatchCatalogStream>, Status> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        check_id(&request.gateway)?;
        if !request.separate_instances {
            return Err(too_old());
        }
        if !matches!(timeout(CONTACT, self.0.log.linear()).await, Ok(Ok(()))) {
            return Err(no_contact());
        }
        let (server, (sender, receiver)) = (self.0.clone(), mpsc::channel(1));
        task::spawn(async move {
            let status = tokio::select! {
                status = send_updates(&server, &principal, Catalog::new(request), &sender) => status,
                () = contact_lost(&server) => no_contact(),
                () = sender.closed() => return,
            };
            let _ = sender.send_timeout(Err(status), SEND_LIMIT).await; // The gateway may be gone.
        });
        Ok(Response::new(answers(receiver)))
    }

    async fn sync_gateway(
        &self,
        request: Request<v1::SyncGatewayRequest>,
    ) -> Result<Response<v1::SyncGatewayResponse>, Status> {
        let request = request.into_inner();
        check_id(&request.gateway)?;
        check_incarnation(&self.0, &request.gateway, request.incarnation)?;
        if request.exchange == 0 {
            return Err(too_old());
        }
        check_count("buckets", request.buckets.len(), MAX_ROWS)?;
        check_count("loads", request.loads.len(), MAX_ROWS)?;
        check_count("holdings", request.holdings.len(), MAX_ROWS)?;
        check_count("failed_instances", request.failed_instances.len(), MAX_ROWS)?;
        check_count("demand", request.demand.len(), MAX_DEMANDS)?;
        check_count("peer_identities", request.peer_identities.len(), MAX_ROWS)?;
        check_count("unreachable_sites", request.unreachable_sites.len(), MAX_ROWS)?;
        if request.site.len().max(request.site_address.len()) > MAX_SITE_BYTES {
            return Err(Status::invalid_argument(format!(
                "site: the name or address is too long; use at most {MAX_SITE_BYTES} bytes"
            )));
        }
        // A leader that was replaced must not grant shares in addition to those of the new leader.
        let view = self.0.log.read().await?;
        let leading = self.0.leader.require_leading()?;
        let exchange =
            task::blocking(move || lock(&leading.gateways).exchange(&view, request, boot_ms()));
        exchange.await.map_err(|error| Status::internal(error.to_string()))?.map(Response::new)
    }

    async fn report_tokens(
        &self,
        request: Request<v1::ReportTokensRequest>,
    ) -> Result<Response<v1::ReportTokensResponse>, Status> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        check_id(&request.gateway)?;
        check_incarnation(&self.0, &request.gateway, request.incarnation)?;
        check_count("lines", request.lines.len(), REPORT_LINES)?;
        check_count("refunds", request.refunds.len(), REPORT_LINES)?;
        let command = Hosting::Report(convert::report_from_proto(request));
        let Reply::Count(reported) =
            self.0.log.propose(&principal, None, command.into()).await?.reply
        else {
            return Err(Status::internal("unexpected reply to the usage report"));
        };
        self.0.token_reports.fetch_add(1, Relaxed);
        Ok(Response::new(v1::ReportTokensResponse { reported }))
    }

    async fn read_token_charges(
        &self,
        request: Request<v1::GetInvoiceRequest>,
    ) -> Result<Response<v1::ReadTokenChargesResponse>, Status> {
        let (principal, view) = (principal(&request)?, self.0.log.read().await?);
        let v1::GetInvoiceRequest { tenant, month } = request.get_ref();
        let mut rows = invoice(&self.0, &principal, view, tenant, month).await?.rows;
        rows.retain(|row| row.tokens.is_some());
        rows.iter_mut().for_each(|row| row.records.clear());
        Ok(Response::new(v1::ReadTokenChargesResponse { rows }))
    }
}

/// The error for a gateway that omits a field that 0.6.0 always sends. Its usage reports are still accepted and billed.
fn too_old() -> Status {
    Status::failed_precondition(
        "this gateway is older than 0.6.0, which the cluster no longer supports; restart it with the replicas' release",
    )
}

/// Sends the catalog and its changes. Returns the reason why the stream has to end.
async fn send_updates(
    server: &Server,
    principal: &Principal,
    mut catalog: Catalog,
    sender: &Updates,
) -> Status {
    let mut views = server.log.feed.views.clone();
    let (mut due, mut last_entry) = (Instant::now(), (0, 0));
    loop {
        let view = views.borrow_and_update().clone();
        if !principal.proof.holds(&view) {
            return Status::unauthenticated("the certificate was revoked");
        }
        // The state's clock advances only with log entries, so a follower adds the time since the last entry.
        if view.now_ms() != last_entry.0 {
            last_entry = (view.now_ms(), boot_ms());
        }
        let now_ms = server
            .leader
            .leading()
            .map_or(last_entry.0 + boot_ms() - last_entry.1, |own| own.clock.now_ms());
        let (models, evictions) = (server.models.clone(), view.meta().evictions);
        let built = task::blocking(move || (catalog.update(&models, view, now_ms), catalog)).await;
        let Ok(((parts, is_news), updated)) = built else {
            return Status::internal("cannot build the catalog");
        };
        catalog = updated;
        if is_news || Instant::now() >= due {
            for part in parts {
                if sender.send_timeout(Ok(part), SEND_LIMIT).await.is_err() {
                    return Status::unavailable("the gateway read the catalog too slowly");
                }
            }
            due = Instant::now() + KEEP_ALIVE;
        }
        // If an instance's eviction and its exit shared an update, the gateway would take them for a crash.
        let _ =
            timeout(BATCH, views.clone().wait_for(|view| view.meta().evictions != evictions)).await;
        if let Ok(Err(_)) = timeout_at(due, views.changed()).await {
            return Status::unavailable("this replica is stopping");
        }
    }
}

/// Returns when this replica may have missed a revocation.
async fn contact_lost(server: &Server) {
    let mut deadline = Instant::now() + CONTACT;
    loop {
        sleep(KEEP_ALIVE).await;
        match timeout_at(deadline, server.log.linear()).await {
            Ok(Ok(())) => deadline = Instant::now() + CONTACT,
            _ if Instant::now() >= deadline => return,
            _ => {}
        }
    }
}

fn no_contact() -> Status {
    Status::unavailable("this replica has no contact with a leader; use another replica")
}

/// The error makes the gateway keep its report, and try another replica.
fn check_incarnation(server: &Server, gateway: &str, seen: u64) -> Result<(), Status> {
    // A replica that is not leading yet could otherwise accept the request a moment later.
    if seen > server.log.view().meta().incarnation {
        server.leader.require_leading()?;
    }
    // The ID of a report ends with that of its process.
    let name = gateway.split('-').next().unwrap_or(gateway);
    incarnation::check_claim(&server.log, &server.monitor.claims, "gateway", name, seen)
        .map_err(Status::unavailable)
}

fn check_id(gateway: &str) -> Result<(), Status> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=MAX_ID_BYTES).contains(&gateway.len()) && gateway.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "gateway: is not a valid ID; use 1 to {MAX_ID_BYTES} letters, digits, `.`, `_` or `-`"
    )))
}

fn check_count(field: &str, count: usize, max: usize) -> Result<(), Status> {
    if count <= max {
        return Ok(());
    }
    Err(Status::invalid_argument(format!("{field}: has {count} entries; send at most {max}")))
}
