//! `exec` and `ssh-proxy`: run a command inside a running job.

use std::{collections::BTreeMap, process::ExitCode};

use clap::Args;
use rowen_api::v1::Launch;
use rowen_attach::{Request, Stdio, ssh_server};

use super::{session::Session, submit::blame};
use crate::exit::{Outcome, UsageError};

/// One worker of a job.
#[derive(Debug, Args)]
pub(crate) struct WorkerArgs {
    /// Job ID, array task such as 12_3, or a name that identifies one active job.
    #[arg(value_name = "JOB")]
    pub(super) job: String,
    /// Rank of the worker to enter.
    #[arg(short = 'r', long, value_name = "N", default_value_t = 0)]
    pub(super) rank: u32,
}

/// `exec`.
#[derive(Debug, Args)]
pub(crate) struct ExecArgs {
    #[command(flatten)]
    worker: WorkerArgs,
    /// Run the command on every worker, and start each line of output with the worker's rank.
    #[arg(short = 'a', long, conflicts_with_all = ["rank", "pty"])]
    all: bool,
    /// Run the command in the container that a step has created with `srun --container-name`.
    #[arg(long, value_name = "NAME")]
    container_name: Option<String>,
    #[command(flatten)]
    program: ProgramArgs,
}

/// The program of `exec` or `step`.
#[derive(Debug, Args)]
pub(super) struct ProgramArgs {
    /// Run the command in a terminal, as `ssh -t` does.
    #[arg(short = 't', long)]
    pub(super) pty: bool,
    /// Do not read standard input, as `ssh -n` does.
    #[arg(long, conflicts_with = "pty")]
    no_stdin: bool,
    /// Set an environment variable; omit the value to export its current value (repeatable).
    #[arg(long, value_name = "NAME[=VALUE]")]
    env: Vec<String>,
    /// Directory to run the command in [default: the job's working directory]
    #[arg(short = 'C', long, value_name = "DIR")]
    chdir: Option<String>,
    /// Command to run, after `--`.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(super) command: Vec<String>,
}

impl ProgramArgs {
    pub(super) fn launch(&self) -> Result<Launch, UsageError> {
        let mut env = BTreeMap::new();
        for variable in &self.env {
            let (name, value) = super::source::variable(variable)?;
            if name.is_empty() {
                return Err(UsageError(format!("--env: {variable:?} has no name; use NAME=VALUE")));
            }
            env.insert(name.to_owned(), value);
        }
        let working_dir = self.chdir.clone().unwrap_or_default();
        Ok(Launch { command: self.command.clone(), env, working_dir, ..Launch::default() })
    }

    pub(super) fn stdio(&self, label: bool) -> Stdio {
        Stdio { pty: self.pty, no_input: self.no_stdin, label, ..Stdio::default() }
    }
}

/// `exec`.
pub(super) async fn exec(session: &mut Session, args: ExecArgs) -> Outcome {
    let ranks = if args.all { Vec::new() } else { vec![args.worker.rank] };
    let mut launch = args.program.launch()?;
    if let Some(name) = args.container_name {
        rowen_api::NAMED_CONTAINER.clone_into(&mut launch.container);
        launch.container_options = vec!["pyxis".to_owned(), format!("name={name}")];
        launch.container_options.extend(launch.env.keys().map(|name| format!("env={name}")));
    }
    let request = Request::exec(&args.worker.job, ranks, launch, "");
    attach(session, request, args.program.stdio(args.all)).await
}

/// `ssh-proxy`.
pub(super) async fn ssh_proxy(session: &mut Session, args: WorkerArgs) -> Outcome {
    let job = args.job.strip_suffix(".rowen").unwrap_or(&args.job);
    // ssh hangs up its proxy after every connection, which must not terminate daemons such as tmux.
    let stdio = Stdio { ignores_hangup: true, ..Stdio::default() };
    attach(session, Request::exec(job, vec![args.rank], ssh_server(), "ssh-proxy"), stdio).await
}

/// Runs a session on the standard streams, and exits with the exit code of its processes.
pub(super) async fn attach(session: &mut Session, request: Request, stdio: Stdio) -> Outcome {
    match rowen_attach::attach(&mut session.client, request, stdio).await {
        Ok(ending) => Ok(ExitCode::from(ending.code())),
        Err(error) => blame(error.into(), session.format),
    }
}
