//! The `team` subcommands: manage teams and their members.

use anyhow::Context as _;
use clap::{Args, Subcommand};
use rowen_api::v1::{
    ChangeTeamMembersRequest, ListTeamsRequest, RemoveTeamRequest, SetDefaultTeamRequest, Team,
    TeamChanged,
};
use rowen_client::{CallError, Client};
use rowen_spec::requests::TeamRequest;
use rowen_terminal::note;
use rowen_views::{TeamChangedView, TeamListView, TeamView};

use super::session::{Session, WatchArgs};
use super::settings::Subject;
use crate::exit::Outcome;
use crate::output::team;

/// Subcommands of `rowen team`.
#[derive(Debug, Subcommand)]
pub(crate) enum TeamVerb {
    /// List teams with their members, usage and budgets.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen team list --mine")]
    List(TeamListArgs),
    /// Show a team's members, limits and usage.
    #[command(after_help = "Example:\n  rowen team show nlp")]
    Show(TeamNameArgs),
    /// Create a team, or change an existing team.
    ///
    /// The defaults apply to new teams. For an existing team, settings that you omit keep their current values. Once a
    /// team exists, users who are in none are charged to the team `default`.
    #[command(
        after_help = "Example:\n  rowen team set nlp --members ann,bob --guarantee 64 --budget 20000/quarter"
    )]
    Set(Box<TeamSetArgs>),
    /// Add members to a team, as an operator or as its lead.
    #[command(after_help = "Example:\n  rowen team add-member nlp carol")]
    AddMember(TeamMemberArgs),
    /// Remove members from a team; their existing jobs stay charged to it, and their API keys for it are revoked.
    #[command(after_help = "Example:\n  rowen team remove-member nlp carol")]
    RemoveMember(TeamMemberArgs),
    /// Choose the team that your jobs are charged to by default.
    #[command(after_help = "Example:\n  rowen team use vision")]
    Use {
        #[command(flatten)]
        team: TeamNameArgs,
        /// Choose for this user, as an operator.
        #[arg(long, value_name = "NAME")]
        user: Option<String>,
    },
    /// Remove a team that has no jobs, and its own queue.
    #[command(visible_alias = "rm", after_help = "Example:\n  rowen team remove nlp")]
    Remove(TeamNameArgs),
}

/// `team list`.
#[derive(Debug, Args)]
pub(crate) struct TeamListArgs {
    /// List only your teams, the default one first.
    #[arg(long, visible_alias = "me", conflicts_with = "user")]
    mine: bool,
    /// List only this user's teams.
    #[arg(long, value_name = "NAME", value_parser = rowen_spec::one_name)]
    user: Option<String>,
    #[command(flatten)]
    watch: WatchArgs,
}

/// One team.
#[derive(Debug, Args)]
pub(crate) struct TeamNameArgs {
    /// Name of the team.
    #[arg(value_name = "TEAM")]
    name: String,
}

/// `team set`.
#[derive(Debug, Args)]
pub(crate) struct TeamSetArgs {
    /// Name of the team.
    #[arg(value_name = "TEAM")]
    pub(super) name: String,
    #[command(flatten)]
    pub(super) settings: TeamRequest,
}

/// `team add-member` and `team remove-member`.
#[derive(Debug, Args)]
pub(crate) struct TeamMemberArgs {
    /// Name of the team.
    #[arg(value_name = "TEAM")]
    name: String,
    /// Users, or groups as @NAME; a lead can name only users.
    #[arg(value_name = "MEMBER", required = true, value_delimiter = ',')]
    members: Vec<String>,
}

/// `team …`.
pub(super) async fn run(session: &mut Session, verb: TeamVerb) -> Outcome {
    match verb {
        TeamVerb::List(TeamListArgs { mine, user, watch }) => {
            let request =
                ListTeamsRequest { mine, user: user.unwrap_or_default(), ..Default::default() };
            let style = session.out.style();
            let fetch = async |client: &mut Client| {
                Ok(TeamListView::new(client.list_teams(request.clone()).await?))
            };
            session.list(watch.watch, fetch, |view| team::list(view, style)).await
        }
        TeamVerb::Show(TeamNameArgs { name }) => {
            let found = find(&mut session.client, &name).await?;
            let found = found.with_context(|| {
                format!("there is no team {name}; run `rowen team list` to list the teams")
            })?;
            session.print(&TeamView::new(found), |view| team::show(view, session.out.colour))
        }
        TeamVerb::Set(args) => set(session, *args).await,
        TeamVerb::AddMember(TeamMemberArgs { name, members }) => {
            let said = format!("Added {} to team {name}.", members.join(", "));
            let request =
                ChangeTeamMembersRequest { team: name.clone(), add: members, ..Default::default() };
            let answer = session.client.change_team_members(request).await?;
            done(session, &name, answer, &said)
        }
        TeamVerb::RemoveMember(TeamMemberArgs { name, members }) => {
            let said = format!("Removed {} from team {name}.", members.join(", "));
            let request = ChangeTeamMembersRequest {
                team: name.clone(),
                remove: members,
                ..Default::default()
            };
            let answer = session.client.change_team_members(request).await?;
            done(session, &name, answer, &said)
        }
        TeamVerb::Use { team: TeamNameArgs { name }, user } => {
            let request = SetDefaultTeamRequest {
                request: None,
                team: name.clone(),
                user: user.unwrap_or_default(),
            };
            let answer = session.client.set_default_team(request).await?;
            done(
                session,
                &name,
                answer,
                &format!("New jobs are charged to team {name} by default."),
            )
        }
        TeamVerb::Remove(TeamNameArgs { name }) => {
            let answer = session
                .client
                .remove_team(RemoveTeamRequest { request: None, name: name.clone() })
                .await?;
            done(session, &name, answer, &format!("Removed team {name}."))
        }
    }
}

async fn find(client: &mut Client, name: &str) -> Result<Option<Team>, CallError> {
    let request = ListTeamsRequest { name: name.to_owned(), ..Default::default() };
    Ok(client.list_teams(request).await?.teams.pop().filter(|_| !name.is_empty()))
}

async fn set(session: &mut Session, TeamSetArgs { name, settings }: TeamSetArgs) -> Outcome {
    let old = find(&mut session.client, &name).await?;
    let verb = if old.is_some() { "Changed" } else { "Added" };
    let before = Subject::Team(name.clone()).before(session).await;
    let answer = session.client.set_team(settings.message(&name, old, None)).await?;
    let new = find(&mut session.client, &name).await?.map(TeamView::new);
    let said = new.iter().flat_map(team::summary);
    let said = Vec::from_iter([format!("{verb} team {name}.")].into_iter().chain(said));
    done(session, &name, answer, &said.join(" "))?;
    before.print(session).await
}

fn done(session: &Session, name: &str, answer: TeamChanged, said: &str) -> Outcome {
    answer.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
    session.done(&TeamChangedView::new(name, answer), said)
}
