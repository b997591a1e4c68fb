//! Tests which idle GPUs can be sold, for how long, and what limits that duration.

use std::fmt::Write;

use expect_test::{Expect, expect};
use rowen_placement::inventory;
use rowen_state::{
    command::Command,
    scheduler::{jobs::JobSpec, queues::ReservationSpec},
};
use rowen_topology::Level;

use crate::{
    queues::queue,
    windows::{FABRIC, block_in},
    world::{World, filler, gang},
};

const HOUR_MS: u64 = 3_600_000;

/// A line for each number of hours; in brackets, what the forecast leaves of it.
fn check(world: &World, hours: &[u64], expected: Expect) {
    let times_ms: Vec<u64> = hours.iter().map(|hours| hours * HOUR_MS).collect();
    let mut text = String::new();
    for surplus in inventory(&world.cluster, &times_ms, 120_000) {
        writeln!(text, "{}: {} of {} used", surplus.gpu_model, surplus.used, surplus.gpus).unwrap();
        for (offer, hours) in surplus.offers.iter().zip(hours) {
            write!(text, "{hours} h:").unwrap();
            for one in &offer.shapes {
                let shape = one.level.map_or("gpu", Level::as_str);
                write!(text, " {shape} {}({})", one.open, one.likely).unwrap();
            }
            text.push('\n');
        }
    }
    expected.assert_eq(&text);
}

#[test]
fn what_is_reserved_is_free_until_then() {
    let mut world = World::new(FABRIC);
    world.deploy(filler("batch", 1, 8));
    world.settle();
    world.agents();
    world.apply(Command::SetQueue(queue("lab", 0, None)));
    world.apply(Command::Reserve(block_in(&world, 180)));
    // An instance that runs for three hours, and then has two minutes of notice, would leave after the window has
    // opened.
    check(
        &world,
        &[1, 2, 3],
        expect![[r#"
        H100: 0 of 8 used
        1 h: gpu 8(8) node 4(4) block 2(2)
        2 h: gpu 8(8) node 4(4) block 2(2)
        3 h: gpu 4(4) node 2(2) block 1(1)
    "#]],
    );
}

/// A gang waits until the job in the other block reaches its time limit. Until then the free block can be sold.
#[test]
fn what_a_gang_waits_for_is_free_until_then() {
    let mut world = World::new(FABRIC);
    let limited = JobSpec { time_limit_ms: Some(4 * HOUR_MS), ..gang(2, 2, None) };
    world.submit(limited);
    world.settle();
    world.agents();
    world.submit(gang(4, 2, None));
    world.settle();
    check(
        &world,
        &[1, 6],
        expect![[r#"
        H100: 4 of 8 used
        1 h: gpu 4(4) node 2(2) block 1(1)
        6 h: gpu 0(0) node 0(0) block 0(0)
    "#]],
    );
}

/// Every day from noon on, a gang runs on three of the four nodes.
#[test]
fn what_runs_take_every_day_is_not_counted_on() {
    let mut world = World::new(FABRIC);
    for _ in 0..3 {
        world.now_ms += 12 * HOUR_MS;
        let run = world.submit(gang(3, 2, None));
        world.settle();
        world.agents();
        world.now_ms += 12 * HOUR_MS;
        world.finish(run, 0);
        world.settle();
    }
    world.now_ms += HOUR_MS; // what ended within the hour still counts
    world.apply(Command::Tick);
    check(
        &world,
        &[6, 18],
        expect![[r#"
            H100: 0 of 8 used
            6 h: gpu 8(8) node 4(4) block 2(2)
            18 h: gpu 8(2) node 4(1) block 2(0)
        "#]],
    );
    // A node that will be out of service is missing then.
    let (queue, nodes) = (None, vec![world.node("a1")]);
    let disks = ReservationSpec { queue, shape: None, nodes, ..block_in(&world, 120) };
    world.apply(Command::Reserve(disks));
    check(
        &world,
        &[6, 18],
        expect![[r#"
        H100: 0 of 8 used
        6 h: gpu 6(6) node 3(3) block 1(1)
        18 h: gpu 6(0) node 3(0) block 1(0)
    "#]],
    );
}
