//! Holds a parsed file and the overrides applied to it, deserializes it, and attaches line numbers to its problems.
//!
//! All formats produce the same tree, so they share the same types and error messages.

use std::{io, path::Path};

use rowen_api::v1::DescribeQueuesResponse;
use rowen_state::model::FieldError;
use rowen_text::{Lookalike, TextError};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::format::{format_of, of_ending};
use super::origin::Origin;
use super::sbatch::{self, Flags, Options, Script};
use super::schema::Schema;
use super::{FileError, Format, Kind, Problem, explain, lines, lints, syntax, typed};

/// The maximum size of a local file. A fabric of 65,536 nodes listed one by one is about half as large.
const MAX_BYTES: u64 = 32 << 20;
/// The maximum size of a file from a client.
const MAX_REMOTE_BYTES: u64 = 1 << 20;
/// The maximum number of warnings for one file, which is parsed again to find the line of each.
const MAX_WARNINGS: usize = 10;

/// A parsed file, not yet checked against any schema.
#[derive(Debug)]
pub struct Source {
    name: String,
    origin: Origin,
    tree: Value,
    /// The text of the file, by which errors name lines. `None`: there is no file, only flags.
    text: Option<(String, Format)>,
    /// Paths of values that flags have set, which stand on no line.
    set: Vec<String>,
    /// The script that the job runs. The tree is then what its lines ask for, and the script knows where that stands.
    script: Option<Script>,
}

impl Source {
    /// Reads the file `path`, or standard input for `-`. By default, the extension determines the format.
    pub fn read(path: &str, format: Option<Format>) -> Result<Source, FileError> {
        let fail = |problem| FileError::new(path, vec![problem]);
        let format = format.map_or_else(|| format_of(path), Ok).map_err(fail)?;
        let text = rowen_text::read(path, MAX_BYTES).map_err(|error| unreadable(path, &error))?;
        Source::of_text(path, text, format)
    }

    /// Parses a file of up to 1 MiB that a client sent. Errors refer to it as `name`.
    ///
    /// The result never depends on this machine's files, environment or time zone.
    pub fn from_bytes(name: &str, bytes: &[u8], format: Format) -> Result<Source, FileError> {
        let source = Source::of_text(name, remote_text(name, bytes)?, format)?;
        Ok(Source { origin: Origin::Remote, ..source })
    }

    /// Parses a batch script that a client sent, like [`Source::from_bytes`]. Its `--begin` defaults to UTC.
    pub fn script_from_bytes(name: &str, bytes: &[u8], flags: Flags) -> Result<Source, FileError> {
        let source = Source::of_script(name, remote_text(name, bytes)?, flags, None)?;
        Ok(Source { origin: Origin::Remote, ..source })
    }

    /// Reads a job file or a batch script. A file is a script unless its ending or `format` says what it is written in.
    pub fn of_job(path: &str, format: Option<Format>, flags: Flags) -> Result<Source, FileError> {
        if let Some(format) = format.or_else(|| of_ending(path)) {
            return Source::read(path, Some(format));
        }
        let text = sbatch::text_of(path).map_err(|problem| FileError::new(path, vec![problem]))?;
        Source::of_script(path, text, flags, None)
    }

    /// Parses a script as `sbatch` does. `arguments` has the command's own options for each component.
    pub fn of_slurm(
        name: &str,
        text: String,
        arguments: Vec<Options>,
    ) -> Result<Source, FileError> {
        Source::of_script(name, text, Flags::default(), Some(arguments))
    }

    /// Resolves a script's options against the response to [`Script::question`]. Call this before setting any key.
    pub fn fit(&mut self, cluster: &DescribeQueuesResponse) -> Result<(), FileError> {
        let Some(script) = &mut self.script else { return Ok(()) };
        let fail = |problems| FileError::new(&self.name, problems);
        self.tree = Value::Object(script.resolve(&self.name, Some(cluster)).map_err(fail)?);
        Ok(())
    }

    /// A file with nothing in it yet, filled by `set`; `name` stands in its errors.
    pub fn empty(name: &str) -> Source {
        Source::of_tree(name, Value::Object(Map::new()))
    }

    fn of_text(name: &str, text: String, format: Format) -> Result<Source, FileError> {
        let fail = |problem| with_no_break_space(FileError::new(name, vec![problem]), &text);
        let mut tree = syntax::parse(&text, format).map_err(fail)?;
        typed::restore(&text, format, &mut tree).map_err(fail)?;
        Ok(Source { text: Some((text, format)), ..Source::of_tree(name, tree) })
    }

    fn of_script(
        name: &str,
        text: String,
        flags: Flags,
        arguments: Option<Vec<Options>>,
    ) -> Result<Source, FileError> {
        let fail = |problems| FileError::new(name, problems);
        let mut script = Script::parse(text, flags, arguments).map_err(fail)?;
        let keys = script.resolve(name, None).map_err(fail)?;
        Ok(Source { script: Some(script), ..Source::of_tree(name, Value::Object(keys)) })
    }

    fn of_tree(name: &str, tree: Value) -> Source {
        let (name, origin) = (name.to_owned(), Origin::Local);
        Source { name, origin, tree, text: None, set: Vec::new(), script: None }
    }

    /// The name by which errors and warnings refer to the file.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn origin(&self) -> Origin {
        self.origin
    }

    /// Whether an override has replaced `field`, a part of it, or the table that contains it.
    pub(crate) fn is_overridden(&self, field: &str) -> bool {
        self.set.iter().any(|set| field.starts_with(set) || set.starts_with(field))
    }

    /// The script that the job runs, if it is one.
    pub fn script(&self) -> Option<&Script> {
        self.script.as_ref()
    }

    /// Sets the value at a dotted path, making the tables on the way. A name selects a role, as in `roles.train.workers`.
    pub fn set(&mut self, path: &str, value: Value) -> Result<(), FileError> {
        self.set_at(path, path.split('.'), value)
    }

    /// Sets a variable of `env`, whose name may have dots.
    pub fn set_env(&mut self, name: &str, value: impl Into<Value>) -> Result<(), FileError> {
        self.set_at(&format!("env.{name}"), ["env", name].into_iter(), value.into())
    }

    fn set_at<'a>(
        &mut self,
        path: &str,
        keys: impl Iterator<Item = &'a str>,
        value: Value,
    ) -> Result<(), FileError> {
        let fail = |text: &str| FileError::new(&self.name, vec![Problem::new(path, text)]);
        let (mut at, mut field) = (&mut self.tree, path.to_owned());
        for (depth, key) in keys.enumerate() {
            at = match at {
                Value::Object(table) if !key.is_empty() => {
                    table.entry(key).or_insert_with(|| Value::Object(Map::new()))
                }
                Value::Array(roles) if depth == 1 && path.starts_with("roles.") => {
                    let found = roles.iter().position(|role| role["name"] == key);
                    let index =
                        found.ok_or_else(|| fail("no role has this name; use roles.NAME.KEY"))?;
                    field = path.replacen(&format!(".{key}"), &format!("[{index}]"), 1);
                    &mut roles[index]
                }
                _ => {
                    return Err(fail(
                        "cannot set this key, because its parent is not a table or a part of its path is empty",
                    ));
                }
            };
        }
        *at = value;
        self.set.push(field);
        Ok(())
    }

    /// Puts the home of the user who runs this in the place of `~` at the beginning of each text. Only for files whose texts are
    /// paths on this machine.
    pub fn expand_home(&mut self) -> Result<(), FileError> {
        let home = std::env::var("HOME").unwrap_or_default();
        let mut problems = Vec::new();
        expand_home(&mut self.tree, "", &home, &mut problems);
        if problems.is_empty() { Ok(()) } else { Err(self.error(problems)) }
    }

    /// Sets what a user wrote as `key=value`. The value is JSON where it reads as JSON, but for `env`: there it is text.
    pub fn set_text(&mut self, assignment: &str) -> Result<(), FileError> {
        let Some((path, text)) = assignment.split_once('=') else {
            let problem = format!("--set {assignment}: missing value; use KEY=VALUE");
            return Err(self.error(vec![Problem::new("", problem)]));
        };
        let keys: Vec<&str> = path.trim().split('.').collect();
        let is_env = matches!(keys[..], ["env", _, ..] | ["roles", _, "env", _, ..]);
        let json =
            serde_json::from_str(text).ok().filter(|value: &Value| !is_env || value.is_string());
        self.set(path.trim(), json.unwrap_or_else(|| Value::String(text.to_owned())))
    }

    /// The value that the tree describes; the first thing that does not fit is the error.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, FileError> {
        self.decode_with(|path, message| explain::problem(path, message, None))
    }

    /// The same for a kind of file that has a schema, from which errors suggest the right key.
    pub(super) fn decode_as<T: DeserializeOwned + JsonSchema>(
        &self,
        kind: Kind,
    ) -> Result<T, FileError> {
        // Building the schema would double the work of `sbatch`, whose tree Rowen has generated itself.
        let schema = || Schema::of::<T>(kind);
        let is_generated = self.script.is_some() && self.set.is_empty();
        if !is_generated && let Some(path) = schema().list_for_table(&self.tree) {
            return Err(
                self.error(vec![Problem::new(path, "expected a table of keys, found a list")])
            );
        }
        self.decode_with(|path, message| explain::problem(path, message, Some(schema())))
    }

    fn decode_with<T: DeserializeOwned>(
        &self,
        explain: impl Fn(&str, &str) -> Problem,
    ) -> Result<T, FileError> {
        serde_path_to_error::deserialize(&self.tree).map_err(|error| {
            let path = error.path().to_string();
            self.error(vec![explain(&path, &error.inner().to_string())])
        })
    }

    /// The error of this file for `problems`.
    pub fn error(&self, problems: Vec<Problem>) -> FileError {
        let mut error = FileError::new(&self.name, problems);
        for problem in &mut error.problems {
            if let Some(text) = self.locate(problem)
                && let Some(found) = problem.line.and_then(|line| Lookalike::on_line(text, line))
            {
                problem.add_lookalike("it", found);
            }
        }
        with_no_break_space(error, self.text.as_ref().map_or("", |(text, _)| text))
    }

    /// The warnings for a valid job.
    pub(crate) fn job_notes(&self, schema: impl FnOnce() -> &'static Schema) -> Vec<Problem> {
        let Some(script) = &self.script else {
            return self.file_notes(schema(), &["working_dir", "output", "error"]);
        };
        let mut found = Vec::new();
        lints::lookalikes(&self.tree, "", &mut found);
        let mut notes = self.first_located(found);
        notes.extend(script.notes());
        notes.extend(lints::in_script(&script.text));
        if self.origin == Origin::Remote && !script.export().names.is_empty() {
            let text = "variables without a value are not exported, because the server cannot read your environment; use NAME=VALUE";
            notes.push(Problem::new("--export", text));
        }
        notes
    }

    /// The warnings for a file whose top-level keys `paths` contain paths.
    pub(crate) fn file_notes(&self, schema: &Schema, paths: &[&str]) -> Vec<Problem> {
        let mut found = lints::in_env(&self.tree, schema);
        if let Some((text, Format::Yaml)) = &self.text {
            found.extend(lints::joined_command(&self.tree, text));
        }
        found.retain(|problem| !self.is_overridden(&problem.field));
        found.extend(self.unexpanded(paths));
        found.extend(lints::memory_units(&self.tree));
        lints::lookalikes(&self.tree, "", &mut found);
        self.first_located(found)
    }

    /// Those of `keys` whose paths hold something that only a shell would fill in, such as `$HOME`.
    pub fn unexpanded(&self, keys: &[&str]) -> Vec<Problem> {
        lints::unexpanded(&self.tree, keys)
    }

    /// The first of `problems` as warnings, in the order of their lines.
    pub fn warnings(&self, problems: Vec<Problem>) -> Vec<String> {
        self.with_name(&self.first_located(problems))
    }

    /// One line for each warning, which starts with the name of the file.
    pub(crate) fn with_name(&self, warnings: &[Problem]) -> Vec<String> {
        warnings.iter().map(|warning| format!("{}: {warning}", self.name)).collect()
    }

    fn first_located(&self, mut problems: Vec<Problem>) -> Vec<Problem> {
        problems.truncate(MAX_WARNINGS);
        for problem in &mut problems {
            self.locate(problem);
        }
        problems.sort_by_key(|problem| problem.line);
        problems
    }

    /// Gives a problem its line, unless a flag has set the field. Returns the text of the file if the line was looked for in it.
    fn locate(&self, problem: &mut Problem) -> Option<&str> {
        if self.is_overridden(&problem.field) {
            return None;
        }
        if let Some(script) = &self.script {
            script.locate(problem);
            return None;
        }
        let (text, format) = self.text.as_ref()?;
        problem.line = lines::line_of(text, *format, &problem.field);
        Some(text.as_str())
    }

    /// What the file describes, unless it breaks a rule. `own` are problems of the file itself, `rules` those that
    /// the control plane would find.
    pub(super) fn checked<T>(
        &self,
        own: Vec<Problem>,
        described: Result<T, FieldError>,
        rules: impl FnOnce(&T) -> Vec<FieldError>,
    ) -> Result<T, FileError> {
        let (described, theirs) = match described {
            Ok(described) => {
                let theirs = rules(&described);
                (Some(described), theirs)
            }
            Err(refused) => (None, vec![refused]),
        };
        let mut theirs = Vec::from_iter(theirs.into_iter().map(Problem::from));
        // The file's own problem with a field is the more specific one.
        theirs.retain(|problem| own.iter().all(|known| known.field != problem.field));
        let problems = [own, theirs].concat();
        described.filter(|_| problems.is_empty()).ok_or_else(|| self.error(problems))
    }
}

/// Reads the output of another program, ignoring any Markdown code fences that were copied with it.
pub fn read_text(path: &str, max_bytes: u64) -> Result<String, FileError> {
    let text = rowen_text::read(path, max_bytes).map_err(|error| unreadable(path, &error))?;
    Ok(rowen_text::without_fences(text))
}

/// Reads a text file that has no size limit. The error names the file.
pub fn plain_text(path: &Path) -> io::Result<String> {
    rowen_text::read(&path.to_string_lossy(), 1 << 40)
        .map_err(|error| io::Error::other(format!("{}: {error}", path.display())))
}

/// Adds the first no-break space in an indentation or after a colon. Such a space changes the structure of YAML, so the
/// resulting error is often about another line.
fn with_no_break_space(mut error: FileError, text: &str) -> FileError {
    let problem = |(number, line): (u64, &str)| {
        let code = line.split(['#', '"', '\'']).next()?;
        let gaps =
            code.split(':').filter_map(|part| part.trim_start_matches([' ', '-']).chars().next());
        let found = Lookalike::find(&String::from_iter(gaps.filter(|c| c.is_whitespace())))?;
        Some(Problem {
            line: Some(number),
            lookalike: Some(found),
            ..Problem::new("", found.hint("it"))
        })
    };
    if !error.problems.iter().any(|problem| problem.lookalike == Some(Lookalike::NoBreakSpace)) {
        error.problems.extend((1..).zip(text.lines()).find_map(problem));
    }
    error
}

fn remote_text(name: &str, bytes: &[u8]) -> Result<String, FileError> {
    let text = match bytes.len() as u64 > MAX_REMOTE_BYTES {
        true => Err(TextError::TooLarge { most_bytes: MAX_REMOTE_BYTES }),
        false => rowen_text::decode(bytes),
    };
    text.map_err(|error| unreadable(name, &error))
}

fn unreadable(name: &str, error: &TextError) -> FileError {
    FileError::new(name, vec![Problem::new("", error.to_string())])
}

fn expand_home(at: &mut Value, path: &str, home: &str, problems: &mut Vec<Problem>) {
    let under = |key: &str| if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") };
    match at {
        Value::Object(table) => {
            table
                .iter_mut()
                .for_each(|(key, value)| expand_home(value, &under(key), home, problems));
        }
        Value::String(text) if text == "~" || text.starts_with("~/") => {
            let problem = match (home, Path::new(text.as_str()).exists()) {
                ("", _) => "cannot expand ~ because HOME is not set; use an absolute path",
                // Earlier versions took ~ for the name of a folder. What they wrote there must not be forgotten.
                (_, true) => {
                    "~ is ambiguous because a directory named ~ exists here; use an absolute path"
                }
                _ => return *text = format!("{home}{}", &text[1..]),
            };
            problems.push(Problem::new(path, problem));
        }
        _ => {}
    }
}
