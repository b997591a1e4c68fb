//! The agent's main loop, which owns all state, receives all events and performs the actions from `core`.
//!
//! The loop enforces ordering: the fencing state is on disk before a launch, and a report is sent immediately after a
//! change. It makes no decisions itself. Once it has started, it never waits for the disk: see `disk`.

use std::{future::Future, pin::Pin, sync::Arc, time::Duration};

use anyhow::Context;
use futures::future::BoxFuture;
use rowen_api::v1::{self, agent_message, server_message};
use rowen_tls::Revoked;
use tokio::{sync::mpsc, task::JoinSet, time::sleep};

use crate::{
    Config,
    agent_dir::AgentDir,
    clock,
    core::{Action, Core, Fence, Ordinal, Phase, Request, StaleTerm, Task, TaskKey},
    discover::{self, Gpu},
    disk::Disk,
    events::{self, Event},
    fencing::{
        fence::FenceFile,
        lease::{LeaseFile, MemoryLease},
        writer::FenceWriter,
    },
    gpus::{Gpus, NvmlTest},
    guest::Stay,
    json_file,
    logs::{Reads, copies},
    sessions::Sessions,
    stream::{self, Link, RESEND_MS, host_lists::HostLists, leader::Leader},
    tasks::{self, Found, Tasks},
    wire,
    witnesses::Witnesses,
};

/// The file in the agent's directory that lists the revoked certificates.
const REVOKED_FILE: &str = "revoked";
/// The interval at which the loop runs if there are no events.
const TICK_MS: u64 = 100;
/// The report of a task that ended longer ago than this includes the end time.
const LATE_MS: u64 = 2000;

/// Runs the agent until `shutdown` resolves. Its tasks keep running afterward, but only until the node lease expires,
/// unless another agent renews it.
pub fn run(
    config: Config,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, anyhow::Result<()>> {
    Box::pin(run_until(config, shutdown))
}

async fn run_until(config: Config, shutdown: BoxFuture<'static, ()>) -> anyhow::Result<()> {
    crate::launch::limits::set_for_tasks(); // Readiness probes run without a shim.
    let mut beside = JoinSet::new(); // These tasks stop when this function returns.
    if let Some(own) = config.connector.credentials() {
        beside.spawn(rowen_tls::keep_valid(own.clone(), config.renew_certificate.clone()));
    }
    if let Some(folder) = config.copy_logs.clone() {
        beside.spawn(copies::run(config.dir.join("tasks"), folder));
    }
    tokio::pin!(shutdown);
    let (mut seen, mut stay) = (None, config.guest.as_ref().map(Stay::new).transpose()?);
    while let Some(gpus) =
        Box::pin(serve(config.clone(), seen, &mut stay, shutdown.as_mut())).await?
    {
        tracing::info!("the GPUs or their driver have changed; restarting the agent to use them");
        seen = Some(gpus);
    }
    stay.as_ref().map_or(Ok(()), Stay::result)
}

/// Runs one agent. `seen` contains the GPUs that the previous run has just discovered. Returns the new GPUs if the
/// agent must restart to use them.
async fn serve(
    config: Config,
    seen: Option<Vec<Gpu>>,
    stay: &mut Option<Stay>,
    mut shutdown: Pin<&mut impl Future<Output = ()>>,
) -> anyhow::Result<Option<Vec<Gpu>>> {
    let (events, mut queue) = events::queue();
    let mut shell = Shell::open(config, seen, stay.take(), events.clone()).await?;
    let Config { servers, connector, shim, simulate, xids, .. } = shell.config.clone();
    let is_busy = shell.core.tasks().values().any(Task::lives);
    let test = NvmlTest { exe: &shim, dir: &shell.dir.path, is_busy };
    shell.gpus.isolator.choose_method(&shell.tasks.cgroups.folders, test).await;
    let simulated = simulate.is_some().then(|| shell.gpus.by_driver().to_vec());
    let gpus = shell.gpus.discovered.clone();
    let watch = discover::watch(
        (shim, shell.dir.path.clone()),
        simulated,
        xids,
        gpus,
        events.clone(),
        shell.monitor.clone(),
    );
    if let Some(links) = shell.config.links.clone() {
        links.watch(&shell.dir.path, shell.dir.boot_id.clone(), events.clone())?;
    }
    let kubernetes = shell.config.kubernetes.as_ref();
    let _driver = kubernetes
        .map(|paths| crate::dra::start(paths, &shell.gpus.discovered, events.clone()))
        .transpose()?;
    let link = stream::run(servers, connector, Some(shell.dir.path.clone()), events);
    tokio::pin!(link, watch);
    let next = loop {
        tokio::select! {
            () = &mut shutdown => break None,
            end = &mut link => return end.map(|()| None),
            gpus = &mut watch => break Some(gpus),
            Some(event) = queue.recv() => shell.hear(event)?,
            () = sleep(Duration::from_millis(TICK_MS)) => {}
        }
        shell.outlast()?;
        shell.turn();
        if shell.stay.as_ref().is_some_and(Stay::is_over) {
            break None;
        }
    };
    *stay = shell.stay.take();
    shell.witnesses.close().await;
    shell.reads.stop_all();
    drop(queue); // A write may be waiting to send its result.
    shell.disk.flush().await;
    shell.tasks.leave();
    Ok(next)
}

struct Shell {
    config: Config,
    dir: Arc<AgentDir>,
    /// The ID of this run of the agent.
    instance: String,
    core: Core,
    fence: FenceWriter,
    disk: Disk,
    lease: Arc<MemoryLease>,
    lease_file: Arc<LeaseFile>,
    /// Whether the witnesses were being saved at the last turn.
    was_saving: bool,
    /// Whether the node lease was valid at the last turn.
    holds_lease: bool,
    /// Whether witnesses have extended the lease since the leader last renewed it.
    is_extended: bool,
    buyer_access: v1::BuyerAccess,
    gpus: Gpus,
    monitor: discover::Monitor,
    ports: Vec<v1::PortStatus>,
    tasks: Tasks,
    leader: Leader,
    host_lists: HostLists,
    witnesses: Witnesses,
    reads: Reads,
    sessions: Sessions,
    stay: Option<Stay>,
}

impl Shell {
    async fn open(
        config: Config,
        seen: Option<Vec<Gpu>>,
        stay: Option<Stay>,
        events: mpsc::Sender<Event>,
    ) -> anyhow::Result<Self> {
        let mut dir = AgentDir::open(&config.dir)?;
        stay.iter().for_each(|stay| dir.boot_id.clone_from(&stay.boot_id));
        let dir = Arc::new(dir);
        let (mut fence_file, mut fence, fenced_boot) =
            FenceFile::open(&dir.path).with_context(|| {
                format!(
                    "dir: {}/fence is corrupt, so no task can start safely; restart the machine \
                     and pass an empty --dir",
                    dir.path.display()
                )
            })?;
        let lease_file = LeaseFile::open(&dir.lease_file())?;
        let disk = Disk::new(dir.path.clone());
        let revoked: Revoked = json_file::read(&dir.path.join(REVOKED_FILE)).unwrap_or_default();
        config.connector.distrust(&revoked);
        // CLOCK_BOOTTIME restarts at each boot, so a lease from an earlier boot is meaningless.
        let same_boot = fenced_boot == dir.boot_id;
        let on_disk_ms = lease_file.read().filter(|_| same_boot).unwrap_or(0);
        let mut witnesses =
            Witnesses::open(&config, &dir, disk.fencing.clone(), events.clone()).await?;
        if !lease_file.is_witnessed() {
            witnesses.discard()?;
        }
        lease_file.write(on_disk_ms)?;
        // Record this boot in the fence only after the GPU ordinals have been saved.
        let gpus = Gpus::find(&config, seen, &dir.path, same_boot, events.clone()).await?;
        if !same_boot {
            fence_file.save(&fence, &dir.boot_id)?;
        }
        if config
            .ignore_incarnation
            .is_some_and(|one| crate::fencing::forget::forget_incarnation(&mut fence, one))
        {
            fence_file.save(&fence, &dir.boot_id)?;
        }
        let term = fence.term;
        let found = {
            let (tasks, boot_id) = (dir.tasks.clone(), dir.boot_id.clone());
            let kubernetes = config.kubernetes.clone();
            let find = move || {
                let found = tasks::find(&tasks, &boot_id, same_boot)?;
                kubernetes.iter().try_for_each(|paths| tasks::kill_stray_pods(paths, &found))?;
                anyhow::Ok(found)
            };
            tokio::task::spawn_blocking(find).await??
        };
        let lease = MemoryLease::open(&dir.id, found.iter().filter_map(Found::guard))
            .context("cannot create the node lease in memory")?;
        let (lease_expires_ms, lease) =
            (on_disk_ms.max(lease.read().unwrap_or(0)), Arc::new(lease));
        let mut core = remember(fence, &found, lease_expires_ms);
        core.resume(witnesses.load(), clock::boottime_ms());
        witnesses.follow(core.outage.set());
        core.suspect(gpus.handover.known()); // the agent before may have ended before it could ask the driver
        let files = (disk.files.clone(), lease.clone());
        let tasks = Tasks::new(config.clone(), dir.clone(), files, &gpus, found, events.clone())?;
        Ok(Shell {
            instance: format!("{}-{}", std::process::id(), clock::unix_ms()),
            core,
            fence: FenceWriter::new(
                fence_file,
                term,
                dir.boot_id.clone(),
                disk.fencing.clone(),
                events.clone(),
            ),
            lease_file: Arc::new(lease_file),
            was_saving: false,
            holds_lease: false,
            is_extended: false,
            buyer_access: crate::launch::root_buyers::access(&config).await,
            gpus,
            monitor: discover::Monitor::default(),
            ports: Vec::new(),
            sessions: Sessions::new(dir.path.clone(), disk.files.clone(), events),
            tasks,
            lease,
            disk,
            leader: Leader::default(),
            host_lists: HostLists::default(),
            witnesses,
            reads: Reads::default(),
            stay,
            config,
            dir,
        })
    }

    /// Handles one event. An error stops the agent.
    fn hear(&mut self, event: Event) -> anyhow::Result<()> {
        match event {
            Event::Link(Link::Up(outbox)) => {
                self.tasks.notices.upstream.lead_to(&outbox.server, &self.config.connector);
                self.tasks.warm.set_stream(Some(outbox.control.clone()));
                self.leader.connected(outbox);
                let hello = self.hello();
                self.leader.send(agent_message::Kind::Hello(Box::new(hello)));
            }
            Event::Link(Link::Rejected) => self.core.outage.rejected(),
            Event::Asked(answer) => drop(answer.send(self.core.outage.vouch(clock::boottime_ms()))),
            Event::Vouched { request, witness } => self.on_vouch(request, Some(witness))?,
            Event::Link(Link::Down) => {
                self.tasks.warm.set_stream(None);
                self.leader.disconnected();
            }
            Event::Link(Link::Message(message)) => match self.on_message(message.kind) {
                Err(stale) if stale.is::<StaleTerm>() => {
                    tracing::warn!(%stale, "disconnecting from a replica that is no longer the leader");
                    self.leader.hang_up();
                }
                done => done?,
            },
            Event::Checked(report, ack) => {
                let report = v1::CheckReport { seq: self.tasks.checks.expect_ack(ack), ..report };
                if self.leader.welcome().is_some() {
                    self.leader.send(agent_message::Kind::CheckReport(report));
                }
            }
            Event::Task(key, phase) => self.on_task(key, phase),
            Event::StepExited(key, code) => self.sessions.steps.exited(&key, code),
            Event::Enter(key, answer) => {
                let is_current = self.core.may_enter(&key, clock::boottime_ms());
                let _ = answer.send(self.tasks.entrance(&key).filter(|_| is_current));
            }
            Event::Claim(claim, answer) => {
                drop(answer.send(self.tasks.claim(&claim, &self.core, &self.gpus)))
            }
            Event::Probed(key, got) => {
                if got.is_ok() {
                    self.core.observe(key, Phase::Ready);
                }
                self.tasks.probed(key, got.err());
                self.core.report_again(key);
            }
            Event::GpuHealth(health) => {
                if self.gpus.hear(health) {
                    self.leader.health_changed();
                }
            }
            Event::PortHealth(ports) => {
                self.ports = ports;
                self.leader.health_changed();
            }
            Event::GpuUsage { gpus, found } => {
                let clean = self.gpus.handover.looked(gpus, &found, clock::boottime_ms());
                clean.into_iter().for_each(|gpu| self.core.clean(gpu));
            }
            Event::SimulatedLoad(loads) => {
                self.tasks.meters.saw_watts(
                    &loads,
                    self.gpus.discovered.len(),
                    clock::boottime_ms(),
                );
                self.tasks.meters.saw_activity(&loads, clock::boottime_ms())
            }
            Event::GpuLoad(loads) => {
                self.tasks.meters.saw_watts(
                    &loads,
                    self.gpus.discovered.len(),
                    clock::boottime_ms(),
                );
                self.tasks.meters.saw_gpus(&loads, clock::boottime_ms())
            }
            Event::Shares(sample) => self.tasks.enforce_shares(sample, clock::boottime_ms()),
            Event::StepUsage(key, sample) => self.tasks.meters.saw_steps(key, sample),
            Event::Processes(used) => self.tasks.meters.saw_processes(used),
            Event::Fence(file, result) => self.fence.written(file, result),
            Event::Exited(key, status) => self.tasks.meters.saw_exit(key, &status),
            Event::Sources(report) if self.leader.welcome().is_some() => {
                self.leader.send(agent_message::Kind::SourceReport(report));
            }
            Event::Sources(_) => {}
            Event::Killed(key) => self.tasks.meters.saw_kill(key, clock::boottime_ms()),
        }
        Ok(())
    }

    fn on_message(&mut self, message: Option<server_message::Kind>) -> anyhow::Result<()> {
        use server_message::Kind;
        match message {
            Some(Kind::Welcome(welcome)) => {
                self.core.welcome(welcome.term, welcome.node_lease_ms)?;
                wire::welcome_witnesses(&mut self.core, &welcome);
                self.leader.welcomed(welcome);
                // The leader takes neither the reasons for faults nor the NVLink domain from the hello.
                if self.gpus.now().iter().any(|gpu| !gpu.healthy || !gpu.nvlink_domain.is_empty()) {
                    self.leader.health_changed();
                }
            }
            Some(Kind::HeartbeatAck(ack)) => {
                if let Some(expires_ms) = self.core.heartbeat_ack(ack.seq, ack.term)? {
                    self.renew(expires_ms)?;
                }
                wire::acknowledged(&mut self.core, &ack, clock::boottime_ms());
                self.tasks.cache.offers().set_time(ack.cluster_ms);
                self.is_extended = false;
                if self.leader.welcome().is_some() {
                    self.distrust(&ack.revoked);
                }
            }
            Some(Kind::HostList(list)) => self.host_lists.keep(list),
            Some(Kind::Desired(mut desired)) => {
                if let Err(error) = self.host_lists.expand(&mut desired) {
                    tracing::error!(%error, "reconnecting to receive the desired state again");
                    self.leader.hang_up();
                } else if wire::desire(&mut self.core, &desired, clock::boottime_ms())? {
                    self.sessions.want(&desired.tasks);
                    self.tasks.want(desired.tasks, desired.for_buyer);
                    self.monitor.across_nodes.send_replace(self.tasks.gpus_across_nodes());
                    self.tasks.forget(&self.core);
                } else if desired.for_buyer && desired.generation == self.core.generation() {
                    // A lease that takes an idle node changes no task, so the generation stays the same.
                    self.tasks.prepare_for_buyer(&desired.tasks);
                }
            }
            Some(Kind::ReportAck(ack)) => {
                let ended = self.core.report_ack(ack.seq);
                self.tasks.acknowledged(&ended);
                self.tasks.forget(&self.core);
            }
            Some(Kind::ReadLog(read)) if read.gpu_span_ms > 0 => {
                let samples = self.tasks.meters.read_samples(read, clock::boottime_ms());
                self.leader.send(agent_message::Kind::Log(samples));
            }
            Some(Kind::ReadLog(read)) => {
                let way = self.leader.way_of_log(&self.config.connector);
                let Some(way) = way else { return Ok(()) };
                if let Some(repository) = read.repository {
                    tokio::spawn(way.send_version(
                        read.read,
                        self.tasks.cache.clone(),
                        *repository,
                    ));
                } else if let Err(refusal) = self.reads.start(&self.dir.tasks, read, way) {
                    self.leader.send(agent_message::Kind::Log(*refusal));
                }
            }
            Some(Kind::Bridge(ticket)) => {
                if let Some(server) = self.leader.addr() {
                    self.sessions.bridge(server, &self.config.connector, ticket);
                }
            }
            Some(Kind::Checks(checks)) => {
                self.monitor.pause(checks.pauses_gpu_monitor);
                self.tasks.checks.want(checks, &self.core);
            }
            Some(Kind::CheckAck(seq)) => self.tasks.checks.acknowledged(seq),
            Some(Kind::StopLog(stop)) => self.reads.stop(stop.read),
            Some(Kind::Briefing(briefing)) => {
                let before = self.core.outage.set().map(|set| set.id);
                self.core.outage.brief(wire::briefing(briefing));
                if self.core.outage.set().map(|set| set.id) != before {
                    self.witnesses.follow(self.core.outage.set());
                }
            }
            // A deposed leader's welcome is rejected, and its plan must not lift the seal.
            Some(Kind::CachePlan(_)) if self.leader.welcome().is_none() => {}
            Some(Kind::CachePlan(plan)) => self.tasks.plan_cache(plan),
            Some(Kind::PeerAnswer(answer)) => self.tasks.cache.offers().answered(answer),
            Some(Kind::Departed(_)) => {
                self.stay.iter_mut().for_each(|stay| stay.has_departed = true)
            }
            Some(Kind::Text(text)) => self.tasks.keep(text),
            Some(Kind::Refused(_) | Kind::Replicas(_) | Kind::Standbys(_)) | None => {}
        }
        Ok(())
    }

    /// Passes the node lease's new expiry time to the shims.
    fn renew(&self, expires_ms: u64) -> anyhow::Result<()> {
        let file = self.lease_file.clone();
        self.disk.lease.write(&self.dir.lease_file(), move || {
            if let Err(error) = file.write(expires_ms) {
                tracing::warn!(%error, "cannot write the node lease to disk; tasks that an older release started will stop");
            }
        });
        self.lease.write(expires_ms).context("cannot write the node lease")
    }

    /// Applies and saves the list of revoked replica certificates. The next agent needs the list before it connects,
    /// because an attacker with such a certificate could impersonate a replica.
    fn distrust(&self, revoked: &Revoked) {
        if self.config.connector.distrust(revoked) {
            let (path, revoked) = (self.dir.path.join(REVOKED_FILE), revoked.clone());
            self.disk.files.write(&path.clone(), move || {
                if let Err(error) = json_file::write(&path, &revoked) {
                    tracing::warn!(%error, "cannot save the list of revoked certificates");
                }
            });
        }
    }

    fn on_task(&mut self, key: TaskKey, phase: Phase) {
        let (is_running, has_ended) = (phase == Phase::Running, phase.ended());
        let has_failed = matches!(phase, Phase::Exited { code, .. } if code != 0);
        self.core.observe(key, phase);
        // The leader waits only a few seconds for a fault that explains the failure.
        if has_failed && self.core.task(&key).is_some_and(|task| !task.gpus.is_empty()) {
            self.monitor.poll_now();
        }
        if is_running {
            self.tasks.is_running(key);
        }
        if has_ended {
            if let Some(task) = self.core.task(&key) {
                let used = |gpu: &Ordinal| task.is_ssh || task.gpus.contains(gpu);
                let gpus: Vec<Ordinal> = self.gpus.handover.known().filter(used).collect();
                self.core.suspect(gpus);
            }
            self.tasks.has_ended(key);
        }
    }

    /// Saves changed witnesses, and asks them to vouch if the leader does not answer.
    fn outlast(&mut self) -> anyhow::Result<()> {
        if let Some(saved) = self.core.outage.unsaved() {
            self.witnesses.save(saved);
        } else if self.witnesses.has_moved() {
            self.witnesses.save(self.core.outage.saved());
        }
        if std::mem::replace(&mut self.was_saving, !self.witnesses.is_saved()) && !self.was_saving {
            self.leader.beat_now(); // Until a new set is confirmed, the leader needs two majorities.
        }
        let now = clock::boottime_ms();
        let Some(request) = self.core.ask(now) else { return Ok(()) };
        let left_ms = self.core.lease_expires_ms().saturating_sub(now);
        self.witnesses.ask(request, Duration::from_millis(left_ms));
        self.on_vouch(request, None)
    }

    fn on_vouch(&mut self, request: Request, witness: Option<usize>) -> anyhow::Result<()> {
        let Some(expires_ms) = self.core.vouched(request, witness, clock::boottime_ms()) else {
            return Ok(());
        };
        self.renew(expires_ms)?;
        if !std::mem::replace(&mut self.is_extended, true) {
            tracing::warn!(
                "the control plane is unavailable; this node's tasks keep running, but none can start"
            );
        }
        Ok(())
    }

    /// The report of a task, which includes its end time if that is more than [`LATE_MS`] ago.
    fn task_report(&self, key: &TaskKey, task: &Task) -> v1::TaskReport {
        let ended_ms =
            self.tasks.meters.ended_ms(key).filter(|ms| ms + LATE_MS < clock::boottime_ms());
        let ended_ms = ended_ms.and_then(|ms| self.core.outage.cluster_ms(ms));
        let ended_ms = ended_ms.or(self.tasks.recorded_end_ms(key)).unwrap_or(0);
        v1::TaskReport { ended_ms, ..self.tasks.report(key, task) }
    }

    /// Performs the work that is due after an event or a tick.
    fn turn(&mut self) {
        if self.stay.as_mut().is_some_and(|stay| stay.advance(&mut self.core)) {
            self.leader.beat_now();
        }
        let now = clock::boottime_ms();
        let held_lease = std::mem::replace(&mut self.holds_lease, self.core.holds_lease(now));
        let is_affected = |task: &Task| task.lives() && !task.is_firm;
        if held_lease && !self.holds_lease && self.core.tasks().values().any(is_affected) {
            tracing::warn!(
                "the node lease expired because no leader responded in time and no witnesses extended it; \
                 terminating this node's tasks, which the cluster may restart elsewhere; a task with a tolerance \
                 continues for that long"
            );
        }
        self.tasks.checks.turn(&self.core);
        self.core.hold_gpus(self.monitor.is_unverified());
        let actions = self.fence.decide(&mut self.core, now);
        self.act(actions);
        for (key, cause) in self.fence.take_failed() {
            self.tasks.fail_launch(key, &anyhow::Error::msg(cause));
        }
        self.disk.watch(now);
        self.tasks.save_results(&self.core, now);
        self.sessions.set_online(self.leader.welcome().is_some());
        self.sessions.start_steps(&self.core, &self.tasks, now);
        self.report(now);
        if !self.tasks.checks.may_use_gpus() {
            self.gpus.handover.look(self.core.suspected(), now);
        }
        if self.gpus.handover.has_news(now) {
            self.leader.health_changed();
        }
        if self.leader.is_heartbeat_due(now) {
            let (seq, generation) = self.core.heartbeat(now);
            let has_news = self.tasks.meters.take_news();
            let live = self.core.tasks().iter().filter(|(_, task)| has_news && task.lives());
            let measured = live.map(|(key, task)| self.tasks.report(key, task)).collect();
            let mut testimony = wire::testimony(&self.core, now);
            if let Some(testimony) = testimony.as_mut().filter(|_| !self.witnesses.is_saved()) {
                testimony.saved_index = 0;
            }
            self.leader.send(agent_message::Kind::Heartbeat(v1::Heartbeat {
                seq,
                generation,
                measured,
                progress: self.tasks.monitor(&self.core, self.disk.blocked_ms(now), now),
                disk: Some(self.disk.status(now)),
                throttled_gpus: self.tasks.meters.throttled(now),
                gpu_watts: self.tasks.meters.gpu_watts(now),
                lacks_witnesses: self.witnesses.lacks_majority(),
                testimony,
                monitors_gpus: self.monitor.is_attached(),
                has_private_files: self.tasks.warm.has_private_files(),
                // A stalled disk also delays the end of a task, and has its own problem.
                has_unkillable_task: self.tasks.meters.has_unkillable(now)
                    && self.disk.blocked_ms(now) < crate::disk::STALLED_MS,
                unlimited_shares: self.tasks.shares.doubt.into(),
                cache_plan: self.tasks.warm.plan_seq,
                gpu_activity: self.tasks.meters.samples.take_news(),
                visit: self.stay.as_ref().map(|stay| stay.visit.report(now)),
            }));
        }
        if self.leader.is_health_due(now) {
            let gpus = self.gpus.now().into_iter().map(discover::trouble_of).collect();
            self.leader.send(agent_message::Kind::GpuHealth(v1::GpuHealth { gpus }));
            let ports = self.ports.clone();
            self.leader.send(agent_message::Kind::PortHealth(v1::PortHealth { ports }));
        }
        self.tasks.tidy(&self.core, now);
    }

    fn act(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Persist => {} // `FenceWriter` has already handled this.
                Action::Launch(key) => {
                    let port = self.tasks.launch(key, &self.core, &self.gpus);
                    self.core.observe_port(key, port);
                }
                Action::Stop(key, stop) => self.tasks.stop(key, stop),
                Action::Refuse(key, phase) => {
                    tracing::info!(?key, ?phase, "rejected a task");
                    self.core.observe(key, phase); // Its launch may have been waiting for the fence.
                }
            }
        }
    }

    fn report(&mut self, now: u64) {
        if self.leader.welcome().is_none() {
            return;
        }
        // The leader ignores a checkpoint that follows the task's exit.
        let lives = |key: &TaskKey| self.core.task(key).is_some_and(Task::lives);
        for key in self.tasks.notices.take_saved(lives) {
            self.leader.send(agent_message::Kind::WorkSaved(wire::checkpoint(&key)));
        }
        for (key, code) in self.sessions.steps.reports(now) {
            let usage = self.tasks.meters.of_step(&key);
            let exit = v1::StepExit { usage, ..wire::step_exit(key, code) };
            self.leader.send(agent_message::Kind::StepExit(exit));
        }
        if let Some((seq, keys)) = self.core.report(now, RESEND_MS) {
            let task = |key: &TaskKey| Some(self.task_report(key, self.core.task(key)?));
            let tasks = keys.iter().filter_map(task).collect();
            self.leader.send(agent_message::Kind::Report(v1::Report { seq, tasks }));
        }
    }

    fn hello(&self) -> v1::Hello {
        // Include tasks that are starting. The previous agent may have reported one as running, and the leader treats a
        // task that the hello omits as lost.
        let report = |(key, task): (&TaskKey, &Task)| self.task_report(key, &task.at_hello());
        v1::Hello {
            node: self.config.node.clone(),
            boot_id: self.dir.boot_id.clone(),
            instance: self.instance.clone(),
            addr: self.config.addr.clone(),
            gpus: self.gpus.now(),
            simulated: self.config.simulate.is_some(),
            highest_term: self.core.term(),
            remembers_replicas: true,
            takes_cache_plans: true,
            resolves_sources: true,
            peer_access: self.tasks.warm.peer_access(),
            runs_pods: self.config.kubernetes.is_some(),
            ports: self.tasks.ports.offered(),
            running: self.core.tasks().iter().map(report).collect(),
            folder: self.dir.id.clone(),
            said_ms: clock::boottime_ms(),
            witness_key: self.witnesses.key.clone(),
            witness_port: self.witnesses.port.into(),
            cluster_ms: self.core.outage.cluster_ms(clock::boottime_ms()).unwrap_or(0),
            buyer_access: self.buyer_access.into(),
            accounts: Some(self.tasks.account_policy()),
            unlimited: unlimited(self.tasks.cgroups.unlimited, self.gpus.open_to_all()),
            unenforced: Some(v1::UnenforcedLimits {
                cores_and_memory: self.tasks.cgroups.unlimited.unwrap_or_default().into(),
                gpus: self.gpus.open_to_all().unwrap_or_default().into(),
                shares: String::new(),
            }),
            ..wire::capabilities()
        }
    }
}

/// Explains which limits are not enforced: first CPU and memory, and then GPUs, after `GPUs: `. The server accepts at
/// most 255 bytes.
fn unlimited(cores: Option<&str>, gpus: Option<&str>) -> String {
    let gpus = gpus.map(|why| format!("GPUs: {why}"));
    let mut text = cores.into_iter().chain(gpus.as_deref()).collect::<Vec<_>>().join("; ");
    text.truncate(text.floor_char_boundary(255));
    text
}

/// Rebuilds the core's state from the files of the previous agent.
fn remember(fence: Fence, found: &[Found], lease_expires_ms: u64) -> Core {
    let tasks = found.iter().map(|found| (wire::key_of(&found.spec), found.task.clone())).collect();
    let mut core = Core::new(fence, tasks, lease_expires_ms);
    // An acknowledged exit is reported again only if the task is still desired.
    for found in found.iter().filter(|found| found.acked) {
        core.acknowledged(wire::key_of(&found.spec));
    }
    core
}
