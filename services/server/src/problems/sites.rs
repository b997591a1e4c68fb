//! Detects sites without a connected node, and power limits that are exceeded or cannot be planned.

use std::collections::BTreeSet;

use rowen_state::{
    Cluster,
    scheduler::{nodes::Liveness, sites::SiteRules},
};
use rowen_topology::{Domain, Level, NodePos, hostlist};
use rowen_views::words;

use crate::problem_kind::{Kind, LIST_CHARS, Problem};

/// The most exceeded limits that are listed.
const LISTED: usize = 20;

/// One problem for each site without a connected node. That of an unreachable site replaces those of its nodes.
pub(super) fn without_nodes(view: &Cluster) -> Vec<Problem> {
    let unreachable: Vec<&str> = SiteRules::unreachable(view).collect();
    let sites = view.index().domains(Level::Site).iter().filter(|_| SiteRules::apply_to(view));
    let problems = sites.filter_map(|Domain { name: site, nodes, .. }| {
        let nodes = || nodes.clone().map(|pos| view.node_at(NodePos(pos)));
        let is_out = nodes().all(|node| node.liveness != Liveness::Up)
            && nodes().any(|node| node.liveness != Liveness::Unknown && !node.is_absent());
        let jobs = is_out.then(|| waiting_jobs(view, site))?;
        let problem = match unreachable.contains(&site.as_str()) {
            true => Kind::SiteUnreachable.advising(
                format!("site {site} is unreachable, and its jobs may still be running{jobs}"),
                "restore the link, or confirm without that link that its machines are off before you forget them",
            ),
            false => Kind::SiteDown.advising(
                format!("all nodes of site {site} are down{jobs}"),
                match jobs.is_empty() {
                    true => "repair the site, or remove it from the fabric",
                    false => "repair the site, or release the jobs that can run elsewhere with `rowen job set ID --any-site`",
                },
            ),
        };
        let names: Vec<String> = nodes().map(|node| node.name.clone()).collect();
        Some(problem.on_nodes(hostlist::compress(&names)))
    });
    problems.collect()
}

/// A clause about the jobs that can restart only in `site`, or an empty string.
fn waiting_jobs(view: &Cluster, site: &str) -> String {
    let jobs =
        view.jobs().values().filter(|job| job.state.waits() && job.spec.site() == Some(site));
    let ids: Vec<String> = jobs.map(|job| job.id.0.to_string()).collect();
    let list = words::shortened(&ids.join(", "), LIST_CHARS);
    match ids.len() {
        0 => String::new(),
        1 => format!(", and job {list} can restart only there"),
        count => format!(", and {count} jobs can restart only there: {list}"),
    }
}

pub(super) fn of_power(view: &Cluster) -> Vec<Problem> {
    let exceeded = view.power().iter().filter_map(|draw| {
        let limit = draw.limit_at(view, view.now_ms()).filter(|limit| draw.now_mw > limit.watts * 1_000)?;
        let advice = match draw.staying_mw > limit.watts * 1_000 {
            true => "idle nodes, training, firm leases, reserved throughput and unreachable nodes are never shed, so reduce those or raise the limit",
            false => "enough work has received its notice, and is stopping",
        };
        let [planned, limit] = [draw.now_mw.div_ceil(1_000), limit.watts].map(words::watts);
        Some(Kind::PowerLimitExceeded.problem(format!("{} draws {planned}, above its limit of {limit}; {advice}", draw.domain)))
    });
    let empty = view.power().iter().filter(|draw| {
        draw.peak_mw == 0 && draw.limits(view).iter().any(|one| one.end_ms > view.now_ms())
    });
    let empty = empty.map(|draw| {
        format!("{0} has a power limit but no declared node; correct the fabric, or run `rowen power set {0} none`", draw.domain)
    });
    let index = view.index();
    let limited = (0..index.node_count()).map(NodePos).filter(|pos| view.power().is_limited(*pos));
    let mut models: BTreeSet<&str> =
        limited.map(|pos| index.model_name(index.model(pos))).collect();
    models.retain(|model| !model.is_empty() && !view.meta().power.ratings.contains_key(*model));
    let undeclared = models.iter().map(|model| {
        format!("{model} nodes count as 0 W under their power limit; run `rowen power declare`")
    });
    exceeded
        .take(LISTED)
        .chain(empty.chain(undeclared).map(|message| Kind::PowerMisdeclared.problem(message)))
        .collect()
}
