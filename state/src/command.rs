//! The commands that log entries can contain, and the results of applying them.

use rowen_derive::Deserialize;
use rowen_topology::FabricRecord;
use serde::Serialize;

use crate::{
    access::{AccountCommand, Admits, Binding, JoinToken, Joining, SecretHash, Token},
    commerce::{
        hosting::Hosting, market::Trade, members::MemberCommand, partitions::PartitionCommand,
    },
    model::{
        AllocationId, Epoch, Feature, FillerId, JobChange, JobId, NodeId, Principal, ReplicaId,
        RequestId, SERVED_VERSION,
    },
    scheduler::{
        defaults::ClusterDefaults,
        fillers::FillerEdit,
        guests::VisitReport,
        jobs::{FillerSpec, HangStage, IdleReport, JobSpec, Rerun},
        nodes::{NodeChange, NodeReport, PartReport, TaskReport, Vouching},
        plans::Plan,
        pods::PodCommand,
        power::PowerCommand,
        queues::{QueueSpec, ReservationSpec},
        restored::RestoreCommand,
        sites::SiteRules,
        sources::SourceReport,
        steps::StepCommand,
        teams::TeamCommand,
        timing::Timing,
    },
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
        /// The value of [`crate::scheduler::nodes::Node::came`] when the leader decided.
        came: u64,
    },
    /// A node was silent for longer than its margin, so no task that was started there can still run. The command is
    /// refused if its agent has connected again since then.
    NodeLost {
        /// The node.
        node: NodeId,
        /// The value of [`crate::scheduler::nodes::Node::came`] when the leader decided.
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
        /// [`crate::scheduler::timing::InForce::since`] of the timing in force. The command is refused if another timing was set since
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
    /// The operator's program has been run for the ends of jobs up to this number: see [`crate::cluster::Ends`].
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
        /// See [`crate::scheduler::replicas::Replica::settings`].
        settings: std::collections::BTreeMap<String, u64>,
    },
    /// Runs a finished job, or finished tasks of an array, again as a new job.
    RerunJob {
        /// The job or the array.
        job: JobId,
        /// Which part of it.
        part: Rerun,
    },
    /// Manages or bills hosted models.
    Hosting(Box<Hosting>),
    /// Manages the witnesses that keep tasks running during a control plane outage.
    Vouching(Vouching),
    /// Manages the steps of a job.
    Step(StepCommand),
    /// Manages health checks, repairs and probation.
    Care(crate::scheduler::care::Care),
    /// Manages join tokens, or admits a machine that has presented one.
    Joining(Joining),
    /// Like [`Command::SetFabric`], but fails if the new fabric omits a node.
    ExtendFabric(FabricRecord),
    /// A gang has missed its progress deadline.
    Hang(AllocationId, HangStage),
    /// Changes the liveness of several nodes. A change that would be rejected on its own is skipped.
    Nodes(Vec<NodeChange>),
    /// Adds several jobs. Each is deduplicated, answered and audited as if it were an entry of its own.
    SubmitJobs(Vec<Submission>),
    /// The leader has sent all mail up to this number.
    MailSent(u64),
    /// Manages the pods of jobs and fillers.
    Pods(PodCommand),
    /// All GPUs of a job have been idle for longer than its queue allows.
    Idle(IdleReport),
    /// The visit of a guest node has advanced.
    Visit(VisitReport),
    /// Changes a buyer's members or its privacy.
    #[serde(rename = "Team")]
    Member(MemberCommand),
    /// Manages the InfiniBand partitions of leases.
    Partitions(PartitionCommand),
    /// Changes the settings for sites.
    Sites(SiteRules),
    /// Changes the declared watts or a power limit.
    Power(PowerCommand),
    /// Changes the defaults for the recovery of jobs.
    SetDefaults(ClusterDefaults),
    /// Advances the wait after a restore.
    Restore(RestoreCommand),
    /// An agent has resolved the sources of a task's cached files.
    Sources(SourceReport),
    /// Changes whether a tenant or the cluster shares logs.
    ShareLogs(crate::access::ShareLogs),
    /// Records the Unix accounts of tasks.
    Accounts(AccountCommand),
    /// Manages teams and their members.
    #[serde(rename = "Teams")]
    Team(TeamCommand),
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
        crate::model::codec::size_bytes(self)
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
        let serves_teams = |spec: &FillerSpec| {
            spec.serving.serve.as_ref().is_some_and(|serve| !serve.teams.is_empty())
        };
        let of_job = |spec: &JobSpec| match &*spec.control {
            control if *control.shares_logs => Some(Feature::SharedLogs),
            control if *control.has_port => Some(Feature::JobPorts),
            control if *control.idle_start_ms > 0 => Some(Feature::IdleRules),
            _ => spec.team.as_ref().map(|_| Feature::Teams),
        };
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
            Command::SubmitJob(spec) => of_job(spec)?,
            Command::Pods(PodCommand::Replace(_, spec)) => of_job(spec)?,
            Command::SubmitJobs(all) => all.iter().find_map(|one| of_job(&one.spec))?,
            Command::SetQueue(spec) if *spec.policy.idle != Default::default() => {
                Feature::IdleRules
            }
            Command::DeployFiller(spec) if serves_teams(spec) => Feature::TeamModels,
            Command::ChangeFiller { edit: FillerEdit::Canary(spec), .. } if serves_teams(spec) => {
                Feature::TeamModels
            }
            Command::Hosting(command) if matches!(**command, Hosting::CreatePersonalKey { .. }) => {
                Feature::TeamModels
            }
            Command::Accounts(_) => Feature::Accounts,
            Command::Team(_) => Feature::Teams,
            Command::SetQueue(spec) if !spec.members.is_empty() => Feature::Teams,
            Command::Joining(
                Joining::Service(..)
                | Joining::AddToken(_, JoinToken { admits: Admits::Service(_), .. }),
            ) => Feature::Teams,
            Command::Trade(trade) if matches!(**trade, Trade::ReplaceSecret(_)) => {
                Feature::KeyReplacement
            }
            _ => return None,
        })
    }
}

impl From<NodeChange> for Command {
    fn from(change: NodeChange) -> Command {
        match change {
            NodeChange::Up(report) => Command::NodeUp(*report),
            NodeChange::Unreachable(node, came) => {
                Command::Vouching(Vouching::Unreachable { node, came })
            }
            NodeChange::Silent(node, came) => Command::NodeSilent { node, came },
            NodeChange::Lost(node, came) => Command::NodeLost { node, came },
            NodeChange::Fenced { .. }
            | NodeChange::UpWithFailureNotices(_)
            | NodeChange::Late(..) => Command::Nodes(vec![change]),
        }
    }
}

impl NodeChange {
    /// The change that has the same effect as a command, if there is one.
    pub fn of(command: &Command) -> Option<NodeChange> {
        Some(match *command {
            Command::NodeUp(ref report) => NodeChange::Up(Box::new(report.clone())),
            Command::Vouching(Vouching::Unreachable { node, came }) => {
                NodeChange::Unreachable(node, came)
            }
            Command::NodeSilent { node, came } => NodeChange::Silent(node, came),
            Command::NodeLost { node, came } => NodeChange::Lost(node, came),
            Command::Nodes(ref changes) if changes.len() == 1 => changes[0].clone(),
            _ => return None,
        })
    }
}
