//! Decides which team is charged for a job, and whether a queue's members include the job.

use std::borrow::Cow;

use crate::{
    Cluster,
    model::{FieldError, Principal, Standing, User, UserKind, reasons::TeamProblem, rules::clip},
    scheduler::{
        jobs::JobSpec,
        queues::{Queue, commands::DEFAULT},
        teams::{Member, member::invalid},
    },
};

/// A job's user, and what the job says about its team.
#[derive(Clone, Copy, Debug)]
pub struct Applicant<'a> {
    /// The user, as in [`JobSpec::user`].
    pub user: &'a str,
    /// The job's tenant. Only a job without one has a team.
    pub tenant: &'a str,
    /// A name that must be a team's.
    pub team: Option<&'a str>,
    /// A name that is only a label unless it is a team's.
    pub account: Option<&'a str>,
    /// Whether the job runs pods, whose team the operator's rules for namespaces choose.
    pub runs_pods: bool,
    /// Who submits or changes the job.
    pub by: &'a Principal,
}

impl<'a> Applicant<'a> {
    /// The applicant for a job of `user`.
    pub fn of(spec: &'a JobSpec, user: &'a str, by: &'a Principal) -> Self {
        let (team, account) = (spec.team.as_deref(), spec.account.as_deref());
        Applicant {
            user,
            tenant: &spec.tenant,
            team,
            account,
            runs_pods: spec.run.pods.is_some(),
            by,
        }
    }

    /// The team that the job names, or else the first of its user's teams that `queue` accepts.
    pub fn team<'c>(
        &self,
        cluster: &'c Cluster,
        queue: Option<&str>,
    ) -> Result<Option<&'c str>, FieldError> {
        let (teams, has_tenant) = (&cluster.teams, self.tenant != JobSpec::NO_TENANT);
        let named = match self.team {
            Some(_) if has_tenant => return Err(invalid("team", TeamProblem::OfTenant)),
            Some(name) => {
                let unknown =
                    || invalid("team", TeamProblem::Unknown { team: clip(name.to_owned()) });
                Some(teams.named(name).ok_or_else(unknown)?)
            }
            None if teams.is_empty() || has_tenant => return Ok(None),
            None => self.account.and_then(|label| teams.named(label)),
        };
        let own = teams.of_user(self.user);
        if let Some(team) = named {
            if !self.is_operator() && !self.runs_pods && own.iter().all(|one| one.id != team.id) {
                let (team, user) = (team.spec.name.clone(), self.user.to_owned());
                return Err(invalid("team", TeamProblem::NotMember { team, user }));
            }
            return Ok(Some(&team.spec.name));
        }
        let is_accepted = |team: &&Queue| {
            queue.is_none_or(|queue| self.outside(cluster, queue, Some(&team.spec.name)).is_none())
        };
        // All jobs in a team's own queue are charged to that team, even an operator's.
        let owner = queue.filter(|_| self.is_operator()).and_then(|queue| teams.named(queue));
        let found = own.iter().copied().chain(owner).find(is_accepted);
        Ok(found.or(own.first().copied()).map(|team| team.spec.name.as_str()))
    }

    /// The queue of a job that names none: that of its team or of the nearest team above, or else `default`, or else the
    /// only queue that accepts the job.
    pub fn default_queue<'c>(&self, cluster: &'c Cluster) -> &'c str {
        let team = self.team(cluster, None).unwrap_or_default();
        let line = team.into_iter().flat_map(|team| cluster.teams.line(team));
        let of_teams = line.filter_map(|team| cluster.teams.roster(team).queue.as_deref());
        if let Some(queue) =
            of_teams.chain([DEFAULT]).find(|name| cluster.queue_named(name).is_some())
        {
            return queue;
        }
        let mut open =
            cluster.queues.values().map(|queue| queue.spec.name.as_str()).filter(|name| {
                cluster.tenant_of_queue(name).is_none_or(|owner| owner == self.tenant)
                    && self.outside(cluster, name, team).is_none()
            });
        open.next().filter(|_| open.next().is_none()).unwrap_or(DEFAULT)
    }

    /// Checks that the members of a queue include the job, if it is charged to `team`. An operator can use any queue.
    pub fn check_queue(
        &self,
        cluster: &Cluster,
        queue: &str,
        team: Option<&str>,
    ) -> Result<(), FieldError> {
        match self.outside(cluster, queue, team) {
            Some(queue) if !self.is_operator() => {
                let (queue, user) = (queue.spec.name.clone(), self.user.to_owned());
                Err(invalid(
                    "queue",
                    TeamProblem::NotInQueue { queue, user, team: team.map(str::to_owned) },
                ))
            }
            _ => Ok(()),
        }
    }

    /// The queue, or the one above it, whose members do not include the job. All of them must, because the job could use
    /// their guarantees.
    fn outside<'c>(
        &self,
        cluster: &'c Cluster,
        queue: &str,
        team: Option<&str>,
    ) -> Option<&'c Queue> {
        cluster.queue_line(queue).into_iter().find(|queue| {
            let members = &**queue.spec.members;
            let is_listed = || {
                let teams = cluster
                    .teams
                    .names_above(team)
                    .into_iter()
                    .map(|name| Member::Team(name).text());
                teams.chain(cluster.teams.entries(self.user)).any(|entry| members.contains(&entry))
            };
            !members.is_empty() && !is_listed()
        })
    }

    /// Whether an operator asks, or a task of an operator's job.
    fn is_operator(&self) -> bool {
        self.by.standing == Standing::RunsIt
            || (self.by.user == self.user
                && User::parse(None, self.user).kind == UserKind::Operator)
    }
}

/// A new job of `user` with the team that it is charged to, if the job may use that team, its queue, and the queues whose
/// nodes its roles use.
pub fn charged<'s>(
    cluster: &Cluster,
    spec: &'s JobSpec,
    user: &str,
    by: &Principal,
) -> Result<Cow<'s, JobSpec>, FieldError> {
    let applicant = Applicant::of(spec, user, by);
    let team = applicant.team(cluster, Some(&spec.queue))?;
    for queue in [spec.queue.as_str()].into_iter().chain(spec.pools()) {
        applicant.check_queue(cluster, queue, team)?;
    }
    Ok(match team == applicant.team {
        true => Cow::Borrowed(spec),
        false => Cow::Owned(JobSpec { team: team.map(str::to_owned).into(), ..spec.clone() }),
    })
}

/// Checks that a job's user is still in its team, if that user asks for more GPU time for the job.
pub(crate) fn check_more_time(
    cluster: &Cluster,
    spec: &JobSpec,
    by: &Principal,
) -> Result<(), FieldError> {
    match spec.team.is_some() && by.job_user(cluster) == spec.user {
        true => Applicant::of(spec, &spec.user, by).team(cluster, None).map(drop),
        false => Ok(()),
    }
}
