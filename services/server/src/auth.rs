//! The single authorization point for every request to every service.
//!
//! A table maps each RPC to its required permission. An RPC that is not in the table is denied, and a test compares the
//! table with the compiled descriptors. `authentication.rs` determines the caller's identity and permissions.

pub(crate) mod pods;

use std::{
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use axum::response::IntoResponse as _;
use futures::future::{BoxFuture, Either};
use http_body_util::BodyExt as _;
use rowen_state::Cluster;
use rowen_views::ErrorView;
use tonic::{Status, body::Body, codegen::http};
use tower::{Layer, Service};
use tracing::{Instrument as _, instrument::Instrumented};

use crate::{
    accept::Caller,
    config::Config,
    consensus::{floor, membership_check},
    identity::{
        limits::{Limited, Permit},
        principal::{
            Principal,
            Right::{
                self, Ask, Buy, Join, Operate, PlanJobs, ReadAudit, ReadCluster, ReadJobs,
                ReadMarket, ReadUsage, Replicate, Report, ServeModels, SubmitJobs,
            },
        },
    },
    server::Server,
};

mod authentication;
mod browser;
pub(crate) mod forwarded;

use authentication::authenticate;

/// The right that each RPC needs, by service and method.
const RULES: &[(&str, &str, Right)] = &[
    ("grpc.health.v1.Health", "Check", Ask),
    ("grpc.health.v1.Health", "Watch", Ask),
    ("grpc.reflection.v1.ServerReflection", "ServerReflectionInfo", ReadCluster),
    ("rowen.raft.v1.RaftTransport", "Append", Replicate),
    ("rowen.raft.v1.RaftTransport", "AppendStream", Replicate),
    ("rowen.raft.v1.RaftTransport", "Archive", Replicate),
    ("rowen.raft.v1.RaftTransport", "Blob", Replicate),
    ("rowen.raft.v1.RaftTransport", "PreVote", Replicate),
    ("rowen.raft.v1.RaftTransport", "ReadIndex", Replicate),
    ("rowen.raft.v1.RaftTransport", "Snapshot", Replicate),
    ("rowen.raft.v1.RaftTransport", "TransferLeader", Replicate),
    ("rowen.raft.v1.RaftTransport", "Vote", Replicate),
    ("rowen.v1.AccessService", "AddToken", Operate),
    ("rowen.v1.AccessService", "GetLogSharing", ReadJobs),
    ("rowen.v1.AccessService", "GetLogin", Ask),
    ("rowen.v1.AccessService", "ListSecrets", SubmitJobs),
    ("rowen.v1.AccessService", "ListTokens", Operate),
    ("rowen.v1.AccessService", "GetAccounts", Operate),
    ("rowen.v1.AccessService", "SetAccounts", Operate),
    ("rowen.v1.AccessService", "ListUsers", Operate),
    ("rowen.v1.AccessService", "Login", Ask),
    ("rowen.v1.AccessService", "Logout", Ask),
    ("rowen.v1.AccessService", "ReadAudit", ReadAudit),
    ("rowen.v1.AccessService", "ReleaseUser", Operate),
    ("rowen.v1.AccessService", "RemoveSecret", SubmitJobs),
    ("rowen.v1.AccessService", "RemoveToken", Operate),
    ("rowen.v1.AccessService", "RevokeCertificates", Operate),
    ("rowen.v1.AccessService", "SetLogSharing", SubmitJobs),
    ("rowen.v1.AccessService", "SetSecret", SubmitJobs),
    ("rowen.v1.AccessService", "WhoAmI", Ask),
    ("rowen.v1.AgentService", "Attach", Report),
    ("rowen.v1.AgentService", "Bridge", Report),
    ("rowen.v1.AgentService", "SendLog", Report),
    ("rowen.v1.AgentService", "Standby", Report),
    ("rowen.v1.BatchService", "ChangeBatches", ServeModels),
    ("rowen.v1.BatchService", "PollBatches", ServeModels),
    ("rowen.v1.BatchService", "ReadBatchFiles", ServeModels),
    ("rowen.v1.BatchService", "ReadBatches", ServeModels),
    ("rowen.v1.CalendarService", "CancelReservation", Operate),
    ("rowen.v1.CalendarService", "DeclarePower", Operate),
    ("rowen.v1.CalendarService", "GetInventory", ReadUsage),
    ("rowen.v1.CalendarService", "GetPower", ReadUsage),
    ("rowen.v1.CalendarService", "ListReservations", ReadUsage),
    ("rowen.v1.CalendarService", "Reserve", Operate),
    ("rowen.v1.CalendarService", "SetPowerLimit", Operate),
    ("rowen.v1.ClusterService", "AdmitReplica", Join),
    ("rowen.v1.ClusterService", "Backup", Operate),
    ("rowen.v1.ClusterService", "CollectDiagnostics", Operate),
    ("rowen.v1.ClusterService", "GetStatus", ReadUsage),
    ("rowen.v1.ClusterService", "RemoveReplica", Operate),
    ("rowen.v1.ClusterService", "SetClock", Operate),
    ("rowen.v1.ClusterService", "ConfirmRestore", Operate),
    ("rowen.v1.ClusterService", "SetTiming", Operate),
    ("rowen.v1.ClusterService", "TransferLeadership", Operate),
    ("rowen.v1.ClusterService", "WatchOccupancy", ReadCluster),
    ("rowen.v1.ConsoleService", "CopyJob", SubmitJobs),
    ("rowen.v1.ConsoleService", "CreateLink", Ask),
    ("rowen.v1.ConsoleService", "GetEarnings", ReadMarket),
    ("rowen.v1.ConsoleService", "GetFleet", ReadCluster),
    ("rowen.v1.ConsoleService", "GetInvitation", Ask),
    ("rowen.v1.ConsoleService", "GetJobGpus", ReadJobs),
    ("rowen.v1.ConsoleService", "GetJobTemplate", SubmitJobs),
    ("rowen.v1.ConsoleService", "GetOverview", ReadUsage),
    ("rowen.v1.ConsoleService", "GetTraffic", ReadMarket),
    ("rowen.v1.ConsoleService", "ListActivity", ReadAudit),
    ("rowen.v1.ConsoleService", "ListIdleJobs", ReadJobs),
    ("rowen.v1.ConsoleService", "OpenSession", Ask),
    ("rowen.v1.ConsoleService", "RedeemLink", Ask),
    ("rowen.v1.DryRunService", "DryRun", SubmitJobs),
    ("rowen.v1.FabricService", "GetFabric", ReadCluster),
    ("rowen.v1.FabricService", "ListHealth", ReadCluster),
    ("rowen.v1.FabricService", "SetFabric", Operate),
    ("rowen.v1.FabricService", "SetHealth", Operate),
    ("rowen.v1.FillerService", "ChangeFiller", Operate),
    ("rowen.v1.FillerService", "DeployFiller", Operate),
    ("rowen.v1.FillerService", "DrainFiller", Operate),
    ("rowen.v1.FillerService", "GetEndpoints", ReadJobs),
    ("rowen.v1.FillerService", "GetFiller", ReadCluster),
    ("rowen.v1.FillerService", "ListFillers", ReadCluster),
    ("rowen.v1.FillerService", "ReadFillerStory", ReadCluster),
    ("rowen.v1.FillerService", "ReadInstanceLogs", ReadJobs),
    ("rowen.v1.FillerService", "RemoveFiller", Right::OperateOrSchedulePods),
    ("rowen.v1.GatewayService", "ReadTokenCharges", ServeModels),
    ("rowen.v1.GatewayService", "ReportTokens", ServeModels),
    ("rowen.v1.GatewayService", "SyncGateway", ServeModels),
    ("rowen.v1.GatewayService", "WatchCatalog", ServeModels),
    ("rowen.v1.JobService", "CancelJob", Right::SubmitJobsOrSchedulePods),
    ("rowen.v1.JobService", "DescribeQueues", PlanJobs),
    ("rowen.v1.JobService", "GetJob", ReadJobs),
    ("rowen.v1.JobService", "ListEndedJobs", ReadJobs),
    ("rowen.v1.JobService", "ListJobs", ReadJobs),
    ("rowen.v1.JobService", "PlanJob", PlanJobs),
    ("rowen.v1.JobService", "ReadLogs", ReadJobs),
    ("rowen.v1.JobService", "RequeueJob", Right::SubmitJobsOrSchedulePods),
    ("rowen.v1.JobService", "ChangeJob", SubmitJobs),
    ("rowen.v1.JobService", "ChangeJobs", SubmitJobs),
    ("rowen.v1.JobService", "SubmitJob", SubmitJobs),
    ("rowen.v1.JobService", "SubmitJobs", SubmitJobs),
    ("rowen.v1.JobService", "WatchJob", ReadJobs),
    ("rowen.v1.JobService", "WhatIf", ReadCluster),
    ("rowen.v1.JobService", "WhyJob", ReadJobs),
    ("rowen.v1.JoinService", "AddJoinToken", Operate),
    ("rowen.v1.JoinService", "GetAuthority", Ask),
    ("rowen.v1.JoinService", "JoinGateway", Ask),
    ("rowen.v1.JoinService", "JoinLoginNode", Ask),
    ("rowen.v1.JoinService", "JoinNode", Ask),
    ("rowen.v1.JoinService", "JoinReplica", Ask),
    ("rowen.v1.JoinService", "ListJoinTokens", Operate),
    ("rowen.v1.JoinService", "RenewCertificate", Right::Renew),
    ("rowen.v1.JoinService", "RevokeJoinToken", Operate),
    ("rowen.v1.MarketService", "Adjust", Operate),
    ("rowen.v1.MarketService", "BuyLease", Buy),
    ("rowen.v1.MarketService", "ChangeLeaseKeys", Buy),
    ("rowen.v1.MarketService", "EndLease", Buy),
    ("rowen.v1.MarketService", "ExtendLease", Buy),
    ("rowen.v1.MarketService", "GetInvoice", ReadMarket),
    ("rowen.v1.MarketService", "GetLease", ReadMarket),
    ("rowen.v1.MarketService", "GetQuote", Buy),
    ("rowen.v1.MarketService", "GetRules", Operate),
    ("rowen.v1.MarketService", "ListBuyers", ReadMarket),
    ("rowen.v1.MarketService", "ListLeases", ReadMarket),
    ("rowen.v1.MarketService", "ListOffers", ReadMarket),
    ("rowen.v1.MarketService", "ListPrices", ReadMarket),
    ("rowen.v1.MarketService", "PreviewLease", Buy),
    ("rowen.v1.MarketService", "ReadBilling", ReadMarket),
    ("rowen.v1.MarketService", "RecordPayment", Right::RecordPayments),
    ("rowen.v1.MarketService", "ReplaceMarketSecret", Operate),
    ("rowen.v1.MarketService", "SetBuyer", Operate),
    ("rowen.v1.MarketService", "SetBuyerStatus", Operate),
    ("rowen.v1.MarketService", "SetPrice", Operate),
    ("rowen.v1.MarketService", "SetRules", Operate),
    ("rowen.v1.ModelService", "CancelBatch", Right::BuyOrOwn),
    ("rowen.v1.ModelService", "ConfirmKeys", Operate),
    ("rowen.v1.ModelService", "CreateKey", Right::BuyOrOwn),
    ("rowen.v1.ModelService", "DeleteStoredFile", Right::BuyOrOwn),
    ("rowen.v1.ModelService", "ExportBatchFiles", Operate),
    ("rowen.v1.ModelService", "GetKey", Right::ReadMarketOrOwn),
    ("rowen.v1.ModelService", "GetKeyUsage", Right::ReadMarketOrOwn),
    ("rowen.v1.ModelService", "ListBatches", Right::ReadMarketOrOwn),
    ("rowen.v1.ModelService", "ListKeys", Right::ReadMarketOrOwn),
    ("rowen.v1.ModelService", "ListModels", Right::ReadMarketOrOwn),
    ("rowen.v1.ModelService", "ListStoredFiles", Right::ReadMarketOrOwn),
    ("rowen.v1.ModelService", "RationModel", Operate),
    ("rowen.v1.ModelService", "ReserveThroughput", Operate),
    ("rowen.v1.ModelService", "RevokeKey", Right::BuyOrOwn),
    ("rowen.v1.ModelService", "SetAlias", Operate),
    ("rowen.v1.ModelService", "SetKey", Right::BuyOrOwn),
    ("rowen.v1.ModelService", "SetTokenPrice", Operate),
    ("rowen.v1.NodeService", "CordonNode", Operate),
    ("rowen.v1.NodeService", "DrainNode", Operate),
    ("rowen.v1.NodeService", "ForgetNode", Operate),
    ("rowen.v1.NodeService", "GetGuests", Operate),
    ("rowen.v1.NodeService", "GetHealthPolicy", Operate),
    ("rowen.v1.NodeService", "GetHealthStatus", ReadCluster),
    ("rowen.v1.NodeService", "GetNode", ReadCluster),
    ("rowen.v1.NodeService", "GetNodeHealth", ReadCluster),
    ("rowen.v1.NodeService", "ListNodes", ReadCluster),
    ("rowen.v1.NodeService", "RepairNode", Operate),
    ("rowen.v1.NodeService", "ReportFeeder", Operate),
    ("rowen.v1.NodeService", "ResetBreaker", Operate),
    ("rowen.v1.NodeService", "SetHealthPolicy", Operate),
    ("rowen.v1.NodeService", "TestNode", Operate),
    ("rowen.v1.NodeService", "TrustNode", Operate),
    ("rowen.v1.NodeService", "UndrainNode", Operate),
    ("rowen.v1.PodService", "AwaitChange", Right::OperateOrSchedulePods),
    ("rowen.v1.PodService", "ChangePods", Right::OperateOrSchedulePods),
    ("rowen.v1.PodService", "GetPodState", Right::OperateOrSchedulePods),
    ("rowen.v1.QueueService", "GetLedger", Right::ReadJobsOrUsage),
    ("rowen.v1.QueueService", "GetReport", Right::ReadJobsOrUsage),
    ("rowen.v1.QueueService", "ListLimits", Right::ReadJobsOrUsage),
    ("rowen.v1.QueueService", "ListQueues", ReadUsage),
    ("rowen.v1.QueueService", "RemoveQueue", Operate),
    ("rowen.v1.QueueService", "SetQueue", Operate),
    ("rowen.v1.ReplicaService", "GetCheckpoint", Replicate),
    ("rowen.v1.ReplicaService", "GetDiagnostics", Replicate),
    ("rowen.v1.ReplicaService", "ListIssuers", Replicate),
    ("rowen.v1.ReplicaService", "Quarantine", Replicate),
    ("rowen.v1.ReplicaService", "Witness", Replicate),
    ("rowen.v1.SessionService", "Enter", SubmitJobs),
    ("rowen.v1.SessionService", "SignalStep", SubmitJobs),
    ("rowen.v1.TeamService", "InviteMember", Right::ManageMembers),
    ("rowen.v1.TeamService", "ListMembers", ReadMarket),
    ("rowen.v1.TeamService", "RemoveMember", Right::ManageMembers),
    ("rowen.v1.TeamService", "RotateToken", Buy),
    ("rowen.v1.TeamService", "SetMember", Right::ManageMembers),
    ("rowen.v1.TeamService", "SetPrivacy", Buy),
    ("rowen.v1.TeamsService", "ChangeTeamMembers", SubmitJobs),
    ("rowen.v1.TeamsService", "IntroduceUser", Right::Vouch),
    ("rowen.v1.TeamsService", "ListTeams", ReadUsage),
    ("rowen.v1.TeamsService", "RemoveTeam", Operate),
    ("rowen.v1.TeamsService", "SetDefaultTeam", SubmitJobs),
    ("rowen.v1.TeamsService", "SetTeam", Operate),
];

/// The HTTP path of the capacity for sale.
pub(crate) const OFFERS_PATH: &str = "/offers";

/// The HTTP paths outside of `/v1/`. Any web page can make a browser request them, so none may change anything.
const PATHS: &[(&str, Right)] = &[
    ("/healthz", Ask),
    ("/metrics", ReadUsage),
    (OFFERS_PATH, ReadMarket),
    ("/openapi.json", Ask),
    ("/readyz", Ask),
];

/// The right that a request needs. `None`: there is no such RPC or path, and the request is denied. `is_plain`: the
/// request came by HTTP/1, which gRPC never uses.
fn rule(path: &str, is_plain: bool) -> Option<Right> {
    if is_endpoints(path) {
        return Some(ReadJobs);
    }
    let call = path.strip_prefix('/').and_then(|call| call.split_once('/'));
    let (service, method) = match call {
        Some(call) if !is_plain => call,
        _ => return PATHS.iter().find(|(known, _)| *known == path).map(|(_, right)| *right),
    };
    let row = RULES.iter().find(|(known, rpc, _)| *known == service && *rpc == method);
    row.map(|(_, _, right)| *right)
}

/// Whether a path is that of some filler's endpoints.
fn is_endpoints(path: &str) -> bool {
    let name = path.strip_prefix("/v1/fillers/").and_then(|rest| rest.strip_suffix("/endpoints"));
    name.is_some_and(|name| !name.is_empty() && !name.contains('/'))
}

/// Whether a path belongs to the REST API.
fn is_rest(path: &str) -> bool {
    path.starts_with("/v1/") && !is_endpoints(path)
}

/// Whether a path belongs to the console. Its handlers act only by calling RPCs, so it is open to every caller.
fn is_console(path: &str) -> bool {
    ["/", "/console", "/favicon.ico"].contains(&path) || path.starts_with("/console/")
}

/// Admits any authenticated caller to the REST API. Its handlers can act only by calling RPCs, and each of these calls
/// is authorized like any other.
fn admit_to_rest(
    found: Result<Principal, &'static str>,
    nobody: &Principal,
    is_secure: bool,
    request: &http::Request<Body>,
) -> Result<Principal, Denied> {
    // The path is not audited, because a caller could fill the audit log with invented paths.
    let denied = |who: &Principal, status: Status| Denied {
        who: who.to_string(),
        what: format!("/v1/: {}", status.message()),
        status,
    };
    let principal = found.map_err(|why| denied(nobody, Status::unauthenticated(why)))?;
    if principal.proof.secret().is_none() {
        browser::check(request, is_secure).map_err(|status| denied(&principal, status))?;
    }
    Ok(principal)
}

/// Why a request is denied.
struct Denied {
    /// For the audit.
    who: String,
    /// For the audit.
    what: String,
    /// For the caller.
    status: Status,
}

/// Whether the operator has opened a path to all.
fn is_public(config: &Config, path: &str) -> bool {
    (config.public_endpoints && is_endpoints(path)) || (config.public_offers && path == OFFERS_PATH)
}

/// Decides whether a request may go on to its service. `is_public`: its path needs no right.
fn authorize(
    view: &Cluster,
    is_public: bool,
    caller: Option<&Caller>,
    request: &http::Request<Body>,
) -> Result<Principal, Denied> {
    let path = request.uri().path();
    let needs = rule(path, request.version() < http::Version::HTTP_2);
    let needs = if is_public { Some(Ask) } else { needs };
    // A caller could fill the audit with invented names of fillers.
    let path = if is_endpoints(path) { "/v1/fillers/NAME/endpoints" } else { path };
    let found = authenticate(view, caller, request.headers());
    let nobody =
        || Principal { from: caller.map(|caller| caller.addr.ip()), ..Principal::own("nobody") };
    let is_secure = caller.is_some_and(|caller| caller.is_secure);
    if is_console(path) {
        let principal = found.unwrap_or_else(|_| nobody());
        return match browser::check_console(request, is_secure) {
            Ok(()) => Ok(principal),
            Err(status) => Err(Denied {
                who: principal.to_string(),
                what: format!("/console/: {}", status.message()),
                status,
            }),
        };
    }
    if is_rest(path) {
        return admit_to_rest(found, &nobody(), is_secure, request);
    }
    let Some(right) = needs else {
        let who = found.unwrap_or_else(|_| nobody()).to_string();
        let status = Status::permission_denied(format!(
            "this replica has no call {path}; use a client of the same version"
        ));
        let parts = rowen_api::v1::ErrorParts { is_unknown_rpc: true, ..Default::default() };
        let status = parts.attach(status);
        // The audit does not get the path: a caller could fill it with invented ones.
        return Err(Denied { who, what: "call something that does not exist".into(), status });
    };
    match found {
        Ok(principal) if right.is_met_by(principal.rights) => Ok(principal),
        Ok(principal) => {
            let status = lacks(&principal, path, right);
            Err(Denied { who: principal.to_string(), what: path.into(), status })
        }
        Err(why) if right == Ask => {
            Ok(Principal { is_suspended: why == authentication::SUSPENDED, ..nobody() })
        }
        Err(why) => {
            let (who, what) = (nobody().to_string(), format!("{path}: {why}"));
            Err(Denied { who, what, status: Status::unauthenticated(why) })
        }
    }
}

/// Applies the rule of the RPC at `path` to a request inside a dry run.
pub(crate) fn check(principal: &Principal, path: &str) -> Result<(), Status> {
    match rule(path, false) {
        Some(right) if right.is_met_by(principal.rights) => Ok(()),
        Some(right) => Err(lacks(principal, path, right)),
        None => Err(Status::permission_denied(format!("this replica has no call {path}"))),
    }
}

fn lacks(principal: &Principal, path: &str, right: Right) -> Status {
    let grantor =
        if right == Right::ManageMembers { "an administrator of the buyer" } else { "an operator" };
    Status::permission_denied(format!(
        "{} may not call {path}: it requires the {} permission; ask {grantor} to grant it",
        principal.name,
        right.as_str()
    ))
}

/// Puts [`Authorized`] around every service.
#[derive(Clone)]
pub(crate) struct Authorization(pub(crate) Arc<Server>);

impl<S> Layer<S> for Authorization {
    type Service = Authorized<S>;

    fn layer(&self, inner: S) -> Self::Service {
        Authorized { inner, server: self.0.clone() }
    }
}

/// Passes a request on to its service if the caller has the right to make it. The service finds the caller's
/// [`Principal`] in the request's extensions.
#[derive(Clone)]
pub(crate) struct Authorized<S> {
    inner: S,
    server: Arc<Server>,
}

impl<S> Authorized<S> {
    /// The other end of the connection, or the caller whose request another replica has forwarded.
    fn caller(&self, request: &http::Request<Body>) -> Option<Caller> {
        let peer = request.extensions().get::<Caller>()?;
        if !peer.is_secure && self.server.config.trust_local_users {
            return Some(peer.clone().trusted());
        }
        let Some((replica, caller)) =
            forwarded::original(&self.server.log.view(), peer, request.headers())
        else {
            return Some(peer.clone());
        };
        // The shared connection depends on the replica's certificate only, and not on its callers' credentials.
        peer.asks(&replica, &self.server.limits).ok()?;
        Some(caller)
    }

    /// Counts the request against the caller's limits. The result includes the permit of its connection.
    fn permit(
        &self,
        caller: Option<&Caller>,
        principal: &Principal,
        path: &str,
    ) -> Result<(Permit, Option<Arc<Permit>>), Status> {
        let limits = &self.server.limits;
        let connection = caller.map_or(Ok(None), |caller| caller.asks(principal, limits))?;
        let kind =
            if path == rowen_api::ENTER_PATH { Limited::Sessions } else { Limited::Requests };
        Ok((limits.take(kind, principal)?, connection))
    }
}

impl<S> Service<http::Request<Body>> for Authorized<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Send,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future =
        Either<Instrumented<S::Future>, BoxFuture<'static, Result<Self::Response, Self::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let caller = self.caller(&request);
        let protocol = Protocol::of(request.uri().path(), request.headers());
        let refuse = |status, request: http::Request<Body>| {
            Either::Right(Box::pin(async move {
                if matches!(protocol, Protocol::Rest) {
                    discard(request.into_body()).await;
                }
                Ok(refusal(status, protocol))
            }) as _)
        };
        let principal = match authorize(
            &self.server.log.view(),
            is_public(&self.server.config, request.uri().path()),
            caller.as_ref(),
            &request,
        ) {
            Ok(principal) => principal,
            Err(Denied { who, what, status }) => {
                tracing::debug!(who, what, "denied"); // the audit has it too
                self.server.audit.denied(who, what);
                // The token may be valid at the right time, so the client should ask another replica.
                let is_unknown = status.code() == tonic::Code::Unauthenticated;
                let doubt = is_unknown.then(|| self.server.log.wrong_clock()).flatten();
                return refuse(doubt.map_or(status, Status::unavailable), request);
            }
        };
        if let Some(why) = self.server.readiness.outside.get()
            && membership_check::refuses(request.uri().path())
        {
            return refuse(Status::unavailable(why), request); // the client asks the next replica
        }
        let path = request.uri().path();
        if (floor::refuses(path) || is_endpoints(path) || path == OFFERS_PATH)
            && let Err(status) = self.server.log.check_served()
        {
            return refuse(status, request);
        }
        let permit = match self.permit(caller.as_ref(), &principal, request.uri().path()) {
            Ok(permit) => permit,
            Err(status) => return refuse(status, request),
        };
        let (rpc, who) = (request.uri().path(), &principal.name);
        let span = tracing::debug_span!(target: "rowen::trace", "rpc", otel.name = rpc, who);
        let holds_permit = principal.is_limited() || principal.proof.secret().is_some();
        let expires_ms = principal.expires_soon_ms(&self.server.log.view());
        request.extensions_mut().insert(principal);
        if let Some(caller) = caller.filter(|_| is_console(request.uri().path())) {
            request.extensions_mut().insert(caller.watch_revocation());
        }
        let answered = self.inner.call(request).instrument(span);
        if !holds_permit && expires_ms.is_none() {
            return Either::Left(answered);
        }
        Either::Right(Box::pin(async move {
            let mut answer = answered.await?;
            if let Some(ms) = expires_ms {
                answer.headers_mut().insert(rowen_api::EXPIRES_KEY, ms.into());
            }
            Ok(answer.map(|body| {
                Body::new(body.map_frame(move |frame| {
                    let _held = &permit; // until the whole answer is sent
                    frame
                }))
            }))
        }))
    }
}

/// Reads a denied request to its end. Responding earlier resets the HTTP/2 stream, and curl then reports the reset
/// instead of the response.
async fn discard(mut body: Body) {
    let read = async { while let Some(Ok(_)) = body.frame().await {} };
    let _ = tokio::time::timeout(Duration::from_secs(2), read).await;
}

/// Determines the format of a denial.
#[derive(Clone, Copy, Debug)]
enum Protocol {
    Grpc,
    Rest,
    /// Metrics, health checks, offers and filler endpoints.
    Text,
}

impl Protocol {
    /// Prometheus also uses HTTP/2, so the HTTP version does not identify gRPC.
    fn of(path: &str, headers: &http::HeaderMap) -> Protocol {
        let kind = headers.get(http::header::CONTENT_TYPE).map(http::HeaderValue::as_bytes);
        match kind.is_some_and(|kind| kind.starts_with(b"application/grpc")) {
            _ if is_rest(path) => Protocol::Rest,
            true => Protocol::Grpc,
            false => Protocol::Text,
        }
    }
}

/// gRPC reports an error in a header, with the HTTP status 200. The other protocols use the HTTP status.
fn refusal(status: Status, protocol: Protocol) -> http::Response<Body> {
    let mut answer = match protocol {
        Protocol::Grpc => return status.into_http(),
        Protocol::Rest => axum::Json(ErrorView::from(&status)).into_response().map(Body::new),
        Protocol::Text => http::Response::new(Body::new(format!("{}\n", status.message()))),
    };
    *answer.status_mut() = match status.code() {
        tonic::Code::Unauthenticated => {
            let bearer = http::HeaderValue::from_static("Bearer");
            answer.headers_mut().insert(http::header::WWW_AUTHENTICATE, bearer);
            http::StatusCode::UNAUTHORIZED
        }
        tonic::Code::ResourceExhausted => http::StatusCode::TOO_MANY_REQUESTS,
        tonic::Code::Unavailable
            if matches!(protocol, Protocol::Rest)
                || status.metadata().contains_key(rowen_api::NOT_PROPOSED_KEY) =>
        {
            http::StatusCode::SERVICE_UNAVAILABLE
        }
        _ => http::StatusCode::FORBIDDEN,
    };
    answer
}

#[cfg(test)]
mod tests;
