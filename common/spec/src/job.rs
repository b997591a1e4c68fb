//! Defines the job file read by `rowen submit`, and converts it to a `JobSpec`.

use std::collections::BTreeMap;
use std::path::Path;

use jiff::tz::TimeZone;
use rowen_api::v1::JobSpec;
use rowen_convert::{DEFAULT_NOTICE_MS, job_spec_from_proto};
use schemars::JsonSchema;
use serde::Deserialize;

use super::cache::CacheFiles;
use super::control::{self, Commas, OnTimeLimit};
use super::moment::Moment;
use super::progress::ProgressFile;
use super::resources::ResourcesFile;
use super::roles::{self, RoleFile};
use super::shape::{NodesFile, TopologyFile, fill_in};
use super::values::{Command, LABEL_PATTERN, Millis, NAME_PATTERN};
use super::variables::{self, EnvValue};
use super::{FileError, Kind, Problem, Source, empty, now_ms, zeros};

/// A job: workers that start together or not at all.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Job", extend("if" = {"required": ["roles"]}, "else" = {"required": ["command"]}))]
pub struct JobFile {
    /// Name of the job. It does not have to be unique.
    #[schemars(regex(pattern = LABEL_PATTERN))]
    name: String,
    /// Where the command runs.
    #[serde(default)]
    kind: JobKind,
    /// Tenant that the job is billed to.
    #[serde(default = "default_word")]
    #[schemars(regex(pattern = NAME_PATTERN))]
    tenant: String,
    /// Team that the job is charged to. By default, it is your default team.
    #[schemars(regex(pattern = NAME_PATTERN))]
    team: Option<String>,
    /// Queue to submit to. By default, it is the team's queue, or else `default`.
    #[schemars(regex(pattern = NAME_PATTERN))]
    queue: Option<String>,
    /// Priority from 0 to 1000. Higher priorities are scheduled first.
    #[serde(default = "default_priority")]
    #[schemars(range(min = 0, max = 1000))]
    priority: u32,
    /// Number of workers. Each worker is one task on one node.
    #[serde(default = "one")]
    #[schemars(range(min = 1, max = 16384))]
    workers: u32,
    /// Number of processes per worker. WORLD_SIZE is `workers` multiplied by this number.
    #[serde(default = "one")]
    #[schemars(range(min = 1, max = 64))]
    processes_per_worker: u32,
    /// Resources for each worker.
    #[serde(default)]
    resources: ResourcesFile,
    /// Minimum number of workers with which the job may start. It can grow later. Default: all workers.
    #[serde(default)]
    #[schemars(range(min = 1, max = 16384))]
    min_workers: Option<u32>,
    /// Minimum time that an attempt with fewer than all workers runs before a larger attempt replaces it. With 0s, the
    /// job never grows. Default: 10m.
    #[serde(default)]
    grow_after: Option<Millis>,
    /// After the job has run this long, it may be stopped with its grace period and restarted elsewhere immediately, to
    /// make room for another gang. By default, it is never moved.
    #[serde(default)]
    move_after: Option<Millis>,
    /// Topology constraints for the workers.
    #[serde(default)]
    topology: TopologyFile,
    /// Constraints on the nodes that run the workers.
    #[serde(default)]
    nodes: NodesFile,
    /// Command for each worker: a list of arguments, or a string to run with `sh -c`. Required unless each role has one.
    #[serde(default)]
    command: Option<Command>,
    /// Parts of the job that have their own sizes and commands. They replace `workers` and `resources`.
    #[serde(default)]
    #[schemars(length(max = 16))]
    roles: Vec<RoleFile>,
    /// Roles that must finish for the job to complete. The others are then stopped. Default: all roles.
    #[serde(default)]
    until: Option<Commas>,
    /// Requeue the whole job if a role has fewer replicas than it needs for this long. Default: 10m.
    #[serde(default)]
    below_min: Option<Millis>,
    /// Container image to run the tasks in, in the syntax of the node's container runtime. Default: no container.
    #[serde(default)]
    container: Option<String>,
    /// File on the node that receives task output, in addition to the logs that `rowen logs` prints. A relative path is
    /// resolved against `working_dir`. As in Slurm, `%j` is the job ID, `%x` the job name, `%t` the rank and `%N` the
    /// node.
    #[serde(default)]
    output: Option<String>,
    /// File on the node that receives standard error. Default: the `output` file.
    #[serde(default)]
    error: Option<String>,
    /// Set RANK, WORLD_SIZE and related variables even for a single process with several GPUs. Most frameworks then
    /// assume that they run as one of several processes.
    #[serde(default)]
    ranks: bool,
    /// Environment variables for each task. Values are not expanded. Use `{secret: NAME}` for the value of a secret.
    #[serde(default)]
    env: BTreeMap<String, EnvValue>,
    /// Working directory of the tasks. A relative path is resolved against the directory in which you run `rowen
    /// submit`, which is also the default. `~` is the home directory of the user that the tasks run as.
    #[serde(default)]
    working_dir: Option<String>,
    /// Maximum run time. Default: no limit.
    #[serde(default)]
    time_limit: Option<Millis>,
    /// Grace period between SIGTERM and SIGKILL when the job is preempted. Default: 2m.
    #[serde(default)]
    notice: Option<Millis>,
    /// Grace period of the remaining workers after a crash, a hang or the loss of a node. If it is longer than `notice`,
    /// `notice` applies. Default: `notice` if you set that, and otherwise the cluster's default (10s in a new cluster).
    #[serde(default)]
    failure_notice: Option<Millis>,
    /// How long the tasks keep running on a node that is cut off, in addition to the heartbeat timeout. A restart after
    /// a node failure takes that much longer. The queue must allow it. Default: 0s on one node, and the cluster's
    /// default (45s in a new cluster) on several nodes.
    #[serde(default)]
    tolerance: Option<Millis>,
    /// Files to cache on each node before the tasks start, such as data or a checkpoint. They appear in $ROWEN_CACHE.
    #[serde(default)]
    cache: CacheFiles,
    /// Number of times to restart the job after it fails. Preemptions do not count.
    #[serde(default)]
    #[schemars(range(max = 1000))]
    restarts: u32,
    /// Reset the counts of failures and hangs whenever the job reports a checkpoint, so that `restarts` and
    /// `progress.restarts` limit only the restarts without progress.
    #[serde(default)]
    checkpoint_resets_restarts: bool,
    /// Let everybody who can view the job read its logs. By default, only you and operators can.
    #[serde(default)]
    share_logs: bool,
    /// Give each worker a free port in $ROWEN_PORT, for a server such as Jupyter. `rowen port-forward` finds it.
    #[serde(default)]
    port: bool,
    /// How long each attempt may leave its GPUs idle, for example to load data, before the queue's idle limits begin to
    /// count. The queue sets the maximum.
    idle_start: Option<Millis>,
    /// The job saves a checkpoint within its grace period, and resumes from it. Rowen may then move it, or start it early on
    /// GPUs that are reserved for another job. The default depends on the queue, and is usually false.
    #[serde(default)]
    checkpoint_on_notice: Option<bool>,
    /// Interval at which the job writes checkpoints, which determines how much work a preemption loses.
    #[serde(default)]
    checkpoint_interval: Option<Millis>,
    /// Restart the job if it stops making progress. By default, a job is never treated as hung.
    #[serde(default)]
    progress: Option<ProgressFile>,
    /// Action to take at the time limit. With `requeue`, the job continues in a new attempt.
    #[serde(default)]
    on_time_limit: OnTimeLimit,
    /// Let the job restart in another site than the one where it ran. Its data must be available there.
    #[serde(default)]
    any_site: bool,
    /// Signal to send before the time limit so that the command can save its work, for example `USR1@120s`. Use
    /// `children:USR1@120s` to send it to the command's child processes.
    #[serde(default)]
    signal: Option<String>,
    /// Run one array task for each of these indexes, for example `1-200`, `1,3,5` or `1-7:2`. Append `%10` to run at
    /// most 10 at once.
    #[serde(default)]
    array: Option<Commas>,
    /// Dependencies on other jobs: `ok:JOB`, `any:JOB`, `not-ok:JOB`, `started:JOB`, `same:ARRAY` or `singleton`. If
    /// you separate them with `?` instead of commas, one satisfied dependency is enough.
    #[serde(default)]
    after: Option<Commas>,
    /// Keep the job queued if its dependencies can no longer be met. By default, the job is canceled.
    #[serde(default)]
    keep_waiting: bool,
    /// Earliest start time, for example `22:00` (UTC), `22:00[Europe/Berlin]`, `2027-01-31T22:00` or `+2h`.
    #[serde(default)]
    begin: Option<String>,
    /// Submit the job on hold. Use `rowen job release` to allow it to start.
    #[serde(default)]
    hold: bool,
    /// Whether a job without GPUs may borrow the cores and memory of idle GPUs, and be preempted when a gang
    /// needs them. By default, it borrows them only if it would otherwise wait.
    #[serde(default)]
    preemptible: Option<bool>,
}

/// Where a job's command runs.
#[derive(Debug, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum JobKind {
    /// On every worker. This is the default.
    #[default]
    Gang,
    /// Once, on the first worker. Use `rowen step` to start processes on the other workers.
    Batch,
}

fn default_word() -> String {
    "default".to_owned()
}

fn default_priority() -> u32 {
    50
}

fn one() -> u32 {
    1
}

impl JobFile {
    /// The job that `source` describes, every limit checked. Relative folders start at `cwd`.
    pub fn spec(source: &Source, cwd: &Path) -> Result<JobSpec, FileError> {
        let file: JobFile = source.decode_as(Kind::Job)?;
        if file.command.is_none() && file.roles.is_empty() {
            return Err(source.error(vec![Problem::new("command", crate::explain::MISSING)]));
        }
        let own = file.problems();
        let mut spec = file.message(source, cwd).map_err(|problem| source.error(vec![problem]))?;
        if let Some(script) = source.script() {
            script.complete(&mut spec, cwd, |key| source.is_overridden(key));
        }
        let mut checked = spec.clone();
        if source.script().is_some() {
            // What runs is the script, and the command only its arguments: there may be none.
            checked.command.insert(0, "script".to_owned());
        }
        source.checked(own, job_spec_from_proto(checked), |spec| spec.problems())?;
        Ok(spec)
    }

    /// What is wrong with the file, and would not be seen in what it becomes.
    fn problems(&self) -> Vec<Problem> {
        let ms = |value: Option<Millis>| value.map(|ms| ms.0);
        let mut problems = zeros(&[
            ("resources.gpu_milli", self.resources.gpu_milli.map(u64::from)),
            ("min_workers", self.min_workers.map(u64::from)),
            ("time_limit", ms(self.time_limit)),
            ("move_after", ms(self.move_after)),
            (
                "progress.diagnostic_timeout",
                self.progress.as_ref().and_then(|own| ms(own.diagnostic_timeout)),
            ),
            ("checkpoint_interval", ms(self.checkpoint_interval)),
            ("topology.locality_wait", ms(self.topology.locality_wait)),
        ]);
        if self.grow_after.is_some() && self.min_workers.is_none() {
            let text = "requires min_workers; add min_workers, or remove this key";
            problems.push(Problem::new("grow_after", text));
        }
        problems.extend(empty(&[
            ("container", &self.container),
            ("output", &self.output),
            ("error", &self.error),
            ("array", &self.array.as_ref().map(Commas::text)),
            ("nodes.only", &self.nodes.only.as_ref().map(Commas::text)),
        ]));
        problems.extend(self.nodes.problems());
        problems.extend(self.role_problems());
        problems
    }

    fn role_problems(&self) -> Vec<Problem> {
        let (keys, text): (&[(&str, bool)], _) = match self.roles.is_empty() {
            true => (
                &[("until", self.until.is_some()), ("below_min", self.below_min.is_some())],
                "requires roles; remove this key",
            ),
            false => (
                &[
                    ("workers", self.workers != 1),
                    ("processes_per_worker", self.processes_per_worker != 1),
                    ("resources", self.resources != ResourcesFile::default()),
                ],
                "cannot apply to a whole job with roles; set it for each role",
            ),
        };
        let misplaced =
            keys.iter().filter(|(_, is_set)| *is_set).map(|(key, _)| Problem::new(*key, text));
        misplaced
            .chain(roles::problems(
                &self.roles,
                self.until.as_ref().filter(|_| !self.roles.is_empty()),
            ))
            .collect()
    }

    fn message(self, source: &Source, cwd: &Path) -> Result<JobSpec, Problem> {
        let text = |list: &Option<Commas>| list.as_ref().map(Commas::text).unwrap_or_default();
        let of = |key: &'static str| move |text: String| Problem::new(key, text);
        let any_dependency = text(&self.after).contains('?');
        let after = self.after.map(|after| control::dependencies(&after.text(), "ok"));
        let warning =
            self.signal.as_deref().map(control::warning).transpose().map_err(of("signal"))?;
        let begin = self.begin.map(|begin| begin_moment(&begin, source));
        let [env, secrets] = variables::split(self.env);
        // A script's `--signal` can set `notice`, but that is no choice of a grace period for failures.
        let has_own_notice =
            self.notice.is_some() && (source.script().is_none() || source.is_overridden("notice"));
        let mut spec = JobSpec {
            resources: Some(self.resources.message()),
            name: self.name,
            kind: if self.kind == JobKind::Batch { "batch" } else { "" }.to_owned(),
            tenant: self.tenant,
            team: self.team.unwrap_or_default(),
            queue: self.queue.unwrap_or_default(),
            priority: self.priority,
            // A cluster that does not know roles then rejects the job, instead of running a single gang.
            workers: if self.roles.is_empty() { self.workers } else { 0 },
            roles: roles::messages(self.roles, self.until.as_ref()),
            below_min_ms: self.below_min.map(|limit| limit.0),
            processes_per_worker: self.processes_per_worker,
            command: self.command.map(|command| command.0).unwrap_or_default(),
            env,
            secrets,
            working_dir: absolute(self.working_dir.as_deref(), cwd)?,
            time_limit_ms: self.time_limit.map_or(0, |limit| limit.0),
            notice_ms: Some(self.notice.map_or(DEFAULT_NOTICE_MS, |notice| notice.0)),
            failure_notice_ms: self.failure_notice.map(|notice| notice.0),
            uses_default_failure_notice: self.failure_notice.is_none() && !has_own_notice,
            no_tolerance: self.tolerance.is_some_and(|tolerance| tolerance.0 == 0),
            share_logs: self.share_logs,
            port: self.port,
            idle_start_ms: self.idle_start.map_or(0, |start| start.0),
            checkpoint_resets_restarts: self.checkpoint_resets_restarts,
            checkpoint_on_notice: self.checkpoint_on_notice,
            tolerance_ms: self.tolerance.map_or(0, |tolerance| tolerance.0),
            restarts: self.restarts,
            cache: self.cache.message(cwd, source.origin())?,
            progress: self.progress.map(ProgressFile::message),
            checkpoint_interval_ms: self.checkpoint_interval.map_or(0, |interval| interval.0),
            move_after_ms: self.move_after.map_or(0, |after| after.0),
            ranks: self.ranks,
            container: self.container.unwrap_or_default(),
            output: self.output.unwrap_or_default(),
            error: self.error.unwrap_or_default(),
            array: text(&self.array),
            after: after.transpose().map_err(of("after"))?.unwrap_or_default(),
            any_dependency,
            keep_waiting: self.keep_waiting,
            begin_ms: begin.transpose().map_err(of("begin"))?.map_or(0, |begin| begin.unix_ms),
            held: self.hold,
            any_site: self.any_site,
            requeue_at_limit: self.on_time_limit == OnTimeLimit::Requeue,
            signal: warning.map(|(signal, _)| signal),
            signal_before_ms: warning.map_or(0, |(_, before_ms)| before_ms),
            only_nodes: text(&self.nodes.only),
            exclude_nodes: text(&self.nodes.exclude),
            preemptible: self.preemptible == Some(true),
            never_preemptible: self.preemptible == Some(false),
            ..JobSpec::default()
        };
        fill_in(&mut spec, &self.topology, &self.nodes, (self.min_workers, self.grow_after));
        Ok(spec)
    }
}

/// Removes the script and the exported environment from a job. They do not affect placement, so a plan omits them.
pub fn plan_spec(spec: JobSpec) -> JobSpec {
    let command = match spec.script.is_empty() {
        true => spec.command,
        false => vec!["script".to_owned()],
    };
    JobSpec { command, script: String::new(), environment: BTreeMap::new(), ..spec }
}

/// Parses `begin`. As in Slurm, an `#SBATCH` line uses the user's time zone. Files and options use UTC.
fn begin_moment(text: &str, source: &Source) -> Result<Moment, String> {
    let is_of_script = source.script().is_some() && !source.is_overridden("begin");
    let zone = if is_of_script { source.origin().zone() } else { TimeZone::UTC };
    let own = Moment::parse_in(text, now_ms(), &zone, source.origin());
    if own.is_ok() || !is_of_script {
        return own;
    }
    let unix_ms =
        crate::sbatch::moment(text, &jiff::Timestamp::now().to_zoned_datetime(zone), false)?;
    Ok(Moment { unix_ms, zone: None })
}

/// The folder as it is sent: absolute, `cwd` where none was named, as Slurm has it. `~` is the home of the user as whom the task runs, which
/// its node knows.
pub(super) fn absolute(folder: Option<&str>, cwd: &Path) -> Result<String, Problem> {
    if let Some(home) = folder.filter(|folder| *folder == "~" || folder.starts_with("~/")) {
        return Ok(home.to_owned());
    }
    let folder = folder.map_or_else(|| cwd.to_path_buf(), |folder| cwd.join(folder));
    let unusable =
        || Problem::new("working_dir", "the path is not valid UTF-8; rename the directory");
    let text = folder.to_str().ok_or_else(unusable)?;
    let text = text.trim_end_matches("/.");
    Ok(if text.is_empty() && folder.has_root() { "/" } else { text }.to_owned())
}
