//! The record that holds the complete replicated state. Every layer works on it, so it has no logic but its hash.

pub(crate) mod hash;
pub(crate) mod meta;
pub(crate) mod restores;

pub use self::hash::record_digest;
pub use self::meta::{Ends, FailureCounts, Meta};

use std::sync::Arc;

use imbl::OrdMap;
use rowen_topology::FabricRecord;

use crate::{
    access::Access,
    commerce::Commerce,
    model::{
        AllocationId, AuditHead, FillerId, Gate, JobId, NodeId, QueueId, ReplicaId, ReservationId,
        Table, requests::Requests,
    },
    scheduler::{
        accounting::{Ledger, Tenant, UsageKey, gpu_hours::Load},
        care::CareState,
        fillers::Filler,
        goodput::GoodputRow,
        index::derived::Derived,
        jobs::{Job, SharedText, TextId},
        limits::{LimitScope, budgets::BudgetCounter},
        nodes::{Allocation, Node, health::Parts},
        queues::{Queue, Reservation},
        replicas::Replica,
        secrets::{Secret, SecretId},
        steps::{JobStep, StepId},
        teams::Teams,
    },
};

/// The cluster version of an empty state. It stays 1 because logs of the first release begin with it. In a new log the
/// first entry raises the cluster to the newest version.
pub(crate) const FIRST_VERSION: u32 = 1;

/// The state of the whole cluster. A clone is cheap: maps are persistent and share what does not change, and the flat
/// index has a few hundred kilobytes at most.
#[derive(Clone, Debug)]
pub struct Cluster {
    pub(crate) meta: Meta,
    pub(crate) fabric: Arc<FabricRecord>,
    pub(crate) nodes: Table<NodeId, Node>,
    pub(crate) jobs: Table<JobId, Job>,
    pub(crate) fillers: Table<FillerId, Filler>,
    pub(crate) allocations: Table<AllocationId, Allocation>,
    pub(crate) replicas: Table<ReplicaId, Replica>,
    pub(crate) queues: Table<QueueId, Queue>,
    pub(crate) reservations: Table<ReservationId, Reservation>,
    pub(crate) usage: OrdMap<UsageKey, u128>,
    /// How many GPUs gangs had, by hour. From version 2 on; empty before.
    pub(crate) loads: Table<u64, Load>,
    pub(crate) requests: Requests,
    /// Faulty GPUs and links. From version 2 on; empty before.
    pub(crate) health: Parts,
    /// Tokens, and revoked certificates. From version 2 on; empty before.
    pub(crate) access: Arc<Access>,
    /// Each tenant's counters, by name. Empty before version 2.
    pub(crate) tenants: OrdMap<String, Tenant>,
    /// The scripts and environments that active jobs share. Empty before version 3.
    pub(crate) texts: Table<TextId, SharedText>,
    /// From version 3 on; empty before.
    pub(crate) secrets: OrdMap<SecretId, Secret>,
    pub(crate) commerce: Commerce,
    pub(crate) care: CareState,
    pub(crate) steps: Table<StepId, JobStep>,
    pub(crate) goodput: Table<(u64, u128), GoodputRow>,
    pub(crate) budgets: Table<LimitScope, BudgetCounter>,
    pub(crate) teams: Teams,
    pub(crate) ledger: Ledger,
    pub(crate) derived: Derived,
}

impl Default for Cluster {
    fn default() -> Self {
        Cluster::new(1)
    }
}

impl Cluster {
    /// An empty cluster.
    pub fn new(incarnation: u64) -> Self {
        let fabric = FabricRecord::default();
        Cluster {
            meta: Meta {
                incarnation,
                applied: 0,
                now_ms: 0,
                version: FIRST_VERSION,
                evictions: 0,
                retired_us: [0; 4],
                archive_digest: 0,
                last_job: 0,
                last_filler: 0,
                last_allocation: 0,
                last_node: 0,
                last_replica: 0,
                timing: None,
                last_queue: 0,
                last_reservation: 0,
                unsure_jobs: 0,
                audit: AuditHead::default(),
                blames: Vec::new(),
                ends: None,
                last_lease: 0,
                last_billing: 0,
                failures: Default::default(),
                launch_failures: Default::default(),
                events_delivered: Default::default(),
                last_key: Default::default(),
                witnesses_are_off: Default::default(),
                defaults: Default::default(),
                was_redundant: Default::default(),
                restores: Default::default(),
                mail: Default::default(),
                batch_store: Default::default(),
                guests: Default::default(),
                sites: Default::default(),
                power: Default::default(),
                unindexed: Default::default(),
            },
            nodes: Table::new(1),
            jobs: Table::new(2),
            fillers: Table::new(3),
            allocations: Table::new(4),
            replicas: Table::new(6),
            queues: Table::new(7),
            reservations: Table::new(8),
            usage: OrdMap::new(),
            loads: Table::new(9),
            requests: Requests::default(),
            health: Parts::new(FIRST_VERSION),
            access: Arc::default(),
            tenants: OrdMap::new(),
            texts: Table::new(11),
            secrets: OrdMap::new(),
            commerce: Commerce::empty(FIRST_VERSION),
            care: CareState::from_rows(Default::default(), FIRST_VERSION),
            steps: Table::new(18),
            goodput: Table::new(25),
            budgets: Table::new(60),
            teams: Teams::from_rows(Default::default(), FIRST_VERSION),
            ledger: Ledger::from_rows(Default::default(), FIRST_VERSION),
            derived: Derived {
                access_hash: Access::default().hash(FIRST_VERSION),
                ..Derived::empty(&fabric, FIRST_VERSION)
            },
            fabric: Arc::new(fabric),
        }
    }

    /// Counters and clocks.
    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// What is sold, and to whom.
    pub fn commerce(&self) -> &Commerce {
        &self.commerce
    }

    /// Whether the cluster's version has `feature`.
    pub fn has(&self, feature: impl Gate) -> bool {
        self.meta.version >= feature.version()
    }

    /// The state's clock, unix time.
    pub fn now_ms(&self) -> u64 {
        self.meta.now_ms
    }

    /// Index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.meta.applied
    }
}
