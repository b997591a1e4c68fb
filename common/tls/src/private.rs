//! Closes the directories that contain keys and users' data to the other accounts of a machine.
//!
//! These functions never change a directory such as `/tmp`, which all users share on
//! purpose, or a file that this process may not change, such as the root of a mounted volume.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::Path,
};

const STICKY: u32 = 0o1000;

/// Creates a directory unless it exists, and closes it.
pub fn create(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    restrict(dir, 0)
}

/// Sets the permissions of the group and of others to those in `others`. A missing file is no error.
pub fn restrict(path: &Path, others: u32) -> io::Result<()> {
    let changed = fs::metadata(path).and_then(|file| match file.mode() & 0o7777 {
        mode if mode & STICKY != 0 || mode & 0o77 == others => Ok(()),
        mode => fs::set_permissions(path, Permissions::from_mode((mode & !0o77) | others)),
    });
    match changed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            tracing::warn!(path = %path.display(), "cannot change the permissions of another user's file");
            Ok(())
        }
        changed => changed,
    }
}

/// Closes a directory and everything below it, without following links. The files of a volume can be reachable even
/// though the directory's own permissions cannot be changed.
pub fn restrict_all(dir: &Path) -> io::Result<()> {
    restrict(dir, 0)?;
    if fs::metadata(dir).is_ok_and(|dir| dir.mode() & STICKY != 0) {
        return Ok(());
    }
    // A directory can be deleted meanwhile, and `lost+found` is unreadable.
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => restrict_all(&entry.path())?,
            Ok(kind) if kind.is_file() => restrict(&entry.path(), 0)?,
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tree_is_closed_but_links_and_shared_directories_are_left_alone() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        fs::create_dir_all(path("data/log")).unwrap();
        fs::create_dir(path("shared")).unwrap();
        for file in ["data/log/1", "outside", "shared/other"] {
            fs::write(path(file), "").unwrap();
        }
        std::os::unix::fs::symlink(path("outside"), path("data/link")).unwrap();
        let files = ["data", "data/log", "data/log/1", "outside", "shared", "shared/other"];
        for (file, mode) in files.into_iter().zip([0o755, 0o775, 0o644, 0o644, 0o1777, 0o644]) {
            fs::set_permissions(path(file), Permissions::from_mode(mode)).unwrap();
        }
        restrict_all(&path("data")).unwrap();
        restrict_all(&path("shared")).unwrap();
        let modes = files.map(|file| path(file).metadata().unwrap().mode() & 0o7777);
        assert_eq!(modes, [0o700, 0o700, 0o600, 0o644, 0o1777, 0o644]);
    }
}
