//! Packs and unpacks the tar archives in which directories are copied.

use std::{
    fs,
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use rowen_terminal::note;

/// Writes the contents of a directory. The directory itself has no entry, which would change the target's mode.
pub(super) fn pack(directory: &Path, writer: impl Write) -> io::Result<()> {
    let mut archive = tar::Builder::new(writer);
    archive.follow_symlinks(false);
    // BusyBox cannot read sparse entries.
    archive.sparse(false);
    let mut pending = vec![PathBuf::new()];
    while let Some(parent) = pending.pop() {
        for entry in fs::read_dir(directory.join(&parent)).map_err(about(&parent))? {
            let entry = entry?;
            let (name, kind) = (parent.join(entry.file_name()), entry.file_type()?);
            if !(kind.is_file() || kind.is_dir() || kind.is_symlink()) {
                skip(&name);
                continue;
            }
            archive.append_path_with_name(entry.path(), &name).map_err(about(&name))?;
            pending.extend(kind.is_dir().then_some(name));
        }
    }
    archive.finish()
}

/// Extracts an archive that the job controls. It writes nothing outside `directory`, and drops set-user-ID bits.
pub(super) fn unpack(reader: impl Read, directory: &Path) -> io::Result<()> {
    let (mut archive, mut subdirectories) = (tar::Archive::new(reader), Vec::new());
    for entry in archive.entries()? {
        let mut entry = entry?;
        let kind = entry.header().entry_type();
        if kind.is_dir() {
            subdirectories.push(entry);
        } else if kind.is_fifo() || kind.is_block_special() || kind.is_character_special() {
            skip(&entry.path()?);
        } else {
            entry.unpack_in(directory)?;
        }
    }
    // A read-only directory receives its mode after its contents.
    subdirectories.iter_mut().rev().try_for_each(|entry| entry.unpack_in(directory).map(drop))
}

fn skip(name: &Path) {
    note(&format!("rowen: skipping {}: it is a socket, a named pipe or a device", name.display()));
}

fn about(name: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", name.display()))
}
