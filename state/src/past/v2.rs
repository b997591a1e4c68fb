//! The frozen formats of cluster version 2, which the first release writes. Never change these field lists. Additions
//! and changes in newer versions are declared next to them (see `frozen.rs`).
//!
//! The fields are documented on the current structs of the same names.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    model::{
        AllocationId, FillerId, GpuMask, JobId, NodeId, QueueId, ReplicaId, ReservationId,
        reasons::Rejected,
    },
    past::frozen::{Frozen, frozen},
};

/// The present types.
mod now {
    pub(super) use rowen_topology::{FabricRecord, FaultyLink, LeafRecord, Level, NodeRecord};

    pub(super) use crate::{
        access::{Access, Role, Token},
        cluster::Meta,
        command::{Command, Entry, Witnessed},
        commerce::market::Market,
        model::{
            AuditHead, Epoch, GuaranteedShape, Part, Place, Principal, Reply, RequestId, Since,
            reasons::{Code, Missing, Note, Refusal, Start, Wait, Why},
            requests::ClientRow,
        },
        scheduler::{
            accounting::{
                Class, Meter, Tenant, UsageKey,
                gpu_hours::{Load, Used},
            },
            fillers::{Failure, Filler, FillerState, Former},
            jobs::{
                FillerSpec, Group, Hold, Job, JobEvent, JobSpec, JobState, LabelRule, LabelTest,
                NodeFilter, Packing, Probe, Resources, Shape, Spread, Usage,
            },
            nodes::{
                Allocation, Duty, GpuSlot, Health, Liveness, Node, NodeReport, Owner, PartReport,
                Seer, Service, Share, Stop, StopReason, Task, TaskPhase, TaskReport,
            },
            plans::{Decision, Plan},
            queues::{
                Cell, JobOrder, Phase, Queue, QueueSpec, Quota, Reservation, ReservationSpec,
            },
            replicas::Replica,
            timing::{InForce, Timing},
        },
        snapshot::Snapshot,
    };
}

// Entries of the log.
frozen! {
    next: now;

    struct Entry { at_ms: u64, principal: String, request: Option<RequestId>, command: Command }
    struct RequestId { client: String, seq: u64 }
    enum Command {
        Tick,
        SetFabric(FabricRecord),
        SubmitJob(JobSpec),
        CancelJob(JobId),
        RequeueJob(JobId),
        DeployFiller(FillerSpec),
        DrainFiller(FillerId),
        RemoveFiller(FillerId),
        CordonNode { node: NodeId, reason: String },
        DrainNode { node: NodeId, reason: String },
        UndrainNode(NodeId),
        NodeUp(NodeReport),
        NodeSilent { node: NodeId, came: u64 },
        NodeLost { node: NodeId, came: u64 },
        Report(Vec<TaskReport>),
        CommitPlan(Plan),
        AdmitReplica { id: Option<ReplicaId>, addr: String },
        RemoveReplica(ReplicaId),
        ForgetNode(NodeId),
        RaiseVersion { to: u32, asked: Vec<ReplicaId> },
        SetTiming { timing: Timing, granted: Option<Timing> },
        SettleTiming { since: u64 },
        SetHealth(Vec<PartReport>),
        SetQueue(QueueSpec),
        RemoveQueue(String),
        Reserve(ReservationSpec),
        CancelReservation(String),
        Checkpoint { node: NodeId, allocation: AllocationId, epoch: Epoch },
        AddToken { secret: [u8; 32], token: Token },
        RemoveToken(String),
        RevokeCertificates { identity: String, until_s: u64 },
        Witness(Vec<Witnessed>),
    } later { ChangeJob, EndsTold, ChangeFiller, SetSecret, RemoveSecret, Trade, BindUser, ReleaseUser,
        SetReplicaSettings, RerunJob, Hosting, Vouching, Step, Care, Joining, ExtendFabric, Hang, Nodes, SubmitJobs,
        MailSent, Pods, Idle, Visit, Member, Partitions, Sites, Power, SetDefaults, Restore, Sources,
        ShareLogs, Accounts, Team }
    struct NodeReport {
        node: NodeId, boot_id: String, addr: String, ports: Vec<u16>, healthy: GpuMask,
        simulated: bool, version: String, folder: String, said_ms: u64, tasks: Vec<TaskReport>,
    } later { witness: Default::default() }
    struct TaskReport {
        node: NodeId, allocation: AllocationId, rank: u32, epoch: Epoch, phase: TaskPhase,
        port: u16, message: String,
    } later { usage: None, instance: None, ended_ms: Default::default(), steps: Default::default(), cause: Default::default() }
    struct PartReport { part: Part, left_milli: u16, mended: bool, seer: Seer, reason: String }
    struct Witnessed { who: String, what: String, outcome: String, times: u64 }

    struct Plan { based_on: u64, decisions: Vec<Decision> }
    enum Decision {
        Start { job: JobId, places: Vec<Place>, why: String },
        Hold { job: JobId, places: Vec<Place>, victims: Vec<AllocationId>, why: String },
        StartInstance { filler: FillerId, place: Place },
        Wait { job: JobId, reason: String },
        Unfilled { filler: FillerId, reason: String },
        Grow { job: JobId, places: Vec<Place>, victims: Vec<AllocationId>, why: String },
        Swap { job: JobId, places: Vec<Place>, victims: Vec<AllocationId>, why: String },
        Spare { job: JobId, nodes: Vec<NodeId> },
        Move { job: JobId, places: Vec<Place>, victims: Vec<AllocationId>, why: String },
        Yield { job: JobId, to: JobId, why: String },
    } later { StartFallback, MakeRoom, Recall, Replica, StartWorkers, Shed, Relocate, Confirm, Interrupt }
    struct Place { node: NodeId, gpus: GpuMask }
}

// The state.
frozen! {
    next: now;

    struct Snapshot {
        state_hash: u128, meta: Meta, fabric: FabricRecord, nodes: Vec<Node>, jobs: Vec<Job>,
        fillers: Vec<Filler>, allocations: Vec<Allocation>, replicas: Vec<Replica>,
        usage: Vec<(UsageKey, u128)>, requests: (u128, Vec<(String, ClientRow)>),
        health: Vec<(Part, Health)>, queues: Vec<Queue>, reservations: Vec<Reservation>,
        loads: Vec<Load>, access: Access, tenants: Vec<(String, Tenant)>,
    } later {
        texts: Vec::new(), secrets: Vec::new(), market: now::Market::default(), buyers: Vec::new(),
        leases: Vec::new(), billing: Vec::new(), hosted: Default::default(), care: Default::default(), steps: Default::default(),
        goodput: Default::default(), stored_months: Default::default(), partitions: Default::default(),
        budgets: Default::default(), teams: Default::default(), ledger: Default::default()
    }
    struct Meta {
        incarnation: u64, applied: u64, now_ms: u64, version: u32, evictions: u64,
        retired_us: [u128; 4], archive_digest: u128, last_job: u64, last_filler: u64,
        last_allocation: u64, last_node: u32, last_replica: u64, timing: Option<InForce>,
        last_queue: u64, last_reservation: u64, unsure_jobs: u64, audit: AuditHead,
    } later { blames: Vec::new(), ends: None, last_lease: 0, last_billing: 0, launch_failures: Default::default(),
        failures: Default::default(),
        events_delivered: Default::default(), last_key: Default::default(), witnesses_are_off: Default::default(),
        restores: Default::default(), mail: Default::default(), batch_store: Default::default(),
        guests: Default::default(), sites: Default::default(), power: Default::default(), unindexed: Default::default(), defaults: Default::default(),
        was_redundant: Default::default() }
    struct Timing { node_lease_ms: u64, heartbeat_ms: u64, kill_ms: u64, drift_ppm: u64 }
    struct InForce { timing: Timing, since: u64, earlier: Option<Timing> }
    struct AuditHead { number: u64, hash: [u8; 32] }
    struct Replica { id: ReplicaId, addr: String, admitted_ms: u64 } later { settings: Default::default() }
    struct Access { tokens: BTreeMap<[u8; 32], Token>, revoked: BTreeMap<String, u64> }
        later { bindings: Default::default(), joins: Default::default(), members: Default::default(),
            log_sharing: Default::default(), accounts: Default::default() }
    struct Token { name: String, role: Role, tenant: String, expires_ms: u64 }
        later { user: None, is_member: Default::default(), daily_cap_micros: Default::default() }
    enum Role { Viewer, Submitter, Operator, Auditor, Billing } later { Buyer, Payments }
    struct Tenant { last_number: u64, live_jobs: u64 } later { text_bytes: 0 }

    struct ClientRow {
        last_index: u64, last_ms: u64, floor: u64, answers: Vec<(u64, Result<Reply, Refusal>)>,
    }
    enum Reply {
        Done,
        Job(JobId),
        Filler(FillerId),
        Planned { accepted: u32, rejected: Count },
        Replica(ReplicaId),
    } later { Lease, Key, Count, Jobs }
    enum Code { Invalid, NotFound, Conflict, Exhausted, Expired }
}

/// In this version reasons are texts. This converts them.
macro_rules! texts {
    ($($next:ty: $text:pat => $of:expr, $from:path;)*) => {$(
        impl Frozen<$next> for String {
            fn of(next: $next) -> Option<Self> {
                match next {
                    $text => Some($of),
                    _ => None,
                }
            }

            fn next(self) -> $next {
                $from(self)
            }
        }
    )*};
}

texts! {
    now::Note: now::Note::Said(text) => text, now::Note::Said;
    now::Why: now::Why::Said(text) => text, now::Why::Said;
    now::Wait: now::Wait { why: now::Why::Said(text), start: now::Start::Unknown } => text, waits_for;
    now::Missing: now::Missing::Said(text) => text, now::Missing::Said;
}

fn waits_for(text: String) -> now::Wait {
    now::Wait { why: now::Why::Said(text), start: now::Start::Unknown }
}

impl Frozen<now::Principal> for String {
    fn of(next: now::Principal) -> Option<Self> {
        Some(next.to_string())
    }

    fn next(self) -> now::Principal {
        self.into()
    }
}

/// In this version the packing is a flag: whether groups are distributed evenly.
impl Frozen<now::Packing> for bool {
    fn of(next: now::Packing) -> Option<Self> {
        Some(next == now::Packing::Balanced)
    }

    fn next(self) -> now::Packing {
        if self { now::Packing::Balanced } else { now::Packing::Packed }
    }
}

/// In this version a value that is left out is written as 0, or as an empty text.
macro_rules! left_out {
    ($($value:ty),*) => {$(
        impl Frozen<Option<$value>> for $value {
            fn of(next: Option<$value>) -> Option<Self> {
                Some(next.unwrap_or_default())
            }

            fn next(self) -> Option<$value> {
                (self != <$value>::default()).then_some(self)
            }
        }
    )*};
}

left_out! { u16, u32, u64, String }

/// In this version an empty text stands for no reason.
macro_rules! maybe_texts {
    ($($next:ty),*) => {$(
        impl Frozen<Option<$next>> for String {
            fn of(next: Option<$next>) -> Option<Self> {
                next.map_or(Some(String::new()), Frozen::of)
            }

            fn next(self) -> Option<$next> {
                (!self.is_empty()).then(|| Frozen::next(self))
            }
        }
    )*};
}

maybe_texts! { now::Why, now::Missing }

/// Why a command was refused.
#[derive(Clone, PartialEq, serde::Serialize, rowen_derive::Deserialize)]
pub(crate) struct Refusal {
    code: Code,
    message: String,
}

impl Frozen<now::Refusal> for Refusal {
    fn of(next: now::Refusal) -> Option<Self> {
        match next {
            now::Refusal::OldText { kind, text } => {
                Some(Refusal { code: Frozen::of(kind)?, message: text })
            }
            _ => None,
        }
    }

    fn next(self) -> now::Refusal {
        now::Refusal::OldText { kind: self.code.next(), text: self.message }
    }
}

/// How many decisions of a plan were rejected. This version does not say which, or why.
#[derive(Clone, PartialEq, serde::Serialize, rowen_derive::Deserialize)]
pub(crate) struct Count(u32);

impl Frozen<Vec<Rejected>> for Count {
    fn of(next: Vec<Rejected>) -> Option<Self> {
        Some(Count(next.iter().fold(0, |sum, one| sum.saturating_add(one.count()))))
    }

    fn next(self) -> Vec<Rejected> {
        Rejected::unsaid(self.0)
    }
}

// The fabric, and the state of its parts.
frozen! {
    next: now;

    struct FabricRecord { nodes: Vec<NodeRecord>, leafs: Vec<LeafRecord>, spines: Vec<String> }
    struct NodeRecord {
        name: String, site: String, rack: String, nvlink_domain: Option<String>,
        leafs: Vec<String>, gpu_model: String, gpu_count: u16, gpu_memory_mib: u64,
        nic_model: String, cpus: u32, memory_mib: u64, addr: Option<String>,
        failure_domains: BTreeMap<String, String>, labels: BTreeMap<String, String>,
    }
    struct LeafRecord { name: String, rail: Option<u8>, spines: Vec<String> }
    enum Level { Site, Pod, Block, Nvlink, Node }

    struct Node {
        id: NodeId, name: String, gpu_model: String, cpus: u32, memory_mib: u64,
        liveness: Liveness, duty: Duty, reason: String, boot_id: String, addr: String,
        ports: Vec<u16>, simulated: bool, version: String, folder: String, said_ms: u64, came: u64,
        generation: u64, gpus: Vec<GpuSlot>,
    } later { set_aside: None, cpu_tasks: Vec::new(), cached: BTreeSet::new(), sold: None, witnessing: Default::default(),
        pods: Default::default(), cpu_holds: Default::default(), guest: Default::default(),
        failure_notices_since: Default::default(), is_late: Default::default() }
    enum Liveness { Unknown, Up, Silent, Lost }
    enum Duty { InService, Cordoned, Draining }
    struct GpuSlot {
        owner: Option<AllocationId>, held: Option<JobId>, healthy: bool, meter: Meter,
        sharers: Vec<Share>,
    }
    struct Share { allocation: AllocationId, milli: u16 }
    struct Meter {
        added_ms: u64, since_ms: u64, split_milli: [u16; 4], booked_us: [u64; 4], gang_left_ms: u64,
    }
    enum Class { Idle, Gang, Filler, Down }
    struct UsageKey { tenant: String, class: Class, gpu_model: String }

    enum Part { Gpu { node: String, gpu: u16 }, Link(FaultyLink) }
    enum FaultyLink {
        NvLink { node: String, gpu: u16 },
        Rail { node: String, leaf: String },
        Uplink { leaf: String, spine: String },
    }
    enum Seer { Operator, Agent } later { AgentCordon }
    struct Health {
        left_milli: u16, said_milli: u16, said_ms: u64, since_ms: u64, relapses: u32, seer: Seer,
        reason: String,
    }
}

// Jobs, fillers, and their allocations.
frozen! {
    next: now;

    struct JobSpec {
        name: String, tenant: String, queue: String, priority: u32, workers: u32,
        processes_per_worker: u32, resources: Resources, required: Option<Level>,
        preferred: Option<Level>, command: Vec<String>, env: BTreeMap<String, String>,
        working_dir: String, time_limit_ms: u64, notice_ms: u64, restarts: u32,
        checkpoint_interval_ms: u64, shape: Shape,
    } later {
        user: String::new(), run: Box::default(), control: Box::default(),
        account: Default::default(), team: Default::default(),
    }
    struct Resources {
        gpus: u32, gpu_model: Option<String>, cpus: u32, memory_mib: u64, gpu_milli: u32,
    } later { preemptible: false }
    struct Shape {
        groups: Vec<Group>, packing: bool, spread: Vec<Spread>, locality_wait_ms: u64,
        nodes: NodeFilter, min_workers: u32, grow_after_ms: u64, spares: u32, move_after_ms: u64,
    }
    struct Group { workers: u32, level: Level, preferred: bool }
    struct Spread { workers: u32, level: Level }
    struct NodeFilter {
        gpu_models: Vec<String>, labels: Vec<LabelRule>, preferred: Vec<LabelRule>,
        exclusive: Option<Level>,
    } later { only: BTreeSet::new(), exclude: BTreeSet::new(), within: Default::default(), pod_class: Default::default() }
    struct LabelRule { key: String, test: LabelTest }
    enum LabelTest { In(Vec<String>), NotIn(Vec<String>), Exists, Missing }

    struct Job {
        id: JobId, spec: Arc<JobSpec>, state: JobState, reason: String, reason_index: u64,
        attempt: u32, failures: u32, allocation: Option<AllocationId>, hold: Option<Hold>,
        stopping: Option<StopReason>, submitted_ms: u64, held_ms: u64, bound_ms: u64,
        running_ms: u64, ended_ms: u64, exit_code: i32, gpu_us: u128, last_tasks: Vec<Task>,
        queued_ms: u64, spares: Vec<NodeId>, checkpoint_ms: u64, number: u64, own_id: u64,
        user: String,
    } later {
        hang: Default::default(), members: Default::default(), spent_ms: Default::default(),
        idle_warning: Default::default(), is_held_for_sales: Default::default(),
        most_workers: Default::default(), recovery: Default::default(), interruptions: Default::default(),
        sources: Default::default(),
        keeps_account: Default::default(),
        ran_ms: Default::default(),
        next_cut_ms: Default::default(),
        retry: None, array: None, task_of: None, blocked: false, on_hold: None, pool_rules: 0,
        signals: None, used: now::Usage::default(), inputs: Default::default(), steps: Default::default(),
        goodput: Default::default(), mailed: Default::default()
    }
    enum JobState { Queued, Holding, Starting, Running, Stopping, Completed, Failed, Cancelled }
    struct Hold {
        places: Vec<Place>, victims: Vec<AllocationId>, since_ms: u64, deadline_ms: u64, index: u64,
        lacks: u32,
    } later { provisional_for: Default::default() }
    struct JobEvent { index: u64, at_ms: u64, what: String }

    struct FillerSpec {
        name: String, tenant: String, model: String, resources: Resources, min_instances: u32,
        max_instances: u32, value_micros: u64, warm_up_ms: u64, notice_ms: u64, withdraw_ms: u64,
        readiness: Option<Probe>, command: Vec<String>, env: BTreeMap<String, String>,
        working_dir: String, settle_ms: u64, evictions_per_h: u32,
    } later { ranks: false, container: None, serving: Box::default() }
    struct Probe { http_path: String, port: u16, period_ms: u64, exec: Vec<String> }
    struct Filler {
        id: FillerId, spec: Arc<FillerSpec>, state: FillerState, instances: Vec<AllocationId>,
        last_number: u64, gpu_us: u128, evictions: u64, failures: u32, backoff_until_ms: u64,
        reason: String, calm_ms: u64, former: Vec<Former>, failure: Option<Failure>,
    } later { rollout: Box::default(), autoscaled: Default::default(), sites: Default::default(),
        warm: Default::default() }
    enum FillerState { Active, Draining, Removing }
    struct Former { spec: Arc<FillerSpec>, last_number: u64 }
    struct Failure { number: u64, node: NodeId, exit_code: i32, message: String, at_ms: u64 }

    struct Allocation {
        id: AllocationId, owner: Owner, tenant: String, epoch: Epoch, bound_ms: u64,
        resources: Resources, notice_ms: u64, tasks: Vec<Task>, port: u16, stop: Option<Stop>,
    } later { service: now::Service::default() }
    enum Owner { Gang { job: JobId, attempt: u32 }, Instance { filler: FillerId, number: u64 } }
    struct Epoch { incarnation: u64, index: u64 }
    struct Task {
        node: NodeId, gpus: GpuMask, phase: TaskPhase, since_ms: u64, port: u16, released: bool,
        message: String,
    } later { usage: None, cause: Default::default() }
    enum TaskPhase { Bound, Running, Ready, Exited { code: i32 }, Lost }
    struct Stop { reason: StopReason, since_ms: u64, deadline_ms: u64, withdraw_ms: u64 }
    enum StopReason {
        Evicted { by: JobId }, Cancelled, Requeued, TaskFailed, NodeLost, NodeDrained, TimeLimit,
        Withdrawn, Redeployed, Resized, GpuDown, Reserved,
    } later { Outbid, Hung, NeverReady, GivesWay, Leased, LeaseEnds, Finished, HealthCheck, NoProgress, Restored, FailedTest,
        GuestLeaves, PowerLimit, Relocated }
}

// Queues and the calendar.
frozen! {
    next: now;

    struct QueueSpec {
        name: String, parent: String, tenant: String, labels: Vec<LabelRule>, quota: Quota,
        by_model: BTreeMap<String, Quota>, lend_gpus: Option<u64>, weight: u32, order: JobOrder,
        preempts: bool, min_run_ms: u64, shapes: Vec<GuaranteedShape>,
    } later {
        max_priority: None, user_limit_gpus: None, max_tolerance_ms: now::Since(0),
        policy: Default::default(), replica_value_micros: Default::default(), forbids_tolerance: Default::default(),
        limits: Default::default(), members: Default::default()
    }
    struct Quota { guarantee_gpus: u64, limit_gpus: Option<u64> }
    enum JobOrder { Fifo, Shortest }
    struct GuaranteedShape { count: u32, level: Level, nodes: u32 }
    struct Queue {
        id: QueueId, spec: QueueSpec, used: BTreeMap<String, u64>, over: bool, cells: Vec<Cell>,
        spent_gpu_ms: u64, spent_ms: u64,
    } later { users: BTreeMap::new(), extra: Default::default() }
    struct Cell { level: Level, size: u32, nodes: Vec<NodeId> }
    struct Load { hour: u64, used: BTreeMap<String, Used> }
    struct Used { last_milli: u64, most_milli: u64 }

    struct ReservationSpec {
        name: String, queue: String, shape: Option<GuaranteedShape>, nodes: Vec<NodeId>,
        start_ms: u64, duration_ms: u64, every_ms: u64, keep_empty_ms: u64, evicts: bool,
    }
    struct Reservation {
        id: ReservationId, spec: ReservationSpec, phase: Phase, start_ms: u64, cells: Vec<Cell>,
        windows: u64, breaches: u64, missing: String,
    }
    enum Phase { Planned, Open, Over }
}
