//! Reads and deletes stored Responses for their clients. Creating one is an inference request.

use futures::{StreamExt as _, stream};
use http::request::Parts;
use serde_json::json;

use super::reply::{Reply, segments};
use crate::{
    buffers::Buffers,
    catalog::Caller,
    failure::Failure,
    request_id::RequestId,
    responses::{
        names,
        storage::{Part, Storage},
    },
};

/// Serves `/v1/responses/ID`.
pub(crate) async fn serve(
    storage: &Storage,
    buffers: &Buffers,
    caller: &Caller,
    head: &Parts,
) -> Result<Reply, Failure> {
    let (method @ ("GET" | "DELETE"), &[_, name]) = (head.method.as_str(), &segments(head)[..])
    else {
        return Err(Failure::unknown_url(head));
    };
    if head.uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "stream=true")) {
        return Err(Failure::invalid(
            "stream",
            "a stored response cannot be streamed; omit `stream`",
        ));
    }
    let missing = || {
        Failure::new(
            404,
            "not_found",
            "the response was not stored, or has expired or been deleted",
        )
    };
    let id = RequestId::parse(name, names::PREFIX).ok_or_else(missing)?;
    let response = storage.load(caller, id, Part::Response).await?.ok_or_else(missing)?;
    if method == "DELETE" {
        storage.delete(caller, id).await?;
        return Ok(Reply::Json(json!({"id": name, "object": "response.deleted", "deleted": true})));
    }
    let (bytes, mut memory) = (response.len(), buffers.reserve(&caller.key.tenant));
    memory.resize(bytes)?;
    let body = stream::iter([Ok(memory.attach(response.into()))]);
    Ok(Reply::Content("application/json", Some(bytes as u64), body.boxed()))
}
