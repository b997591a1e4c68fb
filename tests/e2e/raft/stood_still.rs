//! Tests a machine that pauses for longer than the leader's lease, but not long enough to trigger an election.

use std::time::Duration;

use super::{
    common::{eventually, member},
    group::{Node, listen, small},
};

/// openraft rejects new entries if no majority has responded to the leader for this long.
const LEASE: Duration = Duration::from_secs(2);
/// Longer than the lease, but shorter than the lease plus the minimum election timeout.
const STILL: Duration = Duration::from_millis(2_200);

/// All three replicas run on one thread, so that they pause together.
#[tokio::test]
async fn a_leader_accepts_the_next_entry_after_a_pause() {
    let _slot = crate::rig::shared();
    let dir = tempfile::tempdir().unwrap();
    let (listeners, addrs): (Vec<_>, Vec<_>) = (0..3).map(|_| listen()).unzip();
    let mut nodes = Vec::new();
    for (id, listener) in (1..).zip(listeners) {
        let mut config = small(id, dir.path());
        (config.election_min_ms, config.election_max_ms) = (1_000, LEASE.as_millis() as u64);
        nodes.push(Node::start(config, listener).await);
    }
    let members = addrs.iter().zip(1..).map(|(addr, id)| member(id, addr)).collect();
    nodes[0].replica.initialize(members).await.unwrap();
    for round in 0.. {
        eventually("a leader", || nodes.iter().any(Node::is_ready_leader)).await;
        let leader = &nodes.iter().find(|node| node.is_ready_leader()).unwrap().replica;
        leader.propose(b"before".to_vec()).await.unwrap();
        let term = leader.metrics().term;
        std::thread::sleep(STILL);
        let proposed = leader.propose(b"after".to_vec()).await;
        if leader.metrics().term == term {
            proposed.unwrap();
            break;
        }
        assert!(round < 10, "each time it stood still there was a vote");
    }
    for node in nodes {
        node.stop().await;
    }
}
