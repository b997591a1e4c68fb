//! Replaces filler instances in cluster versions 1 and 2. Do not change this behavior: logs of those versions must
//! always produce the same state. The scheduler handles version 3 and later.

use crate::{
    Cluster,
    model::{AllocationId, Earlier, FillerId, Outcome},
    scheduler::{
        fillers::{FillerState, Former, rollout::ROLLED_OF},
        jobs::FillerSpec,
        nodes::StopReason,
        old_rules::OldRollouts,
    },
};

impl OldRollouts for Cluster {
    fn redeploy_as_before(&mut self, id: FillerId, spec: &FillerSpec, outcome: &mut Outcome) {
        self.forget_unused_files(id);
        let filler = self.fillers.get_mut(id).expect("the index of names is derived");
        let redeployed = filler.spec.runs_differently(spec);
        // Instances that stop one by one may never make room for a larger instance, so all stop together when the
        // resources change.
        let rolls = redeployed
            && Earlier::InstanceReplacement.is_in(self.meta.version)
            && filler.spec.resources == spec.resources;
        let last_number = filler.last_number;
        let ran = filler.former.last().is_none_or(|former| former.last_number < last_number);
        if rolls && ran && !filler.instances.is_empty() {
            filler.former.push(Former { spec: filler.spec.clone(), last_number });
        }
        filler.spec = spec.clone().into();
        for former in filler.former.iter_mut().filter(|one| !one.spec.runs_differently(spec)) {
            former.spec = filler.spec.clone(); // its instances run what is asked for now
        }
        filler.state = FillerState::Active;
        (filler.failures, filler.backoff_until_ms, filler.failure) = (0, 0, None);
        let instances = filler.instances.clone();
        let all = redeployed && !rolls;
        let most = spec.max_instances as usize;
        let reason = if all { StopReason::Redeployed } else { StopReason::Withdrawn };
        let mut places = if all { 0 } else { most };
        let mut keeps = |id: &AllocationId| {
            let stop = self.allocations.get(*id).and_then(|one| one.stop);
            let leaves = self.has(Earlier::InstanceReplacement) && stop.is_some(); // another instance may have taken its place
            let keeps = leaves || places > 0;
            places -= usize::from(keeps && !leaves);
            keeps
        };
        let (kept, stopped): (Vec<_>, Vec<_>) = instances.into_iter().partition(|id| keeps(id));
        for instance in stopped {
            self.stop(instance, reason, outcome);
        }
        for instance in &kept {
            self.refresh_rooms_of(*instance); // the value of the GPUs that they have may have changed
        }
        let filler = self.fillers.get(id).expect("it was just changed");
        if !filler.former.is_empty() {
            let stays = self.instances_of(filler).filter(|one| one.stop.is_none());
            let (ready, others): (Vec<_>, Vec<_>) = stays.partition(|one| filler.is_ready(one));
            let serve_nobody = others.into_iter().filter(|one| filler.is_former(one));
            let serve_nobody: Vec<AllocationId> = serve_nobody.map(|one| one.id).collect();
            let count = kept.len().min(most);
            let go = ready.len().saturating_sub(count - count.div_ceil(ROLLED_OF as usize));
            for instance in serve_nobody {
                self.stop(instance, StopReason::Redeployed, outcome);
            }
            self.roll(id, go, outcome);
        }
    }

    fn roll(&mut self, id: FillerId, most: usize, outcome: &mut Outcome) {
        let filler = self.fillers.get(id).expect("the caller looked it up");
        let go =
            self.instances_of(filler).filter(|one| one.stop.is_none() && filler.is_former(one));
        let most = if filler.former.is_empty() { 0 } else { most };
        let go: Vec<AllocationId> = go.take(most).map(|one| one.id).collect();
        for instance in go {
            self.stop(instance, StopReason::Redeployed, outcome);
        }
    }
}
