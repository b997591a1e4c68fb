//! Property tests on random clusters: every plan is accepted, disrupts no more work than necessary, and agrees with an
//! exhaustive search.

use proptest::prelude::*;
use rowen_placement::plan;
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    model::{
        AllocationId, GpuMask, NodeId, Place, Reply,
        reasons::{Note, Wait, Why},
    },
    scheduler::{
        fillers::{FillerState, InstanceGang},
        jobs::{FillerSpec, Job, JobSpec, Resources},
        nodes::{Allocation, GpuSlot, Node, Owner, TaskPhase},
        plans::{Decision, Plan},
    },
};
use rowen_topology::{DomainId, Level, NodePos};

use crate::{
    sharing::Who,
    told::{explain, planned, reason},
    validator,
    world::{World, filler, gang},
};

/// One thing that happens; what, and three numbers that say to whom and how.
type Event = (u8, u32, u32, u32);

/// Nodes, GPUs a node and kind of each block.
type Blocks = Vec<(u32, u32, u8)>;

fn drawing(blocks: &Blocks) -> String {
    let block = |(at, (nodes, gpus, kind)): (usize, &(u32, u32, u8))| {
        let site = if kind & 4 == 0 { "s0" } else { "s1" };
        let model = if kind & 1 == 0 { "H100" } else { "H200" };
        let pod = kind >> 1;
        format!("site {site}\npod {site}p{pod}\nblock b{at}: b{at}n[1-{nodes}] x{gpus} {model}\n")
    };
    blocks.iter().enumerate().map(block).collect()
}

proptest! {
    #![proptest_config(crate::sample::sample(512))]

    #[test]
    fn plans_hold_in_random_worlds(
        blocks in prop::collection::vec((1u32..=4, 1u32..=8, 0u8..8), 1..=4),
        events in prop::collection::vec((0u8..100, any::<u32>(), any::<u32>(), any::<u32>()), 1..40),
    ) {
        let mut world = World::new(&drawing(&blocks));
        let mut late: Option<Plan> = None;
        for event in events {
            happen(&mut world, event);
            if let Some(late) = late.take() {
                commit_late(&mut world, late);
            }
            let proposed = plan(&world.cluster);
            let restored = Cluster::from_snapshot(&world.cluster.to_snapshot().unwrap()).unwrap();
            assert_eq!(plan(&restored), proposed, "it depends on more than the state");
            let first = world.cluster.queue().next().cloned();
            if let Some(job) = first {
                first_gang_is_served(&world.cluster, &job, &proposed);
            }
            validator::check(&world.cluster, &proposed);
            every_victim_is_needed(&world.cluster, &proposed);
            explanations_agree(&world.cluster, &proposed);
            if event.1 % 5 == 0 {
                late = Some(proposed);
            } else {
                world.cycle();
            }
        }
        world.settle();
        nothing_is_left_idle(&world.cluster);
    }
}

/// Something has happened since the plan was made. What no longer fits is refused, and the state stays sound.
pub(crate) fn commit_late(world: &mut World, late: Plan) {
    let all = late.decisions.len() as u32;
    let reply = world.apply(Command::CommitPlan(late));
    let Reply::Planned { accepted, rejected } = reply else { panic!("{reply:?}") };
    assert_eq!(accepted + rejected.len() as u32, all);
    assert_eq!(world.cluster.verify(), []);
}

/// For every queued job `why` gives the reason that the plan gives. States in which a gang still lacks a lost place
/// are left out.
fn explanations_agree(cluster: &Cluster, plan: &Plan) {
    if cluster.lacking().next().is_some() {
        return;
    }
    for queued in cluster.queue() {
        let mut decisions = plan.decisions.iter();
        let planned = decisions.find_map(|decision| planned(cluster, queued.id, decision));
        let planned = planned.unwrap_or_else(|| reason(cluster, queued.id));
        let said = explain(cluster, queued.id).summary;
        assert!(said.ends_with(&format!(": {planned}")), "{said:?} but planned {planned:?}");
    }
}

pub(crate) fn happen(world: &mut World, (what, a, b, c): Event) {
    world.now_ms += u64::from(c % 3_000);
    let nodes: Vec<NodeId> = world.cluster.nodes().iter().map(|(id, _)| id).collect();
    let jobs: Vec<_> = world.cluster.jobs().iter().map(|(id, _)| id).collect();
    let fillers: Vec<_> = world.cluster.fillers().iter().map(|(id, _)| id).collect();
    let node = nodes[a as usize % nodes.len()];
    let came = world.cluster.nodes().get(node).expect("just listed").came;
    let job = (!jobs.is_empty()).then(|| jobs[a as usize % jobs.len()]);
    let which = (!fillers.is_empty()).then(|| fillers[a as usize % fillers.len()]);
    let command = match what {
        0..=29 => Some(Command::SubmitJob(some_gang(a, b, c))),
        30..=49 => Some(Command::DeployFiller(some_filler(a, b, c))),
        50..=61 => return world.agents(),
        62..=66 => Some(Command::Report(world.task_reports(|allocation, rank| {
            let ends = allocation.stop.is_some() && allocation.id.0 % 2 == u64::from(a % 2);
            (ends && allocation.tasks[rank].phase.live()).then_some(TaskPhase::Exited { code: 143 })
        }))),
        67..=72 => return job.map_or((), |job| world.finish(job, (b % 2) as i32)),
        73..=75 => job.map(Command::CancelJob),
        76..=78 => job.map(Command::RequeueJob),
        79..=81 => which.map(Command::DrainFiller),
        82 => which.map(Command::RemoveFiller),
        83..=84 => Some(Command::CordonNode { node, reason: "fan".into() }),
        85..=86 => Some(Command::DrainNode { node, reason: "fan".into() }),
        87..=89 => Some(Command::UndrainNode(node)),
        90..=91 => Some(Command::NodeSilent { node, came }),
        92 => Some(Command::NodeLost { node, came }),
        93..=96 => return world.node_up(node, GpuMask(u64::from(b | c))),
        _ => {
            world.now_ms += u64::from(b % 60_000);
            Some(Command::Tick)
        }
    };
    if let Some(command) = command {
        let _refused_is_fine = world.try_apply(command);
    }
}

fn resources(a: u32, b: u32) -> Resources {
    Resources {
        gpus: 1 + a % [2, 4, 8][b as usize % 3],
        gpu_model: [None, None, Some("H100".into()), Some("H200".into())][(b >> 3) as usize % 4]
            .clone(),
        cpus: [0, 0, 5, 16, 30, 60][(b >> 5) as usize % 6],
        memory_mib: [0, 0, 60 << 10, 500 << 10][(b >> 9) as usize % 4],
        gpu_milli: None,
        preemptible: false,
    }
}

/// A part of one GPU.
fn share(a: u32, b: u32) -> Resources {
    let gpu_milli = [100, 250, 300, 500, 700, 999][a as usize % 6];
    Resources { gpus: 0, gpu_milli: Some(gpu_milli), ..resources(a, b) }
}

pub(crate) fn some_gang(a: u32, b: u32, c: u32) -> JobSpec {
    let level = |n: u32| Level::ALL.get(n as usize % 7).copied();
    let mut spec = gang(1 + (a >> 8) % 6, 1, level(c));
    spec.resources = resources(a, b);
    if a >> 16 & 3 == 0 {
        (spec.workers, spec.resources) = (1, share(a, b));
        spec.tenant = ["lab", "lab", "other"][(a >> 20) as usize % 3].into();
    }
    spec.preferred = level(c >> 4).filter(|level| spec.required.is_none_or(|r| *level >= r));
    spec.priority = (c >> 8) % 3;
    spec.time_limit_ms = Some(u64::from(c >> 12) % 100_000).filter(|ms| *ms > 0);
    spec.restarts = 3;
    spec
}

fn some_filler(a: u32, b: u32, c: u32) -> FillerSpec {
    let mut spec = filler(&format!("f{}", c % 5), 1, 1 + (c >> 4) % 20);
    spec.resources = resources(a, b);
    if a >> 16 & 1 == 0 {
        spec.resources = share(a, b);
        spec.tenant = ["lab", "lab", "other"][c as usize % 5 % 3].into();
    } else if a >> 17 & 1 == 0 {
        let required = if a >> 19 & 1 == 0 { Level::Site } else { Level::Block };
        *spec.serving.gang = Some(InstanceGang { workers: 2 + (a >> 18 & 1), required });
    }
    spec.min_instances = (c >> 9) % (spec.max_instances + 1);
    spec.value_micros = u64::from(c >> 14) % 4 * 1_000_000;
    spec.notice_ms = 1_000 + u64::from(c >> 16) % 9_000;
    spec.warm_up_ms = u64::from(b >> 16) % 60_000;
    spec
}

/// Which allocations are taken to have gone.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Gone {
    Nobody,
    Fillers,
    /// Fillers, and all allocations that are leaving already.
    Leavers,
}

/// How many workers a node can take, at most.
fn workers_on(cluster: &Cluster, node: &Node, claim: (&Resources, &Who), gone: Gone) -> u32 {
    let has_gone = |id: &AllocationId| {
        let allocation = cluster.allocations().get(*id).unwrap();
        match allocation.stop {
            Some(_) => gone == Gone::Leavers,
            None => gone != Gone::Nobody && matches!(allocation.owner, Owner::Instance { .. }),
        }
    };
    let victims: Vec<_> = node.owners().into_iter().filter(has_gone).collect();
    room_without(cluster, node, claim, &victims)
}

/// Whether a domain has room for the gang.
fn holds(cluster: &Cluster, job: &Job, domain: DomainId, gone: Gone) -> bool {
    let nodes = cluster.index().domain(domain).nodes.clone();
    let room: u32 = nodes
        .map(|pos| {
            workers_on(
                cluster,
                cluster.node_at(NodePos(pos)),
                (&job.spec.resources, &Who::job(&job.spec.tenant)),
                gone,
            )
        })
        .sum();
    room >= job.spec.workers
}

fn any_holds(cluster: &Cluster, job: &Job, level: Level, gone: Gone) -> bool {
    (0..cluster.index().domains(level).len() as u32)
        .any(|ordinal| holds(cluster, job, DomainId { level, ordinal }, gone))
}

/// The first gang of the queue starts if it can, in as tight a domain as possible. If evictions make room for it, it
/// gets a hold. Only interrupted gangs come before it.
fn first_gang_is_served(cluster: &Cluster, job: &Job, plan: &Plan) {
    // A gang that has failed pauses, and keeps away from some nodes.
    let is_free = job.retry.is_none() && cluster.suspects().is_empty();
    if cluster.lacking().chain(cluster.recovering()).next().is_some() || !is_free {
        return;
    }
    let required = job.spec.required.unwrap_or(Level::Site);
    let found = plan.decisions.iter().find_map(|decision| match decision {
        Decision::Start { job: id, places, .. } if *id == job.id => Some((true, places)),
        Decision::Hold { job: id, places, .. } if *id == job.id => Some((false, places)),
        _ => None,
    });
    let finest = job.spec.preferred.unwrap_or(Level::Node);
    let mut levels = Level::ALL.into_iter().rev().filter(|l| *l <= finest && *l >= required);
    let tightest = levels.find(|level| any_holds(cluster, job, *level, Gone::Nobody));
    match (found, tightest) {
        (Some((true, places)), Some(level)) => {
            let domain = |place: &Place| {
                cluster.index().domain_of(cluster.pos_of(place.node).unwrap(), level)
            };
            let first = domain(&places[0]);
            assert!(places.iter().all(|place| domain(place) == first), "wider than {level}");
        }
        (Some((false, _)), None) => {
            assert!(any_holds(cluster, job, required, Gone::Leavers));
        }
        (None, None) => {
            let could = any_holds(cluster, job, required, Gone::Fillers);
            assert!(
                !could,
                "evictions would make room for {:?}:\n{}{}",
                job.spec,
                crate::world::picture(cluster),
                crate::world::lines(cluster, plan),
            );
        }
        (found, tightest) => panic!("{found:?}, free GPUs hold it on {tightest:?}"),
    }
}

/// A hold evicts only what it must. Without any one of its victims apply refuses it, and no domain as tight as the
/// hold's has room for the gang, even when all has gone that leaves by then.
fn every_victim_is_needed(cluster: &Cluster, plan: &Plan) {
    // GPUs may be kept until others have left, for a planned start, for an interrupted job, or until there are enough.
    if cluster.recovering().next().is_some()
        || cluster.queue().any(|job| matches!(&job.reason, Note::Waits(wait) if wait.keeps()))
        || plan
            .decisions
            .iter()
            .any(|decision| matches!(decision, Decision::Wait { reason, .. } if reason.keeps()))
    {
        return; // some free GPUs are kept, and the state does not tell which
    }
    let held = plan.decisions.iter().enumerate().filter_map(|(at, decision)| match decision {
        Decision::Hold { job, places, victims, why } => Some((at, *job, places, victims, why)),
        _ => None,
    });
    for (at, job, places, victims, why) in held {
        let mut world = cluster.clone();
        let earlier = Plan { based_on: 0, decisions: plan.decisions[..at].to_vec() };
        commit(&mut world, earlier);
        let job_now = world.jobs().get(job).unwrap().clone();
        if job_now.retry.is_some() || !world.suspects().is_empty() {
            continue; // it keeps away from some nodes that have room
        }
        let level = span(&world, places).level;
        let told = |id: &&AllocationId| world.allocations().get(**id).unwrap().stop.is_none();
        for victim in victims.iter().filter(told) {
            let index = victims.iter().position(|one| one == victim).unwrap();
            let mut fewer = victims.clone();
            fewer.remove(index);
            if !fewer.is_empty() {
                let hold = Decision::Hold {
                    job,
                    places: places.clone(),
                    victims: fewer.clone(),
                    why: why.clone(),
                };
                let reply = commit(&mut world.clone(), Plan { based_on: 0, decisions: vec![hold] });
                assert_eq!(reply.rejected().len(), 1, "{victim} in vain");
            }
            let notices =
                victims.iter().filter(told).map(|id| world.allocations().get(*id).unwrap());
            let notice_ms = notices.map(|one| one.notice_ms).max().unwrap();
            fewer.extend(leaving(&world, notice_ms));
            let domains = 0..world.index().domains(level).len() as u32;
            let room = domains.map(|ordinal| {
                let nodes = world.index().domain(DomainId { level, ordinal }).nodes.clone();
                let nodes = nodes.map(|pos| world.node_at(NodePos(pos)));
                nodes
                    .map(|node| {
                        room_without(
                            &world,
                            node,
                            (&job_now.spec.resources, &Who::job(&job_now.spec.tenant)),
                            &fewer,
                        )
                    })
                    .sum()
            });
            assert!(
                room.max() < Some(job_now.spec.workers),
                "{victim} need not leave for {:?}:\n{}{}",
                job_now.spec,
                crate::world::picture(&world),
                crate::world::lines(&world, plan),
            );
        }
    }
}

/// Allocations that leave already, are gone by then, and free GPUs that no job holds.
fn leaving(cluster: &Cluster, within_ms: u64) -> Vec<AllocationId> {
    let by_ms = cluster.now_ms() + within_ms;
    let in_time = cluster.stopping().filter(|one| one.stop.unwrap().deadline_ms <= by_ms);
    // What is long overdue may never go.
    let in_time = in_time.filter(|one| cluster.now_ms() <= one.stop.unwrap().deadline_ms + 30_000);
    let gives = |one: &&Allocation| {
        one.tasks.iter().any(|task| {
            let node = cluster.nodes().get(task.node).unwrap();
            let open = |slot: &GpuSlot| slot.healthy && slot.held.is_none() && slot.has(one.id);
            node.mask(open) != GpuMask::NONE
        })
    };
    in_time.filter(gives).map(|one| one.id).collect()
}

/// Workers that a node holds when exactly `victims` have gone.
fn room_without(
    cluster: &Cluster,
    node: &Node,
    (claim, who): (&Resources, &Who),
    victims: &[AllocationId],
) -> u32 {
    if !node.schedulable() || claim.gpu_model.as_ref().is_some_and(|m| *m != node.gpu_model) {
        return 0;
    }
    let room_milli = |slot: &GpuSlot| match slot.healthy
        && slot.held.is_none()
        && who.may_join(cluster, slot, victims)
    {
        true => 1_000 - slot.taken_milli(|owner| victims.contains(&owner)),
        false => 0,
    };
    let most: u32 = match claim.gpu_milli {
        None => {
            node.gpus.iter().filter(|slot| room_milli(slot) == 1_000).count() as u32 / claim.gpus
        }
        Some(milli) => node.gpus.iter().map(|slot| room_milli(slot) / milli).sum(),
    };
    let (mut cpus, mut memory_mib) = cluster.claimed(node);
    for owner in node.owners().into_iter().filter(|owner| victims.contains(owner)) {
        let owner = cluster.allocations().get(owner).unwrap();
        let (claim, tasks) = (&owner.resources, cluster.frees_on(node, owner));
        cpus -= tasks * claim.cpus;
        memory_mib -= u64::from(tasks) * claim.memory_mib;
    }
    let fits = |workers: &u32| {
        let all_cpus = cpus + workers * claim.cpus;
        let all_memory_mib = memory_mib + u64::from(*workers) * claim.memory_mib;
        (claim.cpus == 0 || all_cpus <= node.cpus.unwrap())
            && (claim.memory_mib == 0 || all_memory_mib <= node.memory_mib.unwrap())
    };
    (1..=most).take_while(fits).last().unwrap_or(0)
}

pub(crate) fn span(cluster: &Cluster, places: &[Place]) -> DomainId {
    let pos: Vec<NodePos> =
        places.iter().map(|place| cluster.pos_of(place.node).unwrap()).collect();
    let index = cluster.index();
    Level::ALL
        .into_iter()
        .rev()
        .map(|level| index.domain_of(pos[0], level))
        .find(|domain| pos.iter().all(|pos| index.domain(*domain).nodes.contains(&pos.0)))
        .unwrap()
}

fn commit(cluster: &mut Cluster, plan: Plan) -> Reply {
    let entry = Entry {
        at_ms: cluster.now_ms(),
        principal: "planner".into(),
        request: None,
        command: Command::CommitPlan(plan),
    };
    cluster.apply(cluster.applied() + 1, &entry).answer.unwrap().unwrap()
}

/// When nothing is left to decide, no filler that may start an instance has room for one, except on GPUs that are
/// kept.
fn nothing_is_left_idle(cluster: &Cluster) {
    if cluster.queue().any(|job| {
        job.keeps_gpus() || matches!(job.reason, Note::Waits(Wait { why: Why::ComesFree(_), .. }))
    }) {
        return;
    }
    if cluster.fillers().values().any(|filler| filler.reason == Some(Why::MakesRoom)) {
        return;
    }
    for filler in cluster.fillers().values() {
        let may = filler.state == FillerState::Active
            && filler.backoff_until_ms <= cluster.now_ms()
            && !filler.is_on_trial()
            && filler.instances.len() < filler.spec.max_instances as usize;
        let has_room = |node: &&Node| {
            !filler.rollout.backoff.pauses(node.id, cluster.now_ms())
                && workers_on(
                    cluster,
                    node,
                    (&filler.spec.resources, &Who::filler(&filler.spec)),
                    Gone::Nobody,
                ) > 0
        };
        let level = filler.spec.serving.gang.map_or(Level::Site, |gang| gang.required);
        let fits = may
            && cluster.index().domains(level).iter().any(|domain| {
                let nodes = domain.nodes.clone().map(|pos| cluster.node_at(NodePos(pos)));
                nodes.filter(has_room).count() >= filler.spec.workers() as usize
            });
        assert!(!fits, "{} could start: {:?}", filler.spec.name, filler.reason);
    }
}
