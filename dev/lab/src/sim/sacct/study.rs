//! Runs the scenarios of a replay and computes the results that the page, the summary and the JSON report share.

use std::{collections::BTreeMap, num::NonZeroUsize, thread};

use anyhow::{Result, ensure};
use rowen_experiment::{percentile, side_by_side};

use super::{
    cluster::Cluster,
    guest_mode::GuestMode,
    limits::SiteLimits,
    period::Period,
    replay::{Outcome, Replay, Scenario, Settings},
};
use crate::sim::{
    Progress,
    jobs::mean_s,
    trace::{Accounting, Run},
};

const HOUR_MS: f64 = 3_600_000.0;

/// The results of a replay.
pub(super) struct Study<'a> {
    pub(super) accounting: &'a Accounting,
    pub(super) period: Period,
    pub(super) cluster: &'a Cluster,
    pub(super) settings: Settings,
    /// The number of runs that the cluster cannot hold.
    pub(super) too_large: usize,
    /// The number of runs that the site's limits never let start. `None`: no limits were given.
    pub(super) over_limits: Option<usize>,
    pub(super) limit_warnings: Vec<String>,
    /// The GPU-hours of the simulated runs within the period, as recorded.
    pub(super) recorded_gpu_hours: f64,
    pub(super) alone: Outcome,
    pub(super) fillers: Outcome,
    pub(super) leases: Outcome,
    pub(super) checkpoints: Outcome,
    pub(super) guest_mode: GuestMode,
}

/// The distribution of some waits.
#[derive(Clone, Debug, Default)]
pub(super) struct Waits(pub(super) Vec<u64>);

impl Waits {
    pub(super) fn mean_s(&self) -> f64 {
        mean_s(&self.0)
    }

    pub(super) fn percentile_s(&self, percent: usize) -> f64 {
        percentile(&self.0, percent) as f64 / 1_000.0
    }
}

/// The recorded and the simulated waits of the same runs.
#[derive(Clone, Debug, Default)]
pub(super) struct Comparison {
    pub(super) recorded: Waits,
    pub(super) simulated: Waits,
}

/// The result of selling idle GPU time in one way.
pub(super) struct Harvest {
    pub(super) name: &'static str,
    pub(super) gpu_hours: f64,
    pub(super) price_dollars: f64,
    pub(super) revenue_dollars: f64,
    pub(super) waits: Waits,
}

impl<'a> Study<'a> {
    pub(super) fn run(
        accounting: &'a Accounting,
        period: Period,
        (cluster, limits): (&'a Cluster, Option<&'a SiteLimits>),
        settings: Settings,
        progress: Progress<'_>,
    ) -> Result<Study<'a>> {
        let replay = Replay::new(&accounting.runs, period, cluster, limits);
        let too_large = accounting.runs.len() - replay.fitting().count();
        ensure!(
            too_large < accounting.runs.len(),
            "no job fits on the simulated cluster; omit --nodes and --fabric to infer its size"
        );
        let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let mut outcomes = Vec::new();
        let one = |index: u64| replay.run(Scenario::ALL[index as usize], settings, progress);
        let count = Scenario::ALL.len();
        side_by_side(0..count as u64, cores.min(count), one, |outcome| outcomes.push(outcome));
        let [fillers, leases, checkpoints, alone] =
            outcomes.try_into().expect("one outcome per scenario");
        let recorded_gpu_hours = period.gpu_ms(replay.fitting().map(|(_, run, _)| run)) / HOUR_MS;
        Ok(Study {
            accounting,
            period,
            cluster,
            settings,
            too_large,
            limit_warnings: limits
                .map(|limits| limits.warnings(&accounting.runs))
                .unwrap_or_default(),
            over_limits: limits.map(|_| accounting.runs.len() - too_large - alone.completed),
            recorded_gpu_hours,
            alone,
            fillers,
            leases,
            checkpoints,
            guest_mode: GuestMode::predict(&accounting.runs, period, cluster, settings),
        })
    }

    /// The waits without fillers or leases, grouped by a property of the runs.
    pub(super) fn waits_by<K: Ord>(&self, key: impl Fn(&'a Run) -> K) -> BTreeMap<K, Comparison> {
        let mut groups: BTreeMap<K, Comparison> = BTreeMap::new();
        for (run, wait_ms) in self.accounting.runs.iter().zip(&self.alone.waits_ms) {
            if let Some(wait_ms) = wait_ms {
                let group = groups.entry(key(run)).or_default();
                group.recorded.0.push(run.start_ms - run.ready_ms);
                group.simulated.0.push(*wait_ms);
            }
        }
        groups
    }

    pub(super) fn waits(&self) -> Comparison {
        self.waits_by(|_| ()).remove(&()).unwrap_or_default()
    }

    pub(super) fn capacity_gpu_hours(&self) -> f64 {
        self.cluster.gpus() as f64 * self.period.length_ms() as f64 / HOUR_MS
    }

    /// The GPU-hours that jobs used in the simulation without fillers or leases.
    pub(super) fn job_gpu_hours(&self) -> f64 {
        self.alone.usage_gpu_ms.last().map_or(0, |[jobs, _]| *jobs) as f64 / HOUR_MS
    }

    pub(super) fn idle_gpu_hours(&self) -> f64 {
        (self.capacity_gpu_hours() - self.job_gpu_hours()).max(0.0)
    }

    pub(super) fn percent_of_capacity(&self, gpu_hours: f64) -> f64 {
        100.0 * gpu_hours / self.capacity_gpu_hours()
    }

    /// The results of fillers and of spot leases.
    pub(super) fn harvests(&self) -> [Harvest; 2] {
        let waits = |outcome: &Outcome| Waits(outcome.waits_ms.iter().flatten().copied().collect());
        let served_gpu_ms = self.fillers.usage_gpu_ms.last().map_or(0, |[_, served]| *served);
        let served = served_gpu_ms as f64 / HOUR_MS;
        let filler_price = self.settings.filler_price_micros as f64 / 1e6;
        let fillers = Harvest {
            name: "Fillers",
            gpu_hours: served,
            price_dollars: filler_price,
            revenue_dollars: served * filler_price,
            waits: waits(&self.fillers),
        };
        let leases = Harvest {
            name: "Spot leases",
            gpu_hours: self.leases.leased_gpu_ms as f64 / HOUR_MS,
            price_dollars: self.settings.lease_price_micros as f64 / 1e6,
            revenue_dollars: self.leases.billed_micros as f64 / 1e6,
            waits: waits(&self.leases),
        };
        [fillers, leases]
    }

    /// Problems that make the results unreliable.
    pub(super) fn failures(&self) -> Vec<String> {
        [&self.alone, &self.fillers, &self.leases, &self.checkpoints]
            .map(|one| one.failures.clone())
            .concat()
    }
}
