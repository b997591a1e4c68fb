//! Submits the runs of an export to a simulated cluster, and records their waits and the use of the GPUs.

use std::collections::BTreeMap;

use rowen_api::usual_settle_ms;
use rowen_state::{
    command::Command,
    commerce::market::Fact,
    scheduler::{
        jobs::{FillerSpec, JobSpec, JobState, RESUME_MS, Resources, Shape},
        queues::QueueSpec,
    },
};

use super::{
    backlog::{Arrival, Backlog},
    cluster::{Cluster, Fit},
    limits::SiteLimits,
    period::Period,
};
use crate::sim::{
    Pace, Progress, START_MS, World, buyer,
    cadence::Limits,
    jobs::{filler, plain},
    trace::Run,
};

/// The grace period of jobs, which is Slurm's default `KillWait`, and of filler instances.
pub(super) const NOTICE_MS: u64 = 30_000;
/// The default grace period of a spot lease.
pub(super) const LEASE_NOTICE_MS: u64 = 120_000;
const HOUR_MS: u64 = 3_600_000;
/// While no job arrives or ends, only the gradual change of fair shares can affect a plan.
const QUIET_INTERVAL_MS: u64 = HOUR_MS;
const MAX_LIMIT_MS: u64 = 366 * 24 * HOUR_MS;
/// Runs that timed out exceed their limits slightly. A simulated limit is raised so that the run completes.
const LIMIT_MARGIN_MS: u64 = 60_000;
/// Runs that were waiting at the start of the period are submitted this long after those that were running.
const WAITING_DELAY_MS: u64 = 1_000;
/// Partitions beyond this number share a queue.
const MAX_QUEUES: usize = 1_000;
/// A tenant's waiting jobs are limited, so the runs are spread over tenants. Tenants do not affect the schedule.
const TENANT_JOBS: usize = 10_000;

/// The assumptions that the user can change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) filler_price_micros: u64,
    pub(super) lease_price_micros: u64,
    pub(super) warm_up_ms: u64,
    pub(super) guest_grace_ms: u64,
    /// In [`Scenario::Checkpoints`], jobs with at most this many GPUs save a checkpoint on notice.
    pub(super) small_gpus: u32,
}

/// The use of the GPUs that jobs leave idle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scenario {
    JobsOnly,
    Fillers,
    Leases,
    /// Small jobs save a checkpoint on notice, so they can use GPUs that are idle for a reservation.
    Checkpoints,
}

impl Scenario {
    /// The slowest come first.
    pub(super) const ALL: [Scenario; 4] =
        [Scenario::Fillers, Scenario::Leases, Scenario::Checkpoints, Scenario::JobsOnly];
}

/// The runs of an export, prepared for simulation.
pub(super) struct Replay<'a> {
    runs: &'a [Run],
    period: Period,
    cluster: &'a Cluster,
    limits: Option<&'a SiteLimits>,
    /// The distinct fits, which are expensive to compute, and the index of each run's fit.
    fits: Vec<Option<Fit>>,
    fit_of_run: Vec<usize>,
}

/// The result of one scenario.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// The wait of each run, including the time that interruptions add. `None`: the run did not complete, or became eligible before the period.
    pub(super) waits_ms: Vec<Option<u64>>,
    pub(super) completed: usize,
    /// The GPU time that jobs used and that fillers served, from the start of the period to the end of each slice.
    pub(super) usage_gpu_ms: Vec<[u64; 2]>,
    /// The filler instances that were preempted within the period.
    pub(super) preemptions: u64,
    /// How often jobs were interrupted, and the GPU time that this cost.
    pub(super) interruptions: u64,
    pub(super) lost_gpu_ms: u64,
    pub(super) leased_gpu_ms: u64,
    pub(super) billed_micros: i128,
    pub(super) state_hash: u128,
    pub(super) failures: Vec<String>,
}

impl<'a> Replay<'a> {
    pub(super) fn new(
        runs: &'a [Run],
        period: Period,
        cluster: &'a Cluster,
        limits: Option<&'a SiteLimits>,
    ) -> Replay<'a> {
        let (mut known, mut fits) = (BTreeMap::new(), Vec::new());
        let fit_of_run = runs.iter().map(|run| {
            *known.entry((&run.partition, &run.model, run.gpus, run.nodes)).or_insert_with(|| {
                fits.push(cluster.fit(run));
                fits.len() - 1
            })
        });
        let fit_of_run = fit_of_run.collect();
        Replay { runs, period, cluster, limits, fits, fit_of_run }
    }

    /// The runs that the cluster can hold, each with its index.
    pub(super) fn fitting(&self) -> impl Iterator<Item = (usize, &'a Run, &Fit)> {
        let runs = self.runs.iter().zip(&self.fit_of_run).enumerate();
        runs.filter_map(|(index, (run, fit))| Some((index, run, self.fits[*fit].as_ref()?)))
    }

    pub(super) fn run(
        &self,
        scenario: Scenario,
        settings: Settings,
        progress: Progress<'_>,
    ) -> Outcome {
        let (pace, small_gpus) = match scenario {
            Scenario::Checkpoints => (
                Pace { stop_ms: NOTICE_MS, resume_ms: RESUME_MS, ..Pace::default() },
                settings.small_gpus,
            ),
            _ => (Pace::default(), 0),
        };
        let mut world = World::starting(self.origin_ms(), self.cluster.fabric.clone(), pace);
        let settle_ms = match scenario {
            Scenario::Fillers => usual_settle_ms(settings.warm_up_ms),
            Scenario::JobsOnly | Scenario::Leases | Scenario::Checkpoints => 0,
        };
        world.limit_planning(Limits {
            interval_ms: 0,
            quiet_interval_ms: QUIET_INTERVAL_MS,
            settle_ms,
        });
        let mut backlog =
            Backlog::new(self.arrivals(&mut world, small_gpus), self.cluster.gpus() as usize);
        let mut reported = 0;
        let mut report = |world: &World| {
            let ended = world.ended().len();
            if ended > reported {
                progress((ended - std::mem::replace(&mut reported, ended)) as u64);
            }
        };
        match scenario {
            Scenario::JobsOnly | Scenario::Checkpoints => {}
            Scenario::Fillers => {
                let warm_up_ms = settings.warm_up_ms;
                let spec = FillerSpec { warm_up_ms, settle_ms, ..filler(NOTICE_MS) };
                world.deploy(2 * WAITING_DELAY_MS, spec);
            }
            Scenario::Leases => {
                buyer::open_market(&mut world, settings.lease_price_micros, LEASE_NOTICE_MS);
            }
        }
        let mut outcome = Outcome::default();
        let length_ms = self.period.length_ms();
        let purchases_ms = (2 * WAITING_DELAY_MS..length_ms).step_by(HOUR_MS as usize);
        let mut purchases_ms = purchases_ms.filter(|_| scenario == Scenario::Leases).peekable();
        for end_ms in self.period.slice_ends_ms() {
            while let Some(at_ms) = purchases_ms.next_if(|at_ms| *at_ms <= end_ms) {
                advance(&mut world, &mut backlog, at_ms, &mut report);
                // No lease outlasts the period, so all billed time lies within it.
                let longest_ms = buyer::LONGEST_MS.min(length_ms - at_ms);
                buyer::buy_all(&mut world, buyer::Terms { longest_ms, shrinks: true });
            }
            advance(&mut world, &mut backlog, end_ms, &mut report);
            let [_, jobs_gpu_ms, ..] = world.cluster().gpu_time_ms();
            outcome.usage_gpu_ms.push([jobs_gpu_ms, world.served_gpu_ms()]);
        }
        outcome.preemptions = world.cluster().meta().evictions;
        backlog.submit_until(&mut world, u64::MAX, &mut report);
        report(&world);
        world.run(progress);
        progress((self.runs.len() - world.ended().len()) as u64);
        self.finish(&world, outcome)
    }

    /// When the simulation starts. Budgets need the real calendar.
    fn origin_ms(&self) -> u64 {
        if self.limits.is_some() { self.period.start_ms } else { START_MS }
    }

    /// The time from the start of the period until a run is submitted.
    fn after_ms(&self, run: &Run) -> u64 {
        match run.start_ms < self.period.start_ms {
            true => 0,
            false => run.ready_ms.checked_sub(self.period.start_ms).unwrap_or(WAITING_DELAY_MS),
        }
    }

    /// Creates the queues, and returns the jobs in the order of their arrival. Those with at most `small_gpus` save a
    /// checkpoint on notice.
    fn arrivals<'r>(
        &'r self,
        world: &mut World,
        small_gpus: u32,
    ) -> impl Iterator<Item = Arrival> + use<'r, 'a> {
        let (mut queues, mut users) = (BTreeMap::new(), BTreeMap::new());
        let mut runs: Vec<_> = self.fitting().collect();
        runs.sort_by_key(|(_, run, _)| self.after_ms(run));
        let imported = self.limits.map_or(&[][..], |limits| &limits.queues);
        imported.iter().for_each(|queue| world.ask_now(Command::SetQueue(queue.clone())));
        let limited = |run| self.limits?.queue_of(run);
        for (_, run, _) in runs.iter().filter(|(_, run, _)| limited(run).is_none()) {
            let name = format!(
                "partition-{}",
                queues.len().min(MAX_QUEUES.saturating_sub(imported.len()))
            );
            queues.entry(&run.partition).or_insert_with(|| {
                world.ask_now(Command::SetQueue(QueueSpec::named(&name)));
                name
            });
        }
        let start_ms = self.period.start_ms;
        runs.into_iter().map(move |(index, run, fit)| {
            let next = users.len();
            let account = self.limits.map(|_| &run.account);
            let user = *users.entry((&run.user, account)).or_insert(next);
            let done_ms = start_ms.saturating_sub(run.start_ms);
            let duration_ms = run.duration_ms.saturating_sub(done_ms).max(1);
            let saves = run.gpus <= small_gpus;
            let margin_ms = LIMIT_MARGIN_MS + if saves { RESUME_MS } else { 0 };
            let limit_ms = |ms: u64| ms.saturating_sub(done_ms).max(duration_ms + margin_ms);
            let resources = Resources { gpus: fit.worker_gpus, ..Resources::default() };
            let mut spec = JobSpec {
                name: index.to_string(),
                user: self
                    .limits
                    .map_or_else(|| format!("user-{user}"), |_| SiteLimits::user_of(run)),
                tenant: format!("tenant-{}", index / TENANT_JOBS),
                queue: limited(run).unwrap_or_else(|| &queues[&run.partition]).to_owned(),
                // A job under a budget needs a time limit.
                time_limit_ms: (run.limit_ms.map(limit_ms).filter(|ms| *ms <= MAX_LIMIT_MS))
                    .or(self.limits.map(|_| limit_ms(0).min(MAX_LIMIT_MS))),
                notice_ms: NOTICE_MS,
                shape: Shape { nodes: fit.filter.clone(), ..Shape::default() },
                ..plain(run.gpus / fit.worker_gpus, resources)
            };
            *spec.control.checkpoint_on_notice = saves.then_some(true);
            let group = (user, self.fit_of_run[index]);
            Arrival { after_ms: self.after_ms(run), group, spec, duration_ms }
        })
    }

    fn finish(&self, world: &World, mut outcome: Outcome) -> Outcome {
        outcome.failures = world.failures();
        outcome.waits_ms = vec![None; self.runs.len()];
        let completed = || world.ended().iter().filter(|job| job.state == JobState::Completed);
        for job in completed() {
            let index: usize = job.spec.name.parse().expect("jobs are named by their index");
            let run = &self.runs[index];
            let interruptions = u64::from(*job.interruptions);
            outcome.interruptions += interruptions;
            outcome.lost_gpu_ms += interruptions * (NOTICE_MS + RESUME_MS) * u64::from(run.gpus);
            // An interrupted job counts as if it had started so late that it ends at the same time.
            let start_ms = match interruptions {
                0 => job.bound_ms,
                _ => job.ended_ms.map(|ms| ms.saturating_sub(run.duration_ms)),
            };
            if let Some(after_ms) = run.ready_ms.checked_sub(self.period.start_ms) {
                outcome.waits_ms[index] =
                    start_ms.map(|ms| ms.saturating_sub(self.origin_ms() + after_ms));
            }
        }
        outcome.completed = completed().count();
        let incomplete = world.ended().len() - outcome.completed;
        if incomplete > 0 {
            outcome.failures.push(format!("{incomplete} jobs did not complete"));
        }
        let cluster = world.cluster();
        for record in cluster.commerce().billing(None, 0) {
            if let Fact::Time { gpu_ms, .. } = record.fact {
                outcome.leased_gpu_ms += gpu_ms;
            }
        }
        outcome.billed_micros =
            cluster.commerce().buyers().values().map(|buyer| buyer.ledger.micros()).sum();
        outcome.state_hash = cluster.state_hash();
        outcome
    }
}

/// Advances the simulation, and brings the cluster's clock and meters to the same instant.
fn advance(
    world: &mut World,
    backlog: &mut Backlog<impl Iterator<Item = Arrival>>,
    to_ms: u64,
    after_step: &mut dyn FnMut(&World),
) {
    backlog.submit_until(world, to_ms, after_step);
    world.advance_to(to_ms);
    world.ask_now(Command::Tick);
}
