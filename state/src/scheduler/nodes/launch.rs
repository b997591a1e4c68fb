//! Detects nodes that cannot launch tasks. Such a node is avoided immediately, and taken out of service after repeated
//! failures.
//!
//! A launch can also fail because of the job. A missing Unix account therefore never counts. If a user's tasks fail on
//! several nodes for another reason, the failures count only after one of the user's tasks has launched successfully.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{
        Earlier, JobId, NodeId, Outcome,
        reasons::{EndCause, Out, old_causes::launch_error},
        rules::clip,
    },
    scheduler::{
        claims::{ClaimEvents, Claims},
        jobs::retry::{PAUSE_MS, pause_ms},
        nodes::{Duty, Owner, StopReason, TaskPhase, TaskReport},
    },
};

/// A node is taken out of service after this many failures in a row. An agent delays each report of a failure more than
/// the last, so they take about 13 seconds, and a short fault drains nothing.
const LIMIT: u32 = 7;
/// How many records are kept for all nodes together.
const RECORDS: usize = 256;

/// The consecutive failed launches of one user's tasks on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaunchFailure {
    /// The node.
    pub node: NodeId,
    /// The tenant of the user.
    pub tenant: String,
    /// The user.
    pub user: String,
    /// How many launches failed.
    pub times: u32,
    /// Whether a task of the user has launched on another node since.
    pub is_confirmed: bool,
}

impl Cluster {
    /// How many launches in a row have failed on a node through its own fault.
    pub fn launch_failures(&self, node: NodeId) -> u32 {
        let all = &*self.meta.launch_failures;
        let counts = |one: &&LaunchFailure| {
            let is_elsewhere = |other: &LaunchFailure| {
                other.node != node && (&other.tenant, &other.user) == (&one.tenant, &one.user)
            };
            one.node == node && (one.is_confirmed || !all.iter().any(is_elsewhere))
        };
        all.iter().filter(counts).map(|one| one.times).sum()
    }

    /// Records the first report about a task of a job.
    pub(crate) fn note_launch(&mut self, report: &TaskReport, outcome: &mut Outcome) {
        let cause = report.end_cause().filter(|cause| cause.is_failed_launch());
        if !self.has(Earlier::LaunchFailures)
            || (cause.is_none() && self.meta.launch_failures.is_empty())
        {
            return;
        }
        let owner = self.allocations.get(report.allocation).map(|allocation| allocation.owner);
        let Some(Owner::Gang { job, .. }) = owner else { return };
        if let Some(cause) = cause {
            self.meta.failures.launches += u64::from(self.has(Earlier::FailureCounts));
            return self.launch_failed(job, report, cause, outcome);
        }
        if report.phase != TaskPhase::Lost {
            let spec = &self.jobs.get(job).expect("an allocation's owner exists").spec;
            self.meta.launch_failures.retain_mut(|one| {
                one.is_confirmed |= one.tenant == spec.tenant && one.user == spec.counted_user();
                one.node != report.node
            });
        }
    }

    fn launch_failed(
        &mut self,
        id: JobId,
        report: &TaskReport,
        cause: EndCause,
        outcome: &mut Outcome,
    ) {
        let node = report.node;
        let error = launch_error(&report.message);
        let job = self.jobs.get_mut(id).expect("an allocation's owner exists");
        let retry = job.retry.get_or_insert_default();
        let is_last_resort = retry.is_last_resort(node);
        retry.avoid(node);
        // Another worker of this attempt may have been counted already.
        let is_counted = job.stopping.is_some();
        let is_canceled = job.stopping == Some(StopReason::Cancelled);
        let (tenant, user, own) =
            (job.spec.tenant.clone(), job.spec.counted_user().into_owned(), job.allocation);
        let attempt = own.and_then(|own| self.allocations.get(own)).filter(|own| {
            !is_counted
                || (is_canceled
                    && self.has(Earlier::MissingAccounts)
                    && self.tally(own).lost.is_none())
        });
        if let Some(attempt) = attempt.cloned() {
            self.refund_hours(&attempt, attempt.bound_ms);
        }
        let is_missing = self.has(Earlier::MissingAccounts) && cause == EndCause::NoAccount;
        // The node stays in service, so without a backoff the job would keep its GPUs from all later jobs. The job does not
        // fail, because an outage of the name service would then empty the queue.
        if is_missing && is_last_resort && !is_counted {
            let job = self.jobs.get_mut(id).expect("an allocation's owner exists");
            job.retry.get_or_insert_default().from_ms =
                self.meta.now_ms + pause_ms(PAUSE_MS, job.attempt);
        }
        // A payer without a Unix user must not take a node from everyone else.
        if self.payer(&tenant).is_some()
            && matches!(cause, EndCause::NoAccount | EndCause::AccountFailed)
        {
            return self.payer_cannot_launch(node, error);
        }
        if is_counted || is_missing {
            return;
        }
        let all = &mut *self.meta.launch_failures;
        match all
            .iter_mut()
            .find(|one| (one.node, &one.tenant, &one.user) == (node, &tenant, &user))
        {
            Some(one) => one.times = one.times.saturating_add(1),
            None => all.push(LaunchFailure { node, tenant, user, times: 1, is_confirmed: false }),
        }
        all.drain(..all.len().saturating_sub(RECORDS));
        let has_failed = self.launch_failures(node) >= LIMIT;
        let row = self.nodes.get_mut(node).expect("a task is on a node");
        if has_failed && row.duty == Duty::InService {
            // Tasks that already run there are healthy, so a node that has some is only cordoned.
            let is_used = row.owners().into_iter().any(|owner| Some(owner) != own);
            let (duty, how) = if is_used {
                (Duty::Cordoned, Out::Cordoned)
            } else {
                (Duty::Draining, Out::Drained)
            };
            (row.duty, row.reason) = (duty, clip(format!("cannot launch tasks: {error}")));
            self.release_holds_on(node, how, outcome);
        }
    }
}
