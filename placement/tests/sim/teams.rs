//! Generates teams with limits, and checks the order in which teams share a queue.

use rowen_state::{
    Cluster,
    command::Command,
    scheduler::{
        jobs::{Job, JobSpec},
        queues::QueueSpec,
        teams::{TeamCommand, TeamSettings, Teams},
    },
};

use crate::{
    limits,
    model::{Model, NEVER},
    rules::Checker,
    workload::{HOURLY_BUYER, MINUTE_MS, MODELS, Workload},
};

pub(crate) const SHARE: &str = "2. in a queue, the team with the smaller share goes first";

/// Two to four teams, whose names no queue has. With `has_limits`, some have limits and parents.
pub(crate) fn draw(rng: &mut Workload, has_limits: bool) -> Vec<QueueSpec> {
    let count = rng.between(2, 4);
    let team = |number: u64| {
        let mut spec = QueueSpec {
            weight: rng.pick(&[1, 1, 4, 16]),
            ..QueueSpec::named(&format!("t{number}"))
        };
        if has_limits {
            spec.parent =
                (number > 0 && rng.chance(35)).then(|| format!("t{}", rng.between(0, number - 1)));
            spec.quota.limit_gpus = rng.chance(40).then(|| rng.between(4, 10));
            spec.user_limit_gpus = rng.chance(15).then(|| rng.between(4, 8));
            if rng.chance(15) {
                spec.by_model.entry(MODELS[0].into()).or_default().limit_gpus =
                    Some(rng.between(2, 8));
            }
            if rng.chance(50) {
                limits::draw(rng, &mut spec, false);
            }
        }
        spec
    };
    (0..count).map(team).collect()
}

pub(crate) fn set(account: QueueSpec) -> Command {
    let settings = TeamSettings {
        token_limits: None,
        account,
        queue: None,
        members: None,
        leads: None,
        guarantee_gpus: None,
    };
    Command::Team(TeamCommand::Set(Box::new(settings)))
}

/// Charges a job to one of the workload's teams, unless it is a buyer's.
pub(crate) fn charge(workload: &mut Workload, spec: &mut JobSpec) {
    if !workload.teams.is_empty() && spec.tenant != HOURLY_BUYER {
        *spec.team = Some(workload.pick(&workload.teams.clone()).name);
        spec.tenant = JobSpec::NO_TENANT.into();
    }
}

/// A job's team, and those above it.
pub(crate) fn line<'a>(
    cluster: &'a Cluster,
    spec: &JobSpec,
) -> impl Iterator<Item = &'a QueueSpec> + use<'a> {
    let named = |name: &str| {
        Teams::of(cluster).accounts().map(|team| &team.spec).find(|team| team.name == name)
    };
    std::iter::successors(spec.team.as_deref().and_then(named), move |team| {
        named(team.parent.as_ref()?)
    })
}

impl Checker {
    /// Compares a job that starts with the same kind of job of another team, if all waiting jobs are of that kind.
    pub(crate) fn team_share(
        &mut self,
        before: &Model<'_>,
        job: &Job,
        describe: impl Fn() -> String,
    ) {
        let kind = |job: &Job| {
            let spec = &job.spec;
            (
                spec.priority,
                spec.workers,
                spec.resources.clone(),
                spec.time_limit_ms.unwrap_or(NEVER),
            )
        };
        let mut waiting = before.waiting();
        waiting.retain(|other| other.spec.queue == job.spec.queue);
        let is_plain = |team: &QueueSpec| {
            *team == QueueSpec { weight: team.weight, ..QueueSpec::named(&team.name) }
        };
        let is_fresh = before
            .runs
            .iter()
            .any(|run| run.allocation.is_none_or(|one| one.bound_ms == before.now_ms));
        if is_fresh
            || self.has_had_cpu_jobs
            || !is_plain(before.line(&job.spec.queue)[0])
            || !Teams::of(before.cluster).accounts().all(|team| is_plain(&team.spec))
            || waiting.iter().any(|other| kind(other) != kind(job))
        {
            return;
        }
        let share = |job: &Job| {
            let team = line(before.cluster, &job.spec).next()?;
            Some(self.usage.get(&team.name).unwrap_or(&0) / u64::from(team.weight))
        };
        let others = waiting.into_iter().filter(|other| other.spec.team != job.spec.team);
        if let (Some(own), Some(least)) = (share(job), others.filter_map(share).min()) {
            self.check(SHARE, own <= least * 21 / 20 + MINUTE_MS, describe);
        }
    }
}
