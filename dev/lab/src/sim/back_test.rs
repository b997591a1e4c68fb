//! `rowen sim replay`: simulates a real cluster's history with different queue settings.
//!
//! The cluster's log provides job arrivals, gang run times, node failures and operator requests. This history is
//! simulated twice, with the old and the new settings, so that the settings are the only difference. The report also
//! includes the actual outcome. A gang that was still running at the end of the log runs until the end of the
//! simulation.

use std::collections::{BTreeMap, BTreeSet};

use rowen_experiment::{Line, Plot, Report, ReportMaker, percentile};
use rowen_server::Core;
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    model::{JobId, Reply, SERVED_VERSION, codec},
    scheduler::{
        jobs::{Job, JobState},
        nodes::NodeChange,
        queues::QueueSpec,
    },
};

use crate::sim::{
    Pace, World,
    jobs::{mean_s, seconds},
    spans::Spans,
};

/// The run time of a gang that never ends: longer than any log.
const FOR_GOOD_MS: u64 = u64::MAX >> 8;

/// Makes the new settings of a queue from its old ones. `None`: there is no such queue yet.
pub type Change = Box<dyn Fn(Option<&QueueSpec>) -> QueueSpec>;

/// A change of one queue.
pub struct QueueChange {
    /// Its name.
    pub queue: String,
    /// Its new settings.
    pub change: Change,
}

/// A change that cannot be played.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackTestError {
    /// The queue is in no part of the log.
    #[error(
        "queue {0}: no queue with this name existed during the replayed period; use a name from `rowen queue list`"
    )]
    Unknown(String),
    /// The cluster would have refused it.
    #[error("queue {queue}: {why}")]
    Refused {
        /// Its name.
        queue: String,
        /// The reason that the cluster would give.
        why: String,
    },
}

/// What the simulation needs of the log.
struct Recorded {
    /// The cluster at the end of the log.
    end: Core,
    ended: Vec<Job>,
    /// How long each gang runs, counted from the beginning of the log.
    run_ms: BTreeMap<JobId, u64>,
    /// The jobs that submissions made, by the entry's place in the log and the job's place in the entry.
    submitted: BTreeMap<(usize, usize), JobId>,
    /// Places in the log of commands that were refused.
    refused: BTreeSet<usize>,
    /// The median time from the start of a gang until it ran.
    launch_ms: u64,
}

/// Plays `entries`, which follow the state `begin`, with and without the changes. An error where the cluster would have
/// refused a change.
pub fn run_back_test(
    begin: &Core,
    entries: &[(u64, Entry)],
    changes: &[QueueChange],
) -> Result<Report, BackTestError> {
    let (begin, entries) = &after_upgrades(begin, entries);
    let recorded = Recorded::read(begin, entries);
    let begin = &upgraded(at_first_entry(begin, entries));
    let changed = changed(begin, entries, changes)?;
    let plain = play(begin, entries, &recorded, &[]);
    let other = play(&changed, entries, &recorded, changes);
    let index = begin.cluster().applied();
    let failures = [plain.failures(), other.failures()].concat();
    let case = format!("from={index} until={}", recorded.end.cluster().applied());
    let mut report = Report::begin("sim replay", &case, other.cluster().state_hash(), failures)
        .played(plain.elapsed_ms() + other.elapsed_ms())
        .figure("entries", entries.len() as f64, "1")
        .figure("hours", plain.elapsed_ms() as f64 / 3_600_000.0, "h");
    for (case, end, ended) in [
        ("queues=unchanged", plain.cluster(), plain.ended()),
        ("queues=changed", other.cluster(), other.ended()),
        ("what happened", recorded.end.cluster(), &recorded.ended),
    ] {
        report = figures(report.case(case), begin.cluster(), end, ended);
    }
    Ok(report.plots(plots(&plain, &other)).finish())
}

/// Begins after the cluster's last upgrade: older versions know fewer settings. The entries that create a cluster
/// have no time.
fn after_upgrades<'e>(begin: &Core, entries: &'e [(u64, Entry)]) -> (Core, &'e [(u64, Entry)]) {
    let raises = |(_, entry): &(u64, Entry)| {
        entry.at_ms == 0 || matches!(entry.command, Command::RaiseVersion { .. })
    };
    let (before, after) = entries.split_at(entries.iter().rposition(raises).map_or(0, |at| at + 1));
    let mut core = begin.clone();
    before.iter().for_each(|(index, entry)| drop(core.apply_entry(*index, entry)));
    (core, after)
}

/// Sets the clock of the state to the time of the first entry: the cluster may have been down before that.
fn at_first_entry(begin: &Core, entries: &[(u64, Entry)]) -> Core {
    let mut core = begin.clone();
    if let Some((index, entry)) = entries.first() {
        let (at_ms, command) = (entry.at_ms, Command::Tick);
        core.apply_entry(
            *index,
            &Entry { at_ms, principal: "leader".into(), request: None, command },
        );
    }
    core
}

/// Raises the version of an old cluster's state to the oldest one that the planner supports.
fn upgraded(mut core: Core) -> Core {
    for to in core.cluster().meta().version + 1..=SERVED_VERSION {
        let cluster = core.cluster();
        let (index, at_ms) = (cluster.applied() + 1, cluster.now_ms());
        let asked = cluster.replicas().iter().map(|(id, _)| id).collect();
        let command = Command::RaiseVersion { to, asked };
        core.apply_entry(
            index,
            &Entry { at_ms, principal: "leader".into(), request: None, command },
        );
    }
    core
}

/// The state with the changes, each checked as the cluster would. Queues that are added later are changed then.
fn changed(
    begin: &Core,
    entries: &[(u64, Entry)],
    changes: &[QueueChange],
) -> Result<Core, BackTestError> {
    let mut core = begin.clone();
    for QueueChange { queue, change } in changes {
        let cluster = core.cluster();
        let Some(known) = cluster.queue_named(queue) else {
            let comes = |entry: &Entry| match &entry.command {
                Command::SetQueue(spec) => spec.name == *queue,
                _ => false,
            };
            if entries.iter().any(|(_, entry)| comes(entry)) {
                continue;
            }
            return Err(BackTestError::Unknown(queue.clone()));
        };
        let command = Command::SetQueue(change(Some(&known.spec)));
        let (index, at_ms) = (cluster.applied() + 1, cluster.now_ms());
        let entry = Entry { at_ms, principal: "operator".into(), request: None, command };
        let refused = |why| BackTestError::Refused { queue: queue.clone(), why };
        core.apply_entry(index, &entry).answer.map_err(|refusal| refused(refusal.to_string()))?;
    }
    Ok(core)
}

impl Recorded {
    fn read(begin: &Core, entries: &[(u64, Entry)]) -> Recorded {
        let mut core = begin.clone();
        let (mut ended, mut run_ms) = (Vec::new(), BTreeMap::new());
        let (mut submitted, mut refused) = (BTreeMap::new(), BTreeSet::new());
        for (at, (index, entry)) in entries.iter().enumerate() {
            let mut known = core.cluster().jobs().iter().next_back().map(|(id, _)| id);
            let step = core.apply_entry(*index, entry);
            for record in step.records.iter().filter(|record| record.key.starts_with(b"job/")) {
                let job: Job = codec::decode(&record.value).expect("this build wrote the record");
                run_ms.insert(job.id, length_ms(&job));
                ended.push(job);
            }
            let ids = match step.answer {
                Ok(Reply::Job(id)) => vec![Some(id)],
                Ok(Reply::Jobs(results)) => results.into_iter().map(|id| id.ok()?).collect(),
                Ok(_) => continue,
                Err(_) => {
                    refused.insert(at);
                    continue;
                }
            };
            for (part, id) in ids.into_iter().enumerate() {
                // A retried request is answered with the job that it made before.
                if id > known {
                    known = id;
                    submitted.extend(id.map(|id| ((at, part), id)));
                }
            }
        }
        for (id, job) in begin.cluster().jobs().iter() {
            let done_ms = done_ms(job, begin.cluster().now_ms());
            run_ms.entry(id).and_modify(|run_ms| *run_ms = run_ms.saturating_sub(done_ms));
        }
        let launch_ms = |job: &Job| Some(job.running_ms? - job.bound_ms?);
        let mut launches: Vec<u64> = ended.iter().filter_map(launch_ms).collect();
        launches.sort_unstable();
        let launch_ms = percentile(&launches, 50);
        Recorded { end: core, ended, run_ms, submitted, refused, launch_ms }
    }

    fn run_ms(&self, job: JobId) -> u64 {
        self.run_ms.get(&job).copied().unwrap_or(FOR_GOOD_MS)
    }
}

/// How long a gang runs if it is left alone.
fn length_ms(job: &Job) -> u64 {
    let ran = matches!(job.state, JobState::Completed | JobState::Failed);
    match (job.running_ms, job.ended_ms) {
        (Some(_), Some(_)) if ran && resumes(job) => had_ms(job),
        (Some(from_ms), Some(until_ms)) if ran => until_ms - from_ms,
        _ => FOR_GOOD_MS,
    }
}

/// How much of that a live one has done.
fn done_ms(job: &Job, now_ms: u64) -> u64 {
    let up_ms = job.running_ms.filter(|_| job.allocation.is_some());
    up_ms.map_or(0, |up_ms| now_ms - up_ms) + if resumes(job) { had_ms(job) } else { 0 }
}

/// Whether it went on from a checkpoint.
fn resumes(job: &Job) -> bool {
    job.attempt > 1 && job.spec.checkpoint_interval_ms.is_some()
}

/// How long the earlier attempts had their GPUs.
fn had_ms(job: &Job) -> u64 {
    let resources = &job.spec.resources;
    let each_milli = u128::from(resources.place_gpus() * resources.taken_milli());
    let milli = u128::from(job.spec.workers) * each_milli;
    u64::try_from(job.gpu_us / milli.max(1)).unwrap_or(FOR_GOOD_MS)
}

/// How long it had to wait, before its first attempt and between others.
fn waited_ms(job: &Job, now_ms: u64) -> u64 {
    let until_ms = job.ended_ms.unwrap_or(now_ms);
    let bound_ms = job.bound_ms.filter(|_| job.allocation.is_some());
    let has_ms = bound_ms.map_or(0, |bound_ms| now_ms - bound_ms);
    (until_ms - job.submitted_ms).saturating_sub(had_ms(job) + has_ms)
}

/// Plays the log again, without what the scheduler itself decided.
fn play(
    begin: &Core,
    entries: &[(u64, Entry)],
    recorded: &Recorded,
    changes: &[QueueChange],
) -> World {
    let begin_ms = begin.cluster().now_ms();
    let pace = Pace { launch_ms: recorded.launch_ms, ..Pace::default() };
    let left = begin.cluster().jobs().iter().map(|(id, _)| (id, recorded.run_ms(id)));
    let mut world = World::resume(begin.clone(), &left.collect(), pace);
    world.note_curve();
    for (at, (_, entry)) in entries.iter().enumerate() {
        let after_ms = entry.at_ms.saturating_sub(begin_ms);
        match &entry.command {
            _ if recorded.refused.contains(&at) => {}
            Command::SubmitJob(spec) => {
                if let Some(job) = recorded.submitted.get(&(at, 0)) {
                    world.submit(after_ms, spec.clone(), recorded.run_ms(*job));
                }
            }
            Command::SubmitJobs(jobs) => {
                for ((_, part), job) in recorded.submitted.range((at, 0)..(at + 1, 0)) {
                    world.submit(after_ms, jobs[*part].spec.clone(), recorded.run_ms(*job));
                }
            }
            Command::SetQueue(spec) => {
                let own = changes.iter().find(|change| change.queue == spec.name);
                let spec = own.map_or_else(|| spec.clone(), |own| (own.change)(Some(spec)));
                world.ask(after_ms, Command::SetQueue(spec));
            }
            Command::Tick
            | Command::Report(_)
            | Command::CommitPlan(_)
            | Command::AdmitReplica { .. }
            | Command::RemoveReplica(_)
            | Command::RaiseVersion { .. }
            | Command::SetTiming { .. }
            | Command::Restore(_)
            | Command::Sources(_)
            | Command::Accounts(_)
            | Command::SettleTiming { .. } => {}
            // The tasks of a silent node end when its lease has run out.
            Command::NodeSilent { node, came } => {
                world.ask(after_ms, Command::NodeLost { node: *node, came: *came });
            }
            Command::Nodes(changes) => {
                for change in changes.iter().cloned() {
                    let change = match change {
                        NodeChange::Silent(node, came) => NodeChange::Lost(node, came),
                        NodeChange::UpWithFailureNotices(report) => NodeChange::Up(report),
                        other => other,
                    };
                    world.ask(after_ms, change.into());
                }
            }
            other => world.ask(after_ms, other.clone()),
        }
    }
    world.run_for(recorded.end.cluster().now_ms() - begin_ms);
    world
}

/// Figures for users (waits), for operators (utilisation) and for those who sell idle GPUs.
fn figures(report: ReportMaker, begin: &Cluster, end: &Cluster, ended: &[Job]) -> ReportMaker {
    let live = end.jobs().values().filter(|job| !job.state.ended());
    let came = ended.iter().chain(live).filter(|job| job.submitted_ms > begin.now_ms());
    let mut waits: Vec<u64> = came.map(|job| waited_ms(job, end.now_ms())).collect();
    waits.sort_unstable();
    let completed = ended.iter().filter(|job| job.state == JobState::Completed);
    let restarts: u64 = ended.iter().map(|job| u64::from(job.attempt.saturating_sub(1))).sum();
    let (before, after) = (begin.gpu_time_ms(), end.gpu_time_ms());
    let spent = |class: usize| (after[class] - before[class]) as f64;
    let share = |class: usize| 100.0 * spent(class) / (0..4).map(spent).sum::<f64>().max(1.0);
    let mut spans = Spans::new(end.index());
    ended.iter().for_each(|job| spans.add_job(end, job));
    let report = report
        .figure("completed", completed.count() as f64, "jobs")
        .figure("wait_mean", mean_s(&waits), "s")
        .figure("wait_p99", seconds(percentile(&waits, 99)), "s")
        .figure("restarts", restarts as f64, "gangs")
        .figure("evictions", (end.meta().evictions - begin.meta().evictions) as f64, "instances")
        .figure("gang_share", share(1), "%")
        .figure("harvest", share(2), "%");
    spans.figures(report)
}

/// Plots with the lines of both simulations.
fn plots(plain: &World, other: &World) -> Vec<Plot> {
    let curves = |world: &World| world.curve().map(|curve| curve.plots()).unwrap_or_default();
    let named = |what: &str, line: &Line| {
        let name = format!("{what} {}", line.name).trim().to_owned();
        Line { name, points: line.points.clone() }
    };
    let pairs = curves(plain).into_iter().zip(curves(other));
    let both = pairs.map(|(plain, other)| {
        let lines = plain.lines.iter().map(|line| named("unchanged", line));
        let lines = lines.chain(other.lines.iter().map(|line| named("changed", line))).collect();
        Plot { lines, ..plain }
    });
    both.collect()
}
