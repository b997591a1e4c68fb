//! Accumulates the resource usage of this node's tasks.
//!
//! Processes are sampled periodically, and GPUs are sampled at every health query to the driver. The figures are saved
//! in the task's directory at each sample of the processes, so that a restarted agent continues from them.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use rowen_api::v1::{DesiredTask, LogChunk, ReadLog, StepPartUsage, TaskUsage, ThrottledGpu};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::{gpu_samples::GpuSamples, gpu_time::GpuClock, step_usage::StepMeters, task_dir};
use crate::{
    core::{StepKey, TaskKey},
    discover::Load,
    events::Event,
    json_file,
    process::tree::Tree,
    rusage::Sample,
    spec::{self, Role, Spec, Status},
};

/// The sampling interval for processes. Sampling begins once a task has run for this long.
const LOOK_MS: u64 = 10_000;
/// Scripts and steps are sampled after this time, and then at growing intervals, so that short steps have figures too.
const FIRST_LOOK_MS: u64 = 1_000;
/// A GPU is idle if its load has been within the threshold in every sample for this long.
const IDLE_MS: u64 = 3_600_000;
/// Throttling and watts are no longer reported if the driver has not confirmed them for this long.
const SAMPLE_MS: u64 = 90_000;
/// A process with terabytes of memory can take many seconds to exit. Slurm waits equally long.
const UNKILLABLE_MS: u64 = 60_000;
/// The file in a task's directory that contains its [`Saved`] figures.
const SAVED_FILE: &str = "figures.json";

/// The resource usage of all tasks.
#[derive(Default)]
pub(crate) struct Meters {
    tasks: BTreeMap<TaskKey, Meter>,
    pub(crate) samples: GpuSamples,
    looked_ms: u64,
    /// When the steps were last compared with the desired state.
    followed_ms: u64,
    /// Whether processes were sampled since the last heartbeat.
    has_news: bool,
    throttled: Vec<ThrottledGpu>,
    /// The draw of all GPUs in the latest sample, or 0 if any is unknown.
    gpu_watts: u32,
    sample_expires_ms: u64,
    /// The GPUs with any throttle reason in the latest sample.
    slowed: Vec<u32>,
    /// Locked while figures are saved, so that a stalled disk blocks only one thread.
    saving: Arc<Mutex<()>>,
}

/// The figures of a task that a restarted agent cannot measure again.
#[derive(Serialize, Deserialize)]
struct Saved {
    peak_memory_mib: u64,
    gpu_samples: u64,
    gpu_load_sum: u64,
    peak_gpu_memory_mib: u64,
    parts: Sample,
    #[serde(default)]
    gpu_time_us: [u64; 2],
}

struct Meter {
    /// The task's directory. `None` once the task has ended.
    dir: Option<PathBuf>,
    since_ms: u64,
    /// When the task ended, if its shim recorded that.
    ended_ms: Option<u64>,
    /// When the task was first seen to survive SIGKILL.
    killed_ms: Option<u64>,
    usage: TaskUsage,
    parts: StepMeters,
    /// When each of the task's GPUs was last seen busy, by ordinal.
    busy_ms: BTreeMap<u32, u64>,
    clock: GpuClock,
}

impl Meter {
    fn raise(&mut self, (cpu_ms, memory_mib): (u64, u64)) {
        self.usage.cpu_ms = self.usage.cpu_ms.max(cpu_ms);
        self.usage.peak_memory_mib = self.usage.peak_memory_mib.max(memory_mib);
    }

    /// The file and its contents, while the task is running.
    fn to_save(&self) -> Option<(PathBuf, Saved)> {
        let TaskUsage { peak_memory_mib, gpu_samples, gpu_load_sum, peak_gpu_memory_mib, .. } =
            self.usage;
        let parts = self.parts.highest();
        let saved = Saved {
            peak_memory_mib,
            gpu_samples,
            gpu_load_sum,
            peak_gpu_memory_mib,
            parts,
            gpu_time_us: self.clock.sums_us,
        };
        Some((self.dir.as_ref()?.join(SAVED_FILE), saved))
    }
}

impl Meters {
    /// Starts measuring a task.
    pub(crate) fn begin(&mut self, key: TaskKey, dir: &Path, spec: &Spec, now: u64) {
        let is_first_of_slurm_job = key.rank == 0 && !spec.hosts.is_empty();
        let has_script =
            is_first_of_slurm_job && !matches!(spec.role, Role::Holder | Role::Attached);
        if spec.owner.kind == spec::OwnerKind::Job && !spec.gpus.is_empty() {
            self.samples.begin(
                key,
                (spec.tenant.clone(), task_dir::name(&spec.owner, key.rank)),
                &spec.gpus,
            );
        }
        self.insert(key, dir, &spec.gpus, StepMeters::new(has_script, now), now);
    }

    fn insert(&mut self, key: TaskKey, dir: &Path, gpus: &[u32], parts: StepMeters, now: u64) {
        let busy_ms = gpus.iter().map(|gpu| (*gpu, now)).collect();
        self.tasks.insert(
            key,
            Meter {
                dir: Some(dir.to_owned()),
                since_ms: now,
                ended_ms: None,
                killed_ms: None,
                usage: TaskUsage::default(),
                parts,
                busy_ms,
                clock: GpuClock::new(now),
            },
        );
    }

    /// Continues from the figures that an earlier agent has saved for an adopted task.
    pub(crate) fn resume(&mut self, key: TaskKey, dir: &Path) {
        let Some(meter) = self.tasks.get_mut(&key) else { return };
        let Ok(saved) = json_file::read::<Saved>(&dir.join(SAVED_FILE)) else { return };
        meter.usage.peak_memory_mib = saved.peak_memory_mib;
        meter.usage.gpu_samples = saved.gpu_samples;
        meter.usage.gpu_load_sum = saved.gpu_load_sum;
        meter.usage.peak_gpu_memory_mib = saved.peak_gpu_memory_mib;
        meter.clock.sums_us = saved.gpu_time_us;
        meter.parts.resume(saved.parts, meter.since_ms);
    }

    /// Saves the figures of the running tasks on another thread.
    fn save(&self) {
        let files: Vec<_> = self.tasks.values().filter_map(Meter::to_save).collect();
        let saving = self.saving.clone();
        tokio::task::spawn_blocking(move || {
            let Ok(_saving) = saving.try_lock() else { return };
            for (file, saved) in files {
                // The next sample repeats a failed write.
                let _ = json_file::write(&file, &saved);
            }
        });
    }

    /// Stops measuring a task.
    pub(crate) fn end(&mut self, key: TaskKey, now: u64) {
        let Some(meter) = self.tasks.get_mut(&key).filter(|meter| meter.dir.is_some()) else {
            return;
        };
        meter.clock.count_until(now);
        meter.usage.idle_gpus.clear();
        meter.dir = None;
        self.samples.end(|other| *other == key);
    }

    /// Adds the usage that the shim measured at the task's exit, so that even a task that was never sampled has
    /// figures.
    pub(crate) fn saw_exit(&mut self, key: TaskKey, status: &Status) {
        let Some(meter) = self.tasks.get_mut(&key) else { return };
        meter.ended_ms = Some(status.ended_ms).filter(|ms| *ms > 0);
        meter.raise((status.cpu_ms, status.peak_memory_mib));
        meter.parts.raise(Sample { script: status.command_usage, ..Sample::default() });
    }

    /// Records that a task is still running after SIGKILL.
    pub(crate) fn saw_kill(&mut self, key: TaskKey, now: u64) {
        if let Some(meter) = self.tasks.get_mut(&key) {
            meter.killed_ms.get_or_insert(now);
        }
    }

    /// Whether a task has survived SIGKILL for so long that it probably hangs in the kernel.
    pub(crate) fn has_unkillable(&self, now: u64) -> bool {
        let running = self.tasks.values().filter(|meter| meter.dir.is_some());
        running.filter_map(|meter| meter.killed_ms).any(|at_ms| now >= at_ms + UNKILLABLE_MS)
    }

    /// When a task ended, on the boot clock.
    pub(crate) fn ended_ms(&self, key: &TaskKey) -> Option<u64> {
        self.tasks.get(key)?.ended_ms
    }

    /// Drops the tasks for which `is_known` returns false.
    pub(crate) fn retain(&mut self, is_known: impl Fn(&TaskKey) -> bool) {
        self.tasks.retain(|key, _| is_known(key));
        self.samples.end(|key| !is_known(key));
    }

    /// Follows the steps and the idle threshold in the desired state. A task that has left it keeps them for its last report.
    pub(crate) fn follow(&mut self, wanted: &BTreeMap<TaskKey, DesiredTask>, now: u64) {
        if now < self.followed_ms + FIRST_LOOK_MS / 4 {
            return;
        }
        self.followed_ms = now;
        for (key, meter) in &mut self.tasks {
            let Some(task) = wanted.get(key) else { continue };
            meter.parts.want(&task.steps, now);
            let milli = if task.gpu_milli == 0 { 1_000 } else { task.gpu_milli.into() };
            meter.clock.rule = task.idle_percent.map(|percent| (percent, milli));
            self.samples.set_threshold(key, task.idle_percent());
        }
    }

    /// Samples the processes on another thread, if a sample is due.
    pub(crate) fn look(&mut self, now: u64, events: &mpsc::Sender<Event>) {
        let waited_ms = now.saturating_sub(self.looked_ms);
        let is_due = |meter: &Meter| match meter.parts.age_ms(now) {
            _ if meter.dir.is_none() => false,
            Some(age_ms @ FIRST_LOOK_MS..) => waited_ms >= (age_ms / 2).min(LOOK_MS),
            _ => waited_ms >= LOOK_MS && now >= meter.since_ms + LOOK_MS,
        };
        if waited_ms < FIRST_LOOK_MS || !self.tasks.values().any(is_due) {
            return;
        }
        self.looked_ms = now;
        let dirs = self.tasks.iter().filter_map(|(key, meter)| {
            Some((*key, meter.dir.clone()?, meter.parts.age_ms(now).is_some()))
        });
        let (dirs, events) = (dirs.collect::<Vec<_>>(), events.clone());
        tokio::task::spawn_blocking(move || {
            let shims: Vec<_> =
                dirs.iter().filter_map(|task| Some((task, status(&task.1)?.shim))).collect();
            let trees = Tree::read(shims.iter().map(|((_, dir, _), shim)| (dir.as_path(), *shim)));
            let mut totals = Vec::new();
            for (((key, dir, has_parts), _), tree) in shims.into_iter().zip(trees) {
                let Some(tree) = tree else { continue };
                totals.push((*key, tree.total()));
                if *has_parts {
                    let _ = events.blocking_send(Event::StepUsage(*key, tree.divide(dir)));
                }
            }
            let _ = events.blocking_send(Event::Processes(totals));
        });
    }

    /// Records a measurement of a task's script and steps.
    pub(crate) fn saw_steps(&mut self, key: TaskKey, sample: Sample) {
        self.tasks.entry(key).and_modify(|meter| meter.parts.raise(sample));
    }

    /// The usage of a step's part, or `None` if nothing has been measured.
    pub(crate) fn of_step(&self, key: &StepKey) -> Option<StepPartUsage> {
        self.tasks.get(&key.task)?.parts.step(&key.session)
    }

    /// The usage of a task's active steps, by session.
    pub(crate) fn steps_of(&self, key: &TaskKey) -> BTreeMap<String, StepPartUsage> {
        self.tasks.get(key).map(|meter| meter.parts.steps()).unwrap_or_default()
    }

    /// Records a sample of the processes.
    pub(crate) fn saw_processes(&mut self, used: Vec<(TaskKey, (u64, u64))>) {
        for (key, used) in used {
            self.tasks.entry(key).and_modify(|meter| meter.raise(used));
        }
        self.has_news = true;
        self.save();
    }

    /// Records the draw of a node with this many GPUs. A sample lacks the GPUs that are in MIG mode.
    pub(crate) fn saw_watts(&mut self, loads: &BTreeMap<u32, Load>, gpus: usize, now: u64) {
        let watts = loads.values().map(|load| Some(load.power_watts).filter(|watts| *watts > 0));
        self.gpu_watts = watts.sum::<Option<u32>>().filter(|_| loads.len() >= gpus).unwrap_or(0);
        self.sample_expires_ms = now + SAMPLE_MS;
    }

    /// Records which GPUs are idle. Simulated GPUs have no other figures.
    pub(crate) fn saw_activity(&mut self, loads: &BTreeMap<u32, Load>, now: u64) {
        self.samples.record(loads, now);
        for meter in self.tasks.values_mut().filter(|meter| meter.dir.is_some()) {
            meter.clock.sample(meter.busy_ms.keys().copied(), loads, now);
        }
    }

    /// Records a sample of the GPUs. A GPU whose load the driver does not report never counts as idle.
    pub(crate) fn saw_gpus(&mut self, loads: &BTreeMap<u32, Load>, now: u64) {
        let all = loads
            .iter()
            .map(|(gpu, load)| ThrottledGpu { gpu: *gpu, reasons: load.throttled.clone() });
        self.throttled = all.filter(|gpu| !gpu.reasons.is_empty()).collect();
        let earlier =
            std::mem::replace(&mut self.slowed, self.throttled.iter().map(|one| one.gpu).collect());
        // NVML also reports this reason briefly when a GPU changes its clock.
        self.throttled
            .retain(|one| one.reasons != ["hardware_slowdown"] || earlier.contains(&one.gpu));
        self.sample_expires_ms = now + SAMPLE_MS;
        self.saw_activity(loads, now);
        for Meter { usage, busy_ms, clock, .. } in
            self.tasks.values_mut().filter(|meter| meter.dir.is_some())
        {
            for load in busy_ms.keys().filter_map(|gpu| loads.get(gpu)) {
                usage.gpu_samples += 1;
                usage.gpu_load_sum += u64::from(load.percent);
                usage.peak_gpu_memory_mib = usage.peak_gpu_memory_mib.max(load.memory_mib);
            }
            let (threshold, _) = clock.rule.unwrap_or_default();
            let busy = busy_ms
                .iter_mut()
                .filter(|(gpu, _)| loads.get(gpu).is_none_or(|load| load.percent > threshold));
            busy.for_each(|(_, at_ms)| *at_ms = now);
            let idle = busy_ms.iter().filter(|(_, at_ms)| now >= *at_ms + IDLE_MS);
            usage.idle_gpus = idle.map(|(gpu, _)| *gpu).collect();
        }
    }

    /// Responds to a request for GPU samples.
    pub(crate) fn read_samples(&self, request: ReadLog, now: u64) -> LogChunk {
        let task = task_dir::name(&crate::wire::owner(request.owner.as_ref()), request.rank);
        let gpu_samples = self.samples.read(&(request.tenant, task), request.gpu_span_ms, now);
        LogChunk { read: request.read, end: true, gpu_samples, ..LogChunk::default() }
    }

    /// The draw of all GPUs in the latest sample, or 0 if it is unknown.
    pub(crate) fn gpu_watts(&self, now: u64) -> u32 {
        if now < self.sample_expires_ms { self.gpu_watts } else { 0 }
    }

    /// The GPUs that were throttled in the latest sample.
    pub(crate) fn throttled(&self, now: u64) -> Vec<ThrottledGpu> {
        if now < self.sample_expires_ms { self.throttled.clone() } else { Vec::new() }
    }

    /// A task's usage, or `None` if nothing has been measured yet.
    pub(crate) fn of(&self, key: &TaskKey) -> Option<TaskUsage> {
        self.tasks
            .get(key)
            .map(|meter| {
                let [active_gpu_ms, idle_gpu_ms] = meter.clock.sums_us.map(|us| us / 1_000);
                TaskUsage {
                    script: meter.parts.script(),
                    active_gpu_ms,
                    idle_gpu_ms,
                    ..meter.usage.clone()
                }
            })
            .filter(|usage| *usage != TaskUsage::default())
    }

    /// Whether the next heartbeat should carry the figures.
    pub(crate) fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }
}

pub(super) fn status(dir: &Path) -> Option<Status> {
    json_file::read(&dir.join(spec::STATUS_FILE)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::Epoch;

    #[test]
    fn an_unexplained_slowdown_must_last_for_two_samples() {
        let (mut meters, slow) = (Meters::default(), Some("hardware_slowdown"));
        let reported = [slow, None, slow, slow, None, Some("thermal")].map(|reason| {
            let load =
                Load { throttled: Vec::from_iter(reason.map(Into::into)), ..Load::default() };
            meters.saw_gpus(&[(0, load)].into(), 0);
            meters.throttled(0).len()
        });
        assert_eq!(reported, [0, 0, 0, 1, 0, 1]);
    }

    #[test]
    fn a_restarted_agent_continues_from_the_saved_figures() {
        let dir = tempfile::tempdir().unwrap();
        let key = TaskKey { allocation: 1, rank: 0, epoch: Epoch::default() };
        let agent = |memory_mib: u64| {
            let mut meters = Meters::default();
            meters.insert(key, dir.path(), &[0], StepMeters::new(true, 0), 0);
            meters.resume(key, dir.path());
            meters.saw_gpus(&[(0, Load { percent: 40, memory_mib, ..Load::default() })].into(), 0);
            let used = crate::rusage::ProcessUsage { memory_kib: memory_mib, ..Default::default() };
            meters
                .saw_steps(key, Sample { script: used, steps: [("s".into(), vec![used])].into() });
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(async {
                meters.saw_processes(vec![(key, (0, memory_mib))]);
                while !dir.path().join(SAVED_FILE).exists() {
                    std::thread::yield_now();
                }
            });
            (meters.of(&key).unwrap(), meters.steps_of(&key))
        };
        let ((before, steps_before), (after, steps_after)) = (agent(900), agent(100));
        assert_eq!(after, TaskUsage { gpu_samples: 2, gpu_load_sum: 80, ..before });
        assert_eq!(steps_after, steps_before);
    }

    #[test]
    fn a_gpu_is_idle_after_an_hour_without_load() {
        let (mut meters, key) =
            (Meters::default(), TaskKey { allocation: 1, rank: 0, epoch: Epoch::default() });
        meters.insert(key, Path::new("task"), &[0, 1, 2], StepMeters::default(), 0);
        // The driver reports no load for GPU 2, and GPU 3 belongs to another task.
        let mut look = |now, second| {
            let loads = [(0, 90), (1, second), (3, 100)].map(|(gpu, percent)| {
                (gpu, Load { percent, memory_mib: percent.into(), ..Load::default() })
            });
            meters.saw_gpus(&loads.into(), now);
            meters.of(&key).unwrap()
        };
        assert!(look(IDLE_MS - 1, 0).idle_gpus.is_empty());
        assert_eq!(look(IDLE_MS, 0).idle_gpus, [1]);
        let expect = TaskUsage {
            gpu_samples: 6,
            gpu_load_sum: 300,
            peak_gpu_memory_mib: 90,
            ..TaskUsage::default()
        };
        assert_eq!(look(IDLE_MS + 1, 30), expect);
    }
}
