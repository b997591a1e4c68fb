//! Turns the help texts of all commands into the CLI reference, which describes each command and option once.

use std::collections::BTreeMap;

const INTRODUCTION: &str = "# CLI reference\n\n\
    This page is generated from `--help`. To update it, run `UPDATE_EXPECT=1 cargo test --workspace`.\n\
    Every command also accepts `-h`, `--help` and the global options of `rowen`.\n\
    Options are optional unless listed after \"Arguments\". Shared options link to the command that describes them.\n";

/// The parts of a command's long help.
#[derive(Default)]
pub(super) struct Help {
    name: String,
    aliases: Vec<String>,
    about: String,
    usage: String,
    entries: Vec<Entry>,
    /// The text after the options, such as the example.
    rest: String,
}

/// An option or a positional argument.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    heading: String,
    /// For example, `-n, --workers <N>`.
    syntax: String,
    lines: Vec<String>,
}

/// The whole page.
pub(super) fn page(all: &[Help]) -> String {
    // Options are described under `rowen job` in preference to its shortcuts and to `rowen run`.
    let mut owners = BTreeMap::new();
    for help in all.iter().filter(|help| help.name.starts_with("rowen job ")).chain(all) {
        for entry in &help.entries {
            owners.entry(entry).or_insert(help.name.as_str());
        }
    }
    all.iter().fold(INTRODUCTION.to_owned(), |page, help| page + &help.section(all, &owners))
}

impl Help {
    pub(super) fn parse(name: &str, aliases: Vec<String>, text: &str) -> Help {
        let (about, text) = text.split_once("\n\nUsage: ").expect(name);
        let (usage, text) = text.split_once("\n\n").expect(name);
        let [name, about, usage] = [name, about, usage].map(str::to_owned);
        let mut help = Help { name, aliases, about, usage, ..Help::default() };
        let mut heading = "";
        for line in text.lines().map(str::trim_end) {
            let content = line.trim_start();
            let indent = line.len() - content.len();
            let is_heading = line.ends_with(':') && !line.starts_with("Example");
            if !help.rest.is_empty() || (indent == 0 && !line.is_empty() && !is_heading) {
                help.rest += &format!("{line}\n");
            } else if indent == 0 && is_heading {
                heading = line;
            } else if !line.is_empty() && heading != "Commands:" && content != "Possible values:" {
                match help.entries.last_mut() {
                    Some(entry) if indent >= 10 => entry.lines.push(line[10..].to_owned()),
                    _ => help.entries.push(Entry {
                        heading: heading.to_owned(),
                        syntax: content.to_owned(),
                        lines: Vec::new(),
                    }),
                }
            }
        }
        help.entries.retain(|entry| entry.syntax != "-h, --help");
        help
    }

    fn section(&self, all: &[Help], owners: &BTreeMap<&Entry, &str>) -> String {
        let mut about = self.about.trim_end_matches('.').to_owned() + ".";
        let target = all.iter().find(|other| {
            other.entries == self.entries
                && about.contains(&format!("shortcut for `{}`", short(&other.name)))
        });
        if let Some(Help { name, .. }) = target {
            about = about.replace(&format!("`{}`", short(name)), &link(short(name), name));
        }
        if !self.aliases.is_empty() {
            about += &format!(" Alias: `{}`.", self.aliases.join("`, `"));
        }
        let mut parts = vec![format!("## {}", self.name), about];
        let children = all.iter().filter_map(|other| {
            let (parent, last) = other.name.rsplit_once(' ')?;
            (parent == self.name).then(|| link(last, &other.name))
        });
        // The subcommands of other commands follow directly, so only the top level needs an index.
        let children = children.filter(|_| self.name == "rowen").collect::<Vec<_>>().join(",\n");
        parts.extend((!children.is_empty()).then(|| format!("Commands: {children}.")));
        if target.is_none() {
            parts.extend(self.arguments(owners));
        }
        let rest = self.rest.trim_end();
        match rest.strip_prefix("Example:\n  ").filter(|example| !example.contains(['\n', '`'])) {
            Some(example) if example == self.name => {} // The heading is the example.
            Some(example) => parts.push(format!("Example: `{example}`")),
            None => parts.extend(code_block(rest)),
        }
        format!("\n{}\n", parts.join("\n\n"))
    }

    /// The usage, a block with the command's own entries, and links for the shared entries.
    fn arguments(&self, owners: &BTreeMap<&Entry, &str>) -> Vec<String> {
        let usage = self.usage.replace(&self.name, "").replace("[OPTIONS]", "");
        let forms = usage.lines().map(|form| form.trim().trim_end_matches("[COMMAND]").trim_end());
        let forms: Vec<_> = forms.filter(|form| !["", "<COMMAND>"].contains(form)).collect();
        let usage = (!forms.is_empty()).then(|| format!("Arguments: `{}`", forms.join("` or `")));
        // A single argument's entry already shows its syntax.
        let usage = usage.filter(|_| {
            !self
                .entries
                .iter()
                .any(|entry| entry.heading == "Arguments:" && forms == [&entry.syntax])
        });
        let mut block = String::new();
        let (mut shared, mut heading) = (BTreeMap::<&str, Vec<String>>::new(), "");
        for entry in &self.entries {
            // A few words are quicker to read again than to look up.
            let is_short = entry.lines.join(" ").split(' ').count() <= 3;
            if owners[entry] != self.name && !is_short {
                let mut words = entry.syntax.split(' ');
                let name = words.find(|word| !word.ends_with(',')).unwrap_or_default();
                shared.entry(owners[entry]).or_default().push(format!("`{name}`"));
                continue;
            }
            if entry.heading != heading && !["Arguments:", "Options:"].contains(&&*entry.heading) {
                heading = &entry.heading;
                block = format!("{}\n\n{heading}\n", block.trim_end());
            }
            block += &format!("{}\n", entry.syntax);
            for line in &entry.lines {
                block += &format!("    {line}\n");
            }
        }
        let links = shared.iter().map(|(owner, names)| {
            let lines: Vec<_> = names.chunks(8).map(|names| names.join(", ")).collect();
            format!("{} ({})", lines.join(",\n"), link(short(owner), owner))
        });
        let links = links.collect::<Vec<_>>().join(";\n");
        let links = (!links.is_empty()).then(|| format!("Shared: {links}."));
        [usage, code_block(block.trim()), links].into_iter().flatten().collect()
    }
}

fn short(name: &str) -> &str {
    name.trim_start_matches("rowen ")
}

fn link(text: &str, command: &str) -> String {
    format!("[{text}](#{})", command.replace(' ', "-"))
}

fn code_block(text: &str) -> Option<String> {
    let lines = text.lines().map(|line| format!("    {line}").trim_end().to_owned());
    (!text.is_empty()).then(|| lines.collect::<Vec<_>>().join("\n"))
}
