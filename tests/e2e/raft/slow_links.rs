//! Tests a leader whose followers respond later than one heartbeat interval, as they do on busy or distant machines.
//! Uses simulated time, disks and links.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use rowen_raft::{ProposeError, Replica, ReplicaId, sim::Wire};
use tokio::time::sleep;

use super::common::simulated_group;

#[derive(Default)]
struct Links {
    round_trip_ms: AtomicU64,
    /// The number of messages to replica 2.
    sent: AtomicU64,
}

impl Wire for Links {
    fn carry(&self, _: ReplicaId, to: ReplicaId) -> Vec<Duration> {
        self.sent.fetch_add((to == ReplicaId(2)).into(), Relaxed);
        vec![Duration::from_millis(self.round_trip_ms.load(Relaxed) / 2)]
    }
}

/// Checks that the leader keeps its term, and whether it can read and write after a second on slow links.
async fn check(round_trip_ms: u64, expect: Result<(), ProposeError>) {
    let links = Arc::new(Links::default());
    let replicas = simulated_group(links.clone()).await;
    let (leader, term) = (&replicas[0], replicas[0].metrics().term);
    sleep(Duration::from_millis(200)).await;
    links.round_trip_ms.store(round_trip_ms, Relaxed);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(leader.read_index().await.map(drop), expect, "{round_trip_ms} ms");
    assert_eq!(leader.propose(b"x".to_vec()).await.map(drop), expect, "{round_trip_ms} ms");
    assert_eq!(leader.metrics().term, term);
    for replica in replicas {
        replica.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn followers_within_half_an_election_timeout_confirm_the_leader() {
    let _slot = crate::rig::shared();
    check(40, Ok(())).await;
    check(480, Ok(())).await;
    check(1_100, Err(ProposeError::NoQuorum)).await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_leader_sends_a_heartbeat_every_100_ms() {
    let _slot = crate::rig::shared();
    let links = Arc::new(Links::default());
    let replicas = simulated_group(links.clone()).await;
    sleep(Duration::from_millis(200)).await;
    links.sent.store(0, Relaxed);
    sleep(Duration::from_secs(1)).await;
    let sent = links.sent.load(Relaxed);
    assert!((9..=11).contains(&sent), "{sent} heartbeats in a second");
    for replica in replicas {
        replica.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_exited_leader_is_replaced_as_soon_as_its_lease_has_expired() {
    let _slot = crate::rig::shared();
    let replicas = simulated_group(Arc::new(Links::default())).await;
    let is_replaced = || replicas[1..].iter().any(|one| one.leadership().borrow().ready);
    sleep(Duration::from_secs(2)).await;
    replicas[0].shutdown().await;
    // The last heartbeat was at most 100 ms earlier.
    sleep(Duration::from_millis(890)).await;
    assert!(!is_replaced());
    sleep(Duration::from_millis(250)).await;
    assert!(is_replaced());
    futures::future::join_all(replicas[1..].iter().map(Replica::shutdown)).await;
}

#[tokio::test(start_paused = true)]
async fn a_resignation_in_favor_of_a_shorter_log_ends_in_an_election() {
    let _slot = crate::rig::shared();
    let links = Arc::new(Links::default());
    let replicas = simulated_group(links.clone()).await;
    replicas[2].shutdown().await;
    sleep(Duration::from_millis(200)).await;
    links.round_trip_ms.store(3_600_000, Relaxed);
    let write = replicas[0].propose(b"only here".to_vec());
    tokio::time::timeout(Duration::from_millis(50), write).await.unwrap_err();
    replicas[0].resign(ReplicaId(2)).await.unwrap();
    links.round_trip_ms.store(0, Relaxed);
    sleep(Duration::from_millis(2_800)).await;
    assert!(replicas.iter().all(|one| !one.leadership().borrow().is_leader));
    // The lost entry is resent after 3 s, which renews the follower's lease. Either replica can win after that.
    sleep(Duration::from_secs(5)).await;
    let leader = replicas[..2].iter().find(|one| one.leadership().borrow().ready).unwrap();
    leader.propose(b"again".to_vec()).await.unwrap();
    futures::future::join_all(replicas[..2].iter().map(Replica::shutdown)).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_has_resigned_skips_its_turn_only_for_three_timeouts() {
    let _slot = crate::rig::shared();
    for (successor_exits_ms, winner) in [(500, 2), (3_000, 0)] {
        let replicas = simulated_group(Arc::new(Links::default())).await;
        sleep(Duration::from_millis(200)).await;
        replicas[0].resign(ReplicaId(2)).await.unwrap();
        sleep(Duration::from_millis(successor_exits_ms)).await;
        replicas[1].shutdown().await;
        sleep(Duration::from_millis(1_400)).await;
        assert!(replicas[winner].leadership().borrow().ready, "{successor_exits_ms} ms");
        tokio::join!(replicas[0].shutdown(), replicas[2].shutdown());
    }
}
