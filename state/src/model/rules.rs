//! Validators for individual values, used to build the validation of jobs, fillers, queues and other records. Each
//! error explains how to correct the value.
//!
//! This module is independent of any record type. A file parser collects all errors at once, whereas `apply` rejects a
//! command at the first error.

use std::collections::BTreeMap;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::model::{Earlier, guard::assert_outside_apply, reasons::Problem};

/// The most bytes that are kept of a text that an agent, an operator or a client has sent. One row must not outgrow the
/// limit of the archive.
const TEXT_BYTES: usize = 512;
/// The longest name, in bytes: that of a DNS label.
const NAME_BYTES: usize = 63;
const MODEL_NAME_BYTES: usize = 256;
const MAX_ENV: usize = 1_024;
const MAX_TEXT_BYTES: usize = 128 << 10;
const MAX_PATH_BYTES: usize = 4_096;

/// A value that cannot be accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub struct FieldError {
    /// Path of the field, as people write it: `topology.groups[1].workers`.
    pub field: String,
    /// The problem.
    pub wrong: Wrong,
}

/// The problem with a value, and its fix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wrong {
    /// A number is not between its bounds.
    Range {
        /// The number.
        value: u64,
        /// The least that it may be.
        low: u64,
        /// The most that it may be.
        high: u64,
        /// The number's unit.
        unit: Unit,
    },
    /// Free text, for errors that are found outside apply. Cluster version 3 also stores every [`Problem`] this way.
    Said {
        /// What is wrong.
        problem: String,
        /// The fix.
        fix: String,
    },
    /// The value breaks a rule of the state.
    Invalid(Box<Problem>),
}

/// The unit of a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unit {
    /// It counts things.
    One,
    /// Milliseconds.
    Ms,
    /// Mebibytes.
    Mib,
    /// Millionths of a dollar.
    MicroDollar,
}

impl FieldError {
    /// An error that apply can return.
    pub fn invalid(field: &str, problem: Problem) -> Self {
        FieldError { field: field.into(), wrong: Wrong::Invalid(Box::new(problem)) }
    }

    /// An error with free text. Apply must use [`FieldError::invalid`], because its errors are hashed.
    pub fn new(field: &str, problem: impl Into<String>, fix: impl Into<String>) -> Self {
        assert_outside_apply();
        let wrong = Wrong::Said { problem: problem.into(), fix: fix.into() };
        FieldError { field: field.into(), wrong }
    }

    /// Prefixes the error's field with the path `outer`.
    pub(crate) fn inside(mut self, outer: &str) -> Self {
        let dot = if self.field.is_empty() { "" } else { "." };
        self.field = format!("{outer}{dot}{}", self.field);
        self
    }
}

impl Unit {
    /// A number with this unit, as people write it.
    pub(crate) fn words(self, count: u64) -> String {
        assert_outside_apply();
        let times = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
        let sizes = [(1 << 20, "TiB"), (1 << 10, "GiB")];
        let (units, smallest): (&[(u64, &str)], &str) = match self {
            Unit::One => (&[], ""),
            Unit::Ms => (&times, "ms"),
            Unit::Mib => (&sizes, "MiB"),
            Unit::MicroDollar => {
                let (whole, part) = (count / 1_000_000, count % 1_000_000);
                let part = format!(".{part:06}");
                return format!("${whole}{}", part.trim_end_matches('0').trim_end_matches('.'));
            }
        };
        let whole = units.iter().find(|(unit, _)| count > 0 && count.is_multiple_of(*unit));
        whole.map_or_else(
            || format!("{count}{smallest}"),
            |(unit, word)| format!("{}{word}", count / unit),
        )
    }
}

/// The errors in a record, in the order of the rules.
#[derive(Default)]
pub(crate) struct Problems(Vec<FieldError>);

impl Problems {
    pub(crate) fn check(&mut self, rule: Result<(), FieldError>) {
        self.0.extend(rule.err());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn all(self) -> Vec<FieldError> {
        self.0
    }
}

/// Returns the first error, if there is any.
pub(crate) fn first(problems: Vec<FieldError>) -> Result<(), FieldError> {
    problems.into_iter().next().map_or(Ok(()), Err)
}

/// Checks a name by the rules of Kubernetes and DNS.
pub(crate) fn name(field: &str, name: &str) -> Result<(), FieldError> {
    let inner = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let fits = name.len() <= NAME_BYTES
        && name.starts_with(inner)
        && name.ends_with(inner)
        && name.chars().all(|c| inner(c) || matches!(c, '.' | '_' | '-'));
    if fits {
        return Ok(());
    }
    length(field, name.len(), NAME_BYTES)?;
    let problem = match name {
        "" => Problem::MissingName,
        name => Problem::InvalidName { name: name.to_owned() },
    };
    Err(FieldError::invalid(field, problem))
}

/// Checks the name of a job, which is for people: a model's name with capitals, or one with the time in it.
pub(crate) fn label(field: &str, text: &str, version: u32) -> Result<(), FieldError> {
    let ends = |c: char| c.is_ascii_alphanumeric();
    let fits = text.len() <= NAME_BYTES
        && text.starts_with(ends)
        && text.ends_with(ends)
        && text.chars().all(|c| ends(c) || matches!(c, '.' | '_' | '-' | ':' | '+' | '=' | '@'));
    if !Earlier::JobLabels.is_in(version) {
        return name(field, text);
    }
    if fits {
        return Ok(());
    }
    length(field, text.len(), NAME_BYTES)?;
    let problem = match text {
        "" => Problem::MissingJobName,
        name => Problem::InvalidJobName { name: name.to_owned() },
    };
    Err(FieldError::invalid(field, problem))
}

/// Checks the name of a hosted model, such as `meta-llama/Llama-3.1-8B` or `qwen3:8b`.
pub(crate) fn model_name(field: &str, name: &str) -> Result<(), FieldError> {
    length(field, name.len(), MODEL_NAME_BYTES)?;
    let fits = |c: char| c.is_ascii_alphanumeric() || "._-:/@+".contains(c);
    if name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(fits) {
        return Ok(());
    }
    Err(FieldError::invalid(field, Problem::InvalidModelName { name: name.to_owned() }))
}

pub(crate) fn range(field: &str, value: u64, low: u64, high: u64) -> Result<(), FieldError> {
    bounds(field, Unit::One, value, low, high)
}

/// Checks a duration in milliseconds.
pub(crate) fn time(field: &str, ms: u64, low_ms: u64, high_ms: u64) -> Result<(), FieldError> {
    bounds(field, Unit::Ms, ms, low_ms, high_ms)
}

/// Checks a number that has a unit.
pub(crate) fn bounds(
    field: &str,
    unit: Unit,
    value: u64,
    low: u64,
    high: u64,
) -> Result<(), FieldError> {
    if (low..=high).contains(&value) {
        return Ok(());
    }
    Err(FieldError { field: field.into(), wrong: Wrong::Range { value, low, high, unit } })
}

pub(crate) fn length(field: &str, bytes: usize, high: usize) -> Result<(), FieldError> {
    if bytes <= high {
        return Ok(());
    }
    Err(FieldError::invalid(field, Problem::TooLong { bytes, limit: high }))
}

/// How many bytes a command and its environment have together.
pub(crate) fn text_bytes(command: &[String], env: &BTreeMap<String, String>) -> usize {
    command.iter().map(String::len).sum::<usize>()
        + env.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>()
}

/// Validates a task's command, environment and working directory. The command is `None` for a script, which needs none.
pub(crate) fn process(
    command: Option<&[String]>,
    env: &BTreeMap<String, String>,
    working_dir: Option<&str>,
    version: u32,
    found: &mut Problems,
) {
    let fail = |field: &str, problem| Err(FieldError::invalid(field, problem));
    if command.is_some_and(|command| command.first().is_none_or(String::is_empty)) {
        found.check(fail("command", Problem::EmptyCommand));
    }
    let command = command.unwrap_or_default();
    let bytes = text_bytes(command, env);
    if bytes > MAX_TEXT_BYTES {
        found.check(fail("command", Problem::CommandTooLong { bytes, limit: MAX_TEXT_BYTES }));
    }
    if command.iter().any(|word| word.contains('\0')) {
        found.check(fail("command", Problem::NulByte));
    }
    if env.len() > MAX_ENV {
        found.check(fail("env", Problem::TooManyVariables { count: env.len(), limit: MAX_ENV }));
    }
    for (key, value) in env {
        if key.is_empty() || key.contains(['=', '\0']) || value.contains('\0') {
            found.check(fail("env", Problem::InvalidVariable { name: key.to_owned() }));
        }
    }
    let Some(working_dir) = working_dir else { return };
    found.check(length("working_dir", working_dir.len(), MAX_PATH_BYTES));
    if working_dir.contains('\0') {
        found.check(fail("working_dir", Problem::NulByte));
    }
    // The home of the user as whom the task runs is known on its node.
    let is_home = Earlier::HomeDirectory.is_in(version)
        && (working_dir == "~" || working_dir.starts_with("~/"));
    if !working_dir.starts_with('/') && !is_home {
        found.check(fail("working_dir", Problem::RelativePath { path: working_dir.to_owned() }));
    }
}

/// Truncates external text to [`TEXT_BYTES`].
pub(crate) fn clip(mut text: String) -> String {
    if text.len() > TEXT_BYTES {
        text.truncate(text.floor_char_boundary(TEXT_BYTES));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::READS_VERSION;

    #[test]
    fn an_invalid_variable_is_blamed_on_its_name_or_its_value() {
        let problem = |name: &str, value: &str| {
            let (env, mut found) = ([(name.into(), value.into())].into(), Problems::default());
            process(None, &env, None, READS_VERSION, &mut found);
            first(found.all()).unwrap_err().wrong.problem()
        };
        assert!(problem("A", "x\0y").contains("value"));
        assert!(problem("A=B", "x").contains("name"));
    }

    #[test]
    fn bounds_are_said_in_the_units_in_which_people_write_them() {
        let said = |unit, value, low, high| {
            bounds("field", unit, value, low, high).unwrap_err().to_string()
        };
        assert_eq!(said(Unit::One, 7, 1, 5), "field: 7 is out of range; use a value from 1 to 5");
        assert_eq!(
            said(Unit::Ms, 90_000_000, 0, 86_400_000),
            "field: 25h is out of range; use at most 1d"
        );
        assert_eq!(
            said(Unit::Ms, 0, 60_000, 5_400_000),
            "field: 0ms is out of range; use a value from 1m to 90m"
        );
        assert_eq!(
            said(Unit::Mib, 3 << 20, 1, 1 << 20),
            "field: 3TiB is out of range; use a value from 1MiB to 1TiB"
        );
        let dollars = said(Unit::MicroDollar, 2_500_000, 0, 1_000_000);
        assert_eq!(dollars, "field: $2.5 is out of range; use at most $1");
    }
}
