//! Stops filler instances whose replacements are serving, and instances in excess of a filler's count. Requires cluster
//! version 3.
//!
//! The planner starts the replacements. This module only compares instance counts, at the end of each entry that
//! affects a filler.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{AllocationId, Earlier, FillerId, NodeId, Outcome, Replan, reasons::Why},
    scheduler::{
        fillers::{Filler, FillerState, Happened, MoveCause, Revision, Stage},
        nodes::{Allocation, Node, StopReason},
        sites::SiteRules,
    },
};

impl Cluster {
    /// Schedules a review of a filler before the entry ends, unless there can be nothing to do.
    pub(crate) fn tend_soon(&mut self, id: FillerId) {
        if self.has(Earlier::Rollouts) && self.fillers.get(id).is_some_and(needs_tending) {
            self.derived.due_fillers.insert(id);
        }
    }

    /// Schedules a review of all fillers that can depend on the time, the queues or the calendar.
    pub(crate) fn tend_all_soon(&mut self) {
        if !self.has(Earlier::Rollouts) {
            return;
        }
        let due = self.fillers.values().filter(|one| needs_tending(one));
        self.derived.due_fillers.extend(due.map(|filler| filler.id));
    }

    /// Lets an instance wait for its replacement. An instance that is not ready stops immediately.
    pub(crate) fn drain_instance(
        &mut self,
        id: AllocationId,
        cause: MoveCause,
        outcome: &mut Outcome,
    ) {
        let instance = self.allocations.get(id).expect("it is on its node");
        let filler = instance.owner.filler().expect("the caller checked that it is an instance");
        if !self.has(Earlier::Rollouts) || planted(Bug::DrainBreaksFirst) {
            return self.stop(id, StopReason::NodeDrained, outcome);
        }
        let stays = instance.stays();
        // A relocation can be canceled, so it never replaces another cause.
        let is_new = stays || (instance.stop.is_none() && cause != MoveCause::Relocation);
        if is_new && self.has(Earlier::TypedCauses) {
            *self.allocations.get_mut(id).expect("looked up above").service.move_cause =
                Some(cause);
        }
        if stays {
            let service = &mut self.allocations.get_mut(id).expect("looked up above").service;
            service.drained_ms = Some(self.meta.now_ms);
            let row = self.fillers.get_mut(filler).expect("an allocation's owner exists");
            // The next plan decides again whether there is room for a replacement.
            (row.rollout.drains, row.reason) = (true, None);
            self.tend_soon(filler);
        }
    }

    /// Lets the instances on a node stay that is back in service.
    pub(crate) fn undrain_instances(&mut self, node: NodeId) {
        for id in self.nodes.get(node).expect("the caller looked it up").owners() {
            let Some(instance) = self.allocations.get(id) else { continue };
            let is_open =
                |other| other == node || self.nodes.get(other).is_some_and(Node::is_usable);
            if let (Some(filler), Some(_)) = (instance.owner.filler(), instance.service.drained_ms)
                && instance.nodes().all(is_open)
            {
                self.allocations.get_mut(id).expect("looked up above").service.end_move();
                self.tend_soon(filler);
            }
        }
    }

    /// Keeps an instance that was to move, because a successor has failed to start.
    pub(crate) fn cancel_move(&mut self, failed: AllocationId) {
        let Some((_, filler)) =
            self.instance_with_filler(failed).filter(|(_, filler)| filler.rollout.drains)
        else {
            return;
        };
        let moves = |one: &&Allocation| {
            one.stop.is_none() && one.move_cause(self) == Some(MoveCause::Relocation)
        };
        let moving = self.instances_of(filler).find(moves).map(|one| (one.id, filler.id));
        if let Some((id, filler)) = moving {
            self.allocations.get_mut(id).expect("found above").service.end_move();
            self.tend_soon(filler);
        }
    }

    /// Reviews the fillers that the entry has changed.
    pub(crate) fn tend_fillers(&mut self, outcome: &mut Outcome) {
        while let Some(id) = self.derived.due_fillers.first().copied() {
            if self.fillers.get(id).is_some_and(|filler| filler.state == FillerState::Active) {
                self.tend(id, outcome);
            }
            self.derived.due_fillers.remove(&id);
        }
    }

    fn tend(&mut self, id: FillerId, outcome: &mut Outcome) {
        self.roll_back_if_failed(id, outcome);
        let filler = self.fillers.get(id).expect("the caller looked it up");
        let proves = |one: &Allocation| {
            let serves = filler.proves(one, self.meta.now_ms) || planted(Bug::StartIsProof);
            one.stop.is_none() && !filler.is_former(one) && serves
        };
        let waits = filler.rollout.stage == Stage::Canary && !planted(Bug::CanaryGoesOn);
        let is_proven = || {
            let scan = || self.instances_of(filler).any(proves);
            if !filler.former.is_empty() || planted(Bug::StartIsProof) {
                return scan();
            }
            let is_proven = self.longest_ready(filler).any(proves);
            debug_assert!(!is_cross_checked(filler) || is_proven == scan());
            is_proven
        };
        if filler.rollout.stage != Stage::Proven && !waits && is_proven() {
            if filler.is_on_trial() {
                self.tell_filler(id, Happened::Proven, outcome);
                outcome.replan = Replan::All;
            }
            let rollout = &mut self.fillers.get_mut(id).expect("looked up above").rollout;
            (rollout.stage, rollout.backoff.streak) = (Stage::Proven, 0);
            if let Some(watch) = rollout.watch.as_mut() {
                watch.proven_ms = Some(self.meta.now_ms);
                if Earlier::InstanceTests.is_in(self.meta.version) {
                    // Any crash during the trial was the fault of its node.
                    (watch.crashes, rollout.crashed_ms) = (0, None);
                }
                self.refresh_rooms_of_filler(id); // The value of the new revision applies from now on.
            }
        }
        crate::scheduler::fillers::warm::selection::review(self, id, outcome);
        let filler = self.fillers.get(id).expect("looked up above");
        let superfluous = self.superfluous(filler);
        for (instance, reason) in self.retire_instances(id, superfluous) {
            let is_relocated = reason == StopReason::NodeDrained && self.is_relocated(instance);
            self.stop(instance, if is_relocated { StopReason::Relocated } else { reason }, outcome);
            outcome.replan = Replan::All;
        }
        self.tidy(id);
        self.review_guarantee(id, outcome);
    }

    /// Whether an instance leaves for another site, and not because of its node.
    fn is_relocated(&self, id: AllocationId) -> bool {
        let cause = self.allocations.get(id).and_then(|one| one.move_cause(self));
        let is_planned = match cause {
            Some(MoveCause::Relocation) => true,
            Some(MoveCause::GuestEnds) => !self.has(Earlier::TypedCauses),
            Some(MoveCause::NodeDrained | MoveCause::CutOff) | None => false,
        };
        is_planned && self.has(Earlier::Sites) && SiteRules::apply_to(self)
    }

    /// The instances that must stop now, each with its reason.
    fn superfluous(&self, filler: &Filler) -> Vec<(AllocationId, StopReason)> {
        let (now_ms, most) = (self.meta.now_ms, filler.max_instances() as usize);
        let mut go = Vec::new();
        if filler.is_steady() && self.headcount(filler).present as usize <= most {
            return go;
        }
        let (mut present, mut earlier, mut drained) = (Vec::new(), Vec::new(), Vec::new());
        // An instance in a site that is cut off would get no notice, and would be killed when the site reconnects.
        let survives_cuts = SiteRules::survive_cuts(self);
        let is_cut_off =
            |id| survives_cuts && self.nodes.get(id).is_some_and(|node| node.witnessing.is_awaited);
        for one in self
            .instances_of(filler)
            .filter(|one| one.stop.is_none() && !one.nodes().any(is_cut_off))
            .filter(|one| !filler.is_kept_warm(one))
        {
            let is_ready = filler.is_ready(one);
            match (one.service.drained_ms, filler.revision_of(one)) {
                (Some(since_ms), _) if is_ready && now_ms < since_ms + filler.drain_limit_ms() => {
                    drained.push(one);
                }
                (Some(_), _) => go.push((one.id, StopReason::NodeDrained)),
                (None, Some(Revision::Present)) => present.push(one),
                (None, None) if !is_ready => go.push((one.id, StopReason::Redeployed)),
                (None, _) => earlier.push(one),
            }
        }
        if let Some(targets) = filler.site_targets() {
            targets.sort_by_need(self, &mut present, std::iter::empty());
            for all in [&mut earlier, &mut drained] {
                targets.sort_by_need(
                    self,
                    all,
                    present.iter().copied().filter(|one| filler.serves(one, now_ms)),
                );
            }
        }
        // An instance that is already retiring stops before one that still gets requests.
        earlier.sort_by_key(|one| one.service.retirement.is_some());
        // If there are too many instances, the unready ones stop first, and then the newest.
        let mut keep = |all: &mut Vec<&Allocation>, count: usize, reason| {
            all.sort_by_key(|one| filler.is_ready(one) == planted(Bug::ScaleKeepsUnready));
            go.extend(all.drain(count.min(all.len())..).map(|one| (one.id, reason)));
        };
        let serving =
            |all: &[&Allocation]| all.iter().filter(|one| filler.serves(one, now_ms)).count();
        // A revision is tried even while the filler is scaled to zero.
        keep(&mut present, most.max(filler.is_on_trial().into()), StopReason::Withdrawn);
        if filler.is_on_trial() {
            present.clear(); // the instance that tries a specification replaces no other
        }
        let relieved =
            if planted(Bug::LeavesForWarming) { present.len() } else { serving(&present) };
        let reason = if relieved > 0 { StopReason::Redeployed } else { StopReason::Withdrawn };
        keep(&mut earlier, most - relieved, reason);
        let serving = serving(&present) + serving(&earlier);
        let lacking = most.saturating_sub(serving);
        // A replacement's guest is requested only now, and Slurm can take these GPUs at any time.
        let is_guest = |id| self.nodes.get(id).is_some_and(Node::is_guest);
        let is_stuck = !matches!(filler.reason, None | Some(Why::Pauses | Why::MakesRoom))
            && !drained.iter().all(|one| one.nodes().any(is_guest));
        let coming = if is_stuck { present.len() + earlier.len() - serving } else { lacking };
        keep(&mut drained, lacking.min(coming), StopReason::NodeDrained);
        go
    }

    /// Forgets what only mattered while instances were replaced.
    fn tidy(&mut self, id: FillerId) {
        let filler = self.fillers.get(id).expect("the caller looked it up");
        let waits = |one: &Allocation| one.stop.is_none() && !one.stays();
        let drains = filler.rollout.drains && self.instances_of(filler).any(waits);
        let is_mixed =
            !filler.former.is_empty() && self.instances_of(filler).any(|one| filler.is_former(one));
        if drains != filler.rollout.drains || is_mixed == filler.former.is_empty() {
            let filler = self.fillers.get_mut(id).expect("looked up above");
            filler.rollout.drains = drains;
            filler.former.retain(|_| is_mixed);
        } else if filler.former.len() > 2 {
            self.forget_unused_files(id);
        }
    }
}

fn needs_tending(filler: &Filler) -> bool {
    !filler.is_steady()
        || filler.rollout.stage == Stage::Fresh
        || filler.spec.serving.queue.is_some()
        || !filler.warm_instances().is_empty()
}

/// Whether assertions compare the answers of the instance index with a scan of the filler's instances.
pub(crate) fn is_cross_checked(filler: &Filler) -> bool {
    cfg!(debug_assertions) && filler.instances.len() <= 16
}
