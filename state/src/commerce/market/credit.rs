//! Stops the running charges of a buyer who has run out of credit.

use crate::{
    Cluster,
    commerce::{Commerce, market::spending::REACTION_MS},
    model::{BuyerId, Earlier, HeldBy, JobId, Outcome, reasons::Why},
    scheduler::{
        jobs::Job,
        nodes::{Allocation, Owner, StopReason},
    },
};

impl Commerce {
    /// Meters these jobs. Jobs that can no longer be billed are stopped with their grace period, and held.
    pub(crate) fn tick_hours(cluster: &mut Cluster, outcome: &mut Outcome) {
        for id in cluster.commerce.listed.metered.iter().copied().collect::<Vec<BuyerId>>() {
            Self::count_hours(cluster, id);
            Self::rate_hours(cluster, id);
            let buyer = cluster.commerce.buyers.get(id).expect("buyers are never removed");
            let in_use = &buyer.job_time.in_use;
            if !in_use.is_empty()
                && Self::may_use_hours(cluster, buyer, in_use.keys().map(String::as_str)).is_err()
            {
                Self::stop_hourly_jobs(cluster, id, buyer.free_micros() <= 0, outcome);
            }
        }
    }

    /// Stops the jobs whose credit this entry has used up, without waiting for a tick, and waives the debt that they
    /// could not avoid.
    pub(crate) fn stop_unpaid_jobs(cluster: &mut Cluster, outcome: &mut Outcome) {
        for id in cluster.commerce.buyers.dirty() {
            let buyer = cluster.commerce.buyers.get(id).expect("buyers are never removed");
            if buyer.spending.job_hour_micros > 0
                && buyer.free_micros() <= 0
                && Self::hourly_attempts(cluster, id).next().is_some()
            {
                Self::stop_hourly_jobs(cluster, id, true, outcome);
            }
            Self::waive_debt(cluster, id);
        }
    }

    fn waive_debt(cluster: &mut Cluster, id: BuyerId) {
        let buyer = cluster.commerce.buyers.get(id).expect("buyers are never removed");
        let waivable = buyer.spending.waivable_micros;
        if waivable > 0 && buyer.left_micros() < 0 {
            let micros = (-buyer.left_micros()).min(waivable.into()) as i64;
            let buyer = cluster.commerce.buyers.get_mut(id).expect("looked up above");
            buyer.spending.waivable_micros -= micros as u64;
            Self::book_correction(
                cluster,
                id,
                -micros,
                "GPU time that started without enough credit".into(),
            );
        }
    }

    pub(crate) fn exhaust(cluster: &mut Cluster, tenant: &str, outcome: &mut Outcome) {
        let Some(id) = cluster.commerce.buyer_named(tenant).map(|buyer| buyer.id) else { return };
        if Self::hourly_attempts(cluster, id).next().is_some() {
            Self::stop_hourly_jobs(cluster, id, true, outcome);
        }
        Self::end_unpaid_throughput(cluster, id, cluster.meta.now_ms);
    }

    /// The attempts for which a buyer pays by the GPU-hour, and that are not stopping.
    pub fn hourly_attempts(view: &Cluster, buyer: BuyerId) -> impl Iterator<Item = &Allocation> {
        let all = view.allocations.values();
        all.filter(move |one| one.service.billed_to == Some(buyer) && one.stop.is_none())
    }

    fn stop_hourly_jobs(
        cluster: &mut Cluster,
        id: BuyerId,
        lacks_credit: bool,
        outcome: &mut Outcome,
    ) {
        let buyer = cluster.commerce.buyers.get(id).expect("buyers are never removed");
        // A prepaid buyer can pay without the operator, so it must also be able to continue without one.
        let can_pay =
            cluster.has(Earlier::Prepayment) && buyer.spec.credit_micros == 0 && lacks_credit;
        let by = if can_pay { HeldBy::Credit } else { HeldBy::Operator };
        let is_new = |one: &Allocation| cluster.meta.now_ms < one.bound_ms + REACTION_MS;
        if can_pay && Self::hourly_attempts(cluster, id).any(is_new) {
            let buyer = cluster.commerce.buyers.get_mut(id).expect("looked up above");
            buyer.spending.waivable_micros += (buyer.left_micros() - buyer.free_micros()) as u64;
        }
        let job = |one: &Allocation| match one.owner {
            Owner::Gang { job, .. } => Some(job),
            Owner::Instance { .. } => None,
        };
        for job in Self::hourly_attempts(cluster, id).filter_map(job).collect::<Vec<JobId>>() {
            cluster.jobs.get_mut(job).expect("an allocation's owner exists").hold_for(by);
            cluster.stop_gang(job, StopReason::Requeued, &Why::NoCredit, outcome);
        }
        Self::hold_unbilled(cluster, by, |buyer| buyer == id);
    }

    /// Holds the waiting jobs of some buyers in the queue of GPU-hours, because their time could not be billed.
    pub(crate) fn hold_unbilled(
        cluster: &mut Cluster,
        by: HeldBy,
        is_meant: impl Fn(BuyerId) -> bool,
    ) {
        let is_paid = |job: &&Job| {
            cluster.commerce.pays_by_the_hour(&job.spec).is_some_and(|buyer| is_meant(buyer.id))
        };
        let waiting = cluster.jobs.values().filter(|job| job.state.waits()).filter(is_paid);
        for id in waiting.map(Job::turn).collect::<Vec<JobId>>() {
            cluster.jobs.get_mut(id).expect("an array outlives its tasks").hold_for(by);
            cluster.derived.due.insert(id);
        }
    }
}
