//! Stops the jobs of a buyer who pays by the GPU-hour and has run out of credit.

use crate::{
    Allocation, BuyerId, Cluster, Feature, HeldBy, Job, JobId, Outcome, Owner, StopReason, Why,
};

impl Cluster {
    /// Meters these jobs. Jobs that can no longer be billed are stopped with their grace period, and held.
    pub(super) fn tick_hours(&mut self, outcome: &mut Outcome) {
        for id in self.derived.market.metered.iter().copied().collect::<Vec<BuyerId>>() {
            self.count_hours(id);
            let buyer = self.buyers.get(id).expect("buyers are never removed");
            let in_use = &buyer.job_time.in_use;
            if in_use.is_empty()
                || self.may_use_hours(buyer, in_use.keys().map(String::as_str)).is_ok()
            {
                continue;
            }
            // A prepaid buyer can pay without the operator, so it must also be able to continue without one.
            let can_pay = self.has(Feature::Prepayment)
                && buyer.spec.credit_micros == 0
                && buyer.left_micros() <= 0;
            let by = if can_pay { HeldBy::Credit } else { HeldBy::Operator };
            let job = |one: &Allocation| match one.owner {
                Owner::Gang { job, .. }
                    if one.service.billed_to == Some(id) && one.stop.is_none() =>
                {
                    Some(job)
                }
                _ => None,
            };
            for job in self.allocations.values().filter_map(job).collect::<Vec<JobId>>() {
                self.jobs.get_mut(job).expect("an allocation's owner exists").hold_for(by);
                self.stop_gang(job, StopReason::Requeued, &Why::NoCredit, outcome);
            }
            self.hold_unbilled(by, |buyer| buyer == id);
        }
    }

    /// Holds the waiting jobs of some buyers in the queue of GPU-hours, because their time could not be billed.
    pub(super) fn hold_unbilled(&mut self, by: HeldBy, is_meant: impl Fn(BuyerId) -> bool) {
        let is_paid =
            |job: &&Job| self.pays_by_the_hour(&job.spec).is_some_and(|buyer| is_meant(buyer.id));
        let waiting = self.jobs.values().filter(|job| job.state.waits()).filter(is_paid);
        for id in waiting.map(Job::turn).collect::<Vec<JobId>>() {
            self.jobs.get_mut(id).expect("an array outlives its tasks").hold_for(by);
            self.derived.due.insert(id);
        }
    }
}
