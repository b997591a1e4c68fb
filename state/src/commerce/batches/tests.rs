//! Tests fencing, billing, expiry and restores of batches.

use crate::{
    Cluster,
    command::{Command, Entry},
    commerce::{
        Commerce,
        batches::*,
        hosting::Hosting,
        market::{BuyerSpec, TokenCounts, TokenPrice, TokenRates, Trade},
    },
    model::KeyId,
    scheduler::{accounting::HOUR_MS, timing::Timing},
};

const FILE: u128 = 7;
const BATCH: u128 = 100;

fn apply(cluster: &mut Cluster, after_ms: u64, command: impl Into<Command>) {
    let (at_ms, command) = (cluster.now_ms() + after_ms, command.into());
    let entry = Entry { at_ms, principal: "test".into(), request: None, command };
    cluster.apply(cluster.applied() + 1, &entry).answer.unwrap().unwrap();
    assert!(cluster.verify().is_empty(), "{:?}", cluster.verify());
    let copy = Cluster::from_snapshot(&cluster.to_snapshot().unwrap()).unwrap();
    assert_eq!(copy.state_hash(), cluster.state_hash());
}

fn send(cluster: &mut Cluster, command: BatchCommand) {
    apply(cluster, 0, Hosting::Batch(command));
}

fn price(output_micros: u64, is_withdrawn: bool) -> Hosting {
    Hosting::SetPrice(TokenPrice {
        model: "m".into(),
        rates: TokenRates { output_micros, ..TokenRates::default() },
        flex_discount_basis_points: 5_000,
        from_ms: 0,
        is_withdrawn,
    })
}

/// A batch of four lines, which runner 1 has claimed. Each line costs one millionth of a dollar.
fn running() -> Cluster {
    let (mut cluster, tenant) = (Cluster::newest(), || "acme".to_owned());
    let c = &mut cluster;
    let buyer = BuyerSpec { tenant: tenant(), credit_micros: 9, kinds: Vec::new() };
    apply(c, 1, Command::Trade(Box::new(Trade::SetBuyer(buyer))));
    apply(c, 0, price(2_000_000, false));
    let (name, hint, settings) = ("app".into(), String::new(), Default::default());
    apply(c, 0, Hosting::CreateKey { tenant: tenant(), name, sha256: [1; 32], hint, settings });
    let input = Some(BatchInput { model: "m".into(), lines: 4, ..Default::default() });
    let file = BatchFile { id: FILE, tenant: tenant(), bytes: 1, input, ..Default::default() };
    send(c, BatchCommand::AddFile(BatchFile { runs: vec![(0, 1)], kept_ms: HOUR_MS, ..file }));
    let new = NewBatch { id: BATCH, key: KeyId(1), input_file: FILE, ..Default::default() };
    send(c, BatchCommand::Create(NewBatch { kept_ms: HOUR_MS, ..new }));
    send(c, BatchCommand::Claim { batch: BATCH, runner: 1 });
    cluster
}

/// Returns the amount that the buyer owes afterward.
fn commit(cluster: &mut Cluster, runner: u64, finished: u32, lines: &[u32]) -> i128 {
    let used = TokenCounts { output_tokens: lines.len() as u64, ..Default::default() };
    let segments = [(lines.to_vec(), 10), Default::default()];
    let commit = BatchCommit { batch: BATCH, runner, finished, segments, used, busy_ms: 1 };
    send(cluster, BatchCommand::Commit(commit));
    cluster.commerce.buyer_named("acme").unwrap().owes_micros()
}

fn status(cluster: &Cluster) -> &'static str {
    cluster.commerce.batches().get(BATCH).unwrap().status()
}

#[test]
fn each_line_is_billed_once_at_the_price_of_its_submission() {
    let c = &mut running();
    apply(c, 0, price(8_000_000, false));
    assert_eq!([commit(c, 1, 0, &[2]), commit(c, 1, 0, &[2])], [1, 1]);
    for invalid in [&[0, 2][..], &[0, 0], &[4], &[u32::MAX]] {
        assert_eq!(commit(c, 1, 1, invalid), 1);
    }
    send(c, BatchCommand::Claim { batch: BATCH, runner: 2 });
    assert_eq!(commit(c, 1, 1, &[0]), 1, "the first runner is fenced");
    assert_eq!((commit(c, 2, 1, &[3, 0, 1]), status(c)), (4, "completed"));
    assert_eq!(c.commerce.batches().files.get(BATCH + 1).unwrap().runs, [(1, 1), (2, 1)]);
}

#[test]
fn a_stopped_batch_keeps_its_results_and_ends_even_without_a_gateway() {
    for (after_ms, cause, expected) in [
        (0, Hosting::Batch(BatchCommand::Cancel(BATCH)).into(), "cancelled"),
        (0, Hosting::RevokeKey(KeyId(1)).into(), "failed"),
        (0, price(0, true).into(), "failed"),
        (24 * HOUR_MS, Command::Tick, "expired"),
    ] {
        let c = &mut running();
        apply(c, after_ms, cause);
        apply(c, 1, Command::Tick);
        assert_eq!((Commerce::runnable_batches(c).count(), commit(c, 1, 0, &[1])), (0, 1));
        apply(c, HOUR_MS, Command::Tick);
        assert_eq!((commit(c, 1, 1, &[2]), status(c)), (1, expected));
        assert_eq!(c.commerce.batches().files.get(BATCH + 1).unwrap().bytes, 10);
    }
}

#[test]
fn an_expired_file_stays_only_while_a_batch_reads_it() {
    let c = &mut running();
    let sweep = |c: &mut Cluster, after_ms| {
        apply(c, after_ms, Command::Tick);
        send(c, BatchCommand::ForgetFiles(vec![FILE, BATCH + 1, BATCH + 2]));
        c.commerce.batches().files.values().map(|file| file.id).collect::<Vec<_>>()
    };
    assert_eq!(sweep(c, HOUR_MS), [FILE]);
    commit(c, 1, 0, &[0, 1, 2, 3]);
    assert_eq!(sweep(c, HOUR_MS - 1), [BATCH + 1]);
    assert!(sweep(c, 1).is_empty());
}

#[test]
fn a_restore_pauses_a_batch_and_rejects_a_runner_that_is_ahead() {
    let timing =
        Timing { node_lease_ms: 10_000, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 1_000 };
    let c = &mut running().reincarnate("r:1", 7, timing, 10_000).0;
    apply(c, 1, Command::Tick);
    assert_eq!((Commerce::runnable_batches(c).count(), status(c)), (0, "in_progress"));
    assert_eq!(commit(c, 1, 2, &[2]), 0);
}

#[test]
fn the_forecast_divides_slots_between_buyers_before_batches() {
    let c = &mut running();
    let own = c.commerce.batches().get(BATCH).unwrap().clone();
    let alone_ms = forecast::shared_work_ms(c, &own);
    let rival = Batch { tenant: "birch".into(), ..own.clone() };
    for id in 1..=5 {
        c.commerce.hosted.batches.active.insert(id, Batch { id, ..rival.clone() });
    }
    assert_eq!([own, rival].map(|one| forecast::shared_work_ms(c, &one) / alone_ms), [2, 6]);
}

#[test]
fn a_batch_without_funds_waits_for_them_until_it_expires() {
    let c = &mut running();
    for (micros, reason) in [(9, None), (10, Some("insufficient_quota"))] {
        send(c, BatchCommand::AwaitFunds { batch: BATCH, micros });
        assert_eq!(c.commerce.batches().get(BATCH).unwrap().wait_reason(c), reason);
    }
    apply(c, 24 * HOUR_MS, Command::Tick);
    assert_eq!(
        (status(c), c.commerce.batches().get(BATCH).unwrap().wait_reason(c)),
        ("finalizing", None)
    );
}

#[test]
fn only_the_first_store_is_adopted() {
    let c = &mut running();
    [5, 6].into_iter().for_each(|id| send(c, BatchCommand::AdoptStore(id)));
    assert_eq!(*c.meta().batch_store, 5);
}
