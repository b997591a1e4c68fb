//! Runs workloads that combine all features of the planner, and compares their states with *twins*: copies with one
//! change that must not matter. This needs no second implementation of the rules, so it cannot share their mistakes.

mod compare;
mod features;
mod generate;
mod guests;
mod limits;
mod picture;
pub(super) mod provisional;
mod recovery;
mod sim;
mod sites;

use std::panic::{AssertUnwindSafe, catch_unwind};

use rowen_state::{Cluster, model::SERVED_VERSION};

use self::{features::Pairs, generate::Generator, sim::Sim};
use crate::{
    NO_PANIC, SAMPLE, check,
    rules::{Checker, PRESSED},
    seeds,
    workload::{GRACE_MS, Workload, is_full},
};

// The kinds of violations. Only the first three apply to a cluster during a rolling upgrade.
const ACCEPTED: &str = "apply accepts every decision";
const VERIFIED: &str = "the state passes verify";
const SETTLES: &str = "planning settles";
pub(crate) const FILLERS: &str = "fillers and extra replicas block no job";
const SPOT: &str = "spot leases block no job";
pub(crate) const ONE_ROLE: &str = "a job with one role is treated as its gang";
pub(crate) const HEAD: &str = "a head that fits into free cores changes nothing";
pub(crate) const IMPOSSIBLE: &str = "an impossible job delays no other";
const REPORTED: &str = "an impossible job is reported";
const NAMES: &str = "names change nothing for jobs";
const IDLE_NAMES: &str = "names do not decide who gets idle GPUs";
const CRASH: &str = "a crashed replica keeps its place";
const GUARANTEE: &str = "a borrower's head blocks no covered job";
pub(crate) const GUESTS: &str = "guest nodes delay no job";
const ONLY_FILLERS: &str = "guest nodes have only unprotected fillers";
const WARM_UP: &str = "an instance's warm-up fits into its guest's visit";
pub(crate) const POWER: &str = "a power limit delays no training";
const WITHIN_POWER: &str = "no preemptible work starts above a power limit";
const SHED: &str = "only preemptible work is shed, with its whole notice";
const HOME: &str = "a job restarts in its site";
const KEEPS: &str = "an interrupted job keeps its GPUs";
const KEEPS_LIMIT: &str = "an interrupted job keeps its part of the limits";
const RESTARTS: &str = "an interrupted job restarts if it has room";
const RESTARTS_FIRST: &str =
    "a job that could not have preempted an interrupted job does not delay it";
pub(crate) const RESTARTS_SOONEST: &str = "an interrupted job restarts as soon as it would alone";
const TWINS: [&str; 22] = [
    RESTARTS_SOONEST,
    KEEPS_LIMIT,
    KEEPS,
    RESTARTS,
    RESTARTS_FIRST,
    POWER,
    WITHIN_POWER,
    SHED,
    HOME,
    FILLERS,
    SPOT,
    ONE_ROLE,
    HEAD,
    IMPOSSIBLE,
    REPORTED,
    NAMES,
    IDLE_NAMES,
    CRASH,
    GUARANTEE,
    GUESTS,
    ONLY_FILLERS,
    WARM_UP,
];

const STEPS: u64 = 5;
/// The chance that a step interrupts a job, in a workload without long runs.
const RECOVERY_PERCENT: u64 = 20;

#[test]
fn random_workloads_agree_with_their_twins() {
    let mut pairs = Pairs::default();
    let expected = TWINS.into_iter().chain(recovery::cases()).chain([PRESSED]);
    check(expected, |seed| run(seed, is_full(seed), &mut pairs));
    println!("{pairs}");
    let missing = pairs.missing();
    assert!(seeds().count() < SAMPLE.count() || missing.is_empty(), "never combined: {missing:?}");
}

#[test]
fn random_workloads_with_limits_agree_with_their_twins() {
    let expected = [limits::INELIGIBLE, limits::OF_ROLES, limits::OF_PODS, limits::OVER_BUDGET];
    crate::check_in(crate::seeds_or(crate::LIMIT_SAMPLE), expected.into_iter(), |seed| {
        let (mut checker, mut generator) = (Checker::default(), Generator::new(seed));
        generator.job_limits = Some(Workload::new(seed.rotate_left(32) ^ 3));
        let mut compare = |sim: &Sim, generator: &mut Generator, checker: &mut Checker| {
            sim.verify(checker);
            compare::all(sim, generator, checker);
            limits::without_ineligible_jobs(sim, generator, checker);
        };
        simulate(
            generator,
            Sim::new(Cluster::newest(), seed.is_multiple_of(2)),
            &mut checker,
            &mut compare,
        );
        checker
    });
}

#[test]
fn provisional_attempts_delay_no_job() {
    check(provisional::RULES.into_iter(), provisional::run);
}

/// Version 6 selects apply's rules of release 0.5.0. The planner does not support them, so they only test the twin.
#[test]
fn the_recovery_twin_finds_the_faults_of_cluster_version_6() {
    let mut failed = [KEEPS, RESTARTS_FIRST].map(|kind| (kind, 0));
    let seeds = seeds().filter(|seed| generate::has_long_runs(*seed));
    for seed in seeds.clone() {
        let mut checker = Checker::default();
        let mut compare = |sim: &Sim, generator: &mut Generator, checker: &mut Checker| {
            recovery::check(sim, &mut generator.faults, checker);
        };
        simulate(
            Generator::new(seed),
            Sim::new(Cluster::at_version(6), false),
            &mut checker,
            &mut compare,
        );
        for (kind, count) in &mut failed {
            *count += u32::from(checker.report.violations.contains_key(kind));
        }
    }
    println!("violations in {} workloads: {failed:?}", seeds.count());
    let is_sample = crate::seeds().count() >= SAMPLE.count();
    assert!(!is_sample || failed.iter().all(|(_, count)| *count > 0), "{failed:?}");
}

#[cfg(rowen_chaos)]
#[test]
fn twins_catch_planted_bugs() {
    use rowen_planted::Bug;
    if !crate::is_alone("twins_catch_planted_bugs") {
        return;
    }
    for (bug, kind) in [
        (Bug::FillersKeepCores, FILLERS),
        (Bug::HeadNotCounted, REPORTED),
        (Bug::ReplicaLosesPlace, CRASH),
        (Bug::CoresBlockGuarantee, GUARANTEE),
        (Bug::QueuesByName, NAMES),
        (Bug::GuestRunsJobs, ONLY_FILLERS),
        (Bug::GuestEndIgnored, WARM_UP),
        (Bug::PowerIgnored, WITHIN_POWER),
    ] {
        rowen_planted::choose(Some(bug));
        let catches = |seed| {
            run(seed, is_full(seed), &mut Pairs::default()).report.violations.contains_key(kind)
        };
        assert!(SAMPLE.into_iter().any(catches), "{bug:?} was not caught");
    }
    rowen_planted::choose(Some(Bug::ProvisionalStopsLate));
    let catches =
        |seed| provisional::run(seed).report.violations.contains_key(provisional::ON_TIME);
    assert!(SAMPLE.into_iter().any(catches), "a late stop was not caught");
}

/// Runs one workload. The checker has the first violation of each kind.
pub(crate) fn run(seed: u64, is_full: bool, pairs: &mut Pairs) -> Checker {
    let mut checker = Checker::default();
    let has_twins = seed % 8 != 7;
    let cluster = if has_twins { Cluster::newest() } else { Cluster::at_version(SERVED_VERSION) };
    // The renamed twin doubles the cost of every command.
    let sim = Sim::new(cluster, seed.is_multiple_of(2));
    let mut compare = |sim: &Sim, generator: &mut Generator, checker: &mut Checker| {
        if has_twins {
            pairs.record(&sim.cluster);
            compare::all(sim, generator, checker);
            // A recovery takes many plans.
            if generate::has_long_runs(seed) || generator.faults.chance(RECOVERY_PERCENT) {
                recovery::check(sim, &mut generator.faults, checker);
            }
        }
    };
    // A planted bug can cause a panic after its violation, which must not be lost.
    let result = catch_unwind(AssertUnwindSafe(|| {
        let mut generator = Generator::new(seed);
        generator.pressure = is_full.then(|| Workload::new(seed.rotate_left(32) ^ 4));
        simulate(generator, sim, &mut checker, &mut compare)
    }));
    checker.check(NO_PANIC, result.is_ok(), || "see the message above".into());
    checker
}

/// Calls `compare` after each step in which planning has settled.
fn simulate(
    mut generator: Generator,
    mut sim: Sim,
    checker: &mut Checker,
    compare: &mut dyn FnMut(&Sim, &mut Generator, &mut Checker),
) {
    generator.set_up(&mut sim);
    for _ in 0..STEPS {
        generator.act(&mut sim);
        sim.decide(checker);
        sim.advance(generator.rng.pick(&[1, 1, 4]) * GRACE_MS);
        if sim.settle(checker) {
            checker.note_pressure(&sim.cluster);
            compare(&sim, &mut generator, checker);
        }
    }
    let is_silent = (0..4).any(|_| sim.decide(checker).is_empty());
    checker.check(SETTLES, is_silent, || picture::one("reasons keep changing", &sim.cluster));
    sim.verify(checker);
}
