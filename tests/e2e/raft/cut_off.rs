//! Tests pre-vote: a follower that returns from a long partition does not depose the leader, because it checks whether
//! it could win an election before it increments its term. Uses simulated time, disks and links.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use rowen_raft::{ReplicaId, sim::Wire};
use tokio::time::sleep;

use super::common::simulated_group;

/// A network that can isolate one replica.
#[derive(Default)]
struct Links {
    cut_off: Mutex<Option<ReplicaId>>,
}

impl Wire for Links {
    fn carry(&self, from: ReplicaId, to: ReplicaId) -> Vec<Duration> {
        let cut_off = *self.cut_off.lock().unwrap();
        let is_cut = cut_off.is_some_and(|cut_off| cut_off == from || cut_off == to);
        if is_cut { Vec::new() } else { vec![Duration::from_millis(1)] }
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_returning_from_a_partition_does_not_change_the_term() {
    let _slot = crate::rig::shared();
    let links = Arc::new(Links::default());
    let replicas = simulated_group(links.clone()).await;
    sleep(Duration::from_secs(2)).await;
    let terms = || replicas.iter().map(|replica| replica.metrics().term).collect::<Vec<_>>();
    let before = terms();
    assert!(before.iter().all(|term| *term == before[0]), "{before:?}");

    *links.cut_off.lock().unwrap() = Some(ReplicaId(3));
    sleep(Duration::from_secs(6)).await;
    assert_eq!(terms(), before, "ten elections that nobody heard of");
    *links.cut_off.lock().unwrap() = None;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(terms(), before);
    let index = replicas[0].propose(b"x".to_vec()).await.unwrap().index;
    replicas[2].wait_applied(index, Duration::from_secs(5)).await.unwrap();
    for replica in replicas {
        replica.shutdown().await;
    }
}
