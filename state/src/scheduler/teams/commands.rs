//! Creates, changes and removes teams, and records the groups and the default team of each person.

use std::{collections::BTreeSet, sync::Arc};

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{
        Answer, FieldError, Principal, QueueId, RateLimits, Reply, Standing,
        reasons::{Absent, Problem, Refusal, TeamProblem},
        rules::{self, clip},
    },
    scheduler::{
        limits::budgets,
        queues::{Queue, QueueSpec, Quota, commands::DEFAULT},
        teams::{
            DEFAULT_TEAM, GroupSource, MAX_GROUPS, Member, Person, Roster, Teams, member::invalid,
            table::MAX_TEAM_DEPTH,
        },
    },
};

const MAX_TEAMS: u64 = 4_096;
const MAX_MEMBERS: u64 = 16_384;
const MAX_PEOPLE: u64 = 65_536;

/// A change of [`Teams`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "TeamsCommand")] // The schemas of earlier versions have another `TeamCommand`.
pub enum TeamCommand {
    /// Adds a team, or changes the team that has this name.
    Set(Box<TeamSettings>),
    /// Removes a team, and its own queue.
    Remove(String),
    /// Adds and removes members. A lead can do this too.
    Members {
        /// The team.
        team: String,
        /// The members to add.
        add: BTreeSet<String>,
        /// The members to remove.
        remove: BTreeSet<String>,
    },
    /// Chooses a user's default team.
    Choose {
        /// The user.
        user: String,
        /// One of the user's teams.
        team: String,
    },
    /// Replaces the groups that a user has from one source.
    Groups {
        /// The user.
        user: String,
        /// What has reported the groups.
        source: GroupSource,
        /// Their names.
        groups: BTreeSet<String>,
    },
}

/// The settings of a team.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TeamSettings {
    /// The name, parent, weight and limits. A team has no other setting of a queue.
    pub account: QueueSpec,
    /// See [`Roster::queue`].
    pub queue: Option<String>,
    /// Replaces the members. If absent, they stay, so that the command cannot undo a lead's change.
    pub members: Option<BTreeSet<String>>,
    /// Replaces the leads, who also become members.
    pub leads: Option<BTreeSet<String>>,
    /// Sets the guarantee of the queue that has the team's name, and creates that queue if necessary.
    pub guarantee_gpus: Option<u64>,
    /// Replaces [`Roster::token_limits`].
    pub token_limits: Option<RateLimits>,
}

impl TeamCommand {
    pub(crate) fn apply(&self, cluster: &mut Cluster, by: &Principal) -> Answer {
        match self {
            TeamCommand::Set(settings) => settings.apply(cluster)?,
            TeamCommand::Remove(name) => remove(cluster, name)?,
            TeamCommand::Members { team, add, remove } => {
                change_members(cluster, team, (add, remove), by)?;
            }
            TeamCommand::Choose { user, team } => {
                let id = find(cluster, "team", team)?.id;
                if cluster.teams.of_user(user).iter().all(|own| own.id != id) {
                    let (team, user) = (team.clone(), clip(user.clone()));
                    return Err(invalid("team", TeamProblem::NotMember { team, user }).into());
                }
                person(cluster, user)?.team = Some(id);
            }
            TeamCommand::Groups { user, source, groups } => {
                rules::range("groups", groups.len() as u64, 0, MAX_GROUPS as u64)?;
                let entries = Vec::from_iter(groups.iter().map(|name| Member::Group(name).text()));
                Member::check_all("groups", &entries, |_| true)?;
                let (now_ms, person) = (cluster.meta.now_ms, person(cluster, user)?);
                person.groups.insert(*source, groups.clone());
                person.confirmed_ms.insert(*source, now_ms);
            }
        }
        Ok(Reply::Done)
    }

    /// The user, if the command can change nobody else's teams.
    pub(crate) fn only_user(&self) -> Option<&str> {
        match self {
            TeamCommand::Choose { user, .. } | TeamCommand::Groups { user, .. } => Some(user),
            _ => None,
        }
    }

    /// The text for the audit log.
    pub(crate) fn summary(&self) -> String {
        let list =
            |all: &BTreeSet<String>| Vec::from_iter(all.iter().map(String::as_str)).join(",");
        match self {
            TeamCommand::Set(settings) => format!("set team {}", settings.account.name),
            TeamCommand::Remove(name) => format!("remove team {name}"),
            TeamCommand::Members { team, add, remove } => {
                format!("change team {team}: add [{}], remove [{}]", list(add), list(remove))
            }
            TeamCommand::Choose { user, team } => format!("make {team} the default team of {user}"),
            TeamCommand::Groups { user, .. } => format!("record the groups of {user}"),
        }
    }
}

impl TeamSettings {
    /// Validates each setting without regard to the cluster, and returns the first error.
    pub fn validate(&self) -> Result<(), FieldError> {
        let own = &self.account;
        own.validate()?;
        self.token_limits.unwrap_or_default().validate()?;
        let only_limit = |quota: &Quota| Quota { guarantee_gpus: 0, ..*quota };
        let allowed = QueueSpec {
            parent: own.parent.clone(),
            weight: own.weight,
            quota: only_limit(&own.quota),
            by_model: own
                .by_model
                .iter()
                .map(|(model, one)| (model.clone(), only_limit(one)))
                .collect(),
            user_limit_gpus: own.user_limit_gpus,
            limits: own.limits.clone(),
            ..QueueSpec::named(&own.name)
        };
        if *own != allowed {
            return Err(FieldError::invalid("limits", Problem::MisplacedLimit));
        }
        if let (Some(limit), Some(guarantee)) = (own.quota.limit_gpus, self.guarantee_gpus)
            && limit < guarantee
        {
            let problem = Problem::LimitBelowGuarantee { limit, guarantee };
            return Err(FieldError::invalid("limit_gpus", problem));
        }
        check_listed(&own.name, self.members.iter().chain(&self.leads).flatten())?;
        Member::check_all("leads", self.leads.iter().flatten(), |one| {
            matches!(one, Member::User(_))
        })
    }

    fn apply(&self, cluster: &mut Cluster) -> Result<(), Refusal> {
        self.validate()?;
        let (name, teams) = (&self.account.name, &cluster.teams);
        self.check_parent(teams)?;
        let known = teams.named(name);
        let count = teams.accounts.len() + usize::from(known.is_none());
        rules::range("teams", count as u64, 0, MAX_TEAMS)?;
        let old = known.map(|team| teams.roster(team).clone()).unwrap_or_default();
        let mut roster = self.roster(&old, cluster.meta.applied);
        rules::range("members", roster.members.len() as u64, 0, MAX_MEMBERS)?;
        let own = self.own_queue(cluster)?;
        let is_new = |queue: &&String| {
            Some(*queue) != old.queue.as_ref() && (own.is_none() || *queue != name)
        };
        if let Some(queue) = self.queue.as_ref().filter(is_new) {
            let is_implicit = queue == DEFAULT && cluster.queues.is_empty();
            if cluster.queue_named(queue).is_none() && !is_implicit {
                return Err(Absent::Queue(clip(queue.clone())).into());
            }
        }
        // This is the last step that can fail.
        match own {
            Some(queue) => {
                cluster.set_queue(&queue)?;
                roster.queue.get_or_insert(queue.name);
            }
            None if cluster.queues.is_empty() => {
                drop(cluster.set_queue(&QueueSpec::named(DEFAULT))?)
            }
            None => {}
        }
        if cluster.teams.is_empty() && name != DEFAULT_TEAM {
            put(cluster, QueueSpec::named(DEFAULT_TEAM), Roster::default());
        }
        let old = cluster.teams.named(name).map(|team| team.spec.clone());
        put(cluster, self.account.clone(), roster);
        // A new team has no jobs, so only its first limit needs a recount.
        let needs_index = !cluster.derived.limits.is_on && !self.account.limits.is_empty();
        if old.map_or(needs_index, |old| old != self.account) {
            cluster.recount_queues();
            budgets::follow_queues(cluster);
        }
        Ok(())
    }

    fn roster(&self, old: &Roster, index: u64) -> Roster {
        let listed = self.members.clone().unwrap_or_else(|| old.members.keys().cloned().collect());
        let leads = self.leads.clone().unwrap_or_else(|| &old.leads & &listed);
        let joined =
            |name: &String| (name.clone(), old.members.get(name).copied().unwrap_or(index));
        let members = listed.union(&leads).map(joined).collect();
        let token_limits = self.token_limits.unwrap_or(old.token_limits);
        Roster { id: old.id, members, leads, queue: self.queue.clone(), token_limits }
    }

    /// The new settings of the team's own queue, if they change.
    fn own_queue(&self, cluster: &Cluster) -> Result<Option<QueueSpec>, FieldError> {
        let name = &self.account.name;
        let known = cluster.queue_named(name).map(|queue| queue.spec.clone());
        let Some(gpus) = self.guarantee_gpus.filter(|gpus| *gpus > 0 || known.is_some()) else {
            return Ok(None);
        };
        if cluster.tenant_of_queue(name).is_some() {
            return Err(invalid("guarantee", TeamProblem::TenantsQueue { queue: name.clone() }));
        }
        // Every team uses the queue `default`.
        if name == DEFAULT_TEAM {
            return Err(invalid("guarantee", TeamProblem::DefaultIsImplicit));
        }
        let mut spec = known.unwrap_or_else(|| QueueSpec::named(name));
        spec.quota.guarantee_gpus = gpus;
        if gpus > 0 {
            Arc::make_mut(&mut spec.members).insert(Member::Team(name).text());
        }
        Ok(Some(spec))
    }

    fn check_parent(&self, teams: &Teams) -> Result<(), FieldError> {
        let (name, Some(parent)) = (&self.account.name, &self.account.parent) else {
            return Ok(());
        };
        let depth_below = || {
            let all = teams.accounts().take_while(|_| teams.named(name).is_some());
            all.filter_map(|one| {
                teams.line(&one.spec.name).position(|team| team.spec.name == *name)
            })
            .max()
        };
        let problem = match teams.line(parent).count() {
            0 => TeamProblem::Unknown { team: parent.clone() },
            _ if teams.line(parent).any(|above| above.spec.name == *name) => {
                TeamProblem::Cycle { team: name.clone(), parent: parent.clone() }
            }
            depth if depth + depth_below().unwrap_or(0) >= MAX_TEAM_DEPTH => {
                TeamProblem::TooDeep { limit: MAX_TEAM_DEPTH }
            }
            _ => return Ok(()),
        };
        Err(invalid("parent", problem))
    }
}

fn put(cluster: &mut Cluster, spec: QueueSpec, roster: Roster) {
    let account = match cluster.teams.named(&spec.name) {
        Some(old) => Queue { spec, ..old.clone() },
        None => {
            cluster.meta.last_queue += 1;
            Queue::new(QueueId(cluster.meta.last_queue), spec, cluster.meta.now_ms)
        }
    };
    let id = account.id;
    cluster.teams.put(account, Roster { id, ..roster });
}

fn find<'c>(cluster: &'c Cluster, field: &str, name: &str) -> Result<&'c Queue, FieldError> {
    let unknown = || invalid(field, TeamProblem::Unknown { team: clip(name.to_owned()) });
    cluster.teams.named(name).ok_or_else(unknown)
}

fn check_listed<'a>(
    team: &str,
    members: impl Iterator<Item = &'a String> + Clone,
) -> Result<(), FieldError> {
    if team == DEFAULT_TEAM && members.clone().next().is_some() {
        return Err(invalid("members", TeamProblem::DefaultIsImplicit));
    }
    Member::check_all("members", members, |one| !matches!(one, Member::Team(_)))
}

fn remove(cluster: &mut Cluster, name: &str) -> Result<(), Refusal> {
    let (id, team) = (find(cluster, "name", name)?.id, name.to_owned());
    let mut teams = cluster.teams.accounts().map(|one| &one.spec);
    let mut jobs = cluster.jobs.values().filter(|job| !job.state.ended());
    let problem = if let Some(below) = teams.find(|one| one.parent.as_deref() == Some(name)) {
        Some(TeamProblem::HasTeam { team, below: below.name.clone() })
    } else if let Some(job) = jobs.find(|job| job.spec.team.as_deref() == Some(name)) {
        Some(TeamProblem::HasJob { team, job: job.id })
    } else {
        (name == DEFAULT_TEAM && cluster.teams.accounts.len() > 1)
            .then_some(TeamProblem::DefaultIsNeeded)
    };
    drop((teams, jobs));
    problem.map_or(Ok(()), |problem| Err(invalid("name", problem)))?;
    if own_queue(cluster, name).is_some() {
        cluster.remove_queue(name)?;
    }
    cluster.teams.remove(id);
    budgets::follow_queues(cluster);
    Ok(())
}

/// The queue that is removed with a team: it has the team's name, and lists only that team.
pub fn own_queue<'c>(cluster: &'c Cluster, team: &str) -> Option<&'c str> {
    let only_team = BTreeSet::from([Member::Team(team).text()]);
    cluster
        .queue_named(team)
        .filter(|queue| **queue.spec.members == only_team)
        .map(|queue| &*queue.spec.name)
}

fn change_members(
    cluster: &mut Cluster,
    name: &str,
    (add, remove): (&BTreeSet<String>, &BTreeSet<String>),
    by: &Principal,
) -> Result<(), FieldError> {
    let (mut roster, team) =
        (cluster.teams.roster(find(cluster, "team", name)?).clone(), name.to_owned());
    check_listed(name, add.iter().chain(remove))?;
    if by.standing != Standing::RunsIt {
        if !cluster.teams.is_lead(&by.job_user(cluster), name) {
            return Err(invalid("team", TeamProblem::NotLead { team }));
        }
        let are_people = add.iter().chain(remove).all(|one| Member::of(one).is_person());
        if !are_people || !remove.is_disjoint(&roster.leads) {
            return Err(invalid("members", TeamProblem::OnlyUsers));
        }
    }
    if let Some(member) = remove.iter().find(|one| !roster.members.contains_key(*one)) {
        return Err(invalid("members", TeamProblem::NotListed { team, member: member.clone() }));
    }
    for member in add {
        roster.members.entry(member.clone()).or_insert(cluster.meta.applied);
    }
    roster.members.retain(|member, _| !remove.contains(member));
    roster.leads.retain(|lead| !remove.contains(lead));
    rules::range("members", roster.members.len() as u64, 0, MAX_MEMBERS)?;
    cluster.teams.put_roster(roster);
    Ok(())
}

/// A user's row, which is added if necessary.
fn person<'c>(cluster: &'c mut Cluster, user: &String) -> Result<&'c mut Person, FieldError> {
    Member::check_all("user", [user], |one| matches!(one, Member::User(_)))?;
    let (people, key) = (&mut cluster.teams.people, Person::key(user));
    if !people.contains(key) {
        rules::range("users", people.len() as u64 + 1, 0, MAX_PEOPLE)?;
        people.insert(key, Person { name: user.clone(), ..Person::default() });
    }
    Ok(people.get_mut(key).expect("it was just added"))
}
