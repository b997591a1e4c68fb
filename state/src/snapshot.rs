//! Serializes and deserializes snapshots of the complete state.

use std::sync::Arc;

use rowen_derive::Deserialize;
use rowen_planted::{Bug, planted};
use rowen_topology::FabricRecord;
use serde::Serialize;

use crate::{
    Cluster,
    access::Access,
    cluster::Meta,
    commerce::{
        hosting::{Hosted, HostedRows},
        market::{BillingRecord, Buyer, Lease, Market, store::StoredMonth},
        partitions::{PartitionRows, Partitions},
    },
    model::{
        Part, Since, Table,
        codec::{self, CodecError, Row},
        requests::{ClientRow, Requests},
    },
    scheduler::{
        accounting::{Ledger, Tenant, UsageKey, days::LedgerRows, gpu_hours::Load},
        care::{CareRows, CareState},
        fillers::Filler,
        goodput::GoodputRow,
        jobs::{Job, SharedText},
        limits::budgets::BudgetCounter,
        nodes::{Allocation, Health, Node, health::Parts},
        queues::{Queue, Reservation},
        replicas::Replica,
        secrets::Secret,
        steps::JobStep,
        teams::{Teams, table::TeamRows},
    },
};

/// A snapshot in its newest format. Derived parts are not in it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Snapshot {
    pub(crate) state_hash: u128,
    pub(crate) meta: Meta,
    pub(crate) fabric: FabricRecord,
    pub(crate) nodes: Vec<Node>,
    pub(crate) jobs: Vec<Job>,
    pub(crate) fillers: Vec<Filler>,
    pub(crate) allocations: Vec<Allocation>,
    pub(crate) replicas: Vec<Replica>,
    pub(crate) usage: Vec<(UsageKey, u128)>,
    pub(crate) requests: (u128, Vec<(String, ClientRow)>),
    pub(crate) health: Vec<(Part, Health)>,
    pub(crate) queues: Vec<Queue>,
    pub(crate) reservations: Vec<Reservation>,
    pub(crate) loads: Vec<Load>,
    pub(crate) access: Access,
    pub(crate) tenants: Vec<(String, Tenant)>,
    pub(crate) texts: Vec<SharedText>,
    pub(crate) secrets: Vec<Secret>,
    pub(crate) market: Market,
    pub(crate) buyers: Vec<Buyer>,
    pub(crate) leases: Vec<Lease>,
    pub(crate) billing: Vec<BillingRecord>,
    pub(crate) hosted: Since<4, HostedRows>,
    pub(crate) care: Since<4, CareRows>,
    pub(crate) steps: Since<4, Vec<JobStep>>,
    pub(crate) goodput: Since<4, Vec<GoodputRow>>,
    pub(crate) stored_months: Since<5, Vec<StoredMonth>>,
    pub(crate) partitions: Since<6, PartitionRows>,
    pub(crate) budgets: Since<7, Vec<BudgetCounter>>,
    pub(crate) teams: Since<8, TeamRows>,
    pub(crate) ledger: Since<8, LedgerRows>,
}

/// Why bytes cannot be used as a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// They are no such record, or one of a newer build.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The fabric in the snapshot is not valid.
    #[error("invalid fabric in the snapshot: {0}")]
    Fabric(String),
    /// The restored state does not have the hash of the state that was saved.
    #[error("the snapshot restores to state hash {restored:032x}, expected {taken:032x}")]
    Hash {
        /// The hash of the restored state.
        restored: u128,
        /// The hash of the state that was saved.
        taken: u128,
    },
}

impl Cluster {
    /// Writes the state as a record of the cluster's version. This is slow for a large state, so call it on a clone,
    /// and not on the thread that applies entries.
    pub fn to_snapshot(&self) -> Result<Vec<u8>, SnapshotError> {
        let snapshot = Snapshot {
            state_hash: self.state_hash(),
            meta: self.meta.clone(),
            fabric: (*self.fabric).clone(),
            nodes: self.nodes.values().cloned().collect(),
            jobs: self.jobs.values().cloned().collect(),
            fillers: self.fillers.values().cloned().collect(),
            allocations: self.allocations.values().cloned().collect(),
            replicas: self.replicas.values().cloned().collect(),
            usage: match planted(Bug::SnapshotMissesTable) {
                false => self.usage.iter().map(|(key, gpu_ms)| (key.clone(), *gpu_ms)).collect(),
                true => Vec::new(),
            },
            requests: self.requests.to_parts(),
            health: self
                .health
                .rows()
                .iter()
                .map(|(part, row)| (part.clone(), row.clone()))
                .collect(),
            queues: self.queues.values().cloned().collect(),
            reservations: self.reservations.values().cloned().collect(),
            loads: self.loads.values().cloned().collect(),
            access: (*self.access).clone(),
            tenants: self.tenants.iter().map(|(name, tenant)| (name.clone(), *tenant)).collect(),
            texts: self.texts.values().cloned().collect(),
            secrets: self.secrets.values().cloned().collect(),
            market: (*self.commerce.market).clone(),
            buyers: self.commerce.buyers.values().cloned().collect(),
            leases: self.commerce.leases.values().cloned().collect(),
            billing: self.commerce.billing.values().cloned().collect(),
            hosted: Since(self.commerce.hosted.rows()),
            care: Since(self.care.rows()),
            steps: Since(self.steps.values().cloned().collect()),
            goodput: Since(self.goodput.values().cloned().collect()),
            stored_months: Since(self.commerce.stored_months.values().cloned().collect()),
            partitions: Since(self.commerce.partitions.rows()),
            budgets: Since(self.budgets.values().cloned().collect()),
            teams: Since(self.teams.rows()),
            ledger: Since(self.ledger.rows()),
        };
        Ok(codec::encode(self.meta.version, snapshot)?)
    }

    /// Reads a state from a record, and checks its hash.
    pub fn from_snapshot(bytes: &[u8]) -> Result<Cluster, SnapshotError> {
        let snapshot: Snapshot = codec::decode(bytes)?;
        if snapshot.fabric != FabricRecord::default() {
            let checked = snapshot.fabric.check_limits();
            checked.map_err(|error| SnapshotError::Fabric(error.to_string()))?;
        }
        let version = snapshot.meta.version;
        let mut cluster = Cluster::new(snapshot.meta.incarnation);
        cluster.meta = snapshot.meta;
        cluster.fabric = Arc::new(snapshot.fabric);
        fill(&mut cluster.nodes, snapshot.nodes, version, |node| node.id);
        fill(&mut cluster.jobs, snapshot.jobs, version, |job| job.id);
        fill(&mut cluster.fillers, snapshot.fillers, version, |filler| filler.id);
        fill(&mut cluster.allocations, snapshot.allocations, version, |allocation| allocation.id);
        fill(&mut cluster.replicas, snapshot.replicas, version, |replica| replica.id);
        fill(&mut cluster.queues, snapshot.queues, version, |queue| queue.id);
        fill(&mut cluster.reservations, snapshot.reservations, version, |one| one.id);
        fill(&mut cluster.loads, snapshot.loads, version, |load| load.hour);
        fill(&mut cluster.texts, snapshot.texts, version, SharedText::id);
        fill(&mut cluster.commerce.buyers, snapshot.buyers, version, |buyer| buyer.id);
        fill(&mut cluster.commerce.leases, snapshot.leases, version, |lease| lease.id);
        fill(&mut cluster.commerce.billing, snapshot.billing, version, |record| record.number);
        fill(&mut cluster.steps, snapshot.steps.0, version, |step| step.id);
        fill(&mut cluster.goodput, snapshot.goodput.0, version, GoodputRow::key);
        fill(&mut cluster.commerce.stored_months, snapshot.stored_months.0, version, |month| {
            month.from_ms
        });
        fill(&mut cluster.budgets, snapshot.budgets.0, version, BudgetCounter::key);
        cluster.commerce.hosted = Hosted::from_rows(snapshot.hosted.0, version);
        cluster.teams = Teams::from_rows(snapshot.teams.0, version);
        cluster.ledger = Ledger::from_rows(snapshot.ledger.0, version);
        cluster.care = CareState::from_rows(snapshot.care.0, version);
        cluster.commerce.partitions = Partitions::from_rows(snapshot.partitions.0, version);
        cluster.commerce.market = Arc::new(snapshot.market);
        cluster.secrets = snapshot.secrets.into_iter().map(|one| (one.id.clone(), one)).collect();
        cluster.usage = snapshot.usage.into_iter().collect();
        let (digest, clients) = snapshot.requests;
        cluster.requests = Requests::from_parts(digest, clients);
        cluster.access = Arc::new(snapshot.access);
        cluster.tenants = snapshot.tenants.into_iter().collect();
        cluster.health = Parts::new(version);
        for (part, health) in snapshot.health {
            cluster.health.set(&part, health);
        }
        cluster.rehash_derived();
        cluster.commerce.rehash(version);
        let restored = cluster.state_hash();
        if restored != snapshot.state_hash {
            return Err(SnapshotError::Hash { restored, taken: snapshot.state_hash });
        }
        cluster.rebuild_derived();
        Ok(cluster)
    }
}

fn fill<K: Ord + Copy + std::fmt::Debug + Serialize, V: Clone + Row>(
    table: &mut Table<K, V>,
    rows: Vec<V>,
    version: u32,
    key: impl Fn(&V) -> K,
) {
    for row in rows {
        table.insert(key(&row), row);
    }
    table.settle(version);
}
