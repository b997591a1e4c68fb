//! The invariants of steps.

use std::collections::BTreeMap;

use crate::{
    Cluster,
    scheduler::steps::fit::Unused,
    verify::{Check, Findings},
};

impl Cluster {
    pub(super) fn verify_steps(&self, findings: &mut Findings) {
        let mut unused = BTreeMap::new();
        for step in self.steps.values() {
            let fits = self.workers_of(step.id.job, step.attempt).is_some_and(|workers| {
                unused.entry(step.id.job).or_insert_with(|| Unused::all(workers)).take(step)
            });
            findings.check(fits, Check::StepInside, || {
                format!("step {}.{}", step.id.job, step.id.number)
            });
        }
    }
}
