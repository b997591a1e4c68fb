//! Finds the jobs and fillers that refer to a secret, and the instances whose secrets have changed or were removed.

use std::collections::BTreeSet;

use crate::{
    Cluster,
    scheduler::{
        fillers::{Filler, FillerState},
        jobs::{FillerSpec, Job},
        nodes::{Allocation, Owner},
        secrets::SecretId,
    },
};

impl Cluster {
    /// The fillers that may still start an instance with this secret, or return to a revision that needs it.
    pub fn fillers_using(&self, id: &SecretId) -> impl Iterator<Item = &Filler> {
        self.fillers.values().filter(move |filler| {
            let uses = |spec: &FillerSpec| spec.serving.secret_ids().any(|own| own == *id);
            let worked = filler.rollout.worked.as_ref().filter(|_| filler.is_on_trial());
            filler.state != FillerState::Removing
                && (uses(&filler.spec) || worked.is_some_and(|worked| uses(&worked.spec)))
        })
    }

    /// The unfinished jobs that refer to this secret. An array stands for all of its tasks.
    pub fn jobs_using(&self, id: &SecretId) -> impl Iterator<Item = &Job> {
        let live = self.jobs.values().filter(|job| !job.state.ended() && job.task_of.is_none());
        live.filter(move |job| job.spec.run.secret_ids().any(|own| own == *id))
    }

    /// The names of the secrets that were set again after an instance of the filler started.
    pub fn outdated_secrets(&self, filler: &Filler) -> Vec<String> {
        if filler.spec.serving.secrets.names.is_empty() && filler.former.is_empty() {
            return Vec::new(); // A filler can have 100,000 instances.
        }
        let staying = self.instances_of(filler).filter(|one| one.stop.is_none());
        let names: BTreeSet<String> =
            staying.flat_map(|one| self.outdated_in(filler, one)).collect();
        names.into_iter().collect()
    }

    pub(crate) fn outdated_in(
        &self,
        filler: &Filler,
        instance: &Allocation,
    ) -> impl Iterator<Item = String> {
        let ids = filler.spec_of(instance).serving.secrets.ids().map(|(_, id)| id);
        let is_newer =
            |id: &SecretId| self.secret(id).is_some_and(|one| one.set_ms > instance.bound_ms);
        ids.filter(is_newer).map(|id| id.name)
    }

    /// The name of a removed secret that the tasks of an allocation need.
    pub(crate) fn removed_secret(&self, allocation: &Allocation) -> Option<String> {
        let is_removed = |id: &SecretId| self.secret(id).is_none();
        let removed = match allocation.owner {
            Owner::Gang { job, .. } => self.jobs.get(job)?.spec.run.secret_ids().find(is_removed),
            Owner::Instance { filler, .. } => {
                self.fillers.get(filler)?.spec_of(allocation).serving.secret_ids().find(is_removed)
            }
        };
        removed.map(|id| id.name)
    }
}
