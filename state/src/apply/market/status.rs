//! Suspends, resumes and closes buyers. Credentials are checked against the status, so a suspension changes none.

use crate::{
    Absent, AccountEvent, BuyerId, BuyerStatus, Cluster, Effect, Fact, FieldError, HeldBy, JobId,
    NoSale, Outcome, Principal, Problem, Refusal, Standing, StopReason, Why, cluster::clip, teams,
};

impl Cluster {
    pub(super) fn set_status(
        &mut self,
        tenant: &str,
        (status, ends_leases): (BuyerStatus, bool),
        by: &Principal,
        outcome: &mut Outcome,
    ) -> Result<(), Refusal> {
        let buyer = self.buyer_named(tenant).ok_or_else(|| Absent::Buyer(clip(tenant.into())))?;
        let (id, old, now_ms) = (buyer.id, *buyer.status, self.meta.now_ms);
        if by.standing != Standing::RunsIt {
            return Err(FieldError::invalid("status", Problem::OperatorsOnly).into());
        }
        if old == BuyerStatus::Closed && status != old {
            return Err(NoSale::BuyerClosed.into());
        }
        // The status decides whether the time so far is free.
        self.bill_throughput(now_ms, |one| one.tenant == tenant);
        *self.buyers.get_mut(id).expect("looked up above").status = status;
        self.accrue_fees([id].into());
        if status != old {
            self.write_fact(id, None, now_ms, Fact::Account(AccountEvent::Status(status)));
        }
        for lease in self.promising_leases(id) {
            let nodes = self.leases.get(lease).expect("just listed").nodes.clone();
            for node in nodes {
                // This stops or starts the SSH server.
                self.nodes.touch(node);
                outcome.effects.push(Effect::Push(node));
            }
            if status == BuyerStatus::Closed || (status == BuyerStatus::Suspended && ends_leases) {
                self.end_lease(lease, true, by).expect("an operator can end each such lease");
            }
        }
        let own = self.jobs.values().filter(|job| job.spec.tenant == tenant && !job.state.ended());
        let jobs: Vec<JobId> = own.map(|job| job.id).collect();
        match status {
            BuyerStatus::Active => jobs.into_iter().for_each(|job| self.resume_job(job)),
            BuyerStatus::Suspended => {
                jobs.into_iter().for_each(|job| self.suspend_job(job, outcome));
            }
            BuyerStatus::Closed => self.close_buyer((id, tenant), jobs, by, outcome),
        }
        Ok(())
    }

    /// A job that is already held keeps that hold, and cannot be released during the suspension.
    fn suspend_job(&mut self, id: JobId, outcome: &mut Outcome) {
        let Some(job) = self.jobs.get_mut(id) else { return };
        job.on_hold.get_or_insert(HeldBy::Suspension);
        self.derived.due.insert(job.turn());
        self.stop_gang(id, StopReason::Requeued, &Why::BuyerSuspended, outcome);
    }

    fn resume_job(&mut self, id: JobId) {
        let job = self.jobs.get_mut(id).expect("the caller listed it");
        job.on_hold.take_if(|by| *by == HeldBy::Suspension);
        self.derived.due.insert(job.turn());
    }

    fn close_buyer(
        &mut self,
        (id, tenant): (BuyerId, &str),
        jobs: Vec<JobId>,
        by: &Principal,
        outcome: &mut Outcome,
    ) {
        for job in jobs {
            if self.jobs.get(job).is_some_and(|job| job.turn() == job.id && !job.state.ended()) {
                self.cancel_job(job, by, outcome).expect("the job is live");
            }
        }
        self.end_throughput(id, self.meta.now_ms, |_| true);
        self.delete_batches(tenant);
        let live = self.keys_of(id).filter(|key| key.revoked_ms.is_none());
        for key in live.map(|key| key.id).collect::<Vec<_>>() {
            self.revoke_key(key, by).expect("an operator can revoke each key");
        }
        teams::disband(self, tenant);
        let buyer = self.buyers.get_mut(id).expect("the caller looked it up");
        *buyer.stores_no_responses = true;
        *buyer.responses_epoch = buyer.responses_epoch.wrapping_add(1);
    }
}
