//! The job and filler specs that users submit, and the limits for each value.

use std::collections::BTreeMap;

use rowen_derive::Deserialize;
use rowen_topology::Level;
use serde::Serialize;

use crate::{
    model::{
        Earlier, FieldError, Since, Unit,
        reasons::Problem,
        rules::{Problems, bounds, first, label, length, name, process, range, text_bytes, time},
    },
    scheduler::{
        claims::LEASED_QUEUE,
        fillers::{CachedFile, Serve, Serving},
        jobs::{Control, MAIL_ONLY, Shape, Text, blobs::TEXT_BYTES},
        nodes::WHOLE_MILLI,
        pods::PodGroup,
        secrets::SecretRefs,
        steps::JobKind,
    },
};

pub(crate) const MAX_WORKERS: u32 = 16_384;
pub(crate) const MAX_GPUS: u32 = 64;
const MAX_PROCESSES: u32 = 64;
pub(crate) const MAX_PRIORITY: u32 = 1_000;
const MAX_INSTANCES: u32 = 131_072;
pub(crate) const MAX_NOTICE_MS: u64 = 3_600_000;
pub(crate) const DAY_MS: u64 = 86_400_000;
pub(crate) const MAX_DURATION_MS: u64 = 366 * DAY_MS;
/// This is a million dollars for a GPU-hour, more than any GPU earns.
pub(crate) const MAX_VALUE_MICROS: u64 = 1_000_000_000_000;
/// The text of a usual job is not longer than this: see [`JobSpec::weight`].
const USUAL_BYTES: usize = 4 << 10;
pub(crate) const MAX_MODEL_BYTES: usize = 128;
pub(crate) const MAX_PATH_BYTES: usize = 4_096;
const MAX_SLURM_BYTES: usize = 64 << 10;

/// The resources of one worker or filler instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    /// Whole GPUs of one node, up to 64. It is 0 if `gpu_milli` is given, and for a job without GPUs.
    pub gpus: u32,
    /// The required GPU model. If absent, any model is acceptable.
    pub gpu_model: Option<String>,
    /// Cores that are claimed. 0: none.
    pub cpus: u32,
    /// Memory that is claimed. 0: none.
    pub memory_mib: u64,
    /// A fraction of one GPU in thousandths, from 1 to 999. Absent for whole GPUs, and always in version 1.
    pub gpu_milli: Option<u32>,
    /// A job without GPUs may use cores and memory that are kept for GPUs, and is evicted when a gang needs them.
    /// With GPUs, only an extra replica has this flag.
    pub preemptible: bool,
}

impl Resources {
    /// Whether a fraction of one GPU is requested.
    pub fn is_share(&self) -> bool {
        self.gpu_milli.is_some()
    }

    /// Whether no GPU is requested.
    pub fn is_cpu_only(&self) -> bool {
        self.place_gpus() == 0
    }

    /// How many GPUs a place is on. For a share this is 1.
    pub fn place_gpus(&self) -> u32 {
        if self.is_share() { 1 } else { self.gpus }
    }

    /// How much of each GPU of a place is taken, in thousandths.
    pub fn taken_milli(&self) -> u32 {
        self.gpu_milli.unwrap_or(WHOLE_MILLI.into())
    }

    /// The value of each GPU of a place, if a whole GPU is worth `micros`.
    pub fn earned_micros(&self, micros: u64) -> u64 {
        let of = |milli| (u128::from(micros) * u128::from(milli) / u128::from(WHOLE_MILLI)) as u64;
        self.gpu_milli.map_or(micros, of)
    }

    fn check(&self, least_gpus: u64, found: &mut Problems) {
        if self.preemptible && !self.is_cpu_only() {
            found.check(Err(FieldError::invalid("preemptible", Problem::PreemptibleWithGpus)));
        }
        match self.gpu_milli {
            Some(milli) => {
                let most = u64::from(WHOLE_MILLI) - 1;
                found.check(range("resources.gpu_milli", milli.into(), 1, most));
                if self.gpus > 0 {
                    found.check(Err(FieldError::invalid(
                        "resources.gpu_milli",
                        Problem::FractionAndWholeGpus { gpus: self.gpus },
                    )));
                }
            }
            None => {
                found.check(range("resources.gpus", self.gpus.into(), least_gpus, MAX_GPUS.into()))
            }
        }
        if self.gpu_model.as_deref() == Some("") {
            found.check(Err(FieldError::invalid("resources.gpu_model", Problem::EmptyGpuModel)));
        }
        let model_bytes = self.gpu_model.as_ref().map_or(0, String::len);
        found.check(length("resources.gpu_model", model_bytes, MAX_MODEL_BYTES));
        found.check(range("resources.cpus", self.cpus.into(), 0, 65_536));
        found.check(bounds("resources.memory", Unit::Mib, self.memory_mib, 0, 1 << 40));
    }
}

/// How the program of a job is run. From version 3 on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunOptions {
    /// Sets the rank variables even for a single process with several GPUs.
    pub ranks: bool,
    /// The image of the container in which it runs.
    pub container: Option<String>,
    /// The file on the node into which it writes, with the patterns that Slurm has for such names.
    pub output: Option<String>,
    /// The file for standard error. If absent, the output file is used.
    pub error: Option<String>,
    /// A script, which receives the command as its arguments.
    pub script: Option<Text>,
    /// The environment from which the job was submitted: NAME=VALUE, each ended by a NUL byte.
    pub environment: Option<Text>,
    /// Variables whose values are secrets.
    pub secrets: SecretRefs,
    /// Where the command runs.
    pub kind: Since<4, JobKind>,
    /// The attributes of a job that was described with Slurm's options. Clients and agents interpret them.
    pub slurm: Since<4, BTreeMap<String, String>>,
    /// Set if the tasks hold resources for Kubernetes pods instead of running the command.
    pub pods: Since<5, Option<std::sync::Arc<PodGroup>>>,
    /// Files that the agent fetches before a task starts.
    pub cache: Since<5, Vec<CachedFile>>,
}

impl RunOptions {
    /// Whether the job has the environment and the signals of a Slurm job.
    pub fn is_slurm(&self) -> bool {
        Self::marks_slurm_job(&self.slurm)
    }

    /// Whether these attributes belong to a job that was described with Slurm's options. Any other job has none, or
    /// only those that request mail.
    pub fn marks_slurm_job(attributes: &BTreeMap<String, String>) -> bool {
        !attributes.is_empty() && !attributes.contains_key(MAIL_ONLY)
    }

    fn slurm_bytes(&self) -> usize {
        self.slurm.iter().map(|(name, value)| name.len() + value.len()).sum()
    }

    fn check(&self, found: &mut Problems) {
        found.check(length("slurm", self.slurm_bytes(), MAX_SLURM_BYTES));
        let is_invalid = |(name, value): (&String, &String)| {
            name.is_empty() || name.contains(['=', '\0']) || value.contains('\0')
        };
        if self.slurm.iter().any(is_invalid) {
            found.check(Err(FieldError::invalid("slurm", Problem::EmptyOrNul)));
        }
        let paths =
            [("container", &self.container), ("output", &self.output), ("error", &self.error)];
        for (field, text) in paths {
            let Some(text) = text else { continue };
            found.check(length(field, text.len(), MAX_PATH_BYTES));
            if text.is_empty() || text.contains('\0') {
                found.check(Err(FieldError::invalid(field, Problem::EmptyOrNul)));
            }
        }
        for (field, text) in [("script", &self.script), ("environment", &self.environment)] {
            let Some(Text::Whole(text)) = text else { continue };
            found.check(length(field, text.len(), TEXT_BYTES));
        }
        if let Some(Text::Whole(script)) = &self.script
            && (script.is_empty() || script.contains('\0'))
        {
            found.check(Err(FieldError::invalid("script", Problem::BinaryScript)));
        }
    }
}

/// A training job: a gang of equal workers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSpec {
    /// A label for people. It need not be unique.
    pub name: String,
    /// The tenant that pays.
    pub tenant: String,
    /// The queue in which it waits.
    pub queue: String,
    /// The priority, 0 to 1000. Jobs of higher priority go first.
    pub priority: u32,
    /// How many tasks the gang has, 1 to 16,384.
    pub workers: u32,
    /// How many processes each task has. WORLD_SIZE is `workers` times this.
    pub processes_per_worker: u32,
    /// The resources of each worker.
    pub resources: Resources,
    /// All workers must be inside one domain of this level.
    pub required: Option<Level>,
    /// All workers are inside one domain of this level if that is possible.
    pub preferred: Option<Level>,
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Variables that are added to the environment of the tasks.
    pub env: BTreeMap<String, String>,
    /// The working directory. If absent, it is the task's own directory.
    pub working_dir: Option<String>,
    /// The time limit, which counts from when all tasks are running.
    pub time_limit_ms: Option<u64>,
    /// The grace period between SIGTERM and SIGKILL.
    pub notice_ms: u64,
    /// How often the job is started again after it has failed by itself.
    pub restarts: u32,
    /// The interval between the program's checkpoints, if it writes any.
    pub checkpoint_interval_ms: Option<u64>,
    /// Additional placement constraints. Version 1 supports none: see [`Shape::is_plain`].
    pub shape: Shape,
    /// The job's user: read it with [`crate::Cluster::user_of_job`]. Apply takes this from the principal, and ignores what
    /// is given here. It is empty before version 3.
    pub user: String,
    /// How its program is run.
    pub run: Box<RunOptions>,
    /// When it may start, and what happens at its time limit.
    pub control: Box<Control>,
    /// A tenant that the submitter named but does not belong to. Unless it names a team, it is only an accounting label.
    pub account: Since<4, Option<String>>,
    /// The team that is charged. If a new job names none, apply chooses one of its user's teams.
    pub team: Since<8, Option<String>>,
}

impl JobSpec {
    /// The tenant of a job that has none.
    pub const NO_TENANT: &str = "default";

    /// The name under which the job's usage is reported. A tenant cannot move its usage elsewhere with a label.
    pub fn accounted_to(&self) -> &str {
        let label = self.account.as_ref().filter(|_| self.tenant == JobSpec::NO_TENANT);
        label.unwrap_or(&self.tenant)
    }

    /// Whether `name` selects the job in a filter by tenant.
    pub fn is_listed_under(&self, name: &str) -> bool {
        // The team `default` has the name that stands for no tenant.
        (self.team.is_none() && self.accounted_to() == name)
            || [&*self.account, &*self.team].iter().any(|own| own.as_deref() == Some(name))
    }

    /// Its script, and the environment that it brought along.
    pub(crate) fn texts(&self) -> impl Iterator<Item = &Text> {
        self.run.script.iter().chain(&self.run.environment)
    }

    pub(crate) fn texts_mut(&mut self) -> impl Iterator<Item = &mut Text> {
        let run = &mut *self.run;
        run.script.iter_mut().chain(&mut run.environment)
    }

    /// The first rule for jobs that it breaks.
    pub fn validate(&self) -> Result<(), FieldError> {
        first(self.problems())
    }

    /// Every rule for jobs that it breaks.
    pub fn problems(&self) -> Vec<FieldError> {
        self.problems_in(u32::MAX)
    }

    /// The first rule that it breaks in a cluster of this version.
    pub(crate) fn validate_in(&self, version: u32) -> Result<(), FieldError> {
        first(self.problems_in(version))
    }

    pub(crate) fn problems_in(&self, version: u32) -> Vec<FieldError> {
        let mut found = Problems::default();
        found.check(label("name", &self.name, version));
        found.check(name("tenant", &self.tenant));
        found.check(self.account.iter().try_for_each(|account| name("tenant", account)));
        found.check(self.team.iter().try_for_each(|team| name("team", team)));
        if !self.is_leased() {
            found.check(name("queue", &self.queue));
        } else if self.shape.spares > 0
            || self.shape.nodes.exclusive.is_some_and(|level| level != Level::Node)
        {
            found.check(Err(FieldError::invalid("queue", Problem::UnsupportedOnLease)));
        }
        found.check(range("priority", self.priority.into(), 0, MAX_PRIORITY.into()));
        found.check(range("workers", self.workers.into(), 1, MAX_WORKERS.into()));
        let processes = self.processes_per_worker.into();
        found.check(range("processes_per_worker", processes, 1, MAX_PROCESSES.into()));
        if self.roles().is_none() {
            self.resources.check((!Earlier::CpuJobs.is_in(version)).into(), &mut found);
            self.check_cpu_only(&mut found);
        }
        self.control.check(self, &mut found);
        found.check(self.check_share());
        found.check(self.check_levels());
        let program =
            (self.run.script.is_none() && self.roles().is_none()).then_some(&self.command[..]);
        process(program, &self.env, self.working_dir.as_deref(), version, &mut found);
        self.run.check(&mut found);
        self.run.check_files(version, &mut found);
        self.run.secrets.check(&self.env, &mut found);
        found.check(time("time_limit", self.time_limit_ms.unwrap_or(0), 0, MAX_DURATION_MS));
        found.check(time("notice", self.notice_ms, 0, MAX_NOTICE_MS));
        found.check(range("restarts", self.restarts.into(), 0, 1_000));
        let interval_ms = self.checkpoint_interval_ms.unwrap_or(0);
        found.check(time("checkpoint_interval", interval_ms, 0, MAX_DURATION_MS));
        self.shape.check(self, &mut found);
        self.check_roles(version, &mut found);
        found.all()
    }

    fn check_levels(&self) -> Result<(), FieldError> {
        if let (Some(required), Some(preferred)) = (self.required, self.preferred)
            && preferred < required
        {
            return Err(FieldError::invalid(
                "topology.preferred",
                Problem::PreferredCoarserThanRequired { preferred, required },
            ));
        }
        let (workers, gpus) = (self.workers, self.resources.gpus);
        if self.required == Some(Level::Node) && workers.saturating_mul(gpus) > MAX_GPUS {
            return Err(FieldError::invalid(
                "topology.required",
                Problem::JobExceedsNode { workers, gpus },
            ));
        }
        Ok(())
    }

    /// For how many jobs this one counts where the number of jobs is limited. A job with long texts counts for several,
    /// because the state keeps all of them.
    pub(crate) fn weight(&self) -> u64 {
        let texts =
            text_bytes(&self.command, &self.env) + self.run.slurm_bytes() + self.run.cache_bytes();
        1 + ((texts + self.shape.nodes.len_bytes() + self.control.len_bytes()) / USUAL_BYTES) as u64
    }

    /// Whether only the first worker runs the command.
    pub fn runs_once(&self) -> bool {
        *self.run.kind != JobKind::Gang
    }

    /// Whether a signal reaches either the batch script or the steps, and never both.
    pub(crate) fn has_slurm_signals(&self) -> bool {
        self.runs_once() && self.run.is_slurm()
    }

    /// Whether it runs on the nodes that its tenant has leased.
    pub fn is_leased(&self) -> bool {
        self.queue == LEASED_QUEUE
    }

    /// The placement of jobs without GPUs supports only a required level and a limit for each node.
    fn check_cpu_only(&self, found: &mut Problems) {
        if !self.resources.is_cpu_only() {
            return;
        }
        let shape = &self.shape;
        for (field, is_given) in [
            ("topology.groups", !shape.groups.is_empty()),
            ("topology.preferred", self.preferred.is_some()),
            ("topology.spread", shape.spread.iter().any(|spread| spread.level != Level::Node)),
            ("min_workers", shape.min_workers.is_some()),
            ("move_after", shape.move_after_ms.is_some()),
            ("nodes.exclusive", shape.nodes.exclusive.is_some()),
            ("nodes.preferred", !shape.nodes.preferred.is_empty()),
            ("nodes.spares", shape.spares > 0),
        ] {
            if is_given {
                found.check(Err(FieldError::invalid(field, Problem::NeedsGpus)));
            }
        }
        if self.resources.preemptible && self.workers > 1 {
            found.check(Err(FieldError::invalid("preemptible", Problem::PreemptibleGang)));
        }
    }

    /// Only a single-worker job can request a fraction. The workers of a gang wait for each other, so on shared GPUs
    /// they would also wait for other jobs.
    fn check_share(&self) -> Result<(), FieldError> {
        if !self.resources.is_share() {
            return Ok(());
        }
        if self.workers > 1 {
            return Err(FieldError::invalid(
                "resources.gpu_milli",
                Problem::FractionForGang { workers: self.workers },
            ));
        }
        if self.shape.nodes.exclusive.is_some() {
            return Err(FieldError::invalid("resources.gpu_milli", Problem::FractionWithExclusive));
        }
        if self.shape.spares > 0 {
            return Err(FieldError::invalid("resources.gpu_milli", Problem::FractionWithSpares));
        }
        Ok(())
    }
}

/// How to find out whether an instance is ready.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// The path for which a GET request must return a 2xx status. If absent, a TCP connection is enough.
    pub http_path: Option<String>,
    /// The port to probe. If absent, it is the task's own port.
    pub port: Option<u16>,
    /// The time between two tries.
    pub period_ms: u64,
    /// A command that has to end with 0. If there is one, it takes the place of the request to a port.
    pub exec: Vec<String>,
}

impl Probe {
    pub(crate) fn check(&self, field: &str, found: &mut Problems) {
        found.check(time(&format!("{field}.period"), self.period_ms, 10, 600_000));
        if !self.http_path.as_deref().unwrap_or("/").starts_with('/') {
            found.check(Err(FieldError::invalid(
                &format!("{field}.http"),
                Problem::RelativeProbePath,
            )));
        }
        let words = self.exec.iter().chain(&self.http_path);
        found.check(length(field, words.map(String::len).sum(), MAX_PATH_BYTES));
    }
}

/// A preemptible inference deployment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FillerSpec {
    /// Its name, which no other filler has.
    pub name: String,
    /// The tenant that the filler belongs to.
    pub tenant: String,
    /// The model that it serves. This is only a label.
    pub model: String,
    /// The resources of each worker of an instance.
    pub resources: Resources,
    /// These instances start before any filler exceeds its minimum.
    pub min_instances: u32,
    /// There are never more instances than this.
    pub max_instances: u32,
    /// The value of an instance's GPU-hour, in micro-dollars.
    pub value_micros: u64,
    /// The time from the start of an instance until it earns.
    pub warm_up_ms: u64,
    /// The time from the eviction of an instance to SIGKILL.
    pub notice_ms: u64,
    /// The first part of the notice, before SIGTERM: the instance is off the ready list, but still answers.
    pub withdraw_ms: u64,
    /// The readiness probe. Without it, an instance is ready as soon as it is running.
    pub readiness: Option<Probe>,
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Variables that are added to the environment of the instances.
    pub env: BTreeMap<String, String>,
    /// The working directory. If absent, it is the task's own directory.
    pub working_dir: Option<String>,
    /// Instances beyond the minimum start only on GPUs that no gang has used for this long, which trades idle time for
    /// fewer evictions. From version 2.
    pub settle_ms: u64,
    /// After this many evictions within an hour, only the minimum is started for a while. If absent, there is no limit.
    /// From version 2.
    pub evictions_per_h: Option<u32>,
    /// Sets the rank variables for an instance, from version 3.
    pub ranks: bool,
    /// The image of the container in which the instances run. From version 3 on.
    pub container: Option<String>,
    /// The placement and serving settings, from version 3.
    pub serving: Box<Serving>,
}

impl FillerSpec {
    /// Whether instances have to be replaced when the filler is deployed again with the other specification.
    pub(crate) fn runs_differently(&self, other: &FillerSpec) -> bool {
        self.command != other.command
            || self.env != other.env
            || self.working_dir != other.working_dir
            || self.resources != other.resources
            || self.readiness != other.readiness
            || self.tenant != other.tenant
            || self.model != other.model
            || self.ranks != other.ranks
            || self.container != other.container
            || self.serving.labels != other.serving.labels
            || self.serving.gang != other.serving.gang
            || self.serving.cache != other.serving.cache
            || self.serving.secrets != other.serving.secrets
            || self.serving.pods.is_some() != other.serving.pods.is_some()
            || self.serving.restarted != other.serving.restarted
            || self.serving.signals_main_only != other.serving.signals_main_only
            || self.serving.serve.as_ref().map(Serve::identity)
                != other.serving.serve.as_ref().map(Serve::identity)
            || self.serving.patience.failures != other.serving.patience.failures
            || self.serving.patience.timeout_ms != other.serving.patience.timeout_ms
    }

    /// How long a node must stay available, so that an instance serves for at least as long as it warms up.
    pub fn shortest_stay_ms(&self, warm_up_ms: u64) -> u64 {
        self.notice_ms + 2 * warm_up_ms
    }

    /// The first rule for fillers that it breaks.
    pub fn validate(&self) -> Result<(), FieldError> {
        first(self.problems())
    }

    /// Every rule for fillers that it breaks.
    pub fn problems(&self) -> Vec<FieldError> {
        self.problems_in(u32::MAX)
    }

    /// The first rule that it breaks in a cluster of this version.
    pub(crate) fn validate_in(&self, version: u32) -> Result<(), FieldError> {
        first(self.problems_in(version))
    }

    fn problems_in(&self, version: u32) -> Vec<FieldError> {
        let mut found = Problems::default();
        found.check(name("name", &self.name));
        found.check(name("tenant", &self.tenant));
        if self.model.len() > 256 {
            found.check(Err(FieldError::invalid("model", Problem::ModelNameTooLong)));
        }
        self.resources.check(1, &mut found);
        found.check(range("instances.max", self.max_instances.into(), 1, MAX_INSTANCES.into()));
        let most = self.max_instances.into();
        found.check(range("instances.min", self.min_instances.into(), 0, most));
        let value = self.value_micros;
        found.check(bounds("value_per_gpu_hour", Unit::MicroDollar, value, 0, MAX_VALUE_MICROS));
        found.check(time("warm_up", self.warm_up_ms, 0, DAY_MS));
        found.check(time("notice", self.notice_ms, 0, MAX_NOTICE_MS));
        found.check(time("withdraw", self.withdraw_ms, 0, self.notice_ms));
        found.check(time("settle", self.settle_ms, 0, DAY_MS));
        let evictions = self.evictions_per_h.unwrap_or(0);
        found.check(range("evictions_per_hour", evictions.into(), 0, 1_000));
        if let Some(probe) = &self.readiness {
            probe.check("readiness", &mut found);
        }
        self.serving.check(version, &mut found);
        self.serving.gang.iter().for_each(|gang| gang.check(self, &mut found));
        if let Some(serve) = &*self.serving.serve {
            serve.check(self, &mut found);
        }
        self.serving.secrets.check(&self.env, &mut found);
        process(Some(&self.command), &self.env, self.working_dir.as_deref(), version, &mut found);
        found.all()
    }
}
