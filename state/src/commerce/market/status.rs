//! Suspends, resumes and closes buyers. Credentials are checked against the status, so a suspension changes none.

use crate::{
    Cluster,
    commerce::{
        Commerce,
        market::{AccountEvent, BuyerStatus, Fact},
        members::command::disband,
    },
    model::{
        BuyerId, Effect, FieldError, HeldBy, JobId, Outcome, Principal, Standing,
        reasons::{Absent, NoSale, Problem, Refusal, Why},
        rules::clip,
    },
    scheduler::nodes::StopReason,
};

impl Commerce {
    pub(crate) fn set_status(
        cluster: &mut Cluster,
        tenant: &str,
        (status, ends_leases): (BuyerStatus, bool),
        by: &Principal,
        outcome: &mut Outcome,
    ) -> Result<(), Refusal> {
        let buyer = cluster
            .commerce
            .buyer_named(tenant)
            .ok_or_else(|| Absent::Buyer(clip(tenant.into())))?;
        let (id, old, now_ms) = (buyer.id, *buyer.status, cluster.meta.now_ms);
        if by.standing != Standing::RunsIt {
            return Err(FieldError::invalid("status", Problem::OperatorsOnly).into());
        }
        if old == BuyerStatus::Closed && status != old {
            return Err(NoSale::BuyerClosed.into());
        }
        // The status decides whether the time so far is free.
        Self::bill_throughput(cluster, now_ms, |one| one.tenant == tenant);
        *cluster.commerce.buyers.get_mut(id).expect("looked up above").status = status;
        Self::accrue_fees(cluster, [id].into());
        if status != old {
            Self::write_fact(
                cluster,
                id,
                None,
                now_ms,
                Fact::Account(AccountEvent::Status(status)),
            );
        }
        for lease in cluster.commerce.promising_leases(id) {
            let nodes = cluster.commerce.leases.get(lease).expect("just listed").nodes.clone();
            for node in nodes {
                // This stops or starts the SSH server.
                cluster.nodes.touch(node);
                outcome.effects.push(Effect::Push(node));
            }
            if status == BuyerStatus::Closed || (status == BuyerStatus::Suspended && ends_leases) {
                Self::end_lease(cluster, lease, true, by)
                    .expect("an operator can end each such lease");
            }
        }
        let own =
            cluster.jobs.values().filter(|job| job.spec.tenant == tenant && !job.state.ended());
        let jobs: Vec<JobId> = own.map(|job| job.id).collect();
        match status {
            BuyerStatus::Active => jobs.into_iter().for_each(|job| Self::resume_job(cluster, job)),
            BuyerStatus::Suspended => {
                jobs.into_iter().for_each(|job| Self::suspend_job(cluster, job, outcome));
            }
            BuyerStatus::Closed => Self::close_buyer(cluster, (id, tenant), jobs, by, outcome),
        }
        Ok(())
    }

    /// A job that is already held keeps that hold, and cannot be released during the suspension.
    fn suspend_job(cluster: &mut Cluster, id: JobId, outcome: &mut Outcome) {
        let Some(job) = cluster.jobs.get_mut(id) else { return };
        job.on_hold.get_or_insert(HeldBy::Suspension);
        cluster.derived.due.insert(job.turn());
        cluster.stop_gang(id, StopReason::Requeued, &Why::BuyerSuspended, outcome);
    }

    fn resume_job(cluster: &mut Cluster, id: JobId) {
        let job = cluster.jobs.get_mut(id).expect("the caller listed it");
        job.on_hold.take_if(|by| *by == HeldBy::Suspension);
        cluster.derived.due.insert(job.turn());
    }

    fn close_buyer(
        cluster: &mut Cluster,
        (id, tenant): (BuyerId, &str),
        jobs: Vec<JobId>,
        by: &Principal,
        outcome: &mut Outcome,
    ) {
        for job in jobs {
            if cluster.jobs.get(job).is_some_and(|job| job.turn() == job.id && !job.state.ended()) {
                cluster.cancel_job(job, by, outcome).expect("the job is live");
            }
        }
        Self::end_throughput(cluster, id, cluster.meta.now_ms, |_| true);
        Self::delete_batches(cluster, tenant);
        let live = cluster.commerce.keys_of(id).filter(|key| key.revoked_ms.is_none());
        for key in live.map(|key| key.id).collect::<Vec<_>>() {
            Self::revoke_key(cluster, key, by).expect("an operator can revoke each key");
        }
        disband(cluster, tenant);
        let buyer = cluster.commerce.buyers.get_mut(id).expect("the caller looked it up");
        *buyer.stores_no_responses = true;
        *buyer.responses_epoch = buyer.responses_epoch.wrapping_add(1);
    }
}
