//! The part of `sbatch`, `srun` and `salloc` that parses their options and turns them into a job.

use std::{cell::LazyCell, collections::BTreeMap, env, fs, time::Duration};

use anyhow::Context as _;
use rowen_api::v1::{ErrorParts, JobSpec, PlanJobRequest, SubmitJobRequest};
use rowen_client::CallError;
use rowen_spec::{
    JobFile, Problem, Source,
    sbatch::{Component, Options, Program, command_line, job_name, values::Export},
};
use rowen_topology::hostlist;
use tokio::time::timeout;

use crate::{
    Command, Outcome, host_file, print, print_version, step_defaults, unix_user, value::Value,
    variable,
};

/// How long a submission waits for the scheduler to check whether the job can ever start.
const PLAN_LIMIT: Duration = Duration::from_secs(2);

/// Tools search for these words of Slurm's, and then wait for a free place.
const LIMIT_ERROR: &str =
    "Job violates accounting/QOS policy (job submit limit, user's size and/or time limits)";

/// Parses the command line. Returns `None` after printing the help or the version.
pub(crate) fn parse(command: &Command, program: Program) -> anyhow::Result<Option<Vec<Component>>> {
    let mut components = command_line(program, command.arguments.clone())?;
    let first = &components[0].options;
    if first.has("version") {
        return print_version().map(|_| None);
    }
    if first.has("help") || first.has("usage") {
        return print(&help(program)).map(|_| None);
    }
    for Component { options, .. } in &mut components {
        for option in ["nodelist", "exclude"] {
            if let Some(list) = options.text(option).filter(|list| list.contains('/')) {
                let list = host_file::resolve(list).with_context(|| format!("--{option}"))?;
                options.set(program, option, &list);
            }
        }
        let Some(file) = options.text("nodefile") else { continue };
        let text =
            fs::read_to_string(file).with_context(|| format!("--nodefile: cannot read {file}"))?;
        let names = text
            .lines()
            .flat_map(|line| line.split('#').next().unwrap_or_default().split_whitespace());
        options.set(program, "nodelist", &names.collect::<Vec<_>>().join(","));
    }
    Ok(Some(components))
}

fn help(program: Program) -> String {
    let operands =
        if program == Program::Sbatch { "[SCRIPT [ARGS...]]" } else { "[COMMAND [ARGS...]]" };
    let options: String = program.usage().map(|line| format!("  {line}\n")).collect();
    format!(
        "Usage: {} [OPTIONS] [ : OPTIONS]... {operands}\n\nThis command submits to Rowen. These options have the same \
         meaning as in Slurm:\n{options}\nSee docs/reference/slurm.md for the other options and for all differences.\n",
        program.name()
    )
}

/// Adds the options that input variables such as `SBATCH_PARTITION` set.
pub(crate) fn with_variables(program: Program, options: Options) -> Options {
    Options::from_variables(program, |name| env::var(name).ok()).overlay(options)
}

/// The variables that `export` selects, and warnings. Slurm also exports some that `rowen submit` omits.
pub(crate) fn exported(export: &Export) -> (BTreeMap<String, String>, Vec<String>) {
    const SETTINGS: [&str; 5] = ["HOME", "SALLOC_", "SBATCH_", "SRUN_", "SLURM_EXIT_"];
    const RENDEZVOUS: [&str; 3] = ["MASTER_ADDR", "MASTER_PORT", "WORLD_SIZE"];
    let (mut variables, warnings) = rowen_spec::exported(export);
    // In a gang, Rowen has set the rendezvous, which is of no use to another job.
    let is_in_gang = env::var_os("PET_NODE_RANK").is_some();
    let of_steps = LazyCell::new(step_defaults::exported_names);
    let is_added = |(name, _): &(String, String)| {
        SETTINGS.iter().any(|start| name.starts_with(start))
            || (name.starts_with("SLURM") && of_steps.contains(name))
            || (!is_in_gang && RENDEZVOUS.contains(&name.as_str()))
    };
    variables.extend(own_variables().filter(|variable| export.all && is_added(variable)));
    (variables, warnings)
}

/// The variable that gives a job or step the soft limits of this process.
pub(crate) fn limits(options: &Options) -> Result<(String, String), Problem> {
    let list = options.has("propagate").then(|| options.text("propagate").unwrap_or_default());
    rowen_attach::current_limits(list).map_err(|text| options.problem("propagate", text))
}

/// The umask for a job or step. Inside a job, `SLURM_UMASK` is not the user's setting but that of the job.
pub(crate) fn umask() -> String {
    let is_valid = |mask: &String| u32::from_str_radix(mask, 8).is_ok_and(|mask| mask <= 0o777);
    let chosen = variable("SLURM_UMASK").filter(|_| variable("SLURM_JOB_ID").is_none());
    chosen.filter(is_valid).unwrap_or_else(rowen_attach::current_umask)
}

fn own_variables() -> impl Iterator<Item = (String, String)> {
    env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
}

/// A job that is ready to be submitted.
pub(crate) struct Submission {
    pub(crate) spec: JobSpec,
    /// The options from all sources.
    pub(crate) options: Options,
    has_one_site: bool,
}

impl Submission {
    /// Resolves a script against the cluster, and prints its warnings. `name` is the default name of the job.
    pub(crate) async fn new(
        command: &mut Command,
        (path, name): (&str, &str),
        script: String,
        arguments: Vec<Options>,
    ) -> anyhow::Result<Submission> {
        // The errors omit the file name, as Slurm's do.
        let plain = |error: rowen_spec::FileError| {
            anyhow::anyhow!(
                error.problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
            )
        };
        let mut source = Source::of_slurm(path, script, arguments).map_err(plain)?;
        command
            .select_cluster(source.script().and_then(|script| script.options().text("clusters")))?;
        let question = source.script().map(|script| script.question()).unwrap_or_default();
        let cluster = command.client.describe_queues(question).await?;
        source.fit(&cluster).map_err(plain)?;
        let mut spec = JobFile::spec(&source, &env::current_dir()?).map_err(plain)?;
        let script = source.script().context("the source is a script")?;
        let (environment, warnings) = exported(script.export());
        let warnings = warnings.into_iter().map(|text| rowen_spec::Problem::new("", text));
        for warning in warnings.chain(rowen_spec::job_warnings(&source, &spec)) {
            command.warn(&warning);
        }
        spec.environment = environment;
        spec.environment.extend([limits(script.options())?]);
        if !spec.slurm.contains_key("SLURM_JOB_NAME") {
            spec.name = job_name(name);
            spec.slurm.insert("SLURM_JOB_NAME".into(), name.into());
        }
        let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
        spec.slurm.extend([
            ("SLURM_JOB_USER".into(), unix_user()),
            ("SLURM_SUBMIT_HOST".into(), host),
            ("SLURM_UMASK".into(), umask()),
        ]);
        let has_one_site = cluster.has_one_site;
        Ok(Submission { spec, options: script.options().clone(), has_one_site })
    }

    /// Why the job can never start although its partition has enough nodes, for example because they are in different
    /// sites. Only the scheduler knows that, and asking it is too expensive for jobs that can use any nodes.
    async fn obstacle(&self, command: &mut Command) -> Option<String> {
        let is_unconstrained =
            self.has_one_site && self.spec.groups.is_empty() && self.spec.required_level.is_empty();
        if (self.spec.workers < 2 && self.spec.roles.is_empty()) || is_unconstrained {
            return None;
        }
        let request = PlanJobRequest { spec: Some(rowen_spec::plan_spec(self.spec.clone())) };
        let plan = timeout(PLAN_LIMIT, command.client.plan_job(request)).await.ok()?.ok()?;
        (plan.why?.code == "too_large").then_some(plan.reason)
    }

    pub(crate) async fn submit(self, command: &mut Command) -> anyhow::Result<u64> {
        if let Some(obstacle) = self.obstacle(command).await {
            command.say(&format!("warning: the job {obstacle}"));
        }
        let request = SubmitJobRequest { request: None, spec: Some(self.spec) };
        let failure = if command.name == "sbatch" {
            "Batch job submission failed"
        } else {
            "Unable to allocate resources"
        };
        let accepted =
            command.client.submit_job(request).await.map_err(|error| match limit_reason(&error) {
                Some(reason) => {
                    command.say(&format!("error: {reason}"));
                    anyhow::Error::from(error).context(LIMIT_ERROR)
                }
                None => error.into(),
            });
        let accepted = accepted.context(failure)?;
        accepted.warnings.iter().for_each(|warning| command.say(&format!("warning: {warning}")));
        Ok(accepted.id)
    }

    /// Prints when the job would start, for `--test-only`.
    pub(crate) async fn test(self, command: &mut Command) -> Outcome {
        let spec = rowen_spec::plan_spec(self.spec);
        let cpus = spec.total(|each| each.cpus.into());
        let (queue, begin_ms) = (spec.queue.clone(), spec.begin_ms);
        let plan = command.client.plan_job(PlanJobRequest { spec: Some(spec) }).await?;
        let fits = plan.fits_now || plan.fits_by_eviction;
        let start_ms = if fits {
            Some(rowen_client::now_ms() + plan.start_in_ms)
        } else {
            plan.planned_start_ms
        };
        let start = Value::Time(start_ms.map_or(0, |ms| ms.max(begin_ms)), "an unknown time");
        let nodes: Vec<String> = plan.tasks.into_iter().map(|task| task.node).collect();
        let nodes = hostlist::compress(&nodes);
        command.say(&format!("Job 0 to start at {start} using {cpus} processors on nodes {nodes} in partition {queue}"));
        Ok(0)
    }
}

/// The name that Slurm gives to the limit for which a job was rejected. A team's is that of an association, and so is a
/// queue's, as in the reasons of waiting jobs.
fn limit_reason(error: &CallError) -> Option<&'static str> {
    let CallError::Refused { status } = error else { return None };
    let ErrorParts { limit, is_user_limit, .. } = ErrorParts::of(status);
    Some(match (limit.as_str(), is_user_limit) {
        ("submitted", true) => "AssocMaxSubmitJobLimit",
        ("submitted", false) => "AssocGrpSubmitJobsLimit",
        ("job-gpus", _) => "AssocMaxGRESPerJob",
        ("job-nodes", _) => "AssocMaxNodePerJobLimit",
        _ => return None,
    })
}

/// The last component of a path, which is the default name of a job or step.
pub(crate) fn base_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}
