//! Manages this node's tasks, including their directories, shims and resources.
//!
//! This module launches tasks, requests their termination and holds their resources while they run. `core` decides
//! which tasks run.

pub(crate) mod readiness;
pub(crate) mod shares;
pub(crate) mod step_usage;
pub(crate) mod usage;

mod binder;
mod claims;
mod failures;
mod found;
mod gpu_samples;
mod gpu_time;
mod launch_files;
mod lease_files;
mod lease_sessions;
mod prepare;
mod privacy;
mod progress;
mod result;
mod retention;
mod separation;
mod shims;
mod sources;
pub(crate) mod task_dir;
mod turns;
mod warm;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
    sync::{Arc, Mutex, OnceLock, PoisonError},
};

use anyhow::Context;
use futures::FutureExt as _;
use rowen_api::v1;
use tokio::{
    sync::mpsc,
    task::{AbortHandle, JoinHandle, spawn_blocking},
};

use self::{binder::Binder, failures::Failures, privacy::Privacy, separation::NodeMounts};
pub(crate) use self::{
    claims::kill_stray_pods,
    found::{Found, find},
    shims::{Stops, at_socket},
};
use crate::container::launcher;
use crate::{
    Config,
    agent_dir::AgentDir,
    checks::Checks,
    clock,
    core::{Core, Phase, StopAt, Task, TaskKey},
    disk::{STALLED_MS, Writer},
    env,
    events::{Entrance, Event},
    fencing::lease::MemoryLease,
    gpus::Gpus,
    json_file,
    launch::{
        accounts::{self, Policy},
        blobs::Texts,
        cache::{self, Cache},
        ports::Ports,
        script, tmp_dir,
    },
    shim,
    spec::{self, Order, Spec, StopLine},
    task_api::notice::Notices,
    tasks::usage::Meters,
    user, wire,
};

/// The interval at which old directories are deleted and ports are reclaimed.
const TIDY_MS: u64 = 10_000;

/// The node's desired and running tasks.
pub(crate) struct Tasks {
    config: Config,
    dir: Arc<AgentDir>,
    writer: Writer,
    lease: Arc<MemoryLease>,
    /// The task directories that may exist, so that choosing a new name needs no disk access.
    dirs: BTreeSet<PathBuf>,
    /// The keys in the cache when it was last listed.
    cached: Arc<Mutex<Vec<String>>>,
    events: mpsc::Sender<Event>,
    /// Variables that tasks inherit from the agent.
    inherited: BTreeMap<String, String>,
    /// Whether the node's name resolves, once the lookup has finished.
    name_resolves: Arc<OnceLock<bool>>,
    /// The parent cgroups, below which each task gets its own.
    pub(crate) cgroups: shim::Parents,
    binder: Binder,
    pub(crate) ports: Ports,
    pub(crate) notices: Notices,
    pub(crate) meters: Meters,
    pub(crate) shares: shares::Shares,
    /// The leader's full description of each desired task. `core` keeps only the fields that decisions need.
    wanted: BTreeMap<TaskKey, v1::DesiredTask>,
    /// The namespaces and names of the claims whose pods have recently lost their GPUs, oldest first.
    revoked_claims: Vec<(String, String)>,
    /// The scripts and exported environments of the desired tasks.
    texts: Texts,
    pub(crate) cache: Cache,
    pub(crate) warm: warm::Warm,
    pub(crate) checks: Checks,
    privacy: Privacy,
    sources: sources::Waiting,
    accounts: Policy,
    /// For 0.6.0: the default account of the tasks that were found at startup.
    earlier_user: v1::EarlierUser,
    mounts: NodeMounts,
    monitors: BTreeMap<TaskKey, progress::Monitor>,
    turns: Option<turns::Turns>,
    handles: BTreeMap<TaskKey, Handle>,
    failures: Failures,
    /// Deletes old directories, which may take long, and returns those that no longer exist.
    cleaner: Option<JoinHandle<Vec<PathBuf>>>,
    /// The cleaner's cache of finished tasks.
    finished: Arc<Mutex<BTreeMap<PathBuf, retention::Finished>>>,
    tidy_at_ms: u64,
}

/// A task that was launched or recovered. It is kept until `core` forgets the task.
struct Handle {
    dir: PathBuf,
    /// The channel to the shim. `None` once the task has ended.
    stops: Option<Stops>,
    /// The ports to reclaim when the task ends.
    ports: Vec<u16>,
    /// The CPUs that other tasks avoid while it runs.
    cpus: BTreeSet<u32>,
    /// Asks it whether it is ready.
    prober: Option<Prober>,
    /// The probe's error, while the probe is failing.
    probe_got: Option<String>,
    /// The result of checking the task's GPUs, which is reported with its start.
    found: String,
    has_probe: bool,
    /// When to sync the task's result, unless the leader acknowledges it first.
    sync_at_ms: Option<u64>,
    /// The cluster's time at which the task ended, if an earlier agent recorded that.
    recorded_end_ms: Option<u64>,
}

impl Handle {
    fn new(dir: PathBuf, spec: &Spec, ports: Vec<u16>) -> Handle {
        let (stops, prober, probe_got, sync_at_ms, recorded_end_ms) = Default::default();
        let (found, has_probe) = (spec.found.clone(), spec.probe.is_some());
        Handle {
            dir,
            stops,
            ports,
            cpus: if spec.cpus > 0 { spec.binding.cpu_ids() } else { BTreeSet::new() },
            prober,
            probe_got,
            found,
            has_probe,
            sync_at_ms,
            recorded_end_ms,
        }
    }
}

/// A readiness probe that runs until it is dropped.
struct Prober(AbortHandle);

impl Drop for Prober {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Tasks {
    /// Creates the manager, and adopts the tasks that were `found` in the agent's directory.
    pub(crate) fn new(
        config: Config,
        dir: Arc<AgentDir>,
        (writer, lease): (Writer, Arc<MemoryLease>),
        node_gpus: &Gpus,
        found: Vec<Found>,
        events: mpsc::Sender<Event>,
    ) -> anyhow::Result<Self> {
        let gpus = node_gpus.by_driver();
        let mut living = found.iter().filter(|found| found.task.lives());
        let known_url = living.find_map(|found| notice_url(&found.spec));
        let ports =
            Ports::reserve(&config.addr, config.task_ports, gpus.len(), port_seed(&config.node));
        let turns = config.turns.as_deref().map(turns::Turns::open).transpose();
        let mut cgroups = cgroups(&config, &dir);
        let mut cache = Cache::open(&dir.path, &dir.tasks, &dir.boot_id, config.cache_bytes)
            .context("dir: cannot read the cache directory")?;
        let notices = Notices::start(known_url, cache.clone())
            .context("cannot listen on the loopback interface to serve preemption notices")?;
        let mut tasks = Tasks {
            binder: Binder::new(&config, gpus, &mut cgroups),
            turns: turns.context("turns: cannot open the directory")?,
            ports: ports.context("cannot reserve ports for tasks")?,
            inherited: user::inherited_env(),
            name_resolves: look_up_name(&config),
            warm: warm::Warm::open(&config, &mut cache, &dir.path)?,
            cache,
            privacy: Privacy::default(),
            sources: sources::Waiting::default(),
            accounts: Policy::new(&config),
            earlier_user: accounts::earlier_user(found.iter().map(|found| &found.spec)),
            mounts: NodeMounts::open(&config, &dir)?,
            checks: Checks::open(&config, &dir.path, &cgroups, events.clone())
                .context("dir: cannot prepare the directory for health checks")?,
            cgroups,
            monitors: BTreeMap::new(),
            dirs: found.iter().map(|found| found.dir.clone()).collect(),
            cached: Arc::default(),
            config,
            dir,
            writer,
            lease,
            events,
            notices,
            meters: Meters::default(),
            shares: shares::Shares::default(),
            wanted: BTreeMap::new(),
            revoked_claims: Vec::new(),
            texts: Texts::default(),
            handles: BTreeMap::new(),
            failures: Failures::default(),
            cleaner: None,
            finished: Arc::default(),
            tidy_at_ms: 0,
        };
        found.into_iter().for_each(|found| tasks.adopt(found, node_gpus));
        tasks.cached = Arc::new(Mutex::new(tasks.cache.keys()));
        tasks.notices.open();
        tasks.warm.start();
        Ok(tasks)
    }

    fn adopt(&mut self, mut found: Found, gpus: &Gpus) {
        let key = wire::key_of(&found.spec);
        let stops = found.follow(self.events.clone());
        // For 0.6.0: it let the group of an instance's user read the instance's files.
        if stops.is_some()
            && let Err(error) = cache::restrict(&found.dir, found.spec.user.as_ref())
        {
            tracing::warn!(?key, %error, "cannot make a task's cached files private");
        }
        self.mounts.job_dirs.adopt(&found.spec, stops.is_some());
        self.mounts.buyer_dirs.adopt(&found.spec);
        // For 0.6.0: its scripts can be read by the whole group of their user.
        if let Some(Err(error)) =
            found.spec.user.as_ref().map(|user| script::restrict(&found.dir, user.uid))
        {
            tracing::warn!(task = %found.dir.display(), %error, "cannot make a task's script private");
        }
        let kernels =
            found.spec.processes.first().and_then(|env| env.get(cache::kernels::VARIABLE));
        if let Some(path) =
            kernels.filter(|_| stops.is_some() && found.spec.owner.kind == spec::OwnerKind::Filler)
        {
            self.warm.kernels.adopt(key, path);
        }
        let mut ports = Vec::new();
        if stops.is_some() && found.spec.port != 0 {
            self.ports.adopt(found.spec.port);
            ports.push(found.spec.port);
        }
        if let (Some(stops), Some(url)) = (&stops, notice_url(&found.spec)) {
            self.notices.serve(url, key, &found.dir, stops);
        }
        self.meters.begin(key, &found.dir, &found.spec, clock::boottime_ms());
        self.meters.resume(key, &found.dir);
        if stops.is_some() {
            self.shares.begin(key, &found.dir, &found.spec, &gpus.discovered);
        }
        let mut handle = Handle { stops, ..Handle::new(found.dir.clone(), &found.spec, ports) };
        if handle.stops.is_none() {
            let is_this_boot = found.spec.boot_id == self.dir.boot_id;
            if let Some(mut status) = usage::status(&found.dir) {
                status.ended_ms = if is_this_boot { status.ended_ms } else { 0 };
                self.meters.saw_exit(key, &status);
            }
            self.meters.end(key, clock::boottime_ms());
            cache::release(&found.dir);
            launcher::remove_all(&found.dir);
            if !found.acked {
                handle.recorded_end_ms = result::ended_ms(&found.dir);
                handle.sync_at_ms = is_this_boot.then_some(0);
            }
        }
        self.handles.insert(key, handle);
        if found.task.phase == Phase::Running {
            self.start_prober(key);
        }
    }

    /// Replaces the desired tasks. `for_buyer` is set if the node is being leased to a buyer.
    pub(crate) fn want(&mut self, mut tasks: Vec<v1::DesiredTask>, for_buyer: bool) {
        tasks.iter_mut().for_each(|task| accounts::complete(task, self.earlier_user));
        self.mounts.buyer_dirs.want(&tasks, for_buyer);
        self.privacy.want(&self.cache, &tasks, for_buyer);
        self.texts.forget_others(&tasks);
        self.revoke_claims(&tasks);
        self.wanted = tasks.into_iter().map(|task| (wire::key(&task), task)).collect();
        self.sources.want(&self.wanted);
        self.wanted.keys().for_each(|key| self.forward_orders(key));
        self.wanted.keys().for_each(|key| self.update_lease_files(key));
    }

    /// How this agent selects accounts.
    pub(crate) fn account_policy(&self) -> v1::AccountPolicy {
        self.accounts.report(self.earlier_user)
    }

    /// Applies the leader's plan for the cache.
    pub(crate) fn plan_cache(&mut self, plan: v1::CachePlan) {
        self.privacy.plan(&self.cache, plan.for_buyer);
        self.mounts.buyer_dirs.want(&[], plan.for_buyer);
        self.warm.follow(plan);
    }

    /// Passes the current keys and nodes of a lease to its SSH server.
    fn update_lease_files(&self, key: &TaskKey) {
        let task = self.wanted.get(key).filter(|task| task.lease_access.is_some());
        let Some((task, handle)) = task.zip(self.handles.get(key)) else { return };
        let (task, dir) = (task.clone(), handle.dir.clone());
        self.writer.write(&dir.join("authorized_keys"), move || {
            match lease_files::write(&dir, &task) {
                // If the directory does not exist yet, this is repeated when the task is running.
                Err(error) if dir.exists() => {
                    tracing::error!(%error, "cannot update the SSH keys of the lease")
                }
                _ => {}
            }
            lease_sessions::enforce(dir, task.lease_access.unwrap_or_default());
        });
    }

    /// Deletes the private cached files. `tasks` are the node's current desired tasks.
    pub(crate) fn prepare_for_buyer(&mut self, tasks: &[v1::DesiredTask]) {
        self.privacy.want(&self.cache, tasks, true);
    }

    /// Forwards the leader's signals, warning and pod for a task. The shim ignores those that it already has.
    fn forward_orders(&self, key: &TaskKey) {
        let Some(stops) = self.handles.get(key).and_then(|handle| handle.stops.as_ref()) else {
            return;
        };
        for (&seq, &v1::Signal { number, to_children }) in
            self.wanted.get(key).into_iter().flat_map(|task| &task.signals)
        {
            let _ = stops.send(Order::Signal { seq, number, to_children });
        }
        if let Some(warning) = self.wanted.get(key).and_then(|task| task.warning.clone()) {
            let _ = stops.send(Order::Warn { warned_unix_ms: warning.unix_ms, text: warning.text });
        }
        if let Some(pod) = self.wanted.get(key).and_then(|task| task.pod.as_ref()) {
            let _ = stops.send(Order::Pod(pod.into()));
            if pod.is_deleted {
                let _ = stops.send(Order::PodDeleted { deleted_pod: pod.uid.clone() });
            }
        }
    }

    /// Stores a script or an environment that the next desired state needs.
    pub(crate) fn keep(&mut self, text: v1::Text) {
        self.texts.keep(text);
    }

    /// Starts a desired task, and returns the port on which it serves, or 0. If the launch fails, the task is reported
    /// to the main loop as lost.
    pub(crate) fn launch(&mut self, key: TaskKey, core: &Core, gpus: &Gpus) -> u16 {
        let (dir, mut spec, files, ports) = match self.prepare(key, core, gpus) {
            Ok(prepared) => prepared,
            Err(error) => {
                self.fail_launch(key, &error);
                return 0;
            }
        };
        ports.iter().for_each(|port| self.ports.release(*port));
        let url = notice_url(&spec).unwrap_or_default().to_owned();
        self.meters.begin(key, &dir, &spec, clock::boottime_ms());
        self.shares.begin(key, &dir, &spec, &gpus.discovered);
        let (port, handle) = (spec.port, Handle::new(dir.clone(), &spec, ports));
        let (shim, needs) = (self.config.shim.clone(), self.needs(key, core));
        self.warm.add_kernel_cache(&mut spec, &files.task, &gpus.discovered, needs.user.as_ref());
        let (failures, events) = (self.failures.clone(), self.events.clone());
        let (stops, orders) = mpsc::unbounded_channel();
        // The task may use its URL before this thread runs again.
        self.notices.serve(&url, key, &dir, &stops);
        shims::launch(shim, dir, (spec, files), needs, failures, events, orders);
        self.handles.insert(key, Handle { stops: Some(stops), ..handle });
        port
    }

    /// Reports a task as lost because it could not be launched.
    pub(crate) fn fail_launch(&self, key: TaskKey, error: &anyhow::Error) {
        self.failures.tell(key, error, self.events.clone());
    }

    /// Sends a stop order to the task's shim.
    pub(crate) fn stop(&self, key: TaskKey, stop: StopAt) {
        let StopAt { term_at_ms, kill_at_ms, reason, cause } = stop;
        let line = StopLine { term_at_ms, kill_at_ms, reason, cause: Some(cause) };
        if let Some(stops) = self.handles.get(&key).and_then(|handle| handle.stops.as_ref()) {
            // This fails only if the shim has exited, in which case the loop is about to receive the task's exit.
            let _ = stops.send(Order::Stop(line));
        }
    }

    /// Stops the tasks that keep exceeding their shares.
    pub(crate) fn enforce_shares(&mut self, sample: crate::events::ShareSample, now: u64) {
        let processes = |key: &TaskKey| {
            let of_steps =
                |task: &v1::DesiredTask| task.steps.iter().map(|step| step.tasks).sum::<u32>();
            self.wanted.get(key).map_or(1, |task| wire::processes(task) + of_steps(task))
        };
        for (key, exceeded_share) in self.shares.judge(sample, processes, now) {
            tracing::warn!(?key, exceeded_share, "stopping a task");
            let stops = self.handles.get(&key).and_then(|handle| handle.stops.as_ref());
            let _ = stops.map(|stops| stops.send(Order::Fail { exceeded_share }));
        }
    }

    /// The GPUs of the tasks whose jobs can have GPUs on other nodes.
    pub(crate) fn gpus_across_nodes(&self) -> BTreeSet<u32> {
        let spans = |task: &&v1::DesiredTask| {
            let mut hosts = task.rendezvous.iter().flat_map(|all| all.hosts.windows(2));
            task.hints.contains_key("ROWEN_ROLE") || hosts.any(|pair| pair[0] != pair[1])
        };
        self.wanted.values().filter(spans).flat_map(|task| task.gpus.clone()).collect()
    }

    /// Returns `None` if the task has ended.
    pub(crate) fn entrance(&self, key: &TaskKey) -> Option<Entrance> {
        let handle = self.handles.get(key)?;
        Some(Entrance {
            dir: handle.dir.clone(),
            shim: handle.stops.clone()?,
            addr: self.config.addr.clone(),
        })
    }

    /// Handles the start of a task's processes.
    pub(crate) fn is_running(&mut self, key: TaskKey) {
        self.failures.forget();
        self.forward_orders(&key);
        self.update_lease_files(&key);
        self.start_prober(key);
    }

    /// Releases the resources of a task whose processes have all exited.
    pub(crate) fn has_ended(&mut self, key: TaskKey) {
        self.warm.kernels.release(key);
        self.shares.end(&key);
        self.meters.end(key, clock::boottime_ms());
        let Some(handle) = self.handles.get_mut(&key) else { return };
        (handle.stops, handle.prober) = (None, None);
        handle.sync_at_ms = Some(clock::boottime_ms() + result::SYNC_AFTER_MS);
        let dir = handle.dir.clone();
        launcher::remove_all(&dir);
        self.writer.write(&handle.dir, move || cache::release(&dir));
        handle.ports.drain(..).for_each(|port| self.ports.take_back(port));
    }

    /// Starts an instance's readiness probe, if it has one.
    fn start_prober(&mut self, key: TaskKey) {
        let Some(handle) = self.handles.get_mut(&key).filter(|handle| handle.has_probe) else {
            return self.warm.kernels.ready(key);
        };
        let (dir, host, events) =
            (handle.dir.clone(), self.config.addr.clone(), self.events.clone());
        let prober = tokio::spawn(async move {
            let Ok(Some(target)) = spawn_blocking(move || probe_target(dir, host)).await else {
                return;
            };
            let tell = move |got| {
                let events = events.clone();
                async move { drop(events.send(Event::Probed(key, got)).await) }
            };
            readiness::watch(target, tell).await;
        });
        handle.prober = Some(Prober(prober.abort_handle()));
    }

    /// Records a probe's error, or `None` if the probe passes.
    pub(crate) fn probed(&mut self, key: TaskKey, got: Option<String>) {
        if got.is_none() {
            self.warm.kernels.ready(key);
        }
        if let Some(handle) = self.handles.get_mut(&key) {
            handle.probe_got = got;
        }
    }

    /// The report of a task for the leader.
    pub(crate) fn report(&self, key: &TaskKey, task: &Task) -> v1::TaskReport {
        let mut report = wire::report(key, task);
        (report.usage, report.steps) = (self.meters.of(key), self.meters.steps_of(key));
        if let (Phase::Running | Phase::Ready, Some(handle)) = (&task.phase, self.handles.get(key))
        {
            report.message.clone_from(&handle.found);
            report.probe_got = handle.probe_got.clone().unwrap_or_default();
            if self.wanted.get(key).is_some_and(|task| {
                !task.cache.is_empty()
                    && wire::owner(task.owner.as_ref()).kind != spec::OwnerKind::Job
            }) {
                let keys = self.cached.lock().unwrap_or_else(PoisonError::into_inner).clone();
                report.cached = Some(v1::CachedKeys { keys });
            }
        }
        report
    }

    /// Monitors the running tasks that have a progress deadline, and returns their part of the next heartbeat. Progress
    /// is recorded on disk, so it cannot be observed while a write is blocked, and is measured anew after a stall.
    pub(crate) fn monitor(
        &mut self,
        core: &Core,
        blocked_ms: u64,
        now: u64,
    ) -> Vec<v1::TaskProgress> {
        self.monitors.retain(|key, _| core.may_enter(key, now) && blocked_ms < STALLED_MS);
        if blocked_ms >= progress::FRESH_MS {
            return Vec::new();
        }
        let tasks = self
            .wanted
            .iter()
            .filter(|(key, task)| task.progress.is_some() && core.may_enter(key, now));
        let reports = tasks.filter_map(|(key, task)| {
            let Handle { dir, stops, .. } = self.handles.get(key)?;
            let monitor =
                self.monitors.entry(*key).or_insert_with(|| progress::Monitor::start(dir.clone()));
            if task.diagnose {
                monitor.diagnose(stops.as_ref()?);
            }
            monitor.report(task, now).filter(|_| self.notices.is_reachable_by(key))
        });
        reports.collect()
    }

    /// Records on disk that the leader has acknowledged these exits, for the next agent.
    pub(crate) fn acknowledged(&mut self, ended: &[TaskKey]) {
        for key in ended {
            let Some(handle) = self.handles.get_mut(key) else { continue };
            handle.sync_at_ms = None;
            let file = handle.dir.join(spec::ACKED_FILE);
            self.writer.write(&file.clone(), move || drop(fs::write(file, "")));
        }
    }

    /// Syncs the results that the leader has not acknowledged in time.
    pub(crate) fn save_results(&mut self, core: &Core, now: u64) {
        for (key, handle) in &mut self.handles {
            let is_due = handle.sync_at_ms.take_if(|at_ms| now >= *at_ms).is_some();
            if is_due && let Some(ended_ms) = self.meters.ended_ms(key) {
                let (dir, cluster_ms) = (handle.dir.clone(), core.outage.cluster_ms(ended_ms));
                self.writer.write(&dir.join(spec::STATUS_FILE), move || {
                    if let Err(error) = result::save(&dir, cluster_ms) {
                        tracing::warn!(task = %dir.display(), %error, "cannot sync a task's exit status");
                    }
                });
            }
        }
    }

    /// The cluster's time at which a task ended, if an earlier agent recorded that.
    pub(crate) fn recorded_end_ms(&self, key: &TaskKey) -> Option<u64> {
        self.handles.get(key)?.recorded_end_ms
    }

    /// Drops the tasks that `core` has forgotten. Their directories are kept for their logs.
    pub(crate) fn forget(&mut self, core: &Core) {
        self.handles.retain(|key, _| core.task(key).is_some());
        self.meters.retain(|key| core.task(key).is_some());
    }

    /// Periodically samples the tasks, reclaims ports and deletes old directories.
    pub(crate) fn tidy(&mut self, core: &Core, now: u64) {
        self.meters.follow(&self.wanted, now);
        self.meters.look(now, &self.events);
        self.shares.look(&self.config.shim, now, &self.events);
        let lives = |key: &TaskKey| self.handles.get(key).is_some_and(|task| task.stops.is_some());
        self.privacy.enforce(&self.cache, |key| self.wanted.contains_key(key) || lives(key));
        self.mounts.buyer_dirs.sweep(|key| self.wanted.contains_key(key) || lives(key));
        self.mounts
            .job_dirs
            .sweep(|task| self.has_unfinished_peer(task) || core.group_lives(*task));
        if now < self.tidy_at_ms {
            return;
        }
        self.tidy_at_ms = now + TIDY_MS;
        self.ports.retake();
        if let Some(cleaner) = self.cleaner.take_if(|cleaner| cleaner.is_finished()) {
            for gone in cleaner.now_or_never().and_then(Result::ok).unwrap_or_default() {
                self.dirs.remove(&gone);
            }
        }
        if self.cleaner.is_none() {
            let keep = self.handles.values().map(|handle| handle.dir.clone()).collect();
            let mut old: Vec<PathBuf> = self.dirs.difference(&keep).cloned().collect();
            let (tasks, finished) = (self.dir.tasks.clone(), self.finished.clone());
            self.cleaner = Some(spawn_blocking(move || {
                let mut finished = finished.lock().unwrap_or_else(PoisonError::into_inner);
                task_dir::clean_up(&tasks, &keep, &mut finished);
                old.retain(|dir| !finished.contains_key(dir) && !dir.exists());
                old
            }));
        }
    }

    /// Whether a task of the same attempt is running on this node, or has yet to start.
    fn has_unfinished_peer(&self, task: &TaskKey) -> bool {
        let ranks = TaskKey { rank: 0, ..*task }..=TaskKey { rank: u32::MAX, ..*task };
        let mut running = self.handles.range(ranks.clone()).filter(|(_, one)| one.stops.is_some());
        let mut waiting =
            self.wanted.range(ranks).filter(|(key, _)| !self.handles.contains_key(key));
        running.any(|(key, _)| key.epoch == task.epoch)
            || waiting.any(|(key, _)| key.epoch == task.epoch)
    }

    /// The agent ends. Its tasks go on, and their cgroup stays as long as one of them runs.
    pub(crate) fn leave(&self) {
        for cgroup in &self.cgroups.folders {
            let _ = fs::remove_dir(cgroup);
        }
    }
}

/// Reads an instance's probe from its directory, because another agent may have launched it.
fn probe_target(dir: PathBuf, host: String) -> Option<readiness::Target> {
    let Spec { probe, port, user, processes, hidden, isolation, working_dir, .. } =
        json_file::read(&dir.join(spec::SPEC_FILE)).ok()?;
    let dir = if user.is_some() { user::folder(&dir) } else { dir };
    let mut env = processes.into_iter().next().unwrap_or_default();
    tmp_dir::apply_default(&mut env);
    let working_dir = spec::expand_home(&working_dir, &env).unwrap_or_default();
    let mounts = shim::Mounts::new(hidden, &isolation);
    Some(readiness::Target { probe: probe?, host, port, env, user, working_dir, dir, mounts })
}

fn cgroups(config: &Config, dir: &AgentDir) -> shim::Parents {
    let cgroups = match config.cgroup {
        true => shim::Parents::find(&dir.path, config.systemd_scope.as_deref()),
        false => shim::Parents { unlimited: Some("--no-cgroup"), ..shim::Parents::default() },
    };
    if let Some(why) = cgroups.unlimited {
        tracing::warn!(
            why,
            "CPU and memory limits are not enforced, so a task can use more than its job requested"
        );
    }
    cgroups
}

/// The task's notice URL. `None` if an older build launched the task without one.
fn notice_url(spec: &Spec) -> Option<&str> {
    spec.processes.first()?.get(env::NOTICE_URL).map(String::as_str)
}

/// A name server that does not respond must not delay the agent's start.
fn look_up_name(config: &Config) -> Arc<OnceLock<bool>> {
    let result = Arc::new(OnceLock::new());
    let (name, addr, shared) = (config.node.clone(), config.addr.clone(), result.clone());
    std::thread::spawn(move || shared.set(env::resolves(&name, &addr)));
    result
}

/// The seed for the search for free ports. It differs between runs, because the previous agent may have assigned a port
/// to a gang that has not bound it yet.
fn port_seed(node: &str) -> u64 {
    let words = node.bytes().chain(clock::unix_ms().to_le_bytes());
    words.fold(0_u64, |seed, byte| seed.wrapping_mul(31).wrapping_add(u64::from(byte)))
}
