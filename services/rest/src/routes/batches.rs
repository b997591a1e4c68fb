//! Lists and cancels batches. Buyers create them at a gateway.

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
    let request = v1::ListBatchesRequest { tenant, all, after, limit, id: String::new() };
    let list = call.models().list_batches(request).await?.into_inner();
    let next = list.batches.last().filter(|_| list.has_more).map(|last| last.id.clone());
    Ok(page(list, next))
}

async fn cancel_batch(call: Call, (): (), (): ()) -> Result<Json<v1::Batch>> {
    let request = v1::CancelBatchRequest { request: call.request.clone(), id: call.name.clone() };
    Ok(Json(call.models().cancel_batch(request).await?.into_inner()))
}
