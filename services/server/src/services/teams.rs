//! `TeamsService`: teams, their members, and the users of login nodes.

use std::{collections::BTreeSet, sync::Arc};

use rowen_api::{field_error, v1};
use rowen_state::{
    Cluster,
    command::Command,
    model::{Feature, RequestId},
    scheduler::teams::{
        DEFAULT_TEAM, GroupSource, MAX_GROUPS, Member, TeamCommand, TeamSettings, Teams, own_queue,
    },
};
use tonic::{Code, Request, Response, Status};

use super::shared::{invalid, sent};
use crate::{
    convert,
    identity::{
        principal::{Principal, principal},
        rights::Kind,
        unix_login::UnixLogin,
    },
    problems::guarantees,
    server::Server,
};

const CONFIRMATION_MS: u64 = 86_400_000;

pub(super) struct TeamsApi(pub(super) Arc<Server>);

impl v1::teams_service_server::TeamsService for TeamsApi {
    async fn set_team(
        &self,
        request: Request<v1::SetTeamRequest>,
    ) -> Result<Response<v1::TeamChanged>, Status> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        let id = convert::request_id(request.request).map_err(invalid)?;
        let (view, mut account) = (self.0.log.read().await?, sent("account", request.account)?);
        convert::spell_models(
            &view,
            None,
            account.by_model.iter_mut().map(|quota| &mut quota.gpu_model),
        );
        let names = |list: Option<v1::MemberList>| list.map(|list| BTreeSet::from_iter(list.names));
        let settings = TeamSettings {
            account: convert::queue_spec_from_proto(account).map_err(invalid)?,
            queue: convert::given(request.queue),
            members: names(request.members),
            leads: names(request.leads),
            guarantee_gpus: request.guarantee_gpus,
            token_limits: request.token_limits.map(convert::limits_from_proto),
        };
        settings.validate().map_err(invalid)?;
        check_name(&view, &settings.account.name, request.replaces_tenant)?;
        let (name, guarantee_gpus) =
            (settings.account.name.clone(), settings.guarantee_gpus.unwrap_or(0));
        let was_open = view.queue_named(&name).is_some_and(|queue| queue.spec.members.is_empty());
        let mut warnings = settings_warnings(&view, &settings);
        let old = Teams::of(&view).named(&name).map(|old| &old.spec);
        warnings.extend(super::queue_warnings::about(&view, old, &settings.account));
        let mut answer = self.change(&principal, id, TeamCommand::Set(settings.into())).await?;
        if guarantee_gpus > 0 {
            warnings.extend(was_open.then(|| {
                format!("the existing queue {name} now accepts only the jobs of this team, and is removed with the team")
            }));
            let after = super::shared::changed(&self.0, &principal, answer.get_ref().index).await?;
            warnings.extend(guarantees::excess(&after));
        }
        answer.get_mut().warnings.extend(warnings);
        Ok(answer)
    }

    async fn list_teams(
        &self,
        request: Request<v1::ListTeamsRequest>,
    ) -> Result<Response<v1::ListTeamsResponse>, Status> {
        let (principal, view) = (principal(&request)?, self.0.read_for(&request).await?);
        let (own, asked) = (principal.member().unwrap_or_default(), request.into_inner());
        let is_operator = principal.kind() == Kind::Operator;
        let list = move |view: &_| convert::team::teams_to_proto(view, &asked, &own, is_operator);
        let teams = self.0.questions.scan(&principal, &view, list).await?;
        Ok(view.answer(v1::ListTeamsResponse { teams, index: view.applied() }))
    }

    async fn remove_team(
        &self,
        request: Request<v1::RemoveTeamRequest>,
    ) -> Result<Response<v1::TeamChanged>, Status> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        let id = convert::request_id(request.request).map_err(invalid)?;
        let queue = own_queue(&self.0.log.view(), &request.name)
            .map(|name| format!("its queue {name} was removed too"));
        let mut answer = self.change(&principal, id, TeamCommand::Remove(request.name)).await?;
        answer.get_mut().warnings.extend(queue);
        Ok(answer)
    }

    async fn change_team_members(
        &self,
        request: Request<v1::ChangeTeamMembersRequest>,
    ) -> Result<Response<v1::TeamChanged>, Status> {
        let principal = principal(&request)?;
        let v1::ChangeTeamMembersRequest { request, team, add, remove } = request.into_inner();
        let id = convert::request_id(request).map_err(invalid)?;
        member(&principal)?;
        let command = TeamCommand::Members {
            team: team.clone(),
            add: add.into_iter().collect(),
            remove: remove.iter().cloned().collect(),
        };
        let mut answer = self.change(&principal, id, command).await?;
        let view = self.0.log.view();
        let stays =
            |user: &&String| Teams::of(&view).of_user(user).iter().any(|own| own.spec.name == team);
        answer.get_mut().warnings.extend(
            remove
                .iter()
                .filter(stays)
                .map(|user| format!("{user} remains a member through a group")),
        );
        Ok(answer)
    }

    async fn set_default_team(
        &self,
        request: Request<v1::SetDefaultTeamRequest>,
    ) -> Result<Response<v1::TeamChanged>, Status> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        let (id, own) =
            (convert::request_id(request.request).map_err(invalid)?, member(&principal)?);
        let user = convert::given(request.user).unwrap_or_else(|| own.clone());
        if user != own && principal.kind() != Kind::Operator {
            self.0.audit.denied(principal.to_string(), "choose another user's default team".into());
            return Err(field_error(
                Code::PermissionDenied,
                "user",
                "only an operator can choose another user's default team",
            ));
        }
        self.change(&principal, id, TeamCommand::Choose { user, team: request.team }).await
    }

    async fn introduce_user(
        &self,
        request: Request<v1::IntroduceUserRequest>,
    ) -> Result<Response<v1::IntroduceUserResponse>, Status> {
        let principal = principal(&request)?;
        let (view, request) = (self.0.read_for(&request).await?, request.into_inner());
        let login = UnixLogin::find(&view, &request.unix_user, request.uid).map_err(|why| {
            self.0
                .audit
                .denied(principal.to_string(), format!("vouch for user ID {}", request.uid));
            Status::permission_denied(why)
        })?;
        record_groups(&self.0, &principal, login.user, (GroupSource::Unix, request.groups.clone()))
            .await?;
        let replicas = view.replicas().values().map(|replica| replica.addr.clone()).collect();
        Ok(Response::new(v1::IntroduceUserResponse { user_key: login.key(), replicas }))
    }
}

impl TeamsApi {
    /// Returns once the leader's view has the change, because a job's default queue is chosen from that view.
    async fn change(
        &self,
        by: &Principal,
        id: Option<RequestId>,
        command: TeamCommand,
    ) -> Result<Response<v1::TeamChanged>, Status> {
        let before = self.0.log.view();
        let index = self.0.log.propose(by, id, Command::Team(command)).await?.index;
        if by.rehearsal.is_none() {
            self.0.log.caught_up(index).await?;
        }
        let warnings = Vec::from_iter(revoked_keys(&before, &self.0.log.view()));
        Ok(Response::new(v1::TeamChanged { index, warnings }))
    }
}

/// A warning about the personal keys that have ended with a membership.
fn revoked_keys(before: &Cluster, after: &Cluster) -> Option<String> {
    let (old, new) = (before.commerce().keys(), after.commerce().keys());
    let owners = new.changed_since(old).into_iter().filter_map(|id| {
        let was_valid = old.get(id).filter(|key| key.team.is_some() && key.revoked_ms.is_none())?;
        new.get(id)
            .is_none_or(|key| key.revoked_ms.is_some())
            .then_some(was_valid.member.as_deref()?)
    });
    let owners = Vec::from_iter(owners.collect::<BTreeSet<_>>());
    (!owners.is_empty()).then(|| {
        format!("this revoked API keys of {}; their unfinished batches fail", owners.join(", "))
    })
}

/// Stores the groups of a user without a tenant, if they have changed or were last confirmed a day ago. Of too many,
/// those that teams list come first.
pub(super) async fn record_groups(
    server: &Arc<Server>,
    by: &Principal,
    user: &str,
    (source, mut groups): (GroupSource, Vec<String>),
) -> Result<(), Status> {
    let view = server.log.view();
    groups.retain(|name| Member::Group(name).is_valid());
    groups.sort_by_cached_key(|name| {
        (!Teams::of(&view).lists(&Member::Group(name).text()), name.clone())
    });
    let groups = BTreeSet::from_iter(groups.into_iter().take(MAX_GROUPS));
    let is_recent = |at_ms: &u64| view.now_ms() < at_ms + CONFIRMATION_MS;
    let person = Teams::of(&view)
        .person(user)
        .filter(|person| person.confirmed_ms.get(&source).is_some_and(is_recent));
    let known = person.and_then(|person| person.groups.get(&source));
    if view.has(Feature::Teams) && known != Some(&groups) {
        let command = TeamCommand::Groups { user: user.to_owned(), source, groups };
        TeamsApi(server.clone()).change(by, None, command).await?;
    }
    Ok(())
}

/// The effects of new settings that the operator may not intend.
fn settings_warnings(view: &Cluster, new: &TeamSettings) -> Vec<String> {
    let (teams, name) = (Teams::of(view), &new.account.name);
    let old = teams.named(name).map(|team| teams.roster(team));
    let is_gone = |member: &&String| {
        let is_listed = |list: &BTreeSet<String>| list.contains(*member);
        new.members.as_ref().is_some_and(|list| !is_listed(list))
            && !new.leads.as_ref().is_some_and(is_listed)
    };
    let gone =
        Vec::from_iter(old.into_iter().flat_map(|old| old.members.keys()).filter(is_gone).cloned());
    let gone = (!gone.is_empty()).then(|| {
        format!("the new members replace the old ones, so this removes {}; to add members, use `rowen team add-member`", gone.join(", "))
    });
    let own = [name.as_str()].into_iter().chain(teams.names_above(new.account.parent.as_deref()));
    let own = BTreeSet::from_iter(own.map(|name| Member::Team(name).text()));
    let excludes = |members: &BTreeSet<String>| {
        !members.is_empty()
            && members.is_disjoint(&own)
            && members.iter().all(|one| matches!(Member::of(one), Member::Team(_)))
    };
    let closed = new
        .queue
        .iter()
        .filter(|queue| view.queue_line(queue).iter().any(|one| excludes(&one.spec.members)));
    let closed = closed.map(|queue| {
        format!("queue {queue} rejects this team's jobs until you add team:{name} to its --members")
    });
    gone.into_iter().chain(closed).collect()
}

fn member(principal: &Principal) -> Result<String, Status> {
    principal.member().ok_or_else(|| Status::permission_denied("a tenant's users are in no team"))
}

/// Rejects a tenant's name for a new team, because an account of that name could mean either.
fn check_name(view: &Cluster, name: &str, replaces_tenant: bool) -> Result<(), Status> {
    if name == DEFAULT_TEAM || Teams::of(view).named(name).is_some() {
        return Ok(());
    }
    let own = Some(name);
    let is_tenant = || {
        view.tenants().any(|(tenant, _)| tenant == name)
            || view
                .access()
                .tokens()
                .any(|token| token.tenant.as_deref() == own && view.now_ms() < token.expires_ms)
            || view.queues().values().any(|queue| queue.spec.tenant.as_deref() == own)
    };
    let problem = match view.commerce().buyer_named(name) {
        Some(_) => format!("{name} is a buyer; choose another name"),
        None if !replaces_tenant && is_tenant() => {
            format!(
                "{name} is a tenant; choose another name, or use --replace-tenant to make its people colleagues"
            )
        }
        None => return Ok(()),
    };
    Err(field_error(Code::InvalidArgument, "name", problem))
}
