//! The settings for a fabric with several sites, and the rule that keeps a job in the site where it ran.

pub(crate) mod targets;

pub use self::targets::{SiteCounts, SiteTarget, SiteTargets};

use std::sync::Arc;

use rowen_derive::Deserialize;
use rowen_topology::{Level, NodePos};
use serde::Serialize;

use crate::{
    Cluster,
    model::{Earlier, JobId, NodeId},
    scheduler::{
        claims::Claims,
        jobs::{Job, JobSpec, Within},
        nodes::Liveness,
        restored::RestoreWait,
    },
};

/// The settings for sites. `None` means off in an upgraded cluster whose operator has not chosen, and "unchanged" in a
/// command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteRules {
    /// A node's witnesses are in its own site, so a site that is cut off keeps running, and a dead one does not fail over.
    pub local_witnesses: Option<bool>,
    /// A job restarts only in the site where it ran, unless it allows any site.
    pub local_restarts: Option<bool>,
}

impl SiteRules {
    /// The settings of a new cluster.
    pub const LOCAL: SiteRules =
        SiteRules { local_witnesses: Some(true), local_restarts: Some(true) };

    /// Whether the fabric has more than one site.
    pub fn apply_to(view: &Cluster) -> bool {
        view.index().domains(Level::Site).len() > 1
    }

    /// Whether a site that is cut off keeps running.
    pub fn survive_cuts(view: &Cluster) -> bool {
        view.meta.sites.local_witnesses == Some(true)
            && view.uses_witnesses()
            && Self::apply_to(view)
    }

    /// The sites that have lost all their nodes, and that may be either cut off or dead.
    pub fn unreachable(view: &Cluster) -> impl Iterator<Item = &str> {
        let sites = view.index().domains(Level::Site).iter().filter(|site| {
            let nodes = || site.nodes.clone().map(|pos| view.node_at(NodePos(pos)));
            Self::survive_cuts(view)
                && nodes().all(|node| node.liveness != Liveness::Up)
                && nodes().any(|node| node.witnessing.is_awaited)
        });
        sites.map(|site| &*site.name)
    }

    /// Tells whether a node is in one of the [unreachable](SiteRules::unreachable) sites.
    pub fn in_unreachable_site(view: &Cluster) -> impl Fn(NodeId) -> bool {
        let sites: Vec<&str> = Self::unreachable(view).collect();
        move |node| view.failure_domain(node, "site").is_some_and(|site| sites.contains(&site))
    }

    /// The site that contains all of these nodes, if there is one.
    pub fn common_site(view: &Cluster, nodes: impl IntoIterator<Item = NodeId>) -> Option<&str> {
        let mut sites = nodes.into_iter().filter_map(|node| view.failure_domain(node, "site"));
        let first = sites.next()?;
        sites.all(|site| site == first).then_some(first)
    }

    pub(crate) fn apply(self, cluster: &mut Cluster) {
        let rules = &mut cluster.meta.sites;
        rules.local_witnesses = self.local_witnesses.or(rules.local_witnesses);
        rules.local_restarts = self.local_restarts.or(rules.local_restarts);
        Self::pin_all(cluster);
    }

    /// The text for the audit log.
    pub(crate) fn summary(self) -> String {
        let word = |value: Option<bool>| {
            value.map_or("unchanged", |is_on| if is_on { "on" } else { "off" })
        };
        format!(
            "set local witnesses {}, local restarts {}",
            word(self.local_witnesses),
            word(self.local_restarts)
        )
    }

    /// Call this before a node connects. If it is the first of its site, the site's leased nodes get their full time to
    /// follow, because this node would otherwise replace one of them at once.
    pub(crate) fn await_site(cluster: &mut Cluster, first: NodeId) {
        let site = cluster.domain_of(first, Level::Site).filter(|_| cluster.has_promises());
        let Some(site) = site else { return };
        let nodes = cluster.index().domain(site).nodes.clone().map(NodePos);
        let is_first = match cluster.has(Earlier::SiteReturns) {
            true => nodes.clone().all(|pos| cluster.node_at(pos).liveness != Liveness::Up),
            false => Self::in_unreachable_site(cluster)(first),
        };
        for pos in nodes.take_while(|_| is_first) {
            let leased =
                Some(cluster.node_at(pos)).filter(|node| node.sold.is_some()).map(|node| node.id);
            if let Some(tenure) = leased.and_then(|id| cluster.nodes.get_mut(id)?.sold.as_mut()) {
                tenure.failed_ms = tenure.failed_ms.and(Some(cluster.meta.now_ms));
            }
        }
    }

    /// Reviews all jobs after the settings or the sites have changed.
    pub(crate) fn pin_all(cluster: &mut Cluster) {
        if cluster.meta.sites.local_restarts.is_some() {
            let live = cluster.jobs.values().filter(|job| !job.state.ended());
            live.map(|job| job.id)
                .collect::<Vec<_>>()
                .into_iter()
                .for_each(|id| Self::pin(cluster, id));
        }
    }

    /// Confines a job to the site of its latest attempt, or frees it if the rule does not apply. For a job with roles,
    /// the required replicas with GPUs decide.
    pub(crate) fn pin(cluster: &mut Cluster, id: JobId) {
        let row = cluster.jobs.get(id).expect("the caller looked it up");
        let job = match cluster.role_of(row) {
            Some(_) if row.spec.is_extra() || row.spec.resources.is_cpu_only() => return,
            Some((whole, _)) => whole,
            None => row,
        };
        let applies = cluster.meta.sites.local_restarts == Some(true)
            && !*job.spec.control.any_site
            && Self::apply_to(cluster);
        let exists = |name: &&str| {
            cluster.index().domains(Level::Site).iter().any(|site| site.name == *name)
        };
        let site =
            applies.then(|| latest_site(cluster, row).or(job.spec.site().filter(exists))).flatten();
        if site != job.spec.site() {
            let within =
                site.map(|name| Box::new(Within { level: Level::Site, name: name.to_owned() }));
            let id = job.id;
            if within.is_some() {
                RestoreWait::rebind(cluster, id);
            }
            let job = cluster.jobs.get_mut(id).expect("looked up above");
            *Arc::make_mut(&mut job.spec).shape.nodes.within = within;
        }
    }
}

impl JobSpec {
    /// The site in which the job must restart.
    pub fn site(&self) -> Option<&str> {
        self.shape.nodes.within.as_ref().filter(|_| !self.is_replica()).map(|site| &*site.name)
    }
}

fn latest_site<'v>(view: &'v Cluster, job: &Job) -> Option<&'v str> {
    let running = job.allocation.and_then(|id| view.allocations.get(id));
    let tasks = running.map_or(&job.last_tasks, |one| &one.tasks);
    SiteRules::common_site(view, tasks.iter().map(|task| task.node))
}
