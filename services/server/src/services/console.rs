//! `ConsoleService`: summaries of the cluster, one-time sign-in links, and invitations.

use std::sync::Arc;

use rowen_api::{INVITATION_PREFIX, v1};
use rowen_state::{Cluster, Command, Token};
use sha2::{Digest as _, Sha256};
use tonic::{Request, Response, Status};

use super::{
    job::{gpus, idle, lookup, tenant::Seen},
    market::retained_month,
};
use crate::{
    auth::{
        principal::{Principal, Proof, Right, principal},
        session::Session,
    },
    console::{earnings, fleet, links::Grant, overview},
    leader::clock::boot_ms,
    lock, random_id,
    server::Server,
};

/// The lifetime of the token that an invitation creates.
const INVITED_MS: u64 = 90 * 86_400_000;

pub(super) struct ConsoleApi(pub(super) Arc<Server>);

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

fn new_secret(prefix: &str) -> Result<String, Status> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(internal)?;
    Ok(format!("{prefix}{}", hex::encode(random)))
}

#[tonic::async_trait]
impl v1::console_service_server::ConsoleService for ConsoleApi {
    async fn get_overview(
        &self,
        request: Request<v1::GetOverviewRequest>,
    ) -> Result<Response<v1::Overview>, Status> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let server = self.0.clone();
        let summarize = move |view: &_| overview::get(&server, view);
        let mut overview = self.0.scan(&principal, &view, summarize).await?;
        overview.problem_details = overview::problems(&self.0, &view).await;
        overview.problems =
            overview.problem_details.iter().map(|one| one.message.clone()).collect();
        overview.revenue.take_if(|_| !principal.rights.contains(&Right::ReadMarket));
        Ok(view.answer(overview))
    }

    async fn get_fleet(
        &self,
        request: Request<v1::GetFleetRequest>,
    ) -> Result<Response<v1::Fleet>, Status> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let asked = request.into_inner();
        let describe = move |view: &_| fleet::describe(view, &asked);
        Ok(view.answer(self.0.scan(&principal, &view, describe).await??))
    }

    async fn get_traffic(
        &self,
        request: Request<v1::GetTrafficRequest>,
    ) -> Result<Response<v1::Traffic>, Status> {
        let principal = principal(&request)?;
        let mut traffic = lock(&self.0.require_leading()?.gateways).traffic(boot_ms());
        traffic.models.retain(|_| principal.tenant().is_none());
        Ok(Response::new(traffic))
    }

    async fn get_job_gpus(
        &self,
        request: Request<v1::GetJobGpusRequest>,
    ) -> Result<Response<v1::JobGpus>, Status> {
        let (principal, leading, view) =
            (principal(&request)?, self.0.require_leading()?, self.0.view());
        let seen = Seen { view: &view, principal: &principal };
        let job = lookup::find(self.0.replica.archive(), &seen, &request.get_ref().id)?;
        Ok(Response::new(gpus::read(&view, &leading, &job, request.get_ref()).await))
    }

    async fn list_idle_jobs(
        &self,
        request: Request<v1::ListIdleJobsRequest>,
    ) -> Result<Response<v1::IdleJobs>, Status> {
        let (caller, leading) = (principal(&request)?, self.0.require_leading()?);
        let (principal, min_idle_ms) = (caller.clone(), request.get_ref().min_idle_ms);
        let list = move |view: &Cluster| {
            idle::list(&Seen { view, principal: &principal }, &leading, min_idle_ms)
        };
        Ok(Response::new(self.0.scan(&caller, &self.0.view(), list).await?))
    }

    async fn get_earnings(
        &self,
        request: Request<v1::GetEarningsRequest>,
    ) -> Result<Response<v1::Earnings>, Status> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let (tenant, month) = (
            principal.tenant().map(str::to_owned),
            retained_month(&view, &request.get_ref().month)?,
        );
        let sum = move |view: &_| earnings::describe(view, tenant.as_deref(), month);
        Ok(view.answer(self.0.scan(&principal, &view, sum).await?))
    }

    async fn create_link(
        &self,
        request: Request<v1::CreateLinkRequest>,
    ) -> Result<Response<v1::Link>, Status> {
        let principal = principal(&request)?;
        let header = request.metadata().get("authorization").and_then(|value| value.to_str().ok());
        let is_task = request.metadata().contains_key(rowen_api::TASK_KEY);
        let token = match principal.proof {
            _ if principal.rights.is_empty() => {
                return Err(Status::unauthenticated(
                    "you are not signed in; run `rowen login`, or set ROWEN_TOKEN",
                ));
            }
            Proof::None if !is_task => return Ok(Response::new(v1::Link::default())),
            Proof::Token(_) | Proof::Session(..) if !is_task => {
                header.map(|text| text.trim_start_matches("Bearer ").to_owned())
            }
            Proof::Certificate(..) if !is_task && principal.rights.contains(&Right::SubmitJobs) => {
                None
            }
            _ => {
                return Err(Status::permission_denied(
                    "only operators, tenants and tokens can open the console",
                ));
            }
        };
        let leading = self.0.require_leading()?;
        let code = random_id("link").map_err(internal)?;
        lock(&leading.links).add(&code, Grant { principal, token }, leading.clock.now_ms());
        Ok(Response::new(v1::Link { code }))
    }

    async fn redeem_link(
        &self,
        request: Request<v1::Link>,
    ) -> Result<Response<v1::RedeemLinkResponse>, Status> {
        let (caller, view) = (principal(&request)?, self.0.read().await?);
        let leading = self.0.require_leading()?;
        if request.get_ref().code.starts_with(INVITATION_PREFIX) {
            let token = self.accept_invitation(&caller, &view, &request.get_ref().code).await?;
            return Ok(Response::new(v1::RedeemLinkResponse { token }));
        }
        let grant = lock(&leading.links).take(&request.get_ref().code, leading.clock.now_ms());
        let Some((grant, end_ms)) = grant.filter(|(grant, _)| grant.principal.proof.holds(&view))
        else {
            self.0.audit.denied(caller.to_string(), "console: the link is not valid".into());
            return Err(Status::unauthenticated(
                "the link was used or has expired; run `rowen console` again",
            ));
        };
        let token = match &grant.token {
            Some(token) => Ok(token.clone()),
            None => self.token_for(&grant.principal, leading.clock.now_ms()).await,
        };
        let code = &request.get_ref().code;
        let token = token.inspect_err(|_| lock(&leading.links).put_back(code, grant, end_ms))?;
        Ok(Response::new(v1::RedeemLinkResponse { token }))
    }
}

impl ConsoleApi {
    /// Replaces an invitation with an access token. Only one of several callers can remove the invitation.
    async fn accept_invitation(
        &self,
        caller: &Principal,
        view: &Cluster,
        code: &str,
    ) -> Result<String, Status> {
        let invalid = || {
            self.0.audit.denied(caller.to_string(), "console: the invitation is not valid".into());
            Status::unauthenticated(
                "the invitation was used or has expired; ask the operator for a new one",
            )
        };
        let invitation = view
            .token(&Sha256::digest(rowen_api::invitation_secret(code)).into())
            .ok_or_else(invalid)?;
        let name = invitation.name.strip_prefix(INVITATION_PREFIX).ok_or_else(invalid)?.to_owned();
        let token = Token { name, expires_ms: view.now_ms() + INVITED_MS, ..invitation.clone() };
        let (text, guest) = (
            new_secret("rowen_")?,
            Principal { from: caller.from, ..Principal::own("invitation") },
        );
        match self.0.propose(&guest, None, Command::RemoveToken(invitation.name.clone())).await {
            Err(status) if status.code() == tonic::Code::NotFound => return Err(invalid()),
            removed => removed?,
        };
        self.0
            .propose(
                &guest,
                None,
                Command::AddToken { secret: Sha256::digest(&text).into(), token },
            )
            .await?;
        Ok(text)
    }

    /// Creates a token that acts as the holder of a certificate.
    async fn token_for(&self, holder: &Principal, now_ms: u64) -> Result<String, Status> {
        let Proof::Certificate(identity, issued_s) = &holder.proof else {
            return Err(internal("the link has neither a token nor a certificate"));
        };
        let session =
            Session { identity: identity.parse().map_err(internal)?, issued_s: *issued_s };
        let (text, secret, token) = session.issue(&new_secret("")?, now_ms);
        let _alone = self.0.opening_session.lock().await;
        for name in session.surplus(&*self.0.read().await?) {
            match self.0.propose(holder, None, Command::RemoveToken(name)).await {
                Err(status) if status.code() != tonic::Code::NotFound => return Err(status),
                _ => {}
            }
        }
        self.0.propose(holder, None, Command::AddToken { secret, token }).await?;
        Ok(text)
    }
}
