//! `rowen sim jobs --policies`: compares the scheduling order and gang completion times of different policies.
//!
//! Rowen's policy runs on the production core. The other policies are implemented from their papers and run on an
//! idealized cluster. All policies receive the same gangs, nodes and preemption cost. The report also includes lower
//! bounds and published results.

mod bounds;
mod live;
mod outcome;
mod peers;
mod production;
mod published;
mod themis;

use std::str::FromStr;

use self::outcome::{Ended, Outcome, figures};
pub use self::{
    outcome::Stage,
    peers::Peer,
    published::{Published, PublishedError, read_published},
};

use rowen_experiment::{Report, ReportMaker, percentile};

use crate::sim::{
    Options, OptionsError, Progress, TraceJob,
    jobs::{gang, mean_s, seconds},
};

/// Who decides which gang goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// The production core. Short jobs go first and evict longer ones; time limits say how long jobs run.
    Rowen,
    /// The same without time limits: all that is known is how long earlier jobs ran.
    RowenUnaware,
    /// The policy of another scheduler.
    Peer(Peer),
}

impl Policy {
    /// Every one.
    pub const ALL: [Policy; 7] = [
        Policy::Rowen,
        Policy::RowenUnaware,
        Policy::Peer(Peer::Srtf),
        Policy::Peer(Peer::Srsf),
        Policy::Peer(Peer::TiresiasL),
        Policy::Peer(Peer::Themis),
        Policy::Peer(Peer::Fifo),
    ];

    /// The word used on the command line and in reports.
    pub fn as_str(self) -> &'static str {
        match self {
            Policy::Rowen => "rowen",
            Policy::RowenUnaware => "rowen-unaware",
            Policy::Peer(Peer::Srtf) => "srtf",
            Policy::Peer(Peer::Srsf) => "srsf",
            Policy::Peer(Peer::TiresiasL) => "tiresias-l",
            Policy::Peer(Peer::Themis) => "themis",
            Policy::Peer(Peer::Fifo) => "fifo",
        }
    }

    /// Whether it knows how long a gang will run.
    fn knows_run_times(self) -> bool {
        !matches!(self, Policy::RowenUnaware | Policy::Peer(Peer::TiresiasL | Peer::Fifo))
    }

    fn play(self, jobs: &[TraceJob], stage: Stage) -> Outcome {
        match self {
            Policy::Peer(peer) => peer.play(jobs, stage),
            Policy::Rowen | Policy::RowenUnaware => {
                production::play(jobs, stage, self.knows_run_times())
            }
        }
    }
}

impl FromStr for Policy {
    type Err = UnknownPolicy;

    fn from_str(text: &str) -> Result<Policy, UnknownPolicy> {
        let named = Policy::ALL.into_iter().find(|policy| policy.as_str() == text);
        named.ok_or_else(|| UnknownPolicy(text.to_owned()))
    }
}

/// A word that is no policy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown policy {0:?}; choose from {names}", names = Policy::ALL.map(Policy::as_str).join(", "))]
pub struct UnknownPolicy(String);

/// Plays the trace under each policy. Gangs that the cluster could never hold are left out and counted.
pub fn compare(
    trace: &[TraceJob],
    stage: Stage,
    policies: &[Policy],
    published: &[Published],
    progress: Progress<'_>,
) -> Result<Report, OptionsError> {
    let options = Options::new(stage.nodes, stage.gpus)?;
    let first_ms = trace.iter().map(|job| job.submitted_ms).min().unwrap_or(0);
    let fit = trace.iter().filter(|job| gang(job, &options.fabric).is_some()).cloned();
    let jobs: Vec<TraceJob> =
        fit.map(|job| TraceJob { submitted_ms: job.submitted_ms - first_ms, ..job }).collect();
    let mut report = Report::begin("sim jobs", "policy=any", 0, Vec::new())
        .figure("jobs", jobs.len() as f64, "jobs")
        .figure("jobs_too_large", (trace.len() - jobs.len()) as f64, "jobs");
    for policy in policies {
        let Outcome { ended, preemptions, failures } = policy.play(&jobs, stage);
        progress(1);
        let run_times = if policy.knows_run_times() { "known" } else { "unknown" };
        let cost_s = stage.preemption_ms / 1_000;
        let case = format!("policy={} run_times={run_times} preemption={cost_s}s", policy.as_str());
        report = times(report.case(&case), &ended)
            .played(last_end_ms(&ended))
            .figure("preemptions", preemptions as f64, "gangs")
            .failures(failures);
    }
    let report = bounds::figures(report.case("policy=lower-bound"), &jobs, stage);
    Ok(published.iter().fold(report, |report, row| row.figures(report)).finish())
}

fn times(report: ReportMaker, ended: &[Ended]) -> ReportMaker {
    let mut jcts: Vec<u64> = ended.iter().map(|job| job.ended_ms - job.submitted_ms).collect();
    jcts.sort_unstable();
    let makespan_s = seconds(last_end_ms(ended));
    figures(report, [mean_s(&jcts), seconds(percentile(&jcts, 99)), makespan_s])
}

fn last_end_ms(ended: &[Ended]) -> u64 {
    ended.iter().map(|job| job.ended_ms).max().unwrap_or(0)
}
