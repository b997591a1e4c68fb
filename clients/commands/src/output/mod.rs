//! Formats results: tables for people, JSON and YAML for programs.
//!
//! `rowen_views` defines the JSON. This module serializes it or renders it as text, and never contacts a server.

#[cfg(test)]
mod bypasses;
pub(crate) mod calendar;
pub(crate) mod cells;
pub(crate) mod changes;
pub(crate) mod checks;
pub(crate) mod cluster;
pub(crate) mod context;
mod csv;
pub(crate) mod doctor;
pub(crate) mod endpoints;
pub(crate) mod export;
pub(crate) mod fabric;
pub(crate) mod fabric_diff;
pub(crate) mod filler;
pub(crate) mod goodput;
pub(crate) mod guest;
pub(crate) mod health;
#[cfg(test)]
mod hosting_tests;
pub(crate) mod idle;
pub(crate) mod inventory;
pub(crate) mod invoice;
pub(crate) mod job;
pub(crate) mod job_columns;
mod job_control;
#[cfg(test)]
mod job_spec_tests;
pub(crate) mod key;
pub(crate) mod lease;
pub(crate) mod ledger;
pub(crate) mod market;
pub(crate) mod model;
pub(crate) mod node;
pub(crate) mod plan;
pub(crate) mod power;
mod progress;
pub(crate) mod queue;
pub(crate) mod quote;
pub(crate) mod roles;
#[cfg(test)]
pub(crate) mod samples;
mod shape;
pub(crate) mod slurm_import;
#[cfg(test)]
mod snapshots;
pub(crate) mod status;
mod steps;
mod style;
mod table;
pub(crate) mod team;
pub(crate) mod token;
pub(crate) mod whatif;

pub(crate) use rowen_views::words;
use std::io::{self, IsTerminal as _};

use clap::ValueEnum;
use rowen_terminal::{Printable, ToPrintable, line, redraw};
use serde::Serialize;

use self::style::Style;

/// How results are printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// A human-readable table.
    #[default]
    Table,
    /// A table with additional columns.
    Wide,
    /// One JSON object (with --watch, one object per line).
    Json,
    /// The same data as json, in YAML.
    Yaml,
    /// Comma-separated values, for spreadsheets.
    Csv,
}

/// How results are printed, and to what.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Output {
    format: OutputFormat,
    /// Colours: on a terminal, unless NO_COLOR is set.
    pub(crate) colour: bool,
    /// Standard output is a terminal, which can be redrawn.
    terminal: bool,
}

impl Output {
    /// What the flags, the terminal and NO_COLOR ask for.
    pub(crate) fn new(format: OutputFormat) -> Output {
        let terminal = io::stdout().is_terminal();
        Output { format, colour: terminal && may_colour(), terminal }
    }

    /// The look of results for people.
    pub(crate) fn style(self) -> Style {
        Style { wide: self.format == OutputFormat::Wide, colour: self.colour }
    }

    /// The result is for people, not for a program.
    pub(crate) fn is_text(self) -> bool {
        matches!(self.format, OutputFormat::Table | OutputFormat::Wide)
    }

    /// The result is for a spreadsheet.
    pub(crate) fn is_csv(self) -> bool {
        self.format == OutputFormat::Csv
    }

    /// For a result that writes its CSV itself, in the place of its text.
    pub(crate) fn with_own_csv(self) -> Output {
        if self.is_csv() { Output { format: OutputFormat::Table, ..self } } else { self }
    }

    /// The result holds everything that is known, and not only what a table shows.
    pub(crate) fn is_whole(self) -> bool {
        matches!(self.format, OutputFormat::Json | OutputFormat::Yaml)
    }

    /// Prints `view`, as `text` draws it where it is for people. If `text` returns a string, that is one line.
    pub(crate) fn emit<V: Serialize, T: ToPrintable>(
        self,
        view: &V,
        text: impl FnOnce(&V) -> T,
    ) -> anyhow::Result<()> {
        line(&match self.format {
            OutputFormat::Json => Printable::document(&serde_json::to_string_pretty(view)?),
            _ => self.rendered(view, text)?,
        })
    }

    /// Prints one result of many (`--watch`). On a terminal it replaces the last one; JSON is on one line each.
    pub(crate) fn redraw<V: Serialize, T: ToPrintable>(
        self,
        view: &V,
        text: impl FnOnce(&V) -> T,
    ) -> anyhow::Result<()> {
        let out = self.rendered(view, text)?;
        if self.terminal && self.is_text() { redraw(&out) } else { line(&out) }
    }

    fn rendered<V: Serialize, T: ToPrintable>(
        self,
        view: &V,
        text: impl FnOnce(&V) -> T,
    ) -> anyhow::Result<Printable> {
        Ok(match self.format {
            OutputFormat::Table | OutputFormat::Wide => text(view).to_printable(),
            OutputFormat::Json => serde_json::to_string(view)?.into(),
            OutputFormat::Yaml => Printable::lines(["---".into(), yaml(view)?]),
            OutputFormat::Csv => csv::csv(view)?,
        })
    }
}

/// `view` as YAML. Escapes keep their meaning only between double quotes, so a document that needs escaping is written in
/// the JSON subset of YAML.
pub(crate) fn yaml(view: &impl Serialize) -> anyhow::Result<Printable> {
    let yaml = serde_saphyr::to_string(view)?;
    let escaped = Printable::document(&yaml);
    if *escaped == *yaml {
        return Ok(escaped);
    }
    Ok(Printable::document(&serde_json::to_string_pretty(view)?))
}

/// Whether colours are welcome at all: <https://no-color.org>.
pub(crate) fn may_colour() -> bool {
    std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
        && std::env::var_os("TERM").is_none_or(|value| value != "dumb")
}
