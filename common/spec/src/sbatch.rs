//! Converts an `sbatch` script to the job that its `#SBATCH` lines request.
//!
//! Slurm's `sbatch` manual page and source code define the expected behavior. Where Rowen behaves differently, the
//! conversion produces notes for the user.

mod calls;
mod job;
mod options;
mod table;
mod values;
mod words;

use std::collections::BTreeMap;
use std::path::Path;

use rowen_api::v1::JobSpec;
use rowen_text::TextError;
use serde_json::{Map, Value};

pub(crate) use self::job::Flags;
use self::options::{Options, problem};
pub(crate) use self::values::Export;
use super::{FileError, Problem};

/// The largest script.
const MAX_BYTES: u64 = 1 << 20;

/// A script, beside the job that its lines ask for.
#[derive(Debug)]
pub(crate) struct Script {
    /// As the tasks run it.
    pub(crate) text: String,
    /// What of the caller's environment it gets.
    pub(crate) export: Export,
    /// What its user should know, a line each.
    pub(crate) notes: Vec<String>,
    /// The line of `--open-mode=append`.
    appends: Option<u64>,
    /// Which option became a key of the job, and where it stands.
    places: BTreeMap<&'static str, (&'static str, u64)>,
}

impl Script {
    /// Refuses `--open-mode=append` where the job would empty a file that another job has written.
    pub(crate) fn check_open_mode(&self, spec: &JobSpec) -> Result<(), Problem> {
        let Some(line) = self.appends else { return Ok(()) };
        let is_shared = |file: &&String| {
            !file.is_empty()
                && !file.starts_with("/dev/")
                && !rowen_agent::is_of_one_job(file, !spec.array.is_empty())
        };
        let Some(file) = [&spec.output, &spec.error].into_iter().find(is_shared) else {
            return Ok(());
        };
        let text = format!(
            "Rowen cannot append to what other jobs wrote, and would empty {file}; put %j into its name, or append with >> in the script"
        );
        Err(problem("open-mode", line, text))
    }

    /// Names the line and the option where a key of the job is wrong.
    pub(super) fn locate(&self, problem: &mut Problem) {
        let key = problem.field.split('[').next().unwrap_or_default();
        if let Some((option, line)) = self.places.get(key) {
            problem.field = format!("--{option}");
            problem.line = Some(*line);
        }
    }
}

/// Reads a script from a file; `-` is standard input. Beside it stand the keys that a job file with the same meaning would
/// have.
pub(super) fn read(path: &str, flags: Flags) -> Result<(Map<String, Value>, Script), FileError> {
    let fail = |problems| FileError { file: path.to_owned(), problems };
    let text = text_of(path).map_err(|problem| fail(vec![problem]))?;
    let words = words::words(&text).map_err(|(line, text)| fail(vec![problem("", line, text)]))?;
    check(&text, !words.is_empty()).map_err(|problem| fail(vec![problem]))?;
    let mut options = Options::new(words);
    let asked = job::asked(&options, flags);
    options.problems.extend(asked.problems);
    if !options.problems.is_empty() {
        options.problems.sort_by_key(|problem| problem.line);
        return Err(fail(options.problems));
    }
    let mut notes = asked.notes;
    notes.extend(words::unread(&text).iter().map(|(line, why)| format!("line {line}: {why}")));
    if !options.noted.is_empty() {
        let names: Vec<_> = options.noted.iter().map(|name| format!("--{name}")).collect();
        notes.push(format!("no effect here: {}", names.join(", ")));
    }
    if is_shell(&text) {
        let calls = calls::calls(&text).into_iter();
        notes.extend(calls.map(|(line, name, fix)| format!("line {line}: {name}: {fix}")));
    }
    let mut keys = asked.keys;
    keys.entry("name").or_insert_with(|| Value::from(label(path)));
    keys.insert("command".to_owned(), Value::Array(Vec::new())); // its arguments, which flags set
    Ok((
        keys,
        Script { text, export: asked.export, notes, appends: asked.appends, places: asked.places },
    ))
}

fn text_of(path: &str) -> Result<String, Problem> {
    let text = rowen_text::read(path, MAX_BYTES).map_err(|error| match error {
        TextError::Io(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let hint = rowen_text::lookalike(path).map(|hint| format!("; {hint}"));
            let fix = "to run a command, put -- before it: rowen submit -- COMMAND";
            format!("no such file{}", hint.unwrap_or_else(|| format!("; {fix}")))
        }
        TextError::TooLarge { .. } => {
            "larger than 1 MiB; keep data in files of their own, or run it as a command, behind --"
                .to_owned()
        }
        TextError::Encoding { .. } | TextError::NoText { .. } if is_program(path) => {
            "a program, and no script; put -- before it".to_owned()
        }
        error => error.to_string(),
    });
    text.map_err(|text| Problem::new("", text))
}

fn is_program(path: &str) -> bool {
    let mut begin = [0; 4];
    let read = std::fs::File::open(path)
        .and_then(|mut file| std::io::Read::read_exact(&mut file, &mut begin));
    read.is_ok() && begin == *b"\x7fELF"
}

/// Whether it is a script at all.
fn check(text: &str, has_options: bool) -> Result<(), Problem> {
    if text.trim().is_empty() {
        return Err(Problem::new("", "the file is empty"));
    }
    if let Some(at) = text.find('\0') {
        let line = text[..at].matches('\n').count() as u64 + 1;
        return Err(problem("", line, "a NUL byte; save the script as plain text"));
    }
    if text.starts_with("#!") {
        return Ok(());
    }
    if has_options {
        let text = "no #! and the program that runs the script; begin it with #!/bin/bash";
        return Err(problem("", 1, text));
    }
    let text = "no script, which begins with #!, and no job file, which ends with .yaml, .toml or .json; add #!/bin/bash or --format";
    Err(Problem::new("", text))
}

fn is_shell(text: &str) -> bool {
    let first = text.lines().next().unwrap_or_default();
    first.split(['/', ' ']).any(|word| ["sh", "bash", "dash", "ksh", "zsh"].contains(&word))
}

/// A job without a name is called like its program, as far as names of jobs can be so.
pub(crate) fn label(program: &str) -> String {
    let name = Path::new(program).file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let plain: String =
        name.chars().filter(|&c| c.is_ascii_alphanumeric() || "._-".contains(c)).take(63).collect();
    let name = plain.trim_matches(|c: char| !c.is_ascii_alphanumeric());
    if name.is_empty() { "job".to_owned() } else { name.to_owned() }
}
