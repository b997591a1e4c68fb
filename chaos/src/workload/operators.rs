//! Simulated operators, who maintain the replicas. They bootstrap the group, restart stopped replicas, replace replicas
//! whose disks have failed, and remove others. They take only actions that a person or systemd would take.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc};

use rowen_raft::{RaftMember, ReplicaId, sim_disk::SimDisk};
use rowen_server::RunningReplica;
use rowen_state::{
    command::Command,
    model::{READS_VERSION, Reply, reasons::Code},
};

use crate::{
    checks::invariant::Invariant,
    world::{
        World,
        group::{SNAPSHOTS, address},
        message::{Event, ReplicaAt},
        rng::Rng,
    },
};

/// The maximum number of replicas in a group.
const REPLICAS_MAX: usize = 7;
/// The interval at which the operator checks the replicas.
const TEND_MS: u64 = 2_000;
/// Only one in this many acknowledgments is compared with the disks, because reading whole logs is slow.
const SAMPLED: u64 = 8;

impl World {
    /// Bootstraps the first replicas.
    pub(crate) fn found(&mut self, replicas: Option<u64>) {
        let mut rng = self.own_rng();
        let count = replicas.or(rng.pick(&[3, 3, 3, 5, 5, 7])).expect("the list is not empty");
        for id in 1..=count {
            self.group.seat(id, self.context.now_ms, &mut rng);
        }
        let members = self
            .group
            .seats
            .iter()
            .map(|seat| RaftMember { id: ReplicaId(seat.id), addr: seat.addr.clone() });
        let members: Vec<RaftMember> = members.collect();
        self.begin_old(&mut rng);
        for at in 0..self.group.seats.len() {
            let founders = (at == 0).then(|| members.clone());
            self.group.start(at, founders, &mut rng);
        }
    }

    /// In some simulations, starts replicas with the previous build and schedules their upgrades.
    fn begin_old(&mut self, rng: &mut Rng) {
        if !rng.chance(40) {
            return;
        }
        for at in 0..self.group.seats.len() {
            if rng.chance(70) {
                self.group.seats[at].reads = READS_VERSION - 1;
                let in_ms = rng.between(10_000, 150_000);
                self.context.later(in_ms, Event::Upgrade { replica: at });
            }
        }
    }

    /// Stops a replica, and restarts it with the current build.
    pub(crate) fn upgrade(&mut self, at: ReplicaAt) {
        if self.group.seats[at].reads == READS_VERSION {
            return;
        }
        self.count("replica upgraded", None);
        self.context.note(format_args!("r{at}: upgraded"));
        let mut rng = self.own_rng();
        self.kill_replica(at, false, &mut rng);
        self.group.seats[at].reads = READS_VERSION;
    }

    pub(crate) fn own_rng(&mut self) -> Rng {
        Rng::new(self.context.rng.next())
    }

    pub(crate) fn start_replica(&mut self, at: ReplicaAt) {
        if self.group.seats[at].id == 0 && self.group.seats[at].process.is_none() {
            return self.make(); // A restored cluster may still need its first replica.
        }
        let seat = &self.group.seats[at];
        let unnamed = seat.id == 0; // The replica has not been admitted yet.
        let gone = seat.retired && !self.is_in_raft_group(at);
        if seat.process.is_some() || seat.damaged || unnamed || gone {
            return;
        }
        // Cancel any pending misdirected write. If it happened after the start, the checks could not attribute the
        // corruption to a fault.
        seat.disk.steady();
        let mut rng = self.own_rng();
        // The first replica bootstraps the group. It tries that at every start until the log has an entry.
        let founding = at == 0 && self.control.entries.is_empty();
        let founders = (founding && self.restores.first_seat == 0).then(|| {
            let seats = self.group.seats.iter();
            seats
                .map(|seat| RaftMember { id: ReplicaId(seat.id), addr: seat.addr.clone() })
                .collect()
        });
        self.group.start(at, founders, &mut rng);
    }

    fn is_in_raft_group(&self, at: ReplicaAt) -> bool {
        let id = ReplicaId(self.group.seats[at].id);
        let members = self.group.members();
        members.is_empty() || members.iter().any(|status| status.member.id == id)
    }

    /// Handles a replica that has started.
    pub(crate) fn opened(&mut self, at: ReplicaAt, life: u64, shell: Arc<RunningReplica>) {
        let seat = &mut self.group.seats[at];
        if seat.life != life || seat.process.is_none() {
            return;
        }
        let metrics = shell.replica().metrics();
        seat.shell = Some(shell);
        let (last, matched) = (metrics.last_log.unwrap_or(0), seat.matched);
        self.context.note(format_args!("r{at}: up, log to #{last}"));
        self.context.checked.add(Invariant::NothingTruncated, 1);
        if last < matched && !metrics.recovering {
            let what = format!("replica {at} had #{matched} on disk but restarted with #{last}");
            self.context.finding(Invariant::NothingTruncated, what);
        }
        // The replica purges its log up to this snapshot. Only a rare sequence of faults would reveal its loss.
        if let Some(path) = volatile_snapshot(&seat.disk) {
            let what =
                format!("replica {at} relies on {}, whose name is not synced", path.display());
            self.context.finding(Invariant::NothingTruncated, what);
        }
        if self.weakened == Some(at) && life > 1 {
            self.weakened = None; // The replica has verified its disk, so the corruption is harmless now.
        }
    }

    /// Handles a replica that has failed to start.
    pub(crate) fn refused(&mut self, at: ReplicaAt, life: u64, why: &str) {
        if self.group.seats[at].life != life {
            return;
        }
        self.context.note(format_args!("r{at}: refuses to start: {why}"));
        self.ends(at, why);
    }

    /// Handles a replica that has stopped itself.
    pub(crate) fn ended(&mut self, at: ReplicaAt, life: u64, why: &str) {
        if self.group.seats[at].life != life || self.group.seats[at].process.is_none() {
            return;
        }
        self.context.note(format_args!("r{at}: stopped itself: {why}"));
        if why.contains("panicked") || why.contains("the majority's is") {
            self.context.finding(Invariant::of_panic(why), format!("replica {at}: {why}"));
        }
        self.ends(at, why);
    }

    fn ends(&mut self, at: ReplicaAt, why: &str) {
        let power_cut = self.group.seats[at].dying.take().unwrap_or(false);
        let mut rng = self.own_rng();
        self.kill_replica(at, power_cut, &mut rng);
        // These match the errors for a corrupt log or snapshot, a torn tail, and a snapshot that is older than the
        // first log entry.
        let damage =
            ["corrupt", "--accept-torn-tail", "restore this replica", "Cannot re-apply logs"];
        if damage.iter().any(|word| why.contains(word)) {
            // A fault may have corrupted the disk of a replica that is being removed, for which `weakened` has been
            // cleared.
            if self.weakened != Some(at) && !self.group.seats[at].retired {
                let what = format!("replica {at} rejects a disk that was not corrupted: {why}");
                self.context.finding(Invariant::NothingTruncated, what);
            }
            self.group.seats[at].damaged = true;
            self.count("replica refused its disk", None);
        }
    }

    /// Crashes a replica that should have crashed during a write, if it has not done so yet.
    pub(crate) fn dies(&mut self, at: ReplicaAt, power_cut: bool) {
        let mut rng = self.own_rng();
        self.group.seats[at].dying = None;
        self.kill_replica(at, power_cut, &mut rng);
    }

    pub(crate) fn thaw(&mut self, at: ReplicaAt, life: u64) {
        let seat = &self.group.seats[at];
        if let Some(process) = seat.process.as_ref().filter(|_| seat.life == life) {
            process.thaw();
            self.context.note(format_args!("r{at}: thawed"));
        }
    }

    pub(crate) fn mend_disk(&mut self, at: ReplicaAt) {
        let disk = &self.group.seats[at].disk;
        disk.fill(false);
        disk.fail_syncs(false);
        let most = std::time::Duration::from_millis(2);
        disk.slow(most / 4, most);
    }

    /// Requests the admission of a new replica, optionally as a replacement for `old`.
    pub(crate) fn replace(&mut self, old: Option<ReplicaAt>) {
        if !self.replacing.is_empty() {
            return;
        }
        let addr = address(self.group.seats.len());
        let mut rng = self.own_rng();
        let at = self.group.seat(0, self.context.now_ms, &mut rng);
        self.group.seats[at].retired = true; // It stays retired until it has an ID.
        self.count(if old.is_some() { "replica replaced" } else { "replica added" }, None);
        self.context.note(format_args!("{addr} will join, replacing {old:?}"));
        self.replacing.insert(addr.clone(), old);
        self.begin(Command::AdmitReplica { id: None, addr });
    }

    /// Handles the response to a new replica's admission.
    pub(crate) fn admitted(&mut self, addr: &str, answer: Result<Reply, Code>) {
        let old = self.replacing.remove(addr).flatten();
        let Some(at) = self.group.at_addr(addr) else { return };
        if let Ok(Reply::Replica(id)) = answer {
            self.group.seats[at].id = id.0;
            self.group.seats[at].retired = false;
            self.start_replica(at);
            if let Some(old) = old.filter(|old| !self.group.seats[*old].retired) {
                self.retire(old);
            }
        }
    }

    /// Replaces damaged replicas, restarts corrupted ones, and shuts down removed ones.
    pub(crate) fn tend(&mut self) {
        self.context.later(TEND_MS, Event::Tend);
        self.grow_again();
        if self.healed {
            self.mend_links(); // An older report about a link may have overtaken the last one.
        }
        let damaged = self.group.active().into_iter().find(|at| self.group.seats[*at].damaged);
        match damaged {
            // The group has no room for another replica, so the damaged replica is removed first.
            Some(at) if self.group.active().len() >= REPLICAS_MAX => self.retire(at),
            Some(at) => self.replace(Some(at)),
            None => {}
        }
        if let Some(at) = self.weakened {
            let seat = &self.group.seats[at];
            if seat.retired {
                self.weakened = None;
            } else if seat.shell.is_some() && (self.healed || self.context.rng.chance(10)) {
                let mut rng = self.own_rng();
                self.kill_replica(at, false, &mut rng);
            }
        }
        if self.group.leader().is_some() {
            for at in 0..self.group.seats.len() {
                let seat = &self.group.seats[at];
                if seat.retired && seat.process.is_some() && !self.is_in_raft_group(at) {
                    self.context.note(format_args!("r{at}: shut down"));
                    self.stop_replica(at);
                }
            }
        }
    }

    /// Repairs all disks, networks and processes of replicas, and restarts the stopped replicas.
    pub(crate) fn mend_replicas(&mut self) {
        self.group.net().calm();
        for at in 0..self.group.seats.len() {
            self.mend_disk(at);
            self.upgrade(at);
            let seat = &mut self.group.seats[at];
            if let Some(process) = &seat.process {
                process.thaw();
            }
            if seat.dying.take().is_some() {
                let mut rng = self.own_rng();
                self.kill_replica(at, true, &mut rng);
            }
            self.context.later(100, Event::StartReplica { replica: at });
        }
    }

    /// Checks that a vote is on the voter's disk before it is sent.
    pub(crate) fn check_vote(&mut self, voter: u64, term: u64, candidate: u64) {
        let at = self.group.seats.iter().rposition(|seat| seat.id == voter);
        let at = at.expect("every voter is a simulated replica");
        let seat = &self.group.seats[at];
        // A fault may have corrupted the disk of a replica that is being removed, for which `weakened` has been
        // cleared.
        if self.weakened == Some(at) || seat.damaged || seat.retired {
            return;
        }
        self.context.checked.add(Invariant::OnQuorum, 1);
        let on_disk = self.group.durable_vote(at);
        let other = |whom: Option<u64>| whom.is_some_and(|whom| whom != candidate);
        if on_disk.is_none_or(|(kept, whom)| kept < term || (kept == term && other(whom))) {
            let what = format!(
                "replica {at} voted for {candidate} in term {term}, and has {on_disk:?} on disk"
            );
            self.context.finding(Invariant::OnQuorum, what);
        }
    }

    /// Checks that an acknowledged entry is on the disks of a majority.
    pub(crate) fn check_on_quorum(&mut self, index: u64) {
        let members = self.group.members();
        let active = self.group.active();
        let voters: BTreeSet<u64> =
            members.iter().filter(|status| status.voter).map(|status| status.member.id.0).collect();
        let wanted: BTreeSet<u64> = active.iter().map(|at| self.group.seats[*at].id).collect();
        // An entry from before the last membership change needed only a majority of the voters at that time.
        let leader = self.group.leader().map(|(leader, _)| leader.replica().metrics());
        let since = leader.and_then(|leader| leader.members_since);
        let settled = voters == wanted && members.len() == voters.len() && since <= Some(index);
        if !settled || self.weakened.is_some() || self.context.rng.between(1, SAMPLED) > 1 {
            return;
        }
        self.context.checked.add(Invariant::OnQuorum, 1);
        let has = |at: &&ReplicaAt| self.group.durable_last(**at) >= Some(index);
        let on = active.iter().filter(has).count();
        if on <= active.len() / 2 {
            let what =
                format!("#{index} was acknowledged and is on {on} of {} disks", active.len());
            self.context.finding(Invariant::OnQuorum, what);
        }
    }
}

/// A complete snapshot of a running replica that a power failure could remove.
fn volatile_snapshot(disk: &SimDisk) -> Option<PathBuf> {
    let durable = disk.durable_copy().paths();
    let is_snapshot = |path: &PathBuf| {
        path.starts_with(SNAPSHOTS) && path.extension().is_none_or(|extension| extension != "tmp")
    };
    disk.paths()
        .into_iter()
        .find(|path| is_snapshot(path) && !durable.contains(path) && !disk.is_dead())
}
