//! Remembers how far one cycle has promoted the extra replicas of a role. `roles.rs` makes the decisions.

use std::collections::VecDeque;

use rowen_state::{Cluster, model::JobId, scheduler::jobs::Job};

/// The progress of one role's promotions. Without it, each waiting replica would visit all replicas of its role again.
pub(super) struct Promotions<'a> {
    /// The extra replicas by number, without the first ones whose GPUs this plan has assigned.
    pub(super) extras: VecDeque<&'a Job>,
    /// The lowest ID from which the replicas beyond the maximum have been tried.
    pub(super) tried_from: Option<JobId>,
}

impl<'a> Promotions<'a> {
    pub(super) fn of(view: &'a Cluster, job: &'a Job, role: usize) -> Self {
        let extras = view.replicas_of(job, role).filter(|row| row.spec.is_extra()).collect();
        Promotions { extras, tried_from: None }
    }
}
