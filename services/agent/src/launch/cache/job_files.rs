//! Provides cached files to a job. Any user can submit a job, so the agent never reads a path with its own permissions.

use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::Path,
    pin::pin,
    sync::Arc,
};

use anyhow::{Context, bail};
use rowen_api::v1::KeyedFile;
use tokio::{task::spawn_blocking, time::timeout};

use super::{Cache, FOLDER, http::IDLE_TIMEOUT, user_files};
use crate::user::{self, TaskUser};

impl Cache {
    /// Like [`Cache::provide`], for a job that runs as `user`.
    pub(crate) async fn provide_to_job(
        &self,
        mut files: Vec<KeyedFile>,
        user: Option<user::Name>,
        task_dir: &Path,
        stop: impl Future<Output = ()>,
    ) -> anyhow::Result<()> {
        let mut stop = pin!(stop);
        let open = spawn_blocking(move || {
            let user = user.as_ref().map(user::find).transpose()?.map(|account| account.ids());
            let opened = user_files::run_as(user.as_ref(), || open_paths(&mut files))?;
            anyhow::Ok((files, opened, user))
        });
        let (files, opened, user) = tokio::select! {
            done = timeout(IDLE_TIMEOUT, open) => done.context("cache: timed out opening the files")???,
            () = &mut stop => bail!("the task was stopped while its files were being opened"),
        };
        Cache { opened: Arc::new(opened), ..self.clone() }.provide(&files, task_dir, stop).await?;
        let links = task_dir.join(FOLDER);
        Ok(spawn_blocking(move || user.map_or(Ok(()), |user| restrict(&links, &user))).await??)
    }
}

/// Opens the sources that are paths. Their keys change with the files, because jobs overwrite their checkpoints.
fn open_paths(files: &mut [KeyedFile]) -> anyhow::Result<BTreeMap<String, fs::File>> {
    let mut opened = BTreeMap::new();
    for KeyedFile { key, file, .. } in files {
        let Some(file) = file.as_mut().filter(|file| file.from.starts_with('/')) else { continue };
        let source = user_files::open(Path::new(&file.from));
        let source =
            source.with_context(|| format!("cache: {}: cannot read {}", file.name, file.from))?;
        let metadata = source.metadata()?;
        file.size_bytes.get_or_insert(metadata.len());
        if file.sha256.is_empty() {
            *key = format!(
                "{key}-{:x}-{:x}-{:x}",
                metadata.len(),
                metadata.mtime(),
                metadata.mtime_nsec()
            );
        }
        opened.insert(key.clone(), source);
    }
    Ok(opened)
}

/// The user's whole group can traverse the task's directory.
fn restrict(links: &Path, user: &TaskUser) -> std::io::Result<()> {
    fs::set_permissions(links, Permissions::from_mode(0o700))?;
    chown(links, Some(user.uid), Some(user.gid))
}
