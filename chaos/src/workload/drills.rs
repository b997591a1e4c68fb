//! Scripted incidents in a cluster that has converged. Without other faults, the documentation determines the outcome of
//! each incident, including the jobs that must survive it. Each simulation runs one drill.
//!
//! This module selects the drill and provides the steps that drills share.

mod agent_links;
mod clocks;
mod handover;
mod health;
mod liveness;
mod nodes;
mod restores;
mod sites;

use rowen_state::{
    command::Command,
    model::{JobId, Reply},
    scheduler::{
        jobs::{JobSpec, JobState, Resources, Spread},
        nodes::Allocation,
        queues::QueueSpec,
        timing::Timing,
    },
};
use rowen_topology::Level;

use crate::{
    checks::invariant::Invariant,
    workload::{outages::ENDLESS, tolerance},
    world::{
        World,
        message::{MachineAt, ReplicaAt},
    },
};

/// The time for a gang to preempt fillers and start.
const START_MS: u64 = 20_000;
/// The grace period of the gangs.
const NOTICE_MS: u64 = 1_000;
/// The queue of the gangs, which has no limits that could keep them from starting.
const QUEUE: &str = "drill";
/// The default heartbeat timeout.
const TIMEOUT_MS: u64 = 10_000;
/// How often `wait_until` tests its condition.
const POLL_MS: u64 = 250;

/// An incident. The method that runs it describes the expected outcome.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Drill {
    FaultyNode,
    WrongClocks,
    ToleratedCut,
    OldReplicas,
    FileServerDown,
    IsolatedLeader,
    RebootInOutage,
    RestoreAfterRepair,
    StalledLeader,
    WrongClockAtRestart,
    RestoreBesideTolerantGang,
    SiteCut,
}

impl Drill {
    /// Consecutive seeds run different drills, so that a short range of seeds covers all of them.
    pub(crate) fn of(seed: u64) -> Drill {
        const ALL: [Drill; 11] = [
            Drill::FaultyNode,
            Drill::WrongClocks,
            Drill::ToleratedCut,
            Drill::OldReplicas,
            Drill::FileServerDown,
            Drill::IsolatedLeader,
            Drill::RebootInOutage,
            Drill::RestoreAfterRepair,
            Drill::StalledLeader,
            Drill::WrongClockAtRestart,
            Drill::RestoreBesideTolerantGang,
        ];
        // A twelfth entry would always meet the same choices that depend on the seed, such as that of guests.
        if seed % 7 == 4 { Drill::SiteCut } else { ALL[seed as usize % ALL.len()] }
    }

    /// Whether the cluster has health checks, also during the random faults.
    pub(crate) fn needs_repairs(self) -> bool {
        matches!(self, Drill::FaultyNode | Drill::FileServerDown | Drill::RestoreAfterRepair)
    }

    /// Whether jobs have a tolerance during the random faults.
    pub(crate) fn needs_tolerance(self) -> bool {
        matches!(self, Drill::ToleratedCut | Drill::RebootInOutage | Drill::FileServerDown)
    }

    /// Whether the drill's deadline includes a Raft election. By default, a simulation's election timeouts are up to 8
    /// times as long as in production, whereas the deadlines of drills are those of production.
    pub(crate) fn needs_fast_elections(self) -> bool {
        self == Drill::StalledLeader
    }

    /// Whether the drill restores a backup. A simulation has at most one restore.
    pub(crate) fn restores(self) -> bool {
        matches!(
            self,
            Drill::OldReplicas | Drill::RestoreAfterRepair | Drill::RestoreBesideTolerantGang
        )
    }
}

/// A running attempt of a job that never exits by itself.
struct Gang {
    job: JobId,
    attempt: Allocation,
    /// The machine of each worker.
    machines: Vec<MachineAt>,
}

impl World {
    /// Runs a drill, unless the cluster is unsuitable. The cluster must converge again afterward.
    pub(crate) async fn run_drill(&mut self) {
        let drill = self.drill;
        self.context.note(format_args!("drill: {drill:?}"));
        self.caretaker.is_paused = true;
        let first_job = self.control.core.cluster().meta().last_job + 1;
        let _ran = match drill {
            Drill::SiteCut => self.site_cut().await,
            Drill::FaultyNode => self.faulty_node().await,
            Drill::WrongClocks => self.wrong_clocks().await,
            Drill::ToleratedCut => self.tolerated_cut().await,
            Drill::OldReplicas => self.old_replicas().await,
            Drill::FileServerDown => self.file_server_down().await,
            Drill::IsolatedLeader => self.isolated_leader().await,
            Drill::RebootInOutage => self.reboot_in_outage().await,
            Drill::RestoreAfterRepair => self.restore_after_repair().await,
            Drill::StalledLeader => self.stalled_leader().await,
            Drill::WrongClockAtRestart => self.wrong_clock_at_restart().await,
            Drill::RestoreBesideTolerantGang => self.restore_beside_tolerant_gang().await,
        };
        self.caretaker.is_paused = false;
        let jobs: Vec<JobId> =
            self.unended().map(|(id, _)| id).filter(|id| id.0 >= first_job).collect();
        jobs.into_iter().for_each(|id| self.begin(Command::CancelJob(id)));
    }

    /// Runs the simulation until a condition holds. Returns false if it does not hold within `most_ms`.
    pub(crate) async fn wait_until(
        &mut self,
        most_ms: u64,
        holds: impl Fn(&World) -> bool,
    ) -> bool {
        let until_ms = self.context.now_ms + most_ms;
        while !holds(self) && self.context.now_ms < until_ms && self.context.findings.is_empty() {
            self.go_on_for(POLL_MS).await;
        }
        holds(self)
    }

    /// Checks an outcome. Returns `None` if the drill must end because of this or an earlier violation.
    fn require(&mut self, invariant: Invariant, holds: bool, what: &str) -> Option<()> {
        self.context.findings.is_empty().then_some(())?;
        self.context.check(invariant, (!holds).then(|| what.to_owned()));
        holds.then_some(())
    }

    /// Sends a command and waits for the response. Returns `None` unless the command was accepted.
    async fn execute(&mut self, command: Command) -> Option<Reply> {
        let operation = self.operations.len();
        self.begin(command);
        self.wait_until(START_MS, |world| world.operations[operation].is_over()).await;
        self.operations[operation].answer.clone()?.ok()
    }

    /// Sets the default timing, for which the documentation states its times. Returns whether witnesses protect all
    /// nodes, or `None` if the leader admits agents so slowly that reconnecting can take longer than the timeout.
    async fn use_default_timing(&mut self) -> Option<bool> {
        self.timing.agents_per_s.is_none_or(|rate| rate >= 5).then_some(())?;
        let timing =
            Timing { node_lease_ms: TIMEOUT_MS, heartbeat_ms: 1_000, ..self.timing.initial() };
        self.execute(Command::SetTiming { timing, granted: None }).await?;
        let is_settled = |world: &World| {
            let cluster = world.control.core.cluster();
            cluster.meta().timing.is_some_and(|in_force| in_force.earlier.is_none())
                && cluster.nodes().values().all(|node| node.witnessing.next.is_none())
        };
        self.wait_until(90_000, is_settled).await.then_some(())?;
        Some(
            self.control
                .core
                .cluster()
                .nodes()
                .values()
                .all(|node| node.is_guest() || node.witnessing.protects()),
        )
    }

    /// Starts a gang with one worker on each of two nodes. Returns `None` if it does not start.
    async fn start_gang(&mut self, adjust: impl FnOnce(&mut JobSpec)) -> Option<Gang> {
        let job = self.submit_gang(adjust).await?;
        self.await_gang(job, START_MS).await
    }

    async fn submit_gang(&mut self, adjust: impl FnOnce(&mut JobSpec)) -> Option<JobId> {
        let cluster = self.control.core.cluster();
        if !cluster.queues().is_empty() && cluster.queue_named(QUEUE).is_none() {
            self.execute(Command::SetQueue(QueueSpec::named(QUEUE))).await?;
        }
        let plain = self.small_job(Resources { gpus: 1, ..Resources::default() });
        let mut spec = JobSpec {
            workers: 2,
            queue: QUEUE.into(),
            command: vec![ENDLESS.into()],
            time_limit_ms: None,
            notice_ms: NOTICE_MS,
            required: None,
            ..plain
        };
        spec.shape.spread = vec![Spread { workers: 1, level: Level::Node }];
        adjust(&mut spec);
        crate::checks::log::job_of(&Ok(self.execute(Command::SubmitJob(spec)).await?))
    }

    async fn await_gang(&mut self, job: JobId, most_ms: u64) -> Option<Gang> {
        self.wait_until(most_ms, |world| world.gang(job).is_some()).await;
        self.gang(job)
    }

    /// Creates a queue that allows a tolerance. Returns the change with which a job requests it.
    async fn allow_tolerance(&mut self, ms: u64) -> Option<impl Fn(&mut JobSpec) + use<>> {
        self.execute(tolerance::set_limit(self.control.core.cluster(), QUEUE, ms)).await?;
        Some(move |spec: &mut JobSpec| *spec.control.tolerance_ms = ms)
    }

    /// Stops all replicas, without scheduling their restart.
    fn stop_replicas(&mut self) {
        self.count("all replicas stopped", None);
        self.group.active().into_iter().for_each(|at| self.stop_replica(at));
    }

    /// Stops a replica, without scheduling its restart.
    pub(crate) fn stop_replica(&mut self, at: ReplicaAt) {
        self.group.kill(at, false);
        self.streams_end(at);
        self.watches_end(at);
        self.readers_end(at);
    }

    /// The current attempt of a job, if it is running.
    fn gang(&self, job: JobId) -> Option<Gang> {
        let cluster = self.control.core.cluster();
        let row = cluster.jobs().get(job).filter(|row| row.state == JobState::Running)?;
        let attempt = cluster.allocations().get(row.allocation?)?.clone();
        let machines = attempt.tasks.iter().map(|task| self.machine_of(task.node).at).collect();
        Some(Gang { job, attempt, machines })
    }

    /// Whether the attempt is still running, both in the state and on its machines.
    fn survives(&self, gang: &Gang) -> bool {
        let id = gang.attempt.id;
        let runs =
            |at: &MachineAt| self.machines[*at].undisturbed().any(|key| key.allocation == id.0);
        self.gang(gang.job).is_some_and(|now| now.attempt.id == id)
            && gang.machines.iter().all(runs)
    }
}
