//! The repository checks, one per file. Each check takes an in-memory description of the repository and returns the
//! problems that it found.

pub(crate) mod blobs;
pub(crate) mod circles;
pub(crate) mod features;
pub(crate) mod glossary;
pub(crate) mod heads;
pub(crate) mod imports;
pub(crate) mod kube;
pub(crate) mod layers;
pub(crate) mod lengths;
pub(crate) mod lints;
pub(crate) mod messages;
pub(crate) mod promises;
pub(crate) mod purity;
pub(crate) mod runbooks;
pub(crate) mod unit_tests;
pub(crate) mod versions;

use crate::repo::Repo;

/// Reports each of these files or directories that does not exist, so that a check cannot pass because its input moved.
fn stale_paths(repo: &Repo, paths: &[&str]) -> Vec<String> {
    let exists = |path: &str| {
        repo.files.iter().any(|file| std::path::Path::new(&file.path).starts_with(path))
    };
    let stale = paths.iter().filter(|path| !exists(path));
    stale
        .map(|path| format!("{path}: not found; update the path in dev/xtask/src/checks"))
        .collect()
}

#[cfg(test)]
pub(crate) mod fixture {
    //! Small repositories with a mistake in them.

    use crate::repo::{Crate, File, Repo};

    pub(crate) fn repo(files: &[(&str, &str)]) -> Repo {
        let files = files.iter().map(|(path, text)| File {
            path: (*path).to_owned(),
            bytes: text.len() as u64,
            text: (*text).to_owned(),
        });
        Repo { files: files.collect(), ..Repo::default() }
    }

    pub(crate) fn with_crate(mut repo: Repo, name: &str, names: &[&str], links: &[&str]) -> Repo {
        let all = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        repo.crates.push(Crate {
            name: name.to_owned(),
            manifest: format!("{name}/Cargo.toml"),
            names: all(names),
            links: all(links),
        });
        repo
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_stale_path_is_found() {
        let repo = super::fixture::repo(&[("services/agent/src/lib.rs", "")]);
        let check = |path| super::stale_paths(&repo, &[path]).len();
        assert_eq!(["services/agent", "services/agent/src/"].map(check), [0, 0]);
        assert_eq!(["agent", "services/age"].map(check), [1, 1]);
    }
}
