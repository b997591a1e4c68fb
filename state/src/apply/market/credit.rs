//! Stops the running charges of a buyer who has run out of credit.

use crate::{
    Allocation, BuyerId, Cluster, Feature, HeldBy, Job, JobId, Outcome, Owner, StopReason, Why,
    market::REACTION_MS,
};

impl Cluster {
    /// Meters these jobs. Jobs that can no longer be billed are stopped with their grace period, and held.
    pub(super) fn tick_hours(&mut self, outcome: &mut Outcome) {
        for id in self.derived.market.metered.iter().copied().collect::<Vec<BuyerId>>() {
            self.count_hours(id);
            self.rate_hours(id);
            let buyer = self.buyers.get(id).expect("buyers are never removed");
            let in_use = &buyer.job_time.in_use;
            if !in_use.is_empty()
                && self.may_use_hours(buyer, in_use.keys().map(String::as_str)).is_err()
            {
                self.stop_hourly_jobs(id, buyer.free_micros() <= 0, outcome);
            }
        }
    }

    /// Stops the jobs whose credit this entry has used up, without waiting for a tick, and waives the debt that they
    /// could not avoid.
    pub(in crate::apply) fn stop_unpaid_jobs(&mut self, outcome: &mut Outcome) {
        for id in self.buyers.dirty() {
            let buyer = self.buyers.get(id).expect("buyers are never removed");
            if buyer.spending.job_hour_micros > 0
                && buyer.free_micros() <= 0
                && self.hourly_attempts(id).next().is_some()
            {
                self.stop_hourly_jobs(id, true, outcome);
            }
            self.waive_debt(id);
        }
    }

    fn waive_debt(&mut self, id: BuyerId) {
        let buyer = self.buyers.get(id).expect("buyers are never removed");
        let waivable = buyer.spending.waivable_micros;
        if waivable > 0 && buyer.left_micros() < 0 {
            let micros = (-buyer.left_micros()).min(waivable.into()) as i64;
            let buyer = self.buyers.get_mut(id).expect("looked up above");
            buyer.spending.waivable_micros -= micros as u64;
            self.book_correction(id, -micros, "GPU time that started without enough credit".into());
        }
    }

    pub(super) fn exhaust(&mut self, tenant: &str, outcome: &mut Outcome) {
        let Some(id) = self.buyer_named(tenant).map(|buyer| buyer.id) else { return };
        if self.hourly_attempts(id).next().is_some() {
            self.stop_hourly_jobs(id, true, outcome);
        }
        self.end_unpaid_throughput(id, self.meta.now_ms);
    }

    /// The attempts for which a buyer pays by the GPU-hour, and that are not stopping.
    pub fn hourly_attempts(&self, buyer: BuyerId) -> impl Iterator<Item = &Allocation> {
        let all = self.allocations.values();
        all.filter(move |one| one.service.billed_to == Some(buyer) && one.stop.is_none())
    }

    fn stop_hourly_jobs(&mut self, id: BuyerId, lacks_credit: bool, outcome: &mut Outcome) {
        let buyer = self.buyers.get(id).expect("buyers are never removed");
        // A prepaid buyer can pay without the operator, so it must also be able to continue without one.
        let can_pay =
            self.has(Feature::Prepayment) && buyer.spec.credit_micros == 0 && lacks_credit;
        let by = if can_pay { HeldBy::Credit } else { HeldBy::Operator };
        let is_new = |one: &Allocation| self.meta.now_ms < one.bound_ms + REACTION_MS;
        if can_pay && self.hourly_attempts(id).any(is_new) {
            let buyer = self.buyers.get_mut(id).expect("looked up above");
            buyer.spending.waivable_micros += (buyer.left_micros() - buyer.free_micros()) as u64;
        }
        let job = |one: &Allocation| match one.owner {
            Owner::Gang { job, .. } => Some(job),
            Owner::Instance { .. } => None,
        };
        for job in self.hourly_attempts(id).filter_map(job).collect::<Vec<JobId>>() {
            self.jobs.get_mut(job).expect("an allocation's owner exists").hold_for(by);
            self.stop_gang(job, StopReason::Requeued, &Why::NoCredit, outcome);
        }
        self.hold_unbilled(by, |buyer| buyer == id);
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
