//! Lists, creates, changes and removes teams, and changes their members.

use rowen_api::v1;
use rowen_spec::requests::TeamRequest;
use rowen_views::{TeamChangedView, TeamListView, TeamView};
use schemars::JsonSchema;
use serde::Deserialize;
use tonic::Status;

use crate::{
    api::Api,
    call::Call,
    error::Result,
    input::Json,
    page::{Linked, Page, Paged, page},
};

pub(super) fn add(api: &mut Api) {
    api.tag = "Teams";
    api.add("GET /v1/teams", "List teams", list_teams);
    api.add("GET /v1/teams/{name}", "Show a team", get_team);
    api.add("PATCH /v1/teams/{name}", "Create a team, or change its settings", set_team);
    api.add(
        "DELETE /v1/teams/{name}",
        "Remove a team that has no jobs, and its own queue",
        remove_team,
    );
    api.add(
        "POST /v1/teams/{name}/members",
        "Add and remove members of a team",
        change_team_members,
    );
    api.add("POST /v1/teams/{name}/use", "Make a team the default team of a member", use_team);
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct TeamFilters {
    /// Only this user's teams.
    user: Option<String>,
    /// Only the caller's teams.
    #[serde(default)]
    mine: bool,
}

async fn list_teams(
    call: Call,
    Paged(position, filters): Paged<TeamFilters>,
    (): (),
) -> Result<Linked<Page<TeamListView>>> {
    let request = v1::ListTeamsRequest {
        user: filters.user.unwrap_or_default(),
        mine: filters.mine,
        name: String::new(),
    };
    let mut list = TeamListView::new(call.teams().list_teams(request).await?.into_inner());
    let next = position.select(&mut list.teams, |team| team.name.clone(), |_| true)?;
    Ok(page(list, next))
}

async fn find(call: &Call) -> Result<Option<v1::Team>> {
    let request = v1::ListTeamsRequest { name: call.name.clone(), ..Default::default() };
    Ok(call.teams().list_teams(request).await?.into_inner().teams.pop())
}

async fn get_team(call: Call, (): (), (): ()) -> Result<Json<TeamView>> {
    let found = find(&call)
        .await?
        .ok_or_else(|| Status::not_found(format!("there is no team {}", call.name)))?;
    Ok(Json(TeamView::new(found)))
}

async fn set_team(
    call: Call,
    (): (),
    Json(body): Json<TeamRequest>,
) -> Result<Json<TeamChangedView>> {
    let request = body.message(&call.name, find(&call).await?, call.request.clone());
    Ok(Json(TeamChangedView::new(&call.name, call.teams().set_team(request).await?.into_inner())))
}

async fn remove_team(call: Call, (): (), (): ()) -> Result<Json<TeamChangedView>> {
    let request = v1::RemoveTeamRequest { request: call.request.clone(), name: call.name.clone() };
    Ok(Json(TeamChangedView::new(
        &call.name,
        call.teams().remove_team(request).await?.into_inner(),
    )))
}

/// Changes of a team's members, which are users, or groups as `@NAME`. A lead can name only users.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct TeamMembersRequest {
    /// The members to add.
    add: Vec<String>,
    /// The members to remove. Their existing jobs stay charged to the team.
    remove: Vec<String>,
}

async fn change_team_members(
    call: Call,
    (): (),
    Json(TeamMembersRequest { add, remove }): Json<TeamMembersRequest>,
) -> Result<Json<TeamChangedView>> {
    let request = v1::ChangeTeamMembersRequest {
        request: call.request.clone(),
        team: call.name.clone(),
        add,
        remove,
    };
    Ok(Json(TeamChangedView::new(
        &call.name,
        call.teams().change_team_members(request).await?.into_inner(),
    )))
}

/// The member whose default team changes.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct UseTeamRequest {
    /// The user. The default is the caller, and only an operator can name another.
    user: Option<String>,
}

async fn use_team(
    call: Call,
    (): (),
    Json(UseTeamRequest { user }): Json<UseTeamRequest>,
) -> Result<Json<TeamChangedView>> {
    let request = v1::SetDefaultTeamRequest {
        request: call.request.clone(),
        team: call.name.clone(),
        user: user.unwrap_or_default(),
    };
    Ok(Json(TeamChangedView::new(
        &call.name,
        call.teams().set_default_team(request).await?.into_inner(),
    )))
}
