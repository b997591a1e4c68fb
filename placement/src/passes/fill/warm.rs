//! Gives the GPUs of warm instances to any other filler that wants them, whatever its value.
//!
//! The limits that protect a valuable victim from a failing revision or a repeated eviction do not apply, because a
//! filler would otherwise wait for GPUs that no other work needs.

use rowen_state::scheduler::fillers::Stage;

use super::{
    Filling,
    nodes::{InstanceRequest, Victims},
};

impl<'a> Filling<'_, 'a> {
    /// Makes room for up to `wanted` instances without evicting a needed instance. Returns their number.
    pub(super) fn take_warm(&mut self, request: &InstanceRequest<'a>, wanted: u32) -> u32 {
        let filler = request.filler;
        if wanted == 0 || self.census.warm_rivals(filler).next().is_none() {
            return 0;
        }
        let before = self.census.has(filler).all();
        // A mistyped command must not cool down every model.
        let wanted = match filler.rollout.stage {
            Stage::Fresh => wanted.min(filler.min_instances().max(1).saturating_sub(before)),
            _ => wanted,
        };
        let lacks = wanted - self.await_leavers(request, wanted);
        self.evict(request, lacks, Victims::Warm);
        self.census.has(filler).all() - before
    }
}
