//! Simulates the loss of a cluster and its recovery from a backup. All replicas are permanently lost. A new replica
//! with an empty disk is created from the latest backup, as with `rowen cluster restore`, and other replicas join it.
//!
//! Only requests acknowledged after the backup may be lost, so the checks roll back to the backup's log index. Tasks
//! left running by the lost cluster remain in the journal, which continues to check that no other task starts on their
//! GPUs.

use std::collections::BTreeSet;

use rowen_agent::core::{Epoch, TaskKey};
use rowen_raft::sim::Process;
use rowen_server::{RunningReplica, backup};
use rowen_state::{
    Cluster,
    command::Command,
    model::{JobId, reasons::Code},
    scheduler::{
        jobs::{Job, JobSpec, Resources},
        nodes::{Allocation, Owner},
        restored::RestoreCommand,
    },
};

use crate::{
    checks::{
        archive::floor,
        history::{self, History},
        invariant::Invariant,
    },
    workload::{clients::request_id, queues},
    world::{
        World,
        group::{WALL_MS, raft_config, server_config},
        inbox::Arrived,
        message::{Event, ReplicaAt},
        setup::{self, LONGEST_LEASE_MS},
    },
};

/// The percentage of simulations that restore a backup during the faults, unless their drill restores one.
const RESTORED_PERCENT: u64 = 34;
/// A job that was submitted less than this long ago has probably not been placed yet.
const NEW_MS: u64 = 500;
/// The maximum number of times that jobs are submitted for the backup. Without a limit, this would never end in a
/// cluster that has no quorum.
const MOST_ASKS: u32 = 5;
/// The target number of replicas in a restored cluster.
const REPLICAS: usize = 3;

/// The backup of a simulation, and the progress of its restore.
#[derive(Debug, Default)]
pub(crate) struct Restores {
    backup: Option<Vec<u8>>,
    /// The number of times that jobs were submitted in preparation for the backup.
    asked: u32,
    /// The replica that is being restored, and the backup.
    making: Option<(ReplicaAt, Vec<u8>)>,
    /// Replicas with a lower index belong to the lost cluster.
    pub(crate) first_seat: ReplicaAt,
    /// Whether the restored cluster still has too few voters.
    pub(crate) small: bool,
}

impl World {
    /// Randomly decides whether and when the cluster is lost.
    pub(crate) fn may_restore(&mut self, faults_ms: u64) {
        if !self.context.rng.chance(RESTORED_PERCENT) {
            return;
        }
        let restore_ms = self.context.rng.between(50_000, faults_ms * 9 / 10);
        let before_ms = self.context.rng.between(2_000, 40_000);
        self.context.later(restore_ms - before_ms, Event::BackUp);
        self.context.later(restore_ms, Event::Restore);
    }

    /// Requests a backup until one succeeds. It is taken just after jobs have been submitted. Those jobs start after
    /// the backup, so the restored cluster has no record of their tasks.
    pub(crate) fn back_up(&mut self) {
        if self.restores.backup.is_some() || self.healed {
            return;
        }
        let cluster = self.control.core.cluster();
        let is_new = |job: &Job| cluster.now_ms() < job.submitted_ms + NEW_MS;
        if !cluster.queue().any(is_new) {
            if self.restores.asked < MOST_ASKS && self.context.rng.chance(20) {
                self.restores.asked += 1;
                self.submit_cpu_jobs();
                (0..6).for_each(|_| self.submit_small(0));
            }
            return self.context.later(100, Event::BackUp);
        }
        self.context.later(1_500, Event::BackUp);
        let at = self.context.rng.pick(&self.group.active()).expect("a group is never empty");
        self.request_backup(at);
    }

    pub(crate) fn request_backup(&self, at: ReplicaAt) {
        let seat = &self.group.seats[at];
        let (Some(shell), Some(process)) = (&seat.shell, &seat.process) else { return };
        let (shell, inbox) = (shell.clone(), self.inbox.clone());
        process.spawn(async move {
            if let Ok((bytes, coverage)) = shell.backup().await {
                drop(shell);
                inbox.push(Arrived::BackedUp { bytes, coverage });
            }
        });
    }

    /// Submits a job that fits almost anywhere, because it needs only one GPU or `gpu_milli` thousandths of one.
    pub(crate) fn submit_small(&mut self, gpu_milli: u32) {
        let gpus = u32::from(gpu_milli == 0);
        let gpu_milli = (gpu_milli > 0).then_some(gpu_milli);
        let spec = self.small_job(Resources { gpus, gpu_milli, ..Resources::default() });
        self.begin(Command::SubmitJob(spec));
    }

    /// Submits jobs without GPUs. They are placed at once, so the backup lists them as starting. Some finish before the
    /// restore, and must not run again.
    fn submit_cpu_jobs(&mut self) {
        for _ in 0..8 {
            let spec = self.small_job(Resources::default());
            self.begin(Command::SubmitJob(spec));
        }
    }

    /// Generates a job with one worker.
    pub(crate) fn small_job(&mut self, resources: Resources) -> JobSpec {
        self.jobs += 1;
        let mut rng = self.own_rng();
        let drawn = setup::plain_job(self.jobs, &mut rng);
        let queue = queues::of_job(self.control.core.cluster(), &mut rng);
        JobSpec { workers: 1, resources, queue, ..drawn }
    }

    /// Checks a new backup. It must contain exactly the state and the records at its index, or report that records are
    /// missing.
    pub(crate) fn backed_up(&mut self, bytes: Vec<u8>, coverage: backup::Coverage) {
        if self.restores.backup.is_some() || self.restores.first_seat > 0 {
            return;
        }
        let read = match backup::read(&bytes) {
            Ok(read) => read,
            Err(error) => {
                let what = format!("a backup cannot be read: {error}");
                return self.context.finding(Invariant::SnapshotReplays, what);
            }
        };
        let index = read.cluster.applied();
        let same = self.truth.hash_at(index) == Some(read.cluster.state_hash());
        let kept = &self.control.kept;
        let retained = floor(&self.timing, self.truth.last())..=index;
        let lacks = |key| read.records.binary_search_by(|record| record.key.cmp(key)).is_err();
        let missing =
            kept.iter().filter(|(key, (at, _))| retained.contains(at) && lacks(*key)).count();
        let found = (missing > 0 && coverage == backup::Coverage::Whole).then(|| {
            format!("a backup of #{index} is missing {missing} records and does not report it")
        });
        self.context.check(Invariant::SnapshotReplays, found);
        let strange = read.records.iter().find(|record| {
            let is_known = |(at, value): &(u64, _)| *at <= index && *value == record.value;
            !kept.get(&record.key).is_some_and(is_known)
        });
        let found = (!same || strange.is_some()).then(|| {
            format!(
                "a backup of #{index} does not match that index: same state {same}, {strange:?}"
            )
        });
        self.context.check(Invariant::SnapshotReplays, found);
        self.context
            .note(format_args!("a backup of #{index}, {} bytes, {coverage:?}", bytes.len()));
        self.restores.backup = Some(bytes);
    }

    /// Whether a restore is still pending. Until then, the timing must not change, because agents would use a timing
    /// that is not in the backup.
    pub(crate) fn will_restore(&self) -> bool {
        self.restores.backup.is_some()
    }

    /// Destroys all replicas, and restores the backup on a new one.
    pub(crate) fn restore(&mut self) {
        if self.healed {
            return;
        }
        if self.restores.backup.is_none() {
            return;
        }
        self.lose_replicas();
        self.cut_off_and_restore();
    }

    /// Stops all replicas permanently.
    pub(crate) fn lose_replicas(&mut self) {
        self.applied();
        self.count("restored from a backup", None);
        for at in 0..self.group.seats.len() {
            self.group.kill(at, false);
            self.streams_end(at);
            self.watches_end(at);
            self.readers_end(at);
            let seat = &mut self.group.seats[at];
            // A damaged replica is never started again.
            (seat.retired, seat.damaged, seat.dying) = (true, true, None);
        }
        self.replacing.clear();
        self.weakened = None;
    }

    fn cut_off_and_restore(&mut self) {
        let mut rng = self.own_rng();
        // The incident also affects the network. Some machines cannot reach the restored cluster for a long time, and
        // keep running the tasks that started after the backup.
        let mut out_of_reach = Vec::new();
        // If most machines are affected, they keep vouching for each other.
        let (percent, least_ms) = if rng.chance(50) { (90, 70_000) } else { (50, 10_000) };
        for machine in 0..self.machines.len() {
            if rng.chance(percent) {
                self.cut_for(machine, (true, true), least_ms + rng.between(0, 50_000));
                self.machines[machine].link.keeps_peers = true;
                self.machines[machine].prolong_tasks(least_ms);
                out_of_reach.push(self.machines[machine].node);
            }
        }
        self.restore_at(None);
        // Operators take these machines out of service. Otherwise the restored cluster would plan the same starts in
        // the same places, where agents wait for the old tasks to end.
        for node in out_of_reach {
            self.begin(Command::CordonNode { node, reason: "out of reach".into() });
        }
        // The old replicas are destroyed, and neither the fabric nor the site of a job changes, so the confirmation is true.
        if rng.chance(50) {
            self.begin(Command::Restore(RestoreCommand::Confirm { is_by_site: true }));
        }
    }

    /// Restores the backup at the address of a lost replica, or at a new address.
    pub(crate) fn restore_at(&mut self, addr: Option<String>) {
        let Some(bytes) = self.restores.backup.take() else { return };
        let (now_ms, mut rng) = (self.context.now_ms, self.own_rng());
        self.group.cluster = format!("{now_ms:x}{:016x}", rng.next()).parse().expect("it is hex");
        let at = self.group.seat(0, now_ms, &mut rng);
        if let Some(addr) = addr {
            self.group.seats[at].addr = addr;
        }
        self.restores.making = Some((at, bytes));
        (self.restores.first_seat, self.restores.small) = (at, true);
        self.make();
    }

    /// Restores the backup to the empty disk of the new cluster's first replica.
    pub(crate) fn make(&mut self) {
        let Some((at, bytes)) = self.restores.making.clone() else { return };
        let mut rng = self.own_rng();
        self.group.empty(at, rng.next());
        let seat = &mut self.group.seats[at];
        seat.life += 1;
        let process = Process::new(rng.next(), seat.clock.clone());
        seat.process = Some(process.clone());
        let unix_s = (WALL_MS + self.context.now_ms) / 1_000;
        self.go_back(&bytes, unix_s, at);
        let seat = &self.group.seats[at];
        let mut raft = raft_config(1, &self.timing);
        let (disk, life) = (seat.disk.clone(), seat.life);
        let config = server_config(1, &seat.addr, &self.timing);
        let inbox = self.inbox.clone();
        process.spawn(async move {
            let times = (unix_s, LONGEST_LEASE_MS);
            let made =
                RunningReplica::restore_simulated(disk, &mut raft, &bytes, &config, times).await;
            inbox.push(Arrived::Made { replica: at, life, made: made.map(|()| raft.id.0) });
        });
    }

    /// Starts the replica after its backup has been restored.
    pub(crate) fn made(&mut self, at: ReplicaAt, life: u64, made: Result<u64, String>) {
        if self.group.seats[at].life != life || self.group.seats[at].process.is_none() {
            return;
        }
        self.group.kill(at, false);
        match made {
            Ok(id) => {
                self.context.note(format_args!("r{at}: restored from a backup as replica {id}"));
                self.group.seats[at].id = id;
                self.restores.making = None;
                self.start_replica(at);
            }
            // The disk may have been full, for example. Repair it, and restore again.
            Err(why) => {
                self.context.note(format_args!("r{at}: cannot be restored from a backup: {why}"));
                self.mend_disk(at);
                self.context.later(500, Event::StartReplica { replica: at });
            }
        }
    }

    /// Adds one replica at a time until the restored cluster has enough.
    pub(crate) fn grow_again(&mut self) {
        if !self.restores.small {
            return;
        }
        let voters = self.group.members().iter().filter(|status| status.voter).count();
        self.restores.small = voters < REPLICAS;
        if voters > 0 && self.group.active().len() < REPLICAS {
            self.replace(None);
        }
    }

    /// Rolls the state of all checks back to the backup.
    fn go_back(&mut self, bytes: &[u8], unix_s: u64, at: ReplicaAt) {
        let read = backup::read(bytes).expect("the backup was read above");
        let addr = self.group.seats[at].addr.clone();
        let last_job = JobId(read.cluster.meta().last_job);
        let timing = self.timing.initial();
        let (cluster, _, written) =
            read.cluster.reincarnate(&addr, unix_s, timing, LONGEST_LEASE_MS);
        let index = cluster.applied();
        self.context.note(format_args!("the cluster is restored to #{index}"));
        self.truth.go_back(index, cluster.state_hash());
        self.void_operations(index);
        let records = read.records.into_iter().map(|record| (record.key, (index, record.value)));
        let written = written.into_iter().map(|record| (record.key, (index, record.value)));
        self.control.go_back(&cluster, records.chain(written).collect());
        let jobs = cluster.allocations().values().filter_map(|allocation| match allocation.owner {
            Owner::Gang { job, attempt } => Some((job, attempt)),
            Owner::Instance { .. } => None,
        });
        let incarnation = cluster.meta().incarnation;
        self.context.journal.go_back(incarnation, &known(&cluster), &jobs.collect(), last_job);
        self.drained.go_back();
        self.identifiers.go_back();
        self.tokens = Default::default(); // A restore revokes all join tokens.
        self.roll_back_watches(index);
        self.readers.go_back(last_job);
    }

    /// Discards the operations that were acknowledged after the backup, because a restore loses them.
    fn void_operations(&mut self, index: u64) {
        let mut kept = History::default();
        for (number, operation) in self.operations.iter_mut().enumerate() {
            let row = operation.call.map(|call| &self.history.operations[call]);
            let known = operation.command().is_some() || operation.is_timing();
            let at = match known {
                true => self.control.index_of(&request_id(number)),
                false => row.and_then(|row| row.index),
            };
            let over = operation.answer.is_some() || row.is_some_and(|row| row.return_ms.is_some());
            operation.lost |= over && at.is_none_or(|at| at > index);
            match row {
                Some(row) if !operation.lost => {
                    // A retry may have been answered at a later index, which is lost.
                    let at = row.index.map(|at| at.min(index));
                    kept.operations.push(history::Operation { index: at, ..row.clone() });
                    operation.call = Some(kept.operations.len() - 1);
                }
                _ => operation.call = None,
            }
            // These commands refer to replicas that no longer exist.
            let of_members = matches!(
                operation.command(),
                Some(Command::AdmitReplica { .. } | Command::RemoveReplica(_))
            );
            if of_members && operation.answer.is_none() {
                (operation.answer, operation.lost) = (Some(Err(Code::Conflict)), true);
            }
        }
        self.history = kept;
    }
}

/// The tasks of all allocations in a state.
fn known(cluster: &Cluster) -> BTreeSet<TaskKey> {
    let key = |allocation: &Allocation, rank: usize| {
        let Allocation { id, epoch, .. } = allocation;
        let epoch = Epoch { incarnation: epoch.incarnation, index: epoch.index };
        TaskKey { allocation: id.0, rank: rank as u32, epoch }
    };
    let allocations = cluster.allocations().values();
    let keys = allocations
        .flat_map(|allocation| (0..allocation.tasks.len()).map(move |rank| key(allocation, rank)));
    keys.collect()
}
