//! Decides whether a store is the cluster's, and adopts a store for a cluster that has none.
//!
//! The store has an empty object named `identity/CLUSTER-STORE`, and the state records the random number `STORE`. An empty
//! mount point or a mistyped prefix lacks that marker, so it cannot pass for a store that has lost its files.

use object_store::{PutPayload, path::Path};
use rowen_api::v1::{StoreIdentity, change_batches_request::Change};

use super::runner::RunError;
use crate::{
    control::link::Link,
    store::{self, MARKERS, PREFIX, Store, StoreError},
    sync::lock,
};

/// Checks the store, and records the result in its status. Returns the expired files.
pub(crate) async fn identify(link: &mut Link, store: &Store) -> Result<Vec<String>, RunError> {
    loop {
        let polled = link.poll(true).await?;
        // Without a name, the cluster has no API keys yet.
        let Some(wanted) = polled.store.filter(|wanted| !wanted.cluster.is_empty()) else {
            return Ok(Vec::new());
        };
        let number = recognize(store, &wanted)
            .await
            .inspect_err(|_| lock(&store.status).is_identified = false)?;
        if wanted.store == 0 {
            // Another gateway may adopt another store first.
            link.change(Change::AdoptStore(number)).await?;
            continue;
        }
        store.make_private().await;
        let status = &mut *lock(&store.status);
        (status.is_identified, status.marker) = (true, Some(marker(&wanted, number)));
        return Ok(polled.garbage);
    }
}

/// Returns the number in the store's marker. It writes the marker if the store may be adopted.
async fn recognize(store: &Store, wanted: &StoreIdentity) -> Result<u64, StoreError> {
    let is_adopted = wanted.store > 0;
    if is_adopted && store.has(&marker(wanted, wanted.store)).await? {
        return Ok(wanted.store);
    }
    let markers = store.markers().await?;
    let own = markers.iter().filter_map(|path| {
        let hex = path.filename()?.strip_prefix(&wanted.cluster)?.strip_prefix('-')?;
        u64::from_str_radix(hex, 16).ok().filter(|it| *it > 0 && *path == marker(wanted, *it))
    });
    if let Some(number) = own.min().filter(|_| !is_adopted) {
        return Ok(number);
    }
    let is_new = !is_adopted && wanted.files.is_empty() && markers.is_empty();
    if !is_new && !has_files(store, wanted).await? {
        let why = if markers.is_empty() {
            "it has no marker"
        } else {
            "it has the marker of another store"
        };
        return Err(StoreError::Foreign(format!(
            "{why}; mount the store or correct --batch-store. To use this store instead, \
             create the empty file {PREFIX}/{} in it",
            marker(wanted, wanted.store.max(1))
        )));
    }
    let number = if is_adopted { wanted.store } else { u64::from_le_bytes(store::random()) | 1 };
    store.put(&marker(wanted, number), PutPayload::new()).await?;
    Ok(number)
}

/// Release 0.4.0 could lose single files. Once the cluster has a store, one with only some files is an outdated copy.
async fn has_files(store: &Store, wanted: &StoreIdentity) -> Result<bool, StoreError> {
    let mut found = 0;
    for file in &wanted.files {
        let writer = file.runs.first().map_or(0, |run| run.writer);
        found += usize::from(store.has(&store::path(&file.id, (writer, 0))).await?);
    }
    Ok(found > 0 && (wanted.store == 0 || found == wanted.files.len()))
}

fn marker(wanted: &StoreIdentity, number: u64) -> Path {
    format!("{MARKERS}/{}-{number:016x}", wanted.cluster).into()
}

#[cfg(test)]
mod tests {
    use rowen_api::v1::BatchFile;

    use super::*;

    #[tokio::test]
    async fn a_store_is_adopted_only_with_the_clusters_files_or_if_both_are_new() {
        let dir = tempfile::tempdir().unwrap();
        let open = |name| Store::open(dir.path().join(name).to_str().unwrap()).unwrap();
        let [old, empty, new] = ["old", "empty", "new"].map(open);
        let (secret, runs) = (vec![0; 32], vec![Default::default()]);
        let mut file = BatchFile { id: "f".into(), secret, runs, ..Default::default() };
        old.append(&mut file, "a\n".into()).await.unwrap();
        let cluster = |name: &str, store, files: &[BatchFile]| StoreIdentity {
            cluster: name.into(),
            store,
            can_adopt: true,
            files: files.into(),
        };
        let files = [BatchFile { id: "newer".into(), ..file.clone() }, file];
        assert!(recognize(&old, &cluster("a", 7, &files)).await.is_err());
        let upgraded = cluster("a", 0, &files);
        let number = recognize(&old, &upgraded).await.unwrap();
        old.delete_orphans(u64::MAX >> 1).await.unwrap();
        assert_eq!(recognize(&old, &cluster("a", number, &[])).await.unwrap(), number);
        // A restore can precede the adoption.
        assert_eq!(recognize(&old, &cluster("a", 0, &[])).await.unwrap(), number);
        assert_ne!(recognize(&new, &cluster("a", 0, &[])).await.unwrap(), number);
        for (store, wanted) in [
            (&empty, upgraded),
            (&empty, cluster("a", number, &[])),
            (&new, cluster("a", number, &[])),
            (&old, cluster("b", 0, &[])),
        ] {
            assert!(matches!(recognize(store, &wanted).await, Err(StoreError::Foreign(_))));
        }
        assert!(!dir.path().join("empty").exists());
    }
}
