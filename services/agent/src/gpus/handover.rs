//! Checks GPUs between owners. No task starts on a GPU until the driver confirms that the previous owner left nothing
//! on it.
//!
//! This module queries the driver and defines when a GPU is clean; `core` delays the launches. GPUs unknown to NVML,
//! for example simulated GPUs, are not checked.

use std::{collections::BTreeMap, path::PathBuf};

use tokio::sync::mpsc;

use crate::{
    core::Ordinal,
    discover::{self, Gpu, Program, Usage},
    events::Event,
};

/// How much more memory a clean GPU may use than an idle one. Drivers retain up to 100 MiB after some programs that
/// used unified memory, whereas the context of a running program needs more than this limit.
const SLACK_MIB: u64 = 256;
/// The pause before a GPU that was not clean is checked again. It doubles each time, up to [`PAUSE_MAX_MS`].
const PAUSE_MIN_MS: u64 = 1_000;
const PAUSE_MAX_MS: u64 = 60_000;
/// A GPU that is still not clean after this long is reported to the leader. Drivers need some time to clean up.
const PATIENCE_MS: u64 = 10_000;
/// The kernel truncates a process name to this many bytes.
const NAME_BYTES: usize = 15;

/// The state of the checks between two owners of a GPU.
pub(crate) struct Handover {
    exe: PathBuf,
    events: mpsc::Sender<Event>,
    /// The names of programs that may stay on GPUs if they run as root.
    services: Vec<String>,
    gpus: BTreeMap<Ordinal, Known>,
    /// GPUs that are not confirmed to be clean, each with the time of the first check and a description of its
    /// leftovers.
    left: BTreeMap<Ordinal, (u64, String)>,
    /// The descriptions that were last reported to the leader.
    told: BTreeMap<Ordinal, String>,
    /// Whether a driver query is in progress.
    is_looking: bool,
    pause_ms: u64,
    next_ms: u64,
}

struct Known {
    uuid: String,
    /// The GPU's memory usage while no program uses it. `None` until it has been measured.
    idle_mib: Option<u64>,
    /// The result of the last check that found the GPU clean.
    found: &'static str,
}

impl Handover {
    /// `exe` is run as `<exe> probe-gpus usage`.
    pub(crate) fn new(
        exe: PathBuf,
        services: &[String],
        gpus: &[Gpu],
        events: mpsc::Sender<Event>,
    ) -> Self {
        let known = |gpu: &Gpu| {
            let usage = gpu.usage.as_ref()?;
            let idle_mib = usage.memory_mib.filter(|_| usage.programs.is_empty());
            Some((Ordinal(gpu.ordinal), Known { uuid: gpu.uuid.clone(), idle_mib, found: "" }))
        };
        Handover {
            exe,
            events,
            services: services.iter().map(|service| name(service)).collect(),
            gpus: gpus.iter().filter_map(known).collect(),
            left: BTreeMap::new(),
            told: BTreeMap::new(),
            is_looking: false,
            pause_ms: PAUSE_MIN_MS,
            next_ms: 0,
        }
    }

    /// The GPUs that the driver can check.
    pub(crate) fn known(&self) -> impl Iterator<Item = Ordinal> {
        self.gpus.keys().copied()
    }

    /// The check result for a task that starts alone on `gpus`, for the cluster's audit log. Empty if the driver could
    /// not check all of them.
    pub(crate) fn found(&self, gpus: &[u32]) -> &'static str {
        let found =
            gpus.iter().map(|gpu| self.gpus.get(&Ordinal(*gpu)).map_or("", |gpu| gpu.found));
        found.min_by_key(|found| found.len()).unwrap_or("") // The shortest text claims the least.
    }

    /// Queries the driver about `gpus`, on which no task runs, unless a query is in progress or the pause has not
    /// passed.
    pub(crate) fn look(&mut self, gpus: Vec<Ordinal>, now: u64) {
        self.left.retain(|gpu, _| gpus.contains(gpu));
        for gpu in &gpus {
            self.left.entry(*gpu).or_insert_with(|| {
                (self.pause_ms, self.next_ms) = (PAUSE_MIN_MS, now);
                (now, "waiting for the driver to confirm that the GPU is clean".to_owned())
            });
        }
        if gpus.is_empty() || self.is_looking || now < self.next_ms {
            return;
        }
        self.is_looking = true;
        let (exe, events) = (self.exe.clone(), self.events.clone());
        tokio::spawn(async move {
            let found = discover::usage(&exe).await;
            let _ = events.send(Event::GpuUsage { gpus, found }).await;
        });
    }

    /// Processes the driver's answer for `gpus`, and returns the GPUs that are clean.
    pub(crate) fn looked(
        &mut self,
        gpus: Vec<Ordinal>,
        found: &Result<Vec<Usage>, String>,
        now: u64,
    ) -> Vec<Ordinal> {
        (self.is_looking, self.next_ms) = (false, now + self.pause_ms);
        self.pause_ms = (self.pause_ms * 2).min(PAUSE_MAX_MS);
        if self.left.keys().any(|gpu| !gpus.contains(gpu)) {
            (self.pause_ms, self.next_ms) = (PAUSE_MIN_MS, now); // A task has left a GPU since the query began.
        }
        let mut clean = Vec::new();
        for gpu in gpus {
            let Some(known) = self.gpus.get_mut(&gpu) else { continue };
            match check(found, known, &self.services) {
                Ok(found) => {
                    tracing::info!(gpu = gpu.0, found, "checked a GPU between two tasks");
                    known.found = found;
                    clean.push(gpu);
                }
                Err(left) => {
                    let (_, before) = self.left.entry(gpu).or_insert((now, String::new()));
                    if *before != left {
                        tracing::warn!(
                            gpu = gpu.0,
                            left,
                            "a GPU is not clean after its last task; no task will start on it until it is clean"
                        );
                        *before = left;
                    }
                }
            }
        }
        clean
    }

    /// Updates the list of GPUs that have stayed unclean for [`PATIENCE_MS`], and returns whether it has changed.
    pub(crate) fn has_news(&mut self, now: u64) -> bool {
        if self.left.is_empty() && self.told.is_empty() {
            return false;
        }
        let late = self.left.iter().filter(|(_, (since, _))| now >= since + PATIENCE_MS);
        let late = late.map(|(gpu, (_, left))| (*gpu, left.clone())).collect();
        let is_new = late != self.told;
        self.told = late;
        is_new
    }

    /// The GPUs to report to the leader, each with a description of its problem.
    pub(crate) fn troubles(&self) -> &BTreeMap<Ordinal, String> {
        &self.told
    }
}

fn name(text: &str) -> String {
    text[..text.floor_char_boundary(NAME_BYTES)].to_owned()
}

/// Returns a description of the check if the GPU is clean, and otherwise a description of its leftovers.
fn check(
    found: &Result<Vec<Usage>, String>,
    known: &mut Known,
    services: &[String],
) -> Result<&'static str, String> {
    let found = found.as_ref().map_err(|why| format!("cannot list the GPU's processes: {why}"))?;
    let usage = found.iter().find(|usage| usage.uuid.eq_ignore_ascii_case(&known.uuid));
    let usage = usage.ok_or("cannot list the GPU's processes: the driver does not report them")?;
    let is_service = |program: &&Program| program.uid == 0 && services.contains(&program.name);
    let (stay, left): (Vec<_>, Vec<_>) = usage.programs.iter().partition(is_service);
    if !left.is_empty() {
        let left: Vec<String> = left.into_iter().map(Program::to_string).collect();
        return Err(format!("still used by {}", left.join(", ")));
    }
    // The memory that a service uses may change at any time.
    let Some(memory_mib) = usage.memory_mib.filter(|_| stay.is_empty()) else {
        return Ok("clean: no processes remain");
    };
    let more_mib = memory_mib.saturating_sub(*known.idle_mib.get_or_insert(memory_mib));
    match more_mib > SLACK_MIB {
        true => Err(format!("{more_mib} MiB of GPU memory were not released")),
        false => Ok("clean: no processes or allocated memory remain"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn program(name: &str, uid: u32) -> Program {
        Program { name: name.to_owned(), pid: 7, uid, memory_mib: None }
    }

    fn says(idle_mib: Option<u64>, memory_mib: Option<u64>, programs: &[Program]) -> String {
        let usage =
            Usage { uuid: "GPU-A".into(), memory_mib, programs: programs.to_vec(), has_mps: false };
        let mut known = Known { uuid: "gpu-a".into(), idle_mib, found: "" };
        let services = [name("health-daemon-of-the-site")];
        check(&Ok(vec![usage]), &mut known, &services).map_or_else(|left| left, str::to_owned)
    }

    #[test]
    fn a_clean_gpu_has_no_processes_and_no_leaked_memory() {
        let clean = "clean: no processes or allocated memory remain";
        for memory_mib in [4, 600, 856] {
            assert_eq!(says(Some(600), Some(memory_mib), &[]), clean);
        }
        assert_eq!(says(Some(600), Some(857), &[]), "257 MiB of GPU memory were not released");
        assert_eq!(says(None, Some(9_000), &[]), clean, "nobody knows what it was before");
        assert_eq!(says(Some(600), None, &[]), "clean: no processes remain");
    }

    #[test]
    fn only_a_listed_service_that_runs_as_root_may_stay() {
        let stay = [program("health-daemon-o", 0)];
        assert_eq!(says(Some(0), Some(9_000), &stay), "clean: no processes remain");
        let left = [program("python3", 0), program("health-daemon-o", 1001)];
        let said = "still used by python3 (process 7), health-daemon-o (process 7)";
        assert_eq!(says(Some(0), Some(0), &left), said);
    }

    #[test]
    fn a_gpu_that_stays_unclean_is_reported() {
        let (events, _) = crate::events::queue();
        let usage = |programs| Usage {
            uuid: "GPU-A".into(),
            memory_mib: Some(0),
            programs,
            has_mps: false,
        };
        let gpu = Gpu { uuid: "GPU-A".into(), usage: Some(usage(vec![])), ..Gpu::default() };
        let mut handover = Handover::new("none".into(), &[], &[gpu], events);
        handover.is_looking = true; // Simulate a hung driver.
        handover.look(vec![Ordinal(0)], 5);
        assert!(!handover.has_news(10_004));
        assert!(handover.has_news(10_005) && !handover.has_news(10_006));
        let look = |programs| Ok(vec![usage(programs)]);
        assert_eq!(handover.looked(vec![Ordinal(0)], &look(vec![program("a", 1)]), 11_000), []);
        assert!(handover.has_news(11_000));
        assert_eq!(handover.troubles()[&Ordinal(0)], "still used by a (process 7)");
        assert_eq!(handover.looked(vec![Ordinal(0)], &look(vec![]), 12_000), [Ordinal(0)]);
        assert_eq!(handover.found(&[0]), "clean: no processes or allocated memory remain");
        assert_eq!(handover.found(&[0, 1]), "");
        handover.look(vec![], 12_000);
        assert!(handover.has_news(12_000) && handover.troubles().is_empty());
    }
}
