//! Turns a job into a demand. That of an exclusive job depends on the nodes that it gets.

use std::rc::Rc;

use rowen_state::{
    model::{JobId, Place},
    scheduler::{jobs::JobSpec, queues::KeptGpus},
};

use super::{Book, Demand, demand::Account};
use crate::ask::Candidate;

impl<'a> Book<'a> {
    pub(super) fn account(&self, spec: &JobSpec) -> Rc<Account<'a>> {
        self.accounts.of(self.view, spec)
    }

    /// The demand of an attempt whose workers have `gpus`. That of an exclusive job includes the GPUs that it keeps idle.
    pub(crate) fn demand<'d>(&self, id: JobId, spec: &'d JobSpec, gpus: u64) -> Demand<'d>
    where
        'a: 'd,
    {
        let gpus = match gpus > 0 && self.counts_idle_gpus(spec) {
            true => KeptGpus::at_least(self.view, spec, gpus)
                .max(self.measured.get(&(id, gpus)).copied().unwrap_or(0)),
            false => gpus,
        };
        Demand { id, spec, account: self.account(spec), gpus, models: None, attempt: Some(gpus) }
    }

    /// The demand of a job's smallest attempt.
    pub(crate) fn least<'d>(&self, job: &Candidate<'d>) -> Demand<'d>
    where
        'a: 'd,
    {
        self.demand(job.id, job.spec, job.least_gpus())
    }

    /// Whether a job's demand depends on the nodes that it gets.
    pub(crate) fn counts_idle_gpus(&self, spec: &JobSpec) -> bool {
        !self.view.queues().is_empty() && KeptGpus::exceed_own(self.view, spec)
    }

    /// Forgets what a job has turned out to keep, because another pass may find it fewer nodes.
    pub(crate) fn forget_measured(&mut self, job: JobId) {
        self.measured.retain(|(id, _), _| *id != job);
    }

    /// Whether an exclusive job keeps more GPUs on `places` than its demand has. Its later demands then include them.
    pub(crate) fn underestimates(&mut self, job: &Candidate<'_>, places: &[Place]) -> bool {
        let own = places.iter().map(|place| u64::from(place.gpus.count())).sum();
        let kept = own + KeptGpus::idle_on(self.view, job.spec, places);
        let is_more = kept > self.demand(job.id, job.spec, own).gpus;
        self.measured.extend(is_more.then_some(((job.id, own), kept)));
        is_more
    }
}
