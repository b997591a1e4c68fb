//! Arguments shared by subcommands that read job, filler or fabric files, and the loop that validates each file.

use std::process::ExitCode;

use clap::Args;
use rowen_client::note;

use crate::exit::{DONE, Outcome, USAGE};
use crate::files::{FileError, Format};

/// `job validate`, `filler validate`, `fabric check`.
#[derive(Debug, Args)]
pub(crate) struct ValidateArgs {
    /// Files to validate, or `-` for standard input.
    #[arg(required = true, value_name = "FILE")]
    pub(super) files: Vec<String>,
    /// Format of the files [default: inferred from the extension]
    #[arg(long, value_name = "FORMAT")]
    pub(super) format: Option<Format>,
}

/// One file.
#[derive(Debug, Args)]
pub(crate) struct FileArgs {
    /// File to read (.toml, .yaml or .json), or `-` for standard input.
    #[arg(value_name = "FILE")]
    pub(super) file: String,
    /// Format of the file [default: inferred from the extension]
    #[arg(long, value_name = "FORMAT")]
    pub(super) format: Option<Format>,
}

/// Runs `check` on each file and prints what is wrong; exit code 2 when anything was.
pub(super) fn check_each(
    files: &[String],
    mut check: impl FnMut(&str) -> Result<anyhow::Result<()>, FileError>,
) -> Outcome {
    let mut code = DONE;
    for file in files {
        match check(file) {
            Ok(printed) => printed?,
            Err(error) => {
                note(&error);
                code = USAGE;
            }
        }
    }
    Ok(ExitCode::from(code))
}
