//! Tests that jobs with roles and jobs without GPUs have the rights of gangs. A node has 16 cores per GPU.

use rowen_placement::{Becomes, dry_run, planned_starts, what_if};
use rowen_state::{
    command::Command,
    scheduler::{
        jobs::{JobSpec, JobState},
        nodes::TaskPhase,
        queues::{QueueSpec, Quota, ReservationSpec},
        roles::JobRole,
    },
};
use rowen_topology::Level;

use crate::{
    roles::{job, replicas, role},
    world::{World, filler, gang},
};

const HOUR_MS: u64 = 3_600_000;

fn with_cores(mut role: JobRole, cpus: u32) -> JobRole {
    role.resources.cpus = cpus;
    role
}

fn head() -> JobRole {
    with_cores(role("head", 1, 0), 4)
}

fn plain(workers: u32, gpus: u32, cpus: u32) -> JobSpec {
    let mut spec = gang(workers, gpus, None);
    spec.resources.cpus = cpus;
    spec
}

fn for_hours(hours: u64, spec: JobSpec) -> JobSpec {
    JobSpec { time_limit_ms: Some(hours * HOUR_MS), ..spec }
}

fn guarantee(world: &mut World, queue: &str, guarantee_gpus: u64) {
    let quota = Quota { guarantee_gpus, limit_gpus: None };
    world.apply(Command::SetQueue(QueueSpec { quota, ..QueueSpec::named(queue) }));
}

#[test]
fn work_without_gpus_evicts_one_filler_for_its_cores() {
    for spec in [plain(1, 0, 4), job([head()]), job([head(), with_cores(role("a", 1, 8), 64)])] {
        let mut world = World::with_ports("block a: n[1-2] x8");
        let mut chat = filler("chat", 8, 2);
        chat.resources.cpus = 128;
        world.deploy(chat);
        world.run();
        let id = world.submit(spec);
        world.after(0);
        assert_eq!((world.shown(id), world.cluster.meta().evictions), (JobState::Running, 1));

        // A job without roles has only borrowed the cores.
        let whole = world.submit(plain(2, 8, 128));
        world.after(0);
        assert_eq!(world.shown(whole) == JobState::Running, world.job(id).members.is_none());
    }
}

#[test]
fn a_job_whose_head_never_fits_reserves_nothing() {
    let mut world = World::with_ports("block a: n[1-2] x8");
    let never = world.submit(job([head(), with_cores(role("a", 2, 8), 128)]));
    let later = world.submit(gang(1, 1, None));
    world.run();
    assert_eq!((world.code(never), world.shown(later)), ("too_large", JobState::Running));
    assert!(world.said(never).contains("role head"), "{}", world.said(never));
}

#[test]
fn a_reservation_includes_the_cores_of_a_head() {
    let mut world = World::with_ports("block a: n[1-2] x8");
    let first = world.submit(for_hours(2, plain(1, 8, 128)));
    world.run();
    let id = world.submit(job([head(), with_cores(role("a", 1, 8), 128)]));
    let long = world.submit(plain(1, 8, 128));
    let short = world.submit(for_hours(1, plain(1, 0, 128)));
    world.run();
    assert_eq!([long, short].map(|id| world.shown(id)), [JobState::Queued, JobState::Running]);
    assert_eq!(planned_starts(&world.cluster)[&id].after, Some(first));
}

#[test]
fn the_time_limit_of_a_head_determines_an_expected_start() {
    let mut exclusive = gang(1, 1, None);
    exclusive.shape.nodes.exclusive = Some(Level::Node);
    for spec in [plain(1, 8, 128), exclusive] {
        let mut world = World::with_ports("block a: n1 x8");
        world.submit(for_hours(2, job([head()])));
        world.run();
        let id = world.submit(spec);
        assert_eq!((planned_starts(&world.cluster)[&id].by_ms - world.now_ms) / HOUR_MS, 2);
    }
}

#[test]
fn a_guarantee_preempts_a_head_unless_another_protects_it() {
    for (theirs, expect) in [(0, JobState::Running), (1, JobState::Queued)] {
        let mut world = World::with_ports("block a: n1 x8");
        guarantee(&mut world, "default", theirs);
        guarantee(&mut world, "prod", 4);
        world.submit(job([head()]));
        world.run();
        let id = world.submit(JobSpec { queue: "prod".into(), ..plain(1, 4, 128) });
        world.after(0);
        assert_eq!(world.shown(id), expect);
    }
}

#[test]
fn a_crashed_replica_leaves_its_gpus_only_to_a_job_that_could_preempt_it() {
    for (guaranteed, expect) in [(0, JobState::Queued), (8, JobState::Running)] {
        let mut world = World::with_ports("block a: n[1-2] x8");
        guarantee(&mut world, "other", guaranteed);
        let id = world.submit(job([JobRole { workers: 2, ..replicas(2, 2, 4) }]));
        world.run();
        world.deploy(filler("chat", 1, 8));
        let own = world.member(id, 0, 1).allocation.unwrap();
        let crash = TaskPhase::Exited { code: 1 };
        let reports = world.task_reports(|one, rank| (one.id == own && rank == 0).then_some(crash));
        world.apply(Command::Report(reports));
        let later = world.submit(JobSpec { queue: "other".into(), ..gang(1, 8, None) });
        world.after(0);
        world.after(5_000);
        assert_eq!((world.shown(later), world.gpus_of(id)), (expect, 16 - guaranteed));
        assert_eq!(world.member(id, 0, 0).attempt, 1, "the healthy replica continues");
    }
}

#[test]
fn a_crashed_replica_stays_a_required_one_if_gpus_are_free() {
    let mut world = World::with_ports("block a: n[1-2] x8");
    let id = world.submit(job([replicas(1, 2, 8)]));
    world.after(0);
    world.finish(world.member(id, 0, 0).id, 1);
    world.after(5_000);
    assert_eq!((world.member(id, 0, 0).spec.is_extra(), world.gpus_of(id)), (false, 16));
}

#[test]
fn idle_gpus_go_to_extra_replicas_by_fair_share() {
    let mut world = World::with_ports("block a: n1 x8");
    let jobs = [("alpha", 1), ("zeta", 2)].map(|(queue, weight)| {
        world.apply(Command::SetQueue(QueueSpec { weight, ..QueueSpec::named(queue) }));
        world.submit(JobSpec { queue: queue.into(), ..job([replicas(1, 8, 1)]) })
    });
    world.after(0);
    assert_eq!(jobs.map(|id| world.gpus_of(id)), [3, 5]);
}

#[test]
fn a_head_prefers_a_node_that_is_in_use() {
    let mut world = World::with_ports("block a: n[1-2] x8");
    world.submit(job([head(), with_cores(role("a", 1, 2), 32)]));
    world.run();
    assert_eq!(world.cluster.nodes().values().filter(|node| node.owners().is_empty()).count(), 1);
}

#[test]
fn a_preview_shows_a_job_with_roles_as_one_job() {
    let world = World::with_ports("block a: n[1-2] x8");
    let submit = Command::SubmitJob(job([head(), role("a", 2, 8)]));
    let jobs = what_if(&world.cluster, vec![submit]).unwrap().jobs;
    assert_eq!(
        Vec::from_iter(jobs.iter().map(|one| (one.becomes, one.nodes.len()))),
        [(Becomes::Starts, 2)]
    );
}

#[test]
fn ports_count_for_feasibility_and_reservations() {
    let mut world = World::with_ports("block a: n1 x8");
    let actors = |count| JobRole { name: "actor".into(), ..replicas(count, count, 0) };
    let never = world.submit(job([actors(9), role("a", 1, 8)]));
    world.submit(for_hours(1, job([actors(8)])));
    world.after(0);
    assert!(world.said(never).contains("can never start"), "{}", world.said(never));
    let next = world.submit(job([head(), role("a", 1, 8)]));
    let later = world.submit(plain(1, 8, 0));
    world.after(0);
    assert!(world.said(next).contains("ports; starts by"), "{}", world.said(next));
    assert_eq!(world.shown(later), JobState::Queued);
}

#[test]
fn many_domains_without_cores_do_not_hide_one_that_fits() {
    let mut world = World::with_ports("block a: n[1-20] x8");
    world.submit(plain(19, 4, 120));
    world.run();
    for gpus in [4, 0] {
        let spec = job([head(), with_cores(role("a", 1, gpus), 8)]);
        let id = world.submit(JobSpec { required: Some(Level::Node), ..spec });
        world.after(0);
        assert_eq!(world.shown(id), JobState::Running, "{}", world.said(id));
    }
}

#[test]
fn a_calendar_reservation_serves_every_form_before_other_queues() {
    for spec in [plain(1, 0, 4), job([head()]), job([head(), with_cores(role("a", 1, 4), 8)])] {
        let mut world = World::with_ports("block a: n[1-2] x8");
        guarantee(&mut world, "team", 0);
        world.apply(Command::Reserve(ReservationSpec {
            name: "ours".into(),
            queue: Some("team".into()),
            shape: None,
            nodes: [world.node("n2")].into(),
            start_ms: Some(world.now_ms + 4_000),
            duration_ms: HOUR_MS,
            every_ms: None,
            keep_empty_ms: 0,
            evicts: false,
        }));
        world.after(5_000);
        world.submit(plain(2, 8, 128));
        world.after(0);
        let mut spec = JobSpec { queue: "team".into(), ..spec };
        spec.take_size_from_roles();
        let predicted = dry_run(&world.cluster, &spec);
        assert!(predicted.fits_now, "{predicted:?}");
        let id = world.submit(spec);
        world.after(0);
        assert_eq!(world.shown(id), JobState::Running, "{}", world.said(id));
    }
}

#[test]
fn cores_that_a_gang_has_reserved_are_not_promised_again() {
    let mut world = World::with_ports("block a: n1 x8");
    let all =
        [(4, plain(1, 1, 16)), (4, plain(1, 8, 128)), (1, plain(1, 0, 32)), (9, plain(1, 0, 32))];
    let [.., short, long] = all.map(|(hours, spec)| {
        let id = world.submit(for_hours(hours, spec));
        world.after(0);
        id
    });
    assert_eq!((world.shown(short), world.shown(long)), (JobState::Running, JobState::Queued));
    assert!(!world.said(long).contains("starts by"), "{}", world.said(long));
}
