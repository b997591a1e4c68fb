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
use rowen_text::{TextError, is_fence, pattern::is_of_one_job};
use serde_json::{Map, Value};

pub use self::job::Flags;
use self::options::{Options, problem};
pub use self::values::Export;
use super::{FileError, Problem, syntax::FENCE};

/// The largest script.
const MAX_BYTES: u64 = 1 << 20;

/// A script, beside the job that its lines ask for.
#[derive(Debug)]
pub struct Script {
    /// As the tasks run it.
    pub text: String,
    /// What of the caller's environment it gets.
    pub export: Export,
    /// What its user should know, a line each.
    pub notes: Vec<String>,
    /// The line of `--open-mode=append`.
    appends: Option<u64>,
    /// Which option became a key of the job, and where it stands.
    places: BTreeMap<&'static str, (&'static str, u64)>,
}

impl Script {
    /// Refuses `--open-mode=append` where the job would empty a file that another job has written.
    pub fn check_open_mode(&self, spec: &JobSpec) -> Result<(), Problem> {
        let Some(line) = self.appends else { return Ok(()) };
        let is_shared = |file: &&String| {
            !file.is_empty()
                && !file.starts_with("/dev/")
                && !is_of_one_job(file, !spec.array.is_empty())
        };
        let Some(file) = [&spec.output, &spec.error].into_iter().find(is_shared) else {
            return Ok(());
        };
        let text = format!(
            "cannot append to the output of other jobs, so {file} would be truncated; add %j to its name, or append with >> in the script"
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

/// Parses a script. Also returns the keys of the equivalent job file.
pub(super) fn parse(
    name: &str,
    text: String,
    flags: Flags,
) -> Result<(Map<String, Value>, Script), FileError> {
    let fail = |problems| FileError::new(name, problems);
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
        notes.push(format!("these options are ignored: {}", names.join(", ")));
    }
    if is_shell(&text) {
        let calls = calls::calls(&text).into_iter();
        notes.extend(calls.map(|(line, name, fix)| format!("line {line}: {name}: {fix}")));
    }
    let mut keys = asked.keys;
    keys.entry("name").or_insert_with(|| Value::from(label(name)));
    keys.insert("command".to_owned(), Value::Array(Vec::new())); // its arguments, which flags set
    Ok((
        keys,
        Script { text, export: asked.export, notes, appends: asked.appends, places: asked.places },
    ))
}

/// Reads a script from a file, or from standard input for `-`.
pub(super) fn text_of(path: &str) -> Result<String, Problem> {
    let text = rowen_text::read(path, MAX_BYTES).map_err(|error| match error {
        TextError::Io(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let hint = rowen_text::lookalike(path).map(|hint| format!("; {hint}"));
            let fix = "to run a command, put -- before it: rowen submit -- COMMAND";
            format!("no such file{}", hint.unwrap_or_else(|| format!("; {fix}")))
        }
        TextError::TooLarge { .. } => {
            "larger than 1 MiB; move data to separate files, or run the script as a command after --"
                .to_owned()
        }
        TextError::Encoding { .. } | TextError::NoText { .. } if is_program(path) => {
            "this is a binary program, not a script; put -- before it".to_owned()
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
        return Err(problem("", line, "the script contains a NUL byte; save it as plain text"));
    }
    if text.starts_with("#!") {
        return Ok(());
    }
    if let Some((line, _)) = (1..).zip(text.lines()).find(|(_, text)| is_fence(text)) {
        return Err(problem("", line, FENCE));
    }
    if has_options {
        let text = "missing shebang line; start the script with #!/bin/bash";
        return Err(problem("", 1, text));
    }
    let text = "neither a script (starting with #!) nor a job file (.yaml, .toml or .json); add #!/bin/bash or --format";
    Err(Problem::new("", text))
}

fn is_shell(text: &str) -> bool {
    let first = text.lines().next().unwrap_or_default();
    first.split(['/', ' ']).any(|word| ["sh", "bash", "dash", "ksh", "zsh"].contains(&word))
}

/// A job without a name is called like its program, as far as names of jobs can be so.
pub fn label(program: &str) -> String {
    let name = Path::new(program).file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let plain: String =
        name.chars().filter(|&c| c.is_ascii_alphanumeric() || "._-".contains(c)).take(63).collect();
    let name = plain.trim_matches(|c: char| !c.is_ascii_alphanumeric());
    if name.is_empty() { "job".to_owned() } else { name.to_owned() }
}
