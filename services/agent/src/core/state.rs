//! The state that the node keeps between decisions: terms, the desired state, the node lease, and changes that the
//! leader has not acknowledged yet.

use std::collections::{BTreeMap, BTreeSet};

use rowen_planted::{Bug, planted};

use super::{
    fence::{Fence, NO_GPU},
    outage::{Outage, Request, Saved},
    reconcile::{Action, Observed, reconcile},
    task::{Desired, Ordinal, Phase, StopAt, Task, TaskKey, Wanted},
};

/// The error for a message from a leader with an older term. The agent ignores such messages.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("term {got} is older than this node's latest term, {highest}")]
pub struct StaleTerm {
    /// The term of the message.
    pub got: u64,
    /// The highest term that this node has seen.
    pub highest: u64,
}

/// How long a task waits for its GPUs, in addition to the longest grace period of the tasks that use them. The task is
/// then reported as lost, because its gang occupies other nodes in the meantime.
const WAIT_MS: u64 = 60_000;

/// The maximum number of unacknowledged heartbeats that are tracked. Older heartbeats cannot renew the lease.
const HEARTBEATS_MAX: usize = 64;

/// The state on which the agent bases its decisions.
#[derive(Debug, Clone)]
pub struct Core {
    /// The node's state in the witness protocol.
    pub outage: Outage,
    term: u64,
    /// `None` until a leader has sent a desired state. Until then, running tasks continue.
    desired: Option<Desired>,
    observed: Observed,
    node_lease_ms: u64,
    heartbeat_seq: u64,
    /// The send time of each unacknowledged heartbeat, by sequence number. The node lease counts from that time.
    heartbeats: BTreeMap<u64, u64>,
    report_seq: u64,
    /// Tasks with a change that the leader has not acknowledged, each with the sequence number of the last report that
    /// included it. 0 if no report has included it yet.
    unacknowledged: BTreeMap<TaskKey, u64>,
    /// The time from which the resend interval counts.
    reported_ms: u64,
    /// Desired tasks whose GPUs are not free, each with the time at which it began to wait.
    waiting: BTreeMap<TaskKey, u64>,
    /// When the wait for the first witnesses ends. An agent waits only once.
    witnesses_due_ms: Option<u64>,
}

impl Core {
    /// Creates the state from the data that the agent finds at startup. After a reboot, all `tasks` have ended and
    /// `lease_expires_ms` is 0.
    pub fn new(fence: Fence, mut tasks: BTreeMap<TaskKey, Task>, lease_expires_ms: u64) -> Self {
        tasks.retain(|_, task| task.lives() || !planted(Bug::RestartForgetsExits));
        let unacknowledged = tasks.keys().map(|key| (*key, 0)).collect();
        let observed =
            Observed { tasks, fence: fence.epochs, lease_expires_ms, ..Observed::default() };
        Core {
            outage: Outage::default(),
            term: fence.term,
            desired: None,
            observed,
            node_lease_ms: 0,
            heartbeat_seq: 0,
            heartbeats: BTreeMap::new(),
            report_seq: 0,
            unacknowledged,
            reported_ms: 0,
            waiting: BTreeMap::new(),
            witnesses_due_ms: None,
        }
    }

    /// Continues the previous agent's part in the witness protocol. Its lease may have been an extension.
    pub fn resume(&mut self, saved: Saved, now: u64) {
        self.outage = Outage::resume(saved, now);
        self.observed.extended_ms = std::mem::take(&mut self.observed.lease_expires_ms);
    }

    /// The request to send to all witnesses now, if one is due. Pass it to [`Core::vouched`] once without a witness,
    /// because a node that has none needs no answer.
    pub fn ask(&mut self, now: u64) -> Option<Request> {
        // A node without live tasks asks too. Otherwise, it could be lost before it has reported how its tasks ended.
        (self.holds_lease(now) || planted(Bug::LateVouchExtends)).then_some(())?;
        self.outage.ask(self.observed.expires_ms(), now)
    }

    /// Counts the vouch of the witness at this position in the set. Returns the new expiry time of the node lease, if
    /// it has changed.
    pub fn vouched(&mut self, request: Request, witness: Option<usize>, now: u64) -> Option<u64> {
        (self.holds_lease(now) || planted(Bug::LateVouchExtends)).then_some(())?;
        let until_ms = self.outage.count(request, witness, now)?;
        (until_ms > self.observed.expires_ms()).then_some(())?;
        self.observed.extended_ms = until_ms;
        Some(until_ms)
    }

    /// The log index of the witness set to confirm in a heartbeat. The leader then disregards everything before that
    /// set, so no longer lease may remain, and no task from before a restore.
    pub fn confirmed_set(&self, now: u64) -> Option<u64> {
        let set = self.outage.saved_set()?;
        let desired = self.desired.as_ref().filter(|desired| desired.term == self.term)?;
        let is_stray = |(key, task): (&TaskKey, &Task)| {
            task.lives()
                && key.epoch.incarnation != set.incarnation
                && !desired.tasks.contains_key(key)
        };
        let is_covered = self.observed.expires_ms() <= now + self.node_lease_ms;
        (is_covered && !self.tasks().iter().any(is_stray)).then_some(set.index)
    }

    /// Records that a leader has accepted the agent. All unacknowledged changes will be sent again.
    pub fn welcome(&mut self, term: u64, node_lease_ms: u64) -> Result<(), StaleTerm> {
        self.see_term(term)?;
        self.node_lease_ms = node_lease_ms;
        // Heartbeats and reports are acknowledged only on the connection on which they were sent.
        self.heartbeats.clear();
        self.unacknowledged.values_mut().for_each(|sent| *sent = 0);
        // Desired states from an earlier connection can no longer arrive either. Also, a node that left the fabric and
        // returned restarts its generations at 0, in the same term.
        if let Some(desired) = &mut self.desired {
            desired.generation = 0;
        }
        Ok(())
    }

    /// Records that a heartbeat is being sent. Returns its sequence number and the generation to include in it.
    pub fn heartbeat(&mut self, now: u64) -> (u64, u64) {
        self.heartbeat_seq += 1;
        self.heartbeats.insert(self.heartbeat_seq, now);
        while self.heartbeats.len() > HEARTBEATS_MAX {
            self.heartbeats.pop_first();
        }
        (self.heartbeat_seq, self.generation())
    }

    /// Records that a quorum confirmed the leader after the leader received heartbeat `seq`. Returns the new expiry
    /// time of the node lease, if it has changed.
    pub fn heartbeat_ack(&mut self, seq: u64, term: u64) -> Result<Option<u64>, StaleTerm> {
        self.see_term(term)?;
        let Some(sent_ms) = self.heartbeats.get(&seq).copied() else { return Ok(None) };
        self.heartbeats.retain(|other, _| *other > seq);
        let expires_ms = sent_ms + self.node_lease_ms;
        if expires_ms <= self.observed.lease_expires_ms {
            return Ok(None);
        }
        self.observed.lease_expires_ms = expires_ms;
        Ok(Some(self.observed.expires_ms()))
    }

    /// Whether the node lease is valid. When it expires, the node's tasks are stopped.
    pub fn holds_lease(&self, now: u64) -> bool {
        now < self.observed.expires_ms()
    }

    /// Whether a step or a client may enter a task: its allocation and epoch must be current, and a leader must have
    /// granted the node lease.
    pub fn may_enter(&self, key: &TaskKey, now: u64) -> bool {
        self.desired.as_ref().is_some_and(|desired| desired.tasks.contains_key(key))
            && self
                .task(key)
                .is_some_and(|task| matches!(task.phase, Phase::Running | Phase::Ready))
            && now < self.observed.lease_expires_ms
    }

    /// Applies the leader's desired state, and returns whether it was accepted. Within a term, only a newer generation
    /// is accepted, because a delayed older generation would restart tasks that have since ended.
    pub fn desire(&mut self, desired: Desired) -> Result<bool, StaleTerm> {
        let known_term = self.desired.as_ref().map(|known| known.term);
        self.see_term(desired.term)?;
        let late = known_term == Some(desired.term) && desired.generation <= self.generation();
        if late && !planted(Bug::DropEpochCheck) {
            return Ok(false);
        }
        // A task that has ended never runs again. If it is still desired, its exit is reported again.
        for (key, task) in &mut self.observed.tasks {
            let Some(wanted) = desired.tasks.get(key).filter(|_| !task.lives()) else { continue };
            self.unacknowledged.entry(*key).or_insert(0);
            task.phase = task.ended_for(wanted, task.phase.clone());
        }
        self.desired = Some(desired);
        self.forget();
        Ok(true)
    }

    /// Launches no task until the node has witnesses, or until one heartbeat timeout has passed.
    pub fn await_witnesses(&mut self, now: u64) {
        self.witnesses_due_ms.get_or_insert(now + self.node_lease_ms);
    }

    /// Returns the actions to perform now, and records them as performed. A second call does not repeat them.
    pub fn reconcile(&mut self, now: u64) -> Vec<Action> {
        self.observed.awaits_witnesses =
            self.outage.set().is_none() && self.witnesses_due_ms.is_some_and(|due_ms| now < due_ms);
        let overdue = self.outage.overdue(now);
        self.observed.overdue = overdue.map(|one| (one.allocation, one.clone())).collect();
        let actions = reconcile(self.desired.as_ref(), &self.observed, now);
        for action in &actions {
            self.note(action);
        }
        self.give_up(now);
        actions
    }

    /// Marks tasks as lost if they have waited too long for their GPUs (see [`WAIT_MS`]), so that the leader places
    /// them elsewhere. Time without a node lease does not count, because no task can be launched then.
    fn give_up(&mut self, now: u64) {
        let wanted = self.desired.iter().flat_map(|desired| &desired.tasks);
        let new: BTreeMap<TaskKey, &Wanted> = wanted
            .filter(|(key, _)| !self.observed.tasks.contains_key(key))
            .map(|(key, wanted)| (*key, wanted))
            .collect();
        let held = now < self.observed.lease_expires_ms && !self.observed.awaits_witnesses;
        self.waiting.retain(|key, _| held && new.contains_key(key));
        let mut late = Vec::new();
        for key in new.keys().copied().filter(|_| held) {
            let since = *self.waiting.entry(key).or_insert(now);
            let users = self.observed.tasks.values().filter(|task| task.lives());
            let group = key.group(new[&key].peer_group);
            let peers = new.iter().filter(|(other, task)| other.group(task.peer_group) == group);
            let needed: Vec<&Ordinal> = peers.flat_map(|(_, wanted)| &wanted.gpus).collect();
            let users = users.filter(|task| task.gpus.iter().any(|gpu| needed.contains(&gpu)));
            let notice_ms = users.map(|task| task.notice_ms).max().unwrap_or(0);
            if now >= since.saturating_add(WAIT_MS).saturating_add(notice_ms) {
                late.push(key);
            }
        }
        for key in late {
            self.note_new(key, Phase::lost("a previous task did not release the GPUs"));
            self.unacknowledged.insert(key, 0);
        }
    }

    fn note(&mut self, action: &Action) {
        match action {
            Action::Persist => self.raise_fence(),
            Action::Launch(key) => {
                self.note_new(*key, Phase::Starting);
                if self.observed.tasks[key].gpus.is_empty() {
                    self.observed.fence.entry(NO_GPU).or_default().see(key.epoch, false);
                }
            }
            Action::Refuse(key, phase) => {
                self.note_new(*key, phase.clone());
                self.unacknowledged.insert(*key, 0);
            }
            Action::Stop(key, stop) => {
                if let Some(task) = self.observed.tasks.get_mut(key) {
                    task.stopping = Some(stop.clone());
                    if planted(Bug::ExitToldEarly) {
                        task.phase = Phase::exited(143, "");
                        self.unacknowledged.insert(*key, 0);
                    }
                }
            }
        }
    }

    fn note_new(&mut self, key: TaskKey, phase: Phase) {
        let wanted = self.desired.as_ref().and_then(|desired| desired.tasks.get(&key));
        let wanted = wanted.expect("only desired tasks are launched or refused");
        let task = Task {
            gpus: wanted.gpus.clone(),
            share_milli: wanted.share_milli,
            notice_ms: wanted.notice_ms,
            failure_notice_ms: wanted.failure_notice_ms,
            tolerance_ms: wanted.tolerance_ms,
            is_firm: wanted.is_firm,
            is_ssh: wanted.is_ssh,
            peer_group: wanted.peer_group,
            phase,
            stopping: None,
            port: 0,
        };
        self.observed.tasks.insert(key, task);
    }

    fn raise_fence(&mut self) {
        for (key, wanted) in self.desired.iter().flat_map(|desired| &desired.tasks) {
            for gpu in &wanted.gpus {
                let seen = self.observed.fence.entry(*gpu).or_default();
                seen.see(key.epoch, wanted.share_milli > 0);
            }
        }
    }

    /// Records a task's new phase. Updates that arrive after the task has ended are ignored.
    pub fn observe(&mut self, key: TaskKey, phase: Phase) {
        let Some(task) = self.observed.tasks.get_mut(&key) else { return };
        let back = matches!((&task.phase, &phase), (Phase::Ready, Phase::Running));
        if !task.lives() || task.phase == phase || back {
            return;
        }
        let wanted = self.desired.as_ref().and_then(|desired| desired.tasks.get(&key));
        task.phase = match wanted {
            Some(wanted) => task.ended_for(wanted, phase),
            None => phase,
        };
        self.unacknowledged.insert(key, 0);
    }

    /// Reports a live task again, because reported data other than its phase has changed.
    pub fn report_again(&mut self, key: TaskKey) {
        if self.task(&key).is_some_and(Task::lives) {
            self.unacknowledged.insert(key, 0);
        }
    }

    /// Marks GPUs that may have leftovers of a previous task. No task starts on them until [`Core::clean`] is called,
    /// so pass only GPUs that the caller can check through the driver.
    pub fn suspect(&mut self, gpus: impl IntoIterator<Item = Ordinal>) {
        self.observed.unclean.extend(gpus);
    }

    /// Stops all tasks, and refuses new ones. An instance whose port `is_drained` receives SIGTERM at once.
    pub(super) fn leave(&mut self, stop: StopAt, is_drained: impl Fn(u16) -> bool) {
        let serving =
            self.observed.tasks.iter().filter(|(key, task)| task.lives() && key.rank == 0);
        self.observed.drained =
            serving.filter(|(_, task)| is_drained(task.port)).map(|(key, _)| *key).collect();
        self.observed.leaving = Some(stop);
    }

    /// Whether the leader has acknowledged every change.
    pub(super) fn is_reported(&self) -> bool {
        self.unacknowledged.is_empty()
    }

    /// Delays or allows the launch of every task that can open a GPU.
    pub fn hold_gpus(&mut self, is_held: bool) {
        self.observed.holds_gpus = is_held;
    }

    /// Records that the driver reports no leftovers on this GPU.
    pub fn clean(&mut self, gpu: Ordinal) {
        self.observed.unclean.remove(&gpu);
    }

    /// The GPUs to check through the driver: those that may have leftovers, and that no task uses. The GPU of a worker
    /// that has exited is still in use while a peer is alive, because the peer may have its memory mapped.
    pub fn suspected(&self) -> Vec<Ordinal> {
        if self.observed.unclean.is_empty() || self.observed.has_ssh() {
            return Vec::new();
        }
        let open = self.observed.tasks.iter().filter(|(key, _)| self.observed.has_live_peer(key));
        let used: BTreeSet<&Ordinal> = open.flat_map(|(_, task)| &task.gpus).collect();
        self.observed.unclean.iter().filter(|gpu| !used.contains(gpu)).copied().collect()
    }

    /// The GPUs that a task may open: its own, and those of its live peers on this node.
    pub fn job_gpus(&self, key: &TaskKey) -> BTreeSet<Ordinal> {
        let group = key.group(self.task(key).and_then(|task| task.peer_group));
        self.observed.live_peers(group).flat_map(|task| task.gpus.iter().copied()).collect()
    }

    /// Whether any task of a [`TaskKey::group`] is alive.
    pub fn group_lives(&self, group: TaskKey) -> bool {
        self.observed.live_peers(group).next().is_some()
    }

    /// Records the port on which an instance serves, for the instance's reports.
    pub fn observe_port(&mut self, key: TaskKey, port: u16) {
        if let Some(task) = self.observed.tasks.get_mut(&key) {
            task.port = port;
        }
    }

    /// Returns the next report, if one is due. It contains changes that were never sent and, after `resend_ms`, changes
    /// that were not acknowledged. The `Starting` phase is not reported. The exit of a task that was ordered to stop is
    /// reported only after the leader has sent its desired state, because a cluster that was restored from a backup may
    /// have no record of the stop.
    pub fn report(&mut self, now: u64, resend_ms: u64) -> Option<(u64, Vec<TaskKey>)> {
        let again = now >= self.reported_ms + resend_ms;
        let is_led = self.desired.as_ref().is_some_and(|desired| desired.term == self.term);
        let can_say = |task: &Task| match task.phase {
            Phase::Starting => false,
            Phase::Exited { .. } => is_led || task.stopping.is_none(),
            _ => true,
        };
        let due = |key: &TaskKey, sent: u64| {
            (sent == 0 || again) && self.observed.tasks.get(key).is_some_and(can_say)
        };
        let unacknowledged = self.unacknowledged.iter();
        let keys: Vec<TaskKey> =
            unacknowledged.filter(|(key, sent)| due(key, **sent)).map(|(key, _)| *key).collect();
        if keys.is_empty() {
            return None;
        }
        self.report_seq += 1;
        // Sending a new change must not postpone the resend of older changes.
        if again || self.unacknowledged.values().all(|sent| *sent == 0) {
            self.reported_ms = now;
        }
        for key in &keys {
            self.unacknowledged.insert(*key, self.report_seq);
        }
        Some((self.report_seq, keys))
    }

    /// Records that report `seq` is in the leader's log. Returns the tasks whose exits this acknowledges.
    pub fn report_ack(&mut self, seq: u64) -> Vec<TaskKey> {
        let acked = |sent: &u64| *sent == seq && seq != 0;
        let keys: Vec<TaskKey> = self
            .unacknowledged
            .iter()
            .filter(|(_, sent)| acked(sent))
            .map(|(key, _)| *key)
            .collect();
        self.unacknowledged.retain(|_, sent| !acked(sent));
        let exited = keys
            .into_iter()
            .filter(|key| self.task(key).is_some_and(|task| !task.lives()))
            .collect();
        self.forget();
        exited
    }

    /// Records that the leader acknowledged this task's exit before the agent restarted.
    pub fn acknowledged(&mut self, key: TaskKey) {
        self.unacknowledged.remove(&key);
    }

    /// Removes ended tasks once the leader has acknowledged their exits and dropped them from the desired state.
    fn forget(&mut self) {
        let Some(desired) = &self.desired else { return };
        if planted(Bug::ExitsPileUp) {
            return;
        }
        let observed = &self.observed;
        let is_needed = |key: &TaskKey, task: &Task| {
            // `suspected` needs the task for as long as a peer delays the check of its GPUs.
            let is_unchecked = task.gpus.iter().any(|gpu| observed.unclean.contains(gpu));
            task.lives()
                || self.unacknowledged.contains_key(key)
                || desired.tasks.contains_key(key)
                || is_unchecked && observed.has_live_peer(key)
        };
        let done = observed.tasks.iter().filter(|(key, task)| !is_needed(key, task));
        for key in done.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.observed.tasks.remove(&key);
        }
    }

    fn see_term(&mut self, term: u64) -> Result<(), StaleTerm> {
        if term < self.term {
            return Err(StaleTerm { got: term, highest: self.term });
        }
        self.term = term;
        Ok(())
    }

    /// The generation of the current desired state.
    pub fn generation(&self) -> u64 {
        self.desired.as_ref().map_or(0, |desired| desired.generation)
    }

    /// The highest term that this node has seen.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// The data to write to disk for [`Action::Persist`].
    pub fn fence(&self) -> Fence {
        Fence { term: self.term, epochs: self.observed.fence.clone() }
    }

    /// When the node lease expires, on CLOCK_BOOTTIME.
    pub fn lease_expires_ms(&self) -> u64 {
        self.observed.expires_ms()
    }

    /// The observed state of a task.
    pub fn task(&self, key: &TaskKey) -> Option<&Task> {
        self.observed.tasks.get(key)
    }

    /// The observed state of all tasks.
    pub fn tasks(&self) -> &BTreeMap<TaskKey, Task> {
        &self.observed.tasks
    }
}
