//! The fabric, from the whole fleet down to the GPUs of each node.

use std::collections::BTreeMap;

use maud::{Markup, html};
use rowen_api::v1::{self, FleetDomain, FleetNode, Node};
use rowen_views::words;

use crate::{
    draw::{charts, fabric},
    visit::{Page, Result, Visit, url},
    widgets::{number, owner_link},
};

const COLORINGS: [(&str, &str); 3] = [("", "Use"), ("owner", "Owner"), ("health", "Health")];
const HEALTH: [(&str, &str); 4] = [
    ("fillers", "Healthy"),
    ("leased", "Suspect or on probation"),
    ("held", "Out of service"),
    ("down", "Faulty or unreachable"),
];
/// Only the largest owners have their own color, because more colors cannot be told apart.
const OWNER_CLASSES: [&str; 6] = ["training", "held", "fillers", "leased", "sky", "yellow"];

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    let request = v1::GetFleetRequest {
        level: visit.field("level").to_owned(),
        node: visit.field("node").to_owned(),
        offset: visit.parsed("offset", str::parse)?.unwrap_or(0),
        nodes: Vec::new(),
    };
    let fleet = visit.call.console().get_fleet(request).await?.into_inner();
    let (color, here) = (visit.field("color"), fleet.path.last().cloned().unwrap_or_default());
    let link = |to: &FleetDomain| {
        let node = if to.level.is_empty() { "" } else { &to.first_node };
        url(&["fleet"], &[("level", &to.level), ("node", node), ("color", color)])
    };
    let body = html! {
        div.heading {
            h1 { "Fleet" }
            form.actions role="search" action="/console/nodes" { input name="name" aria-label="Node name" placeholder="Node name" autocapitalize="off"; button { "Open" } }
            @if !fleet.blocks.is_empty() {
                nav.tabs aria-label="Color by" { @for (value, label) in COLORINGS {
                    a href=(visit.url_with("color", value)) aria-current=[(value == color).then_some("true")] { (label) }
                } }
            }
        }
        section #fleet .card data-live {
            nav.path aria-label="Location" { @for domain in &fleet.path { a href=(link(domain)) { (title(domain)) } } }
            @if here.nodes == 0 {
                p.empty { "The cluster has no nodes." @if visit.may("operate") { " " a href="/console/new-join-token" { "Add nodes" } "." } }
            } @else {
                p.muted { (size(&here)) }
                @if fleet.parts.is_empty() { (picture(&fleet, color)) } @else {
                    (charts::use_bar(here.gpus)) (charts::legend(&charts::USES))
                    div.tiles { @for part in &fleet.parts {
                        a.tile href=(link(part)) {
                            strong { (title(part)) }
                            span.muted { (size(part)) }
                            (charts::use_bar(part.gpus))
                        }
                    } }
                }
            }
            @if fleet.next_offset > 0 {
                p { a.button href=(visit.url_with("offset", &fleet.next_offset.to_string())) { "Next page" } }
            }
        }
    };
    Ok(Page::live("Fleet", body))
}

fn title(domain: &FleetDomain) -> String {
    match domain.level.split_at_checked(1) {
        Some((first, rest)) => {
            format!("{}{rest} {}", first.to_uppercase(), words::shortened(&domain.name, 40))
        }
        None => "All sites".to_owned(),
    }
}

fn size(domain: &FleetDomain) -> String {
    let counts = charts::counts(domain.gpus);
    let down = if counts[5] > 0 { format!(", {} down", number(counts[5])) } else { String::new() };
    format!("{} nodes, {} GPUs{down}", number(domain.nodes), number(counts.iter().sum::<u64>()))
}

pub(super) fn by_use(member: &FleetNode, _: &Node, gpu: usize) -> String {
    member.uses[gpu].clone()
}

fn by_health(member: &FleetNode, node: &Node, gpu: usize) -> String {
    if node.state == "absent" {
        return by_use(member, node, gpu);
    }
    let is_faulty = node.state != "up" || member.faulty_gpus.contains(&(gpu as u32));
    let levels = [true, !node.health.is_empty(), node.duty != "in service", is_faulty];
    HEALTH[levels.iter().rposition(|applies| *applies).unwrap_or(0)].0.to_owned()
}

pub(super) fn owner(slot: &v1::GpuSlot) -> Option<&v1::Owner> {
    slot.owner.as_ref().or(slot.shares.first().and_then(|share| share.owner.as_ref()))
}

fn picture(fleet: &v1::Fleet, color: &str) -> Markup {
    let picture = match color {
        "health" => painted(fleet, charts::legend(&HEALTH), &by_health),
        "owner" => by_owner(fleet),
        _ => painted(fleet, charts::legend(&charts::USES), &by_use),
    };
    html! {
        (picture)
        p.muted { "Each block shows its spine and leaf switches above its racks. A bar joins the nodes of an NVLink domain, \
                   a dashed line is a faulty link, and a cross is a GPU that is down." }
    }
}

/// The bar counts the GPUs of the picture, so both have the same legend.
fn painted(fleet: &v1::Fleet, legend: Markup, paint: fabric::Paint<'_>) -> Markup {
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    for member in fleet.blocks.iter().flat_map(|block| &block.nodes) {
        let Some(node) = &member.node else { continue };
        (0..node.gpus.len())
            .for_each(|gpu| *counts.entry(paint(member, node, gpu)).or_default() += 1);
    }
    let mut parts: Vec<(&str, u64)> =
        counts.iter().map(|(class, count)| (&**class, *count)).collect();
    parts.sort_by_key(|(class, _)| {
        legend.0.find(&format!("class=\"{class}\"")).unwrap_or(usize::MAX)
    });
    html! {
        (charts::bar("The share of each color", &parts, counts.values().sum(), None)) (legend)
        @if counts.contains_key(charts::ABSENT.0) { (charts::legend(&[charts::ABSENT])) }
        (fabric::blocks(fleet, paint))
    }
}

fn by_owner(fleet: &v1::Fleet) -> Markup {
    let nodes = fleet
        .blocks
        .iter()
        .flat_map(|block| &block.nodes)
        .filter_map(|member| member.node.as_ref());
    let mut sizes = BTreeMap::new();
    for one in nodes.flat_map(|node| &node.gpus).filter_map(owner) {
        sizes.entry((one.kind, one.id)).or_insert((0, one)).0 += 1;
    }
    let mut largest: Vec<(u32, &v1::Owner)> = sizes.into_values().collect();
    largest.sort_by_key(|(gpus, _)| std::cmp::Reverse(*gpus));
    let colored = || largest.iter().map(|(_, owner)| *owner).zip(OWNER_CLASSES);
    let paint = |member: &FleetNode, node: &Node, gpu: usize| {
        match owner(&node.gpus[gpu]) {
            Some(own) => colored()
                .find(|(one, _)| (one.kind, one.id) == (own.kind, own.id))
                .map_or("other", |found| found.1),
            None if member.uses[gpu] == "absent" => "absent",
            None if member.uses[gpu] == "down" => "down",
            None if member.uses[gpu] == "leased" => "other",
            None => "idle",
        }
        .to_owned()
    };
    let legend = html! {
        ul.legend {
            @for (owner, class) in colored() { li { (charts::swatch(class)) (owner_link(owner, fleet)) } }
            li { (charts::swatch("other")) "Other owners" }
            li { (charts::swatch("idle")) "No owner" }
            li { (charts::swatch("down")) "Down" }
        }
    };
    painted(fleet, legend, &paint)
}
