//! Parses YAML, TOML or JSON text into a common tree, and deserializes the tree into a typed value.
//!
//! Because all formats produce the same tree, they share the same types and error messages. This module is independent
//! of the keys of any particular file.

use std::fmt;
use std::path::Path;

use schemars::JsonSchema;
use serde::de::{self, Deserialize, DeserializeOwned, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use rowen_state::FieldError;
use rowen_text::about_line;

use super::format::{format_of, of_ending};
use super::sbatch::{self, Flags, Script};
use super::schema::Schema;
use super::{FileError, Format, Kind, Problem, explain, lines, lints, typed};

/// No file may be larger. A fabric of 65,536 nodes listed one by one is about half of it.
const MAX_BYTES: u64 = 32 << 20;
/// No more warnings are given for one file, since it is parsed again for the line of each.
const MAX_WARNINGS: usize = 10;

/// A parsed file, not yet checked against any schema.
#[derive(Debug)]
pub(crate) struct Source {
    name: String,
    tree: Value,
    /// The text of the file, by which errors name lines. `None`: there is no file, only flags.
    text: Option<(String, Format)>,
    /// Paths of values that flags have set, which stand on no line.
    set: Vec<String>,
    /// The script that the job runs. The tree is then what its lines ask for, and the script knows where that stands.
    script: Option<Script>,
}

impl Source {
    /// Reads the file `path` (`-`: standard input); without `format`, its ending tells.
    pub(crate) fn read(path: &str, format: Option<Format>) -> Result<Source, FileError> {
        let fail = |problem| FileError { file: path.to_owned(), problems: vec![problem] };
        let format = format.map_or_else(|| format_of(path), Ok).map_err(fail)?;
        let text = text_of(path, MAX_BYTES).map_err(fail)?;
        let mut tree = parse(&text, format).map_err(fail)?;
        typed::restore(&text, format, &mut tree).map_err(fail)?;
        let text = Some((text, format));
        Ok(Source { text, ..Source::of_tree(path, tree) })
    }

    /// Reads a job file or a batch script. A file is a script unless its ending or `format` says what it is written in.
    pub(crate) fn of_job(
        path: &str,
        format: Option<Format>,
        flags: Flags,
    ) -> Result<Source, FileError> {
        if let Some(format) = format.or_else(|| of_ending(path)) {
            return Source::read(path, Some(format));
        }
        let (keys, script) = sbatch::read(path, flags)?;
        Ok(Source { script: Some(script), ..Source::of_tree(path, Value::Object(keys)) })
    }

    /// A file with nothing in it yet, filled by `set`; `name` stands in its errors.
    pub(crate) fn empty(name: &str) -> Source {
        Source::of_tree(name, Value::Object(Map::new()))
    }

    fn of_tree(name: &str, tree: Value) -> Source {
        Source { name: name.to_owned(), tree, text: None, set: Vec::new(), script: None }
    }

    /// The script that the job runs, if it is one.
    pub(crate) fn script(&self) -> Option<&Script> {
        self.script.as_ref()
    }

    /// Sets the value at a dotted path, making the tables on the way.
    pub(crate) fn set(&mut self, path: &str, value: Value) -> Result<(), FileError> {
        self.set_at(path, path.split('.'), value)
    }

    /// Sets a variable of `env`, whose name may have dots.
    pub(crate) fn set_env(&mut self, name: &str, value: &str) -> Result<(), FileError> {
        self.set_at(&format!("env.{name}"), ["env", name].into_iter(), Value::from(value))
    }

    fn set_at<'a>(
        &mut self,
        path: &str,
        keys: impl Iterator<Item = &'a str>,
        value: Value,
    ) -> Result<(), FileError> {
        let mut at = &mut self.tree;
        for key in keys {
            let table =
                at.as_object_mut().filter(|_| !key.is_empty()).ok_or_else(|| FileError {
                    file: self.name.clone(),
                    problems: vec![Problem::new(path, "there is no such key to set")],
                })?;
            at = table.entry(key).or_insert_with(|| Value::Object(Map::new()));
        }
        *at = value;
        self.set.push(path.to_owned());
        Ok(())
    }

    /// Puts the home of the user who runs this in the place of `~` at the beginning of each text. Only for files whose texts are
    /// paths on this machine.
    pub(crate) fn expand_home(&mut self) -> Result<(), FileError> {
        let home = std::env::var("HOME").unwrap_or_default();
        let mut problems = Vec::new();
        expand_home(&mut self.tree, "", &home, &mut problems);
        if problems.is_empty() { Ok(()) } else { Err(self.error(problems)) }
    }

    /// Sets what a user wrote as `key=value`. The value is JSON where it reads as JSON, but for `env`: there it is text.
    pub(crate) fn set_text(&mut self, assignment: &str) -> Result<(), FileError> {
        let Some((path, text)) = assignment.split_once('=') else {
            let problem = format!("--set {assignment}: no value; write key=value");
            return Err(self.error(vec![Problem::new("", problem)]));
        };
        let is_env = path.trim().starts_with("env.");
        let json =
            serde_json::from_str(text).ok().filter(|value: &Value| !is_env || value.is_string());
        self.set(path.trim(), json.unwrap_or_else(|| Value::String(text.to_owned())))
    }

    /// The value that the tree describes; the first thing that does not fit is the error.
    pub(crate) fn decode<T: DeserializeOwned>(&self) -> Result<T, FileError> {
        self.decode_with(|path, message| explain::problem(path, message, None))
    }

    /// The same for a kind of file that has a schema, from which errors suggest the right key.
    pub(super) fn decode_as<T: DeserializeOwned + JsonSchema>(
        &self,
        kind: Kind,
    ) -> Result<T, FileError> {
        let schema = Schema::of::<T>(kind);
        if let Some(path) = schema.list_for_table(&self.tree) {
            return Err(self.error(vec![Problem::new(path, "found a list; write a table of keys")]));
        }
        self.decode_with(|path, message| explain::problem(path, message, Some(&schema)))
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
    pub(crate) fn error(&self, mut problems: Vec<Problem>) -> FileError {
        for problem in &mut problems {
            if let Some(text) = self.locate(problem) {
                problem.text = about_line(&problem.text, text, problem.line);
            }
        }
        FileError { file: self.name.clone(), problems }
    }

    /// What the user of a valid job should know, a line each.
    pub(crate) fn job_notes(&self) -> Vec<String> {
        // The notes of a script tell of variables in its lines already.
        let mut found = match self.script {
            Some(_) => Vec::new(),
            None => self.unexpanded(&["working_dir", "output", "error"]),
        };
        lints::lookalikes(&self.tree, "", &mut found);
        let mut notes = self.warnings(found);
        if let Some(script) = &self.script {
            let slip = lints::in_script(&script.text).map(|problem| problem.to_string());
            let texts = script.notes.iter().chain(&slip);
            notes.extend(texts.map(|text| format!("{}: {text}", self.name)));
        }
        notes
    }

    /// Those of `keys` whose paths hold something that only a shell would fill in, such as `$HOME`.
    pub(crate) fn unexpanded(&self, keys: &[&str]) -> Vec<Problem> {
        lints::unexpanded(&self.tree, keys)
    }

    /// The first of `problems` as warnings, in the order of their lines.
    pub(crate) fn warnings(&self, mut problems: Vec<Problem>) -> Vec<String> {
        problems.truncate(MAX_WARNINGS);
        for problem in &mut problems {
            self.locate(problem);
        }
        problems.sort_by_key(|problem| problem.line);
        problems.iter().map(|problem| format!("{}: {problem}", self.name)).collect()
    }

    /// Gives a problem its line, unless a flag has set the field. Returns the text of the file if the line was looked for in it.
    fn locate(&self, problem: &mut Problem) -> Option<&str> {
        let field = &problem.field;
        if self.set.iter().any(|set| field.starts_with(set) || set.starts_with(field)) {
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
        let problems: Vec<_> =
            own.into_iter().chain(theirs.into_iter().map(Problem::from)).collect();
        described.filter(|_| problems.is_empty()).ok_or_else(|| self.error(problems))
    }
}

/// The text of a file in a format that is not Rowen's.
pub(crate) fn read_text(path: &str, max_bytes: u64) -> Result<String, FileError> {
    text_of(path, max_bytes)
        .map_err(|problem| FileError { file: path.to_owned(), problems: vec![problem] })
}

fn text_of(path: &str, max_bytes: u64) -> Result<String, Problem> {
    rowen_text::read(path, max_bytes).map_err(|error| Problem::new("", error.to_string()))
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
                ("", _) => {
                    "~ is your home, and HOME does not say where that is; write the whole path"
                }
                // Earlier versions took ~ for the name of a folder. What they wrote there must not be forgotten.
                (_, true) => {
                    "~ is your home, and a folder called ~ stands here, too; write the whole path of the one you mean"
                }
                _ => return *text = format!("{home}{}", &text[1..]),
            };
            problems.push(Problem::new(path, problem));
        }
        _ => {}
    }
}

fn parse(text: &str, format: Format) -> Result<Value, Problem> {
    if text.trim_start().starts_with("```") {
        return Err(Problem::new(
            "",
            "``` is of the page that it was copied from; remove such lines",
        ));
    }
    let tree = match format {
        Format::Json => serde_json::from_str::<Tree>(text).map_err(|e| json_problem(text, &e)),
        Format::Toml => toml::from_str::<Tree>(text).map_err(|e| toml_problem(text, &e)),
        Format::Yaml => yaml(text),
    }?;
    match tree.0 {
        Value::Object(table) if table.is_empty() => Err(Problem::new("", "the file is empty")),
        Value::Null => Err(Problem::new("", "the file is empty")),
        Value::Object(table) => Ok(Value::Object(table)),
        _ => Err(Problem::new("", "not a table of keys; write `key: value` lines")),
    }
}

fn yaml(text: &str) -> Result<Tree, Problem> {
    // Keys that stand twice are refused below, with the same words in all formats.
    let options = serde_saphyr::options! {
        duplicate_keys: serde_saphyr::DuplicateKeyPolicy::LastWins,
    };
    serde_saphyr::from_str_with_options(text, options).map_err(|e| yaml_problem(text, &e))
}

fn json_problem(source: &str, error: &serde_json::Error) -> Problem {
    let text = error.to_string();
    let text = text.rsplit_once(" at line ").map_or(text.as_str(), |(text, _)| text);
    let line = source.lines().nth(error.line().saturating_sub(1)).unwrap_or_default();
    let found = line.as_bytes().get(error.column().saturating_sub(1));
    let text = match text {
        _ if source.trim().is_empty() => return Problem::new("", "the file is empty"),
        _ if error.is_syntax() && matches!(found, Some(b'/' | b'#')) => {
            "JSON has no comments; remove it, or write YAML"
        }
        "expected value" => {
            "this is no value of JSON; write a number in digits, or a text in double quotes"
        }
        text => text,
    };
    located(source, error.line() as u64, error.column() as u64, text)
}

fn toml_problem(text: &str, error: &toml::de::Error) -> Problem {
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
    let line = before.matches('\n').count() as u64 + 1;
    let column = before.rsplit('\n').next().unwrap_or_default().chars().count() as u64 + 1;
    let message = error.message();
    let message = if message == "duplicate key" { "a key stands twice; keep one" } else { message };
    located(text, line, column, message)
}

/// What the reader of YAML says, and what to do about it.
const YAML: [(&str, &str); 4] = [
    (
        "from_str_multiple",
        "several documents in one file, with --- between them; write a file for each",
    ),
    ("tabs disallowed", "a tab in the indentation; indent with blanks"),
    (
        "mapping values are not allowed",
        "a second colon, or a wrong indentation; put a text with a colon in quotes",
    ),
    ("simple key expected", "no colon after a key; write `key: value`"),
];

fn yaml_problem(source: &str, error: &serde_saphyr::Error) -> Problem {
    let (line, column) = error.location().map_or((0, 0), |at| (at.line(), at.column()));
    let text = error.without_snippet().to_string();
    let text = text.rsplit_once(" at line ").map_or(text.as_str(), |(text, _)| text);
    let better = YAML.iter().find(|(theirs, _)| text.contains(theirs));
    located(source, line, column, better.map_or(text, |(_, ours)| ours))
}

/// Whatever a parser says, on one line, with what looks right on that line and is not.
fn located(source: &str, line: u64, column: u64, text: &str) -> Problem {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut said = about_line(&text, source, Some(line));
    if said == text {
        // A parser may notice what is wrong with a line only at the next one.
        let before = about_line(&text, source, line.checked_sub(1));
        said = before.replace("; it has", "; the line before has");
    }
    match line {
        0 => Problem::new("", said),
        _ => Problem::new(format!("line {line}, column {column}"), said),
    }
}

/// Builds the tree; refuses a key that stands twice, which JSON's own tree would let pass.
struct Tree(Value);

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Tree, D::Error> {
        deserializer.deserialize_any(TreeVisitor).map(Tree)
    }
}

struct TreeVisitor;

impl<'de> Visitor<'de> for TreeVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Value, E> {
        let number = serde_json::Number::from_f64(value);
        number
            .map(Value::Number)
            .ok_or_else(|| E::custom(format!("{value} is not a finite number")))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::String(value.to_owned()))
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(Tree(item)) = items.next_element()? {
            list.push(item);
        }
        Ok(Value::Array(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut table = Map::new();
        while let Some((key, Tree(value))) = entries.next_entry::<String, Tree>()? {
            if key == TOML_DATETIME {
                return Ok(value);
            }
            if table.contains_key(&key) {
                return Err(de::Error::custom(format!("the key {key:?} stands twice; keep one")));
            }
            table.insert(key, value);
        }
        Ok(Value::Object(table))
    }
}

/// How the toml crate hands over a date or time: `time_limit = 01:30:00` without quotes is one.
const TOML_DATETIME: &str = "$__toml_private_datetime";
