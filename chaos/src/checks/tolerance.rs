//! Checks the tolerance that each new attempt receives. The journal checks that attempts never overlap.

use rowen_state::scheduler::nodes::Owner;

use crate::{
    checks::invariant::Invariant, report::coverage::Milestone, workload::tolerance::limit_ms,
    world::World,
};

impl World {
    pub(super) fn check_tolerance(&mut self) {
        let cluster = self.control.core.cluster();
        let allocations = cluster.allocations().values().rev();
        for new in allocations.take_while(|one| one.epoch.index == cluster.applied()) {
            let Owner::Gang { job, .. } = new.owner else { continue };
            let Some(row) = cluster.jobs().get(job) else { continue };
            let (spec, granted_ms) = (&row.spec, *new.service.tolerance_ms);
            // Whether a replica's job spans several nodes depends on the order of the entry's decisions.
            let is_wide = new.nodes().any(|node| node != new.tasks[0].node)
                || (spec.is_replica() && granted_ms > 0);
            let wanted_ms = match *spec.control.tolerance_ms {
                0 if is_wide && !spec.is_leased() => cluster.meta().default_tolerance_ms(),
                own_ms => own_ms,
            };
            if wanted_ms == 0 && granted_ms == 0 {
                continue;
            }
            let limit_ms = limit_ms(cluster, &spec.queue);
            let is_capped = wanted_ms > limit_ms;
            self.context.reach(if is_capped {
                Milestone::ToleranceCapped
            } else {
                Milestone::TolerantAttempt
            });
            // A buyer's job gets no tolerance.
            let expected_ms = if new.service.billed_to.is_some() || spec.is_leased() {
                0
            } else {
                wanted_ms.min(limit_ms)
            };
            let found = (granted_ms != expected_ms).then(|| {
                format!("job {job} has a tolerance of {granted_ms} ms instead of {expected_ms} ms")
            });
            self.context.check(Invariant::Tolerated, found);
        }
    }
}
