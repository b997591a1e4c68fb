//! `ConsoleService`: summaries of the cluster, one-time sign-in links, invitations and browser sessions.

use std::sync::Arc;

use rowen_api::{INVITATION_PREFIX, v1};
use rowen_state::{
    Cluster,
    access::{SecretHash, Token},
    command::Command,
    commerce::members::{MemberChange, MemberCommand},
};
use sha2::{Digest as _, Sha256};
use tonic::{Request, Response, Status};

use super::{
    access::remove_tokens,
    activity,
    job::{copy, gpus, idle, lookup, tenant::Seen},
    market::retained_month,
    shared::limited,
};
use crate::{
    console::{earnings, fleet, overview},
    idempotency::random_id,
    identity::{
        principal::{Principal, Proof, Right, principal, valid_token},
        session::Session,
    },
    leader::links::Grant,
    mutex::lock,
    questions::pool::Cost,
    server::Server,
    system_time::boot_ms,
};

pub(super) struct ConsoleApi(pub(super) Arc<Server>);

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

fn new_secret(prefix: &str) -> Result<String, Status> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(internal)?;
    Ok(format!("{prefix}{}", hex::encode(random)))
}

impl v1::console_service_server::ConsoleService for ConsoleApi {
    async fn get_overview(
        &self,
        request: Request<v1::GetOverviewRequest>,
    ) -> Result<Response<v1::Overview>, Status> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let server = self.0.clone();
        let summarize = move |view: &_| overview::get(&server.overviews, view);
        let mut overview = self.0.questions.scan(&principal, &view, summarize).await?;
        overview.problem_details =
            overview::problems(&self.0.overviews, &self.0.monitor, &view).await;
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
        Ok(view.answer(self.0.questions.scan(&principal, &view, describe).await??))
    }

    async fn get_traffic(
        &self,
        request: Request<v1::GetTrafficRequest>,
    ) -> Result<Response<v1::Traffic>, Status> {
        let (principal, view) = (principal(&request)?, self.0.log.view());
        let sha256 = SecretHash::try_from(&request.get_ref().key_sha256[..]).ok();
        let key = sha256.and_then(|sha256| view.commerce().key_with_hash(&sha256));
        let mut traffic = lock(&self.0.leader.require_leading()?.gateways).traffic(key, boot_ms());
        traffic.models.retain(|_| principal.tenant().is_none());
        Ok(Response::new(traffic))
    }

    async fn get_job_gpus(
        &self,
        request: Request<v1::GetJobGpusRequest>,
    ) -> Result<Response<v1::JobGpus>, Status> {
        let (principal, leading, view) =
            (principal(&request)?, self.0.leader.require_leading()?, self.0.log.view());
        let seen = Seen { view: &view, principal: &principal };
        let archive = self.0.log.replica.archive();
        let job = lookup::find(archive, &seen, &request.get_ref().id)?;
        Ok(Response::new(gpus::read(&view, &leading, archive, &job, request.get_ref()).await))
    }

    async fn list_idle_jobs(
        &self,
        request: Request<v1::ListIdleJobsRequest>,
    ) -> Result<Response<v1::IdleJobs>, Status> {
        let (caller, leading) = (principal(&request)?, self.0.leader.require_leading()?);
        let (principal, min_idle_ms) = (caller.clone(), request.get_ref().min_idle_ms);
        let list = move |view: &Cluster| {
            idle::list(&Seen { view, principal: &principal }, &leading, min_idle_ms)
        };
        Ok(Response::new(self.0.questions.scan(&caller, &self.0.log.view(), list).await?))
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
        Ok(view.answer(self.0.questions.scan(&principal, &view, sum).await?))
    }

    async fn list_activity(
        &self,
        request: Request<v1::ListActivityRequest>,
    ) -> Result<Response<v1::Activity>, Status> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let (server, state, asked) = (self.0.clone(), Arc::clone(&view), request.into_inner());
        let search = move || activity::list(server.log.replica.archive(), &state, &asked);
        Ok(view.answer(limited(&self.0, &principal, Cost::Long, search).await??))
    }

    async fn get_job_template(
        &self,
        request: Request<v1::GetJobRequest>,
    ) -> Result<Response<v1::JobTemplate>, Status> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let seen = Seen { view: &view, principal: &principal };
        Ok(view.answer(copy::template(&self.0, &seen, &request.get_ref().id)?))
    }

    async fn copy_job(
        &self,
        request: Request<v1::CopyJobRequest>,
    ) -> Result<Response<v1::SubmitJobResponse>, Status> {
        let principal = principal(&request)?;
        Ok(Response::new(copy::submit(&self.0, &principal, request.into_inner()).await?))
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
        let leading = self.0.leader.require_leading()?;
        let code = random_id("link").map_err(internal)?;
        lock(&leading.links).add(&code, Grant { principal, token }, leading.clock.now_ms());
        Ok(Response::new(v1::Link { code, leader_addr: self.0.config.address() }))
    }

    async fn redeem_link(
        &self,
        request: Request<v1::Link>,
    ) -> Result<Response<v1::RedeemLinkResponse>, Status> {
        let (caller, view) = (principal(&request)?, self.0.log.read().await?);
        let leading = self.0.leader.require_leading()?;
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
            None => self.session_for(&grant.principal).await,
        };
        let code = &request.get_ref().code;
        let token = token.inspect_err(|_| lock(&leading.links).put_back(code, grant, end_ms))?;
        Ok(Response::new(v1::RedeemLinkResponse { token }))
    }

    async fn get_invitation(
        &self,
        request: Request<v1::Link>,
    ) -> Result<Response<v1::Invitation>, Status> {
        let (caller, view) = (principal(&request)?, self.0.log.read().await?);
        let (_, token) = self.invitation(&caller, &view, &request.get_ref().code)?;
        let tenant = token.tenant.clone().unwrap_or_default();
        let has_token = |one: &Token| {
            one.tenant == token.tenant && one.member() == token.member() && !one.is_invitation()
        };
        Ok(Response::new(v1::Invitation {
            seller: view.commerce().market().rules.seller.clone(),
            user: token.user.clone().unwrap_or_default(),
            is_admin: view.access().is_admin(token)
                || (token.member().is_some() && !*token.is_member),
            replaces_tokens: *token.is_member && view.access().tokens().any(has_token),
            expires_unix_ms: token.expires_ms,
            tenant,
        }))
    }

    async fn open_session(
        &self,
        request: Request<v1::OpenSessionRequest>,
    ) -> Result<Response<v1::RedeemLinkResponse>, Status> {
        let principal = principal(&request)?;
        if !matches!(principal.proof, Proof::Token(_)) {
            return Err(Status::unauthenticated("only a valid access token can open a session"));
        }
        Ok(Response::new(v1::RedeemLinkResponse { token: self.session_for(&principal).await? }))
    }
}

impl ConsoleApi {
    /// The token that stores an open invitation, with its hash.
    fn invitation<'v>(
        &self,
        caller: &Principal,
        view: &'v Cluster,
        code: &str,
    ) -> Result<(SecretHash, &'v Token), Status> {
        let hash = Sha256::digest(rowen_api::invitation_secret(code)).into();
        let found =
            valid_token(view, &hash).filter(|token| token.name.starts_with(INVITATION_PREFIX));
        Ok((hash, found.ok_or_else(|| self.deny_invitation(caller))?))
    }

    fn deny_invitation(&self, caller: &Principal) -> Status {
        self.0.audit.denied(caller.to_string(), "console: the invitation is not valid".into());
        Status::unauthenticated(
            "the invitation was used or has expired; ask its sender for a new one",
        )
    }

    /// Replaces an invitation with an access token. Only one of several callers can remove the invitation.
    async fn accept_invitation(
        &self,
        caller: &Principal,
        view: &Cluster,
        code: &str,
    ) -> Result<String, Status> {
        let (invitation, stored) = self.invitation(caller, view, code)?;
        let text = new_secret("rowen_")?;
        let secret = Sha256::digest(&text).into();
        let joins = stored.is_invitation() && stored.member().is_some();
        let commands = match stored.tenant.clone().filter(|_| joins) {
            Some(tenant) => {
                vec![Command::Member(MemberCommand {
                    tenant,
                    change: MemberChange::Accept { invitation, secret },
                })]
            }
            None => {
                let name = stored.name[INVITATION_PREFIX.len()..].to_owned();
                let expires_ms = view.now_ms() + MemberCommand::TOKEN_MS;
                let token = Token { name, expires_ms, ..stored.clone() };
                vec![Command::RemoveToken(stored.name.clone()), Command::AddToken { secret, token }]
            }
        };
        let guest = Principal { from: caller.from, ..Principal::own("invitation") };
        for command in commands {
            match self.0.log.propose(&guest, None, command).await {
                Err(status) if status.code() == tonic::Code::NotFound => {
                    return Err(self.deny_invitation(caller));
                }
                done => done?,
            };
        }
        Ok(text)
    }

    /// Creates a token that acts as the holder of a certificate or of another token.
    async fn session_for(&self, holder: &Principal) -> Result<String, Status> {
        let _alone = self.0.opening_session.lock().await;
        let view = self.0.log.read().await?;
        let session = match &holder.proof {
            Proof::Certificate(identity, issued_s) if holder.is_person => Session::UnixUser(
                identity.parse().map_err(internal)?,
                *issued_s,
                holder.user.name.clone(),
            ),
            Proof::Certificate(identity, issued_s) => {
                Session::Certificate(identity.parse().map_err(internal)?, *issued_s)
            }
            Proof::Token(secret) => {
                let revoked = || Status::unauthenticated("the token is unknown, or has expired");
                Session::Token(*secret, valid_token(&view, secret).ok_or_else(revoked)?)
            }
            _ => return Err(internal("a session needs a token or a certificate")),
        };
        let now_ms = self.0.leader.require_leading()?.clock.now_ms();
        let (text, secret, token) = session.issue(&new_secret("")?, now_ms);
        remove_tokens(&self.0, holder, session.surplus(&view)).await?;
        self.0.log.propose(holder, None, Command::AddToken { secret, token }).await?;
        Ok(text)
    }
}
