//! Tests that single-worker jobs are placed where they leave the most room for future jobs.

use expect_test::{Expect, expect};
use rowen_state::{
    command::Command,
    scheduler::jobs::{JobSpec, Resources},
};
use rowen_topology::drawing;

use crate::world::{World, gang};

fn check(actual: String, expect: Expect) {
    expect.assert_eq(&actual);
}

fn job(gpus: u32, gpu_milli: u32, cpus: u32) -> JobSpec {
    JobSpec {
        resources: Resources {
            gpus,
            gpu_milli: (gpu_milli > 0).then_some(gpu_milli),
            cpus,
            ..Resources::default()
        },
        ..gang(1, 1, None)
    }
}

/// The drawn fabric, with so many cores on each node.
fn world(text: &str, cpus: &[u32]) -> World {
    let mut world = World::new(text);
    let mut fabric = drawing::parse(text).unwrap();
    fabric.nodes.iter_mut().zip(cpus).for_each(|(node, cpus)| node.cpus = *cpus);
    world.apply(Command::SetFabric(fabric));
    world
}

fn play(world: &mut World, jobs: &[JobSpec]) -> String {
    for job in jobs {
        world.submit(job.clone());
        world.settle();
    }
    world.picture()
}

/// The node with few cores gets the jobs that need few, although the other one is fuller.
#[test]
fn cores_are_left_to_those_who_need_them() {
    let mut world = world("block b0: n[1-2] x4\n", &[64, 16]);
    let (many, few) = (job(1, 0, 14), job(1, 0, 2));
    let jobs = [&many, &few, &few, &many, &few, &many].map(Clone::clone);
    check(
        play(&mut world, &jobs),
        expect![[r#"
        n1  146.
        n2  235.
    "#]],
    );
}

/// Earlier jobs were halves, and pairs of a large and a small share. So a small share takes an empty GPU, which a
/// large one will fill. It would also fit beside a half, but that room is left for another half.
#[test]
fn shares_go_where_they_will_fill_a_gpu() {
    let mut world = World::new("block b0: n[1-2] x4\n");
    let [half, large, small] = [500, 700, 300].map(|milli| job(0, milli, 0));
    let mix = [&half, &half, &large, &small, &large, &small].map(Clone::clone);
    play(&mut world, &mix);
    check(
        play(&mut world, &[half.clone(), small, large, half]),
        expect![[r#"
        n1  {12}{34}{56}{70}
        n2  {89}...
    "#]],
    );
}
