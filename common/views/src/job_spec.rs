//! Job specifications: the requested resources, placement constraints and lifecycle settings.

use std::collections::BTreeMap;

use nix::sys::signal::Signal;
use rowen_api::v1::{CachedFile, Group, JobSpec, LabelRule, Resources, RoleSpec, Spread};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{some, some_text};

/// A job's specification.
#[derive(Debug, Serialize, JsonSchema)]
pub struct JobSpecView {
    /// The job's name. Names need not be unique.
    pub name: String,
    /// The tenant that the job belongs to.
    pub tenant: String,
    /// The queue that the job is submitted to.
    pub queue: String,
    /// The priority, from 0 to 1000. Jobs with a higher priority start first.
    pub priority: u32,
    /// The number of workers. They start together.
    pub workers: u32,
    /// The number of processes that each worker starts.
    pub processes_per_worker: u32,
    /// The resources of each worker.
    pub resources: ResourcesView,
    /// All workers must be in one domain of this topology level: `site`, `pod`, `block`, `nvlink` or `node`.
    pub required_level: Option<String>,
    /// The workers are placed in one domain of this topology level if possible.
    pub preferred_level: Option<String>,
    /// The program and its arguments.
    pub command: Vec<String>,
    /// The batch script, which receives `command` as its arguments. Omitted in lists and after the job has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub script: Option<String>,
    /// The environment variables that the job sets.
    pub env: BTreeMap<String, String>,
    /// The name of the secret for each environment variable. Omitted if there are none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, String>,
    /// The working directory. Null if each task runs in a directory of its own.
    pub working_dir: Option<String>,
    /// The time limit. Null if there is none.
    pub time_limit_ms: Option<u64>,
    /// The grace period before the tasks are killed. Null if the default applies.
    pub notice_ms: Option<u64>,
    /// The grace period after a crash, a hang or the loss of a node, unless `notice_ms` is shorter. Omitted if the job
    /// has none of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub failure_notice_ms: Option<u64>,
    /// How long the tasks keep running on a node whose heartbeat timeout has expired. Omitted if the job sets no tolerance.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub tolerance_ms: Option<u64>,
    /// The files that each node caches for the job. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cache: Vec<CachedFile>,
    /// How many times the job is restarted after one of its tasks fails.
    pub restarts: u32,
    /// Whether each checkpoint resets the counts of failures and hangs. Omitted if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub checkpoint_resets_restarts: bool,
    /// Whether everybody who can view the job can read its logs. Omitted if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub share_logs: bool,
    /// How long each attempt may be idle before the queue's idle limits begin to count. Omitted if it is not set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle_start_ms: Option<u64>,
    /// Whether each worker has a port of its own. Omitted if not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub port: bool,
    /// Whether the job saves a checkpoint on notice. Omitted if neither the job nor its queue has set it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "bool")]
    pub checkpoint_on_notice: Option<bool>,
    /// How often the job expects to save a checkpoint.
    pub checkpoint_interval_ms: Option<u64>,
    /// The container image. Omitted if the job does not run in a container.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub container: Option<String>,
    /// The file on the node for standard output. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub output: Option<String>,
    /// The file on the node for standard error. Omitted if it is the same as `output`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub error: Option<String>,
    /// Whether `RANK` and related variables are also set for a single process with several GPUs. Omitted if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ranks: bool,
    /// `batch` or `interactive` if only the first worker runs the command. Omitted for a gang.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub kind: String,
    /// The progress deadline. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "ProgressView")]
    pub progress: Option<ProgressView>,
    /// Additional placement constraints. Omitted if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "ShapeView")]
    pub shape: Option<ShapeView>,
    /// The job's roles. If there are any, `workers` is their required total, and `resources` are those of the largest role.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<RoleView>,
    /// How long a role may have too few replicas before the job is requeued. Omitted if the job has no roles.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub below_min_ms: Option<u64>,
    /// The lifecycle settings. Their keys are omitted if all of them have the default value.
    #[serde(flatten)]
    pub control: Option<ControlView>,
    /// Identifies the job. If you submit this spec, the values that it does not show come from that job. Omitted in plans.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "OriginView")]
    pub origin: Option<OriginView>,
    /// The team that is charged. Omitted for a job without one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub team: Option<String>,
}

/// The job that a spec belongs to.
#[derive(Debug, Serialize, serde::Deserialize, JsonSchema)]
pub struct OriginView {
    /// The job's ID.
    pub job: String,
    /// Distinguishes the jobs that have the same ID in other clusters or tenants.
    pub submitted_unix_ms: u64,
}

impl JobSpecView {
    /// Converts the protocol message.
    pub fn new(spec: &JobSpec) -> JobSpecView {
        // The pattern has no `..`, so a field that is added to the protocol does not compile until it is listed here.
        let JobSpec {
            name,
            tenant,
            team,
            queue,
            priority,
            workers,
            processes_per_worker,
            resources,
            required_level,
            preferred_level,
            command,
            script,
            env,
            secrets,
            working_dir,
            time_limit_ms,
            notice_ms,
            tolerance_ms,
            no_tolerance,
            failure_notice_ms,
            checkpoint_resets_restarts,
            share_logs,
            idle_start_ms,
            port,
            checkpoint_on_notice,
            cache,
            restarts,
            checkpoint_interval_ms,
            container,
            output,
            error,
            ranks,
            kind,
            progress,
            roles,
            below_min_ms,
            // `ShapeView` shows these fields.
            groups: _,
            balanced: _,
            spread: _,
            locality_wait_ms: _,
            gpu_models: _,
            node_labels: _,
            preferred_labels: _,
            exclusive: _,
            min_workers: _,
            grow_after_ms: _,
            spare_nodes: _,
            move_after_ms: _,
            // `ControlView` shows these fields.
            array: _,
            after: _,
            any_dependency: _,
            keep_waiting: _,
            begin_ms: _,
            held: _,
            requeue_at_limit: _,
            no_requeue: _,
            any_site: _,
            signal: _,
            signal_before_ms: _,
            only_nodes: _,
            exclude_nodes: _,
            preemptible: _,
            never_preemptible: _,
            // The submitter's exported variables can contain credentials, so they are never shown.
            environment: _,
            // Only Slurm's commands show these attributes.
            slurm: _,
            // The server replaces this request with the cluster's value.
            uses_default_failure_notice: _,
        } = spec;
        JobSpecView {
            name: name.clone(),
            tenant: tenant.clone(),
            queue: if queue.is_empty() { "default".to_owned() } else { queue.clone() },
            team: some_text(team),
            priority: *priority,
            workers: spec
                .total(|_| 1)
                .try_into()
                .ok()
                .filter(|_| !roles.is_empty())
                .unwrap_or(*workers),
            roles: roles.iter().map(RoleView::new).collect(),
            below_min_ms: *below_min_ms,
            processes_per_worker: (*processes_per_worker).max(1),
            resources: ResourcesView::new(resources.as_ref()),
            required_level: some_text(required_level),
            preferred_level: some_text(preferred_level),
            command: command.clone(),
            script: some_text(script),
            env: env.clone(),
            secrets: secrets.clone(),
            working_dir: some_text(working_dir),
            time_limit_ms: some(*time_limit_ms),
            notice_ms: *notice_ms,
            failure_notice_ms: *failure_notice_ms,
            tolerance_ms: some(*tolerance_ms).or(no_tolerance.then_some(0)),
            share_logs: *share_logs,
            idle_start_ms: some(*idle_start_ms),
            port: *port,
            checkpoint_resets_restarts: *checkpoint_resets_restarts,
            checkpoint_on_notice: *checkpoint_on_notice,
            cache: cache.clone(),
            restarts: *restarts,
            checkpoint_interval_ms: some(*checkpoint_interval_ms),
            container: some_text(container),
            output: some_text(output),
            error: some_text(error),
            ranks: *ranks,
            kind: kind.clone(),
            progress: progress.as_ref().map(|deadline| ProgressView {
                timeout_ms: deadline.timeout_ms,
                restarts: deadline.restarts,
                diagnostic: deadline.diagnostic.clone(),
                diagnostic_timeout_ms: some(deadline.diagnostic_timeout_ms),
            }),
            shape: ShapeView::new(spec),
            control: ControlView::new(spec),
            origin: None,
        }
    }
}

impl JobSpecView {
    /// The GPUs with which the job starts, in thousandths.
    pub fn milli(&self) -> u64 {
        match self.roles.is_empty() {
            true => u64::from(self.workers) * self.resources.milli(),
            false => self
                .roles
                .iter()
                .map(|role| {
                    u64::from(role.min_replicas) * u64::from(role.workers) * role.resources.milli()
                })
                .sum(),
        }
    }
}

/// A part of a job that has its own size and command. Each of its replicas is a gang.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RoleView {
    /// The role's name.
    pub name: String,
    /// The number of replicas that the job needs.
    pub min_replicas: u32,
    /// The maximum number of replicas. Those above the minimum run only on idle GPUs.
    pub max_replicas: u32,
    /// What restarts if a replica stops: `job` or `replica`.
    pub restart: &'static str,
    /// How many times one replica restarts alone after it fails.
    pub restarts: u32,
    /// Whether the job is complete only after this role has finished.
    pub must_finish: bool,
    /// The roles that must be ready before this role's tasks are launched.
    pub after: Vec<String>,
    /// The number of workers in each replica.
    pub workers: u32,
    /// The number of processes that each worker starts.
    pub processes_per_worker: u32,
    /// The resources of each worker.
    pub resources: ResourcesView,
    /// Each replica must be in one domain of this topology level.
    pub required_level: Option<String>,
    /// Each replica is placed in one domain of this topology level if possible.
    pub preferred_level: Option<String>,
    /// Additional placement constraints. Null if there are none.
    pub shape: Option<ShapeView>,
    /// The program and its arguments. Empty if the role runs the job's command.
    pub command: Vec<String>,
    /// The environment variables that the role adds to the job's.
    pub env: BTreeMap<String, String>,
    /// The container image. Null if the job's image applies.
    pub container: Option<String>,
    /// The queue whose nodes the role uses. Omitted for the job's queue.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub pool: String,
    /// The nodes that the role may use, as a host list. Omitted if there is no restriction.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub only_nodes: String,
    /// The nodes that the role must not use, as a host list. Omitted if there are none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub exclude_nodes: String,
    /// The readiness probe. Null if there is none.
    pub readiness: Option<RoleProbeView>,
}

/// The readiness probe of a role.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RoleProbeView {
    /// The path of an HTTP GET request.
    pub http: Option<String>,
    /// Whether the probe only opens a TCP connection.
    pub tcp: bool,
    /// A command to run instead of a network probe.
    pub exec: Vec<String>,
    /// The port to probe. Null for the port in `ROWEN_PORT`.
    pub port: Option<u64>,
    /// The interval between probes. Null for the default.
    pub period_ms: Option<u64>,
    /// How long a replica may run without passing the probe. Null if there is no limit.
    pub timeout_ms: Option<u64>,
}

impl RoleView {
    fn new(role: &RoleSpec) -> RoleView {
        let replica = JobSpecView::new(role.replica.as_ref().unwrap_or(&JobSpec::default()));
        let control = replica.control.unwrap_or_default();
        RoleView {
            name: role.name.clone(),
            min_replicas: role.min_replicas,
            max_replicas: role.max_replicas.max(role.min_replicas),
            restart: if role.restarts_alone { "replica" } else { "job" },
            restarts: replica.restarts,
            must_finish: role.must_finish,
            after: role.after.clone(),
            workers: replica.workers,
            processes_per_worker: replica.processes_per_worker,
            resources: replica.resources,
            required_level: replica.required_level,
            preferred_level: replica.preferred_level,
            shape: replica.shape,
            command: replica.command,
            env: replica.env,
            container: replica.container,
            pool: role.pool.clone(),
            only_nodes: control.only_nodes.unwrap_or_default(),
            exclude_nodes: control.exclude_nodes.unwrap_or_default(),
            readiness: role.readiness.as_ref().map(|probe| RoleProbeView {
                http: some_text(&probe.http_path),
                tcp: probe.http_path.is_empty() && probe.exec.is_empty(),
                exec: probe.exec.clone(),
                port: some(probe.port.into()),
                period_ms: some(probe.period_ms),
                timeout_ms: some(probe.timeout_ms),
            }),
        }
    }
}

/// A progress deadline, which restarts a hung job.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ProgressView {
    /// The longest time without output, a checkpoint or a heartbeat call from any worker.
    pub timeout_ms: u64,
    /// How many times the job restarts after a hang.
    pub restarts: u32,
    /// The command that runs on each worker before a hung job is stopped. Empty if there is none.
    pub diagnostic: Vec<String>,
    /// The time limit of that command. Null means one minute.
    pub diagnostic_timeout_ms: Option<u64>,
}

/// The resources of one worker or one filler instance.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
pub struct ResourcesView {
    /// The number of whole GPUs.
    pub gpus: u32,
    /// A fraction of one GPU in thousandths, instead of `gpus`.
    pub gpu_milli: Option<u32>,
    /// The required GPU model. Null if any model is acceptable.
    pub gpu_model: Option<String>,
    /// The number of CPU cores, or 0 if not specified.
    pub cpus: u32,
    /// The amount of memory, or 0 if not specified.
    pub memory_mib: u64,
}

impl ResourcesView {
    /// Converts the protocol message.
    pub fn new(resources: Option<&Resources>) -> ResourcesView {
        resources.map_or_else(ResourcesView::default, |resources| ResourcesView {
            gpus: resources.gpus,
            gpu_milli: (resources.gpu_milli > 0).then_some(resources.gpu_milli),
            gpu_model: some_text(&resources.gpu_model),
            cpus: resources.cpus,
            memory_mib: resources.memory_mib,
        })
    }

    /// The fraction of each GPU that is requested, in thousandths.
    pub fn each_milli(&self) -> u64 {
        self.gpu_milli.unwrap_or(1_000).into()
    }

    /// The total GPU request, in thousandths of a GPU.
    pub fn milli(&self) -> u64 {
        self.gpu_milli.map_or(u64::from(self.gpus) * 1_000, u64::from)
    }
}

/// When a job may start and what happens at its time limit.
#[derive(Debug, Default, PartialEq, Serialize, JsonSchema)]
pub struct ControlView {
    /// The indexes of a job array, for example `1-200%10`.
    pub array: Option<String>,
    /// The job's dependencies, each as `CONDITION:JOB`. All of them must be met, unless `any_dependency` is true.
    pub after: Vec<String>,
    /// Whether the job can start as soon as one of its dependencies is met.
    pub any_dependency: bool,
    /// Whether the job stays queued, instead of being canceled, when a dependency can never be met.
    pub keep_waiting: bool,
    /// The earliest start time.
    pub begin_unix_ms: Option<u64>,
    /// Whether the job was submitted on hold.
    pub hold: bool,
    /// `requeue` if the job is requeued at its time limit. Null if it fails.
    pub on_time_limit: Option<&'static str>,
    /// The signal that is sent before the time limit, for example `SIGUSR1@2m`. The prefix `children:` sends it to the
    /// command's child processes instead.
    pub signal: Option<String>,
    /// The nodes that the job may use, as a host list.
    pub only_nodes: Option<String>,
    /// The nodes that the job must not use, as a host list.
    pub exclude_nodes: Option<String>,
    /// Whether a job without GPUs may borrow the CPU cores of idle GPUs, and be preempted when they are needed.
    pub preemptible: bool,
    /// Whether a job without GPUs waits instead of borrowing those cores. A job file sets this with `preemptible: false`.
    pub never_preemptible: bool,
    /// Whether the job fails, instead of restarting, if it is preempted or loses a node. `sbatch --no-requeue` sets this.
    pub no_requeue: bool,
    /// Whether the job can restart in another site than the one where it ran.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub any_site: bool,
}

impl ControlView {
    /// Returns `None` if all settings have the default value.
    fn new(spec: &JobSpec) -> Option<ControlView> {
        let signal = spec.signal.map(|signal| {
            let name = Signal::try_from(signal.number as i32).map_or("?", Signal::as_str);
            let reach = if signal.to_children { "children:" } else { "" };
            format!("{reach}{name}@{}", duration_text(spec.signal_before_ms))
        });
        let view = ControlView {
            array: some_text(&spec.array),
            after: spec.after.iter().map(|one| format!("{}:{}", one.condition, one.job)).collect(),
            any_dependency: spec.any_dependency,
            keep_waiting: spec.keep_waiting,
            begin_unix_ms: some(spec.begin_ms),
            hold: spec.held,
            on_time_limit: spec.requeue_at_limit.then_some("requeue"),
            signal,
            only_nodes: some_text(&spec.only_nodes),
            exclude_nodes: some_text(&spec.exclude_nodes),
            preemptible: spec.preemptible,
            never_preemptible: spec.never_preemptible,
            no_requeue: spec.no_requeue,
            any_site: spec.any_site,
        };
        (view != ControlView::default()).then_some(view)
    }
}

/// A job's placement constraints, other than its required and preferred levels.
#[derive(Debug, Default, PartialEq, Serialize, JsonSchema)]
pub struct ShapeView {
    /// Nested groups of workers that each share a topology domain, outermost first.
    pub groups: Vec<GroupView>,
    /// Whether groups are distributed evenly across the domains that contain them.
    pub balanced: bool,
    /// Limits on the number of workers in a single domain.
    pub spread: Vec<SpreadView>,
    /// How long the job waits for its preferred placement before it accepts another.
    pub locality_wait_ms: Option<u64>,
    /// The acceptable GPU models. If empty, `resources.gpu_model` applies.
    pub gpu_models: Vec<String>,
    /// Rules that the labels of every node must satisfy.
    pub labels: Vec<LabelView>,
    /// Rules for node labels that are satisfied if possible.
    pub preferred_labels: Vec<LabelView>,
    /// The level at which the job does not share with other workloads: `node` or `nvlink`.
    pub exclusive: Option<String>,
    /// The fewest workers that the job can start with. Null if it needs all of them.
    pub min_workers: Option<u32>,
    /// How long an attempt with fewer workers runs before it may grow. Null if it never grows.
    pub grow_after_ms: Option<u64>,
    /// The number of spare nodes to reserve, in addition to the job's own nodes.
    pub spare_nodes: Option<u32>,
    /// How long the job runs before it may be moved for another job. Null if it is never moved.
    pub move_after_ms: Option<u64>,
}

impl ShapeView {
    /// Returns `None` if the job has none of these constraints.
    pub fn new(spec: &JobSpec) -> Option<ShapeView> {
        let group = |group: &Group| GroupView {
            workers: group.workers,
            level: group.level.clone(),
            preferred: group.preferred,
        };
        let spread =
            |spread: &Spread| SpreadView { workers: spread.workers, level: spread.level.clone() };
        let label = |rule: &LabelRule| LabelView {
            key: rule.key.clone(),
            test: rule.test.clone(),
            values: rule.values.clone(),
        };
        let view = ShapeView {
            groups: spec.groups.iter().map(group).collect(),
            balanced: spec.balanced,
            spread: spec.spread.iter().map(spread).collect(),
            locality_wait_ms: some(spec.locality_wait_ms),
            gpu_models: spec.gpu_models.clone(),
            labels: spec.node_labels.iter().map(label).collect(),
            preferred_labels: spec.preferred_labels.iter().map(label).collect(),
            exclusive: some_text(&spec.exclusive),
            min_workers: (spec.min_workers > 0).then_some(spec.min_workers),
            grow_after_ms: some(spec.grow_after_ms),
            spare_nodes: (spec.spare_nodes > 0).then_some(spec.spare_nodes),
            move_after_ms: some(spec.move_after_ms),
        };
        (view != ShapeView::default()).then_some(view)
    }
}

/// A group of workers that share a topology domain.
#[derive(Debug, PartialEq, Serialize, JsonSchema)]
pub struct GroupView {
    /// The number of workers in each group.
    pub workers: u32,
    /// The topology level of the domain.
    pub level: String,
    /// Whether the grouping is a preference instead of a requirement.
    pub preferred: bool,
}

/// A limit on the number of workers in one domain.
#[derive(Debug, PartialEq, Serialize, JsonSchema)]
pub struct SpreadView {
    /// The maximum number of workers in one domain.
    pub workers: u32,
    /// The topology level or the kind of failure domain.
    pub level: String,
}

/// A rule for a node label.
#[derive(Debug, PartialEq, Serialize, JsonSchema)]
pub struct LabelView {
    /// The label key.
    pub key: String,
    /// The operator: `in`, `not-in`, `exists` or `missing`.
    pub test: String,
    /// The values for `in` and `not-in`.
    pub values: Vec<String>,
}

/// A duration in the syntax of job files, for example `1h30m`.
pub(crate) fn duration_text(mut ms: u64) -> String {
    let mut text = String::new();
    for (unit, size) in
        [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)]
    {
        if ms >= size {
            text += &format!("{}{unit}", ms / size);
            ms %= size;
        }
    }
    if text.is_empty() { "0s".to_owned() } else { text }
}
