//! Applies the guest model to the recorded schedule of an export, and presents its results. It never replays a job.

use std::collections::{BTreeMap, BTreeSet};

use rowen_experiment::ReportMaker;

use super::{
    cluster::{Cluster, Source},
    numbers::{dollars, grouped},
    period::Period,
    replay::Settings,
};
use crate::sim::{
    guests::{Guests, Job, Packing, Site},
    jobs::{mean_s, seconds},
    trace::Run,
};

/// The prediction for an export.
pub(super) struct GuestMode {
    pub(super) guests: Guests,
    has_recorded_nodes: bool,
    price_dollars: f64,
}

impl GuestMode {
    pub(super) fn predict(
        runs: &[Run],
        period: Period,
        cluster: &Cluster,
        settings: Settings,
    ) -> GuestMode {
        let site = Site {
            node_gpus: cluster.fabric.nodes.iter().map(|node| node.gpu_count.into()).collect(),
            period_ms: period.start_ms..period.end_ms,
            packing: Packing::BestFit,
            warm_up_ms: settings.warm_up_ms,
            grace_ms: settings.guest_grace_ms,
        };
        let indexes = node_indexes(runs, cluster);
        let job = |run: &Run| {
            let nodes = indexes.iter().flat_map(|indexes| {
                run.node_names().into_iter().flatten().map(|name| indexes[&name])
            });
            Job { run_ms: run.start_ms..run.end_ms(), gpus: run.gpus, nodes: nodes.collect() }
        };
        GuestMode {
            guests: site.predict(runs.iter().map(job).collect()),
            has_recorded_nodes: indexes.is_some(),
            price_dollars: settings.filler_price_micros as f64 / 1e6,
        }
    }

    /// One sentence that states the nodes on which the site's jobs run.
    pub(super) fn packing(&self) -> &'static str {
        match self.has_recorded_nodes {
            true => "In guest mode, jobs keep their recorded times and nodes.",
            false => {
                "In guest mode, jobs keep their recorded times, and are assumed to use the fullest nodes that fit."
            }
        }
    }

    /// Rows with a name, GPU-hours, their share of the idle time, and revenue.
    pub(super) fn rows(&self) -> [[String; 4]; 4] {
        let row = |name: &str, gpu_ms, revenue: &str| {
            let percent = format!("{:.1}%", self.percent_of_idle(gpu_ms));
            [name.to_owned(), grouped(hours(gpu_ms)), percent, revenue.to_owned()]
        };
        [
            row("Idle as recorded", self.guests.idle_gpu_ms, "-"),
            row("Idle on whole nodes", self.guests.whole_node_gpu_ms, "-"),
            row("Held by guests", self.guests.held_gpu_ms, "-"),
            row("Served by guests", self.guests.served_gpu_ms, &dollars(self.revenue_dollars())),
        ]
    }

    /// The effect of guests on the site's jobs.
    pub(super) fn delays(&self) -> String {
        format!(
            "Guests preempted: {}. Jobs delayed: {}, by at most {:.1} s on average and {:.1} s at the longest.",
            grouped(self.guests.preemptions as f64),
            grouped(self.guests.waits_ms.len() as f64),
            mean_s(&self.guests.waits_ms),
            self.longest_wait_s()
        )
    }

    /// The names differ from those of the other cases, so that a script that selects figures by name is unaffected.
    pub(super) fn figures(&self, report: ReportMaker) -> ReportMaker {
        let guests = &self.guests;
        report
            .case("idle=guests")
            .figure("idle_recorded", hours(guests.idle_gpu_ms), "GPU-h")
            .figure("idle_whole_nodes", hours(guests.whole_node_gpu_ms), "GPU-h")
            .figure("held", hours(guests.held_gpu_ms), "GPU-h")
            .figure("held_of_idle", self.percent_of_idle(guests.held_gpu_ms), "%")
            .figure("served", hours(guests.served_gpu_ms), "GPU-h")
            .figure("served_of_idle", self.percent_of_idle(guests.served_gpu_ms), "%")
            .figure("earned", self.revenue_dollars(), "$")
            .figure("preemptions", guests.preemptions as f64, "guests")
            .figure("jobs_delayed", guests.waits_ms.len() as f64, "jobs")
            .figure("delay_mean", mean_s(&guests.waits_ms), "s")
            .figure("delay_max", self.longest_wait_s(), "s")
            .figure("jobs_truncated", guests.truncated_jobs as f64, "jobs")
            .figure("on_recorded_nodes", if self.has_recorded_nodes { 100.0 } else { 0.0 }, "%")
    }

    fn percent_of_idle(&self, gpu_ms: u64) -> f64 {
        100.0 * gpu_ms as f64 / self.guests.idle_gpu_ms.max(1) as f64
    }

    fn revenue_dollars(&self) -> f64 {
        hours(self.guests.served_gpu_ms) * self.price_dollars
    }

    fn longest_wait_s(&self) -> f64 {
        seconds(self.guests.waits_ms.iter().copied().max().unwrap_or(0))
    }
}

fn hours(ms: u64) -> f64 {
    ms as f64 / 3_600_000.0
}

/// The simulated node for each recorded name. `None`: a run lacks its node list, or the cluster has other nodes.
fn node_indexes(runs: &[Run], cluster: &Cluster) -> Option<BTreeMap<String, usize>> {
    let mut names = BTreeSet::new();
    for run in runs {
        names.extend(run.node_names()?);
    }
    let nodes = &cluster.fabric.nodes;
    let by_name: BTreeMap<_, _> = nodes.iter().map(|node| node.name.clone()).zip(0..).collect();
    if cluster.source == Source::Given && names.iter().all(|name| by_name.contains_key(name)) {
        return Some(by_name);
    }
    // Inferred nodes are in the order of their recorded names. For identical nodes, the order does not matter.
    let is_uniform = nodes.iter().all(|node| node.gpu_count == nodes[0].gpu_count);
    (cluster.source == Source::NodeLists || is_uniform && names.len() <= nodes.len())
        .then(|| names.into_iter().zip(0..).collect())
}
