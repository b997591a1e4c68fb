//! Tests queues: their scheduling order, guarantees, limits and preemption.

use expect_test::expect;
use proptest::prelude::*;
use rowen_placement::plan;
use rowen_state::{
    command::{Command, Entry},
    model::{
        JobId, Place,
        reasons::{Constraint, Why},
    },
    scheduler::{
        jobs::{JobSpec, JobState, Shape},
        nodes::Owner,
        plans::{Decision, Plan},
        queues::{QueueSpec, Quota},
    },
};

use crate::{
    told::{dry_run, explain, reason},
    world::{World, gang},
};

pub(crate) fn queue(name: &str, guarantee_gpus: u64, limit_gpus: Option<u64>) -> QueueSpec {
    QueueSpec { quota: Quota { guarantee_gpus, limit_gpus }, ..QueueSpec::named(name) }
}

fn world(text: &str, queues: &[QueueSpec]) -> World {
    let mut world = World::new(text);
    for queue in queues {
        world.apply(Command::SetQueue(queue.clone()));
    }
    world
}

pub(crate) fn job(queue: &str, workers: u32, gpus: u32, priority: u32) -> JobSpec {
    JobSpec { queue: queue.into(), priority, ..gang(workers, gpus, None) }
}

fn settle(world: &mut World) {
    world.settle();
    world.agents();
    world.settle();
}

fn state(world: &World, job: JobId) -> JobState {
    world.cluster.jobs().get(job).unwrap().state
}

/// Two nodes with four GPUs each.
const SMALL: &str = "pod p\nblock a: a[1-2] x4\n";

#[test]
fn a_queue_keeps_to_its_limit_and_to_that_of_its_parent() {
    let mut lab = queue("lab", 0, Some(6));
    lab.by_model = [("H100".into(), Quota { guarantee_gpus: 0, limit_gpus: Some(5) })].into();
    let vision = QueueSpec { parent: Some("lab".into()), ..queue("vision", 0, Some(4)) };
    let mut world = world(SMALL, &[lab, vision]);
    for (queue, gpus) in [("vision", 3), ("vision", 2), ("vision", 1), ("lab", 1), ("lab", 1)] {
        world.submit(job(queue, 1, gpus, 0));
    }
    expect![[r#"
        start 4 on a1:{0} (free GPUs in node a1 (tightest fit), leaving room for 3 more workers)
        start 1 on a1:{1, 2, 3} (free GPUs in node a1 (tightest fit), leaving room for 0 more workers)
        start 5 on a2:{0} (free GPUs in node a2 (tightest fit), leaving room for 3 more workers)
        wait 2: queue vision is limited to 4 GPUs; 2 more would exceed the limit; GPUs are reserved for it as they become free
        wait 3: queue lab is limited to 5 H100 GPUs; 1 more would exceed the limit
    "#]]
    .assert_eq(&world.plan());
    settle(&mut world);
    let why = explain(&world.cluster, JobId(2));
    assert_eq!(why.binding_constraint, Constraint::Queue.words());
    assert_eq!(world.plan(), "", "it is not said again");
    // Apply refuses to exceed the limit, even if a plan asks for it.
    let places = vec![Place {
        node: world.node("a2"),
        gpus: world.cluster.node_named("a2").unwrap().free().lowest(2).unwrap(),
    }];
    let start = Decision::Start { job: JobId(2), places, why: Why::NotReplaced };
    let reply = world.apply(Command::CommitPlan(Plan { based_on: 0, decisions: vec![start] }));
    assert_eq!(reply.rejected().len(), 1);
}

#[test]
fn who_has_had_less_for_its_weight_goes_first() {
    let heavy = QueueSpec { weight: 3, ..queue("heavy", 0, None) };
    let mut world = world(SMALL, &[queue("light", 0, None), heavy]);
    let first = [world.submit(job("light", 1, 4, 0)), world.submit(job("heavy", 1, 4, 0))];
    settle(&mut world);
    world.now_ms += 3_600_000;
    first.into_iter().for_each(|job| world.finish(job, 0));
    // Both queues have used 4 GPU-hours. For heavy only a third of that counts, because its weight is 3. A high
    // priority counts inside its own queue only.
    let light = world.submit(job("light", 1, 8, 900));
    let heavy = [1, 2].map(|priority| world.submit(job("heavy", 1, 4, priority)));
    assert_eq!(explain(&world.cluster, heavy[1]).queue_position, 1);
    assert_eq!(explain(&world.cluster, heavy[0]).queue_position, 2);
    assert_eq!(explain(&world.cluster, light).queue_position, 3);
    settle(&mut world);
    assert_eq!(heavy.map(|job| state(&world, job)), [JobState::Running; 2]);
    // Past use counts half as much after a week.
    let spent = |world: &World| world.cluster.queue_named("light").unwrap().spent_at(world.now_ms);
    let before = spent(&world);
    world.now_ms += 7 * 86_400_000;
    assert_eq!(spent(&world), before / 2);
}

#[test]
fn a_queue_below_its_guarantee_takes_back_what_was_borrowed() {
    let prod = QueueSpec { min_run_ms: 60_000, ..queue("batch", 4, None) };
    let mut world = world(SMALL, &[queue("prod", 4, None), prod]);
    let batch: Vec<JobId> = (0..4).map(|_| world.submit(job("batch", 1, 2, 0))).collect();
    settle(&mut world);
    let wants = world.submit(job("prod", 1, 3, 0));
    world.settle();
    assert_eq!(state(&world, wants), JobState::Queued, "not before their minimum run");
    world.now_ms += 60_000;
    world.apply(Command::Tick);
    let run = dry_run(&world.cluster, &job("prod", 1, 3, 1));
    assert_eq!((run.victims.len(), run.start_in_ms), (2, Some(120_000)), "{}", run.reason);
    expect![[r#"
        hold 5 on a2:{0, 1, 2}, evicting [3, 4] (node a2: evicts jobs 4 (queue batch), 3 (queue batch) within 120000 ms)
    "#]]
    .assert_eq(&world.plan());
    settle(&mut world);
    assert_eq!(state(&world, wants), JobState::Starting);
    world.agents();
    let states: Vec<JobState> = batch.iter().map(|job| state(&world, *job)).collect();
    use JobState::{Queued, Running};
    assert_eq!(states, [Running, Running, Queued, Queued], "they wait again, whole");
    // The queue prod has used up its guarantee, and batch has no more than its own.
    let more = world.submit(job("prod", 1, 2, 0));
    world.settle();
    assert_eq!(state(&world, more), Queued);
    assert_eq!(world.cluster.meta().evictions, 2);
}

/// Of equal jobs, the last to start would leave first. Here two others leave, because they have just saved their
/// work.
#[test]
fn who_has_just_saved_leaves_first() {
    let mut world = world(SMALL, &[queue("prod", 4, None), queue("batch", 4, None)]);
    let batch: Vec<JobId> = (0..4).map(|_| world.submit(job("batch", 1, 2, 0))).collect();
    settle(&mut world);
    world.now_ms += 600_000;
    for job in &batch[..2] {
        let own = world.cluster.jobs().get(*job).unwrap().allocation.unwrap();
        let own = world.cluster.allocations().get(own).unwrap();
        let (node, allocation, epoch) = (own.tasks[0].node, own.id, own.epoch);
        world.apply(Command::Checkpoint { node, allocation, epoch });
    }
    world.submit(job("prod", 1, 3, 0));
    settle(&mut world);
    let states: Vec<JobState> = batch.iter().map(|job| state(&world, *job)).collect();
    use JobState::{Queued, Running};
    assert_eq!(states, [Queued, Queued, Running, Running]);
}

#[test]
fn a_higher_priority_takes_only_where_its_queue_allows() {
    for preempts in [false, true] {
        let own = QueueSpec { preempts, ..queue("lab", 0, None) };
        let mut world = world(SMALL, &[own, queue("other", 0, None)]);
        let low = world.submit(job("lab", 1, 4, 1));
        let other = world.submit(job("other", 1, 4, 0));
        settle(&mut world);
        let same = world.submit(job("lab", 1, 4, 1));
        let high = world.submit(job("lab", 1, 4, 2));
        settle(&mut world);
        world.agents();
        let states = [low, other, same, high].map(|job| state(&world, job));
        use JobState::{Queued, Running};
        match preempts {
            false => assert_eq!(states, [Running, Running, Queued, Queued]),
            true => assert_eq!(states, [Queued, Running, Queued, Running]),
        }
    }
}

#[test]
fn what_is_not_lent_stays_open() {
    let keeps = QueueSpec { lend_gpus: Some(1), ..queue("prod", 4, None) };
    let mut world = world(SMALL, &[keeps, queue("batch", 0, None)]);
    for gpus in [2, 2, 2, 2, 1] {
        let time_limit_ms = (gpus == 1).then_some(60_000);
        world.submit(JobSpec { time_limit_ms, ..job("batch", 1, gpus, 0) });
    }
    settle(&mut world);
    expect![[r#"
        a1  1122
        a2  5...
    "#]]
    .assert_eq(&world.picture());
    let reason = reason(&world.cluster, JobId(3));
    expect!["queue prod does not lend 3 of its guaranteed GPUs; GPUs are reserved for it as they become free"].assert_eq(&reason);
    world.submit(job("prod", 1, 3, 0));
    settle(&mut world);
    expect![[r#"
        a1  1122
        a2  5666
    "#]]
    .assert_eq(&world.picture());
}

#[test]
fn an_unknown_queue_is_refused_once_there_are_queues() {
    let mut world = world(SMALL, &[]);
    world.submit(job("anything", 1, 1, 0));
    world.apply(Command::SetQueue(queue("lab", 0, None)));
    let refused = world.try_apply(Command::SubmitJob(job("lba", 1, 1, 0)));
    expect!["field: queue: there is no queue lba; use one of default, lab, or create it with `rowen queue set lba`"]
    .assert_eq(&refused.unwrap_err());
    world.settle();
    assert_eq!(state(&world, JobId(1)), JobState::Starting, "it was there before");
    world.apply(Command::RemoveQueue("lab".into()));
    world.apply(Command::RemoveQueue("default".into()));
    world.submit(job("lba", 1, 1, 0));
}

/// One thing that happens: what, and two numbers that say to whom and how.
type Event = (u8, u32, u32);

fn some_queue(name: u32, how: u32) -> QueueSpec {
    let guarantee = u64::from(how % 7);
    let limit = (how >> 3).is_multiple_of(3).then(|| guarantee + u64::from(how >> 5) % 9);
    let mut queue = queue(["a", "b", "c"][name as usize % 3], guarantee, limit);
    queue.weight = 1 + how % 4;
    queue.preempts = how & 1 == 1;
    queue.min_run_ms = u64::from(how >> 9) % 3 * 30_000;
    queue.lend_gpus = (how >> 11).is_multiple_of(4).then(|| u64::from(how >> 13) % 4);
    if (how >> 15).is_multiple_of(4) {
        queue.parent = Some(["b", "c", "a"][name as usize % 3].into());
    }
    queue
}

fn happen(world: &mut World, (what, a, b): Event) {
    world.now_ms += u64::from(b % 40_000);
    let jobs: Vec<JobId> = world.cluster.jobs().iter().map(|(id, _)| id).collect();
    let some = (!jobs.is_empty()).then(|| jobs[a as usize % jobs.len()]);
    let command = match what {
        0..=49 => {
            let queue = ["a", "b", "c"][b as usize % 3];
            let mut spec = job(queue, 1 + a % 3, 1 + (a >> 3) % 4, (a >> 6) % 3);
            spec.resources.cpus = [0, 0, 20][(a >> 9) as usize % 3];
            let some = |ms: u64| (ms > 0).then_some(ms);
            spec.time_limit_ms = some(u64::from(a >> 12) % 3 * 100_000);
            spec.shape.move_after_ms = some(u64::from(a >> 14) % 3 * 30_000);
            Command::SubmitJob(spec)
        }
        50..=69 => return world.agents(),
        70..=79 => return some.map_or((), |job| world.finish(job, 0)),
        80..=89 => Command::SetQueue(some_queue(a, b)),
        90..=94 => Command::RemoveQueue(["a", "b", "c"][a as usize % 3].into()),
        _ => Command::Tick,
    };
    let _refused_is_fine = world.try_apply(command);
}

proptest! {
    #![proptest_config(crate::sample::sample(128))]

    /// Every decision is carried out (`World::cycle` asserts it), `why` gives the reason that the plan gives, and no
    /// gang is evicted that could have stayed.
    #[test]
    fn queues_hold_in_random_worlds(
        nodes in 1u32..=4,
        events in prop::collection::vec((0u8..100, any::<u32>(), any::<u32>()), 4..40),
    ) {
        let mut world = world(&format!("pod p\nblock a: a[1-{nodes}] x4\n"), &[]);
        for number in 0..3 {
            let _one_may_lack_its_parent =
                world.try_apply(Command::SetQueue(some_queue(number, events[0].1 >> number)));
        }
        for event in events {
            happen(&mut world, event);
            let proposed = plan(&world.cluster);
            nobody_leaves_in_vain(&world, &proposed);
            world.cycle();
        }
        world.settle();
    }
}

fn nobody_leaves_in_vain(world: &World, plan: &Plan) {
    for (at, decision) in plan.decisions.iter().enumerate() {
        let Decision::Hold { job, places, victims, why } = decision else { continue };
        let earlier = Plan { based_on: 0, decisions: plan.decisions[..at].to_vec() };
        let apply = |cluster: &mut rowen_state::Cluster, plan| {
            let entry = Entry {
                at_ms: cluster.now_ms(),
                principal: "planner".into(),
                request: None,
                command: Command::CommitPlan(plan),
            };
            cluster.apply(cluster.applied() + 1, &entry).answer.unwrap().unwrap()
        };
        let mut before = world.cluster.clone();
        apply(&mut before, earlier);
        for victim in victims {
            let owner = before.allocations().get(*victim).unwrap().owner;
            assert!(matches!(owner, Owner::Gang { .. }), "there are no fillers");
            let victims: Vec<_> = victims.iter().copied().filter(|id| id != victim).collect();
            let (places, why) = (places.clone(), why.clone());
            let hold = match victims.is_empty() {
                false => Decision::Hold { job: *job, places, victims, why },
                true => Decision::Start { job: *job, places, why },
            };
            let plan = Plan { based_on: 0, decisions: vec![hold] };
            let reply = apply(&mut before.clone(), plan);
            assert_eq!(reply.rejected().len(), 1, "{victim} in vain");
        }
    }
}

/// Half of the fabric is free and does not help, because the parent of both queues is at its limit.
#[test]
fn a_guarantee_is_given_back_though_the_parent_is_at_its_limit() {
    let child =
        |name, guarantee| QueueSpec { parent: Some("lab".into()), ..queue(name, guarantee, None) };
    let queues = [queue("lab", 0, Some(8)), child("speech", 0), child("vision", 4)];
    let mut world = world("pod p\nblock a: a[1-4] x4\n", &queues);
    let theirs = [0, 1].map(|_| world.submit(job("speech", 1, 4, 0)));
    settle(&mut world);
    let mine = world.submit(job("vision", 1, 4, 0));
    world.settle();
    assert_eq!(state(&world, mine), JobState::Holding, "{}", world.picture());
    settle(&mut world);
    settle(&mut world);
    assert_eq!(state(&world, mine), JobState::Running);
    let run = theirs.iter().filter(|job| state(&world, **job) == JobState::Running);
    assert_eq!(run.count(), 1, "the other had borrowed");
}

#[test]
fn a_queue_at_its_limit_lets_in_who_goes_first() {
    let lab = QueueSpec { preempts: true, ..queue("lab", 0, Some(4)) };
    let mut world = world(SMALL, &[lab]);
    let [calm, urgent] = [0, 7].map(|priority| {
        let job = world.submit(job("lab", 1, 4, priority));
        settle(&mut world);
        job
    });
    settle(&mut world);
    assert_eq!([calm, urgent].map(|job| state(&world, job)), [JobState::Queued, JobState::Running]);
}

/// Each node has an old gang with four GPUs, and four young gangs with one GPU each, which would lose less. But a
/// whole node comes free only if all gangs of one node leave.
#[test]
fn of_many_small_gangs_those_of_one_node_leave() {
    let queues = [queue("batch", 0, None), queue("prod", 8, None)];
    let mut world = world("pod p\nblock a: a[1-32] x8\n", &queues);
    let halves: Vec<JobId> = (0..64).map(|_| world.submit(job("batch", 1, 4, 0))).collect();
    settle(&mut world);
    halves.iter().step_by(2).for_each(|job| world.finish(*job, 0));
    world.now_ms += 3_600_000;
    let small: Vec<JobId> = (0..128).map(|_| world.submit(job("batch", 1, 1, 0))).collect();
    settle(&mut world);
    assert!(!world.picture().contains('.'), "{}", world.picture());
    let whole = world.submit(job("prod", 1, 8, 0));
    settle(&mut world);
    settle(&mut world);
    assert_eq!(state(&world, whole), JobState::Running);
    let gone = halves.iter().skip(1).step_by(2).chain(&small);
    let gone = gone.filter(|job| state(&world, **job) != JobState::Running).count();
    assert_eq!(gone, 5, "{}", world.picture());
}

/// On the other node the gang would have four GPUs, beside the two that it keeps until it has moved. That is two more
/// than its queue may have.
#[test]
fn a_gang_that_grows_keeps_to_its_limit_while_it_moves() {
    let mut world = world(SMALL, &[queue("lab", 0, Some(4)), queue("other", 0, None)]);
    let others = [4, 2].map(|gpus| world.submit(job("other", 1, gpus, 0)));
    settle(&mut world);
    let shape = Shape { min_workers: Some(2), grow_after_ms: Some(1_000), ..Shape::default() };
    let grows = world.submit(JobSpec { shape, ..job("lab", 4, 1, 0) });
    settle(&mut world);
    world.finish(others[0], 0);
    world.now_ms += 60_000;
    world.apply(Command::Tick);
    settle(&mut world); // no plan is refused
    assert_eq!(state(&world, grows), JobState::Running);
}

#[test]
fn jobs_of_a_parent_come_after_what_its_children_are_guaranteed() {
    let vision = QueueSpec { parent: Some("lab".into()), ..queue("vision", 4, None) };
    let mut world = world("pod p\nblock a: a1 x4\n", &[queue("lab", 0, None), vision]);
    let first = world.submit(job("vision", 1, 4, 0));
    settle(&mut world);
    let [lab, vision] = ["lab", "vision"].map(|queue| world.submit(job(queue, 1, 4, 0)));
    world.finish(first, 0);
    settle(&mut world);
    assert_eq!([lab, vision].map(|job| state(&world, job)), [JobState::Queued, JobState::Running]);
}

#[test]
fn gpus_that_a_queue_and_its_parent_both_keep_idle_count_once() {
    let mut world = World::new("block a: n[1-4] x8\n");
    for (name, parent) in [("org", None), ("team", Some("org".to_owned()))] {
        let mut spec = QueueSpec { parent, lend_gpus: Some(0), ..QueueSpec::named(name) };
        spec.quota.guarantee_gpus = 16;
        world.apply(Command::SetQueue(spec));
    }
    let jobs = [2, 1].map(|workers| world.submit(gang(workers, 8, None)));
    world.run();
    assert_eq!(jobs.map(|job| world.job(job).state.has_gpus()), [true, false]);
}

#[test]
fn a_preview_follows_the_fair_share_of_queues_and_users() {
    for (name, user, starts) in [("old", "ann", false), ("old", "bob", true), ("new", "ann", true)]
    {
        let mut world = World::new("block a: a[1-4] x8\n");
        for name in ["old", "new"] {
            world.apply(Command::SetQueue(queue(name, 0, None)));
        }
        let timed = |spec, minutes: u64| JobSpec { time_limit_ms: Some(minutes * 60_000), ..spec };
        world.principal = "operator/ann";
        world.submit(timed(job("old", 2, 8, 0), 20));
        world.run();
        world.submit(timed(job("old", 4, 8, 0), 10));
        world.now_ms += 60_000;
        world.apply(Command::Tick);
        world.settle();

        let spec = timed(job(name, 1, 8, 0), 60);
        let preview = dry_run(&world.cluster, &JobSpec { user: user.into(), ..spec.clone() });
        world.principal = if user == "bob" { "operator/bob" } else { "operator/ann" };
        let id = world.submit(spec);
        world.run();
        let runs = world.job(id).state == JobState::Running;
        assert_eq!((preview.fits_now, runs), (starts, starts), "{user} in {name}");
    }
}
