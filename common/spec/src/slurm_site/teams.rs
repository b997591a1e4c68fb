//! Converts accounts to teams, with their hierarchy, shares, users, coordinators and limits.

use std::collections::{BTreeMap, BTreeSet};

use rowen_state::scheduler::teams::{MAX_TEAM_DEPTH, Member};

use super::{
    accounts::{report, report_user, take_weight, unknown_parent},
    associations::Associations,
    dump::{Dump, ROOT},
    entry::Entry,
    findings::Findings,
    names,
    queue::SiteQueue,
};
use crate::FileError;

/// The team that replaces an account.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiteTeam {
    /// Its name, parent, weight and limits.
    pub account: SiteQueue,
    /// The users of the account.
    pub members: BTreeSet<String>,
    /// The users who also coordinate it.
    pub leads: BTreeSet<String>,
}

impl SiteTeam {
    /// The options of `rowen team set` that apply the parent, the weight and the limits.
    pub fn options(&self) -> Vec<String> {
        self.account.options_with(|model, gpus| format!("{model}={gpus}"))
    }
}

#[derive(Debug, Default)]
pub(super) struct Converted {
    pub(super) teams: Vec<SiteTeam>,
    pub(super) default_teams: BTreeMap<String, String>,
}

/// The teams so far.
#[derive(Default)]
struct Tree {
    teams: Vec<SiteTeam>,
    /// By name, the indexes of a team and of those above it, from the top.
    lines: BTreeMap<String, Vec<usize>>,
}

pub(super) fn convert(
    dump: Dump,
    associations: &Associations,
    findings: &mut Findings,
) -> Result<Converted, FileError> {
    let Some(mut cluster) = dump.cluster else { return Ok(Converted::default()) };
    ROOT.clone_into(&mut cluster.name);
    let mut tree = Tree::default();
    let below = dump.accounts.into_iter().map(|(parent, entry)| (Some(parent), entry));
    for (parent, entry) in [(None, cluster)].into_iter().chain(below) {
        tree.add(parent.as_deref(), entry, associations, findings)?;
    }
    let mut people = BTreeMap::<String, Person>::new();
    for (account, mut user) in dump.users {
        let index = tree.index(&account).ok_or_else(|| unknown_parent(&user, &account))?;
        if !Member::of(&user.name).is_person() || !Member::of(&user.name).is_valid() {
            return Err(user.error("User", format!("{:?} is not a valid user name", user.name)));
        }
        let person = people.entry(user.name.clone()).or_default();
        person.teams.insert(index);
        person.default =
            user.get("DefaultAccount").and_then(|name| tree.index(name)).or(person.default);
        let coordinated = user.take("Coordinator").unwrap_or_default();
        person
            .coordinates
            .extend(coordinated.split(',').filter(|name| !name.is_empty()).map(str::to_owned));
        report_user(findings, &account, user);
    }
    let mut default_teams = BTreeMap::new();
    for (name, person) in people {
        default_teams.extend(tree.join(&name, person, findings).map(|team| (name, team)));
    }
    for (name, qos) in dump.qos {
        report(findings, "QOS", &name, qos);
    }
    Ok(Converted { teams: tree.teams, default_teams })
}

/// What the lines of one user say, with teams as indexes.
#[derive(Default)]
struct Person {
    teams: BTreeSet<usize>,
    default: Option<usize>,
    coordinates: BTreeSet<String>,
}

impl Tree {
    fn index(&self, account: &str) -> Option<usize> {
        self.lines.get(&names::team(account))?.last().copied()
    }

    fn add(
        &mut self,
        parent: Option<&str>,
        mut entry: Entry,
        associations: &Associations,
        findings: &mut Findings,
    ) -> Result<(), FileError> {
        let account = entry.name.clone();
        let name = names::team(&names::checked(&entry, "Account", &account)?);
        if account == "default" {
            findings.note("", format!("the account `default` became the team {name}, which `-A default` does not select"));
        }
        if self.lines.contains_key(&name) {
            return Err(entry.error(
                "Account",
                format!("the team name {name} is already in use; rename the account"),
            ));
        }
        let above = parent.map(|name| {
            self.lines.get(&names::team(name)).ok_or_else(|| unknown_parent(&entry, name))
        });
        let mut line = above.transpose()?.cloned().unwrap_or_default();
        if line.len() == MAX_TEAM_DEPTH {
            line.pop();
            let note = format!(
                "an account below level {MAX_TEAM_DEPTH} moved up, so it does not count toward its parent's limits"
            );
            findings.note(&account, note);
        }
        let mut team = SiteQueue {
            name: name.clone(),
            source: format!("account {account}"),
            parent: line.last().map(|index| self.teams[*index].account.name.clone()),
            weight: take_weight(&mut entry, findings)?.filter(|_| parent.is_some()),
            ..SiteQueue::default()
        };
        associations.limit_account(&mut team, &account, findings);
        report(findings, "account", &account, entry);
        line.push(self.teams.len());
        self.lines.insert(name, line);
        self.teams.push(SiteTeam { account: team, ..SiteTeam::default() });
        Ok(())
    }

    /// Adds a user to its teams. Returns the default team.
    fn join(&mut self, name: &str, person: Person, findings: &mut Findings) -> Option<String> {
        for index in &person.teams {
            let line = &self.lines[&self.teams[*index].account.name];
            let above = line
                .iter()
                .filter(|above| *above != index)
                .map(|above| &self.teams[*above].account);
            for team in above.filter(|team| team.limits.users.contains_key(name)) {
                let note = "a user's limits in a team also count that user's jobs in the teams below it, unlike in Slurm";
                findings.note(&format!("{}/{name}", team.name), note);
            }
            self.teams[*index].members.insert(name.to_owned());
        }
        for account in person.coordinates {
            // A lead is always a member, so it leads only its own teams at or below the account.
            let top = self.index(&account);
            for index in &person.teams {
                if top
                    .is_some_and(|top| self.lines[&self.teams[*index].account.name].contains(&top))
                {
                    self.teams[*index].leads.insert(name.to_owned());
                }
            }
            if top.is_none_or(|top| !person.teams.contains(&top)) {
                findings.unsupported("user", &format!("{name}: {account}"), "Coordinator");
            }
        }
        let default = person.default.filter(|index| person.teams.contains(index))?;
        Some(self.teams[default].account.name.clone())
    }
}
