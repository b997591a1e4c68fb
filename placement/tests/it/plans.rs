//! Tests plans for small example clusters against expected diagrams and messages.

use expect_test::{Expect, expect};
use rowen_state::{
    command::Command,
    model::GpuMask,
    scheduler::jobs::{JobSpec, JobState},
};
use rowen_topology::Level;

use crate::world::{World, filler, gang};

/// The demo's fabric: two blocks of 8 nodes × 8 GPUs in one pod.
const DEMO: &str = "pod p0\nblock b0: n[1-8] x8\nblock b1: n[9-16] x8\n";

fn check(actual: String, expect: Expect) {
    expect.assert_eq(&actual);
}

/// The demo's fabric, full of fillers of 2 GPUs and of 1.
fn full() -> World {
    let mut world = World::new(DEMO);
    world.deploy(filler("chat", 2, 50));
    world.deploy(filler("embed", 1, 100));
    world.settle();
    world.agents();
    world.settle();
    world
}

#[test]
fn fillers_take_every_idle_gpu() {
    check(
        full().picture(),
        expect![[r#"
        n1  cccccccc
        n2  cccccccc
        n3  cccccccc
        n4  cccccccc
        n5  cccccccc
        n6  cccccccc
        n7  cccccccc
        n8  cccccccc
        n9  cccccccc
        n10 cccccccc
        n11 cccccccc
        n12 cccccccc
        n13 cccceeee
        n14 eeeeeeee
        n15 eeeeeeee
        n16 eeeeeeee
    "#]],
    );
}

#[test]
fn a_gang_evicts_only_what_is_in_its_way() {
    let mut world = full();
    let job = world.submit(gang(8, 8, Some(Level::Block)));
    check(
        world.plan(),
        expect![[r#"
            hold 1 on n1:{0, 1, 2, 3, 4, 5, 6, 7} n2:{0, 1, 2, 3, 4, 5, 6, 7} n3:{0, 1, 2, 3, 4, 5, 6, 7} n4:{0, 1, 2, 3, 4, 5, 6, 7} n5:{0, 1, 2, 3, 4, 5, 6, 7} n6:{0, 1, 2, 3, 4, 5, 6, 7} n7:{0, 1, 2, 3, 4, 5, 6, 7} n8:{0, 1, 2, 3, 4, 5, 6, 7}, evicting [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32] (block b0-leaf: evicts 32 filler instances within 5000 ms, losing $0.09)
            unfilled 1: no node has 2 GPUs free
        "#]],
    );
    world.settle();
    check(
        world.picture(),
        expect![[r#"
        n1  CCCCCCCC
        n2  CCCCCCCC
        n3  CCCCCCCC
        n4  CCCCCCCC
        n5  CCCCCCCC
        n6  CCCCCCCC
        n7  CCCCCCCC
        n8  CCCCCCCC
        n9  cccccccc
        n10 cccccccc
        n11 cccccccc
        n12 cccccccc
        n13 cccceeee
        n14 eeeeeeee
        n15 eeeeeeee
        n16 eeeeeeee
    "#]],
    );
    world.agents();
    assert_eq!(world.cluster.jobs().get(job).unwrap().state, JobState::Starting);
    world.settle();
    check(
        world.picture(),
        expect![[r#"
        n1  11111111
        n2  11111111
        n3  11111111
        n4  11111111
        n5  11111111
        n6  11111111
        n7  11111111
        n8  11111111
        n9  cccccccc
        n10 cccccccc
        n11 cccccccc
        n12 cccccccc
        n13 cccceeee
        n14 eeeeeeee
        n15 eeeeeeee
        n16 eeeeeeee
    "#]],
    );
}

#[test]
fn a_gang_too_large_for_what_is_left_waits_with_a_number() {
    let mut world = full();
    world.submit(gang(8, 8, Some(Level::Block)));
    world.settle();
    world.agents();
    world.submit(gang(12, 8, Some(Level::Pod)));
    check(
        world.plan(),
        expect![[r#"
            wait 2: needs 12 × 8 GPUs inside one pod; only 64 of 96 GPUs available in pod p0-spine, the best match (64 used by jobs); GPUs are reserved for it as they become free
        "#]],
    );
    world.settle();
    assert_eq!(world.plan(), "", "the same reason is not given twice");
}

#[test]
fn a_killed_node_sends_its_gang_elsewhere() {
    let mut world = full();
    let job = world.submit(gang(8, 8, Some(Level::Block)));
    world.settle();
    world.agents();
    world.agents();
    world.settle();
    let (node, came) = world.came("n3");
    world.apply(Command::NodeSilent { node, came });
    check(
        world.picture(),
        expect![[r#"
            n1  ////////
            n2  ////////
            n3  ////////
            n4  ////////
            n5  ////////
            n6  ////////
            n7  ////////
            n8  ////////
            n9  cccccccc
            n10 cccccccc
            n11 cccccccc
            n12 cccccccc
            n13 cccceeee
            n14 eeeeeeee
            n15 eeeeeeee
            n16 eeeeeeee
        "#]],
    );
    world.settle();
    assert_eq!(
        world.job(job).hold.as_ref().unwrap().lacks,
        0,
        "the fillers stop while the attempt does"
    );
    world.apply(Command::NodeLost { node, came });
    world.agents();
    world.agents();
    world.settle();
    assert_eq!(world.cluster.jobs().get(job).unwrap().state, JobState::Running);
    check(
        world.picture(),
        expect![[r#"
            n1  cccccccc
            n2  cccccccc
            n3  xxxxxxxx
            n4  cccccccc
            n5  cccccccc
            n6  cccccccc
            n7  cccccccc
            n8  cccccccc
            n9  11111111
            n10 11111111
            n11 11111111
            n12 11111111
            n13 11111111
            n14 11111111
            n15 11111111
            n16 11111111
        "#]],
    );
}

#[test]
fn fragments_are_filled_first_and_whole_blocks_last() {
    let mut world = World::new("pod p\nblock a: a[1-3] x4\nblock b: b[1-2] x4\n");
    world.submit(gang(1, 3, None));
    world.submit(gang(1, 2, None));
    world.settle();
    let mut small = filler("small", 1, 5);
    small.min_instances = 1;
    world.deploy(small);
    world.settle();
    check(
        world.picture(),
        expect![[r#"
            a1  ss..
            a2  ....
            a3  ....
            b1  111s
            b2  22ss
        "#]],
    );
}

#[test]
fn gangs_go_where_they_break_up_least() {
    let mut world = World::new("pod p\nblock a: a[1-3] x8\nblock b: b[1-2] x8\n");
    for (workers, gpus) in [(1, 2), (1, 4), (2, 8), (3, 1), (1, 8)] {
        world.submit(gang(workers, gpus, None));
    }
    world.settle();
    check(
        world.picture(),
        expect![[r#"
            a1  33333333
            a2  33333333
            a3  444.....
            b1  112222..
            b2  55555555
        "#]],
    );
}

#[test]
fn a_gang_over_two_blocks_takes_one_whole() {
    let mut world =
        World::new("pod p\nblock a: a[1-2] x2\nblock b: b[1-4] x2\nblock c: c[1-3] x2\n");
    world.submit(gang(5, 2, Some(Level::Pod)));
    world.settle();
    check(
        world.picture(),
        expect![[r#"
        a1  11
        a2  ..
        b1  11
        b2  11
        b3  11
        b4  11
        c1  ..
        c2  ..
        c3  ..
    "#]],
    );
}

#[test]
fn preferred_is_tried_first_and_required_holds() {
    let mut world = World::new("pod p\nblock a: a[1-2] x4\nblock b: b[1-3] x4\n");
    let mut spec = gang(3, 4, Some(Level::Pod));
    spec.preferred = Some(Level::Block);
    world.submit(spec.clone());
    world.submit(gang(1, 4, None));
    world.settle();
    world.submit(gang(2, 4, Some(Level::Block)));
    check(
        world.plan(),
        expect![[r#"
            wait 3: needs 2 × 4 GPUs inside one block; only 4 of 8 GPUs available in block a-leaf, the best match (4 used by jobs); GPUs are reserved for it as they become free
        "#]],
    );
    world.settle();
    check(
        world.picture(),
        expect![[r#"
        a1  2222
        a2  ....
        b1  1111
        b2  1111
        b3  1111
    "#]],
    );
}

#[test]
fn the_cheapest_fillers_leave() {
    let mut world = World::new("pod p\nblock a: a[1-2] x4\n");
    let mut dear = filler("dear", 2, 2);
    dear.value_micros = 9_000_000;
    world.deploy(dear);
    world.settle();
    world.deploy(filler("plain", 1, 9));
    world.settle();
    world.submit(gang(1, 2, None));
    world.settle();
    check(
        world.picture(),
        expect![[r#"
        a1  dddd
        a2  PPpp
    "#]],
    );
}

#[test]
fn one_large_victim_instead_of_several_small_ones() {
    let mut world = World::new("pod p\nblock a: a1 x4\nblock b: b1 x4\n");
    world.deploy(filler("wide", 4, 1));
    world.settle();
    world.deploy(filler("narrow", 1, 4));
    world.settle();
    world.submit(gang(1, 4, None));
    world.settle();
    check(
        world.picture(),
        expect![[r#"
        a1  WWWW
        b1  nnnn
    "#]],
    );
}

#[test]
fn a_model_cores_and_memory_are_respected() {
    let mut world = World::new("pod p\nblock a: a[1-2] x4 H100 + b[1-2] x4 H200\n");
    let mut spec = gang(3, 2, None);
    spec.resources.gpu_model = Some("H200".into());
    world.submit(spec);
    let mut spec = gang(2, 1, None);
    spec.resources.cpus = 50; // of 64 on a node
    world.submit(spec);
    let mut spec = gang(1, 1, None);
    spec.resources.memory_mib = 1 << 20;
    world.submit(spec);
    let mut spec = gang(1, 1, None);
    spec.resources.gpu_model = Some("B200".into());
    world.submit(spec);
    world.submit(gang(1, 16, None));
    world.submit(gang(5, 4, Some(Level::Site)));
    check(
        world.plan(),
        expect![[r#"
            start 1 on b1:{0, 1} b1:{2, 3} b2:{0, 1} (free GPUs in block a-leaf (tightest fit), leaving room for 1 more worker)
            start 2 on a1:{2} b2:{2} (free GPUs in block a-leaf (tightest fit), leaving room for 1 more worker)
            wait 3: can never start: no node has 1 GPU with 0 cores and 1048576 MiB of memory
            wait 4: can never start: no node has the requested GPU model (available: H100, H200)
            wait 5: can never start: no node has 16 GPUs; the largest has 4
            wait 6: can never start: needs 5 × 4 GPUs inside one site; the largest match, site lab, fits only 4 of 5 workers when empty
        "#]],
    );
}

#[test]
fn what_comes_free_is_kept_for_the_gang_that_is_next() {
    let mut world = World::new("pod p\nblock a: a[1-2] x4\n");
    let chat = world.deploy(filler("chat", 4, 1));
    world.settle();
    world.apply(Command::DrainFiller(chat));
    world.deploy(filler("embed", 1, 8));
    world.submit(gang(2, 4, None));
    world.submit(gang(1, 4, None));
    check(
        world.plan(),
        expect![[r#"
            hold 1 on a1:{0, 1, 2, 3} a2:{0, 1, 2, 3}, evicting [1] (block a-leaf: stopping tasks release the GPUs within 5000 ms)
            wait 2: needs 4 GPUs inside one site; no GPUs available in site lab, the best match (8 used by jobs); GPUs are reserved for it as they become free
            unfilled 1: draining
            unfilled 2: no node has 1 GPU free
        "#]],
    );
    world.settle();
    check(
        world.picture(),
        expect![[r#"
        a1  CCCC
        a2  ++++
    "#]],
    );
    world.agents();
    world.settle();
    check(
        world.picture(),
        expect![[r#"
        a1  1111
        a2  1111
    "#]],
    );
}

#[test]
fn sick_gpus_are_no_reason_to_evict() {
    let mut world = World::new("pod p\nblock a: a1 x2\n");
    world.deploy(filler("chat", 2, 1));
    world.settle();
    let node = world.node("a1");
    world.node_up(node, GpuMask::one(0));
    world.submit(gang(1, 2, None));
    check(
        world.plan(),
        expect![[r#"
            wait 1: needs 2 GPUs inside one site; no GPUs available in site lab, the best match (1 down or out of service, 1 fragmented)
            unfilled 1: no node has 2 GPUs free
        "#]],
    );
}

#[test]
fn a_smaller_gang_with_a_time_limit_goes_ahead_of_one_that_cannot_run_yet() {
    let mut world = World::new("pod p\nblock a: a[1-2] x4\n");
    world.submit(gang(1, 4, None));
    world.settle();
    let mut first = gang(2, 4, None);
    first.priority = 9;
    world.submit(first);
    world.submit(JobSpec { time_limit_ms: Some(60_000), ..gang(1, 2, None) });
    check(
        world.plan(),
        expect![[r#"
            wait 2: needs 2 × 4 GPUs inside one site; only 4 of 8 GPUs available in site lab, the best match (4 used by jobs); GPUs are reserved for it as they become free
            start 3 on a2:{0, 1} (free GPUs in node a2 (tightest fit), leaving room for 1 more worker)
        "#]],
    );
}

#[test]
fn a_gang_needs_no_more_victims_than_its_workers_need() {
    let mut world = World::new("pod p\nblock a: a[1-2] x8\n");
    world.submit(gang(1, 5, None));
    world.deploy(filler("one", 1, 3));
    world.settle();
    world.deploy(filler("four", 4, 2));
    world.settle();
    world.submit(gang(3, 2, Some(Level::Block)));
    check(
        world.plan(),
        expect![[r#"
            hold 2 on a2:{0, 1} a2:{2, 3} a2:{4, 5}, evicting [5, 6] (node a2: evicts 2 filler instances within 5000 ms, losing $0.02)
            unfilled 2: no node has 4 GPUs free
        "#]],
    );
}

/// A worker of few GPUs may clear many fillers for their cores.
#[test]
fn fillers_leave_for_cores_alone() {
    let mut world = World::new("pod p\nblock a: a1 x4\n");
    let mut chat = filler("chat", 1, 4);
    chat.resources.cpus = 16;
    world.deploy(chat);
    world.settle();
    let mut spec = gang(1, 1, None);
    spec.resources.cpus = 60; // of 64
    let job = world.submit(spec);
    check(
        world.plan(),
        expect![[r#"
            hold 1 on a1:{0}, evicting [1, 2, 3, 4] (node a1: evicts 4 filler instances within 5000 ms, losing $0.01)
            unfilled 1: no node has 1 GPU, cores and memory free
        "#]],
    );
    world.settle();
    check(
        world.picture(),
        expect![[r#"
        a1  CCCC
    "#]],
    );
    world.agents();
    world.settle();
    assert_eq!(world.cluster.jobs().get(job).unwrap().state, JobState::Starting);
    check(
        world.picture(),
        expect![[r#"
        a1  1...
    "#]],
    );
}

/// The instance whose GPU is sick leaves anyway. Its cores are enough for the job, so no other instance leaves.
#[test]
fn a_filler_on_a_sick_gpu_leaves_for_its_cores() {
    let mut world = World::new("pod p\nblock a: a1 x4\n");
    let mut chat = filler("chat", 1, 1);
    chat.resources.cpus = 50;
    world.deploy(chat);
    world.deploy(filler("none", 1, 2));
    world.settle();
    let node = world.node("a1");
    world.node_up(node, GpuMask::first(4).without(GpuMask::one(0)));
    let mut spec = gang(1, 1, None);
    spec.resources.cpus = 60;
    world.submit(spec);
    check(
        world.plan(),
        expect![[r#"
            hold 1 on a1:{3}, evicting [1] (node a1: stopping tasks release the GPUs within 5000 ms)
            unfilled 1: no node has 1 GPU, cores and memory free
        "#]],
    );
    world.settle();
    world.agents();
    world.settle();
    check(
        world.picture(),
        expect![[r#"
        a1  xnn1
    "#]],
    );
}

/// While fillers drain, more cores are claimed than the node has. A job that claims none may start all the same.
#[test]
fn a_claim_of_nothing_fits_an_over_claimed_node() {
    let mut world = World::new("pod p\nblock a: a1 x8\n");
    let mut chat = filler("chat", 1, 4);
    chat.resources.cpus = 32;
    world.deploy(chat);
    world.settle();
    let mut spec = gang(1, 1, None);
    spec.resources.cpus = 120; // of 128
    world.submit(spec.clone());
    world.settle();
    world.submit(gang(1, 2, None));
    spec.resources.cpus = 1;
    world.submit(spec);
    check(
        world.plan(),
        expect![[r#"
            start 2 on a1:{4, 5} (free GPUs in node a1 (tightest fit), leaving room for 1 more worker)
            hold 3 on a1:{1}, evicting [1, 2, 3, 4] (node a1: stopping tasks release the GPUs within 5000 ms)
        "#]],
    );
    world.settle();
    check(
        world.picture(),
        expect![[r#"
        a1  CCCC22..
    "#]],
    );
}
