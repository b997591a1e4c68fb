//! `schema`, `job schema`, `filler schema` and `fabric schema`: print JSON Schemas.

use clap::Args;
use rowen_client::{Printable, line};

use std::process::ExitCode;

use crate::exit::{DONE, Outcome};
use crate::files::{Kind, schema};

/// `schema`.
#[derive(Debug, Args)]
pub(crate) struct SchemaArgs {
    /// Kind of file to print the schema for.
    kind: Kind,
}

/// `schema`.
pub(super) fn run(args: &SchemaArgs) -> Outcome {
    print(args.kind)
}

/// Prints the JSON Schema of a kind of file.
pub(super) fn print(kind: Kind) -> Outcome {
    line(&Printable::document(&serde_json::to_string_pretty(&schema(kind))?))?;
    Ok(ExitCode::from(DONE))
}
