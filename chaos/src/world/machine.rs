//! A simulated machine: its clock, disk and task shims, and an agent that runs the production `rowen_agent::core`. A
//! machine acts only on the messages it receives and has no access to the Raft log.

mod health;
mod outage;
mod progress;
mod reports;
mod shims;
mod steps;
mod visits;

use std::collections::{BTreeMap, BTreeSet};

use rowen_agent::{
    core::{Action, Core, Desired, Fence, Phase, Saved, StepKey, Steps, StopAt, TaskKey},
    stream::patience_ms,
    wire,
};
use rowen_state::{
    model::{GpuMask, NodeId},
    scheduler::nodes::Owner,
};

pub(crate) use self::{
    health::{Health, MOUNT_CHECK},
    outage::Record,
    visits::Visits,
};
use self::{
    reports::report,
    shims::{found, wanted},
};
use crate::{
    checks::invariant::Invariant,
    report::timeline::Lane,
    workload::{
        deploys::{Answers, TYPO},
        logs::Logs,
        outages::ENDLESS,
    },
    world::{
        context::Context,
        message::{DesiredTask, Event, MachineAt, ToAgent, ToLeader},
        setup::{Life, Timing},
    },
};

/// The interval at which the agent checks its timers.
const TURN_MS: u64 = 500;
/// The agent resends an unacknowledged report after this time, as the production agent does.
const RESEND_MS: u64 = 1_000;
/// The agent abandons a new stream if the leader does not respond within this time, as the production agent does.
const CONNECT_MS: u64 = 2_000;
/// The percentage of desired states that are delivered twice.
const AGAIN_PERCENT: u64 = 4;

/// A simulated machine with GPUs.
#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) at: MachineAt,
    pub(crate) node: NodeId,
    pub(crate) gpus: u32,
    pub(crate) link: Link,
    pub(crate) powered: bool,
    pub(crate) agent: Option<Agent>,
    /// `None` unless the machine is a guest.
    pub(crate) visits: Option<Visits>,
    slurm_job: Option<visits::SlurmJob>,
    pub(crate) record: Record,
    /// The GPUs that the driver does not list.
    pub(crate) sick: GpuMask,
    pub(crate) health: Health,
    /// Launches wait for the agent's disk until this time.
    pub(crate) disk_stalled_until_ms: u64,
    /// The agent is frozen until this time.
    pub(crate) frozen_until_ms: u64,
    /// The whole machine, except its clock, is suspended until this time. 0 if it is not suspended.
    pub(crate) frozen_ms: u64,
    /// The clock's drift in parts per million. A positive value means that the clock runs fast.
    drift_ppm: i64,
    boot: u32,
    booted_ms: u64,
    lives: u64,
    disk: Disk,
    shims: BTreeMap<TaskKey, Shim>,
    /// The output of the machine's tasks.
    pub(crate) logs: Logs,
}

/// Which directions of the link work. A stream needs both.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) up: bool,
    pub(crate) down: bool,
    /// Whether a cut affects only the route to the replicas, so that other machines remain reachable.
    pub(crate) keeps_peers: bool,
    /// The arrival time of the last message in each direction. Later messages arrive after it, because streams are
    /// ordered.
    up_last_ms: u64,
    down_last_ms: u64,
}

/// The files that outlive an agent process. The fence and the cache also survive a power cut.
#[derive(Debug, Default)]
struct Disk {
    fence: Fence,
    lease_ms: u64,
    witnesses: Saved,
    acked: BTreeSet<TaskKey>,
    /// The keys of the node's cached files.
    cached: BTreeSet<u128>,
}

/// A running agent.
#[derive(Debug)]
pub(crate) struct Agent {
    pub(crate) life: u64,
    pub(crate) session: Option<u64>,
    /// The leader's address, from a replica's redirect.
    pub(crate) go_to: Option<String>,
    /// Increases with each connection, so that the agent tries the replicas in turn.
    pub(crate) tried: usize,
    /// When the agent last connected or received a message.
    heard_ms: u64,
    core: Core,
    steps: Steps,
    checks: health::Checks,
    /// The running steps that the agent is waiting for.
    followed: BTreeSet<StepKey>,
    welcomed: bool,
    /// The heartbeat interval that the leader has requested.
    heartbeat_ms: u64,
    /// How long the agent waits for a message before it looks for another leader.
    patience_ms: u64,
    heartbeat_at_ms: u64,
    /// The latest desired state of each task, including the fields that `core` does not use.
    told: BTreeMap<TaskKey, DesiredTask>,
    /// Whether each instance has passed its last probe.
    probed: BTreeMap<TaskKey, bool>,
}

/// A task's processes and their shim.
#[derive(Debug)]
struct Shim {
    owner: Owner,
    gpus: GpuMask,
    share_milli: u32,
    notice_ms: u64,
    failure_notice_ms: u64,
    /// The grace period that the task is owed, if it is stopping after a failure.
    failure_grace_ms: Option<u64>,
    tolerance_ms: u64,
    peer_group: Option<u64>,
    phase: Phase,
    /// When the processes start. `life` determines how they exit.
    up_at_ms: u64,
    life: Life,
    /// Whether a stalled disk has delayed the launch, which a stop order then cancels.
    is_blocked: bool,
    /// `None` if the task has no probe.
    answers: Option<Answers>,
    /// `None` if the job has no progress deadline.
    progress: Option<progress::Progress>,
    dies_at_ms: u64,
    code: i32,
    /// The processes are blocked in the driver until this time, and even SIGKILL cannot terminate them.
    stuck_until_ms: u64,
    /// Whether a fault has suspended the processes or blocked them in a driver, so that they may exit late.
    is_excused: bool,
    stop: Option<StopAt>,
    /// The true time of the decision to stop the task, at which its grace period starts.
    ordered_ms: u64,
    terminated: bool,
    killed: bool,
    /// `losing` is set when the node lease has expired. `lost` is set if SIGTERM was sent for that reason, so that the
    /// task counts as lost instead of failed.
    losing: bool,
    lost: bool,
    wake_ms: u64,
}

impl Machine {
    pub(crate) fn new(at: MachineAt, node: NodeId, gpus: u32, drift_ppm: i64) -> Machine {
        Machine {
            at,
            node,
            gpus,
            link: Link { up: true, down: true, keeps_peers: false, up_last_ms: 0, down_last_ms: 0 },
            powered: true,
            agent: None,
            visits: None,
            slurm_job: None,
            record: Record::default(),
            sick: GpuMask::default(),
            health: Health::default(),
            disk_stalled_until_ms: 0,
            frozen_until_ms: 0,
            frozen_ms: 0,
            drift_ppm,
            boot: 1,
            booted_ms: 0,
            lives: 0,
            disk: Disk::default(),
            shims: BTreeMap::new(),
            logs: Logs::default(),
        }
    }

    /// The machine's CLOCK_BOOTTIME.
    fn local_ms(&self, true_ms: u64) -> u64 {
        let elapsed = i128::from(true_ms - self.booted_ms);
        let drifted = elapsed + elapsed * i128::from(self.drift_ppm) / 1_000_000;
        u64::try_from(drifted).expect("the clock drift is small")
    }

    /// Returns the earliest true time at which the machine's clock has reached `local_ms`.
    fn true_ms(&self, local_ms: u64) -> u64 {
        let local = i128::from(local_ms.min(1 << 50));
        let elapsed = local * 1_000_000 / (1_000_000 + i128::from(self.drift_ppm));
        self.booted_ms + u64::try_from(elapsed).expect("times are positive") + 2
    }

    /// The tasks that are running or starting.
    pub(crate) fn living(&self) -> BTreeSet<TaskKey> {
        self.shims.iter().filter(|(_, shim)| !shim.phase.ended()).map(|(key, _)| *key).collect()
    }

    /// The running tasks whose processes have not been suspended or blocked by a fault.
    pub(crate) fn responsive(&self) -> impl Iterator<Item = TaskKey> {
        let shims = self.shims.iter().filter(|(_, shim)| shim.phase == Phase::Running);
        shims.filter(|(_, shim)| !shim.is_excused).map(|(key, _)| *key)
    }

    /// Suspends everything on the machine except its clock.
    pub(crate) fn freeze(&mut self, until_ms: u64, context: &mut Context) {
        self.frozen_ms = self.frozen_ms.max(until_ms);
        for (key, shim) in self.shims.iter_mut().filter(|(_, shim)| shim.phase == Phase::Running) {
            shim.is_excused = true;
            context.journal.excuse(self.at, *key, shim.owner);
        }
    }

    /// Whether any running task has a share of a GPU.
    pub(crate) fn shares_gpus(&self) -> bool {
        self.shims.values().any(|shim| shim.phase == Phase::Running && shim.share_milli > 0)
    }

    /// Blocks all running tasks in a driver, so that they cannot exit before this time.
    pub(crate) fn hang_tasks(&mut self, until_ms: u64, context: &mut Context) {
        for (key, shim) in self.shims.iter_mut().filter(|(_, shim)| shim.phase == Phase::Running) {
            shim.stuck_until_ms = shim.stuck_until_ms.max(until_ms);
            shim.is_excused = true;
            context.journal.excuse(self.at, *key, shim.owner);
        }
    }

    /// Makes the tasks of an allocation ignore SIGTERM, as workers do that wait in a collective operation.
    pub(crate) fn ignore_sigterm(&mut self, allocation: u64) {
        let shims = self.shims.iter_mut().filter(|(key, _)| key.allocation == allocation);
        shims.for_each(|(_, shim)| shim.life.on_term = None);
    }

    /// The number of finished tasks that the agent retains although they are acknowledged and no longer desired.
    pub(crate) fn leftovers(&self) -> usize {
        let Some(agent) = &self.agent else { return 0 };
        let over = agent.core.tasks().iter().filter(|(key, task)| {
            !task.lives() && self.disk.acked.contains(key) && !agent.told.contains_key(key)
        });
        over.count()
    }

    /// Kills the agent. The shims keep running, except on a guest.
    pub(crate) fn kill_agent(&mut self, context: &mut Context) {
        self.stop_loop(context);
        if self.slurm_job.take().is_some() {
            self.frozen_until_ms = 0;
            self.lose_tasks(context);
        }
    }

    /// Stops the agent's main loop, which does not end a guest's visit.
    pub(crate) fn stop_loop(&mut self, context: &mut Context) {
        context.timeline.end(Lane::Agent(self.at), context.now_ms);
        self.logs.hang_up();
        if let Some(session) = self.agent.take().and_then(|agent| agent.session) {
            self.close(session, context);
        }
    }

    /// Notifies the replica that a stream is closed. If the link is cut, the replica detects that only by its
    /// keepalive.
    fn close(&self, session: u64, context: &mut Context) {
        let heard = self.link.up && self.powered;
        let in_ms =
            if heard { context.rng.between(1, 30) } else { context.rng.between(10_000, 20_000) };
        context.later(in_ms, Event::Closed { session });
    }

    /// Records that the machine has just booted.
    pub(crate) fn booted(&mut self, context: &Context) {
        self.booted_ms = context.now_ms - 10;
    }

    /// Cuts the power, which terminates all processes at once. The results of finished tasks remain on disk.
    pub(crate) fn power_off(&mut self, context: &mut Context) {
        self.powered = false;
        self.kill_agent(context);
        self.frozen_ms = 0;
        self.frozen_until_ms = 0;
        self.lose_tasks(context);
        self.disk.acked.clear();
    }

    fn lose_tasks(&mut self, context: &mut Context) {
        let keys: Vec<TaskKey> = self.living().into_iter().collect();
        for key in keys {
            self.shims.entry(key).and_modify(|shim| shim.lost = true);
            self.exit(key, 137, context);
            // Only a task's result is synced, so the directory of a running task may not survive.
            if context.rng.chance(70) {
                self.shims.remove(&key);
            }
        }
    }

    pub(crate) fn power_on(&mut self, context: &mut Context) {
        self.powered = true;
        self.booted(context);
        self.change_boot_id();
    }

    fn change_boot_id(&mut self) {
        self.boot += 1;
        (self.disk.lease_ms, self.disk.witnesses) = Default::default();
        self.record = self.record.after_reboot();
    }

    /// Starts the agent, which adopts the existing tasks.
    pub(crate) fn start_agent(&mut self, context: &mut Context) {
        let has_left = self.visits == Some(Visits::Over) && self.slurm_job.is_none();
        if !self.powered || self.agent.is_some() || has_left {
            return;
        }
        self.begin_visit(context);
        self.lives += 1;
        let tasks = self.shims.iter().map(|(key, shim)| (*key, found(shim))).collect();
        let mut core = Core::new(self.disk.fence.clone(), tasks, self.disk.lease_ms);
        core.resume(self.disk.witnesses.clone(), self.local_ms(context.now_ms));
        self.record.is_rejected = false;
        self.disk.acked.iter().for_each(|key| core.acknowledged(*key));
        context.timeline.begin(Lane::Agent(self.at), "agent".into(), context.now_ms);
        self.agent = Some(Agent {
            life: self.lives,
            session: None,
            go_to: None,
            tried: self.at,
            heard_ms: 0,
            core,
            steps: Steps::default(),
            checks: health::Checks::default(),
            followed: BTreeSet::new(),
            welcomed: false,
            heartbeat_ms: 0,
            patience_ms: 0,
            heartbeat_at_ms: 0,
            told: BTreeMap::new(),
            probed: BTreeMap::new(),
        });
        context.later(1, Event::Connect { machine: self.at, life: self.lives });
        context.later(TURN_MS, Event::Turn { machine: self.at, life: self.lives });
    }

    /// Sends the agent's hello on a new stream.
    pub(crate) fn hello(&mut self, session: u64, context: &mut Context) {
        let said_ms = self.local_ms(context.now_ms).max(1);
        let healthy = GpuMask::first(self.gpus).without(self.sick);
        let Some(agent) = &mut self.agent else { return };
        (agent.session, agent.welcomed) = (Some(session), false);
        agent.heard_ms = said_ms;
        let node = self.node;
        let tasks = agent.core.tasks().iter();
        let hello = ToLeader::Hello {
            term: agent.core.term(),
            boot: self.boot,
            said_ms,
            cluster_ms: agent.core.outage.cluster_ms(said_ms),
            healthy,
            tasks: tasks
                .map(|(key, task)| {
                    agent.with_probe(report(node, *key, &task.at_hello()), *key, &self.disk)
                })
                .collect(),
        };
        self.send(session, hello, context);
    }

    /// Reports the health of the GPUs, if the agent is connected to the leader.
    pub(crate) fn say_health(&mut self, context: &mut Context) {
        let sick = self.sick;
        let welcomed = self.agent.as_ref().filter(|agent| agent.welcomed);
        if let Some(session) = welcomed.and_then(|agent| agent.session) {
            self.send(session, ToLeader::GpuHealth { sick }, context);
        }
    }

    /// Handles a broken stream by looking for the leader again.
    pub(crate) fn hangup(&mut self, session: u64, context: &mut Context) {
        let in_ms = context.rng.between(50, 1_000);
        self.leave(session, in_ms, context);
    }

    /// Closes the stream, and reconnects after `in_ms`.
    fn leave(&mut self, session: u64, in_ms: u64, context: &mut Context) {
        let Some(agent) = self.agent.as_mut().filter(|agent| agent.session == Some(session)) else {
            return;
        };
        (agent.session, agent.welcomed) = (None, false);
        let life = agent.life;
        self.logs.hang_up();
        self.close(session, context);
        context.later(in_ms, Event::Connect { machine: self.at, life });
    }

    /// Handles a message from the leader.
    pub(crate) fn hear(
        &mut self,
        session: u64,
        message: ToAgent,
        timing: &Timing,
        context: &mut Context,
    ) {
        let local_ms = self.local_ms(context.now_ms);
        let Some(agent) = self.agent.as_mut().filter(|agent| agent.session == Some(session)) else {
            return;
        };
        agent.heard_ms = local_ms;
        let stale = match message {
            ToAgent::Refused { leader, retry_after_ms, until_mended } => {
                if until_mended {
                    agent.core.outage.rejected();
                    self.record.is_rejected = true;
                }
                agent.go_to = Some(leader).filter(|leader| !leader.is_empty());
                return match retry_after_ms {
                    0 => self.hangup(session, context),
                    // The agent must not reconnect earlier, because the leader has reserved that time for it.
                    least_ms => {
                        let in_ms = context.rng.between(least_ms, least_ms + least_ms / 10);
                        self.leave(session, in_ms, context);
                    }
                };
            }
            ToAgent::ReadLog { read, writer, follow } => {
                self.logs.read(read, writer, follow);
                None
            }
            ToAgent::StopLog { read } => {
                self.logs.stop(read);
                None
            }
            ToAgent::Checks(checks) => {
                agent.checks.want(checks, context);
                None
            }
            ToAgent::CheckAck(seq) => {
                agent.checks.acknowledged(seq);
                None
            }
            ToAgent::Departed => {
                self.slurm_job.iter_mut().for_each(|job| job.has_departed = true);
                None
            }
            ToAgent::Briefing(briefing) => {
                agent.core.outage.brief(wire::briefing(briefing));
                None
            }
            ToAgent::Welcome(welcome) => {
                let rowen_api::v1::Welcome { term, node_lease_ms, heartbeat_ms, .. } = welcome;
                let done = agent.core.welcome(term, node_lease_ms);
                if done.is_ok() {
                    wire::welcome_witnesses(&mut agent.core, &welcome);
                    self.record.welcomed(node_lease_ms);
                }
                agent.welcomed = done.is_ok();
                agent.heartbeat_ms = heartbeat_ms;
                agent.patience_ms = patience_ms(heartbeat_ms, node_lease_ms);
                agent.heartbeat_at_ms = 0;
                done.err()
            }
            ToAgent::HeartbeatAck(ack) => match agent.core.heartbeat_ack(ack.seq, ack.term) {
                Ok(expires_ms) => {
                    wire::acknowledged(&mut agent.core, &ack, local_ms);
                    self.record.answered(ack.seq);
                    self.disk.lease_ms = expires_ms.unwrap_or(self.disk.lease_ms);
                    None
                }
                Err(stale) => Some(stale),
            },
            ToAgent::ReportAck { seq } => {
                self.disk.acked.extend(agent.core.report_ack(seq));
                None
            }
            ToAgent::Desired { generation, term, awaits_witnesses, tasks, steps } => {
                if awaits_witnesses {
                    agent.core.await_witnesses(local_ms);
                }
                let wanted = tasks.iter().map(|task| (task.key, wanted(task, local_ms))).collect();
                match agent.core.desire(Desired { generation, term, tasks: wanted }) {
                    Ok(taken) => {
                        if taken {
                            agent.steps.want(steps);
                            agent.told = tasks.into_iter().map(|task| (task.key, task)).collect();
                        }
                        None
                    }
                    Err(stale) => Some(stale),
                }
            }
        };
        if stale.is_some() {
            self.hangup(session, context);
        }
        self.turn(timing, context);
    }

    /// Passes a task's phase from its shim to the agent.
    pub(crate) fn news(&mut self, key: TaskKey, timing: &Timing, context: &mut Context) {
        let (Some(agent), Some(shim)) = (&mut self.agent, self.shims.get(&key)) else { return };
        agent.core.observe(key, shim.phase.clone());
        self.turn(timing, context);
    }

    /// Reconciles the agent's tasks and sends its messages. This runs after every event that concerns the agent.
    pub(crate) fn turn(&mut self, timing: &Timing, context: &mut Context) {
        let local_ms = self.local_ms(context.now_ms);
        self.outlast(context);
        self.advance_visit(local_ms);
        let Some(agent) = &mut self.agent else { return };
        agent.probe(&self.shims, context.now_ms);
        let actions = agent.core.reconcile(local_ms);
        // The fence, including a new term, is on disk before any launch, as `Action::Persist` requires.
        self.disk.fence = agent.core.fence();
        for action in actions {
            match action {
                Action::Persist => {}
                Action::Launch(key) => self.launch(key, timing, context),
                Action::Stop(key, stop) => self.stop(key, stop, timing, context),
                Action::Refuse(key, phase) => {
                    context
                        .note(format_args!("m{} refuses {}: {phase:?}", self.at, key.allocation));
                }
            }
        }
        self.run_steps(context);
        self.run_checks(context);
        self.tell(local_ms, context);
        self.forget();
        self.lose_patience(local_ms, context);
        self.depart(local_ms, context);
    }

    /// Disconnects from a replica that has not sent a message for too long.
    fn lose_patience(&mut self, local_ms: u64, context: &mut Context) {
        let Some(agent) = &self.agent else { return };
        let patience_ms = if agent.welcomed { agent.patience_ms } else { CONNECT_MS };
        if let Some(session) = agent.session
            && local_ms > agent.heard_ms + patience_ms
        {
            self.hangup(session, context);
        }
    }

    fn launch(&mut self, key: TaskKey, timing: &Timing, context: &mut Context) {
        let agent = self.agent.as_ref().expect("the core has just made a decision");
        let told = agent.told.get(&key).expect("only desired tasks are launched").clone();
        if told.share_milli > 0 {
            // The leader must list all other tasks on this GPU. A task that it no longer lists must have exited.
            let others = context.journal.all_on(self.at, told.gpus);
            let stranger = others.into_iter().find(|other| !agent.told.contains_key(other));
            context.checked.add(Invariant::LastOwnerGone, 1);
            if let Some(other) = stranger {
                let what = format!(
                    "{key:?} shares a GPU with {other:?}, which is no longer desired, on m{}",
                    self.at
                );
                context.finding(Invariant::LastOwnerGone, what);
            }
        }
        self.check_launch(context);
        let mut life = Life::draw(told.owner, key.rank, &mut context.rng);
        if told.program == ENDLESS || told.is_holder {
            life.runs_ms = u64::MAX;
        }
        if told.program == TYPO {
            (life.runs_ms, life.code) = (200, 127);
        }
        let answers =
            told.has_probe.then(|| Answers::draw(&told.program, context.now_ms, &mut context.rng));
        self.disk.cached.extend(&told.files);
        let is_blocked = context.now_ms < self.disk_stalled_until_ms;
        let up_at_ms =
            context.now_ms.max(self.disk_stalled_until_ms) + context.rng.between(10, 400);
        let progress = progress::Progress::draw(&told, up_at_ms, &mut context.rng);
        if progress.is_some_and(|progress| progress.hangs) {
            life.runs_ms = u64::MAX;
        }
        self.shims.insert(
            key,
            Shim {
                owner: told.owner,
                gpus: told.gpus,
                share_milli: told.share_milli,
                notice_ms: told.notice_ms,
                failure_notice_ms: told.failure_notice_ms,
                failure_grace_ms: None,
                tolerance_ms: told.tolerance_ms,
                peer_group: told.peer_group,
                phase: Phase::Starting,
                up_at_ms,
                is_blocked,
                life,
                answers,
                progress,
                dies_at_ms: u64::MAX,
                code: life.code,
                stuck_until_ms: 0,
                is_excused: false,
                stop: None,
                ordered_ms: u64::MAX,
                terminated: false,
                killed: false,
                losing: false,
                lost: false,
                wake_ms: 0,
            },
        );
        self.shim(key, timing, context);
    }

    /// Sends the heartbeats, reports and log lines that are due.
    fn tell(&mut self, local_ms: u64, context: &mut Context) {
        let Some(agent) = self.agent.as_mut().filter(|agent| agent.welcomed) else { return };
        let Some(session) = agent.session else { return };
        if local_ms >= agent.heartbeat_at_ms {
            agent.heartbeat_at_ms = local_ms + agent.heartbeat_ms;
            let (seq, generation) = agent.core.heartbeat(local_ms);
            let saves = agent.core.tasks().keys().next().copied().filter(|_| context.rng.chance(2));
            let (testimony, sent_ms) = (self.testify(seq, context), context.now_ms);
            let progress = self.progress_reports(sent_ms);
            let visit = self.slurm_job.as_ref().map(|job| job.report(local_ms));
            self.send(
                session,
                ToLeader::Heartbeat { seq, generation, testimony, progress, visit, sent_ms },
                context,
            );
            if let Some(key) = saves {
                self.send(session, ToLeader::Checkpoint { key }, context);
            }
        }
        let agent = self.agent.as_mut().expect("the entry exists");
        if let Some((seq, keys)) = agent.core.report(local_ms, RESEND_MS) {
            let tasks = keys.into_iter().filter_map(|key| {
                Some(agent.with_probe(
                    report(self.node, key, agent.core.task(&key)?),
                    key,
                    &self.disk,
                ))
            });
            let tasks = tasks.collect();
            self.send(session, ToLeader::Report { seq, tasks }, context);
        }
        for chunk in self.logs.chunks(context.now_ms) {
            self.send(session, chunk, context);
        }
    }

    /// Removes finished tasks from the disk once the leader has acknowledged them and the agent has dropped them.
    fn forget(&mut self) {
        let Some(agent) = &self.agent else { return };
        let acked = &self.disk.acked;
        self.shims.retain(|key, _| agent.core.task(key).is_some() || !acked.contains(key));
        let shims = &self.shims;
        self.disk.acked.retain(|key| shims.contains_key(key));
    }

    /// Sends a message to the leader. Messages arrive in the order in which they were sent.
    fn send(&mut self, session: u64, message: ToLeader, context: &mut Context) {
        let machine = self.at;
        let arrives_ms = context.now_ms + context.rng.between(1, 30);
        self.link.up_last_ms = arrives_ms.max(self.link.up_last_ms);
        context.events.add(self.link.up_last_ms, Event::Up { machine, session, message });
    }

    /// Sends a message from the leader to the agent, in order. If the link is cut, the message is lost, and the agent
    /// soon detects that the stream is broken.
    pub(crate) fn send_down(&mut self, session: u64, message: ToAgent, context: &mut Context) {
        let machine = self.at;
        if !self.link.down {
            let in_ms = context.rng.between(500, 6_000);
            return context.later(in_ms, Event::Hangup { machine, session });
        }
        let arrives_ms = context.now_ms + context.rng.between(1, 30);
        self.link.down_last_ms = arrives_ms.max(self.link.down_last_ms);
        // Occasionally, an old desired state arrives again after newer ones. Real streams never do that, but the agent
        // must not rely on their order.
        if matches!(message, ToAgent::Desired { .. }) && context.rng.chance(AGAIN_PERCENT) {
            let again_ms = self.link.down_last_ms + context.rng.between(50, 5_000);
            let message = message.clone();
            context.events.add(again_ms, Event::Down { machine, session, message });
        }
        context.events.add(self.link.down_last_ms, Event::Down { machine, session, message });
    }
}
