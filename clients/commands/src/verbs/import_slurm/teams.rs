//! Creates the teams that replace Slurm's accounts.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use rowen_api::v1::{
    self, ListTeamsRequest, MemberList, SetDefaultTeamRequest, SetTeamRequest, Team, Token,
};
use rowen_client::Client;
use rowen_server::convert::queue_spec_from_proto;
use rowen_spec::{Site, SiteTeam};
use rowen_state::scheduler::teams::{DEFAULT_TEAM, Member};

use crate::verbs::{queue::parse_words, team::TeamSetArgs};

/// The teams and tenants that the cluster has before the import.
pub(super) struct Accounts {
    teams: BTreeMap<String, Team>,
    tenants: BTreeSet<String>,
    tokens: Vec<Token>,
}

/// Checks the teams' settings without a cluster.
pub(super) fn check(site: &Site) -> Result<()> {
    for team in &site.teams {
        let check = || -> Result<()> {
            let spec = request(&team.account.name, team.options(), None)?.account;
            Ok(queue_spec_from_proto(spec.unwrap_or_default())?.validate()?)
        };
        check().with_context(|| format!("cannot convert {} to a team", team.account.source))?;
    }
    Ok(())
}

/// The request of `rowen team set NAME OPTIONS`.
fn request(name: &str, options: Vec<String>, old: Option<Team>) -> Result<SetTeamRequest> {
    let args: TeamSetArgs = parse_words([vec![name.to_owned()], options].concat())?;
    Ok(args.settings.message(name, old, None))
}

fn spec(team: &Team) -> v1::QueueSpec {
    team.account.as_ref().and_then(|account| account.spec.clone()).unwrap_or_default()
}

/// The names of the teams that stand for accounts which a site has created.
fn names(site: &Site) -> impl Iterator<Item = &String> {
    let accounts = site.teams.iter().map(|team| &team.account);
    accounts.filter(|one| one.parent.is_some()).map(|one| &one.name)
}

impl Accounts {
    pub(super) async fn read(
        client: &mut Client,
        queues: &BTreeMap<String, v1::QueueSpec>,
    ) -> Result<Accounts> {
        let teams = client.list_teams(ListTeamsRequest::default()).await?.teams;
        let tokens = client.list_tokens(v1::ListTokensRequest::default()).await?.tokens;
        let submitters =
            tokens.iter().filter(|token| token.role == "submitter").map(|token| &token.tenant);
        let tenants =
            queues.values().map(|queue| &queue.tenant).chain(submitters).cloned().collect();
        Ok(Accounts {
            teams: teams.into_iter().map(|team| (spec(&team).name, team)).collect(),
            tenants,
            tokens,
        })
    }

    /// Whether the site's accounts are tenants in this cluster.
    pub(super) fn are_tenants(&self, site: &Site) -> bool {
        let allowed = site.queues.iter().flat_map(|queue| &queue.policy.allow_accounts);
        let all = Vec::from_iter(names(site).chain(allowed));
        all.iter().any(|name| self.tenants.contains(*name))
            && !all.iter().any(|name| self.teams.contains_key(*name))
    }

    /// The names of the tokens whose tenant has the name of one of the site's teams.
    pub(super) fn tokens_of(&self, site: &Site) -> Vec<String> {
        let teams = BTreeSet::from_iter(names(site));
        self.tokens
            .iter()
            .filter(|token| teams.contains(&token.tenant))
            .map(|token| token.name.clone())
            .collect()
    }

    /// The users who are in several teams after the import.
    fn in_several_teams(&self, site: &Site) -> BTreeSet<String> {
        let old = self
            .teams
            .iter()
            .flat_map(|(name, team)| team.members.iter().map(move |user| (user, name)));
        let new = site
            .teams
            .iter()
            .flat_map(|team| team.members.iter().map(|user| (user, &team.account.name)));
        let all = Vec::from_iter(BTreeSet::from_iter(old.chain(new)));
        all.windows(2).filter(|pair| pair[0].0 == pair[1].0).map(|pair| pair[0].0.clone()).collect()
    }

    /// Sets the teams. Returns their existing limits and members that the site does not have.
    pub(super) async fn apply(
        mut self,
        client: &mut Client,
        site: &mut Site,
        replaces_tenants: bool,
    ) -> Result<Vec<String>> {
        let closes_default = site.needs_account && self.teams.is_empty() && !site.teams.is_empty();
        if closes_default {
            // The operator could otherwise not try a job.
            let own = client.who_am_i(v1::WhoAmIRequest::default()).await?.member;
            if Member::of(&own).is_valid()
                && site.teams.iter().all(|team| !team.members.contains(&own))
            {
                site.teams[0].members.insert(own);
            }
        }
        let (mut kept, has_choice) = (Vec::new(), self.in_several_teams(site));
        for team in &site.teams {
            let (name, old) = (&team.account.name, self.teams.remove(&team.account.name));
            kept.extend(old.as_ref().map(|old| kept_from(team, old)).transpose()?.flatten());
            let (members, leads) = old
                .as_ref()
                .map(|old| (old.members.clone(), old.leads.clone()))
                .unwrap_or_default();
            let with = |old: Vec<String>, new: &BTreeSet<String>| {
                Some(MemberList { names: (&BTreeSet::from_iter(old) | new).into_iter().collect() })
            };
            let request = SetTeamRequest {
                token_limits: None,
                members: with(members, &team.members),
                leads: with(leads, &team.leads),
                replaces_tenant: replaces_tenants,
                ..request(name, team.options(), old)?
            };
            client
                .set_team(request)
                .await
                .with_context(|| format!("cannot set team {name}, so the import is incomplete"))?;
        }
        for (user, team) in
            site.default_teams.clone().into_iter().filter(|(user, _)| has_choice.contains(user))
        {
            client.set_default_team(SetDefaultTeamRequest { request: None, team, user }).await?;
        }
        if closes_default {
            client
                .set_team(request(DEFAULT_TEAM, vec!["--max-submitted=0".to_owned()], None)?)
                .await?;
            site.notes.push(
                "users who are in no team cannot submit jobs, as with AccountingStorageEnforce; to change that, run `rowen \
                 team set default --max-submitted none`"
                    .to_owned(),
            );
        }
        Ok(kept)
    }
}

fn kept_from(team: &SiteTeam, old: &Team) -> Result<Option<String>> {
    let account = team.account.kept_from(&queue_spec_from_proto(spec(old))?);
    let mut options = SiteTeam { account, ..SiteTeam::default() }.options();
    for (flag, old, new) in
        [("--members", &old.members, &team.members), ("--leads", &old.leads, &team.leads)]
    {
        let others = Vec::from_iter(old.iter().filter(|name| !new.contains(*name)).cloned());
        options.extend((!others.is_empty()).then(|| format!("{flag} {}", others.join(","))));
    }
    Ok((!options.is_empty()).then(|| format!("team {}: {}", team.account.name, options.join(" "))))
}
