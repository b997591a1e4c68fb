//! Books each attempt and each wait of a job when it ends. Jobs without GPUs are never measured.

use std::collections::BTreeSet;

use crate::{
    Cluster,
    model::{Earlier, JobId, months::month_start_ms, reasons::Why},
    scheduler::{
        accounting::Ledger,
        claims::Claims,
        goodput::{
            Culprit, Goodput, Interruption, JobGoodput, Setback,
            period::{self, Period},
            sums::Shortfall,
        },
        jobs::{Hold, Job},
        nodes::{Allocation, StopReason},
    },
};

/// The number of interruptions that a job lists. Its sums include all of them.
const INTERRUPTIONS: usize = 10;

impl Cluster {
    /// The goodput of a job until now. An array includes its tasks. `None`: nothing was measured.
    pub fn goodput_of(&self, job: &Job) -> Option<JobGoodput> {
        let mut meter = job.goodput.as_deref().cloned();
        if let (Some(meter), Some(period)) = (&mut meter, self.current_period(job)) {
            meter.sums.add(&period.sums());
            meter.charge_interruptions(&period);
        }
        let tasks = job.has_parts().then(|| self.tasks_of(job.id)).into_iter().flatten();
        for task in tasks.filter_map(|task| self.goodput_of(task)) {
            meter.get_or_insert_default().add_task(&task);
        }
        meter
    }

    /// The GPU time that would count as lost if the job's attempt were interrupted now. A job includes its parts.
    pub fn unsaved_gpu_ms(&self, job: &Job) -> u64 {
        let own = self.current_period(job).map_or(0, |mut period| {
            let interruption = Interruption {
                attempt: job.attempt,
                at_ms: self.meta.now_ms,
                culprit: Culprit::Job,
                node: None,
                cost: Default::default(),
                room_for: None.into(),
            };
            period.interrupt(job, &interruption, false);
            (period.sums().setback_mut(Culprit::Job).lost_us / 1_000) as u64
        });
        let parts = job.has_parts().then(|| self.tasks_of(job.id)).into_iter().flatten();
        own + parts.map(|part| self.unsaved_gpu_ms(part)).sum::<u64>()
    }

    /// Records whether a new pending placement waits only for fillers and leases.
    pub(crate) fn meter_hold(&mut self, id: JobId, hold: &Hold) {
        let job = self.jobs.get(id).expect("the caller looked it up");
        let mut victims = hold.victims.iter().filter_map(|victim| self.allocations.get(*victim));
        let mut nodes = hold.places.iter().filter_map(|place| self.nodes.get(place.node));
        let is_for_sales = self.counts_sales_cost(job)
            && job.state.waits()
            && (!hold.victims.is_empty() || nodes.any(|node| node.sold.is_some()))
            && victims
                .all(|victim| self.job_of_gang(victim).is_none_or(|(job, _)| self.is_bought(job)));
        *self.jobs.get_mut(id).expect("it was just read").is_held_for_sales = is_for_sales;
    }

    fn counts_sales_cost(&self, job: &Job) -> bool {
        self.has(Earlier::SalesStatistics) && !self.is_bought(job)
    }

    fn is_bought(&self, job: &Job) -> bool {
        job.spec.is_leased() || self.hourly_payer(&job.spec).is_some()
    }

    /// Whether a row counts as a job. The first replica with GPUs stands for a job with roles.
    fn is_counted(&self, row: &Job) -> bool {
        let Some(own) = row.replica_index().filter(|_| self.has(Earlier::WholeStarts)) else {
            return !row.spec.is_extra();
        };
        let roles = self.role_of(row).and_then(|(whole, _)| whole.spec.roles());
        let first =
            roles.and_then(|all| all.all.iter().position(|role| role.min > 0 && role.gpus() > 0));
        own.replica == 0 && Some(own.role) == first
    }

    /// Ends a job's wait and begins its attempt.
    pub(crate) fn meter_start(&mut self, id: JobId, attempt: &Allocation) {
        if !self.has(Earlier::Goodput) || attempt.resources.place_gpus() == 0 {
            return;
        }
        self.meter_wait(id, false);
        let now_ms = self.meta.now_ms;
        let job = self.jobs.get_mut(id).expect("the job is starting");
        job.goodput.get_or_insert_default().begin(attempt, now_ms, job.gpu_us);
        if self.has(Earlier::MissingWorkers) {
            let job = self.jobs.get(id).expect("the job is starting");
            let missing = self.full_workers(job).saturating_sub(attempt.tasks.len() as u64);
            let meter = self.meter_mut(id);
            meter.set_missing(missing * meter.milli / attempt.tasks.len() as u64);
        }
        let job = self.jobs.get(id).expect("the job is starting");
        if let Some(held_ms) = job.held_ms.filter(|_| *job.is_held_for_sales) {
            let mut sums = Goodput::default();
            sums.sales.delayed_starts = 1;
            sums.sales.delay_gpu_ms =
                now_ms.saturating_sub(held_ms) * self.meter_mut(id).milli / 1_000;
            self.book_goodput(id, [(month_start_ms(now_ms), sums)]);
            Ledger::add_cost(self, attempt, *sums.sales);
        }
        if let Some(job) = self.jobs.get(id).filter(|job| job.attempt == 1 && self.is_counted(job))
        {
            let queued_ms = now_ms.saturating_sub(self.eligible_ms(job));
            let sums = Goodput {
                started_jobs: 1,
                queued_ms,
                longest_queued_ms: queued_ms,
                ..Goodput::default()
            };
            self.book_goodput(id, [(month_start_ms(now_ms), sums)]);
        }
    }

    /// The size from which a job's missing workers are counted. A tenant does not miss GPUs that it no longer leases.
    fn full_workers(&self, job: &Job) -> u64 {
        let most = u64::from(job.spec.workers.min(*job.most_workers));
        let worker_gpus = u64::from(job.spec.resources.place_gpus()).max(1);
        self.leased_gpus(job).map_or(most, |gpus| most.min(gpus / worker_gpus))
    }

    /// Ends an attempt that has released its GPUs. The job must still have its stop reason.
    pub(crate) fn meter_stop(&mut self, id: JobId, attempt: &Allocation) {
        let job = self.jobs.get(id).expect("an allocation's owner exists");
        let Some(meter) = job.goodput.as_deref().filter(|_| attempt.resources.place_gpus() > 0)
        else {
            return;
        };
        let mut period = Period::attempt(job, meter, job.gpu_us);
        let mut count = None;
        if let Some(mut interruption) = period::interruption(job, attempt, self.meta.version) {
            let shared = period::shared_cause(job, self.meta.version)
                .filter(|_| self.has(Earlier::ReplicaSupervision));
            if let Some((_, culprit, node)) = shared {
                (interruption.culprit, interruption.node) = (culprit, node);
            }
            let is_repeated = shared.is_some_and(|(role, ..)| self.is_role_measured(job, role));
            if interruption.culprit == Culprit::Node
                && self.is_lost_to_outage(job, attempt, interruption.at_ms)
            {
                (interruption.culprit, interruption.node) = (Culprit::Outage, None);
            }
            let waits = !self.needs_new_lease(job);
            period.interrupt(job, &interruption, self.has_surviving_peer(job));
            let mut sums = Goodput::default();
            // Failed prologs and launches must not inflate the failure rate of nodes.
            let counts = job.running_ms.is_some() || interruption.culprit != Culprit::Node;
            sums.setback_mut(interruption.culprit).count = (counts && !is_repeated).into();
            if job.stopping == Some(StopReason::Leased) && self.counts_sales_cost(job) {
                sums.sales.preemptions = 1;
                sums.sales.lost_gpu_ms =
                    (period.sums().setback(interruption.culprit).lost_us / 1_000) as u64;
            }
            count = Some((month_start_ms(interruption.at_ms), sums));
            let lost_us = period.sums().setback(interruption.culprit).lost_us;
            interruption.cost = Setback { count: 1, lost_us, waiting_us: 0 };
            let meter = self.meter_mut(id);
            meter
                .interruptions
                .drain(..meter.interruptions.len().saturating_sub(INTERRUPTIONS - 1));
            meter.interruptions.push(interruption);
            (meter.from_ms, meter.is_waiting) = (period.end_ms(), waits);
            if sums.sales.preemptions > 0 {
                Ledger::add_cost(self, attempt, *sums.sales);
            }
        }
        self.meter_mut(id).charge_interruptions(&period);
        self.book_goodput(id, period.by_month().chain(count));
        let since = |since_ms| period.between(since_ms, u64::MAX);
        crate::scheduler::limits::budgets::end_attempt(self, id, attempt, since);
    }

    /// Whether this role of a member's job has GPUs.
    fn is_role_measured(&self, member: &Job, name: &str) -> bool {
        let roles = self.role_of(member).and_then(|(job, _)| job.spec.roles());
        roles.is_some_and(|roles| roles.all.iter().any(|role| role.name == name && role.gpus() > 0))
    }

    /// Books the time that an interrupted job has waited, and sets whether the time from now on counts as waiting.
    pub(crate) fn meter_wait(&mut self, id: JobId, continues: bool) {
        let now_ms = self.meta.now_ms;
        let Some(job) = self.jobs.get(id).filter(|job| job.goodput.is_some()) else { return };
        let continues = continues && !self.needs_new_lease(job);
        if let Some(period) = Period::current(job, None, now_ms).filter(|_| job.state.waits()) {
            self.meter_mut(id).charge_interruptions(&period);
            self.book_goodput(id, period.by_month());
        }
        let meter = self.meter_mut(id);
        (meter.from_ms, meter.is_waiting) = (now_ms, continues);
    }

    /// Whether a job runs on leased nodes, and its tenant's open leases have too few GPUs for it.
    fn needs_new_lease(&self, job: &Job) -> bool {
        let workers = job.spec.shape.min_workers.unwrap_or(job.spec.workers).max(1);
        let needed = u64::from(workers) * u64::from(job.spec.resources.place_gpus());
        self.leased_gpus(job).is_some_and(|gpus| gpus < needed)
    }

    /// The GPUs of the open leases of a job's tenant. `None`: the job does not run on leased nodes.
    fn leased_gpus(&self, job: &Job) -> Option<u64> {
        let is_leased = self.has(Earlier::GoodputCauses) && job.spec.is_leased();
        is_leased.then(|| self.payer(&job.spec.tenant))?.map(|payer| self.leased_gpus_of(payer))
    }

    /// Starts to measure the active jobs when the cluster is upgraded.
    pub(crate) fn adopt_goodput(&mut self) {
        let now_ms = self.meta.now_ms;
        let active = self
            .jobs
            .values()
            .filter(|job| !job.state.ended() && job.spec.resources.place_gpus() > 0);
        let started = active.filter(|job| job.attempt > 0 || job.gpu_us > 0);
        for id in started.map(|job| job.id).collect::<Vec<_>>() {
            let job = self.jobs.get_mut(id).expect("it was just listed");
            let attempt = job.allocation.and_then(|id| self.allocations.get(id));
            let used_us = period::used_us(job, attempt, now_ms);
            let meter = job.goodput.get_or_insert_default();
            meter.unmeasured_us = used_us;
            if let Some(attempt) = attempt {
                meter.begin(attempt, now_ms, used_us);
            }
        }
    }

    pub(super) fn current_period(&self, job: &Job) -> Option<Period> {
        Period::current(
            job,
            job.allocation.and_then(|id| self.allocations.get(id)),
            self.meta.now_ms,
        )
    }

    /// Since when a job has waited only for GPUs. An array task has waited before it had a row, unless its array's
    /// throttle or dependencies held it back.
    fn eligible_ms(&self, job: &Job) -> u64 {
        let is_free = |head: &&Job| {
            head.spec.control.after.is_empty()
                && head.array.as_ref().is_some_and(|array| array.spec.at_once.is_none())
        };
        job.task_of
            .and_then(|task| self.jobs.get(task.array))
            .filter(is_free)
            .unwrap_or(job)
            .queued_ms
    }

    fn book_goodput(&mut self, id: JobId, months: impl IntoIterator<Item = (u64, Goodput)>) {
        for (month_ms, sums) in months {
            self.meter_mut(id).sums.add(&sums);
            self.add_to_month(id, month_ms, &sums);
        }
    }

    fn meter_mut(&mut self, id: JobId) -> &mut JobGoodput {
        self.jobs
            .get_mut(id)
            .and_then(|job| job.goodput.as_deref_mut())
            .expect("the job is measured")
    }
}

impl JobGoodput {
    /// Adds a task to its array.
    pub(crate) fn add_task(&mut self, task: &JobGoodput) {
        self.sums.add(&task.sums);
        self.unmeasured_us += task.unmeasured_us;
        self.nodes = self.nodes.max(task.nodes);
    }

    fn begin(&mut self, attempt: &Allocation, now_ms: u64, used_us: u128) {
        let gpus: u64 = attempt.tasks.iter().map(|task| u64::from(task.gpus.count())).sum();
        self.milli = gpus * u64::from(attempt.resources.taken_milli());
        self.nodes =
            attempt.tasks.iter().map(|task| task.node).collect::<BTreeSet<_>>().len() as u32;
        (self.from_ms, self.base_us) = (now_ms, used_us);
    }

    /// Sets the GPUs that a new attempt lacks. The last interruption explains only an increase, so a crash of a
    /// shrunken job does not take the blame from a failed node. Growth makes up for the oldest loss first.
    fn set_missing(&mut self, milli: u64) {
        let before: u64 = self.missing_milli().iter().sum();
        let mut regained = before.saturating_sub(milli);
        for shortfall in self.shortfalls.iter_mut() {
            let part = regained.min(shortfall.milli);
            shortfall.milli -= part;
            regained -= part;
        }
        self.shortfalls.retain(|shortfall| shortfall.milli > 0);
        let last = self.interruptions.last().filter(|_| milli > before);
        if let Some(&Interruption { culprit, attempt, .. }) = last {
            let milli = self.missing_milli()[culprit as usize] + milli - before;
            self.shortfalls.retain(|shortfall| shortfall.culprit != culprit);
            self.shortfalls.push(Shortfall { culprit, attempt, milli });
        }
    }

    /// The GPUs that the latest attempt lacks, indexed by [`Culprit`].
    pub(super) fn missing_milli(&self) -> [u64; Culprit::ALL.len()] {
        Culprit::ALL.map(|culprit| {
            let own = self.shortfalls.iter().find(|shortfall| shortfall.culprit == culprit);
            own.map_or(0, |shortfall| shortfall.milli)
        })
    }

    /// Adds the waiting time of a period to the listed interruptions that caused it.
    fn charge_interruptions(&mut self, period: &Period) {
        if let Some(last) = self.interruptions.last_mut() {
            last.cost.waiting_us += period.waiting_us();
        }
        for shortfall in self.shortfalls.iter() {
            let mut listed = self.interruptions.iter_mut();
            if let Some(cause) = listed.find(|one| one.attempt == shortfall.attempt) {
                cause.cost.waiting_us +=
                    u128::from(period.length_ms()) * u128::from(shortfall.milli);
            }
        }
    }
}

impl Cluster {
    /// Pauses or resumes the waits of jobs for leased nodes, after one of their leases has opened or closed.
    pub(crate) fn meter_leased_waits(&mut self, jobs: &[JobId]) {
        let waiting =
            jobs.iter().filter_map(|id| self.jobs.get(*id)).filter(|job| job.state.waits());
        let is_held = |job: &Job| {
            job.blocked && matches!(job.reason.why(), Some(Why::OnHold(_) | Why::Begins { .. }))
        };
        for (id, is_held) in waiting.map(|job| (job.id, is_held(job))).collect::<Vec<_>>() {
            self.meter_wait(id, !is_held);
        }
    }
}
