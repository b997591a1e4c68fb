//! Cuts power to all three replicas at once under load, fifty times. Unsynced writes are randomly lost or torn, and
//! every acknowledged entry must be present exactly once afterward.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use super::{
    common::{eventually, member},
    group::{Node, listen, listen_again, small},
    recovering::tear,
};
use rowen_raft::{ProposeError, Replica, sim_disk::SimDisk};

const ROUNDS: u32 = 50;
const CLIENTS: u32 = 8;
/// A timeout that is much longer than any response takes, even from a replica that loses power.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long to verify that no leader is elected while at least two replicas are recovering.
const NO_LEADER: Duration = Duration::from_secs(1);

/// Three replicas on one simulated disk, so that they all lose power at the same moment.
struct Three {
    dir: tempfile::TempDir,
    disk: SimDisk,
    addrs: Vec<String>,
    nodes: Vec<Node>,
}

/// Statistics of a run. The test prints them, and checks that the interesting cases occurred.
#[derive(Default, Debug)]
struct Counts {
    answered: usize,
    /// Entries that survived without being acknowledged, because power failed between the sync and the reply.
    kept_unanswered: usize,
    /// Torn log tails, each of which prevented a replica from voting.
    torn: usize,
    /// Rounds in which at least two tails were torn, so that the operator had to set `accept_torn_tail`.
    operator: usize,
}

impl Three {
    async fn start() -> Three {
        let dir = tempfile::tempdir().unwrap();
        let (listeners, addrs): (Vec<_>, _) = (0..3).map(|_| listen()).unzip();
        let mut three = Three { dir, disk: SimDisk::new(17), addrs, nodes: Vec::new() };
        for (id, listener) in (1..).zip(listeners) {
            three.open(id, listener, false).await;
        }
        let members = three.addrs.iter().zip(1..).map(|(addr, id)| member(id, addr)).collect();
        three.nodes[0].replica.initialize(members).await.unwrap();
        eventually("a leader", || three.leader().is_some()).await;
        three.leader().unwrap().propose(b"first".to_vec()).await.unwrap();
        eventually("replicated", || three.nodes.iter().all(|node| node.keeper.len() == 1)).await;
        three
    }

    async fn open(&mut self, id: u64, listener: std::net::TcpListener, accept_torn_tail: bool) {
        let mut config = small(id, self.dir.path());
        (config.segment_bytes, config.accept_torn_tail) = (16 << 10, accept_torn_tail);
        // Use short timeouts, because the test needs many elections. Clients retry after a spurious election.
        (config.heartbeat_ms, config.election_min_ms, config.election_max_ms) = (50, 200, 400);
        let disk = Arc::new(self.disk.process());
        self.nodes.push(Node::start_on(config, listener, disk).await.unwrap());
    }

    async fn reopen(&mut self, accept_torn_tail: bool) {
        for node in std::mem::take(&mut self.nodes) {
            node.stop().await;
        }
        for id in 1..=3 {
            let listener = listen_again(&self.addrs[id as usize - 1]).await;
            self.open(id, listener, accept_torn_tail).await;
        }
    }

    fn leader(&self) -> Option<Replica> {
        let leader = self.nodes.iter().find(|node| node.is_ready_leader());
        leader.map(|node| node.replica.clone())
    }

    fn recovering(&self) -> usize {
        self.nodes.iter().filter(|node| node.replica.metrics().recovering).count()
    }

    /// Restarts the replicas. If too many are recovering to elect a leader, restarts them with `accept_torn_tail`.
    async fn come_back(&mut self, counts: &mut Counts) {
        self.reopen(false).await;
        let torn = self.recovering();
        counts.torn += torn;
        if torn < 2 {
            return eventually("a leader", || self.leader().is_some()).await;
        }
        let begun = Instant::now();
        while begun.elapsed() < NO_LEADER {
            assert!(self.leader().is_none(), "elected by replicas that forgot");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        counts.operator += 1;
        self.reopen(true).await;
        assert_eq!(self.recovering(), 0, "the operator's word gives the votes back");
        eventually("a leader", || self.leader().is_some()).await;
    }

    /// Proposes entries until the power fails, and returns the acknowledged entries.
    async fn load(&mut self, round: u32) -> Vec<Vec<u8>> {
        let answered = Arc::new(Mutex::new(Vec::new()));
        let is_cut = Arc::new(AtomicBool::new(false));
        let replicas: Vec<_> = self.nodes.iter().map(|node| node.replica.clone()).collect();
        let client = |client: u32| {
            let mut replicas = replicas.clone().into_iter().cycle();
            let mut leader = replicas.next().expect("three of them");
            let (answered, is_cut) = (Arc::clone(&answered), Arc::clone(&is_cut));
            let disk = self.disk.clone();
            tokio::spawn(async move {
                for number in 0.. {
                    // Pad the entry, so that writes span sectors and can be torn.
                    let mut entry = format!("{round}-{client}-{number}").into_bytes();
                    entry.resize(300, b'.');
                    let proposal = leader.propose(entry.clone());
                    match tokio::time::timeout(PATIENCE, proposal).await.expect("an answer") {
                        Ok(_) => answered.lock().unwrap().push(entry),
                        Err(ProposeError::Stopped(why)) => {
                            let is_cut = disk.is_dead() || is_cut.load(Ordering::Acquire);
                            assert!(is_cut, "a replica stopped while it had power: {why}");
                            break;
                        }
                        Err(_) => {
                            leader = replicas.next().expect("three of them");
                            tokio::time::sleep(Duration::from_millis(5)).await;
                        }
                    }
                }
            })
        };
        let clients: Vec<_> = (0..CLIENTS).map(client).collect();
        self.disk.die_after(40 + u64::from(round) * 197 % 900);
        let is_over = || self.disk.is_dead() || clients.iter().all(|client| client.is_finished());
        eventually("the power fails", is_over).await;
        is_cut.store(self.disk.is_dead(), Ordering::Release);
        self.disk.cut_power();
        // Stop the replicas, so that all pending proposals fail.
        for node in std::mem::take(&mut self.nodes) {
            node.stop().await;
        }
        for client in clients {
            client.await.unwrap();
        }
        std::mem::take(&mut *answered.lock().unwrap())
    }

    /// Commits a marker entry at the end of the log. Retries, because the leader can change on a busy machine.
    async fn mark(&self, round: u32) -> Vec<u8> {
        for attempt in 0.. {
            let mark = format!("mark-{round}-{attempt}").into_bytes();
            eventually("a leader", || self.leader().is_some()).await;
            let Some(leader) = self.leader() else { continue };
            if leader.propose(mark.clone()).await.is_ok() {
                return mark;
            }
        }
        unreachable!("it is tried again and again")
    }

    /// Checks that every replica has every acknowledged entry exactly once. Returns the number of client entries that
    /// survived without being acknowledged.
    async fn nothing_is_lost(&self, round: u32, answered: &BTreeSet<Vec<u8>>) -> usize {
        // An entry from the new leader makes every replica apply the whole log.
        let mark = self.mark(round).await;
        let has_mark = |node: &Node| node.keeper.entries().last() == Some(&mark);
        eventually("all have the end", || self.nodes.iter().all(has_mark)).await;
        let entries = self.nodes[0].keeper.entries();
        assert!(self.nodes.iter().all(|node| node.keeper.entries() == entries), "round {round}");
        let held: BTreeSet<_> = entries.iter().cloned().collect();
        let lost: Vec<_> = answered.difference(&held).collect();
        assert!(lost.is_empty(), "round {round} lost {} of {}", lost.len(), answered.len());
        assert_eq!(held.len(), entries.len(), "round {round}: an entry is there twice");
        held.difference(answered).filter(|entry| entry.len() == 300).count()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: needs fifty elections"]
async fn fifty_power_cuts_of_all_replicas_lose_no_acknowledged_entry() {
    let _slot = crate::rig::shared();
    let mut three = Three::start().await;
    let (mut answered, mut counts) = (BTreeSet::new(), Counts::default());
    for round in 0..ROUNDS {
        answered.extend(three.load(round).await);
        three.come_back(&mut counts).await;
        counts.kept_unanswered = three.nothing_is_lost(round, &answered).await;
    }
    counts.answered = answered.len();
    println!("{ROUNDS} power cuts of all three at once, 0 lost, 0 doubled: {counts:?}");
    assert!(counts.answered > 500, "there was load: {counts:?}");
    assert!(counts.torn > 0 && counts.kept_unanswered > 0, "the cuts came in between: {counts:?}");
    for node in three.nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_torn_tails_require_the_operators_override() {
    let _slot = crate::rig::shared();
    let mut three = Three::start().await;
    let before: BTreeSet<_> = three.nodes[0].keeper.entries().into_iter().collect();
    for number in 0..20 {
        let entry = format!("entry-{number}").into_bytes();
        let proposed = three.leader().unwrap().propose(entry).await;
        // Report the terms, because a higher term reveals an unexpected election.
        let terms: Vec<u64> = three.nodes.iter().map(|node| node.replica.metrics().term).collect();
        assert!(proposed.is_ok(), "{proposed:?} in terms {terms:?}");
    }
    for id in ["1", "2"] {
        tear(&three.disk, &three.dir.path().join(id).join("log"));
    }
    let mut counts = Counts::default();
    three.come_back(&mut counts).await;
    assert_eq!((counts.torn, counts.operator), (2, 1));
    three.nothing_is_lost(0, &before).await;
    // The override was needed for only one start.
    three.reopen(false).await;
    assert_eq!(three.recovering(), 0);
    eventually("a leader", || three.leader().is_some()).await;
    for node in three.nodes {
        node.stop().await;
    }
}
