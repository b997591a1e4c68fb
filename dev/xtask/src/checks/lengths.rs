//! Rejects files longer than 800 lines. Such a file covers more than one topic and should be split. Also limits the
//! words of the README.

use crate::repo::Repo;

const MOST_LINES: usize = 800;
/// Endings of the files that people write and read.
const ENDINGS: [&str; 6] = [".rs", ".proto", ".md", ".py", ".sh", ".toml"];
/// The generated files that have such an extension.
const GENERATED: [&str; 3] =
    ["docs/reference/cli.md", "python/src/rowen/_api.py", "python/src/rowen/types.py"];

/// The most words of the README, as `wc -w` counts them.
const README_WORDS: usize = 800;

pub(crate) fn check(repo: &Repo) -> Vec<String> {
    [long_files(repo), long_readme(repo)].concat()
}

fn long_readme(repo: &Repo) -> Vec<String> {
    let readme = repo.files.iter().filter(|file| file.path == "README.md");
    let words: usize = readme.map(|page| page.text.split_whitespace().count()).sum();
    let excess = format!("README.md: {words} words; shorten it to {README_WORDS}");
    Vec::from_iter((words > README_WORDS).then_some(excess))
}

/// Checks the files that are written by hand.
fn long_files(repo: &Repo) -> Vec<String> {
    let written =
        repo.files.iter().filter(|file| ENDINGS.iter().any(|ending| file.path.ends_with(ending)));
    let counted = written.map(|file| (&file.path, file.text.lines().count()));
    counted
        .filter(|(path, lines)| *lines > MOST_LINES && !GENERATED.contains(&path.as_str()))
        .map(|(path, lines)| format!("{path}: {lines} lines; split it below {MOST_LINES}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::fixture::repo;

    #[test]
    fn a_long_file_is_found() {
        let long = "x\n".repeat(MOST_LINES + 1);
        let files = [("a.rs", long.as_str()), ("Cargo.lock", long.as_str()), ("b.rs", &long[2..])];
        assert_eq!(check(&repo(&files)), ["a.rs: 801 lines; split it below 800"]);
    }

    #[test]
    fn only_the_readme_has_a_limit_on_words() {
        let (most, more) = ("word ".repeat(800), "word ".repeat(801));
        assert!(check(&repo(&[("README.md", &most), ("docs/README.md", &more)])).is_empty());
        let found = check(&repo(&[("README.md", &more)]));
        assert_eq!(found, ["README.md: 801 words; shorten it to 800"]);
    }
}
