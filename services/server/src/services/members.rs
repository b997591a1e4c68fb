//! `TeamService`: the members of a buyer, and its privacy.

use std::sync::Arc;

use rowen_api::v1;
use rowen_state::{
    Cluster,
    access::Token,
    command::Command,
    commerce::{
        Commerce,
        market::LeasePhase,
        members::{MemberChange, MemberCommand},
    },
    messages::Words,
    model::{Feature, reasons::Refusal},
};
use rowen_views::words::count;
use tonic::{Request, Response, Status};

use super::{
    access::secret,
    market::{buyer, one_tenant},
    shared::invalid,
};
use crate::{
    consensus::log::refusal_status,
    convert,
    identity::principal::{Principal, Right, principal},
    server::Server,
};

pub(crate) struct MemberApi(pub(crate) Arc<Server>);

type Answer<T> = Result<Response<T>, Status>;

impl MemberApi {
    async fn change(
        &self,
        principal: &Principal,
        (id, tenant): (Option<v1::RequestId>, &str),
        member: &str,
        change: MemberChange,
    ) -> Result<v1::MemberChanged, Status> {
        let (id, tenant) =
            (convert::request_id(id).map_err(invalid)?, one_tenant(principal, tenant)?);
        let command = MemberCommand { tenant: tenant.clone(), change };
        self.0.log.propose(principal, id, Command::Member(command)).await?;
        Ok(v1::MemberChanged { member: member.to_owned(), tenant, warnings: Vec::new() })
    }
}

impl v1::team_service_server::TeamService for MemberApi {
    async fn list_members(
        &self,
        request: Request<v1::ListMembersRequest>,
    ) -> Answer<v1::ListMembersResponse> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let tenant = one_tenant(&principal, &request.get_ref().tenant)?;
        buyer(&view, &tenant)?;
        let is_valid =
            |one: &&Token| one.tenant.as_ref() == Some(&tenant) && view.now_ms() < one.expires_ms;
        // A browser session ends with the token that opened it, which may have been revoked.
        let tokens: Vec<&Token> = view
            .access()
            .tokens()
            .filter(is_valid)
            .filter(|one| !one.name.starts_with("console-"))
            .collect();
        let members = view.access().members(&tenant).map(|(name, member)| {
            let own = tokens.iter().filter(|token| token.member() == Some(name));
            let best = own.map(|token| (!token.is_invitation(), token.expires_ms)).max();
            v1::Member {
                name: name.clone(),
                tenant: tenant.clone(),
                is_admin: member.is_admin,
                state: best
                    .map_or("expired", |(is_token, _)| if is_token { "active" } else { "invited" })
                    .into(),
                expires_unix_ms: best.map(|(_, expires_ms)| expires_ms),
                joined_unix_ms: member.joined_ms,
                invited_by: member.invited_by.clone().unwrap_or_default(),
            }
        });
        Ok(view.answer(v1::ListMembersResponse { members: members.collect() }))
    }

    async fn invite_member(
        &self,
        request: Request<v1::InviteMemberRequest>,
    ) -> Answer<v1::MemberChanged> {
        let principal = principal(&request)?;
        let v1::InviteMemberRequest { request, tenant, member, is_admin, secret_sha256 } =
            request.into_inner();
        let change = MemberChange::Invite {
            member: member.clone(),
            is_admin,
            secret: secret(secret_sha256)?,
        };
        self.change(&principal, (request, &tenant), &member, change).await.map(Response::new)
    }

    async fn rotate_token(
        &self,
        request: Request<v1::RotateTokenRequest>,
    ) -> Answer<v1::MemberChanged> {
        let (principal, view) = (principal(&request)?, self.0.log.read().await?);
        let v1::RotateTokenRequest { request, tenant, member, secret_sha256 } =
            request.into_inner();
        let token = principal.proof.secret().and_then(|secret| view.token(secret));
        let own = token.filter(|token| *token.is_member).and_then(Token::member);
        let Some(member) = convert::given(member).or(own.map(str::to_owned)) else {
            return Err(Status::invalid_argument(
                "member: you are not a member of a buyer; name the member, or ask an operator for a new token",
            ));
        };
        if own != Some(&member) && !Right::ManageMembers.is_met_by(principal.rights) {
            return Err(refusal_status(
                &Refusal::NotAdministrator,
                Words::new(&view, principal.reader()),
            ));
        }
        let change =
            MemberChange::Rotate { member: member.clone(), secret: secret(secret_sha256)? };
        self.change(&principal, (request, &tenant), &member, change).await.map(Response::new)
    }

    async fn set_member(
        &self,
        request: Request<v1::SetMemberRequest>,
    ) -> Answer<v1::MemberChanged> {
        let principal = principal(&request)?;
        let v1::SetMemberRequest { request, tenant, member, is_admin } = request.into_inner();
        let change = MemberChange::SetAdmin { member: member.clone(), is_admin };
        self.change(&principal, (request, &tenant), &member, change).await.map(Response::new)
    }

    async fn remove_member(
        &self,
        request: Request<v1::RemoveMemberRequest>,
    ) -> Answer<v1::MemberChanged> {
        let principal = principal(&request)?;
        let v1::RemoveMemberRequest { request, tenant, member } = request.into_inner();
        let (change, view) = (MemberChange::Remove(member.clone()), self.0.log.view());
        let removed = self.change(&principal, (request, &tenant), &member, change).await?;
        let tenant = removed.tenant.clone();
        let warnings = self
            .0
            .questions
            .scan(&principal, &view, move |view| left_behind(view, &tenant, &member))
            .await;
        // The member is gone, so the call must not fail because the caller has too many queries.
        Ok(Response::new(v1::MemberChanged { warnings: warnings.unwrap_or_default(), ..removed }))
    }

    async fn set_privacy(&self, request: Request<v1::SetPrivacyRequest>) -> Answer<v1::Privacy> {
        let principal = principal(&request)?;
        let v1::SetPrivacyRequest { request, tenant, stores_responses } = request.into_inner();
        let change = MemberChange::StoreResponses(stores_responses);
        let tenant = self.change(&principal, (request, &tenant), "", change).await?.tenant;
        Ok(Response::new(v1::Privacy { tenant, stores_responses }))
    }
}

/// The access and the costs that can outlast a member's removal.
pub(super) fn left_behind(view: &Cluster, tenant: &str, member: &str) -> Vec<String> {
    let jobs = Commerce::unfinished_jobs_of(view, tenant, member) as u64;
    let jobs = (jobs > 0).then(|| {
        format!(
            "{member} still has {}; to stop the work, run `rowen cancel --user {member}`",
            count(jobs, "unfinished job")
        )
    });
    let batches = view.commerce().batches().active.values().filter(|batch| {
        let key = view.commerce().keys().get(batch.key);
        batch.tenant == tenant && key.is_some_and(|key| key.member.as_deref() == Some(member))
    });
    let batches = batches.map(|batch| {
        let id = format!("batch_{:032x}", batch.id);
        format!("{id} continues and is billed; to stop it, run `rowen model batch cancel {id}`")
    });
    let leases = view.commerce().leases().values().filter(|lease| {
        lease.tenant == tenant && lease.phase != LeasePhase::Over && !lease.keys.is_empty()
    });
    // For 0.6.0: its replicas and agents end no sessions.
    let is_too_old = !view.has(Feature::KeyReplacement);
    let leases = leases.flat_map(|lease| {
        let (id, owners) = (lease.id, || lease.keys.iter().map(|key| lease.key_owner(key)));
        let unowned = owners().any(|owner| owner.is_none()).then(|| {
            format!("lease {id} keeps its SSH keys that no member added; if one belongs to {member}, revoke it with `rowen lease keys {id}`")
        });
        let sessions = (is_too_old || Commerce::awaits_agent_upgrade(view, lease)).then(|| {
            format!("{member} keeps its open sessions and the internal key of lease {id}; upgrade all replicas and agents first")
        });
        unowned.into_iter().chain(sessions)
    });
    let is_admin = view.access().member(tenant, member).is_some_and(|one| one.is_admin);
    let tokens = is_admin.then(|| {
        format!("{member} may know the tokens of members whom it invited or rotated; replace those with `rowen member rotate NAME`")
    });
    jobs.into_iter().chain(batches).chain(leases).chain(tokens).collect()
}
