//! Implements `rowen why`, which explains why a job is waiting or where it runs.

use rowen_state::{
    Cluster,
    commerce::Commerce,
    model::{
        JobId,
        reasons::{Change, Constraint, Note, PlannedStart, Start, Summary, Wait, Why},
    },
    scheduler::{
        jobs::{Job, JobState},
        plans::Decision,
    },
};
use rowen_topology::{DomainId, Level};

use crate::{
    ask::{Ask, Candidate},
    basis::Basis,
    book::{Book, order::Order},
    capacity::{counts::Pool, domains::domains, draft::Draft, overlay::waits_until_ms},
    cycle::{Cycle, Verdict},
    fit::{self, Holding},
    panics::skipped_wait,
    passes::{backfill, request},
    reason,
    remaining::Remaining,
};

/// Why a job is waiting, or where it runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Explanation {
    /// The job's situation and its reason.
    pub summary: Summary,
    /// The constraint that keeps the job waiting.
    pub constraint: Option<Constraint>,
    /// The job's position in the scheduling order, starting at 1. It is 0 if the job is not queued.
    pub queue_position: u32,
    /// The number of queued jobs.
    pub queue_length: u32,
    /// The capacity at each level, from the site down to the node. Empty if the job is not queued.
    pub levels: Vec<LevelReason>,
    /// Alternative changes, each of which would let the job start.
    pub changes: Vec<Change>,
    /// The Unix time that follows from time limits and grace periods. The job may start earlier or later.
    pub start_estimate_ms: Option<u64>,
}

/// The capacity for a job at one level of the fabric. GPUs that fillers use count as free.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LevelReason {
    /// The level.
    pub level: Level,
    /// The number of domains at this level.
    pub considered: u32,
    /// The number of domains in which the job would fit if nothing else ran.
    pub could_if_empty: u32,
    /// The domain with the most available capacity, among those that are large enough if there are any.
    pub nearest: String,
    /// The number of GPUs that this domain lacks, or 0 if the job fits.
    pub nearest_lacks_gpus: u64,
    /// What occupies most of the missing GPUs. `None` if the job fits.
    pub bound_by: Option<Constraint>,
}

/// Explains why a job is waiting, or where it runs.
pub fn explain<'a>(basis: impl Into<Basis<'a>>, job: &Job) -> Explanation {
    explain_on(&basis.into(), job)
}

fn explain_on(basis: &Basis<'_>, job: &Job) -> Explanation {
    let view = basis.view();
    if let Some(buyer) =
        view.commerce().buyer_named(&job.spec.tenant).filter(|_| job.spec.is_leased())
    {
        let own = Commerce::of_buyer(view, buyer.id);
        return own
            .jobs()
            .get(job.id)
            .map_or_else(Explanation::default, |job| explain(basis.on(&own), job));
    }
    let base = Explanation { queue_length: view.queue_len() as u32, ..Explanation::default() };
    match job.state {
        JobState::Queued if job.is_eligible() && basis.skips(job.id) => {
            Explanation { summary: Summary::Waits(skipped_wait()), ..base }
        }
        JobState::Queued if view.shown_state(job) == JobState::Holding => {
            let known = view.pending_placement(job).map(|hold| hold.deadline_ms.max(view.now_ms()));
            Explanation { constraint: Some(Constraint::Notice), start_estimate_ms: known, ..base }
        }
        JobState::Queued
            if !job.is_eligible() || job.spec.resources.is_cpu_only() || job.spec.is_extra() =>
        {
            if let Some(why) = lasting_obstacle(basis, job) {
                let summary = Summary::Waits(Wait { why, start: Start::Unknown });
                return Explanation { summary, constraint: Some(Constraint::Fabric), ..base };
            }
            let start_estimate_ms = match job.reason {
                Note::Waits(Wait { why: Why::Begins { at_ms }, .. }) => Some(at_ms),
                Note::Waits(Wait { why: Why::Failed { until_ms, .. }, .. }) => Some(until_ms),
                Note::Waits(Wait { start: Start::By(start), .. }) => Some(start.by_ms),
                _ => None,
            };
            Explanation { start_estimate_ms, ..base }
        }
        JobState::Queued => (basis.unless_failed(|| queued(basis, job, base.clone())))
            .unwrap_or(Explanation { summary: Summary::Waits(skipped_wait()), ..base }),
        JobState::Holding | JobState::Stopping if job.hold.is_some() => holding(view, job, base),
        JobState::Starting | JobState::Running if job.provisional_for(view).is_some() => {
            let other = job.provisional_for(view).expect("the guard has checked it");
            Explanation { summary: Summary::Provisional(other), ..base }
        }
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

/// Why a job that waits for its start time would not start then. The planner has not considered it yet.
fn lasting_obstacle(basis: &Basis<'_>, job: &Job) -> Option<Why> {
    let is_delayed = matches!(job.reason, Note::Waits(Wait { why: Why::Begins { .. }, .. }));
    if !is_delayed || job.spec.resources.is_cpu_only() {
        return None;
    }
    basis.unless_failed(|| {
        let draft = &mut basis.cycle().trial.draft;
        let candidate = draft.candidate(job);
        request::never(draft, &candidate)
    })?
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

/// Replays the cycle up to the job, so that the answer matches the planner's decision.
fn queued(basis: &Basis<'_>, job: &Job, base: Explanation) -> Explanation {
    let (view, mut cycle) = (basis.view(), basis.cycle());
    cycle.gangs_before(|_, other| other.id == job.id);
    let candidate = cycle.trial.draft.candidate(job);
    let ask = candidate.ask;
    let levels = levels(&mut cycle.trial.draft, &ask);
    let position = position(view, job);
    let base = Explanation { levels, queue_position: position, ..base };
    let estimate = backfill::estimate(&cycle.ledger, &mut cycle.trial, &candidate);
    let before = cycle.trial.draft.checkpoint();
    let mut book = cycle.ledger.book.clone();
    book.lift(job.id);
    match cycle.consider(&candidate) {
        Verdict::Placed(found) => Explanation {
            summary: Summary::GoesNext(placement_reason(basis, job.id)),
            constraint: Some(Constraint::NextPlan),
            start_estimate_ms: Some(view.now_ms() + found.placement.notice_ms),
            ..base
        },
        Verdict::Wait(reason) => {
            cycle.trial.draft.rollback(before); // The job's own backfill reservation is not an obstacle.
            let planned = if let Start::By(start) = reason.start { Some(start) } else { None };
            let lacks_power = matches!(reason.why, Why::PowerLimit(_));
            let is_at_limit = matches!(reason.why, Why::AtLimit { .. });
            let summary = match view.is_told(job, &reason) {
                true => Summary::AsItIs,
                false => Summary::Waits(reason),
            };
            if let Some(until_ms) = job.pauses_until_ms(view.now_ms()) {
                let (constraint, start) = (Some(Constraint::Pause), Some(until_ms));
                return Explanation { summary, constraint, start_estimate_ms: start, ..base };
            }
            if lacks_power {
                return Explanation { summary, constraint: Some(Constraint::Power), ..base };
            }
            if is_at_limit {
                let (constraint, start) =
                    (Some(Constraint::Queue), planned.map(|start| start.by_ms));
                return Explanation { summary, constraint, start_estimate_ms: start, ..base };
            }
            // The alternatives below are those of a single gang.
            if job.members.is_some() {
                let is_refused = book.admit_job(&candidate).is_err();
                let draft = &mut cycle.trial.draft;
                let constraint = match binding_constraint(draft, &ask) {
                    _ if request::never(draft, &candidate).is_some() => Some(Constraint::Fabric),
                    _ if is_refused => Some(Constraint::Queue),
                    // The largest role fits, and the summary names the one that does not.
                    Constraint::ComingFree => None,
                    other => Some(other),
                };
                return Explanation {
                    summary,
                    constraint,
                    start_estimate_ms: planned.map(|start| start.by_ms),
                    levels: Vec::new(),
                    ..base
                };
            }
            let wait_end_ms = wait_end_ms(&mut cycle.trial.draft, job, &ask);
            cycle.ledger.book = book; // Neither is its own reservation under a limit.
            let book = &cycle.ledger.book;
            let narrowed = book.without_full_models(&book.least(&candidate));
            let spec = narrowed.as_ref().unwrap_or(&job.spec);
            let refused = book.admit_job(&Candidate { spec, ..candidate }).is_err();
            // The estimate considers only nodes, whereas a backfill reservation also considers limits and leases.
            let estimate = planned.or(estimate.filter(|_| !refused));
            // This must precede `changes`, which modifies the draft.
            let binding = binding_constraint(&mut cycle.trial.draft, &ask);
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

/// The reason for the job's placement in the next plan, in which later gangs may relocate it. `None` if that plan is
/// full before it reaches the job.
fn placement_reason(basis: &Basis<'_>, wanted: JobId) -> Option<Why> {
    let of_job = |decision| match decision {
        Decision::Start { job, why, .. } | Decision::Hold { job, why, .. } => {
            (job == wanted).then_some(why)
        }
        _ => None,
    };
    basis.clone().plan(basis.view()).decisions.into_iter().find_map(of_job)
}

/// The job's position in the scheduling order at the start of a cycle. The first job has position 1.
fn position(view: &Cluster, job: &Job) -> u32 {
    let (mut order, book) = (Order::new(view, &Remaining::new(view), |_| true), Book::new(view));
    let jobs = std::iter::from_fn(|| order.next(&book));
    jobs.take_while(|other| other.id != job.id).count() as u32 + 1
}

fn levels(draft: &mut Draft<'_>, ask: &Ask) -> Vec<LevelReason> {
    let index = draft.index();
    draft.count(&ask.claim, Pool::Evicted);
    draft.count(&ask.claim, Pool::Empty);
    let room = Holding::of(draft, ask, draft.counted(&ask.claim, Pool::Evicted));
    let empty = Holding::of(draft, ask, draft.counted(&ask.claim, Pool::Empty));
    let of_level = |level| {
        let (nearest, workers) = room.best_match(&empty, index, level, ask.least)?;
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

/// The constraint that prevents the gang from starting at its required level.
fn binding_constraint(draft: &mut Draft<'_>, ask: &Ask) -> Constraint {
    if reason::never(draft, ask).is_some() {
        return Constraint::Fabric;
    }
    let index = draft.index();
    draft.count(&ask.claim, Pool::Soon);
    draft.count(&ask.claim, Pool::Empty);
    let room = Holding::of(draft, ask, draft.counted(&ask.claim, Pool::Soon));
    let empty = Holding::of(draft, ask, draft.counted(&ask.claim, Pool::Empty));
    let nearest = room.best_match(&empty, index, ask.required, ask.least);
    nearest.map_or(Constraint::NoNodes, |(nearest, _)| held_back_by(draft, ask, nearest))
}

/// What occupies most of the GPUs that a gang lacks in a domain.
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

/// The end of the locality wait, if the job would fit afterward.
fn wait_end_ms(draft: &mut Draft<'_>, job: &Job, ask: &Ask) -> Option<u64> {
    if !ask.waits {
        return None;
    }
    let later = draft.ask(&job.spec, false);
    draft.count(&later.claim, Pool::Evicted);
    let counts = draft.counted(&later.claim, Pool::Evicted);
    fit::fits(draft, &later.with(later.least), counts).then(|| waits_until_ms(job))
}

/// Alternative changes, each of which would let the job start now or sooner.
fn changes(
    cycle: &mut Cycle<'_>,
    candidate: &Candidate<'_>,
    estimate: Option<PlannedStart>,
) -> Vec<Change> {
    let ask = &candidate.ask;
    // The queue's limits allow this many workers, regardless of the available GPUs.
    let (ledger, trial) = (&cycle.ledger, &mut cycle.trial);
    let is_allowed = |workers: &u32| {
        ledger.book.admit_job(&Candidate { ask: ask.with(*workers), ..*candidate }).is_ok()
    };
    let allowed = (1..=ask.least).rev().find(is_allowed).unwrap_or(0);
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
