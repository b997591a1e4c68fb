//! Tests dry runs and the explanations of `rowen why`.

use expect_test::expect;
use rowen_state::{
    command::Command,
    model::JobId,
    scheduler::{jobs::JobSpec, queues::QueueSpec},
};
use rowen_topology::Level;

use crate::told::{dry_run, explain};
use crate::world::{World, array, filler, gang};

fn busy() -> World {
    let mut world = World::new("pod p0\nblock b0: n[1-2] x8\nblock b1: n[3-4] x8\n");
    world.deploy(filler("chat", 2, 99));
    let mut spec = gang(2, 8, Some(Level::Block));
    spec.time_limit_ms = Some(1_200_000);
    world.submit(spec);
    world.settle();
    world.agents();
    world.settle();
    world
}

#[test]
fn a_dry_run_changes_nothing_and_says_what_would_happen() {
    let mut world = busy();
    let before = world.cluster.state_hash();
    let run = dry_run(&world.cluster, &gang(1, 8, None));
    expect![[r#"
        (
            false,
            true,
            1,
            4,
            Some(
                5000,
            ),
            "node n3: evicts 4 filler instances within 5000 ms, losing $0.02",
            "node n3",
        )
    "#]]
    .assert_debug_eq(&(
        run.fits_now,
        run.fits_by_eviction,
        run.places.len(),
        run.victims.len(),
        run.start_in_ms,
        &run.reason,
        &run.span,
    ));
    assert_eq!(world.cluster.state_hash(), before);
    let job = world.submit(gang(1, 8, None));
    world.cycle();
    let hold = world.cluster.jobs().get(job).unwrap().hold.clone().unwrap();
    assert_eq!(hold.places, run.places, "the planner does what the dry run said");
    let run = dry_run(&world.cluster, &gang(3, 8, None));
    assert!(!run.fits_now && !run.fits_by_eviction && run.start_in_ms.is_none());
    expect!["needs 3 × 8 GPUs inside one site; only 8 of 24 GPUs available in site lab, the best match (24 used by jobs); starts by 1970-01-01 00:38:45 UTC at the latest, when job 1 reaches its time limit"].assert_eq(&run.reason);
}

#[test]
fn why_names_the_constraint_the_change_and_the_time() {
    let mut world = busy();
    let job = world.submit(gang(3, 8, Some(Level::Pod)));
    world.submit(gang(3, 8, Some(Level::Block)));
    world.settle();
    expect![[r#"
        Explanation {
            summary: "job 2 waits: needs 3 × 8 GPUs inside one pod; only 16 of 24 GPUs available in pod p0-spine, the best match (16 used by jobs); starts by 1970-01-01 00:38:45 UTC at the latest, when job 1 reaches its time limit",
            binding_constraint: "GPUs used by other jobs",
            queue_position: 1,
            queue_length: 2,
            levels: [
                LevelReason {
                    level: Site,
                    considered: 1,
                    could_if_empty: 1,
                    nearest: "lab",
                    nearest_lacks_gpus: 8,
                    bound_by: "GPUs used by other jobs",
                },
                LevelReason {
                    level: Pod,
                    considered: 1,
                    could_if_empty: 1,
                    nearest: "p0-spine",
                    nearest_lacks_gpus: 8,
                    bound_by: "GPUs used by other jobs",
                },
                LevelReason {
                    level: Block,
                    considered: 2,
                    could_if_empty: 0,
                    nearest: "b1-leaf",
                    nearest_lacks_gpus: 8,
                    bound_by: "cluster size and node types",
                },
                LevelReason {
                    level: Nvlink,
                    considered: 4,
                    could_if_empty: 0,
                    nearest: "n3",
                    nearest_lacks_gpus: 16,
                    bound_by: "cluster size and node types",
                },
                LevelReason {
                    level: Node,
                    considered: 4,
                    could_if_empty: 0,
                    nearest: "n3",
                    nearest_lacks_gpus: 16,
                    bound_by: "cluster size and node types",
                },
            ],
            cheapest_change: "1 fewer worker, or the end of job 1 (time limit in 1200 s, plus its grace period)",
            start_estimate_ms: Some(
                2325000,
            ),
        }
    "#]].assert_debug_eq(&explain(&world.cluster, job));
    expect![[r#"
        Explanation {
            summary: "job 3 waits: can never start: needs 3 × 8 GPUs inside one block; the largest match, block b0-leaf, fits only 2 of 3 workers when empty",
            binding_constraint: "cluster size and node types",
            queue_position: 2,
            queue_length: 2,
            levels: [
                LevelReason {
                    level: Site,
                    considered: 1,
                    could_if_empty: 1,
                    nearest: "lab",
                    nearest_lacks_gpus: 16,
                    bound_by: "GPUs used by other jobs",
                },
                LevelReason {
                    level: Pod,
                    considered: 1,
                    could_if_empty: 1,
                    nearest: "p0-spine",
                    nearest_lacks_gpus: 16,
                    bound_by: "GPUs used by other jobs",
                },
                LevelReason {
                    level: Block,
                    considered: 2,
                    could_if_empty: 0,
                    nearest: "b1-leaf",
                    nearest_lacks_gpus: 16,
                    bound_by: "cluster size and node types",
                },
                LevelReason {
                    level: Nvlink,
                    considered: 4,
                    could_if_empty: 0,
                    nearest: "n4",
                    nearest_lacks_gpus: 16,
                    bound_by: "cluster size and node types",
                },
                LevelReason {
                    level: Node,
                    considered: 4,
                    could_if_empty: 0,
                    nearest: "n4",
                    nearest_lacks_gpus: 16,
                    bound_by: "cluster size and node types",
                },
            ],
            cheapest_change: "pod instead of block, or 1 fewer worker",
            start_estimate_ms: None,
        }
    "#]].assert_debug_eq(&explain(&world.cluster, JobId(job.0 + 1)));
}

#[test]
fn why_suggests_a_coarser_level() {
    let mut world = World::new("pod p0\nblock b0: n[1-2] x8\nblock b1: n[3-4] x8\n");
    world.submit(gang(1, 8, None));
    world.settle();
    world.submit(gang(1, 8, None));
    world.settle();
    world.apply(Command::CordonNode { node: world.node("n3"), reason: "fan".into() });
    let job = world.submit(gang(2, 8, Some(Level::Nvlink)));
    expect![[r#"
        Explanation {
            summary: "job 3 waits: can never start: needs 2 × 8 GPUs inside one NVLink domain; the largest match, NVLink domain n1, fits only 1 of 2 workers when empty",
            binding_constraint: "cluster size and node types",
            queue_position: 1,
            queue_length: 1,
            levels: [
                LevelReason {
                    level: Site,
                    considered: 1,
                    could_if_empty: 1,
                    nearest: "lab",
                    nearest_lacks_gpus: 8,
                    bound_by: "GPUs used by other jobs",
                },
                LevelReason {
                    level: Pod,
                    considered: 1,
                    could_if_empty: 1,
                    nearest: "p0-spine",
                    nearest_lacks_gpus: 8,
                    bound_by: "GPUs used by other jobs",
                },
                LevelReason {
                    level: Block,
                    considered: 2,
                    could_if_empty: 2,
                    nearest: "b1-leaf",
                    nearest_lacks_gpus: 8,
                    bound_by: "GPUs that are down or out of service",
                },
                LevelReason {
                    level: Nvlink,
                    considered: 4,
                    could_if_empty: 0,
                    nearest: "n4",
                    nearest_lacks_gpus: 8,
                    bound_by: "cluster size and node types",
                },
                LevelReason {
                    level: Node,
                    considered: 4,
                    could_if_empty: 0,
                    nearest: "n4",
                    nearest_lacks_gpus: 8,
                    bound_by: "cluster size and node types",
                },
            ],
            cheapest_change: "block instead of NVLink domain, or 1 fewer worker",
            start_estimate_ms: None,
        }
    "#]].assert_debug_eq(&explain(&world.cluster, job));
}

#[test]
fn why_of_a_job_that_does_not_wait() {
    let mut world = busy();
    expect!["job 1 is running"].assert_eq(&explain(&world.cluster, JobId(1)).summary);
    let job = world.submit(gang(1, 8, None));
    world.cycle();
    let held = explain(&world.cluster, job);
    expect!["job 2 has a pending placement: node n3: evicts 4 filler instances within 5000 ms, losing $0.02"]
        .assert_eq(&held.summary);
    assert_eq!(held.start_estimate_ms, Some(world.now_ms + 5_000));
}

/// The time limit that is named is the longest with which the job starts now. With one more second it waits.
#[test]
fn why_says_with_which_time_limit_it_would_start() {
    let mut world = World::new("block a: n[1-4] x8");
    let mut long = gang(3, 8, None);
    long.time_limit_ms = Some(3_600_000);
    world.submit(long);
    world.settle();
    world.submit(gang(4, 8, None));
    let job = world.submit(gang(1, 8, None));
    world.settle();
    let change = explain(&world.cluster, job).cheapest_change;
    let limit_s = change.strip_prefix("a time limit of ").and_then(|rest| rest.split(' ').next());
    let limit_s: u64 = limit_s.expect(&change).parse().unwrap();
    let fits = |limit_s| {
        let mut spec = gang(1, 8, None);
        spec.time_limit_ms = Some(limit_s * 1_000);
        dry_run(&world.cluster, &spec).fits_now
    };
    assert!(fits(limit_s) && !fits(limit_s + 1), "{change}");
}

#[test]
fn a_plan_and_a_submission_reject_the_same_node_names() {
    let mut world = World::new("block a: node[1-2] x8");
    for (name, exists) in [("node1", true), ("node01", false), ("node*", false)] {
        let (mut only, mut exclude) = (gang(1, 8, None), gang(1, 8, None));
        only.shape.nodes.only.insert(name.into());
        exclude.shape.nodes.exclude.insert(name.into());
        for (field, spec) in [("nodes.only", only), ("nodes.exclude", exclude)] {
            let rejected = world.cluster.check_node_names(&spec).err().map(|error| error.field);
            assert_eq!(rejected.as_deref(), (!exists).then_some(field), "{name}");
            let submitted = world.try_apply(Command::SubmitJob(spec));
            assert_eq!(submitted.is_ok(), exists, "{name}");
        }
    }
}

#[test]
fn the_best_match_is_a_domain_that_is_large_enough() {
    let mut world = World::new("pod p0\nblock small: n1 x8\nblock large: n[2-3] x8\n");
    let [_, waiting] = [(); 2].map(|()| world.submit(gang(2, 8, Some(Level::Block))));
    world.run();
    let summary = explain(&world.cluster, waiting).summary;
    assert!(summary.contains("no GPUs available in block large"), "{summary}");
}

#[test]
fn why_promises_no_start_to_a_delayed_job_that_cannot_fit() {
    let mut world = World::new("block a: n[1-2] x8");
    for (workers, fits) in [(2, true), (3, false)] {
        let mut spec = gang(workers, 8, None);
        spec.control.begin_ms = Some(world.now_ms + 3_600_000);
        let job = world.submit(spec);
        world.settle();
        assert_eq!(explain(&world.cluster, job).start_estimate_ms.is_some(), fits);
    }
}

#[test]
fn why_says_that_an_array_is_running() {
    let mut world = World::new("block a: n[1-2] x8");
    let id = world.submit(array("1-2"));
    world.run();
    expect!["job 1 is running: tasks: 2 running"].assert_eq(&explain(&world.cluster, id).summary);
}

#[test]
fn why_says_that_a_waiting_job_was_preempted() {
    let mut world = World::new("block a: n1 x8");
    world.apply(Command::SetQueue(QueueSpec { preempts: true, ..QueueSpec::named("default") }));
    let victim = world.submit(gang(1, 8, None));
    world.run();
    world.submit(JobSpec { priority: 900, ..gang(1, 8, None) });
    world.run();
    world.run();
    let summary = explain(&world.cluster, victim).summary;
    assert!(summary.ends_with("; it was preempted for job 2"), "{summary}");
}

#[test]
fn a_job_above_its_users_limit_can_never_start() {
    let mut world = World::new("block a: n1 x8");
    let limited = QueueSpec { user_limit_gpus: Some(2), ..QueueSpec::named("default") };
    world.apply(Command::SetQueue(limited));
    let id = world.submit(gang(1, 4, None));
    world.run();
    let said = world.said(id);
    assert!(said.starts_with("can never start: queue default is limited to 2 GPUs per"), "{said}");
}

#[test]
fn an_unknown_queue_names_no_empty_list_of_choices() {
    let mut world = World::new("block a: n1 x8");
    let own = QueueSpec { tenant: Some("other".into()), ..QueueSpec::named("default") };
    world.apply(Command::SetQueue(own));
    let submit = Command::SubmitJob(JobSpec { queue: "lab".into(), ..gang(1, 4, None) });
    expect!["field: queue: there is no queue lab; create it with `rowen queue set lab`"]
        .assert_eq(&world.try_apply(submit).unwrap_err());
}
