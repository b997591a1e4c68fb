//! The book of one planning cycle: what each queue, team and user has, including what the cycle has given, kept and reserved.
//!
//! Every path that starts, keeps, grows, moves or reserves work asks [`Book::admit`] with a [`Demand`] and a [`Right`].
//! A pass that tries several changes makes them on a clone. See `docs/designs/0040-the-planners-book.md`.

mod admit;
mod allowances;
mod backfill;
mod demand;
pub(crate) mod extras;
mod guarantees;
mod keep;
mod lending;
pub(crate) mod order;
mod reservations;
mod sizing;
mod turns;

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
};

use rowen_state::{
    Cluster,
    model::{JobId, QueueId},
    scheduler::{
        index::End,
        jobs::JobSpec,
        limits::{Need, holders},
        nodes::WHOLE_MILLI,
        queues::{KeptGpus, ModelGpus, Queue, of_model},
    },
};

pub(crate) use self::{
    admit::{Right, largest_size},
    demand::{Demand, Keep},
};
use self::{
    allowances::Allowances,
    demand::{Account, Accounts},
    reservations::{Reservations, Use},
};
use crate::{
    capacity::occupant::allocated_jobs,
    grant::{NEVER, Placement},
};

/// For fair share, a resource that a queue gets in this cycle counts as if the queue had used it for an hour.
const GIVEN_MS: u128 = 3_600_000;

/// The usage of all queues, including what the cycle has given them.
#[derive(Clone)]
pub(crate) struct Book<'a> {
    pub(crate) view: &'a Cluster,
    accounts: Accounts<'a>,
    allowances: Allowances<'a>,
    /// GPUs given to each queue or team, or to one below it. Those of an unknown model have an empty name.
    given: BTreeMap<QueueId, ModelGpus>,
    /// The same for each user of the queue.
    given_to_user: BTreeMap<QueueId, BTreeMap<String, u64>>,
    /// The idle GPUs that the cycle has given to all queues.
    given_to_all: u64,
    /// The part of `given` that each queue has only on paper, because the GPUs are still in use or are lost.
    awaited: BTreeMap<QueueId, u64>,
    /// What waiting jobs keep. `given` includes it.
    kept: BTreeMap<JobId, Keep>,
    /// The same for the jobs that are being considered. `given` does not include it.
    lifted: BTreeMap<JobId, Keep>,
    /// The GPUs that an exclusive job has turned out to keep, by the number that its workers have.
    measured: BTreeMap<(JobId, u64), u64>,
    /// Cores and memory that the state has not charged yet, in GPU-milliseconds: for the queue, and for each user.
    host_ms: BTreeMap<QueueId, (u128, BTreeMap<String, u128>)>,
    /// Queues whose first waiting job has its backfill reservation.
    served: BTreeSet<String>,
    /// Counts the changes that can affect the scheduling order.
    changes: u64,
    /// Counts those that can move a queue forward.
    shuffles: u64,
    reservations: Reservations,
    /// GPUs that are free or that fillers have.
    open: OnceCell<u64>,
    /// Whether any queue limits the GPUs that it lends.
    limits_lending: OnceCell<bool>,
    /// The GPUs of provisional attempts in each queue or below it.
    provisional: OnceCell<BTreeMap<QueueId, u64>>,
}

impl<'a> Book<'a> {
    pub(crate) fn new(view: &'a Cluster) -> Self {
        Book {
            view,
            accounts: Accounts::default(),
            allowances: Allowances::new(view),
            given: BTreeMap::new(),
            given_to_user: BTreeMap::new(),
            given_to_all: 0,
            awaited: BTreeMap::new(),
            kept: BTreeMap::new(),
            lifted: BTreeMap::new(),
            measured: BTreeMap::new(),
            host_ms: BTreeMap::new(),
            served: BTreeSet::new(),
            changes: 0,
            shuffles: 0,
            reservations: Reservations::default(),
            open: OnceCell::new(),
            limits_lending: OnceCell::new(),
            provisional: OnceCell::new(),
        }
    }

    /// Enters a demand whose GPU models are not known. It replaces what the job keeps.
    pub(crate) fn take(&mut self, demand: &Demand<'_>) {
        self.lifted.remove(&demand.id);
        let gpus = [(String::new(), demand.gpus)].into();
        self.charge(demand.spec, &gpus, self.view.now_ms());
        demand.attempt.into_iter().for_each(|gpus| self.start(demand, gpus, self.view.now_ms()));
    }

    /// Enters the placement of a job's next attempt. It replaces what the job keeps.
    pub(crate) fn take_places(&mut self, id: JobId, spec: &JobSpec, found: &Placement) {
        self.lifted.remove(&id);
        if self.view.queues().is_empty() {
            return;
        }
        let (from_ms, mut all) = (self.view.now_ms() + found.notice_ms, 0);
        let parts = found.parts.iter().map(|part| (&*part.spec, &part.placement));
        for (spec, own) in parts.chain(found.parts.is_empty().then_some((spec, found))) {
            let milli = spec.resources.extra_share_milli() * own.places.len() as u64;
            self.charge_host(spec, milli, GIVEN_MS);
            let gpus = KeptGpus::on(self.view, spec, &own.places);
            all += of_model(&gpus, "");
            self.charge(spec, &gpus, from_ms);
        }
        let is_charged = found.why != rowen_state::model::reasons::Why::OverBudget;
        self.start(&self.demand(id, spec, 0), if is_charged { all } else { 0 }, from_ms);
    }

    /// Counts an attempt with `gpus` toward the budgets and the limits on running jobs.
    fn start(&mut self, demand: &Demand<'_>, gpus: u64, from_ms: u64) {
        let Demand { id, spec, account, .. } = demand;
        if account.allowances.is_empty() {
            return;
        }
        let need = Need::reserved(self.view, *id, spec, gpus);
        if need.takes_slot && self.allowances.shared_slots(account).next().is_some() {
            let until_ms = End::of_new(spec, from_ms).unwrap_or(NEVER);
            self.reservations.start(Use::slot(account, until_ms));
        }
        self.allowances.start(*id, account, need);
    }

    fn charge(&mut self, spec: &JobSpec, gpus: &ModelGpus, from_ms: u64) {
        let account = self.account(spec);
        self.given_to_all += of_model(gpus, "");
        self.count(&account, gpus, 1);
        if self.tracks_ends() {
            let until_ms = End::of_new(spec, from_ms).unwrap_or(NEVER);
            self.reservations.start(Use::of(&account, gpus.clone(), until_ms));
        }
    }

    /// Adds GPUs to the usage of an account's queues and user, or subtracts them if `sign` is -1.
    fn count(&mut self, account: &Account<'_>, gpus: &ModelGpus, sign: i64) {
        let add = |sum: &mut u64, gpus: u64| *sum = sum.strict_add_signed(sign * gpus as i64);
        self.changes += 1;
        self.shuffles += 1;
        for queue in &account.line {
            let given = self.given.entry(queue.id).or_default();
            gpus.iter()
                .for_each(|(model, gpus)| add(given.entry(model.clone()).or_default(), *gpus));
            let users = self.given_to_user.entry(queue.id).or_default();
            add(users.entry(account.user.clone()).or_default(), of_model(gpus, ""));
        }
    }

    /// Charges running CPU jobs for their time so far. The state charges them only when they end.
    pub(crate) fn charge_running_cpu_jobs(&mut self) {
        let view = self.view;
        if view.queues().is_empty() || !view.has_cpu_tasks() {
            return;
        }
        let all = allocated_jobs(view).into_iter();
        for (job, one) in all.filter(|(_, one)| one.resources.is_cpu_only()) {
            let milli = one.resources.extra_share_milli()
                * one.tasks.iter().filter(|task| !task.released).count() as u64;
            self.charge_host(&job.spec, milli, (view.now_ms() - one.bound_ms).into());
        }
    }

    fn charge_host(&mut self, spec: &JobSpec, milli: u64, for_ms: u128) {
        let gpu_ms = u128::from(milli) * for_ms / u128::from(WHOLE_MILLI);
        if gpu_ms == 0 {
            return;
        }
        for queue in holders::of_job(self.view, spec) {
            let (all, users) = self.host_ms.entry(queue.id).or_default();
            *all += gpu_ms;
            *users.entry(spec.counted_user().into_owned()).or_default() += gpu_ms;
        }
    }

    /// Records that the first waiting job of a queue has its backfill reservation.
    pub(crate) fn serve(&mut self, queue: &str) {
        self.changes += u64::from(self.served.insert(queue.to_owned()));
    }

    /// Makes every queue's next waiting job its first again. The jobs without GPUs have an order of their own.
    pub(crate) fn forget_served(&mut self) {
        self.served.clear();
        self.changes += 1;
        self.shuffles += 1;
    }

    /// What the cycle adds to the recent usage of a queue or a team, for fair share.
    fn added_gpu_ms(&self, holder: &Queue) -> u128 {
        let host_ms = self.host_ms.get(&holder.id).map_or(0, |(all, _)| *all);
        u128::from(self.given(holder, "")) * GIVEN_MS + host_ms
    }

    /// The same for one of its users.
    fn added_gpu_ms_of(&self, holder: &Queue, user: &str) -> u128 {
        let host_ms = self.host_ms.get(&holder.id).and_then(|(_, users)| users.get(user));
        u128::from(self.given_to(holder, user)) * GIVEN_MS + host_ms.unwrap_or(&0)
    }

    fn given_to(&self, queue: &Queue, user: &str) -> u64 {
        self.given_to_user.get(&queue.id).and_then(|users| users.get(user)).copied().unwrap_or(0)
    }

    /// GPUs of a model that the cycle has given to a queue. An empty name stands for all models.
    fn given(&self, queue: &Queue, model: &str) -> u64 {
        self.given.get(&queue.id).map_or(0, |gpus| reservations::counted(gpus, model))
    }

    /// GPUs that a queue has, including those that the cycle has given it.
    pub(crate) fn used(&self, queue: &Queue) -> u64 {
        self.used_of(queue, "")
    }

    fn used_of(&self, queue: &Queue, model: &str) -> u64 {
        queue.used_of(model) + self.given(queue, model)
    }
}
