//! Applies the limits of queues and teams to extra replicas, whose GPUs count only here and in fair share.

use std::collections::BTreeMap;

use rowen_state::{
    Cluster,
    model::QueueId,
    scheduler::{
        jobs::JobSpec,
        limits::holders,
        queues::{ModelGpus, of_model},
    },
};

use super::{Book, Demand};

/// The GPUs of the extra replicas that are stopping, for each queue and for each of its users.
#[derive(Default)]
pub(crate) struct Leaving(BTreeMap<QueueId, (ModelGpus, BTreeMap<String, u64>)>);

impl Leaving {
    pub(crate) fn add(&mut self, view: &Cluster, spec: &JobSpec, gpus: &ModelGpus) {
        for queue in holders::of_job(view, spec) {
            let (all, users) = self.0.entry(queue.id).or_default();
            gpus.iter().for_each(|(model, count)| *all.entry(model.clone()).or_default() += count);
            *users.entry(spec.counted_user().into_owned()).or_default() += of_model(gpus, "");
        }
    }
}

impl Book<'_> {
    /// Whether an extra replica that has `gpus` counts toward a limit that is exceeded even without `leaving`.
    pub(crate) fn has_too_many_extras(
        &self,
        spec: &JobSpec,
        gpus: &ModelGpus,
        leaving: &Leaving,
    ) -> bool {
        self.exceeds(spec, gpus, &ModelGpus::new(), leaving).is_some()
    }

    /// The limit that one more extra replica would exceed.
    pub(super) fn limit_for_extra(&self, demand: &Demand<'_>) -> Option<u64> {
        let unknown = || [(String::new(), demand.gpus)].into();
        let gpus = &demand.models.cloned().unwrap_or_else(unknown);
        self.exceeds(demand.spec, gpus, gpus, &Leaving::default())
    }

    fn exceeds(
        &self,
        spec: &JobSpec,
        gpus: &ModelGpus,
        new: &ModelGpus,
        leaving: &Leaving,
    ) -> Option<u64> {
        holders::of_job(self.view, spec).into_iter().find_map(|queue| {
            let gone = leaving.0.get(&queue.id);
            let more = |model: &str| {
                (self.given(queue, model) + of_model(new, model)) as i64
                    - gone.map_or(0, |(all, _)| of_model(all, model)) as i64
            };
            let of_user =
                gone.and_then(|(_, users)| users.get(&*spec.counted_user())).copied().unwrap_or(0);
            let of_user = (self.given_to(queue, &spec.counted_user()) + of_model(new, "")) as i64
                - of_user as i64;
            queue.limit_with_extras(&spec.counted_user(), gpus, more, of_user)
        })
    }
}
