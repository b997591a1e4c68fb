//! `AccessService`: tokens, secrets, users, logins, shared logs, certificate revocation and the audit log.

use std::sync::Arc;

use rowen_api::v1;
use rowen_raft::{Archive, task};
use rowen_state::{
    Cluster,
    access::{Accounts, SecretHash, ShareLogs, Token},
    command::Command,
    model::codec,
    scheduler::{
        secrets::{SECRET_BYTES, SecretId},
        teams::{GroupSource, Teams},
    },
};
use tokio::sync::mpsc;
use tonic::{Request, Response, Status};

use super::shared::{Answers, answers, invalid};
use crate::{
    convert,
    identity::{
        account,
        login::replaced_by,
        principal::{Principal, principal},
        rights::Kind,
        session::{Session, old_session_name},
    },
    server::Server,
    storage::archive::archive_status,
    system_time::unix_s,
};

/// Lines of the audit in one message.
const LINES: u64 = 1_000;
/// The most fillers and jobs that the response to removing a secret lists.
const SECRET_USERS: usize = 100;

pub(super) struct AccessApi(pub(super) Arc<Server>);

impl v1::access_service_server::AccessService for AccessApi {
    async fn who_am_i(
        &self,
        request: Request<v1::WhoAmIRequest>,
    ) -> Result<Response<v1::WhoAmIResponse>, Status> {
        let principal = principal(&request)?;
        let (view, member) = (self.0.log.view(), principal.member());
        let teams = member.iter().flat_map(|member| Teams::of(&view).of_user(member));
        Ok(Response::new(v1::WhoAmIResponse {
            expires_unix_ms: principal.expires_ms(&view).unwrap_or(0),
            teams: teams.map(|team| team.spec.name.clone()).collect(),
            member: member.unwrap_or_default(),
            is_suspended: principal.is_suspended,
            from: principal.from.map(|from| from.to_string()).unwrap_or_default(),
            tenant: principal.tenant().unwrap_or_default().to_owned(),
            rights: principal.rights.iter().map(|right| right.as_str().to_owned()).collect(),
            name: principal.name,
            user: principal.user.name,
        }))
    }

    async fn add_token(
        &self,
        request: Request<v1::AddTokenRequest>,
    ) -> Result<Response<v1::AddTokenResponse>, Status> {
        let principal = principal(&request)?;
        let request = request.into_inner();
        let id = convert::request_id(request.request).map_err(invalid)?;
        let secret = secret(request.secret_sha256)?;
        let view = self.0.log.read().await?;
        let now_ms = now_ms(&view);
        let token = Token {
            tenant: convert::given(request.tenant),
            user: convert::given(request.user),
            daily_cap_micros: request.daily_cap_micros.into(),
            ..Token::new(
                request.name,
                request.role.parse().map_err(invalid)?,
                now_ms.saturating_add(request.good_for_ms),
            )
        };
        token.validate(now_ms).map_err(invalid)?;
        token.tenant.iter().try_for_each(|tenant| account::check_tenant(&view, tenant))?;
        let expires_unix_ms = token.expires_ms;
        let done = self.0.log.propose(&principal, id, Command::AddToken { secret, token }).await?;
        Ok(Response::new(v1::AddTokenResponse { index: done.index, expires_unix_ms }))
    }

    async fn get_log_sharing(
        &self,
        request: Request<v1::GetLogSharingRequest>,
    ) -> Result<Response<v1::LogSharing>, Status> {
        let view = self.0.read_for(&request).await?;
        Ok(view.answer(log_sharing(&view, &principal(&request)?)))
    }

    async fn set_log_sharing(
        &self,
        request: Request<v1::SetLogSharingRequest>,
    ) -> Result<Response<v1::LogSharing>, Status> {
        let principal = principal(&request)?;
        let v1::SetLogSharingRequest { request, tenant, is_shared } = request.into_inner();
        let id = convert::request_id(request).map_err(invalid)?;
        let is_own = principal.is_manager() && principal.tenant() == Some(tenant.as_str());
        if principal.kind() != Kind::Operator && !is_own {
            self.0.audit.denied(principal.to_string(), "change the sharing of logs".into());
            return Err(Status::permission_denied(
                "only an operator, or a tenant's certificate or administrator, can share the logs of others; \
                 to share those of your own job, submit it with --share-logs",
            ));
        }
        let change = ShareLogs { tenant: convert::given(tenant), is_on: is_shared };
        self.0.log.propose(&principal, id, Command::ShareLogs(change)).await?;
        let view = self.0.log.read().await?;
        Ok(Response::new(log_sharing(&view, &principal)))
    }

    async fn set_secret(
        &self,
        request: Request<v1::SetSecretRequest>,
    ) -> Result<Response<v1::SetSecretResponse>, Status> {
        let principal = principal(&request)?;
        let v1::SetSecretRequest { request, name, value } = request.into_inner();
        let request = convert::request_id(request).map_err(invalid)?;
        rowen_state::scheduler::secrets::check_secret_name("name", &name).map_err(invalid)?;
        let most = SECRET_BYTES;
        if value.is_empty() || value.len() > most || value.contains('\0') {
            let why = format!("value: must be 1 to {most} bytes and contain no NUL character");
            return Err(Status::invalid_argument(why));
        }
        let view = self.0.log.read().await?; // the key of the leader counts, because the leader decrypts
        let key = crate::secrets::Key::read(&self.0.config).map_err(Status::failed_precondition)?;
        let id = SecretId { owner: principal.in_log(&view).secret_owner(), name };
        let command = Command::SetSecret { sealed: key.seal(&id, &value), name: id.name };
        let done = self.0.log.propose(&principal, request, command).await?;
        Ok(Response::new(v1::SetSecretResponse { index: principal.shown_index(done.index) }))
    }

    async fn list_secrets(
        &self,
        request: Request<v1::ListSecretsRequest>,
    ) -> Result<Response<v1::ListSecretsResponse>, Status> {
        let principal = principal(&request)?;
        let view = self.0.read_for(&request).await?;
        let owner = principal.in_log(&view).secret_owner();
        let secrets = view.secrets_of(&owner);
        let secrets =
            secrets.map(|one| v1::Secret { name: one.id.name.clone(), set_unix_ms: one.set_ms });
        Ok(view.answer(v1::ListSecretsResponse { secrets: secrets.collect() }))
    }

    async fn remove_secret(
        &self,
        request: Request<v1::RemoveSecretRequest>,
    ) -> Result<Response<v1::RemoveSecretResponse>, Status> {
        let principal = principal(&request)?;
        let request = request.into_inner();
        let id = convert::request_id(request.request).map_err(invalid)?;
        rowen_state::scheduler::secrets::check_secret_name("name", &request.name)
            .map_err(invalid)?;
        let view = self.0.log.read().await?;
        let secret = SecretId { owner: principal.in_log(&view).secret_owner(), name: request.name };
        let used_by = users_of(&view, &principal, &secret);
        let done = self.0.log.propose(&principal, id, Command::RemoveSecret(secret.name)).await?;
        let index = principal.shown_index(done.index);
        Ok(Response::new(v1::RemoveSecretResponse { index, used_by }))
    }

    async fn list_tokens(
        &self,
        request: Request<v1::ListTokensRequest>,
    ) -> Result<Response<v1::ListTokensResponse>, Status> {
        let view = self.0.read_for(&request).await?;
        let mut tokens: Vec<v1::Token> =
            view.access().tokens().map(convert::token_to_proto).collect();
        tokens.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(view.answer(v1::ListTokensResponse {
            tokens,
            unix_ms: view.now_ms(),
            index: view.applied(),
        }))
    }

    async fn remove_token(
        &self,
        request: Request<v1::RemoveTokenRequest>,
    ) -> Result<Response<v1::RemoveTokenResponse>, Status> {
        let principal = principal(&request)?;
        let request = request.into_inner();
        let id = convert::request_id(request.request).map_err(invalid)?;
        let view = self.0.log.read().await?;
        let holder = view
            .access()
            .token_named(&request.name)
            .map(|(secret, token)| Session::Token(*secret, token));
        let done = self.0.log.propose(&principal, id, Command::RemoveToken(request.name)).await?;
        // These have already stopped working, but would still be listed.
        remove_tokens(
            &self.0,
            &principal,
            holder.iter().flat_map(|one| one.names(&view)).collect(),
        )
        .await?;
        Ok(Response::new(v1::RemoveTokenResponse { index: done.index }))
    }

    async fn list_users(
        &self,
        request: Request<v1::ListUsersRequest>,
    ) -> Result<Response<v1::ListUsersResponse>, Status> {
        let view = self.0.read_for(&request).await?;
        let users = view.bindings().map(convert::binding_to_proto).collect();
        Ok(view.answer(v1::ListUsersResponse { users }))
    }

    async fn release_user(
        &self,
        request: Request<v1::ReleaseUserRequest>,
    ) -> Result<Response<v1::ReleaseUserResponse>, Status> {
        let principal = principal(&request)?;
        let v1::ReleaseUserRequest { request, user, tenant } = request.into_inner();
        let id = convert::request_id(request).map_err(invalid)?;
        let command = Command::ReleaseUser { tenant: convert::given(tenant), user };
        let done = self.0.log.propose(&principal, id, command).await?;
        Ok(Response::new(v1::ReleaseUserResponse { index: done.index }))
    }

    async fn get_accounts(
        &self,
        request: Request<v1::GetAccountsRequest>,
    ) -> Result<Response<v1::Accounts>, Status> {
        let principal = principal(&request)?;
        let view = self.0.log.read().await?;
        let leading = self.0.leader.leading().ok_or_else(|| self.0.log.not_leading())?;
        let agents = leading.sessions.without_account_policy();
        let describe = move |view: &rowen_state::Cluster| super::accounts::describe(view, &agents);
        Ok(Response::new(self.0.leader.questions.scan(&principal, &view, describe).await?))
    }

    async fn set_accounts(
        &self,
        request: Request<v1::SetAccountsRequest>,
    ) -> Result<Response<v1::Accounts>, Status> {
        use rowen_state::{access::AccountCommand, scheduler::jobs::JobSpec};
        use v1::set_accounts_request::Change;
        let principal = principal(&request)?;
        let v1::SetAccountsRequest { request, change } = request.into_inner();
        let id = convert::request_id(request).map_err(invalid)?;
        let command = match change {
            Some(Change::Ids(ids)) => AccountCommand::SetIds(ids.first, ids.last),
            Some(Change::Account(v1::UsedAccount { name, tenant })) => {
                let view = self.0.log.read().await?;
                if !Accounts::of(&view).tenants().contains_key(&name) {
                    let why =
                        format!("account: no task has used {name:?}; see `rowen user accounts`");
                    return Err(Status::not_found(why));
                }
                let tenant = convert::given(tenant).unwrap_or(JobSpec::NO_TENANT.into());
                AccountCommand::Give { account: name, tenant }
            }
            None => return Err(Status::invalid_argument("change: set `ids` or `account`")),
        };
        command.validate().map_err(invalid)?;
        self.0.log.propose(&principal, id, Command::Accounts(command)).await?;
        Ok(Response::new(super::accounts::describe(&*self.0.log.read().await?, &[])))
    }

    async fn get_login(
        &self,
        _: Request<v1::GetLoginRequest>,
    ) -> Result<Response<v1::GetLoginResponse>, Status> {
        let login = self.0.config.login.as_ref();
        Ok(Response::new(login.map_or_else(Default::default, |login| v1::GetLoginResponse {
            issuer: login.issuer.clone(),
            client_id: login.client_id.clone(),
            scopes: login.scopes.clone(),
        })))
    }

    async fn login(
        &self,
        request: Request<v1::LoginRequest>,
    ) -> Result<Response<v1::LoginResponse>, Status> {
        let caller = principal(&request)?;
        let request = request.into_inner();
        let (Some(login), Some(sign_in)) = (&self.0.config.login, &self.0.sign_in) else {
            let why = "this cluster has no login provider; ask its operators for a token";
            return Err(Status::failed_precondition(why));
        };
        let id = convert::request_id(request.request).map_err(invalid)?;
        let secret = secret(request.secret_sha256)?;
        // `told` goes into the audit, and must not contain what a caller claims without proof.
        let denied = |why: String, told: &str| {
            self.0.audit.denied(caller.to_string(), format!("login: {told}"));
            Status::unauthenticated(why)
        };
        let person = sign_in(request.id_token, request.access_token).await;
        let person = person
            .map_err(|why| denied(why, "the login provider did not confirm who signed in"))?;
        let why = login.refused(&person);
        let view = self.0.log.read().await?;
        let rule = login.role_of(&person).ok_or_else(|| denied(why.clone(), &why))?;
        let binding = login.binding(&view, &person, rule.tenant());
        let token = login.token(&binding.user, rule, secret, now_ms(&view)).map_err(invalid)?;
        let by =
            Principal { from: caller.from, ..Principal::own(&format!("login/{}", token.name)) };
        let user = token.acts_as(&secret);
        if view.binding_of(&user) != Some(&binding) {
            self.0.log.propose(&by, None, Command::BindUser(binding)).await?;
        }
        if user.tenant.is_none() {
            let groups = (GroupSource::SignIn, person.groups.unwrap_or_default());
            super::teams::record_groups(&self.0, &by, &user.name, groups).await?;
        }
        let oldest = replaced_by(&view, &token, &user).map(str::to_owned);
        remove_tokens(&self.0, &by, Vec::from_iter(oldest)).await?;
        let command = Command::AddToken { secret, token: token.clone() };
        self.0.log.propose(&by, id, command).await?;
        Ok(Response::new(v1::LoginResponse { token: Some(convert::token_to_proto(&token)) }))
    }

    async fn logout(
        &self,
        request: Request<v1::LogoutRequest>,
    ) -> Result<Response<v1::LogoutResponse>, Status> {
        let principal = principal(&request)?;
        let id = convert::request_id(request.into_inner().request).map_err(invalid)?;
        let view = self.0.log.read().await?;
        let token = principal.proof.secret().and_then(|secret| view.token(secret));
        let none = || {
            Status::failed_precondition(
                "cannot log out: this request was not made with a login token",
            )
        };
        let name = token.ok_or_else(none)?.name.clone();
        self.0.log.propose(&principal, id, Command::RemoveToken(name.clone())).await?;
        Ok(Response::new(v1::LogoutResponse { name }))
    }

    async fn revoke_certificates(
        &self,
        request: Request<v1::RevokeCertificatesRequest>,
    ) -> Result<Response<v1::RevokeCertificatesResponse>, Status> {
        let principal = principal(&request)?;
        let request = request.into_inner();
        let id = convert::request_id(request.request).map_err(invalid)?;
        let identity: rowen_tls::Identity = request
            .identity
            .parse()
            .map_err(|error| Status::invalid_argument(format!("identity: {error}")))?;
        let identity = identity.to_string();
        let until_s =
            revoke_until_s(request.issued_before_unix_ms, request.asked_unix_ms, unix_s());
        let until_s = until_s.map_err(Status::invalid_argument)?;
        let command = Command::RevokeCertificates { identity: identity.clone(), until_s };
        let done = self.0.log.propose(&principal, id, command).await?;
        let old = old_session_name(&identity);
        if principal.rehearsal.is_none()
            && self.0.log.view().access().tokens().any(|token| token.name == old)
        {
            self.0.log.propose(&principal, None, Command::RemoveToken(old)).await?;
        }
        // An earlier command may have revoked certificates up to a later time.
        let until_s = self.0.log.read().await?.revoked_until_s(&identity).unwrap_or(until_s);
        let holds_from_unix_ms = (until_s + 1) * 1_000;
        Ok(Response::new(v1::RevokeCertificatesResponse { index: done.index, holds_from_unix_ms }))
    }

    type ReadAuditStream = Answers<v1::AuditLines>;

    async fn read_audit(
        &self,
        request: Request<v1::ReadAuditRequest>,
    ) -> Result<Response<Self::ReadAuditStream>, Status> {
        let view = self.0.read_for(&request).await?;
        let (after, last) = (request.into_inner().after, view.audit_head().number);
        let server = self.0.clone();
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            if let Err(status) = send_lines(&server, after, last, &sender).await {
                let _ = sender.send(Err(status)).await;
            }
        });
        Ok(view.answer(answers(receiver)))
    }
}

/// Removes tokens, unless another request has already removed them.
pub(super) async fn remove_tokens(
    server: &Server,
    by: &Principal,
    names: Vec<String>,
) -> Result<(), Status> {
    for name in names {
        match server.log.propose(by, None, Command::RemoveToken(name)).await {
            Err(status) if status.code() != tonic::Code::NotFound => return Err(status),
            _ => {}
        }
    }
    Ok(())
}

/// The fillers and unfinished jobs that refer to a secret. A tenant knows its jobs by its own numbers.
fn users_of(view: &Cluster, principal: &Principal, secret: &SecretId) -> Vec<String> {
    let fillers = view.fillers_using(secret).map(|filler| format!("filler {}", filler.spec.name));
    let jobs = view.jobs_using(secret).map(|job| {
        format!("job {}", if principal.tenant().is_some() { job.number } else { job.id.0 })
    });
    fillers.chain(jobs).take(SECRET_USERS).collect()
}

/// The time from which the life of a new token counts. After an outage the state's clock may be far behind, but tokens
/// have to be valid by this machine's clock too.
pub(super) fn now_ms(view: &Cluster) -> u64 {
    view.now_ms().max(unix_s() * 1_000)
}

/// The unix time in seconds up to which issued certificates become invalid. If the caller gives none, that is now. The
/// caller's machine may be the one that issues certificates, and its clock may be a little ahead. So its clock counts,
/// or the command would miss a certificate that was issued a moment ago.
fn revoke_until_s(issued_before_ms: u64, asked_ms: u64, now_s: u64) -> Result<u64, &'static str> {
    let latest_s = now_s + rowen_tls::CLOCKS_APART.as_secs();
    match issued_before_ms {
        0 => Ok((asked_ms / 1_000).clamp(now_s, latest_s)),
        before_ms if before_ms / 1_000 > latest_s + 1 => {
            Err("issued_before: is in the future; use a past Unix time in milliseconds")
        }
        before_ms => Ok((before_ms / 1_000).saturating_sub(1)),
    }
}

fn log_sharing(view: &Cluster, principal: &Principal) -> v1::LogSharing {
    let sharing = view.log_sharing();
    let is_shown = |tenant: &&String| principal.tenant().is_none_or(|own| own == *tenant);
    v1::LogSharing {
        is_cluster_wide: sharing.is_cluster_wide,
        tenants: sharing.tenants.iter().filter(is_shown).cloned().collect(),
    }
}

pub(super) fn secret(sha256: Vec<u8>) -> Result<SecretHash, Status> {
    let wrong =
        |_| Status::invalid_argument("secret_sha256: must be 32 bytes; send a SHA-256 digest");
    sha256.try_into().map_err(wrong)
}

/// Sends the lines after the number `after`, up to `last`. Each message is read from the archive by itself, so that a
/// slow client does not keep a thread waiting.
async fn send_lines(
    server: &Arc<Server>,
    after: u64,
    last: u64,
    sender: &mpsc::Sender<Result<v1::AuditLines, Status>>,
) -> Result<(), Status> {
    let mut next = None;
    loop {
        let replica = server.log.replica.clone();
        let read = task::blocking(move || {
            let from = match next {
                Some(next) => next,
                None => first_kept(replica.archive(), after.min(last) + 1, last)?,
            };
            let upto = last.min(from + LINES - 1);
            let lines = (from..=upto).map(|number| line(replica.archive(), number));
            Ok((lines.collect::<Result<Vec<_>, Status>>()?, upto + 1))
        });
        let read: Result<_, Status> =
            read.await.map_err(|error| Status::internal(error.to_string()))?;
        let (lines, then) = read?;
        let is_over = lines.is_empty();
        if is_over || sender.send(Ok(v1::AuditLines { lines })).await.is_err() {
            return Ok(());
        }
        next = Some(then);
    }
}

/// The first line from `from` on that the archive still has. The archive drops its oldest lines together, so there is
/// no gap after the first one that is left.
pub(super) fn first_kept(archive: &Archive, from: u64, last: u64) -> Result<u64, Status> {
    if archive.has_gap().map_err(archive_status)? {
        let why = "this replica is still fetching older audit records; use another replica, or try \
             again later";
        return Err(Status::unavailable(why));
    }
    let (mut gone, mut kept) = (from, last + 1);
    while gone < kept {
        let middle = gone + (kept - gone) / 2;
        match archive.get(&Cluster::audit_key(middle)).map_err(archive_status)? {
            Some(_) => kept = middle,
            None => gone = middle + 1,
        }
    }
    Ok(kept)
}

pub(super) fn line(archive: &Archive, number: u64) -> Result<String, Status> {
    let found = archive.get(&Cluster::audit_key(number)).map_err(archive_status)?;
    let bytes = found.ok_or_else(|| {
        Status::unavailable("this replica is missing an audit record; use another replica")
    })?;
    codec::decode(&bytes).map_err(archive_status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_revoked_goes_by_both_clocks() {
        let until_s = |issued_before_s: u64, asked_s: u64| {
            revoke_until_s(issued_before_s * 1_000, asked_s * 1_000, 10_000).ok()
        };
        assert_eq!(until_s(0, 0), Some(10_000), "a caller that does not say what time it is");
        assert_eq!(until_s(0, 9_000), Some(10_000), "one that is behind");
        assert_eq!(until_s(0, 10_020), Some(10_020), "one that is ahead");
        assert_eq!(until_s(0, 99_999), Some(10_300), "one that is next day");
        assert_eq!(until_s(10_020, 0), Some(10_019), "all but one that was issued ahead");
        assert_eq!(until_s(99_999, 0), None);
    }
}
