//! Tests the quality of decisions. Each test lists the allowed alternatives in a small cluster, and checks that none is
//! better than the planner's choice by the order that docs/concepts/scheduling.md specifies.

use std::cmp::Reverse;

use proptest::{collection::vec, prelude::*};
use rowen_state::{
    command::Command,
    commerce::market::{MarketRules, Trade},
    model::{JobId, NodeId},
    scheduler::{
        fillers::InstanceGang,
        jobs::{FillerSpec, JobSpec},
        queues::QueueSpec,
        roles::JobRole,
    },
};
use rowen_topology::{Level, NodePos};

use crate::{
    queues::{job, queue},
    roles::{self, role},
    world::{World, filler, gang},
};

/// Two pods of two blocks. The nodes `n0`, `n1` and so on have these numbers of GPUs, and three share a block.
fn pods(gpus: &[u32]) -> World {
    let block = |(at, own): (usize, &[u32])| {
        let nodes = own.iter().zip(at * 3..).map(|(gpus, node)| format!("n{node} x{gpus}"));
        format!("pod p{}\nblock b{at}: {}\n", at / 2, Vec::from_iter(nodes).join(" + "))
    };
    World::with_ports(&gpus.chunks(3).enumerate().map(block).collect::<String>())
}

fn subsets(all: &[usize], size: usize) -> impl Iterator<Item = Vec<usize>> {
    let masks = (0..1u32 << all.len()).filter(move |mask| mask.count_ones() as usize == size);
    masks.map(|mask| (0..all.len()).filter(|at| mask >> at & 1 == 1).map(|at| all[at]).collect())
}

impl World {
    fn id(&self, node: usize) -> NodeId {
        self.node(&format!("n{node}"))
    }

    fn number(&self, node: NodeId) -> usize {
        self.cluster.nodes().get(node).unwrap().name[1..].parse().unwrap()
    }

    fn numbers_of(&self, job: JobId) -> Vec<usize> {
        let rows = self.cluster.tasks_of(job).chain([self.job(job)]);
        let own = rows.filter_map(|row| self.cluster.allocations().get(row.allocation?));
        own.flat_map(|one| &one.tasks).map(|task| self.number(task.node)).collect()
    }

    /// Cordons all other nodes, so that their work stays and new work goes to these.
    fn open_only(&mut self, is_open: impl Fn(usize) -> bool) {
        for number in 0..self.cluster.nodes().len() {
            let node = self.id(number);
            let _ = self.try_apply(match is_open(number) {
                true => Command::UndrainNode(node),
                false => Command::CordonNode { node, reason: "test".into() },
            });
        }
    }

    /// The tightest level at which the nodes share a domain. A higher level is tighter.
    fn span(&self, nodes: &[usize]) -> Level {
        let pos = |node: &usize| -> NodePos { self.cluster.pos_of(self.id(*node)).unwrap() };
        let shared = |level: &Level| {
            let domain = |node| self.cluster.index().domain_of(pos(node), *level);
            nodes.iter().all(|node| domain(node) == domain(&nodes[0]))
        };
        Level::ALL.into_iter().rev().find(shared).unwrap()
    }
}

/// Whether the ranks leave no block or pod and then return to it.
fn are_neighbors(nodes: &[usize]) -> bool {
    [3, 6].into_iter().all(|size| {
        let mut runs = Vec::from_iter(nodes.iter().map(|node| node / size));
        runs.dedup();
        runs.iter().enumerate().all(|(at, one)| !runs[..at].contains(one))
    })
}

/// The same workers as a gang, as one role, and as two roles.
fn forms(workers: u32, gpus: u32, required: Option<Level>) -> [JobSpec; 3] {
    let of_roles = |all: Vec<JobRole>| JobSpec { required, ..roles::job(all) };
    [
        gang(workers, gpus, required),
        of_roles(vec![role("a", workers, gpus)]),
        of_roles(vec![role("a", workers - 1, gpus), role("b", 1, gpus)]),
    ]
}

proptest! {
    #![proptest_config(crate::sample::sample(1024))]

    #[test]
    fn victims_are_buyers_then_the_lowest_priorities_then_the_least_lost_work(
        running in vec((any::<bool>(), 0u32..3), 3..=5),
        wanted in 1usize..=3,
        form in 0usize..2,
    ) {
        let mut world = World::selling(&format!("block b: n[0-{}] x2", running.len() - 1));
        world.trade(Trade::SetRules(MarketRules { queue: Some("default".into()), ..MarketRules::default() })).unwrap();
        world.apply(Command::SetQueue(queue("lent", 0, None)));
        let jobs = Vec::from_iter(running.iter().map(|&(is_bought, priority)| {
            let bought = JobSpec { tenant: "acme".into(), ..job("default", 1, 2, priority) };
            let id = world.submit(if is_bought { bought } else { job("lent", 1, 2, priority) });
            world.run();
            world.after(600_000);
            id
        }));
        world.apply(Command::SetQueue(queue("own", 2 * wanted as u64, None)));
        let spec = [gang(wanted as u32, 2, None), roles::job([role("a", wanted as u32, 2)])][form].clone();
        world.submit(JobSpec { queue: "own".into(), ..spec });
        world.settle();
        let mut order = Vec::from_iter(0..jobs.len());
        order.sort_by_key(|at| (!running[*at].0, running[*at].1, Reverse(*at)));
        order[..wanted].sort_unstable();
        let victims = Vec::from_iter((0..jobs.len()).filter(|at| world.job(jobs[*at]).stopping.is_some()));
        prop_assert_eq!(&victims[..], &order[..wanted]);
    }

    #[test]
    fn a_replacement_is_idle_then_nearest_then_fullest(
        gpus in vec(2u32..=3, 12),
        nodes in Just(Vec::from_iter(0..12usize)).prop_shuffle(),
        (filled, idle) in (0usize..4, 1usize..6),
        is_idle_open in prop::bool::weighted(0.8),
    ) {
        let mut world = pods(&gpus);
        let (own, filled, idle) = (&nodes[..2], &nodes[2..2 + filled], &nodes[6..6 + idle]);
        let idle = if is_idle_open || filled.is_empty() { idle } else { &[] };
        world.open_only(|node| own.contains(&node));
        let id = world.submit(gang(2, 2, None));
        world.run();
        world.open_only(|node| filled.contains(&node));
        if !filled.is_empty() {
            world.deploy(filler("web", 2, filled.len() as u32));
        }
        world.run();
        world.open_only(|node| [own, filled, idle].concat().contains(&node));
        let (node, came) = world.came(&format!("n{}", own[0]));
        world.apply(Command::NodeLost { node, came });
        (0..3).for_each(|_| world.run());
        let new = world.numbers_of(id).into_iter().find(|node| *node != own[1]).unwrap();
        let cost = |node: usize| (filled.contains(&node), Reverse(world.span(&[node, own[1]])), gpus[node]);
        prop_assert_eq!(Some(cost(new)), filled.iter().chain(idle).map(|node| cost(*node)).min());
    }

    #[test]
    fn workers_span_the_tightest_domain_and_their_ranks_are_neighbors(
        gpus in vec(2u32..=3, 12),
        is_open in vec(any::<bool>(), 12),
        workers in 2usize..=5,
        is_instance in any::<bool>(),
    ) {
        let open = Vec::from_iter((0..12).filter(|node| is_open[*node]));
        prop_assume!(open.len() >= workers);
        let mut world = pods(&gpus);
        world.open_only(|node| is_open[node]);
        if is_instance {
            let mut spec: FillerSpec = filler("web", 2, 1);
            *spec.serving.gang = Some(InstanceGang { workers: workers as u32, required: Level::Site });
            world.deploy(spec);
        } else {
            world.submit(gang(workers as u32, 2, None));
        }
        world.run();
        let own = world.cluster.allocations().values().next().unwrap();
        let nodes = Vec::from_iter(own.tasks.iter().map(|task| world.number(task.node)));
        prop_assert!(are_neighbors(&nodes), "{nodes:?}");
        prop_assert_eq!(Some(world.span(&nodes)), subsets(&open, workers).map(|other| world.span(&other)).max());
    }

    #[test]
    fn a_job_takes_the_fullest_domain_that_holds_it(
        is_open in vec(prop::bool::weighted(0.7), 12),
        (level, size) in prop::sample::select(vec![(Level::Block, 3), (Level::Pod, 6)]),
        more in 0usize..2,
    ) {
        let workers = if level == Level::Block { 2 } else { 4 + more };
        let free = Vec::from_iter(is_open.chunks(size).map(|own| own.iter().filter(|is| **is).count()));
        let least = free.iter().filter(|count| **count >= workers).min();
        for spec in forms(workers as u32, 2, Some(level)) {
            let mut world = pods(&[2; 12]);
            world.open_only(|node| is_open[node]);
            let id = world.submit(spec);
            world.run();
            prop_assert_eq!(world.numbers_of(id).first().map(|node| &free[node / size]), least);
        }
    }

    #[test]
    fn a_minimum_that_is_raised_stays_spread(first in 1u32..6, more in 1u32..6) {
        let mut world = pods(&[2; 12]);
        for count in [first, first + more] {
            let mut spec = FillerSpec { min_instances: count, ..filler("web", 1, count) };
            spec.serving.spread = Some("block".into());
            world.deploy(spec);
            world.run();
        }
        let mut counts = [0u32; 4];
        world.cluster.allocations().values().for_each(|one| counts[world.number(one.tasks[0].node) / 3] += 1);
        prop_assert_eq!(counts.into_iter().max(), Some((first + more).div_ceil(4)));
    }

    #[test]
    fn a_gang_restarts_to_grow_only_if_it_doubles_or_is_complete(first in 1usize..6, more in 1usize..6) {
        let (mut world, mut spec) = (pods(&[2; 12]), gang(7, 2, None));
        (spec.shape.min_workers, spec.shape.grow_after_ms) = (Some(1), Some(60_000));
        world.open_only(|node| node < first);
        let id = world.submit(spec);
        world.run();
        world.open_only(|node| node < first + more);
        world.after(60_000);
        (0..3).for_each(|_| world.run());
        let grows = more >= first || first + more >= 7;
        prop_assert_eq!(world.numbers_of(id).len(), if grows { 7.min(first + more) } else { first });
    }

    #[test]
    fn an_extra_replica_takes_the_gpus_only_of_a_cheaper_filler(own in 1u64..4, other in 1u64..4) {
        let mut world = World::with_ports("block b: n0 x2");
        let replica_value_micros = Some(own * 1_000_000).into();
        world.apply(Command::SetQueue(QueueSpec { replica_value_micros, ..queue("default", 0, None) }));
        world.deploy(FillerSpec { value_micros: other * 1_000_000, ..filler("web", 1, 2) });
        world.run();
        let id = world.submit(roles::job([roles::replicas(1, 2, 1)]));
        (0..4).for_each(|_| world.run());
        prop_assert_eq!(world.numbers_of(id).len(), if own > other { 2 } else { 1 });
    }

    /// The alternative is the same cluster without the crash.
    #[test]
    fn a_crashed_replica_loses_its_gpus_only_to_a_job_that_could_have_preempted_it(
        (own_gpus, other_gpus) in (0u64..=4, 0u64..=4),
        min_run_ms in prop::sample::select(vec![0, 0, 3_600_000]),
        shares_parent in any::<bool>(),
        priority in 0u32..2,
    ) {
        let is_taken = |crashes: bool| {
            let mut world = World::with_ports("block b: n[0-2] x2");
            world.apply(Command::SetQueue(queue("parent", 0, None)));
            let parent = shares_parent.then(|| "parent".to_owned());
            world.apply(Command::SetQueue(QueueSpec { min_run_ms, parent: parent.clone(), ..queue("own", own_gpus, None) }));
            world.apply(Command::SetQueue(QueueSpec { parent, ..queue("other", other_gpus, None) }));
            world.open_only(|node| node < 2);
            let alone = |name| JobRole { restarts_alone: true, restarts: 3, ..role(name, 1, 2) };
            let id = world.submit(JobSpec { queue: "own".into(), ..roles::job([alone("a"), alone("b")]) });
            world.run();
            world.after(60_000);
            if crashes {
                world.finish(world.member(id, 0, 0).id, 1);
            }
            let other = world.submit(job("other", 1, 2, priority));
            (0..3).for_each(|_| world.run());
            world.job(other).state.has_gpus()
        };
        // A replica that is partly within its guarantee restarts first, and is preempted then.
        prop_assert!(is_taken(true) == is_taken(false) || (own_gpus == 3 && !is_taken(true)));
    }
}
