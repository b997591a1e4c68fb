//! `DryRunService`: runs the ordinary handlers of guarded requests against a copy of the state.
//!
//! A handler may be listed here only if it changes nothing but through commands of the caller's principal.

mod effects;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use futures::{FutureExt as _, StreamExt as _};
use rowen_api::v1::{self, guarded_request::Kind, job_service_server::JobService as _};
use rowen_placement::Basis;
use rowen_state::{
    Cluster,
    command::{Command, Entry},
};
use rowen_tls::Certificate;
use tonic::{Code, Request, Response, Status};

use super::{
    access, calendar, cluster, fabric, filler, job, join, market, members, model, node, queue,
    session,
    shared::{limited, planned, sent},
    teams,
};
use crate::{
    auth,
    consensus::floor,
    identity::{
        principal::{Principal, principal},
        rights,
    },
    questions::pool::Cost,
    rehearsal::Rehearsal,
    server::Server,
};

pub(crate) struct DryRunApi(pub(crate) Arc<Server>);

/// The most requests in one dry run.
const MAX_REQUESTS: usize = 100_000;
/// The most effects, and the most rejections, in a response.
const MAX_LISTED: usize = 10_000;

impl v1::dryrun_service_server::DryRunService for DryRunApi {
    async fn dry_run(
        &self,
        request: Request<v1::DryRunRequest>,
    ) -> Result<Response<v1::DryRunResponse>, Status> {
        let (server, caller) = (&self.0, principal(&request)?);
        let requests = request.into_inner().requests;
        if requests.len() > MAX_REQUESTS {
            let why = format!("requests: the limit is {MAX_REQUESTS}; use several dry runs");
            return Err(Status::invalid_argument(why));
        }
        let view = server.log.read().await?;
        if !floor::is_served(&view) {
            return self.rehearse_removals(&caller, &view, requests).await.map(Response::new);
        }
        let leading = server.leader.require_leading()?;
        if requests.is_empty() {
            // Clients send this to find the leader.
            return Ok(Response::new(v1::DryRunResponse::default()));
        }
        let now_ms = leading.clock.now_ms();
        // Whatever is due anyway is not an effect of the requests.
        let current = Arc::clone(&view);
        let before = move || applied(Cluster::clone(&current), now_ms, Command::Tick);
        let before = limited(server, &caller, Cost::Short, before).await?;
        let rehearsal = Rehearsal::new(before.clone());
        let actor = Principal { rehearsal: Some(rehearsal.clone()), ..caller.clone() };
        let changes_queue = requests.iter().any(|one| matches!(one.kind, Some(Kind::SetQueue(_))));
        let mut result = self.rehearse_all(&actor, requests).await?;
        let agents = leading.sessions.certificates();
        let compare = move |basis: Basis<'_>| {
            let (after, commands) = rehearsal.finish();
            let after = without_revoked_agents(&before, after, &agents);
            let after = settled(after, &actor, basis);
            let mut effects = effects::list(&actor, &before, &after, &commands);
            if changes_queue {
                let seen = job::tenant::Seen { view: &before, principal: &actor };
                effects.extend(job::idle::endangered(&seen, &after, &leading));
            }
            (effects, effects::later::warnings(&before, &after, &commands))
        };
        let (mut effects, later) = planned(server, &caller, (&view, Cost::Long), compare).await?;
        let omitted = effects.len().saturating_sub(MAX_LISTED) as u64;
        effects.truncate(MAX_LISTED);
        result.warnings.extend(later);
        Ok(Response::new(v1::DryRunResponse { effects, omitted, ..result }))
    }
}

impl DryRunApi {
    /// The dry run below the version floor, where only replicas can be removed, and no planner reacts.
    async fn rehearse_removals(
        &self,
        caller: &Principal,
        view: &Cluster,
        requests: Vec<v1::GuardedRequest>,
    ) -> Result<v1::DryRunResponse, Status> {
        self.0.log.clock()?;
        if !requests.iter().all(|one| matches!(one.kind, Some(Kind::RemoveReplica(_)))) {
            self.0.log.check_served()?;
            return Err(rowen_api::try_again("the cluster has just been upgraded"));
        }
        let rehearsal = Rehearsal::new(view.clone());
        let actor = Principal { rehearsal: Some(rehearsal.clone()), ..caller.clone() };
        let result = self.rehearse_all(&actor, requests).await?;
        let (_, commands) = rehearsal.finish();
        let effects = effects::list(&actor, view, view, &commands);
        Ok(v1::DryRunResponse { effects, ..result })
    }

    /// Calls the handlers of all requests, and returns their rejections and warnings.
    async fn rehearse_all(
        &self,
        actor: &Principal,
        requests: Vec<v1::GuardedRequest>,
    ) -> Result<v1::DryRunResponse, Status> {
        let (mut rejections, mut warnings) = (Vec::new(), Vec::new());
        for request in requests {
            match self.rehearse(actor, sent("kind", request.kind)?, &mut rejections).await {
                Ok(new) => warnings.extend(new),
                Err(status) if status.code() == Code::Unavailable => return Err(status),
                Err(status) => rejections.push(v1::DryRunRejection {
                    code: status.code().into(),
                    message: status.message().to_owned(),
                    reason_code: rowen_api::reason(&status).to_owned(),
                    parts: Some(v1::ErrorParts::of(&status)),
                }),
            }
            rejections.truncate(MAX_LISTED);
            warnings.truncate(MAX_LISTED);
        }
        Ok(v1::DryRunResponse { rejections, warnings, ..Default::default() })
    }

    /// Calls the handler of one request, and returns its warnings. A request for many jobs adds its failed results to `rejections`.
    async fn rehearse(
        &self,
        actor: &Principal,
        request: Kind,
        rejections: &mut Vec<v1::DryRunRejection>,
    ) -> Result<Vec<String>, Status> {
        macro_rules! handlers {
            ($($api:path, $module:ident::$service:ident { $($rpc:ident $method:ident $($warnings:ident)?,)* })*) => {
                match request {
                    $($(Kind::$rpc(message) => {
                        let rpc = (stringify!($service), stringify!($rpc));
                        let (api, request) = ($api(self.0.clone()), authorize(actor, rpc, message)?);
                        let _response = v1::$module::$service::$method(&api, request).boxed().await?.into_inner();
                        return Ok([$(_response.$warnings,)? Vec::new()].concat());
                    })*)*
                    Kind::ChangeJobs(message) => message,
                }
            };
        }
        let bulk = handlers! {
            job::JobApi, job_service_server::JobService {
                CancelJob cancel_job,
                RequeueJob requeue_job,
                ChangeJob change_job,
            }
            session::SessionApi, session_service_server::SessionService {
                SignalStep signal_step,
            }
            node::NodeApi, node_service_server::NodeService {
                DrainNode drain_node,
                ForgetNode forget_node,
                RepairNode repair_node,
                SetHealthPolicy set_health_policy,
                ResetBreaker reset_breaker,
            }
            fabric::FabricApi, fabric_service_server::FabricService {
                SetFabric set_fabric,
                SetHealth set_health,
            }
            queue::QueueApi, queue_service_server::QueueService {
                SetQueue set_queue warnings,
                RemoveQueue remove_queue,
            }
            teams::TeamsApi, teams_service_server::TeamsService {
                SetTeam set_team warnings,
                RemoveTeam remove_team warnings,
            }
            filler::FillerApi, filler_service_server::FillerService {
                DeployFiller deploy_filler warnings,
                ChangeFiller change_filler warnings,
                DrainFiller drain_filler,
                RemoveFiller remove_filler,
            }
            calendar::CalendarApi, calendar_service_server::CalendarService {
                Reserve reserve,
                CancelReservation cancel_reservation,
                SetPowerLimit set_power_limit,
                DeclarePower declare_power,
            }
            market::MarketApi, market_service_server::MarketService {
                EndLease end_lease,
                SetBuyer set_buyer warnings,
                SetBuyerStatus set_buyer_status warnings,
                Adjust adjust warnings,
                RecordPayment record_payment warnings,
                SetPrice set_price warnings,
                SetRules set_rules warnings,
            }
            model::ModelApi, model_service_server::ModelService {
                RevokeKey revoke_key,
                CancelBatch cancel_batch,
                DeleteStoredFile delete_stored_file,
                SetTokenPrice set_token_price warnings,
                SetAlias set_alias warnings,
                RationModel ration_model warnings,
                ReserveThroughput reserve_throughput warnings,
            }
            cluster::ClusterApi, cluster_service_server::ClusterService {
                RemoveReplica remove_replica,
                SetTiming set_timing,
                SetClock set_clock,
            }
            access::AccessApi, access_service_server::AccessService {
                RevokeCertificates revoke_certificates,
                RemoveToken remove_token,
                ReleaseUser release_user,
                RemoveSecret remove_secret,
            }
            members::MemberApi, team_service_server::TeamService {
                RemoveMember remove_member warnings,
            }
            join::JoinApi, join_service_server::JoinService {
                RevokeJoinToken revoke_join_token,
            }
        };
        let request = authorize(actor, ("JobService", "ChangeJobs"), bulk)?;
        let mut pages = job::JobApi(self.0.clone()).change_jobs(request).await?.into_inner();
        while let Some(page) = pages.next().await {
            let failed = page?.results.into_iter().filter(|result| result.code != 0);
            rejections.extend(failed.map(
                |v1::ChangeJobResult { code, message, reason_code, .. }| v1::DryRunRejection {
                    code,
                    message,
                    reason_code,
                    parts: None,
                },
            ));
        }
        Ok(Vec::new())
    }
}

/// Applies the rule of the request's own RPC. A denial is not audited, because nothing was attempted.
fn authorize<T>(
    actor: &Principal,
    (service, method): (&str, &str),
    message: T,
) -> Result<Request<T>, Status> {
    auth::check(actor, &format!("/rowen.v1.{service}/{method}"))?;
    let mut request = Request::new(message);
    request.extensions_mut().insert(actor.clone());
    Ok(request)
}

/// The state after the leader has lost the nodes whose connected `agents` use a newly revoked certificate.
fn without_revoked_agents(
    before: &Cluster,
    mut state: Cluster,
    agents: &[Arc<Certificate>],
) -> Cluster {
    for agent in agents {
        let identity = agent.identity.to_string();
        if state.is_revoked(&identity, agent.issued_s)
            && !before.is_revoked(&identity, agent.issued_s)
            && let Some(node) = state.node_named(&agent.identity.name)
        {
            let (now_ms, lost) =
                (state.now_ms(), Command::NodeLost { node: node.id, came: node.came });
            state = applied(state, now_ms, lost);
        }
    }
    state
}

/// The state after the leader's immediate reactions: a tick, which enforces time limits and retention periods, and a
/// plan, which may preempt work. Planning is expensive, so only operators can cause it.
fn settled(state: Cluster, caller: &Principal, mut basis: Basis<'_>) -> Cluster {
    let now_ms = state.now_ms();
    let state = applied(state, now_ms, Command::Tick);
    let plan = (caller.kind() == rights::Kind::Operator).then(|| basis.plan(&state));
    match plan.filter(|plan| !plan.decisions.is_empty()) {
        Some(plan) => applied(state, now_ms, Command::CommitPlan(plan)),
        None => state,
    }
}

fn applied(mut state: Cluster, at_ms: u64, command: Command) -> Cluster {
    let principal = Principal::own("leader").in_log(&state);
    state.apply(state.applied() + 1, &Entry { at_ms, principal, request: None, command });
    state
}
