//! Tests a leader whose followers respond later than one heartbeat interval, as they do on busy or distant machines.
//! Uses simulated time, disks and links.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use rowen_raft::{ProposeError, ReplicaId, sim::Wire};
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
async fn followers_that_could_elect_a_leader_can_confirm_it() {
    let _slot = crate::rig::shared();
    check(40, Ok(())).await;
    check(140, Ok(())).await;
    // A vote would time out, too.
    check(160, Err(ProposeError::NoQuorum)).await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_leader_sends_a_heartbeat_every_50_ms() {
    let _slot = crate::rig::shared();
    let links = Arc::new(Links::default());
    let replicas = simulated_group(links.clone()).await;
    sleep(Duration::from_millis(200)).await;
    links.sent.store(0, Relaxed);
    sleep(Duration::from_secs(1)).await;
    let sent = links.sent.load(Relaxed);
    assert!((19..=21).contains(&sent), "{sent} heartbeats in a second");
    for replica in replicas {
        replica.shutdown().await;
    }
}
