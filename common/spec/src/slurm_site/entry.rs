//! One line of `slurm.conf` or of an accounting dump: a named object with its settings and its location.
//!
//! The conversion removes each setting that it uses, so the remaining settings have no counterpart in Rowen.

use std::{collections::BTreeMap, fmt::Display, path::Path, rc::Rc, str::FromStr};

use rowen_topology::hostlist;

use crate::{FileError, Problem};

/// A node group, node set, partition, QOS, account or user.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    file: Rc<Path>,
    line: u64,
    pub(super) name: String,
    /// The key as written and the value, by lowercase key.
    settings: BTreeMap<String, (String, String)>,
}

impl Entry {
    pub(super) fn new(file: &Rc<Path>, line: u64) -> Entry {
        Entry { file: file.clone(), line, name: String::new(), settings: BTreeMap::new() }
    }

    pub(super) fn set(&mut self, key: &str, value: &str) {
        let key = if key.eq_ignore_ascii_case("MaxTRESPU") { "MaxTRESPerUser" } else { key };
        self.settings.insert(key.to_ascii_lowercase(), (key.to_owned(), value.to_owned()));
    }

    /// Removes the setting `alias`, and uses its value for `key` if that is absent.
    pub(super) fn fall_back(&mut self, key: &str, alias: &str) {
        if let Some(value) = self.take(alias).filter(|_| self.get(key).is_none()) {
            self.set(key, &value);
        }
    }

    /// Adds the settings of a `DEFAULT` line that this entry does not override.
    pub(super) fn inherit(&mut self, defaults: &Entry) {
        for (key, setting) in &defaults.settings {
            self.settings.entry(key.clone()).or_insert_with(|| setting.clone());
        }
    }

    /// Restores the settings of `before` whose lowercase keys start with `prefix`.
    pub(super) fn restore(&mut self, before: &Entry, prefix: &str) {
        let settings = before.settings.iter().filter(|(key, _)| key.starts_with(prefix));
        self.settings.extend(settings.map(|(key, setting)| (key.clone(), setting.clone())));
    }

    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.settings.get(&key.to_ascii_lowercase()).map(|(_, value)| value.as_str())
    }

    pub(super) fn take(&mut self, key: &str) -> Option<String> {
        self.settings.remove(&key.to_ascii_lowercase()).map(|(_, value)| value)
    }

    /// Removes a setting if it has one of these values, and returns whether it did.
    pub(super) fn take_if(&mut self, key: &str, values: &[&str]) -> bool {
        let is_listed = |own: &str| values.iter().any(|value| value.eq_ignore_ascii_case(own));
        self.get(key).is_some_and(is_listed) && self.take(key).is_some()
    }

    pub(super) fn take_number<N: FromStr>(&mut self, key: &str) -> Result<Option<N>, FileError> {
        self.take(key).map(|value| self.number(key, &value)).transpose()
    }

    pub(super) fn number<N: FromStr>(&self, key: &str, value: &str) -> Result<N, FileError> {
        let invalid = |_| self.error(key, format!("{value:?} is not a valid whole number"));
        value.parse().map_err(invalid)
    }

    pub(super) fn hosts(&self, key: &str, list: &str) -> Result<Vec<String>, FileError> {
        let fix = "use a host list such as node[1-8,12]";
        hostlist::expand(list).map_err(|error| self.error(key, format!("{error}; {fix}")))
    }

    /// The keys of the settings that have not been removed.
    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        self.settings.values().map(|(key, _)| key.as_str())
    }

    pub(super) fn error(&self, key: &str, text: impl Into<String>) -> FileError {
        let problem = Problem { line: Some(self.line), ..Problem::new(key, text) };
        FileError::new(&self.file.to_string_lossy(), vec![problem])
    }
}

/// An error about a whole file.
pub(super) fn file_error(path: &Path, text: impl Display) -> FileError {
    FileError::new(&path.to_string_lossy(), vec![Problem::new("", text.to_string())])
}
