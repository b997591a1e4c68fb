//! `salloc`: obtains an allocation, runs a command on this machine, and releases the allocation when the command exits.

use std::{
    collections::BTreeMap,
    io::IsTerminal as _,
    os::unix::process::ExitStatusExt as _,
    process::ExitStatus,
    time::{Duration, Instant},
};

use anyhow::Context as _;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use rowen_attach::{HOLDER, hold};
use rowen_spec::sbatch::Program;
use tokio::process::Child;

use crate::{
    Command, Outcome,
    allocation::{self, Signals},
    submission::{self, base_name, with_variables},
    variable,
};

/// The variables that describe a node or a task, and not the allocation.
const OF_NODE: [&str; 7] = [
    "SLURM_CPUS_ON_NODE",
    "SLURM_GPUS_ON_NODE",
    "SLURM_GTIDS",
    "SLURM_JOB_GPUS",
    "SLURM_LOCALID",
    "SLURM_NODEID",
    "SLURM_PROCID",
];

/// By default, the terminal's bell rings if the job has waited this long.
const BELL_AFTER: Duration = Duration::from_secs(10);

pub(crate) async fn run(command: &mut Command) -> Outcome {
    let Some(components) = submission::parse(command, Program::Salloc)? else { return Ok(0) };
    let mut words = components.last().map(|last| last.command.clone()).unwrap_or_default();
    let has_shell = !components.iter().any(|one| one.options.has("no-shell"));
    let usual_name = if has_shell { "interactive" } else { "no-shell" };
    let name = words.first().map_or(usual_name, |program| base_name(program)).to_owned();
    let options = components.into_iter().map(|one| with_variables(Program::Salloc, one.options));
    let holder = if has_shell { &HOLDER[..] } else { &["sleep", "infinity"] };
    let holder = holder.iter().map(ToString::to_string).collect();
    let mut job = allocation::describe(command, &name, options.collect(), holder).await?;
    if !has_shell {
        (job.spec.kind, job.spec.no_requeue) = ("batch".into(), true);
    }
    let is_quiet = job.options.has("quiet");
    let say = |command: &Command, text: String| (!is_quiet).then(|| command.say(&text));
    let (options, since) = (job.options.clone(), Instant::now());
    let kill_signal = options.read("kill-command", |name| match name {
        "" if std::io::stdin().is_terminal() => Ok(Signal::SIGHUP),
        "" => Ok(Signal::SIGTERM),
        name => Signal::try_from(rowen_spec::signal_number(name)? as i32)
            .map_err(|error| error.to_string()),
    })?;
    let id = allocation::obtain(command, job).await?;
    let rings = options.has("bell") || (since.elapsed() >= BELL_AFTER && !options.has("no-bell"));
    if rings && std::io::stdout().is_terminal() {
        let _ = crate::print("\x07");
    }
    say(command, format!("Granted job allocation {id}"));
    if !has_shell {
        return Ok(0);
    }
    if words.is_empty() {
        words.push(variable("SHELL").unwrap_or_else(|| "/bin/sh".to_owned()));
    }
    let (mut signals, mut child) = (Signals::listen()?, None);
    let mut program = tokio::process::Command::new(&words[0]);
    command.pass_context(&mut program);
    let work = async |variables| match child.insert(spawn(
        &mut program,
        &words,
        options.text("chdir"),
        variables,
    )) {
        Ok(child) => finish(child, &mut signals).await,
        Err(_) => 1,
    };
    if let Err(error) = hold(&mut command.client, &id, work).await {
        command.say(&format!("error: {error}"));
        allocation::cancel(command, &id).await;
    }
    let mut child = child.with_context(|| format!("Job allocation {id} has been revoked"))??;
    match child.id() {
        Some(pid) => {
            command.say(&format!("Job allocation {id} has been revoked."));
            let _ = kill_signal.map(|signal| kill(Pid::from_raw(pid as i32), signal));
        }
        None => drop(say(command, format!("Relinquishing job allocation {id}"))),
    }
    Ok(finish(&mut child, &mut signals).await)
}

fn spawn(
    child: &mut tokio::process::Command,
    words: &[String],
    dir: Option<&str>,
    mut variables: BTreeMap<String, String>,
) -> anyhow::Result<Child> {
    variables.retain(|name, _| name.starts_with("SLURM_") && !OF_NODE.contains(&name.as_str()));
    child.args(&words[1..]).envs(variables);
    if let Some(dir) = dir {
        child.current_dir(dir);
    }
    child.spawn().with_context(|| format!("Unable to exec command \"{}\"", words[0]))
}

/// Waits for the command. It receives Ctrl-C from the terminal itself.
async fn finish(child: &mut Child, signals: &mut Signals) -> u8 {
    loop {
        tokio::select! {
            status = child.wait() => return status.map_or(1, exit_code),
            () = signals.next(false) => {
                let _ = child.id().map(|pid| kill(Pid::from_raw(pid as i32), Signal::SIGHUP));
            }
        }
    }
}

fn exit_code(status: ExitStatus) -> u8 {
    status.code().or(status.signal().map(|signal| 128 + signal)).unwrap_or(1) as u8
}
