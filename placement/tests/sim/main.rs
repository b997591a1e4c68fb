//! Checks the scheduler against docs/concepts/scheduling.md on random workloads in virtual time.
//!
//! The checker is written from that page. It reads the state's stored rows and shares no code with the planner. To run
//! workloads other than the default sample, set `ROWEN_WORKLOADS` to a range of seeds, such as `0..2000`.

#![expect(clippy::unwrap_used, reason = "test helpers fail the test by panicking")]

mod limits;
mod model;
mod oracle;
mod pools;
mod repairs;
mod restores;
mod roles;
mod rules;
mod sales;
mod settings;
mod teams;
mod twins;
mod workload;
mod world;

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
};

use crate::{
    rules::{Checker, Report},
    settings::QUEUE_FLAGS,
    world::World,
};

/// The workloads that run by default.
const SAMPLE: std::ops::Range<u64> = 0..200;
const LIMIT_SAMPLE: std::ops::Range<u64> = 0..40;
/// No greedy scheduler finds every packing, so these checks are not promises. Their violations are only counted. Each has
/// the number of workloads in `COUNTED` that miss it, which may only fall.
const PACKINGS: [(&str, usize); 9] = [
    (rules::GPUS_IDLE, 2),
    (rules::BEST_VICTIMS, 0),
    (twins::FILLERS, 0),
    (twins::ONE_ROLE, 0),
    (twins::HEAD, 0),
    (twins::GUESTS, 0),
    (twins::POWER, 0),
    (twins::IMPOSSIBLE, 0),
    (twins::RESTARTS_SOONEST, 3),
];
const COUNTED: std::ops::Range<u64> = 0..1_000;
const NO_PANIC: &str = "nothing panics";

#[test]
fn random_workloads_follow_the_rules() {
    let flags =
        QUEUE_FLAGS.iter().chain(&pools::FLAGS).map(|(flag, _)| *flag).chain(sales::flags());
    let rules = rules::ALL.into_iter().chain(sales::RULES).chain(pools::RULES);
    check(rules.chain([rules::PRESSED]).chain(repairs::rules()).chain(flags), |seed| {
        let mut checker = World::run(seed, workload::is_full(seed));
        sales::run(seed, &mut checker);
        pools::run(seed, &mut checker);
        repairs::run(seed, rowen_state::Cluster::newest(), &mut checker);
        checker
    });
}

#[test]
fn random_workloads_with_limits_follow_the_rules() {
    let flags = settings::LIMIT_FLAGS.iter().map(|(flag, _)| *flag);
    let rules = [limits::RUNNING, limits::BUDGET, limits::REJECTED].into_iter();
    check_in(seeds_or(LIMIT_SAMPLE), rules.chain(flags), World::run_with_limits);
}

#[test]
fn random_workloads_with_teams_follow_the_rules() {
    let rules = [
        limits::RUNNING,
        limits::BUDGET,
        limits::REJECTED,
        teams::SHARE,
        rules::BACKFILL,
        rules::GPUS_IDLE,
    ];
    check_in(seeds_or(LIMIT_SAMPLE), rules.into_iter(), World::run_with_teams);
}

#[cfg(rowen_chaos)]
#[test]
fn the_rules_catch_planted_bugs_in_limits() {
    use rowen_planted::Bug;
    if !is_alone("the_rules_catch_planted_bugs_in_limits") {
        return;
    }
    for (bug, rule) in [
        (Bug::RunningLimitIgnored, limits::RUNNING),
        (Bug::BudgetReservesNothing, limits::BUDGET),
        (Bug::LaterJobTakesSlot, rules::BACKFILL),
        (Bug::LaterJobTakesBudget, rules::BACKFILL),
    ] {
        rowen_planted::choose(Some(bug));
        let catches = |seed| World::run_with_limits(seed).report.violations.contains_key(rule);
        assert!((0..2_000).any(catches), "{bug:?} was not caught");
    }
}

#[test]
fn random_workloads_with_roles_follow_the_rules() {
    check(roles::RULES.into_iter(), |seed| {
        let mut checker = Checker::default();
        roles::run(seed, &mut checker);
        checker
    });
}

/// These workloads reach states that the default sample lacks.
#[test]
fn rare_states_follow_the_rules() {
    let with_roles = |seed| {
        let mut checker = Checker::default();
        roles::run(seed, &mut checker);
        checker
    };
    let with_sales = |seed| {
        let mut checker = Checker::default();
        sales::run(seed, &mut checker);
        checker
    };
    let with_twins = |seed| twins::run(seed, false, &mut Default::default());
    let all = [
        ("a preempted job has a replica in backoff", with_roles(5929)),
        ("a lease ends just before a reservation, beside extra replicas", with_roles(5423)),
        ("a time limit is about to return a queue to its guarantee", World::run(5377, false)),
        ("a replica crashes while another one has lost its node", with_twins(5307)),
        ("a replica without GPUs crashes while an exclusive job waits", with_twins(5596)),
        ("a guaranteed instance is shed", with_twins(5440)),
        ("a role without GPUs has shrunk before its job is requeued", with_roles(10444)),
        ("two replicas last ran on the same GPUs", with_twins(10115)),
        ("a borrower's replica crashes while a GPU-hour job waits", with_twins(11862)),
        ("a queue is at its limit while fillers are shed", with_twins(10461)),
        ("a booking returns cores to an evicted filler", with_twins(11556)),
        ("a job fits its guaranteed shape only on a model below its limit", with_twins(20717)),
        ("a power limit restricts a job that is confined to its shape", with_twins(31180)),
        ("only the largest role names a GPU model, and another has a limit", with_twins(40576)),
        ("a start stops an extra replica that a filler also outbids", with_roles(41334)),
        ("a queue that lends nothing waits for its own stopping job", World::run(20156, false)),
        ("a lease closes the last node of a replica without GPUs", with_twins(31003)),
        ("a replica crashes in a guaranteed shape that has an extra replica", with_twins(31817)),
        ("a replica crashes outside a guaranteed shape with an extra replica", with_twins(41054)),
        ("a queue is at its limit while an extra replica is shed", with_twins(41794)),
        ("a job can move only to GPUs that are being shed", with_twins(21224)),
        ("a job with roles may not borrow, but has a model's guarantee", with_twins(30305)),
        ("a GPU-hour job under a power limit fits only before a reservation", with_twins(31822)),
        ("a plan promotes an extra replica that it would also shed", with_twins(50737)),
        ("a replica's backoff ends while another job has no replacement", with_twins(678)),
        ("a replica could have preempted a job that has no replacement", with_twins(806)),
        ("at a limit, two replicas preempt those of one job", with_roles(700_359)),
        ("a lease costs more than its quote, and needs approval", with_sales(11455)),
        ("a GPU-hour job reclaims its guaranteed shape", twins::provisional::run(5362)),
        ("a declared job waits in a lease", twins::provisional::run(5498)),
    ];
    // A plan preempts a job that has waiting extra replicas, preempts a replica both for a limit and for a filler, or
    // reserves some of the GPUs of an extra replica.
    let extras =
        [387, 564, 831, 1500].map(|seed| ("a conflict with extra replicas", with_roles(seed)));
    let covered = [257, 636, 840, 952].map(|seed| {
        (
            "a later job could use the first one's guarantee",
            World::run(seed, workload::is_full(seed)),
        )
    });
    for (state, checker) in all.into_iter().chain(extras).chain(covered) {
        assert!(checker.report.violations.is_empty(), "{state}: {:?}", checker.report.violations);
    }
}

/// A planted bug applies to the whole process. This repeats a test in a process of its own, and returns true only there.
#[cfg(rowen_chaos)]
fn is_alone(test: &str) -> bool {
    let is_alone = std::env::var_os("ROWEN_PLANTS_BUGS").is_some();
    if !is_alone {
        let mut alone = std::process::Command::new(std::env::current_exe().unwrap());
        let output = alone.arg(test).env("ROWEN_PLANTS_BUGS", "1").output();
        let text = String::from_utf8(output.unwrap().stdout).unwrap();
        assert!(text.contains("ok. 1 passed"), "{text}");
    }
    is_alone
}

fn seeds() -> std::ops::Range<u64> {
    seeds_or(SAMPLE)
}

fn seeds_or(sample: std::ops::Range<u64>) -> std::ops::Range<u64> {
    std::env::var("ROWEN_WORKLOADS").map_or(sample, |range| {
        let (first, end) =
            range.split_once("..").expect("ROWEN_WORKLOADS is a range such as 0..2000");
        first.parse().unwrap()..end.parse().unwrap()
    })
}

fn check(expected: impl Iterator<Item = &'static str>, run: impl FnMut(u64) -> Checker) {
    check_in(seeds(), expected, run);
}

/// Fails if a workload breaks a promise, if the counted workloads miss more packings than before, or if a full sample never checks one of `expected`.
#[expect(clippy::print_stdout, reason = "the counts are the report of a test")]
fn check_in(
    seeds: std::ops::Range<u64>,
    expected: impl Iterator<Item = &'static str>,
    mut run: impl FnMut(u64) -> Checker,
) {
    let (mut counts, mut violations) =
        (BTreeMap::<&str, u64>::new(), BTreeMap::<&str, Vec<(u64, String)>>::new());
    for seed in seeds.clone() {
        let report =
            catch_unwind(AssertUnwindSafe(|| run(seed).report)).unwrap_or_else(|_| Report {
                violations: [(NO_PANIC, "see the message above".into())].into(),
                ..Report::default()
            });
        report
            .counts
            .into_iter()
            .for_each(|(name, count)| *counts.entry(name).or_default() += count);
        for (rule, text) in report.violations {
            violations.entry(rule).or_default().push((seed, text));
        }
    }
    counts.iter().for_each(|(name, count)| println!("{count:>9}  {name}"));
    for (packing, most) in PACKINGS {
        let Some(missed) = violations.get(packing) else { continue };
        println!("{:>9}  missed: {packing}", missed.len());
        if missed.iter().filter(|(seed, _)| COUNTED.contains(seed)).count() <= most {
            violations.remove(packing);
        }
    }
    let summary = violations.iter().map(|(rule, all)| {
        let seeds: Vec<u64> = all.iter().map(|(seed, _)| *seed).collect();
        let examples = all.iter().take(3).map(|(seed, text)| format!("\nseed {seed}: {text}"));
        format!("{rule}: violated by the seeds {seeds:?}{}", examples.collect::<String>())
    });
    assert!(violations.is_empty(), "\n{}", summary.collect::<Vec<_>>().join("\n\n"));
    if seeds.end - seeds.start >= SAMPLE.end {
        let expected: Vec<_> = expected.collect();
        let pressed = counts.get(rules::PRESSED).copied().unwrap_or(0);
        let is_enough =
            !expected.contains(&rules::PRESSED) || pressed * 2 >= seeds.end - seeds.start;
        assert!(is_enough, "only {pressed} workloads reach a limit or a guarantee");
        let unused: Vec<_> =
            expected.into_iter().filter(|name| !counts.contains_key(name)).collect();
        assert!(unused.is_empty(), "never checked, or never decisive: {unused:?}");
    }
}
