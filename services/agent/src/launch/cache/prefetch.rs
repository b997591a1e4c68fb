//! Fetches the files that the leader expects an instance to need soon.

use rowen_api::v1::KeyedFile;

use super::Cache;

impl Cache {
    /// Fetches the files without linking them, so they remain evictable. A failure is left for the instance to retry.
    pub(crate) async fn prefetch(self, files: Vec<KeyedFile>) {
        for keyed @ KeyedFile { key, file, .. } in &files {
            let Some(file) = file else { continue };
            let fetched = tokio::select! {
                claim = Box::pin(self.fetch(keyed)) => claim,
                () = self.store.is_forbidden(key) => return,
            };
            match fetched {
                Ok(_) => tracing::info!(key, name = file.name, "prefetched a file"),
                Err(error) => {
                    return tracing::warn!(
                        key,
                        error = format!("{error:#}"),
                        "cannot prefetch a file"
                    );
                }
            }
        }
    }
}
