//! Marks a data directory whose cluster a restore has replaced. The mark keeps the old replicas from forming a quorum
//! while the restored cluster is down.

use std::{fs, path::Path};

use anyhow::{Context as _, bail};
use rowen_atomic::Flush;

use crate::consensus::incarnation::Superseded;

const FILE: &str = "superseded";

/// Records the incarnation of the restored cluster.
pub(crate) fn mark(dir: &Path, incarnation: u64) -> std::io::Result<()> {
    let line = format!("{incarnation}\n");
    rowen_atomic::replace(&dir.join(FILE), line.as_bytes(), 0o600, Flush::FileAndDirectory)
}

/// Refuses a marked directory. If the operator ignores the incarnation in the mark, the mark is removed.
pub(crate) fn check(dir: &Path, ignored: Option<u64>) -> anyhow::Result<()> {
    let path = dir.join(FILE);
    let text = match fs::read_to_string(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        read => read.with_context(|| format!("cannot read {}", path.display()))?,
    };
    let incarnation =
        text.trim().parse().with_context(|| format!("{} is corrupt", path.display()))?;
    if ignored != Some(incarnation) {
        bail!(Superseded(incarnation));
    }
    fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_refuses_every_start_until_its_incarnation_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        check(dir.path(), None).unwrap();
        mark(dir.path(), 9).unwrap();
        for ignored in [None, Some(8)] {
            let error = check(dir.path(), ignored).unwrap_err();
            assert!(error.is::<Superseded>());
            assert!(error.to_string().contains("--ignore-incarnation 9"), "{error}");
        }
        check(dir.path(), Some(9)).unwrap();
        check(dir.path(), None).unwrap();
    }
}
