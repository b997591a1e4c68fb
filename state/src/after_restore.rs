//! Prepares the state of a backup for use by the restored cluster. Nodes then detect and fence the tasks that were
//! started before the restore.

mod ids;
mod repairs;
pub(crate) mod wait;

use std::{collections::BTreeSet, sync::Arc};

use rowen_derive::Deserialize;
use rowen_planted::{Bug, planted};
use serde::Serialize;

use self::wait::RestoreWait;
use crate::{
    AllocationId, BuyerId, Cluster, InForce, Job, JobId, Loss, NodeId, Outcome, Partitions, Record,
    Replica, ReplicaId, Since, StopReason, Timing, Witnessing, codec::READS_VERSION,
};

/// The restores that a cluster has gone through, and the work that the last restore has left.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Restores {
    /// Oldest first.
    pub(crate) all: Vec<Restore>,
    /// Whether `hand_over` and `hand_back` wait until an operator opens the market.
    pub(crate) holds_lease_hooks: bool,
    /// Nodes that were for sale and ran a gang. They were not leased after the backup if that gang is still running.
    pub(crate) unverified: Vec<NodeId>,
    pub(crate) waivers: Waivers,
    pub(crate) wait: Since<7, RestoreWait>,
}

/// The conditions that still make capacity free after a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Waivers {
    /// The time of the restore, until the cluster clock has reached it.
    pub(crate) gap_end_ms: Option<u64>,
    /// Buyers with a lease whose tokens were revoked and have not been replaced.
    pub(crate) tokenless: BTreeSet<BuyerId>,
    /// Buyers with a job for leased nodes that waits because of the restore.
    pub(crate) fenced: BTreeSet<BuyerId>,
    /// Attempts from the backup that are billed by the GPU-hour, until all of their agents have connected.
    pub(crate) unconfirmed: Vec<AllocationId>,
}

/// One restore from a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Restore {
    /// The log index of the backup.
    index: u64,
    /// The time for which identifiers were skipped.
    age_s: u64,
    /// The highest job ID in the backup.
    last_job: u64,
    skipped_jobs: u64,
}

impl Cluster {
    /// Whether the job may have a running attempt that is missing from this state. After a restore, an attempt that
    /// started after the backup may still be running under its node leases. The job cannot start again until those
    /// leases have expired, because two concurrent attempts would corrupt its checkpoints.
    pub fn is_unsure_of(&self, job: JobId) -> bool {
        // A task of an array may have run although the backup has no row of it.
        let oldest = || self.jobs.get(job).map_or(job, Job::turn);
        // Kubernetes binds a pod only once, so pods that are still waiting cannot have run.
        let has_waiting_pods = |job: &Job| {
            job.spec.run.pods.is_some()
                && job.state.waits()
                && self.has(crate::Feature::ManagedPods)
        };
        self.meta.unsure_jobs > 0
            && (1..=self.meta.unsure_jobs).contains(&oldest().0)
            && !self
                .jobs
                .get(job)
                .is_some_and(|job| has_waiting_pods(job) || RestoreWait::of(self).has_released(job))
    }

    /// Whether any user has a secret, which only the cluster's `secret_key` can decrypt.
    pub fn has_secrets(&self) -> bool {
        !self.secrets.is_empty()
    }

    /// The stop reason and the cause to record for a lost task. After a restore, an agent lacks the tasks that have
    /// ended since the backup, which is no fault of its node.
    pub(crate) fn cause_of_loss(&self, id: AllocationId, how: &Loss) -> (StopReason, Loss) {
        let is_old = |one: &crate::Allocation| one.epoch.incarnation < self.meta.incarnation;
        let is_from_backup = self.meta.unsure_jobs > 0
            && !self.meta.restores.all.is_empty()
            && self.allocations.get(id).is_some_and(is_old);
        match how {
            Loss::Forgotten if is_from_backup => (StopReason::Restored, Loss::Restored),
            how => (StopReason::NodeLost, how.clone()),
        }
    }

    /// Turns the state of a backup into the one with which the restored cluster begins.
    ///
    /// It gets a new incarnation, so that every epoch from before is older than every later one. It has a single
    /// replica, and its counters skip the identifiers that may have been used. Tokens are revoked, API keys are
    /// suspended, the market is closed, and repairs wait for the operator.
    ///
    /// The backup does not know which leases were granted after it was made, nor which attempts were started. So the
    /// timing remembers leases of `longest_lease_ms`, and no job of the backup starts before they have run out.
    /// `configured` is the timing that is used if the backup has none.
    ///
    /// The audit gets a line about the restore. The returned records are for the archive.
    #[must_use]
    pub fn reincarnate(
        mut self,
        addr: &str,
        unix_s: u64,
        configured: Timing,
        longest_lease_ms: u64,
    ) -> (Cluster, ReplicaId, Vec<Record>) {
        // Two clusters that are restored from one backup need different incarnations. Otherwise agents would mistake
        // allocations of one for those of the other. A fence has 32 bits for the incarnation, which is enough until
        // 2106.
        let unix_s = unix_s.min(u32::MAX.into());
        self.meta.incarnation = (self.meta.incarnation + 1).max(unix_s);
        // The only replica is of this build, so it can read the newest version. And the timing below needs version 2.
        (self.meta.version + 1..=READS_VERSION).for_each(|version| self.rise(version));
        let last_job = self.meta.last_job;
        self.skip_ids(unix_s);
        for id in self.replicas.iter().map(|(id, _)| id).collect::<Vec<_>>() {
            self.replicas.remove(id);
        }
        self.meta.last_replica += 1;
        let id = ReplicaId(self.meta.last_replica);
        let admitted_ms = self.meta.now_ms;
        self.replicas.insert(
            id,
            Replica { id, addr: addr.to_owned(), admitted_ms, settings: Default::default() },
        );
        self.settle_tables();
        let before = self.meta.timing;
        let (timing, since) =
            before.map_or((configured, self.meta.applied), |before| (before.timing, before.since));
        let granted = before.map_or(configured, |before| before.widest());
        let longest = Timing { node_lease_ms: longest_lease_ms, ..granted };
        // This is set even if it equals the timing in force: jobs wait until it is settled.
        let earlier = Some(granted.widest(longest));
        self.meta.timing = Some(InForce { timing, since, earlier });
        self.meta.unsure_jobs = if planted(Bug::RestoreIsSure) { 0 } else { last_job };
        self.forget_witnesses();
        RestoreWait::reset(&mut self);
        self.suspend_repairs();
        let mut outcome = Outcome::default();
        // Nothing else can receive a guest's GPUs, so the next visit need not wait for the leases of the old cluster.
        for pos in self.rooms().guests().to_vec() {
            self.node_lost(self.rooms().node(pos), &mut outcome).expect("the node has a position");
        }
        self.restore_market(unix_s, &mut outcome);
        let age_s =
            self.meta.restores.all.last().expect("`skip_ids` has recorded the restore").age_s;
        Partitions::restore(&mut self, age_s);
        // Some of the tokens may have been removed after the backup was made.
        Arc::make_mut(&mut self.access).tokens.clear();
        if !planted(Bug::JoinTokenSurvives) {
            Arc::make_mut(&mut self.access).joins.tokens.clear();
        }
        self.rehash_derived();
        self.audit_line(
            ("restore", addr),
            "go on from a backup".into(),
            "done".into(),
            &mut outcome,
        );
        self.settle(&mut outcome);
        (self, id, outcome.records)
    }

    /// Any node may have received other witnesses after the backup, even a node that the backup lists as lost. No
    /// testimony can then show that its tasks have stopped.
    fn forget_witnesses(&mut self) {
        let is_on = self.uses_witnesses();
        for id in self
            .nodes
            .iter()
            .filter(|(_, node)| !node.is_guest())
            .map(|(id, _)| id)
            .collect::<Vec<NodeId>>()
        {
            let witnessing = self.witnessing_mut(id);
            *witnessing = Witnessing {
                is_unknown: (is_on || witnessing.may_extend())
                    && !planted(Bug::RestoreIgnoresNodes),
                is_awaited: witnessing.is_awaited,
                is_unreported: true.into(),
                ..Witnessing::default()
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, Entry};

    const TIMING: Timing =
        Timing { node_lease_ms: 10_000, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 1_000 };

    /// A state of version 1 rises to the newest version, and has the hash that belongs to that.
    #[test]
    fn a_backup_of_the_first_version_goes_on_in_the_newest() {
        let mut old = Cluster::new(1);
        let commands = [
            Command::AdmitReplica { id: None, addr: "r1:7077".into() },
            Command::SetFabric(rowen_topology::drawing::parse("block a: n[1-3] x8").unwrap()),
        ];
        for (index, command) in (1..).zip(commands) {
            let principal = "operator".to_owned();
            let entry = Entry { at_ms: 1_000, principal: principal.into(), request: None, command };
            old.apply(index, &entry).answer.unwrap().unwrap();
        }
        let (new, id, _) = old.reincarnate("r9:7077", 7, TIMING, 3_600_000);
        assert_eq!((new.meta().version, id), (READS_VERSION, ReplicaId(3_608)));
        let again = Cluster::from_snapshot(&new.to_snapshot().unwrap()).unwrap();
        assert_eq!(again.state_hash(), new.state_hash());
        assert!(new.verify().is_empty(), "{:?}", new.verify());
    }
}
