//! Checks the rules in docs/concepts/scheduling.md. Each check applies only when the page allows a single outcome, and
//! counts how often it applied.

use std::collections::BTreeMap;

use rowen_state::{
    Cluster,
    commerce::market::LeasePhase,
    model::{JobId, LeaseId, LeaseKind, reasons::Why},
    scheduler::{
        jobs::Job,
        nodes::{Node, StopReason},
        queues::{JobOrder, QueueSpec},
    },
};

use crate::{
    limits,
    model::{Model, NEVER, Run, gpus, is_buyers},
    oracle,
    workload::{GRACE_MS, MINUTE_MS, MODELS},
    world::{HOOK_MS, STEP_MS},
};

const APPLIED: &str = "0. plans are applied whole";
const LIMITS: &str = "0. limits hold";
const LENDING: &str = "0. queues lend no more than they allow";
const VICTIMS: &str =
    "0. only borrowers and outranked jobs are preempted, after their minimum run time";
const GUARANTEES: &str = "1. a guarantee is honored in time";
const STAYS_COVERED: &str = "1. a later job leaves the guarantee that the first one needs";
const OUTRANKS: &str = "1. a job preempts those that it outranks in its queue";
pub(crate) const BEST_VICTIMS: &str = "a job starts if any set of victims makes room";
pub(crate) const BACKFILL: &str = "2. a later job does not postpone the first";
const FAIR_SHARE: &str = "2. the queue with the smaller share goes first";
pub(crate) const GPUS_IDLE: &str = "3. GPUs do not stay idle";
const ARRAYS: &str = "3. backoff blocks no other array task";
const CORES_IDLE: &str = "3. cores do not stay idle";
const SALE_GUARANTEES: &str = "4. a sale leaves room for guarantees";
const SALE_FIRST: &str = "4. a sale leaves room for the first waiting job";
const SPOT: &str = "4. a spot lease delays a job only by its notice";
const FUTURE_LEASE: &str = "4. a future lease keeps no job off idle nodes";
const PUNCTUAL: &str = "4. jobs leave in time for a lease";
const BUYERS: &str = "4. a buyer's job ends no lease";
const QUOTES: &str = "5. a quote can be bought";

pub(crate) const PRESSED: &str = "workloads in which a job waits at a limit, or preempts another";

/// The rules that every sample must reach. [`STAYS_COVERED`] applies too rarely, and has its own rare states.
pub(crate) const ALL: [&str; 19] = [
    OUTRANKS,
    BEST_VICTIMS,
    APPLIED,
    LIMITS,
    LENDING,
    VICTIMS,
    GUARANTEES,
    BACKFILL,
    FAIR_SHARE,
    GPUS_IDLE,
    ARRAYS,
    CORES_IDLE,
    SALE_GUARANTEES,
    SALE_FIRST,
    SPOT,
    FUTURE_LEASE,
    PUNCTUAL,
    BUYERS,
    QUOTES,
];

/// The scheduler allows this long for a job to start, in addition to its time limit and grace period.
const STARTUP_MS: u64 = 90_000;
/// How long it takes to reclaim a spot lease.
const RECLAIM_MS: u64 = GRACE_MS + HOOK_MS;

#[derive(Default)]
pub(crate) struct Report {
    /// How often each rule was checked, and how often each setting was decisive.
    pub(crate) counts: BTreeMap<&'static str, u64>,
    /// The first violation of each rule.
    pub(crate) violations: BTreeMap<&'static str, String>,
}

#[derive(Default)]
pub(crate) struct Checker {
    pub(crate) report: Report,
    /// Since when a rule has entitled a job to start without interruption.
    entitled: BTreeMap<(&'static str, JobId), u64>,
    /// The GPU-milliseconds that each queue and team has used.
    pub(crate) usage: BTreeMap<String, u64>,
    pub(crate) has_had_cpu_jobs: bool,
}

impl Checker {
    pub(crate) fn count(&mut self, name: &'static str) {
        *self.report.counts.entry(name).or_default() += 1;
    }

    pub(crate) fn check(
        &mut self,
        rule: &'static str,
        holds: bool,
        describe: impl FnOnce() -> String,
    ) {
        self.count(rule);
        if !holds {
            self.report.violations.entry(rule).or_insert_with(describe);
        }
    }

    /// Notes that a workload has reached a limit or a guarantee.
    pub(crate) fn note_pressure(&mut self, cluster: &Cluster) {
        let is_pressed = |job: &Job| {
            let why = job.reason.why();
            matches!(why, Some(Why::OverLimit { more_gpus, limit_gpus, .. } | Why::OverUserLimit { more_gpus, limit_gpus, .. }) if more_gpus <= limit_gpus)
                || matches!(
                    why,
                    Some(
                        Why::LimitReserved(_) | Why::AwaitsMinimumRun(_) | Why::JobsEvicted { .. }
                    )
                )
        };
        if !self.report.counts.contains_key(PRESSED) && cluster.jobs().values().any(is_pressed) {
            self.count(PRESSED);
        }
    }

    pub(crate) fn applied(&mut self, holds: bool, describe: impl FnOnce() -> String) {
        self.check(APPLIED, holds, describe);
    }

    pub(crate) fn quote(&mut self, holds: bool, describe: impl FnOnce() -> String) {
        self.check(QUOTES, holds, describe);
    }

    /// Checks a decision that gives a job its GPUs.
    pub(crate) fn start(&mut self, before: &Model<'_>, after: &Model<'_>, id: JobId) {
        let job = before.job(id);
        let describe = || format!("job {id} starts in\n{before}which gives\n{after}");
        limits::check_start(after.cluster, after.job(id), self, describe);
        if gpus(job) == 0 {
            self.has_had_cpu_jobs = true;
            return;
        }
        let stops = |run: &&Run<'_>| {
            let stop = run.allocation.and_then(|one| after.cluster.allocations().get(one.id)?.stop);
            run.is_running()
                && run.gpus("") > 0
                && stop.is_some_and(|stop| stop.reason == StopReason::Evicted { by: id })
        };
        let mut victims: Vec<&Run<'_>> = before.runs.iter().filter(stops).collect();
        victims.sort_by_key(|run| run.gpus(""));
        let own = after.runs.iter().find(|run| run.job.id == id).unwrap();
        let stays = |run: &Run<'_>| run.is_running() || run.allocation.is_none();
        let is_within = after.holders(job).iter().all(|queue| {
            let of_user =
                after.used(queue, "", |run| stays(run) && run.job.spec.user == job.spec.user);
            let mut quotas = queue
                .by_model
                .iter()
                .map(|(model, quota)| (model.as_str(), quota))
                .chain([("", &queue.quota)]);
            queue.user_limit_gpus.is_none_or(|limit| of_user <= limit)
                && quotas.all(|(model, quota)| {
                    own.gpus(model) == 0
                        || quota
                            .limit_gpus
                            .is_none_or(|limit| after.used(queue, model, stays) <= limit)
                })
        });
        self.check(LIMITS, is_within, describe);
        let recalled = |model: &Model<'_>| {
            model.cluster.commerce().leases().values().filter(|lease| lease.is_recalled).count()
        };
        let has_spot = before
            .leases()
            .any(|lease| lease.kind == LeaseKind::Spot && lease.phase == LeasePhase::Open);
        if has_spot && is_buyers(job) {
            self.check(BUYERS, recalled(before) == recalled(after), describe);
        } else if let Some(hold) =
            own.job.hold.as_ref().filter(|_| recalled(before) < recalled(after))
        {
            self.check(SPOT, hold.deadline_ms <= before.now_ms + RECLAIM_MS, describe);
        }
        if before.has_reservations() {
            return; // A reservation comes before all of the rules below.
        }
        let only = MODELS.into_iter().find(|model| own.gpus(model) == own.gpus("")).unwrap_or("");
        let mut gone = Vec::new();
        for victim in victims {
            let (theirs, one) =
                (before.line(&victim.job.spec.queue)[0], victim.allocation.unwrap());
            let may = oracle::may_preempt(before, (job, only), victim, &gone);
            self.check(VICTIMS, may && before.now_ms >= one.bound_ms + theirs.min_run_ms, describe);
            gone.push(victim.job.id);
        }
        if let Some(first) =
            before.only_first().filter(|first| first.id != id && is_predictable(before, first))
        {
            self.check(BACKFILL, !is_postponed(before, after, first), describe);
        }
        let first = before.first_of(before.line(&job.spec.queue)[0]);
        let needs_it =
            |first: &&Job| can_reclaim(before, first) && !fits_without(before, first, &[], "");
        if let Some(first) = first.filter(|first| first.id != id).filter(needs_it) {
            self.check(STAYS_COVERED, !after.guarantees(first).is_empty(), describe);
        }
        self.team_share(before, job, describe);
        if own.allocation.is_none() || !before.guarantees(job).is_empty() {
            return;
        }
        if before.not_lent(job) > 0 {
            self.check(LENDING, after.idle() >= before.not_lent(job), describe);
        }
        self.fair_share(before, job, describe);
    }

    /// Compares a job that starts with the first job of another top-level queue that could have had the same GPUs.
    fn fair_share(&mut self, before: &Model<'_>, job: &Job, describe: impl Fn() -> String) {
        let is_plain = |queue: &QueueSpec| {
            queue.parent.is_none()
                && queue.by_model.is_empty()
                && before.used(queue, "", |_| true) >= queue.quota.guarantee_gpus
                && before.queues().all(|other| other.parent.as_ref() != Some(&queue.name))
        };
        let own = before.line(&job.spec.queue)[0];
        let is_fresh = before
            .runs
            .iter()
            .any(|run| run.allocation.is_none_or(|one| one.bound_ms == before.now_ms));
        if !is_plain(own) || is_fresh || self.has_had_cpu_jobs {
            return;
        }
        for queue in before.queues().filter(|queue| queue.name != own.name && is_plain(queue)) {
            let could_start = |other: &&Job| {
                (other.spec.workers, &other.spec.resources)
                    == (job.spec.workers, &job.spec.resources)
                    && other.spec.time_limit_ms.unwrap_or(NEVER)
                        <= job.spec.time_limit_ms.unwrap_or(NEVER)
                    && before.allows(other, |_| true).is_some()
            };
            if before.first_of(queue).filter(could_start).is_some() {
                let share = |queue: &QueueSpec| {
                    self.usage.get(&queue.name).unwrap_or(&0) / u64::from(queue.weight)
                };
                self.check(FAIR_SHARE, share(own) <= share(queue) * 21 / 20 + MINUTE_MS, &describe);
            }
        }
    }

    /// Checks the purchase or the extension of a lease.
    pub(crate) fn sale(&mut self, before: &Model<'_>, after: &Model<'_>, id: LeaseId) {
        let lease = after.cluster.commerce().leases().get(id).unwrap();
        let describe = || format!("lease {id} is sold in\n{before}which gives\n{after}");
        if lease.kind == LeaseKind::Spot {
            return;
        }
        let last_ms = lease.end_ms() - 1;
        for model in ["", lease.model.as_str()] {
            let is_sold = |node: &Node| {
                let mut leases = after
                    .leases()
                    .filter(|one| one.kind != LeaseKind::Spot && one.nodes.contains(&node.id));
                leases.any(|one| (one.start_ms..one.end_ms()).contains(&last_ms))
            };
            let nodes = after
                .cluster
                .nodes()
                .values()
                .filter(|node| model.is_empty() || node.gpu_model == model);
            let unsold: u64 =
                nodes.filter(|node| !is_sold(node)).map(|node| node.gpus.len() as u64).sum();
            self.check(SALE_GUARANTEES, unsold >= guaranteed(after, None, model), describe);
        }
        if let Some(first) = before
            .only_first()
            .filter(|first| is_predictable(before, first) && !before.has_reservations())
            && lease.kind == LeaseKind::OnDemand
        {
            self.check(SALE_FIRST, !is_postponed(before, after, first), describe);
        }
    }

    /// Checks a state in which the planner has nothing left to decide.
    pub(crate) fn at_rest(&mut self, model: &Model<'_>) {
        self.note_pressure(model.cluster);
        for run in &model.runs {
            for name in run.job.spec.team.iter().chain([&run.job.spec.queue]) {
                *self.usage.entry(name.clone()).or_default() += run.gpus("") * STEP_MS;
            }
        }
        for lease in
            model.leases().filter(|lease| lease.kind == LeaseKind::Reserved && lease.phase.takes())
        {
            let is_there =
                |run: &Run<'_>| run.on.iter().any(|(node, _)| lease.nodes.contains(&node.id));
            let is_clear = lease.phase == LeasePhase::Preparing || !model.runs.iter().any(is_there);
            self.check(PUNCTUAL, is_clear && lease.breaches == 0, || {
                format!("lease {}\n{model}", lease.id)
            });
        }
        let since = std::mem::take(&mut self.entitled);
        if model.has_reservations() {
            return;
        }
        let longest_ms = model.queues().map(|queue| queue.min_run_ms).max().unwrap_or(0);
        let guaranteed = model
            .queues()
            .filter_map(|queue| model.first_of(queue))
            .filter(|job| can_reclaim(model, job));
        let behind_spot = model.only_first().filter(|job| waits_only_for_spot(model, job));
        let entitled = guaranteed
            .map(|job| (GUARANTEES, job, longest_ms + GRACE_MS))
            .chain(behind_spot.map(|job| (SPOT, job, 0)));
        for (rule, job, within_ms) in entitled {
            let since_ms = since.get(&(rule, job.id)).copied().unwrap_or(model.now_ms);
            self.entitled.insert((rule, job.id), since_ms);
            let is_in_time = model.now_ms - since_ms <= within_ms + RECLAIM_MS + STEP_MS;
            self.check(rule, is_in_time, || {
                format!(
                    "job {} has waited since {} s ago\n{model}",
                    job.id,
                    (model.now_ms - since_ms) / 1_000
                )
            });
        }
        if model.is_calm() {
            self.work_conservation(model);
            self.preemptions(model);
        }
    }

    /// Checks that no preemption would start the first waiting job. It is a promise unless a guarantee limits the choice.
    fn preemptions(&mut self, model: &Model<'_>) {
        let Some(job) = model.only_first().filter(|job| model.not_lent(job) == 0) else { return };
        let describe = || format!("job {} waits\n{model}", job.id);
        let is_alone = model.runs.iter().all(|run| run.job.spec.queue == job.spec.queue);
        for only in MODELS.into_iter().chain([""]) {
            let fits = |gone: &[JobId]| fits_without(model, job, gone, only);
            if let Some(could_start) = oracle::has_victims(model, (job, only), fits) {
                self.check(if is_alone { OUTRANKS } else { BEST_VICTIMS }, !could_start, describe);
            }
        }
    }

    fn work_conservation(&mut self, model: &Model<'_>) {
        let waiting = model.waiting();
        let describe = |job: &Job| format!("job {} waits\n{model}", job.id);
        let others = model.eligible().filter(|job| gpus(job) > 0).count().saturating_sub(1);
        for job in &waiting {
            // No other job can start before the first running job or lease may end.
            let ends = model.runs.iter().map(|run| {
                let protected_ms = run.allocation.unwrap().bound_ms
                    + model.line(&run.job.spec.queue)[0].min_run_ms;
                run.until_ms.min(if protected_ms > model.now_ms { protected_ms } else { NEVER })
            });
            let leases = model.cluster.nodes().values().filter_map(|node| model.lease_on(node));
            let leases =
                leases.map(|lease| if lease.kind == LeaseKind::Spot { 0 } else { lease.end_ms() });
            let first_ms = ends.chain(leases).min().unwrap_or(0);
            let until_ms =
                job.spec.time_limit_ms.map(|ms| model.now_ms + STARTUP_MS + ms + GRACE_MS);
            let is_claimed =
                model.eligible().any(|other| limits::compete(model.cluster, job, other));
            if !is_claimed && (others == 0 || until_ms.is_some_and(|until_ms| until_ms <= first_ms))
            {
                self.check(GPUS_IDLE, !could_start(model, job, NEVER), || describe(job));
                if model.leases().any(|lease| lease.phase == LeasePhase::Planned)
                    && !could_start(model, job, NEVER)
                {
                    self.check(FUTURE_LEASE, !could_start(model, job, closing_ms(model)), || {
                        describe(job)
                    });
                }
            }
        }
        let arrays =
            model.cluster.jobs().values().filter(|job| !job.state.ended() && waiting.is_empty());
        for (job, array) in arrays.filter_map(|job| Some((job, job.array.as_ref()?))) {
            let tasks: Vec<&Job> = model.cluster.tasks_of(job.id).collect();
            let running = tasks.iter().filter(|task| task.state.has_gpus()).count();
            let is_ready = |index: u32| {
                let row = tasks.iter().find(|task| task.task_of.unwrap().index == index);
                array.outcome(index).is_none()
                    && row.is_none_or(|task| task.state.waits() && !model.backs_off(task))
            };
            if tasks.iter().any(|task| model.backs_off(task))
                && array.spec.indexes().any(is_ready)
                && limits::is_eligible(model.cluster, job)
            {
                let is_throttled = array.spec.at_once.is_some_and(|most| running >= most as usize);
                self.check(ARRAYS, is_throttled || !could_start(model, job, NEVER), || {
                    describe(job)
                });
            }
        }
        if let [job] = model.eligible().collect::<Vec<_>>()[..]
            && gpus(job) == 0
            && model.has_slot(job, |_| true)
        {
            let has_room = |node: &Node| {
                let tasks =
                    model.runs.iter().filter(|run| run.on.iter().any(|(own, _)| own.id == node.id));
                let claimed: u32 = tasks.map(|run| run.job.spec.resources.cpus).sum();
                is_open(model, node, NEVER)
                    && claimed + job.spec.resources.cpus <= node.cpus.unwrap()
            };
            self.check(CORES_IDLE, !model.cluster.nodes().values().any(has_room), || describe(job));
        }
    }
}

/// Leases whose provisioning begins before this time close their nodes to new jobs.
fn closing_ms(model: &Model<'_>) -> u64 {
    model.now_ms + GRACE_MS + MINUTE_MS
}

fn is_open(model: &Model<'_>, node: &Node, until_ms: u64) -> bool {
    node.sold.is_none() && model.leased_from_ms(node) >= until_ms
}

/// Whether a job fits on idle GPUs of nodes that are not leased before `until_ms`, within its limits.
fn could_start(model: &Model<'_>, job: &Job, until_ms: u64) -> bool {
    let room =
        |node: &Node| if is_open(model, node, until_ms) { model.free(node, |_| true) } else { 0 };
    let is_lent = model.idle() >= gpus(job) + model.not_lent(job);
    is_lent && model.allows(job, |_| true).is_some_and(|models| model.fits(job, &models, room))
}

/// The GPUs that a job would have on a node if the jobs in `gone` and all spot leases left.
fn room_without(model: &Model<'_>, job: &Job, node: &Node, gone: &[JobId]) -> u64 {
    let is_spot =
        model.lease_on(node).is_some_and(|lease| lease.kind == LeaseKind::Spot && !is_buyers(job));
    let is_soon_leased = model.leases().any(|lease| {
        lease.kind != LeaseKind::Spot
            && lease.nodes.contains(&node.id)
            && lease.start_ms - lease.lead_ms < closing_ms(model)
    });
    match (node.sold.is_none() || is_spot) && !is_soon_leased {
        true => model.free(node, |run| !gone.contains(&run.job.id)),
        false => 0,
    }
}

/// Whether a job fits on GPUs of the model `only`, or of any model, once the jobs in `gone` and all spot leases have left. A
/// user's limit counts them all the same.
fn fits_without(model: &Model<'_>, job: &Job, gone: &[JobId], only: &str) -> bool {
    let allowed = model.allows(job, |run| !gone.contains(&run.job.id));
    let Some(mut models) = allowed.filter(|_| model.may_preempt_for(job)) else { return false };
    models.retain(|one| only.is_empty() || *one == only);
    model.fits(job, &models, |node| room_without(model, job, node, gone))
}

/// Whether a guarantee covers a job, and its borrowers are all that is in the way.
fn can_reclaim(model: &Model<'_>, job: &Job) -> bool {
    let reclaims =
        |(queue, only)| fits_without(model, job, &model.borrowers(job, queue, only), only);
    !is_buyers(job) && model.guarantees(job).into_iter().any(reclaims)
}

fn waits_only_for_spot(model: &Model<'_>, job: &Job) -> bool {
    let fits =
        |models: Vec<&str>| model.fits(job, &models, |node| room_without(model, job, node, &[]));
    model.not_lent(job) == 0 && model.allows(job, |_| true).is_some_and(fits)
}

/// Whether the page says when a job starts, given only the time limits and leases in its way.
fn is_predictable(model: &Model<'_>, job: &Job) -> bool {
    let line = model.holders(job);
    let chooses_model = job.spec.resources.gpu_model.is_none()
        && line
            .iter()
            .flat_map(|queue| queue.by_model.values())
            .any(|quota| quota.limit_gpus.is_some());
    let preempts_longer = line[0].order == JobOrder::Shortest && line[0].preempts;
    !preempts_longer
        && !chooses_model
        && !is_buyers(job)
        && model.not_lent(job) == 0
        && model.leases().all(|lease| lease.phase != LeasePhase::Planned)
}

/// Whether a job starts later in one state than in the other. If its start is unknown, it must not lose any room that
/// would have come free.
fn is_postponed(before: &Model<'_>, after: &Model<'_>, job: &Job) -> bool {
    match before.earliest_ms(job) {
        _ if !limits::is_eligible(after.cluster, job) => true,
        NEVER => after.workers_at(job, NEVER - 1) < before.workers_at(job, NEVER - 1),
        at_ms => after.earliest_ms(job) > at_ms + STARTUP_MS,
    }
}

/// The GPUs that are guaranteed to the queues directly below `parent`.
fn guaranteed(model: &Model<'_>, parent: Option<&str>, of: &str) -> u64 {
    let needs = |queue: &QueueSpec| {
        let of_models = queue.by_model.iter().filter(|(name, _)| of.is_empty() || *name == of);
        let of_models: u64 = of_models.map(|(_, quota)| quota.guarantee_gpus).sum();
        let total = if of.is_empty() { queue.quota.guarantee_gpus } else { 0 };
        total.max(of_models).max(guaranteed(model, Some(&queue.name), of))
    };
    model.queues().filter(|queue| queue.parent.as_deref() == parent).map(needs).sum()
}
