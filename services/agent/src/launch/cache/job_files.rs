//! Provides cached files to a job. Any user can submit a job, so the agent never reads a path with its own permissions.

use std::{collections::BTreeMap, path::Path, pin::pin, sync::Arc};

use anyhow::{Context, bail};
use rowen_api::v1::KeyedFile;

use super::{Cache, Opened, stamps, user_files};
use crate::user;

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
        let open =
            user_files::access_as(user.clone(), move || Ok((open_paths(&mut files)?, files)));
        let (opened, files) = tokio::select! {
            done = open => done.context("cache")?,
            () = &mut stop => bail!("the task was stopped while its files were being opened"),
        };
        Cache { opened: Arc::new(opened), reader: user, ..self.clone() }
            .provide(&files, task_dir, stop)
            .await
    }
}

/// Opens the sources that are paths. A resolved source may be gone, because a copy of its version suffices.
fn open_paths(files: &mut [KeyedFile]) -> anyhow::Result<Opened> {
    let mut opened = BTreeMap::new();
    for KeyedFile { key, file, version, .. } in files {
        let Some(file) = file.as_mut().filter(|file| file.from.starts_with('/')) else { continue };
        let source = user_files::open(Path::new(&file.from));
        let source = source.with_context(|| format!("cannot read {}", file.from));
        if version.is_some() {
            opened.insert(key.clone(), source.map_err(|error| format!("{error:#}")));
            continue;
        }
        let source = source.with_context(|| file.name.clone())?;
        let metadata = source.metadata()?;
        file.size_bytes.get_or_insert(metadata.len());
        // For 0.6.0: its cluster version stores no versions, so the key must change with the file.
        if file.sha256.is_empty() {
            let stamp = stamps::of_file(&metadata).validator.replace('.', "-");
            *key = format!("{key}-{}-{stamp}", metadata.len());
        }
        opened.insert(key.clone(), Ok(source));
    }
    Ok(opened)
}
