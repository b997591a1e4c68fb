//! Implements `rowen why`, which explains why a job is waiting or where it runs.

use rowen_state::{
    Change, Cluster, Constraint, Decision, Job, JobId, JobState, Note, PlannedStart, Start,
    Summary, Wait, Why,
};
use rowen_topology::{DomainId, Level};

use crate::{
    ask::{Ask, Candidate},
    capacity::{counts::Pool, domains::domains, draft::Draft, overlay::waits_until_ms},
    cycle::{Cycle, Verdict},
    fit::{self, Holding},
    passes::backfill,
    plan::plan,
    queues::{Queues, order::Order},
    reason,
    remaining::Remaining,
};

/// Why a job waits, or where it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Explanation {
    /// Where it is, and why.
    pub summary: Summary,
    /// What it waits for, if it waits.
    pub constraint: Option<Constraint>,
    /// Its place in the queue, from 1. 0: it is not queued.
    pub queue_position: u32,
    /// Queued jobs.
    pub queue_length: u32,
    /// From the site down to the node. Empty when it is not queued.
    pub levels: Vec<LevelReason>,
    /// Changes that would let it start, each of them alone.
    pub changes: Vec<Change>,
    /// Unix time, as far as time limits and notices tell. It may start earlier or later.
    pub start_estimate_ms: Option<u64>,
}

/// What one level has for a job, fillers' GPUs counted as free.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LevelReason {
    /// Which.
    pub level: Level,
    /// Domains there are.
    pub considered: u32,
    /// Those that would hold the job if nothing else ran.
    pub could_if_empty: u32,
    /// The domain with the most room now.
    pub nearest: String,
    /// GPUs that it lacks; 0: it has room.
    pub nearest_lacks_gpus: u64,
    /// What has most of them. `None`: it has room.
    pub bound_by: Option<Constraint>,
}

/// Why a job waits (or where it is): for `rowen why`.
pub fn explain(view: &Cluster, job: &Job) -> Explanation {
    if let Some(buyer) = view.buyer_named(&job.spec.tenant).filter(|_| job.spec.is_leased()) {
        let own = view.of_buyer(buyer.id);
        return own.jobs().get(job.id).map_or_else(Explanation::default, |job| explain(&own, job));
    }
    let base = Explanation { queue_length: view.queue_len() as u32, ..Explanation::default() };
    match job.state {
        JobState::Queued if !job.is_eligible() || job.spec.resources.is_cpu_only() => {
            let start_estimate_ms = match job.reason {
                Note::Waits(Wait { why: Why::Begins { at_ms }, .. }) => Some(at_ms),
                Note::Waits(Wait { why: Why::Failed { until_ms, .. }, .. }) => Some(until_ms),
                Note::Waits(Wait { start: Start::By(start), .. }) => Some(start.by_ms),
                _ => None,
            };
            Explanation { start_estimate_ms, ..base }
        }
        JobState::Queued => queued(view, job, base),
        JobState::Holding | JobState::Stopping if job.hold.is_some() => holding(view, job, base),
        JobState::Running if view.growing().any(|small| small.id == job.id) => {
            let own = job.allocation.and_then(|own| view.allocations().get(own));
            let workers = own.map_or(0, |own| own.tasks.len()) as u32;
            let due_ms = job.grows_ms().unwrap_or(0);
            let summary = Summary::MayGrow {
                workers,
                worth: (2 * workers).min(job.spec.workers),
                after_s: due_ms.saturating_sub(view.now_ms()).div_ceil(1_000),
            };
            Explanation { summary, ..base }
        }
        _ => base,
    }
}

fn holding(view: &Cluster, job: &Job, base: Explanation) -> Explanation {
    let hold = job.hold.as_ref().expect("the caller looked it up");
    let constraint = match (hold.lacks, job.allocation.is_some()) {
        (0, false) => Constraint::Notice,
        (0, true) => Constraint::LastAttempt,
        _ => Constraint::Replacement,
    };
    let known = (hold.lacks == 0).then_some(hold.deadline_ms.max(view.now_ms()));
    Explanation { constraint: Some(constraint), start_estimate_ms: known, ..base }
}

/// Replays the cycle up to the job, so that the answer is the one the planner gives.
fn queued(view: &Cluster, job: &Job, base: Explanation) -> Explanation {
    let mut cycle = Cycle::new(view, None);
    cycle.gangs_before(|_, other| other.id == job.id);
    let candidate = cycle.trial.draft.candidate(job);
    let ask = candidate.ask;
    let levels = levels(&mut cycle.trial.draft, &ask);
    let position = position(view, job);
    let base = Explanation { levels, queue_position: position, ..base };
    let before = cycle.trial.draft.checkpoint();
    let estimate = backfill::estimate(&cycle.ledger, &mut cycle.trial, &ask);
    let queues = cycle.ledger.queues.clone();
    match cycle.consider(&candidate) {
        Verdict::Placed(found) => Explanation {
            summary: Summary::GoesNext(planned(view, job.id)),
            constraint: Some(Constraint::NextPlan),
            start_estimate_ms: Some(view.now_ms() + found.placement.notice_ms),
            ..base
        },
        Verdict::Wait(reason) => {
            cycle.trial.draft.rollback(before); // GPUs that are kept for it are no obstacle
            let planned = if let Start::By(start) = reason.start { Some(start) } else { None };
            let summary = match view.is_told(job, &reason) {
                true => Summary::AsItIs,
                false => Summary::Waits(reason),
            };
            if let Some(until_ms) = job.pauses_until_ms(view.now_ms()) {
                let (constraint, start) = (Some(Constraint::Pause), Some(until_ms));
                return Explanation { summary, constraint, start_estimate_ms: start, ..base };
            }
            let wait_end_ms = wait_end_ms(&mut cycle.trial.draft, job, &ask);
            cycle.ledger.queues = queues; // Its own reservation against a limit is no obstacle either.
            let (spec, gpus) = (&job.spec, ask.with(ask.least).gpus());
            let narrowed = cycle.ledger.queues.without_full_models(spec, gpus);
            let refused =
                cycle.ledger.queues.refuse(narrowed.as_ref().unwrap_or(spec), gpus).is_some();
            // The estimate considers only nodes, whereas a backfill reservation also considers limits and leases.
            let estimate = planned.or(estimate.filter(|_| !refused));
            let binding = binding(&mut cycle.trial.draft, &ask); // before changes are tried on the draft
            let changes = changes(&mut cycle, &candidate, estimate);
            let by_ms = estimate.map(|planned| planned.by_ms);
            Explanation {
                summary,
                constraint: Some(match wait_end_ms {
                    _ if refused => Constraint::Queue,
                    Some(_) => Constraint::LocalityWait,
                    None => binding,
                }),
                changes,
                start_estimate_ms: by_ms.into_iter().chain(wait_end_ms).min(),
                ..base
            }
        }
    }
}

/// Why the next plan puts it where it does, after later gangs may have shifted it. `None`: that plan is full before its turn.
fn planned(view: &Cluster, wanted: JobId) -> Option<Why> {
    let of_job = |decision| match decision {
        Decision::Start { job, why, .. } | Decision::Hold { job, why, .. } => {
            (job == wanted).then_some(why)
        }
        _ => None,
    };
    plan(view).decisions.into_iter().find_map(of_job)
}

/// Its place in the queue, from 1, before the plan gives anything.
fn position(view: &Cluster, job: &Job) -> u32 {
    let (mut order, queues) =
        (Order::new(view, &Remaining::new(view), |_| true), Queues::new(view));
    let jobs = std::iter::from_fn(|| order.next(&queues));
    jobs.take_while(|other| other.id != job.id).count() as u32 + 1
}

fn levels(draft: &mut Draft<'_>, ask: &Ask) -> Vec<LevelReason> {
    let index = draft.index();
    draft.count(&ask.claim, Pool::Evicted);
    draft.count(&ask.claim, Pool::Empty);
    let room = Holding::of(draft, ask, draft.counted(&ask.claim, Pool::Evicted));
    let empty = Holding::of(draft, ask, draft.counted(&ask.claim, Pool::Empty));
    let of_level = |level| {
        let (nearest, workers) = room.nearest(index, level)?;
        let holds = |domain: &_| empty.within(*domain) >= u64::from(ask.least);
        let lacks = u64::from(ask.least).saturating_sub(workers);
        let reason = LevelReason {
            level,
            considered: index.domains(level).len() as u32,
            could_if_empty: domains(index, level).filter(holds).count() as u32,
            nearest: index.domain(nearest).name.clone(),
            nearest_lacks_gpus: lacks * u64::from(ask.claim.gpus),
            bound_by: None,
        };
        Some((nearest, reason))
    };
    let levels: Vec<(DomainId, LevelReason)> =
        Level::ALL.into_iter().filter_map(of_level).collect();
    let bound = |(nearest, reason): (DomainId, LevelReason)| {
        let bound_by = match (reason.nearest_lacks_gpus, reason.could_if_empty) {
            (0, _) => None,
            (_, 0) => Some(Constraint::Fabric),
            _ => Some(held_back_by(draft, ask, nearest)),
        };
        LevelReason { bound_by, ..reason }
    };
    levels.into_iter().map(bound).collect()
}

fn binding(draft: &mut Draft<'_>, ask: &Ask) -> Constraint {
    if reason::never(draft, ask).is_some() {
        return Constraint::Fabric;
    }
    let index = draft.index();
    draft.count(&ask.claim, Pool::Soon);
    let room = Holding::of(draft, ask, draft.counted(&ask.claim, Pool::Soon));
    let nearest = room.nearest(index, ask.required).map(|(nearest, _)| nearest);
    nearest.map_or(Constraint::NoNodes, |nearest| held_back_by(draft, ask, nearest))
}

/// What has most of the GPUs that a gang lacks in a domain.
fn held_back_by(draft: &mut Draft<'_>, ask: &Ask, domain: DomainId) -> Constraint {
    draft.count(&ask.claim, Pool::Soon);
    let counts = draft.counted(&ask.claim, Pool::Soon);
    let workers = Holding::of(draft, ask, counts).within(domain);
    if workers >= ask.least.into() {
        return Constraint::ComingFree;
    }
    let lost = (counts.within(domain) - workers) * u64::from(ask.claim.gpus);
    Constraint::Gpus(draft.census(&ask.claim, domain).with_lost(lost).binding())
}

/// When the locality wait ends, where that would admit the job.
fn wait_end_ms(draft: &mut Draft<'_>, job: &Job, ask: &Ask) -> Option<u64> {
    if !ask.waits {
        return None;
    }
    let later = draft.ask(&job.spec, false);
    draft.count(&later.claim, Pool::Evicted);
    let counts = draft.counted(&later.claim, Pool::Evicted);
    fit::fits(draft, &later.with(later.least), counts).then(|| waits_until_ms(job))
}

/// Changes that would let the job start now, or sooner, each of them alone.
fn changes(
    cycle: &mut Cycle<'_>,
    candidate: &Candidate<'_>,
    estimate: Option<PlannedStart>,
) -> Vec<Change> {
    let ask = &candidate.ask;
    // The queue may give so many workers, whatever is free.
    let (ledger, trial) = (&cycle.ledger, &mut cycle.trial);
    let may =
        |workers: &u32| ledger.queues.refuse(candidate.spec, ask.with(*workers).gpus()).is_none();
    let allowed = (1..=ask.least).rev().find(may).unwrap_or(0);
    let draft = &mut trial.draft;
    let pool = match reason::never(draft, ask).is_some() {
        true => Pool::Empty,
        false => Pool::Evicted,
    };
    let index = draft.index();
    draft.count(&ask.claim, pool);
    let room = Holding::of(draft, ask, draft.counted(&ask.claim, pool));
    let most = |level| {
        let nearest = room.nearest(index, level);
        nearest.map_or(0, |(_, workers)| workers.min(allowed.into()) as u32)
    };
    let mut changes = Vec::new();
    let wider = Level::ALL.into_iter().rev().filter(|level| *level < ask.required);
    if let Some(level) = wider.into_iter().find(|level| most(*level) >= ask.least) {
        changes.push(Change::Level { new: level, old: ask.required });
    }
    match ask.least.saturating_sub(most(ask.required)) {
        0 => {}
        fewer if fewer < ask.least => changes.push(Change::FewerWorkers(fewer)),
        _ => {}
    }
    if allowed >= ask.least
        && let Some(limit_ms) = backfill::longest_limit_ms(ledger, trial, candidate)
    {
        changes.push(Change::TimeLimit { limit_s: limit_ms / 1_000 });
    }
    if let Some(PlannedStart { by_ms, after: Some(job) }) = estimate {
        let in_s = by_ms.saturating_sub(ledger.view.now_ms()).div_ceil(1_000);
        changes.push(Change::EndOf { job, in_s });
    }
    changes
}
