//! Lists every RPC, field and enum value in `api/proto`.

use std::{collections::BTreeSet, fs, path::Path};

use anyhow::Context;

/// A line for each, with the name of its service, message or enum.
pub(super) fn lines(root: &Path) -> anyhow::Result<BTreeSet<String>> {
    let folder = root.join("api/proto/rowen/v1");
    let files = fs::read_dir(&folder).with_context(|| format!("no {}", folder.display()))?;
    let mut lines = BTreeSet::new();
    for file in files {
        lines.extend(declared(&fs::read_to_string(file?.path())?));
    }
    Ok(lines)
}

fn declared(proto: &str) -> Vec<String> {
    let code: Vec<&str> =
        proto.lines().map(|line| line.split("//").next().unwrap_or_default()).collect();
    let (mut lines, mut blocks) = (Vec::new(), Vec::new());
    for piece in code.join(" ").split_inclusive(['{', '}', ';']) {
        let (text, end) = piece.split_at(piece.len() - 1);
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        match end {
            // `message Job`, `service JobService`: the name is what counts.
            "{" => blocks.push(text.rsplit(' ').next().unwrap_or_default().to_owned()),
            "}" => drop(blocks.pop()),
            _ if blocks.is_empty() || text.starts_with("reserved") => {}
            _ => lines.push(format!("{}: {text}", blocks.join("."))),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_declaration_is_a_line() {
        let proto = "syntax = \"proto3\"; // of v1
            service Jobs { rpc Watch(Job) returns (stream Job); }
            message Job { uint64 id = 1; reserved 2;
              oneof kind {
                map<string, string> env = 3; // of its tasks; all
              }
            }";
        let lines = super::declared(proto);
        let expected = [
            "Jobs: rpc Watch(Job) returns (stream Job)",
            "Job: uint64 id = 1",
            "Job.kind: map<string, string> env = 3",
        ];
        assert_eq!(lines, expected);
    }
}
