//! Slurm's commands as clients of Rowen. The `rowen` binary runs one of them if it is started under that name.
//!
//! Options, output and exit codes follow Slurm 24.05. `rowen-spec` converts the options of `sbatch`, `srun` and `salloc`
//! to a job, and `record.rs` presents a job as Slurm's other commands do.

mod accounts;
mod allocation;
mod clusters;
mod columns;
mod extras;
mod host_file;
mod install;
mod jobs;
mod json;
mod nodes;
mod record;
mod sacct;
mod salloc;
mod sbatch;
mod scancel;
mod scontrol;
mod seff;
mod sinfo;
mod sprio;
mod squeue;
mod sreport;
mod srun;
mod sstat;
mod step_defaults;
mod submission;
mod value;

use std::{
    ffi::OsString,
    io::{self, Write as _},
    path::Path,
    process::ExitCode,
};

use clap::Parser;
use rowen_api::{EXTRA_SLURM_COMMANDS, SLURM_COMMANDS};
use rowen_client::Client;
use rowen_terminal::{ClusterArgs, note, variable};

pub use self::clusters::OWN_CLUSTER_NAMES;
pub use self::install::{install, is_link_to};

/// The version that the commands report. Clients choose their options by it.
const VERSION: &str = "24.05.8";
/// The name of the cluster, as in `SLURM_CLUSTER_NAME`.
const CLUSTER: &str = "rowen";
/// The exit code that a shell gives a process that SIGPIPE has ended.
const BROKEN_PIPE: u8 = 141;

/// The exit code of a command.
type Outcome = anyhow::Result<u8>;

/// A running command.
struct Command {
    name: &'static str,
    arguments: Vec<String>,
    /// It has no address until `select_cluster` has set `cluster`.
    client: Client,
    cluster: Option<ClusterArgs>,
}

/// Runs the command that this process was started as. Returns `None` if that is not one of Slurm's commands.
pub fn main() -> Option<ExitCode> {
    let mut words = std::env::args_os();
    let program = words.next()?;
    let program = Path::new(&program).file_name()?;
    let name =
        SLURM_COMMANDS.into_iter().chain(EXTRA_SLURM_COMMANDS).find(|name| program == *name)?;
    let code = run(name, words).unwrap_or_else(|error| {
        if error
            .downcast_ref::<io::Error>()
            .is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
        {
            return BROKEN_PIPE;
        }
        if let Some(usage) = error.downcast_ref::<clap::Error>() {
            let _ = usage.print();
            return usage.use_stderr().into();
        }
        format!("{error:#}").lines().for_each(|line| note(&format!("{name}: error: {line}")));
        allocation::error_code(name, &error)
    });
    Some(ExitCode::from(code))
}

fn run(name: &'static str, words: impl Iterator<Item = OsString>) -> Outcome {
    extras::pass_on(name)?;
    let arguments = words
        .map(|word| {
            word.into_string().map_err(|word| anyhow::anyhow!("{word:?} is not valid UTF-8"))
        })
        .collect::<Result<Vec<_>, _>>()?;
    if arguments.first().is_some_and(|word| ["-V", "--version"].contains(&word.as_str())) {
        return print_version();
    }
    let client = Client::new(Default::default());
    let command = &mut Command { name, arguments, client, cluster: None };
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        match name {
            "sacct" => Box::pin(sacct::run(command)).await,
            "sacctmgr" => Box::pin(accounts::sacctmgr(command)).await,
            "salloc" => Box::pin(salloc::run(command)).await,
            "sbatch" => Box::pin(sbatch::run(command)).await,
            "scancel" => Box::pin(scancel::run(command)).await,
            "scontrol" => Box::pin(scontrol::run(command)).await,
            "seff" => Box::pin(seff::run(command)).await,
            "sinfo" => Box::pin(sinfo::run(command)).await,
            "sprio" => Box::pin(sprio::run(command)).await,
            "squeue" => Box::pin(squeue::run(command)).await,
            "sreport" => Box::pin(sreport::run(command)).await,
            "srun" => Box::pin(srun::run(command)).await,
            "sshare" => Box::pin(accounts::sshare(command)).await,
            "sstat" => Box::pin(sstat::run(command)).await,
            _ => extras::name_equivalent(name),
        }
    })
}

impl Command {
    /// Parses the arguments as getopt does, and selects the cluster. `-h` means `--noheader`, not help.
    fn parse<T: Parser>(&mut self) -> anyhow::Result<T> {
        let help = clap::Arg::new("help").long("help").alias("usage").help("Print help");
        let mut parser = T::command()
            .name(self.name)
            .infer_long_args(true)
            .args_override_self(true)
            .disable_help_flag(true)
            .arg(help.action(clap::ArgAction::Help));
        let words = std::iter::once(self.name).chain(self.arguments.iter().map(String::as_str));
        let matches = parser.try_get_matches_from_mut(words)?;
        rowen_terminal::reject_empty(&parser, &matches, |_, arg| {
            let presentation = ["clusters", "delimiter", "format", "named_format", "sort"];
            presentation.contains(&arg.get_id().as_str()) || arg.get_id() == squeue::JOBS
        })?;
        let named = matches.try_get_one::<String>("clusters").ok().flatten().cloned();
        self.select_cluster(named.or_else(|| variable("SLURM_CLUSTERS")).as_deref())?;
        Ok(T::from_arg_matches(&matches)?)
    }

    /// Prints a message on standard error.
    fn say(&self, text: &str) {
        note(&format!("{}: {text}", self.name));
    }
}

/// Prints text unchanged, because formats can contain control characters as separators. [`value::Value`] escapes the
/// text that comes from other users.
fn print(text: &str) -> Outcome {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()?;
    Ok(0)
}

fn print_version() -> Outcome {
    print(&format!("slurm {VERSION}\n"))
}

/// The name of the Unix user who runs this process.
fn unix_user() -> String {
    let user = nix::unistd::User::from_uid(nix::unistd::getuid()).ok().flatten();
    user.map(|user| user.name).or_else(|| variable("USER")).unwrap_or_default()
}
