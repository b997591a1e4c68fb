//! Decides which time is free after a restore: time for which the restored cluster has no evidence of service, and time
//! in which the restore keeps a buyer from using its capacity.
//!
//! The time between the backup and the restore is free even if a job turns out to have run throughout. The lost log may
//! have credited a fault in that time, and the operator may have invoiced that time already.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    Cluster,
    access::{Role, Token},
    cluster::restores::Waivers,
    commerce::{
        Commerce,
        market::{Lease, Throughput},
    },
    model::{AllocationId, BuyerId, NodeId},
    scheduler::{
        jobs::Job,
        nodes::{Allocation, Node},
    },
};

impl Commerce {
    /// Whether a leased node is credited because of a restore.
    pub fn is_withheld_by_restore(view: &Cluster, node: &Node) -> bool {
        let (waivers, Some(lease)) = (Self::waivers(view), view.commerce.lease_on(node)) else {
            return false;
        };
        let has_idle_gpu =
            || node.gpus.iter().any(|gpu| gpu.owner.is_none() && gpu.sharers.is_empty());
        let ssh = node.sold.as_ref().and_then(|tenure| tenure.live_ssh());
        let is_locked_out = waivers.tokenless.contains(&lease.buyer) && ssh.is_none();
        let is_blocked = is_locked_out || waivers.fenced.contains(&lease.buyer);
        waivers.gap_end_ms.is_some()
            || !lease.removes_agent
                && (view.is_absent_since_restore(node) || is_blocked && has_idle_gpu())
    }

    /// The tenants that have a lease, and have had no token since a restore revoked theirs.
    pub fn tenants_without_tokens(view: &Cluster) -> impl Iterator<Item = &str> {
        let buyers =
            Self::waivers(view).tokenless.iter().filter_map(|id| view.commerce.buyers.get(*id));
        buyers.map(|buyer| buyer.spec.tenant.as_str())
    }

    /// Starts the waivers of a restore at `at_ms`. Call it before the tokens are revoked.
    pub(crate) fn begin_waivers(cluster: &mut Cluster, at_ms: u64) {
        let valid = cluster.access.tokens().filter(|token| cluster.meta.now_ms < token.expires_ms);
        let revoked = valid.filter_map(|token| cluster.commerce.buyer_using(token));
        let tokenless = revoked.chain(Self::waivers(cluster).tokenless.iter().copied());
        let hourly = cluster.allocations.values().filter(|one| one.service.billed_to.is_some());
        Self::set_waivers(
            cluster,
            Waivers {
                gap_end_ms: Some(at_ms),
                tokenless: tokenless.filter(|buyer| cluster.commerce.has_lease(*buyer)).collect(),
                fenced: Self::fenced_buyers(cluster),
                unconfirmed: hourly.map(|one| one.id).collect(),
            },
        );
    }

    /// Updates the waivers after a command.
    pub(crate) fn review_waivers(cluster: &mut Cluster, is_periodic: bool) {
        if cluster.meta.unsure_jobs == 0 && *Self::waivers(cluster) == Waivers::default() {
            return;
        }
        let mut waivers = Self::waivers(cluster).clone();
        waivers.gap_end_ms.take_if(|end_ms| *end_ms <= cluster.meta.now_ms);
        waivers.tokenless.retain(|buyer| cluster.commerce.has_lease(*buyer));
        waivers.unconfirmed.retain(|id| Self::unconfirmed_attempt(cluster, *id).is_some());
        // This search visits the jobs of all leases, so most entries skip it.
        let is_leased = |id| cluster.jobs.get(id).is_some_and(|job: &Job| job.spec.is_leased());
        if is_periodic || cluster.jobs.dirty().into_iter().any(is_leased) {
            waivers.fenced = Self::fenced_buyers(cluster);
        }
        Self::set_waivers(cluster, waivers);
    }

    /// Ends the waiver of a buyer that has received a new token. An invitation counts only when it is accepted.
    pub(crate) fn end_token_waiver(cluster: &mut Cluster, token: &Token) {
        let Some(buyer) = cluster.commerce.buyer_using(token).filter(|_| !token.is_invitation())
        else {
            return;
        };
        let mut waivers = Self::waivers(cluster).clone();
        waivers.tokenless.remove(&buyer);
        Self::set_waivers(cluster, waivers);
    }

    /// Whether the cluster clock has yet to reach the time of the last restore.
    pub(crate) fn is_in_restore_gap(view: &Cluster) -> bool {
        Self::waivers(view).gap_end_ms.is_some()
    }

    /// Waives the reserved throughput that lacks instances while a restore keeps nodes out of service. Call it before
    /// the clock moves to `at_ms`.
    pub(crate) fn waive_unserved_throughput(cluster: &mut Cluster, at_ms: u64) {
        let is_set_aside = |node| cluster.commerce.lease_on(node).is_some_and(Lease::is_unknown);
        if cluster.meta.restores.all.is_empty()
            || cluster.commerce.market.throughput.is_empty()
            || !Self::moving_nodes(cluster).any(is_set_aside)
        {
            return;
        }
        let fillers = cluster
            .commerce
            .market
            .throughput
            .iter()
            .filter_map(|one| cluster.filler_named(&one.filler));
        let short = fillers.filter(|filler| {
            let serves = |one: &&Allocation| filler.is_ready(one) && one.stop.is_none();
            cluster.instances_of(filler).filter(serves).count() < filler.spec.min_instances as usize
        });
        let names: BTreeSet<String> = short.map(|filler| filler.spec.name.clone()).collect();
        if !names.is_empty() {
            Self::skip_throughput_until(cluster, at_ms, |one: &Throughput| {
                names.contains(&one.filler)
            });
        }
    }

    /// Refunds the GPU-hours since `from_ms` of the attempts that may have ended after the backup.
    pub(crate) fn waive_unconfirmed_hours(cluster: &mut Cluster, from_ms: u64) {
        for id in Self::waivers(cluster).unconfirmed.clone() {
            if let Some(attempt) = Self::unconfirmed_attempt(cluster, id).cloned() {
                Self::refund_hours(cluster, &attempt, from_ms);
            }
        }
    }

    fn waivers(view: &Cluster) -> &Waivers {
        &view.meta.restores.waivers
    }

    /// Stores the waivers, and marks the leased nodes whose billing may change as a result.
    fn set_waivers(cluster: &mut Cluster, new: Waivers) {
        let old = Self::waivers(cluster);
        if *old == new {
            return;
        }
        let is_affected = |buyer: &BuyerId| {
            old.gap_end_ms != new.gap_end_ms
                || old.tokenless.contains(buyer) != new.tokenless.contains(buyer)
                || old.fenced.contains(buyer) != new.fenced.contains(buyer)
        };
        let leases =
            cluster.commerce.listed.promising.iter().filter(|(buyer, _)| is_affected(buyer));
        let leases = leases.filter_map(|(_, id)| cluster.commerce.leases.get(*id));
        let nodes: Vec<NodeId> = leases.flat_map(|lease| lease.nodes.iter().copied()).collect();
        nodes.into_iter().for_each(|node| cluster.nodes.touch(node));
        Arc::make_mut(&mut cluster.meta.restores).waivers = new;
    }

    /// The buyers with a job for leased nodes that cannot start because an earlier attempt may still be running.
    fn fenced_buyers(view: &Cluster) -> BTreeSet<BuyerId> {
        let is_fenced =
            |job: &Job| job.state.waits() && job.on_hold.is_none() && view.is_unsure_of(job.id);
        let jobs = view.commerce.listed.jobs.iter().take_while(|_| view.meta.unsure_jobs > 0);
        let fenced = jobs.filter(|(_, id)| view.jobs.get(*id).is_some_and(is_fenced));
        fenced.map(|(buyer, _)| *buyer).collect()
    }

    /// Returns the attempt if it has a node whose agent has not connected since the restore.
    fn unconfirmed_attempt(view: &Cluster, id: AllocationId) -> Option<&Allocation> {
        view.allocations.get(id).filter(|attempt| {
            let mut nodes = attempt.tasks.iter().filter_map(|task| view.nodes.get(task.node));
            nodes.any(|node| view.is_absent_since_restore(node))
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
