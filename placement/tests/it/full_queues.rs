//! Tests guarantees, reservations and recovery in queues that are at their limits.

use rowen_state::{
    command::Command,
    model::{JobId, LeaseKind},
    scheduler::{
        accounting::HOUR_MS,
        jobs::{
            JobSpec,
            JobState::{self, Holding, Queued, Running, Starting, Stopping},
        },
        queues::QueueSpec,
    },
};
use rowen_topology::Level;

use crate::{
    leases::ask,
    queues::queue,
    roles,
    world::{World, gang},
};

const GRACE_MS: u64 = 120_000;

pub(crate) fn cluster(drawing: &str, queues: impl IntoIterator<Item = QueueSpec>) -> World {
    let mut world = World::with_ports(drawing);
    queues.into_iter().for_each(|spec| _ = world.apply(Command::SetQueue(spec)));
    world
}

fn child(name: &str, guarantee: u64) -> QueueSpec {
    QueueSpec { parent: Some("top".into()), ..queue(name, guarantee, None) }
}

/// Four nodes, of which a department may use two. It guarantees both to `owner`.
fn department(min_run_ms: u64) -> World {
    let other = QueueSpec { min_run_ms, ..child("other", 0) };
    cluster("block a: n[1-4] x4", [queue("top", 0, Some(8)), child("owner", 8), other])
}

fn preempting(limit: u64) -> QueueSpec {
    QueueSpec { preempts: true, ..queue("team", 0, Some(limit)) }
}

pub(crate) fn job(queue: &str, workers: u32, gpus: u32, hours: u64) -> JobSpec {
    let time_limit_ms = Some(hours * HOUR_MS);
    JobSpec { queue: queue.into(), time_limit_ms, restarts: 9, ..gang(workers, gpus, None) }
}

pub(crate) fn on(nodes: &[&str], mut spec: JobSpec) -> JobSpec {
    spec.shape.nodes.only = nodes.iter().map(|name| (*name).to_owned()).collect();
    spec
}

pub(crate) fn ranked(priority: u32, spec: JobSpec) -> JobSpec {
    JobSpec { priority, ..spec }
}

fn exclusive(level: Level, mut spec: JobSpec) -> JobSpec {
    spec.shape.nodes.exclusive = Some(level);
    spec
}

impl World {
    pub(crate) fn states<const N: usize>(&self, jobs: [JobId; N]) -> [JobState; N] {
        jobs.map(|id| self.shown(id))
    }

    pub(crate) fn used(&self, queue: &str) -> u64 {
        self.cluster.queue_named(queue).unwrap().used_of("")
    }

    pub(crate) fn drain_all(&mut self, names: &[&str]) {
        for name in names {
            self.apply(Command::DrainNode { node: self.node(name), reason: String::new() });
        }
        self.after(0);
    }

    pub(crate) fn undrain_all(&mut self, names: &[&str]) {
        names.iter().for_each(|name| _ = self.apply(Command::UndrainNode(self.node(name))));
        self.after(0);
    }
}

#[test]
fn a_covered_job_combines_a_borrowers_part_of_the_limit_with_idle_nodes() {
    let head = roles::job([roles::role("head", 1, 0), roles::role("train", 2, 4)]);
    let forms = [job("owner", 2, 4, 1), on(&["n3", "n4"], job("owner", 2, 4, 1))];
    let with_roles = on(&["n3", "n4"], JobSpec { queue: "owner".into(), ..head });
    for spec in forms.into_iter().chain([with_roles]) {
        let mut world = department(0);
        let borrower = world.start(on(&["n1"], job("other", 1, 4, 48)));
        let covered = world.submit(spec);
        world.pass(0);
        assert_eq!(world.states([borrower, covered]), [Stopping, Holding]);
        world.agents();
        assert_eq!(world.states([borrower, covered]), [Queued, Starting]);
    }
}

#[test]
fn a_job_at_its_limit_preempts_no_more_than_the_limit_needs() {
    let mut world = cluster("block a: n[1-4] x4", [preempting(8)]);
    let [small, large, urgent] = [(1, 1), (4, 2), (3, 99)]
        .map(|(gpus, priority)| world.start(ranked(priority, job("team", 1, gpus, 9))));
    let new = world.submit(ranked(50, job("team", 1, 4, 1)));
    world.settle();
    assert_eq!(world.states([small, large, urgent, new]), [Running, Stopping, Running, Holding]);
}

#[test]
fn the_grace_periods_of_a_stopping_job_and_a_victim_run_together() {
    let mut world = cluster("block a: n[1-4] x4", [preempting(8)]);
    let [canceled, low] = [(); 2].map(|()| world.start(job("team", 1, 4, 9)));
    world.apply(Command::CancelJob(canceled));
    let new = world.submit(ranked(50, on(&["n3", "n4"], job("team", 2, 4, 1))));
    world.settle();
    assert_eq!(world.states([low, new]), [Stopping, Holding]);
    world.finish(low, 143);
    assert_eq!(world.states([new]), [Holding], "the canceled job still uses the limit");
    world.finish(canceled, 143);
    assert_eq!(world.states([new]), [Starting]);
}

#[test]
fn a_job_waits_for_a_stopping_job_instead_of_preempting_and_keeps_the_limit() {
    let mut world = cluster("block a: n[1-4] x4", [preempting(9)]);
    let [canceled, low] = [(); 2].map(|()| world.start(job("team", 1, 4, 9)));
    world.apply(Command::CancelJob(canceled));
    let new = world.submit(ranked(50, job("team", 1, 4, 1)));
    let small = world.submit(job("team", 1, 1, 1));
    world.settle();
    assert_eq!(world.states([low, new, small]), [Running, Queued, Queued]);
    world.after(0);
    assert_eq!(world.states([low, new, small]), [Running; 3]);
}

#[test]
fn a_later_job_preempts_at_the_limit_only_if_the_first_job_is_not_postponed() {
    for (minutes, expected) in [(24 * 60, Queued), (5, Holding)] {
        let mut world = cluster("block a: n[1-4] x4", [preempting(8)]);
        world.start(ranked(10, on(&["n1"], job("team", 1, 4, 1))));
        world.start(ranked(90, on(&["n2"], job("team", 1, 4, 1))));
        world.start(ranked(50, on(&["n3", "n4"], job("team", 2, 4, 1))));
        let spec = JobSpec { time_limit_ms: Some(minutes * 60_000), ..job("team", 1, 4, 1) };
        let later = world.submit(ranked(50, spec));
        world.settle();
        assert_eq!(world.states([later]), [expected]);
    }
}

#[test]
fn a_later_job_can_replace_a_victim_that_outlasts_the_reservation_anyway() {
    let mut world = cluster("block a: n[1-4] x4", [preempting(8)]);
    let low = world.start(ranked(10, job("team", 1, 2, 48)));
    world.start(ranked(90, job("team", 3, 2, 1)));
    world.start(ranked(50, job("team", 3, 2, 1)));
    let later = world.submit(ranked(50, job("team", 1, 2, 24)));
    world.settle();
    assert_eq!(world.states([low, later]), [Stopping, Holding]);
}

#[test]
fn a_job_that_waits_for_a_minimum_run_time_stays_within_its_guarantee() {
    let other = QueueSpec { min_run_ms: 2 * HOUR_MS, ..queue("other", 0, None) };
    let mut world = cluster("block a: n[1-3] x4", [queue("owner", 9, None), other]);
    world.start(job("other", 3, 3, 48));
    let covered = world.start(job("owner", 2, 4, 1));
    assert_eq!(world.code(covered), "awaits_minimum_run");
    let [within, beyond, short] = [24, 24, 1].map(|hours| world.start(job("owner", 1, 1, hours)));
    assert_eq!(world.states([within, beyond, short]), [Running, Queued, Queued]);
    assert_eq!(world.code(beyond), "limit_reserved");
    world.after(2 * HOUR_MS);
    assert_eq!(world.states([covered]), [Running]);
}

#[test]
fn a_guarantee_further_inside_precedes_the_reservation_of_a_parents() {
    let other = QueueSpec { min_run_ms: 2 * HOUR_MS, ..queue("other", 0, None) };
    let queues = [queue("top", 8, None), child("large", 0), child("small", 1), other];
    let mut world = cluster("block a: n[1-3] x4", queues);
    world.start(job("other", 3, 3, 48));
    world.start(job("large", 2, 4, 1));
    let [covered, beyond] = [(); 2].map(|()| world.start(job("small", 1, 1, 24)));
    assert_eq!(world.states([covered]), [Running]);
    assert_eq!(
        world.states([beyond]),
        [Running],
        "the parent's guarantee no longer covers the first job"
    );
}

#[test]
fn a_covered_job_at_a_limit_starts_when_the_minimum_run_time_ends() {
    let mut world = department(HOUR_MS);
    let borrower = world.start(job("other", 1, 4, 48));
    let covered = world.start(job("owner", 2, 4, 1));
    let later = world.start(job("other", 1, 1, 48));
    assert_eq!((world.code(covered), world.code(later)), ("awaits_minimum_run", "limit_reserved"));
    world.after(HOUR_MS);
    assert_eq!(world.states([borrower, covered]), [Queued, Running]);
}

#[test]
fn a_run_that_loses_all_its_nodes_keeps_its_limit_for_five_minutes() {
    for (absent_ms, expected) in [(299_000, [Running, Queued]), (300_000, [Queued, Running])] {
        let mut world = cluster("block a: n[1-3] x4", [queue("team", 0, Some(8))]);
        let run = world.start(job("team", 2, 4, 48));
        let later = world.start(job("team", 1, 1, 24));
        world.drain_all(&["n1", "n2"]);
        world.after(absent_ms);
        world.undrain_all(&["n1", "n2"]);
        assert_eq!(world.states([run, later]), expected);
    }
}

#[test]
fn a_run_keeps_no_more_of_the_limit_than_it_had() {
    let mut world = cluster("block a: n[1-3] x4", [queue("team", 0, Some(9))]);
    world.start(job("team", 2, 4, 48));
    world.drain_all(&["n1", "n2"]);
    let later = [(); 2].map(|()| world.start(job("team", 1, 1, 24)));
    assert_eq!(world.states(later), [Running, Queued]);
}

#[test]
fn a_run_without_replacements_stays_within_its_guarantee() {
    for drained in [&["n1"][..], &["n1", "n2"]] {
        let other = QueueSpec { min_run_ms: 60_000, ..queue("other", 0, None) };
        let mut world = cluster("block a: n[1-4] x4", [queue("owner", 8, None), other]);
        let run = world.start(job("owner", 2, 4, 48));
        world.start(job("other", 2, 3, 48));
        world.drain_all(drained);
        let later = world.start(job("owner", 1, 1, 24));
        assert_eq!(world.states([later]), [Queued]);
        world.after(60_000);
        assert_eq!(world.states([run]), [Running]);
    }
}

#[test]
fn an_elastic_run_restarts_without_the_limit_that_another_run_keeps() {
    let mut world = cluster("block a: n[1-3] x4", [queue("team", 0, Some(5))]);
    world.drain_all(&["n2", "n3"]);
    let mut elastic = job("team", 4, 1, 48);
    elastic.shape.min_workers = Some(1);
    let elastic = world.submit(elastic);
    let fixed = world.start(ranked(9, job("team", 1, 3, 48)));
    world.undrain_all(&["n2", "n3"]);
    world.drain_all(&["n1"]);
    assert_eq!([elastic, fixed].map(|id| world.nodes_of(id).len()), [2, 1]);
}

#[test]
fn after_a_limit_is_lowered_the_older_run_restarts() {
    let mut world = cluster("block a: n[1-4] x4", [queue("team", 0, Some(8))]);
    let runs = [(); 2].map(|()| world.start(job("team", 1, 4, 48)));
    world.apply(Command::SetQueue(queue("team", 0, Some(4))));
    world.drain_all(&["n1", "n2"]);
    assert_eq!(world.states(runs), [Running, Queued]);
}

#[test]
fn a_job_that_could_have_preempted_a_run_takes_its_limit() {
    let mut world = cluster("block a: n[1-4] x4", [preempting(4)]);
    let run = world.start(on(&["n1"], job("team", 1, 4, 48)));
    world.drain_all(&["n1"]);
    let equal = world.start(job("team", 1, 4, 1));
    let urgent = world.start(ranked(50, job("team", 1, 4, 1)));
    assert_eq!(world.states([run, equal, urgent]), [Queued, Queued, Running]);
}

#[test]
fn a_restart_ignores_what_another_queue_stops_lending() {
    let mut world = cluster("block a: n[1-2] x4", [queue("team", 0, None)]);
    let run = world.start(job("team", 1, 4, 48));
    world.apply(Command::SetQueue(QueueSpec { lend_gpus: Some(0), ..queue("owner", 4, None) }));
    world.drain_all(&["n1"]);
    assert_eq!((world.states([run]), world.job(run).attempt), ([Running], 2));
}

#[test]
fn a_shrunken_run_regains_its_guarantee_at_the_parents_limit() {
    let mut world = department(0);
    let mut spec = job("owner", 2, 4, 48);
    (spec.shape.min_workers, spec.shape.grow_after_ms) = (Some(1), Some(60_000));
    let run = world.start(spec);
    world.drain_all(&["n3", "n4", "n2"]);
    world.undrain_all(&["n3", "n4"]);
    let borrower = world.start(job("other", 1, 4, 48));
    assert_eq!((world.nodes_of(run).len(), world.states([borrower])), (1, [Running]));
    world.after(60_000);
    assert_eq!((world.nodes_of(run).len(), world.states([borrower])), (2, [Queued]));
}

#[test]
fn a_job_with_roles_restarts_on_its_own_gpus() {
    let mut world = cluster("block a: n[1-2] x4", [queue("team", 0, Some(4))]);
    let others = ["n1", "n2"].map(|node| world.start(on(&[node], job("default", 1, 2, 1))));
    let both = roles::job([roles::role("a", 1, 2), roles::role("b", 1, 2)]);
    let run = world.start(JobSpec { queue: "team".into(), ..both });
    others.into_iter().for_each(|id| world.finish(id, 0));
    let before = world.picture();
    world.apply(Command::DrainNode { node: world.node("n1"), reason: String::new() });
    world.undrain_all(&["n1"]);
    assert_eq!((world.job(run).attempt, world.picture()), (2, before));
}

#[test]
fn an_interrupted_array_task_keeps_its_turn() {
    let mut world = cluster("block a: n[1-4] x4", []);
    let mut spec = job("default", 2, 4, 1);
    spec.control.array = Some("1-3%1".parse().unwrap());
    let array = world.start(spec);
    world.crash(world.cluster.task_of(array, 1).unwrap().id, 0);
    world.after(60_000);
    assert_eq!(world.running_tasks(array), [1]);
}

#[test]
fn an_exclusive_job_counts_as_the_nodes_that_it_gets() {
    let mut world = cluster("block a: n1 x2\nblock b: n[2-3] x8", [queue("team", 0, Some(11))]);
    let jobs = [(); 3].map(|()| world.start(exclusive(Level::Node, job("team", 1, 1, 1))));
    assert_eq!((world.states(jobs), world.used("team")), ([Running, Running, Queued], 10));
    let other = world.start(job("default", 1, 8, 1));
    assert_eq!(world.states([other]), [Running], "the refused job has left its node free");
    [jobs[1], other].into_iter().for_each(|id| world.finish(id, 0));
    world.run();
    assert_eq!((world.states([jobs[2]]), world.used("team")), ([Running], 10));
}

#[test]
fn an_exclusive_job_is_counted_once_while_it_replaces_a_node() {
    let mut world = cluster("block a: n[1-4] x4", [queue("team", 0, Some(8))]);
    let run = world.start(exclusive(Level::Node, job("team", 2, 3, 1)));
    world.drain_all(&["n1"]);
    assert_eq!(
        (world.states([run]), world.job(run).attempt, world.used("team")),
        ([Running], 2, 8)
    );
    world.apply(Command::CancelJob(run));
    world.after(GRACE_MS);
    assert_eq!(world.used("team"), 0);
}

#[test]
fn an_exclusive_job_that_runs_during_the_upgrade_continues_above_the_limit() {
    let mut world = World::of(rowen_state::Cluster::at_version(7), 1_000_000, "block a: n[1-2] x4");
    world.apply(Command::SetQueue(queue("team", 0, Some(2))));
    let run = world.start(exclusive(Level::Node, job("team", 1, 1, 1)));
    assert_eq!(world.used("team"), 1);
    world.apply(Command::RaiseVersion { to: 8, asked: Vec::new() });
    world.after(0);
    assert_eq!((world.states([run]), world.used("team")), ([Running], 4));
}

#[test]
fn a_gang_moves_onto_a_spot_lease_to_make_room() {
    let mut world = World::selling("block a: n[1-2] x4\nblock b: n3 x4");
    let mut small = on(&["n1", "n3"], job("default", 1, 2, 9));
    small.shape.move_after_ms = Some(60_000);
    let blocker = world.start(on(&["n2"], job("default", 1, 4, 9)));
    let small = world.start(small);
    let lease = world.buy(&ask(LeaseKind::Spot, 1, 600));
    world.pass(0);
    world.hand(rowen_state::model::Step::HandOver);
    world.finish(blocker, 0);
    let large = world.submit(JobSpec { required: Some(Level::Block), ..job("default", 2, 4, 1) });
    world.pass(60_000);
    assert_eq!(world.states([small, large]), [Stopping, Holding]);
    assert!(world.lease(lease).is_recalled);
}

#[test]
fn a_job_without_gpus_starts_while_its_queue_may_get_none() {
    let mut world = cluster("block a: n[1-2] x4", [queue("team", 0, None)]);
    world.start(job("team", 2, 4, 1));
    world.apply(Command::SetQueue(queue("team", 0, Some(4))));
    world.apply(Command::SetQueue(QueueSpec { lend_gpus: Some(0), ..queue("owner", 4, None) }));
    let cores = world.start(job("team", 1, 0, 1));
    assert_eq!(world.states([cores]), [Running]);
}

#[test]
fn a_run_that_loses_its_only_node_restarts_on_its_spare() {
    let mut world = cluster("block a: n[1-2] x4", []);
    let mut spec = job("default", 1, 4, 1);
    spec.shape.spares = 1;
    let run = world.start(spec);
    world.exit(run, 0, 1);
    world.apply(Command::DrainNode { node: world.node("n1"), reason: String::new() });
    world.after(60_000);
    assert_eq!((world.states([run]), world.nodes_of(run)), ([Running], vec![world.node("n2")]));
}

#[test]
fn a_replacement_takes_no_part_of_a_node_that_an_exclusive_run_keeps() {
    let mut world = cluster("block a: n[1-3] x4", []);
    let older = world.start(job("default", 1, 2, 9));
    let alone = world.start(exclusive(Level::Node, on(&["n2", "n3"], job("default", 1, 2, 9))));
    world.start(job("default", 1, 4, 9));
    let before = world.nodes_of(alone);
    world.crash(alone, 0);
    world.drain_all(&["n1"]);
    world.after(60_000);
    assert_eq!((world.states([older, alone]), world.nodes_of(alone)), ([Queued, Running], before));
}

#[test]
fn a_covered_job_preempts_hundreds_of_borrowers() {
    for limit in [Some(200), None] {
        let nodes = if limit.is_some() { 50 } else { 25 };
        let queues = [queue("top", 0, limit), child("owner", 200), child("other", 0)];
        let mut world = cluster(&format!("block a: n[1-{nodes}] x8"), queues);
        let borrowers = [(); 200].map(|()| world.submit(job("other", 1, 1, 48)));
        world.run();
        let covered = world.submit(job("owner", 20, 8, 1));
        world.settle();
        let stopping = world.states(borrowers).into_iter().filter(|state| *state == Stopping);
        assert_eq!((world.states([covered]), stopping.count()), ([Holding], 160));
    }
}

#[test]
fn a_later_job_leaves_the_parents_guarantee_that_the_first_job_needs() {
    let other = QueueSpec { min_run_ms: 2 * HOUR_MS, ..queue("other", 0, None) };
    let queues = [queue("top", 8, None), child("large", 0), child("small", 0), other];
    let mut world = cluster("block a: n[1-3] x4", queues);
    world.start(job("other", 3, 3, 48));
    world.start(job("large", 2, 4, 1));
    let later = world.start(job("small", 1, 1, 24));
    assert_eq!((world.states([later]), world.code(later)), ([Queued], "limit_reserved"));
}

#[test]
fn a_run_with_cores_and_memory_keeps_the_workers_that_it_has_not_lost() {
    let mut world = cluster("block a: n[1-3] x4", []);
    let mut spec = job("default", 2, 4, 9);
    (spec.resources.cpus, spec.resources.memory_mib) = (4, 1_024);
    let run = world.start(spec);
    world.crash(run, 0);
    world.after(60_000);
    assert_eq!(world.nodes_of(run), ["n3", "n2"].map(|name| world.node(name)));
}
