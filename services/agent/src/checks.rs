//! Decides when the operator's health checks run on this node, and delays launches until they have finished.
//!
//! A task's exit is reported before its epilog runs. Otherwise, a slow epilog would delay the restart of its gang, and
//! a preemption or a time limit during the epilog would change the result of a job that has already finished.

mod dcgm;
mod job;
mod leftovers;
pub(crate) mod nccl;
pub(crate) mod output;
mod process;
mod runner;
mod verdict;

use std::{collections::BTreeMap, io, path::Path, sync::Arc, time::Duration};

use futures::{
    FutureExt as _,
    future::{BoxFuture, Shared, join_all},
};
use rowen_api::v1::{self, HealthCheck};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
    time::{sleep, timeout},
};

use self::{
    job::Job,
    runner::{Batch, Cancel, Runner},
};
use crate::{
    Config,
    core::{Core, Task, TaskKey},
    events::Event,
    shim::Parents,
};

/// How long checks wait for the driver to confirm that the previous task has left its GPUs.
const CLEAN_LIMIT: Duration = Duration::from_secs(5);

/// Resolves when checks have finished, and the leader has acted on any failure. The error names the check that failed.
pub(crate) type Gate = Shared<BoxFuture<'static, Result<(), String>>>;

/// The health checks of the node.
pub(crate) struct Checks {
    runner: Arc<Runner>,
    /// `None` until a leader has sent the list.
    list: Option<Vec<HealthCheck>>,
    /// Dropping a sender cancels the check.
    periodic: Vec<(HealthCheck, watch::Sender<()>)>,
    requested: Option<(v1::CheckRun, watch::Sender<()>)>,
    /// The checks that must finish before the next launch.
    blockers: Vec<Gate>,
    /// The attempts whose epilog is still to run, each with its prolog.
    jobs: Vec<(Job, Option<Gate>)>,
    node: watch::Sender<NodeState>,
    /// Checks that may be using GPUs hold a clone.
    gpu_users: Arc<()>,
    acks: BTreeMap<u64, oneshot::Sender<()>>,
    last_seq: u64,
    running: JoinSet<()>,
}

#[derive(Clone, Copy, Default, PartialEq)]
struct NodeState {
    has_tasks: bool,
    has_unclean_gpus: bool,
}

impl Checks {
    pub(crate) fn open(
        config: &Config,
        dir: &Path,
        cgroups: &Parents,
        events: mpsc::Sender<Event>,
    ) -> io::Result<Self> {
        let runner = Arc::new(Runner::open(config, dir.join("checks"), cgroups, events)?);
        Ok(Checks {
            jobs: Job::load(&runner.dir)?.into_iter().map(|job| (job, None)).collect(),
            runner,
            list: None,
            periodic: Vec::new(),
            requested: None,
            blockers: Vec::new(),
            node: watch::Sender::default(),
            gpu_users: Arc::default(),
            acks: BTreeMap::new(),
            last_seq: 0,
            running: JoinSet::new(),
        })
    }

    /// Takes the leader's list of checks.
    pub(crate) fn want(&mut self, v1::NodeChecks { checks, run, .. }: v1::NodeChecks, core: &Core) {
        let is_first = self.list.replace(checks).is_none();
        self.turn(core);
        // If the agent was restarted while tasks are running, diagnostics would find the GPUs busy.
        if is_first && !self.node.borrow().has_tasks {
            self.block(self.batch("start"), None);
        }
        if self.requested.as_ref().map(|(known, _)| known) != run.as_ref() {
            self.requested = run.map(|run| {
                // A result from before the repair must not arrive after the test.
                self.periodic.retain(|_| run.trigger != "after-repair");
                let (sender, cancel) = Cancel::new();
                let mut batch = Batch { run: Some(run.id), cancel, ..self.batch(&run.trigger) };
                batch.checks = self.select(|check| run.checks.contains(&check.name));
                if run.trigger == "periodic" {
                    // The check has failed on another node. Like any periodic check, it runs concurrently with tasks
                    // and delays no launch.
                    let runner = self.runner.clone();
                    self.running.spawn(async move { drop(runner.run(batch).await) });
                } else {
                    batch.env = job::gpu_variables(&run.gpus);
                    self.block(batch, None);
                }
                (run, sender)
            });
        }
        let periodic = self.batch("periodic").checks;
        self.periodic.retain(|(check, _)| periodic.contains(check));
        for check in periodic {
            if !self.periodic.iter().any(|(known, _)| *known == check) {
                self.repeat(check);
            }
        }
    }

    fn select(&self, wanted: impl Fn(&HealthCheck) -> bool) -> Vec<HealthCheck> {
        self.list.iter().flatten().filter(|check| wanted(check)).cloned().collect()
    }

    fn batch(&self, trigger: &str) -> Batch {
        let checks = self.select(|check| check.triggers.iter().any(|one| one == trigger));
        Batch { trigger: trigger.to_owned(), checks, ..Batch::default() }
    }

    fn repeat(&mut self, check: HealthCheck) {
        let ((sender, mut cancel), runner) = (Cancel::new(), self.runner.clone());
        let interval = Duration::from_millis(check.interval_ms());
        let batch =
            Batch { checks: vec![check.clone()], cancel: cancel.clone(), ..self.batch("periodic") };
        self.periodic.push((check, sender));
        self.running.spawn(async move {
            loop {
                let _ = runner.run(batch.clone()).await;
                if cancel.unless(sleep(interval)).await.is_none() {
                    return;
                }
            }
        });
    }

    /// Runs checks that launches must wait for. The epilog of `job` waits for its prolog, and other checks wait for all
    /// earlier ones.
    fn block(&mut self, mut batch: Batch, job: Option<(Job, Option<Gate>)>) {
        let (job, earlier) = match job {
            Some((job, prolog)) => (Some(job), prolog.into_iter().collect()),
            None => (None, self.blockers.clone()),
        };
        if batch.checks.is_empty() && batch.run.is_none() && job.is_none() {
            return;
        }
        let (runner, mut node) = (self.runner.clone(), self.node.subscribe());
        let gpu_users = Arc::downgrade(&self.gpu_users);
        let gate = self.spawn(async move {
            join_all(earlier).await;
            let needs_node = batch.trigger == "idle";
            let ready = async {
                let _ = node.wait_for(|node| !(needs_node && node.has_tasks)).await;
                let _ = timeout(CLEAN_LIMIT, node.wait_for(|node| !node.has_unclean_gpus)).await;
            };
            batch.cancel.unless(ready).await;
            let _user = gpu_users.upgrade();
            let Some(job) = job else { return runner.run(batch).await };
            let result = runner.run(job.describe(batch).await).await;
            job.forget(&runner.dir).await;
            result
        });
        self.blockers.push(gate);
    }

    fn spawn(&mut self, work: impl Future<Output = Result<(), String>> + Send + 'static) -> Gate {
        let (sender, receiver) = oneshot::channel();
        self.running.spawn(async move { drop(sender.send(work.await)) });
        // The sender is dropped only when the agent stops. The next agent runs the checks again.
        receiver
            .then(async |result| match result {
                Ok(result) => result,
                Err(_) => std::future::pending().await,
            })
            .boxed()
            .shared()
    }

    /// The checks that a task must wait for, including its prolog. The workers of an attempt share one prolog.
    pub(crate) fn gate(
        &mut self,
        key: &TaskKey,
        task: &v1::DesiredTask,
        core: &Core,
    ) -> Option<Gate> {
        if self.list.as_ref().is_none_or(Vec::is_empty) && self.blockers.is_empty() {
            return None;
        }
        if let Some((_, Some(prolog))) = self.jobs.iter().find(|(job, _)| job.has(key)) {
            return Some(prolog.clone());
        }
        self.requested.take_if(|(run, _)| run.trigger == "idle");
        let (batch, runner) = (self.batch("prolog"), self.runner.clone());
        let has_scripts = !batch.checks.is_empty() || !self.batch("epilog").checks.is_empty();
        // An epilog must not clean the GPUs of another replica, which may still be running.
        let own = core.tasks().iter().filter(|(other, _)| other.group(None) == key.group(None));
        let mut gpus: Vec<u32> = core.job_gpus(key).into_iter().map(|gpu| gpu.0).collect();
        gpus.retain(|gpu| own.clone().flat_map(|(_, one)| &one.gpus).any(|own| own.0 == *gpu));
        let (job, written) =
            has_scripts.then(|| Job::begin(task, &gpus, &runner)).flatten().unzip();
        let (earlier, own) = (self.blockers.clone(), job.clone());
        let gate = self.spawn(async move {
            // If one of these failed, the leader has stopped the task by now, or has decided to let it run.
            join_all(earlier).await;
            join_all(written).await;
            let Some(job) = own else { return Ok(()) };
            runner.run(job.describe(batch).await).await
        });
        self.jobs.extend(job.map(|job| (job, Some(gate.clone()))));
        Some(gate)
    }

    /// Starts the epilogs of attempts that have left the node. Call this before each launch.
    pub(crate) fn turn(&mut self, core: &Core) {
        let Some(list) = &self.list else { return };
        if list.is_empty() && self.jobs.is_empty() && self.running.is_empty() {
            return;
        }
        let has_tasks = core.tasks().values().any(Task::lives);
        let state = NodeState { has_tasks, has_unclean_gpus: !core.suspected().is_empty() };
        self.node.send_if_modified(|known| std::mem::replace(known, state) != state);
        while self.running.try_join_next().is_some() {}
        self.blockers.retain(|gate| gate.clone().now_or_never().is_none());
        let lives = |job: &Job| core.tasks().iter().any(|(key, task)| task.lives() && job.has(key));
        for job in self.jobs.extract_if(.., |(job, _)| !lives(job)).collect::<Vec<_>>() {
            self.block(self.batch("epilog"), Some(job));
        }
    }

    /// Whether a process on a free GPU may belong to a check, and not to the previous task.
    pub(crate) fn may_use_gpus(&self) -> bool {
        Arc::strong_count(&self.gpu_users) > 1
    }

    /// Returns the sequence number of a report that is about to be sent.
    pub(crate) fn expect_ack(&mut self, ack: oneshot::Sender<()>) -> u64 {
        self.acks.retain(|_, ack| !ack.is_closed());
        self.last_seq += 1;
        self.acks.insert(self.last_seq, ack);
        self.last_seq
    }

    pub(crate) fn acknowledged(&mut self, seq: u64) {
        self.acks.remove(&seq).map(|ack| ack.send(()));
    }
}
