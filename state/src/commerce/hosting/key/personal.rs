//! Personal API keys, which belong to a colleague and are charged to a team.
//!
//! Gateways keep tenants apart, so all keys of one person share a tenant name that no real tenant can have. The name
//! contains the ID of the person's first key, and is therefore never given to anybody else.

use crate::{
    Cluster,
    commerce::{
        Commerce,
        hosting::{ApiKey, KeyTeam, TeamModels},
    },
    model::{
        BuyerId, FieldError, KeyId, User,
        reasons::{Problem, TeamProblem},
        rules::clip,
    },
    scheduler::{
        accounting::Line,
        jobs::{JobSpec, spec::DAY_MS},
        teams::DEFAULT_TEAM,
    },
};

/// The [`ApiKey::buyer`] of personal keys.
pub(crate) const NO_BUYER: BuyerId = BuyerId(0);
/// A key ends this long after the last confirmation of a membership through a group.
const CONFIRMED_MS: u64 = 30 * DAY_MS;

impl Commerce {
    /// The keys of a colleague, oldest first.
    pub fn personal_keys(&self, user: &str) -> impl Iterator<Item = &ApiKey> {
        let ids = self
            .key_index
            .by_user
            .range((user.to_owned(), KeyId(0))..=(user.to_owned(), KeyId(u64::MAX)));
        ids.filter_map(|(_, id)| self.hosted.keys.get(*id))
    }

    /// The oldest of the personal keys that have this tenant name.
    pub fn key_of_person(&self, tenant: &str) -> Option<&ApiKey> {
        self.hosted.keys.get(self.key_index.of_person(tenant).next()?)
    }

    /// The team that a new key is charged to: the named one, or else the first of the user's that can call a model.
    pub(super) fn team_for_key(
        view: &Cluster,
        user: &str,
        named: Option<&str>,
    ) -> Result<KeyTeam, FieldError> {
        let own = teams_of(view, user);
        let useful = || own.iter().copied().find(|team| TeamModels::serve(view, team, None));
        let team = clip(named.or_else(useful).unwrap_or(own[0]).to_owned());
        let problem = match key_team(view, user, &team) {
            Some(found) if !found.has_lapsed(view.meta.now_ms) => return Ok(found),
            Some(_) => TeamProblem::Unconfirmed { team },
            None if view.teams.named(&team).is_none() => TeamProblem::Unknown { team },
            None => TeamProblem::NotMember { team, user: user.to_owned() },
        };
        Err(FieldError::invalid("team", Problem::Team(problem)))
    }

    /// Updates the keys of one user, or of all, after teams have changed. A key whose membership has ended is revoked.
    pub(crate) fn follow_teams(cluster: &mut Cluster, user: Option<&str>) {
        let keys: Vec<&ApiKey> = match user {
            Some(user) => cluster.commerce.personal_keys(user).collect(),
            None => cluster.commerce.keys_of(NO_BUYER).collect(),
        };
        let changes = keys.into_iter().filter(|key| key.revoked_ms.is_none()).filter_map(|key| {
            let (old, user) = key.team.as_deref().zip(key.member.as_deref())?;
            // Joining a first team does not end the keys from before.
            let team =
                if old.name() == DEFAULT_TEAM { teams_of(cluster, user)[0] } else { old.name() };
            let new =
                key_team(cluster, user, team).filter(|_| !old.has_lapsed(cluster.meta.now_ms));
            (new.as_ref() != Some(old)).then_some((key.id, new))
        });
        for (id, team) in changes.collect::<Vec<_>>() {
            match team {
                Some(team) => {
                    *cluster.commerce.hosted.keys.get_mut(id).expect("just listed").team =
                        Some(team.into())
                }
                None => Self::end_key(cluster, id),
            }
        }
    }

    /// Drops the keys and the batches of a name that another person can now have.
    pub(crate) fn forget_person(cluster: &mut Cluster, user: &str) {
        let keys = cluster.commerce.personal_keys(user).map(|key| (key.id, key.tenant.clone()));
        for (id, tenant) in keys.collect::<Vec<_>>() {
            Self::delete_batches(cluster, &tenant);
            cluster.commerce.forget_key(id);
        }
    }
}

impl ApiKey {
    /// The line of the ledger that counts a personal key's tokens.
    pub(crate) fn personal_line(&self, view: &Cluster) -> Option<Line> {
        let (team, user) = self.team.as_deref().zip(self.member.as_deref())?;
        let team = if view.teams.is_empty() { "" } else { team.name() };
        let (tenant, user) = (JobSpec::NO_TENANT.to_owned(), User::parse(None, user).name);
        Some(Line { tenant, team: team.to_owned(), user, ..Line::default() })
    }
}

/// In a cluster without teams, everybody is in the default one.
fn teams_of<'c>(view: &'c Cluster, user: &str) -> Vec<&'c str> {
    let own = view.teams.of_user(user).into_iter().map(|team| team.spec.name.as_str());
    own.chain(view.teams.is_empty().then_some(DEFAULT_TEAM)).collect()
}

/// `None` unless the user is a member.
fn key_team(view: &Cluster, user: &str, team: &str) -> Option<KeyTeam> {
    let line = view
        .teams
        .line(team)
        .map(|one| (one.spec.name.clone(), view.teams.roster(one).token_limits));
    let implicit = view.teams.is_empty().then(|| (DEFAULT_TEAM.to_owned(), Default::default()));
    let ends_ms = view.teams.confirmed_ms(user, team).map(|at_ms| at_ms + CONFIRMED_MS);
    teams_of(view, user)
        .contains(&team)
        .then(|| KeyTeam { line: line.chain(implicit).collect(), ends_ms })
}
