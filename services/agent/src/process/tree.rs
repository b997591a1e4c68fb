//! Samples the processes of tasks, and divides their usage between a task's script and the tasks of its steps.

use std::{cell::LazyCell, collections::BTreeMap, fs, path::Path};

use super::{Stat, descendants_in, in_cgroups, stat, stats};
use crate::{
    json_file,
    rusage::{ProcessUsage, STEP_FILE, Sample, StepTask},
    session_dir,
    spec::{self, ProcessId, Spec},
};

/// The processes of one task at one time.
pub(crate) struct Tree {
    shim: (i32, Stat),
    below: BTreeMap<i32, Stat>,
}

impl Tree {
    /// Reads the processes of each task, which is identified by its directory and its shim. All of /proc is scanned
    /// only for tasks without a cgroup, and for containers, which may have their own cgroups.
    pub(crate) fn read<'a>(
        tasks: impl Iterator<Item = (&'a Path, ProcessId)>,
    ) -> Vec<Option<Tree>> {
        let all = LazyCell::new(stats);
        let read = |(dir, shim): (&Path, ProcessId)| {
            let own = stat(shim.pid).filter(|own| own.start_ticks == shim.start_ticks)?;
            let spec = json_file::read::<Spec>(&dir.join(spec::SPEC_FILE)).ok();
            let plain = spec.iter().filter(|spec| spec.container.is_none());
            let mut below = in_cgroups(plain.flat_map(Spec::cgroups));
            if below.is_empty() {
                below = descendants_in(&all, shim.pid);
            }
            below.retain(|pid| *pid != shim.pid);
            let below = below.into_iter().filter_map(|pid| Some((pid, stat(pid)?))).collect();
            Some(Tree { shim: (shim.pid, own), below })
        };
        tasks.map(read).collect()
    }

    pub(crate) fn contains(&self, pid: u32) -> bool {
        i32::try_from(pid).is_ok_and(|pid| self.below.contains_key(&pid))
    }

    /// The CPU time so far (ms) and the current memory usage (MiB) of the whole task.
    pub(crate) fn total(&self) -> (u64, u64) {
        let mut sum = ProcessUsage { memory_kib: 0, ..usage(&self.shim.1) };
        self.below.values().for_each(|stat| sum.add(usage(stat)));
        (sum.user_ms + sum.system_ms, sum.memory_kib.div_ceil(1_024))
    }

    /// Divides the usage of the task in `dir`. Other sessions, such as `rowen exec`, count toward no part.
    pub(crate) fn divide(&self, dir: &Path) -> Sample {
        // Each process with its ancestor two levels below the shim, grouped by its ancestor one level below.
        let mut branches: BTreeMap<i32, Vec<(i32, &Stat)>> = BTreeMap::new();
        for (pid, stat) in &self.below {
            let parent = |pid: &i32| {
                Some(self.below.get(pid)?.parent).filter(|up| self.below.contains_key(up))
            };
            let line = std::iter::successors(Some(*pid), parent).take(self.below.len());
            let (second, top) = line.fold((*pid, *pid), |(_, last), next| (last, next));
            branches.entry(top).or_default().push((second, stat));
        }
        let mut sample = Sample::default();
        for (top, members) in branches {
            let Some(session) = argument(top, "shim-session") else {
                members.iter().for_each(|(_, stat)| sample.script.add(usage(stat)));
                continue;
            };
            let file = session_dir::path(dir, &session).join(STEP_FILE);
            let Ok(tasks) = json_file::read::<Vec<StepTask>>(&file) else { continue };
            let mut used = vec![ProcessUsage::default(); tasks.len()];
            for (second, stat) in members.into_iter().filter(|(second, _)| *second != top) {
                // An orphan usually remains in the process group of its task.
                let local = tasks.iter().position(|task| [second, stat.group].contains(&task.pid));
                let local = local.or_else(|| argument(second, "shim-pmix").is_none().then_some(0));
                if let Some(task) = local.and_then(|local| used.get_mut(local)) {
                    task.add(usage(stat));
                }
            }
            sample.steps.insert(session, used);
        }
        sample
    }
}

fn usage(stat: &Stat) -> ProcessUsage {
    let ms = |ticks| ticks * 1_000 / procfs::ticks_per_second();
    let memory_kib = stat.resident_pages * procfs::page_size() / 1_024;
    ProcessUsage { user_ms: ms(stat.user_ticks), system_ms: ms(stat.system_ticks), memory_kib }
}

/// If a process runs this internal subcommand of `rowen`, returns its first argument. The argument is empty unless it
/// is a session ID, because any process can choose its command line.
fn argument(pid: i32, subcommand: &str) -> Option<String> {
    let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    let mut words = line.split('\0').skip(1);
    (words.next()? == subcommand).then(|| {
        words.next().filter(|word| session_dir::is_id(word)).unwrap_or_default().to_owned()
    })
}
