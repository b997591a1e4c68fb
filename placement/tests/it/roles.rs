//! Tests jobs with roles: how they start, finish and restart, and how their extra replicas yield.

use rowen_state::{
    Cluster,
    command::Command,
    model::{GpuMask, JobChange, JobId, ReplicaRange, Reply, Settings},
    scheduler::{
        goodput::Culprit,
        jobs::{
            FillerSpec, HangStage, IdleReport, Job, JobSpec, JobState, LabelRule, LabelTest, Probe,
            ProgressDeadline, Rerun, Resources,
        },
        nodes::TaskPhase,
        queues::{QueueSpec, Quota, ReservationSpec},
        roles::{JobRole, ReplicaIndex, Roles},
        steps::{JobKind, StepCommand, StepSpec},
        timing::Timing,
    },
};
use rowen_topology::Level;

use crate::{
    told::words,
    world::{World, filler, gang},
};

const HOUR_MS: u64 = 3_600_000;

pub(crate) fn role(name: &str, workers: u32, gpus: u32) -> JobRole {
    let resources = Resources { gpus, ..Resources::default() };
    JobRole {
        name: name.into(),
        min: 1,
        max: 1,
        must_finish: true,
        workers,
        processes_per_worker: 1,
        resources,
        ..JobRole::default()
    }
}

pub(crate) fn replicas(min: u32, max: u32, gpus: u32) -> JobRole {
    JobRole { min, max, restarts_alone: true, restarts: 2, ..role("train", 1, gpus) }
}

pub(crate) fn job(all: impl IntoIterator<Item = JobRole>) -> JobSpec {
    let mut spec = gang(1, 1, None);
    *spec.control.roles =
        Some(Roles { all: all.into_iter().collect(), below_min_ms: 600_000 }.into());
    spec
}

impl World {
    /// A replica without GPUs needs a port in addition to those that are kept for the node's GPUs.
    pub(crate) fn with_ports(drawing: &str) -> World {
        let mut world = World { ports: 16, ..World::new(drawing) };
        for node in world.cluster.nodes().iter().map(|(id, _)| id).collect::<Vec<_>>() {
            world.node_up(node, GpuMask::first(64));
        }
        world
    }

    pub(crate) fn member(&self, job: JobId, role: usize, replica: u32) -> &Job {
        self.cluster.task_of(job, ReplicaIndex { role, replica }.index().unwrap()).unwrap()
    }

    pub(crate) fn shown(&self, id: JobId) -> JobState {
        self.cluster.shown_state(self.job(id))
    }

    /// The GPUs of the members that are not stopping.
    pub(crate) fn gpus_of(&self, job: JobId) -> u64 {
        self.cluster
            .tasks_of(job)
            .filter(|row| row.allocation.is_some() && row.stopping.is_none())
            .map(|row| row.spec.gpus())
            .sum()
    }

    pub(crate) fn after(&mut self, ms: u64) {
        self.now_ms += ms;
        self.apply(Command::Tick);
        (0..3).for_each(|_| self.run());
    }

    fn set_replicas(&mut self, job: JobId, min: u32, max: u32) {
        let replicas = Some(Box::new(ReplicaRange { role: "train".into(), min, max })).into();
        self.change(job, None, JobChange::Set(Settings { replicas, ..Settings::default() }))
            .unwrap();
        self.after(0);
    }
}

#[test]
fn roles_receive_exactly_their_gpus_together_or_not_at_all() {
    let mut world = World::with_ports("block a: n[1-2] x8");
    let other = world.submit(gang(1, 7, None));
    world.run();
    let id =
        world.submit(job([role("a", 1, 8), role("b", 1, 1), role("c", 1, 1), role("d", 1, 0)]));
    world.run();
    assert_eq!(
        (world.shown(id), world.cluster.allocations().len()),
        (JobState::Queued, 1),
        "{}",
        world.said(id)
    );
    world.finish(other, 0);
    world.run();
    assert_eq!(
        (world.shown(id), world.gpus_of(id), world.cluster.allocations().len()),
        (JobState::Running, 10, 4)
    );
}

#[test]
fn the_job_waits_for_its_slowest_victim() {
    let mut world = World::with_ports("block a: n[1-2] x8");
    world.deploy(filler("chat", 8, 1));
    world.run();
    let id = world.submit(job([role("head", 1, 0), role("a", 1, 8), role("b", 1, 4)]));
    world.settle();
    assert_eq!((world.shown(id), world.gpus_of(id)), (JobState::Holding, 0));
    world.agents();
    assert_eq!((world.shown(id), world.gpus_of(id)), (JobState::Starting, 12));
}

#[test]
fn the_constraint_of_the_job_covers_all_roles_and_later_replicas() {
    let mut world = World::with_ports("block a: a[1-2] x8\nblock b: b[1-3] x8");
    let id = world.submit(JobSpec {
        required: Some(Level::Block),
        ..job([role("head", 1, 8), replicas(2, 6, 4)])
    });
    world.after(0);
    assert_eq!(world.gpus_of(id), 24, "it fills the larger block\n{}", world.picture());
    assert_eq!(world.code(world.member(id, 1, 5).id), "extra_domain_full");
    let never = world.submit(JobSpec {
        required: Some(Level::Block),
        ..job([role("a", 2, 8), role("b", 2, 8)])
    });
    world.run();
    assert_eq!(world.code(never), "too_large");
}

#[test]
fn a_role_is_launched_when_the_one_before_it_is_ready() {
    let mut world = World::with_ports("block a: n1 x8");
    let id = world.submit(job([
        role("head", 1, 0),
        JobRole { after: vec!["head".into()], ..role("train", 1, 8) },
    ]));
    world.settle();
    let is_deferred = |world: &World| {
        *world.cluster.allocation_of(world.member(id, 1, 0).id, 1).unwrap().service.is_deferred
    };
    assert!(is_deferred(&world) && world.gpus_of(id) == 8);
    let head = world.member(id, 0, 0).allocation.unwrap();
    let reports = world.task_reports(|own, _| (own.id == head).then_some(TaskPhase::Running));
    world.apply(Command::Report(reports));
    assert!(!is_deferred(&world));
}

#[test]
fn the_job_completes_with_the_roles_that_must_finish() {
    let mut world = World::with_ports("block a: n1 x8");
    let id = world
        .submit(job([JobRole { must_finish: false, ..role("head", 1, 0) }, role("train", 2, 2)]));
    world.run();
    world.finish(world.member(id, 1, 0).id, 0);
    assert_eq!(world.shown(id), JobState::Stopping);
    world.run();
    assert_eq!(
        (world.shown(id), world.job(id).exit_code, world.cluster.jobs().len()),
        (JobState::Completed, 0, 1)
    );
}

#[test]
fn a_failure_restarts_the_replica_or_the_job() {
    let mut world = World::with_ports("block a: n1 x8");
    let id = world.submit(JobSpec { restarts: 1, ..job([role("head", 1, 0), replicas(2, 2, 4)]) });
    world.run();
    let attempts = |world: &World| {
        [world.job(id), world.member(id, 0, 0), world.member(id, 1, 0), world.member(id, 1, 1)]
            .map(|row| row.attempt)
    };
    world.finish(world.member(id, 1, 1).id, 1);
    world.after(5_000);
    assert_eq!(attempts(&world), [1, 1, 1, 2]);
    world.finish(world.member(id, 0, 0).id, 1);
    world.after(5_000);
    assert_eq!(attempts(&world), [2, 2, 2, 3]);
    world.finish(world.member(id, 0, 0).id, 9);
    world.after(5_000);
    assert_eq!((world.shown(id), world.job(id).exit_code), (JobState::Failed, 9));
    assert!(world.said(id).starts_with("role head: "), "{}", world.said(id));
}

#[test]
fn a_job_that_stays_below_its_minimum_is_requeued() {
    let mut world = World::with_ports("block a: n[1-2] x8");
    let id = world.submit(job([replicas(2, 2, 8)]));
    world.run();
    world.apply(Command::DrainNode { node: world.node("n1"), reason: String::new() });
    world.after(0);
    world.after(599_000);
    assert_eq!((world.shown(id), world.gpus_of(id)), (JobState::Running, 8));
    world.after(1_000);
    assert_eq!((world.shown(id), world.gpus_of(id)), (JobState::Queued, 0));
}

#[test]
fn the_wait_after_a_restore_does_not_count_toward_below_min() {
    let mut world = World::with_ports("block a: n[1-2] x8");
    let id = world.submit(job([replicas(2, 2, 8)]));
    world.run();
    let timing =
        Timing { node_lease_ms: 10_000, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 1_000 };
    world.cluster = world.cluster.clone().reincarnate("r1:7077", 1_000, timing, HOUR_MS).0;
    world.apply(Command::DrainNode { node: world.node("n1"), reason: String::new() });
    world.after(0);
    world.after(HOUR_MS);
    world.apply(Command::SettleTiming { since: world.cluster.meta().timing.unwrap().since });
    assert_eq!((world.shown(id), world.gpus_of(id)), (JobState::Running, 8));
    world.now_ms += 600_000;
    world.apply(Command::Tick);
    let own = world.cluster.allocations().values().next().unwrap();
    assert!(
        words(&world.cluster).gang_stop(own, own.stop.unwrap().reason).contains("too few replicas")
    );
}

#[test]
fn a_required_replica_that_fails_too_often_fails_its_job_despite_extra_ones() {
    let mut world = World::with_ports("block a: n[1-3] x8");
    let id = world.submit(job([replicas(1, 2, 8)]));
    world.after(0);
    for _ in 0..3 {
        world.finish(world.member(id, 0, 0).id, 7);
        world.after(60_000);
    }
    assert_eq!((world.shown(id), world.job(id).exit_code), (JobState::Failed, 7));
}

#[test]
fn only_a_replica_that_is_not_ready_in_time_fails() {
    for (phase, expect) in
        [(TaskPhase::Ready, JobState::Running), (TaskPhase::Running, JobState::Failed)]
    {
        let mut world = World::with_ports("block a: n1 x8");
        let readiness = Some(Probe { period_ms: 1_000, ..Probe::default() });
        let id = world.submit(job([JobRole {
            readiness,
            ready_timeout_ms: Some(60_000).into(),
            ..role("head", 1, 1)
        }]));
        world.settle();
        world.apply(Command::Report(world.task_reports(|_, _| Some(phase))));
        world.now_ms += 59_000;
        world.apply(Command::Tick);
        assert_eq!(world.shown(id), JobState::Running);
        world.after(1_000);
        assert_eq!(world.shown(id), expect);
    }
}

#[test]
fn the_idle_limit_cancels_a_job_that_is_still_starting() {
    for spec in [gang(1, 8, None), job([role("a", 1, 8)])] {
        let (mut world, mut queue) =
            (World::with_ports("block a: n1 x8"), QueueSpec::named("default"));
        queue.policy.idle_stop_ms = HOUR_MS;
        world.apply(Command::SetQueue(queue));
        let id = world.submit(spec);
        world.settle();
        for hours in 1..=2 {
            world.now_ms += HOUR_MS;
            world.apply(Command::Idle(IdleReport {
                job: id,
                attempt: 1,
                idle_ms: hours * HOUR_MS,
                part: None.into(),
            }));
        }
        world.run();
        assert_eq!((world.shown(id), world.code(id)), (JobState::Cancelled, "idle_limit"));
    }
}

#[test]
fn replicas_hang_together() {
    let (mut world, mut spec) = (World::with_ports("block a: n1 x8"), job([replicas(2, 2, 4)]));
    *spec.control.progress = Some(
        ProgressDeadline {
            timeout_ms: 60_000,
            restarts: 1,
            diagnostic: Vec::new(),
            diagnostic_timeout_ms: 1_000,
        }
        .into(),
    );
    let id = world.submit(spec);
    world.run();
    world.apply(Command::Hang(world.member(id, 0, 0).allocation.unwrap(), HangStage::Detected));
    world.after(0);
    assert_eq!([0, 1].map(|replica| world.member(id, 0, replica).attempt), [2, 2]);
}

#[test]
fn a_canceled_component_releases_its_node_until_the_job_is_requeued() {
    let (mut world, mut spec) =
        (World::with_ports("block a: n[1-2] x8"), job([role("a", 1, 1), role("b", 1, 2)]));
    *spec.run.kind = JobKind::Batch;
    spec.run.slurm.insert(JobSpec::SEPARATE_NODES.into(), "1".into());
    let id = world.submit(spec);
    world.run();
    assert!(world.cluster.nodes().values().all(|node| node.owners().len() == 1));
    let cancel = |world: &mut World, role| {
        world.change(id, ReplicaIndex { role, replica: 0 }.index(), JobChange::Cancel).unwrap();
        world.after(0);
        assert_eq!(world.cluster.verify(), []);
        (world.shown(id), world.gpus_of(id))
    };
    assert_eq!(cancel(&mut world, 1), (JobState::Running, 1));
    world.apply(Command::RequeueJob(id));
    world.after(0);
    assert_eq!(world.gpus_of(id), 3);
    assert_eq!(cancel(&mut world, 0), (JobState::Cancelled, 0));
}

#[test]
fn a_pending_placement_goes_on_without_a_canceled_component() {
    let (mut world, mut spec) =
        (World::with_ports("block a: n[1-2] x8"), job([role("a", 1, 8), role("b", 1, 8)]));
    world.deploy(filler("chat", 8, 2));
    world.run();
    *spec.run.kind = JobKind::Batch;
    let id = world.submit(spec);
    world.settle();
    let later = world.cluster.tasks_of(id).last().unwrap().id;
    world.apply(Command::CancelJob(later));
    assert_eq!((world.shown(id), world.cluster.verify()), (JobState::Holding, vec![]));
    world.agents();
    assert_eq!(world.gpus_of(id), 8);
}

#[test]
fn a_role_without_gpus_uses_the_nodes_of_a_queue_that_accepts_its_job() {
    let mut world =
        World::with_ports("block a: n[1-2] x8\nlabel hall=default: n1\nlabel hall=cpu: n2");
    for (name, tenant) in [("default", None), ("cpu", None), ("private", Some("other".into()))] {
        let labels = vec![LabelRule { key: "hall".into(), test: LabelTest::In(vec![name.into()]) }];
        world.apply(Command::SetQueue(QueueSpec { labels, tenant, ..QueueSpec::named(name) }));
    }
    let pooled = |pool: &str, gpus| {
        job([role("a", 1, 1), JobRole { pool: Some(pool.to_owned()).into(), ..role("b", 1, gpus) }])
    };
    for (pool, gpus) in [("private", 0), ("unknown", 0), ("leased", 0), ("cpu", 1)] {
        assert!(world.try_apply(Command::SubmitJob(pooled(pool, gpus))).is_err(), "{pool}");
    }
    let id = world.submit(pooled("cpu", 0));
    world.run();
    let workers = world.cluster.workers_of(id, 1).unwrap().all();
    assert_eq!(
        Vec::from_iter(workers.map(|(_, one)| one.task.node)),
        ["n1", "n2"].map(|name| world.node(name))
    );
}

#[test]
fn extra_replicas_yield_to_any_job_and_return() {
    let mut world = World::with_ports("block a: n[1-4] x8");
    let id = world.submit(JobSpec { priority: 9, ..job([replicas(1, 8, 8)]) });
    world.after(0);
    assert_eq!(world.gpus_of(id), 32);
    let other = world.submit(gang(2, 8, None));
    world.after(0);
    assert_eq!((world.job(other).state, world.gpus_of(id)), (JobState::Running, 16));
    world.finish(other, 0);
    world.after(0);
    assert_eq!((world.gpus_of(id), world.member(id, 0, 0).attempt), (32, 1));
    world.set_replicas(id, 2, 3);
    assert_eq!(world.gpus_of(id), 24);
    assert!(
        world
            .cluster
            .tasks_of(id)
            .filter(|row| !row.spec.is_extra())
            .all(|row| row.state == JobState::Running)
    );
    assert_eq!(world.cluster.running_extras().count(), 1);
}

#[test]
fn a_role_without_gpus_shrinks_without_ending_its_job() {
    let mut world = World::with_ports("block a: n[1-4] x8");
    let id = world.submit(job([role("a", 1, 8), replicas(3, 3, 0)]));
    world.after(0);
    assert_eq!(world.cluster.tasks_of(id).count(), 4);
    world.set_replicas(id, 1, 1);
    world.after(HOUR_MS);
    assert_eq!((world.shown(id), world.cluster.tasks_of(id).count()), (JobState::Running, 2));
}

#[test]
fn extra_replicas_compete_with_fillers_by_value() {
    let mut world = World::with_ports("block a: n[1-3] x8");
    world.deploy(FillerSpec { value_micros: 3_000_000, ..filler("chat", 8, 3) });
    world.run();
    let id = world.submit(job([replicas(1, 3, 8)]));
    for (value_micros, gpus) in [(2_000_000, 8), (9_000_000, 24), (1_000_000, 8)] {
        world.apply(Command::SetQueue(QueueSpec {
            replica_value_micros: Some(value_micros).into(),
            ..QueueSpec::named("default")
        }));
        world.after(HOUR_MS);
        world.after(HOUR_MS);
        assert_eq!(world.gpus_of(id), gpus, "{value_micros}\n{}", world.picture());
    }
}

#[test]
fn evictions_for_an_extra_replica_count_toward_the_fillers_limit() {
    let mut world = World::with_ports("block a: n[1-2] x8\nblock b: n3 x4");
    let other = world.submit(gang(1, 4, None));
    let id = world.submit(job([replicas(1, 1, 8)]));
    world.after(0);
    let spec = FillerSpec { evictions_per_h: Some(1), value_micros: 1, ..filler("chat", 4, 2) };
    let chat = world.deploy(spec);
    world.after(0);
    world.finish(other, 0);
    world.set_replicas(id, 1, 2);
    world.after(0);
    assert_eq!(world.gpus_of(id), 16);
    assert!(world.cluster.fillers().get(chat).unwrap().instances.is_empty());
}

#[test]
fn a_growing_gang_and_a_filler_evict_an_extra_replica_only_once() {
    let mut world = World::with_ports("block a: n[1-5] x8");
    let other = world.submit(gang(4, 8, None));
    let mut elastic = gang(2, 8, None);
    (elastic.shape.min_workers, elastic.shape.grow_after_ms) = (Some(1), Some(HOUR_MS));
    let elastic = world.submit(elastic);
    world.after(0);
    world.finish(other, 0);
    let id = world.submit(job([JobRole { workers: 2, ..replicas(1, 2, 8) }]));
    world.after(0);
    assert_eq!(world.gpus_of(id), 32);
    world.deploy(FillerSpec { min_instances: 1, ..filler("chat", 8, 1) });
    world.after(HOUR_MS);
    assert_eq!((world.job(elastic).attempt, world.gpus_of(id)), (2, 16));
}

#[test]
fn extra_replicas_stay_within_a_limit_and_leave_it_to_other_jobs() {
    let mut world = World::with_ports("block a: n[1-4] x8");
    world.apply(Command::SetQueue(QueueSpec {
        quota: Quota { guarantee_gpus: 0, limit_gpus: Some(16) },
        ..QueueSpec::named("default")
    }));
    let id = world.submit(job([replicas(1, 4, 8)]));
    world.after(0);
    assert_eq!((world.gpus_of(id), world.code(world.member(id, 0, 3).id)), (16, "extra_at_limit"));
    let other = world.submit(gang(1, 8, None));
    world.after(0);
    assert_eq!((world.job(other).state, world.gpus_of(id)), (JobState::Running, 8));
}

#[test]
pub(crate) fn replicas_start_until_shortly_before_a_reservation() {
    let mut world = World::with_ports("block a: n[1-3] x8");
    world.apply(Command::Reserve(ReservationSpec {
        name: "work".into(),
        queue: None,
        shape: None,
        nodes: world.cluster.nodes().iter().map(|(id, _)| id).collect(),
        start_ms: Some(world.now_ms + 10 * HOUR_MS),
        duration_ms: HOUR_MS,
        every_ms: None,
        keep_empty_ms: 0,
        evicts: false,
    }));
    let id = world.submit(JobSpec { time_limit_ms: Some(9 * HOUR_MS), ..job([replicas(2, 2, 8)]) });
    world.run();
    world.after(8 * HOUR_MS);
    world.finish(world.member(id, 0, 0).id, 1);
    world.after(5_000);
    assert_eq!(world.gpus_of(id), 16);
    world.set_replicas(id, 2, 3);
    assert_eq!(world.gpus_of(id), 24);
    world.after(HOUR_MS);
    assert_eq!((world.shown(id), world.code(id)), (JobState::Failed, "time_limit"));
}

#[test]
fn a_waiting_job_with_roles_is_not_starved_by_later_ones() {
    let mut world = World::with_ports("block a: n[1-2] x8");
    let limited = |spec, hours| JobSpec { time_limit_ms: Some(hours * HOUR_MS), ..spec };
    world.submit(limited(gang(1, 8, None), 2));
    world.run();
    let id = world.submit(job([role("a", 1, 8), role("b", 2, 4)]));
    let [long, short] = [3, 1].map(|hours| world.submit(limited(gang(1, 8, None), hours)));
    world.run();
    assert_eq!([long, short].map(|id| world.job(id).state), [JobState::Queued, JobState::Running]);
    world.after(2 * HOUR_MS);
    assert_eq!(world.shown(id), JobState::Running);
}

#[test]
fn a_guarantee_covers_all_roles() {
    let mut world = World::with_ports("block a: n[1-2] x8");
    world.apply(Command::SetQueue(QueueSpec {
        quota: Quota { guarantee_gpus: 10, limit_gpus: None },
        ..QueueSpec::named("team")
    }));
    let borrowers = [(); 2].map(|()| world.submit(gang(1, 8, None)));
    world.run();
    let id =
        world.submit(JobSpec { queue: "team".into(), ..job([role("a", 1, 8), role("b", 2, 1)]) });
    world.after(0);
    assert_eq!(
        (world.gpus_of(id), borrowers.map(|id| world.job(id).state)),
        (10, [JobState::Queued; 2])
    );
}

#[test]
fn a_step_spans_members_and_outlives_one_of_them() {
    let mut world = World::with_ports("block a: n1 x8");
    let id = world.submit(job([role("head", 1, 1), replicas(2, 2, 2)]));
    world.run();
    let spec = StepSpec { session: 1, tasks: vec![1; 3], ..StepSpec::default() };
    world.apply(Command::Step(StepCommand::Start { job: id, attempt: 1, spec }));
    let gpus = |world: &World| -> Vec<u32> {
        let gangs = world.cluster.workers_of(id, 1).unwrap().gangs();
        gangs
            .map(|(_, own)| world.cluster.steps_on(own, 0).map(|(_, part)| part.gpus.count()).sum())
            .collect()
    };
    assert_eq!(gpus(&world), [1, 2, 2]);
    world.finish(world.member(id, 1, 0).id, 1);
    world.after(5_000);
    assert_eq!(gpus(&world), [1, 0, 2]);
}

#[test]
fn a_finished_job_keeps_no_variables_and_survives_a_snapshot() {
    let mut world = World::with_ports("block a: n1 x8");
    let id = world.submit(job([JobRole {
        env: [("KEY".into(), "value".into())].into(),
        ..replicas(1, 3, 4)
    }]));
    world.after(0);
    let restored = Cluster::from_snapshot(&world.cluster.to_snapshot().unwrap()).unwrap();
    assert_eq!(
        (restored.state_hash(), restored.verify()),
        (world.cluster.state_hash(), Vec::new())
    );
    world.apply(Command::CancelJob(id));
    world.run();
    let value = |world: &World, id| world.job(id).spec.roles().unwrap().all[0].env["KEY"].clone();
    assert_eq!((world.shown(id), value(&world, id)), (JobState::Cancelled, String::new()));
    let Reply::Job(again) = world.apply(Command::RerunJob { job: id, part: Rerun::Whole }) else {
        panic!()
    };
    assert_eq!(value(&world, again), "value");
}

#[test]
fn a_larger_minimum_keeps_the_running_replicas_and_skips_no_number() {
    for other_nodes in [1, 5] {
        let mut world = World::with_ports("block a: n[1-8] x8");
        let other = world.submit(gang(other_nodes, 8, None));
        let id = world.submit(job([replicas(1, 3, 8)]));
        world.after(0);
        world.set_replicas(id, 4, 4);
        world.finish(other, 0);
        world.after(0);
        let rows = world.cluster.replicas_of(world.job(id), 0);
        let rows: Vec<_> =
            rows.map(|row| (row.replica_index().unwrap().replica, row.attempt)).collect();
        assert_eq!(rows, [(0, 1), (1, 1), (2, 1), (3, 1)]);
    }
}

#[test]
fn a_preemption_of_one_role_is_predicted_and_counted_for_the_whole_job() {
    let mut world = World::with_ports("block a: n[1-2] x8");
    let quota = Quota { guarantee_gpus: 8, limit_gpus: None };
    world.apply(Command::SetQueue(QueueSpec { quota, ..QueueSpec::named("owner") }));
    let id = world.submit(job([role("a", 1, 8), role("b", 1, 8)]));
    world.after(0);
    world.after(60_000);
    let urgent = JobSpec { queue: "owner".into(), ..gang(1, 8, None) };
    assert_eq!(rowen_placement::dry_run(&world.cluster, &urgent).victims.len(), 2);
    world.submit(urgent);
    world.after(0);
    let sums = world.cluster.goodput_of(world.job(id)).unwrap().sums;
    assert_eq!(sums.setback(Culprit::Preemption).count, 1);
    assert_eq!(sums.setback(Culprit::Job), Default::default());
}
