//! Tests the code and message of every reason, for each kind of reader.

use expect_test::expect_file;
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    messages::{Asks, Reader, Told, Words},
    model::{
        Condition, Excess, FieldError, FillerId, GpuMask, GuaranteedShape, HeldBy, JobChange,
        JobId, KeyId, LeaseId, LeaseKind, LimitKind, LimitPeriod, NodeId, Parent, PowerShortage,
        QueueId, ReplicaId, Reply, ReservationId, TaskCounts,
        reasons::{
            Absent, Asker, Barred, Choice, Code, Counted, DomainOf, Lack, Loss, Missing, Moment,
            NoSale, Note, Out, PlannedStart, Refusal, RoleWhy, Start, Taken, Wait, Why,
        },
    },
    scheduler::{
        jobs::{FillerSpec, JobSpec, Resources},
        nodes::NodeReport,
        queues::{QueueSpec, ReservationSpec},
    },
};
use rowen_topology::{Level, drawing};

/// One of each variant. A new variant does not compile until it has an example here.
macro_rules! every {
    ($kind:ident: $($variant:ident $(($($tuple:tt)*))? $({$($named:tt)*})?;)*) => {{
        let _is_listed = |one: &$kind| match one { $($kind::$variant { .. } => (),)* };
        vec![$($kind::$variant $(($($tuple)*))? $({$($named)*})?),*]
    }};
}

const OWN: JobId = JobId(1);
const OTHERS: JobId = JobId(2);
const N1: NodeId = NodeId(1);

fn causes() -> Vec<Why> {
    let at = DomainOf { level: Level::Block, node: N1 };
    let by = || Asker("tenant/fab-1/eve".into());
    let of_roles = every! { RoleWhy:
        Member { role: "train".into(), replica: Some(3), why: Box::new(Why::EvictedFor(OTHERS)) };
        Placed { at, members: 3, victims: 1 };
        AwaitsJob;
        AwaitsIdleGpus;
        NotTogether { role: "train".into(), is_never: false };
        BelowMinimum { role: "train".into() };
        NotNeeded;
        OthersFinished;
        OverLimit;
        Outbid(FillerId(1));
        NotReady { timeout_s: 300 };
        Extra(Box::new(Why::MayStillRun));
        AtLimit(16);
        DomainFull(Level::Block);
    };
    let all = every! { Why:
        Said("needs 8 GPUs".into());
        MayStillRun;
        OverLimit {
            queue: QueueId(3), gpu_model: Some("H100".into()), limit_gpus: 8, more_gpus: 4
        };
        OverUserLimit { queue: QueueId(1), limit_gpus: 8, more_gpus: 4 };
        NotLent { queue: QueueId(3), gpus: 4 };
        OwnShapesTaken(QueueId(1));
        NoNodes;
        NoShare;
        NoRoom {
            nearest: at, has_gpus: 4, needs_gpus: 8,
            taken: vec![(Taken::ByGangs, 3), (Taken::Down, 1)], for_level: false
        };
        ComesFree(at);
        TooLarge { largest: at, holds: 2, workers: 4 };
        NoSuchModel;
        NoSuchLabels;
        TooManyGpus { most_gpus: 4 };
        NoSuchHost;
        NotReplaced;
        Free { at, choice: Choice::Tightest, room_left: 3 };
        FreeShare { node: N1, gpu: 2, shared: true };
        FillersLeave { at, gpu: None, fillers: 2, loss_cents: 107, within_ms: 5_000, others: 1 };
        AllLeave { at, within_ms: 5_000 };
        Guaranteed { at, guests: 1, within_ms: 5_000 };
        JobsEvicted { at, jobs: vec![OWN, OTHERS], more: 1, within_ms: 5_000 };
        JobsMove { at, jobs: vec![OWN], more: 0, within_ms: 5_000 };
        Clear { after_ms: 5_000, plan: 77 };
        Replaced(vec![(N1, NodeId(99))]);
        Fewer { workers: 2, of: 4 };
        WorkerFailed { rank: 3, node: N1, exit_code: 137, message: "out of memory".into(), cause: None.into() };
        WorkerLost { rank: 3, node: N1, how: Loss::NodeRestarted };
        NodeLost(N1);
        NodeOut { node: N1, how: Out::Drained };
        GpuDown { node: N1, gpu: 2, message: "XID 79".into() };
        TimeLimit { limit_s: 3_600 };
        EvictedFor(OTHERS);
        WindowBegins(ReservationId(1));
        Grows { from: 2, to: 4 };
        MovesFor(OTHERS);
        Requeued(by());
        Cancelled { by: by(), when: Moment::Waiting };
        Completed;
        StillThere;
        NodeUnfit(N1);
        UnknownAttempt(OWN);
        NotGuaranteed;
        Drained;
        Pauses;
        OftenEvicted { times: 4 };
        NoNodeFree { some_reserved: true };
        Failed { times: 2, until_ms: 1_795_356_299_001 };
        OnHold(HeldBy::User);
        Begins { at_ms: 1_795_356_299_001 };
        Awaits(Parent { condition: Condition::Ok, job: OTHERS, number: None, index: None });
        NeverSatisfied(Parent { condition: Condition::Same, job: OWN, number: Some(1), index: Some(3) });
        ArrayTurn;
        NoCores(Lack::KeptForGpus);
        FreeCores(N1);
        Changed;
        Tasks(TaskCounts { completed: 7, failed: 1, ..TaskCounts::default() });
        Skipped;
        MakesRoom;
        OtherFillers;
        TrialWaits;
        LeaseEnds(N1);
        NoCredit;
        BuyerSuspended;
        LeasesReturn { within_ms: 180_000 };
        BorrowedCores(N1);
        LimitReserved(JobId(1));
        AwaitsMinimumRun(JobId(1));
        CoresReserved(JobId(1));
        NoProgress { timeout_s: 600, hangs: 1, restarts: 3 };
        Restored(N1);
        Roles(RoleWhy::NotTogether { role: "train".into(), is_never: true });
        AwaitsPods;
        PodFailed { exit_code: 3 };
        Idle { idle_s: 600, part: None.into() };
        AwaitsQuota; Shed; SitesFull; TooFewForSites; PlannerFailed; KeptGpus; Provisional(OTHERS);
        OverBudget;
        AtLimit {
            excess: Box::new(Excess {
                queue: QueueId(1), kind: LimitKind::Budget, of_user: true, most: 1_800_000_000,
                needs: Some(90_000_000), reset_ms: Some(1_801_440_000_000),
                period: LimitPeriod::Month, may_borrow: false,
            }),
            reserved_for: Some(OTHERS)
        };
        KeepsGpus { gpus: 16, until_ms: 1_700_000_300_000 };
        PowerLimit(Box::new(PowerShortage {
            domain: "power=feed-a".parse().unwrap(),
            limit: rowen_state::model::PowerLimit { name: "event".into(), watts: 6_000, start_ms: 0, end_ms: 1_800_000_000_000, ramp_ms: 600_000 },
        }));
    };
    all.into_iter().chain(of_roles.into_iter().map(Why::Roles)).collect()
}

fn notes() -> Vec<Note> {
    let why = || Why::NodeOut { node: N1, how: Out::Drained };
    let start = Start::By(PlannedStart { by_ms: 1_795_356_299_001, after: Some(OTHERS) });
    let mut all = every! { Note:
        Said("jobs 1 (queue lab), 2 (queue fab-1) evicted".into());
        Submitted;
        Waits(Wait { why: why(), start });
        Holds { others: 2, why: why() };
        Bound { attempt: 2, why: why() };
        Runs;
        Stops(why());
        QueuedAgain(why());
        Released(why());
        NextReleased(why());
        Keeps { places: 3, of: 4 };
        Complete(why());
        NextHolds(why());
        CancelledLate(Asker("operator/ann".into()));
        Ended(why());
        MayStart;
        Changed { by: Asker("operator/ann".into()), change: Box::new(JobChange::Hold) };
        Diagnosing { timeout_s: 600, attempt: 2 };
        IdleGpus(N1);
        IdleWarning { idle_s: 300, deadline_ms: Some(1_800_000_000_000), part: None.into() };
        LeavesForLease { at_ms: 1_800_000_000_000 };
        Confirmed;
        Shortened { limit_ms: 252_000_000 };
        ReplicaStarts { replica: "train_3".into(), attempt: 2 };
        ReplicaStops { replica: "train_3".into(), why: Why::EvictedFor(OTHERS) };
    };
    for (deadline_ms, part) in
        [(None, None), (None, Some((6, 8))), (Some(1_800_000_000_000), Some((6, 8)))]
    {
        all.push(Note::IdleWarning { idle_s: 300, deadline_ms, part: part.into() });
    }
    all
}

fn refusals() -> Vec<Refusal> {
    let absent = every! { Absent:
        Node(NodeId(7));
        NodeNamed("n7".into());
        Gpu { node: "n1".into(), gpu: 9 };
        Leaf("leaf-7".into());
        Link { of: "n1".into(), to: "leaf-7".into() };
        Filler(FillerId(7));
        Queue("fab-7".into());
        Reservation("night".into());
        Token("ci".into());
        Replica(ReplicaId(7));
        Secret("hf".into());
        Buyer("acme".into());
        Lease(LeaseId(7));
        Binding("ann".into());
        Key(KeyId(7));
        PricedModel("smol".into());
        Member("ann".into());
        Payment("pi_1".into());
        Alias("chat".into());
    };
    let counted = every! { Counted:
        Jobs; Fillers; Queues; Reservations; Faults; Tokens; Revoked; Replicas; Secrets; Prices;
        Buyers; Leases; Bindings; Enrollments; Keys; Steps; Members; Aliases;
    };
    let no_sale = every! { NoSale:
        Kind(LeaseKind::Spot); Expired; Taken; SoldOut; NoPrice; OtherPrice; AboveMax; AllNotice; TooSoon { least_s: 120 };
        Credit { left_micros: 20_000_000, amount_micros: 29_360_000 }; CreditUsed; Ended;
        Guaranteed { left_gpus: 8 }; Forecast { left_gpus: 8 }; Closed; TermTooShort { least_ms: 600_000 };
        TermTooLong { most_ms: 86_400_000 }; StartTooFar { most_ms: 90 * 86_400_000 };
        NeedsApproval { above_micros: 20_000_000, amount_micros: 29_360_000 }; Voided; WindowsTooClose { gap_ms: 120_000 };
        PowerLimit { from_ms: 1_800_000_000_000, until_ms: None };
        BuyerSuspended; BuyerClosed; CreditReserved { reserved_micros: 20_000_000 };
    };
    let refusals = every! { Refusal:
        OldText { kind: Code::Conflict, text: "filler chat is being removed".into() };
        Field(FieldError::new("workers", "is 0", "choose 1 or more"));
        Fabric(FieldError::new("nodes[0]", "the fabric has no nodes", "name at least one node"));
        Absent(absent[0].clone());
        TokenExists("ci".into());
        SecretExists;
        ReservationExists("launch".into());
        TooMany { what: counted[0], limit: 4_096 };
        TenantHasMany { tenant: "lab".into(), limit: 25_000 };
        ManyClients;
        Forgotten;
        JobGone(OTHERS);
        JobEnded(OWN);
        JobWaits(OWN);
        JobStops(OWN);
        FillerLeaves("chat".into());
        QueueHasQueue { queue: "lab".into(), below: "lab-nlp".into() };
        QueueHasReservation { queue: "fab-1".into(), reservation: "launch".into() };
        QueueHasJob { queue: "lab".into(), job: OWN, tenant: Some("lab".into()) };
        NodeInUse("n1".into());
        JobNotAlone(OWN);
        OldReport("n1".into());
        OtherAgent("n1".into());
        NodeCameAgain("n1".into());
        NodeHeard("n1".into());
        AddressExists { replica: ReplicaId(2), addr: "192.0.2.2:7070".into() };
        ReplicaIdUsed(ReplicaId(2));
        LastReplica;
        ReplicaNotAsked(ReplicaId(2));
        OldVersion { version: 2, needs: 3 };
        NotNextVersion { version: 2, to: 4 };
        NoTiming;
        OtherTiming { since: 77 };
        ClockJumps { by_s: 700_000 };
        JobStarted(OWN);
        HeldByOperator(OWN);
        TaskEnded { array: OWN, index: 3 };
        TimeReserved { job: OWN, more_s: 600 };
        TimePromised(OWN);
        NothingToTry("chat".into());
        NoCanary("chat".into());
        NoEarlierFile("chat".into());
        QueueHasFiller { queue: "lab".into(), filler: "chat".into() };
        NoSale(no_sale[0]);
        WrongJoinToken;
        NodeNameUsed("n1".into());
        NodeOmitted("n1".into());
        UserBound("ann".into());
        KeyExists("ci".into());
        KeyRevoked("ci".into());
        HasCanary("chat".into());
        JobInteractive(JobId(3));
        StepNotRunning(3);
        StepTooLarge { tasks: 4, gpus: 2, cpus: 16 };
        NotAdministrator;
        LastAdministrator("ann".into()); MemberHasJobs("ann".into());
        ReferenceUsed { micros: 20_000_000 };
        RefundTooLarge { left_micros: 20_000_000 };
        DailyCap { left_micros: 20_000_000 };
        KeyLimited("ci".into());
        AliasChain("chat".into());
    };
    // The first of these are in the list above.
    let absent = absent.into_iter().skip(1).map(Refusal::Absent);
    let counted = counted.into_iter().skip(1);
    let counted = counted.map(|what| Refusal::TooMany { what, limit: 4_096 });
    refusals
        .into_iter()
        .chain(absent)
        .chain(counted)
        .chain(no_sale.into_iter().skip(1).map(Refusal::NoSale))
        .collect()
}

fn missing() -> Vec<Missing> {
    let barred = every! { Barred:
        NoNode(NodeId(7));
        Reserved { node: N1, by: ReservationId(1) };
        Closed { node: N1, queue: QueueId(3) };
        Guaranteed { node: N1, queue: QueueId(3) };
        Busy { node: N1, job: OTHERS, ends: true };
        Leased(N1);
    };
    let no_room = |barred| Missing::NoRoom {
        shape: GuaranteedShape { count: 2, level: Level::Block, nodes: None },
        found: 1,
        free: 3,
        nodes: 4,
        first: Some(barred),
    };
    let missing = every! { Missing:
        Said("n1 was out of service".into());
        NodeGone(NodeId(7));
        NodeOut(N1);
        NoRoom {
            shape: GuaranteedShape { count: 2, level: Level::Block, nodes: Some(16) },
            found: 0, free: 3, nodes: 4, first: None
        };
        Late { late_ms: 60_000 };
        NodeWasOut(N1);
        JobStayed { job: OTHERS, node: N1 };
        FillerStayed(N1);
    };
    missing.into_iter().chain(barred.into_iter().map(no_room)).collect()
}

/// Two tenants with a queue and a job each, a filler, and a window of the second tenant.
fn cluster() -> Cluster {
    let mut cluster = Cluster::newest();
    let mut run = |principal: &str, command| {
        let (principal, index) = (principal.to_owned(), cluster.applied() + 1);
        let entry = Entry { at_ms: 1_000_000, principal: principal.into(), request: None, command };
        cluster.apply(index, &entry).answer.expect("apply answers").expect("it is sound")
    };
    run("test", Command::SetFabric(drawing::parse("block a: n[1-2] x4").expect("a fabric")));
    for node in [NodeId(1), NodeId(2)] {
        run("test", Command::NodeUp(report(node)));
    }
    for name in ["lab", "fab-1"] {
        run(
            "test",
            Command::SetQueue(QueueSpec { tenant: Some(name.into()), ..QueueSpec::named(name) }),
        );
    }
    for tenant in ["lab", "fab-1"] {
        let job = run(&format!("tenant/{tenant}@192.0.2.7"), Command::SubmitJob(job(tenant)));
        assert!(matches!(job, Reply::Job(_)));
    }
    run("test", Command::DeployFiller(filler()));
    run("test", Command::Reserve(window()));
    cluster
}

fn report(node: NodeId) -> NodeReport {
    NodeReport {
        node,
        boot_id: "boot".into(),
        addr: "192.0.2.1".into(),
        ports: vec![29_500],
        healthy: GpuMask::first(4),
        simulated: true,
        version: "test".into(),
        folder: None,
        said_ms: None,
        tasks: Vec::new(),
        witness: Default::default(),
    }
}

fn job(tenant: &str) -> JobSpec {
    JobSpec {
        user: String::new(),
        run: Default::default(),
        name: "train".into(),
        tenant: tenant.into(),
        queue: tenant.into(),
        priority: 0,
        workers: 4,
        processes_per_worker: 1,
        resources: Resources { gpus: 2, cpus: 8, memory_mib: 1_024, ..Resources::default() },
        required: Some(Level::Block),
        preferred: None,
        command: vec!["true".into()],
        env: Default::default(),
        working_dir: None,
        time_limit_ms: None,
        notice_ms: 5_000,
        restarts: 0,
        checkpoint_interval_ms: None,
        shape: Default::default(),
        control: Box::default(),
        account: None.into(),
        team: None.into(),
    }
}

fn filler() -> FillerSpec {
    FillerSpec {
        name: "chat".into(),
        tenant: "lab".into(),
        model: "llama".into(),
        resources: Resources { gpus: 1, cpus: 2, ..Resources::default() },
        min_instances: 0,
        max_instances: 4,
        value_micros: 1_000_000,
        warm_up_ms: 0,
        notice_ms: 5_000,
        withdraw_ms: 0,
        readiness: None,
        command: vec!["serve".into()],
        env: Default::default(),
        working_dir: None,
        settle_ms: 6_000,
        evictions_per_h: Some(4),
        ranks: false,
        container: None,
        serving: Box::default(),
    }
}

fn window() -> ReservationSpec {
    ReservationSpec {
        name: "launch".into(),
        queue: Some("fab-1".into()),
        shape: None,
        nodes: vec![NodeId(2)],
        start_ms: Some(100_000_000),
        duration_ms: 3_600_000,
        every_ms: None,
        keep_empty_ms: 0,
        evicts: true,
    }
}

/// What operators hear, the tenant whose job it is, and another tenant.
fn heard(cluster: &Cluster, tell: impl Fn(Words<'_>) -> Told) -> String {
    let readers = [Reader::Everything, Reader::Tenant("lab"), Reader::Tenant("fab-1")];
    let [operator, own, other] = readers.map(|reader| tell(Words::new(cluster, reader)));
    let mut text = format!("{} {}\n  {}\n", operator.event, operator.code, operator.sentence);
    for (name, told) in [("lab", own), ("fab-1", other)] {
        assert_eq!(told.code, operator.code, "a code is no secret");
        if told != operator {
            text += &format!("  {name}: {}\n", told.sentence);
            let hidden = operator.fields.iter().filter(|field| !told.fields.contains(field));
            let hidden: Vec<&str> = hidden.map(|(name, _)| *name).collect();
            if !hidden.is_empty() {
                text += &format!("  {name} does not hear: {}\n", hidden.join(", "));
            }
        }
    }
    text
}

#[test]
fn every_reason_has_its_code_and_its_sentences() {
    let cluster = cluster();
    let job = cluster.jobs().get(OWN).unwrap();
    let chat = &cluster.fillers().get(FillerId(1)).unwrap().spec;
    let mut text =
        String::from("# What is said of a job: what happened, the code, the sentence\n\n");
    for note in notes() {
        text += &heard(&cluster, |words| words.event(Some(job), &note));
    }
    text += "\n# Causes\n\n";
    for why in causes() {
        let of_filler = matches!(
            why,
            Why::Drained | Why::Pauses | Why::OftenEvicted { .. } | Why::NoNodeFree { .. }
        );
        let asks = if of_filler { Asks::Filler(chat) } else { Asks::Job(&job.spec) };
        text += &heard(&cluster, |words| words.why(&why, asks));
    }
    text += "\n# Why a command was refused: the kind of refusal, the code, the sentence\n\n";
    for refusal in refusals() {
        let told = heard(&cluster, |words| words.refusal(&refusal));
        text += &format!("{:?}{told}", refusal.kind());
    }
    text += "\n# What a reservation lacks\n\n";
    for missing in missing() {
        text += &heard(&cluster, |words| words.missing(&missing));
    }
    expect_file!["../words.txt"].assert_eq(&text);
}
