//! The health checks of the cluster, and the fault history of a node.

use maud::{Markup, html};
use rowen_api::v1;

use crate::{
    visit::{Page, Reply, Result, Visit, url},
    widgets::{action, badge, card, facts, more, node_link, number, table, time},
};

const SHOWN_NODES: usize = 200;

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    let status =
        visit.call.nodes().get_health_status(v1::GetHealthStatusRequest {}).await?.into_inner();
    let breaker = html! {
        @if let Some(at_ms) = status.breaker_tripped_unix_ms {
            p.notice { "Tripped at " (time(at_ms)) ". Failed checks take no node out of service until it is reset." }
            @if visit.may("operate") { (action("Reset", &["health", "reset"], Some("Let checks drain nodes again?"))) }
        }
        (facts(&[
            ("Drained nodes", html! { (number(status.drained_nodes)) }),
            ("Limit", html! { (number(status.max_drained_nodes)) }),
        ]))
    };
    let checks = status.checks.iter().map(|check| html! {
        td { (check.name) } td.wrap { (check.triggers.join(", ")) } td { (check.on_failure) }
        @for count in [check.nodes, check.warning_nodes, check.critical_nodes] { td.number { (number(count)) } }
    });
    let header = ["Check", "When", "On failure", ">Nodes", ">Warning", ">Critical"];
    let checks =
        table("Checks", &header, checks, "There are no checks. Define them with rowen health set.");
    let nodes = status.nodes.iter().take(SHOWN_NODES).map(|node| html! {
        td { (node_link(&node.name)) } td { (badge(&node.health)) } td.number { (node.faults) } td.wrap { (node.reason()) }
    });
    let nodes = table(
        "Nodes",
        &["Node", "Health", ">Faults", "Reason"],
        nodes,
        "No node is suspect, in repair or on probation.",
    );
    let body = html! {
        div.heading { h1 { "Health" } }
        (card("breaker", "Circuit breaker", breaker))
        (card("checks", "Checks", checks))
        (card("nodes", "Nodes", html! { (nodes) (more(SHOWN_NODES, status.nodes.len(), "rowen health status")) }))
    };
    Ok(Page::live("Health", body))
}

pub(super) async fn reset(visit: &Visit) -> Result<Reply> {
    visit
        .call
        .nodes()
        .reset_breaker(v1::ResetBreakerRequest { request: visit.call.request.clone() })
        .await?;
    Ok(Reply::redirect(&url(&["health"], &[])))
}

/// The cards on the page of a node.
pub(super) async fn of_node(visit: &Visit, name: &str) -> Result<Markup> {
    let request = v1::GetNodeHealthRequest { name: name.to_owned() };
    let node = match visit.call.nodes().get_node_health(request).await {
        Err(status) if status.code() == tonic::Code::Unimplemented => return Ok(html! {}), // The leader is older.
        answer => answer?.into_inner(),
    };
    let failing = node.failing.iter().map(
        |one| html! { td { (one.name) } td { (badge(&one.status)) } td.wrap { (one.message) } },
    );
    let events = node.events.iter().rev().map(|one| {
        html! {
            td { (time(one.unix_ms)) }
            td { (one.event.replace('-', " ")) @if one.fault { " " (badge("fault")) } }
            td.wrap { (one.detail) }
        }
    });
    Ok(html! {
        (card("checks", "Health checks", html! {
            (facts(&[
                ("Health", badge(&node.health)),
                ("Faults in 28 days", html! { (node.faults) }),
                ("Running", html! { (node.running.join(", ")) }),
            ]))
            (table("Failing checks", &["Check", "Status", "Message"], failing, "No check is failing."))
        }))
        (card("history", "History", table("History", &["Time", "Event", "Detail"], events, "Nothing has happened in the last 28 days.")))
    })
}
