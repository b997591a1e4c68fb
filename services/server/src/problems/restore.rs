//! Describes the wait of a restored backup's jobs: what it needs, and when it ends.

use rowen_state::{
    Cluster,
    scheduler::{nodes::Liveness, restored::RestoreWait, sites::SiteRules},
};
use rowen_topology::hostlist;
use rowen_views::words;

use crate::{
    leader::liveness::restore::Waits,
    problem_kind::{Kind, Problem},
};

/// The nodes and the time for which the jobs wait.
pub(super) fn problems(view: &Cluster) -> Vec<Problem> {
    let Some(waits) = Waits::of(view) else { return Vec::new() };
    let names = |is_up: bool| -> Vec<String> {
        let nodes = view.unknown_nodes().filter(|node| is_up == (node.liveness == Liveness::Up));
        nodes.map(|node| node.name.clone()).collect()
    };
    let [missing, clearing] = [false, true].map(|is_up| hostlist::compress(&names(is_up)));
    let mut all = Vec::new();
    if !clearing.is_empty() {
        all.push(Kind::RestoreUnfinished.problem(format!(
            "the jobs in the restored backup are waiting for {clearing} to confirm that no earlier attempt is running"
        )));
    }
    if !missing.is_empty() {
        let except = if RestoreWait::of(view).is_by_site && SiteRules::apply_to(view) {
            ", unless they are bound to another site"
        } else {
            ""
        };
        let fact = format!(
            "the jobs in the restored backup are waiting for {missing}, which may be running earlier attempts{except}"
        );
        let advice = format!(
            "start the agents, or power off the machines and run `rowen node forget '{missing}' --i-checked`"
        );
        all.push(Kind::JobsAwaitNodes.advising(fact, &advice).on_nodes(missing));
    }
    let has_jobs = view.jobs().values().any(|job| job.state.waits() && view.is_unsure_of(job.id));
    if has_jobs && let left_ms @ 1.. = waits.left_ms(view) {
        let fact = format!(
            "the cluster was restored from a backup; the jobs in that backup start in {} at the earliest, when no earlier \
             attempt can still be running",
            words::span(left_ms.next_multiple_of(1_000))
        );
        all.push(
            Kind::RestoreUnfinished.advising(fact, &shortcut(view, waits).unwrap_or_default()),
        );
    }
    all
}

/// How an operator can shorten the wait, if that is possible.
pub(crate) fn shortcut(view: &Cluster, waits: Waits) -> Option<String> {
    let frees_sites = SiteRules::apply_to(view) && view.unknown_nodes().next().is_some();
    let helps = RestoreWait::of(view).confirmed_ms.is_none()
        && (waits.confirmed_ms < waits.left_ms(view) || frees_sites);
    let sites = match SiteRules::apply_to(view) {
        true => ", with `--all-sites` if a job may have moved to another site since the backup",
        false => "",
    };
    helps.then(|| {
        format!(
            "to shorten the wait to {}, stop the old replicas and the nodes that were added after the backup, and run \
             `rowen cluster confirm-restore --i-checked`{sites}",
            words::span(waits.confirmed_ms.min(waits.left_ms(view)).next_multiple_of(1_000))
        )
    })
}
