//! The health checks of the cluster, and the fault history of a node.

use maud::{Markup, html};
use rowen_api::v1::{self, guarded_request::Kind};

use crate::{
    form::{Form, review},
    visit::{Page, Reply, Result, Visit, url},
    widgets::{
        action, badge, card, exact_time, facts, link_button, more, node_link, number, prose, table,
        time,
    },
};

const SHOWN_NODES: usize = 200;
const SHOWN_PARTS: usize = 100;

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    let status =
        visit.call.nodes().get_health_status(v1::GetHealthStatusRequest {}).await?.into_inner();
    let breaker = html! {
        @if let Some(at_ms) = status.breaker_tripped_unix_ms {
            p.notice { "Tripped at " (time(at_ms)) ". Failed checks take no node out of service until it is reset." }
            @if visit.may("operate") { (action("Reset…", &["health", "reset"], None)) }
        }
        (facts(&[
            ("State", badge(if status.breaker_tripped_unix_ms.is_some() { "tripped" } else { "not tripped" })),
            ("Drained nodes", html! { (number(status.drained_nodes)) }),
            ("Limit", html! { (number(status.max_drained_nodes)) }),
        ]))
    };
    let checks = status.checks.iter().map(|check| html! {
        td { a href=[visit.may("operate").then(|| url(&["checks", &check.name, "edit"], &[]))] { (check.name) } } td.wrap { (check.triggers.join(", ")) } td { (check.on_failure) }
        @for count in [check.nodes, check.warning_nodes, check.critical_nodes] { td.number { (number(count)) } }
        td { @if visit.may("operate") { (action("Remove…", &["checks", &check.name, "remove"], None)) } }
    });
    let header = ["Check", "When", "On failure", ">Nodes", ">Warning", ">Critical", "Action"];
    let checks = table("Checks", &header, checks, "There are no checks.");
    let nodes = status.nodes.iter().take(SHOWN_NODES).map(|node| html! {
        td { (node_link(&node.name)) } td { (badge(&node.health)) } td.number { (node.faults) } td.wrap { (prose(node.reason())) }
    });
    let nodes = table(
        "Nodes",
        &["Node", "Health", ">Faults", "Reason"],
        nodes,
        "No node is suspect, in repair or on probation.",
    );
    let parts = faulty_parts(visit).await?;
    let body = html! {
        div.heading {
            h1 { "Health" }
            @if visit.may("operate") { div.actions { (link_button("Repair rules", &["health", "rules"])) (link_button("New check", &["new-check"])) } }
        }
        (card("breaker", "Circuit breaker", breaker))
        (card("checks", "Checks", checks))
        (card("nodes", "Nodes", html! { (nodes) (more(SHOWN_NODES, status.nodes.len(), "rowen health status")) }))
        (card("parts", "Faulty GPUs and links", parts))
    };
    Ok(Page::live("Health", body))
}

/// The node that a part belongs to, if there is one, and the name of the part.
pub(super) fn locate(fault: &v1::PartHealth) -> Option<(&str, String)> {
    use v1::part::Kind::{Gpu, Nvlink, Rail, Uplink};
    Some(match fault.part.as_ref()?.kind.as_ref()? {
        Gpu(part) => (&part.node, format!("GPU {}", part.gpu)),
        Nvlink(part) => (&part.node, format!("NVLink of GPU {}", part.gpu)),
        Rail(part) => (&part.node, format!("Link to {}", part.leaf)),
        Uplink(part) => ("", format!("Link from {} to {}", part.leaf, part.spine)),
    })
}

async fn faulty_parts(visit: &Visit) -> Result<Markup> {
    let all = visit.call.fabric().list_health(v1::ListHealthRequest {}).await?.into_inner().parts;
    let rows = all.iter().take(SHOWN_PARTS).filter_map(|fault| {
        let (node, part) = locate(fault)?;
        Some(html! {
            td { @if !node.is_empty() { (node_link(node)) } } td { (part) }
            td.number { (fault.left_milli / 10) "%" } td.wrap { (fault.reason) }
        })
    });
    Ok(html! {
        (table("Faulty parts", &["Node", "Part", ">Capacity", "Reason"], rows, "No GPU or link is faulty."))
        (more(SHOWN_PARTS, all.len(), "rowen fabric health list"))
    })
}

pub(super) async fn reset(visit: &Visit) -> Result<Reply> {
    let form = Form::new("Reset the circuit breaker", &["health"], Vec::new()).button("Reset");
    let apply = async {
        let request = v1::ResetBreakerRequest { request: visit.call.request.clone() };
        review(
            visit,
            Kind::ResetBreaker(request.clone()),
            vec!["let checks drain nodes again".to_owned()],
        )
        .await?;
        visit.call.nodes().reset_breaker(request).await?;
        form.done(&[])
    };
    form.run(visit, Box::pin(apply)).await
}

/// The failures that lead the page of a node, and the cards further down.
pub(super) async fn of_node(visit: &Visit, name: &str) -> Result<(Markup, Markup)> {
    let request = v1::GetNodeHealthRequest { name: name.to_owned() };
    let node = visit.call.nodes().get_node_health(request).await?.into_inner();
    let failing = node.failing.iter().map(
        |one| html! { td { (one.name) } td { (badge(&one.status)) } td.wrap { (one.message) } },
    );
    let events = node.events.iter().rev().map(|one| {
        html! {
            td { (exact_time(one.unix_ms)) }
            td { (one.event.replace('-', " ")) @if one.fault { " " (badge("fault")) } }
            td.wrap { (one.detail) }
        }
    });
    let failures = html! {
        @for one in &node.failing {
            p.notice.bad[one.status == "critical"] { strong { "Check " (one.name) " reports " (one.status) ". " } (one.message) }
        }
    };
    let cards = html! {
        (card("checks", "Health checks", html! {
            (facts(&[
                ("Health", badge(&node.health)),
                ("Faults in 28 days", html! { (node.faults) }),
                ("Running", html! { (node.running.join(", ")) }),
            ]))
            (table("Failing checks", &["Check", "Status", "Message"], failing, "No check is failing."))
        }))
        (card("history", "History", table("History", &["Time", "Event", "Detail"], events, "Nothing has happened in the last 28 days.")))
    };
    Ok((failures, cards))
}
