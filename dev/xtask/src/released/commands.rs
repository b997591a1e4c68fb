//! Lists every CLI command and flag, as shown by `-h`.

use std::collections::{BTreeMap, BTreeSet};

/// Asks `help` of `rowen` and of every command below it.
pub(super) fn lines(
    help: &dyn Fn(&[String]) -> anyhow::Result<String>,
) -> anyhow::Result<BTreeSet<String>> {
    let (mut found, mut open) = (BTreeMap::new(), vec![Vec::new()]);
    let (mut lines, mut common) = (BTreeSet::new(), BTreeMap::new());
    while let Some(command) = open.pop() {
        let (mut flags, name) = (BTreeSet::new(), command.join(" "));
        for entry in entries(&help(&command)?) {
            if entry.section.to_lowercase().contains("commands") {
                let below = format!("{name} {}", entry.name).trim().to_owned();
                for alias in entry.noted("alias").chain(entry.noted("aliases")) {
                    lines.insert(format!("rowen {below}: also {alias}"));
                }
                lines.insert(format!("rowen {below}"));
                open.push(below.split(' ').map(str::to_owned).collect());
            } else if entry.name.starts_with('-') {
                flags.extend(promises(&entry));
            }
        }
        for flag in &flags {
            *common.entry(flag.clone()).or_insert(0) += 1;
        }
        found.insert(name, flags);
    }
    // A flag of nearly every command is said once.
    let is_common = |flag: &String| common[flag] > found.len() / 2;
    for (command, flags) in &found {
        let own = flags.iter().filter(|flag| !is_common(flag));
        lines.extend(own.map(|flag| format!("rowen {command}: {flag}").replace(" :", ":")));
    }
    lines.extend(
        common.keys().filter(|flag| is_common(flag)).map(|flag| format!("rowen …: {flag}")),
    );
    Ok(lines)
}

/// What a flag promises: its names, whether a value follows, which, and what holds without it.
fn promises(flag: &Entry) -> Vec<String> {
    let (names, value) = flag.name.split_once(" <").unwrap_or((&flag.name, ""));
    let names: Vec<&str> = names.split(", ").collect();
    let long = names[names.len() - 1];
    let takes = if value.is_empty() { "" } else { " VALUE" };
    let mut promises: Vec<String> = names.iter().map(|name| format!("{name}{takes}")).collect();
    promises.extend(flag.noted("possible values").map(|value| format!("{long} {value}")));
    promises.extend(flag.noted("default").map(|value| format!("{long} {value} unless said")));
    promises.extend(flag.noted("env").map(|name| format!("{long} from {name}")));
    // A flag with an optional value also keeps the promises of a plain switch.
    let plain = promises.iter().filter(|promise| promise.contains("[=<BOOL>]"));
    let plain: Vec<String> = plain.map(|promise| promise.replace("[=<BOOL>]", "")).collect();
    promises.extend(plain);
    promises
}

/// A command or flag of a help text.
#[derive(Debug, Default)]
struct Entry {
    section: String,
    name: String,
    about: String,
}

impl Entry {
    /// The words of a note in brackets, `[default: table]`.
    fn noted(&self, what: &str) -> impl Iterator<Item = &str> {
        let begin = format!("[{what}: ");
        let note = self.about.split_once(&begin).and_then(|(_, rest)| rest.split_once(']'));
        note.into_iter().flat_map(|(words, _)| words.split(", "))
    }
}

fn entries(help: &str) -> Vec<Entry> {
    let (mut entries, mut section): (Vec<Entry>, _) = (Vec::new(), "");
    for line in help.lines() {
        let text = line.trim_start();
        let indent = line.len() - text.len();
        match indent {
            0 => section = line.strip_suffix(':').unwrap_or_default(),
            // A flag without a short form stands below the long ones.
            2 | 6 if indent == 2 || text.starts_with("--") => {
                let (name, about) = text.split_once("  ").unwrap_or((text, ""));
                let (section, name) = (section.to_owned(), name.to_owned());
                entries.push(Entry { section, name, about: about.trim().to_owned() });
            }
            _ => {
                if let Some(entry) = entries.last_mut() {
                    entry.about += " ";
                    entry.about += text;
                }
            }
        }
    }
    entries
}
