//! Builds a job spec from the command line: a job file, batch script or command, plus the options that override it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::{fd::AsFd, unix::fs::FileTypeExt as _};

use clap::{Args, ValueEnum as _};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rowen_api::v1::JobSpec;
use rowen_client::{Client, Contexts};
use rowen_slurm::OWN_CLUSTER_NAMES;
use rowen_spec::{Flags, JobFile, Source};
use rowen_state::model::Feature;
use rowen_terminal::{ClusterArgs, note};
use serde_json::Value;

use super::{file::format_parser, session::Session};
use crate::exit::UsageError;
use crate::output::OutputFormat;

/// A job described by a file, by options, or by a file with overrides.
#[derive(Debug, Args)]
pub(crate) struct JobSource {
    /// Job file (.toml, .yaml or .json), batch script with #SBATCH lines, or `-` for standard input.
    #[arg(value_name = "FILE")]
    file: Option<String>,
    /// Arguments for the batch script; put arguments that start with a dash after `--`.
    #[arg(value_name = "ARGS")]
    args: Vec<String>,
    /// Format of the job file [default: inferred from the extension]
    #[arg(long, value_name = "FORMAT", value_parser = format_parser())]
    format: Option<rowen_spec::Format>,
    /// Override a key in the job file, for example --set env.STEPS=100 (repeatable).
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Name of the job [default: derived from the command or script name]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Run the command once, on the first worker; use `rowen step` to start processes on the others.
    ///
    /// This is the default for a batch script that calls srun.
    #[arg(long)]
    batch: bool,
    /// Run a batch script on every worker, even if it calls srun.
    ///
    /// A script with #SBATCH lines, several nodes and no srun needs this flag or --batch.
    #[arg(long, conflicts_with = "batch")]
    no_batch: bool,
    /// Team to charge [default: your default team]
    #[arg(long, value_name = "NAME")]
    team: Option<String>,
    /// Queue to submit to, instead of the team's [default: default]
    #[arg(long, value_name = "NAME")]
    queue: Option<String>,
    /// Number of workers [default: 1]
    #[arg(short = 'n', long, value_name = "N")]
    workers: Option<u32>,
    /// Number of GPUs per worker, or 0 for none [default: 1]
    #[arg(short = 'g', long, value_name = "N", value_parser = gpus)]
    gpus: Option<u32>,
    /// Fraction of one GPU per worker, in thousandths, instead of --gpus.
    #[arg(long, value_name = "N", conflicts_with = "gpus")]
    gpu_milli: Option<u32>,
    /// Number of CPU cores to reserve per worker [default: none]
    #[arg(short = 'c', long, value_name = "N")]
    cpus: Option<u32>,
    /// Main memory to reserve per worker, for example 64GiB [default: none]
    #[arg(long, alias = "mem", value_name = "SIZE")]
    memory: Option<String>,
    /// Number of times to restart the job after it fails; preemptions do not count [default: 0]
    #[arg(long, value_name = "N")]
    restarts: Option<u32>,
    /// Grace period between SIGTERM and SIGKILL when the job is preempted [default: 2m]
    #[arg(long, visible_alias = "grace-period", alias = "grace", value_name = "TIME")]
    notice: Option<String>,
    /// Give each worker a free port in $ROWEN_PORT, which `rowen port-forward` finds.
    #[arg(long)]
    port: bool,
    /// Priority from 0 to 1000; higher priorities are scheduled first [default: 50]
    #[arg(short = 'p', long, value_name = "N", value_parser = priority)]
    priority: Option<u32>,
    /// Place all workers in one domain of this level: site, pod, block, nvlink or node.
    #[arg(long, value_name = "LEVEL")]
    required: Option<String>,
    /// Maximum run time, for example 2h, 90s or 02:30:00; a queue can set another default [default: no limit]
    #[arg(short = 't', long, value_name = "TIME")]
    time_limit: Option<String>,
    /// Send SIGNAL this long before the time limit, for example USR1@120s.
    #[arg(long, value_name = "SIGNAL@TIME")]
    signal: Option<String>,
    /// Keep running this much longer on a node that is cut off, if the queue allows it; the cluster can set another default [default: 0s]
    ///
    /// In a new cluster, a job on several nodes has a tolerance of 45s. Use 0s to decline it.
    #[arg(long, value_name = "TIME")]
    tolerance: Option<String>,
    /// Grace period of the remaining workers after a crash, a hang or the loss of a node; at most the job's `notice` applies.
    ///
    /// By default, it is the job's `notice` if you set that, and otherwise the cluster's default (10s in a new cluster).
    #[arg(long, value_name = "TIME")]
    failure_notice: Option<String>,
    /// Reset the counts of failures and hangs whenever the job reports a checkpoint.
    #[arg(long)]
    checkpoint_resets_restarts: bool,
    /// Let everybody who can view the job read its logs [default: only you and operators]
    #[arg(long)]
    share_logs: bool,
    /// Time that each attempt may leave its GPUs idle before the queue's idle limits begin to count.
    #[arg(long, value_name = "TIME")]
    idle_start: Option<String>,
    /// Declare that the job saves a checkpoint in its grace period, so that Rowen may move it or start it early
    /// [default: set by the queue, otherwise false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
    checkpoint_on_notice: Option<bool>,
    /// Let the job restart in another site than the one where it ran.
    #[arg(long)]
    any_site: bool,
    /// Restart the job after this long without output, a checkpoint or a heartbeat from any worker [default: never]
    #[arg(long, value_name = "TIME")]
    progress_timeout: Option<String>,
    /// Shell command to run on each worker before a hung job is stopped; requires a progress timeout.
    #[arg(long, value_name = "COMMAND")]
    progress_diagnostic: Option<String>,
    /// Submit a job array with these indexes, for example 1-200, 1,3,5 or 1-7:2.
    ///
    /// Rowen runs one array task per index. Append %10 to run at most 10 array tasks at once.
    #[arg(short = 'a', long, value_name = "INDEXES")]
    array: Option<String>,
    /// Start after another job: ok:JOB, any:JOB, not-ok:JOB, started:JOB or same:ARRAY.
    ///
    /// If you repeat this option, all conditions must be met.
    #[arg(long, value_name = "CONDITION:JOB")]
    after: Vec<String>,
    /// Dependency in sbatch syntax, for example afterok:JOB.
    ///
    /// If you omit the type, the dependency is met when the job finishes in any state.
    #[arg(short = 'd', long, value_name = "TYPE:JOB", conflicts_with = "after", value_parser = rowen_spec::slurm_dependency)]
    dependency: Option<String>,
    /// Keep the job queued if its dependencies can no longer be met, instead of canceling it.
    #[arg(long)]
    keep_waiting: bool,
    /// Earliest start time [default: now]
    ///
    /// For example: 22:00 or tomorrow (both UTC), 22:00[Europe/Berlin], 22:00-08:00, +2h or now+2hours.
    #[arg(short = 'b', long, value_name = "TIME")]
    begin: Option<String>,
    /// Submit the job on hold; use `rowen job release` to allow it to start.
    #[arg(long)]
    hold: bool,
    /// Run only on nodes in this host list, for example 'node[1-8]'.
    #[arg(long, alias = "nodelist", value_name = "HOSTS", value_parser = hosts)]
    nodes: Option<String>,
    /// Do not run on nodes in this host list.
    #[arg(short = 'x', long, value_name = "HOSTS")]
    exclude: Option<String>,
    /// With --gpus 0, always allow the job to borrow the CPU cores of idle GPUs.
    ///
    /// The job is preempted when a gang needs those cores. By default, a job borrows them only if it would otherwise
    /// wait.
    #[arg(long)]
    preemptible: bool,
    /// Container image to run the tasks in.
    #[arg(long, value_name = "IMAGE")]
    container: Option<String>,
    /// Also write task output to this file on each node, for example logs/%j.out.
    ///
    /// A relative path is resolved against the working directory.
    #[arg(id = "output_file", long = "output", value_name = "FILE")]
    output: Option<String>,
    /// Also write standard error to this file on each node [default: the --output file]
    #[arg(long, value_name = "FILE")]
    error: Option<String>,
    /// Set an environment variable for the tasks; omit the value to export its current value (repeatable).
    #[arg(long, value_name = "NAME[=VALUE]")]
    env: Vec<String>,
    /// Set an environment variable to a stored secret, by default the one with the same name (repeatable).
    #[arg(long, value_name = "NAME[=SECRET]")]
    secret: Vec<String>,
    /// Export your current environment, except variables specific to this machine and login.
    ///
    /// Batch scripts do this by default. Other jobs receive only PATH, LD_LIBRARY_PATH, PYTHONPATH, VIRTUAL_ENV and
    /// CONDA_PREFIX, and only if a virtualenv, conda environment or module is active.
    #[arg(long)]
    env_all: bool,
    /// Output format.
    // It stands in the place of the global flag, whose long form is `--output`.
    #[arg(id = "output", short = 'o', value_name = "FORMAT", default_value = "table")]
    _format: OutputFormat,
    /// Command that each worker runs, after `--`.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

impl JobSource {
    /// `--output json` prints JSON, as it did before `--output` named a file. A file of that name is `./json`.
    pub(super) fn format(&self) -> Option<OutputFormat> {
        self.output.as_deref().and_then(|word| OutputFormat::from_str(word, false).ok())
    }

    /// Warns if data was piped to a command, which never receives it.
    ///
    /// Standard input may also belong to a surrounding `while read` loop. The warning is therefore limited to commands
    /// that look interactive: those that the user `follows`, and programs without arguments, such as `bash`.
    pub(super) fn warn_of_unused_input(&self, follows: bool) {
        if self.file.is_none() && (follows || self.command.len() == 1) && has_data(io::stdin()) {
            note(
                "warning: the job does not receive standard input; to submit it as a script, run `rowen submit -` \
                 without a command",
            );
        }
    }
}

/// What `--priority` takes. Its short form is that of Slurm's partition.
fn priority(text: &str) -> Result<u32, String> {
    text.parse()
        .map_err(|_| format!("expected 0 to 1000; to select a partition, use --queue {text}"))
}

/// What `--nodes` takes. In Slurm it is a number.
fn hosts(text: &str) -> Result<String, String> {
    match text.parse::<u32>() {
        Ok(count) => {
            Err(format!("expected node names; to request a number of nodes, use --workers {count}"))
        }
        Err(_) => Ok(text.to_owned()),
    }
}

/// What `--gpus` takes.
fn gpus(text: &str) -> Result<u32, String> {
    text.parse().map_err(|_| match text.split_once(':') {
        Some((model, count)) => {
            format!("use --gpus {count} --set resources.gpu_model={model}")
        }
        None => {
            "expected a whole number; for a fraction of a GPU, use --gpu-milli, where 500 is half a GPU".to_owned()
        }
    })
}

/// The job that the arguments describe: a file, flags, or a file changed by flags.
pub(super) async fn spec(session: &mut Session, args: &JobSource) -> anyhow::Result<JobSpec> {
    let client = &mut session.client;
    let mut source = match &args.file {
        Some(file) => Source::of_job(file, args.format, flags(args))?,
        None if args.command.is_empty() => {
            let text =
                "specify a job file or a command: rowen submit --workers 2 --gpus 8 -- COMMAND";
            return Err(UsageError(text.to_owned()).into());
        }
        None => {
            let mut source = Source::empty("command line");
            source.set("name", Value::from(rowen_spec::label(&args.command[0])))?;
            source
        }
    };
    check_cluster(&session.cluster, &source)?;
    fit(client, &mut source).await?;
    let is_script = source.script().is_some();
    if let (false, [first, ..]) = (is_script, &args.args[..]) {
        let text = format!("{first}: a job file takes no arguments; put -- before a command");
        return Err(UsageError(text).into());
    }
    for assignment in &args.set {
        source.set_text(assignment)?;
    }
    for assignment in &args.env {
        let (name, value) = variable(assignment)?;
        source.set_env(name, value)?;
    }
    for assignment in &args.secret {
        let (name, secret) = assignment.split_once('=').unwrap_or((assignment, assignment));
        source.set_env(name, serde_json::json!({ "secret": secret }))?;
    }
    for (path, value) in overrides(args) {
        source.set(path, value)?;
    }
    if is_script && !args.args.is_empty() {
        let words = args.args.iter().chain(&args.command).cloned().collect::<Vec<_>>();
        source.set("command", Value::from(words))?;
    }
    let mut spec = JobFile::spec(&source, &std::env::current_dir()?)?;
    if spec.share_logs {
        require(client, Feature::SharedLogs, "share_logs").await?;
    }
    if spec.idle_start_ms > 0 {
        require(client, Feature::IdleRules, "idle_start").await?;
    }
    if spec.port {
        require(client, Feature::JobPorts, "port").await?;
    }
    rowen_spec::review(&source, &spec).iter().for_each(note);
    spec.environment = environment(args, &source, &spec);
    Ok(spec)
}

/// Fails if a script's `--clusters` names another context than the one in use. A flag overrides the script.
fn check_cluster(cluster: &ClusterArgs, source: &Source) -> anyhow::Result<()> {
    let name = source.script().and_then(|script| script.options().text("clusters"));
    let Some(name) = name.filter(|name| !OWN_CLUSTER_NAMES.contains(name)) else { return Ok(()) };
    let is_overridden = cluster.context.is_some() || !cluster.addr.is_empty();
    let is_selected = cluster.selected.as_ref().is_some_and(|selected| selected.name == name);
    // Without contexts there is only one cluster, and scripts may call it by its name under Slurm.
    if is_overridden || is_selected || Contexts::read()?.contexts.is_empty() {
        return Ok(());
    }
    let text = format!("the script is for the cluster {name}; select a cluster with --context");
    Err(UsageError(text).into())
}

/// For 0.6.0: fails if the cluster lacks the feature that `setting` needs. Its replicas would ignore the setting.
pub(super) async fn require(
    client: &mut Client,
    feature: Feature,
    setting: &str,
) -> anyhow::Result<()> {
    let queues = vec!["default".into()];
    let request = rowen_api::v1::DescribeQueuesRequest { queues, ..Default::default() };
    let cluster = client.describe_queues(request).await?;
    anyhow::ensure!(
        feature.is_in(cluster.cluster_version),
        "{setting}: needs cluster version {}; upgrade all replicas first",
        feature.since()
    );
    Ok(())
}

/// Resolves a batch script's options against the cluster's nodes.
pub(super) async fn fit(client: &mut Client, source: &mut Source) -> anyhow::Result<()> {
    let Some(script) = source.script() else { return Ok(()) };
    let cluster = client.describe_queues(script.question()).await?;
    Ok(source.fit(&cluster)?)
}

/// The name and value that an `--env` option sets.
pub(super) fn variable(text: &str) -> Result<(&str, String), UsageError> {
    match text.split_once('=') {
        Some((name, value)) => Ok((name, value.to_owned())),
        None => Ok((
            text,
            rowen_spec::variable(text).map_err(|why| UsageError(format!("--env: {why}")))?,
        )),
    }
}

/// What the flags say that lines of a script depend on.
fn flags(args: &JobSource) -> Flags {
    let text = |key: &str| {
        let mut values = args.set.iter().rev().filter_map(|set| set.split_once('='));
        values.find(|(path, _)| path.trim() == key).map(|(_, value)| value.trim())
    };
    let set = |key: &str| text(key)?.parse().ok();
    let kind = text("kind").map(|kind| kind == "batch");
    let share = args.gpu_milli.or_else(|| set("resources.gpu_milli")).map(|_| 0);
    Flags {
        workers: args.workers.or_else(|| set("workers")),
        gpus: args.gpus.or_else(|| set("resources.gpus")).or(share),
        queue: args.queue.clone().or_else(|| text("queue").map(str::to_owned)),
        team: args.team.clone().or_else(|| text("team").map(str::to_owned)),
        is_batch: if args.batch || args.no_batch { Some(args.batch) } else { kind },
    }
}

/// The variables that go along: all with --env-all, and what a script asks for, which is all unless it says otherwise.
/// Any other job receives the active environment, unless it has a container.
fn environment(args: &JobSource, source: &Source, spec: &JobSpec) -> BTreeMap<String, String> {
    let mut export = source.script().map(|script| script.export().clone()).unwrap_or_default();
    export.all |= args.env_all;
    let mut parts = spec.roles.iter().flat_map(|role| role.replica.as_ref()).chain([spec]);
    if source.script().is_none() && parts.all(|part| part.container.is_empty()) {
        export.names.extend(rowen_spec::active_environment());
    }
    let (variables, warnings) = rowen_spec::exported(&export);
    warnings.iter().for_each(note);
    variables
}

fn overrides(args: &JobSource) -> Vec<(&'static str, Value)> {
    let mut set = Vec::new();
    let mut put = |path, value: Option<Value>| set.extend(value.map(|value| (path, value)));
    put("name", args.name.clone().map(Value::from));
    put("kind", args.batch.then(|| Value::from("batch")));
    put("team", args.team.clone().map(Value::from));
    put("queue", args.queue.clone().map(Value::from));
    put("workers", args.workers.map(Value::from));
    put("resources.gpus", args.gpus.map(Value::from));
    put("resources.gpu_milli", args.gpu_milli.map(Value::from));
    put("resources.cpus", args.cpus.map(Value::from));
    put("resources.memory", args.memory.clone().map(Value::from));
    put("restarts", args.restarts.map(Value::from));
    put("notice", args.notice.clone().map(Value::from));
    put("port", args.port.then_some(Value::Bool(true)));
    put("priority", args.priority.map(Value::from));
    put("topology.required", args.required.clone().map(Value::from));
    put("time_limit", args.time_limit.clone().map(Value::from));
    put("signal", args.signal.clone().map(Value::from));
    put("any_site", args.any_site.then_some(Value::from(true)));
    put("tolerance", args.tolerance.clone().map(Value::from));
    put("failure_notice", args.failure_notice.clone().map(Value::from));
    put("idle_start", args.idle_start.clone().map(Value::from));
    put("share_logs", args.share_logs.then_some(Value::Bool(true)));
    put("checkpoint_resets_restarts", args.checkpoint_resets_restarts.then_some(Value::Bool(true)));
    put("checkpoint_on_notice", args.checkpoint_on_notice.map(Value::Bool));
    put("progress.timeout", args.progress_timeout.clone().map(Value::from));
    put("progress.diagnostic", args.progress_diagnostic.clone().map(Value::from));
    put("array", args.array.clone().map(Value::from));
    put("after", (!args.after.is_empty()).then(|| Value::from(args.after.clone())));
    put("after", args.dependency.clone().map(Value::from));
    put("keep_waiting", args.keep_waiting.then_some(Value::Bool(true)));
    put("begin", args.begin.clone().map(Value::from));
    put("hold", args.hold.then_some(Value::Bool(true)));
    put("nodes.only", args.nodes.clone().map(Value::from));
    put("nodes.exclude", args.exclude.clone().map(Value::from));
    put("preemptible", args.preemptible.then_some(Value::Bool(true)));
    put("container", args.container.clone().map(Value::from));
    let output = args.output.clone().filter(|_| args.format().is_none());
    put("output", output.map(Value::from));
    put("error", args.error.clone().map(Value::from));
    put("command", (!args.command.is_empty()).then(|| Value::from(args.command.clone())));
    set
}

/// Whether `input` is a pipe or a file that contains data. This neither reads nor waits.
fn has_data(input: impl AsFd) -> bool {
    let file = input.as_fd().try_clone_to_owned().map(File::from);
    let Ok(metadata) = file.and_then(|file| file.metadata()) else { return false };
    if !metadata.file_type().is_fifo() {
        return metadata.is_file() && metadata.len() > 0;
    }
    let mut pipe = [PollFd::new(input.as_fd(), PollFlags::POLLIN)];
    poll(&mut pipe, PollTimeout::ZERO).is_ok()
        && pipe[0].revents().is_some_and(|events| events.contains(PollFlags::POLLIN))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn only_a_pipe_with_data_counts_as_input() {
        let (reader, mut writer) = io::pipe().unwrap();
        assert!(!has_data(&reader));
        writer.write_all(b"echo hi").unwrap();
        assert!(has_data(&reader));
        assert!(!has_data(File::open("/dev/null").unwrap()));
    }
}
