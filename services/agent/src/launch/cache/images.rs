//! Keeps the container images that tasks have imported. Each user has separate entries, and peers are offered none.

use std::{
    fs::{self, File},
    io,
    os::{fd::AsRawFd as _, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
};

use anyhow::ensure;
use nix::{
    fcntl::{AT_FDCWD, AtFlags},
    unistd::linkat,
};
use sha2::{Digest as _, Sha256};

use super::{
    Cache, FOLDER, SINGLE_FILE, restrict,
    room::{self, NoRoom},
    store::Claim,
    user_files,
};
use crate::{
    container::{import, launcher},
    json_file,
    spec::{SPEC_FILE, Spec},
    user,
};

/// The result of a request for an image. The paths are in the task's directory.
#[derive(Debug)]
pub(crate) enum Image {
    Linked(PathBuf),
    /// The task must import the image while it holds this lock, and ask again.
    Missing(PathBuf),
    TooLarge(String),
}

impl Cache {
    /// Links the image that the task calls `id`. If the task has just imported it, the cache takes it over first.
    pub(crate) async fn image(&self, task_dir: PathBuf, id: String) -> anyhow::Result<Image> {
        ensure!(id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit()), "invalid ID");
        let file = task_dir.join(SPEC_FILE);
        let spec: Spec = tokio::task::spawn_blocking(move || json_file::read(&file)).await??;
        let owner = format!("{:?}", (user::ids(spec.user.as_ref()).0, &spec.tenant, &spec.person));
        let owner = hex::encode(&Sha256::digest(owner)[..16]);
        let claim = self.store.claim(&format!("image-{owner}-{id}")).await;
        claim.run(move |claim| link(claim, &spec, &task_dir, &owner, &id)).await
    }
}

fn link(
    claim: &Claim,
    spec: &Spec,
    task_dir: &Path,
    owner: &str,
    id: &str,
) -> anyhow::Result<Image> {
    let (store, links) = (&claim.store, task_dir.join(FOLDER));
    let own = if spec.user.is_some() { user::folder(task_dir) } else { task_dir.to_owned() };
    let imported = import::imported(&own.join(launcher::FOLDER), id);
    if !store.path(&claim.key).exists()
        && let Ok(file) = user_files::run_as(spec.user.as_ref(), || user_files::open(&imported))
    {
        ensure!(file.metadata()?.uid() == user::ids(spec.user.as_ref()).0, "not the user's file");
        let adopted = adopt(claim, &file);
        let _ = fs::remove_dir_all(claim.partial());
        match adopted {
            Err(error) if error.is::<NoRoom>() => return Ok(Image::TooLarge(error.to_string())),
            other => other?,
        }
    }
    let (image, lock) = (links.join(format!(".image-{id}")), links.join(".image-lock"));
    let is_linked = image.exists() || store.link(&claim.key, &image)?;
    if !is_linked && !lock.exists() {
        let name = format!("image-{owner}.lock");
        fs::create_dir_all(&store.dir)?;
        File::options().append(true).create(true).open(store.path(&name))?;
        store.link(&name, &lock)?;
    }
    restrict(task_dir, spec.user.as_ref())?;
    Ok(if is_linked { Image::Linked(image) } else { Image::Missing(lock) })
}

/// Makes the open file an entry, without copying it.
fn adopt(claim: &Claim, file: &File) -> anyhow::Result<()> {
    claim.store.mark_private(&claim.key)?;
    let _ = fs::remove_dir_all(claim.partial());
    claim.create_partial()?;
    let (open, draft) =
        (format!("/proc/self/fd/{}", file.as_raw_fd()), claim.partial().join(SINGLE_FILE));
    linkat(AT_FDCWD, Path::new(&open), AT_FDCWD, &draft, AtFlags::AT_SYMLINK_FOLLOW)
        .map_err(io::Error::from)?;
    room::reserve(claim, file.metadata()?.len(), 0)?;
    file.sync_all()?;
    Ok(fs::rename(draft, claim.store.path(&claim.key))?)
}
