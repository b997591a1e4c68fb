//! Checks that code tests for a named feature instead of comparing the cluster version with a number.

use crate::repo::Repo;

/// The code that depends on the cluster version.
const SOURCES: [&str; 6] = [
    "state/src/",
    "placement/src/",
    "services/server/src/",
    "services/rest/src/",
    "common/convert/src/",
    "chaos/src/",
];

/// These files select a format by its number.
const FORMATS: [&str; 2] = ["state/src/past/schema.rs", "state/src/past/stored.rs"];

/// Finds comparisons such as `version >= 3`, and matches on the version.
pub(crate) fn check(repo: &Repo) -> Vec<String> {
    let mut found = super::stale_paths(repo, &[&SOURCES[..], &FORMATS].concat());
    found.extend(comparisons(repo));
    found
}

fn comparisons(repo: &Repo) -> Vec<String> {
    let mut found = Vec::new();
    for file in &repo.files {
        if !SOURCES.iter().any(|source| file.path.starts_with(source)) {
            continue;
        }
        let is_format = FORMATS.contains(&file.path.as_str());
        let is_bare = |line: &str| {
            compares(line) || (!is_format && line.contains("match ") && line.ends_with("version {"))
        };
        for (number, _) in (1..).zip(file.text.lines()).filter(|(_, line)| is_bare(line)) {
            found.push(format!("{}:{number}: use a row of state/src/model/feature.rs", file.path));
        }
    }
    found
}

fn compares(line: &str) -> bool {
    line.split("version ").skip(1).any(|rest| {
        let operators = ["< ", "<= ", "> ", ">= ", "== ", "!= "];
        let operand = operators.iter().find_map(|operator| rest.strip_prefix(operator));
        operand.is_some_and(|operand| operand.starts_with(|c: char| c.is_ascii_digit()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::fixture::repo;

    #[test]
    fn a_comparison_with_a_number_is_found() {
        let code = "if reads < version {}\nif version == needs {}\nif self.meta.version >= 3 {}\n";
        let found = comparisons(&repo(&[("state/src/a.rs", code), ("docs/a.md", code)]));
        assert_eq!(found, ["state/src/a.rs:3: use a row of state/src/model/feature.rs"]);
    }

    #[test]
    fn a_match_on_the_version_is_found_outside_the_formats() {
        let code = "match self.meta.version {\n";
        let found =
            comparisons(&repo(&[("state/src/a.rs", code), ("state/src/past/stored.rs", code)]));
        assert_eq!(found, ["state/src/a.rs:1: use a row of state/src/model/feature.rs"]);
    }
}
