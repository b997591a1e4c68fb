//! Tests long-term stability: the log does not grow on its own, planning terminates, and values do not overflow.

use proptest::prelude::*;
use rand_xoshiro::{
    SplitMix64,
    rand_core::{RngCore, SeedableRng},
};
use rowen_placement::{Waiting, plan, plan_new};
use rowen_state::{
    command::Command,
    model::reasons::{Start, Wait, Why},
    scheduler::{
        jobs::{FillerSpec, JobSpec, JobState},
        nodes::TaskPhase,
        plans::{Decision, Plan},
    },
};
use rowen_topology::Level;

use crate::{
    backfill::some_gang,
    told::{dry_run, explain, reason},
    world::{World, filler, gang},
};

/// What a job waits for does not change while fillers come and go: 50 jobs, 100 events.
#[test]
fn reasons_stand_still_while_fillers_come_and_go() {
    let mut world = World::new("pod p0\nblock b0: n[1-8] x8\nblock b1: n[9-16] x8\n");
    world.submit(gang(8, 8, Some(Level::Block)));
    world.settle();
    world.agents();
    let specs: Vec<_> = (0..6).map(some_filler).collect();
    for spec in &specs {
        world.deploy(spec.clone());
    }
    world.settle();
    world.agents();
    for job in 0..50 {
        world.submit(too_large(job));
    }
    let told = waits(&world.cycle());
    assert_eq!(told, 50, "each job is told once");
    world.settle();

    let (mut numbers, mut started) = (SplitMix64::seed_from_u64(1), 0);
    for event in 0..100 {
        let which = numbers.next_u64() as usize % specs.len();
        happen(&mut world, numbers.next_u64(), &specs[which]);
        for _ in 0..8 {
            let plan = world.cycle();
            assert_eq!(waits(&plan), 0, "event {event}: {plan:#?}\n{}", world.picture());
            started += plan.decisions.len();
            if plan.decisions.is_empty() {
                break;
            }
        }
    }
    assert!(started > 100, "the fillers hardly moved: {started} decisions");
}

fn waits(plan: &Plan) -> usize {
    let waits = |decision: &&Decision| matches!(decision, Decision::Wait { .. });
    plan.decisions.iter().filter(waits).count()
}

fn some_filler(number: usize) -> FillerSpec {
    let mut spec = filler(&format!("f{number}"), [1, 2, 3, 4, 8, 1][number], 20);
    spec.resources.cpus = [0, 16, 0, 40, 100, 60][number];
    spec.resources.memory_mib = [0, 0, 100, 0, 200, 300][number] << 10;
    spec.value_micros = number as u64 * 1_000_000;
    spec
}

/// Jobs that do not fit into half of the fabric, even if it is empty.
fn too_large(job: u32) -> JobSpec {
    let more = job / 8;
    let level = [None, Some(Level::Pod), Some(Level::Block)][job as usize % 3];
    let mut spec = match job % 8 {
        0 => gang(9 + more, 8, level),
        1 => gang(17 + more, 4, level),
        2 => gang(17 + more, 3, level),
        3 => gang(65 + more, 1, level),
        4 => gang(1, 16, level),
        _ => gang(9 + more, 1, level),
    };
    match job % 8 {
        5 => spec.resources.cpus = 100, // a node has 128, so it takes one worker
        6 => spec.resources.memory_mib = 900 << 10,
        7 => spec.resources.gpu_model = Some("B200".into()),
        _ => {}
    }
    spec
}

fn happen(world: &mut World, what: u64, spec: &FillerSpec) {
    world.now_ms += what % 2_000;
    let id = world.cluster.filler_named(&spec.name).map(|filler| filler.id);
    match (what % 7, id) {
        (0, Some(id)) => drop(world.apply(Command::DrainFiller(id))),
        (1, Some(id)) => drop(world.apply(Command::RemoveFiller(id))),
        (2, _) => {
            let mut other = spec.clone();
            other.command.push(what.to_string());
            let _refused_while_removed = world.try_apply(Command::DeployFiller(other));
        }
        (3, _) => {
            let reports = world.task_reports(|allocation, rank| {
                let fails = allocation.id.0 % 3 == what % 3 && allocation.tasks.len() == 1;
                (fails && allocation.tasks[rank].phase.live())
                    .then_some(TaskPhase::Exited { code: 1 })
            });
            world.apply(Command::Report(reports));
        }
        (4, _) => {
            let _refused_while_removed = world.try_apply(Command::DeployFiller(spec.clone()));
        }
        _ => world.agents(),
    }
}

/// Clusters of version 2 keep reasons as texts, of limited length.
#[test]
fn the_longest_names_do_not_make_plans_without_end() {
    let long = |letter: &str| letter.repeat(120);
    let blocks: Vec<String> =
        (0..9).map(|at| format!("block {}{at}: n{at} x4 {}{at}\n", long("b"), long("M"))).collect();
    let mut world = World::new(&format!("pod {}\n{}", long("p"), blocks.concat()));
    let mut unknown = gang(1, 1, None);
    unknown.resources.gpu_model = Some(long("X"));
    world.submit(unknown.clone());
    let mut known = gang(16_384, 4, Some(Level::Block));
    known.resources.gpu_model = Some(format!("{}1", long("M")));
    world.submit(known);
    world.submit(gang(1, 5, Some(Level::Nvlink)));
    let mut nowhere = filler("chat", 1, 1);
    nowhere.resources = unknown.resources;
    world.deploy(nowhere);
    world.settle();
    let reasons = world.cluster.queue().map(|job| reason(&world.cluster, job.id).len());
    assert!(reasons.max().unwrap() > 400, "the names were not long enough to matter");
}

/// A spec in which every field is at its limit, on the largest nodes, after the longest warm-up.
#[test]
fn the_largest_values_do_not_overflow() {
    let mut world = World::new("pod p\nblock a: a[1-32] x64\nblock b: b[1-32] x64\n");
    let mut dear = filler("dear", 64, 131_072);
    (dear.value_micros, dear.notice_ms) = (1_000_000_000_000, 3_600_000);
    (dear.warm_up_ms, dear.resources.cpus) = (86_400_000, 1_024);
    let mut vast = filler("vast", 1, 131_072);
    (vast.resources.cpus, vast.resources.memory_mib) = (65_536, 1 << 40);
    world.deploy(dear);
    world.deploy(vast);
    world.settle();
    world.agents();
    world.now_ms += 86_400_000;
    world.apply(Command::Tick);

    let mut largest = gang(16_384, 64, None);
    (largest.resources.cpus, largest.resources.memory_mib) = (65_536, 1 << 40);
    (largest.priority, largest.notice_ms) = (1_000, 3_600_000);
    largest.time_limit_ms = Some(366 * 86_400_000);
    let mut bare = gang(16_384, 64, Some(Level::Site));
    bare.time_limit_ms = largest.time_limit_ms;
    let all = gang(64, 64, None);
    let jobs = [largest, bare, all].map(|spec| {
        dry_run(&world.cluster, &spec);
        world.submit(spec)
    });
    world.settle();
    for job in jobs {
        explain(&world.cluster, job);
    }
    let holding = world.cluster.jobs().get(jobs[2]).unwrap();
    assert_eq!(holding.state, JobState::Holding);
    assert_eq!(holding.hold.as_ref().unwrap().victims.len(), 64);
    world.now_ms += 3_600_000;
    world.agents();
    world.settle();
    assert_eq!(world.cluster.jobs().get(jobs[2]).unwrap().state, JobState::Starting);
    assert_eq!(plan(&world.cluster).decisions, []);
}

/// A new job takes one of the two GPUs that were kept for a gang, so the other one comes free, too. It goes to the job that has waited for
/// it, and not to another new one.
#[test]
fn what_was_kept_for_a_gang_goes_to_the_next_in_turn() {
    let single = |priority| JobSpec { priority, ..gang(1, 1, None) };
    let mut world = World::new("block a: a1 x4\n");
    world.submit(JobSpec { time_limit_ms: Some(600_000), ..gang(1, 2, None) });
    world.settle();
    world.agents();
    let whole = world.submit(JobSpec { priority: 5, ..gang(1, 4, None) });
    let older = world.submit(JobSpec { time_limit_ms: Some(3_600_000), ..single(0) });
    world.settle();
    let (_, waiting) = plan_new(&world.cluster, &Waiting::default());
    let (urgent, newer) = (world.submit(single(9)), world.submit(single(0)));
    assert!(waiting.is_incremental());
    let (plan, _) = plan_new(&world.cluster, &waiting);
    let starts = plan.decisions.iter().filter_map(|one| match one {
        Decision::Start { job, .. } => Some(*job),
        _ => None,
    });
    assert_eq!(starts.collect::<Vec<_>>(), [urgent, older], "not {whole} and not {newer}");
}

proptest! {
    #![proptest_config(crate::sample::sample(24))]

    /// A plan that looks only at new jobs, and at the few for which GPUs are kept, decides the same as one that looks
    /// at all jobs.
    #[test]
    fn who_waits_need_not_be_looked_at_for_a_new_job(
        gangs in prop::collection::vec((any::<u32>(), any::<u32>(), any::<u8>(), 0usize..4), 24..48),
        fillers in any::<bool>(),
        at_once in 1usize..4,
    ) {
        let mut world = World::new("pod p\nblock a: a[1-4] x4\nblock b: b[1-3] x4\nnvlink d: a[1-2]\n");
        if fillers {
            world.deploy(filler("chat", 1, 40));
        }
        let mut looked_at_few = 0;
        for new in gangs.chunks(at_once) {
            let waiting = (0..8).find_map(|_| {
                world.cycle();
                let (plan, waiting) = plan_new(&world.cluster, &Waiting::default());
                (plan.decisions.is_empty() && waiting.is_incremental()).then_some(waiting)
            });
 let waiting = waiting.unwrap_or_default();
            for spec in new {
                world.submit(some_gang(*spec));
            }
            let all = plan(&world.cluster);
            let (few, _) = plan_new(&world.cluster, &waiting);
            prop_assert_eq!(gangs_of(&few), gangs_of(&all), "{}", world.picture());
            looked_at_few += usize::from(waiting.is_incremental());
            world.agents();
        }
        prop_assert!(looked_at_few > 4, "{looked_at_few} times");
    }
}

/// What a plan decides of gangs, without the reasons why they wait. These may differ: jobs of one shape share a
/// reason, which is worded for the first job that the plan looks at.
fn gangs_of(plan: &Plan) -> Vec<Decision> {
    let of_gang = |one: &Decision| match one {
        Decision::StartInstance { .. } | Decision::Unfilled { .. } => None,
        Decision::Wait { job, .. } => {
            let reason = Wait { why: Why::NoNodes, start: Start::Unknown };
            Some(Decision::Wait { job: *job, reason })
        }
        one => Some(one.clone()),
    };
    plan.decisions.iter().filter_map(of_gang).collect()
}
