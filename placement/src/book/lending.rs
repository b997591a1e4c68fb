//! Counts the idle GPUs that queues do not lend.

use std::collections::BTreeMap;

use rowen_state::{
    model::{QueueId, reasons::Why},
    scheduler::jobs::JobSpec,
};
use rowen_topology::ModelId;

use super::{Book, Demand};
use crate::capacity::occupant::stopping_evictable_gpus;

impl Book<'_> {
    /// The job on the GPU model that it is guaranteed, if it may not borrow other GPUs because of `--lend`.
    pub(crate) fn on_guaranteed_model(&self, demand: &Demand<'_>) -> Option<JobSpec> {
        self.not_lent(demand)?;
        let why = self.admit(demand, self.right_of(demand)).err()?;
        let is_refused = matches!(why, Why::NotLent { .. } | Why::LimitReserved(_));
        let model = self.guarantees(demand).into_iter().find_map(|(_, model)| model);
        model.filter(|_| is_refused).map(|model| {
            let name = self.view.index().model_name(model);
            let mut spec = demand.spec.clone();
            spec.resources.gpu_model = Some(name.to_owned());
            // The replicas of a job with roles inherit only this list.
            spec.shape.nodes.gpu_models = vec![name.to_owned()];
            spec
        })
    }

    /// The idle GPUs that other queues do not lend to a job: their number, and the largest part with its queue. `None`
    /// if there are none, or a guarantee covers the job.
    pub(super) fn not_lent(&self, demand: &Demand<'_>) -> Option<(u64, u64, QueueId)> {
        let any = || self.view.queues().values().any(|queue| queue.spec.lend_gpus.is_some());
        (demand.gpus > 0 && *self.limits_lending.get_or_init(any)).then_some(())?;
        let (line, spec) = (demand.account.queues(), demand.spec);
        let kept = self.view.queues().values().filter_map(|queue| {
            let kept = queue.spec.quota.guarantee_gpus.saturating_sub(queue.spec.lend_gpus?);
            let awaited = self.awaited.get(&queue.id).copied().unwrap_or(0);
            let unused = kept.saturating_sub(self.used(queue) - awaited);
            let other = line.iter().all(|own| own.id != queue.id);
            (unused > 0 && other).then_some((unused, queue.id))
        });
        let kept: Vec<(u64, QueueId)> = kept.collect();
        let (most, queue) = *kept.iter().max().filter(|_| !line.is_empty())?;
        let is_covered = |(_, model): &(QueueId, Option<ModelId>)| {
            model.is_none() || spec.resources.gpu_model.is_some()
        };
        let borrows = !self.guarantees(demand).iter().any(is_covered);
        borrows.then(|| (self.kept_together(&kept), most, queue))
    }

    /// The GPUs that these queues keep idle together. Those that a queue keeps also count for its ancestors.
    fn kept_together(&self, kept: &[(u64, QueueId)]) -> u64 {
        let line = |id| {
            self.view
                .queues()
                .get(id)
                .map_or(Vec::new(), |one| self.view.queue_line(&one.spec.name))
        };
        let mut kept: Vec<_> = kept.iter().map(|(gpus, id)| (line(*id), *id, *gpus)).collect();
        kept.sort_by_key(|(line, ..)| std::cmp::Reverse(line.len()));
        let (mut below, mut total) = (BTreeMap::<QueueId, u64>::new(), 0);
        for (line, id, gpus) in kept {
            let more = gpus.saturating_sub(below.get(&id).copied().unwrap_or(0));
            line.iter().for_each(|queue| *below.entry(queue.id).or_default() += more);
            total += more;
        }
        total
    }

    /// GPUs that are free or that fillers or spot leases have, without those that the cycle has given.
    pub(super) fn open(&self) -> u64 {
        let open = self.open.get_or_init(|| {
            let sum = |gpus: &[u8]| gpus.iter().map(|gpus| u64::from(*gpus)).sum::<u64>();
            let unsold = self.view.rooms().columns().map(|run| sum(run.free) + sum(run.evictable));
            let leased = self.view.commerce().spot_leases().flat_map(|lease| &lease.nodes);
            let ends = leased
                .filter_map(|node| self.view.pos_of(*node))
                .flat_map(|pos| self.view.rooms().ends(pos));
            let spot = ends.filter(|end| end.reclaim_ms().is_some());
            let guests = self.view.rooms().guests().iter().map(|pos| self.view.rooms().count(*pos));
            unsold.chain(spot.map(|end| end.gpus.count().into())).sum::<u64>()
                + stopping_evictable_gpus(self.view)
                - guests.map(|guest| sum(&[guest.free, guest.evictable])).sum::<u64>()
        });
        open.saturating_sub(self.given_to_all)
    }
}
