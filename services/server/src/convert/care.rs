//! Converts health checks, their results and the health of nodes.

use rowen_api::v1;
use rowen_convert::named;
use rowen_state::{
    Cluster,
    messages::{Reader, Words},
    model::{AllocationId, NodeId, Part},
    scheduler::{
        care::{
            CheckReport, CheckStatus, HealthCheck, NodeEvent, NodeLimit, Policy, Risk, Trigger,
        },
        nodes::{Duty, Node},
    },
};
use rowen_views::{some_text, words::shortened};

/// The most characters of a check's message that enter the log.
const MESSAGE_CHARS: usize = 400;

pub(crate) fn policy_to_proto(policy: &Policy) -> v1::HealthPolicy {
    let limit = |limit| match limit {
        NodeLimit::Count(value) => Some(v1::NodeLimit { value, is_percent: false }),
        NodeLimit::Percent(value) => Some(v1::NodeLimit { value, is_percent: true }),
    };
    v1::HealthPolicy {
        checks: policy.checks.iter().map(check_to_proto).collect(),
        max_drained: limit(policy.max_drained),
        max_idle_nodes: limit(policy.max_idle_nodes),
        probation_ms: Some(policy.probation_ms),
        large_gang_gpus: Some(policy.large_gang_gpus),
        repeat_faults: Some(policy.repeat_faults),
        repair_timeout_ms: Some(policy.repair.timeout_ms),
        repair_attempts: Some(policy.repair.attempts),
        repair_max_nodes: limit(policy.repair.max_nodes),
        repair_reboots: policy.repair.reboots,
        repair_down_after_ms: policy.repair.down_after_ms,
    }
}

fn check_to_proto(check: &HealthCheck) -> v1::HealthCheck {
    v1::HealthCheck {
        name: check.name.clone(),
        command: check.command.clone(),
        triggers: triggers(check),
        interval_ms: Some(check.interval_ms),
        timeout_ms: Some(check.timeout_ms),
        retries: check.retries,
        on_failure: Some(check.on_failure.as_str().into()),
        format: Some(check.format.as_str().into()),
        min_bandwidth_mbs: check.min_bandwidth_mbs,
        gpu_model: check.gpu_model.clone(),
        labels: check.labels.clone(),
    }
}

fn triggers(check: &HealthCheck) -> Vec<String> {
    check.triggers.iter().map(|trigger| trigger.as_str().into()).collect()
}

/// The checks that a node's agent must run.
pub(crate) fn node_checks(view: &Cluster, node: &Node) -> v1::NodeChecks {
    let run = view.check_run(node.id).filter(|_| node.sold.is_none()).map(|run| v1::CheckRun {
        id: run.id,
        trigger: run.trigger.as_str().into(),
        checks: run.checks.clone(),
        gpus: run.gpus.iter().collect(),
    });
    let checks = view.checks_of(node).map(check_to_proto).collect();
    v1::NodeChecks { checks, run, pauses_gpu_monitor: releases_driver(view, node) }
}

/// Whether a node's agent must detach from the GPU driver. The GPU Operator cordons a node before it unloads the driver.
pub(crate) fn releases_driver(view: &Cluster, node: &Node) -> bool {
    let is_cordoned =
        node.duty == Duty::Cordoned && node.pods.as_ref().is_some_and(|pods| pods.is_cordoned);
    view.pauses_gpu_monitor(node)
        || (is_cordoned && node.is_vacant() && view.repair_of(node.id).is_none())
}

/// Converts an agent's report, without the results of unknown checks.
pub(crate) fn check_report(
    view: &Cluster,
    node: NodeId,
    report: &v1::CheckReport,
) -> Option<CheckReport> {
    let results = view.health_policy().checks.iter().filter_map(|check| {
        let result = report.results.iter().find(|result| result.name == check.name)?;
        let status =
            named("status", &result.status, CheckStatus::NAMED).unwrap_or(CheckStatus::Unknown);
        Some((check.name.clone(), status, shortened(&result.message, MESSAGE_CHARS)))
    });
    Some(CheckReport {
        node,
        trigger: named("trigger", &report.trigger, Trigger::NAMED).ok()?,
        run: report.run,
        allocation: report.allocation.map(AllocationId),
        results: results.collect(),
    })
}

/// The health of a node in a word, unless it is healthy.
pub(crate) fn health_word(view: &Cluster, node: NodeId) -> Option<&'static str> {
    let row = view.node_care().get(node)?;
    match &row.repair {
        Some(repair) => Some(repair.stage.as_str()),
        None if row.probation_until_ms.is_some() => Some("probation"),
        None => (row.risk(view.health_policy()) > Risk::NONE).then_some("suspect"),
    }
}

/// The health of a node, without its events.
pub(crate) fn node_health(view: &Cluster, node: &Node) -> v1::NodeHealth {
    let row = view.node_care().get(node.id);
    let failing =
        row.into_iter().flat_map(|row| &row.findings).map(|(name, finding)| v1::CheckResult {
            name: name.clone(),
            status: finding.status.as_str().into(),
            message: finding.message.clone(),
        });
    v1::NodeHealth {
        name: node.name.clone(),
        health: health_word(view, node.id).unwrap_or("healthy").into(),
        reason: some_text(&Words::new(view, Reader::Everything).out_of_service(node)),
        faults: row.map_or(0, |row| row.faults_ms.len() as u32),
        probation_until_unix_ms: row.and_then(|row| row.probation_until_ms),
        events: Vec::new(),
        failing: failing.collect(),
        running: view.check_run(node.id).map(|run| run.checks.clone()).unwrap_or_default(),
    }
}

pub(crate) fn node_history(view: &Cluster, node: &Node) -> v1::NodeHealth {
    let events = view.node_care().get(node.id).into_iter().flat_map(|row| row.events.iter());
    let events = events.map(|event| v1::NodeEvent {
        unix_ms: event.at_ms,
        event: event.kind.as_str().into(),
        fault: event.is_fault,
        detail: event_detail(view, node, event),
    });
    v1::NodeHealth { events: events.collect(), ..node_health(view, node) }
}

/// Completes a detail such as `GPU 3: `, which is stored for a GPU that was already faulty when its agent connected.
fn event_detail(view: &Cluster, node: &Node, event: &NodeEvent) -> String {
    let detail = &event.detail;
    let Some(gpu) = event.gpu_without_reason() else { return detail.clone() };
    let fault = view.health_of(&Part::Gpu { node: node.name.clone(), gpu });
    let reason = fault.filter(|fault| fault.since_ms == event.at_ms).map(|fault| fault.words());
    format!(
        "{detail}{}",
        reason.filter(|reason| !reason.is_empty()).unwrap_or("reported as faulty")
    )
}

pub(crate) fn health_status(view: &Cluster) -> v1::HealthStatus {
    let summary = |check: &HealthCheck| {
        let findings = view.node_care().values().filter_map(|row| row.findings.get(&check.name));
        let (critical, other): (Vec<_>, _) =
            findings.partition(|one| one.status == CheckStatus::Critical);
        v1::CheckSummary {
            name: check.name.clone(),
            triggers: triggers(check),
            on_failure: check.on_failure.as_str().into(),
            nodes: view.nodes().values().filter(|node| view.check_applies(check, node)).count()
                as u32,
            warning_nodes: other.len() as u32,
            critical_nodes: critical.len() as u32,
        }
    };
    let unhealthy = view.node_care().iter().filter(|(id, _)| health_word(view, *id).is_some());
    let mut nodes: Vec<&Node> = unhealthy.filter_map(|(id, _)| view.nodes().get(id)).collect();
    nodes.sort_by_key(|node| view.repair_of(node.id).is_none());
    let (drained_nodes, max_drained_nodes) = view.breaker_load();
    v1::HealthStatus {
        nodes: nodes.into_iter().map(|node| node_health(view, node)).collect(),
        checks: view.health_policy().checks.iter().map(summary).collect(),
        breaker_tripped_unix_ms: view.breaker_tripped_ms(),
        drained_nodes,
        max_drained_nodes,
    }
}
