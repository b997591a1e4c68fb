//! Runs requests and batch lines through the real dispatcher in virtual time.
//!
//! Each seed generates a workload and one twin of it, whose change must not affect other buyers. `ROWEN_WORKLOADS=FROM..TO`
//! selects the seeds.

pub(crate) mod engine;
mod world;

use std::ops::Range;

use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use self::{
    engine::{Mode, TOKEN_MS},
    world::{BUSY_MS, Client, EARLY_BUYER, Results, Workload},
};

/// Buyers 0 and 1 have batches for one model, and buyer 2 for another. Buyers 3 and 4 send requests. A twin adds this one.
const NEWCOMER: u64 = 5;
/// How far a buyer's share of the tokens may be off, in percentage points. A run has only about 80 lines.
const TOLERANCE: u64 = 10;

type Twin = fn(Workload, &mut Random) -> bool;
const TWINS: [(&str, Twin); 9] = [
    ("batches", more_batches),
    ("files", more_files),
    ("no capacity", work_without_capacity),
    ("rejected", rejected_requests),
    ("bad instance", bad_instance),
    ("crash", crashing_request),
    ("interruption", interruption),
    ("burst", burst),
    ("abandoned", abandoned_requests),
];

#[test]
fn twins_agree() {
    let seeds = std::env::var("ROWEN_WORKLOADS").unwrap_or("0..18".into());
    let (from, to) = seeds.split_once("..").unwrap();
    let failed =
        Vec::from_iter((from.parse().unwrap()..to.parse().unwrap()).filter_map(|seed: u64| {
            let ((name, twin), random) = (TWINS[seed as usize % TWINS.len()], &mut Random(seed));
            (!twin(workload(random), random)).then_some((seed, name))
        }));
    assert!(failed.is_empty(), "replay a seed with ROWEN_WORKLOADS=FROM..TO: {failed:?}");
}

#[test]
fn a_workload_always_has_the_same_results() {
    let workload = Workload { faults: vec![(3_000, Mode::Hangs)], ..workload(&mut Random(1)) };
    assert_eq!(workload.run(), workload.run());
}

struct Random(u64);

impl Random {
    fn among(&mut self, range: Range<u64>) -> u64 {
        self.0 = xxh3_64(&self.0.to_le_bytes());
        range.start + self.0 % (range.end - range.start)
    }
}

fn body(model: &str, prompt: &str, tokens: u64) -> Value {
    json!({"model": model, "prompt": prompt, "max_tokens": tokens})
}

fn newcomer(at_ms: u64, body: Value) -> Client {
    Client { buyer: NEWCOMER, at_ms, body, events: usize::MAX, patience_ms: u64::MAX }
}

fn workload(random: &mut Random) -> Workload {
    let mut instances = vec![("main", random.among(4..7) as u32); random.among(3..5) as usize];
    instances.push(("other", 4));
    let weights = (0..=NEWCOMER).map(|_| random.among(1..4) as u32).collect();
    let batches = (0..)
        .zip(["main", "main", "other"])
        .map(|(buyer, model)| (buyer, body(model, "line", random.among(3..7)), usize::MAX))
        .chain([(
            EARLY_BUYER,
            body("main", "line", 1),
            (instances.len() - 1) * instances[0].1 as usize,
        )])
        .collect();
    let requests = (0..random.among(4..16)).map(|_| {
        let mut body = body(
            if random.among(0..5) == 0 { "other" } else { "main" },
            "chat",
            random.among(2..6),
        );
        body["stream"] = (random.among(0..2) == 0).into();
        body["service_tier"] = if random.among(0..5) == 0 { "flex" } else { "default" }.into();
        Client { buyer: random.among(3..5), ..newcomer(random.among(0..BUSY_MS), body) }
    });
    Workload {
        requests: requests.collect(),
        seed: random.0,
        weights,
        instances,
        batches,
        faults: Vec::new(),
        tokens_per_minute: None,
    }
}

/// Runs both workloads. Returns the results if every line and request of the first also succeeds in the second.
///
/// A flex request may always be refused.
fn unharmed(base: &Workload, twin: &Workload) -> Option<[Results; 2]> {
    let both = [base.run(), twin.run()];
    let is_sound = |it: &Results| {
        let mut answers = base.requests.iter().zip(&it.answered);
        !it.is_stuck
            && it.failed_lines.iter().all(|buyer| *buyer == NEWCOMER)
            && answers
                .all(|(client, is_answered)| *is_answered || client.body["service_tier"] == "flex")
    };
    both.iter().all(is_sound).then_some(both)
}

fn tokens(results: &Results, buyer: u64) -> u64 {
    results.tokens.get(&buyer).copied().unwrap_or(0)
}

fn is_shared_by_weight(workload: &Workload, results: &Results) -> bool {
    let percent = |a: u64, b: u64| 100 * a / (a + b).max(1);
    let expected = percent(workload.weights[0].into(), workload.weights[1].into());
    percent(tokens(results, 0), tokens(results, 1)).abs_diff(expected) <= TOLERANCE
}

/// Requests can reach other instances in a twin, and then stop other lines.
fn keeps_progress([before, after]: &[Results; 2]) -> bool {
    let sum = |it: &Results| it.tokens.values().sum::<u64>();
    sum(after) * 100 >= sum(before) * (100 - 2 * TOLERANCE)
}

fn more_batches(base: Workload, random: &mut Random) -> bool {
    let mut twin = base.clone();
    twin.batches.extend(
        ["main", "other"].map(|model| (NEWCOMER, body(model, "long", random.among(1..100)), 4)),
    );
    unharmed(&base, &twin).is_some()
}

fn more_files(base: Workload, random: &mut Random) -> bool {
    let mut twin = base.clone();
    twin.batches.extend(vec![base.batches[1].clone(); random.among(2..12) as usize]);
    unharmed(&base, &twin).is_some_and(|both| both.iter().all(|it| is_shared_by_weight(&base, it)))
}

fn work_without_capacity(base: Workload, random: &mut Random) -> bool {
    let mut twin = base.clone();
    for buyer in 0..=NEWCOMER {
        twin.batches.push((buyer, body("empty", "line", 3), usize::MAX));
        twin.requests
            .push(Client { buyer, ..newcomer(random.among(0..BUSY_MS), body("empty", "chat", 3)) });
    }
    unharmed(&base, &twin).is_some_and(|both| keeps_progress(&both))
}

fn rejected_requests(base: Workload, random: &mut Random) -> bool {
    let (mut twin, mut invalid) = (base.clone(), body("main", "invalid", 3));
    twin.batches.push((NEWCOMER, invalid.clone(), 20));
    invalid["n"] = random.among(1..9).into();
    twin.requests.extend((0..40).map(|_| newcomer(random.among(0..BUSY_MS), invalid.clone())));
    unharmed(&base, &twin).is_some_and(|both| {
        keeps_progress(&both)
            && is_shared_by_weight(&base, &both[1])
            && both[1].failed_instances == 0
    })
}

fn bad_instance(base: Workload, random: &mut Random) -> bool {
    let mut twin = base.clone();
    twin.instances.insert(0, base.instances[0]);
    let modes = [Mode::Fails, Mode::Hangs];
    twin.faults = (0..2)
        .map(|_| (random.among(0..BUSY_MS / 2), modes[random.among(0..2) as usize]))
        .collect();
    unharmed(&base, &twin).is_some_and(|[_, after]| after.failed_instances == 1)
}

fn crashing_request(mut base: Workload, random: &mut Random) -> bool {
    // A request that is on both instances when they crash cannot be told from the cause.
    base.requests.retain(|client| client.at_ms > BUSY_MS / 2);
    let (mut twin, crash) = (base.clone(), body("main", "crash", 3));
    match random.among(0..2) {
        0 => twin.requests.push(newcomer(random.among(0..BUSY_MS / 2), crash)),
        _ => twin.batches.push((NEWCOMER, crash, 1)),
    }
    unharmed(&base, &twin).is_some_and(|[_, after]| after.crashed_instances == 2)
}

fn interruption(mut base: Workload, random: &mut Random) -> bool {
    let mut stream = body("main", "document", 6);
    stream["stream"] = true.into();
    base.requests.extend((random.among(0..2) == 0).then(|| newcomer(0, stream.clone())));
    base.requests.push(newcomer(BUSY_MS / 2, stream));
    let (mut twin, events) = (base.clone(), random.among(1..6));
    twin.requests.last_mut().unwrap().events = events as usize;
    let [mut whole, part] = [base, twin].map(|it| it.run().bills[&NEWCOMER]);
    whole.output_tokens -= 6 - events;
    whole == part
}

/// Another buyer's long streams fill every slot. Requests within a share are served at once, as they are one by one.
fn burst(mut base: Workload, random: &mut Random) -> bool {
    let slots: u64 =
        base.instances.iter().filter(|it| it.0 == "main").map(|it| u64::from(it.1)).sum();
    let share = slots * u64::from(base.weights[NEWCOMER as usize])
        / u64::from(base.weights[NEWCOMER as usize] + base.weights[4]);
    let mut stream = body("main", "essay", 100);
    stream["stream"] = true.into();
    let streams =
        (0..slots + random.among(0..3)).map(|_| Client { buyer: 4, ..newcomer(0, stream.clone()) });
    (base.batches, base.requests) = (Vec::new(), streams.collect());
    let (at_ms, tokens) = (random.among(100..3_000), random.among(1..9));
    base.requests.push(newcomer(at_ms, body("main", "chat", tokens)));
    let mut twin = base.clone();
    twin.requests.extend((1..share).map(|_| newcomer(at_ms, body("main", "chat", tokens))));
    unharmed(&base, &twin).is_some()
}

/// A client that leaves just before each answer gets no more requests through its rate limit than one that waits.
fn abandoned_requests(mut base: Workload, random: &mut Random) -> bool {
    let tokens = random.among(30..60);
    base.tokens_per_minute = Some(3 * tokens);
    let request = |at: u64| newcomer(at * 8_000, body("other", "essay", tokens));
    (base.batches, base.requests) = (Vec::new(), (0..10).map(request).collect());
    let mut twin = base.clone();
    twin.requests.iter_mut().for_each(|client| client.patience_ms = (tokens - 1) * TOKEN_MS);
    let [waiting, leaving] = [base, twin].map(|it| it.run());
    waiting.admitted < 10
        && leaving.admitted <= waiting.admitted
        && leaving.bills[&NEWCOMER].output_tokens <= 10
}
