//! The teams, with their members, usage and budgets.

use maud::{Markup, html};
use rowen_api::v1;
use rowen_views::{LimitListView, TeamListView, TeamView, some, words};
use tonic::Status;

use crate::{
    visit::{Page, Result, Visit, url},
    widgets::{action, card, facts, link_button, more, name_filter, number, table},
};

const SHOWN: usize = 100;
/// The most characters of the members in the list.
const MEMBERS_CHARS: usize = 60;

pub(super) async fn find(visit: &Visit, name: &str) -> Result<Option<v1::Team>> {
    let request = v1::ListTeamsRequest { name: name.to_owned(), ..Default::default() };
    Ok(visit
        .call
        .teams()
        .list_teams(request)
        .await?
        .into_inner()
        .teams
        .pop()
        .filter(|_| !name.is_empty()))
}

pub(super) async fn get(visit: &Visit, name: &str) -> Result<v1::Team> {
    Ok(find(visit, name)
        .await?
        .ok_or_else(|| Status::not_found(format!("there is no team {name}")))?)
}

pub(super) async fn list(visit: &Visit) -> Result<Page> {
    let all = visit.call.teams().list_teams(v1::ListTeamsRequest::default()).await?;
    let mut teams = TeamListView::new(all.into_inner()).teams;
    let count = teams.len();
    teams.retain(|team| team.name.contains(visit.field("q")));
    teams.sort_by_key(|team| !team.is_member);
    let rows = teams.iter().take(SHOWN).map(|team| html! {
        td { a href=(url(&["teams", &team.name], &[])) { (team.name) } @if team.is_default { " " span.muted { "your default" } } }
        td { (team.parent.as_deref().unwrap_or_default()) }
        td.wide { (words::shortened(&team.members.join(", "), MEMBERS_CHARS)) }
        td.number { (number(team.used_gpus)) }
        td.number { (number(team.guarantee_gpus)) }
        td.number { (team.budget_left().unwrap_or("No budget".into())) }
        td.number { (number(team.jobs_running)) }
        td.number { (number(team.jobs_queued)) }
    });
    let headings = [
        "Team",
        "Parent",
        "Members",
        ">GPUs in use",
        ">Guarantee",
        ">GPU-hours left",
        ">Running",
        ">Waiting",
    ];
    let empty = if count == 0 {
        "There are no teams, so jobs are charged only to their queues."
    } else {
        "No team matches."
    };
    let body = html! {
        div.heading { h1 { "Teams" } @if visit.may("operate") { (link_button("New team", &["new-team"])) } }
        @if count > SHOWN { (name_filter(visit.field("q"))) }
        section #teams .card data-live {
            (table("Teams", &headings, rows, empty))
            (more(SHOWN, teams.len(), "rowen team list"))
        }
    };
    Ok(Page::live("Teams", body))
}

pub(super) async fn show(visit: &Visit, name: &str) -> Result<Page> {
    let team = TeamView::new(get(visit, name).await?);
    let limits = visit.call.queues().list_limits(v1::ListLimitsRequest::default()).await?;
    let mut limits = LimitListView::new(limits.get_ref()).team_limits;
    limits.retain(|row| row.team.as_deref() == Some(name));
    let body = html! {
        div.heading {
            h1 { "Team " (name) }
            div.actions {
                @if visit.may("submit-jobs") && team.is_member && !team.is_default { (action("Make it my default", &["teams", name, "use"], None)) }
                @if team.may_change_members { (link_button("Add or remove members", &["teams", name, "members"])) }
                @if visit.may("operate") { (link_button("Edit", &["teams", name, "edit"])) (link_button("Remove…", &["teams", name, "remove"])) }
            }
        }
        (card("about", "Summary", about(visit, &team)))
        @if !limits.is_empty() { (card("limits", "Limits and budgets", super::limits::rows(&limits))) }
    };
    Ok(Page::live(format!("Team {name}"), body))
}

fn about(visit: &Visit, team: &TeamView) -> Markup {
    let count = |value: Option<u64>| html! { @if let Some(value) = value { (number(value)) } };
    let jobs = visit.may("read-jobs").then(|| url(&["jobs"], &[("tenant", &team.name)]));
    let usage = url(&["usage"], &[("by", "user"), ("team", &team.name)]);
    facts(&[
        ("Members", html! { (team.members.join(", ")) }),
        ("Leads", html! { (team.leads.join(", ")) }),
        (
            "Parent",
            html! { @if let Some(parent) = &team.parent { a href=(url(&["teams", parent], &[])) { (parent) } } },
        ),
        ("Default queue", html! { (team.queue.as_deref().unwrap_or_default()) }),
        (
            "Jobs",
            html! { a href=[jobs] { (team.jobs_running) " running, " (team.jobs_queued) " waiting" } },
        ),
        ("GPUs in use", count(Some(team.used_gpus))),
        ("Guaranteed GPUs", count(some(team.guarantee_gpus))),
        ("GPU limit", count(team.limit_gpus)),
        ("Fair-share weight", html! { (team.weight) }),
        ("Recent usage", html! { a href=(usage) { (words::gpu_hours(team.spent_gpu_ms)) } }),
    ])
}
