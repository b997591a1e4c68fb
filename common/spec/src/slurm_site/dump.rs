//! Parses the flat file that `sacctmgr dump` writes. It does not interpret limits.

use std::{collections::BTreeMap, path::Path, rc::Rc};

use super::{
    conf::ReadFile,
    entry::{Entry, file_error},
};
use crate::FileError;

/// The account at the top of Slurm's hierarchy.
pub(super) const ROOT: &str = "root";
const FIX: &str = "create the file with `sacctmgr dump CLUSTER File=FILE`";

/// The objects of a dump. Account and QOS names are lowercase, as in Slurm's database.
#[derive(Debug, Default)]
pub(super) struct Dump {
    /// The settings of the root account.
    pub(super) cluster: Option<Entry>,
    pub(super) qos: BTreeMap<String, Entry>,
    /// Each account with the name of its parent.
    pub(super) accounts: Vec<(String, Entry)>,
    /// Each user association with the name of its account.
    pub(super) users: Vec<(String, Entry)>,
}

pub(super) fn read(path: &Path, read: ReadFile<'_>) -> Result<Dump, FileError> {
    let text = read(path).map_err(|error| file_error(path, error))?;
    let file: Rc<Path> = path.into();
    let (mut dump, mut parent) = (Dump::default(), ROOT.to_owned());
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let mut entry = Entry::new(&file, number);
        let (title, rest) = line.split_once('-').unwrap_or_default();
        let title = title.trim().to_ascii_lowercase();
        if !["cluster", "parent", "account", "user", "qos"].contains(&title.as_str()) {
            let found: String = line.chars().take(60).collect();
            let text = format!(
                "expected a Cluster, Parent, Account, User or QOS line, but found {found:?}; {FIX}"
            );
            return Err(entry.error("", text));
        }
        fill(&mut entry, rest.trim_start())?;
        if title != "user" {
            entry.name = entry.name.to_lowercase();
        }
        match title.as_str() {
            "cluster" if dump.cluster.is_some() => {
                return Err(entry.error("Cluster", "a dump can describe only one cluster"));
            }
            "cluster" => dump.cluster = Some(entry),
            "parent" => parent = entry.name,
            "account" => dump.accounts.push((parent.clone(), entry)),
            "user" => dump.users.push((parent.clone(), entry)),
            _ => drop(dump.qos.insert(entry.name.clone(), entry)),
        }
    }
    match dump.cluster {
        Some(_) => Ok(dump),
        None => Err(file_error(path, format!("the Cluster line is missing; {FIX}"))),
    }
}

/// Parses `'name':Key=value:Key='value'`.
fn fill(entry: &mut Entry, text: &str) -> Result<(), FileError> {
    let (name, mut rest) = value(entry, text)?;
    entry.name = name.to_owned();
    while !rest.is_empty() {
        let Some((key, after)) = rest.split_once('=').filter(|(key, _)| !key.contains(':')) else {
            return Err(entry.error("", "expected Key=value after each colon"));
        };
        let (value, after) = value(entry, after)?;
        let key = key.trim();
        match entry.get(key).filter(|_| key.to_ascii_lowercase().contains("tres")) {
            Some(earlier) => entry.set(key, &merged(earlier, value)),
            None => entry.set(key, value),
        }
        rest = after;
    }
    Ok(())
}

/// The resources of two lists for the same setting. Slurm takes each resource from the last list that has it.
fn merged(earlier: &str, later: &str) -> String {
    let name = |item: &str| item.split('=').next().unwrap_or_default().trim().to_ascii_lowercase();
    let items: BTreeMap<String, &str> =
        earlier.split(',').chain(later.split(',')).map(|item| (name(item), item)).collect();
    Vec::from_iter(items.into_values()).join(",")
}

/// Splits off a value, and the colon or the comment after it.
///
/// `sacctmgr` escapes nothing. A quoted value can contain quotes (`'Bob's lab'`), and an unquoted value can contain
/// colons (`gres/gpu:a100=4`, `1-00:00:00`).
fn value<'t>(at: &Entry, text: &'t str) -> Result<(&'t str, &'t str), FileError> {
    let text = text.trim_start();
    for quote in ['\'', '"'] {
        if let Some(quoted) = text.strip_prefix(quote) {
            let ends = |(index, _): (usize, &str)| match quoted[index + 1..].trim_start() {
                after if after.is_empty() || after.starts_with('#') => Some((&quoted[..index], "")),
                after => Some((&quoted[..index], after.strip_prefix(':')?)),
            };
            let split = quoted.match_indices(quote).find_map(ends);
            return split.ok_or_else(|| at.error("", "unterminated quote; add the closing quote"));
        }
    }
    let mut in_gres_name = false;
    for (index, c) in text.char_indices() {
        let after = &text[index + c.len_utf8()..];
        match c {
            '/' => in_gres_name |= text[..index].ends_with("gres"),
            '#' => return Ok((text[..index].trim(), "")),
            '=' | ',' => in_gres_name = false,
            ':' if !in_gres_name && !after.starts_with(|c: char| c.is_ascii_digit()) => {
                return Ok((text[..index].trim(), after));
            }
            _ => {}
        }
    }
    Ok((text.trim(), ""))
}
