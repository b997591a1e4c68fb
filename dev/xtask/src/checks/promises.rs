//! Checks that docs/concepts/promises.md lists every planted bug next to the guarantee that it violates.

use std::collections::BTreeSet;

use crate::repo::Repo;

const PAGE: &str = "docs/concepts/promises.md";
const BUGS: &str = "common/planted/src/lib.rs";

pub(crate) fn check(repo: &Repo) -> Vec<String> {
    let planted: BTreeSet<&str> = repo.text(BUGS).lines().filter_map(planted).collect();
    let rows = repo.text(PAGE).lines().filter(|line| line.starts_with("| "));
    let cells = rows.filter_map(|row| row.trim_end_matches(" |").rsplit_once(" | "));
    let named: BTreeSet<&str> =
        cells.flat_map(|(_, bugs)| bugs.split('`').skip(1).step_by(2)).collect();
    let missing = planted.difference(&named);
    let missing =
        missing.map(|bug| format!("{PAGE}: {bug} is missing; which promise does it break?"));
    let unknown = named.difference(&planted);
    let unknown = unknown.map(|bug| format!("{PAGE}: there is no planted bug {bug}"));
    super::stale_paths(repo, &[PAGE, BUGS]).into_iter().chain(missing).chain(unknown).collect()
}

/// The name in a line such as `HoldIgnored "hold_ignored",`.
fn planted(line: &str) -> Option<&str> {
    let (bug, name) = line.trim().strip_suffix("\",")?.split_once(" \"")?;
    bug.chars().all(char::is_alphanumeric).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::fixture::repo;

    #[test]
    fn every_bug_has_its_promise() {
        let bugs = "bugs! {\n    /// A doc.\n    NoMargin \"no_margin\",\n}\n";
        let check = |page| check(&repo(&[(BUGS, bugs), (PAGE, page)]));
        assert_eq!(check("| GPUs are free | 4 | `no_margin` |\n"), Vec::<String>::new());
        assert_eq!(check("| GPUs are free | 4 | `margin` |\n").len(), 2);
    }
}
