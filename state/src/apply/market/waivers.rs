//! Decides which time is free after a restore: time for which the restored cluster has no evidence of service, and time
//! in which the restore keeps a buyer from using its capacity.
//!
//! The time between the backup and the restore is free even if a job turns out to have run throughout. The lost log may
//! have credited a fault in that time, and the operator may have invoiced that time already.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    Allocation, AllocationId, BuyerId, Cluster, Command, Job, Lease, Node, NodeId, Role,
    Throughput, Token, after_restore::Waivers,
};

impl Cluster {
    /// Whether a leased node is credited because of a restore.
    pub fn is_withheld_by_restore(&self, node: &Node) -> bool {
        let (waivers, Some(lease)) = (self.waivers(), self.lease_on(node)) else { return false };
        let has_idle_gpu =
            || node.gpus.iter().any(|gpu| gpu.owner.is_none() && gpu.sharers.is_empty());
        let ssh = node.sold.as_ref().and_then(|tenure| tenure.live_ssh());
        let is_locked_out = waivers.tokenless.contains(&lease.buyer) && ssh.is_none();
        let is_blocked = is_locked_out || waivers.fenced.contains(&lease.buyer);
        waivers.gap_end_ms.is_some()
            || !lease.removes_agent
                && (self.is_absent_since_restore(node) || is_blocked && has_idle_gpu())
    }

    /// The tenants that have a lease, and have had no token since a restore revoked theirs.
    pub fn tenants_without_tokens(&self) -> impl Iterator<Item = &str> {
        let buyers = self.waivers().tokenless.iter().filter_map(|id| self.buyers.get(*id));
        buyers.map(|buyer| buyer.spec.tenant.as_str())
    }

    /// Starts the waivers of a restore at `at_ms`. Call it before the tokens are revoked.
    pub(super) fn begin_waivers(&mut self, at_ms: u64) {
        let valid = self.access.tokens().filter(|token| self.meta.now_ms < token.expires_ms);
        let revoked = valid.filter_map(|token| self.buyer_using(token));
        let tokenless = revoked.chain(self.waivers().tokenless.iter().copied());
        let hourly = self.allocations.values().filter(|one| one.service.billed_to.is_some());
        self.set_waivers(Waivers {
            gap_end_ms: Some(at_ms),
            tokenless: tokenless.filter(|buyer| self.has_lease(*buyer)).collect(),
            fenced: self.fenced_buyers(),
            unconfirmed: hourly.map(|one| one.id).collect(),
        });
    }

    /// Updates the waivers after a command.
    pub(in crate::apply) fn review_waivers(&mut self, command: &Command) {
        if self.meta.unsure_jobs == 0 && *self.waivers() == Waivers::default() {
            return;
        }
        let mut waivers = self.waivers().clone();
        waivers.gap_end_ms.take_if(|end_ms| *end_ms <= self.meta.now_ms);
        waivers.tokenless.retain(|buyer| self.has_lease(*buyer));
        waivers.unconfirmed.retain(|id| self.unconfirmed_attempt(*id).is_some());
        // This search visits the jobs of all leases, so most entries skip it.
        let is_leased = |id| self.jobs.get(id).is_some_and(|job: &Job| job.spec.is_leased());
        if matches!(command, Command::Tick | Command::SettleTiming { .. })
            || self.jobs.dirty().into_iter().any(is_leased)
        {
            waivers.fenced = self.fenced_buyers();
        }
        self.set_waivers(waivers);
    }

    /// Ends the waiver of a buyer that has received a new token. An invitation counts only when it is accepted.
    pub(in crate::apply) fn end_token_waiver(&mut self, token: &Token) {
        let Some(buyer) = self.buyer_using(token).filter(|_| !token.is_invitation()) else {
            return;
        };
        let mut waivers = self.waivers().clone();
        waivers.tokenless.remove(&buyer);
        self.set_waivers(waivers);
    }

    /// Whether the cluster clock has yet to reach the time of the last restore.
    pub(super) fn is_in_restore_gap(&self) -> bool {
        self.waivers().gap_end_ms.is_some()
    }

    /// Waives the reserved throughput that lacks instances while a restore keeps nodes out of service. Call it before
    /// the clock moves to `at_ms`.
    pub(in crate::apply) fn waive_unserved_throughput(&mut self, at_ms: u64) {
        let is_set_aside = |node| self.lease_on(node).is_some_and(Lease::is_unknown);
        if self.meta.restores.all.is_empty()
            || self.market.throughput.is_empty()
            || !self.moving_nodes().any(is_set_aside)
        {
            return;
        }
        let fillers =
            self.market.throughput.iter().filter_map(|one| self.filler_named(&one.filler));
        let short = fillers.filter(|filler| {
            let serves = |one: &&Allocation| filler.is_ready(one) && one.stop.is_none();
            self.instances_of(filler).filter(serves).count() < filler.spec.min_instances as usize
        });
        let names: BTreeSet<String> = short.map(|filler| filler.spec.name.clone()).collect();
        if !names.is_empty() {
            self.skip_throughput_until(at_ms, |one: &Throughput| names.contains(&one.filler));
        }
    }

    /// Refunds the GPU-hours since `from_ms` of the attempts that may have ended after the backup.
    pub(in crate::apply) fn waive_unconfirmed_hours(&mut self, from_ms: u64) {
        for id in self.waivers().unconfirmed.clone() {
            if let Some(attempt) = self.unconfirmed_attempt(id).cloned() {
                self.refund_hours(&attempt, from_ms);
            }
        }
    }

    fn waivers(&self) -> &Waivers {
        &self.meta.restores.waivers
    }

    /// Stores the waivers, and marks the leased nodes whose billing may change as a result.
    fn set_waivers(&mut self, new: Waivers) {
        let old = self.waivers();
        if *old == new {
            return;
        }
        let is_affected = |buyer: &BuyerId| {
            old.gap_end_ms != new.gap_end_ms
                || old.tokenless.contains(buyer) != new.tokenless.contains(buyer)
                || old.fenced.contains(buyer) != new.fenced.contains(buyer)
        };
        let leases = self.derived.market.promising.iter().filter(|(buyer, _)| is_affected(buyer));
        let leases = leases.filter_map(|(_, id)| self.leases.get(*id));
        let nodes: Vec<NodeId> = leases.flat_map(|lease| lease.nodes.iter().copied()).collect();
        nodes.into_iter().for_each(|node| self.nodes.touch(node));
        Arc::make_mut(&mut self.meta.restores).waivers = new;
    }

    /// The buyers with a job for leased nodes that cannot start because an earlier attempt may still be running.
    fn fenced_buyers(&self) -> BTreeSet<BuyerId> {
        let is_fenced =
            |job: &Job| job.state.waits() && job.on_hold.is_none() && self.is_unsure_of(job.id);
        let jobs = self.derived.market.jobs.iter().take_while(|_| self.meta.unsure_jobs > 0);
        let fenced = jobs.filter(|(_, id)| self.jobs.get(*id).is_some_and(is_fenced));
        fenced.map(|(buyer, _)| *buyer).collect()
    }

    /// Returns the attempt if it has a node whose agent has not connected since the restore.
    fn unconfirmed_attempt(&self, id: AllocationId) -> Option<&Allocation> {
        self.allocations.get(id).filter(|attempt| {
            let mut nodes = attempt.tasks.iter().filter_map(|task| self.nodes.get(task.node));
            nodes.any(|node| self.is_absent_since_restore(node))
        })
    }

    /// The buyer for which a token can submit jobs.
    fn buyer_using(&self, token: &Token) -> Option<BuyerId> {
        let tenant = token.tenant.as_ref().filter(|_| token.role != Role::Viewer)?;
        Some(self.buyer_named(tenant)?.id)
    }

    fn has_lease(&self, buyer: BuyerId) -> bool {
        !self.promising_leases(buyer).is_empty()
    }
}
