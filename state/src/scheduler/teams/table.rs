//! Stores the teams, their members, and each person's groups. Finding a user's teams takes the same time for any number
//! of teams and users.

use std::collections::{BTreeMap, BTreeSet};

use imbl::OrdMap;
use rowen_derive::Deserialize;
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    Cluster,
    model::{QueueId, RateLimits, Table},
    scheduler::{queues::Queue, teams::Member},
};

/// The team of the users who are in no other.
pub const DEFAULT_TEAM: &str = "default";
/// The most groups that a person has from one source.
pub const MAX_GROUPS: usize = 1_024;
/// The maximum depth of the tree of teams.
pub const MAX_TEAM_DEPTH: usize = 8;

/// The people of a team. It is not a part of the account, which changes with every job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    /// The ID of the team's account.
    pub id: QueueId,
    /// Each [`Member`], with the log index at which it joined.
    pub members: BTreeMap<String, u64>,
    /// The members who manage the team, and the teams below it.
    pub leads: BTreeSet<String>,
    /// The queue of its jobs that name none. If absent, the parent's applies.
    pub queue: Option<String>,
    /// The limits that the personal API keys of the team, and of the teams below it, share.
    pub token_limits: RateLimits,
}

/// What has reported a person's groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum GroupSource {
    /// A login node.
    Unix,
    /// The sign-in provider.
    SignIn,
}

/// A user who has used a login node, signed in or chosen a default team.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Person {
    /// The user, as in [`Member::User`].
    pub name: String,
    /// The groups that each source reported last. With only one set, each source would undo the other's memberships.
    pub groups: BTreeMap<GroupSource, BTreeSet<String>>,
    /// When each source last reported them.
    pub confirmed_ms: BTreeMap<GroupSource, u64>,
    /// The chosen default team. It applies only while the user is a member.
    pub(crate) team: Option<QueueId>,
}

impl Person {
    pub(crate) fn key(name: &str) -> u128 {
        xxh3_128(name.as_bytes())
    }
}

/// The rows of [`Teams`] in a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TeamRows {
    accounts: Vec<Queue>,
    rosters: Vec<Roster>,
    people: Vec<Person>,
}

/// All teams.
#[derive(Clone, Debug)]
pub struct Teams {
    pub(crate) accounts: Table<QueueId, Queue>,
    rosters: Table<QueueId, Roster>,
    pub(crate) people: Table<u128, Person>,
    by_name: OrdMap<String, QueueId>,
    /// The teams of each member, with the log index at which it joined.
    by_member: OrdMap<String, BTreeMap<QueueId, u64>>,
}

impl Teams {
    /// The teams of a cluster.
    pub fn of(cluster: &Cluster) -> &Teams {
        &cluster.teams
    }

    /// Whether the cluster has no team.
    pub fn is_empty(&self) -> bool {
        self.accounts.is_empty()
    }

    /// The account of each team, oldest first.
    pub fn accounts(&self) -> impl Iterator<Item = &Queue> {
        self.accounts.values()
    }

    /// The account with this ID.
    pub fn account(&self, id: QueueId) -> Option<&Queue> {
        self.accounts.get(id)
    }

    /// The account of the team with this name.
    pub fn named(&self, name: &str) -> Option<&Queue> {
        self.accounts.get(*self.by_name.get(name)?)
    }

    /// The accounts of a team and of all teams above it, its own first.
    pub fn line<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Queue> + use<'a> {
        let parent = |team: &&'a Queue| self.named(team.spec.parent.as_ref()?);
        std::iter::successors(self.named(name), parent).take(MAX_TEAM_DEPTH)
    }

    /// The name of a job's team, if it has one, and the names of the teams above that.
    pub fn names_above(&self, team: Option<&str>) -> Vec<&str> {
        let line = team.into_iter().flat_map(|team| self.line(team));
        line.map(|team| team.spec.name.as_str()).collect()
    }

    /// The people of a team.
    pub fn roster(&self, team: &Queue) -> &Roster {
        self.rosters.get(team.id).expect("every account has a roster")
    }

    /// What is stored about a user.
    pub fn person(&self, user: &str) -> Option<&Person> {
        self.people.get(Person::key(user))
    }

    /// Whether a login node has ever vouched for a user.
    pub fn has_unix_login(&self, user: &str) -> bool {
        self.person(user).is_some_and(|person| person.groups.contains_key(&GroupSource::Unix))
    }

    /// The entries of a member list that include a user: the user's name, and each of the user's groups.
    pub(crate) fn entries<'a>(&'a self, user: &str) -> impl Iterator<Item = String> + use<'a> {
        let groups = self.person(user).into_iter().flat_map(|one| one.groups.values().flatten());
        let own = Some(user.to_owned()).filter(|user| Member::of(user) == Member::User(user));
        own.into_iter().chain(groups.map(|group| Member::Group(group).text()))
    }

    /// The teams of a user: the default one first, and then in the order of joining. It is [`DEFAULT_TEAM`] if there is
    /// no other.
    pub fn of_user(&self, user: &str) -> Vec<&Queue> {
        let chosen = self.person(user).and_then(|person| person.team);
        let all = self.entries(user).filter_map(|entry| self.by_member.get(&entry)).flatten();
        let mut all: Vec<_> = all.map(|(id, joined)| (Some(*id) != chosen, *joined, *id)).collect();
        all.sort_unstable();
        let mut seen = BTreeSet::new();
        all.retain(|(.., id)| seen.insert(*id));
        match all.is_empty() {
            true => Vec::from_iter(self.named(DEFAULT_TEAM)),
            false => all.iter().filter_map(|(.., id)| self.account(*id)).collect(),
        }
    }

    /// When a source last confirmed a user's membership. `None` if it needs no confirmation, because the team lists the
    /// user by name, or because the user of the default team has never logged in.
    pub(crate) fn confirmed_ms(&self, user: &str, team: &str) -> Option<u64> {
        let members = self
            .named(team)
            .filter(|_| team != DEFAULT_TEAM)
            .map(|team| &self.roster(team).members);
        let person =
            self.person(user).filter(|_| members.is_none_or(|all| !all.contains_key(user)))?;
        let is_listed = |group: &String| {
            members.is_some_and(|all| all.contains_key(&Member::Group(group).text()))
        };
        let sources = person
            .groups
            .iter()
            .filter(|(_, groups)| members.is_none() || groups.iter().any(is_listed));
        sources.filter_map(|(source, _)| person.confirmed_ms.get(source).copied()).max()
    }

    /// Whether a user leads a team, or a team above it.
    pub fn is_lead(&self, user: &str, team: &str) -> bool {
        self.line(team).any(|one| self.roster(one).leads.contains(user))
    }

    /// Whether any team lists this [`Member`].
    pub fn lists(&self, member: &str) -> bool {
        self.by_member.contains_key(member)
    }

    /// Adds a team, or replaces one.
    pub(crate) fn put(&mut self, account: Queue, roster: Roster) {
        self.by_name.insert(account.spec.name.clone(), account.id);
        self.accounts.insert(account.id, account);
        self.put_roster(roster);
    }

    pub(crate) fn put_roster(&mut self, roster: Roster) {
        self.unlist(roster.id);
        for (member, joined) in &roster.members {
            self.by_member.entry(member.clone()).or_default().insert(roster.id, *joined);
        }
        self.rosters.insert(roster.id, roster);
    }

    pub(crate) fn remove(&mut self, id: QueueId) {
        self.unlist(id);
        self.rosters.remove(id);
        let account = self.accounts.remove(id).expect("the caller looked it up");
        self.by_name.remove(&account.spec.name);
    }

    fn unlist(&mut self, id: QueueId) {
        for member in self.rosters.get(id).into_iter().flat_map(|old| old.members.keys()) {
            let teams = self.by_member.get_mut(member).expect("the index is derived");
            teams.remove(&id);
            if teams.is_empty() {
                self.by_member.remove(member);
            }
        }
    }

    /// Forgets the groups of a sign-in whose name has been released.
    pub(crate) fn forget_sign_in(&mut self, user: &str) {
        if let Some(person) = self.people.get_mut(Person::key(user)) {
            person.groups.remove(&GroupSource::SignIn);
            person.confirmed_ms.remove(&GroupSource::SignIn);
        }
    }

    pub(crate) fn rows(&self) -> TeamRows {
        TeamRows {
            accounts: self.accounts.values().cloned().collect(),
            rosters: self.rosters.values().cloned().collect(),
            people: self.people.values().cloned().collect(),
        }
    }

    pub(crate) fn from_rows(rows: TeamRows, version: u32) -> Teams {
        let mut teams = Teams {
            accounts: Table::new(70),
            rosters: Table::new(71),
            people: Table::new(72),
            by_name: OrdMap::new(),
            by_member: OrdMap::new(),
        };
        for (account, roster) in rows.accounts.into_iter().zip(rows.rosters) {
            teams.put(account, roster);
        }
        for person in rows.people {
            teams.people.insert(Person::key(&person.name), person);
        }
        teams.settle(version);
        teams
    }

    pub(crate) fn digests(&self) -> [u128; 3] {
        [self.accounts.digest(), self.rosters.digest(), self.people.digest()]
    }

    pub(crate) fn settle(&mut self, version: u32) {
        self.accounts.settle(version);
        self.rosters.settle(version);
        self.people.settle(version);
    }

    pub(crate) fn rise(&mut self) {
        self.accounts.rise();
        self.rosters.rise();
        self.people.rise();
    }

    /// Whether the digests and indexes are those of the rows.
    pub(crate) fn is_consistent(&self, version: u32) -> bool {
        let fresh = Teams::from_rows(self.rows(), version);
        (fresh.digests(), &fresh.by_name, &fresh.by_member)
            == (self.digests(), &self.by_name, &self.by_member)
    }
}
