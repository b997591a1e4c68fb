//! The commands that log entries can contain, and the results of applying them.

use rowen_derive::Deserialize;
use rowen_topology::FabricRecord;
use serde::Serialize;

use crate::{
    AllocationId, Binding, Epoch, Feature, FillerEdit, FillerId, FillerSpec, Hosting, JobChange,
    JobId, JobSpec, KeyId, LeaseId, NodeId, PartReport, Plan, Principal, QueueSpec, Refusal,
    Rejected, ReplicaId, ReservationSpec, SecretHash, Since, TaskPhase, Timing, Token, Trade,
    Usage, Vouching, Witness, codec::SERVED_VERSION,
};

/// One entry of the log. Variants are only ever appended to the enums in it, because the encoding numbers them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The Unix time at which the leader proposed the entry. The state has no other clock.
    pub at_ms: u64,
    /// The caller.
    pub principal: Principal,
    /// The client's ID for this request, which keeps a retry from being applied twice. Without it, retries are not
    /// detected.
    pub request: Option<RequestId>,
    /// The command.
    pub command: Command,
}

/// A client's own number for a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestId {
    /// Chosen by the client, unique to it.
    pub client: String,
    /// The client numbers its requests 1, 2, 3 and so on.
    pub seq: u64,
}

/// The change that a log entry requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "commands are short-lived, and most submit a job")]
pub enum Command {
    /// Moves the clock. Time limits, holds and the calendar depend on it.
    Tick,
    /// Replaces the fabric.
    SetFabric(FabricRecord),
    /// Adds a job.
    SubmitJob(JobSpec),
    /// Ends a job.
    CancelJob(JobId),
    /// Stops a gang with its notice and queues it again.
    RequeueJob(JobId),
    /// Adds a filler, or changes the filler that has this name.
    DeployFiller(FillerSpec),
    /// Ends a filler's instances and starts no new ones.
    DrainFiller(FillerId),
    /// Ends a filler's instances, and removes the filler when the last one has ended.
    RemoveFiller(FillerId),
    /// Cordons a node: nothing new is placed on it.
    CordonNode {
        /// The node.
        node: NodeId,
        /// The operator's reason.
        reason: String,
    },
    /// Drains a node: nothing new is placed on it, and what runs there is ended with its notice.
    DrainNode {
        /// The node.
        node: NodeId,
        /// The operator's reason.
        reason: String,
    },
    /// Puts a cordoned or drained node back in service.
    UndrainNode(NodeId),
    /// An agent has connected, for the first time or again.
    NodeUp(NodeReport),
    /// The leader has missed a node's heartbeats. The command is rejected if the agent has reconnected since.
    NodeSilent {
        /// The node.
        node: NodeId,
        /// The value of [`crate::Node::came`] when the leader decided.
        came: u64,
    },
    /// A node was silent for longer than its margin, so no task that was started there can still run. The command is
    /// refused if its agent has connected again since then.
    NodeLost {
        /// The node.
        node: NodeId,
        /// The value of [`crate::Node::came`] when the leader decided.
        came: u64,
    },
    /// Agents report what has become of their tasks.
    Report(Vec<TaskReport>),
    /// A planning cycle proposes decisions.
    CommitPlan(Plan),
    /// Adds a replica to the Raft group.
    AdmitReplica {
        /// The ID of a Raft member that the state does not list yet. If absent, the replica is new and receives the
        /// next ID.
        id: Option<ReplicaId>,
        /// Where the other replicas reach it: host:port.
        addr: String,
    },
    /// Permanently removes a replica from the Raft group.
    RemoveReplica(ReplicaId),
    /// An operator declares that a node is powered off. It is lost immediately, without the safety margin.
    ForgetNode(NodeId),
    /// Raises the cluster version, after every replica in `asked` has confirmed that it supports the new one.
    RaiseVersion {
        /// The new version: the one after the present version. Only a cluster that has no replicas yet may skip
        /// versions.
        to: u32,
        /// The replicas that confirmed. The command is rejected if another replica has joined since.
        asked: Vec<ReplicaId>,
    },
    /// Sets the timing that every replica uses from now on.
    SetTiming {
        /// The new timing.
        timing: Timing,
        /// The longest times under which replicas may have granted leases by their own configurations. Only the leader
        /// gives this, when it sets the first timing.
        granted: Option<Timing>,
    },
    /// Every lease that was granted under an earlier timing has run out.
    SettleTiming {
        /// [`crate::InForce::since`] of the timing in force. The command is refused if another timing was set since
        /// then.
        since: u64,
    },
    /// GPUs or links of the fabric have become faulty, or better.
    SetHealth(Vec<PartReport>),
    /// Adds a queue, or changes the queue that has this name.
    SetQueue(QueueSpec),
    /// Removes the queue with this name.
    RemoveQueue(String),
    /// Adds a reservation to the calendar.
    Reserve(ReservationSpec),
    /// Removes the reservation with this name from the calendar.
    CancelReservation(String),
    /// A task reports that its gang has saved its work.
    Checkpoint {
        /// The node of the task.
        node: NodeId,
        /// The allocation of the gang.
        allocation: AllocationId,
        /// The allocation's epoch according to the agent. The report is ignored if the epoch differs.
        epoch: Epoch,
    },
    /// Adds an access token.
    AddToken {
        /// The SHA-256 of the token's secret.
        secret: SecretHash,
        /// The token's permissions.
        token: Token,
    },
    /// Removes the token with this name.
    RemoveToken(String),
    /// Revokes the certificates that an identity was issued until now.
    RevokeCertificates {
        /// The identity in these certificates: ROLE/NAME.
        identity: String,
        /// Certificates that were issued up to this time are void. It is in seconds of unix time, as certificates have
        /// it.
        until_s: u64,
    },
    /// Adds lines to the audit about requests that changed nothing in the state, for example because they were denied.
    Witness(Vec<Witnessed>),
    /// Changes a job, an array or one of its tasks.
    ChangeJob {
        /// The job or the array.
        job: JobId,
        /// The index, if one task of an array is meant.
        index: Option<u32>,
        /// The change.
        change: JobChange,
    },
    /// The operator's program has been run for the ends of jobs up to this number: see [`crate::Ends`].
    EndsTold(u64),
    /// Changes a filler.
    ChangeFiller {
        /// The filler.
        filler: FillerId,
        /// What changes.
        edit: FillerEdit,
    },
    /// Adds a secret of the principal, or gives one another value.
    SetSecret {
        /// Its name.
        name: String,
        /// Its encrypted value.
        sealed: Vec<u8>,
    },
    /// Removes the principal's secret with this name.
    RemoveSecret(String),
    /// A market operation.
    Trade(Box<Trade>),
    /// Binds a user name to an identity at the login provider, or updates the binding of that identity.
    BindUser(Binding),
    /// Removes the binding of a user name, and ends the user's logins.
    ReleaseUser {
        /// The user's tenant, if any.
        tenant: Option<String>,
        /// The user name.
        user: String,
    },
    /// Records the settings that a replica has reported.
    SetReplicaSettings {
        /// The replica.
        id: ReplicaId,
        /// See [`crate::Replica::settings`].
        settings: std::collections::BTreeMap<String, u64>,
    },
    /// Runs a finished job, or finished tasks of an array, again as a new job.
    RerunJob {
        /// The job or the array.
        job: JobId,
        /// Which part of it.
        part: crate::Rerun,
    },
    /// Manages or bills hosted models.
    Hosting(Box<Hosting>),
    /// Manages the witnesses that keep tasks running during a control plane outage.
    Vouching(Vouching),
    /// Manages the steps of a job.
    Step(crate::StepCommand),
    /// Manages health checks, repairs and probation.
    Care(crate::Care),
    /// Manages join tokens, or admits a machine that has presented one.
    Joining(crate::Joining),
    /// Like [`Command::SetFabric`], but fails if the new fabric omits a node.
    ExtendFabric(FabricRecord),
    /// A gang has missed its progress deadline.
    Hang(AllocationId, crate::HangStage),
    /// Changes the liveness of several nodes. A change that would be rejected on its own is skipped.
    Nodes(Vec<crate::NodeChange>),
    /// Adds several jobs. Each is deduplicated, answered and audited as if it were an entry of its own.
    SubmitJobs(Vec<Submission>),
    /// The leader has sent all mail up to this number.
    MailSent(u64),
    /// Manages the pods of jobs and fillers.
    Pods(crate::PodCommand),
    /// All GPUs of a job have been idle for longer than its queue allows.
    Idle(crate::IdleReport),
    /// The visit of a guest node has advanced.
    Visit(crate::VisitReport),
    /// Changes a buyer's members or its privacy.
    Team(crate::TeamCommand),
    /// Manages the InfiniBand partitions of leases.
    Partitions(crate::PartitionCommand),
    /// Changes the settings for sites.
    Sites(crate::SiteRules),
    /// Changes the declared watts or a power limit.
    Power(crate::PowerCommand),
    /// Changes the defaults for the recovery of jobs.
    SetDefaults(crate::ClusterDefaults),
    /// Advances the wait after a restore.
    Restore(crate::RestoreCommand),
    /// An agent has resolved the sources of a task's cached files.
    Sources(crate::SourceReport),
    /// Changes whether a tenant or the cluster shares logs.
    ShareLogs(crate::ShareLogs),
    /// Records the Unix accounts of tasks.
    Accounts(crate::AccountCommand),
}

/// One job of [`Command::SubmitJobs`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submission {
    /// The request ID of this job. The entry's own ID is ignored.
    pub request: Option<RequestId>,
    /// The job.
    pub spec: JobSpec,
}

impl Submission {
    /// How many bytes it adds to an entry.
    pub fn size_bytes(&self) -> usize {
        crate::codec::size_bytes(self)
    }
}

/// A request that is only audited.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Witnessed {
    /// The caller, as `ROLE/NAME@ADDRESS`.
    pub who: String,
    /// What was asked.
    pub what: String,
    /// `done`, or why it was not done.
    pub outcome: String,
    /// How many such requests there were.
    pub times: u64,
}

impl From<Hosting> for Command {
    fn from(command: Hosting) -> Self {
        Command::Hosting(Box::new(command))
    }
}

impl Command {
    /// The first cluster version at which a leader may propose this command. Below [`SERVED_VERSION`], it can only
    /// change the replicas and raise the version.
    pub fn since(&self) -> u32 {
        match self {
            // The upgrade itself is allowed one version earlier, because all replicas can already read the new version.
            Command::RaiseVersion { to, .. } => to.saturating_sub(1),
            Command::AdmitReplica { .. } | Command::RemoveReplica(_) => 1,
            command => command.needs().map_or(SERVED_VERSION, Feature::since),
        }
    }

    /// For 0.6.0: the feature of the open version that the command needs, if any. Replicas of that release cannot read
    /// such a command. Earlier features need no entry, because no release wrote a command that its cluster lacked.
    pub(crate) fn needs(&self) -> Option<Feature> {
        let shares_logs = |spec: &JobSpec| *spec.control.shares_logs;
        Some(match self {
            Command::Sources(_)
            | Command::ChangeFiller { edit: FillerEdit::RestartWith(_), .. } => {
                Feature::SourceVersions
            }
            Command::DeployFiller(spec) if spec.serving.has_versions() => Feature::SourceVersions,
            Command::ChangeFiller { edit: FillerEdit::Canary(spec), .. }
                if spec.serving.has_versions() =>
            {
                Feature::SourceVersions
            }
            Command::ShareLogs(_) => Feature::SharedLogs,
            Command::SubmitJob(spec) if shares_logs(spec) => Feature::SharedLogs,
            Command::SubmitJobs(all) if all.iter().any(|one| shares_logs(&one.spec)) => {
                Feature::SharedLogs
            }
            Command::Pods(crate::PodCommand::Replace(_, spec)) if shares_logs(spec) => {
                Feature::SharedLogs
            }
            Command::Accounts(_) => Feature::Accounts,
            Command::Trade(trade) if matches!(**trade, Trade::ReplaceSecret(_)) => {
                Feature::KeyReplacement
            }
            _ => return None,
        })
    }
}

/// An agent's report when it connects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// The agent's node.
    pub node: NodeId,
    /// The boot id of the machine.
    pub boot_id: String,
    /// Where other nodes reach its tasks.
    pub addr: String,
    /// Ports on the node that the agent has reserved, so that the workers of a gang can find each other.
    pub ports: Vec<u16>,
    /// The GPUs that the agent found to be healthy.
    pub healthy: crate::GpuMask,
    /// Whether the agent only simulates its GPUs.
    pub simulated: bool,
    /// The version of the agent.
    pub version: String,
    /// Identifies the directory in which the agent keeps its tasks. An agent with another directory cannot find the
    /// tasks that an earlier agent started.
    pub folder: Option<String>,
    /// When the agent made this report, on the boot clock of the machine. A report that is not newer than the last one
    /// of the same boot is refused.
    pub said_ms: Option<u64>,
    /// All of the agent's tasks.
    pub tasks: Vec<TaskReport>,
    /// The agent as a witness, if it supports that.
    pub witness: Since<4, Option<Witness>>,
}

/// An agent's report about a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskReport {
    /// The agent's node.
    pub node: NodeId,
    /// The allocation of the task.
    pub allocation: AllocationId,
    /// The rank of the task.
    pub rank: u32,
    /// The allocation's epoch according to the agent. The report is ignored if the epoch differs.
    pub epoch: Epoch,
    /// How far the task is.
    pub phase: TaskPhase,
    /// The port on which an instance serves. 0: there is none.
    pub port: u16,
    /// The agent's message about the task's exit. For a starting task, it describes any leftovers that were found on
    /// the GPUs.
    pub message: String,
    /// The task's usage, from version 3.
    pub usage: Option<Box<Usage>>,
    /// Additional details of an instance, from version 3.
    pub instance: Option<Box<InstanceReport>>,
    /// When the task ended, if that was long before the report.
    pub ended_ms: Since<4, Option<u64>>,
    /// The usage of the task's active steps, by session.
    pub steps: Since<5, std::collections::BTreeMap<u128, crate::StepUsage>>,
    /// Why the task ended. `None` while it lives, and in entries that were written for an older version.
    pub cause: Since<7, Option<crate::EndCause>>,
}

impl TaskReport {
    /// Why the task ended. `None` while it lives.
    pub(crate) fn end_cause(&self) -> Option<crate::EndCause> {
        let of_message = || crate::EndCause::of_message(self.phase, &self.message);
        (!self.phase.live()).then(|| self.cause.unwrap_or_else(of_message))
    }
}

/// The details that an agent reports about an instance, in addition to its phase.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceReport {
    /// The error of its readiness probe, while the probe is failing.
    pub probe_got: Option<String>,
    /// The keys of all files that the node keeps, if the instance needs any: see [`crate::CachedFile::key`].
    pub cached: Option<Vec<u128>>,
}

/// The result of applying an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The answer to the proposer of the entry.
    pub answer: Option<Result<Reply, Refusal>>,
    /// Lines that every replica adds to its archive.
    pub records: Vec<Record>,
    /// A file that every replica adds to its billing store. It must be on disk before the entry is discarded.
    pub segment: Option<crate::SegmentFile>,
    /// Actions for the leader. Followers ignore them, and a new leader can derive them from the state.
    pub effects: Vec<Effect>,
    /// Which waiting jobs the entry may let start.
    pub replan: Replan,
}

/// The waiting jobs that a state change may allow to start. The planner skips the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Replan {
    /// No job.
    #[default]
    No,
    /// Only the jobs that were submitted since the last planning cycle.
    New,
    /// Time has passed. Any job may start if a deadline of the planner has passed, or if the state has changed in any
    /// way since the planner last considered all jobs.
    Tick,
    /// Any job.
    All,
}

/// The answer to a command that was carried out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The command succeeded, and has no result.
    Done,
    /// The id of the new job.
    Job(JobId),
    /// The id of the filler.
    Filler(FillerId),
    /// The results of a plan's decisions.
    Planned {
        /// How many were carried out.
        accepted: u32,
        /// Those that did not fit the state any more, and why.
        rejected: Vec<Rejected>,
    },
    /// The id of the replica.
    Replica(ReplicaId),
    /// The id of the new lease.
    Lease(LeaseId),
    /// The ID of the API key.
    Key(KeyId),
    /// The number of confirmed keys, of new payments, of a gateway's last applied report, or of a new step.
    Count(u64),
    /// The result of each job of [`Command::SubmitJobs`]. `None`: its request ID was already used for another command.
    Jobs(Vec<Result<Option<JobId>, Refusal>>),
}

impl Reply {
    /// The decisions of a plan that were not carried out. Empty for other replies.
    pub fn rejected(&self) -> &[Rejected] {
        match self {
            Reply::Planned { rejected, .. } => rejected,
            _ => &[],
        }
    }
}

/// A line for the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The archive sorts its lines by this key: by kind, then by id and index.
    pub key: Vec<u8>,
    /// The line as a record of [`crate::codec::Kind::Archive`].
    pub value: Vec<u8>,
}

/// An action that a change requires of the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// Send a node its whole desired state.
    Push(NodeId),
}
