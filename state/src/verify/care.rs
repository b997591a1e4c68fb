//! The invariants of node care.

use crate::{
    Cluster,
    scheduler::{care::RepairStage, nodes::Duty},
    verify::{Check, Findings},
};

impl Cluster {
    pub(super) fn verify_care(&self, findings: &mut Findings) {
        for (id, repair) in self.repairs() {
            let is_out = self.nodes.get(id).is_some_and(|node| {
                node.duty != Duty::InService
                    && (repair.stage != RepairStage::Repairing || node.owners().is_empty())
            });
            findings.check(is_out, Check::RepairOutOfService, || format!("node {id}"));
        }
    }
}
