//! The twin for section 9 of docs/concepts/scheduling.md. It adds a job that starts provisionally, and then runs the
//! cluster with and without that job's declaration until a waiting job starts.

use rowen_placement::{explain, planned_starts};
use rowen_state::{
    Cluster,
    commerce::Commerce,
    model::JobId,
    scheduler::{
        jobs::{Job, JobSpec, JobState, MAX_INTERRUPTIONS, Resources},
        nodes::StopReason,
    },
};

use super::{generate::Generator, picture, sim::Sim, simulate};
use crate::{
    rules::Checker,
    workload::{GRACE_MS, MINUTE_MS, Workload},
};

const ONE_GRACE: &str = "a provisional attempt delays a job by at most its grace period";
pub(super) const ON_TIME: &str =
    "a provisional attempt never delays the reserved job past its expected start";
const DECLARED: &str = "only a declared job runs provisionally, a bounded number of times";
const FOR_TRAINING: &str = "only training with GPUs preempts a provisional attempt";
const AT_LIMITS: &str = "a reserved job starts after the time limits in its way";
const EARLY: &str = "a reserved job starts early";
pub(super) const RULES: [&str; 6] = [ONE_GRACE, ON_TIME, DECLARED, FOR_TRAINING, AT_LIMITS, EARLY];

/// The most pairs of jobs that are tried in one state.
const PROBES: usize = 3;
/// Longer than any time limit.
const HORIZON_MS: u64 = 45 * MINUTE_MS;

/// Runs one workload in which some jobs save a checkpoint on notice.
pub(crate) fn run(seed: u64) -> Checker {
    let mut checker = Checker::default();
    let mut generator = Generator::new(seed);
    generator.declarations = Some(Workload::new(seed.rotate_left(32) ^ 3));
    let mut compare = |sim: &Sim, generator: &mut Generator, checker: &mut Checker| {
        check_state(&sim.cluster, checker);
        (0..PROBES).find_map(|_| {
            let jobs = [generator.gang(), generator.gang()];
            with_provisional(sim, jobs, &mut generator.faults, checker)
        });
    };
    simulate(generator, Sim::new(Cluster::newest(), false), &mut checker, &mut compare);
    checker
}

/// Declares half of the jobs that can save a checkpoint, and lengthens the others, so that GPUs stay idle for reservations.
pub(super) fn declare(spec: &mut JobSpec, rng: &mut Workload) {
    if spec.roles().is_none() && spec.gpus() > 0 && rng.chance(50) {
        *spec.control.checkpoint_on_notice = Some(true);
    }
    if rng.chance(80) {
        spec.time_limit_ms = Some(rng.pick(&[15, 20, 30]) * MINUTE_MS);
    }
}

fn check_state(cluster: &Cluster, checker: &mut Checker) {
    for job in cluster.jobs().values().filter(|job| job.provisional_for(cluster).is_some()) {
        let show = || picture::one(&format!("job {}", job.id), cluster);
        let is_bounded = *job.interruptions <= MAX_INTERRUPTIONS;
        checker.check(DECLARED, job.spec.saves_on_notice() && is_bounded, show);
        if let Some(StopReason::Evicted { by }) = job.stopping {
            let by = cluster.jobs().get(by).and_then(|by| cluster.jobs().get(by.whole()));
            let is_training =
                |by: &Job| by.spec.gpus() > 0 && !Commerce::yields_to_training(cluster, &by.spec);
            // Every job can reclaim its queue's guaranteed shape.
            let own = job.allocation.and_then(|id| cluster.allocations().get(id));
            let reclaims = |by: &Job| {
                own.is_some_and(|own| {
                    own.nodes().any(|node| {
                        cluster.is_home(&by.spec.queue, node)
                            && !cluster.is_home(&job.spec.queue, node)
                    })
                })
            };
            checker.check(FOR_TRAINING, by.is_none_or(|by| is_training(by) || reclaims(by)), show);
        }
    }
}

/// Returns `None` if the small job does not start provisionally.
fn with_provisional(
    sim: &Sim,
    [mut large, mut small]: [JobSpec; 2],
    rng: &mut Workload,
    checker: &mut Checker,
) -> Option<()> {
    let mut without = sim.fork();
    if rng.chance(80) {
        let nodes =
            sim.cluster.nodes().values().filter(|node| node.takes_jobs() && node.schedulable());
        let nodes = nodes.filter(|node| !node.gpus.is_empty()).count() as u32;
        large.workers =
            nodes.saturating_sub(rng.pick(&[0, 0, 1, 2])).next_multiple_of(large.shape.step());
        large.resources = Resources { gpus: 4, gpu_model: None, ..large.resources };
        (large.tenant, large.required) = ("lab".into(), None);
        without.submit(&large);
        without.settle(checker).then_some(())?;
    }
    if rng.chance(70) {
        small.queue = large.queue;
        small.user = large.user;
    }
    (small.tenant, small.workers, small.priority) = ("lab".into(), small.shape.step(), 0);
    small.resources.gpus = small.resources.gpus.max(1);
    small.time_limit_ms = rng.chance(50).then_some(2 * HORIZON_MS);
    small.notice_ms = rng.pick(&[1, 4]) * GRACE_MS;
    let mut with = without.fork();
    let id = without.submit(&small)?;
    *small.control.checkpoint_on_notice = Some(true);
    with.submit(&small)?;
    with.settle(checker).then_some(())?;
    let hold = with.job(id).hold.as_ref().and_then(|hold| *hold.provisional_for);
    let reserved = with.job(id).provisional_for(&with.cluster).or(hold)?;
    without.settle(checker).then_some(())?;
    let (expected, start) = (planned_starts(&without.cluster), with.fork());

    // Once a job is placed differently, later jobs can differ for harmless reasons. So only the first one is compared.
    let awaits = without.cluster.jobs().values().filter(|job| {
        job.state == JobState::Queued && without.cluster.awaited(&job.spec).is_some()
    });
    let waiting: Vec<JobId> = without.cluster.queue().chain(awaits).map(|job| job.id).collect();
    let is_early = rng.chance(50);
    let mut step = |sims: &mut [&mut Sim], checker: &mut Checker| {
        // Extra replicas can differ, because the attempt preempts them.
        let running = start
            .cluster
            .jobs()
            .values()
            .filter(|job| job.running_ms.is_some() && job.id != id && !job.spec.is_extra());
        let ending: Vec<JobId> =
            running.map(|job| job.id).filter(|_| is_early && rng.chance(10)).collect();
        sims.iter_mut().all(|sim| {
            sim.advance(GRACE_MS);
            for id in &ending {
                let own = sim.cluster.jobs().get(*id).and_then(|job| job.allocation);
                if let Some(own) = own.and_then(|own| sim.cluster.allocations().get(own)).cloned() {
                    sim.exit(&own, 0);
                }
            }
            let is_settled = sim.settle(checker);
            check_state(&sim.cluster, checker);
            is_settled
        })
    };
    let (first, before) = loop {
        let before = [without.cluster.clone(), with.cluster.clone()];
        (before[0].now_ms() < sim.cluster.now_ms() + HORIZON_MS).then_some(())?;
        step(&mut [&mut without, &mut with], checker).then_some(())?;
        let has_started = |id: &&JobId| has_started(&without, &start, **id);
        if let Some(first) = waiting.iter().find(has_started) {
            break (*first, before);
        }
    };
    (!has_started(&without, &start, id) && without.job(id).hold.is_none()).then_some(())?;
    // The attempt's usage changes fair shares, and with them the scheduling order.
    let order = |cluster: &Cluster| {
        let mut all: Vec<_> = cluster.queue().filter(|job| job.id != id).collect();
        all.sort_by_cached_key(|job| explain(cluster, job).queue_position);
        all.into_iter().map(|job| job.id).collect::<Vec<_>>()
    };
    let owner = |job: &Job| (job.spec.queue.clone(), job.spec.user.clone());
    let root = |job: &Job| with.cluster.queue_line(&job.spec.queue).last().map(|queue| queue.id);
    let own = before[0].jobs().get(first)?;
    let overtakes = |job: &Job| {
        let is_placed = has_started(&with, &start, job.id) || with.job(job.id).hold.is_some();
        owner(job) != owner(own) && root(own) == root(with.job(id)) && is_placed
    };
    let is_overtaken = before[1].queue().filter(|job| job.id != id).any(overtakes);
    (order(&before[0]) == order(&before[1]) && !is_overtaken).then_some(())?;
    // A job that is billed by the GPU-hour preempts nothing.
    (!Commerce::yields_to_training(&before[0], &own.spec)).then_some(())?;
    // A job that follows it in that order must wait for it, as for any other job.
    let is_ordinary =
        with.job(id).allocation.is_some() && with.job(id).provisional_for(&with.cluster).is_none();
    (first == reserved || !is_ordinary).then_some(())?;

    let (twin_ms, then) = (without.cluster.now_ms(), with.fork());
    let declared = with.cluster.jobs().values().filter(|job| job.spec.saves_on_notice());
    let grace_ms = declared.map(|job| job.spec.notice_ms).max()?;
    while !has_started(&with, &start, first) && with.cluster.now_ms() <= twin_ms + grace_ms {
        with.advance(GRACE_MS);
        with.settle(checker).then_some(())?;
    }
    // A replica's job can reach its `below_min` during the grace period.
    with.cluster.jobs().get(first)?;
    let start_ms = with.cluster.now_ms();
    let show = || {
        let title = format!(
            "job {id} delays job {first} from {twin_ms} to {start_ms}; the last state is the twin's"
        );
        picture::story(&title, &[&start.cluster, &then.cluster, &with.cluster, &without.cluster])
    };
    checker.check(ONE_GRACE, start_ms <= twin_ms + grace_ms, show);
    // The expected start can move without the attempt, too.
    let expected = [&expected, &planned_starts(&before[0])].map(|all| Some(all.get(&first)?.by_ms));
    if let [Some(at_first_ms), at_last_ms] = expected
        && let by_ms = at_first_ms.max(at_last_ms.unwrap_or(0))
        && first == reserved
        && twin_ms <= by_ms
    {
        // The clock advances in steps.
        checker.check(ON_TIME, start_ms < by_ms + GRACE_MS, show);
        checker.count(if twin_ms + 2 * GRACE_MS < by_ms { EARLY } else { AT_LIMITS });
    }
    Some(())
}

/// Whether a job has had an ordinary attempt since the state `since`.
fn has_started(sim: &Sim, since: &Sim, id: JobId) -> bool {
    let attempts = |sim: &Sim| {
        let rows = sim.cluster.jobs().get(id).into_iter().chain(sim.cluster.tasks_of(id));
        rows.filter(|row| row.provisional_for(&sim.cluster).is_none())
            .map(|row| row.attempt)
            .sum::<u32>()
    };
    attempts(sim) > attempts(since)
}
