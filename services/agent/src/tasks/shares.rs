//! Finds the tasks that take a neighbor's GPU memory. This is no isolation: the driver lets any process allocate all of it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use tokio::{sync::mpsc, task::spawn_blocking};

use super::usage;
use crate::{
    core::TaskKey,
    discover::{self, Gpu, Usage},
    events::{Event, ShareSample as Sample},
    process::tree::Tree,
    spec::Spec,
};

const PERIOD_MS: u64 = 10_000;
/// A task is stopped when it has exceeded its limit in this many consecutive samples.
const SAMPLES: u32 = 3;
/// The allowance for the CUDA context of each process that Rowen starts. Frameworks do not count it.
const SLACK_MIB: u64 = 1_024;
/// The inode of the machine's own PID namespace, `PROC_PID_INIT_INO`.
const FIRST_PID_NAMESPACE: u64 = 0xEFFF_FFFC;

/// The tasks that have shares of this node's GPUs.
#[derive(Default)]
pub(crate) struct Shares {
    tasks: BTreeMap<TaskKey, Share>,
    /// When the next sample is due. It is never while one is being taken, because the driver can hang.
    next_ms: u64,
    /// Why some memory in the latest sample counted for no task.
    pub(crate) doubt: &'static str,
}

#[derive(Clone, Default)]
struct Share {
    dir: PathBuf,
    uuid: String,
    /// See [`Spec::share_mib`].
    mib: u64,
    samples_over: u32,
}

/// The value of [`Spec::share_mib`].
pub(super) fn amount_mib(gpus: &[Gpu], own: &[u32], milli: u32) -> u64 {
    let gpu = gpus.iter().find(|gpu| own.contains(&gpu.ordinal));
    gpu.map_or(0, |gpu| (gpu.memory_mib * u64::from(milli)).div_ceil(1_000))
}

impl Shares {
    pub(super) fn begin(&mut self, key: TaskKey, dir: &Path, spec: &Spec, gpus: &[Gpu]) {
        let gpu = gpus.iter().find(|gpu| spec.gpu_milli > 0 && spec.gpus.contains(&gpu.ordinal));
        if let Some(gpu) = gpu {
            let (dir, uuid) = (dir.to_owned(), gpu.uuid.clone());
            self.tasks.insert(key, Share { dir, uuid, mib: spec.share_mib, samples_over: 0 });
        }
    }

    pub(super) fn end(&mut self, key: &TaskKey) {
        self.tasks.remove(key);
    }

    fn has_neighbor(&self, own: &Share) -> bool {
        self.tasks.values().filter(|other| other.uuid == own.uuid).count() > 1
    }

    /// Takes a sample in the background, if one is due. `exe` is run as `<exe> probe-gpus usage`.
    pub(super) fn look(&mut self, exe: &Path, now: u64, events: &mpsc::Sender<Event>) {
        if now < self.next_ms {
            return;
        }
        let shared = self.tasks.iter().filter(|(_, share)| self.has_neighbor(share));
        let shared: Vec<_> = shared.map(|(key, share)| (*key, share.clone())).collect();
        if shared.is_empty() {
            return drop(self.judge(Sample::default(), |_| 1, now));
        }
        self.next_ms = u64::MAX;
        let (exe, events) = (exe.to_owned(), events.clone());
        tokio::spawn(async move {
            let gpus = discover::usage(&exe).await.unwrap_or_default();
            let sample = spawn_blocking(move || measure(&shared, &gpus)).await.unwrap_or_default();
            let _ = events.send(Event::Shares(sample)).await;
        });
    }

    /// Returns the tasks to stop, each with the reason. `processes` counts those that Rowen has started in a task.
    pub(super) fn judge(
        &mut self,
        sample: Sample,
        processes: impl Fn(&TaskKey) -> u32,
        now: u64,
    ) -> Vec<(TaskKey, String)> {
        (self.next_ms, self.doubt) = (now + PERIOD_MS, sample.doubt);
        let mut over = Vec::new();
        for (key, share) in &mut self.tasks {
            let used_mib = sample.used_mib.get(key).copied().unwrap_or(0);
            let limit_mib = share.mib + SLACK_MIB * u64::from(processes(key));
            let is_over = share.mib > 0 && used_mib > limit_mib;
            share.samples_over = if is_over { share.samples_over + 1 } else { 0 };
            over.extend((share.samples_over >= SAMPLES).then(|| (used_mib - limit_mib, *key)));
        }
        // The worst goes first. Its neighbor may then be alone, and harms nobody.
        over.sort_unstable();
        let stop = |(excess_mib, key): (u64, TaskKey)| {
            self.tasks.get(&key).filter(|share| self.has_neighbor(share))?;
            let (used_mib, share_mib) = (sample.used_mib[&key], self.tasks.remove(&key)?.mib);
            let limit_mib = used_mib - excess_mib;
            Some((
                key,
                format!(
                    "used {used_mib} MiB of a shared GPU, but its share of {share_mib} MiB allows {limit_mib} MiB"
                ),
            ))
        };
        over.into_iter().rev().filter_map(stop).collect()
    }
}

fn measure(tasks: &[(TaskKey, Share)], gpus: &[Usage]) -> Sample {
    // Some drivers report the machine's process IDs, which belong to other processes in another namespace.
    if !fs::metadata("/proc/self/ns/pid").is_ok_and(|own| own.ino() == FIRST_PID_NAMESPACE) {
        return Sample { doubt: "the agent runs in its own PID namespace", ..Sample::default() };
    }
    let shims = tasks.iter().filter_map(|task| Some((task, usage::status(&task.1.dir)?.shim)));
    let shims: Vec<_> = shims.collect();
    let trees = Tree::read(shims.iter().map(|((_, share), shim)| (share.dir.as_path(), *shim)));
    let trees: Vec<_> =
        shims.iter().zip(trees).filter_map(|((task, _), tree)| Some((task, tree?))).collect();
    attribute(tasks, gpus, |uuid, pid| {
        let own = trees.iter().find(|((_, share), tree)| share.uuid == uuid && tree.contains(pid));
        own.map(|((key, _), _)| *key)
    })
}

/// `owner` finds the task on a GPU that has a process.
fn attribute(
    tasks: &[(TaskKey, Share)],
    gpus: &[Usage],
    owner: impl Fn(&str, u32) -> Option<TaskKey>,
) -> Sample {
    let mut sample = Sample::default();
    for uuid in BTreeSet::from_iter(tasks.iter().map(|(_, share)| &share.uuid)) {
        let Some(gpu) = gpus.iter().find(|gpu| gpu.uuid.eq_ignore_ascii_case(uuid)) else {
            sample.doubt = "the driver does not list the processes of a shared GPU";
            continue;
        };
        if gpu.has_mps {
            sample.doubt = "a shared GPU runs an MPS server";
            continue;
        }
        for program in &gpu.programs {
            match (owner(uuid, program.pid), program.memory_mib) {
                (Some(key), Some(mib)) => *sample.used_mib.entry(key).or_default() += mib,
                (None, _) => sample.doubt = "a shared GPU has a process of no known task",
                (_, None) => sample.doubt = "the driver does not report the memory of each process",
            }
        }
    }
    sample
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::discover::Program;

    fn key(allocation: u64) -> TaskKey {
        TaskKey { allocation, rank: 0, epoch: Default::default() }
    }

    fn on_one_gpu(shares_mib: &[u64]) -> Vec<(TaskKey, Share)> {
        let share = |mib: &u64| Share { uuid: "GPU-a".into(), mib: *mib, ..Share::default() };
        (0..).map(key).zip(shares_mib.iter().map(share)).collect()
    }

    #[test]
    fn only_a_lasting_excess_beside_a_neighbor_stops_a_task() {
        let check = |shares_mib: &[u64], processes: u32, samples: &[&[u64]], expect: &[u64]| {
            let mut shares =
                Shares { tasks: on_one_gpu(shares_mib).into_iter().collect(), ..Shares::default() };
            let stopped = samples.iter().flat_map(|used| {
                let used_mib = (0..).map(key).zip(used.iter().copied()).collect();
                shares.judge(Sample { used_mib, doubt: "" }, |_| processes, 0)
            });
            assert_eq!(
                stopped.map(|(key, _)| key.allocation).collect::<Vec<_>>(),
                expect,
                "{samples:?}"
            );
        };
        let (within, over): (&[u64], &[u64]) = (&[3_024, 1], &[3_025, 1]);
        check(&[2_000, 2_000], 1, &[over; 4], &[0]);
        check(&[2_000, 2_000], 1, &[over, over, within, over, over], &[]);
        check(&[2_000, 2_000], 2, &[over; 3], &[]);
        check(&[2_000], 1, &[over; 3], &[]);
        check(&[0, 2_000], 1, &[over; 3], &[]);
        check(&[2_000, 2_000], 1, &[&[4_000, 9_000][..]; 4], &[1]);
    }

    #[test]
    fn uncertain_memory_counts_for_nobody() {
        let check = |has_mps, programs: &[(u32, Option<u64>)], used_mib: &[u64], doubt: &str| {
            let programs = programs.iter().map(|&(pid, memory_mib)| Program {
                pid,
                memory_mib,
                ..Program::default()
            });
            let gpu = Usage {
                uuid: "GPU-A".into(),
                has_mps,
                programs: programs.collect(),
                ..Usage::default()
            };
            let sample =
                attribute(&on_one_gpu(&[1, 1]), &[gpu], |_, pid| (pid < 9).then(|| key(0)));
            assert_eq!(sample.used_mib.into_values().collect::<Vec<_>>(), used_mib);
            assert!(sample.doubt.contains(doubt) && sample.doubt.is_empty() == doubt.is_empty());
        };
        check(false, &[(1, Some(5)), (2, Some(6))], &[11], "");
        check(false, &[(1, Some(5)), (9, Some(6))], &[5], "no known task");
        check(false, &[(1, None)], &[], "memory of each process");
        check(true, &[(1, Some(5))], &[], "MPS");
    }
}
