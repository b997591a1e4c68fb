//! The forms that create, change and remove teams.

use rowen_api::v1::{self, guarded_request::Kind};
use rowen_rest::Error;
use rowen_spec::requests::TeamRequest;
use rowen_views::{TeamView, some};

use super::{queue_form::limit_fields, teams};
use crate::{
    form::{Field, Form, review},
    visit::{Reply, Result, Visit, url},
};

fn fields(team: v1::Team) -> Vec<Field> {
    let (own, line) = (TeamView::new(team), Field::line);
    let mut all = vec![
        Field::heading(
            "People",
            "A lead can add and remove users, and cancel or reprioritize the team's jobs.",
        ),
        line("Members", "members", "Users and groups, such as ann, @nlp")
            .editing(Some(own.members.join(", ")), "none"),
        line("Leads", "leads", "None").editing(Some(own.leads.join(", ")), "none"),
        line("Parent team", "parent", "None").editing(own.parent, "none"),
        Field::heading(
            "Capacity",
            "A guarantee creates the team's own queue. The limits apply in all queues together.",
        ),
        line("Guaranteed GPUs", "guarantee", "0").editing(some(own.guarantee_gpus), "0"),
        line("Default queue", "queue", "Its own, or the parent's").editing(own.queue, "none"),
        line("GPU limit", "limit", "None").editing(own.limit_gpus, "none"),
        line("GPU limit for each user", "user-limit", "None").editing(own.user_limit_gpus, "none"),
        line("Requests per minute to hosted models", "rpm", "None")
            .editing(own.requests_per_minute, "none"),
        line("Tokens per minute", "tpm", "None").editing(own.tokens_per_minute, "none"),
        line("Fair-share weight", "weight", "1").editing(some(own.weight.into()), "1"),
        Field::heading(
            "Limits on jobs and GPU-hours",
            "They include the teams below this one. With a budget, every job with GPUs needs a time limit.",
        ),
    ];
    all.extend(limit_fields(&own.limits));
    all
}

pub(super) async fn create(visit: &Visit) -> Result<Reply> {
    let mut fields = fields(v1::Team::default());
    fields.insert(0, Field::line("Name", "name", ""));
    run(visit, Form::new("New team", &["teams"], fields), visit.field("name"), None).await
}

pub(super) async fn edit(visit: &Visit, name: &str) -> Result<Reply> {
    let old = teams::get(visit, name).await?;
    run(
        visit,
        Form::new(format!("Team {name}"), &["teams", name], fields(old.clone())),
        name,
        Some(old),
    )
    .await
}

async fn run(visit: &Visit, form: Form, name: &str, old: Option<v1::Team>) -> Result<Reply> {
    let apply = async {
        if old.is_none() && teams::find(visit, name).await?.is_some() {
            return Err(
                Error::invalid("name", "a team with this name exists; edit it instead").into()
            );
        }
        let settings = form.request::<TeamRequest>(visit)?;
        let request = settings.message(name, old, visit.call.request.clone());
        review(visit, Kind::SetTeam(request.clone()), Vec::new()).await?;
        visit.call.teams().set_team(request).await?;
        form.done(&[])
    };
    form.run(visit, Box::pin(apply)).await
}

pub(super) async fn members(visit: &Visit, name: &str) -> Result<Reply> {
    let fields = vec![
        Field::line("Add", "add", "Users, such as ann, bob"),
        Field::line("Remove", "remove", ""),
    ];
    let form = Form::new(format!("Members of team {name}"), &["teams", name], fields);
    let form = form
        .intro("The existing jobs of a removed member stay charged to the team.")
        .button("Save");
    let names = |field| {
        visit
            .field(field)
            .split(',')
            .map(str::trim)
            .filter(|one| !one.is_empty())
            .map(str::to_owned)
            .collect()
    };
    let apply = async {
        let (request, team) = (visit.call.request.clone(), name.to_owned());
        let request = v1::ChangeTeamMembersRequest {
            request,
            team,
            add: names("add"),
            remove: names("remove"),
        };
        form.done(&visit.call.teams().change_team_members(request).await?.into_inner().warnings)
    };
    form.run(visit, Box::pin(apply)).await
}

pub(super) async fn choose(visit: &Visit, name: &str) -> Result<Reply> {
    let request = v1::SetDefaultTeamRequest {
        request: visit.call.request.clone(),
        team: name.to_owned(),
        user: String::new(),
    };
    visit.call.teams().set_default_team(request).await?;
    Ok(Reply::redirect(&url(&["teams", name], &[])))
}

pub(super) async fn remove(visit: &Visit, name: &str) -> Result<Reply> {
    let form = Form::new(format!("Remove team {name}"), &["teams"], Vec::new());
    let form = form
        .intro("This also removes the team's own queue, and what it has used of its budgets.")
        .button("Remove");
    let apply = async {
        let request =
            v1::RemoveTeamRequest { request: visit.call.request.clone(), name: name.to_owned() };
        review(visit, Kind::RemoveTeam(request.clone()), Vec::new()).await?;
        form.done(&visit.call.teams().remove_team(request).await?.into_inner().warnings)
    };
    form.run(visit, Box::pin(apply)).await
}
