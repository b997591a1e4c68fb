//! Lists the failed instances of fillers, the gateways that cannot use their batch store or another site,
//! and failing guest jobs.

use rowen_state::{Cluster, scheduler::fillers::FillerState};

use crate::{
    convert,
    hosting::sites,
    monitoring::Monitor,
    mutex::lock,
    problem_kind::{Kind, Problem},
};

/// The most instances or gateways that are listed.
const LISTED: usize = 20;

/// Only the leader has the reports of gateways and of `rowen guest`.
pub(super) fn of_gateways(monitor: &Monitor) -> Vec<Problem> {
    let Some(leading) = monitor.leader.leading() else { return Vec::new() };
    let guests = lock(&leading.feeders).problems(crate::system_time::boot_ms());
    let guests = guests.into_iter().map(|message| Kind::GuestJobsFailing.problem(message));
    let reports = lock(&leading.gateways).site_reports();
    let sites = of_sites(monitor, &reports);
    let gateways = lock(&leading.gateways);
    let stores = gateways.store_problems().take(LISTED).map(|(url, why)| {
        Kind::BatchStoreUnusable
            .problem(format!("the gateway at {url:.200} runs no batches: {why:.1000}"))
    });
    let instances = gateways.failed.messages().take(LISTED);
    instances
        .map(|message| Kind::InstanceFailed.problem(message))
        .chain(stores)
        .chain(sites)
        .chain(guests)
        .collect()
}

fn of_sites(monitor: &Monitor, reports: &[(String, sites::SiteReport)]) -> Vec<Problem> {
    if reports.is_empty() {
        return Vec::new();
    }
    let view = monitor.log.view();
    let contact = sites::contact(&view);
    let is_counted = contact.len() > 1 && reports.iter().any(|(_, one)| one.site.is_empty());
    let serving = if is_counted { lock(&monitor.models).serving_sites(view.clone()) } else { 0 };
    let messages = sites::problems(reports, &contact, serving).into_iter().take(LISTED);
    messages.map(|message| Kind::GatewayUnlinked.problem(message)).collect()
}

/// The updates whose trial has failed, and that have been neither proven nor rolled back.
pub(super) fn of_updates(view: &Cluster) -> Vec<Problem> {
    let updating =
        view.fillers().values().filter(|one| one.state == FillerState::Active && one.is_on_trial());
    let problems = updating.filter_map(|filler| {
        let (failure, name) = (filler.failure.as_ref()?, &filler.spec.name);
        let is_serving =
            view.instances_of(filler).any(|one| !filler.is_former(one) && filler.is_ready(one));
        let node = convert::node_name(view, failure.node);
        (!is_serving).then(|| {
            Kind::InstanceFailed.problem(format!(
                "the new revision of filler {name} has failed on {node}, \
                 and is being tried again; see `rowen filler show {name}`"
            ))
        })
    });
    problems.take(LISTED).collect()
}
