//! Upgrades the cluster version one step at a time, after every replica has confirmed that it can read the next
//! version.

use super::Answer;
use crate::{
    Cluster, Command, Feature, Refusal, ReplicaId, Reply, codec::READS_VERSION,
    queues::queue::Charge,
};

impl Cluster {
    /// Refuses a command that the cluster's version does not have yet: some replica could neither read nor store it.
    pub(super) fn since_passed(&self, command: &Command) -> Result<(), Refusal> {
        let version = self.meta.version;
        let needs = match command {
            Command::RaiseVersion { .. } if self.is_new() => return Ok(()),
            Command::RaiseVersion { .. } => command.since(),
            // A bootstrapping leader writes this entry in the new version, even if the upgrade was rejected.
            Command::SetDefaults(_) => Feature::DefaultTolerance.since(),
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
        if self.is_new() && self.has(Feature::Sites) {
            *self.meta.sites = crate::SiteRules::LOCAL;
        }
        let is_unset =
            to == Feature::UpgradedSaleRules.since() && self.sale_rules().are_unlimited();
        if is_unset || (self.is_new() && self.has(Feature::SaleRules)) {
            let is_closed = is_unset && self.sale_rules().is_closed;
            *std::sync::Arc::make_mut(&mut self.market).rules.sales =
                crate::SaleRules { is_closed, ..crate::SaleRules::recommended() };
            self.derived.market_hash = self.market.hash(to);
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
        self.buyers.rise();
        self.leases.rise();
        // Before the billing store, the state can have millions of records, which one entry must not rehash. Their bytes
        // are the same in both versions.
        if Feature::BillingStore.since() != to {
            self.billing.rise();
        }
        self.stored_months.rise();
        self.goodput.rise();
        self.budgets.rise();
        self.hosted.rise();
        self.care.rise(to);
        self.steps.rise();
        self.partitions.members.rise();
        self.health.rise(to);
        self.rehash_derived();
        let introduces = |feature: Feature| feature.since() == to;
        if introduces(Feature::PartHealth) {
            self.adopt_sick_gpus();
        }
        if introduces(Feature::Tenants) {
            self.number_jobs();
        }
        if introduces(Feature::LoadHistory) {
            self.write_load(self.had_milli(self.allocations.values()), Charge::Taken);
        }
        if introduces(Feature::StructuredReasons) {
            self.adopt_set_aside();
        }
        if introduces(Feature::Users) {
            self.name_users();
        }
        if introduces(Feature::NodePools) {
            self.count_pool_rules();
        }
        if introduces(Feature::Rollouts) {
            self.adopt_rollouts();
        }
        if introduces(Feature::DistinctUsers) {
            self.separate_users();
        }
        if introduces(Feature::Goodput) {
            self.adopt_goodput();
        }
        if introduces(Feature::LoginBindings) {
            self.reserve_earlier_logins();
        }
        if introduces(Feature::Prepayment) {
            self.adopt_prepayments();
        }
        if introduces(Feature::RestoreWaits) {
            crate::RestoreWait::adopt(self);
        }
        if introduces(Feature::KeyReplacement) {
            self.expire_peer_keys();
        }
        if introduces(Feature::Accounts) {
            crate::Accounts::adopt(self);
        }
        self.note_redundancy();
    }
}
