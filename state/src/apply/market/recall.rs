//! Reclaims spot leases for a gang. The gang receives a pending placement, as it does when it waits for any other
//! victims to stop.

use std::collections::BTreeSet;

use crate::{
    AllocationId, Cluster, Fact, Feature, JobId, LeaseId, LeaseKind, LeasePhase, Misfit, NodeId,
    Note, Outcome, Place, Replan, Why,
};

impl Cluster {
    pub(in crate::apply) fn recall(
        &mut self,
        id: JobId,
        places: &[Place],
        victims: &[AllocationId],
        outcome: &mut Outcome,
    ) -> Result<(), Misfit> {
        self.queued(id)?;
        self.may_begin(id)?;
        crate::limits::checks::check_start(self, id, places, false)?;
        let mut victims = victims.to_vec();
        victims.sort_unstable();
        victims.dedup();
        let (wanted, mut leases) = (self.wanted(id, places), BTreeSet::new());
        let sold = || {
            wanted
                .iter()
                .filter_map(|node| self.nodes.get(*node))
                .filter_map(|node| node.sold.as_deref())
        };
        let spec = &self.jobs.get(id).expect("queued").spec;
        if sold().next().is_none()
            || spec.is_leased()
            || spec.resources.is_cpu_only()
            || spec.is_extra()
        {
            return Err(Misfit::NobodyLeaves);
        }
        if self.has(Feature::SafeSales)
            && self.pays_by_the_hour(spec).is_some()
            && sold().any(|tenure| !tenure.returns())
        {
            return Err(Misfit::MayNotEvict(id));
        }
        for tenure in sold().filter(|tenure| !tenure.returns()) {
            leases.extend(
                self.leases
                    .get(tenure.lease)
                    .filter(|lease| lease.kind == LeaseKind::Spot)
                    .map(|lease| lease.id),
            );
        }
        let leases: Vec<LeaseId> = leases.into_iter().collect();
        let then = self.with_returned(&leases, &[]);
        for victim in &victims {
            then.check_victim(*victim, &wanted)?;
            if !self.has(Feature::NestedGuarantees)
                && then.is_gang(*victim)
                && then.allocations.get(*victim).is_some_and(|one| one.stop.is_none())
            {
                return Err(Misfit::MayNotLeave(*victim));
            }
        }
        if self.has_roles(id) {
            then.check_replicas(id, places, &victims)?;
        } else {
            then.check_gang(id, places, &victims)?;
            match self.has(Feature::NestedGuarantees) {
                true => then.check_preemption(id, places, &victims)?,
                false => self.check_limits(spec, &self.gpus_of(places))?,
            }
        }

        leases
            .iter()
            .for_each(|lease| self.take_back(*lease, &wanted.iter().copied().collect(), outcome));
        wanted.iter().for_each(|node| self.release_buyers_holds(*node, outcome));
        let nodes = wanted.iter().filter_map(|node| self.nodes.get(*node));
        let back_ms = nodes.filter_map(|node| {
            let (tenure, lease) = node.sold.as_deref().zip(self.lease_on(node))?;
            let left_ms = if lease.phase.serves() { lease.end_ms() } else { self.meta.now_ms };
            Some(if tenure.returns() { tenure.left_ms } else { left_ms } + lease.hand_back_ms)
        });
        let deadline_ms = back_ms.max().unwrap_or(0).max(self.evict_for(id, &victims, outcome));
        let (since_ms, others) = (self.meta.now_ms, (victims.len() + leases.len()) as u32);
        self.begin_hold(id, places, victims, deadline_ms, outcome);
        if self.has(Feature::NestedGuarantees) {
            self.may_be_over(id);
        }
        self.say(
            id,
            Note::Holds { others, why: Why::LeasesReturn { within_ms: deadline_ms - since_ms } },
            outcome,
        );
        // A plan with a recall places no other job, so the next plan must follow immediately.
        outcome.replan = Replan::All;
        Ok(())
    }

    /// Shortens a lease of one window that has begun.
    pub(super) fn end_within(&mut self, id: LeaseId, left_ms: u64) {
        self.change_lease(id, |this| {
            let lease = this.leases.get_mut(id).expect("the caller looked it up");
            lease.windows.duration_ms =
                lease.end_ms().min(this.meta.now_ms + left_ms) - lease.start_ms;
        });
    }

    /// Ends a spot lease, or its part on the `wanted` nodes: after its notice, or at once if the buyer does not have the
    /// nodes yet.
    pub(in crate::apply) fn take_back(
        &mut self,
        whole: LeaseId,
        wanted: &BTreeSet<NodeId>,
        outcome: &mut Outcome,
    ) {
        let part = self.split_off(whole, wanted, outcome);
        let id = part.unwrap_or(whole);
        let lease = self.leases.get(id).expect("the caller looked it up");
        if lease.phase != LeasePhase::Ending && self.has(Feature::LeaseEvents) {
            let notice_ms = if lease.phase.serves() { lease.notice_ms } else { 0 };
            let (gpus, end_ms) = (lease.gpus, lease.end_ms().min(self.meta.now_ms + notice_ms));
            self.note_lease(whole, Fact::Reclaim { gpus, end_ms, part });
        }
        let lease = self.leases.get_mut(id).expect("the caller looked it up");
        lease.is_recalled |= lease.phase != LeasePhase::Ending;
        match lease.phase {
            LeasePhase::Open => {
                let notice_ms = lease.notice_ms;
                self.end_within(id, notice_ms);
            }
            LeasePhase::Preparing => {
                self.note_lease(id, Fact::End);
                self.enter(id, LeasePhase::Over);
            }
            _ => {}
        }
    }
}
