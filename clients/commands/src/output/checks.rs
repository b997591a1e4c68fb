//! Formats the output of `health status` and `node history`.

use rowen_api::v1::{HealthStatus, NodeHealth};
use rowen_terminal::Printable;

use super::table::{columns, columns_if_any, number, page, paragraphs, state, word};
use super::words::utc;

/// `health status`.
pub(crate) fn status(status: &HealthStatus, colour: bool) -> Printable {
    let load = format!(
        "{} of at most {} out of service",
        status.drained_nodes,
        super::words::count(status.max_drained_nodes.into(), "node")
    );
    let breaker = match status.breaker_tripped_unix_ms {
        Some(at_ms) => format!(
            "Circuit breaker: tripped at {}, {load}; fix the cause, and run `rowen health reset`",
            utc(at_ms)
        ),
        None => format!("Circuit breaker: not tripped, {load}"),
    };
    let checks = status.checks.iter().map(|check| {
        vec![
            word(&check.name),
            word(check.triggers.join(",")),
            word(&check.on_failure),
            number(check.nodes),
            number(check.warning_nodes),
            number(check.critical_nodes),
        ]
    });
    let checks = match status.checks.is_empty() {
        true => "No health checks; define them with `rowen health set FILE`.".into(),
        false => columns(
            &["CHECK", "WHEN", "ON FAILURE", "NODES", "WARNING", "CRITICAL"],
            checks.collect(),
            colour,
        ),
    };
    let nodes = status.nodes.iter().map(|node| {
        vec![word(&node.name), state(&node.health), number(node.faults), word(node.reason())]
    });
    let nodes = columns_if_any(&["NODE", "HEALTH", "FAULTS", "REASON"], nodes.collect(), colour);
    paragraphs([breaker.into(), checks, nodes])
}

/// `node history`.
pub(crate) fn history(node: &NodeHealth, colour: bool) -> Printable {
    let pairs = [
        ("Health", node.health.clone()),
        ("Reason", node.reason().to_owned()),
        ("Faults", format!("{} in 28 days", node.faults)),
        ("Checking", node.running.join(", ")),
    ];
    let failing = node
        .failing
        .iter()
        .map(|one| vec![word(&one.name), state(&one.status), word(&one.message)]);
    let events = node.events.iter().map(|one| {
        vec![
            word(utc(one.unix_ms)),
            word(&one.event),
            word(if one.fault { "yes" } else { "" }),
            word(&one.detail),
        ]
    });
    paragraphs([
        page(&format!("Node {}", node.name), &pairs, colour),
        columns_if_any(&["CHECK", "STATUS", "MESSAGE"], failing.collect(), colour),
        columns_if_any(&["TIME", "EVENT", "FAULT", "DETAIL"], events.collect(), colour),
    ])
}
