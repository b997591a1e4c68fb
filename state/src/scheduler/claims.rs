//! All that the scheduler knows about work that is sold: the questions that it asks, and the events that it reports.
//! The layer above implements both traits, so that a sale and a placement are decided in the same log entry.

use std::collections::BTreeSet;

use rowen_topology::NodePos;

use crate::{
    model::{
        AllocationId, FieldError, JobId, LeaseId, NodeId, Outcome, PayerId, Place,
        reasons::{Misfit, Refusal},
    },
    scheduler::{
        fillers::Filler,
        jobs::{FillerSpec, JobSpec},
        nodes::{Allocation, Node, NodeReport, TaskReport},
        queues::Windows,
        sites::SiteTargets,
    },
};

/// The queue of jobs that run on the nodes which their tenant has leased. No queue of an operator can have this name.
pub const LEASED_QUEUE: &str = "@leased";

/// That a node is promised to a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promise {
    /// The lease.
    pub lease: LeaseId,
    /// Its windows, with the time to hand the node over and back.
    pub span: Windows,
    /// When the node is closed to others for the present or the next window.
    pub take_ms: u64,
    /// Whether the lease is on-demand or reserved, so that no job can end it.
    pub is_firm: bool,
}

/// The terms of a lease that affect scheduling.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Terms<'a> {
    pub(crate) id: LeaseId,
    pub(crate) tenant: &'a str,
    pub(crate) nodes: &'a [NodeId],
    /// The end of the present window.
    pub(crate) end_ms: u64,
    pub(crate) notice_ms: u64,
    pub(crate) hand_back_ms: u64,
    pub(crate) removes_agent: bool,
    /// Whether it is a spot lease that still has its nodes.
    pub(crate) is_reclaimable: bool,
    /// Whether it can lose some of its nodes instead of ending.
    pub(crate) shrinks: bool,
    /// Whether its tenant has received notice.
    pub(crate) is_ending: bool,
}

/// The claims that others have on the cluster.
pub(crate) trait Claims {
    /// Whether there is any lease, even one that is over.
    fn has_leases(&self) -> bool;
    /// Whether any node is promised to a lease, now or later.
    fn has_promises(&self) -> bool;
    /// The promises of a node.
    fn promises(&self, pos: NodePos) -> &[Promise];
    /// The lease for which a node is closed now.
    fn terms_on(&self, node: &Node) -> Option<Terms<'_>>;
    /// The spot leases that a gang could take back.
    fn spot_terms(&self) -> impl Iterator<Item = Terms<'_>>;
    /// What one GPU of a lease is worth per hour.
    fn lease_value_micros(&self, id: LeaseId) -> u64;
    /// Whether a tenant leases a node now, and has not been asked to vacate it.
    fn is_leased_to(&self, node: &Node, tenant: &str) -> bool;
    /// The GPUs of a tenant's open leases.
    fn leased_gpus_of(&self, payer: PayerId) -> u64;

    /// The tenant's ID if it pays for what it uses.
    fn payer(&self, tenant: &str) -> Option<PayerId>;
    /// Who pays for a job by the GPU-hour, if anybody does.
    fn hourly_payer(&self, spec: &JobSpec) -> Option<PayerId>;
    /// Fails if a tenant may start no work.
    fn check_standing(&self, tenant: &str) -> Result<(), Refusal>;
    /// Fails if a job's GPU-hours would not be paid for.
    fn check_hours(&self, spec: &JobSpec) -> Result<(), Refusal>;
    /// Fails if a tenant cannot have leased nodes.
    fn check_leased_queue(&self, tenant: &str) -> Result<(), FieldError>;
    /// Fails if a job requests a tolerance, which would delay the end of its lease or its credit.
    fn check_sold_tolerance(&self, spec: &JobSpec) -> Result<(), FieldError>;
    /// Whether a job must not delay jobs that are not billed by the GPU-hour.
    fn yields_to_training(&self, spec: &JobSpec) -> bool;
    /// Whether a job outranks the gangs that are billed by the GPU-hour.
    fn outranks_hourly_jobs(&self, spec: &JobSpec) -> bool;
    /// Whether a job that is billed by the GPU-hour may be running.
    fn has_hourly_jobs(&self) -> bool;
    /// The longest grace period of work that yields to training.
    fn longest_notice_ms(&self) -> u64;

    /// Whether anybody can call a hosted model.
    fn has_api_keys(&self) -> bool;
    /// Whether a filler's throughput is reserved.
    fn has_reserved_throughput(&self, filler: &str) -> bool;
    /// Fails if a filler's model would be both sold and open to teams.
    fn check_audience(&self, spec: &FillerSpec) -> Result<(), FieldError>;
    /// Fails if a filler would no longer provide its reserved throughput.
    fn check_throughput(&self, spec: &FillerSpec) -> Result<(), FieldError>;
    /// The instances that a filler's reserved throughput needs.
    fn reserved_instances(&self, filler: &Filler) -> u32;
    /// The sites in which it needs them.
    fn reserved_sites(&self, filler: &Filler) -> SiteTargets;
    /// The instances that a filler wants regardless of batches.
    fn demanded_instances(&self, filler: &Filler) -> u32;
    /// Whether a filler runs instances that only batches need.
    fn runs_spare_instances(&self, filler: &Filler) -> bool;
    /// The value per GPU-hour of a filler's other instances.
    fn usual_value_micros(&self, filler: &Filler) -> u64;
}

/// The events that change a claim. Each takes effect at once, because the order within an entry is part of the hash.
pub(crate) trait ClaimEvents {
    /// A job for leased nodes has changed. It `wants_gpus` if it waits for them, or may grow.
    fn list_leased_job(&mut self, payer: PayerId, job: JobId, is_live: bool, wants_gpus: bool);
    /// A job that is billed by the GPU-hour has taken or released thousandths of GPUs.
    fn meter_hours(&mut self, payer: PayerId, model: String, milli: i64);
    /// An attempt could not use its GPUs since `from_ms`, through no fault of its own.
    fn refund_hours(&mut self, attempt: &Allocation, from_ms: u64);

    /// A plan takes nodes from spot leases for a gang.
    fn recall(
        &mut self,
        job: JobId,
        places: &[Place],
        victims: &[AllocationId],
        outcome: &mut Outcome,
    ) -> Result<(), Misfit>;
    /// Takes the nodes of `places` from their spot leases, if `check` accepts the cluster in which they have returned.
    /// Returns the time by which they are back.
    fn reclaim_nodes(
        &mut self,
        job: JobId,
        places: &[Place],
        check: &dyn Fn(&Self) -> Result<(), Misfit>,
        outcome: &mut Outcome,
    ) -> Result<u64, Misfit>;
    /// A power limit takes nodes from a spot lease.
    fn take_back(&mut self, lease: LeaseId, nodes: &BTreeSet<NodeId>, outcome: &mut Outcome);

    /// An agent has connected.
    fn agent_connected(&mut self, report: &NodeReport, outcome: &mut Outcome);
    /// An agent reports on a task that no allocation has, such as the SSH server of a lease.
    fn ssh_report(&mut self, report: &TaskReport, outcome: &mut Outcome);
    /// A node's tasks ended during an outage, at `ended_ms` if that is known.
    fn tasks_ended_in_outage(&mut self, node: NodeId, ended_ms: Option<u64>);
    /// A node cannot launch a payer's task, for lack of a Unix account.
    fn payer_cannot_launch(&mut self, node: NodeId, cause: &str);
    /// A node's tasks count as lost.
    fn tasks_lost(&mut self, node: NodeId, outcome: &mut Outcome);
    /// A node is about to leave the fabric.
    fn node_retires(&mut self, node: NodeId);
    /// The nodes have new positions, and all jobs will be listed again.
    fn fabric_rebuilt(&mut self);
}
