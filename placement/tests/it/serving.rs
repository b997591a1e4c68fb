//! Tests the placement of filler instances and their listing as endpoints. Covers probes, unreachable and failing
//! nodes, filler values, guarantees, spread, labels and files.

use rowen_state::{
    command::Command,
    scheduler::{
        fillers::{CachedFile, FillerEdit},
        jobs::{FillerSpec, LabelRule, LabelTest},
        nodes::{InstanceReport, TaskPhase},
        queues::{QueueSpec, Quota},
    },
};
use rowen_topology::Level;

use crate::fillers::{deployed, down, listed};
use crate::rollouts::{FAILED, after, say, serving, web};
use crate::told::unfilled;
use crate::world::{World, filler, gang};

#[test]
fn an_instance_is_listed_while_its_probe_passes_and_replaced_after_five_minutes() {
    let mut world = serving("block a: n[1-2] x1\n", web("a", 1, 1));
    for (phase, got, expect) in [
        (TaskPhase::Ready, Some("503"), ""),
        (TaskPhase::Running, None, ""), // its agent was restarted, and has not asked yet
        (TaskPhase::Ready, None, "1"),
        (TaskPhase::Running, None, "1"),
        (TaskPhase::Running, Some("no answer"), ""),
    ] {
        say(&mut world, &[1], phase, got);
        assert_eq!(listed(&world), expect);
    }
    after(&mut world, 299_999);
    assert_eq!(world.picture(), "n1  w\nn2  .\n");
    after(&mut world, 1);
    assert_eq!(world.picture(), "n1  W\nn2  w\n");
    assert_eq!(deployed(&world).failure.as_ref().unwrap().message, "no answer");
}

#[test]
fn an_instance_that_never_gets_ready_has_a_limit() {
    let (mut world, mut spec) = (World::new("block a: n1 x1\n"), web("a", 0, 1));
    spec.serving.patience.start_limit_ms = Some(60_000);
    world.deploy(spec);
    world.settle();
    say(&mut world, &[1], TaskPhase::Running, Some("connection refused"));
    after(&mut world, 60_000);
    assert_eq!((world.picture().as_str(), deployed(&world).rollout.restarts), ("n1  W\n", 1));
}

#[test]
fn instances_of_a_silent_node_are_not_listed_and_have_successors_at_once() {
    let mut world = serving("block a: n[1-2] x1\n", web("a", 1, 1));
    let (node, came) = world.came("n1");
    world.apply(Command::NodeSilent { node, came });
    world.settle();
    assert_eq!((listed(&world), world.picture()), (String::new(), "n1  W\nn2  w\n".into()));
}

#[test]
fn back_off_counts_by_node_until_three_nodes_have_failed() {
    let mut world = World::new("block a: n[1-4] x1\n");
    world.deploy(web("a", 1, 1));
    world.settle();
    say(&mut world, &[1], FAILED, None);
    assert_eq!(world.picture(), "n1  .\nn2  w\nn3  .\nn4  .\n");
    assert_eq!(*deployed(&world).rollout.kernel_resets, 0);
    say(&mut world, &[2], FAILED, None);
    say(&mut world, &[3], FAILED, None);
    assert_eq!(*deployed(&world).rollout.kernel_resets, 1, "the kernels may cause the failures");
    assert_eq!(unfilled(&world.cluster, deployed(&world)), "backing off after instance failures");
    after(&mut world, 1_000);
    assert_eq!(world.picture(), "n1  .\nn2  .\nn3  .\nn4  w\n");
}

fn earning(name: &str, gpus: u32, (min_instances, max): (u32, u32), dollars: u64) -> FillerSpec {
    FillerSpec { min_instances, value_micros: dollars * 1_000_000, ..filler(name, gpus, max) }
}

#[test]
fn a_filler_that_earns_more_takes_what_is_beyond_the_minimum_of_one_that_earns_less() {
    for (dear, expect) in [
        (earning("dear", 1, (0, 4), 5), "n1  cddd\n"),
        (earning("dear", 1, (4, 4), 5), "n1  dddd\n"),
        (earning("dear", 1, (4, 4), 1), "n1  cccc\n"),
    ] {
        let mut world = serving("block a: n1 x4\n", earning("cheap", 1, (1, 4), 1));
        world.deploy(dear);
        for _ in 0..4 {
            world.run();
            after(&mut world, 10_000);
        }
        let mut cells: Vec<char> = world.picture()[4..8].chars().collect();
        cells.sort_unstable();
        assert_eq!(format!("n1  {}\n", String::from_iter(cells)), expect);
    }
}

/// The victims end one after the other. Their own filler must not get back the first GPU, and no more of them leave.
#[test]
fn gpus_that_come_free_for_a_large_instance_are_kept_for_it() {
    let mut world = serving("block a: n[1-2] x2\n", earning("cheap", 1, (0, 4), 1));
    world.deploy(earning("dear", 2, (1, 1), 5));
    world.settle();
    assert_eq!(world.picture(), "n1  CC\nn2  cc\n");
    say(&mut world, &[1], TaskPhase::Exited { code: 143 }, None);
    assert_eq!(world.picture(), "n1  .C\nn2  cc\n");
    down(&mut world);
    world.settle();
    assert_eq!(world.picture(), "n1  dd\nn2  cc\n");
}

#[test]
fn a_filler_that_gets_nothing_says_that_others_have_the_gpus() {
    let mut world = serving("block a: n1 x1\n", earning("dear", 1, (0, 1), 5));
    world.deploy(web("a", 1, 1));
    world.settle();
    assert!(
        unfilled(&world.cluster, deployed(&world)).contains("fillers that earn at least as much")
    );
}

#[test]
fn no_gang_takes_a_minimum_that_stands_on_a_guarantee() {
    let (mut world, mut spec) = (World::new("block a: n1 x4\n"), web("a", 2, 4));
    let guarantee = |guarantee_gpus| {
        Command::SetQueue(QueueSpec {
            quota: Quota { guarantee_gpus, limit_gpus: None },
            ..QueueSpec::named("models")
        })
    };
    spec.serving.queue = Some("models".into());
    world.apply(Command::SetQueue(QueueSpec::named("default")));
    world.apply(guarantee(1));
    let refused = world.try_apply(Command::DeployFiller(spec.clone())).unwrap_err();
    assert!(refused.contains("its fillers need 2"), "{refused}");
    world.apply(guarantee(2));
    world.deploy(spec);
    world.run();
    world.submit(gang(1, 4, None));
    let small = world.submit(gang(1, 2, None));
    (0..2).for_each(|_| world.run());
    assert_eq!(world.picture(), "n1  ww22\n");
    assert_eq!(world.cluster.queue_named("models").unwrap().used_of(""), 2);
    assert!(
        world
            .try_apply(Command::RemoveQueue("models".into()))
            .unwrap_err()
            .starts_with("queue_has_filler:")
    );

    world.finish(small, 0);
    world.apply(guarantee(0));
    (0..2).for_each(|_| world.run());
    assert_eq!(world.picture(), "n1  1111\n");
}

#[test]
fn the_minimum_is_spread_and_the_rest_is_packed() {
    let fabric = "block a: n[1-2] x4\nblock b: n3 x4\n";
    for (kind, min, expect) in [
        ("node", 3, "n1  w...\nn2  w...\nn3  ww..\n"),
        ("block", 4, "n1  ww..\nn2  ....\nn3  ww..\n"),
    ] {
        let mut spec = web("a", min, 4);
        spec.serving.spread = Some(kind.into());
        assert_eq!(serving(fabric, spec).picture(), expect, "{kind}");
    }
}

#[test]
fn instances_keep_to_their_labels() {
    let mut spec = web("a", 0, 4);
    spec.serving.labels = vec![LabelRule { key: "hall".into(), test: LabelTest::Exists }];
    assert_eq!(
        serving("block a: n[1-2] x1\nlabel hall=east: n2\n", spec).picture(),
        "n1  .\nn2  w\n"
    );
}

#[test]
fn a_node_that_has_the_files_comes_first() {
    let (mut world, mut spec) = (World::new("block a: n[1-3] x1\n"), web("a", 0, 3));
    let file = CachedFile { from: "/m".into(), name: "m".into(), ..CachedFile::default() };
    spec.serving.cache = vec![file.clone()];
    let id = world.deploy(spec.clone());
    world.settle();
    let mut reports =
        world.task_reports(|one, _| (one.owner.number() == Some(2)).then_some(TaskPhase::Running));
    reports[0].instance =
        Some(Box::new(InstanceReport { probe_got: None, cached: Some(vec![file.key()]) }));
    world.apply(Command::Report(reports));
    world.apply(Command::RemoveFiller(id));
    down(&mut world);
    world.deploy(FillerSpec { max_instances: 1, ..spec });
    world.settle();
    assert_eq!(world.picture(), "n1  .\nn2  w\nn3  .\n");
}

/// After a submission the leader plans only for the new job. The successor has to start in that very plan.
#[test]
fn a_short_cycle_starts_the_successor_of_a_minimum() {
    let mut world = World::new("block a: n[1-2] x2\nblock b: n3 x2\n");
    let first = world.submit(gang(1, 2, None));
    world.settle();
    world.deploy(FillerSpec { notice_ms: 60_000, ..web("a", 1, 1) });
    world.run();
    world.finish(first, 0);
    world.settle();
    let (_, waiting) = rowen_placement::plan_new(&world.cluster, &Default::default());
    assert!(waiting.is_incremental());
    world.submit(gang(2, 2, Some(Level::Block)));
    let (plan, _) = rowen_placement::plan_new(&world.cluster, &waiting);
    world.apply(Command::CommitPlan(plan));
    assert_eq!(listed(&world), "2!");
}

/// A filler with a probe that earns more than the filler `cheap`, which is deployed after it and takes the rest.
fn beside_cheap(fabric: &str, spec: FillerSpec) -> World {
    let mut world = serving(fabric, FillerSpec { value_micros: 5_000_000, ..spec });
    world.deploy(earning("cheap", 1, (0, 8), 1));
    world.run();
    world
}

#[test]
fn a_crash_does_not_cost_a_filler_its_gpu_for_long() {
    let mut world = beside_cheap("block a: n1 x1\n", web("a", 1, 1));
    say(&mut world, &[1], FAILED, None);
    assert_eq!(world.picture(), "n1  c\n", "the node pauses for the filler that has crashed");
    after(&mut world, 1_000);
    down(&mut world);
    world.settle();
    assert_eq!(world.picture(), "n1  w\n");
}

#[test]
fn the_file_that_worked_takes_gpus_while_another_is_on_trial() {
    let mut world = beside_cheap("block a: n[1-3] x1\n", web("a", 1, 1));
    let (node, came) = world.came("n1");
    world.apply(Command::NodeSilent { node, came });
    world.deploy(FillerSpec { value_micros: 5_000_000, ..web("typo", 1, 1) });
    world.settle();
    down(&mut world);
    world.settle();
    let web = deployed(&world);
    let staying = world.cluster.instances_of(web).filter(|one| one.stays());
    let programs: Vec<_> = staying.map(|one| web.spec_of(one).command[0].as_str()).collect();
    assert_eq!(programs, ["a", "typo"]);
}

#[test]
fn a_canary_does_not_expose_the_minimum_of_its_filler() {
    let cheap = |program| FillerSpec { value_micros: 1_000_000, ..web(program, 2, 2) };
    let mut world = serving("block a: n1 x3\n", cheap("a"));
    let edit = FillerEdit::Canary(cheap("b").into());
    world.apply(Command::ChangeFiller { filler: deployed(&world).id, edit });
    world.run();
    world.deploy(earning("dear", 1, (0, 3), 5));
    world.settle();
    assert_eq!(world.picture(), "n1  www\n");
}
