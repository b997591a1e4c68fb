//! `schema`, `job schema`, `filler schema` and `fabric schema`: print JSON Schemas.

use clap::{Args, ValueEnum};
use rowen_spec::{Kind, schema};
use rowen_terminal::{Printable, line};

use std::process::ExitCode;

use crate::exit::{DONE, Outcome};

/// `schema`.
#[derive(Debug, Args)]
pub(crate) struct SchemaArgs {
    /// Kind of file to print the schema for.
    kind: KindArg,
}

/// The kinds of files that users write.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum KindArg {
    /// A job file, for `job submit`.
    Job,
    /// A filler file, for `filler deploy`.
    Filler,
    /// A fabric file, for `fabric set`.
    Fabric,
    /// A health policy, for `health set`.
    Health,
}

/// `schema`.
pub(super) fn run(args: &SchemaArgs) -> Outcome {
    print(match args.kind {
        KindArg::Job => Kind::Job,
        KindArg::Filler => Kind::Filler,
        KindArg::Fabric => Kind::Fabric,
        KindArg::Health => Kind::Health,
    })
}

/// Prints the JSON Schema of a kind of file.
pub(super) fn print(kind: Kind) -> Outcome {
    line(&Printable::document(&serde_json::to_string_pretty(&schema(kind))?))?;
    Ok(ExitCode::from(DONE))
}
