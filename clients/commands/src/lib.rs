//! The subcommands of the `rowen` binary.
//!
//! This crate implements argument parsing, input files and output formatting. Scheduling decisions are made in the
//! crates that it depends on.

mod args;
mod doctor;
mod empty;
mod exit;
mod global;
mod guard;
mod help;
mod http_client;
mod logging;
mod moment;
mod otlp;
mod output;
mod suggestions;
mod verbs;

mod demo;
mod dev;

use std::io;
use std::process::ExitCode;

pub use crate::doctor::fuzz::fuzz_doctor;
use crate::output::OutputFormat;
use crate::verbs::report::report;

/// The exit code that a shell gives a process which SIGPIPE ended.
const BROKEN_PIPE: u8 = 141;

/// Runs the command that the arguments of the process name, and returns its exit code.
pub fn main() -> ExitCode {
    if let Some(code) = rowen_slurm::main().or_else(internal) {
        return code;
    }
    let args = suggestions::parse();
    let format = args.global.output;
    verbs::run(args).unwrap_or_else(|error| fail(&error, format))
}

/// Processes that Rowen starts itself, thousands of them. They skip the parser of the command line and the runtime.
fn internal() -> Option<ExitCode> {
    let mut argv = std::env::args_os().skip(1);
    match argv.next()?.to_str()? {
        "shim" => {
            let dir = argv.next()?;
            Some(rowen_agent::shim::run(dir.as_ref()))
        }
        "shim-session" => Some(rowen_agent::shim::run_session(argv.next()?.to_str()?)),
        "shim-container" => Some(rowen_agent::container::launcher::run()),
        "shim-pmix" => Some(rowen_agent::shim::run_pmix_server()),
        "probe-gpus" => Some(rowen_agent::discover::probe_main()),
        "demo-worker" => Some(demo::worker::run()),
        "demo-filler" => Some(demo::filler::run()),
        "cluster-guard" => Some(rowen_local::guard()),
        _ => None,
    }
}

/// Prints an error and returns its exit code.
fn fail(error: &anyhow::Error, format: OutputFormat) -> ExitCode {
    if is_broken_pipe(error) {
        return ExitCode::from(BROKEN_PIPE);
    }
    if let Some(rowen_client::CallError::Withheld(why)) = error.downcast_ref() {
        return fail(why, format);
    }
    if error.is::<guard::DryRunEnded>() {
        return ExitCode::from(exit::DONE);
    }
    report(error, format);
    ExitCode::from(exit::code_of(error))
}

/// Whether the reader closed standard output, as `| head` does. This is not reported as an error.
fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let broken = |e: &io::Error| e.kind() == io::ErrorKind::BrokenPipe;
    error.downcast_ref::<io::Error>().is_some_and(broken)
}
