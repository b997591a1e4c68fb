//! Manages batches and their files. Buyers create them at a gateway.

use rowen_api::v1;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    api::Api,
    call::Call,
    error::Result,
    input::Json,
    page::{Linked, Page, Paged, page},
};

pub(super) fn add(api: &mut Api) {
    api.tag = "Hosted models";
    api.add("GET /v1/batches", "List batches, newest first", list_batches);
    api.add("POST /v1/batches/{batch}/cancel", "Cancel a batch", cancel_batch);
    api.add("GET /v1/batch-files", "List the files in the batch store", list_batch_files);
    api.add("DELETE /v1/batch-files/{file}", "Delete a batch file", delete_batch_file);
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct BatchFilters {
    /// Select only this buyer's batches.
    tenant: String,
    /// Include the batches that have ended.
    all: bool,
}

async fn list_batches(
    call: Call,
    Paged(position, BatchFilters { tenant, all }): Paged<BatchFilters>,
    (): (),
) -> Result<Linked<Page<v1::ListBatchesResponse>>> {
    let (limit, after) = (position.limit, position.cursor.unwrap_or_default());
    let request = v1::ListBatchesRequest { tenant, all, after, limit, ..Default::default() };
    let list = call.models().list_batches(request).await?.into_inner();
    let next = list.batches.last().filter(|_| list.has_more).map(|last| last.id.clone());
    Ok(page(list, next))
}

async fn cancel_batch(call: Call, (): (), (): ()) -> Result<Json<v1::Batch>> {
    let request = v1::CancelBatchRequest { request: call.request.clone(), id: call.name.clone() };
    Ok(Json(call.models().cancel_batch(request).await?.into_inner()))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct FileFilters {
    /// Select only this buyer's files.
    tenant: String,
}

async fn list_batch_files(
    call: Call,
    Paged(position, FileFilters { tenant }): Paged<FileFilters>,
    (): (),
) -> Result<Linked<Page<v1::ListStoredFilesResponse>>> {
    let (limit, after) = (position.limit, position.cursor.unwrap_or_default());
    let list = call
        .models()
        .list_stored_files(v1::ListStoredFilesRequest { tenant, after, limit })
        .await?
        .into_inner();
    let next = list.files.last().filter(|_| list.has_more).map(|last| last.id.clone());
    Ok(page(list, next))
}

async fn delete_batch_file(call: Call, (): (), (): ()) -> Result<Json<v1::StoredFile>> {
    let request =
        v1::DeleteStoredFileRequest { request: call.request.clone(), id: call.name.clone() };
    Ok(Json(call.models().delete_stored_file(request).await?.into_inner()))
}
