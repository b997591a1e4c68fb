//! Answers questions about batch files and their store. This module performs no I/O.

use std::cmp::Reverse;

use rowen_api::v1;
use rowen_state::{Cluster, commerce::batches::BatchFile, model::KeyId};
use tonic::Status;

use super::convert::{file_id, file_name, file_to_proto, not_found, owner_name};
use crate::market::keys;

/// The most expired files in one response.
const GARBAGE: usize = 256;
/// The most files in a page, which keeps it below the limit on messages.
const PAGE: usize = 5_000;
/// The number of files by which a gateway recognizes a store without an identity.
const SAMPLES: usize = 8;

/// The IDs of files whose objects can be deleted.
pub(crate) fn garbage(view: &Cluster) -> Vec<String> {
    let all = view.commerce().batches();
    let files = all.files.values().filter(|file| all.is_garbage(file, view.now_ms()));
    files.take(GARBAGE).map(|file| file_name(file.id)).collect()
}

/// The files of a tenant that have not expired, newest first.
pub(crate) fn with_keys(
    view: &Cluster,
    v1::ListBatchFilesRequest { tenant, id, key }: &v1::ListBatchFilesRequest,
) -> Result<v1::ListBatchFilesResponse, Status> {
    let all = &view.commerce().batches().files;
    let is_listed = |file: &&BatchFile| {
        file.tenant == *tenant
            && view.now_ms() < file.expires_ms()
            && (*key == 0 || belongs_to(view, file, KeyId(*key)))
    };
    let mut files: Vec<_> = match id.is_empty() {
        true => all.values().filter(is_listed).collect(),
        false => vec![all.get(file_id(id)?).filter(is_listed).ok_or_else(|| not_found(id))?],
    };
    files.sort_by_key(|file| Reverse(file.created_ms));
    Ok(v1::ListBatchFilesResponse { files: files.into_iter().map(file_to_proto).collect() })
}

/// A file from before cluster version 7 has no key. If it is a result, its batch has one, and an input belongs to every
/// key that may call its model.
fn belongs_to(view: &Cluster, file: &BatchFile, key: KeyId) -> bool {
    match (*file.key, &file.input) {
        (Some(own), _) => own == key,
        (None, Some(input)) => view
            .commerce()
            .keys()
            .get(key)
            .is_some_and(|key| key.allows(&input.model, &input.model)),
        (None, None) => [1, 2].into_iter().any(|offset| {
            view.commerce()
                .batches()
                .get(file.id.wrapping_sub(offset))
                .is_some_and(|batch| batch.key == key)
        }),
    }
}

pub(crate) fn store_identity(view: &Cluster) -> v1::StoreIdentity {
    let all = view.commerce().batches();
    let mut files: Vec<_> =
        all.files.values().filter(|file| !all.is_garbage(file, view.now_ms())).collect();
    files.sort_by_key(|file| Reverse(file.created_ms));
    let sample = |file| v1::BatchFile { secret: Vec::new(), ..file_to_proto(file) };
    v1::StoreIdentity {
        cluster: keys::store_owner(view).unwrap_or_default(),
        store: *view.meta().batch_store,
        can_adopt: true,
        files: files.into_iter().take(SAMPLES).map(sample).collect(),
    }
}

/// An empty `tenant` matches all.
pub(crate) fn list(
    view: &Cluster,
    v1::ListStoredFilesRequest { tenant, after, limit }: &v1::ListStoredFilesRequest,
) -> Result<v1::ListStoredFilesResponse, Status> {
    let after = (!after.is_empty()).then(|| file_id(after)).transpose()?;
    let limit = if *limit == 0 { PAGE } else { PAGE.min(*limit as usize) };
    let mut rest = view.commerce().batches().files.values().filter(|file| {
        Some(file.id) > after && is_owned(file, tenant) && view.now_ms() < file.expires_ms()
    });
    let files = rest.by_ref().take(limit).map(|file| shown(view, file)).collect();
    Ok(v1::ListStoredFilesResponse { files, has_more: rest.next().is_some() })
}

/// Another tenant's file is reported as not found.
pub(crate) fn find(
    view: &Cluster,
    tenant: &str,
    id: &str,
) -> Result<(u128, v1::StoredFile), Status> {
    let file =
        view.commerce().batches().files.get(file_id(id)?).filter(|file| is_owned(file, tenant));
    file.map(|file| (file.id, shown(view, file))).ok_or_else(|| not_found(id))
}

fn is_owned(file: &BatchFile, tenant: &str) -> bool {
    tenant.is_empty() || file.tenant == tenant
}

fn shown(view: &Cluster, file: &BatchFile) -> v1::StoredFile {
    v1::StoredFile {
        id: file_name(file.id),
        tenant: owner_name(view, &file.tenant),
        name: file.name.clone(),
        bytes: file.bytes,
        created_unix_ms: file.created_ms,
        expires_unix_ms: file.expires_ms(),
    }
}
