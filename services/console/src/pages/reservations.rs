//! The list of reservations, and the forms that create and cancel them.

use maud::html;
use rowen_api::v1::{self, guarded_request::Kind};
use rowen_spec::duration_text;
use rowen_spec::requests::ReservationRequest;
use rowen_views::words;

use crate::{
    form::{Field, Form, review},
    visit::{Page, Reply, Result, Visit},
    widgets::{action, badge, link_button, more, number, table, time},
};

const SHOWN: usize = 100;

pub(super) async fn list(visit: &Visit) -> Result<Page> {
    let mut all = visit
        .call
        .calendar()
        .list_reservations(v1::ListReservationsRequest {})
        .await?
        .into_inner()
        .reservations;
    let power = super::power::limits(visit).await;
    all.sort_by_key(|one| (one.phase == "over", one.start_unix_ms));
    let rows = all.iter().take(SHOWN).filter_map(|one| {
        let spec = one.spec.as_ref()?;
        let nodes = spec.shape.as_ref().map_or_else(|| words::host_list(&spec.nodes), rowen_views::shape_text);
        Some(html! {
            td { (spec.name) } td { (badge(&one.phase)) }
            td { @if spec.queue.is_empty() { "Maintenance" } @else { (spec.queue) } }
            td.wrap { (words::shortened(&nodes, 80)) @if !one.missing.is_empty() { "; " (words::shortened(&one.missing, 160)) } }
            td.number { (number(one.gpus)) } td { (time(one.start_unix_ms)) }
            td { (duration_text(spec.duration_ms)) @if spec.every_ms > 0 { ", every " (duration_text(spec.every_ms)) } }
            td { @if visit.may("operate") { (action("Cancel…", &["reservations", &spec.name, "cancel"], None)) } }
        })
    });
    let headings = ["Reservation", "State", "For", "Nodes", ">GPUs", "Start", "Duration", "Action"];
    let body = html! {
        div.heading { h1 { "Reservations" } @if visit.may("operate") { (link_button("New reservation", &["new-reservation"])) } }
        section #reservations .card data-live {
            (table("Reservations", &headings, rows, "There are no reservations.")) (more(SHOWN, all.len(), "rowen calendar"))
        }
        (power)
    };
    Ok(Page::live("Reservations", body))
}

pub(super) async fn create(visit: &Visit) -> Result<Reply> {
    let fields = vec![
        Field::line("Name", "name", ""),
        Field::line("Queue", "queue", "None, for maintenance"),
        Field::line("Shape", "shape", "Such as 1xblock"),
        Field::line("Nodes", "nodes", "Such as n[1-4]"),
        Field::line("Start, in UTC", "start", "Soon, or such as 22:00 or +2h"),
        Field::line("Duration", "for", "Such as 8h"),
        Field::line("Repeat every", "every", "Never, or such as 1d"),
        Field::line("Keep fillers off for", "keep-empty", "0s"),
        Field::checkbox("Allow jobs without a time limit until the start", "evict"),
    ];
    let form = Form::new("New reservation", &["reservations"], fields)
        .intro("Specify either a shape or nodes.");
    form.run(
        visit,
        Box::pin(async {
            let spec = form.request::<ReservationRequest>(visit)?.spec()?;
            let effects = jobs_in_the_way(visit, &spec).await?;
            let request =
                v1::ReserveRequest { request: visit.call.request.clone(), spec: Some(spec) };
            review(visit, Kind::Reserve(request.clone()), effects).await?;
            visit.call.calendar().reserve(request).await?;
            form.done(&[])
        }),
    )
    .await
}

/// A dry run shows only the jobs that stop immediately.
async fn jobs_in_the_way(visit: &Visit, spec: &v1::ReservationSpec) -> Result<Vec<String>> {
    let whose = if spec.queue.is_empty() { "" } else { " of other queues" };
    let mut effects = vec![format!(
        "stop the fillers, and requeue the jobs{whose}, that are still on the nodes at the start"
    )];
    if !spec.nodes.is_empty() {
        let request = v1::GetFleetRequest { nodes: spec.nodes.clone(), ..Default::default() };
        let fleet = visit.call.console().get_fleet(request).await?.into_inner();
        let nodes =
            fleet.blocks.iter().flat_map(|block| &block.nodes).filter_map(|one| one.node.as_ref());
        let slots =
            nodes.filter(|node| spec.nodes.contains(&node.name)).flat_map(|node| &node.gpus);
        let jobs = slots
            .filter_map(super::fleet::owner)
            .filter(|owner| owner.kind() == v1::OwnerKind::Job);
        let names = jobs.map(|job| {
            format!(
                "reserve GPUs that job {} ({}) is using now",
                crate::widgets::job_label(job, &fleet),
                job.name
            )
        });
        effects.extend(names.collect::<std::collections::BTreeSet<_>>());
        effects.extend(
            (fleet.next_offset > 0).then(|| {
                format!("also affect the jobs beyond the first {} nodes", fleet.next_offset)
            }),
        );
    }
    Ok(effects)
}

pub(super) async fn cancel(visit: &Visit, name: &str) -> Result<Reply> {
    let form = Form::new(format!("Cancel reservation {name}"), &["reservations"], Vec::new())
        .button("Cancel the reservation");
    form.run(
        visit,
        Box::pin(async {
            let request = v1::CancelReservationRequest {
                request: visit.call.request.clone(),
                name: name.to_owned(),
            };
            review(visit, Kind::CancelReservation(request.clone()), Vec::new()).await?;
            visit.call.calendar().cancel_reservation(request).await?;
            form.done(&[])
        }),
    )
    .await
}
