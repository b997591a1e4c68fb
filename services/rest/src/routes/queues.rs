//! Lists, creates, changes and removes queues.

use rowen_api::v1;
use rowen_spec::requests::QueueRequest;
use rowen_views::{LimitListView, QueueChangedView, QueueListView, QueueView};
use schemars::JsonSchema;
use serde::Deserialize;
use tonic::Status;

use crate::{
    api::Api,
    call::Call,
    error::Result,
    input::{Empty, Json, Query},
    page::{Linked, Page, Paged, page},
    returned::{self, OrView},
};

pub(super) fn add(api: &mut Api) {
    api.tag = "Queues";
    api.add("GET /v1/queues", "List queues", list_queues);
    api.add("GET /v1/queues/{name}", "Show a queue", get_queue);
    api.add("PATCH /v1/queues/{name}", "Create a queue, or change its settings", set_queue);
    api.add("DELETE /v1/queues/{name}", "Remove a queue that has no jobs", remove_queue);
    api.add(
        "GET /v1/limits",
        "List the limits on jobs and GPU-hours, and what is left of them",
        list_limits,
    );
}

async fn fetch(call: &Call) -> Result<v1::ListQueuesResponse> {
    Ok(call.queues().list_queues(v1::ListQueuesRequest {}).await?.into_inner())
}

async fn list_queues(
    call: Call,
    Paged(position, _): Paged<Empty>,
    (): (),
) -> Result<Linked<Page<QueueListView>>> {
    let mut list = QueueListView::new(&fetch(&call).await?);
    let next = position.select(&mut list.queues, |queue| queue.name.clone(), |_| true)?;
    Ok(page(list, next))
}

async fn get_queue(call: Call, (): (), (): ()) -> Result<Json<QueueView>> {
    let queues = QueueListView::new(&fetch(&call).await?).queues;
    let found = queues.into_iter().find(|queue| queue.name == call.name);
    Ok(Json(found.ok_or_else(|| Status::not_found(format!("there is no queue {}", call.name)))?))
}

async fn set_queue(
    call: Call,
    (): (),
    body: OrView<Json<QueueRequest>>,
) -> Result<Json<QueueChangedView>> {
    let mut queues = fetch(&call).await?.queues.into_iter();
    let old = queues.find(|queue| queue.spec.as_ref().is_some_and(|spec| spec.name == call.name));
    let body = match body {
        OrView::Request(Json(body)) => body,
        OrView::View(view) => {
            returned::queue::request(view, &call.name, old.as_ref().map(QueueView::new))?
        }
    };
    let spec = body.apply(&call.name, old.and_then(|queue| queue.spec).unwrap_or_default());
    let request = v1::SetQueueRequest { request: call.request.clone(), spec: Some(spec) };
    let index = call.queues().set_queue(request).await?.get_ref().index;
    Ok(Json(QueueChangedView::new(call.name, index)))
}

async fn remove_queue(call: Call, (): (), (): ()) -> Result<Json<QueueChangedView>> {
    let request = v1::RemoveQueueRequest { request: call.request.clone(), name: call.name.clone() };
    let index = call.queues().remove_queue(request).await?.get_ref().index;
    Ok(Json(QueueChangedView::new(call.name, index)))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct LimitsQuery {
    /// Only the limits that apply to this queue's jobs.
    queue: Option<String>,
    /// Only this user, in addition to the limits for all users together.
    user: Option<String>,
    /// Only the caller, in addition to the limits for all users together.
    #[serde(default)]
    mine: bool,
}

async fn list_limits(
    call: Call,
    Query(query): Query<LimitsQuery>,
    (): (),
) -> Result<Json<LimitListView>> {
    let (queue, user) = (query.queue.unwrap_or_default(), query.user.unwrap_or_default());
    let request = v1::ListLimitsRequest { queue, user, mine: query.mine };
    Ok(Json(LimitListView::new(call.queues().list_limits(request).await?.get_ref())))
}
