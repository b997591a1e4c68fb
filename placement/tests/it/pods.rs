//! Tests jobs and fillers that run Kubernetes pods, and nodes that are shared with Kubernetes.

use std::sync::Arc;

use proptest::prelude::*;
use rowen_state::{
    command::Command,
    model::{GpuMask, JobId},
    scheduler::{
        jobs::{FillerSpec, JobSpec, JobState},
        nodes::{Allocation, Duty, StopReason, TaskPhase},
        pods::{Pod, PodAssignment, PodCommand, PodGroup, PodMarks, PodNode},
    },
};

use crate::{
    roles::{job, role},
    world::{World, filler, gang},
};

const CLASS: u64 = 7;

fn of_pods(mut spec: JobSpec) -> JobSpec {
    (*spec.run.pods, *spec.shape.nodes.pod_class) = (Some(Arc::default()), Some(CLASS));
    spec.roles_mut().for_each(|role| *role.shape.nodes.pod_class = Some(CLASS));
    spec
}

fn pod_filler(max: u32) -> FillerSpec {
    let mut spec = filler("chat", 1, max);
    (*spec.serving.pods, *spec.serving.pod_class) = (Some(Arc::default()), Some(CLASS));
    spec
}

fn accepting() -> PodNode {
    PodNode { classes: [CLASS].into(), cpus: 64, memory_mib: 1 << 20, is_cordoned: false }
}

fn with_cores(mut spec: JobSpec, cpus: u32) -> JobSpec {
    spec.resources.cpus = cpus;
    spec
}

impl World {
    fn set_node(&mut self, name: &str, node: impl Into<Option<PodNode>>) {
        self.apply(Command::Pods(PodCommand::SetNodes(vec![(
            self.node(name),
            node.into().map(Arc::new),
        )])));
    }

    fn allocation_of(&self, job: JobId) -> &Allocation {
        self.cluster.allocations().get(self.job(job).allocation.unwrap()).unwrap()
    }

    /// Returns the pod that the first task has afterward.
    fn assign(
        &mut self,
        job: JobId,
        replaces: Option<&str>,
        uid: &str,
        gpus: GpuMask,
    ) -> Option<&str> {
        let Allocation { id: allocation, epoch, .. } = *self.allocation_of(job);
        let pod =
            Pod { uid: uid.into(), claim: uid.into(), requests: [("main".into(), gpus)].into() };
        let one =
            PodAssignment { allocation, epoch, rank: 0, replaces: replaces.map(Into::into), pod };
        self.apply(Command::Pods(PodCommand::Assign(vec![one])));
        self.allocation_of(job).pod(0).map(|pod| pod.uid.as_str())
    }
}

#[test]
fn pods_run_only_on_nodes_that_accept_their_class() {
    let mut world = World::with_ports("block a: n[1-3] x4");
    world.submit(of_pods(gang(1, 1, None)));
    world.submit(of_pods(job([role("head", 1, 0), role("worker", 1, 1)])));
    world.deploy(pod_filler(8));
    world.run();
    assert_eq!(world.cluster.allocations().len(), 0);
    world.set_node("n1", PodNode { classes: [CLASS + 1].into(), ..accepting() });
    world.set_node("n2", accepting());
    world.run();
    let nodes: Vec<_> = world.cluster.allocations().values().map(|own| own.tasks[0].node).collect();
    assert_eq!(nodes, [world.node("n2"); 5]);
}

#[test]
fn no_job_receives_the_cores_of_other_pods() {
    let mut world = World::new("block a: n1 x4");
    world.set_node("n1", PodNode { cpus: 3, ..accepting() });
    world.apply(Command::SetFabric((**world.cluster.fabric()).clone()));
    let id = world.submit(with_cores(gang(2, 1, None), 2));
    world.run();
    assert_eq!(world.job(id).state, JobState::Queued);
    world.set_node("n1", None);
    world.run();
    assert_eq!(world.job(id).state, JobState::Running);
}

#[test]
fn uncordoning_in_kubernetes_ends_only_its_own_cordon() {
    let mut world = World::new("block a: n[1-3] x4");
    let set_all = |world: &mut World, is_cordoned| {
        ["n1", "n2", "n3"].map(|name| {
            world.set_node(name, PodNode { is_cordoned, ..accepting() });
            world.cluster.node_named(name).unwrap().duty
        })
    };
    world.apply(Command::DrainNode { node: world.node("n2"), reason: "fan".into() });
    assert_eq!(set_all(&mut world, true), [Duty::Cordoned, Duty::Draining, Duty::Cordoned]);
    world.apply(Command::CordonNode { node: world.node("n3"), reason: "cable".into() });
    assert_eq!(set_all(&mut world, false), [Duty::InService, Duty::Draining, Duty::Cordoned]);
}

#[test]
fn an_outdated_or_excessive_assignment_changes_nothing() {
    let mut world = World::new("block a: n1 x4");
    world.set_node("n1", accepting());
    let (id, plain) = (world.submit(of_pods(gang(1, 2, None))), world.submit(gang(1, 1, None)));
    world.run();
    let own = world.allocation_of(id).tasks[0].gpus;
    assert_eq!(world.assign(plain, None, "a", GpuMask::NONE), None);
    assert_eq!(world.assign(id, None, "a", GpuMask::first(4)), None);
    assert_eq!(world.assign(id, None, "a", own), Some("a"));
    assert_eq!(world.assign(id, None, "b", own), Some("a"));
    assert_eq!(world.assign(id, Some("a"), "b", own), Some("b"));
    world.apply(Command::CancelJob(id));
    assert_eq!(world.assign(id, Some("b"), "c", own), Some("b"));
}

#[test]
fn a_finished_job_keeps_its_gpus_until_the_agents_report() {
    for spec in [gang(2, 1, None), job([role("head", 1, 0), role("worker", 2, 1)])] {
        for (exit_code, state) in [(0, JobState::Completed), (3, JobState::Failed)] {
            let mut world = World::with_ports("block a: n1 x4");
            world.set_node("n1", accepting());
            let job = world.submit(of_pods(spec.clone()));
            world.run();
            world.apply(Command::Pods(PodCommand::Finish { job, attempt: 2, exit_code }));
            assert_eq!(world.cluster.stopping().count(), 0);
            world.apply(Command::Pods(PodCommand::Finish { job, attempt: 1, exit_code }));
            assert_eq!(world.cluster.node_named("n1").unwrap().free().count(), 2);
            world.run();
            assert_eq!((world.job(job).state, world.job(job).exit_code), (state, exit_code));
            assert_eq!(world.cluster.pod_jobs().count(), 0);
        }
    }
}

#[test]
fn a_smaller_filler_loses_the_instance_that_has_no_pod() {
    for at in 0..3 {
        let mut world = World::new("block a: n1 x4");
        world.set_node("n1", accepting());
        let filler = world.deploy(pod_filler(3));
        (0..3).for_each(|_| world.run());
        let ids = |world: &World| {
            world.cluster.allocations().iter().map(|(id, _)| id).collect::<Vec<_>>()
        };
        let mut expected = ids(&world);
        world.apply(Command::Pods(PodCommand::Resize {
            filler,
            max: 2,
            stop: vec![expected.remove(at)],
        }));
        world.run();
        assert_eq!(ids(&world), expected);
    }
}

#[test]
fn a_requeued_job_takes_no_gpus_until_it_has_new_pods() {
    for spec in [gang(2, 4, None), job([role("head", 1, 0), role("worker", 2, 4)])] {
        let mut world = World::with_ports("block a: n[1-3] x4");
        ["n1", "n2", "n3"].into_iter().for_each(|name| world.set_node(name, accepting()));
        let job = world.submit(of_pods(spec));
        world.run();
        world.apply(Command::DrainNode { node: world.node("n1"), reason: String::new() });
        (0..3).for_each(|_| world.run());
        world.apply(Command::Pods(PodCommand::Complete { job, attempt: 0 }));
        assert_eq!((world.code(job), world.cluster.allocations().len()), ("awaits_pods", 0));
        world.apply(Command::Pods(PodCommand::Complete { job, attempt: 1 }));
        world.run();
        assert_eq!(world.job(job).attempt, 2);
    }
}

#[test]
fn conflicting_roles_share_nodes_only_with_other_jobs() {
    let mut world = World::with_ports("block a: n[1-3] x4");
    ["n1", "n2", "n3"].into_iter().for_each(|name| world.set_node(name, accepting()));
    let mut spec = of_pods(job([role("a", 1, 0), role("b", 1, 1), role("c", 1, 1)]));
    *spec.run.pods = Some(Arc::new(PodGroup { separates_roles: true, ..Default::default() }));
    world.submit(spec);
    world.submit(gang(3, 3, None));
    world.cycle();
    assert!(
        world.cluster.nodes().values().all(|node| node.owners().len() == 2),
        "{}",
        world.picture()
    );
}

#[test]
fn members_without_gpus_that_start_in_one_plan_share_the_task_slots() {
    let mut world = World::with_ports("block a: n1 x4");
    world.set_node("n1", PodNode { cpus: 1, ..accepting() });
    let jobs = [(); 2].map(|()| world.submit(of_pods(job([role("a", 1, 0), role("b", 2, 1)]))));
    world.settle();
    assert_eq!(jobs.map(|job| world.job(job).attempt), [1, 0]);
}

proptest! {
    #![proptest_config(crate::sample::sample(256))]

    /// The world verifies the state after each plan, and fails if a plan is rejected.
    #[test]
    fn nodes_can_change_at_any_moment(steps in prop::collection::vec((0..9_u8, 0..3_u32, 0..6_u32), 60)) {
        let mut world = World::with_ports("block a: n[0-2] x4");
        world.deploy(pod_filler(6));
        for (step, small, large) in steps {
            let name = format!("n{small}");
            let job = world.cluster.pod_jobs().nth(small as usize).map(|job| (job.id, job.attempt));
            match (step, job) {
                (0 | 1, _) => world.set_node(&name, PodNode { cpus: large, is_cordoned: large == 3, ..accepting() }),
                (2, _) => world.set_node(&name, (large > 2).then(PodNode::default)),
                (3, _) => _ = world.submit(of_pods(with_cores(gang(small + 1, large / 2, None), small))),
                (4, _) => _ = world.submit(of_pods(crate::roles::job([role("a", 1, small), role("b", 2, 1)]))),
                (5, Some((job, attempt))) => _ = world.apply(Command::Pods(PodCommand::Finish { job, attempt, exit_code: large as i32 % 2 })),
                (6, _) => world.agents(),
                _ => world.settle(),
            }
        }
    }
}

#[test]
fn a_finished_pod_releases_its_gpus_when_its_agent_reports() {
    for spec in [gang(2, 2, None), job([role("a", 1, 2), role("b", 1, 2)])] {
        let mut world = World::with_ports("block a: n1 x4");
        world.set_node("n1", accepting());
        let job = world.submit(of_pods(spec));
        world.run();
        let (next, own) = (
            world.submit(gang(1, 2, None)),
            world.cluster.allocations().values().next().unwrap().id,
        );
        for (uid, has_finished) in [("replaced", false), ("", true)] {
            let marks = PodMarks { finished: [(0, uid.into())].into(), ..Default::default() };
            world.apply(Command::Pods(PodCommand::Mark(vec![(own, marks)])));
            assert_eq!(world.cluster.allocations().get(own).unwrap().has_finished(0), has_finished);
        }
        world.run();
        assert_eq!(world.job(next).state, JobState::Queued);
        let mut reports =
            world.task_reports(|one, _| (one.id == own).then_some(TaskPhase::Exited { code: 137 }));
        reports.truncate(1);
        world.apply(Command::Report(reports));
        world.run();
        let state = |id| world.cluster.shown_state(world.job(id));
        assert_eq!([job, next].map(state), [JobState::Running; 2]);
        world.apply(Command::Pods(PodCommand::Finish { job, attempt: 1, exit_code: 0 }));
        world.run();
        assert_eq!(world.job(job).state, JobState::Completed);
    }
}

#[test]
fn a_changed_job_keeps_its_place_unless_it_grows() {
    let specs = [
        gang(1, 2, None),
        gang(2, 2, None),
        job([role("head", 1, 0), role("worker", 2, 2)]),
        job([role("a", 1, 1), role("b", 1, 1)]),
    ];
    for (old, new) in specs.iter().flat_map(|old| specs.iter().map(move |new| (old, new))) {
        for (has_run, is_pending) in [(false, false), (false, true), (true, false)] {
            let mut world = World::with_ports("block a: n1 x4");
            world.set_node("n1", accepting());
            world.deploy(filler("chat", 4, 1));
            world.run();
            let id = world.submit(of_pods(old.clone()));
            if has_run {
                (0..2).for_each(|_| world.run());
                world.apply(Command::RequeueJob(id));
                world.run();
            } else if is_pending {
                world.cycle();
            }
            let younger = world.submit(gang(1, 4, None));
            world.apply(Command::Pods(PodCommand::Replace(id, of_pods(new.clone()).into())));
            (0..3).for_each(|_| world.run());
            let first = if new.gpus() > old.gpus() { younger } else { id };
            assert_eq!(
                world.cluster.shown_state(world.job(first)),
                JobState::Running,
                "{} to {} GPUs, {has_run} {is_pending}: {}\n{}",
                old.gpus(),
                new.gpus(),
                world.said(first),
                world.picture()
            );
            assert_eq!(
                world.cluster.pod_jobs().map(|job| job.spec.gpus()).collect::<Vec<_>>(),
                [new.gpus()]
            );
        }
    }
}

#[test]
fn a_job_that_lacks_quota_takes_no_gpus() {
    let mut world = World::new("block a: n1 x4");
    world.set_node("n1", accepting());
    let job = world.submit(of_pods(gang(1, 1, None)));
    world.apply(Command::Pods(PodCommand::Block { job, attempt: 0 }));
    world.run();
    assert_eq!(world.code(job), "awaits_quota");
    world.apply(Command::Pods(PodCommand::Complete { job, attempt: 0 }));
    world.run();
    assert_eq!(world.job(job).state, JobState::Running);
}

#[test]
fn a_disruption_budget_is_kept_unless_the_gang_would_wait_longer() {
    let is_preempted =
        |one: &&Allocation| matches!(one.stop.unwrap().reason, StopReason::Evicted { .. });
    for fabric in ["block a: n1 x4", "block a: n[1-2] x2"] {
        for (other_notice_ms, is_kept) in [(10_000, true), (11_000, false)] {
            let mut world = World::new(fabric);
            world.set_node("n1", accepting());
            let mut spec =
                FillerSpec { notice_ms: 10_000, value_micros: 1_000_000, ..pod_filler(1) };
            spec.resources.gpus = 2;
            world.deploy(spec);
            world.run();
            let own = world.cluster.allocations().values().next().unwrap().id;
            world.deploy(FillerSpec {
                notice_ms: other_notice_ms,
                value_micros: 2_000_000,
                ..filler("other", 2, 1)
            });
            world.run();
            world.apply(Command::Pods(PodCommand::Mark(vec![(
                own,
                PodMarks { is_protected: true, ..Default::default() },
            )])));
            world.submit(gang(1, 2, None));
            world.cycle();
            assert_eq!(
                world
                    .cluster
                    .stopping()
                    .filter(is_preempted)
                    .map(|one| one.id != own)
                    .collect::<Vec<_>>(),
                [is_kept]
            );
        }
    }
}
