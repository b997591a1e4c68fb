//! A queue's policy for its jobs: the maximum time limit, the default time limit and resources, and the accounts that
//! may submit.
//!
//! The policy applies when a job is submitted or changed. Only the idle limits also affect running jobs.

use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{
        FieldError, Principal, Since, Standing, Unit,
        reasons::{Problem, RoleProblem},
        rules,
    },
    scheduler::{
        claims::Claims,
        jobs::{IdleRules, JobSpec, Resources, spec::MAX_DURATION_MS},
        nodes::WHOLE_MILLI,
    },
};

const MAX_ACCOUNTS: u64 = 1_024;
/// These bounds keep a default within the limits of a job, even for a worker with 64 GPUs or 65,536 CPUs.
const MAX_CPUS_PER_GPU: u64 = 1_024;
const MAX_MEMORY_PER_CPU_MIB: u64 = 1 << 24;
const MAX_MEMORY_MIB: u64 = 1 << 30;

/// The limits and defaults for a queue's jobs. 0 or an empty set means that the setting is inherited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuePolicy {
    /// The longest time limit.
    pub max_time_ms: u64,
    /// The time limit of a job that has none.
    pub default_time_ms: u64,
    /// The CPUs per GPU of a job that requests no CPUs.
    pub default_cpus_per_gpu: u32,
    /// The memory per GPU of a job that requests GPUs but no memory.
    pub default_memory_per_gpu_mib: u64,
    /// The memory per worker of a job that requests none, unless the default per GPU applies.
    pub default_memory_per_node_mib: u64,
    /// The memory per CPU of a job to which neither of the other memory defaults applies.
    pub default_memory_per_cpu_mib: u64,
    /// The only tenants and teams that may submit jobs. An accounting label does not count, because any user can choose one.
    pub allow_accounts: BTreeSet<String>,
    /// The tenants, teams and accounting labels whose jobs are rejected.
    pub deny_accounts: BTreeSet<String>,
    /// A job is warned when it has been idle for this long.
    pub idle_warn_ms: u64,
    /// A job is canceled when it has been idle for this long.
    pub idle_stop_ms: u64,
    /// New jobs with at most this many GPUs are assumed to save a checkpoint on notice, unless they opt out.
    pub checkpoint_on_notice_gpus: Since<7, u32>,
    /// What the idle limits and the ledger count as idle.
    pub idle: Since<8, IdleRules>,
}

impl QueuePolicy {
    pub(crate) fn validate(&self) -> Result<(), FieldError> {
        rules::time("max_time", self.max_time_ms, 0, MAX_DURATION_MS)?;
        let longest_ms = least(self.max_time_ms, MAX_DURATION_MS);
        rules::time("default_time", self.default_time_ms, 0, longest_ms)?;
        rules::time("idle_stop", self.idle_stop_ms, 0, MAX_DURATION_MS)?;
        rules::time("idle_warn", self.idle_warn_ms, 0, least(self.idle_stop_ms, MAX_DURATION_MS))?;
        rules::range("idle_threshold", self.idle.threshold_percent.into(), 0, 99)?;
        rules::range("idle_share", self.idle.gpus_percent.into(), 0, 100)?;
        rules::time("max_idle_start", self.idle.max_start_ms, 0, MAX_DURATION_MS)?;
        let cpus = self.default_cpus_per_gpu.into();
        rules::range("default_cpus_per_gpu", cpus, 0, MAX_CPUS_PER_GPU)?;
        for (field, mib, most_mib) in [
            ("default_mem_per_gpu", self.default_memory_per_gpu_mib, MAX_MEMORY_MIB),
            ("default_mem_per_node", self.default_memory_per_node_mib, MAX_MEMORY_MIB),
            ("default_mem_per_cpu", self.default_memory_per_cpu_mib, MAX_MEMORY_PER_CPU_MIB),
        ] {
            rules::bounds(field, Unit::Mib, mib, 0, most_mib)?;
        }
        for (field, accounts) in
            [("allow_accounts", &self.allow_accounts), ("deny_accounts", &self.deny_accounts)]
        {
            rules::range(field, accounts.len() as u64, 0, MAX_ACCOUNTS)?;
            accounts.iter().try_for_each(|account| rules::name(field, account))?;
        }
        Ok(())
    }

    fn has_memory(&self) -> bool {
        self.default_memory_per_gpu_mib > 0
            || self.default_memory_per_node_mib > 0
            || self.default_memory_per_cpu_mib > 0
    }
}

/// The policies of a queue and its ancestors, starting with the queue's own.
#[derive(Debug)]
pub struct Policies<'a>(Vec<&'a QueuePolicy>);

impl Policies<'_> {
    /// The settings that apply to the queue's jobs.
    pub fn effective(&self) -> QueuePolicy {
        let (idle_warn_ms, idle_stop_ms) = self.idle_limits_ms().unwrap_or_default();
        QueuePolicy {
            idle_warn_ms,
            idle_stop_ms,
            idle: self.idle_rules().into(),
            allow_accounts: self.accounts(|one| &one.allow_accounts).cloned().unwrap_or_default(),
            deny_accounts: self.accounts(|one| &one.deny_accounts).cloned().unwrap_or_default(),
            ..self.without_accounts()
        }
    }

    /// The idle times after which a job is warned and canceled. The second is 0 if jobs are only warned.
    pub fn idle_limits_ms(&self) -> Option<(u64, u64)> {
        self.0.iter().find_map(|one| match (one.idle_warn_ms, one.idle_stop_ms) {
            (0, 0) => None,
            (0, stop_ms) => Some((stop_ms / 2, stop_ms)),
            limits => Some(limits),
        })
    }

    /// The nearest setting of each rule.
    pub fn idle_rules(&self) -> IdleRules {
        let all = || self.0.iter().map(|one| *one.idle);
        IdleRules {
            threshold_percent: all()
                .map(|one| one.threshold_percent)
                .find(|own| *own > 0)
                .unwrap_or(0),
            gpus_percent: all().map(|one| one.gpus_percent).find(|own| *own > 0).unwrap_or(0),
            max_start_ms: all().map(|one| one.max_start_ms).find(|own| *own > 0).unwrap_or(0),
        }
    }

    /// The effective time limits and defaults. The shortest maximum applies, and otherwise the nearest setting.
    pub fn without_accounts(&self) -> QueuePolicy {
        let all = || self.0.iter();
        let max_time_ms = all().map(|one| one.max_time_ms).fold(0, least);
        let default_time_ms = all().map(|one| one.default_time_ms).find(|ms| *ms > 0);
        let cpus = all().map(|one| one.default_cpus_per_gpu).find(|cpus| *cpus > 0);
        let saving_gpus = all().map(|one| *one.checkpoint_on_notice_gpus).find(|gpus| *gpus > 0);
        // The memory defaults are inherited together, so that an ancestor's never takes precedence over the queue's.
        let memory = all().find(|one| one.has_memory());
        QueuePolicy {
            max_time_ms,
            default_time_ms: default_time_ms.map_or(0, |ms| least(ms, max_time_ms)),
            default_cpus_per_gpu: cpus.unwrap_or(0),
            checkpoint_on_notice_gpus: saving_gpus.unwrap_or(0).into(),
            default_memory_per_gpu_mib: memory.map_or(0, |one| one.default_memory_per_gpu_mib),
            default_memory_per_node_mib: memory.map_or(0, |one| one.default_memory_per_node_mib),
            default_memory_per_cpu_mib: memory.map_or(0, |one| one.default_memory_per_cpu_mib),
            ..QueuePolicy::default()
        }
    }

    /// The name for which the queue rejects a job with this tenant, accounting label and teams, if it does. `teams` are
    /// the job's team and those above it.
    pub fn rejected<'n>(
        &self,
        tenant: &'n str,
        label: Option<&'n str>,
        teams: &[&'n str],
    ) -> Option<&'n str> {
        let names = || teams.iter().copied().chain([tenant]);
        if self
            .accounts(|one| &one.allow_accounts)
            .is_some_and(|all| !names().any(|name| all.contains(name)))
        {
            return names().next();
        }
        let denied = self.accounts(|one| &one.deny_accounts)?;
        names().chain(label).find(|name| denied.contains(*name))
    }

    fn accounts(&self, list: fn(&QueuePolicy) -> &BTreeSet<String>) -> Option<&BTreeSet<String>> {
        self.0.iter().map(|one| list(one)).find(|accounts| !accounts.is_empty())
    }
}

impl Cluster {
    /// The policies that apply to the jobs of a queue.
    pub fn policies(&self, queue: &str) -> Policies<'_> {
        Policies(self.queue_line(queue).into_iter().map(|queue| &*queue.spec.policy).collect())
    }

    /// Checks a new job against its queue's policy, and returns the job with the queue's defaults.
    pub fn admit<'s>(&self, spec: &'s JobSpec) -> Result<Cow<'s, JobSpec>, FieldError> {
        let policies = self.policies(&spec.queue);
        check_account(self, &policies, &spec.queue, spec)?;
        check_idle_start(&policies, spec)?;
        let policy = policies.without_accounts();
        if policy == QueuePolicy::default() && spec.pools().next().is_none() {
            return Ok(Cow::Borrowed(spec));
        }
        let (pools, mut spec) = (spec.pools(), spec.clone());
        default_time(&policy, &mut spec);
        for pool in pools {
            self.check_pool(pool, &spec)?;
            default_time(&self.policies(pool).without_accounts(), &mut spec);
        }
        self.check_time(&spec)?;
        let of_roles: Vec<Resources> =
            spec.gangs().map(|gang| default_resources(&policy, &gang)).collect();
        match spec.control.roles.as_mut().map(Arc::make_mut) {
            Some(roles) => {
                roles.all.iter_mut().zip(of_roles).for_each(|(role, own)| role.resources = own)
            }
            None => spec.resources = default_resources(&policy, &spec),
        }
        spec.take_size_from_roles();
        let saves = spec.gpus() <= u64::from(*policy.checkpoint_on_notice_gpus)
            && spec.check_interruptible().is_ok()
            && self.payer(&spec.tenant).is_none();
        if saves {
            spec.control.checkpoint_on_notice.get_or_insert(true);
        }
        Ok(Cow::Owned(spec))
    }

    /// Lowers a job's priority, time limit and tolerance to the most that its queue allows.
    pub fn cap_to_queue(&self, spec: &mut JobSpec) {
        for queue in self.queue_line(&spec.queue) {
            spec.priority = spec.priority.min(queue.spec.max_priority.unwrap_or(u32::MAX));
            spec.time_limit_ms =
                spec.time_limit_ms.map(|ms| least(ms, queue.spec.policy.max_time_ms));
        }
        *spec.control.tolerance_ms = self.requested_tolerance_ms(spec);
    }

    /// A role can use the nodes of a queue that would accept its job. Those of a shared queue would not be billed.
    fn check_pool(&self, pool: &str, spec: &JobSpec) -> Result<(), FieldError> {
        self.check_queue(pool, &spec.tenant)?;
        if self.payer(&spec.tenant).is_some()
            && (spec.is_leased() || self.tenant_of_queue(pool).is_none())
        {
            return Err(FieldError::invalid("pool", Problem::Roles(RoleProblem::Unsupported)));
        }
        check_account(self, &self.policies(pool), pool, spec)
    }

    fn check_time(&self, spec: &JobSpec) -> Result<(), FieldError> {
        for queue in [spec.queue.as_str()].into_iter().chain(spec.pools()) {
            let limit_ms = self.policies(queue).without_accounts().max_time_ms;
            if limit_ms > 0 && spec.time_limit_ms.is_none_or(|ms| ms > limit_ms) {
                let problem = Problem::TimeOverLimit { queue: queue.to_owned(), limit_ms };
                return Err(FieldError::invalid("time_limit", problem));
            }
        }
        Ok(())
    }

    /// Checks a change of a job's queue or time limit. `names_limit` is whether the change specifies a limit.
    ///
    /// As in Slurm, an operator can give an existing job more than the maximum time.
    pub(crate) fn check_policy_change(
        &self,
        (old, new): (&JobSpec, &JobSpec),
        names_limit: bool,
        by: &Principal,
    ) -> Result<(), FieldError> {
        let (policies, moves) = (self.policies(&new.queue), new.queue != old.queue);
        if moves {
            check_account(self, &policies, &new.queue, new)?;
            check_idle_start(&policies, new)?;
        }
        let limit_ms = |spec: &JobSpec| spec.time_limit_ms.unwrap_or(u64::MAX);
        let is_checked = match names_limit {
            true => by.standing != Standing::RunsIt && (moves || limit_ms(new) > limit_ms(old)),
            false => moves && new.time_limit_ms.is_some(), // otherwise `limit_moved_job` sets it
        };
        if is_checked { self.check_time(new) } else { Ok(()) }
    }

    /// Gives a job without a time limit the default of the queue to which it moves.
    pub(crate) fn limit_moved_job(&self, spec: &mut JobSpec) {
        default_time(&self.policies(&spec.queue).without_accounts(), spec);
    }
}

fn check_account(
    cluster: &Cluster,
    policies: &Policies<'_>,
    queue: &str,
    spec: &JobSpec,
) -> Result<(), FieldError> {
    let teams = cluster.teams.names_above(spec.team.as_deref());
    let Some(account) = policies.rejected(&spec.tenant, spec.account.as_deref(), &teams) else {
        return Ok(());
    };
    let problem =
        Problem::AccountNotAllowed { queue: queue.to_owned(), account: account.to_owned() };
    Err(FieldError::invalid("queue", problem))
}

/// A queue that cancels no idle job accepts any start.
fn check_idle_start(policies: &Policies<'_>, spec: &JobSpec) -> Result<(), FieldError> {
    let (start_ms, cancels) = (*spec.control.idle_start_ms, |(_, stop_ms): (u64, u64)| stop_ms > 0);
    if start_ms == 0 || !policies.idle_limits_ms().is_some_and(cancels) {
        return Ok(());
    }
    let limit_ms = policies.idle_rules().max_start_ms;
    let problem = Problem::IdleStartOverLimit { queue: spec.queue.clone(), limit_ms };
    if start_ms > limit_ms { Err(FieldError::invalid("idle_start", problem)) } else { Ok(()) }
}

fn default_time(policy: &QueuePolicy, spec: &mut JobSpec) {
    let limit_ms = least(policy.default_time_ms, policy.max_time_ms);
    if limit_ms == 0 || spec.time_limit_ms.is_some() {
        return;
    }
    spec.time_limit_ms = Some(limit_ms);
    // A warning signal must not precede the start of the job.
    if let Some(warning) = spec.control.warning.as_mut().filter(|one| one.before_ms >= limit_ms) {
        warning.before_ms = limit_ms / 2;
    }
}

fn default_resources(policy: &QueuePolicy, spec: &JobSpec) -> Resources {
    let mut own = spec.resources.clone();
    // Only a single worker can borrow the cores and memory of idle GPUs, so a claim could keep this job waiting forever.
    if own.is_cpu_only() && own.cpus == 0 && spec.workers > 1 {
        return own;
    }
    let milli = u64::from(own.place_gpus() * own.taken_milli());
    let for_gpus = |each: u64| (each * milli).div_ceil(WHOLE_MILLI.into());
    if own.cpus == 0 {
        own.cpus = for_gpus(policy.default_cpus_per_gpu.into()) as u32;
    }
    let cpus = if own.cpus > 0 { own.cpus } else { spec.processes_per_worker };
    let choices = [
        own.memory_mib,
        for_gpus(policy.default_memory_per_gpu_mib),
        policy.default_memory_per_node_mib,
        policy.default_memory_per_cpu_mib * u64::from(cpus),
    ];
    own.memory_mib = choices.into_iter().find(|mib| *mib > 0).unwrap_or(0);
    own
}

/// The smaller of two limits, where 0 means no limit.
fn least(a: u64, b: u64) -> u64 {
    if a == 0 || b == 0 { a.max(b) } else { a.min(b) }
}
