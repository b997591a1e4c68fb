//! Lists, creates and cancels reservations, and shows the GPUs that can be sold.

use rowen_api::v1;
use rowen_views::{CalendarView, InventoryView, ReservationChangedView};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    api::Api,
    call::Call,
    error::Result,
    input::{Empty, Json, Query, duration_ms, parsed, unix_ms},
    page::{Linked, Page, Paged, page},
};

pub(super) fn add(api: &mut Api) {
    api.tag = "Calendar";
    api.add("GET /v1/calendar", "List reservations", list_reservations);
    api.add("POST /v1/calendar", "Reserve nodes for a queue or for maintenance", reserve_nodes);
    api.add("DELETE /v1/calendar/{name}", "Cancel a reservation", cancel_reservation);
    api.add("GET /v1/inventory", "Show the GPUs that can be sold", get_inventory);
}

async fn list_reservations(
    call: Call,
    Paged(position, _): Paged<Empty>,
    (): (),
) -> Result<Linked<Page<CalendarView>>> {
    let list = call.calendar().list_reservations(v1::ListReservationsRequest {}).await?;
    let mut list = CalendarView::new(list.get_ref());
    let next = position.select(&mut list.reservations, |one| one.name.clone(), |_| true)?;
    Ok(page(list, next))
}

/// A reservation. Specify either `shape` or `nodes`. Without `queue` or `tenant`, it is for maintenance.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ReservationRequest {
    /// The name of the reservation.
    name: String,
    /// The queue to reserve the nodes for.
    queue: Option<String>,
    /// Reserve the nodes for this tenant's queue.
    tenant: Option<String>,
    /// Topology domains to reserve, for example `2xnvlink` or `1xblock:32`.
    shape: Option<String>,
    /// Reserve exactly these nodes, for example `n[1-4],n9`.
    nodes: Option<String>,
    /// The start time, for example `2026-12-24T08:00Z`, `22:00` or `+2h`. The default is as soon as possible.
    start: Option<String>,
    /// The duration, for example `8h`.
    duration: String,
    /// Repeat at this interval, for example `1d`.
    every: Option<String>,
    /// For this long after the start, keep fillers off reserved nodes that are not in use yet.
    keep_empty: Option<String>,
    /// Allow jobs without a time limit on the nodes, and requeue them when the reservation starts.
    #[serde(default)]
    evict: bool,
}

async fn reserve_nodes(
    call: Call,
    (): (),
    Json(body): Json<ReservationRequest>,
) -> Result<Json<ReservationChangedView>> {
    let hosts = |list: &str| {
        rowen_convert::expand_names(list)
            .ok_or("is not a valid host list, such as n[1-4],n9".to_owned())
    };
    let spec = v1::ReservationSpec {
        name: body.name.clone(),
        queue: body.queue.unwrap_or_default(),
        tenant: body.tenant.unwrap_or_default(),
        shape: parsed("shape", body.shape.as_deref(), rowen_spec::shape)?.flatten(),
        nodes: parsed("nodes", body.nodes.as_deref(), hosts)?.unwrap_or_default(),
        start_unix_ms: unix_ms("start", body.start.as_deref())?,
        duration_ms: duration_ms("duration", Some(&body.duration))?,
        every_ms: duration_ms("every", body.every.as_deref())?,
        keep_empty_ms: duration_ms("keep_empty", body.keep_empty.as_deref())?,
        evicts: body.evict,
    };
    let request = v1::ReserveRequest { request: call.request.clone(), spec: Some(spec) };
    let index = call.calendar().reserve(request).await?.get_ref().index;
    Ok(Json(ReservationChangedView::new(body.name, index)))
}

async fn cancel_reservation(call: Call, (): (), (): ()) -> Result<Json<ReservationChangedView>> {
    let request =
        v1::CancelReservationRequest { request: call.request.clone(), name: call.name.clone() };
    let index = call.calendar().cancel_reservation(request).await?.get_ref().index;
    Ok(Json(ReservationChangedView::new(call.name, index)))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct InventoryOptions {
    /// Comma-separated durations for which the GPUs must be free. The default is `1h,6h,1d,7d`.
    durations: Option<String>,
    /// The grace period that a buyer receives before the GPUs are reclaimed. The default is `2m`.
    notice: Option<String>,
}

async fn get_inventory(
    call: Call,
    Query(options): Query<InventoryOptions>,
    (): (),
) -> Result<Json<InventoryView>> {
    let durations = options.durations.as_deref().unwrap_or("1h,6h,1d,7d").split(',');
    let for_ms =
        durations.map(|text| duration_ms("durations", Some(text))).collect::<Result<_>>()?;
    let notice_ms = duration_ms("notice", options.notice.as_deref().or(Some("2m")))?;
    let inventory =
        call.calendar().get_inventory(v1::GetInventoryRequest { for_ms, notice_ms }).await?;
    Ok(Json(InventoryView::new(inventory.get_ref(), notice_ms)))
}
