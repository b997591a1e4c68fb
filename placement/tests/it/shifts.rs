//! Tests relocating a gang within a plan to make room for another gang in the same plan.

use expect_test::{Expect, expect};
use rowen_state::scheduler::jobs::{JobSpec, LabelRule, LabelTest, NodeFilter, Shape};
use rowen_topology::Level;

use crate::world::{World, gang};

/// Two nodes with a label and three without.
const FIVE: &str = "block a: n[1-2] x4\nblock b: n[3-5] x4\nlabel tier=gold: n[1-2]";

/// A gang that needs the two nodes with the label.
fn golden() -> JobSpec {
    let labels = vec![LabelRule { key: "tier".into(), test: LabelTest::Exists }];
    let nodes = NodeFilter { labels, ..NodeFilter::default() };
    JobSpec { shape: Shape { nodes, ..Shape::default() }, ..gang(2, 4, None) }
}

fn check(world: &mut World, picture: Expect) {
    world.settle();
    picture.assert_eq(&world.picture());
}

#[test]
fn a_gang_stands_elsewhere_where_the_next_needs_its_place() {
    let mut world = World::new(FIVE);
    world.submit(gang(1, 4, None));
    let alone = world.plan();
    assert!(alone.starts_with("start 1 on n1:"), "{alone}");
    world.submit(golden());
    check(
        &mut world,
        expect![[r#"
            n1  2222
            n2  2222
            n3  1111
            n4  ....
            n5  ....
        "#]],
    );
}

#[test]
fn nobody_is_pulled_apart_for_the_next() {
    let mut world = World::new("block a: n[1-2] x4\nblock b: n3 x4\nblock c: n4 x4");
    world.submit(gang(2, 4, None));
    world.submit(gang(2, 4, Some(Level::Block)));
    check(
        &mut world,
        expect![[r#"
        n1  1111
        n2  1111
        n3  ....
        n4  ....
    "#]],
    );
}

#[test]
fn who_runs_stays_where_it_is() {
    let mut world = World::new(FIVE);
    world.submit(gang(1, 4, None));
    world.settle();
    world.submit(golden());
    check(
        &mut world,
        expect![[r#"
            n1  1111
            n2  ....
            n3  ....
            n4  ....
            n5  ....
        "#]],
    );
}
