//! Converts between a directory of compiled kernels and a tar file. All functions block.

use std::{
    fs::{self, DirBuilder, File, Metadata, Permissions},
    io::{BufReader, BufWriter, Read, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown},
    path::{Path, PathBuf},
};

use anyhow::ensure;

use crate::{
    launch::cache::{store, user_files},
    user::TaskUser,
};

const MAX_FILES: usize = 200_000;
const MAX_BYTES: u64 = 16 << 30;

/// The regular files in a directory.
pub(super) struct Listing(Vec<(PathBuf, Metadata)>);

/// Detects new kernels. Modification times are ignored, because compilers touch their lock files at every start.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) files: usize,
    pub(super) bytes: u64,
}

impl Listing {
    pub(super) fn of(dir: &Path) -> anyhow::Result<Listing> {
        let mut files = store::files(dir)?;
        files.retain(|(_, file)| file.is_file());
        Ok(Listing(files))
    }

    pub(super) fn size(&self) -> Size {
        let bytes = self.0.iter().map(|(_, file)| file.len()).fold(0, u64::saturating_add);
        Size { files: self.0.len(), bytes }
    }

    /// An upper bound for the size of the archive. A file needs up to two headers and two paddings of 512 bytes.
    pub(super) fn archive_bytes(&self) -> anyhow::Result<u64> {
        let Size { files, bytes } = self.size();
        ensure!(
            files <= MAX_FILES && bytes <= MAX_BYTES,
            "the kernel cache exceeds {MAX_FILES} files or {MAX_BYTES} bytes"
        );
        Ok(bytes
            + self.0.iter().map(|(path, _)| 2_048 + path.as_os_str().len() as u64).sum::<u64>()
            + 1_024)
    }

    /// Writes the archive and returns its size. It fails if a file has changed since it was listed.
    pub(super) fn pack(&self, dir: &Path, target: &Path) -> anyhow::Result<u64> {
        let (output, owner) = (File::create(target)?, fs::metadata(dir)?);
        let user = TaskUser { uid: owner.uid(), gid: owner.gid(), groups: Vec::new() };
        user_files::run_as(Some(&user), || {
            let mut archive = tar::Builder::new(BufWriter::new(&output));
            for (path, listed) in &self.0 {
                let (file, mut header) = (user_files::open(path)?, tar::Header::new_gnu());
                header.set_metadata(listed);
                let mut data = (&file).take(listed.len());
                archive.append_data(&mut header, path.strip_prefix(dir)?, &mut data)?;
                let now = file.metadata()?;
                let is_same =
                    data.limit() == 0 && (now.ino(), now.len()) == (listed.ino(), listed.len());
                ensure!(is_same, "{} changed while it was being saved", path.display());
            }
            Ok(archive.into_inner()?.flush()?)
        })?;
        output.sync_all()?;
        Ok(output.metadata()?.len())
    }
}

/// Replaces `dir` with an empty directory that only `user` can enter.
pub(super) fn create(dir: &Path, user: Option<&TaskUser>) -> anyhow::Result<()> {
    store::remove(dir)?;
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    fs::set_permissions(dir.parent().unwrap_or(dir), Permissions::from_mode(0o711))?;
    Ok(chown(dir, user.map(|user| user.uid), user.map(|user| user.gid))?)
}

pub(super) fn unpack(archive: &File, dir: &Path, user: Option<&TaskUser>) -> anyhow::Result<()> {
    user_files::run_as(user, || {
        for entry in tar::Archive::new(BufReader::new(archive)).entries()?.take(MAX_FILES) {
            let mut entry = entry?;
            ensure!(
                entry.header().entry_type().is_file() && entry.unpack_in(dir)?,
                "the archive is invalid"
            );
        }
        Ok(())
    })
}
