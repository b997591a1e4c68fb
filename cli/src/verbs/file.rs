//! Verbs that are given files of Rowen's own: their arguments, and the check of one file after the other.

use std::process::ExitCode;

use clap::Args;
use rowen_client::note;

use crate::exit::{DONE, Outcome, USAGE};
use crate::files::{FileError, Format};

/// `job validate`, `filler validate`, `fabric check`.
#[derive(Debug, Args)]
pub(crate) struct ValidateArgs {
    /// Files; `-` reads standard input.
    #[arg(required = true, value_name = "FILE")]
    pub(super) files: Vec<String>,
    /// What the files are written in, where their endings do not tell.
    #[arg(long, value_name = "FORMAT")]
    pub(super) format: Option<Format>,
}

/// One file.
#[derive(Debug, Args)]
pub(crate) struct FileArgs {
    /// The file, .toml, .yaml or .json; `-` reads standard input.
    #[arg(value_name = "FILE")]
    pub(super) file: String,
    /// What it is written in, where its ending does not tell.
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
