//! Tests the invariant checks by injecting, for each invariant, a fault that its check must detect.

use std::sync::Arc;

use rowen_topology::{Impaired, Level, NodePos, drawing};

use crate::{
    Cluster,
    command::{Command, Entry},
    commerce::{
        hosting::ApiKey,
        market::{BuyerSpec, Lease, Order, Price, Trade},
        partitions::{Membership, PartitionCommand, PortReport},
    },
    model::{
        AllocationId, Epoch, FillerId, GpuMask, GuaranteedShape, JobId, KeyId, LeaseId, LeaseKind,
        NodeId, Part, Place, QueueId, READS_VERSION, Reply, ReservationId, reasons::Why,
    },
    scheduler::{
        accounting::{Class, HOUR_MS, UsageKey},
        care::Care,
        claims::LEASED_QUEUE,
        fillers::FillerState,
        jobs::{FillerSpec, Job, JobSpec, Resources, TaskOf, Text, TextId},
        nodes::{
            Allocation, Duty, GpuSlot, Health, Liveness, Node, NodeReport, Seer, Share, Stop,
            StopReason, TaskPhase, TaskReport,
        },
        plans::{Decision, Plan},
        queues::{Cell, Phase, Queue, QueueSpec, Quota, Reservation, ReservationSpec, Windows},
        steps::{StepCommand, StepSpec},
        timing::{InForce, Timing},
    },
    verify::Check,
};

type Fault = fn(&mut Cluster);

/// Faults, each with the check that must find it. They are planted in the state of [`scene`]: job 1 runs as allocation
/// 1 on nodes 1 and 2. Allocation 2 is an instance that serves on node 2. Allocation 3 is one on node 3 that was told
/// to end for the hold of job 2. Job 3 waits, and job 4 was cancelled.
const FAULTS: &[(Check, Fault)] = &[
    (Check::StepInside, |c| {
        c.meta.version = 4;
        let (attempt, spec) =
            (job(c, 1).attempt, StepSpec { tasks: vec![1], ..Default::default() });
        run(c, Command::Step(StepCommand::Start { job: JobId(1), attempt, spec }));
        job(c, 1).attempt += 1;
    }),
    (Check::RepairOutOfService, |c| {
        c.meta.version = 4;
        run(c, Command::Care(Care::Test(NodeId(1))));
        node(c, 1).duty = Duty::InService;
    }),
    (Check::BlockedWaits, |c| job(c, 1).blocked = true),
    (Check::TasksOfArray, |c| {
        job(c, 1).task_of = Some(TaskOf { array: JobId(9), number: 9, index: 0 })
    }),
    (Check::MembersTogether, |c| *job(c, 1).members = Some(Box::default())),
    (Check::ParentKept, |c| c.derived.children.extend([(JobId(9), JobId(1))])),
    (Check::OneOwner, |c| instance(c).tasks[0].gpus = GpuMask::first(2)),
    (Check::SlotsAgree, |c| slot(c, 1, 0).owner = None),
    (Check::MeterFollows, |c| slot(c, 1, 0).meter.split_milli = [0, 0, 0, 1_000]),
    (Check::SharesVersioned, |c| {
        slot(c, 1, 0).sharers.push(Share { allocation: AllocationId(1), milli: 1 });
    }),
    (Check::ShareAsAsked, |c| instance(c).resources.gpu_milli = Some(250)),
    (Check::OnNodes, |c| gang(c).tasks[0].node = NodeId(99)),
    (Check::LiveTask, |c| {
        instance(c).tasks[0].phase = TaskPhase::Exited { code: 0 };
    }),
    (Check::EpochsFromLog, |c| gang(c).epoch.index += 1_000),
    (Check::OwnerKnows, |c| job(c, 1).allocation = Some(AllocationId(2))),
    (Check::OwnerKnows, |c| drop(c.fillers.remove(FillerId(1)))),
    (Check::NothingOnLost, |c| node(c, 1).liveness = Liveness::Lost),
    (Check::NothingOnLost, |c| gang(c).tasks[1].released = true),
    (Check::AttemptAllocated, |c| job(c, 1).allocation = None),
    (Check::AttemptAllocated, |c| job(c, 1).allocation = Some(AllocationId(99))),
    (Check::PortOnce, |c| {
        gang(c).port = Some(29_500);
        let node = gang(c).tasks[0].node;
        (instance(c).port, instance(c).tasks[0].node) = (Some(29_500), node);
    }),
    (Check::RestartsAsked, |c| job(c, 1).failures = 2),
    (Check::StoppingReasoned, |c| job(c, 1).stopping = Some(StopReason::Cancelled)),
    (Check::AttemptOwns, |c| job(c, 1).attempt += 1),
    (Check::AllOrNothing, |c| gang(c).tasks = vec![gang(c).tasks[0].clone()].into()),
    (Check::StoppingNoticed, |c| {
        let reason = StopReason::Requeued;
        gang(c).stop = Some(Stop { reason, since_ms: 0, deadline_ms: 0, withdraw_ms: 0 });
    }),
    (Check::RunsWhole, |c| gang(c).tasks[1].phase = TaskPhase::Bound),
    (Check::EndedTimed, |c| job(c, 4).ended_ms = None),
    (Check::UnsureWait, |c| c.meta.unsure_jobs = 1),
    (Check::HoldOfHolding, |c| job(c, 2).hold = None),
    (Check::HoldSchedulable, |c| node(c, 3).duty = Duty::Cordoned),
    (Check::OneHold, |c| {
        let hold = job(c, 2).hold.as_mut().expect("it holds");
        hold.places.push(hold.places[0]);
    }),
    (Check::HoldWaits, |c| {
        job(c, 2).hold.as_mut().expect("it holds").victims.clear();
    }),
    (Check::SparesAsked, |c| job(c, 1).spares.push(NodeId(3))),
    (Check::SparesFree, |c| job(c, 1).spares.push(NodeId(2))),
    (Check::GangsDerived, |c| gang(c).tasks = vec![gang(c).tasks[0].clone(); 3].into()),
    (Check::InstancesDerived, |c| instance(c).tasks[0].phase = TaskPhase::Ready),
    (Check::VictimsDerived, |c| c.derived.gone_victims.extend([(JobId(2), 1_usize)])),
    (Check::TimedDerived, |c| c.derived.deadlines = Default::default()),
    (Check::MixDerived, |c| c.derived.mix.cpus += 1),
    (Check::SparesDerived, |c| {
        c.derived.spares.insert(NodeId(3), JobId(1));
    }),
    (Check::LackingDerived, |c| {
        c.derived.lacking.insert(JobId(1));
    }),
    (Check::HoldsAgree, |c| slot(c, 3, 0).held = Some(JobId(3))),
    (Check::HoldsAgree, |c| slot(c, 1, 3).held = Some(JobId(2))),
    (Check::InstancesListed, |c| {
        c.fillers.get_mut(FillerId(1)).expect("deployed").instances.clear();
    }),
    (Check::WarmAreSurplus, |c| {
        c.fillers.get_mut(FillerId(1)).expect("deployed").warm.ids.insert(AllocationId(99));
    }),
    (Check::QueueUse, |c| {
        queue(c, "main", 0);
        c.queues.get_mut(QueueId(1)).expect("just set").used.clear();
    }),
    (Check::QueueLimit, |c| {
        queue(c, "main", 0);
        c.queues.get_mut(QueueId(1)).expect("just set").over = false;
    }),
    (Check::UserUse, |c| {
        c.meta.version = 3;
        queue(c, "main", 99);
        c.queues.get_mut(QueueId(1)).expect("just set").users.clear();
    }),
    (Check::UserLimit, |c| {
        c.meta.version = 3;
        queue(c, "main", 99);
        c.queues.get_mut(QueueId(1)).expect("just set").spec.user_limit_gpus = Some(0);
    }),
    (Check::QueueNames, |c| {
        queue(c, "lab", 99);
        c.derived.queues_by_name.clear();
    }),
    (Check::QueueTree, |c| {
        queue(c, "lab", 99);
        c.queues.get_mut(QueueId(1)).expect("just set").spec.parent = Some("lab".into());
    }),
    (Check::QueuesVersioned, |c| queue(c, "lab", 99)),
    (Check::RemovedGoes, |c| {
        let mut gone = c.fillers.get(FillerId(1)).expect("deployed").clone();
        (gone.state, gone.id) = (FillerState::Removing, FillerId(2));
        gone.instances.clear();
        c.fillers.insert(FillerId(2), gone);
    }),
    (Check::StoppingDerived, |c| {
        c.derived.stopping.insert(AllocationId(1));
    }),
    (Check::IdsOnce, |c| c.meta.last_job = 3),
    (Check::IdsOnce, |c| c.meta.last_filler = 0),
    (Check::IdsOnce, |c| c.meta.last_allocation = 2),
    (Check::IdsOnce, |c| c.meta.last_node = 2),
    (Check::IdsOnce, |c| c.meta.last_replica = 0),
    (Check::VersionRead, |c| c.meta.version = 0),
    (Check::TimingVersioned, |c| c.meta.timing = Some(in_force())),
    (Check::TimingKept, |c| {
        let timing = Timing { kill_ms: 0, ..in_force().timing };
        c.meta.timing = Some(InForce { timing, ..in_force() });
    }),
    (Check::TimingFromLog, |c| {
        c.meta.timing = Some(InForce { since: 1_000, ..in_force() });
    }),
    (Check::VersionRead, |c| c.meta.version = 99),
    (Check::TimeAddsUp, |c| slot(c, 1, 7).meter.booked_us[0] += 1),
    (Check::LoadRecorded, |c| c.meta.version = 2),
    (Check::TenantJobs, |c| c.meta.version = 2),
    (Check::MetersAgree, |c| gang(c).bound_ms -= 1),
    (Check::MetersAgree, |c| {
        let (tenant, gpu_model) = ("lab".to_owned(), "H100".to_owned());
        c.usage.insert(UsageKey { tenant, class: Class::Gang, gpu_model }, 1);
    }),
    (Check::DigestsFresh, |c| c.derived.usage_digest ^= 1),
    (Check::DigestsFresh, |c| c.derived.fabric_hash ^= 1),
    (Check::IndexDerived, |c| c.derived.index.set_node(NodePos(0), 1, 0)),
    (Check::ExclusiveAlone, |c| {
        Arc::make_mut(&mut job(c, 1).spec).shape.nodes.exclusive = Some(Level::Node);
    }),
    (Check::GrowingDerived, |c| {
        c.derived.growing.insert(JobId(1));
    }),
    (Check::PowerDerived, |c| {
        std::sync::Arc::make_mut(&mut c.meta.power)
            .limits
            .insert("site=lab".parse().unwrap(), Vec::new());
    }),
    (Check::MovableDerived, |c| {
        c.derived.movable.insert(JobId(1));
    }),
    (Check::CellEach, |c| cells(c, &[2, 3], 1)),
    (Check::CellAsGuaranteed, |c| cells(c, &[3], 0)),
    (Check::OneCell, |c| {
        cells(c, &[3], 1);
        c.derived.cells.clear();
    }),
    (Check::WindowOfQueue, |c| reserve(c, 1, "gone")),
    (Check::PromisedOnce, |c| {
        reserve(c, 1, "");
        reserve(c, 2, "");
    }),
    (Check::ReservationsVersioned, |c| reserve(c, 1, "")),
    (Check::HomesDerived, |c| {
        reserve(c, 1, "");
        c.derived.reserved.clear();
    }),
    (Check::ExclusiveDerived, |c| {
        c.derived.exclusive.insert((Level::Node, JobId(1)));
    }),
    (Check::QueueDerived, |c| c.derived.queue = Default::default()),
    (Check::TimedDerived, |c| c.derived.timed = Default::default()),
    (Check::EndedDerived, |c| c.derived.ended = Default::default()),
    (Check::NamesDerived, |c| c.derived.fillers_by_name = Default::default()),
    (Check::PlacesDerived, |c| {
        c.derived.by_name.remove("n1");
    }),
    (Check::PlacesDerived, |c| {
        c.derived.pos_of.insert(NodeId(1), NodePos(2));
    }),
    (Check::FaultsInFabric, |c| fault(c, "n1", 0, 0)),
    (Check::FaultsInFabric, |c| {
        c.meta.version = 2;
        fault(c, "gone", 0, 0);
    }),
    (Check::WorstCounts, |c| fault(c, "n1", 600, 500)),
    (Check::UnfitByFault, |c| {
        c.meta.version = 2;
        fault(c, "n1", 0, 1_000);
    }),
    (Check::UnfitByFault, |c| {
        c.meta.version = 2;
        slot(c, 1, 0).healthy = false;
    }),
    (Check::TextsShared, |c| {
        let spec = std::sync::Arc::make_mut(&mut job(c, 3).spec);
        spec.run.script = Some(Text::Stored(TextId([7; 32])));
    }),
    (Check::SoldOnce, |c| {
        let lease = Lease { id: LeaseId(2), ..leased(c).clone() };
        c.commerce.leases.insert(lease.id, lease);
    }),
    (Check::BuyerAlone, |c| {
        job(c, 1).spec = Arc::new(JobSpec { queue: LEASED_QUEUE.into(), ..gang_of_two() })
    }),
    (Check::TenuresCounted, |c| leased(c).sound_gpus = 8),
    (Check::BreachWritten, |c| leased(c).windows.first_ms = 0),
    (Check::BilledOnce, |c| leased(c).ledger.priced_ms[0] = 1),
    (Check::KeyOfOccupant, |c| with_port(c).key = Some(0x1000)),
    (Check::PartitionsDistinct, |c| with_port(c).guids = [8].into()),
    (Check::KeysUnique, |c| {
        let key = ApiKey { id: KeyId(2), ..used_key(c).clone() };
        c.commerce.hosted.keys.insert(key.id, key);
    }),
    (Check::KeyOfBuyer, |c| used_key(c).tenant = "other".into()),
    (Check::KeysDerived, |c| used_key(c).revoked_ms = Some(1)),
    (Check::SumsCurrent, |c| {
        used_key(c);
        c.meta.now_ms += 2 * HOUR_MS;
    }),
    (Check::TokensOwed, |c| {
        let buyer = used_key(c).buyer;
        *c.commerce.buyers.get_mut(buyer).expect("it has a key").open_token_picos -= 1;
    }),
    (Check::MarketDerived, |c| c.commerce.listed.sold_gpus[0] = 8),
    (Check::TextsCounted, |c| c.count_text("lab", |bytes| bytes + 1)),
    (Check::ImpairedDerived, |c| {
        let slow = Impaired { pos: NodePos(0), left_milli: [500; 5] };
        c.derived.impaired = std::sync::Arc::new(vec![slow]);
    }),
];

fn fault(c: &mut Cluster, node: &str, left_milli: u16, said_milli: u16) {
    let health = Health {
        left_milli,
        said_milli,
        said_ms: 1,
        since_ms: 1,
        relapses: 0,
        seer: Seer::Agent,
        reason: String::new(),
    };
    c.health.set(&Part::Gpu { node: node.into(), gpu: 0 }, health);
}

/// Raises the scene to the newest version, adds a node, and sells it for next week.
fn leased(c: &mut Cluster) -> &mut Lease {
    (2..=READS_VERSION).for_each(|version| c.rise(version));
    run(c, Command::SetFabric(drawing::parse("block a: n[1-4] x8").expect("a drawing")));
    run(c, Command::NodeUp(agent(NodeId(4))));
    let (kind, model, tenant) =
        (LeaseKind::Reserved, node(c, 4).gpu_model.clone(), String::from("acme"));
    let price = Price::flat(model, kind, 0, 1);
    let buyer = BuyerSpec { tenant: tenant.clone(), credit_micros: 1_000, kinds: vec![kind] };
    run(c, Command::Trade(Box::new(Trade::SetPrice(price))));
    let order = Order {
        tenant,
        kind,
        notice_ms: 0,
        nodes: vec![NodeId(4)],
        level: Level::Node,
        windows: Windows::once(7 * 24 * HOUR_MS, HOUR_MS),
        quoted_ms: c.now_ms(),
        amount_micros: 8,
        replaces: true,
        labels: Default::default(),
        keys: Vec::new(),
        shrinks: false.into(),
    };
    for trade in [Trade::SetBuyer(buyer), Trade::Buy(order)] {
        run(c, Command::Trade(Box::new(trade)));
    }
    c.commerce.leases.get_mut(LeaseId(1)).expect("it was just bought")
}

/// Records a port of a node in the leased scene.
fn with_port(c: &mut Cluster) -> &mut Membership {
    let node = leased(c).nodes[0];
    let report = PortReport { node, guids: [7].into(), has_other_port: false };
    run(c, Command::Partitions(PartitionCommand::Ports(report)));
    c.commerce.partitions.members.get_mut(node).expect("it was just recorded")
}

/// Adds an API key to the leased scene, and bills some tokens to it.
fn used_key(c: &mut Cluster) -> &mut ApiKey {
    use crate::{
        commerce::{
            hosting::{Hosting, TokenReport, TokenUse},
            market::{TokenCounts, TokenPrice, TokenRates},
        },
        model::KeyId,
    };
    let (tenant, model, key) = (leased(c).tenant.clone(), String::from("m"), KeyId(1));
    let rates = TokenRates { output_micros: 7, ..TokenRates::default() };
    run(
        c,
        Hosting::SetPrice(TokenPrice { model: model.clone(), rates, ..Default::default() }).into(),
    );
    let (name, hint, settings) = ("ci".into(), String::new(), Default::default());
    run(
        c,
        Hosting::CreateKey { tenant: tenant.clone(), name, sha256: [1; 32], hint, settings }.into(),
    );
    let counts = TokenCounts { output_tokens: 3, ..TokenCounts::default() };
    let lines = vec![TokenUse {
        priced_ms: Default::default(),
        key,
        tenant,
        model,
        is_flex: false,
        counts,
    }];
    let report = TokenReport {
        refunds: Default::default(),
        gateway: "g".into(),
        number: 1,
        at_ms: c.now_ms(),
        lines,
    };
    run(c, Hosting::Report(report).into());
    c.commerce.hosted.keys.get_mut(key).expect("it was just created")
}

fn in_force() -> InForce {
    let timing =
        Timing { node_lease_ms: 10_000, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 1_000 };
    InForce { timing, since: 1, earlier: None }
}

#[test]
fn every_planted_fault_is_named() {
    for (number, (invariant, plant)) in FAULTS.iter().enumerate() {
        let mut cluster = scene();
        plant(&mut cluster);
        cluster.nodes.settle(cluster.meta.version);
        cluster.commerce.partitions.members.settle(cluster.meta.version);
        cluster.jobs.settle(cluster.meta.version);
        cluster.fillers.settle(cluster.meta.version);
        cluster.allocations.settle(cluster.meta.version);
        cluster.queues.settle(cluster.meta.version);
        cluster.reservations.settle(cluster.meta.version);
        cluster.commerce.leases.settle(cluster.meta.version);
        cluster.commerce.buyers.settle(cluster.meta.version);
        cluster.commerce.hosted.settle(cluster.meta.version);
        let found: Vec<_> = cluster.verify().iter().map(|v| v.check).collect();
        assert!(found.contains(invariant), "fault {number}, {invariant}: found {found:?}");
    }
}

#[test]
fn every_invariant_has_a_planted_fault() {
    for check in Check::ALL {
        assert!(FAULTS.iter().any(|(planted, _)| planted == check), "no fault for {check:?}");
    }
}

#[test]
fn the_scene_is_sound() {
    assert_eq!(scene().verify(), []);
    assert_eq!(Cluster::default().verify(), []);
}

fn node(c: &mut Cluster, id: u32) -> &mut Node {
    c.nodes.get_mut(NodeId(id)).expect("of the scene")
}

fn slot(c: &mut Cluster, id: u32, ordinal: usize) -> &mut GpuSlot {
    &mut node(c, id).gpus[ordinal]
}

fn job(c: &mut Cluster, id: u64) -> &mut Job {
    c.jobs.get_mut(JobId(id)).expect("of the scene")
}

fn gang(c: &mut Cluster) -> &mut Allocation {
    c.allocations.get_mut(AllocationId(1)).expect("of the scene")
}

fn instance(c: &mut Cluster) -> &mut Allocation {
    c.allocations.get_mut(AllocationId(2)).expect("of the scene")
}

fn scene() -> Cluster {
    let mut c = Cluster::default();
    let fabric = drawing::parse("block a: n[1-3] x8").expect("a drawing");
    run(&mut c, Command::SetFabric(fabric));
    for id in 1..=3 {
        run(&mut c, Command::NodeUp(agent(NodeId(id))));
    }
    run(&mut c, Command::AdmitReplica { id: None, addr: "10.0.0.9:7078".into() });
    run(&mut c, Command::DeployFiller(filler()));
    for _ in 0..4 {
        run(&mut c, Command::SubmitJob(gang_of_two()));
    }
    run(&mut c, Command::CancelJob(JobId(4)));
    let place = |node, gpus| Place { node: NodeId(node), gpus: GpuMask(gpus) };
    let why = || Why::NotReplaced;
    let start =
        Decision::Start { job: JobId(1), places: vec![place(1, 0b11), place(2, 0b11)], why: why() };
    let serve = |place| Decision::StartInstance { filler: FillerId(1), place };
    plan(&mut c, vec![start, serve(place(2, 0b100)), serve(place(3, 1))]);
    let report = |node, rank| TaskReport {
        node: NodeId(node),
        allocation: AllocationId(1),
        rank,
        epoch: Epoch { incarnation: 1, index: c.applied() },
        phase: TaskPhase::Running,
        port: 0,
        message: String::new(),
        usage: None,
        instance: None,
        ended_ms: Default::default(),
        steps: Default::default(),
        cause: None.into(),
    };
    let reports = vec![report(1, 0), report(2, 1)];
    run(&mut c, Command::Report(reports));
    let places = vec![place(3, 0b11), place(3, 0b1100)];
    let hold = Decision::Hold { job: JobId(2), places, victims: vec![AllocationId(3)], why: why() };
    plan(&mut c, vec![hold]);
    c
}

/// Adds a queue as a cluster of version 2 would have it.
fn queue(c: &mut Cluster, name: &str, limit_gpus: u64) {
    let spec = QueueSpec {
        quota: Quota { guarantee_gpus: 0, limit_gpus: Some(limit_gpus) },
        ..QueueSpec::named(name)
    };
    c.queues.insert(QueueId(1), Queue::new(QueueId(1), spec, c.meta.now_ms));
    c.derived.queues_by_name.insert(name.into(), QueueId(1));
    c.meta.last_queue = 1;
    c.recount_queues();
}

/// Adds a queue that is guaranteed `count` nodes, and gives it `nodes` as cells.
fn cells(c: &mut Cluster, nodes: &[u32], count: u32) {
    queue(c, "lab", 100);
    let lab = c.queues.get_mut(QueueId(1)).expect("just set");
    let (level, size) = (Level::Node, None);
    lab.spec.shapes = vec![GuaranteedShape { count, level, nodes: size }];
    lab.cells = nodes.iter().map(|id| Cell { level, size, nodes: vec![NodeId(*id)] }).collect();
    if count == 0 {
        lab.spec.shapes.clear();
    }
    c.derive_cells();
}

/// Reserves node 3 for an hour, a day from now.
fn reserve(c: &mut Cluster, id: u64, queue: &str) {
    let start_ms = c.now_ms() + 86_400_000;
    let spec = ReservationSpec {
        name: format!("window-{id}"),
        queue: (!queue.is_empty()).then(|| queue.into()),
        shape: None,
        nodes: vec![NodeId(3)],
        start_ms: Some(start_ms),
        duration_ms: 3_600_000,
        every_ms: None,
        keep_empty_ms: 0,
        evicts: false,
    };
    let one = Reservation {
        id: ReservationId(id),
        cells: vec![Cell { level: Level::Site, size: Some(1), nodes: spec.nodes.clone() }],
        spec,
        phase: Phase::Planned,
        start_ms,
        windows: 0,
        breaches: 0,
        missing: None,
    };
    c.reservations.insert(one.id, one);
    c.meta.last_reservation = id;
    c.derive_reserved();
}

fn run(c: &mut Cluster, command: Command) -> Reply {
    let at_ms = c.now_ms().max(1_000_000) + 1_000;
    let entry = Entry { at_ms, principal: "test".into(), request: None, command };
    let answer = c.apply(c.applied() + 1, &entry).answer.expect("an answer");
    answer.expect("the scene's commands are good")
}

fn plan(c: &mut Cluster, decisions: Vec<Decision>) {
    let accepted = decisions.len() as u32;
    let reply = run(c, Command::CommitPlan(Plan { based_on: c.applied(), decisions }));
    assert_eq!(reply, Reply::Planned { accepted, rejected: Vec::new() });
}

pub(crate) fn agent(node: NodeId) -> NodeReport {
    NodeReport {
        node,
        boot_id: "boot".into(),
        addr: "10.0.0.1".into(),
        ports: vec![30_000],
        healthy: GpuMask::first(8),
        simulated: true,
        version: "0.1".into(),
        folder: None,
        said_ms: None,
        tasks: vec![],
        witness: Default::default(),
    }
}

pub(crate) fn gang_of_two() -> JobSpec {
    JobSpec {
        user: String::new(),
        run: Default::default(),
        name: "gang".into(),
        tenant: "lab".into(),
        queue: "main".into(),
        priority: 1,
        workers: 2,
        processes_per_worker: 1,
        resources: Resources { gpus: 2, ..Resources::default() },
        required: None,
        preferred: None,
        command: vec!["train".into()],
        env: Default::default(),
        working_dir: None,
        time_limit_ms: Some(60_000),
        notice_ms: 10_000,
        restarts: 1,
        checkpoint_interval_ms: None,
        shape: Default::default(),
        control: Box::default(),
        account: None.into(),
        team: None.into(),
    }
}

pub(crate) fn filler() -> FillerSpec {
    FillerSpec {
        name: "serve".into(),
        tenant: "lab".into(),
        model: "m".into(),
        resources: Resources { gpus: 1, ..Resources::default() },
        min_instances: 0,
        max_instances: 4,
        value_micros: 1,
        warm_up_ms: 0,
        notice_ms: 5_000,
        withdraw_ms: 1_000,
        settle_ms: 0,
        evictions_per_h: None,
        ranks: false,
        container: None,
        serving: Box::default(),
        readiness: None,
        command: vec!["serve".into()],
        env: Default::default(),
        working_dir: None,
    }
}
