//! The roles that a user specifies, their limits, and the spec that each member receives.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use rowen_derive::Deserialize;
use rowen_topology::Level;
use serde::Serialize;

use crate::{
    model::{
        FieldError, Since,
        reasons::{Problem, RoleProblem},
        rules::{Problems, length, range, text_bytes, time},
    },
    scheduler::jobs::{
        Control, JobSpec, LabelRule, NodeFilter, Probe, Resources, Shape, Within,
        spec::{MAX_DURATION_MS, MAX_WORKERS},
    },
};

/// The most roles of one job.
pub const MAX_ROLES: usize = 16;
/// The most replicas of all roles together.
pub const MAX_MEMBERS: u32 = 1_024;
const MAX_NAME_BYTES: usize = 32;
const MAX_POOL_BYTES: usize = 128;

/// The roles of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roles {
    /// In the order in which they were specified.
    pub all: Vec<JobRole>,
    /// The whole job is requeued if a role has fewer replicas than its minimum for this long.
    pub below_min_ms: u64,
}

/// One role. Each of its replicas is a gang.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRole {
    /// Lowercase letters, digits and `-`, starting with a letter.
    pub name: String,
    /// The number of replicas that the job needs.
    pub min: u32,
    /// The most replicas.
    pub max: u32,
    /// Whether a replica restarts without the rest of the job.
    pub restarts_alone: bool,
    /// How often one replica may restart alone after it has failed.
    pub restarts: u32,
    /// Whether the job is complete only after this role.
    pub must_finish: bool,
    /// Earlier roles that must be ready before this role's tasks are launched.
    pub after: Vec<String>,
    /// A probe of a replica's first worker. Without it, a replica is ready when all its tasks are running.
    pub readiness: Option<Probe>,
    /// The workers of one replica.
    pub workers: u32,
    /// See [`JobSpec::processes_per_worker`].
    pub processes_per_worker: u32,
    /// What each worker needs.
    pub resources: Resources,
    /// The level that must contain one replica.
    pub required: Option<Level>,
    /// The level that should contain one replica.
    pub preferred: Option<Level>,
    /// The constraints of one replica. The job's node filter also applies.
    pub shape: Shape,
    /// If empty, the job's command.
    pub command: Vec<String>,
    /// Variables that are added to the job's.
    pub env: BTreeMap<String, String>,
    /// If absent, the job's image.
    pub container: Option<String>,
    /// A replica fails if it has been running for this long without passing its probe.
    pub ready_timeout_ms: Since<6, Option<u64>>,
    /// The queue whose nodes a role without GPUs uses, instead of those of the job's queue.
    pub pool: Since<6, Option<String>>,
    /// The label rules of that queue when the job was submitted. They replace the job's rules.
    pub pool_labels: Since<6, Vec<LabelRule>>,
}

impl JobRole {
    /// The GPUs of one replica.
    pub fn gpus(&self) -> u64 {
        u64::from(self.workers) * u64::from(self.resources.place_gpus())
    }

    fn check(&self, earlier: &[JobRole], found: &mut Problems) {
        let mut fail = |field: &str, problem| {
            found.check(Err(FieldError::invalid(field, Problem::Roles(problem))))
        };
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        if self.name.len() > MAX_NAME_BYTES
            || !self.name.starts_with(|c: char| c.is_ascii_lowercase())
            || !self.name.chars().all(is_allowed)
        {
            fail("name", RoleProblem::InvalidName);
        }
        let is_earlier = |name: &String| earlier.iter().any(|role| role.name == *name);
        if is_earlier(&self.name) {
            fail("name", RoleProblem::RepeatedName);
        }
        let has_minimum =
            |name: &String| earlier.iter().any(|role| role.name == *name && role.min > 0);
        if self.after.len() > MAX_ROLES || !self.after.iter().all(has_minimum) {
            fail("after", RoleProblem::NotAnEarlierRole);
        }
        if self.must_finish && self.min == 0 {
            fail("replicas", RoleProblem::FinishesWithoutMinimum);
        }
        let (shape, is_elastic) = (&self.shape, self.max > self.min);
        for (field, problem, applies) in [
            ("max_replicas", RoleProblem::ExtrasNeedGpus, is_elastic && self.resources.gpus == 0),
            ("restart", RoleProblem::ExtrasRestartAlone, is_elastic && !self.restarts_alone),
            (
                "nodes.exclusive",
                RoleProblem::Unsupported,
                shape.nodes.exclusive.is_some_and(|level| is_elastic || level != Level::Node),
            ),
            ("resources.gpus", RoleProblem::Fraction, self.resources.is_share()),
            ("preemptible", RoleProblem::Unsupported, self.resources.preemptible),
            (
                "pool",
                RoleProblem::Unsupported,
                self.pool.is_some() && !self.resources.is_cpu_only(),
            ),
        ] {
            if applies {
                fail(field, problem);
            }
        }
        unsupported(shape, found);
        found.check(range("max_replicas", self.max.into(), 1, MAX_MEMBERS.into()));
        found.check(range("replicas", self.min.into(), 0, self.max.into()));
        found.check(range("restarts", self.restarts.into(), 0, 1_000));
        self.readiness.iter().for_each(|probe| probe.check("readiness", found));
        if let Some(ms) = *self.ready_timeout_ms {
            found.check(time("readiness.timeout", ms, 1_000, MAX_DURATION_MS));
        }
        found.check(length("pool", self.pool.as_deref().map_or(0, str::len), MAX_POOL_BYTES));
    }

    fn check_in_batch_job(&self, found: &mut Problems) {
        for (field, is_set) in [
            ("command", !self.command.is_empty()),
            ("restart", self.restarts_alone),
            ("after", !self.after.is_empty()),
            ("readiness", self.readiness.is_some()),
        ] {
            if is_set {
                found.check(Err(FieldError::invalid(
                    field,
                    Problem::Roles(RoleProblem::NotInBatchJob),
                )));
            }
        }
    }
}

/// Reports the settings that replace a gang's attempt or keep nodes for it, which members do not support.
fn unsupported(shape: &Shape, found: &mut Problems) {
    for (field, is_set) in [
        ("min_workers", shape.min_workers.is_some()),
        ("move_after", shape.move_after_ms.is_some()),
        ("nodes.spares", shape.spares > 0),
        ("topology.locality_wait", shape.locality_wait_ms.is_some()),
        ("nodes", shape.nodes.within.is_some()),
    ] {
        if is_set {
            found.check(Err(FieldError::invalid(field, Problem::Roles(RoleProblem::Unsupported))));
        }
    }
}

impl Roles {
    /// The role of each required member, in the order in which a decision lists their places.
    pub fn required(&self) -> impl Iterator<Item = usize> {
        self.all
            .iter()
            .enumerate()
            .flat_map(|(at, role)| std::iter::repeat_n(at, role.min as usize))
    }

    /// The position of the role with this name.
    pub fn position(&self, name: &str) -> Option<usize> {
        self.all.iter().position(|role| role.name == name)
    }

    /// The workers of all required members.
    pub fn workers(&self) -> u32 {
        self.all
            .iter()
            .map(|role| role.min.saturating_mul(role.workers))
            .fold(0, u32::saturating_add)
    }

    pub(crate) fn len_bytes(&self) -> usize {
        self.all
            .iter()
            .map(|role| 256 + text_bytes(&role.command, &role.env) + role.shape.nodes.len_bytes())
            .sum()
    }
}

impl JobSpec {
    /// The Slurm attribute of a heterogeneous job whose components must not share nodes.
    pub const SEPARATE_NODES: &str = "separate-nodes";

    /// The job's roles, unless it is a single gang.
    pub fn roles(&self) -> Option<&Roles> {
        self.control.roles.as_deref()
    }

    /// The roles, for a change that leaves other copies of the spec as they are.
    pub fn roles_mut(&mut self) -> impl Iterator<Item = &mut JobRole> {
        self.control.roles.iter_mut().flat_map(|roles| &mut Arc::make_mut(roles).all)
    }

    /// Whether no node may have workers of two roles.
    pub fn separates_roles(&self) -> bool {
        self.run.pods.as_ref().is_some_and(|group| group.separates_roles)
            || self.run.slurm.contains_key(JobSpec::SEPARATE_NODES)
    }

    /// The other queues whose nodes the job's roles use.
    pub(crate) fn pools(&self) -> impl Iterator<Item = &str> {
        self.roles()
            .into_iter()
            .flat_map(|roles| &roles.all)
            .filter_map(|role| role.pool.as_deref())
    }

    /// Whether this is the spec of one replica of a role.
    pub fn is_replica(&self) -> bool {
        self.control.member_of_role.is_some()
    }

    /// Whether this is the spec of an extra replica. No other job is preemptible although it has GPUs.
    pub fn is_extra(&self) -> bool {
        self.resources.is_extra()
    }

    /// The GPUs with which the job starts if it receives all its workers.
    pub fn gpus(&self) -> u64 {
        match self.roles() {
            Some(roles) => roles.all.iter().map(|role| u64::from(role.min) * role.gpus()).sum(),
            None => u64::from(self.workers) * u64::from(self.resources.place_gpus()),
        }
    }

    /// The fewest GPUs with which the job starts.
    pub fn least_gpus(&self) -> u64 {
        let least = self.shape.min_workers.filter(|_| self.roles().is_none());
        least.map_or(self.gpus(), |least| u64::from(least * self.resources.place_gpus()))
    }

    /// The level that contains all members of a job with roles.
    pub fn job_level(&self) -> Level {
        self.required.unwrap_or(Level::Site)
    }

    /// Gives a job with roles the size of its largest required member, which decides the list in which it waits.
    pub fn take_size_from_roles(&mut self) {
        let required =
            self.roles().into_iter().flat_map(|roles| &roles.all).filter(|role| role.min > 0);
        let size = |role: &JobRole| (role.workers, role.resources.clone());
        if let Some(largest) = required.max_by_key(|role| role.gpus()).map(size) {
            (self.workers, self.resources) = largest;
        }
    }

    /// The spec of a required replica. `within` is the job's domain. Unless the job requires a level, it does not apply
    /// to roles without GPUs, whose nodes often have no fast network.
    ///
    /// # Panics
    /// If the job has no such role.
    pub fn replica(&self, role: usize, within: Option<&Within>) -> JobSpec {
        let role = &self.roles().expect("the job has roles").all[role];
        let (own, of_job) = (&role.shape.nodes, &self.shape.nodes);
        let is_bound = self.required.is_some() || !role.resources.is_cpu_only();
        let has_models = !own.gpu_models.is_empty()
            || role.resources.gpu_model.is_some()
            || role.resources.is_cpu_only();
        let shared = if role.pool.is_some() { &*role.pool_labels } else { &of_job.labels };
        let nodes = NodeFilter {
            gpu_models: if has_models { own } else { of_job }.gpu_models.clone(),
            labels: [&own.labels[..], shared].concat(),
            only: if own.only.is_empty() { of_job } else { own }.only.clone(),
            exclude: own.exclude.union(&of_job.exclude).cloned().collect(),
            within: within
                .or(of_job.within.as_deref())
                .filter(|_| is_bound)
                .cloned()
                .map(Box::new)
                .into(),
            ..own.clone()
        };
        let mut member = JobSpec {
            workers: role.workers,
            processes_per_worker: role.processes_per_worker,
            resources: role.resources.clone(),
            required: role.required,
            preferred: role.preferred,
            shape: Shape { nodes, ..role.shape.clone() },
            restarts: if role.restarts_alone { role.restarts } else { self.restarts },
            control: Box::new(Control {
                requeue_at_limit: self.control.requeue_at_limit,
                warning: self.control.warning,
                never_preemptible: self.control.never_preemptible,
                no_requeue: self.control.no_requeue,
                // A role that only serves the others may be silent.
                progress: self.control.progress.0.clone().filter(|_| role.must_finish).into(),
                tolerance_ms: self.control.tolerance_ms,
                no_tolerance: self.control.no_tolerance,
                failure_notice_ms: self.control.failure_notice_ms,
                checkpoint_resets_restarts: self.control.checkpoint_resets_restarts,
                shares_logs: self.control.shares_logs,
                member_of_role: Some(role.name.as_str().into()).into(),
                ..Control::default()
            }),
            ..self.clone()
        };
        if !role.command.is_empty() {
            (member.command, member.run.script) = (role.command.clone(), None);
        }
        member.env.extend(role.env.clone());
        member.run.container = role.container.clone().or(member.run.container);
        member
    }

    /// One member of each role, or the job itself if it has no roles.
    pub fn gangs(&self) -> impl Iterator<Item = Cow<'_, JobSpec>> {
        let members = (0..self.roles().map_or(0, |roles| roles.all.len()))
            .map(|role| Cow::Owned(self.replica(role, None)));
        members.chain(self.roles().is_none().then_some(Cow::Borrowed(self)))
    }

    pub(crate) fn check_roles(&self, version: u32, found: &mut Problems) {
        let Some(roles) = self.roles() else { return };
        let mut fail = |field: &str, problem| {
            found.check(Err(FieldError::invalid(field, Problem::Roles(problem))))
        };
        if !(1..=MAX_ROLES).contains(&roles.all.len()) {
            return fail("roles", RoleProblem::Count);
        }
        if !roles.all.iter().any(|role| role.must_finish) {
            fail("until", RoleProblem::NothingFinishes);
        }
        let sum =
            |each: fn(&JobRole) -> u64| roles.all.iter().map(each).fold(0, u64::saturating_add);
        if sum(|role| role.max.into()) > MAX_MEMBERS.into()
            || sum(|role| u64::from(role.max) * u64::from(role.workers)) > MAX_WORKERS.into()
        {
            fail("roles", RoleProblem::TooLarge);
        }
        let shape = &self.shape;
        for (field, problem, applies) in [
            ("array", RoleProblem::Unsupported, self.control.array.is_some()),
            ("topology.groups", RoleProblem::BelongsToRole, !shape.groups.is_empty()),
            ("topology.spread", RoleProblem::BelongsToRole, !shape.spread.is_empty()),
            ("nodes.exclusive", RoleProblem::BelongsToRole, shape.nodes.exclusive.is_some()),
            ("nodes.preferred", RoleProblem::BelongsToRole, !shape.nodes.preferred.is_empty()),
        ] {
            if applies {
                fail(field, problem);
            }
        }
        unsupported(shape, found);
        found.check(time("below_min", roles.below_min_ms, 0, MAX_DURATION_MS));
        // A problem of the job would be reported again for each role.
        let is_valid = found.is_empty();
        for (at, role) in roles.all.iter().enumerate() {
            let mut own = Problems::default();
            role.check(&roles.all[..at], &mut own);
            if self.runs_once() {
                role.check_in_batch_job(&mut own);
            }
            let of_member =
                if is_valid { self.replica(at, None).problems_in(version) } else { Vec::new() };
            for mut error in own.all().into_iter().chain(of_member) {
                error.field = format!("roles[{at}].{}", error.field);
                found.check(Err(error));
            }
        }
    }
}

impl Resources {
    /// Whether these are the resources of an extra replica.
    pub fn is_extra(&self) -> bool {
        self.preemptible && self.gpus > 0
    }
}
