//! The repository checks, one per file. Each check takes an in-memory description of the repository and returns the
//! problems that it found.

pub(crate) mod blobs;
pub(crate) mod circles;
pub(crate) mod features;
pub(crate) mod glossary;
pub(crate) mod heads;
pub(crate) mod imports;
pub(crate) mod lengths;
pub(crate) mod lints;
pub(crate) mod promises;
pub(crate) mod purity;
pub(crate) mod versions;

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
