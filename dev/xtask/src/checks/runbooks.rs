//! Checks that the procedures in the guides stop at their first error when an operator pastes them into a shell, and
//! that runbooks never reuse the files of an earlier run. This check runs no command; `tests/runbooks` does.

use crate::repo::Repo;

const RUNBOOKS: &str = "docs/guides/emergencies.md";
const SALES: &str = "docs/guides/sales-emergencies.md";
const VARIANTS: &str = "docs/guides/deployment.md";
/// Every block of these pages is a procedure.
const PAGES: [&str; 4] = [RUNBOOKS, SALES, VARIANTS, "docs/guides/backups.md"];
/// Other guides also list independent examples, so a block there is a procedure only if it has one of these commands.
const STEPS: [&str; 12] = [
    "chown ",
    "ibnetdiscover ",
    "mv ",
    "rm ",
    "rowen cluster ",
    "rowen health reset",
    "sacctmgr ",
    "scontrol update ",
    "ssh node",
    "systemctl ",
    "umask ",
    OPTIONS,
];
const OPTIONS: &str = "set -euo pipefail";

pub(crate) fn check(repo: &Repo) -> Vec<String> {
    let mut found = super::stale_paths(repo, &PAGES);
    for file in repo.files.iter().filter(|file| file.path.starts_with("docs/guides/")) {
        for (number, block) in blocks(&file.text) {
            let has_step = |line: &&str| STEPS.iter().any(|step| line.starts_with(step));
            if PAGES.contains(&&*file.path) || block.iter().any(has_step) {
                let is_runbook = [RUNBOOKS, SALES, VARIANTS].contains(&&*file.path);
                let reused = block.iter().filter(|line| is_runbook && reuses_name(line));
                let all = mistakes(&block).chain(reused.map(|_| "give new files unique names"));
                found.extend(all.map(|fix| format!("{}:{number}: {fix}", file.path)));
            }
        }
    }
    found
}

/// The line number and the lines of each shell block, without indentation and comments.
fn blocks(page: &str) -> Vec<(usize, Vec<&str>)> {
    let (mut lines, mut all) = ((1..).zip(page.lines().map(str::trim)), Vec::new());
    while let Some((number, fence)) = lines.find(|(_, line)| line.starts_with("```")) {
        let body = lines.by_ref().map(|(_, line)| line).take_while(|line| *line != "```");
        let body = body.map(|line| line.split_once(" # ").map_or(line, |(code, _)| code)).collect();
        if ["```", "```sh", "```bash", "```shell"].contains(&fence) {
            all.push((number, body));
        }
    }
    all
}

fn mistakes(block: &[&str]) -> impl Iterator<Item = &'static str> {
    let is_guarded = match block {
        ["(", OPTIONS, inner @ .., ")"] => !inner.contains(&")"),
        // Every second part of a line is quoted.
        [line] => !line.split(['\'', '"']).step_by(2).any(|part| part.contains([';', '|'])),
        _ => false,
    };
    let wrap = "wrap the block in parentheses, and begin it with `set -euo pipefail`";
    (!is_guarded)
        .then_some(wrap)
        .into_iter()
        .chain(block.iter().filter_map(|line| hidden_error(line)))
}

/// Finds the constructs whose errors `set -e` ignores.
fn hidden_error(line: &str) -> Option<&'static str> {
    // This command fails if systemd has not loaded the unit, which then needs no reset.
    let line = line.replace("systemctl reset-failed rowen || true", "");
    let is_assignment = line.split_once("=$(").is_some_and(|(name, rest)| {
        !name.contains(' ') && rest.ends_with(')') && !rest.contains("$(")
    });
    let remote = remote_script(&line).unwrap_or_default();
    if line.contains("&&") || line.contains("||") {
        Some("`set -e` ignores an error before `&&` or `||`; use separate commands")
    } else if line.contains("$(") && !is_assignment {
        Some("an error in `$(…)` is ignored; assign the output to a variable first")
    } else if remote.contains(';') && !remote.starts_with("set -e;") {
        Some("begin the remote commands with `set -e;`")
    } else {
        remote.contains('|').then_some("the remote shell has no `pipefail`; use a local pipe")
    }
}

/// The quoted argument in `ssh HOST 'SCRIPT'`.
fn remote_script(line: &str) -> Option<&str> {
    let (_host, rest) = line.split_once("ssh ")?.1.split_once(' ')?;
    rest.strip_prefix(['\'', '"'])?.split(&rest[..1]).next()
}

/// Whether a line creates a file or a directory with a fixed name. Configuration files are meant to be replaced.
fn reuses_name(line: &str) -> bool {
    let creators = [" > ", "cluster backup ", "--out ", "--dir ", "mkdir ", "mv "];
    let mut rests = creators.iter().flat_map(|creator| line.split(creator).skip(1));
    rests.any(|rest| {
        let target = rest.split([';', '<', '|']).next().unwrap_or(rest);
        !target.contains('$') && !target.starts_with("/etc/")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::fixture::repo;

    #[track_caller]
    fn check_block(page: &str, block: &str, expect: Option<&str>) {
        let text = format!("```sh\n{block}\n```\n");
        let files: Vec<_> =
            [(page, &*text)].into_iter().chain(PAGES.map(|one| (one, ""))).collect();
        let found = check(&repo(&files));
        assert_eq!(found.len(), expect.iter().len(), "{block}: {found:?}");
        assert!(expect.is_none_or(|fix| found[0].contains(fix)), "{block}: {found:?}");
    }

    #[test]
    fn a_procedure_needs_a_subshell_that_stops() {
        for block in ["a\nb", "a | b", "for x in y; do a; done", "set -euo pipefail\na\nb"] {
            check_block(RUNBOOKS, block, Some("parentheses"));
        }
        check_block(RUNBOOKS, "ssh c1 'set -e; a; b'", None);
        check_block("docs/guides/other.md", "rowen queue\nrowen status", None);
        check_block("docs/guides/other.md", "rowen cluster join\nrowen serve", Some("parentheses"));
    }

    #[test]
    fn hidden_errors_and_fixed_names_are_found() {
        for (line, expect) in [
            ("token=$(a)", None),
            ("a > \"b-$now\"", None),
            ("a && b", Some("separate")),
            ("a || true", Some("separate")),
            ("echo \"TOKEN=$(a)\" | b", Some("variable")),
            ("ssh \"$host\" 'a; b'", Some("set -e;")),
            ("ssh c1 \"a | b\"", Some("pipefail")),
            ("rowen cluster backup last.backup", Some("unique")),
            ("ssh c1 'cat > last' < \"$file\"", Some("unique")),
            ("ssh c1 mv data data.old", Some("unique")),
        ] {
            check_block(RUNBOOKS, &format!("(\n  {OPTIONS}\n  {line}\n)"), expect);
        }
    }
}
