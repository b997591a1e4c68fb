//! Rejects files longer than 800 lines. Such a file covers more than one topic and should be split. Also limits the
//! words of the README and the manual.

use crate::repo::Repo;

const MOST_LINES: usize = 800;
/// Endings of the files that people write and read.
const ENDINGS: [&str; 6] = [".rs", ".proto", ".md", ".py", ".sh", ".toml"];
/// The generated files that have such an extension.
const GENERATED: [&str; 3] =
    ["docs/reference/cli.md", "python/src/rowen/_api.py", "python/src/rowen/types.py"];

/// The most words, as `wc -w` counts them, in all Markdown files whose path has this prefix.
const MOST_WORDS: [(&str, usize); 2] = [("README.md", 800), ("docs/", 156_000)];

pub(crate) fn check(repo: &Repo) -> Vec<String> {
    [long_files(repo), long_documents(repo)].concat()
}

fn long_documents(repo: &Repo) -> Vec<String> {
    let excess = |(prefix, most): (&str, usize)| {
        let pages = repo
            .files
            .iter()
            .filter(|file| file.path.starts_with(prefix) && file.path.ends_with(".md"));
        let words: usize = pages.map(|page| page.text.split_whitespace().count()).sum();
        (words > most).then(|| format!("{prefix}: {words} words; shorten it to {most}"))
    };
    MOST_WORDS.into_iter().filter_map(excess).collect()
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
    fn words_are_counted_over_all_pages() {
        let (readme, half) = ("word ".repeat(800), "word ".repeat(78_001));
        let files = [("README.md", readme.as_str()), ("docs/a.md", &half), ("docs/b/c.md", &half)];
        assert_eq!(check(&repo(&files)), ["docs/: 156002 words; shorten it to 156000"]);
    }
}
