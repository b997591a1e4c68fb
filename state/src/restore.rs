//! Prepares the state of a backup for use by the restored cluster. Nodes then detect and fence the tasks that were
//! started before the restore.

use std::sync::Arc;

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    access::Accounts,
    commerce::{Commerce, partitions::Partitions},
    model::{Feature, NodeId, Outcome, READS_VERSION, Record, ReplicaId},
    scheduler::{
        nodes::Witnessing,
        replicas::Replica,
        restored::RestoreWait,
        timing::{InForce, Timing},
    },
};

impl Cluster {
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
        let lacks_rules =
            !self.has(Feature::UpgradedSaleRules) && self.commerce.sale_rules().are_unlimited();
        // The only replica is of this build, so it can read the newest version. And the timing below needs version 2.
        (self.meta.version + 1..=READS_VERSION).for_each(|version| self.rise(version));
        if lacks_rules {
            self.commerce.adopt_sale_rules(READS_VERSION);
        }
        let last_job = self.meta.last_job;
        self.skip_ids(unix_s);
        let age_s =
            self.meta.restores.all.last().expect("`skip_ids` has recorded the restore").age_s;
        Accounts::skip_lost_ids(&mut self, age_s);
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
        Commerce::restore_market(&mut self, unix_s, &mut outcome);
        Partitions::restore(&mut self, age_s);
        // Some of the tokens may have been removed after the backup was made.
        Arc::make_mut(&mut self.access).tokens.clear();
        if !planted(Bug::JoinTokenSurvives) {
            Arc::make_mut(&mut self.access).joins.tokens.clear();
        }
        self.rehash_derived();
        self.commerce.rehash(self.meta.version);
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
    use crate::command::{Command, Entry};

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
        let rules = new.commerce.sale_rules();
        assert!(rules.is_closed && !rules.are_unlimited(), "{rules:?}");
        assert!(new.verify().is_empty(), "{:?}", new.verify());
    }
}
