//! The messages for errors about teams.

use crate::{messages::limits, model::reasons::TeamProblem};

/// The problem and its fix.
pub(super) fn problem(problem: &TeamProblem) -> (String, String) {
    let (problem, fix): (String, &str) = match problem {
        TeamProblem::Unknown { team } => {
            (format!("there is no team {team}"), "run `rowen team list` to list the teams")
        }
        TeamProblem::NotMember { team, user } => (
            format!("{user} is not a member of team {team}"),
            "choose a team from `rowen team list --mine`, or ask the team's lead or an operator to add you",
        ),
        TeamProblem::NotInQueue { queue, user, team: None } => (
            format!("queue {queue} does not accept the jobs of {user}"),
            "use another queue, or ask an operator to change the queue's --members",
        ),
        TeamProblem::NotInQueue { queue, user, team: Some(team) } => (
            format!("queue {queue} does not accept the jobs of {user} in team {team}"),
            "use another queue, submit a new job with another --team, or ask an operator to change the queue's --members",
        ),
        TeamProblem::OfTenant => ("a tenant's jobs have no team".into(), "omit the team"),
        TeamProblem::InvalidMember { name } => (
            format!("{name:?} is not a valid member"),
            "use a user name such as ann, a group such as @lab, or for a queue also a team such as team:nlp",
        ),
        TeamProblem::NotListed { team, member } => (
            format!("team {team} does not list {member}"),
            "run `rowen team show` to see its users and groups",
        ),
        TeamProblem::NotLead { team } => (
            format!("only a lead of team {team} or an operator can change its members"),
            "ask one of them",
        ),
        TeamProblem::ModelOfTenant => (
            "a filler serves either teams or a tenant".into(),
            "remove serve.tenant or serve.teams",
        ),
        TeamProblem::ModelForSale { model } => (
            format!("model {model} is for sale, so it cannot also be opened to teams"),
            "use another name in serve.model, or first withdraw its price and remove the fillers that sell it",
        ),
        TeamProblem::ModelOfTeams { model } => (
            format!("model {model} is open to teams, so it cannot also be sold"),
            "sell it under another name, or first remove serve.teams from its fillers",
        ),
        TeamProblem::Unconfirmed { team } => (
            format!("your membership of team {team} has not been confirmed for 30 days"),
            "run `rowen login`, or use a login node",
        ),
        TeamProblem::OnlyUsers => (
            "a lead can add and remove only people, and no groups, tokens or leads".into(),
            "ask an operator",
        ),
        TeamProblem::DefaultIsImplicit => (
            "the team default consists of the users who are in no other team".into(),
            "use another team",
        ),
        TeamProblem::DefaultIsNeeded => (
            "the team default is charged for the users who are in no other team".into(),
            "remove the other teams first",
        ),
        TeamProblem::Cycle { team, parent } => {
            (format!("team {parent} is {team} or a team below it"), "choose another parent")
        }
        TeamProblem::TooDeep { limit } => {
            (format!("teams can be nested at most {limit} levels deep"), "choose a higher parent")
        }
        TeamProblem::HasTeam { team, below } => {
            (format!("team {below} is below team {team}"), "remove or move it first")
        }
        TeamProblem::HasJob { team, job } => {
            (format!("job {job} is charged to team {team}"), "wait for its jobs, or cancel them")
        }
        TeamProblem::LastQueue => {
            ("a cluster with teams needs a queue".into(), "create another queue first")
        }
        TeamProblem::TenantsQueue { queue } => (
            format!("queue {queue} belongs to a tenant, so it cannot be the team's"),
            "choose another name, or set the guarantee on another queue with `rowen queue set`",
        ),
        TeamProblem::OverLimit { team, kind, of_user, most, needs, left } => {
            return limits::refusal(("team", team), (*kind, *of_user), [*most, *needs, *left]);
        }
        TeamProblem::NeedsTimeLimit { team } => return limits::needs_time_limit("team", team),
    };
    (problem, fix.to_owned())
}
