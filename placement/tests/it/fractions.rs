//! Tests the placement of fractional GPU requests, and reclaiming whole GPUs from them.

use expect_test::{Expect, expect};
use rowen_state::{
    Cluster,
    command::Command,
    model::Reply,
    scheduler::{
        jobs::{FillerSpec, JobSpec, Resources},
        plans::Decision,
    },
};

use crate::world::{World, filler, gang};

/// Two blocks of two nodes of four GPUs.
const TWO_BLOCKS: &str = "block b0: n[1-2] x4\nblock b1: n[3-4] x4\n";

fn check(actual: String, expect: Expect) {
    expect.assert_eq(&actual);
}

fn share(gpu_milli: u32) -> Resources {
    Resources { gpu_milli: Some(gpu_milli), ..Resources::default() }
}

fn notebook(gpu_milli: u32) -> JobSpec {
    JobSpec { resources: share(gpu_milli), ..gang(1, 1, None) }
}

fn small(name: &str, gpu_milli: u32, max: u32) -> FillerSpec {
    FillerSpec { resources: share(gpu_milli), ..filler(name, 1, max) }
}

/// Whole GPUs, nodes and blocks stay whole: sharers come together on the node that is broken up
/// already, the most used GPU first.
#[test]
fn shares_come_together() {
    let mut world = World::new(TWO_BLOCKS);
    world.submit(gang(1, 3, None));
    world.settle();
    for milli in [500, 250, 600, 250, 300] {
        world.submit(notebook(milli));
        world.settle();
    }
    check(
        world.picture(),
        expect![[r#"
            n1  111{235}
            n2  {46}...
            n3  ....
            n4  ....
        "#]],
    );
}

#[test]
fn small_fillers_fill_shared_gpus_before_free_ones() {
    let mut world = World::new("block b0: n[1-2] x3\n");
    world.submit(notebook(400));
    world.settle();
    world.deploy(small("embed", 300, 6));
    world.settle();
    check(
        world.picture(),
        expect![[r#"
            n1  {1ee}{eee}{e}
            n2  ...
        "#]],
    );
}

/// A gang evicts all sharers of as many GPUs as it lacks, and no others. The notebook stays.
#[test]
fn a_gang_takes_gpus_back_from_all_their_sharers() {
    let mut world = World::new("block b0: n1 x4\n");
    world.submit(notebook(100));
    world.deploy(small("embed", 250, 13));
    world.settle();
    world.agents();
    world.settle();
    check(
        world.picture(),
        expect![[r#"
            n1  {1eee}{eeee}{eeee}{ee}
        "#]],
    );
    let job = world.submit(gang(1, 2, None));
    check(
        world.plan(),
        expect![[r#"
            hold 2 on n1:{1, 3}, evicting [5, 6, 7, 8, 13, 14] (node n1: evicts 6 filler instances within 5000 ms, losing $0.01)
            unfilled 1: no node has 0.25 of a GPU free
        "#]],
    );
    world.settle();
    world.agents();
    world.settle();
    check(
        world.picture(),
        expect![[r#"
            n1  {1eee}2{eeee}2
        "#]],
    );
    world.finish(job, 0);
    world.settle();
    check(
        world.picture(),
        expect![[r#"
            n1  {1eee}{eeee}{eeee}{ee}
        "#]],
    );
}

/// A sharer leaves its GPU for a gang. Until then the room beside it stays empty.
#[test]
fn nobody_joins_a_sharer_who_leaves_for_a_gang() {
    let mut world = World::new("block b0: n1 x1\n");
    world.deploy(small("embed", 700, 1));
    world.settle();
    world.agents();
    world.submit(gang(1, 1, None));
    world.submit(notebook(100));
    check(
        world.plan(),
        expect![[r#"
            hold 1 on n1:{0}, evicting [1] (node n1: evicts 1 filler instance within 5000 ms, losing $0.01)
            wait 2: needs 0.1 of a GPU inside one site; no free GPU, filler GPU or GPU that it may share has room
            unfilled 1: no node has 0.7 of a GPU free
        "#]],
    );
}

/// A notebook needs no more than one instance has, so only one leaves. Nothing new starts in its place before the
/// notebook.
#[test]
fn a_notebook_evicts_no_more_than_its_share() {
    let mut world = World::new("block b0: n1 x2\n");
    world.deploy(small("embed", 250, 8));
    world.settle();
    world.agents();
    world.submit(notebook(200));
    check(
        world.plan(),
        expect![[r#"
            hold 1 on n1:{0}, evicting [1] (GPU 0 of node n1: evicts 1 filler instance within 5000 ms, losing $0.01)
            unfilled 1: no node has 0.25 of a GPU free
        "#]],
    );
    world.settle();
    check(
        world.picture(),
        expect![[r#"
            n1  {Eeee}+{eeee}
        "#]],
    );
    world.agents();
    world.settle();
    check(
        world.picture(),
        expect![[r#"
            n1  {eee1}{eeee}
        "#]],
    );
}

/// A notebook evicts an instance that had a whole GPU. After that there is room beside the notebook.
#[test]
fn a_whole_filler_leaves_and_others_come_beside_the_share() {
    let mut world = World::new("block b0: n1 x1\n");
    world.deploy(filler("chat", 1, 1));
    world.settle();
    world.agents();
    world.submit(notebook(400));
    world.settle();
    world.agents();
    world.deploy(small("embed", 600, 1));
    world.settle();
    check(
        world.picture(),
        expect![[r#"
            n1  {1e}
        "#]],
    );
}

#[test]
fn why_says_what_a_share_lacks() {
    let mut world = World::new("block b0: n1 x1\n");
    world.submit(notebook(700));
    world.settle();
    world.submit(notebook(400));
    check(
        world.plan(),
        expect![[r#"
            wait 2: needs 0.4 of a GPU inside one site; no free GPU, filler GPU or GPU that it may share has room
        "#]],
    );
}

fn notebook_of(tenant: &str) -> JobSpec {
    JobSpec { tenant: tenant.into(), ..notebook(250) }
}

fn hosted(max: u32) -> FillerSpec {
    FillerSpec { resources: share(250), ..crate::autoscaling::served("model", "model", max, max) }
}

/// A job that finds no GPU of its tenant does not block another tenant's equal job.
#[test]
fn only_one_tenant_shares_a_gpu() {
    let mut world = World::new("block b0: n1 x2\n");
    for tenant in ["ant", "bee", "cat", "bee", "ant"] {
        world.submit(notebook_of(tenant));
    }
    world.deploy(small("embed", 250, 4));
    world.settle();
    check(
        world.picture(),
        expect![[r#"
        n1  {15}{24}
    "#]],
    );
}

#[test]
fn a_job_evicts_all_instances_of_a_hosted_model_from_its_gpu() {
    let mut world = World::new("block b0: n1 x1\n");
    let mut model = hosted(2);
    model.tenant = "lab".into();
    world.deploy(model);
    world.settle();
    check(
        world.picture(),
        expect![[r#"
        n1  {mm}
    "#]],
    );
    world.submit(notebook(250));
    world.settle();
    check(
        world.picture(),
        expect![[r#"
        n1  {MM}+
    "#]],
    );
}

#[test]
fn mixed_shares_outlast_the_upgrade_and_apply_rejects_new_ones() {
    let mut world = World::of(Cluster::new(1), 1_000_000, "block b0: n1 x1\n");
    (2..=7).for_each(|to| drop(world.apply(Command::RaiseVersion { to, asked: Vec::new() })));
    world.submit(notebook_of("ant"));
    world.submit(notebook_of("bee"));
    world.settle();
    world.submit(notebook_of("ant"));
    let stale = rowen_placement::plan(&world.cluster);
    assert!(matches!(stale.decisions[..], [Decision::Start { .. }]));
    world.apply(Command::RaiseVersion { to: 8, asked: Vec::new() });
    assert!(matches!(world.apply(Command::CommitPlan(stale)), Reply::Planned { accepted: 0, .. }));
    world.settle();
    check(
        world.picture(),
        expect![[r#"
        n1  {12}
    "#]],
    );
}
