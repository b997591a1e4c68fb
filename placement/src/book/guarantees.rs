//! Finds the guarantees that cover a demand.

use std::collections::{BTreeMap, BTreeSet};

use rowen_planted::{Bug, planted};
use rowen_state::{
    model::QueueId,
    scheduler::{jobs::JobSpec, queues::Queue},
};
use rowen_topology::ModelId;

use super::{Book, Demand};

impl Book<'_> {
    /// Whether a queue goes first because it uses less than its guarantee. Provisional attempts do not count, because they
    /// must not cost its waiting jobs their turn.
    pub(super) fn goes_first(&self, queue: &Queue) -> bool {
        let provisional = self.provisional.get_or_init(|| {
            let mut gpus = BTreeMap::new();
            for job in rowen_state::scheduler::jobs::provisional_jobs(self.view) {
                for queue in self.view.queue_line(&job.spec.queue) {
                    *gpus.entry(queue.id).or_default() += job.spec.gpus();
                }
            }
            gpus
        });
        let used =
            self.used(queue).saturating_sub(provisional.get(&queue.id).copied().unwrap_or(0));
        used < queue.spec.quota.guarantee_gpus
    }

    /// Whether any queue uses less than one of its guarantees.
    pub(crate) fn any_is_owed(&self) -> bool {
        self.view.queues().values().any(|queue| {
            queue
                .spec
                .quotas()
                .any(|(model, quota)| self.used_of(queue, model) < quota.guarantee_gpus)
        })
    }

    /// The guarantees that cover a demand. Each is the innermost such queue, and the GPU model to which the
    /// job must keep in order to claim it.
    pub(crate) fn guarantees(&self, demand: &Demand<'_>) -> Vec<(QueueId, Option<ModelId>)> {
        let (line, spec, gpus) = (demand.account.queues(), demand.spec, demand.gpus);
        if planted(Bug::GuaranteeIgnored) {
            return Vec::new();
        }
        let claimant = |model: &str| {
            let covers = |queue: &&&Queue| {
                queue.covers([model].into_iter(), |of| self.used_of(queue, of) + gpus)
            };
            line.iter().find(covers).map(|queue| queue.id)
        };
        let any = claimant("");
        let models = line.iter().flat_map(|queue| queue.spec.by_model.keys());
        let models: BTreeSet<&String> = models.filter(|model| spec.accepts_model(model)).collect();
        let of_models = models.into_iter().filter_map(|model| {
            let queue = claimant(model).filter(|queue| Some(*queue) != any)?;
            Some((queue, Some(self.view.index().model_id(model)?)))
        });
        any.map(|queue| (queue, None)).into_iter().chain(of_models).collect()
    }

    /// Whether starting a job could leave too little of a guarantee that it shares with a `waiting` one.
    pub(crate) fn may_uncover(&self, spec: &JobSpec, waiting: &JobSpec) -> bool {
        let (own, gpus) = (self.view.queue_line(&spec.queue), waiting.gpus());
        let theirs = self.view.queue_line(&waiting.queue).into_iter();
        theirs.filter(|queue| own.iter().any(|one| one.id == queue.id)).any(|queue| {
            queue.spec.quotas().any(|(model, quota)| {
                let both = self.used_of(queue, model) + spec.gpus() + gpus;
                (gpus..both).contains(&quota.guarantee_gpus)
            })
        })
    }
}
