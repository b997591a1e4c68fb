//! Data structures for backfill reservations against limits and guarantees: the limits, the GPUs in use, and the reserved amounts.

use std::{cell::OnceCell, collections::BTreeMap};

use rowen_state::{
    Cluster,
    model::{JobId, LimitKind, QueueId},
    scheduler::{
        index::End,
        queues::{KeptGpus, ModelGpus, Queue, of_model},
    },
};

use super::demand::{Account, Accounts};
use crate::{capacity::occupant::allocated_jobs, grant::NEVER};

/// A number of GPUs or running jobs that several jobs share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Limit {
    /// A queue's guarantee for one GPU model, or for all models if the name is empty. [`Reservations::has_guarantees`] needs
    /// it to sort first.
    Guarantee(QueueId, String),
    /// A queue's or a team's limit for one GPU model, or for all models if the name is empty.
    Model(QueueId, String),
    /// A queue's or a team's limit for one user.
    User(QueueId, String),
    /// The idle GPUs, without those that queues do not lend.
    Lent,
    /// A queue's limit on running jobs. Each job counts as one GPU here. [`Reservations::has_gpus`] needs it to sort last.
    Jobs(QueueId),
}

impl Limit {
    /// Whether it belongs to the account's user or to one of its teams.
    pub(super) fn is_own(&self, account: &Account<'_>) -> bool {
        match self {
            Limit::User(..) => true,
            Limit::Model(holder, _) => account.has_team(*holder),
            Limit::Guarantee(..) | Limit::Lent | Limit::Jobs(_) => false,
        }
    }

    pub(super) fn is_of_model(&self, model: &str) -> bool {
        matches!(self, Limit::Model(_, own) if own == model)
    }
}

/// GPUs that a job has until a time.
#[derive(Clone)]
pub(super) struct Use {
    pub(super) line: Vec<QueueId>,
    pub(super) user: String,
    pub(super) gpus: ModelGpus,
    /// It stands for the job's place among the running jobs, and has no GPUs.
    is_slot: bool,
    pub(super) until_ms: u64,
}

impl Use {
    pub(super) fn of(account: &Account<'_>, gpus: ModelGpus, until_ms: u64) -> Use {
        let line = account.line.iter().map(|queue| queue.id).collect();
        Use { line, user: account.user.clone(), gpus, is_slot: false, until_ms }
    }

    pub(super) fn slot(account: &Account<'_>, until_ms: u64) -> Use {
        Use { is_slot: true, ..Use::of(account, ModelGpus::new(), until_ms) }
    }

    pub(super) fn gpus_of(&self, limit: &Limit) -> i64 {
        let gpus = match limit {
            Limit::Model(queue, model) | Limit::Guarantee(queue, model)
                if self.line.contains(queue) =>
            {
                counted(&self.gpus, model)
            }
            Limit::User(queue, user) if self.line.contains(queue) && self.user == *user => {
                counted(&self.gpus, "")
            }
            Limit::Lent => counted(&self.gpus, ""),
            Limit::Jobs(queue) if self.line.contains(queue) => self.is_slot.into(),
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
    /// Waiting jobs that keep a part of their limits.
    kept: BTreeMap<JobId, Use>,
    /// Whether any queue has a limit of any kind.
    pub(super) has_limits: OnceCell<bool>,
}

impl Reservations {
    pub(super) fn start(&mut self, new: Use) {
        self.count(&new, 1);
        self.started.push(new);
    }

    pub(super) fn keep(&mut self, job: JobId, new: Use) {
        self.count(&new, 1);
        self.kept.insert(job, new);
    }

    pub(super) fn release(&mut self, job: JobId) {
        self.kept.remove(&job).into_iter().for_each(|old| self.count(&old, -1));
    }

    fn count(&mut self, used: &Use, sign: i64) {
        for (limit, all) in &mut self.by_limit {
            let gpus = sign * used.gpus_of(limit);
            all.iter_mut()
                .filter(|one| one.start_ms < used.until_ms)
                .for_each(|one| one.spare -= gpus);
        }
    }

    pub(super) fn has_guarantees(&self) -> bool {
        matches!(self.by_limit.first_key_value(), Some((Limit::Guarantee(..), _)))
    }

    /// Whether any reservation is for GPUs.
    pub(super) fn has_gpus(&self) -> bool {
        self.by_limit.first_key_value().is_some_and(|(limit, _)| !matches!(limit, Limit::Jobs(_)))
    }

    /// The reservation of another job that would be broken if `job` had `gpus` until `until_ms`, in the place of `victims`.
    pub(super) fn broken(
        &self,
        limit: &Limit,
        (job, gpus): (JobId, u64),
        until_ms: u64,
        victims: &[Use],
    ) -> Option<&Reserved> {
        self.by_limit.get(limit)?.iter().find(|one| {
            let outlasting = victims.iter().filter(|victim| one.start_ms < victim.until_ms);
            let freed: i64 = outlasting.map(|victim| victim.gpus_of(limit)).sum();
            one.start_ms < until_ms && one.job != job && one.spare + freed < gpus as i64
        })
    }

    /// When the current users of a limit return their GPUs, and how many.
    pub(super) fn returns<'a>(
        &self,
        view: &'a Cluster,
        accounts: &Accounts<'a>,
        limit: &Limit,
    ) -> Vec<(u64, i64)> {
        let running = self.running.get_or_init(|| running(view, accounts));
        let all = running.iter().chain(&self.started).chain(self.kept.values());
        all.map(|one| (one.until_ms, one.gpus_of(limit)))
            .filter(|(until_ms, gpus)| *gpus > 0 && *until_ms < NEVER)
            .collect()
    }
}

fn running<'a>(view: &'a Cluster, accounts: &Accounts<'a>) -> Vec<Use> {
    let soonest_ms = view.now_ms() + 1;
    let allocations = allocated_jobs(view).into_iter().filter_map(|(job, one)| {
        let gone_ms = view.gone_by(one)?.max(soonest_ms);
        let restarts = job.hold.is_none() && view.jobs().get(job.whole())?.keeps_gpus();
        let until_ms = if restarts { End::of_new(&job.spec, gone_ms)? } else { gone_ms };
        Some(Use::of(&accounts.of(view, &job.spec), view.gpus_of_gang(one), until_ms))
    });
    let holds = view.jobs().values().filter_map(|job| {
        let hold = job.hold.as_ref()?;
        let until_ms = End::of_new(&job.spec, hold.deadline_ms.max(soonest_ms))?;
        let mut gpus = view.held_beside(job.id, &hold.places);
        for (model, idle) in KeptGpus::idle(view, job) {
            *gpus.entry(model).or_default() += idle;
        }
        Some(Use::of(&accounts.of(view, &job.spec), gpus, until_ms))
    });
    allocations.chain(holds).chain(slots(view, accounts)).collect()
}

/// When each job stops counting as running. A job with roles counts until the last of its replicas has ended.
fn slots<'a>(view: &'a Cluster, accounts: &Accounts<'a>) -> impl Iterator<Item = Use> {
    let is_limited = |queue: &Queue| queue.spec.limits.total.contains_key(&LimitKind::Running);
    let (is_needed, soonest_ms) = (view.queues().values().any(is_limited), view.now_ms() + 1);
    let mut ends: BTreeMap<JobId, u64> = BTreeMap::new();
    for row in view.jobs().values().take_while(|_| is_needed) {
        let own = row.allocation.and_then(|id| view.allocations().get(id));
        let until_ms = match (&row.hold, own) {
            (Some(hold), _) => End::of_new(&row.spec, hold.deadline_ms.max(soonest_ms)),
            _ if row.keeps_gpus() => {
                End::of_new(&row.spec, row.keeps_until_ms().unwrap_or(soonest_ms))
            }
            (None, Some(own)) => view.gone_by(own),
            (None, None) => continue,
        };
        let end_ms = ends.entry(row.whole()).or_insert(soonest_ms);
        *end_ms = until_ms.unwrap_or(NEVER).max(*end_ms);
    }
    ends.into_iter().filter_map(|(id, until_ms)| {
        Some(Use::slot(&accounts.of(view, &view.jobs().get(id)?.spec), until_ms))
    })
}
