//! Monitors GPU health while the agent runs.
//!
//! A child process, `probe-gpus watch`, listens for NVML events and prints the unhealthy GPUs. A driver crash therefore
//! kills only the child, not the agent. This module does not decide how to respond to a fault.

use std::{
    collections::BTreeSet,
    future::pending,
    path::{Path, PathBuf},
    pin::pin,
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use rowen_api::v1;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    process::Child,
    sync::{Notify, mpsc, watch},
    task::JoinHandle,
    time::sleep,
};

use super::{
    ask::{PROBE_LIMIT, discover},
    gpu::{Discovery, Gpu, Seen, fault, has_changed},
    silence::{self, Heard},
    simulated::{self, FAULTS_FILE},
};
use crate::events::Event;

/// The delay before the child process is restarted. It exits, for example, when the driver is reloaded. One restart
/// fits between a poll and the limit of [`silence`].
const AGAIN: Duration = Duration::from_secs(50);

/// Pauses the child process, because the driver refuses to reset a GPU while an NVML client is attached.
#[derive(Clone, Default)]
pub(crate) struct Monitor {
    is_paused: watch::Sender<bool>,
    is_attached: Arc<AtomicBool>,
    is_unverified: Arc<AtomicBool>,
    poll: Arc<Notify>,
    /// The GPUs of jobs that span nodes.
    pub(crate) across_nodes: watch::Sender<BTreeSet<u32>>,
}

impl Monitor {
    /// Pauses or resumes the monitor. The GPUs keep their last known health during a pause.
    pub(crate) fn pause(&self, is_paused: bool) {
        if self.is_paused.send_replace(is_paused) != is_paused {
            tracing::info!(
                is_paused,
                "the GPU monitor pauses while the node is drained or in repair"
            );
        }
    }

    /// Polls the driver without waiting for the next interval.
    pub(crate) fn poll_now(&self) {
        self.poll.notify_one();
    }

    /// Whether the child process is running.
    pub(crate) fn is_attached(&self) -> bool {
        self.is_attached.load(Relaxed)
    }

    /// Whether the GPUs may have other device files than at their discovery. The driver can be reloaded whenever the
    /// child process is not attached, and then assigns its minor numbers again.
    pub(crate) fn is_unverified(&self) -> bool {
        self.is_unverified.load(Relaxed)
    }

    async fn until_paused_is(&self, wanted: bool) {
        // This cannot fail, because `self` is a sender.
        let _ = self.is_paused.subscribe().wait_for(|is_paused| *is_paused == wanted).await;
    }
}

/// Reports the health of `gpus` after each poll of the driver. `dir` is the agent's directory, `simulated` has the GPUs if
/// they are simulated, and `xids` is an XID catalog. Returns the node's GPUs when their discovery is outdated, for
/// example because the driver was not ready then, or has been reloaded.
pub(crate) async fn run(
    (exe, dir): (PathBuf, PathBuf),
    simulated: Option<Vec<v1::Gpu>>,
    xids: Option<PathBuf>,
    gpus: Vec<Gpu>,
    events: mpsc::Sender<Event>,
    monitor: Monitor,
) -> Vec<Gpu> {
    if let Some(gpus) = simulated {
        simulated::watch(&dir.join(FAULTS_FILE), &gpus, &events).await;
        return pending().await;
    }
    let heard = Heard::default();
    tokio::select! {
        found = keep_listening(exe, dir.join("xid-faults"), xids, gpus, &events, monitor, &heard) => found,
        never = silence::guard(&heard, &events) => never,
    }
}

async fn keep_listening(
    exe: PathBuf,
    xid_faults: PathBuf,
    xids: Option<PathBuf>,
    gpus: Vec<Gpu>,
    events: &mpsc::Sender<Event>,
    monitor: Monitor,
    heard: &Heard,
) -> Vec<Gpu> {
    // Without NVML, the monitor never reports.
    let has_nvml = gpus.iter().any(|gpu| gpu.driver_version.is_some());
    let discovered = gpus.iter().cloned().map(super::wire).map(super::trouble_of).collect();
    let mut last = Some(v1::GpuHealth { gpus: discovered }).filter(|_| has_nvml);
    let mut look = None;
    loop {
        monitor.is_unverified.store(!gpus.is_empty(), Relaxed);
        monitor.until_paused_is(false).await;
        if last.is_some() {
            heard.send_replace(last.take());
        }
        crate::driver_root::refresh().await;
        let mut child = spawn(&exe, xids.as_deref(), &xid_faults);
        monitor.is_attached.store(child.is_some(), Relaxed);
        let until_restart = async {
            if let Some(child) = &mut child
                && let Some(found) =
                    listen(child, &exe, &gpus, (events, heard), &monitor, &mut look).await
            {
                return Some(found);
            }
            monitor.is_attached.store(false, Relaxed);
            monitor.is_unverified.store(false, Relaxed); // Without NVML, there is no answer to wait for.
            sleep(AGAIN).await;
            None
        };
        let is_paused = tokio::select! {
            found = until_restart => if let Some(found) = found { return found } else { false },
            () = monitor.until_paused_is(true) => {
                look.take().iter().for_each(JoinHandle::abort);
                last = heard.send_replace(None);
                true
            }
        };
        if let Some(mut child) = child {
            let _ = child.kill().await; // This also waits for the exit, which detaches it.
        }
        if is_paused {
            // The GPUs can be reset now, which the driver does not report.
            let _ = crate::json_file::remove(&xid_faults);
        }
        monitor.is_attached.store(false, Relaxed);
    }
}

fn spawn(exe: &Path, xids: Option<&Path>, xid_faults: &Path) -> Option<Child> {
    let mut command = super::allocation::probe(exe);
    command.arg("watch").args(xids).env(super::probe::XID_FAULTS, xid_faults);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    command.spawn().ok()
}

/// The running discovery, if any. It is a separate task, so that a slow driver does not delay health reports.
type Look = Option<JoinHandle<Discovery>>;

async fn looked(look: &mut Look) -> Vec<Gpu> {
    let Some(running) = look else { return pending().await };
    let found = running.await.unwrap_or_default();
    *look = None;
    found.gpus
}

/// Forwards the child's reports until it exits. Returns the node's GPUs if they have changed.
async fn listen(
    child: &mut Child,
    exe: &Path,
    gpus: &[Gpu],
    (events, heard): (&mpsc::Sender<Event>, &Heard),
    monitor: &Monitor,
    look: &mut Look,
) -> Option<Vec<Gpu>> {
    let mut lines = BufReader::new(child.stdout.take()?).lines();
    let mut requests = child.stdin.take()?;
    let known = |uuid: &str| {
        gpus.iter().find(|gpu| gpu.uuid.eq_ignore_ascii_case(uuid) && !gpu.is_missing())
    };
    let is_new = |found: &Gpu| {
        known(&found.uuid).is_none_or(|known| {
            (known.is_unseen() && found.trouble.is_empty())
                || is_outdated(known, found.minor, &found.driver_version)
        })
    };
    let (mut patience, mut is_waiting) = (pin!(sleep(PROBE_LIMIT)), true);
    let mut degraded = BTreeSet::new();
    loop {
        let line = tokio::select! {
            line = lines.next_line() => line.ok()??,
            () = monitor.poll.notified() => {
                requests.write_all(b"\n").await.ok()?;
                continue;
            }
            found = looked(look) => match found.iter().any(is_new) {
                true => return Some(found),
                false => continue,
            },
            // If the driver hangs, tasks must fail visibly instead of waiting forever.
            () = &mut patience, if is_waiting => {
                is_waiting = false;
                monitor.is_unverified.store(false, Relaxed);
                continue;
            }
        };
        let Ok(seen) = serde_json::from_str::<Vec<Seen>>(&line) else { continue };
        let pairs = || seen.iter().filter_map(|seen| Some((known(&seen.uuid)?, seen)));
        let has_moved = pairs().any(|(gpu, seen)| has_changed(&gpu.minor, &seen.minor));
        if has_moved {
            tracing::warn!(
                "the GPUs have new device files; no task starts on them until they are discovered again"
            );
        }
        is_waiting = false;
        monitor.is_unverified.store(has_moved, Relaxed);
        let now =
            pairs().filter(|(_, seen)| seen.is_degraded).map(|(gpu, _)| gpu.ordinal).collect();
        log_bandwidth(&mut degraded, now);
        let health = health(gpus, &seen, &monitor.across_nodes.borrow());
        heard.send_replace(Some(health.clone()));
        events.send(Event::GpuHealth(health)).await.ok()?;
        let loads = pairs().filter_map(|(gpu, seen)| Some((gpu.ordinal, seen.load.clone()?)));
        events.send(Event::GpuLoad(loads.collect())).await.ok()?;
        // NVML may list a GPU that CUDA cannot use yet, so a full discovery must confirm it.
        let may_differ = gpus.iter().any(Gpu::is_unseen)
            || pairs().count() < seen.len()
            || pairs().any(|(gpu, seen)| is_outdated(gpu, seen.minor, &seen.driver_version));
        if may_differ && look.is_none() {
            let exe = exe.to_path_buf();
            *look = Some(tokio::spawn(async move { discover(&exe).await }));
        }
    }
}

/// Whether the driver has been loaded or reloaded since `gpu` was discovered, judging by its current answers.
fn is_outdated(gpu: &Gpu, minor: Option<u32>, driver_version: &Option<String>) -> bool {
    (minor.is_some() && minor != gpu.minor) || has_changed(&gpu.driver_version, driver_version)
}

/// Logs the changes in the set of GPUs whose NVLink bandwidth is degraded.
fn log_bandwidth(degraded: &mut BTreeSet<u32>, now: BTreeSet<u32>) {
    for gpu in now.difference(degraded) {
        tracing::warn!(
            gpu,
            "NVLink bandwidth is degraded, but the GPU stays in service; check the NVLink switches"
        );
    }
    for gpu in degraded.difference(&now) {
        tracing::info!(gpu, "the driver no longer reports degraded NVLink bandwidth");
    }
    *degraded = now;
}

/// The health of each GPU. A GPU that the driver no longer lists has fallen off the bus. If it was already missing at
/// the discovery, its device file is unknown, so only a new discovery returns it to service.
fn health(gpus: &[Gpu], seen: &[Seen], across_nodes: &BTreeSet<u32>) -> v1::GpuHealth {
    let of = |gpu: &Gpu| {
        let found = seen.iter().find(|seen| seen.uuid.eq_ignore_ascii_case(&gpu.uuid));
        let found = found.filter(|_| !gpu.is_missing());
        let (trouble, lets_tasks_finish) = match found {
            None => (gpu.missing_fault(), false),
            Some(seen) if seen.trouble.is_empty() && gpu.is_unseen() => {
                fault(&gpu.trouble, &seen.cordon)
            }
            Some(seen)
                if seen.trouble.is_empty()
                    && seen.lacks_imex
                    && across_nodes.contains(&gpu.ordinal) =>
            {
                (seen.cordon.clone(), false)
            }
            Some(seen) => fault(&seen.trouble, &seen.cordon),
        };
        let nvlink_domain = found.and_then(|seen| seen.nvlink_domain.clone()).unwrap_or_default();
        v1::GpuTrouble { ordinal: gpu.ordinal, trouble, lets_tasks_finish, nvlink_domain }
    };
    v1::GpuHealth { gpus: gpus.iter().map(of).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gpu_that_is_no_longer_listed_is_in_trouble() {
        let gpu = |ordinal| Gpu {
            ordinal,
            uuid: format!("GPU-{ordinal}"),
            pci_bus_id: format!("0{ordinal}"),
            ..Gpu::default()
        };
        let mut gpus: Vec<Gpu> = (0..4).map(gpu).collect();
        gpus[3].fault = Some(crate::cause::GpuFault::Missing);
        let seen = |uuid: &str, trouble: &str| Seen {
            uuid: uuid.into(),
            trouble: trouble.into(),
            ..Seen::default()
        };
        let health = health(
            &gpus,
            &[seen("gpu-2", "XID 79"), seen("GPU-0", ""), seen("GPU-3", "")],
            &BTreeSet::new(),
        );
        let said: Vec<_> = health.gpus.iter().map(|gpu| gpu.trouble.as_str()).collect();
        let missing = |address| format!("no longer listed by the driver (PCI address {address})");
        assert_eq!(said, ["", &missing("01"), "XID 79", &missing("03")]);
    }

    #[test]
    fn a_failed_imex_domain_stops_only_jobs_that_span_nodes() {
        let gpus =
            [0, 1].map(|ordinal| Gpu { ordinal, uuid: format!("GPU-{ordinal}"), ..Gpu::default() });
        let seen = gpus.clone().map(|gpu| Seen {
            uuid: gpu.uuid,
            cordon: "IMEX".into(),
            lacks_imex: true,
            ..Seen::default()
        });
        let health = health(&gpus, &seen, &[1].into()).gpus;
        let said: Vec<_> =
            health.iter().map(|gpu| (&*gpu.trouble, gpu.lets_tasks_finish)).collect();
        assert_eq!(said, [("IMEX", true), ("IMEX", false)]);
    }
}
