//! Reclaims spot leases for a gang. The gang receives a pending placement, as it does when it waits for any other
//! victims to stop.

use std::collections::BTreeSet;

use crate::{
    Cluster,
    commerce::{
        Commerce,
        market::{Fact, LeasePhase},
    },
    model::{
        AllocationId, Earlier, JobId, LeaseId, LeaseKind, NodeId, Outcome, Place, Replan,
        reasons::{Misfit, Note, Why},
    },
    scheduler::plans::victims,
};

impl Commerce {
    pub(crate) fn recall(
        cluster: &mut Cluster,
        id: JobId,
        places: &[Place],
        victims: &[AllocationId],
        outcome: &mut Outcome,
    ) -> Result<(), Misfit> {
        cluster.queued(id)?;
        cluster.may_begin(id)?;
        crate::scheduler::limits::checks::check_start(cluster, id, places, false)?;
        let mut victims = victims.to_vec();
        victims.sort_unstable();
        victims.dedup();
        let check = |then: &Cluster| {
            let is_early = !then.has(Earlier::NestedGuarantees);
            let runs = |id| then.allocations.get(id).is_some_and(|one| one.stop.is_none());
            victims::check_each(then, id, places, &victims, |victim| {
                is_early && then.is_gang(victim) && runs(victim)
            })?;
            if then.has_roles(id) {
                return then.check_replicas(id, places, &victims);
            }
            then.check_gang(id, places, &victims)?;
            let spec = &then.jobs.get(id).expect("the job is queued").spec;
            match is_early {
                false => then.check_preemption(id, places, &victims),
                true => then.check_limits(spec, &then.gpus_of(places)),
            }
        };
        let (back_ms, leases) = Self::reclaim_nodes(cluster, id, places, &check, outcome)?;
        let deadline_ms = back_ms.max(cluster.evict_for(id, &victims, outcome));
        let (since_ms, others) = (cluster.meta.now_ms, (victims.len() + leases) as u32);
        cluster.begin_hold(id, places, victims, deadline_ms, outcome);
        if cluster.has(Earlier::NestedGuarantees) {
            cluster.may_be_over(id);
        }
        cluster.say(
            id,
            Note::Holds { others, why: Why::LeasesReturn { within_ms: deadline_ms - since_ms } },
            outcome,
        );
        // A plan with a recall places no other job, so the next plan must follow immediately.
        outcome.replan = Replan::All;
        Ok(())
    }

    /// Ends the spot leases on the nodes of `places`, if `check` accepts the cluster in which they have returned. Returns
    /// the time by which the nodes are back, and the number of leases.
    pub(crate) fn reclaim_nodes(
        cluster: &mut Cluster,
        id: JobId,
        places: &[Place],
        check: &dyn Fn(&Cluster) -> Result<(), Misfit>,
        outcome: &mut Outcome,
    ) -> Result<(u64, usize), Misfit> {
        let (wanted, mut leases) = (cluster.wanted(id, places), BTreeSet::new());
        let sold = || {
            wanted
                .iter()
                .filter_map(|node| cluster.nodes.get(*node))
                .filter_map(|node| node.sold.as_deref())
        };
        let spec = &cluster.jobs.get(id).ok_or(Misfit::JobGone(id))?.spec;
        if sold().next().is_none()
            || spec.is_leased()
            || spec.resources.is_cpu_only()
            || spec.is_extra()
        {
            return Err(Misfit::NobodyLeaves);
        }
        if cluster.has(Earlier::SafeSales)
            && cluster.commerce.pays_by_the_hour(spec).is_some()
            && sold().any(|tenure| !tenure.returns())
        {
            return Err(Misfit::MayNotEvict(id));
        }
        for tenure in sold().filter(|tenure| !tenure.returns()) {
            leases.extend(
                cluster
                    .commerce
                    .leases
                    .get(tenure.lease)
                    .filter(|lease| lease.kind == LeaseKind::Spot)
                    .map(|lease| lease.id),
            );
        }
        let leases: Vec<LeaseId> = leases.into_iter().collect();
        check(&Self::with_returned(cluster, &leases, &[]))?;

        leases.iter().for_each(|lease| {
            Self::take_back(cluster, *lease, &wanted.iter().copied().collect(), outcome)
        });
        wanted.iter().for_each(|node| Self::release_buyers_holds(cluster, *node, outcome));
        let nodes = wanted.iter().filter_map(|node| cluster.nodes.get(*node));
        let back_ms = nodes.filter_map(|node| {
            let (tenure, lease) = node.sold.as_deref().zip(cluster.commerce.lease_on(node))?;
            let left_ms = if lease.phase.serves() { lease.end_ms() } else { cluster.meta.now_ms };
            Some(if tenure.returns() { tenure.left_ms } else { left_ms } + lease.hand_back_ms)
        });
        Ok((back_ms.max().unwrap_or(0), leases.len()))
    }

    /// Shortens a lease of one window that has begun.
    pub(crate) fn end_within(cluster: &mut Cluster, id: LeaseId, left_ms: u64) {
        Self::change_lease(cluster, id, |this| {
            let lease = this.commerce.leases.get_mut(id).expect("the caller looked it up");
            lease.windows.duration_ms =
                lease.end_ms().min(this.meta.now_ms + left_ms) - lease.start_ms;
        });
    }

    /// Ends a spot lease, or its part on the `wanted` nodes: after its notice, or at once if the buyer does not have the
    /// nodes yet.
    pub(crate) fn take_back(
        cluster: &mut Cluster,
        whole: LeaseId,
        wanted: &BTreeSet<NodeId>,
        outcome: &mut Outcome,
    ) {
        let part = Self::split_off(cluster, whole, wanted, outcome);
        let id = part.unwrap_or(whole);
        let lease = cluster.commerce.leases.get(id).expect("the caller looked it up");
        if lease.phase != LeasePhase::Ending && cluster.has(Earlier::LeaseEvents) {
            let notice_ms = if lease.phase.serves() { lease.notice_ms } else { 0 };
            let (gpus, end_ms) = (lease.gpus, lease.end_ms().min(cluster.meta.now_ms + notice_ms));
            Self::note_lease(cluster, whole, Fact::Reclaim { gpus, end_ms, part });
        }
        let lease = cluster.commerce.leases.get_mut(id).expect("the caller looked it up");
        lease.is_recalled |= lease.phase != LeasePhase::Ending;
        match lease.phase {
            LeasePhase::Open => {
                let notice_ms = lease.notice_ms;
                Self::end_within(cluster, id, notice_ms);
            }
            LeasePhase::Preparing => {
                Self::note_lease(cluster, id, Fact::End);
                Self::enter(cluster, id, LeasePhase::Over);
            }
            _ => {}
        }
    }
}
