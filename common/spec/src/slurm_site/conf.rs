//! Parses the syntax of `slurm.conf`: comments, continuation lines, `Include` and `DEFAULT` lines. It does not interpret
//! the settings of nodes and partitions.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    rc::Rc,
};

use rowen_text::TextError;

use super::{
    entry::{Entry, file_error},
    findings::Findings,
    policy::{CLUSTER_KEYS, Defaults},
};
use crate::FileError;

/// Returns the decoded text of a file.
pub type ReadFile<'a> = &'a dyn Fn(&Path) -> Result<String, TextError>;

const MAX_INCLUDE_DEPTH: usize = 16;
const MAX_INCLUDES: usize = 4_096;
/// Slurm has fewer than 50 keys per kind of line. The limit bounds the cost of copying `DEFAULT` settings.
const MAX_KEYS: usize = 128;

/// The objects of a configuration, with their defaults applied.
#[derive(Debug)]
pub(super) struct Conf {
    /// The global settings that the conversion uses. The last value of a setting applies to the whole file.
    pub(super) cluster: Entry,
    pub(super) nodes: Vec<Entry>,
    pub(super) node_sets: Vec<Entry>,
    pub(super) partitions: Vec<Entry>,
}

pub(super) fn read(
    path: &Path,
    read: ReadFile<'_>,
    findings: &mut Findings,
) -> Result<Conf, FileError> {
    let text = read(path).map_err(|error| file_error(path, error))?;
    let mut parser = Parser {
        read,
        findings,
        directory: path.parent().unwrap_or(Path::new("")),
        conf: Conf {
            cluster: Entry::new(&path.into(), 1),
            nodes: Vec::new(),
            node_sets: Vec::new(),
            partitions: Vec::new(),
        },
        defaults: [None, None],
        cluster: String::new(),
        includes: 0,
    };
    parser.file(path, &text, 0)?;
    Ok(parser.conf)
}

pub(super) fn is_missing(error: &TextError) -> bool {
    matches!(error, TextError::Io(error) if error.kind() == ErrorKind::NotFound)
}

struct Parser<'a> {
    read: ReadFile<'a>,
    findings: &'a mut Findings,
    directory: &'a Path,
    conf: Conf,
    /// The current `DEFAULT` settings of nodes and of partitions.
    defaults: [Option<Entry>; 2],
    cluster: String,
    includes: usize,
}

impl Parser<'_> {
    fn file(&mut self, path: &Path, text: &str, depth: usize) -> Result<(), FileError> {
        let file: Rc<Path> = path.into();
        for (line, text) in logical_lines(text) {
            let entry = Entry::new(&file, line);
            match text.split_once(char::is_whitespace) {
                Some((word, name)) if word.eq_ignore_ascii_case("include") => {
                    self.include(&entry, name.trim().trim_matches('"'), depth)?;
                }
                _ => self.line(entry, &text)?,
            }
        }
        Ok(())
    }

    fn include(&mut self, at: &Entry, name: &str, depth: usize) -> Result<(), FileError> {
        self.includes += 1;
        if depth >= MAX_INCLUDE_DEPTH || self.includes > MAX_INCLUDES {
            let text = "too many included files; check whether a file includes itself";
            return Err(at.error("Include", text));
        }
        if name.contains('*') {
            self.findings.note(name, "skipped an Include with a wildcard, as Slurm does");
            return Ok(());
        }
        let path = self.directory.join(name.replace("%c", &self.cluster));
        let (path, text) = self.included(&path).map_err(|error| {
            at.error("Include", format!("{}: {error}; copy it next to slurm.conf", path.display()))
        })?;
        self.file(&path, &text, depth + 1)
    }

    /// Absolute paths in a configuration that was copied from another machine fall back to the directory of the copy.
    fn included(&mut self, path: &Path) -> Result<(PathBuf, String), TextError> {
        match ((self.read)(path), path.file_name()) {
            (Err(error), Some(name)) if is_missing(&error) => {
                let copy = self.directory.join(name);
                let text = (self.read)(&copy)?;
                let note = "read a missing included file from the directory of slurm.conf instead";
                self.findings.note(&path.to_string_lossy(), note);
                Ok((copy, text))
            }
            (text, _) => Ok((path.to_owned(), text?)),
        }
    }

    fn line(&mut self, mut entry: Entry, text: &str) -> Result<(), FileError> {
        let pairs = pairs(&entry, text)?;
        let Some(((kind, name), settings)) = pairs.split_first() else { return Ok(()) };
        entry.name = (*name).to_owned();
        settings.iter().for_each(|(key, value)| entry.set(key, value));
        let (list, defaults) = match kind.to_ascii_lowercase().as_str() {
            "nodename" => (&mut self.conf.nodes, &mut self.defaults[0]),
            "partitionname" => (&mut self.conf.partitions, &mut self.defaults[1]),
            "nodeset" => (&mut self.conf.node_sets, &mut None),
            "downnodes" | "frontendname" => {
                self.findings.global(kind);
                return Ok(());
            }
            _ => {
                return pairs.iter().try_for_each(|(key, value)| self.global(&entry, key, value));
            }
        };
        if name.contains('=') {
            return Err(entry.error(kind, "the name contains `=`; quote each value separately"));
        }
        let is_default = name.eq_ignore_ascii_case("default");
        if !is_default {
            entry.fall_back("Feature", "Features");
        }
        if let Some(defaults) = defaults {
            entry.inherit(defaults);
        }
        if entry.keys().count() > MAX_KEYS {
            return Err(entry.error(kind, format!("more than {MAX_KEYS} settings")));
        }
        match is_default {
            true => *defaults = Some(entry),
            false => {
                // Slurm prefers even an inherited value to an obsolete key.
                entry.fall_back("Feature", "Features");
                entry.fall_back("CPUs", "Procs");
                entry.fall_back("OverSubscribe", "Shared");
                list.push(entry);
            }
        }
        Ok(())
    }

    fn global(&mut self, at: &Entry, key: &str, value: &str) -> Result<(), FileError> {
        match key.to_ascii_lowercase().as_str() {
            "clustername" => self.cluster = value.to_lowercase(),
            "grestypes"
            | "topologyplugin"
            | "accountingstorageenforce"
            | "priorityusageresetperiod" => self.conf.cluster.set(key, value),
            "prioritydecayhalflife" => {
                self.conf.cluster.set(key, value);
                self.findings.global(key);
            }
            "privatedata" if value.is_empty() || value.eq_ignore_ascii_case("none") => {}
            "privatedata" => self.findings.global(&format!("PrivateData={value}")),
            "selecttype" if value.to_lowercase().ends_with("linear") => {
                self.findings.global("SelectType=select/linear");
            }
            _ if CLUSTER_KEYS.iter().any(|known| known.eq_ignore_ascii_case(key)) => {
                // The value is checked here, where an error can name its line.
                let mut own = at.clone();
                own.set(key, value);
                Defaults::take(&mut own, &mut Findings::default())?;
                self.conf.cluster.set(key, value);
            }
            _ => self.findings.global(key),
        }
        Ok(())
    }
}

/// The nonempty lines without comments, with continuation lines joined. Each has the number of its first line.
fn logical_lines(text: &str) -> Vec<(u64, String)> {
    let mut lines: Vec<(u64, String)> = Vec::new();
    let mut continues = false;
    for (number, line) in (1..).zip(text.lines()) {
        let comment = line.match_indices('#').find(|(at, _)| !line[..*at].ends_with('\\'));
        let line = line[..comment.map_or(line.len(), |(at, _)| at)].trim_end();
        let content = line.strip_suffix('\\').unwrap_or(line).replace("\\#", "#");
        match lines.last_mut() {
            Some((_, previous)) if continues => previous.push_str(&content),
            _ => lines.push((number, content.trim_start().to_owned())),
        }
        continues = line.ends_with('\\');
    }
    lines.retain(|(_, line)| !line.trim().is_empty());
    lines
}

/// Splits a line into keys and values. A value may be quoted, and spaces may surround the `=`.
fn pairs<'t>(at: &Entry, line: &'t str) -> Result<Vec<(&'t str, &'t str)>, FileError> {
    let first_word = |text: &'t str| text.split(char::is_whitespace).next().unwrap_or_default();
    let is_key = |key: &str| {
        !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || "_.".contains(c))
    };
    let mut pairs = Vec::new();
    let mut rest = line.trim();
    while !rest.is_empty() {
        let Some((key, after)) = rest.split_once('=').filter(|(key, _)| is_key(key.trim_end()))
        else {
            let word: String = first_word(rest).chars().take(60).collect();
            return Err(at.error("", format!("expected Key=value, but found {word:?}")));
        };
        let (key, trimmed) = (key.trim_end(), after.trim_start());
        let (value, after) = match trimmed.strip_prefix('"') {
            Some(quoted) => quoted
                .split_once('"')
                .ok_or_else(|| at.error(key, "unterminated quote; add the closing quote"))?,
            // In `Nodes= Default=YES`, the first value is empty.
            None if trimmed.len() < after.len() && first_word(trimmed).contains('=') => ("", after),
            None => trimmed.split_at(first_word(trimmed).len()),
        };
        pairs.push((key, value));
        rest = after.trim_start();
    }
    Ok(pairs)
}
