//! Reconciles the desired state with the tasks that are running.
//!
//! Reconciliation is a pure function: it returns actions and modifies nothing. [`super::Core`] assumes that the actions
//! are performed.

use std::collections::{BTreeMap, BTreeSet};

use rowen_planted::{Bug, planted};

use super::{
    fence::{NO_GPU, Seen},
    outage::Deadline,
    task::{Desired, Epoch, LAUNCH_FAILED, Ordinal, Phase, StopAt, Task, TaskKey, Wanted},
};
use crate::{
    cause::{StopCause, StopKind},
    released::WITHOUT_LEADER,
};

/// A whole GPU, in thousandths.
const WHOLE_MILLI: u32 = 1_000;

/// The reason for stopping a task of an earlier incarnation that the leader does not list. The upper half of a term is
/// the leader's incarnation.
const RESTORED: &str = "the cluster was restored from a backup that does not contain this task";

/// Stop times that differ by at most this much are treated as equal. An order that is sent twice arrives with slightly
/// different times, and need not be forwarded to the shim again.
const SAME_STOP_MS: u64 = 20;

/// The observed state of the node, limited to the data that decisions need.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Observed {
    /// Running tasks, and ended tasks that have not been forgotten yet.
    pub tasks: BTreeMap<TaskKey, Task>,
    /// The highest owner epochs seen for each GPU.
    pub fence: BTreeMap<Ordinal, Seen>,
    /// When the node lease that a leader granted expires, on CLOCK_BOOTTIME. 0 if the node has never held a lease.
    pub lease_expires_ms: u64,
    /// The time to which witnesses have extended the lease. Running tasks continue, but none is launched.
    pub extended_ms: u64,
    /// The deadlines that passed while no leader was available, by allocation.
    pub overdue: BTreeMap<u64, Deadline>,
    /// GPUs that may still have processes or memory of a previous owner. No task starts on them.
    pub unclean: BTreeSet<Ordinal>,
    /// Whether the device files of the GPUs are uncertain. No task that can open a GPU starts.
    pub holds_gpus: bool,
    /// Whether the node waits for its first witnesses. No task starts, because an outage would stop it.
    pub awaits_witnesses: bool,
    /// The latest times for stopping the tasks of a guest that is leaving. No task starts.
    pub leaving: Option<StopAt>,
    /// The tasks of such a guest that have no requests left.
    pub drained: BTreeSet<TaskKey>,
}

impl Observed {
    /// When running tasks must stop.
    pub(super) fn expires_ms(&self) -> u64 {
        self.lease_expires_ms.max(self.extended_ms)
    }

    /// Whether a buyer can log in. If so, any process on the GPUs belongs to that buyer.
    pub(super) fn has_ssh(&self) -> bool {
        self.tasks.values().any(|task| task.is_ssh && task.lives())
    }

    /// Whether a task can start on these GPUs, given the current `users` of each.
    fn has_room(&self, users: &BTreeMap<Ordinal, u32>, wanted: &Wanted) -> bool {
        let is_free = |gpu| match users.get(gpu).copied().unwrap_or(0) {
            0 => !self.unclean.contains(gpu) || self.has_ssh(),
            // While other tasks use the GPU, the driver cannot identify the leftovers of a previous owner.
            milli => milli + used_milli(wanted.share_milli) <= WHOLE_MILLI,
        };
        planted(Bug::LaunchOnBusy) || wanted.gpus.iter().all(is_free)
    }

    /// The live tasks of a [`TaskKey::group`].
    pub(super) fn live_peers(&self, group: TaskKey) -> impl Iterator<Item = &Task> {
        let peers =
            self.tasks.iter().filter(move |(key, task)| key.group(task.peer_group) == group);
        peers.map(|(_, task)| task).filter(|task| task.lives())
    }

    /// Whether this task or a peer is alive, and can therefore open the task's GPUs.
    pub(super) fn has_live_peer(&self, key: &TaskKey) -> bool {
        self.live_peers(key.group(self.tasks[key].peer_group)).next().is_some()
    }
}

/// An action for the shell. The shell must perform actions in the order in which they are returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Write the term and the epochs to disk, and sync them before any later launch. If the agent restarted after a
    /// launch that the fence does not record, it could start an older owner while the newer one is running.
    Persist,
    /// Start the task.
    Launch(TaskKey),
    /// Order the task's shim to stop the task, or to stop it earlier than previously ordered.
    Stop(TaskKey, StopAt),
    /// The task will never run on this node. Report this final phase to the leader.
    Refuse(TaskKey, Phase),
}

/// Returns the actions to perform at `now`, on CLOCK_BOOTTIME. `desired` is `None` until a leader has sent a desired
/// state. Until then, running tasks continue for as long as the node lease is valid.
pub fn reconcile(desired: Option<&Desired>, observed: &Observed, now: u64) -> Vec<Action> {
    let fence = raised_fence(desired, observed);
    let mut actions = Vec::new();
    if fence != observed.fence {
        actions.push(Action::Persist);
    }
    for (key, task) in observed.tasks.iter().filter(|(_, task)| task.lives()) {
        actions.extend(stop(desired, observed, &fence, key, task, now));
    }
    let mut users = users(desired, observed);
    let blocked = blocked(desired, observed, &fence, &users);
    for (key, wanted) in desired.iter().flat_map(|desired| &desired.tasks) {
        if observed.tasks.contains_key(key) {
            continue; // The task is running, or has ended and must not run again.
        }
        let peer_waits = blocked.contains(&key.group(wanted.peer_group));
        let leaving = || Some(Phase::lost(&observed.leaving.as_ref()?.reason));
        let start = match refusal(&fence, key, wanted).or_else(leaving) {
            Some(phase) => Some(Action::Refuse(*key, phase)),
            None if peer_waits => None,
            None => start(observed, &mut users, key, wanted, now),
        };
        let raises_fence = wanted.gpus.is_empty() && matches!(start, Some(Action::Launch(_)));
        if raises_fence && actions.first() != Some(&Action::Persist) {
            actions.insert(0, Action::Persist);
        }
        actions.extend(start);
    }
    actions
}

/// The fence after the owners in `desired` have been recorded.
fn raised_fence(desired: Option<&Desired>, observed: &Observed) -> BTreeMap<Ordinal, Seen> {
    let mut fence = observed.fence.clone();
    for (key, wanted) in desired.iter().flat_map(|desired| &desired.tasks) {
        for gpu in &wanted.gpus {
            fence.entry(*gpu).or_default().see(key.epoch, wanted.share_milli > 0);
        }
    }
    fence
}

/// How much of each GPU is in use, in thousandths. While a task is in the desired state, only its share counts, even if
/// it is being stopped. Afterward, it counts as the whole GPU: the leader no longer tracks the task, so it cannot have
/// intended another task to share the GPU with it.
fn users(desired: Option<&Desired>, observed: &Observed) -> BTreeMap<Ordinal, u32> {
    let mut users = BTreeMap::new();
    for (key, task) in observed.tasks.iter().filter(|(_, task)| task.lives()) {
        let counted = desired.is_some_and(|desired| desired.tasks.contains_key(key));
        let known = counted || planted(Bug::ShareBesideStranger);
        let milli = if known { used_milli(task.share_milli) } else { WHOLE_MILLI };
        task.gpus.iter().for_each(|gpu| *users.entry(*gpu).or_default() += milli);
    }
    users
}

fn used_milli(share_milli: u32) -> u32 {
    if share_milli == 0 { WHOLE_MILLI } else { share_milli }
}

/// A GPU of `gpus` that has an owner newer than `epoch`.
fn superseded(
    fence: &BTreeMap<Ordinal, Seen>,
    gpus: &[Ordinal],
    share: bool,
    epoch: Epoch,
) -> Option<Ordinal> {
    if planted(Bug::DropEpochCheck) {
        return None;
    }
    let newer = |gpu: &Ordinal| fence.get(gpu).is_some_and(|seen| seen.supersedes(epoch, share));
    gpus.iter().copied().find(newer)
}

/// The groups in which a task waits for its GPUs. Its peers wait too, because a peer could open a GPU that still belongs
/// to the previous job.
fn blocked(
    desired: Option<&Desired>,
    observed: &Observed,
    fence: &BTreeMap<Ordinal, Seen>,
    users: &BTreeMap<Ordinal, u32>,
) -> Vec<TaskKey> {
    let wanted = desired.iter().flat_map(|desired| &desired.tasks);
    wanted
        .filter(|(key, _)| !observed.tasks.contains_key(key))
        .filter(|(key, task)| {
            !observed.has_room(users, task) && refusal(fence, key, task).is_none()
        })
        .map(|(key, task)| key.group(task.peer_group))
        .collect()
}

/// The final phase of a task that must never start on this node.
fn refusal(fence: &BTreeMap<Ordinal, Seen>, key: &TaskKey, wanted: &Wanted) -> Option<Phase> {
    if let Some(gpu) = superseded(fence, &wanted.gpus, wanted.share_milli > 0, key.epoch) {
        // A cluster that was restored from a backup may have no record that this task ran and had successors.
        return Some(Phase::lost(format!("GPU {} has a newer owner", gpu.0)));
    }
    if wanted.gpus.is_empty() && fence.get(&NO_GPU).is_some_and(|seen| seen.newest >= key.epoch) {
        return Some(Phase::lost("the task was already started on this node"));
    }
    // The task never started on this node, so do not launch it only to stop it.
    wanted.stop.as_ref().map(|_| Phase::exited(LAUNCH_FAILED, "stopped before it started"))
}

/// Returns the action that launches a task, or `None` if the task must wait.
fn start(
    observed: &Observed,
    users: &mut BTreeMap<Ordinal, u32>,
    key: &TaskKey,
    wanted: &Wanted,
    now: u64,
) -> Option<Action> {
    let shows_leftovers =
        wanted.is_ssh && observed.unclean.iter().any(|gpu| !users.contains_key(gpu));
    let until_ms =
        if planted(Bug::VouchLaunches) { observed.expires_ms() } else { observed.lease_expires_ms };
    let is_held = observed.awaits_witnesses
        || observed.holds_gpus && (wanted.is_ssh || !wanted.gpus.is_empty());
    if now >= until_ms || !observed.has_room(users, wanted) || shows_leftovers || is_held {
        return None;
    }
    let milli = used_milli(wanted.share_milli);
    wanted.gpus.iter().for_each(|gpu| *users.entry(*gpu).or_default() += milli);
    Some(Action::Launch(*key))
}

/// Returns the action that stops a live task, or that makes its pending stop earlier.
fn stop(
    desired: Option<&Desired>,
    observed: &Observed,
    fence: &BTreeMap<Ordinal, Seen>,
    key: &TaskKey,
    task: &Task,
    now: u64,
) -> Option<Action> {
    let on_notice = |from_ms: u64, kind: StopKind, reason: &str| StopAt {
        term_at_ms: from_ms,
        kill_at_ms: from_ms + task.notice_ms,
        reason: reason.to_string(),
        cause: kind.into(),
    };
    let mut order: Option<StopAt> = None;
    let mut add = |stop: StopAt| order = Some(earlier(order.take(), stop));
    if let Some(desired) = desired {
        match desired.tasks.get(key) {
            None if key.epoch.incarnation < desired.term >> 32 => {
                add(on_notice(now, StopKind::Preemption, RESTORED))
            }
            None => add(on_notice(now, StopKind::Other, "no longer assigned to this node")),
            Some(wanted) => {
                let grace_ms = wanted.stop_grace_ms.unwrap_or(task.notice_ms);
                let told = wanted.stop.as_ref().map(|stop| whole_notice(stop, grace_ms, now));
                told.into_iter().for_each(&mut add);
            }
        }
        if superseded(fence, &task.gpus, task.share_milli > 0, key.epoch).is_some() {
            add(on_notice(now, StopKind::Other, "its GPUs have a newer owner"));
        }
    }
    if let Some(stop) = observed.leaving.clone().filter(|_| !planted(Bug::GuestOverstays)) {
        add(if observed.drained.contains(key) { StopAt { term_at_ms: now, ..stop } } else { stop });
    }
    if let Some(Deadline { kind, reason, .. }) = observed.overdue.get(&key.allocation) {
        let stop = on_notice(now, *kind, &format!("{reason}{WITHOUT_LEADER}"));
        add(StopAt { cause: StopCause { is_leaderless: true, ..stop.cause }, ..stop });
    }
    let tolerance_ms = if planted(Bug::AgentIgnoresTolerance) { 0 } else { task.tolerance_ms };
    let until_ms = observed.expires_ms() + tolerance_ms;
    if now >= until_ms && !task.is_firm {
        // The shim counts from the same moment, whether or not the agent is running.
        let stop = on_notice(until_ms, StopKind::NodeFailure, "the node lease ran out");
        add(StopAt { kill_at_ms: until_ms + task.failure_notice_ms, ..stop });
    }
    let order = order?;
    match &task.stopping {
        Some(known) if !moves(known, &order) => None,
        known => Some(Action::Stop(*key, earlier(known.clone(), order))),
    }
}

/// Gives a task its full grace period, counted from when it can first receive the notice. The order may have been
/// delayed, for example by a leader change, so its deadline may already have passed.
fn whole_notice(stop: &StopAt, grace_ms: u64, now: u64) -> StopAt {
    if planted(Bug::EvictionWithoutNotice) {
        return stop.clone();
    }
    StopAt { kill_at_ms: stop.kill_at_ms.max(now + grace_ms), ..stop.clone() }
}

/// Merges two stop orders by taking the earlier SIGTERM and the earlier SIGKILL. The order with the earlier SIGKILL
/// supplies the reason and the cause.
fn earlier(known: Option<StopAt>, order: StopAt) -> StopAt {
    let Some(known) = known else { return order };
    let term_at_ms = known.term_at_ms.min(order.term_at_ms);
    let first = if order.kill_at_ms < known.kill_at_ms { order } else { known };
    StopAt { term_at_ms, ..first }
}

fn moves(known: &StopAt, order: &StopAt) -> bool {
    order.kill_at_ms + SAME_STOP_MS < known.kill_at_ms
        || order.term_at_ms + SAME_STOP_MS < known.term_at_ms
}
