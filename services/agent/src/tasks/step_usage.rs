//! Accumulates the resource usage of one task's script and steps.
//!
//! Samples find the memory of processes that run at the same time, and the usage of a step that is killed together with
//! its supervisor. The figures at the exit are exact for CPU time, and cover processes that were never sampled.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use rowen_api::v1;

use crate::{
    json_file,
    rusage::{ProcessUsage, STEP_FILE, Sample, StepTask},
};

#[derive(Default)]
pub(super) struct StepMeters {
    /// `None` unless the task runs the script of a Slurm job.
    script: Option<ProcessUsage>,
    /// The tasks of each active step, by session and local rank.
    steps: BTreeMap<String, Vec<ProcessUsage>>,
    /// When the script or the latest step started.
    started_ms: Option<u64>,
}

impl StepMeters {
    pub(super) fn new(has_script: bool, now: u64) -> StepMeters {
        let script = has_script.then(ProcessUsage::default);
        StepMeters { script, steps: BTreeMap::new(), started_ms: has_script.then_some(now) }
    }

    /// Follows the task's steps in the desired state. A step that has left it has been recorded by the leader.
    pub(super) fn want(&mut self, steps: &[v1::DesiredStep], now: u64) {
        let wanted: BTreeSet<&String> = steps.iter().map(|step| &step.session).collect();
        self.steps.retain(|session, _| wanted.contains(session));
        for session in wanted {
            if !self.steps.contains_key(session) {
                self.steps.insert(session.clone(), Vec::new());
                self.started_ms = Some(now);
            }
        }
    }

    /// The time since the script or the latest step started. `None` if there is nothing to measure.
    pub(super) fn age_ms(&self, now: u64) -> Option<u64> {
        let started_ms =
            self.started_ms.filter(|_| self.script.is_some() || !self.steps.is_empty());
        Some(now.saturating_sub(started_ms?))
    }

    pub(super) fn raise(&mut self, sample: Sample) {
        self.script.iter_mut().for_each(|script| script.raise(sample.script));
        for (session, tasks) in sample.steps {
            let known = self.steps.entry(session).or_default();
            known.resize(known.len().max(tasks.len()), ProcessUsage::default());
            known.iter_mut().zip(tasks).for_each(|(known, task)| known.raise(task));
        }
    }

    /// The highest figures so far.
    pub(super) fn highest(&self) -> Sample {
        Sample { script: self.script.unwrap_or_default(), steps: self.steps.clone() }
    }

    /// Continues from an earlier agent's figures.
    pub(super) fn resume(&mut self, highest: Sample, now: u64) {
        self.raise(highest);
        self.started_ms = Some(now);
    }

    pub(super) fn script(&self) -> Option<v1::ProcessUsage> {
        self.script.as_ref().filter(|usage| **usage != ProcessUsage::default()).map(to_proto)
    }

    /// Returns `None` if nothing has been measured yet.
    pub(super) fn step(&self, session: &str) -> Option<v1::StepPartUsage> {
        let tasks = self.steps.get(session)?;
        let is_measured = tasks.iter().any(|task| *task != ProcessUsage::default());
        is_measured.then(|| v1::StepPartUsage { tasks: tasks.iter().map(to_proto).collect() })
    }

    pub(super) fn steps(&self) -> BTreeMap<String, v1::StepPartUsage> {
        self.steps
            .keys()
            .filter_map(|session| Some((session.clone(), self.step(session)?)))
            .collect()
    }
}

/// Reads the figures that the supervisor of a finished step has left in its directory.
pub(crate) async fn at_exit(dir: PathBuf, session: &str) -> Sample {
    let read = move || json_file::read::<Vec<StepTask>>(&dir.join(STEP_FILE)).ok();
    let tasks = tokio::task::spawn_blocking(read).await.ok().flatten().unwrap_or_default();
    let usage = tasks.into_iter().map(|task| task.usage).collect();
    Sample { steps: [(session.to_owned(), usage)].into(), ..Sample::default() }
}

fn to_proto(usage: &ProcessUsage) -> v1::ProcessUsage {
    let ProcessUsage { user_ms, system_ms, memory_kib } = *usage;
    v1::ProcessUsage { user_ms, system_ms, peak_memory_kib: memory_kib }
}
