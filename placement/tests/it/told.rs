//! Test helpers that render the planner's results as the text that users see.

use rowen_state::{
    Cluster,
    messages::{Asks, Reader, Words},
    model::{
        AllocationId, JobId, Place,
        reasons::{Constraint, PlannedStart, Start},
    },
    scheduler::{fillers::Filler, jobs::JobSpec, plans::Decision},
};
use rowen_topology::Level;

/// The answer of `rowen why`.
#[derive(Debug)]
#[expect(dead_code, reason = "tests read some of it as text")]
pub(crate) struct Explanation {
    pub(crate) summary: String,
    pub(crate) binding_constraint: &'static str,
    pub(crate) queue_position: u32,
    queue_length: u32,
    pub(crate) levels: Vec<LevelReason>,
    pub(crate) cheapest_change: String,
    pub(crate) start_estimate_ms: Option<u64>,
}

#[derive(Debug)]
#[expect(dead_code, reason = "tests read most of it as text")]
pub(crate) struct LevelReason {
    pub(crate) level: Level,
    pub(crate) considered: u32,
    pub(crate) could_if_empty: u32,
    pub(crate) nearest: String,
    pub(crate) nearest_lacks_gpus: u64,
    pub(crate) bound_by: &'static str,
}

pub(crate) fn words(view: &Cluster) -> Words<'_> {
    Words::new(view, Reader::Everything)
}

pub(crate) fn explain(view: &Cluster, job: JobId) -> Explanation {
    let job = view.jobs().get(job).unwrap();
    let found = rowen_placement::explain(view, job);
    let constraint = |what: Option<Constraint>| what.map_or("", Constraint::words);
    let levels = found.levels.into_iter().map(|level| LevelReason {
        level: level.level,
        considered: level.considered,
        could_if_empty: level.could_if_empty,
        nearest: level.nearest,
        nearest_lacks_gpus: level.nearest_lacks_gpus,
        bound_by: constraint(level.bound_by),
    });
    Explanation {
        summary: words(view).summary(job, &found.summary).sentence,
        binding_constraint: constraint(found.constraint),
        queue_position: found.queue_position,
        queue_length: found.queue_length,
        levels: levels.collect(),
        cheapest_change: words(view).changes(&found.changes),
        start_estimate_ms: found.start_estimate_ms,
    }
}

/// The answer of `rowen plan`.
pub(crate) struct DryRun {
    pub(crate) fits_now: bool,
    pub(crate) fits_by_eviction: bool,
    pub(crate) places: Vec<Place>,
    pub(crate) victims: Vec<AllocationId>,
    pub(crate) start_in_ms: Option<u64>,
    pub(crate) planned: Option<PlannedStart>,
    pub(crate) reason: String,
    pub(crate) span: String,
}

pub(crate) fn dry_run(view: &Cluster, spec: &JobSpec) -> DryRun {
    let found = rowen_placement::dry_run(view, spec);
    DryRun {
        fits_now: found.fits_now,
        fits_by_eviction: found.fits_by_eviction,
        places: found.places,
        victims: found.victims,
        start_in_ms: found.start_in_ms,
        planned: match found.reason.start {
            Start::By(start) => Some(start),
            Start::Unknown | Start::Kept => None,
        },
        reason: words(view).wait(&found.reason, Asks::Job(spec)).sentence,
        span: found.span,
    }
}

/// Why a job is as it is.
pub(crate) fn reason(view: &Cluster, job: JobId) -> String {
    words(view).reason(view.jobs().get(job).unwrap()).sentence
}

/// Why a filler has no more instances.
pub(crate) fn unfilled(view: &Cluster, filler: &Filler) -> String {
    words(view).unfilled(filler).sentence
}

/// What a plan says of a job.
pub(crate) fn planned(view: &Cluster, wanted: JobId, decision: &Decision) -> Option<String> {
    let asks = |job| Asks::Job(&view.jobs().get(job).unwrap().spec);
    match decision {
        Decision::Start { job, why, .. } | Decision::Hold { job, why, .. } => {
            (*job == wanted).then(|| words(view).why(why, asks(*job)).sentence)
        }
        Decision::Wait { job, reason } => {
            (*job == wanted).then(|| words(view).wait(reason, asks(*job)).sentence)
        }
        _ => None,
    }
}
