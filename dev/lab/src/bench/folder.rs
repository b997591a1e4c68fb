//! Provides a benchmark's data directory, and measures a directory's disk usage.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result};
use tempfile::TempDir;

/// A new folder under `parent`, or where temporary files go. It is deleted when the value is dropped.
pub(super) fn folder(parent: Option<&Path>) -> std::io::Result<TempDir> {
    match parent {
        Some(parent) => tempfile::Builder::new().prefix("bench-").tempdir_in(parent),
        None => tempfile::Builder::new().prefix("rowen-bench-").tempdir(),
    }
}

/// What a folder takes on disk: its blocks, not the lengths of its files.
pub(super) fn disk_bytes(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir).with_context(|| dir.display().to_string())? {
        // A replica may delete files while they are counted.
        let Ok(entry) = entry else { continue };
        let Ok(found) = entry.metadata() else { continue };
        bytes += if found.is_dir() {
            disk_bytes(&entry.path()).unwrap_or(0)
        } else {
            found.blocks() * 512
        };
    }
    Ok(bytes)
}
