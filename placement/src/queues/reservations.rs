//! Data structures for backfill reservations against limits: the limits, the GPUs in use, and the reserved amounts.

use std::{cell::OnceCell, collections::BTreeMap};

use rowen_state::{Cluster, End, JobId, JobSpec, ModelGpus, QueueId, of_model};

use crate::{capacity::occupant::allocated_jobs, grant::NEVER};

/// A number of GPUs that several jobs share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Limit {
    /// A queue's limit for one GPU model, or for all models if the name is empty.
    Model(QueueId, String),
    /// A queue's limit for one user.
    User(QueueId, String),
    /// The idle GPUs, without those that queues do not lend.
    Lent,
}

/// GPUs that a job has until a time.
#[derive(Clone)]
pub(super) struct Use {
    pub(super) line: Vec<QueueId>,
    pub(super) user: String,
    pub(super) gpus: ModelGpus,
    pub(super) until_ms: u64,
}

impl Use {
    pub(super) fn of(view: &Cluster, spec: &JobSpec, gpus: ModelGpus, until_ms: u64) -> Use {
        let line = view.queue_line(&spec.queue).iter().map(|queue| queue.id).collect();
        Use { line, user: spec.counted_user().into_owned(), gpus, until_ms }
    }

    pub(super) fn gpus_of(&self, limit: &Limit) -> i64 {
        let gpus = match limit {
            Limit::Model(queue, model) if self.line.contains(queue) => counted(&self.gpus, model),
            Limit::User(queue, user) if self.line.contains(queue) && self.user == *user => {
                counted(&self.gpus, "")
            }
            Limit::Lent => counted(&self.gpus, ""),
            _ => 0,
        };
        gpus as i64
    }
}

/// The GPUs that count for a model. Those of an unknown model count for every model.
pub(super) fn counted(gpus: &ModelGpus, model: &str) -> u64 {
    let unknown = gpus.get("").filter(|_| !model.is_empty());
    of_model(gpus, model) + unknown.unwrap_or(&0)
}

/// A part of a limit that is reserved for a waiting job.
#[derive(Clone)]
pub(super) struct Reserved {
    pub(super) job: JobId,
    pub(super) gpus: i64,
    pub(super) start_ms: u64,
    pub(super) until_ms: u64,
    /// How much of the limit is still unused at `start_ms`.
    pub(super) spare: i64,
}

/// The reservations of one cycle.
#[derive(Clone, Default)]
pub(super) struct Reservations {
    pub(super) by_limit: BTreeMap<Limit, Vec<Reserved>>,
    /// Jobs that have GPUs in the view.
    pub(super) running: OnceCell<Vec<Use>>,
    /// Jobs that this cycle starts.
    pub(super) started: Vec<Use>,
    /// Whether any queue has a limit of any kind.
    pub(super) has_limits: OnceCell<bool>,
}

impl Reservations {
    pub(super) fn start(&mut self, new: Use) {
        for (limit, all) in &mut self.by_limit {
            let gpus = new.gpus_of(limit);
            all.iter_mut()
                .filter(|one| one.start_ms < new.until_ms)
                .for_each(|one| one.spare -= gpus);
        }
        self.started.push(new);
    }

    /// The job whose reservation would be broken by `gpus` that are in use until `until_ms`.
    pub(super) fn broken(&self, limit: &Limit, gpus: u64, until_ms: u64) -> Option<JobId> {
        let mut all = self.by_limit.get(limit)?.iter();
        all.find(|one| one.start_ms < until_ms && one.spare < gpus as i64).map(|one| one.job)
    }

    /// When the current users of a limit return their GPUs, and how many.
    pub(super) fn returns<'s>(
        &'s self,
        view: &Cluster,
        limit: &'s Limit,
    ) -> impl Iterator<Item = (u64, i64)> + 's {
        let all = self.running.get_or_init(|| running(view)).iter().chain(&self.started);
        all.map(|one| (one.until_ms, one.gpus_of(limit)))
            .filter(|(until_ms, gpus)| *gpus > 0 && *until_ms < NEVER)
    }
}

fn running(view: &Cluster) -> Vec<Use> {
    let soonest_ms = view.now_ms() + 1;
    let allocations = allocated_jobs(view).into_iter().filter_map(|(job, one)| {
        let until_ms = view.gone_by(one)?.max(soonest_ms);
        Some(Use::of(view, &job.spec, view.gpus_of_gang(one), until_ms))
    });
    let holds = view.jobs().values().filter_map(|job| {
        let hold = job.hold.as_ref()?;
        let until_ms = End::of_new(&job.spec, hold.deadline_ms.max(soonest_ms))?;
        Some(Use::of(view, &job.spec, view.held_beside(job.id, &hold.places), until_ms))
    });
    allocations.chain(holds).collect()
}
