//! Defines the messages between agents and replicas, and the simulation's events. To add an event, add a variant to
//! [`Event`] and a match arm to `World::carry_out`.

use std::collections::BTreeSet;

use rowen_agent::core::{Request, StepKey, TaskKey};
use rowen_api::v1;
use rowen_state::{
    model::{GpuMask, Part},
    scheduler::nodes::{Owner, TaskReport},
};

use crate::{
    workload::{clients::Told, logs::Writer, watches::Shown},
    world::net::Host,
};

/// The index of a machine, in the order of the fabric.
pub(crate) type MachineAt = usize;

/// The index of a replica in `Group::seats`.
pub(crate) type ReplicaAt = usize;

/// A message from an agent to a replica.
#[derive(Clone, Debug)]
pub(crate) enum ToLeader {
    Hello {
        term: u64,
        boot: u32,
        said_ms: u64,
        cluster_ms: Option<u64>,
        healthy: GpuMask,
        tasks: Vec<TaskReport>,
    },
    Heartbeat {
        seq: u64,
        generation: u64,
        testimony: Option<v1::Testimony>,
        progress: Vec<v1::TaskProgress>,
        visit: Option<v1::Visit>,
        /// The true time at which the heartbeat was sent. Only the checks use it.
        sent_ms: u64,
    },
    Report {
        seq: u64,
        tasks: Vec<TaskReport>,
    },
    /// The task's gang has written a checkpoint.
    Checkpoint {
        key: TaskKey,
    },
    StepExit(v1::StepExit),
    CheckReport(v1::CheckReport),
    /// All GPUs that are currently unhealthy.
    GpuHealth {
        sick: GpuMask,
    },
    Log {
        read: u64,
        data: String,
        end: bool,
        error: String,
    },
}

/// A message from a replica to an agent.
#[derive(Clone, Debug)]
pub(crate) enum ToAgent {
    Welcome(v1::Welcome),
    HeartbeatAck(v1::HeartbeatAck),
    Briefing(v1::Briefing),
    Checks(v1::NodeChecks),
    CheckAck(u64),
    /// The leader has recorded a guest's departure.
    Departed,
    ReportAck {
        seq: u64,
    },
    Desired {
        generation: u64,
        term: u64,
        awaits_witnesses: bool,
        tasks: Vec<DesiredTask>,
        steps: BTreeSet<StepKey>,
    },
    /// The agent must wait at least `retry_after_ms`, and then connect to `leader`, or to any replica if that is empty.
    Refused {
        leader: String,
        retry_after_ms: u64,
        until_mended: bool,
    },
    ReadLog {
        read: u64,
        writer: Writer,
        follow: bool,
    },
    StopLog {
        read: u64,
    },
}

/// The desired state of a task.
#[derive(Clone, Debug)]
pub(crate) struct DesiredTask {
    pub(crate) key: TaskKey,
    pub(crate) owner: Owner,
    pub(crate) gpus: GpuMask,
    /// The task's share of one GPU, in thousandths, or 0 if it has whole GPUs.
    pub(crate) share_milli: u32,
    pub(crate) notice_ms: u64,
    pub(crate) failure_notice_ms: u64,
    /// The grace period of `stop`, if it is not `notice_ms`.
    pub(crate) stop_grace_ms: Option<u64>,
    pub(crate) is_preempted: bool,
    /// The milliseconds from sending the message until SIGTERM and SIGKILL. `None` if the task should keep running.
    pub(crate) stop: Option<(u64, u64)>,
    /// The first word of the task's command.
    pub(crate) program: String,
    /// Whether the task only holds GPUs for the steps of a batch job.
    pub(crate) is_holder: bool,
    pub(crate) has_probe: bool,
    pub(crate) tolerance_ms: u64,
    /// The first allocation of the replicas that can open each other's GPUs, if the task belongs to such a replica.
    pub(crate) peer_group: Option<u64>,
    pub(crate) progress_timeout_ms: Option<u64>,
    /// Whether the agent must run the job's diagnostic command.
    pub(crate) diagnose: bool,
    /// The keys of the files that the task needs.
    pub(crate) files: Vec<u128>,
}

/// An agent's request to one of its witnesses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asks {
    pub(crate) machine: MachineAt,
    pub(crate) life: u64,
    pub(crate) request: Request,
    pub(crate) witness: MachineAt,
    /// The witness's position in the set.
    pub(crate) position: usize,
}

/// A task was sent SIGKILL.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Killed {
    pub(crate) machine: MachineAt,
    pub(crate) key: TaskKey,
    /// Whether the task had its full grace period, counted from the stop order or the expiry of the node lease.
    pub(crate) had_notice: bool,
}

/// A scheduled event. `life` counts the starts of an agent or a replica, so that events for an earlier process are
/// ignored.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    // Machines
    PowerOn {
        machine: MachineAt,
    },
    StartAgent {
        machine: MachineAt,
    },
    /// The agent crashes just after one of its tasks has exited.
    Crash {
        machine: MachineAt,
    },
    Connect {
        machine: MachineAt,
        life: u64,
    },
    /// The agent checks its timers.
    Turn {
        machine: MachineAt,
        life: u64,
    },
    /// A guest checks its timers, and Slurm enforces the grace time.
    GuestTick {
        machine: MachineAt,
        boot: u32,
    },
    /// A shim starts its task, delivers a signal or records the exit.
    Shim {
        machine: MachineAt,
        key: TaskKey,
    },
    /// A shim reports its task's phase to the agent.
    News {
        machine: MachineAt,
        life: u64,
        key: TaskKey,
    },
    /// A link that flapped is up again.
    LinkUp {
        part: Part,
    },
    /// A machine's GPUs are healthy again.
    Repaired {
        machine: MachineAt,
    },
    // Between agents
    /// An agent sends a request to a witness.
    Asks(Asks),
    /// The request arrives at the witness.
    Asked(Asks),
    /// The witness's vouch arrives at the agent that requested it.
    Vouched(Asks),
    // Between agents and replicas
    /// An agent's message arrives at the replica, or is buffered if the link is cut.
    Up {
        machine: MachineAt,
        session: u64,
        message: ToLeader,
    },
    /// A replica's message arrives at an agent.
    Down {
        machine: MachineAt,
        session: u64,
        message: ToAgent,
    },
    /// A stream retransmits its buffered messages in order, because its link may have recovered.
    Flush {
        session: u64,
    },
    /// An agent in a crash loop crashes again.
    Loop {
        machine: MachineAt,
        left: u32,
    },
    /// An agent detects that its stream is broken.
    Hangup {
        machine: MachineAt,
        session: u64,
    },
    /// A replica detects that an agent's stream is closed.
    Closed {
        session: u64,
    },
    /// A machine's link recovers.
    Mend {
        machine: MachineAt,
    },
    // Replicas
    StartReplica {
        replica: ReplicaAt,
    },
    /// A replica that should have crashed during a write crashes now, if it has not done so yet.
    KillReplica {
        replica: ReplicaAt,
        life: u64,
        power_cut: bool,
    },
    Thaw {
        replica: ReplicaAt,
        life: u64,
    },
    MendDisk {
        replica: ReplicaAt,
    },
    /// An operator takes the backup that `Restore` uses later.
    BackUp,
    /// All replicas are lost, and the backup is restored.
    Restore,
    /// Many small jobs are submitted, each for a share of a GPU.
    Notebooks,
    /// A replica is upgraded to the current build.
    Upgrade {
        replica: ReplicaAt,
    },
    Uncut {
        from: Host,
        to: Host,
    },
    Unsplit {
        number: u64,
    },
    /// The operator maintains the Raft group.
    Tend,
    // Clients and faults
    /// The next client sends a request.
    Operate,
    /// A request arrives at a replica.
    Ask {
        operation: usize,
        replica: ReplicaAt,
    },
    /// A response arrives at its client.
    Told {
        operation: usize,
        replica: ReplicaAt,
        told: Told,
    },
    /// A client retries a request that has no response.
    Retry {
        operation: usize,
    },
    /// A client starts to watch a job.
    Watch {
        watch: usize,
    },
    WatchAsked {
        watch: usize,
        replica: ReplicaAt,
    },
    Shown {
        watch: usize,
        stream: u64,
        shown: Shown,
    },
    WatchBroke {
        watch: usize,
        stream: u64,
    },
    /// A client reads the log of an attempt.
    ReadLog {
        reader: usize,
    },
    /// The periodic workloads and checks run.
    LookAround,
    /// The next random fault is injected.
    Fault,
    /// Fault injection stops, and all active faults are repaired.
    Heal,
}
