//! Checks that a library with `test = false` contains no unit tests, which would silently never run.

use crate::repo::Repo;

/// Reports each source file of such a library that has a test.
pub(crate) fn check(repo: &Repo) -> Vec<String> {
    let mut found = Vec::new();
    for member in repo.crates.iter().filter(|member| is_untested(repo.text(&member.manifest))) {
        let source = member.manifest.replace("Cargo.toml", "src/");
        for file in repo.files.iter().filter(|file| file.path.starts_with(&source)) {
            if file.text.contains("#[test]") || file.text.contains("#[tokio::test") {
                found.push(format!(
                    "{}: this crate runs no unit tests; move them to tests/it",
                    file.path
                ));
            }
        }
    }
    found
}

fn is_untested(manifest: &str) -> bool {
    let table = manifest.lines().skip_while(|line| *line != "[lib]").skip(1);
    table.take_while(|line| !line.starts_with('[')).any(|line| line == "test = false")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::fixture::{repo, with_crate};

    #[test]
    fn a_unit_test_that_never_runs_is_found() {
        let check = |manifest, path| {
            let repo = repo(&[("a/Cargo.toml", manifest), (path, "#[test]")]);
            check(&with_crate(repo, "a", &[], &[])).len()
        };
        assert_eq!(check("[lib]\ntest = false", "a/src/lib.rs"), 1);
        assert_eq!(check("[lib]\ntest = false", "a/tests/it/main.rs"), 0);
        assert_eq!(check("[lib]\ndoctest = false\n[[test]]\ntest = false", "a/src/lib.rs"), 0);
    }
}
