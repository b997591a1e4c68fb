//! Controls a task through its shim: starts it, receives its status and requests its termination.
//!
//! If the shim misses a deadline, the agent takes over. `core` decides when a task starts or stops.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::net::{UnixListener, UnixStream},
    },
    path::{Path, PathBuf},
    process::Stdio,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use anyhow::Context;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    sync::mpsc,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{
    failures::{self, Failures},
    launch_files::LaunchFiles,
    separation::Separation,
    sources, task_dir,
    turns::{Turn, Turns},
};
use crate::{
    cause::EndCause,
    checks::Gate,
    clock,
    core::{LAUNCH_FAILED, Phase, TaskKey},
    disk::LAUNCH_LIMIT_MS,
    events::Event,
    fencing::lease::MemoryLease,
    json_file,
    launch::{
        cache::{self, Cache, kernels::Kernels},
        limits, root_buyers,
    },
    process,
    released::AccountError,
    shim::{SHIM_CGROUP, Scope},
    spec::{self, Order, Spec, Status},
    user, wire,
};

/// The exit code of a task whose shim died or whose machine rebooted.
pub(super) const KILLED: i32 = 137;
pub(super) const SHIM_DIED: &str = "the task's shim died";
const NOT_STARTED: &str = "stopped before it started";

/// How long to wait for killed processes to exit before logging a warning and trying again.
const ORPHAN_LIMIT: Duration = Duration::from_secs(10);
/// How long the guard of a dead shim may take to kill the task.
const GUARD_LIMIT: Duration = Duration::from_secs(5);
/// A shim that has sent no status after this long is abandoned.
pub(super) const START_LIMIT: Duration = Duration::from_secs(60);
/// If a task is still running this long after its SIGKILL deadline, its shim is stopped or stuck, and the agent kills
/// the task.
const OVERDUE_MS: u64 = 2000;
/// The interval at which the agent checks whether a shim is late.
const LOOK: Duration = Duration::from_millis(250);

/// The channel for orders to a shim. It is unbounded, so that the main loop never waits for a shim. A task receives
/// only a few orders.
pub(crate) type Stops = mpsc::UnboundedSender<Order>;

/// The inputs of a launch, other than the task's spec.
pub(super) struct Needs {
    /// The user that the task runs as. `None` means the agent's own user.
    pub(super) user: Option<user::Name>,
    pub(super) separation: Separation,
    /// Whether the task runs in its own directory if its working directory does not exist.
    pub(super) working_dir_is_default: bool,
    /// The job's own values of the variables that describe its user.
    pub(super) account_env: BTreeMap<String, String>,
    /// Its secrets, by variable.
    pub(super) secrets: BTreeMap<String, String>,
    /// The files that the task needs from the cache.
    pub(super) files: sources::Files,
    pub(super) cache: Cache,
    pub(super) kernels: Kernels,
    /// The keys in the cache, which are updated after the task's files have been fetched.
    pub(super) cached: Arc<Mutex<Vec<String>>>,
    pub(super) lease: Arc<MemoryLease>,
    /// The systemd scope in which its shim runs.
    pub(super) scope: Option<Scope>,
    /// The launch slots. `None` if the agent does not share its machine with other agents.
    pub(super) turns: Option<Turns>,
    /// The health checks that must finish first.
    pub(super) checks: Option<Gate>,
}

/// Starts a task in `dir`, and monitors it until it ends.
pub(super) fn launch(
    shim: PathBuf,
    dir: PathBuf,
    (mut spec, files): (Spec, LaunchFiles),
    needs: Needs,
    failures: Failures,
    events: mpsc::Sender<Event>,
    mut orders: mpsc::UnboundedReceiver<Order>,
) {
    tokio::spawn(async move {
        let key = wire::key_of(&spec);
        match create(files, dir.clone(), &mut orders).await {
            Ok(true) => {}
            Ok(false) => {
                let end = Phase::exited(LAUNCH_FAILED, NOT_STARTED);
                return drop(events.send(Event::Task(key, end)).await);
            }
            Err(error) => return failures.tell(key, &error, events),
        }
        let ready = async {
            pass_checks(needs.checks.clone(), &mut orders).await?;
            let warnings = fetch(&needs, &spec, &dir, (&events, &failures), &mut orders).await?;
            if let Some(env) = spec.processes.first_mut().filter(|_| !warnings.is_empty()) {
                env.insert(limits::WARNINGS.to_owned(), warnings);
            }
            fetch_kernels(&needs.kernels, key, &mut orders).await?;
            turn(needs.turns.clone(), &mut orders).await
        };
        let turn = match ready.await {
            Ok(turn) => turn,
            Err(_) if events.is_closed() => return,
            Err(end) => {
                spawn_blocking(move || fs::remove_dir_all(dir));
                return drop(events.send(Event::Task(key, end)).await);
            }
        };
        match start(shim, dir.clone(), spec, needs, turn, &events).await {
            Ok(stream) => follow(key, dir, stream, orders, events, START_LIMIT).await,
            // The directory may already belong to the next agent.
            Err(_) if events.is_closed() => {}
            // The task fails instead of being lost, because a lost job is retried forever at the buyer's expense.
            Err(error) if error.is::<root_buyers::Refused>() => {
                tracing::warn!(?key, %error, "rejected a task");
                spawn_blocking(move || fs::remove_dir_all(dir));
                let end = Phase::exited(LAUNCH_FAILED, error.to_string());
                let _ = events.send(Event::Task(key, end)).await;
            }
            Err(error) => {
                let (message, cause) = failures::describe(&error);
                let record = move || match dir.join(spec::SPEC_FILE).exists() {
                    true => task_dir::record_loss(&dir, LAUNCH_FAILED, &message, cause),
                    false => drop(fs::remove_dir_all(&dir)), // No shim was started there.
                };
                let _ = spawn_blocking(record).await;
                failures.tell(key, &error, events);
            }
        }
    });
}

/// Creates the task's directory. Returns false if the task is stopped while the disk is stalled.
async fn create(
    files: LaunchFiles,
    dir: PathBuf,
    orders: &mut mpsc::UnboundedReceiver<Order>,
) -> anyhow::Result<bool> {
    let path = dir.clone();
    let mut creating = spawn_blocking(move || files.create(&path));
    // A stop is left for the shim unless the disk is slow, so that a task that can start receives its notice.
    let stop = async {
        sleep(LOOK).await;
        stopped(orders).await;
    };
    let abandoned = tokio::select! {
        created = &mut creating => return created?.map(|()| true),
        () = stop => Ok(false),
        () = sleep(Duration::from_millis(LAUNCH_LIMIT_MS)) => Err(anyhow::anyhow!("the disk that contains --dir has stalled")),
    };
    tokio::spawn(async move {
        if let Ok(Ok(())) = creating.await {
            let _ = tokio::fs::remove_dir_all(dir).await;
        }
    });
    abandoned
}

/// Waits for the node's health checks and the job's prolog. A task that is stopped meanwhile is not lost, because that
/// would excuse the failure of another worker.
async fn pass_checks(
    gate: Option<Gate>,
    orders: &mut mpsc::UnboundedReceiver<Order>,
) -> Result<(), Phase> {
    let Some(gate) = gate else { return Ok(()) };
    tokio::select! {
        biased;
        () = stopped(orders) => Err(Phase::exited(LAUNCH_FAILED, NOT_STARTED)),
        passed = gate => passed.map_err(|check| Phase::lost(format!("prolog {check} failed"))),
    }
}

/// Resolves when a task that has not started is stopped. Other orders are dropped, because they are sent again when it runs.
async fn stopped(orders: &mut mpsc::UnboundedReceiver<Order>) {
    while let Some(
        Order::Signal { .. }
        | Order::Warn { .. }
        | Order::Fail { .. }
        | Order::Pod(_)
        | Order::PodDeleted { .. },
    ) = orders.recv().await
    {}
}

/// Links a task's cached files into its directory, and returns the warnings for its log. The error is the task's final
/// phase. An unavailable file counts as a failure of the task, so that an instance is retried on another node.
async fn fetch(
    needs: &Needs,
    spec: &Spec,
    dir: &Path,
    (events, failures): (&mpsc::Sender<Event>, &Failures),
    orders: &mut mpsc::UnboundedReceiver<Order>,
) -> Result<String, Phase> {
    if needs.files.borrow().is_empty() {
        return Ok(String::new());
    }
    let provided = Box::pin(provide(needs, spec, dir, events, orders)).await;
    let cache = needs.cache.clone();
    if let Ok(keys) = spawn_blocking(move || cache.keys()).await {
        *needs.cached.lock().unwrap_or_else(PoisonError::into_inner) = keys;
    }
    match provided.map_err(anyhow::Error::downcast::<AccountError>) {
        Ok(warnings) => Ok(warnings),
        Err(Ok(no_account)) => Err(failures.loss(wire::key_of(spec), &no_account.into()).await),
        Err(Err(error)) => Err(Phase::exited(LAUNCH_FAILED, format!("{error:#}"))),
    }
}

async fn provide(
    needs: &Needs,
    spec: &Spec,
    dir: &Path,
    events: &mpsc::Sender<Event>,
    orders: &mut mpsc::UnboundedReceiver<Order>,
) -> anyhow::Result<String> {
    // Downloads use the agent's network access and proxy, which a buyer may not have.
    anyhow::ensure!(
        !needs.separation.is_buyers,
        "cache: a buyer's job cannot use the cache; download the files in the job"
    );
    let is_job = spec.owner.kind == spec::OwnerKind::Job;
    let task = (wire::key_of(spec), needs.user.as_ref().filter(|_| is_job));
    let (cache, files) = tokio::select! {
        biased;
        agreed = sources::agree(&needs.cache, needs.files.clone(), task, events) => agreed?,
        () = stopped(orders) => anyhow::bail!("the task was stopped while its sources were being resolved"),
    };
    let warned = files.iter().filter(|file| !file.warning.is_empty());
    let warnings = warned.map(|file| format!("rowen: warning: {}\n", file.warning)).collect();
    match is_job {
        true => cache.provide_to_job(files, needs.user.clone(), dir, stopped(orders)).await?,
        false => cache.provide(&files, dir, stopped(orders)).await?,
    }
    Ok(warnings)
}

/// Copies an instance's compiled kernels from a peer. As in [`create`], only a slow copy is interrupted by a stop.
async fn fetch_kernels(
    kernels: &Kernels,
    key: TaskKey,
    orders: &mut mpsc::UnboundedReceiver<Order>,
) -> Result<(), Phase> {
    let stop = async {
        sleep(LOOK).await;
        stopped(orders).await;
    };
    tokio::select! {
        () = kernels.fetch(key) => Ok(()),
        () = stop => Err(Phase::lost(NOT_STARTED)),
    }
}

/// Waits for a launch slot, for at most [`START_LIMIT`]. A task that is stopped in the meantime never starts.
async fn turn(
    turns: Option<Turns>,
    orders: &mut mpsc::UnboundedReceiver<Order>,
) -> Result<Option<Turn>, Phase> {
    let Some(turns) = turns else { return Ok(None) };
    tokio::select! {
        biased;
        () = stopped(orders) => Err(Phase::lost(NOT_STARTED)),
        turn = timeout(START_LIMIT, turns.next()) => Ok(turn.ok()),
    }
}

async fn start(
    shim: PathBuf,
    dir: PathBuf,
    mut spec: Spec,
    Needs {
        user,
        separation,
        working_dir_is_default,
        account_env,
        secrets,
        kernels,
        cache,
        scope,
        lease,
        ..
    }: Needs,
    turn: Option<Turn>,
    events: &mpsc::Sender<Event>,
) -> anyhow::Result<UnixStream> {
    let mut found = None;
    if let Some(name) = user {
        let who = spawn_blocking(move || user::find(&name));
        let who = timeout(START_LIMIT, who).await;
        found = Some(who.context(AccountError::Timeout)???);
    }
    separation.check(found.as_ref())?;
    if spec.owner.kind == crate::spec::OwnerKind::Lease {
        found.iter().try_for_each(user::Account::check_shell)?;
    }
    if separation.is_buyers {
        cache.delete_private_files().await?;
    }
    let ids = found.as_ref().map(user::Account::ids);
    kernels.restore(wire::key_of(&spec), ids).await.context("cannot create the kernel cache")?;
    anyhow::ensure!(!events.is_closed(), "the agent has shut down");
    let start = move || {
        if spec.owner.kind == crate::spec::OwnerKind::Lease {
            user::check_unlocked(found.as_ref())?;
        }
        if working_dir_is_default && is_missing(&spec, found.as_ref()) {
            spec.working_dir.clear();
        }
        separation.apply(found, &mut spec, &dir)?;
        if spec.user.is_some() {
            // The runtime of a step's own image runs as this user too, and cannot use the agent's home directory.
            if let Some(template) = &mut spec.container_template {
                template.outer.insert("HOME".to_owned(), spec.processes[0]["HOME"].clone());
            }
            spec.processes.iter_mut().for_each(|env| env.extend(account_env.clone()));
        }
        let (ids, host) = (user::ids(spec.user.as_ref()), nix::unistd::gethostname()?);
        crate::env::add_identity(&mut spec.processes, ids, &host.to_string_lossy());
        anyhow::ensure!(
            shim.exists(),
            "cannot start the shim: {} has been moved or deleted; restart the agent from its new path",
            shim.display()
        );
        cache::restrict(&dir, spec.user.as_ref()).context("cannot hand over the cached files")?;
        let stream = start_shim(&shim, &dir, &spec, &secrets, scope, &lease)
            .context("cannot start the shim")?;
        if let Some(turn) = turn {
            turn.end_when_started(&stream);
        }
        Ok(stream)
    };
    spawn_blocking(start).await?
}

/// Whether the task's working directory is known not to exist, or is closed to its user. Only the shim can expand `~`.
fn is_missing(spec: &Spec, account: Option<&user::Account>) -> bool {
    use io::ErrorKind::{NotFound, PermissionDenied};
    let dir = Path::new(&spec.working_dir);
    let look = || dir.join(".").metadata();
    let found = account.map_or_else(look, |account| account.ids().sees(look).flatten());
    dir.is_absolute()
        && found.is_err_and(|error| [NotFound, PermissionDenied].contains(&error.kind()))
}

/// Starts the shim. The agent binds the task's socket, connects to it, and passes it to the shim as standard input, so
/// that it does not have to wait for the shim to listen.
fn start_shim(
    shim: &Path,
    dir: &Path,
    spec: &Spec,
    secrets: &BTreeMap<String, String>,
    scope: Option<Scope>,
    lease: &MemoryLease,
) -> io::Result<UnixStream> {
    // An operator may have stopped the scope since the last launch.
    let cgroup = scope.as_ref().map(Scope::ensure).transpose()?;
    json_file::write(&dir.join(spec::SPEC_FILE), spec)?;
    let listener = at_socket(dir, UnixListener::bind)?;
    let stream = at_socket(dir, UnixStream::connect)?;
    let mut command = tokio::process::Command::new(shim);
    command.arg("shim").arg(dir).env_clear().env("ROWEN_TASK_DIR", dir);
    command.envs(cgroup.map(|cgroup| (SHIM_CGROUP, cgroup)));
    command.envs(
        secrets.iter().map(|(name, value)| (format!("{}{name}", spec::SECRET_PREFIX), value)),
    );
    command.stdin(Stdio::from(OwnedFd::from(listener))).stdout(lease.for_shim()?);
    // Do not give the shim its own process group: it calls `setsid`, which fails for a group leader.
    let mut child = command.stderr(Stdio::null()).spawn()?;
    tokio::spawn(async move { child.wait().await });
    Ok(stream)
}

/// Opens the socket of the task in `dir`. A socket path is limited to 107 bytes, which the task's directory may exceed,
/// so this uses a short path through the directory's file descriptor.
pub(crate) fn at_socket<T>(dir: &Path, open: impl Fn(PathBuf) -> io::Result<T>) -> io::Result<T> {
    let folder = File::open(dir)?;
    open(PathBuf::from(format!("/proc/self/fd/{}/{}", folder.as_raw_fd(), spec::SOCKET)))
}

/// Forwards the shim's status to the main loop, and orders to the shim, until the task has ended.
pub(super) async fn follow(
    key: TaskKey,
    dir: PathBuf,
    stream: UnixStream,
    mut orders: mpsc::UnboundedReceiver<Order>,
    events: mpsc::Sender<Event>,
    start_limit: Duration,
) {
    let stream =
        stream.set_nonblocking(true).and_then(|()| tokio::net::UnixStream::from_std(stream));
    // A status from the shim that is waiting for space in the event queue.
    let mut unsaid: Option<Status> = None;
    let mut given_up = None;
    if let Ok(stream) = stream {
        let (reader, mut writer) = stream.into_split();
        let mut lines = BufReader::new(reader).split(b'\n');
        let mut late = Late { begun: Some(Instant::now()), start_limit, kill_at_ms: u64::MAX };
        while given_up.is_none() {
            tokio::select! {
                line = lines.next_segment(), if unsaid.is_none() => {
                    let Ok(Some(line)) = line else { break };
                    late.begun = None;
                    // A shim of another release may still be running its task, so only a closed socket ends the wait.
                    match serde_json::from_slice(&line) {
                        Ok(status) => unsaid = Some(status),
                        Err(error) => tracing::warn!(task = %dir.display(), %error, "cannot read a shim's status; its GPUs stay in use until it exits"),
                    }
                }
                // Orders are still forwarded during this wait, because a full queue must not delay a stop.
                places = events.reserve_many(2), if unsaid.is_some() => {
                    let (Ok(places), Some(status)) = (places, unsaid.take()) else { return };
                    let phase = task_dir::phase(&status);
                    let has_ended = phase.ended();
                    let first = match has_ended {
                        true => Some(Event::Exited(key, Box::new(status))),
                        false => status.has_survivors.then_some(Event::Killed(key)),
                    };
                    let news = first.into_iter().chain([Event::Task(key, phase)]);
                    places.zip(news).for_each(|(place, event)| place.send(event));
                    if has_ended {
                        return;
                    }
                }
                order = orders.recv() => {
                    let Some(order) = order else { return }; // The agent has stopped.
                    if let Order::Stop(stop) = &order {
                        late.kill_at_ms = late.kill_at_ms.min(stop.kill_at_ms);
                    }
                    let mut line = serde_json::to_vec(&order).expect("an order always serializes");
                    line.push(b'\n');
                    if writer.write_all(&line).await.is_err() {
                        break;
                    }
                }
                // Skip this while a status is waiting, because each timeout would move that status behind the other
                // waiting senders.
                () = sleep(LOOK), if unsaid.is_none() && late.is_awaited() => given_up = late.reason(clock::boottime_ms()),
            }
        }
    }
    // The shim has exited or is unresponsive. The task may have ended, or may still be running.
    let why = given_up.clone().unwrap_or_else(|| SHIM_DIED.to_string());
    let message = why.clone();
    let mut burial = spawn_blocking(move || bury(&dir, &message, given_up.is_some()));
    let end = match tokio::time::timeout(ORPHAN_LIMIT, &mut burial).await {
        Ok(end) => end,
        Err(_) => {
            let _ = events.send(Event::Killed(key)).await;
            burial.await
        }
    };
    let end = end.unwrap_or_else(|_| Phase::lost(why));
    // If the shim has reported how the task ended, its report takes precedence.
    let unsaid = unsaid.as_ref().map(task_dir::phase);
    let said = unsaid.as_ref().is_some_and(Phase::ended);
    for phase in unsaid.into_iter().chain((!said).then_some(end)) {
        let _ = events.send(Event::Task(key, phase)).await;
    }
}

/// The deadlines that a shim must meet.
struct Late {
    /// When the agent began to wait for the first status. `None` once that has arrived.
    begun: Option<Instant>,
    start_limit: Duration,
    /// The task's SIGKILL deadline, on CLOCK_BOOTTIME.
    kill_at_ms: u64,
}

impl Late {
    fn is_awaited(&self) -> bool {
        self.begun.is_some() || self.kill_at_ms != u64::MAX
    }

    /// Describes the deadline that the shim has missed, if any.
    fn reason(&self, now: u64) -> Option<String> {
        if self.begun.is_some_and(|begun| begun.elapsed() >= self.start_limit) {
            return Some(format!("the task did not start within {} s", self.start_limit.as_secs()));
        }
        (now >= self.kill_at_ms.saturating_add(OVERDUE_MS)).then(|| {
            "the agent killed the task because its shim did not stop it in time".to_string()
        })
    }
}

/// Kills a task whose shim has exited or, with `by_force`, is unresponsive. Returns the task's final phase once all its
/// processes have exited.
pub(super) fn bury(dir: &Path, why: &str, by_force: bool) -> Phase {
    if !by_force {
        if let Some(end) = task_dir::end_of(dir) {
            return end;
        }
        process::wait_for_guard(dir, GUARD_LIMIT);
    }
    let mut ending = process::Ending::default();
    while !process::kill_orphans(dir, &mut ending, ORPHAN_LIMIT) {
        tracing::warn!(task = %dir.display(), "processes of a task survived SIGKILL; their GPUs are unavailable to other tasks");
    }
    if let Ok(Spec { pod_slot: Some(slot), .. }) = json_file::read(&dir.join(spec::SPEC_FILE)) {
        slot.clear();
    }
    process::remove_cgroups(dir);
    if let Some(end) = task_dir::end_of(dir) {
        return end; // The shim has recorded the exit in the meantime.
    }
    task_dir::record_loss(dir, KILLED, why, EndCause::Other);
    Phase::lost(why)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use tempfile::TempDir;

    use super::*;
    use crate::{
        cause::StopKind,
        core::{Epoch, Ordinal},
        events,
        spec::{OwnerKind, OwnerSpec, ProcessId, ShimPhase},
    };

    #[tokio::test]
    async fn a_task_that_is_stopped_before_its_turn_never_starts() {
        let dir = TempDir::new().unwrap();
        let turns = Turns::open(dir.path()).unwrap();
        let (stops, mut orders) = mpsc::unbounded_channel();
        stops.send(Order::Signal { seq: 1, number: 10, to_children: false }).unwrap();
        let first = turn(Some(turns.clone()), &mut orders).await;
        assert!(matches!(first, Ok(Some(_))));
        let line =
            spec::StopLine { term_at_ms: 0, kill_at_ms: 0, reason: String::new(), cause: None };
        stops.send(Order::Stop(line)).unwrap();
        assert!(matches!(turn(Some(turns), &mut orders).await, Err(Phase::Lost { .. })));
    }

    /// The shim is a script that only sleeps.
    #[tokio::test]
    async fn a_shim_that_sends_no_status_is_killed() {
        let dir = TempDir::new().unwrap();
        let program = dir.path().join("shim");
        fs::write(&program, "#!/bin/sh\nexec sleep 300\n").unwrap();
        fs::set_permissions(&program, PermissionsExt::from_mode(0o700)).unwrap();
        let owner = OwnerSpec { kind: OwnerKind::Job, id: 17, name: String::new(), part: 1 };
        let task = task_dir::create(dir.path(), &owner, 0).unwrap();
        let spec = Spec::sample(owner);
        let lease = MemoryLease::open("test", std::iter::empty()).unwrap();
        let stream = start_shim(&program, &task, &spec, &BTreeMap::new(), None, &lease).unwrap();
        let (events, mut queue) = events::queue();
        let (_stops, orders) = mpsc::unbounded_channel();
        let limit = Duration::from_millis(300);
        follow(wire::key_of(&spec), task.clone(), stream, orders, events, limit).await;
        let expect = Phase::lost("the task did not start within 0 s");
        let told = queue.recv().await;
        assert!(matches!(&told, Some(Event::Task(_, phase)) if *phase == expect), "{told:?}");
        assert_eq!(task_dir::end_of(&task), Some(expect));
        assert!(process::strays(dir.path(), &[]).is_empty(), "it is gone");
    }

    #[tokio::test]
    async fn a_task_with_an_unreadable_status_ends_only_with_its_shim() {
        let dir = TempDir::new().unwrap();
        fs::write(dir.path().join(spec::STATUS_FILE), r#"{"phase":"unknown"}"#).unwrap();
        let (events, mut queue) = events::queue();
        let (ours, shim) = UnixStream::pair().unwrap();
        shim.set_nonblocking(true).unwrap();
        let mut shim = tokio::net::UnixStream::from_std(shim).unwrap();
        shim.write_all(b"{\"phase\":\"unknown\"}\n\xff\n").await.unwrap();
        let (stops, orders) = mpsc::unbounded_channel();
        let key = TaskKey { allocation: 1, rank: 0, epoch: Epoch::default() };
        tokio::spawn(follow(key, dir.path().into(), ours, orders, events, START_LIMIT));
        assert!(timeout(LOOK, queue.recv()).await.is_err(), "the task keeps its GPUs");

        stops.send(Order::Signal { seq: 1, number: 10, to_children: false }).unwrap();
        let order = BufReader::new(shim).lines().next_line().await.unwrap();
        assert!(order.is_some(), "the shim still receives orders");
        // The socket is closed now.
        let told = queue.recv().await;
        let expect = Phase::lost(SHIM_DIED);
        assert!(matches!(&told, Some(Event::Task(_, phase)) if *phase == expect), "{told:?}");
    }

    #[tokio::test]
    async fn a_full_queue_delays_no_order_and_loses_no_status() {
        let (events, mut queue) = events::queue();
        let other = || Event::GpuUsage { gpus: vec![Ordinal(0)], found: Ok(Vec::new()) };
        while events.try_send(other()).is_ok() {}
        let (ours, shim) = UnixStream::pair().unwrap();
        shim.set_nonblocking(true).unwrap();
        let (reader, mut writer) = tokio::net::UnixStream::from_std(shim).unwrap().into_split();
        let (stops, orders) = mpsc::unbounded_channel();
        let key = TaskKey { allocation: 1, rank: 0, epoch: Epoch::default() };
        tokio::spawn(follow(key, PathBuf::new(), ours, orders, events, START_LIMIT));

        let mut status = Status {
            phase: ShimPhase::Running,
            shim: ProcessId { pid: 0, start_ticks: 0 },
            processes: Vec::new(),
            exit_code: 0,
            message: String::new(),
            lost: false,
            guard: None,
            cpu_ms: 0,
            peak_memory_mib: 0,
            command_usage: Default::default(),
            ended_ms: Default::default(),
            has_survivors: false,
            cause: None,
            stop: None,
        };
        let mut say = async |status: &Status| {
            let line = serde_json::to_string(status).unwrap() + "\n";
            writer.write_all(line.as_bytes()).await.unwrap();
        };
        say(&status).await;
        (status.phase, status.exit_code) = (ShimPhase::Exited, 3);
        say(&status).await;
        let order = Order::Stop(spec::StopLine {
            term_at_ms: 1,
            kill_at_ms: u64::MAX,
            reason: "why".to_string(),
            cause: Some(StopKind::Preemption.into()),
        });
        stops.send(order.clone()).unwrap();
        let line = BufReader::new(reader).lines().next_line().await.unwrap().unwrap();
        assert_eq!(serde_json::from_str::<Order>(&line).unwrap(), order);

        let mut told = Vec::new();
        while told.len() < 2 {
            if let Some(Event::Task(_, phase)) = queue.recv().await {
                told.push(phase);
            }
        }
        let exited = Phase::exited(3, "");
        assert_eq!(told, [Phase::Running, exited]);
    }
}
