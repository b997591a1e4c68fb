//! Tests the ledger with exact times.

use rowen_topology::drawing;

use super::*;
use crate::{
    command::{Command, Entry},
    model::{GpuMask, JobId, Place, reasons::Why},
    scheduler::{
        accounting::HOUR_MS,
        jobs::{JobSpec, Resources, Usage},
        nodes::{TaskPhase, TaskReport},
        plans::{Decision, Plan},
    },
    verify::tests::{agent, filler, gang_of_two},
};

const NODE: NodeId = NodeId(1);
const FIRST_DAY: u32 = 100;

/// One node of four GPUs, which came up two hours before the end of [`FIRST_DAY`].
fn cluster(version: u32) -> Cluster {
    let mut cluster = Cluster::at_version(version);
    let fabric = Command::SetFabric(drawing::parse("block a: n1 x4").unwrap());
    let at_ms = u64::from(FIRST_DAY + 1) * DAY_MS - 2 * HOUR_MS;
    cluster.apply(1, &Entry { at_ms, principal: "test".into(), request: None, command: fabric });
    run(&mut cluster, 0, Command::NodeUp(agent(NODE)));
    cluster
}

fn run(cluster: &mut Cluster, after_h: u64, command: Command) {
    let at_ms = cluster.now_ms() + after_h * HOUR_MS;
    let entry = Entry { at_ms, principal: "test".into(), request: None, command };
    cluster.apply(cluster.applied() + 1, &entry).answer.unwrap().unwrap();
    assert_eq!(cluster.verify(), []);
    let copy = Cluster::from_snapshot(&cluster.to_snapshot().unwrap()).unwrap();
    assert_eq!(Ledger::total(&copy), Ledger::total(cluster));
}

fn plan(cluster: &mut Cluster, decision: Decision) {
    run(
        cluster,
        0,
        Command::CommitPlan(Plan { based_on: cluster.applied(), decisions: vec![decision] }),
    );
}

fn start_job(cluster: &mut Cluster, resources: Resources, gpus: u64) {
    run(
        cluster,
        0,
        Command::SubmitJob(JobSpec { workers: 1, resources, time_limit_ms: None, ..gang_of_two() }),
    );
    let places = vec![Place { node: NODE, gpus: GpuMask(gpus) }];
    plan(
        cluster,
        Decision::Start { job: JobId(cluster.meta.last_job), places, why: Why::NotReplaced },
    );
}

/// Reports the newest allocation, with its active and idle GPU-hours so far.
fn report(cluster: &mut Cluster, after_h: u64, phase: TaskPhase, [active_h, idle_h]: [u64; 2]) {
    let own = cluster.allocations.values().next_back().unwrap();
    let gpu_time = GpuTime { active_ms: active_h * HOUR_MS, idle_ms: idle_h * HOUR_MS }.into();
    let report = TaskReport {
        node: NODE,
        allocation: own.id,
        rank: 0,
        epoch: own.epoch,
        phase,
        port: 0,
        message: String::new(),
        usage: Some(Box::new(Usage { gpu_time, ..Usage::default() })),
        instance: None,
        ended_ms: Default::default(),
        steps: Default::default(),
        cause: None.into(),
    };
    run(cluster, after_h, Command::Report(vec![report]));
}

/// Each day's GPU-hours, counted from [`FIRST_DAY`].
#[track_caller]
fn check(cluster: &Cluster, expected: &str) {
    let days = Ledger::grouped(cluster, 0..=u32::MAX, usize::MAX, |day| day, |_| Some(())).unwrap();
    let day = |(day, (), sums): &(u32, (), Sums)| {
        let classes = Measure::CLASSES.into_iter().filter(|class| sums[*class] > 0);
        let hours =
            classes.map(|class| format!(" {class:?}={}", sums[class] as f64 / HOUR_MS as f64));
        format!("{}:{}", day - FIRST_DAY, hours.collect::<String>())
    };
    assert_eq!(days.iter().map(day).collect::<Vec<_>>().join("; "), expected);
}

#[test]
fn a_measurement_reaches_back_over_midnight_and_counts_once() {
    let c = &mut cluster(8);
    start_job(c, Resources { gpus: 2, ..Resources::default() }, 0b11);
    run(c, 3, Command::Tick);
    check(c, "0: Unmeasured=4 Free=4; 1: Unmeasured=2 Free=2");
    for _ in 0..2 {
        report(c, 0, TaskPhase::Running, [1, 3]);
        check(c, "0: Active=0.5 Wasted=1.5 Unmeasured=2 Free=4; 1: Active=0.5 Wasted=1.5 Free=2");
    }
    // An agent cannot report more time than the job has had.
    report(c, 1, TaskPhase::Exited { code: 0 }, [1_000, 3]);
    run(c, 3 * 24, Command::Tick);
    check(
        c,
        "0: Active=2.5 Wasted=1.5 Free=4; 1: Active=2.5 Wasted=1.5 Free=92; 2: Free=96; 3: Free=96; 4: Free=8",
    );
    assert_eq!(c.ledger.closed.len(), 3);
}

#[test]
fn shares_fillers_and_cordons_have_their_classes() {
    let c = &mut cluster(8);
    run(c, 2, Command::Tick);
    start_job(c, Resources { gpu_milli: Some(250), ..Resources::default() }, 0b1);
    run(c, 0, Command::DeployFiller(filler()));
    let place = Place { node: NODE, gpus: GpuMask(0b10) };
    plan(c, Decision::StartInstance { filler: crate::model::FillerId(1), place });
    report(c, 1, TaskPhase::Running, [0, 0]);
    run(c, 1, Command::CordonNode { node: NODE, reason: String::new() });
    run(c, 2, Command::Tick);
    check(c, "0: Free=8; 1: Unmeasured=1 Ready=3 Changing=1 Free=5.5 Down=5.5");
}

#[test]
fn nothing_is_recorded_before_the_upgrade() {
    let mut c = cluster(7);
    run(&mut c, 25, Command::Tick);
    assert_eq!(Ledger::recorded_since_ms(&c), None);
    run(&mut c, 0, Command::RaiseVersion { to: 8, asked: Vec::new() });
    let since_ms = c.now_ms();
    run(&mut c, 2, Command::Tick);
    check(&c, "1: Free=4; 2: Free=4");
    assert_eq!(Ledger::recorded_since_ms(&c), Some(since_ms));
}

#[test]
fn old_days_and_their_names_expire_but_stay_in_the_total() {
    let c = &mut cluster(8);
    let (line, at_ms) = (Line { user: "ann".into(), ..Line::default() }, c.now_ms());
    let count = |c: &mut Cluster| {
        Ledger::change(c, line.clone(), at_ms, |sums| sums[Measure::Requests] += 1);
        c.settle_tables();
        run(c, 7 * 24, Command::Tick);
    };
    // The second count arrives for a day that is closed.
    (0..2).for_each(|_| count(c));
    let days = Ledger::grouped(
        c,
        FIRST_DAY..=FIRST_DAY,
        1,
        |day| day,
        |line| (line.user == "ann").then_some(()),
    );
    assert_eq!(days.unwrap()[0].2[Measure::Requests], 2);
    (0..68).for_each(|_| run(c, 7 * 24, Command::Tick));
    assert_eq!((c.ledger.closed.len(), c.ledger.lines.len()), (KEPT_DAYS as usize - 1, 1));
    let total = Ledger::total(c);
    assert_eq!((total[Measure::Requests], total.gpu_time()), (2, 4 * 70 * 7 * DAY_MS));
}

#[test]
fn too_many_names_share_a_line() {
    let mut ledger = Cluster::newest().ledger;
    let line = |team: usize| Line { team: team.to_string(), user: "ann".into(), ..Line::default() };
    let numbers: Vec<u32> =
        (0..2 * DETAILED_LINES + 9).map(|team| ledger.number(line(team), 0)).collect();
    let names = |at: usize| {
        ledger.lines.get(numbers[at]).map(|one| (&*one.line.team, &*one.line.user)).unwrap()
    };
    assert_eq!(
        [0, DETAILED_LINES, 2 * DETAILED_LINES + 8].map(names),
        [("0", "ann"), ("65536", Line::OTHER), (Line::OTHER, Line::OTHER)]
    );
    assert_eq!(ledger.lines.len(), 2 * DETAILED_LINES + 1);
}
