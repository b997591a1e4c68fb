//! `completion`: prints a shell completion script.

use std::process::ExitCode;

use clap::{Args, Command};
use clap_complete::{Shell, generate};
use rowen_terminal::{Printable, line};

use crate::exit::{DONE, Outcome};

/// `completion`.
#[derive(Debug, Args)]
pub(crate) struct CompletionArgs {
    /// Shell to generate the script for.
    shell: Shell,
}

/// Prints the completion script of a shell for `rowen`, the whole command line.
pub(super) fn print(args: &CompletionArgs, mut rowen: Command) -> Outcome {
    // Into memory first: clap_complete panics where its writer fails (`… | head`).
    let mut script = Vec::new();
    generate(args.shell, &mut rowen, "rowen", &mut script);
    line(&Printable::document(&String::from_utf8(script)?))?;
    Ok(ExitCode::from(DONE))
}
