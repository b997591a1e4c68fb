//! Restricts job information to the caller's view. A tenant sees only its own jobs, with tenant-specific job numbers.
//! The names and numbers of other tenants' jobs are hidden, as are log indexes, which would reveal other tenants'
//! activity.

use rowen_api::v1;
use rowen_state::{
    Cluster,
    messages::{Reader, Words},
    model::JobId,
    scheduler::{
        accounting::speaks_for,
        claims::LEASED_QUEUE,
        jobs::{Job, JobEvent, JobSpec, MAIL_USER},
    },
};

use crate::{
    convert,
    identity::{
        principal::{Principal, Right},
        rights::{Deed, HIDDEN},
    },
};

/// The state, and the caller for whom it is shown.
pub(crate) struct Seen<'a> {
    pub(crate) view: &'a Cluster,
    pub(crate) principal: &'a Principal,
}

impl Seen<'_> {
    /// Whether the caller may see a job.
    pub(super) fn has(&self, job: &Job) -> bool {
        self.principal.may(self.view, Deed::See, job)
    }

    /// Whether a job is the caller's own.
    pub(super) fn is_own(&self, job: &Job) -> bool {
        self.has(job) && self.principal.owns(self.view, job)
    }

    /// The number by which the caller knows a job.
    pub(super) fn number(&self, job: &Job) -> u64 {
        if self.principal.tenant().is_some() { job.number } else { job.id.0 }
    }

    /// What the caller calls a job: its number, `12_3` for an array task, or `12_train_3` for a replica.
    pub(crate) fn label(&self, job: &Job) -> String {
        self.words().label(job)
    }

    /// A log index, or 0 for a tenant.
    pub(super) fn index(&self, index: u64) -> u64 {
        self.principal.shown_index(index)
    }

    /// Makes sentences of reasons, with only those names that the caller may read.
    pub(crate) fn words(&self) -> Words<'_> {
        Words::new(self.view, self.principal.reader())
    }

    /// Who submitted a job. It is empty if an operator submitted a tenant's job and the caller is that tenant.
    pub(super) fn submitter<'j>(&self, job: &'j Job) -> &'j str {
        let is_shown = self.principal.tenant().is_none_or(|own| speaks_for(&job.user, own));
        if is_shown { &job.user } else { "" }
    }

    pub(super) fn job(&self, job: &Job) -> v1::Job {
        let mut answer = convert::job_to_proto(self.view, job, self.words());
        (answer.id, answer.index) = (self.number(job), self.index(answer.index));
        answer.user = self.submitter(job).to_owned();
        if let Some(task) = job.task_of.filter(|_| self.principal.tenant().is_some()) {
            answer.task_of.iter_mut().for_each(|of| of.array = task.number);
            answer.replica_of.iter_mut().for_each(|of| of.job = task.number);
        }
        answer.person = self.view.user_of_job(job).name;
        if self.principal.tenant().is_none()
            && job.spec.tenant != JobSpec::NO_TENANT
            && job.number > 0
        {
            let tenant = &job.spec.tenant;
            answer.tenant_job =
                format!("{tenant}/{}", Words::new(self.view, Reader::Tenant(tenant)).label(job));
        }
        if let Some(spec) = answer.spec.as_mut()
            && !self.principal.may(self.view, Deed::SeeEnv, job)
        {
            let of_roles = spec
                .roles
                .iter_mut()
                .flat_map(|role| &mut role.replica)
                .map(|replica| &mut replica.env);
            of_roles
                .chain([&mut spec.env])
                .flat_map(|env| env.values_mut())
                .for_each(|value| HIDDEN.clone_into(value));
            if let Some(address) = spec.slurm.get_mut(MAIL_USER) {
                HIDDEN.clone_into(address);
            }
        }
        answer
    }

    /// The job's outline if it has one, and otherwise the whole job.
    pub(super) fn outline(&self, job: &Job) -> v1::Job {
        let Some(mut answer) = convert::job_outline(self.view, job, self.words()) else {
            return self.job(job);
        };
        (answer.id, answer.person) = (self.number(job), self.view.user_of_job(job).name);
        answer
    }

    pub(super) fn event(&self, job: &Job, event: &JobEvent) -> v1::JobEvent {
        let told = self.words().event(Some(job), &event.what);
        v1::JobEvent {
            index: self.index(event.index),
            at_ms: event.at_ms,
            why: convert::reason_to_proto(&told),
            what: told.sentence,
        }
    }

    /// A tenant learns how many jobs a plan would evict, and not which.
    pub(super) fn plan(&self, mut plan: v1::PlanJobResponse) -> v1::PlanJobResponse {
        if self.principal.tenant().is_some() {
            plan.victims.iter_mut().for_each(|victim| victim.owner = None);
            plan.job_labels.clear();
            plan.index = 0;
        }
        plan
    }

    /// For a tenant, the place in the queue counts its own jobs alone.
    pub(super) fn why(&self, job: &Job, mut why: v1::WhyJobResponse) -> v1::WhyJobResponse {
        if self.principal.tenant().is_some() {
            let own: Vec<JobId> =
                self.view.queue().filter(|job| self.has(job)).map(|job| job.id).collect();
            let place = own.iter().position(|id| *id == job.id);
            why.queue_position = place.map_or(0, |place| place as u32 + 1);
            why.queue_length = own.len() as u32;
            (why.id, why.decided_index) = (job.number, 0);
        }
        why
    }
}

/// Whether the caller is a buyer who would not pay for a job in the queue. A buyer can still use its tenant's queues.
pub(super) fn is_closed_to_buyer(
    view: &Cluster,
    principal: &Principal,
    tenant: &str,
    queue: &str,
) -> bool {
    is_buyer(view, principal) && !is_open_to_buyer(view, tenant, queue)
}

/// Whether the caller has a lease, and would pay by the GPU-hour for a job in its default queue. Jobs that name no queue
/// then run on the leased nodes, which are already paid for.
pub(super) fn prefers_lease(view: &Cluster, principal: &Principal, default_queue: &str) -> bool {
    let commerce = view.commerce();
    let buyer = principal.tenant().and_then(|tenant| commerce.buyer_named(tenant));
    commerce.market().rules.queue.as_deref() == Some(default_queue)
        && buyer.is_some_and(|buyer| !commerce.promising_leases(buyer.id).is_empty())
}

/// Whether a buyer pays for the jobs in a queue, or owns the queue.
pub(crate) fn is_open_to_buyer(view: &Cluster, tenant: &str, queue: &str) -> bool {
    let is_hourly = view.commerce().market().rules.queue.as_deref() == Some(queue)
        && view.commerce().buyer_named(tenant).is_some();
    queue == LEASED_QUEUE
        || is_hourly
        || view.tenant_of_queue(queue).is_some_and(|owner| owner == tenant)
}

/// A token with the role `buyer` counts even before its tenant may buy anything. The submitters of a tenant that used the
/// cluster before it became a buyer do not count, except inside the jobs that it pays for.
pub(super) fn is_buyer(view: &Cluster, principal: &Principal) -> bool {
    let buys = |tenant| {
        let buyer = view.commerce().buyer_named(tenant);
        principal.rights.contains(&Right::Buy)
            || principal.is_in_sold_job
            || buyer.is_some_and(|buyer| !*buyer.keeps_queues)
    };
    principal.tenant().is_some_and(buys)
}
