//! One node, and the changes to its duty.

use maud::{Markup, html};
use rowen_api::v1::{self, guarded_request::Kind};
use rowen_views::words;
use tonic::Status;

use super::fleet::by_use;
use crate::{
    draw::{charts, fabric},
    form::{Field, Form, review},
    visit::{Page, Reply, Result, Visit, url},
    widgets::{
        action, badge, card, event_text, facts, input, job_link, more, owner_link, parts, prose,
        sentence, table, time,
    },
};

const SHOWN_EFFECTS: usize = 200;

pub(super) async fn open(visit: &Visit) -> Result<Reply> {
    Ok(Reply::redirect(&match visit.field("name") {
        "" => url(&["fleet"], &[]),
        name => url(&["nodes", name], &[]),
    }))
}

pub(super) async fn show(visit: &Visit, name: &str) -> Result<Page> {
    let node = visit
        .call
        .nodes()
        .get_node(v1::GetNodeRequest { name: name.to_owned() })
        .await?
        .into_inner();
    let request = v1::GetFleetRequest { nodes: vec![name.to_owned()], ..Default::default() };
    let fleet = visit.call.console().get_fleet(request).await?.into_inner();
    let health = visit.call.fabric().list_health(v1::ListHealthRequest {}).await?.into_inner();
    let (failures, history) = super::health::of_node(visit, name).await?;
    let is_here =
        |member: &&v1::FleetNode| member.node.as_ref().is_some_and(|one| one.name == name);
    let member = fleet
        .blocks
        .iter()
        .flat_map(|block| &block.nodes)
        .find(is_here)
        .cloned()
        .unwrap_or_default();
    let links = fleet.blocks.iter().flat_map(|block| &block.leafs).map(|leaf| html! {
        td { (leaf.name) }
        td { @if let Some(rail) = leaf.rail { (rail) } }
        td { (badge(if member.faulty_rails.contains(&leaf.name) { "faulty" } else { "healthy" })) }
    });
    let faults = health.parts.iter().filter_map(|fault| {
        let (_, part) = super::health::locate(fault).filter(|(node, _)| *node == name)?;
        Some(html! { td { (part) } td.number { (fault.left_milli / 10) "%" } td { (time(fault.since_ms)) } td.wrap { (fault.reason) } })
    });
    let paint = |one: &v1::FleetNode, node: &v1::Node, gpu| {
        if node.name == name { by_use(one, node, gpu) } else { "faint".into() }
    };
    let body = html! {
        div #state .heading data-live {
            h1 { "Node " (name) " " (badge(condition(&node))) " " (badge(&node.duty)) @if node.guest { " " (badge("guest")) } }
            @if visit.may("operate") { div.actions {
                @if node.duty == "in service" { (action("Cordon", &["nodes", name, "cordon"], (node.lease > 0).then_some("This node is leased, and its buyer is credited while it is out of service. Cordon it?"))) }
                @else { (action("Return to service", &["nodes", name, "undrain"], None)) }
                @if ["awaiting repair", "needs operator"].contains(&&*node.health) { (action("Test and return", &["nodes", name, "test"], None)) }
                @if node.health == "probation" { (action("End probation", &["nodes", name, "trust"], Some("Let large jobs use this node again?"))) }
                @if !node.duty.starts_with("drain") { a.button href=(url(&["nodes", name, "drain"], &[])) { "Drain…" } }
            } }
        }
        div #failures data-live { (failures) }
        (card("about", "Machine", about(&node, &member, &fleet, failures.0.is_empty())))
        (card("gpus", "GPUs", gpus(&node, &member, &fleet)))
        div.columns {
            (card("links", "Links", table("Links", &["Leaf switch", "Rail", "Health"], links, "The fabric lists no links.")))
            (card("faults", "Faults", table("Faults", &["Part", ">Capacity", "Since", "Reason"], faults, if node.health.is_empty() { "No GPU or link is faulty." } else { "No single GPU or link is marked as faulty. See the health checks." })))
        }
        (history)
        (card("place", "Place in the fabric", html! { (charts::legend(&charts::USES)) (fabric::blocks(&fleet, &paint)) }))
    };
    Ok(Page::live(format!("Node {name}"), body))
}

/// A node that responds but is not healthy must not look fine.
fn condition(node: &v1::Node) -> &str {
    match (&*node.state, &*node.health) {
        ("silent", _) => "unreachable",
        ("up", health) if !health.is_empty() => health,
        (state, _) => state,
    }
}

fn about(
    node: &v1::Node,
    member: &v1::FleetNode,
    fleet: &v1::Fleet,
    passes_checks: bool,
) -> Markup {
    // The page starts with the failing checks.
    let is_repeated = !passes_checks && node.reason_is_check;
    html! {
        @if !node.reason.is_empty() && !is_repeated { p.notice { (prose(&sentence(&node.reason))) } }
        (facts(&[
            ("GPUs", html! { (node.gpus.len()) " × " (node.gpu_model) @if node.simulated { " (simulated)" } }),
            ("CPUs", html! { @if node.cpus > 0 { (node.cpus) } }),
            ("Memory", html! { @if node.memory_mib > 0 { (words::memory(node.memory_mib)) } }),
            ("Rack", html! { (node.rack) }),
            ("NVLink domain", html! { (member.nvlink_domain) }),
            ("Agent", html! { (node.agent_version) }),
            ("Lease", html! { @if node.lease > 0 { a href=(url(&["leases", &node.lease.to_string()], &[])) { (node.lease) } } }),
            ("Spare for", html! { @if node.spare_of > 0 { (job_link(&node.spare_of.to_string(), "")) } }),
            ("Jobs without GPUs", html! { @for owner in node.cpu_tasks.iter().take(200) { (owner_link(owner, fleet)) " " } }),
        ]))
    }
}

fn gpus(node: &v1::Node, member: &v1::FleetNode, fleet: &v1::Fleet) -> Markup {
    let row = |(slot, used): (&v1::GpuSlot, &String)| {
        let hardware = node.hardware.iter().find(|gpu| gpu.ordinal == slot.ordinal);
        html! {
            td.number { (slot.ordinal) }
            td { (charts::swatch(used)) @for (_, label) in charts::USES.iter().chain([&charts::ABSENT]).filter(|(class, _)| class == used) { (label) } }
            td.wrap {
                @if let Some(owner) = &slot.owner { (owner_link(owner, fleet)) }
                @for share in &slot.shares { @if let Some(owner) = &share.owner {
                    (owner_link(owner, fleet)) " (" (words::gpus(share.milli.into())) ") "
                } }
                @if let Some(owner) = &slot.held_for { " held for " (owner_link(owner, fleet)) }
            }
            td { (badge(if member.faulty_gpus.contains(&slot.ordinal) { "faulty" } else if used == "down" { "out of service" } else { "healthy" })) }
            td.muted { @if let Some(gpu) = hardware { (gpu.uuid) } }
        }
    };
    let rows = node.gpus.iter().zip(&member.uses).map(row);
    table(
        "GPUs",
        &[">Index", "Use", "Job or filler", "Health", "UUID"],
        rows,
        "The node has no GPUs.",
    )
}

pub(super) async fn preview_drain(visit: &Visit, name: &str) -> Result<Page> {
    let changes = vec![v1::Change { kind: Some(v1::change::Kind::Drain(name.to_owned())) }];
    let effect = visit.call.jobs().what_if(v1::WhatIfRequest { changes }).await?.into_inner();
    let changed = effect.jobs.iter().filter(|job| job.becomes != "waits");
    let stopped = changed.clone().filter(|job| job.becomes != "starts");
    let jobs = changed.clone().take(SHOWN_EFFECTS).map(|job| html! {
        td { (job_link(&if job.label.contains('_') { job.label.clone() } else { job.id.to_string() }, &job.name)) span.muted { " " (job.user) } }
        td { @match &*job.becomes { "moves" => "restarts on other nodes", "requeues" => "stops and waits", other => (other) } }
        td.wrap { @if job.lost_gpu_ms > 0 { "loses " (words::gpu_hours(job.lost_gpu_ms)) "; " } (event_text(&job.reason, parts(job.why.as_ref()))) }
    });
    let fillers = effect.fillers.iter().map(|filler| html! {
        td { "filler " (filler.name) }
        td { (filler.evicted) " preempted" }
        td.wrap { "instances: " (filler.instances_before) " before, " (filler.instances_after) " after" }
    });
    let leases = effect.leases.iter().map(|lease| html! {
        td { "lease " (lease.lease) } td { (lease.becomes) } td.wrap { "loses " (words::count(lease.lost_gpus.into(), "GPU")) }
    });
    let body = html! {
        h1 { "Drain " (name) }
        p { "Draining stops the node's tasks with their grace period, and requeues their jobs." }
        section.card {
            h2 { "Expected effect" }
            p #impact .notice {
                "This stops " (rowen_views::jobs_of(stopped.clone().map(|job| &*job.user))) ". "
                (rowen_views::lost_work(stopped.map(|job| job.lost_gpu_ms).sum()))
            }
            (table("Effect", &["Workload", "Result", "Details"], jobs.chain(fillers).chain(leases), "No workload is affected."))
            (more(SHOWN_EFFECTS, changed.count(), &format!("rowen node drain {name} --dry-run")))
            p.muted {
                "Idle GPUs: " (effect.idle_before_gpus) " before, " (effect.idle_after_gpus) " after."
                @if effect.open { " The simulation reached its limit, so more workloads may be affected." }
            }
            form.fields method="post" action=(url(&["nodes", name, "drain"], &[])) {
                @if visit.may("operate") { (input("Reason", "reason", "", "Replace a cable")) button.danger { "Drain the node" } }
                a.button href=(url(&["nodes", name], &[])) { "Back" }
            }
        }
    };
    Ok(Page::new(format!("Drain {name}"), body))
}

pub(super) async fn change(visit: &Visit, node: &str, duty: &str) -> Result<Reply> {
    let (request, name, reason) =
        (visit.call.request.clone(), node.to_owned(), visit.field("reason").to_owned());
    let mut nodes = visit.call.nodes();
    match duty {
        "cordon" => drop(nodes.cordon_node(v1::CordonNodeRequest { request, name, reason }).await?),
        "drain" => return drain(visit, v1::DrainNodeRequest { request, name, reason }).await,
        "test" => drop(nodes.test_node(v1::TestNodeRequest { request, name }).await?),
        "trust" => drop(nodes.trust_node(v1::TrustNodeRequest { request, name }).await?),
        "undrain" => drop(nodes.undrain_node(v1::UndrainNodeRequest { request, name }).await?),
        _ => return Err(Status::not_found("a node has no such action").into()),
    }
    Ok(Reply::redirect(&url(&["nodes", node], &[])))
}

async fn drain(visit: &Visit, request: v1::DrainNodeRequest) -> Result<Reply> {
    let fields = vec![Field::line("Reason", "reason", "Replace a cable")];
    let form = Form::new(format!("Drain {}", request.name), &["nodes", &request.name], fields)
        .button("Drain the node");
    let apply = async {
        review(visit, Kind::DrainNode(request.clone()), Vec::new()).await?;
        visit.call.nodes().drain_node(request).await?;
        form.done(&[])
    };
    form.run(visit, Box::pin(apply)).await
}
