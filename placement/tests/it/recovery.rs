//! Tests the recovery of interrupted jobs: their grace period, the GPUs that they keep, the cause that is recorded, and
//! their replacements.

use std::sync::Arc;

use rowen_state::{
    command::Command,
    model::{GpuMask, JobChange, JobId, LimitKind, NodeId, Part, Settings, reasons::Why},
    scheduler::{
        goodput::Culprit,
        jobs::{FillerSpec, Group, HangStage, JobSpec, JobState, ProgressDeadline, Shape},
        limits::QueueLimits,
        nodes::{Allocation, PartReport, Seer, TaskPhase},
        queues::QueueSpec,
        timing::Timing,
    },
};
use rowen_topology::Level;

use crate::{
    queues::queue,
    roles::{self, role},
    world::{World, array, filler, gang},
};

const EVIDENCE_MS: u64 = 4_000;
const KEEP_MS: u64 = 300_000;
const STABLE_MS: u64 = 600_000;
const RACKS: &str = "block b: n[1-6] x4\nnvlink r1: n[1-2]\nnvlink r2: n[3-4]\nnvlink r3: n[5-6]";

/// A cluster with the default timing, and a queue `run` with a guarantee.
fn cluster(drawing: &str, guarantee: u64) -> World {
    let mut world = World::with_ports(drawing);
    let timing =
        Timing { node_lease_ms: 10_000, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 100 };
    world.apply(Command::SetTiming { timing, granted: Some(timing) });
    world.apply(Command::SetQueue(queue("run", guarantee, None)));
    world
}

fn run(workers: u32) -> JobSpec {
    let mut spec = JobSpec { queue: "run".into(), restarts: 20, ..gang(workers, 4, None) };
    *spec.control.failure_notice_ms = Some(10_000);
    spec
}

/// A job that precedes the run in the scheduling order, but cannot preempt it.
fn later(workers: u32) -> JobSpec {
    JobSpec { priority: 90, ..run(workers) }
}

impl World {
    pub(crate) fn start(&mut self, spec: JobSpec) -> JobId {
        let id = self.submit(spec);
        self.run();
        id
    }

    pub(crate) fn exit(&mut self, job: JobId, rank: usize, code: i32) {
        let own = self.job(job).allocation;
        let exits = |one: &Allocation, at| Some(one.id) == own && at == rank;
        let phase = TaskPhase::Exited { code };
        let reports = self.task_reports(|one, at| exits(one, at).then_some(phase));
        self.apply(Command::Report(reports));
        self.settle();
    }

    pub(crate) fn wait(&mut self, ms: u64) {
        self.now_ms += ms;
        self.apply(Command::Tick);
        self.settle();
    }

    /// One worker exits, the others stop on SIGTERM, and the attempt ends.
    pub(crate) fn crash(&mut self, job: JobId, rank: usize) {
        self.exit(job, rank, 1);
        self.agents();
        self.wait(EVIDENCE_MS);
    }

    fn hang(&mut self, job: JobId) {
        self.apply(Command::Hang(self.job(job).allocation.unwrap(), HangStage::Detected));
        self.agents();
        self.wait(EVIDENCE_MS);
        self.agents();
    }

    fn break_gpu(&mut self, node: NodeId, seer: Seer) {
        let part = Part::Gpu { node: self.cluster.nodes().get(node).unwrap().name.clone(), gpu: 0 };
        let reason = "XID 95".into();
        let report = PartReport { part, left_milli: 0, mended: false, seer, reason };
        self.apply(Command::SetHealth(vec![report]));
        self.settle();
    }

    pub(crate) fn drain(&mut self, node: NodeId) {
        self.apply(Command::DrainNode { node, reason: "tray".into() });
        self.settle();
    }

    fn save(&mut self, job: JobId) {
        let own = self.cluster.allocations().get(self.job(job).allocation.unwrap()).unwrap();
        let (node, allocation, epoch) = (own.tasks[0].node, own.id, own.epoch);
        self.apply(Command::Checkpoint { node, allocation, epoch });
    }

    fn grace_ms(&self, job: JobId) -> u64 {
        let own = self.cluster.allocations().get(self.job(job).allocation.unwrap()).unwrap();
        own.stop.map(|stop| stop.deadline_ms - stop.since_ms).unwrap()
    }

    fn culprit(&self, job: JobId) -> (Culprit, Option<NodeId>) {
        let goodput = self.cluster.goodput_of(self.job(job)).unwrap();
        goodput.interruptions.last().map(|last| (last.culprit, last.node)).unwrap()
    }
}

#[test]
fn only_the_survivors_of_a_failure_have_the_short_grace_period() {
    let grace_ms = |stop: fn(&mut World, JobId, NodeId)| {
        let mut world = cluster("block b: n[1-2] x4", 8);
        let job = world.start(run(2));
        let node = world.nodes_of(job)[1];
        stop(&mut world, job, node);
        world.grace_ms(job)
    };
    assert_eq!(grace_ms(|world, job, _| world.exit(job, 1, 1)), 10_000);
    assert_eq!(grace_ms(|world, _, node| world.break_gpu(node, Seer::Agent)), 10_000);
    assert_eq!(grace_ms(|world, _, node| world.break_gpu(node, Seer::Operator)), 120_000);
    assert_eq!(grace_ms(|world, _, node| world.drain(node)), 120_000);
}

#[test]
fn a_crashed_run_restarts_on_its_gpus_before_a_waiting_job() {
    let mut world = cluster("block b: n[1-3] x4", 12);
    let job = world.start(run(3));
    let (nodes, other) = (world.nodes_of(job), world.start(later(1)));
    world.deploy(filler("serve", 1, 20));
    for attempt in 2..=7 {
        world.crash(job, 1);
        assert_eq!(world.job(other).attempt, 0);
        world.wait(64_000);
        world.agents();
        world.run();
        assert_eq!((world.job(job).attempt, world.nodes_of(job)), (attempt, nodes.clone()));
    }
    world.crash(job, 1);
    assert_eq!(world.job(other).attempt, 1, "a job that keeps failing releases its GPUs");
}

#[test]
fn fillers_use_the_kept_gpus_only_during_a_long_backoff() {
    let mut world = cluster("block b: n[1-2] x4", 8);
    let job = world.start(run(2));
    let other = world.start(later(1));
    world.deploy(filler("serve", 1, 8));
    for failures in 1..=8 {
        world.save(job);
        world.crash(job, 0);
        let instances = world.cluster.allocations().values().filter(|one| one.is_evictable());
        assert_eq!(instances.count(), if failures < 6 { 0 } else { 8 }, "{failures}");
        world.wait(260_000);
        world.agents();
        world.run();
        assert_eq!((world.job(job).attempt, world.job(other).attempt), (failures + 1, 0));
    }
}

#[test]
fn a_run_without_a_replacement_keeps_its_gpus_for_five_minutes() {
    for is_repaired in [true, false] {
        let mut world = cluster("block b: n[1-3] x4", 12);
        let job = world.start(run(3));
        let (node, other) = (world.nodes_of(job)[0], world.start(later(1)));
        world.drain(node);
        world.agents();
        world.wait(KEEP_MS - 1);
        assert_eq!(world.code(job), "keeps_gpus");
        if is_repaired {
            world.apply(Command::UndrainNode(node));
            world.settle();
        }
        world.wait(1);
        let attempts = (world.job(job).attempt, world.job(other).attempt);
        assert_eq!(attempts, if is_repaired { (2, 0) } else { (1, 1) });
    }
}

#[test]
fn a_job_that_could_have_preempted_the_run_takes_its_gpus() {
    let mut world = cluster("block b: n[1-2] x4", 0);
    world.apply(Command::SetQueue(QueueSpec { min_run_ms: 60_000, ..queue("run", 0, None) }));
    world.apply(Command::SetQueue(queue("owner", 8, None)));
    let job = world.start(run(2));
    let owner = world.start(JobSpec { queue: "owner".into(), ..run(2) });
    world.now_ms += 40_000;
    world.crash(job, 0);
    assert_eq!(world.job(job).attempt, 2, "its minimum run time has not passed");
    world.agents();
    world.now_ms += 40_000;
    world.crash(job, 0);
    assert_eq!(world.job(owner).attempt, 1, "a restart does not renew the minimum run time");
}

#[test]
fn regular_crashes_do_not_extend_the_time_limit_while_another_job_waits() {
    let mut world = cluster("block b: n[1-2] x4", 8);
    let job = world.start(JobSpec { time_limit_ms: Some(3_600_000), ..run(2) });
    let other = world.start(later(2));
    for other_attempts in [0, 0, 1] {
        world.wait(1_500_000);
        world.crash(job, 0);
        world.agents();
        assert_eq!(world.job(other).attempt, other_attempts);
    }
}

#[test]
fn a_job_that_is_billed_by_the_gpu_hour_keeps_nothing() {
    let (mut world, first) = crate::sales::hourly();
    let job = world.start(JobSpec { restarts: 3, ..JobSpec::clone(&world.job(first).spec) });
    world.finish(first, 0);
    world.run();
    world.finish(job, 1);
    world.wait(1_000);
    assert_eq!((world.job(job).attempt, world.job(job).keeps_gpus()), (1, false));
}

#[test]
fn a_gpu_fault_that_is_reported_after_the_exits_uses_no_restart() {
    let mut world = cluster("block b: n[1-3] x4", 12);
    let job = world.start(JobSpec { restarts: 0, ..run(2) });
    let nodes = world.nodes_of(job);
    world.exit(job, 0, 1);
    world.exit(job, 1, 134);
    world.wait(EVIDENCE_MS - 1);
    world.break_gpu(nodes[1], Seer::Agent);
    assert_eq!(world.code(job), "gpu_down");
    world.wait(1);
    assert_eq!((world.job(job).attempt, world.job(job).failures), (2, 0));
    assert_eq!(world.nodes_of(job), [nodes[0], world.node("n3")]);
    assert_eq!(world.culprit(job), (Culprit::Node, Some(nodes[1])));
}

#[test]
fn an_exclusive_job_does_not_restart_beside_a_job_of_the_same_plan() {
    let mut world = cluster("block b: n[1-2] x4", 8);
    let small = || JobSpec { queue: "run".into(), restarts: 20, ..gang(1, 1, None) };
    let (older, mut alone) = (world.start(small()), small());
    alone.shape.nodes.exclusive = Some(Level::Node);
    let alone = world.start(alone);
    world.exit(alone, 0, 1);
    world.exit(older, 0, 1);
    world.drain(world.nodes_of(older)[0]);
    world.wait(EVIDENCE_MS);
    world.run();
    let restarts = [older, alone].map(|job| world.job(job).attempt - 1);
    assert_eq!(restarts.iter().sum::<u32>(), 1, "{restarts:?}");
}

#[test]
fn an_exclusive_job_does_not_restart_in_a_domain_that_the_same_plan_uses() {
    let mut world = cluster("block b: n[1-4] x4\nnvlink r1: n[1-2]\nnvlink r2: n[3-4]", 16);
    let (older, mut alone) = (world.start(run(1)), run(1));
    alone.shape.nodes.exclusive = Some(Level::Nvlink);
    let alone = world.start(alone);
    let is_in_first = ["n1", "n2"].map(|name| world.node(name)).contains(&world.nodes_of(older)[0]);
    world.exit(alone, 0, 1);
    world.exit(older, 0, 1);
    for name in if is_in_first { ["n1", "n2"] } else { ["n3", "n4"] } {
        world.drain(world.node(name));
    }
    world.wait(EVIDENCE_MS);
    world.run();
    let restarts = [older, alone].map(|job| world.job(job).attempt - 1);
    assert_eq!(restarts.iter().sum::<u32>(), 1, "{restarts:?}");
}

#[test]
fn a_worker_that_is_stopped_before_it_starts_is_not_the_cause() {
    let mut world = cluster("block b: n[1-2] x4", 8);
    let job = world.submit(run(2));
    world.settle();
    world.exit(job, 0, 7);
    let reports = world.task_reports(|_, rank| (rank == 1).then_some(TaskPhase::Lost));
    world.apply(Command::Report(reports));
    assert!(matches!(world.job(job).reason.why(), Some(Why::WorkerFailed { exit_code: 7, .. })));
}

#[test]
fn usage_does_not_decrease_when_the_cause_is_decided() {
    let mut world = cluster("block b: n[1-2] x4", 8);
    let job = world.start(JobSpec { restarts: 0, ..run(2) });
    let used_ms = |world: &World| world.cluster.usage().values().sum::<u128>() / 8_000;
    world.exit(job, 0, 1);
    world.agents();
    let before_ms = used_ms(&world);
    world.wait(EVIDENCE_MS - 1);
    assert_eq!(used_ms(&world) - before_ms, u128::from(EVIDENCE_MS - 1));
    world.wait(1);
    assert_eq!(world.job(job).state, JobState::Failed);
    assert_eq!(used_ms(&world) - before_ms, u128::from(EVIDENCE_MS));
}

#[test]
fn a_failed_array_task_waits_for_evidence_no_longer_than_it_has_run() {
    for (ran_ms, waits_ms) in [(100, 100), (60_000, EVIDENCE_MS)] {
        let mut world = cluster("block b: n1 x1", 1);
        let sweep = world.start(JobSpec { restarts: 8, ..array("1-2") });
        world.wait(ran_ms);
        world.exit(world.cluster.task_of(sweep, 1).unwrap().id, 0, 1);
        world.wait(waits_ms - 1);
        let first = |world: &World| world.cluster.task_of(sweep, 1).unwrap().failures;
        assert_eq!((world.running_tasks(sweep), first(&world)), (vec![1], 0));
        world.wait(1);
        assert_eq!(first(&world), 1);
        if ran_ms < EVIDENCE_MS {
            assert_eq!(world.running_tasks(sweep), [2]);
        }
    }
}

#[test]
fn free_restarts_after_gpu_faults_are_bounded_between_checkpoints() {
    let faults_until_failure = |saves_at: u32, no_requeue: bool| {
        let mut world = cluster("block b: n[1-20] x4", 80);
        let mut spec = JobSpec { restarts: 0, ..run(1) };
        *spec.control.no_requeue = no_requeue;
        let job = world.start(spec);
        while !world.job(job).state.ended() {
            world.now_ms += 1;
            if world.job(job).attempt == saves_at {
                world.save(job);
            }
            world.break_gpu(world.nodes_of(job)[0], Seer::Agent);
            world.agents();
            world.run();
        }
        assert_eq!(world.code(job), "gpu_down");
        world.job(job).attempt
    };
    assert_eq!(faults_until_failure(0, false), 11);
    assert_eq!(faults_until_failure(5, false), 15);
    assert_eq!(faults_until_failure(0, true), 1);
}

#[test]
fn a_death_by_signal_outranks_an_earlier_exit_unless_rowen_sent_the_signal() {
    for (code, after_ms, culprit) in
        [(134, 3_000, 1), (137, 0, 1), (143, 0, 0), (137, 10_000, 0), (255, 0, 0)]
    {
        let mut world = cluster("block b: n[1-3] x4", 12);
        let job = world.start(run(2));
        let mut nodes = world.nodes_of(job);
        world.exit(job, 0, 1);
        world.wait(after_ms);
        world.exit(job, 1, code);
        world.wait(EVIDENCE_MS);
        nodes[culprit] = world.node("n3");
        assert_eq!(world.nodes_of(job), nodes, "{code} after {after_ms} ms");
    }
}

#[test]
fn a_lost_node_is_the_cause_although_a_survivor_exits_first() {
    let mut world = cluster("block b: n[1-2] x4", 8);
    let job = world.start(JobSpec { restarts: 0, ..run(2) });
    world.exit(job, 0, 1);
    let (node, came) = world.came("n2");
    world.apply(Command::NodeLost { node, came });
    assert!(world.job(job).reason.why() == Some(&Why::NodeLost(node)), "{}", world.said(job));
    assert_eq!((world.job(job).failures, world.culprit(job)), (0, (Culprit::Node, Some(node))));
}

#[test]
fn a_crash_during_a_tolerated_network_fault_is_free_and_preempts_nobody() {
    let mut world = cluster("block b: n[1-3] x4", 8);
    world.apply(Command::SetQueue(QueueSpec {
        max_tolerance_ms: 45_000.into(),
        ..queue("run", 8, None)
    }));
    let mut spec = JobSpec { restarts: 0, ..run(2) };
    *spec.control.tolerance_ms = 45_000;
    let job = world.start(spec);
    let (nodes, borrower) = (world.nodes_of(job), world.start(gang(1, 4, None)));
    let (node, came) = world.came("n2");
    world.apply(Command::NodeSilent { node, came });
    world.exit(job, 0, 1);
    world.wait(20_000);
    world.node_up(node, GpuMask::first(64));
    world.agents();
    world.run();
    assert_eq!((world.job(job).attempt, world.nodes_of(job)), (2, nodes));
    assert_eq!(world.job(borrower).state, JobState::Running);
}

#[test]
fn the_restart_delay_resets_after_ten_stable_minutes() {
    let mut world = cluster("block b: n[1-2] x4", 8);
    let job = world.start(run(2));
    for (ran_ms, delay_ms) in [(0, 2_000), (0, 4_000), (STABLE_MS - 1, 8_000), (STABLE_MS, 2_000)] {
        world.wait(ran_ms);
        let failed_ms = world.now_ms;
        world.crash(job, 0);
        assert_eq!(world.job(job).retry.as_ref().unwrap().from_ms, failed_ms + delay_ms);
        world.wait(delay_ms.saturating_sub(EVIDENCE_MS));
        world.agents();
    }
}

#[test]
fn a_run_that_keeps_hanging_leaves_each_node_that_all_hangs_shared() {
    for faulty in ["n1", "n2", "n3"] {
        let mut world = cluster("block b: n[1-4] x4", 16);
        let mut spec = run(3);
        let diagnostic = Vec::new();
        let progress = ProgressDeadline {
            timeout_ms: 60_000,
            restarts: 4,
            diagnostic,
            diagnostic_timeout_ms: 1_000,
        };
        *spec.control.progress = Some(progress.into());
        let job = world.start(spec);
        assert!(world.nodes_of(job).contains(&world.node(faulty)));
        while world.nodes_of(job).contains(&world.node(faulty)) {
            world.hang(job);
            assert_eq!(world.job(job).state, JobState::Running, "{faulty}");
        }
    }
}

#[test]
fn a_replacement_preempts_a_borrower_while_the_run_stops() {
    for (guarantee, preempts) in [(8, true), (4, false)] {
        let mut world = cluster("block b: n[1-3] x4", guarantee);
        let job = world.start(run(2));
        let borrower = world.start(gang(1, 4, None));
        world.drain(world.nodes_of(job)[0]);
        assert_eq!(world.job(borrower).state == JobState::Stopping, preempts);
        world.agents();
        assert_eq!(world.job(job).attempt == 2, preempts, "in the entry of the last exit");
    }
}

#[test]
fn only_the_affected_group_moves_to_another_domain() {
    for has_borrower in [false, true] {
        let mut world = cluster(RACKS, 16);
        let groups = vec![Group { workers: 2, level: Level::Nvlink, preferred: false }];
        let job = world.start(JobSpec { shape: Shape { groups, ..Shape::default() }, ..run(4) });
        let nodes = world.nodes_of(job);
        if has_borrower {
            world.start(gang(2, 4, None));
        }
        world.start(later(4));
        world.drain(nodes[0]);
        world.agents();
        assert_eq!(world.nodes_of(job), [world.node("n5"), world.node("n6"), nodes[2], nodes[3]]);
    }
}

#[test]
fn a_second_failure_during_a_recovery_gives_no_gpu_away() {
    let mut world = cluster("block b: n[1-5] x4", 20);
    let job = world.start(run(3));
    let (nodes, other) = (world.nodes_of(job), world.start(later(3)));
    world.crash(job, 0);
    world.agents();
    world.exit(job, 2, 1);
    world.agents();
    world.wait(EVIDENCE_MS - 1_000);
    world.drain(nodes[1]);
    world.wait(EVIDENCE_MS);
    assert_eq!((world.job(job).attempt, world.job(other).attempt), (3, 0));
}

#[test]
fn a_crashed_run_keeps_its_spare_node_or_moves_the_culprit_to_it() {
    let mut world = cluster("block b: n[1-4] x4", 16);
    let job = world.start(JobSpec { shape: Shape { spares: 2, ..Shape::default() }, ..run(2) });
    let spares = world.job(job).spares.clone();
    world.start(later(2));
    world.crash(job, 1);
    assert_eq!((world.nodes_of(job)[1], &world.job(job).spares[..]), (spares[0], &spares[1..]));
}

#[test]
fn a_shrunken_run_takes_back_each_repaired_node_within_its_guarantee() {
    let mut world = cluster("block b: n[1-6] x4", 24);
    let shape = Shape { min_workers: Some(2), grow_after_ms: Some(10_000), ..Shape::default() };
    let job = world.start(JobSpec { shape, ..run(6) });
    let nodes = world.nodes_of(job);
    nodes[..2].iter().for_each(|node| world.drain(*node));
    world.agents();
    world.run();
    let borrower = world.submit(gang(1, 4, None));
    for (node, workers) in [(nodes[0], 5), (nodes[1], 6)] {
        world.apply(Command::UndrainNode(node));
        world.run();
        assert_eq!(world.job(borrower).state, JobState::Running);
        world.wait(10_000);
        world.agents();
        world.run();
        assert_eq!(world.nodes_of(job).len(), workers);
    }
}

#[test]
fn a_job_with_roles_keeps_its_gpus_and_blames_the_gpu_of_another_replica() {
    for has_fault in [false, true] {
        let mut world = cluster("block b: n[1-3] x4", 12);
        let all = ["train", "roll"].map(|name| role(name, 1, 4));
        let job = world.start(JobSpec { queue: "run".into(), restarts: 1, ..roles::job(all) });
        let (train, roll) = (world.member(job, 0, 0).id, world.member(job, 1, 0).id);
        let (node, other) = (world.nodes_of(roll)[0], world.start(later(2)));
        world.exit(train, 0, 1);
        world.wait(EVIDENCE_MS);
        if has_fault {
            world.break_gpu(node, Seer::Agent);
        }
        world.agents();
        world.wait(1_000);
        assert_eq!((world.job(job).attempt, world.job(other).attempt), (2, 0));
        assert_eq!(world.job(train).failures, u32::from(!has_fault));
        let culprit = if has_fault { (Culprit::Node, Some(node)) } else { (Culprit::Job, None) };
        assert_eq!([world.culprit(train), world.culprit(roll)], [culprit; 2]);
    }
}

#[test]
fn planning_ends_if_a_gang_and_its_only_group_require_the_same_level() {
    let mut world = cluster(RACKS, 24);
    let groups = vec![Group { workers: 2, level: Level::Nvlink, preferred: false }];
    let shape = Shape { groups, ..Shape::default() };
    let job = world.start(JobSpec { shape, required: Some(Level::Nvlink), ..run(2) });
    world.start(run(4));
    world.drain(world.nodes_of(job)[0]);
    world.agents();
    world.run();
    assert_eq!(world.code(job), "keeps_gpus");
}

#[test]
fn a_later_job_does_not_use_up_the_limit_that_a_replacement_needs() {
    let mut world = cluster("block a: a[1-2] x4\nblock b: b1 x4", 0);
    world.apply(Command::SetQueue(queue("run", 0, Some(8))));
    let job = world.start(JobSpec { required: Some(Level::Block), ..run(2) });
    let (node, other) = (world.nodes_of(job)[0], world.start(later(1)));
    world.drain(node);
    world.agents();
    world.run();
    world.apply(Command::UndrainNode(node));
    world.run();
    assert_eq!((world.job(job).attempt, world.job(other).attempt), (2, 0));
}

#[test]
fn the_limit_of_another_gpu_model_does_not_make_a_run_release_its_gpus() {
    let mut world = cluster("block a: a[1-2] x4 A100\nblock h: h[1-2] x4 H100", 0);
    let mut limited = queue("run", 0, None);
    limited.by_model.entry("H100".into()).or_default().limit_gpus = Some(2);
    world.apply(Command::SetQueue(limited));
    let job = world.start(run(2));
    world.drain(world.nodes_of(job)[0]);
    world.agents();
    world.run();
    assert_eq!(world.code(job), "keeps_gpus");
}

#[test]
fn a_job_with_roles_keeps_its_gpus_while_its_head_has_no_node() {
    let mut world = cluster("block b: n[1-2] x4", 8);
    let mut all = [role("head", 1, 0), role("train", 1, 4)];
    all.iter_mut().for_each(|role| (role.resources.cpus, role.restarts_alone) = (64, false));
    let job = world.start(JobSpec { queue: "run".into(), ..roles::job(all) });
    let head = world.member(job, 0, 0).id;
    let mut spec = later(1);
    spec.resources.cpus = 8;
    let other = world.start(spec);
    world.drain(world.nodes_of(head)[0]);
    world.agents();
    world.run();
    assert_eq!((world.code(job), world.job(other).attempt), ("keeps_gpus", 0));
}

#[test]
fn gpus_that_two_jobs_have_used_are_kept_by_the_later_one() {
    let mut world = cluster("block b: n[1-2] x4", 0);
    world.apply(Command::SetQueue(queue("owner", 4, None)));
    let job = world.start(run(2));
    let node = world.nodes_of(job)[0];
    world.drain(node);
    world.agents();
    world.run();
    world.now_ms += 1_000;
    let owner = world.start(JobSpec { queue: "owner".into(), ..run(1) });
    world.exit(owner, 0, 1);
    world.apply(Command::UndrainNode(node));
    world.wait(EVIDENCE_MS);
    assert_eq!((world.job(owner).attempt, world.job(job).attempt), (2, 1));
}

#[test]
fn a_job_without_restarts_keeps_its_gpus_until_the_cause_is_known() {
    let mut world = cluster("block b: n[1-3] x4", 12);
    let job = world.start(JobSpec { restarts: 0, ..run(2) });
    world.deploy(FillerSpec { notice_ms: 30_000, ..filler("serve", 4, 1) });
    world.run();
    let (nodes, other) = (world.nodes_of(job), world.start(later(2)));
    world.exit(job, 0, 1);
    world.break_gpu(nodes[1], Seer::Agent);
    world.agents();
    world.wait(EVIDENCE_MS);
    assert_eq!((world.job(job).attempt, world.job(other).attempt), (2, 0));
}

#[test]
fn a_job_that_will_fail_preempts_nobody_for_a_drained_node() {
    let mut world = cluster("block b: n[1-3] x4", 8);
    let job = world.start(JobSpec { restarts: 0, ..run(2) });
    let borrower = world.start(gang(1, 4, None));
    world.exit(job, 0, 1);
    world.drain(world.nodes_of(job)[1]);
    world.agents();
    world.wait(EVIDENCE_MS);
    assert_eq!(
        [job, borrower].map(|id| world.job(id).state),
        [JobState::Failed, JobState::Running]
    );
}

#[test]
fn of_two_runs_without_replacements_the_more_important_one_takes_the_gpus_of_the_other() {
    let mut world = cluster("block b: n[1-4] x4", 16);
    let jobs = [world.start(run(2)), world.start(later(2))];
    jobs.into_iter().for_each(|job| world.drain(world.nodes_of(job)[0]));
    world.agents();
    world.run();
    assert_eq!(jobs.map(|job| world.job(job).attempt), [1, 2]);
}

#[test]
fn a_second_failure_leaves_its_culprit_before_the_shared_nodes() {
    let mut world = cluster("block b: n[1-4] x4", 16);
    let job = world.start(run(2));
    for _ in 0..2 {
        world.crash(job, 1);
        world.agents();
    }
    assert_eq!(world.nodes_of(job), ["n1", "n4"].map(|name| world.node(name)));
}

#[test]
fn a_gpu_that_was_cordoned_just_before_a_crash_is_its_cause() {
    for (before_ms, failures) in [(5_000, 0), (61_000, 1)] {
        let mut world = cluster("block b: n[1-3] x4", 12);
        let job = world.start(run(2));
        world.break_gpu(world.nodes_of(job)[1], Seer::AgentCordon);
        world.wait(before_ms);
        world.crash(job, 0);
        assert_eq!((world.job(job).attempt, world.job(job).failures), (2, failures));
    }
}

/// A queue in which one job can run.
fn single(name: &str) -> Command {
    let total = [(LimitKind::Running, 1.into())].into();
    let limits = Arc::new(QueueLimits { total, ..QueueLimits::default() }).into();
    Command::SetQueue(QueueSpec { limits, ..queue(name, 0, None) })
}

/// Crashes a job until it has to wait for its restart delay.
fn back_off(world: &mut World, job: JobId) {
    while world.job(job).state == JobState::Running {
        world.crash(job, 0);
        world.agents();
    }
    assert!(world.job(job).keeps_gpus());
}

#[test]
fn a_job_that_changes_its_queue_after_a_crash_waits_for_that_queues_limit() {
    let mut world = cluster(RACKS, 0);
    world.apply(single("full"));
    world.start(JobSpec { queue: "full".into(), ..run(1) });
    let job = world.start(run(2));
    back_off(&mut world, job);
    let change = JobChange::Set(Settings { queue: Some("full".into()), ..Settings::default() });
    world.change(job, None, change).unwrap();
    world.wait(KEEP_MS / 2);
    assert!(matches!(world.job(job).reason.why(), Some(Why::AtLimit { .. })));
}

#[test]
fn a_job_that_is_held_or_postponed_after_a_crash_does_not_count_as_running() {
    let postpone = JobChange::Set(Settings {
        begin_ms: Some(4_000_000_000_000).into(),
        ..Settings::default()
    });
    for (change, is_stopping) in
        [(JobChange::Hold, true), (JobChange::Hold, false), (postpone, false)]
    {
        let mut world = cluster(RACKS, 0);
        world.apply(single("run"));
        let [job, next] = [run(2), run(1)].map(|spec| world.start(spec));
        match is_stopping {
            true => world.exit(job, 0, 1),
            false => back_off(&mut world, job),
        }
        world.change(job, None, change.clone()).unwrap();
        world.agents();
        world.wait(EVIDENCE_MS);
        world.run();
        assert_eq!(world.job(next).state, JobState::Running, "{change:?}, {is_stopping}");
    }
}

#[test]
fn a_start_time_that_has_passed_releases_no_gpus() {
    let mut world = cluster(RACKS, 0);
    let job = world.start(run(2));
    back_off(&mut world, job);
    let change = JobChange::Set(Settings { begin_ms: Some(1).into(), ..Settings::default() });
    world.change(job, None, change).unwrap();
    assert!(world.job(job).keeps_gpus());
}
