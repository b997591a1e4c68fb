//! Replaces files atomically, so that readers never see a partial file: write a [`Draft`], and then commit it.
//!
//! This crate never chooses a file's mode or whether to sync it. Each caller states both.

use std::{
    fs::{self, File, Permissions},
    io::{self, Write},
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

/// What must be on the disk when a file has been replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flush {
    /// The call does not wait for the disk. A power failure can leave a damaged file.
    Nothing,
    /// A power failure leaves either the old file or the new file.
    File,
    /// A power failure leaves the new file.
    FileAndDirectory,
}

/// Replaces `path` with a file that has these bytes, and `mode` less the umask.
pub fn replace(path: &Path, bytes: &[u8], mode: u32, flush: Flush) -> io::Result<()> {
    let mut draft = Draft::new(directory(path), mode)?;
    draft.write_all(bytes)?;
    draft.commit(path, flush)
}

/// The directory that contains `path`.
pub fn directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// A temporary file, which is deleted unless it is committed. It has its mode, less the umask, from its creation.
#[derive(Debug)]
pub struct Draft {
    file: File,
    path: PathBuf,
    is_committed: bool,
}

impl Draft {
    /// Creates a file with a random name in `dir`.
    pub fn new(dir: &Path, mode: u32) -> io::Result<Draft> {
        Draft::with_prefix(dir, ".tmp", mode)
    }

    /// Like [`Draft::new`], with a name by which a leftover file can be recognized.
    pub fn with_prefix(dir: &Path, prefix: &str, mode: u32) -> io::Result<Draft> {
        let mut builder = tempfile::Builder::new();
        builder.prefix(prefix).permissions(Permissions::from_mode(mode));
        let (file, path) = builder.tempfile_in(dir)?.keep()?;
        Ok(Draft { file, path, is_committed: false })
    }

    /// Creates a file with a fixed name, so that the drafts of killed processes do not accumulate. It first deletes
    /// any file or link with that name.
    pub fn named(path: PathBuf, mode: u32) -> io::Result<Draft> {
        let _ = fs::remove_file(&path);
        let file = File::options().write(true).create_new(true).mode(mode).open(&path)?;
        Ok(Draft { file, path, is_committed: false })
    }

    /// Like [`Draft::named`], but truncates a leftover file, which keeps its mode. This follows links, so use it only
    /// in a directory that no other user can modify.
    pub fn reusing(path: PathBuf, mode: u32) -> io::Result<Draft> {
        let file =
            File::options().write(true).create(true).truncate(true).mode(mode).open(&path)?;
        Ok(Draft { file, path, is_committed: false })
    }

    /// The open file, for changing its owner or its mode.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// The temporary name.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Renames the file to `path`, which must be on the same file system.
    pub fn commit(mut self, path: &Path, flush: Flush) -> io::Result<()> {
        if flush != Flush::Nothing {
            self.file.sync_all()?;
        }
        fs::rename(&self.path, path)?;
        self.is_committed = true;
        if flush == Flush::FileAndDirectory {
            File::open(directory(path))?.sync_all()?;
        }
        Ok(())
    }
}

impl Write for Draft {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if !self.is_committed {
            let _ = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drafts(dir: &Path) -> [Draft; 3] {
        let named = Draft::named(dir.join("named"), 0o600);
        [Draft::new(dir, 0o600), named, Draft::reusing(dir.join("reused"), 0o600)]
            .map(Result::unwrap)
    }

    #[test]
    fn a_replaced_file_has_the_usual_permissions() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("endpoints");
        fs::write(&path, "old").unwrap();
        let usual = fs::metadata(&path).unwrap().permissions();
        replace(&path, b"new", 0o666, Flush::Nothing).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(fs::metadata(&path).unwrap().permissions(), usual);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_private_draft_is_private_from_its_creation_and_appears_only_when_committed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        for mut draft in drafts(dir.path()) {
            fs::write(&path, "old").unwrap();
            assert_eq!(mode(draft.path()), 0o600);
            draft.write_all(b"new").unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), "old");
            draft.commit(&path, Flush::FileAndDirectory).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), "new");
            assert_eq!(mode(&path), 0o600);
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_draft_that_is_dropped_or_cannot_be_renamed_is_deleted() {
        let dir = tempfile::tempdir().unwrap();
        drop(drafts(dir.path()));
        for draft in drafts(dir.path()) {
            assert!(draft.commit(&dir.path().join("missing/file"), Flush::File).is_err());
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_named_draft_replaces_a_link_instead_of_following_it() {
        let dir = tempfile::tempdir().unwrap();
        let [link, other] = ["link", "other"].map(|name| dir.path().join(name));
        fs::write(&other, "kept").unwrap();
        std::os::unix::fs::symlink(&other, &link).unwrap();
        Draft::named(link, 0o600).unwrap().write_all(b"new").unwrap();
        assert_eq!(fs::read_to_string(&other).unwrap(), "kept");
    }
}
