//! The simulated Raft group. Each replica runs production code in a simulated process, with a simulated disk, clock and
//! network. This module starts and kills replicas; `faults.rs` and `workload/operators.rs` decide when.

use std::sync::{Arc, atomic::AtomicUsize};

use rowen_api::v1;
use rowen_raft::{
    ClusterId, MemberStatus, RaftMember, Replica, ReplicaConfig, ReplicaId,
    sim::{self, MachineClock, MemoryNetwork, Process},
    sim_disk::SimDisk,
};
use rowen_server::{Config, PeerCalls, RunningReplica, SimulatedStateMachine};
use rowen_state::model::READS_VERSION;
use tonic::Status;

use crate::{
    checks::reference_log::{Truth, Watched},
    world::{
        health::repair_command,
        inbox::{Arrived, Inbox},
        message::ReplicaAt,
        net::{Host, Net},
        rng::Rng,
        setup::Timing,
    },
};

/// A follower that lags by at most this many entries counts as up to date, because the leader continually writes ticks.
const ON_THE_WAY: u64 = 8;

/// `MAX_PENDING_BYTES` limits a replica's unanswered proposals. It is small, so that a few large requests reach it.
const MAX_ENTRY_BYTES: usize = 64 << 10;
pub(crate) const MAX_PENDING_BYTES: usize = MAX_ENTRY_BYTES + 1_024;

/// The Unix time at which `Context::now_ms` would be 0.
pub(crate) const WALL_MS: u64 = 1_700_000_000_000;
/// The directory of a replica's snapshots.
pub(crate) const SNAPSHOTS: &str = "/rowen/snapshots";

/// All replicas that have ever existed in the simulation. A [`ReplicaAt`] is an index into `seats`.
pub(crate) struct Group {
    pub(crate) seats: Vec<Seat>,
    /// The cluster that new replicas join. A restore changes it.
    pub(crate) cluster: ClusterId,
    network: Arc<MemoryNetwork>,
    net: Net,
    inbox: Inbox,
    truth: Truth,
    timing: Timing,
    phones: Phones,
}

/// A replica's machine, disk and process.
pub(crate) struct Seat {
    /// The replica's ID, or 0 if it has not been admitted yet.
    pub(crate) id: u64,
    pub(crate) addr: String,
    cluster: ClusterId,
    pub(crate) disk: SimDisk,
    pub(crate) clock: MachineClock,
    pub(crate) process: Option<Process>,
    pub(crate) shell: Option<Arc<RunningReplica>>,
    /// The number of times that the process has started.
    pub(crate) life: u64,
    /// The disk is unusable, so the replica must be replaced.
    pub(crate) damaged: bool,
    /// The replica should not be a member, because the operator has removed it or it has no ID yet.
    pub(crate) retired: bool,
    /// Set if the process will crash during a write. The value is whether the machine also loses power.
    pub(crate) dying: Option<bool>,
    /// The last entry that the leader had recorded as durable on this replica when the process exited.
    pub(crate) matched: u64,
    /// The total size of the client requests that the process has not answered yet.
    pub(crate) waiting_bytes: Arc<AtomicUsize>,
    /// The newest cluster version that the replica's build supports.
    pub(crate) reads: u32,
}

impl Group {
    pub(crate) fn new(net: Net, inbox: Inbox, truth: Truth, timing: Timing) -> Group {
        let network = MemoryNetwork::new(Arc::new(net.clone()));
        let phones = Phones { net: net.clone(), lines: Arc::default() };
        Group {
            seats: Vec::new(),
            cluster: ClusterId::default(),
            network,
            net,
            inbox,
            truth,
            timing,
            phones,
        }
    }

    /// Adds a machine with an empty disk for the replica with this ID.
    pub(crate) fn seat(&mut self, id: u64, now_ms: u64, rng: &mut Rng) -> ReplicaAt {
        let half_ppm = self.timing.drift_ppm * 9 / 20;
        let drift_ppm = rng.between(0, 2 * half_ppm) as i64 - half_ppm as i64;
        let boot_ms = rng.between(1_000, 100_000_000);
        self.seats.push(Seat {
            id,
            addr: address(self.seats.len()),
            cluster: self.cluster,
            disk: SimDisk::new(rng.next()),
            clock: MachineClock::new(boot_ms, WALL_MS + now_ms, drift_ppm),
            process: None,
            shell: None,
            life: 0,
            damaged: false,
            retired: false,
            dying: None,
            matched: 0,
            waiting_bytes: Arc::default(),
            reads: READS_VERSION,
        });
        self.seats.len() - 1
    }

    /// Replaces the disk with an empty one.
    pub(crate) fn empty(&mut self, at: ReplicaAt, seed: u64) {
        self.seats[at].disk = SimDisk::new(seed);
    }

    /// Starts the replica's process. With `founders`, an uninitialized replica bootstraps a group with these members.
    pub(crate) fn start(
        &mut self,
        at: ReplicaAt,
        founders: Option<Vec<RaftMember>>,
        rng: &mut Rng,
    ) {
        let (process, opening) = self.boot(at, rng);
        self.seats[at].process = Some(process.clone());
        process.spawn(Opening { founders, ..opening }.run());
    }

    /// Starts a replica of the cluster from before a restore. It reports to `inbox`, and its log is not checked.
    pub(crate) fn start_old(&mut self, at: ReplicaAt, inbox: Inbox, rng: &mut Rng) -> Process {
        let (process, opening) = self.boot(at, rng);
        let truth = Truth::new(Inbox::default());
        process.spawn(Opening { inbox, truth, watches_for_restore: true, ..opening }.run());
        process
    }

    /// Kills a process from [`Group::start_old`].
    pub(crate) fn kill_old(&self, at: ReplicaAt, process: &Process) {
        process.kill();
        self.network.hang_up(&self.seats[at].addr);
        self.phones.hang_up(&self.seats[at].addr);
    }

    fn boot(&mut self, at: ReplicaAt, rng: &mut Rng) -> (Process, Opening) {
        let (slow_us, timing) = (rng.between(50, 8_000), self.timing);
        let seat = &mut self.seats[at];
        seat.life += 1;
        seat.waiting_bytes = Arc::default();
        let process = Process::new(rng.next(), seat.clock.clone());
        seat.disk.slow(
            std::time::Duration::from_micros(slow_us / 4),
            std::time::Duration::from_micros(slow_us),
        );
        let opening = Opening {
            replica: at,
            life: seat.life,
            reads: seat.reads,
            addr: seat.addr.clone(),
            config: ReplicaConfig { cluster: seat.cluster, ..raft_config(seat.id, &timing) },
            watches_for_restore: !seat.cluster.is_unnamed(),
            disk: seat.disk.clone(),
            network: Arc::clone(&self.network),
            process: process.clone(),
            inbox: self.inbox.clone(),
            truth: self.truth.clone(),
            phones: self.phones.clone(),
            timing,
            founders: None,
        };
        (process, opening)
    }

    /// Kills the process. In a power cut, the disk may also lose unsynced writes.
    pub(crate) fn kill(&mut self, at: ReplicaAt, power_cut: bool) {
        let matched = self.matched(at);
        let seat = &mut self.seats[at];
        let Some(process) = seat.process.take() else { return };
        process.kill();
        self.network.hang_up(&seat.addr);
        self.phones.hang_up(&seat.addr);
        seat.shell = None;
        seat.matched = matched.max(seat.matched);
        if power_cut {
            seat.disk.cut_power();
            seat.clock.reboot();
        } else {
            seat.disk.kill_process();
        }
    }

    /// The last committed entry that the leader has recorded as durable on the replica. Uncommitted entries do not
    /// count, because another leader may truncate them.
    fn matched(&self, at: ReplicaAt) -> u64 {
        let id = ReplicaId(self.seats[at].id);
        let Some((leader, _)) = self.leader() else { return 0 };
        let members = leader.replica().members();
        let matched = members.iter().find(|status| status.member.id == id).and_then(|s| s.matched);
        matched.min(leader.replica().metrics().committed).unwrap_or(0)
    }

    /// The leader that is ready to plan, and its index. If several replicas claim leadership, the newest term wins.
    pub(crate) fn leader(&self) -> Option<(&Arc<RunningReplica>, ReplicaAt)> {
        let shells = self.seats.iter().enumerate();
        let leading = shells.filter_map(|(at, seat)| {
            let shell = seat.shell.as_ref()?;
            let leadership = shell.replica().leadership().borrow().clone();
            leadership.ready.then_some((leadership.term, shell, at))
        });
        leading.max_by_key(|(term, _, at)| (*term, *at)).map(|(_, shell, at)| (shell, at))
    }

    /// The members according to the leader.
    pub(crate) fn members(&self) -> Vec<MemberStatus> {
        self.leader().map(|(shell, _)| shell.replica().members()).unwrap_or_default()
    }

    /// Whether a membership change is in progress. Until it completes, the group also needs a majority of the old
    /// voters.
    pub(crate) fn is_between(&self) -> bool {
        self.leader().is_some_and(|(shell, _)| shell.replica().is_between())
    }

    /// The indexes of all replicas that should be members.
    pub(crate) fn active(&self) -> Vec<ReplicaAt> {
        (0..self.seats.len()).filter(|at| !self.seats[*at].retired).collect()
    }

    /// The number of unreliable members: those that are damaged, are down with an unverified log, or may not vote until
    /// they have caught up.
    pub(crate) fn unreliable(&self) -> usize {
        let weak = |at: &ReplicaAt| {
            let seat = &self.seats[*at];
            let whole = seat.shell.as_ref().is_some_and(|s| !s.replica().metrics().recovering);
            seat.damaged || !whole
        };
        self.active().iter().filter(|at| weak(at)).count()
    }

    pub(crate) fn at_addr(&self, addr: &str) -> Option<ReplicaAt> {
        self.seats.iter().rposition(|seat| seat.addr == addr)
    }

    /// Fails unless all replicas are up, are voters, follow one leader and have applied nearly all of the log.
    pub(crate) fn converged(&self) -> Result<(), String> {
        let Some((leader, _)) = self.leader() else {
            let up = |at: ReplicaAt| {
                self.seats[at].shell.as_ref().map(|shell| shell.replica().metrics())
            };
            let all: Vec<_> = self.active().into_iter().map(|at| (at, up(at))).collect();
            return Err(format!("there is no leader: {all:?}"));
        };
        let term = leader.replica().metrics().term;
        let last = self.truth.last();
        let members = leader.replica().members();
        for at in self.active() {
            let seat = &self.seats[at];
            let Some(shell) = &seat.shell else { return Err(format!("replica {at} is down")) };
            let metrics = shell.replica().metrics();
            let behind = metrics.applied.unwrap_or(0) + ON_THE_WAY < last;
            if metrics.term != term || behind || metrics.recovering {
                return Err(format!("replica {at} is behind #{last} of term {term}: {metrics:?}"));
            }
            let status = members.iter().find(|status| status.member.id.0 == seat.id);
            if !status.is_some_and(|status| status.voter) {
                return Err(format!("replica {at} is not a voter"));
            }
        }
        if leader.replica().is_between() {
            return Err("a membership change is still in progress".into());
        }
        match members.len() == self.active().len() {
            true => Ok(()),
            false => Err(format!("{} members, expected {}", members.len(), self.active().len())),
        }
    }

    /// The last entry that would survive a power cut on the replica's disk.
    pub(crate) fn durable_last(&self, at: ReplicaAt) -> Option<u64> {
        let seat = &self.seats[at];
        sim::durable_last(&seat.disk, &raft_config(seat.id, &self.timing))
    }

    /// The size of the replica's log on disk.
    pub(crate) fn log_bytes(&self, at: ReplicaAt) -> usize {
        let disk = &self.seats[at].disk;
        let files = disk.paths().into_iter().filter(|path| path.starts_with("/rowen/log"));
        files.filter_map(|path| disk.contents(&path)).map(|bytes| bytes.len()).sum()
    }

    /// The term and candidate of the vote that would survive a power cut. There is no candidate if the replica already
    /// follows the leader of that term.
    pub(crate) fn durable_vote(&self, at: ReplicaAt) -> Option<(u64, Option<u64>)> {
        let seat = &self.seats[at];
        let vote = sim::durable_vote(&seat.disk, &raft_config(seat.id, &self.timing));
        vote.map(|(term, candidate)| (term, candidate.map(|id| id.0)))
    }

    pub(crate) fn net(&self) -> &Net {
        &self.net
    }
}

/// The address of the replica with this index.
pub(crate) fn address(at: ReplicaAt) -> String {
    format!("r{at}:7077")
}

pub(crate) fn raft_config(id: u64, timing: &Timing) -> ReplicaConfig {
    ReplicaConfig {
        heartbeat_ms: timing.raft_heartbeat_ms,
        election_min_ms: timing.election_timeout_ms() / 2,
        election_max_ms: timing.election_timeout_ms(),
        snapshot_timeout_ms: 20_000,
        snapshot_every: timing.snapshot_every,
        keep_log: timing.keep_log,
        retain_entries: timing.retain_entries,
        segment_bytes: timing.segment_bytes,
        max_entry_bytes: MAX_ENTRY_BYTES,
        max_pending_bytes: MAX_PENDING_BYTES,
        archive_period_entries: timing.archive_period_entries,
        archive_retain: timing.archive_retain,
        ..ReplicaConfig::new(ReplicaId(id), "/rowen")
    }
}

pub(crate) fn server_config(id: u64, addr: &str, timing: &Timing) -> Config {
    Config {
        replica: Some(id),
        data: "/rowen".into(),
        listen: std::net::SocketAddr::from(([127, 0, 0, 1], 7077)),
        advertise: Some(addr.to_owned()),
        tls: None,
        public_tls: None,
        renew_certificate: None,
        join_tokens: false,
        backups: None,
        backup_passphrase_file: None,
        ignore_incarnation: None,
        bootstrap: false,
        agents_per_s: timing.agents_per_s,
        archive_retain: timing.archive_retain,
        login: None,
        accept_torn_tail: false,
        timing: rowen_server::Timing {
            default_tolerance_ms: None,
            node_lease_ms: timing.node_lease_ms,
            heartbeat_ms: timing.heartbeat_ms,
            kill_ms: timing.kill_ms,
            drift_ppm: timing.drift_ppm,
            tick_ms: timing.tick_ms,
            raft_heartbeat_ms: timing.raft_heartbeat_ms,
            election_timeout_ms: timing.election_timeout_ms(),
        },
        hand_over: None,
        hand_back: None,
        partitions: None,
        repair: timing.has_repairs.then(|| "power-cycle".into()),
        on_lease_event: None,
        public_offers: false,
        trust_local_users: false,
        on_job_end: None,
        mail_program: None,
        secret_key: None,
        public_endpoints: false,
    }
}

/// The inputs that a replica's process needs at startup.
struct Opening {
    replica: ReplicaAt,
    life: u64,
    reads: u32,
    addr: String,
    config: ReplicaConfig,
    disk: SimDisk,
    network: Arc<MemoryNetwork>,
    process: Process,
    inbox: Inbox,
    truth: Truth,
    phones: Phones,
    timing: Timing,
    founders: Option<Vec<RaftMember>>,
    /// Off before a restore, when the loop would only cost time.
    watches_for_restore: bool,
}

impl Opening {
    async fn run(self) {
        let Opening { replica, life, inbox, .. } = &self;
        let (replica, life, inbox) = (*replica, *life, inbox.clone());
        let truth = self.truth.clone();
        let (process, has_repairs) = (self.process.clone(), self.timing.has_repairs);
        let watches_for_restore = self.watches_for_restore;
        match self.open().await {
            Ok(shell) => {
                inbox.push(Arrived::Opened { replica, life, shell: Arc::clone(&shell) });
                if watches_for_restore {
                    let shell = Arc::clone(&shell);
                    process.spawn(async move { shell.watch_for_restore().await });
                }
                if has_repairs {
                    process.spawn(shell.run_repairs(repair_command(inbox.clone())));
                }
                let ends = async {
                    let why = shell.ended().await;
                    inbox.push(Arrived::Ended { replica, life, why });
                };
                futures::future::join(ends, shell.tell_ends(|job| truth.end_is_told(job))).await;
            }
            Err(why) => inbox.push(Arrived::Refused { replica, life, why }),
        }
    }

    async fn open(self) -> Result<Arc<RunningReplica>, String> {
        let (machine, feed) = SimulatedStateMachine::new();
        let watched =
            Watched { machine, replica: self.replica, reads: self.reads, truth: self.truth };
        let (id, cluster) = (self.config.id.0, self.config.cluster);
        let opened =
            Replica::open_on(self.config, watched, Arc::new(self.disk), Arc::clone(&self.network));
        let replica = opened.await.map_err(|error| error.to_string())?;
        self.network.listen(&self.addr, &replica, &self.process);
        if let Some(founders) = self.founders
            && !replica.is_initialized().await.map_err(|error| error.to_string())?
        {
            replica.initialize(founders).await.map_err(|error| error.to_string())?;
        }
        let config = server_config(id, &self.addr, &self.timing);
        let phones = Phones { net: self.phones.net.clone(), ..self.phones.clone() };
        let calls = Arc::new(Phone { from: id, cluster, reads: self.reads, phones });
        let shell = Arc::new(RunningReplica::simulate(config, replica, feed, calls));
        self.phones.listen(&self.addr, id, &shell, &self.process);
        Ok(shell)
    }
}

/// Carries the calls between replicas that are not part of Raft, such as state hash queries. Raft's own messages go
/// through [`MemoryNetwork`].
#[derive(Clone)]
struct Phones {
    net: Net,
    lines: Arc<std::sync::Mutex<std::collections::BTreeMap<String, Line>>>,
}

#[derive(Clone)]
struct Line {
    id: u64,
    shell: Arc<RunningReplica>,
    process: Process,
}

struct Phone {
    from: u64,
    cluster: ClusterId,
    reads: u32,
    phones: Phones,
}

impl Phones {
    fn listen(&self, addr: &str, id: u64, shell: &Arc<RunningReplica>, process: &Process) {
        let line = Line { id, shell: Arc::clone(shell), process: process.clone() };
        self.lines.lock().expect("the lock is not poisoned").insert(addr.to_owned(), line);
    }

    fn hang_up(&self, addr: &str) {
        self.lines.lock().expect("the lock is not poisoned").remove(addr);
    }
}

impl Phone {
    async fn ask<T, F>(
        &self,
        peer: &RaftMember,
        call: impl FnOnce(Arc<RunningReplica>) -> F,
    ) -> Result<T, Status>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Status>> + Send + 'static,
    {
        let line =
            self.phones.lines.lock().expect("the lock is not poisoned").get(&peer.addr).cloned();
        let line = line.ok_or_else(|| Status::unavailable("connection refused"))?;
        let (here, there) = (Host::Replica(self.from), Host::Replica(line.id));
        let way = |from, to| self.phones.net.fate_us(from, to).first().copied();
        let Some((there_us, back_us)) = way(here, there).zip(way(there, here)) else {
            return std::future::pending().await; // The caller has a time limit.
        };
        tokio::time::sleep(std::time::Duration::from_micros(there_us)).await;
        let (within, cluster) = (line.shell.replica().within_cluster(), self.cluster);
        let call = call(line.shell);
        let answer = line.process.spawn(async move {
            within.check(cluster)?;
            call.await
        });
        let answer = answer.await;
        tokio::time::sleep(std::time::Duration::from_micros(back_us)).await;
        answer.unwrap_or_else(|_| Err(Status::unavailable("the connection was reset")))
    }
}

#[tonic::async_trait]
impl PeerCalls for Phone {
    async fn about(
        &self,
        peer: &RaftMember,
        request: v1::GetCheckpointRequest,
    ) -> Result<v1::Checkpoint, Status> {
        use v1::replica_service_server::ReplicaService;
        let request = RunningReplica::authorized(request);
        let call = |shell: Arc<RunningReplica>| async move {
            shell.peers().get_checkpoint(request).await.map(tonic::Response::into_inner)
        };
        self.ask(peer, call).await
    }

    async fn quarantine(
        &self,
        peer: &RaftMember,
        why: v1::QuarantineRequest,
    ) -> Result<(), Status> {
        use v1::replica_service_server::ReplicaService;
        let request = RunningReplica::authorized(why);
        let call = |shell: Arc<RunningReplica>| async move {
            shell.peers().quarantine(request).await.map(drop)
        };
        self.ask(peer, call).await
    }

    fn reads_version(&self) -> u32 {
        self.reads
    }
}
