//! Tests three replicas over loopback TCP: election, replication, failover after the leader stops, and catch-up of a
//! lagging replica by snapshot, including its archive.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use super::common::{Keeper, config, eventually, member};
use rowen_raft::{
    ClusterId, OpenError, ProposeError, Replica, ReplicaConfig, ReplicaId, dial_tcp,
    disk::{Disk, RealDisk},
};
use tokio::{net::TcpListener, runtime::Runtime};
use tonic::transport::server::TcpIncoming;

/// A replica with its gRPC server.
pub(crate) struct Node {
    pub(crate) replica: Replica,
    pub(crate) keeper: Keeper,
    /// A separate runtime, so that stopping it closes the connections, as a process exit would.
    server: Runtime,
}

impl Node {
    /// Opens a replica and serves it on `listener`.
    pub(crate) async fn start(config: ReplicaConfig, listener: std::net::TcpListener) -> Node {
        Node::start_on(config, listener, Arc::new(RealDisk::default())).await.unwrap()
    }

    /// Like [`Node::start`], on the given disk.
    pub(crate) async fn start_on(
        config: ReplicaConfig,
        listener: std::net::TcpListener,
        disk: Arc<dyn Disk>,
    ) -> Result<Node, OpenError> {
        let keeper = Keeper::default();
        let replica = Replica::open_on(config, keeper.clone(), disk, dial_tcp()).await?;
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let server = builder.worker_threads(1).enable_all().build().unwrap();
        let router = tonic::transport::Server::builder().add_service(replica.service());
        server.spawn(async move {
            listener.set_nonblocking(true).unwrap();
            let listener = TcpListener::from_std(listener).unwrap();
            let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
            router.serve_with_incoming(incoming).await.unwrap();
        });
        Ok(Node { replica, keeper, server })
    }

    /// Stops the server and the replica.
    pub(crate) async fn stop(self) {
        self.replica.shutdown().await;
        self.server.shutdown_background();
    }

    pub(crate) fn is_ready_leader(&self) -> bool {
        self.replica.leadership().borrow().ready
    }
}

/// Returns a listener on a free port, and its address.
pub(crate) fn listen() -> (std::net::TcpListener, String) {
    let listener = std::net::TcpListener::bind(crate::rig::free_addr()).unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    (listener, addr)
}

/// Listens on the address of a stopped replica, retrying until the address is free.
pub(crate) async fn listen_again(addr: &str) -> std::net::TcpListener {
    for _ in 0..250 {
        if let Ok(listener) = std::net::TcpListener::bind(addr) {
            return listener;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("{addr} does not come free");
}

struct Group {
    nodes: Vec<Option<Node>>,
    addrs: Vec<String>,
    dir: tempfile::TempDir,
}

/// Returns a configuration with frequent snapshots and a short log, so that a replica that was offline needs a
/// snapshot. The election timeout is long, so that a busy machine is not mistaken for a failed one.
pub(crate) fn small(id: u64, dir: &Path) -> ReplicaConfig {
    let mut config = config(id, &dir.join(id.to_string()));
    (config.heartbeat_ms, config.election_min_ms, config.election_max_ms) = (100, 700, 1_000);
    (config.snapshot_every, config.keep_log, config.segment_bytes) = (200, 10, 256 << 10);
    config.archive_period_entries = 100;
    config
}

impl Group {
    async fn start() -> Group {
        let dir = tempfile::tempdir().unwrap();
        let (mut nodes, mut addrs) = (Vec::new(), Vec::new());
        for id in 1..=3 {
            let (listener, addr) = listen();
            nodes.push(Some(Node::start(small(id, dir.path()), listener).await));
            addrs.push(addr);
        }
        let members = addrs.iter().zip(1..).map(|(addr, id)| member(id, addr)).collect();
        nodes[0].as_ref().unwrap().replica.initialize(members).await.unwrap();
        Group { nodes, addrs, dir }
    }

    fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().flatten()
    }

    fn node(&self, position: usize) -> &Node {
        self.nodes[position].as_ref().unwrap()
    }

    async fn leader(&self) -> usize {
        let find = || {
            let is_leader = |node: &Option<Node>| node.as_ref().is_some_and(Node::is_ready_leader);
            self.nodes.iter().position(is_leader)
        };
        eventually("a leader", || find().is_some()).await;
        find().unwrap()
    }

    async fn stop(&mut self, position: usize) {
        self.nodes[position].take().unwrap().stop().await;
    }

    async fn stop_all(&mut self) {
        for node in self.nodes.drain(..).flatten() {
            node.stop().await;
        }
    }

    async fn restart(&mut self, position: usize) {
        let listener = listen_again(&self.addrs[position]).await;
        let config = small(position as u64 + 1, self.dir.path());
        self.nodes[position] = Some(Node::start(config, listener).await);
    }

    /// Commits entries, following leader changes.
    async fn propose(&self, label: &str, count: usize, bytes: usize) {
        let mut leader = self.leader().await;
        for number in 0..count {
            let mut entry = format!("{label}-{number}").into_bytes();
            entry.resize(entry.len().max(bytes), b'.');
            loop {
                match self.node(leader).replica.propose(entry.clone()).await {
                    Ok(_) => break,
                    Err(ProposeError::NotLeader { .. }) => leader = self.leader().await,
                    Err(error) => panic!("{error}"),
                }
            }
        }
    }

    async fn all_hold(&self, count: usize) {
        let holds = || self.running().all(|node| node.keeper.len() == count);
        eventually(&format!("{count} entries everywhere"), holds).await;
        let entries = self.running().next().unwrap().keeper.entries();
        assert!(self.running().all(|node| node.keeper.entries() == entries));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_elects_a_leader_replicates_and_fails_over() {
    let _slot = crate::rig::shared();
    let mut group = Group::start().await;
    group.propose("first", 50, 0).await;
    group.all_hold(50).await;
    let leader = group.leader().await;

    let follower = group.node((leader + 1) % 3);
    let refused = follower.replica.propose(b"x".to_vec()).await;
    let leads = member(leader as u64 + 1, &group.addrs[leader]);
    assert_eq!(refused, Err(ProposeError::NotLeader { leader: Some(leads.clone()) }));
    let refused = follower.replica.read_index().await;
    assert_eq!(refused, Err(ProposeError::NotLeader { leader: Some(leads) }));
    assert!(group.node(leader).replica.read_index().await.is_ok());
    assert_eq!(follower.replica.metrics().members.len(), 3);

    let start = Instant::now();
    group.stop(leader).await;
    let next = group.leader().await;
    println!("a new leader was ready {:?} after the old one stopped", start.elapsed());
    assert_ne!(next, leader);
    group.propose("second", 50, 0).await;
    group.all_hold(100).await;
    group.restart(leader).await;
    group.all_hold(100).await;

    let target = (group.leader().await + 1) % 3;
    let old = group.leader().await;
    // A transfer to the leader itself must not interrupt writes.
    let replica = &group.node(old).replica;
    replica.transfer_leadership(replica.id()).await.unwrap();
    replica.propose(b"still leading".to_vec()).await.unwrap();
    let to = ReplicaId(target as u64 + 1);
    group.node(old).replica.transfer_leadership(to).await.unwrap();
    eventually("leadership transferred", || group.node(target).is_ready_leader()).await;
    group.propose("third", 9, 0).await;
    group.all_hold(110).await;
    assert!(group.running().all(|node| node.replica.failed().borrow().is_none()));
    group.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_replica_catches_up_by_snapshot() {
    let _slot = crate::rig::shared();
    let mut group = Group::start().await;
    group.propose("first", 20, 0).await;
    group.all_hold(20).await;
    let away = (group.leader().await + 1) % 3;
    group.stop(away).await;
    // Write about 3 MiB of state, so that the snapshot is sent in several chunks.
    group.propose("missed", 600, 5_000).await;
    let leader = group.leader().await;
    let purged = || group.node(leader).replica.metrics().purged > Some(400);
    eventually("the log is purged", purged).await;

    group.restart(away).await;
    group.all_hold(620).await;
    let node = group.node(away);
    assert!(node.keeper.restored() > 0, "caught up by snapshot");
    eventually("the archive is whole", || {
        let archive = node.replica.archive();
        !archive.has_gap().unwrap() && archive.scan(b"entry/").unwrap().count() == 620
    })
    .await;
    group.propose("after", 20, 0).await;
    group.all_hold(640).await;
    group.stop(away).await;
    group.restart(away).await;
    group.all_hold(640).await;
    group.stop_all().await;
}

/// A replica loses its disk and bootstraps a new cluster with its old address and ID. It has lost the entries that it
/// acknowledged, so it must not acknowledge entries or vote in its old group.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebootstrapped_replica_does_not_count_toward_its_old_quorum() {
    let _slot = crate::rig::shared();
    let mut group = Group::start().await;
    group.propose("kept", 20, 0).await;
    group.all_hold(20).await;
    let leader = group.leader().await;
    let (emptied, away) = ((leader + 1) % 3, (leader + 2) % 3);
    group.stop(emptied).await;
    let id = emptied as u64 + 1;
    std::fs::remove_dir_all(group.dir.path().join(id.to_string())).unwrap();
    let cluster = ClusterId::random().unwrap();
    let config = ReplicaConfig { cluster, ..small(id, group.dir.path()) };
    let addr = group.addrs[emptied].clone();
    let anew = Node::start(config, listen_again(&addr).await).await;
    anew.replica.initialize(vec![member(id, &addr)]).await.unwrap();
    eventually("it leads itself", || anew.is_ready_leader()).await;

    group.stop(away).await;
    let alone = group.node(leader).replica.clone();
    let proposed = alone.propose(b"on one disk".to_vec());
    let answered = tokio::time::timeout(Duration::from_secs(3), proposed).await;
    assert!(!matches!(answered, Ok(Ok(_))), "it was acknowledged with one disk of three");
    group.restart(away).await;
    group.propose("after", 5, 0).await;
    assert!(anew.is_ready_leader() && anew.keeper.len() == 0, "it was drawn into its old group");
    anew.stop().await;
    group.stop_all().await;
}

/// The leader may lack records that a follower has.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_fetches_missing_archive_records_from_a_follower() {
    let _slot = crate::rig::shared();
    let mut group = Group::start().await;
    group.propose("kept", 250, 0).await;
    group.all_hold(250).await;
    for position in 0..3 {
        group.stop(position).await;
    }
    for id in ["1", "2"] {
        std::fs::remove_dir_all(group.dir.path().join(id).join("archive/100")).unwrap();
    }
    group.restart(0).await;
    group.restart(1).await;
    let leader = group.leader().await;
    assert!(group.node(leader).replica.archive().has_gap().unwrap());
    group.restart(2).await;
    every_archive_is_whole(&group).await;
    group.stop_all().await;
}

/// When replicas are replaced one after another, each may end up with only a part of the archive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn incomplete_archives_repair_each_other() {
    let _slot = crate::rig::shared();
    let mut group = Group::start().await;
    group.propose("kept", 250, 0).await;
    group.all_hold(250).await;
    for position in 0..3 {
        group.stop(position).await;
    }
    for lost in ["1/archive/0", "2/archive/100", "3/archive/0"] {
        std::fs::remove_dir_all(group.dir.path().join(lost)).unwrap();
    }
    for position in 0..3 {
        group.restart(position).await;
    }
    every_archive_is_whole(&group).await;
    group.stop_all().await;
}

async fn every_archive_is_whole(group: &Group) {
    eventually("every archive is whole", || {
        group.running().all(|node| {
            let archive = node.replica.archive();
            !archive.has_gap().unwrap() && archive.scan(b"entry/").unwrap().count() == 250
        })
    })
    .await;
}

/// All replicas share the test's one thread, so an apply that ran on it would block the test.
#[tokio::test]
async fn leadership_is_confirmed_while_every_replica_applies_a_slow_entry() {
    let _slot = crate::rig::shared();
    let group = Group::start().await;
    let leader = group.node(group.leader().await).replica.clone();
    let keepers: Vec<Keeper> = group.running().map(|node| node.keeper.clone()).collect();
    let (holding, held) = std::sync::mpsc::channel();
    let (release, released) = std::sync::mpsc::channel();
    let holder = std::thread::spawn(move || {
        let _locks: Vec<_> = keepers.iter().map(|keeper| keeper.0.lock().unwrap()).collect();
        holding.send(()).unwrap();
        released.recv_timeout(Duration::from_secs(60))
    });
    held.recv().unwrap();
    let (before, proposer) = (leader.metrics(), leader.clone());
    let slow = tokio::spawn(async move { proposer.propose(b"slow".to_vec()).await });
    eventually("the entry is committed", || leader.metrics().committed > before.last_log).await;

    leader.confirm_leadership().await.unwrap();
    assert!(!slow.is_finished());
    release.send(()).unwrap();
    holder.join().unwrap().unwrap();
    slow.await.unwrap().unwrap();
    for node in group.nodes.into_iter().flatten() {
        node.stop().await;
    }
}
