//! Tests that random command sequences preserve every invariant, and that log replay and snapshots reproduce the state.
//!
//! A failure prints its seed. To run only that seed, use `ROWEN_SEED=n cargo xtask test-optimized --test sim random_sequences`.

mod checks;
mod coverage;
mod generator;
mod goodput;
mod hosting;
mod ledger;
mod old_log;
mod plans;
mod rng;
mod specs;
mod tasks;

use checks::Memory;
use coverage::Coverage;
use generator::{Generator, Step};
use rowen_state::{
    Cluster,
    model::{Outcome, READS_VERSION, check_audit, codec},
};

/// The default number of sequences. `.ci/long` sets `ROWEN_SEQUENCES` and `ROWEN_FIRST_SEQUENCE` to run others.
const SEQUENCES: u64 = 1_000;
/// The number of sequences that reaches even the rarest entries of [`WANTED`].
const COVERING: u64 = 10_000;
/// One sequence in so many is verified after each command, the others after each tenth.
const CLOSELY: u64 = 25;

/// What must have been reached at least once.
const WANTED: &[&str] = &[
    // How jobs live.
    "job: Queued -> Starting",
    "job: Queued -> Holding",
    "job: Queued -> Cancelled",
    "job: Holding -> Starting",
    "job: Holding -> Queued",
    "job: Holding -> Cancelled",
    "job: Starting -> Running",
    "job: Starting -> Completed",
    "job: Starting -> Stopping",
    "job: Running -> Completed",
    "job: Running -> Failed",
    "job: Running -> Queued",
    "job: Running -> Stopping",
    // How stopping ends.
    "after Cancelled: Cancelled",
    "after NodeDrained: Queued",
    "after NodeLost: Queued",
    "after Requeued: Queued",
    "after TaskFailed: Failed",
    "after TaskFailed: Queued",
    "after TimeLimit: Failed",
    "step: requeue at the time limit",
    "step: change dependencies",
    "step: a dependency cycle",
    "step: change the start time",
    "step: exclude nodes",
    "step: change attributes",
    "step: reduce the time limit",
    "step: submit with mail",
    "gang that lost a task waits for the others",
    // How fillers live.
    "instance over after: Evicted",
    "instance over after: NodeDrained",
    "instance over after: Redeployed",
    "instance over after: Withdrawn",
    "instance over after: itself",
    "filler backs off further",
    "filler gone",
    // Plans that fit, in part or not at all.
    "plan: some accepted",
    "plan: some accepted, with holds",
    "plan: some accepted, some rejected",
    "plan: none accepted, some rejected",
    "step: overlapping places",
    "step: places in two domains",
    "step: wrong count of places",
    "step: wrong size of a place",
    "step: GPUs that do not exist",
    "step: GPUs that are taken",
    "step: a node that does not exist",
    "step: a job that does not wait",
    "step: a hold without victims",
    "step: a victim that may not be evicted",
    "step: a victim on another node",
    "step: a victim named twice",
    "step: an instance that may not start",
    "step: growth that may not be",
    "step: take a cell back",
    "step: submit a shape",
    "gang stopped: Resized",
    "gang over after: Resized",
    "step: plan of an older state",
    "step: plan made twice",
    // Reports that are late or wrong.
    "step: report from another node",
    "step: report of a loss",
    "step: report of an old epoch",
    "step: report of no task",
    "step: report of what is over",
    "step: report out of order",
    // Nodes and replicas.
    "step: forget node",
    "step: forget a node that is heard",
    "step: admit replica",
    "step: remove replica",
    "step: raise version",
    "step: begin at the newest version",
    "step: first timing",
    "step: set timing",
    "step: the same timing",
    "step: settle timing",
    "step: settle another timing",
    "step: invalid timing",
    "step: submit a notebook",
    "step: deploy a small filler",
    "step: a share beyond 1000",
    "shares: of fillers and a gang on one GPU",
    "shares: a hold beside sharers",
    "shares: sharers evicted for a whole GPU",
    "step: set queue",
    "step: remove queue",
    "step: remove no queue",
    "step: invalid queue",
    "step: a queue below itself",
    "step: plan blind to limits",
    "step: reserve",
    "step: cancel reservation",
    "step: cancel no reservation",
    "step: invalid reservation",
    "window: new -> Planned",
    "window: Planned -> Open",
    "window: Open -> Planned",
    "window: Open -> Over",
    "window broken",
    "gang stopped: Reserved",
    "instance stopped: Reserved",
    "step: take a gang back",
    "step: raise without asking a replica",
    "step: raise to a version that is not next",
    "step: raise to a version of before",
    "fabric grown",
    "fabric shrunk",
    "step: fabric without a busy node",
    "step: invalid fabric",
    // Requests and refusals.
    "step: duplicate request",
    "step: expired request",
    "step: a clock in the future",
    "refused: Invalid",
    "refused: NotFound",
    "refused: Conflict",
    "refused: Exhausted",
    "refused: Expired",
];

/// What a sequence leaves behind.
struct Log {
    steps: Vec<(Step, Outcome)>,
    /// A snapshot, and how many steps it holds.
    snapshot: (usize, Vec<u8>),
    hash: u128,
}

fn run(seed: u64, coverage: &mut Coverage) -> Result<(), String> {
    let log = record(seed, READS_VERSION, coverage)?;
    let mut replayed = Cluster::new(1);
    replay(&mut replayed, &log.steps)?;
    same_hash("replay", replayed.state_hash(), log.hash)?;
    let (held, bytes) = log.snapshot;
    let mut restored = Cluster::from_snapshot(&bytes).map_err(|error| error.to_string())?;
    replay(&mut restored, &log.steps[held..])?;
    same_hash("snapshot and suffix", restored.state_hash(), log.hash)?;
    verified(&restored)
}

/// Runs a new sequence, checking each step.
fn record(seed: u64, newest_version: u32, coverage: &mut Coverage) -> Result<Log, String> {
    let mut generator = Generator::new(seed, newest_version);
    let mut cluster = Cluster::new(1);
    let (mut memory, mut elapsed) = (Memory::default(), ledger::Elapsed::default());
    let mut steps: Vec<(Step, Outcome)> = Vec::new();
    let mut first = generator.first_steps();
    let length = first.len() + generator.length();
    let snapshot_at = generator.rng().below(length as u64) as usize;
    let mut snapshot = (0, Vec::new());
    first.reverse();
    for number in 0..length {
        if number == snapshot_at {
            snapshot = (number, cluster.to_snapshot().map_err(|error| error.to_string())?);
        }
        let step = first.pop().unwrap_or_else(|| generator.next(&cluster, number));
        let before = cluster.clone();
        let outcome = cluster.apply(step.index, &step.entry);
        let mut checked = memory.check(&before, &step, &outcome, &cluster, coverage);
        elapsed.add(&before, &cluster);
        if seed.is_multiple_of(CLOSELY) || number.is_multiple_of(10) || number + 1 == length {
            checked =
                checked.and_then(|()| verified(&cluster)).and_then(|()| elapsed.check(&cluster));
        }
        checked.map_err(|error| {
            let (answer, effects) = (&outcome.answer, &outcome.effects);
            format!("{error}\nstep {number}: {step:?}\nanswer {answer:?}, effects {effects:?}")
        })?;
        generator.hear(&step, &outcome, &cluster);
        steps.push((step, outcome));
    }
    audited(&cluster, &steps)?;
    Ok(Log { steps, snapshot, hash: cluster.state_hash() })
}

/// The audit is an unbroken chain up to the line that the state knows as the last.
fn audited(cluster: &Cluster, steps: &[(Step, Outcome)]) -> Result<(), String> {
    let records = steps.iter().flat_map(|(_, outcome)| &outcome.records);
    let lines = records.filter(|record| record.key.starts_with(b"audit/"));
    let lines: Result<Vec<String>, _> = lines.map(|line| codec::decode(&line.value)).collect();
    let lines = lines.map_err(|error| error.to_string())?;
    let head = check_audit(lines.iter().map(String::as_str), Some(&cluster.audit_head().hex()));
    head.map(drop).map_err(|error| error.to_string())
}

fn replay(cluster: &mut Cluster, steps: &[(Step, Outcome)]) -> Result<(), String> {
    for (step, outcome) in steps {
        if cluster.apply(step.index, &step.entry) != *outcome {
            return Err(format!("replay of {step:?} gave something else than {outcome:?}"));
        }
    }
    Ok(())
}

fn same_hash(what: &str, found: u128, expected: u128) -> Result<(), String> {
    if found == expected {
        Ok(())
    } else {
        Err(format!("{what}: {found:032x}, not {expected:032x}"))
    }
}

fn verified(cluster: &Cluster) -> Result<(), String> {
    goodput::adds_up(cluster)?;
    cluster.verify().first().map_or(Ok(()), |violation| Err(violation.to_string()))
}

#[test]
fn random_sequences_keep_every_invariant() {
    let number = |name| Some(std::env::var(name).ok()?.parse::<u64>().expect("a number"));
    let one = number("ROWEN_SEED");
    let first = number("ROWEN_FIRST_SEQUENCE").unwrap_or(0);
    let count = number("ROWEN_SEQUENCES").unwrap_or(SEQUENCES);
    let seeds = one.map_or(first..first + count, |seed| seed..seed + 1);
    let some = |odd: u64| {
        let mut coverage = Coverage::default();
        for seed in seeds.clone().filter(|seed| seed % 2 == odd) {
            if let Err(error) = run(seed, &mut coverage) {
                panic!(
                    "seed {seed}: {error}\nagain: ROWEN_SEED={seed} cargo xtask test-optimized --test sim random_sequences"
                );
            }
        }
        coverage
    };
    let coverage = std::thread::scope(|scope| {
        let odd = scope.spawn(|| some(1));
        some(0).with(odd.join().unwrap())
    });
    println!("{coverage}");
    if seeds.end - seeds.start >= COVERING {
        assert_eq!(coverage.missing(WANTED), [""; 0], "never reached");
    }
}
