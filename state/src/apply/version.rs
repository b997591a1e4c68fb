//! Upgrades the cluster version one step at a time, after every replica has confirmed that it can read the next
//! version.

use crate::{
    Cluster,
    access::Accounts,
    cluster::FIRST_VERSION,
    command::Command,
    commerce::market::SaleRules,
    model::{Answer, Earlier, Feature, JobId, READS_VERSION, ReplicaId, Reply, reasons::Refusal},
    scheduler::{queues::KeptGpus, queues::queue::Charge, restored::RestoreWait, sites::SiteRules},
};

impl Cluster {
    /// Refuses a command that the cluster's version does not have yet: some replica could neither read nor store it.
    pub(super) fn since_passed(&self, command: &Command) -> Result<(), Refusal> {
        let version = self.meta.version;
        let needs = match command {
            Command::RaiseVersion { .. } if self.is_new() => return Ok(()),
            Command::RaiseVersion { .. } => command.since(),
            // A bootstrapping leader writes this entry in the new version, even if the upgrade was rejected.
            Command::SetDefaults(_) => Earlier::DefaultTolerance.since(),
            _ => command.needs().map_or(1, Feature::since),
        };
        if needs <= version {
            return Ok(());
        }
        Err(Refusal::OldVersion { version, needs })
    }

    /// Whether no replica was ever listed. Then nothing was written that a rise by several versions could skip.
    fn is_new(&self) -> bool {
        self.meta.last_replica == 0
    }

    pub(super) fn raise_version(&mut self, to: u32, asked: &[ReplicaId]) -> Answer {
        let version = self.meta.version;
        if to != version + 1 && !(self.is_new() && to > version) {
            return Err(Refusal::NotNextVersion { version, to });
        }
        let unasked = self.replicas.iter().find(|(id, _)| !asked.contains(id));
        if let Some((id, _)) = unasked {
            return Err(Refusal::ReplicaNotAsked(id));
        }
        // The entry is written in the new version. A build that cannot read that version has already failed to read the
        // entry.
        assert!(
            to <= READS_VERSION,
            "this build supports cluster versions up to {READS_VERSION}, not {to}"
        );
        (version + 1..=to).for_each(|next| self.rise(next));
        if self.is_new() && self.has(Earlier::Sites) {
            *self.meta.sites = SiteRules::LOCAL;
        }
        if to == Feature::UpgradedSaleRules.since() && self.commerce.sale_rules().are_unlimited() {
            self.commerce.adopt_sale_rules(to);
        } else if self.is_new() && self.has(Earlier::SaleRules) {
            self.commerce.set_sale_rules(SaleRules::recommended(), to);
        }
        Ok(Reply::Done)
    }

    /// Raises the cluster to version `to`. From now on it writes that version, and everything is hashed anew.
    pub(crate) fn rise(&mut self, to: u32) {
        self.meta.version = to;
        self.nodes.rise();
        self.jobs.rise();
        self.fillers.rise();
        self.allocations.rise();
        self.replicas.rise();
        self.queues.rise();
        self.reservations.rise();
        self.loads.rise();
        self.texts.rise();
        self.commerce.buyers.rise();
        self.commerce.leases.rise();
        // Before the billing store, the state can have millions of records, which one entry must not rehash. Their bytes
        // are the same in both versions.
        if Earlier::BillingStore.since() != to {
            self.commerce.billing.rise();
        }
        self.commerce.stored_months.rise();
        self.goodput.rise();
        self.budgets.rise();
        self.teams.rise();
        self.ledger.rise();
        self.commerce.hosted.rise();
        self.care.rise(to);
        self.steps.rise();
        self.commerce.partitions.members.rise();
        self.health.rise(to);
        self.rehash_derived();
        self.commerce.rehash(to);
        let introduces = |feature: Earlier| feature.since() == to;
        if introduces(Earlier::PartHealth) {
            self.adopt_sick_gpus();
        }
        if introduces(Earlier::Tenants) {
            self.number_jobs();
        }
        if introduces(Earlier::LoadHistory) {
            self.write_load(self.had_milli(self.allocations.values()), Charge::Taken);
        }
        if introduces(Earlier::StructuredReasons) {
            self.adopt_set_aside();
        }
        if introduces(Earlier::Users) {
            self.name_users();
        }
        if introduces(Earlier::NodePools) {
            self.count_pool_rules();
        }
        if introduces(Earlier::Rollouts) {
            self.adopt_rollouts();
        }
        if introduces(Earlier::DistinctUsers) {
            self.separate_users();
        }
        if introduces(Earlier::Goodput) {
            self.adopt_goodput();
        }
        if introduces(Earlier::LoginBindings) {
            self.reserve_earlier_logins();
        }
        if introduces(Earlier::Prepayment) {
            self.commerce.adopt_prepayments();
        }
        if introduces(Earlier::RestoreWaits) {
            RestoreWait::adopt(self);
        }
        if Feature::KeyReplacement.since() == to {
            self.commerce.expire_peer_keys();
        }
        if Feature::Accounts.since() == to {
            Accounts::adopt(self);
        }
        if Feature::HistoryIndex.since() == to && self.meta.last_job > 0 {
            *self.meta.unindexed = (JobId(self.meta.last_job), self.meta.now_ms);
        }
        if Feature::ExclusiveUsage.since() == to {
            KeptGpus::recount(self);
        }
        self.note_redundancy();
    }

    /// An empty cluster at the given version.
    pub fn at_version(version: u32) -> Self {
        let mut cluster = Cluster::new(1);
        (FIRST_VERSION + 1..=version).for_each(|next| cluster.rise(next));
        cluster
    }

    /// An empty cluster at the newest version: what a new log gives after its first entry.
    pub fn newest() -> Self {
        Cluster::at_version(READS_VERSION)
    }
}
