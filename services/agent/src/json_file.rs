//! Reads JSON files and replaces them atomically.

use std::{
    fs::{self, File, Permissions},
    io::{self, Write},
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt},
    path::Path,
};

use rowen_atomic::{Draft, Flush};
use serde::{Serialize, de::DeserializeOwned};

/// Reads and parses a JSON file.
pub fn read<T: DeserializeOwned>(path: &Path) -> io::Result<T> {
    serde_json::from_slice(&fs::read(path)?).map_err(io::Error::from)
}

/// Replaces the file atomically. The file is not synced: it need not survive a power failure, because no task does.
pub fn write<T: Serialize>(path: &Path, value: &T) -> io::Result<()> {
    replace(path, value, 0o600)
}

/// Like [`write()`], but the file's group may also read it. If a task runs as another user, its directory has that
/// user's group.
pub(crate) fn share<T: Serialize>(path: &Path, value: &T) -> io::Result<()> {
    replace(path, value, 0o640)
}

/// Removes a file if it exists.
pub(crate) fn remove(file: &Path) -> io::Result<()> {
    fs::remove_file(file)
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

fn replace<T: Serialize>(path: &Path, value: &T, mode: u32) -> io::Result<()> {
    let mut bytes = serde_json::to_vec(value)?;
    bytes.push(b'\n');
    // The name is fixed rather than random, because shims are often killed and must not leave files that accumulate.
    let write = || {
        let mut draft = Draft::reusing(path.with_extension("tmp"), 0o600)?;
        draft.file().set_permissions(Permissions::from_mode(mode))?;
        draft.write_all(&bytes)?;
        draft.commit(path, Flush::Nothing)
    };
    let full = [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded];
    write().or_else(|error| {
        match File::options().write(true).open(path) {
            // The disk has no space for a second file, but the new text fits into the old file's blocks. Readers may
            // briefly see invalid content.
            Ok(file)
                if full.contains(&error.kind())
                    && file.metadata()?.blocks() * 512 >= bytes.len() as u64 =>
            {
                file.write_all_at(&bytes, 0)?;
                file.set_len(bytes.len() as u64)
            }
            _ => Err(error),
        }
    })
}

/// Creates an empty file that only its owner may read, because task environments contain secrets.
pub(crate) fn private_file(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)
}
