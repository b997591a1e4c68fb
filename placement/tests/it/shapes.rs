//! Tests groups, spread, locality waits, node selection and gang sizes. Covers fixed examples, and random cases that
//! are checked against a simple validator and an exhaustive search.

use expect_test::{Expect, expect};
use proptest::prelude::*;
use rowen_placement::plan;
use rowen_state::{
    Cluster,
    command::Command,
    model::{AllocationId, GpuMask, JobId, NodeId, Place, Reply, reasons::Why},
    scheduler::{
        jobs::{
            Group, Job, JobSpec, JobState, LabelRule, LabelTest, NodeFilter, Packing, Resources,
            Shape, Spread,
        },
        nodes::{Node, Owner},
        plans::{Decision, Plan},
    },
};
use rowen_topology::{Level, NodePos};

use crate::{
    told::explain,
    world::{World, filler, gang, lines},
};

const TWO_BLOCKS: &str = "
pod p
block a: a[1-4] x4
block b: b[1-4] x4
nvlink va1: a[1-2]
nvlink va2: a[3-4]
nvlink vb1: b[1-2]
nvlink vb2: b[3-4]
label tier=gold: a[1-4]
label tier=silver: b[1-3]
label canary=yes: b4
";

fn group(workers: u32, level: Level) -> Group {
    Group { workers, level, preferred: false }
}

fn shaped(workers: u32, gpus: u32, shape: Shape) -> JobSpec {
    let spec = JobSpec { shape, ..gang(workers, gpus, None) };
    spec.validate().unwrap();
    spec
}

fn check(world: &World, expect: &Expect) {
    expect.assert_eq(&world.plan());
}

#[test]
fn groups_nest() {
    let mut world = World::new(TWO_BLOCKS);
    let shape =
        Shape { groups: vec![group(4, Level::Block), group(2, Level::Nvlink)], ..Shape::default() };
    world.submit(shaped(8, 4, shape));
    check(
        &world,
        &expect![[r#"
            start 1 on a1:{0, 1, 2, 3} a2:{0, 1, 2, 3} a3:{0, 1, 2, 3} a4:{0, 1, 2, 3} b1:{0, 1, 2, 3} b2:{0, 1, 2, 3} b3:{0, 1, 2, 3} b4:{0, 1, 2, 3} (free GPUs in pod p-spine (tightest fit), leaving room for 0 more workers)
        "#]],
    );
}

/// A hole in each NVLink domain but one: pairs no longer fit where single workers would.
#[test]
fn what_is_left_beside_whole_groups_is_named() {
    let mut world = World::new(TWO_BLOCKS);
    for node in ["a1", "a3", "b1"] {
        let command = Command::CordonNode { node: world.node(node), reason: "fan".into() };
        world.apply(command);
    }
    let shape = Shape { groups: vec![group(2, Level::Nvlink)], ..Shape::default() };
    let job = world.submit(shaped(4, 4, shape));
    check(
        &world,
        &expect![[r#"
            wait 1: needs 4 × 4 GPUs inside one site, in groups of 2 inside one NVLink domain; only 8 of 16 GPUs available in site lab, the best match (12 down or out of service, 12 outside whole groups)
        "#]],
    );
    world.settle();
    let why = explain(&world.cluster, job);
    expect![[r#"
        Explanation {
            summary: "job 1 waits: needs 4 × 4 GPUs inside one site, in groups of 2 inside one NVLink domain; only 8 of 16 GPUs available in site lab, the best match (12 down or out of service, 12 outside whole groups)",
            binding_constraint: "GPUs that are down or out of service",
            queue_position: 1,
            queue_length: 1,
            levels: [
                LevelReason {
                    level: Site,
                    considered: 1,
                    could_if_empty: 1,
                    nearest: "lab",
                    nearest_lacks_gpus: 8,
                    bound_by: "GPUs that are down or out of service",
                },
                LevelReason {
                    level: Pod,
                    considered: 1,
                    could_if_empty: 1,
                    nearest: "p-spine",
                    nearest_lacks_gpus: 8,
                    bound_by: "GPUs that are down or out of service",
                },
                LevelReason {
                    level: Block,
                    considered: 2,
                    could_if_empty: 2,
                    nearest: "b-leaf",
                    nearest_lacks_gpus: 8,
                    bound_by: "GPUs that are down or out of service",
                },
                LevelReason {
                    level: Nvlink,
                    considered: 4,
                    could_if_empty: 0,
                    nearest: "vb2",
                    nearest_lacks_gpus: 8,
                    bound_by: "cluster size and node types",
                },
                LevelReason {
                    level: Node,
                    considered: 8,
                    could_if_empty: 0,
                    nearest: "a2",
                    nearest_lacks_gpus: 12,
                    bound_by: "cluster size and node types",
                },
            ],
            cheapest_change: "2 fewer workers",
            start_estimate_ms: None,
        }
    "#]].assert_eq(&format!("{why:#?}\n"));
}

#[test]
fn balanced_groups_are_shared_out_evenly() {
    let mut world = World::new("block a: a[1-4] x1\nblock b: b[1-4] x1\nblock c: c[1-4] x1");
    let groups = vec![group(1, Level::Node)];
    world.submit(shaped(6, 1, Shape { groups: groups.clone(), ..Shape::default() }));
    check(
        &world,
        &expect![[r#"
            start 1 on a1:{0} a2:{0} a3:{0} a4:{0} b1:{0} b2:{0} (free GPUs in pod pod-spine (tightest fit), leaving room for 6 more workers)
        "#]],
    );
    let job = world.submit(shaped(
        6,
        1,
        Shape { groups, packing: Packing::Balanced, ..Shape::default() },
    ));
    world.apply(Command::CancelJob(JobId(job.0 - 1)));
    check(
        &world,
        &expect![[r#"
            start 2 on a1:{0} a2:{0} a3:{0} b1:{0} b2:{0} b3:{0} (free GPUs in pod pod-spine (tightest fit), leaving room for 6 more workers)
        "#]],
    );
}

#[test]
fn a_preferred_level_is_waited_for() {
    let mut world = World::new(TWO_BLOCKS);
    for node in ["a1", "b1", "b2"] {
        let command = Command::CordonNode { node: world.node(node), reason: "fan".into() };
        world.apply(command);
    }
    let shape = Shape { locality_wait_ms: Some(60_000), ..Shape::default() };
    let spec = JobSpec { preferred: Some(Level::Block), shape, ..gang(4, 4, Some(Level::Pod)) };
    let job = world.submit(spec);
    world.settle();
    let why = explain(&world.cluster, job);
    let estimate = why.start_estimate_ms.map(|at_ms| at_ms - world.now_ms);
    expect![[r#"
        job 1 waits: needs 4 × 4 GPUs inside one block until its locality wait expires; only 12 of 16 GPUs available in block a-leaf, the best match (4 down or out of service)
        locality wait
        pod instead of block, or 1 fewer worker
        Some(60000)
    "#]].assert_eq(&format!(
        "{}\n{}\n{}\n{estimate:?}\n",
        why.summary, why.binding_constraint, why.cheapest_change
    ));
    world.now_ms += 59_999;
    world.apply(Command::Tick);
    check(&world, &expect![[r#""#]]);
    world.now_ms += 1;
    world.apply(Command::Tick);
    check(
        &world,
        &expect![[r#"
            start 1 on a2:{0, 1, 2, 3} a3:{0, 1, 2, 3} a4:{0, 1, 2, 3} b3:{0, 1, 2, 3} (free GPUs in pod p-spine (tightest fit), leaving room for 1 more worker)
        "#]],
    );
    world.settle();
}

#[test]
fn an_exclusive_gang_is_alone() {
    let mut world = World::new("block a: n[1-3] x4");
    world.deploy(filler("serve", 1, 3));
    world.settle();
    world.agents();
    let nodes = NodeFilter { exclusive: Some(Level::Node), ..NodeFilter::default() };
    let shape = Shape { nodes, ..Shape::default() };
    world.submit(shaped(2, 2, shape.clone()));
    check(
        &world,
        &expect![[r#"
            start 1 on n2:{0, 1} n2:{2, 3} (free GPUs in node n2 (tightest fit), leaving room for 0 more workers)
        "#]],
    );
    world.settle();
    world.submit(gang(2, 2, None));
    let last = world.submit(shaped(1, 1, shape));
    world.settle();
    expect![[r#"
        n1  SSS.
        n2  1111
        n3  2222
    "#]]
    .assert_eq(&world.picture());
    expect!["job 3 has a pending placement: node n1: evicts 3 filler instances within 5000 ms, losing $0.01"]
        .assert_eq(&explain(&world.cluster, last).summary);
}

#[test]
fn nodes_are_chosen_by_label_and_model() {
    let mut world = World::new(TWO_BLOCKS);
    let rule = |key: &str, test| LabelRule { key: key.into(), test };
    let labels = vec![
        rule("tier", LabelTest::NotIn(vec!["gold".into()])),
        rule("canary", LabelTest::Missing),
    ];
    let gpu_models = vec!["H100".into(), "H200".into()];
    let nodes = NodeFilter { labels, gpu_models, ..NodeFilter::default() };
    world.submit(shaped(3, 4, Shape { nodes: nodes.clone(), ..Shape::default() }));
    let nodes = NodeFilter { gpu_models: vec!["B200".into()], ..nodes };
    world.submit(shaped(1, 4, Shape { nodes, ..Shape::default() }));
    check(
        &world,
        &expect![[r#"
            start 1 on b1:{0, 1, 2, 3} b2:{0, 1, 2, 3} b3:{0, 1, 2, 3} (free GPUs in block b-leaf (tightest fit), leaving room for 0 more workers)
            wait 2: can never start: no node matches 4 B200 GPUs without tier gold and without label canary (GPU models: H100)
        "#]],
    );
}

#[test]
fn a_gang_that_may_be_smaller_starts_with_what_there_is() {
    let mut world = World::new(TWO_BLOCKS);
    world.submit(gang(3, 4, None));
    world.settle();
    let shape =
        Shape { groups: vec![group(2, Level::Nvlink)], min_workers: Some(2), ..Shape::default() };
    world.submit(shaped(8, 4, shape));
    check(
        &world,
        &expect![[r#"
            start 2 on b1:{0, 1, 2, 3} b2:{0, 1, 2, 3} b3:{0, 1, 2, 3} b4:{0, 1, 2, 3} (free GPUs in block b-leaf (tightest fit), leaving room for 0 more workers)
        "#]],
    );
    world.settle();
}

/// Places that apply must refuse, even if a plan proposes them.
#[test]
fn apply_checks_every_shape_again() {
    let mut world = World::new(TWO_BLOCKS);
    let place = |world: &World, name: &str, gpus: u64| Place {
        node: world.node(name),
        gpus: GpuMask(gpus),
    };
    let mut refuse = |spec: JobSpec, on: &[(&str, u64)]| {
        let job = world.submit(spec);
        let places = on.iter().map(|(name, gpus)| place(&world, name, *gpus)).collect();
        let start = Decision::Start { job, places, why: Why::NotReplaced };
        let plan = Plan { based_on: world.cluster.applied(), decisions: vec![start] };
        let reply = world.apply(Command::CommitPlan(plan));
        assert_eq!(reply.rejected().len(), 1);
        world.apply(Command::CancelJob(job));
    };
    let pairs = Shape { groups: vec![group(2, Level::Nvlink)], ..Shape::default() };
    refuse(shaped(2, 4, pairs), &[("a2", 15), ("a3", 15)]);
    let spread = vec![Spread { workers: 1, level: Level::Node }];
    refuse(shaped(2, 1, Shape { spread, ..Shape::default() }), &[("a1", 1), ("a1", 2)]);
    let gpu_models = vec!["H200".into()];
    let nodes = NodeFilter { gpu_models, ..NodeFilter::default() };
    refuse(shaped(1, 1, Shape { nodes, ..Shape::default() }), &[("a1", 1)]);
    let labels = vec![LabelRule { key: "canary".into(), test: LabelTest::Missing }];
    let nodes = NodeFilter { labels, ..NodeFilter::default() };
    refuse(shaped(1, 1, Shape { nodes, ..Shape::default() }), &[("b4", 1)]);
    let smaller = Shape { min_workers: Some(2), ..Shape::default() };
    refuse(shaped(3, 1, smaller), &[("a1", 1)]);
}

proptest! {
    #![proptest_config(crate::sample::sample(400))]

    #[test]
    fn shapes_hold_in_random_worlds(
        blocks in prop::collection::vec((1u32..=3, 1u32..=4, any::<u8>()), 1..=3),
        crowd in prop::collection::vec((0u8..3, any::<u32>(), any::<u32>()), 0..6),
        job in (any::<u32>(), any::<u32>(), any::<u32>()),
    ) {
        let mut world = World::new(&drawing(&blocks));
        for (what, a, b) in crowd {
            crowd_in(&mut world, what, a, b);
        }
        let Some(spec) = some_shaped(job) else { return Ok(()) };
        let Ok(Reply::Job(id)) = world.try_apply(Command::SubmitJob(spec)) else {
            panic!("a valid job");
        };
        served(&mut world, id);
    }
}

proptest! {
    #![proptest_config(crate::sample::sample(200))]

    /// Gangs of every shape come, grow, lose nodes and run beside fillers. Every plan is carried out whole.
    #[test]
    fn shaped_gangs_live_together(
        blocks in prop::collection::vec((1u32..=3, 1u32..=4, any::<u8>()), 1..=3),
        events in prop::collection::vec((0u8..26, any::<u32>(), any::<u32>(), any::<u32>()), 1..30),
    ) {
        let mut world = World::new(&drawing(&blocks));
        for (what, a, b, c) in events {
            world.now_ms += u64::from(c % 5_000);
            let jobs: Vec<_> = world.cluster.jobs().iter().map(|(id, _)| id).collect();
            let nodes: Vec<_> = world.cluster.nodes().iter().map(|(id, _)| id).collect();
            let node = nodes[a as usize % nodes.len()];
            match what {
                0..=7 => {
                    if let Some(mut spec) = some_shaped((a, b, c)) {
                        spec.shape.grow_after_ms =
                            spec.shape.min_workers.map(|least| u64::from(least) * 1_000);
                        spec.shape.spares = (b >> 12) % 3;
                        world.submit(spec);
                    }
                }
                8..=9 => drop(world.deploy(filler(&format!("f{}", a % 3), 1 + a % 2, 1 + b % 4))),
                10..=14 => world.agents(),
                15 | 16 if !jobs.is_empty() => world.finish(jobs[a as usize % jobs.len()], 0),
                17 => {
                    world.apply(Command::CordonNode { node, reason: "fan".into() });
                }
                20..=25 => lose_or_find(&mut world, what, node),
                18 => {
                    let _refused_is_fine = world.try_apply(Command::UndrainNode(node));
                }
                _ => {
                    world.apply(Command::Tick);
                }
            }
            world.cycle();
            jobs.into_iter().for_each(|job| drop(explain(&world.cluster, job)));
        }
        world.settle();
    }
}

/// A node is drained, falls silent, is lost or comes back.
fn lose_or_find(world: &mut World, what: u8, node: NodeId) {
    let came = world.cluster.nodes().get(node).unwrap().came;
    let _refused_is_fine = match what {
        20 => world.try_apply(Command::DrainNode { node, reason: "fan".into() }),
        21 | 22 => world.try_apply(Command::NodeSilent { node, came }),
        23 => world.try_apply(Command::NodeLost { node, came }),
        _ => {
            world.node_up(node, GpuMask::first(64));
            world.try_apply(Command::UndrainNode(node))
        }
    };
}

/// Draws blocks of nodes. The bits of `kind` choose the GPU model and the pod, and whether there are an NVLink domain
/// and a label.
fn drawing(blocks: &[(u32, u32, u8)]) -> String {
    let mut text = String::new();
    for (at, (nodes, gpus, kind)) in blocks.iter().enumerate() {
        let model = if kind & 1 == 0 { "H100" } else { "H200" };
        text +=
            &format!("pod p{}\nblock b{at}: b{at}n[1-{nodes}] x{gpus} {model}\n", kind >> 1 & 1);
        if *nodes > 1 && kind & 4 == 0 {
            text += &format!("nvlink v{at}: b{at}n[1-2]\n");
        }
        if kind & 8 == 0 {
            text += &format!("label tier=gold: b{at}n1\n");
        }
    }
    text
}

fn crowd_in(world: &mut World, what: u8, a: u32, b: u32) {
    match what {
        0 => drop(world.submit(gang(1 + a % 2, 1 + b % 2, None))),
        1 => drop(world.deploy(filler(&format!("f{}", a % 3), 1 + a % 2, 1 + b % 4))),
        _ => {
            let nodes: Vec<_> = world.cluster.nodes().iter().map(|(id, _)| id).collect();
            let node = nodes[a as usize % nodes.len()];
            world.apply(Command::CordonNode { node, reason: "fan".into() });
        }
    }
    world.run();
    world.settle();
    // The exhaustive search knows free GPUs and fillers that can be evicted, but no instance that is leaving.
    while world.cluster.stopping().next().is_some() {
        world.agents();
        world.settle();
    }
}

fn some_shaped((a, b, c): (u32, u32, u32)) -> Option<JobSpec> {
    let level = |n: u32| Level::ALL[1 + n as usize % 4];
    let inner = 1 + a % 2;
    let outer = inner * (1 + (a >> 2) % 2);
    let workers = outer * (1 + (a >> 4) % 2);
    let mut groups = Vec::new();
    if a >> 6 & 1 == 0 {
        groups.push(Group { workers: outer, level: level(b), preferred: b >> 8 & 3 == 0 });
    }
    if a >> 7 & 1 == 0 {
        groups.push(Group { workers: inner, level: level(b >> 4), preferred: b >> 10 & 3 == 0 });
    }
    let spread = |level| Spread { workers: 1 + (c >> 4) % 3, level };
    let rule = |test| LabelRule { key: "tier".into(), test };
    let labels = match c >> 8 & 7 {
        0 => vec![rule(LabelTest::In(vec!["gold".into()]))],
        1 => vec![rule(LabelTest::Missing)],
        _ => Vec::new(),
    };
    let models = [&[][..], &["H100"], &["H100", "H200"], &["B200", "H200"]][(c >> 11) as usize & 3];
    let shape = Shape {
        groups,
        packing: if c & 1 == 0 { Packing::Balanced } else { Packing::Packed },
        spread: if c >> 1 & 3 == 0 { vec![spread(level(c >> 14))] } else { Vec::new() },
        locality_wait_ms: None,
        nodes: NodeFilter {
            gpu_models: models.iter().map(|model| (*model).to_owned()).collect(),
            labels,
            preferred: Vec::new(),
            exclusive: [None, Some(Level::Node), Some(Level::Nvlink), None][c as usize >> 16 & 3],
            exclude: Default::default(),
            only: Default::default(),
            within: Default::default(),
            pod_class: Default::default(),
        },
        min_workers: (c >> 18 & 3 == 0).then_some(outer),
        grow_after_ms: None,
        spares: 0,
        move_after_ms: None,
    };
    let resources = Resources { gpus: 1 + (c >> 20) % 2, ..Resources::default() };
    let required = [None, None, Some(Level::Pod), Some(Level::Block)][(c >> 22) as usize & 3];
    let spec = JobSpec { resources, required, shape, ..gang(workers, 1, None) };
    spec.validate().is_ok().then_some(spec)
}

/// The only queued job of the world gets places if an exhaustive search finds some, and they have the shape that it
/// asks for.
fn served(world: &mut World, id: JobId) {
    let cluster = world.cluster.clone();
    let job = cluster.jobs().get(id).unwrap();
    if cluster.queue().count() > 1 {
        return; // other jobs wait as well, and may keep what is free
    }
    let proposed = plan(&cluster);
    let found = proposed.decisions.iter().find_map(|decision| match decision {
        Decision::Start { places, .. } => Some((false, places)),
        Decision::Hold { places, .. } => Some((true, places)),
        _ => None,
    });
    let sizes = || {
        (1..=job.spec.workers).rev().filter(|n| job.spec.shape.admits_size(job.spec.workers, *n))
    };
    let strictest = |evict: bool, workers: u32| {
        let preferred = job.spec.shape.groups.iter().filter(|group| group.preferred).count();
        (0..=preferred).find(|given_up| search(&cluster, job, workers, evict, *given_up))
    };
    let text = || format!("{:?}\n{}{}", job.spec, world.picture(), lines(&cluster, &proposed));
    let largest = sizes().find(|workers| strictest(true, *workers).is_some());
    match (found, largest) {
        (None, None) => {}
        (Some((held, places)), Some(workers)) => {
            assert_eq!(places.len() as u32, workers, "{}", text());
            assert_eq!(held, strictest(false, workers).is_none(), "{}", text());
            if !held {
                let given_up = strictest(false, workers).unwrap();
                assert!(has_shape(&cluster, job, places, given_up), "{}", text());
            }
            assert!(has_shape(&cluster, job, places, usize::MAX), "{}", text());
            for decision in &proposed.decisions {
                if let Decision::Hold { victims, .. } = decision {
                    let vain = in_vain(&cluster, job, places, victims);
                    assert_eq!(vain, None, "{}", text());
                }
            }
        }
        _ => panic!("the search finds {largest:?} workers:\n{}", text()),
    }
    world.settle(); // apply takes it
    let _said = explain(&world.cluster, id);
}

/// A victim that need not leave: without its GPUs the gang would find a place as tight, with as many of its preferred
/// groups.
fn in_vain(
    cluster: &Cluster,
    job: &Job,
    places: &[Place],
    victims: &[AllocationId],
) -> Option<AllocationId> {
    let required = Some(crate::properties::span(cluster, places).level);
    let spec = std::sync::Arc::new(JobSpec { required, ..(*job.spec).clone() });
    let as_near = Job { spec, ..job.clone() };
    let given_up = (0..).find(|given_up| has_shape(cluster, job, places, *given_up)).unwrap();
    let workers = places.len() as u32;
    victims.iter().copied().find(|spared| {
        let goes = |id| id != *spared && victims.contains(&id);
        search_without(cluster, &as_near, workers, &goes, given_up)
    })
}

/// The groups that still count when this many preferred ones are given up, beginning with the outermost.
fn counting(job: &Job, given_up: usize) -> Vec<Group> {
    let mut preferred = 0;
    let kept = |group: &&Group| {
        preferred += usize::from(group.preferred);
        !group.preferred || preferred > given_up
    };
    job.spec.shape.groups.iter().filter(kept).copied().collect()
}

fn has_shape(cluster: &Cluster, job: &Job, places: &[Place], given_up: usize) -> bool {
    let nodes: Vec<NodePos> =
        places.iter().map(|place| cluster.pos_of(place.node).unwrap()).collect();
    keeps_shape(cluster, job, &counting(job, given_up), &nodes)
}

/// Whether the first ranks of a gang may stand on these nodes.
fn keeps_shape(cluster: &Cluster, job: &Job, groups: &[Group], nodes: &[NodePos]) -> bool {
    let index = cluster.index();
    let together = |level: Level, nodes: &[NodePos]| {
        nodes.windows(2).all(|two| index.domain_of(two[0], level) == index.domain_of(two[1], level))
    };
    let few = |spread: &Spread| {
        nodes.iter().all(|pos| {
            let domain = index.domain_of(*pos, spread.level);
            let there =
                nodes.iter().filter(|other| index.domain_of(**other, spread.level) == domain);
            there.count() as u32 <= spread.workers
        })
    };
    together(job.spec.required.unwrap_or(Level::Site), nodes)
        && groups.iter().all(|g| nodes.chunks(g.workers as usize).all(|c| together(g.level, c)))
        && job.spec.shape.spread.iter().all(few)
}

/// Whether any assignment of ranks to nodes will do: all of them are tried.
fn search(cluster: &Cluster, job: &Job, workers: u32, evict: bool, given_up: usize) -> bool {
    let goes = |id| {
        let allocation = cluster.allocations().get(id).unwrap();
        evict && matches!(allocation.owner, Owner::Instance { .. }) && allocation.stop.is_none()
    };
    search_without(cluster, job, workers, &goes, given_up)
}

fn search_without(
    cluster: &Cluster,
    job: &Job,
    workers: u32,
    goes: &dyn Fn(AllocationId) -> bool,
    given_up: usize,
) -> bool {
    let groups = counting(job, given_up);
    let mut room: Vec<u32> = (0..cluster.index().node_count())
        .map(|pos| room_on(cluster, job, cluster.node_at(NodePos(pos)), goes))
        .collect();
    let mut nodes = Vec::new();
    deeper(cluster, job, &groups, workers, &mut room, &mut nodes)
}

fn deeper(
    cluster: &Cluster,
    job: &Job,
    groups: &[Group],
    workers: u32,
    room: &mut [u32],
    nodes: &mut Vec<NodePos>,
) -> bool {
    if nodes.len() as u32 == workers {
        return true;
    }
    for pos in 0..room.len() {
        if room[pos] == 0 {
            continue;
        }
        room[pos] -= 1;
        nodes.push(NodePos(pos as u32));
        let found = keeps_shape(cluster, job, groups, nodes)
            && deeper(cluster, job, groups, workers, room, nodes);
        nodes.pop();
        room[pos] += 1;
        if found {
            return true;
        }
    }
    false
}

/// The nodes of a node's domain, itself among them.
pub(crate) fn near<'a>(cluster: &'a Cluster, node: &Node, level: Level) -> Vec<&'a Node> {
    let index = cluster.index();
    let domain = |node: &Node| index.domain_of(cluster.pos_of(node.id).unwrap(), level);
    cluster.nodes().values().filter(|other| domain(other) == domain(node)).collect()
}

/// Whether a gang on the node, or near it, wants the node or its NVLink domain for itself.
pub(crate) fn taken_whole(cluster: &Cluster, node: &Node, gone: &[AllocationId]) -> bool {
    [Level::Node, Level::Nvlink].into_iter().any(|level| {
        let owners = near(cluster, node, level).into_iter().flat_map(Node::owners);
        let owners = owners.filter(|id| !gone.contains(id));
        let mut owners = owners.map(|id| cluster.allocations().get(id).unwrap().owner);
        owners.any(|owner| match owner {
            Owner::Gang { job, .. } => {
                cluster.jobs().get(job).unwrap().spec.shape.nodes.exclusive == Some(level)
            }
            Owner::Instance { .. } => false,
        })
    })
}

/// How many workers a node could take once some allocations have gone.
fn room_on(cluster: &Cluster, job: &Job, node: &Node, goes: &dyn Fn(AllocationId) -> bool) -> u32 {
    let record = cluster.fabric().nodes.iter().find(|record| record.name == node.name).unwrap();
    let filter = &job.spec.shape.nodes;
    if !node.schedulable() || !filter.admits(&node.gpu_model, &record.labels) {
        return 0;
    }
    let alone = |near: &&Node| {
        let goes = |id: &AllocationId| near.schedulable() && goes(*id); // what runs on a node out of service stays
        near.owners().iter().all(goes) && near.holders().is_empty()
    };
    let crowded =
        filter.exclusive.is_some_and(|level| !near(cluster, node, level).iter().all(alone));
    if crowded || taken_whole(cluster, node, &[]) {
        return 0;
    }
    let usable =
        node.mask(|slot| slot.healthy && slot.held.is_none() && slot.owner.is_none_or(goes));
    usable.count() / job.spec.resources.gpus
}

/// The gang starts with two workers. When the others' GPUs come free it grows to all eight, even if fillers run on
/// them.
#[test]
fn a_small_gang_grows_when_it_is_worth_a_restart() {
    let mut world = World::new(TWO_BLOCKS);
    let big = world.submit(gang(6, 4, None));
    world.settle();
    world.agents();
    let shape = Shape {
        groups: vec![group(2, Level::Nvlink)],
        min_workers: Some(2),
        grow_after_ms: Some(60_000),
        ..Shape::default()
    };
    let job = world.submit(shaped(8, 4, shape));
    world.settle();
    world.agents();
    world.finish(big, 0);
    world.deploy(filler("serve", 4, 3));
    world.settle();
    world.agents();
    check(&world, &expect![[r#""#]]);
    expect!["job 2 is running with 2 of 8 workers; it can grow in 60 s at the earliest, if there is room for 4 workers that no queued job needs"].assert_eq(&explain(&world.cluster, job).summary);
    world.now_ms += 60_000;
    world.apply(Command::Tick);
    check(
        &world,
        &expect![[r#"
            grow 2 on a1:{0, 1, 2, 3} a2:{0, 1, 2, 3} a3:{0, 1, 2, 3} a4:{0, 1, 2, 3} b1:{0, 1, 2, 3} b2:{0, 1, 2, 3} b3:{0, 1, 2, 3} b4:{0, 1, 2, 3}, evicting [3, 4, 5] (growing from 2 to 8 workers)
            unfilled 1: no node has 4 GPUs free
        "#]],
    );
    world.cycle();
    expect![[r#"
        a1  SSSS
        a2  ++++
        a3  ++++
        a4  ++++
        b1  SSSS
        b2  SSSS
        b3  ////
        b4  ////
    "#]]
    .assert_eq(&world.picture());
    assert_eq!(world.cluster.jobs().get(job).unwrap().state, JobState::Stopping);
    assert!(plan(&world.cluster).decisions.is_empty(), "nobody slips in");
    world.agents();
    assert_eq!(world.cluster.verify(), []);
    let grown = world.cluster.jobs().get(job).unwrap();
    assert_eq!((grown.state, grown.attempt), (JobState::Starting, 2));
    expect![[r#"
        a1  2222
        a2  2222
        a3  2222
        a4  2222
        b1  2222
        b2  2222
        b3  2222
        b4  2222
    "#]]
    .assert_eq(&world.picture());
    world.agents();
    world.now_ms += 600_000;
    world.apply(Command::Tick);
    assert!(!world.plan().contains("grow"), "it has all it asked for");
}

/// A gang that is about to grow loses its hold, or is cancelled: it starts again, or ends.
#[test]
fn growth_that_is_broken_off_leaves_nothing_behind() {
    for cancel in [false, true] {
        let mut world = World::new(TWO_BLOCKS);
        let big = world.submit(gang(6, 4, None));
        world.settle();
        world.agents();
        let shape = Shape { min_workers: Some(2), grow_after_ms: Some(1_000), ..Shape::default() };
        let job = world.submit(shaped(8, 4, shape));
        world.settle();
        world.agents();
        world.finish(big, 0);
        world.now_ms += 1_000;
        world.apply(Command::Tick);
        world.cycle();
        match cancel {
            true => world.apply(Command::CancelJob(job)),
            false => {
                let node = world.node("a1");
                world.apply(Command::CordonNode { node, reason: "fan".into() })
            }
        };
        assert_eq!(world.cluster.verify(), []);
        assert!(!world.picture().contains('+'), "{}", world.picture());
        world.agents();
        assert_eq!(world.cluster.verify(), []);
        world.settle();
        let state = world.cluster.jobs().get(job).unwrap().state;
        assert_eq!(state, if cancel { JobState::Cancelled } else { JobState::Starting });
    }
}

/// GPUs with the same ordinal hang on the same rail.
#[test]
fn neighbours_stand_on_the_same_rails_where_they_can() {
    let mut world = World::new("block a: n1 x8 + n2 x8");
    world.submit(gang(1, 2, None));
    world.cycle();
    world.submit(gang(2, 5, None));
    let plan = world.plan();
    assert!(plan.starts_with("start 2 on n1:{2, 3, 4, 5, 6} n2:{2, 3, 4, 5, 6} ("), "{plan}");
}
