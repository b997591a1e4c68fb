//! `scontrol`: shows and changes jobs, nodes and partitions, and expands host lists.

mod change;
mod policy;
mod settings;
mod show;
mod steps;
mod topology;

use anyhow::{Context as _, bail};
use clap::Parser;
use rowen_api::v1::{GetJobRequest, JobChoice};
use rowen_topology::hostlist;

use crate::{Command, Outcome, host_file, print, print_version, variable};

/// Show and change jobs, nodes and partitions.
#[derive(Debug, Parser)]
#[command(after_help = "Commands:
  show job|step|node|partition|reservation|topology [NAME]
  show config
  show hostnames|hostlist|hostlistsorted [LIST]
  hold|release JOBS|Name=NAME
  requeue|requeuehold JOBS
  update JobId=ID KEY=VALUE...
      ArrayTaskThrottle, Comment, Dependency, ExcNodeList, JobName, Nice, Partition,
      Priority, StartTime, TimeLimit (also with += and -=)
  update NodeName=LIST State=DRAIN|DOWN|RESUME [Reason=TEXT]
  write batch_script ID [FILE]
  ping")]
struct Args {
    /// The command and its arguments.
    #[arg(required = true, value_name = "COMMAND")]
    words: Vec<String>,
    /// Print each record on one line.
    #[arg(short, long)]
    oneliner: bool,
    /// Show the resources of a job on each node.
    #[arg(short, long, action = clap::ArgAction::Count)]
    details: u8,
    /// Print JSON for `show job`.
    #[arg(long)]
    json: bool,
    #[arg(short = 'M', long, alias = "cluster", hide = true)]
    clusters: Option<String>,
    #[arg(short = 'a', long, short_aliases = ['Q', 'v'], aliases = ["hide", "local", "quiet", "verbose"], hide = true, action = clap::ArgAction::Count)]
    all: u8,
}

pub(crate) async fn run(command: &mut Command) -> Outcome {
    let args: Args = command.parse()?;
    let (verb, rest) = (args.words[0].to_ascii_lowercase(), &args.words[1..]);
    match verb.as_str() {
        "show" => show(command, &args, rest).await,
        "update" => change::update(command, rest).await,
        "hold" | "uhold" => change::hold(command, rest, true).await,
        "release" => change::hold(command, rest, false).await,
        "requeue" => change::requeue(command, rest, false).await,
        "requeuehold" => change::requeue(command, rest, true).await,
        "write" if rest.first().is_some_and(|what| what == "batch_script") => {
            write_script(command, &rest[1..]).await
        }
        "ping" => {
            // A read needs a majority of the replicas. No job has this ID.
            let choice = JobChoice { ids: vec![0], ..JobChoice::default() };
            crate::jobs::active(&mut command.client, choice, true).await?;
            print("Slurmctld(primary) at rowen is UP\n")
        }
        "top" => bail!(
            "top is not supported; run `scontrol update JobId=ID Nice=100` for the jobs that should start later"
        ),
        "listpids" => bail!(
            "listpids is not supported; run `rowen exec ID --all -- ps -ef` to list the processes on a job's nodes"
        ),
        "version" => print_version(),
        _ => bail!(
            "invalid or unsupported keyword: {verb}; run `scontrol --help` for the supported commands"
        ),
    }
}

async fn show(command: &mut Command, args: &Args, words: &[String]) -> Outcome {
    let entity = words.first().context("too few arguments for keyword: show")?;
    let (entity, name) = entity
        .split_once('=')
        .map_or((entity.as_str(), words.get(1).map(String::as_str)), |(entity, name)| {
            (entity, Some(name))
        });
    let entity = entity.to_ascii_lowercase();
    // As in Slurm, an entity can be abbreviated.
    let is = |full: &str| {
        !entity.is_empty()
            && (full.starts_with(&entity)
                || entity.strip_suffix("name").is_some_and(|rest| full.starts_with(rest)))
    };
    let hosts = || {
        let list = name
            .map(str::to_owned)
            .or_else(|| variable("SLURM_JOB_NODELIST"))
            .or_else(|| variable("SLURM_NODELIST"));
        let list = list.context("host list is empty")?;
        host_file::expand(&list).with_context(|| format!("Invalid hostlist: {list}"))
    };
    let records = match () {
        () if is("hostnames") => {
            return print(&hosts()?.iter().map(|host| format!("{host}\n")).collect::<String>());
        }
        () if is("hostlist") => return print(&format!("{}\n", hostlist::compress(&hosts()?))),
        () if is("hostlistsorted") => {
            let mut hosts = hosts()?;
            hosts.sort_by_key(|host| {
                (
                    host.trim_end_matches(|c: char| c.is_ascii_digit()).to_owned(),
                    host.len(),
                    host.clone(),
                )
            });
            return print(&format!("{}\n", hostlist::compress(&hosts)));
        }
        () if is("jobs") || is("jobid") => return show::jobs(command, name, args).await,
        () if args.json => bail!("--json is supported only for `show job`"),
        () if is("config") => return print(&show::config()),
        () if is("steps") => return steps::show(command, name, args.oneliner).await,
        () if is("topology") => return topology::show(command, name).await,
        () if is("nodes") => show::nodes(command, name).await?,
        () if is("partitions") => show::partitions(command, name).await?,
        () if is("reservations") => show::reservations(command, name).await?,
        () => bail!("invalid or unsupported entity: {entity} for keyword: show"),
    };
    print(&show::text(&records, args.oneliner))
}

async fn write_script(command: &mut Command, words: &[String]) -> Outcome {
    let id = words.first().context("too few arguments for keyword: write batch_script")?;
    let (id, _) = crate::jobs::split_component(id);
    let job = command.client.get_job(GetJobRequest { id: id.into(), at_leader: false }).await?;
    let script = job.spec.map(|spec| spec.script).filter(|script| !script.is_empty());
    let script = script.context(
        "job script retrieval failed: the job has finished, has no script, or is not yours",
    )?;
    match words.get(1).cloned().unwrap_or_else(|| format!("slurm-{id}.sh")) {
        file if file == "-" => {
            rowen_terminal::export(&script, rowen_terminal::Exact::InFilesAndPipes).map(|()| 0)
        }
        file => {
            std::fs::write(&file, script).with_context(|| format!("cannot write {file}"))?;
            print(&format!("batch script for job {id} written to {file}\n"))
        }
    }
}
