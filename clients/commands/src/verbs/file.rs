//! Arguments shared by subcommands that read job, filler or fabric files, and the loop that validates each file.

use std::io::Read;
use std::process::ExitCode;

use clap::builder::{EnumValueParser, TypedValueParser};
use clap::{Args, ValueEnum};
use rowen_spec::{FileError, Format};
use rowen_terminal::{Printable, note};

use crate::exit::{DONE, Outcome, USAGE};

/// `job validate`, `filler validate`, `fabric check`.
#[derive(Debug, Args)]
pub(crate) struct ValidateArgs {
    /// Files to validate, or `-` for standard input.
    #[arg(required = true, value_name = "FILE")]
    pub(super) files: Vec<String>,
    /// Format of the files [default: inferred from the extension]
    #[arg(long, value_name = "FORMAT", value_parser = format_parser())]
    pub(super) format: Option<Format>,
}

/// One file.
#[derive(Debug, Args)]
pub(crate) struct FileArgs {
    /// File to read (.toml, .yaml or .json), or `-` for standard input.
    #[arg(value_name = "FILE")]
    pub(super) file: String,
    /// Format of the file [default: inferred from the extension]
    #[arg(long, value_name = "FORMAT", value_parser = format_parser())]
    pub(super) format: Option<Format>,
}

/// The values of `--format`.
#[derive(Clone, Copy, ValueEnum)]
enum FormatArg {
    /// YAML 1.2.
    Yaml,
    /// TOML 1.0.
    Toml,
    /// JSON.
    Json,
}

/// Parses `--format`.
pub(super) fn format_parser() -> impl TypedValueParser<Value = Format> {
    EnumValueParser::<FormatArg>::new().map(|format| match format {
        FormatArg::Yaml => Format::Yaml,
        FormatArg::Toml => Format::Toml,
        FormatArg::Json => Format::Json,
    })
}

/// Prints the problems of a file on standard error, one per line.
pub(crate) fn note_problems(error: &FileError) {
    let lines = error.problems.iter().map(|problem| format!("{}: {problem}", error.file));
    note(&Printable::lines(lines));
}

/// Reads all of `input`. If it is large, `check` first receives its start, so that a huge file of the wrong kind is
/// rejected without being loaded.
pub(super) fn read_checked(
    mut input: impl Read,
    check: impl FnOnce(&[u8]) -> anyhow::Result<()>,
) -> anyhow::Result<Vec<u8>> {
    const START_BYTES: usize = 1 << 20;
    let mut bytes = Vec::new();
    if input.by_ref().take(START_BYTES as u64).read_to_end(&mut bytes)? == START_BYTES {
        check(&bytes)?;
        input.read_to_end(&mut bytes)?;
    }
    Ok(bytes)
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
                note_problems(&error);
                code = USAGE;
            }
        }
    }
    Ok(ExitCode::from(code))
}
