//! The frozen formats of cluster version 1, limited to the types that differ from version 2. The log of a cluster that
//! the first release bootstrapped begins in version 1.

use std::{collections::BTreeMap, sync::Arc};

use rowen_derive::Deserialize;
use serde::Serialize;

pub(crate) use crate::past::v2::{
    Access, ClientRow, FabricRecord, Health, JobEvent, Load, Part, Queue, Refusal, Replica, Reply,
    RequestId, Reservation, Tenant, UsageKey,
};
use crate::{
    model::{AllocationId, FillerId, JobId, NodeId, ReplicaId},
    past::{
        frozen::{Frozen, frozen, same},
        v2::{
            self, AuditHead, Class, Duty, Epoch, FillerState, JobState, Level, Liveness,
            NodeFilter, NodeReport, Owner, Place, Probe, Shape, Stop, StopReason, Task, TaskReport,
        },
    },
    scheduler::nodes::WHOLE_MILLI,
};

same! {
    Access, ClientRow, Duty, Epoch, FabricRecord, FillerState, Health, JobEvent, JobState, Level, Liveness, Load,
    NodeReport, Owner, Part, Place, Probe, Queue, Refusal, Replica, Reply, RequestId, Reservation, Stop, StopReason,
    Task, TaskReport, Tenant, UsageKey,
}

frozen! {
    next: v2;

    struct Entry { at_ms: u64, principal: String, request: Option<RequestId>, command: Command }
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
    } later {
        RaiseVersion, SetTiming, SettleTiming, SetHealth, SetQueue, RemoveQueue, Reserve, CancelReservation,
        Checkpoint, AddToken, RemoveToken, RevokeCertificates, Witness,
    }
    struct Plan { based_on: u64, decisions: Vec<Decision> }
    enum Decision {
        Start { job: JobId, places: Vec<Place>, why: String },
        Hold { job: JobId, places: Vec<Place>, victims: Vec<AllocationId>, why: String },
        StartInstance { filler: FillerId, place: Place },
        Wait { job: JobId, reason: String },
        Unfilled { filler: FillerId, reason: String },
    } later { Grow, Swap, Spare, Move, Yield }

    struct Snapshot {
        state_hash: u128, meta: Meta, fabric: FabricRecord, nodes: Vec<Node>, jobs: Vec<Job>,
        fillers: Vec<Filler>, allocations: Vec<Allocation>, replicas: Vec<Replica>,
        usage: Vec<(UsageKey, WholeMs)>, requests: (u128, Vec<(String, ClientRow)>),
    } later {
        health: Vec::new(), queues: Vec::new(), reservations: Vec::new(), loads: Vec::new(),
        access: Access { tokens: BTreeMap::new(), revoked: BTreeMap::new() }, tenants: Vec::new(),
    }
    struct Meta {
        incarnation: u64, applied: u64, now_ms: u64, version: u32, evictions: u64,
        retired_us: [WholeMs; 4], archive_digest: u128, last_job: u64, last_filler: u64,
        last_allocation: u64, last_node: u32, last_replica: u64,
    } later {
        timing: None, last_queue: 0, last_reservation: 0, unsure_jobs: 0,
        audit: AuditHead { number: 0, hash: [0; 32] },
    }

    struct Node {
        id: NodeId, name: String, gpu_model: String, cpus: u32, memory_mib: u64,
        liveness: Liveness, duty: Duty, reason: String, boot_id: String, addr: String,
        ports: Vec<u16>, simulated: bool, version: String, folder: String, said_ms: u64, came: u64,
        generation: u64, gpus: Vec<GpuSlot>,
    }
    struct GpuSlot {
        owner: Option<AllocationId>, held: Option<JobId>, healthy: bool, meter: Meter,
    } later { sharers: Vec::new() }

    struct JobSpec {
        name: String, tenant: String, queue: String, priority: u32, workers: u32,
        processes_per_worker: u32, resources: Resources, required: Option<Level>,
        preferred: Option<Level>, command: Vec<String>, env: BTreeMap<String, String>,
        working_dir: String, time_limit_ms: u64, notice_ms: u64, restarts: u32,
        checkpoint_interval_ms: u64,
    } later { shape: plain() }
    struct Resources { gpus: u32, gpu_model: Option<String>, cpus: u32, memory_mib: u64 }
        later { gpu_milli: 0 }
    struct Job {
        id: JobId, spec: Arc<JobSpec>, state: JobState, reason: String, reason_index: u64,
        attempt: u32, failures: u32, allocation: Option<AllocationId>, hold: Option<Hold>,
        stopping: Option<StopReason>, submitted_ms: u64, held_ms: u64, bound_ms: u64,
        running_ms: u64, ended_ms: u64, exit_code: i32, gpu_us: WholeMs, last_tasks: Vec<Task>,
    } later {
        queued_ms: submitted_ms, spares: Vec::new(), checkpoint_ms: 0, number: 0, own_id: id.0,
        user: String::new(),
    }
    struct Hold {
        places: Vec<Place>, victims: Vec<AllocationId>, since_ms: u64, deadline_ms: u64, index: u64,
    } later { lacks: 0 }

    struct FillerSpec {
        name: String, tenant: String, model: String, resources: Resources, min_instances: u32,
        max_instances: u32, value_micros: u64, warm_up_ms: u64, notice_ms: u64, withdraw_ms: u64,
        readiness: Option<Probe>, command: Vec<String>, env: BTreeMap<String, String>,
        working_dir: String,
    } later { settle_ms: 0, evictions_per_h: 0 }
    struct Filler {
        id: FillerId, spec: Arc<FillerSpec>, state: FillerState, instances: Vec<AllocationId>,
        last_number: u64, gpu_us: WholeMs, evictions: u64, failures: u32, backoff_until_ms: u64,
        reason: String,
    } later { calm_ms: 0, former: Vec::new(), failure: None }
    struct Allocation {
        id: AllocationId, owner: Owner, tenant: String, epoch: Epoch, bound_ms: u64,
        resources: Resources, notice_ms: u64, tasks: Vec<Task>, port: u16, stop: Option<Stop>,
    }
}

/// The shape of every job in version 1: jobs could ask nothing of the fabric beside levels.
fn plain() -> Shape {
    let (gpu_models, labels, preferred) = (Vec::new(), Vec::new(), Vec::new());
    Shape {
        groups: Vec::new(),
        packing: false,
        spread: Vec::new(),
        locality_wait_ms: 0,
        nodes: NodeFilter { gpu_models, labels, preferred, exclusive: None },
        min_workers: 0,
        grow_after_ms: 0,
        spares: 0,
        move_after_ms: 0,
    }
}

/// GPU-milliseconds. Version 2 has GPU-microseconds instead, because of shares. In version 1 all time is that of whole
/// GPUs.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct WholeMs(u64);

impl Frozen<u128> for WholeMs {
    fn of(gpu_us: u128) -> Option<Self> {
        Some(WholeMs(crate::scheduler::queries::gpu_ms(gpu_us)))
    }

    fn next(self) -> u128 {
        u128::from(self.0) * u128::from(WHOLE_MILLI)
    }
}

impl Frozen<[u128; 4]> for [WholeMs; 4] {
    fn of(gpu_us: [u128; 4]) -> Option<Self> {
        Some(gpu_us.map(|gpu_us| WholeMs(crate::scheduler::queries::gpu_ms(gpu_us))))
    }

    fn next(self) -> [u128; 4] {
        self.map(WholeMs::next)
    }
}

/// The meter of a GPU. In version 1 no GPU is shared, so its time belongs to one class at a time.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Meter {
    added_ms: u64,
    class: Class,
    since_ms: u64,
    ms: [u64; 4],
}

const CLASSES: [Class; 4] = [Class::Idle, Class::Gang, Class::Filler, Class::Down];

impl Frozen<v2::Meter> for Meter {
    fn of(next: v2::Meter) -> Option<Self> {
        let at = next.split_milli.iter().position(|milli| *milli > 0)?;
        let ms = next.booked_us.map(|us| us / u64::from(WHOLE_MILLI));
        let (added_ms, since_ms) = (next.added_ms, next.since_ms);
        Some(Meter { added_ms, class: CLASSES[at].clone(), since_ms, ms })
    }

    fn next(self) -> v2::Meter {
        let split_milli = CLASSES.map(|class| if class == self.class { WHOLE_MILLI } else { 0 });
        // A record may be damaged although its checksum is right. Reading it must not panic, so this saturates.
        let booked_us = self.ms.map(|ms| ms.saturating_mul(u64::from(WHOLE_MILLI)));
        let (added_ms, since_ms) = (self.added_ms, self.since_ms);
        v2::Meter { added_ms, since_ms, split_milli, booked_us, gang_left_ms: 0 }
    }
}
