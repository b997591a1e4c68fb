//! Golden file tests: the bytes of every schema ever written must decode to their original values.
//! `UPDATE_GOLDEN=1` writes missing files and never changes existing ones.

mod invalid;
mod versions;

use std::{fmt::Debug, fs, path::PathBuf};

use rowen_state::{
    Cluster,
    access::{Binding, Joining, Role, Token},
    command::{Command, Entry, Submission, Witnessed},
    commerce::hosting::Hosting,
    model::{
        AllocationId, Epoch, FillerId, GpuMask, GuaranteedShape, JobId, KeyId, NodeId, Part, Place,
        READS_VERSION, RELEASED_VERSION, ReplicaId, Reply, RequestId,
        codec::{self, Stored},
        reasons::{Code, Misfit, Note, Refusal, Rejected, Start, Wait, Why},
    },
    scheduler::{
        care::Care,
        jobs::{
            AttemptNodes, FillerSpec, Group, HangStage, Hold, Job, JobEvent, JobSpec, JobState,
            LabelRule, LabelTest, NodeFilter, Packing, Probe, Rerun, Resources, Shape, Spread,
        },
        nodes::{
            NodeChange, NodeReport, PartReport, Seer, StopReason, Task, TaskPhase, TaskReport,
            Vouching,
        },
        plans::{Decision, Plan},
        queues::{JobOrder, QueueSpec, Quota, ReservationSpec},
        steps::{StepCommand, StepId},
        timing::Timing,
    },
};
use rowen_topology::{FaultyLink, Level, drawing};

fn path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name)
}

/// The file's bytes; written first where they are missing and `UPDATE_GOLDEN` says so.
fn golden(name: &str, bytes: &[u8]) -> Vec<u8> {
    let path = path(name);
    if !path.exists() && std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&path, bytes).expect("the folder of golden files can be written");
    }
    fs::read(&path).unwrap_or_else(|error| panic!("{name}: {error}; UPDATE_GOLDEN=1 writes it"))
}

/// Every version from `since` on reads back the value as it wrote it. Versions that are released must write the bytes
/// of the file `NAME.vN`.
fn check<T: Stored + Clone + PartialEq + Debug>(name: &str, since: u32, value: &T) {
    for version in since..=READS_VERSION {
        let name = format!("{name}.v{version}");
        let bytes = codec::encode(version, value.clone()).expect("a small value");
        let decoded: T = codec::decode(&bytes).unwrap_or_else(|e| panic!("{name}: {e}"));
        assert_eq!(decoded, *value, "{name}");
        if version <= RELEASED_VERSION {
            let golden = golden(&name, &bytes);
            assert_eq!(bytes, golden, "{name} is written differently now: that needs a new schema");
        }
    }
}

fn job_spec() -> JobSpec {
    JobSpec {
        user: String::new(),
        run: Default::default(),
        name: "llama-pretrain".into(),
        tenant: "research".into(),
        queue: "main".into(),
        priority: 500,
        workers: 2,
        processes_per_worker: 8,
        resources: Resources {
            gpus: 8,
            gpu_model: Some("H100".into()),
            cpus: 96,
            memory_mib: 1 << 20,
            gpu_milli: None,
            preemptible: false,
        },
        required: Some(Level::Block),
        preferred: Some(Level::Nvlink),
        command: vec!["python3".into(), "train.py".into()],
        env: [("NCCL_DEBUG".into(), "INFO".into())].into(),
        working_dir: Some("/srv/train".into()),
        time_limit_ms: Some(3_600_000),
        notice_ms: 120_000,
        restarts: 3,
        checkpoint_interval_ms: Some(600_000),
        shape: Default::default(),
        control: Box::default(),
        account: None.into(),
        team: None.into(),
    }
}

/// A shape with everything that version 2 knows.
fn shape() -> Shape {
    let rule = |key: &str, test| LabelRule { key: key.into(), test };
    Shape {
        groups: vec![
            Group { workers: 2, level: Level::Block, preferred: true },
            Group { workers: 1, level: Level::Nvlink, preferred: false },
        ],
        packing: Packing::Balanced,
        spread: vec![Spread { workers: 2, level: Level::Pod }],
        locality_wait_ms: Some(600_000),
        nodes: NodeFilter {
            gpu_models: vec!["H100".into(), "H200".into()],
            labels: vec![
                rule("tier", LabelTest::In(vec!["gold".into()])),
                rule("zone", LabelTest::NotIn(vec!["b".into()])),
                rule("ib", LabelTest::Exists),
                rule("canary", LabelTest::Missing),
            ],
            preferred: vec![rule("tier", LabelTest::In(vec!["silver".into()]))],
            exclusive: Some(Level::Nvlink),
            within: Default::default(),
            pod_class: Default::default(),
            exclude: Default::default(),
            only: Default::default(),
        },
        min_workers: Some(2),
        grow_after_ms: Some(1_800_000),
        spares: 2,
        move_after_ms: Some(600_000),
    }
}

fn shaped_job() -> JobSpec {
    let resources = Resources { gpu_model: None, ..job_spec().resources };
    let spec = JobSpec { resources, shape: shape(), required: None, ..job_spec() };
    spec.validate().expect("every word of it makes sense");
    spec
}

fn filler_spec() -> FillerSpec {
    FillerSpec {
        name: "chat".into(),
        tenant: "serving".into(),
        model: "smollm2-135m".into(),
        resources: Resources { gpus: 1, cpus: 8, memory_mib: 65_536, ..Resources::default() },
        min_instances: 1,
        max_instances: 16,
        value_micros: 2_500_000,
        warm_up_ms: 30_000,
        notice_ms: 10_000,
        withdraw_ms: 4_000,
        settle_ms: 0,
        evictions_per_h: None,
        ranks: false,
        container: None,
        serving: Box::default(),
        readiness: Some(Probe {
            http_path: Some("/health".into()),
            port: Some(8080),
            period_ms: 500,
            exec: vec!["true".into()],
        }),
        command: vec!["serve".into()],
        env: [("PORT".into(), "8080".into())].into(),
        working_dir: None,
    }
}

fn share() -> Resources {
    Resources { gpu_milli: Some(250), gpu_model: Some("H100".into()), ..Resources::default() }
}

fn notebook() -> Command {
    let spec = JobSpec { workers: 1, resources: share(), ..job_spec() };
    spec.validate().expect("a share of one GPU");
    Command::SubmitJob(spec)
}

fn small_filler() -> Command {
    Command::DeployFiller(FillerSpec {
        resources: share(),
        settle_ms: 60_000,
        evictions_per_h: Some(4),
        ranks: false,
        container: None,
        serving: Box::default(),
        ..filler_spec()
    })
}

fn task_report(phase: TaskPhase) -> TaskReport {
    TaskReport {
        node: NodeId(2),
        allocation: AllocationId(7),
        rank: 1,
        epoch: Epoch { incarnation: 1, index: 42 },
        phase,
        port: 8081,
        message: "out of memory".into(),
        usage: None,
        instance: None,
        ended_ms: Default::default(),
        steps: Default::default(),
        cause: None.into(),
    }
}

fn node_report() -> NodeReport {
    NodeReport {
        node: NodeId(2),
        boot_id: "4b1d".into(),
        addr: "10.0.0.2".into(),
        ports: vec![30_000, 30_001],
        healthy: GpuMask(0xff),
        simulated: true,
        version: "0.1.0".into(),
        folder: Some("6c0f".into()),
        said_ms: Some(81_000),
        tasks: vec![task_report(TaskPhase::Running)],
        witness: Default::default(),
    }
}

fn plan() -> Plan {
    let place = Place { node: NodeId(2), gpus: GpuMask(0b1111) };
    let why = Why::Said("the smallest block that fits".into());
    let (job, filler) = (JobId(3), FillerId(1));
    let waits = Wait { why: Why::Said("no block has 16 free".into()), start: Start::Unknown };
    Plan {
        based_on: 41,
        decisions: vec![
            Decision::Start { job, places: vec![place, place], why: why.clone() },
            Decision::Hold { job, places: vec![place], victims: vec![AllocationId(7)], why },
            Decision::StartInstance { filler, place },
            Decision::Wait { job, reason: waits },
            Decision::Unfilled { filler, reason: None },
        ],
    }
}

/// Decisions that only version 2 knows.
fn growth() -> Command {
    let place = Place { node: NodeId(2), gpus: GpuMask(0b1111) };
    let (job, victims, why) =
        (JobId(3), vec![AllocationId(7)], Why::Said("from 1 to 2 workers".into()));
    let grow = Decision::Grow { job, places: vec![place, place], victims, why };
    let why = Why::Said("n2 in the place of n3".into());
    let swap = Decision::Swap { job, places: vec![place], victims: vec![AllocationId(7)], why };
    let spare = Decision::Spare { job, nodes: vec![NodeId(2), NodeId(4)] };
    let (victims, why) = (Vec::new(), Why::Said("job 4 needs whole nodes".into()));
    let aside = Decision::Move { job: JobId(5), places: vec![place], victims, why };
    let give_way =
        Decision::Yield { job, to: JobId(4), why: Why::Said("a guaranteed shape".into()) };
    Command::CommitPlan(Plan { based_on: 41, decisions: vec![grow, swap, spare, aside, give_way] })
}

fn timing(node_lease_ms: u64) -> Timing {
    Timing { node_lease_ms, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 500 }
}

fn queue() -> QueueSpec {
    QueueSpec {
        max_priority: None,
        user_limit_gpus: None,
        max_tolerance_ms: 0.into(),
        forbids_tolerance: false.into(),
        members: Default::default(),
        limits: Default::default(),
        policy: Default::default(),
        replica_value_micros: None.into(),
        name: "main".into(),
        parent: None,
        tenant: Some("research".into()),
        labels: vec![LabelRule { key: "site".into(), test: LabelTest::NotIn(vec!["ber".into()]) }],
        quota: Quota { guarantee_gpus: 64, limit_gpus: Some(128) },
        by_model: [("H200".into(), Quota { guarantee_gpus: 0, limit_gpus: Some(8) })].into(),
        lend_gpus: Some(32),
        weight: 3,
        order: JobOrder::Shortest,
        preempts: true,
        min_run_ms: 600_000,
        shapes: vec![GuaranteedShape { count: 2, level: Level::Block, nodes: Some(16) }],
    }
}

fn token() -> Token {
    Token { tenant: Some("lab".into()), ..Token::new("ci", Role::Submitter, 1_795_900_000_000) }
}

fn reservation() -> ReservationSpec {
    ReservationSpec {
        name: "nightly".into(),
        queue: Some("main".into()),
        shape: Some(GuaranteedShape { count: 2, level: Level::Block, nodes: Some(16) }),
        nodes: Vec::new(),
        start_ms: Some(1_795_100_000_000),
        duration_ms: 8 * 3_600_000,
        every_ms: Some(86_400_000),
        keep_empty_ms: 600_000,
        evicts: true,
    }
}

/// One report for each kind of part.
fn part_reports() -> Vec<PartReport> {
    let (node, leaf) = (String::from("n1"), String::from("a-leaf"));
    let links = [
        FaultyLink::NvLink { node: node.clone(), gpu: 1 },
        FaultyLink::Rail { node: node.clone(), leaf: leaf.clone() },
        FaultyLink::Uplink { leaf, spine: "p0-spine".into() },
    ];
    let report = |part| PartReport {
        part,
        left_milli: 500,
        mended: false,
        seer: Seer::Operator,
        reason: "symbol errors".into(),
    };
    let gpu = PartReport {
        left_milli: 0,
        mended: true,
        seer: Seer::Agent,
        ..report(Part::Gpu { node, gpu: 3 })
    };
    links.map(Part::Link).map(report).into_iter().chain([gpu]).collect()
}

/// Every command by the name of its file. The match below makes a new variant a compile error.
fn commands() -> Vec<(&'static str, Command)> {
    let fabric = drawing::parse(
        "pod p0\nblock a: n[1-2] x8\nblock b: n3 x4 H200\nnvlink nvl0: n[1-2]\nrack r1: n3\npower f: n1",
    );
    let reason = String::from("fan fails");
    let node = NodeId(2);
    let phases = [
        TaskPhase::Bound,
        TaskPhase::Running,
        TaskPhase::Ready,
        TaskPhase::Exited { code: -1 },
        TaskPhase::Lost,
    ];
    let commands = vec![
        Command::Tick,
        Command::SetFabric(fabric.expect("a drawing")),
        Command::SubmitJob(job_spec()),
        Command::SubmitJobs(vec![Submission { request: None, spec: job_spec() }]),
        Command::CancelJob(JobId(3)),
        Command::RequeueJob(JobId(3)),
        Command::DeployFiller(filler_spec()),
        Command::DrainFiller(FillerId(1)),
        Command::RemoveFiller(FillerId(1)),
        Command::CordonNode { node, reason: reason.clone() },
        Command::DrainNode { node, reason },
        Command::UndrainNode(node),
        Command::NodeUp(node_report()),
        Command::Nodes(vec![
            NodeChange::Up(Box::new(node_report())),
            NodeChange::Unreachable(node, 12),
            NodeChange::Silent(node, 12),
            NodeChange::Lost(node, 12),
        ]),
        Command::NodeSilent { node, came: 12 },
        Command::NodeLost { node, came: 12 },
        Command::Report(phases.map(task_report).into()),
        Command::CommitPlan(plan()),
        Command::AdmitReplica { id: Some(ReplicaId(2)), addr: "10.0.0.2:7078".into() },
        Command::RemoveReplica(ReplicaId(2)),
        Command::ForgetNode(node),
        Command::RaiseVersion { to: 2, asked: vec![ReplicaId(1), ReplicaId(4)] },
        Command::SetTiming { timing: timing(10_000), granted: Some(timing(20_000)) },
        Command::SettleTiming { since: 12 },
        Command::SetHealth(part_reports()),
        Command::SetQueue(queue()),
        Command::RemoveQueue("main".into()),
        Command::Reserve(reservation()),
        Command::CancelReservation("nightly".into()),
        Command::Checkpoint {
            node,
            allocation: AllocationId(7),
            epoch: Epoch { incarnation: 1, index: 8 },
        },
        Command::AddToken { secret: [7; 32], token: token() },
        Command::RemoveToken("ci".into()),
        Command::RevokeCertificates { identity: "agent/n2".into(), until_s: 1_795_000_000 },
        Command::Witness(vec![Witnessed {
            who: "tenant/lab@192.0.2.7".into(),
            what: "/rowen.v1.NodeService/DrainNode".into(),
            outcome: "denied".into(),
            times: 3,
        }]),
        Command::Joining(Joining::Replica([7; 32], "c2:7077".into())),
        Command::ExtendFabric(Default::default()),
        Command::BindUser(Binding {
            tenant: Some("lab".into()),
            user: "ann.example.com".into(),
            unix_user: Some("alee".into()),
            issuer: "https://login.example.com".into(),
            subject: "4711".into(),
        }),
        Command::ReleaseUser { tenant: Some("lab".into()), user: "ann.example.com".into() },
        Command::SetReplicaSettings {
            id: ReplicaId(2),
            settings: [("hand_back".into(), 7)].into(),
        },
        Command::Care(Care::SetPolicy(Default::default())),
        Command::RerunJob { job: JobId(3), part: Rerun::Task(2) },
        Hosting::RevokeKey(KeyId(4)).into(),
        Command::Team(rowen_state::scheduler::teams::TeamCommand::Choose {
            user: "ann".into(),
            team: "nlp".into(),
        }),
        Command::Hang(AllocationId(5), HangStage::Detected),
        Command::Vouching(Vouching::Unreachable { node, came: 12 }),
        Command::Step(StepCommand::End(StepId { job: JobId(3), number: 1 }, 2)),
    ];
    let name = |command: &Command| match command {
        Command::Tick => "tick",
        Command::SetFabric(_) => "set-fabric",
        Command::SubmitJob(_) => "submit-job",
        Command::SubmitJobs(_) => "submit-jobs",
        Command::CancelJob(_) => "cancel-job",
        Command::RequeueJob(_) => "requeue-job",
        Command::DeployFiller(_) => "deploy-filler",
        Command::DrainFiller(_) => "drain-filler",
        Command::RemoveFiller(_) => "remove-filler",
        Command::CordonNode { .. } => "cordon-node",
        Command::DrainNode { .. } => "drain-node",
        Command::UndrainNode(_) => "undrain-node",
        Command::NodeUp(_) => "node-up",
        Command::Nodes(_) => "nodes",
        Command::NodeSilent { .. } => "node-silent",
        Command::NodeLost { .. } => "node-lost",
        Command::Report(_) => "report",
        Command::CommitPlan(_) => "commit-plan",
        Command::AdmitReplica { .. } => "admit-replica",
        Command::RemoveReplica(_) => "remove-replica",
        Command::ForgetNode(_) => "forget-node",
        Command::RaiseVersion { .. } => "raise-version",
        Command::SetTiming { .. } => "set-timing",
        Command::SettleTiming { .. } => "settle-timing",
        Command::SetHealth(_) => "set-health",
        Command::SetQueue(_) => "set-queue",
        Command::RemoveQueue(_) => "remove-queue",
        Command::Reserve(_) => "reserve",
        Command::CancelReservation(_) => "cancel-reservation",
        Command::Checkpoint { .. } => "checkpoint",
        Command::AddToken { .. } => "add-token",
        Command::RemoveToken(_) => "remove-token",
        Command::RevokeCertificates { .. } => "revoke-certificates",
        Command::Witness(_) => "witness",
        Command::ChangeJob { .. } => "change_job",
        Command::EndsTold(_) => "ends_told",
        Command::Idle(_) => "idle",
        Command::Visit(_) => "visit",
        Command::Partitions(_) => "partitions",
        Command::Member(_) => "member",
        Command::Team(_) => "team",
        Command::Sites(_) => "sites",
        Command::ShareLogs(_) => "share-logs",
        Command::SetDefaults(_) => "set-defaults",
        Command::Restore(_) => "restore",
        Command::Sources(_) => "sources",
        Command::Accounts(_) => "accounts",
        Command::Power(_) => "power",
        Command::MailSent(_) => "mail-sent",
        Command::Pods(_) => "pods",
        Command::ChangeFiller { .. } => "change-filler",
        Command::SetSecret { .. } => "set-secret",
        Command::RemoveSecret(_) => "remove-secret",
        Command::Trade(_) => "trade",
        Command::Joining(_) => "joining",
        Command::ExtendFabric(_) => "extend-fabric",
        Command::BindUser(_) => "bind-user",
        Command::SetReplicaSettings { .. } => "set-replica-settings",
        Command::RerunJob { .. } => "rerun-job",
        Command::Care(_) => "care",
        Command::Hang(..) => "hang",
        Command::Hosting(_) => "hosting",
        Command::Vouching(_) => "vouching",
        Command::Step(_) => "step",
        Command::ReleaseUser { .. } => "release-user",
    };
    commands.into_iter().map(|command| (name(&command), command)).collect()
}

fn entry(command: Command) -> Entry {
    let request = Some(RequestId { client: "cli-7f3a".into(), seq: 9 });
    Entry { at_ms: 1_795_000_000_000, principal: "operator".into(), request, command }
}

/// The first version that has a golden file for the command, or else the first in which it can be proposed.
fn first_version(name: &str, command: &Command) -> u32 {
    let is_recorded = |version: &u32| path(&format!("entry-{name}.v{version}")).exists();
    (1..=RELEASED_VERSION).find(is_recorded).unwrap_or_else(|| command.since())
}

#[test]
fn entries() {
    for (name, command) in commands() {
        check(&format!("entry-{name}"), first_version(name, &command), &entry(command));
    }
    check("entry-submit-shaped-job", 2, &entry(Command::SubmitJob(shaped_job())));
    check("entry-submit-notebook", 2, &entry(notebook()));
    check("entry-deploy-small-filler", 2, &entry(small_filler()));
    check("entry-commit-growth", 2, &entry(growth()));
    let bare = Entry { request: None, ..entry(Command::Tick) };
    check("entry-without-request", 1, &bare);
}

#[test]
fn answers() {
    type Answer = Result<Reply, Refusal>;
    let rejected = Rejected { decision: 4, why: Misfit::LacksCores(NodeId(3)) };
    let answers: Vec<Answer> = vec![
        Ok(Reply::Done),
        Ok(Reply::Job(JobId(3))),
        Ok(Reply::Filler(FillerId(1))),
        Ok(Reply::Planned { accepted: 4, rejected: vec![rejected] }),
        Ok(Reply::Replica(ReplicaId(2))),
        Err(Refusal::JobEnded(JobId(3))),
        Err(Refusal::OldText { kind: Code::Expired, text: "ask anew".into() }),
    ];
    // Answers never leave the process that wrote them, so their bytes may change.
    for answer in answers {
        let bytes = codec::encode(READS_VERSION, answer.clone()).expect("a small value");
        assert_eq!(codec::decode::<Answer>(&bytes).unwrap(), answer);
    }
}

#[test]
fn archive() {
    let what = Note::Said("attempt 2 bound: the smallest block that fits".into());
    let event = JobEvent { index: 42, at_ms: 1_795_000_000_000, what };
    check("archive-event", 1, &event);
    check("archive-attempt", 2, &AttemptNodes(vec![NodeId(2), NodeId(2), NodeId(7)]));
    let task = Task {
        node: NodeId(2),
        gpus: GpuMask(0xff),
        phase: TaskPhase::Exited { code: 137 },
        since_ms: 1_795_000_004_000,
        port: None,
        released: true,
        message: "out of memory".into(),
        usage: None,
        cause: None.into(),
    };
    let job = Job {
        idle_warning: Default::default(),
        is_held_for_sales: Default::default(),
        most_workers: 0.into(),
        keeps_account: false.into(),
        ran_ms: 0.into(),
        next_cut_ms: 0.into(),
        interruptions: 0.into(),
        sources: Default::default(),
        recovery: None.into(),
        hang: Default::default(),
        inputs: None.into(),
        steps: 0.into(),
        goodput: None.into(),
        mailed: Default::default(),
        members: None.into(),
        spent_ms: 0.into(),
        id: JobId(3),
        spec: job_spec().into(),
        state: JobState::Failed,
        reason: Note::Said("worker 1 on n2 ended with 137".into()),
        reason_index: 57,
        attempt: 2,
        failures: 1,
        allocation: None,
        hold: Some(Hold {
            places: vec![Place { node: NodeId(2), gpus: GpuMask(0xff) }],
            victims: vec![AllocationId(4)],
            since_ms: 1_795_000_000_500,
            deadline_ms: 1_795_000_001_000,
            index: 41,
            lacks: 0,
            provisional_for: None.into(),
        }),
        stopping: Some(StopReason::Evicted { by: JobId(9) }),
        submitted_ms: 1_795_000_000_000,
        held_ms: Some(1_795_000_000_500),
        bound_ms: Some(1_795_000_001_000),
        running_ms: Some(1_795_000_002_000),
        ended_ms: Some(1_795_000_004_000),
        exit_code: 137,
        gpu_us: 48_000_000,
        last_tasks: vec![Task { phase: TaskPhase::Lost, ..task.clone() }, task].into(),
        queued_ms: 1_795_000_000_000,
        spares: Vec::new(),
        checkpoint_ms: None,
        number: 0,
        own_id: 3,
        user: String::new(),
        retry: None,
        array: None,
        task_of: None,
        blocked: false,
        on_hold: None,
        pool_rules: 0,
        signals: None,
        used: Default::default(),
    };
    check("archive-job", 1, &job);
    check("archive-number", 2, &JobId(3));
    let (spec, queued_ms) = (shaped_job().into(), 1_795_000_003_000);
    let hold = job.hold.clone().map(|hold| Hold { lacks: 1, ..hold });
    let spares = vec![NodeId(5)];
    let (checkpoint_ms, number, user) = (Some(1_794_999_000_000), 2, "tenant/lab".into());
    let job = Job { spec, queued_ms, hold, spares, checkpoint_ms, number, user, ..job };
    check("archive-shaped-job", 2, &job);
}

/// The hashes of the audit are part of the state's hash, so all replicas must write the audit in the same words.
#[test]
fn words_of_the_audit() {
    let lines: Vec<String> = commands()
        .iter()
        .filter(|(name, command)| first_version(name, command) <= 2)
        .map(|(name, command)| format!("{name}: {}\n", command.summary()))
        .collect();
    let lines = lines.concat();
    let golden = golden("audit-words.v2", lines.as_bytes());
    assert_eq!(lines.as_bytes(), golden, "they may change with a new version alone");
}

/// A snapshot is compared by what it holds and not with a newly written one, because the words of reasons may change.
#[test]
fn snapshot() {
    for version in 1..=READS_VERSION {
        let mut story = story();
        let raise = |to| Command::RaiseVersion { to, asked: vec![ReplicaId(1)] };
        let mut more: Vec<Command> = (2..=version.min(2)).map(raise).collect();
        if version >= 2 {
            more.push(Command::SetTiming { timing: timing(10_000), granted: Some(timing(20_000)) });
            let part = Part::Link(FaultyLink::Rail { node: "n1".into(), leaf: "a-leaf".into() });
            more.push(Command::SetHealth(vec![PartReport { part, ..part_reports().remove(0) }]));
            let shapes = vec![GuaranteedShape { count: 1, level: Level::Node, nodes: None }];
            more.push(Command::SetQueue(QueueSpec { shapes, ..queue() }));
            more.extend(sharers());
            let fans = ReservationSpec { queue: None, shape: None, ..reservation() };
            more.push(Command::Reserve(ReservationSpec { nodes: vec![NodeId(1)], ..fans }));
            more.push(Command::AddToken { secret: [7; 32], token: token() });
            let identity = "agent/n2".to_owned();
            more.push(Command::RevokeCertificates { identity, until_s: 1_795_000_000 });
        }
        more.extend((3..=version).map(raise));
        for command in more {
            let principal = "operator/ann@192.0.2.7".into();
            let entry = Entry { request: None, principal, ..entry(command) };
            let answer = story.apply(story.applied() + 1, &entry).answer;
            assert!(answer.unwrap().unwrap().rejected().is_empty());
        }
        let mut bytes = story.to_snapshot().unwrap();
        if version <= RELEASED_VERSION {
            bytes = golden(&format!("snapshot.v{version}"), &bytes);
        }
        assert_eq!(u32::from(bytes[2]), version);
        check_story(&bytes, version);
    }
}

fn check_story(bytes: &[u8], version: u32) {
    let restored = Cluster::from_snapshot(bytes).expect("a golden snapshot");
    assert_eq!(restored.to_snapshot().expect("written again"), bytes);
    assert_eq!(restored.meta().version, version);
    assert_eq!(restored.verify(), []);
    assert_eq!(
        (restored.applied(), restored.replicas().len()),
        (if version == 1 { 11 } else { 20 + u64::from(version) }, 1)
    );
    let states: Vec<_> = restored.jobs().values().map(|job| job.state).collect();
    assert_eq!(states, [JobState::Completed, JobState::Holding]);
    assert_eq!(restored.allocations().len(), if version == 1 { 1 } else { 2 });
    let failed = restored.fillers().values().filter(|filler| filler.failure.is_some()).count();
    assert_eq!(failed, if version == 1 { 0 } else { 1 });
    assert_eq!(*restored.filler_named("chat").expect("deployed").spec, filler_spec());
    assert_eq!(restored.booked_usage().map(|(_, gpu_us)| gpu_us).sum::<u128>(), 16_000);
    assert_eq!(restored.nodes().len(), 3);
    let slow: Vec<u16> =
        restored.impaired().iter().map(|one| one.left_milli(Level::Block)).collect();
    assert_eq!(slow, if version == 1 { vec![] } else { vec![500] });
}

/// A small filler, and two instances of it on one GPU, of which one fails.
fn sharers() -> Vec<Command> {
    let resources = Resources { gpu_milli: Some(250), ..Resources::default() };
    let small = FillerSpec { name: "small".into(), resources, ..filler_spec() };
    let place = Place { node: NodeId(2), gpus: GpuMask::one(7) };
    let start = Decision::StartInstance { filler: FillerId(2), place };
    let plan = |decision| Command::CommitPlan(Plan { based_on: 15, decisions: vec![decision] });
    let failed = TaskReport {
        allocation: AllocationId(4),
        rank: 0,
        epoch: Epoch { incarnation: 1, index: 18 },
        ..task_report(TaskPhase::Exited { code: 3 })
    };
    vec![
        Command::DeployFiller(small),
        plan(start.clone()),
        plan(start),
        Command::Report(vec![failed]),
    ]
}

/// A cluster with something in every table: a gang that ran and ended, a hold with its victim, a request.
fn story() -> Cluster {
    let mut cluster = Cluster::new(1);
    let mut run = |command| {
        let index = cluster.applied() + 1;
        let at_ms = 1_795_000_000_000 + index;
        let request = Some(RequestId { client: "cli-7f3a".into(), seq: index });
        let entry = Entry { at_ms, principal: "operator".into(), request, command };
        let answer = cluster.apply(index, &entry).answer;
        assert!(matches!(&answer, Some(Ok(reply)) if reply.rejected().is_empty()), "{answer:?}");
    };
    run(Command::SetFabric(drawing::parse("block a: n[1-2] x8 + n3 x8 H200").expect("a drawing")));
    for node in [NodeId(1), NodeId(2)] {
        run(Command::NodeUp(NodeReport { node, tasks: vec![], ..node_report() }));
    }
    run(Command::SubmitJob(job_spec()));
    let resources = Resources { gpus: 1, ..Resources::default() };
    run(Command::SubmitJob(JobSpec { resources, ..job_spec() }));
    run(Command::DeployFiller(filler_spec()));
    run(Command::AdmitReplica { id: None, addr: "10.0.0.9:7078".into() });
    let place = |node, gpus| Place { node: NodeId(node), gpus: GpuMask(gpus) };
    let decide = |decision| Command::CommitPlan(Plan { based_on: 6, decisions: vec![decision] });
    let (why, job) = (Why::Said("fits".into()), JobId(1));
    run(decide(Decision::Start { job, places: vec![place(1, 0xff), place(2, 0xff)], why }));
    let end = |rank: u32| TaskReport {
        node: NodeId(rank + 1),
        allocation: AllocationId(1),
        rank,
        epoch: Epoch { incarnation: 1, index: 8 },
        ..task_report(TaskPhase::Exited { code: 0 })
    };
    run(Command::Report(vec![end(0), end(1)]));
    run(decide(Decision::StartInstance { filler: FillerId(1), place: place(1, 1) }));
    let (why, job) = (Why::Said("fits".into()), JobId(2));
    let (places, victims) = (vec![place(1, 1), place(1, 2)], vec![AllocationId(2)]);
    run(decide(Decision::Hold { job, places, victims, why }));
    cluster
}
