//! Connects the scheduler to commerce, which it may not name: answers its questions, and passes on its events.

use std::collections::BTreeSet;

use rowen_topology::NodePos;

use crate::commerce::hosting::TeamModels;
use crate::{
    Cluster,
    commerce::{
        Commerce,
        hosting::KeyIndex,
        market::{Lease, LeasePhase},
    },
    model::{
        AllocationId, BuyerId, FieldError, JobId, LeaseId, LeaseKind, NodeId, Outcome, Place,
        SshEnd,
        reasons::{Misfit, Problem, Refusal},
    },
    scheduler::{
        claims::{ClaimEvents, Claims, LEASED_QUEUE, Promise, Terms},
        fillers::Filler,
        index::derived::put,
        jobs::{FillerSpec, JobSpec},
        nodes::{Allocation, Node, NodeReport, TaskReport},
        sites::SiteTargets,
    },
};

fn terms(lease: &Lease) -> Terms<'_> {
    Terms {
        id: lease.id,
        tenant: &lease.tenant,
        nodes: &lease.nodes,
        end_ms: lease.end_ms(),
        notice_ms: lease.notice_ms,
        hand_back_ms: lease.hand_back_ms,
        removes_agent: lease.removes_agent,
        is_reclaimable: lease.kind == LeaseKind::Spot && lease.phase.promises(),
        shrinks: *lease.shrinks,
        is_ending: lease.phase == LeasePhase::Ending,
    }
}

impl Claims for Cluster {
    fn has_leases(&self) -> bool {
        !self.commerce.leases.is_empty()
    }

    fn has_promises(&self) -> bool {
        self.commerce.has_promises()
    }

    fn promises(&self, pos: NodePos) -> &[Promise] {
        self.commerce.promises(pos)
    }

    fn terms_on(&self, node: &Node) -> Option<Terms<'_>> {
        self.commerce.lease_on(node).map(terms)
    }

    fn spot_terms(&self) -> impl Iterator<Item = Terms<'_>> {
        self.commerce.spot_leases().map(terms)
    }

    fn lease_value_micros(&self, id: LeaseId) -> u64 {
        let lease = self.commerce.leases.get(id).expect("the caller has its terms");
        lease.micros_an_hour(self.now_ms()) / u64::from(lease.gpus.max(1))
    }

    fn is_leased_to(&self, node: &Node, tenant: &str) -> bool {
        self.commerce.is_buyers(node, tenant)
    }

    fn leased_gpus_of(&self, buyer: BuyerId) -> u64 {
        let open = self.commerce.open_leases(buyer);
        open.map(|lease| u64::from(lease.gpus)).sum()
    }

    fn payer(&self, tenant: &str) -> Option<BuyerId> {
        self.commerce.buyer_named(tenant).map(|buyer| buyer.id)
    }

    fn hourly_payer(&self, spec: &JobSpec) -> Option<BuyerId> {
        self.commerce.pays_by_the_hour(spec).map(|buyer| buyer.id)
    }

    fn check_standing(&self, tenant: &str) -> Result<(), Refusal> {
        Ok(self.commerce.check_buyer(tenant)?)
    }

    fn check_hours(&self, spec: &JobSpec) -> Result<(), Refusal> {
        Commerce::check_hours(self, spec)
    }

    fn check_leased_queue(&self, tenant: &str) -> Result<(), FieldError> {
        self.commerce.buyer_named(tenant).map(drop).ok_or_else(|| {
            let (queue, tenant) = (LEASED_QUEUE.to_owned(), tenant.to_owned());
            FieldError::invalid("queue", Problem::TenantIsNotBuyer { queue, tenant })
        })
    }

    fn check_sold_tolerance(&self, spec: &JobSpec) -> Result<(), FieldError> {
        match *spec.control.tolerance_ms {
            0 => Ok(()),
            _ => Err(FieldError::invalid("tolerance", Problem::ToleranceForBuyer)),
        }
    }

    fn yields_to_training(&self, spec: &JobSpec) -> bool {
        Commerce::yields_to_training(self, spec)
    }

    fn outranks_hourly_jobs(&self, spec: &JobSpec) -> bool {
        Commerce::outranks_hourly_jobs(self, spec)
    }

    fn has_hourly_jobs(&self) -> bool {
        !self.commerce.listed.metered.is_empty()
    }

    fn longest_notice_ms(&self) -> u64 {
        self.commerce.market.rules.longest_notice_ms()
    }

    fn has_api_keys(&self) -> bool {
        !self.commerce.keys().is_empty()
    }

    fn has_reserved_throughput(&self, filler: &str) -> bool {
        self.commerce.market.throughput.iter().any(|one| one.filler == filler)
    }

    fn check_audience(&self, spec: &FillerSpec) -> Result<(), FieldError> {
        TeamModels::check(self, spec)
    }

    fn check_throughput(&self, spec: &FillerSpec) -> Result<(), FieldError> {
        self.commerce.check_throughput(spec)
    }

    fn reserved_instances(&self, filler: &Filler) -> u32 {
        self.commerce.market.reserved_instances(filler)
    }

    fn reserved_sites(&self, filler: &Filler) -> SiteTargets {
        Commerce::reserved_sites(self, filler)
    }

    fn demanded_instances(&self, filler: &Filler) -> u32 {
        self.commerce.demanded_instances(filler)
    }

    fn runs_spare_instances(&self, filler: &Filler) -> bool {
        self.commerce.spare_instances(filler).is_running
    }

    fn usual_value_micros(&self, filler: &Filler) -> u64 {
        match self.runs_spare_instances(filler) {
            true => self.commerce.batches().usual_value_micros(filler),
            false => filler.value_micros(),
        }
    }
}

impl ClaimEvents for Cluster {
    fn list_leased_job(&mut self, buyer: BuyerId, job: JobId, is_live: bool, wants_gpus: bool) {
        put(&mut self.commerce.listed.jobs, (buyer, job), is_live);
        put(&mut self.commerce.listed.waiting, (buyer, job), wants_gpus);
    }

    fn meter_hours(&mut self, buyer: BuyerId, model: String, milli: i64) {
        Commerce::meter_hours(self, buyer, model, milli);
    }

    fn refund_hours(&mut self, attempt: &Allocation, from_ms: u64) {
        Commerce::refund_hours(self, attempt, from_ms);
    }

    fn recall(
        &mut self,
        job: JobId,
        places: &[Place],
        victims: &[AllocationId],
        outcome: &mut Outcome,
    ) -> Result<(), Misfit> {
        Commerce::recall(self, job, places, victims, outcome)
    }

    fn reclaim_nodes(
        &mut self,
        job: JobId,
        places: &[Place],
        check: &dyn Fn(&Self) -> Result<(), Misfit>,
        outcome: &mut Outcome,
    ) -> Result<u64, Misfit> {
        Ok(Commerce::reclaim_nodes(self, job, places, check, outcome)?.0)
    }

    fn take_back(&mut self, lease: LeaseId, nodes: &BTreeSet<NodeId>, outcome: &mut Outcome) {
        Commerce::take_back(self, lease, nodes, outcome);
    }

    fn agent_connected(&mut self, report: &NodeReport, outcome: &mut Outcome) {
        Commerce::check_ssh_known(self, report, outcome);
        Commerce::replace_due_peer_key_on(self, report.node, outcome);
    }

    fn ssh_report(&mut self, report: &TaskReport, outcome: &mut Outcome) {
        Commerce::ssh_report(self, report, outcome);
    }

    fn tasks_ended_in_outage(&mut self, node: NodeId, ended_ms: Option<u64>) {
        Commerce::correct_outage_bill(self, node, ended_ms);
    }

    fn payer_cannot_launch(&mut self, node: NodeId, cause: &str) {
        Commerce::buyer_cannot_launch(self, node, cause);
    }

    fn tasks_lost(&mut self, node: NodeId, outcome: &mut Outcome) {
        Commerce::end_ssh(self, node, SshEnd::NodeLost, "", outcome);
    }

    fn node_retires(&mut self, node: NodeId) {
        Commerce::drop_tenure(self, node);
        self.commerce.partitions.forget(node, self.meta.applied);
    }

    fn fabric_rebuilt(&mut self) {
        self.commerce.key_index = KeyIndex::of(&self.commerce.hosted.keys);
        self.commerce.rehash(self.meta.version);
        Commerce::derive_market(self);
    }
}
