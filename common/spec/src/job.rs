//! Defines the job file read by `rowen submit`, and converts it to a `JobSpec`.

use std::collections::BTreeMap;
use std::path::Path;

use rowen_api::v1::JobSpec;
use rowen_client::now_ms;
use rowen_server::convert::job_spec_from_proto;
use schemars::JsonSchema;
use serde::Deserialize;

use super::control::{self, Commas, OnTimeLimit};
use super::moment::Moment;
use super::resources::ResourcesFile;
use super::shape::{NodesFile, TopologyFile, fill_in};
use super::values::{Command, LABEL_PATTERN, Millis, NAME_PATTERN};
use super::variables::{self, EnvValue};
use super::{FileError, Kind, Problem, Source, empty, zeros};

/// A training job: a gang of equal workers that start together or not at all.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Job")]
pub(crate) struct JobFile {
    /// A label for people; need not be unique.
    #[schemars(regex(pattern = LABEL_PATTERN))]
    name: String,
    /// Who pays.
    #[serde(default = "default_word")]
    #[schemars(regex(pattern = NAME_PATTERN))]
    tenant: String,
    /// Where it waits.
    #[serde(default = "default_word")]
    #[schemars(regex(pattern = NAME_PATTERN))]
    queue: String,
    /// Higher goes first.
    #[serde(default = "default_priority")]
    #[schemars(range(min = 0, max = 1000))]
    priority: u32,
    /// How many workers the gang has; each is one task on one node.
    #[serde(default = "one")]
    #[schemars(range(min = 1, max = 16384))]
    workers: u32,
    /// Processes that each worker starts by itself: WORLD_SIZE is workers times this.
    #[serde(default = "one")]
    #[schemars(range(min = 1, max = 64))]
    processes_per_worker: u32,
    /// What each worker needs.
    #[serde(default)]
    resources: ResourcesFile,
    /// It may start with as few, and grow later. Left out: with all workers or not at all.
    #[serde(default)]
    #[schemars(range(min = 1, max = 16384))]
    min_workers: Option<u32>,
    /// An attempt with fewer than all workers runs at least so long before a larger one takes its
    /// place; 0s: it never does. Left out: 10m.
    #[serde(default)]
    grow_after: Option<Millis>,
    /// It may be stopped, with its notice, and started elsewhere at once so that another gang fits, no
    /// sooner than this after it came up. Left out: it is never moved.
    #[serde(default)]
    move_after: Option<Millis>,
    /// How close together the workers must be.
    #[serde(default)]
    topology: TopologyFile,
    /// On which nodes they may be.
    #[serde(default)]
    nodes: NodesFile,
    /// What each worker runs: a list of words, or one line for `sh -c`.
    command: Command,
    /// The image of the container in which the tasks run, as the node's container runtime names it.
    /// Left out: none.
    #[serde(default)]
    container: Option<String>,
    /// File on the node to which the tasks write, beside the logs that `rowen logs` prints. A relative
    /// one starts in working_dir. `%j` is the job's id, `%x` its name, `%t` the rank, `%N` the node, as
    /// Slurm has it.
    #[serde(default)]
    output: Option<String>,
    /// The same for standard error. Left out: it goes where output goes.
    #[serde(default)]
    error: Option<String>,
    /// Set RANK, WORLD_SIZE and the like also for a single process with several GPUs, which most
    /// frameworks then take for one of several processes.
    #[serde(default)]
    ranks: bool,
    /// Added to the environment of each task.
    #[serde(default)]
    env: BTreeMap<String, EnvValue>,
    /// Where the tasks run; a relative one starts at the folder `rowen submit` ran in, which is
    /// also the default. `~` is the home of the user as whom they run.
    #[serde(default)]
    working_dir: Option<String>,
    /// The job is ended after running this long. Left out: no limit.
    #[serde(default)]
    time_limit: Option<Millis>,
    /// How long tasks have between SIGTERM and SIGKILL when the job must make room.
    #[serde(default = "default_notice")]
    notice: Millis,
    /// How often the job is started again after it failed by itself. Making room never counts.
    #[serde(default)]
    #[schemars(range(max = 1000))]
    restarts: u32,
    /// How often the job writes a checkpoint: what an eviction would lose.
    #[serde(default)]
    checkpoint_interval: Option<Millis>,
    /// What happens at the time limit. `requeue` makes a chain of runs of one job.
    #[serde(default)]
    on_time_limit: OnTimeLimit,
    /// A signal that tells the command to save its work, and how long before the time limit it comes:
    /// `USR1@120s`. `children:USR1@120s` sends it to the processes that the command has started.
    #[serde(default)]
    signal: Option<String>,
    /// Run one task for each of these indexes: `1-200`, `1,3,5`, `1-7:2`. `%10` behind them runs 10 at once.
    #[serde(default)]
    array: Option<Commas>,
    /// Start only after other jobs: `ok:JOB`, `any:JOB`, `not-ok:JOB`, `started:JOB`, `same:ARRAY`.
    #[serde(default)]
    after: Option<Commas>,
    /// Stay in the queue if `after` can no longer be met. Left out: the job is cancelled then.
    #[serde(default)]
    keep_waiting: bool,
    /// Start no earlier: `22:00` (UTC), `22:00[Europe/Berlin]`, `2027-01-31T22:00`, `+2h`.
    #[serde(default)]
    begin: Option<String>,
    /// Start only after `rowen job release`.
    #[serde(default)]
    hold: bool,
    /// Whether a job without GPUs may borrow the cores and memory of idle GPUs, and be preempted when a gang
    /// needs them. By default, it borrows them only if it would otherwise wait.
    #[serde(default)]
    preemptible: Option<bool>,
}

fn default_word() -> String {
    "default".to_owned()
}

fn default_priority() -> u32 {
    50
}

fn default_notice() -> Millis {
    Millis(120_000)
}

fn one() -> u32 {
    1
}

impl JobFile {
    /// The job that `source` describes, every limit checked. Relative folders start at `cwd`.
    pub(crate) fn spec(source: &Source, cwd: &Path) -> Result<JobSpec, FileError> {
        let file: JobFile = source.decode_as(Kind::Job)?;
        let own = file.problems();
        let mut spec = file.message(cwd).map_err(|problem| source.error(vec![problem]))?;
        let mut checked = spec.clone();
        if let Some(script) = source.script() {
            spec.script.clone_from(&script.text);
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
            ("checkpoint_interval", ms(self.checkpoint_interval)),
            ("topology.locality_wait", ms(self.topology.locality_wait)),
        ]);
        if self.grow_after.is_some() && self.min_workers.is_none() {
            let text = "stands without min_workers; add min_workers, or leave it out";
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
        problems
    }

    fn message(self, cwd: &Path) -> Result<JobSpec, Problem> {
        let text = |list: &Option<Commas>| list.as_ref().map(Commas::text).unwrap_or_default();
        let of = |key: &'static str| move |text: String| Problem::new(key, text);
        let after = self.after.map(|after| control::dependencies(&after.text(), "ok"));
        let warning =
            self.signal.as_deref().map(control::warning).transpose().map_err(of("signal"))?;
        let begin = self.begin.map(|begin| Moment::parse(&begin, now_ms()));
        let [env, secrets] = variables::split(self.env);
        let mut spec = JobSpec {
            resources: Some(self.resources.message()),
            name: self.name,
            tenant: self.tenant,
            queue: self.queue,
            priority: self.priority,
            workers: self.workers,
            processes_per_worker: self.processes_per_worker,
            command: self.command.0,
            env,
            secrets,
            working_dir: absolute(self.working_dir.as_deref(), cwd)?,
            time_limit_ms: self.time_limit.map_or(0, |limit| limit.0),
            notice_ms: Some(self.notice.0),
            restarts: self.restarts,
            checkpoint_interval_ms: self.checkpoint_interval.map_or(0, |interval| interval.0),
            move_after_ms: self.move_after.map_or(0, |after| after.0),
            ranks: self.ranks,
            container: self.container.unwrap_or_default(),
            output: self.output.unwrap_or_default(),
            error: self.error.unwrap_or_default(),
            array: text(&self.array),
            after: after.transpose().map_err(of("after"))?.unwrap_or_default(),
            keep_waiting: self.keep_waiting,
            begin_ms: begin.transpose().map_err(of("begin"))?.map_or(0, |begin| begin.unix_ms),
            held: self.hold,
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

/// The folder as it is sent: absolute, `cwd` where none was named, as Slurm has it. `~` is the home of the user as whom the task runs, which
/// its node knows.
pub(super) fn absolute(folder: Option<&str>, cwd: &Path) -> Result<String, Problem> {
    if let Some(home) = folder.filter(|folder| *folder == "~" || folder.starts_with("~/")) {
        return Ok(home.to_owned());
    }
    let folder = folder.map_or_else(|| cwd.to_path_buf(), |folder| cwd.join(folder));
    let unusable = || Problem::new("working_dir", "is not UTF-8; rename the folder");
    let text = folder.to_str().ok_or_else(unusable)?;
    Ok(text.trim_end_matches("/.").to_owned())
}
