//! Computes the state hash, and updates the digests that it is made of after each entry.

use xxhash_rust::xxh3::xxh3_128;

use crate::{
    Cluster,
    model::{
        Earlier, Effect, Feature, Outcome,
        codec::{self, Row},
    },
    scheduler::{accounting::Ledger, restored::RestoreWait},
};

/// What a record of the archive adds to [`crate::cluster::Meta::archive_digest`]. Each key is written only once.
pub fn record_digest(key: &[u8], value: &[u8]) -> u128 {
    // These are the canonical bytes of the pair. They are put together by hand, because serde would write them one by
    // one.
    let mut bytes = Vec::with_capacity(key.len() + value.len() + 16);
    for part in [key, value] {
        bytes.extend_from_slice(&(part.len() as u64).to_le_bytes());
        bytes.extend_from_slice(part);
    }
    xxh3_128(&bytes)
}

impl Cluster {
    /// A hash of the rows that the planner reads. Unlike the [state hash](Cluster::state_hash), it does not change with
    /// the clock or the log index. It is neither stored nor compared between replicas.
    pub fn planning_digest(&self) -> u128 {
        let (policy, tripped_ms, care) = self.care.digests();
        let digests = [
            self.nodes.digest(),
            self.jobs.digest(),
            self.fillers.digest(),
            self.allocations.digest(),
            self.queues.digest(),
            self.budgets.digest(),
            self.teams.accounts.digest(),
            self.reservations.digest(),
            self.commerce.buyers.digest(),
            self.commerce.leases.digest(),
            self.health.digest(),
            self.derived.fabric_hash,
            self.commerce.market_hash,
            policy,
            care,
            tripped_ms.map_or(0, u128::from),
            self.meta.unsure_jobs.into(),
            RestoreWait::of(self).digest(),
            self.meta.power.limits.values().map(|all| all.len() as u128).sum(),
        ];
        digests.into_iter().fold(0, u128::wrapping_add)
    }

    /// The hash of the whole state. All replicas that have applied the log up to the same index have the same hash.
    pub fn state_hash(&self) -> u128 {
        let mut bytes = Vec::with_capacity(256);
        self.meta.canonical(self.meta.version, &mut bytes);
        codec::canonical(
            &[
                self.nodes.digest(),
                self.jobs.digest(),
                self.fillers.digest(),
                self.allocations.digest(),
                self.replicas.digest(),
                self.requests.digest(),
                self.derived.fabric_hash,
                self.derived.usage_digest,
            ],
            &mut bytes,
        );
        if self.has(Earlier::Queues) {
            codec::canonical(&self.health.digest(), &mut bytes);
            codec::canonical(&self.queues.digest(), &mut bytes);
            codec::canonical(&self.reservations.digest(), &mut bytes);
            codec::canonical(&self.loads.digest(), &mut bytes);
            codec::canonical(&self.derived.access_hash, &mut bytes);
            codec::canonical(&self.derived.tenants_digest, &mut bytes);
        }
        if self.has(Earlier::Market) {
            codec::canonical(&self.texts.digest(), &mut bytes);
            codec::canonical(&self.derived.secrets_digest, &mut bytes);
            let market = [
                self.commerce.market_hash,
                self.commerce.buyers.digest(),
                self.commerce.leases.digest(),
                self.commerce.billing.digest(),
            ];
            codec::canonical(&market, &mut bytes);
        }
        if self.has(Earlier::HostedModels) {
            codec::canonical(&self.commerce.hosted.digests(), &mut bytes);
        }
        if self.has(Earlier::Batches) {
            codec::canonical(&self.commerce.batches().digests(), &mut bytes);
        }
        if self.has(Earlier::NodeCare) {
            codec::canonical(&self.care.digests(), &mut bytes);
        }
        if self.has(Earlier::CheckSurveys) {
            codec::canonical(&self.care.surveys, &mut bytes);
        }
        if self.has(Earlier::GoodputCauses) {
            codec::canonical(&self.care.outages, &mut bytes);
        }
        if self.has(Earlier::Goodput) {
            codec::canonical(&self.goodput.digest(), &mut bytes);
        }
        if self.has(Earlier::Steps) {
            codec::canonical(&self.steps.digest(), &mut bytes);
        }
        if self.has(Earlier::BillingStore) {
            codec::canonical(&self.commerce.stored_months.digest(), &mut bytes);
        }
        if self.has(Earlier::Partitions) {
            codec::canonical(
                &(&self.commerce.partitions.status, self.commerce.partitions.members.digest()),
                &mut bytes,
            );
        }
        if self.has(Earlier::JobLimits) {
            codec::canonical(&self.budgets.digest(), &mut bytes);
        }
        if self.has(Feature::Teams) {
            codec::canonical(&self.teams.digests(), &mut bytes);
        }
        if self.has(Feature::Ledger) {
            codec::canonical(&self.ledger.digests(), &mut bytes);
        }
        xxh3_128(&bytes)
    }

    /// Ends an entry: brings the generations of nodes, the digests and the flat index up to date with what the entry
    /// changed.
    pub(crate) fn settle(&mut self, outcome: &mut Outcome) {
        outcome.effects.sort_unstable();
        outcome.effects.dedup();
        for Effect::Push(node) in &outcome.effects {
            if let Some(node) = self.nodes.get_mut(*node) {
                node.generation += 1;
            }
        }
        for record in &outcome.records {
            self.meta.archive_digest = match self.has(Earlier::ArchiveDigest) {
                false => {
                    let mut bytes = self.meta.archive_digest.to_le_bytes().to_vec();
                    codec::canonical(&(&record.key, &record.value), &mut bytes);
                    xxh3_128(&bytes)
                }
                true => {
                    self.meta.archive_digest.wrapping_add(record_digest(&record.key, &record.value))
                }
            };
        }
        for id in self.nodes.dirty() {
            self.refresh_index(id);
        }
        Ledger::follow(self);
        self.settle_tables();
    }

    /// Brings the digests of the tables up to date.
    pub(crate) fn settle_tables(&mut self) {
        let version = self.meta.version;
        self.nodes.settle(version);
        self.jobs.settle(version);
        self.fillers.settle(version);
        self.allocations.settle(version);
        self.replicas.settle(version);
        self.queues.settle(version);
        self.reservations.settle(version);
        self.loads.settle(version);
        self.texts.settle(version);
        self.commerce.buyers.settle(version);
        self.commerce.leases.settle(version);
        self.commerce.billing.settle(version);
        self.commerce.stored_months.settle(version);
        self.goodput.settle(version);
        self.budgets.settle(version);
        self.teams.settle(version);
        self.ledger.settle(version);
        self.commerce.hosted.settle(version);
        self.care.settle(version);
        self.steps.settle(version);
        self.commerce.partitions.members.settle(version);
    }
}
