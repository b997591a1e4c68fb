//! Lists, creates and cancels reservations, sets power limits, and shows the GPUs that can be sold.

use rowen_api::v1;
use rowen_spec::requests::{PowerLimitRequest, PowerRatingRequest, ReservationRequest};
use rowen_views::{CalendarView, InventoryView, ReservationChangedView};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    api::Api,
    call::Call,
    error::Result,
    input::{Empty, Json, Query, duration_ms},
    page::{Linked, Page, Paged, page},
};

pub(super) fn add(api: &mut Api) {
    api.tag = "Calendar";
    api.add("GET /v1/calendar", "List reservations", list_reservations);
    api.add("POST /v1/calendar", "Reserve nodes for a queue or for maintenance", reserve_nodes);
    api.add("DELETE /v1/calendar/{name}", "Cancel a reservation", cancel_reservation);
    api.add("GET /v1/inventory", "Show the GPUs that can be sold", get_inventory);
    api.add("GET /v1/power", "Show the power limits and the draw", get_power);
    api.add("POST /v1/power/limits", "Set or remove a power limit", set_power_limit);
    api.add("POST /v1/power/ratings", "Declare the watts of nodes", declare_power);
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

async fn reserve_nodes(
    call: Call,
    (): (),
    Json(body): Json<ReservationRequest>,
) -> Result<Json<ReservationChangedView>> {
    let spec = body.spec()?;
    let name = spec.name.clone();
    let request = v1::ReserveRequest { request: call.request.clone(), spec: Some(spec) };
    let index = call.calendar().reserve(request).await?.get_ref().index;
    Ok(Json(ReservationChangedView::new(name, index)))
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

async fn get_power(call: Call, (): (), (): ()) -> Result<Json<v1::PowerStatus>> {
    Ok(Json(call.calendar().get_power(v1::GetPowerRequest {}).await?.into_inner()))
}

async fn set_power_limit(
    call: Call,
    (): (),
    Json(body): Json<PowerLimitRequest>,
) -> Result<Json<v1::PowerChanged>> {
    let mut request = body.message(call.request.clone())?;
    // A script must not replace or lift an operator's permanent limit by accident.
    request.name.get_or_insert_with(|| "api".into());
    Ok(Json(call.calendar().set_power_limit(request).await?.into_inner()))
}

async fn declare_power(
    call: Call,
    (): (),
    Json(body): Json<PowerRatingRequest>,
) -> Result<Json<v1::PowerChanged>> {
    Ok(Json(call.calendar().declare_power(body.message(call.request.clone())?).await?.into_inner()))
}
