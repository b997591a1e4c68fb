//! Tests health checks, repair and probation, and their effect on placement.

use proptest::{prelude::*, test_runner::RngSeed};
use rowen_state::{
    Cluster,
    command::Command,
    model::{GpuMask, JobChange, JobId, LeaseKind, NodeId, Part, Step},
    scheduler::{
        care::{
            Care, CheckFormat, CheckReport,
            CheckStatus::{self, Critical},
            HealthCheck, NodeLimit, OnFailure, Policy, RepairStage, Trigger,
        },
        jobs::{FillerSpec, JobSpec, JobState},
        nodes::{Duty, Node, PartReport, Seer},
    },
};
use rowen_topology::FaultyLink;

use crate::{
    leases::ask,
    world::{World, filler, gang},
};

const DAY_MS: u64 = 86_400_000;
const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);

/// Four nodes with two GPUs each, and one check. A gang on two nodes is large.
fn world(triggers: &[Trigger], on_failure: OnFailure) -> World {
    let check = HealthCheck {
        name: "probe".into(),
        command: vec!["true".into()],
        triggers: triggers.iter().copied().collect(),
        interval_ms: DAY_MS,
        timeout_ms: 60_000,
        retries: 0,
        on_failure,
        format: CheckFormat::Nagios,
        min_bandwidth_mbs: 0,
        gpu_model: None,
        labels: Default::default(),
    };
    let mut world = World::new("block b0: n[1-4] x2\n");
    world.policy(|policy| {
        (policy.checks, policy.max_drained, policy.large_gang_gpus) =
            (vec![check], NodeLimit::Count(2), 4);
        (policy.probation_ms, policy.repeat_faults) = (DAY_MS, 2);
    });
    world
}

fn periodic() -> World {
    world(&[Trigger::Periodic], OnFailure::Drain)
}

impl World {
    fn care(&mut self, command: Care) {
        self.apply(Command::Care(command));
    }

    fn policy(&mut self, change: impl FnOnce(&mut Policy)) {
        let mut policy = Policy::clone(self.cluster.health_policy());
        change(&mut policy);
        self.care(Care::SetPolicy(policy));
    }

    /// Reports the run that the node was asked for, or else a periodic check.
    fn checked(&mut self, node: NodeId, status: CheckStatus) {
        let run = self.cluster.check_run(node);
        let (trigger, run) =
            (run.map_or(Trigger::Periodic, |run| run.trigger), run.map(|run| run.id));
        let results = vec![("probe".into(), status, "hot".into())];
        self.care(Care::Report(CheckReport { node, trigger, run, allocation: None, results }));
    }

    fn script_failed(&mut self, job: JobId, trigger: Trigger) {
        let (node, allocation) = (self.nodes_of_job(job)[0], self.job(job).allocation);
        let results = vec![("probe".into(), Critical, "no scratch".into())];
        self.care(Care::Report(CheckReport { node, trigger, run: None, allocation, results }));
    }

    fn repair(&mut self, node: NodeId, error: Option<&str>) {
        self.care(Care::BeginRepair(node));
        let index = self.cluster.repair_of(node).map_or(0, |repair| repair.index);
        self.care(Care::EndRepair { node, index, error: error.map(Into::into) });
    }

    fn fail_and_return(&mut self, node: NodeId) {
        self.checked(node, Critical);
        self.repair(node, None);
        self.checked(node, CheckStatus::Ok);
    }

    fn repair_stage(&self, node: NodeId) -> Option<RepairStage> {
        self.cluster.repair_of(node).map(|repair| repair.stage)
    }

    fn elapse(&mut self, ms: u64) {
        self.now_ms += ms;
        self.apply(Command::Tick);
    }

    fn go_down(&mut self, node: NodeId) {
        self.apply(Command::NodeLost { node, came: self.cluster.nodes().get(node).unwrap().came });
    }

    fn nodes_of_job(&self, job: JobId) -> Vec<NodeId> {
        let allocation = self.job(job).allocation.and_then(|id| self.cluster.allocations().get(id));
        allocation.iter().flat_map(|one| &one.tasks).map(|task| task.node).collect()
    }

    fn is_stopping(&self, job: JobId) -> bool {
        self.job(job).stopping.is_some()
    }

    fn launch(&mut self, spec: JobSpec) -> JobId {
        let job = self.submit(spec);
        self.run();
        job
    }
}

#[test]
fn a_repaired_node_runs_only_small_jobs_until_its_probation_ends() {
    let mut world = periodic();
    let large = world.launch(gang(4, 2, None));
    world.checked(N1, Critical);
    (2..=4).for_each(|node| world.checked(NodeId(node), CheckStatus::Ok));
    world.elapse(5_000);
    assert_eq!(world.cluster.due_repairs().count(), 0, "the job is still stopping");
    world.run();
    world.repair(N1, None);
    assert_eq!(world.repair_stage(N1), Some(RepairStage::Testing));
    world.checked(N1, CheckStatus::Ok);
    let mut small = gang(1, 2, None);
    small.shape.nodes.only.insert("n1".into());
    world.run();
    assert_eq!(world.code(large), "keeps_gpus");
    world.elapse(300_000);
    world.run();
    assert!(world.said(large).contains("2 on probation"), "{}", world.said(large));
    let small = world.launch(small);
    assert_eq!(world.nodes_of_job(small), [N1]);
    world.finish(small, 0);
    world.elapse(DAY_MS);
    world.run();
    assert_eq!(world.job(large).state, JobState::Running);
}

#[test]
fn large_gangs_use_repeat_offenders_last_and_the_worst_very_last() {
    let mut world = periodic();
    for node in [N1, N1, N1, N2, N2] {
        world.fail_and_return(node);
        world.elapse(DAY_MS);
    }
    for (workers, first) in [(2, 3), (3, 2), (4, 1)] {
        let job = world.launch(gang(workers, 2, None));
        assert_eq!(world.nodes_of_job(job).into_iter().min(), Some(NodeId(first)));
        world.finish(job, 0);
    }
    (0..28).for_each(|_| world.elapse(DAY_MS));
    assert_eq!(world.cluster.risks().len(), 0);
    assert!(world.cluster.node_care().values().all(|row| row.events.is_empty()));
}

#[test]
fn a_power_cut_blocks_no_gang_and_maintenance_is_no_fault() {
    let mut world = periodic();
    world.apply(Command::DrainNode { node: N1, reason: "firmware".into() });
    for node in (1..=4).map(NodeId) {
        world.go_down(node);
        world.node_up(node, GpuMask::first(2));
    }
    world.apply(Command::UndrainNode(N1));
    let faults: Vec<_> =
        world.cluster.node_care().values().map(|row| row.faults_ms.len()).collect();
    assert_eq!(faults, [0, 1, 1, 1]);
    let job = world.launch(gang(4, 2, None));
    assert_eq!(world.job(job).state, JobState::Running);
}

#[test]
fn the_breaker_stops_drains_and_repairs_until_it_is_reset() {
    let mut world = periodic();
    (1..=4).for_each(|node| world.checked(NodeId(node), Critical));
    assert_eq!(world.picture(), "n1  xx\nn2  xx\nn3  ..\nn4  ..\n");
    assert_eq!(world.cluster.due_repairs().count(), 0);
    world.apply(Command::UndrainNode(N1));
    world.elapse(1_000);
    assert_eq!(world.cluster.breaker_load(), (1, 2));
    world.care(Care::ResetBreaker);
    world.checked(NodeId(4), Critical);
    assert_eq!(world.picture(), "n1  ..\nn2  xx\nn3  ..\nn4  xx\n");
}

#[test]
fn a_check_that_fails_everywhere_trips_the_breaker_before_it_stops_a_job() {
    let mut world = periodic();
    let job = world.launch(gang(4, 2, None));
    world.checked(N1, Critical);
    for _ in 0..2 {
        assert!((1..=4).all(|node| world.cluster.check_run(NodeId(node)).is_some()));
        // The check hangs until its time limit.
        world.elapse(60_000);
        (1..=4).for_each(|node| world.checked(NodeId(node), Critical));
        world.elapse(DAY_MS);
        assert!(world.cluster.breaker_tripped_ms().is_some() && !world.is_stopping(job));
        // A reset before the cause is fixed is as safe as the first failure.
        world.care(Care::ResetBreaker);
        world.elapse(1_000);
    }
    // After the fix, the old failures of the two cordoned nodes stop nothing, even if these nodes answer last.
    for node in (1..=4).rev() {
        world.elapse(6_000);
        world.checked(NodeId(node), CheckStatus::Ok);
    }
    world.elapse(DAY_MS);
    assert!(!world.is_stopping(job) && !world.cluster.is_surveying("probe"));
}

#[test]
fn a_fault_of_one_node_stops_its_job_when_the_others_have_passed_or_cannot_answer() {
    for (answers, wait_ms) in [(4, 5_000), (3, 70_000)] {
        let mut world = periodic();
        let job = world.launch(gang(4, 2, None));
        world.checked(N1, Critical);
        (2..=answers).for_each(|node| world.checked(NodeId(node), CheckStatus::Ok));
        world.elapse(wait_ms - 1_000);
        assert!(!world.is_stopping(job));
        world.elapse(1_000);
        assert!(world.is_stopping(job) && !world.cluster.is_surveying("probe"));
        let events = world.cluster.node_care().get(N1).unwrap().events.iter();
        assert!(events.map(|event| event.kind.as_str()).eq(["check-failed", "drained"]));
    }
}

#[test]
fn a_node_that_passes_during_the_survey_keeps_its_job_until_it_fails_again() {
    let mut world = periodic();
    let job = world.launch(gang(1, 2, None));
    for (status, stops) in [(CheckStatus::Ok, false), (Critical, true)] {
        world.checked(N1, Critical);
        world.checked(N1, status);
        (2..=4).for_each(|node| world.checked(NodeId(node), CheckStatus::Ok));
        world.elapse(5_000);
        assert_eq!(world.is_stopping(job), stops);
    }
}

#[test]
fn a_survey_asks_a_sample_first_and_all_nodes_after_a_second_failure() {
    let policy = Policy::clone(periodic().cluster.health_policy());
    let mut world = World::new("block b0: n[1-65] x2\n");
    world.care(Care::SetPolicy(policy));
    world.launch(gang(65, 2, None));
    let asked =
        |world: &World| (1..=65).filter_map(|node| world.cluster.check_run(NodeId(node))).count();
    world.checked(N1, Critical);
    assert_eq!(asked(&world), 33);
    world.checked(N2, Critical);
    assert_eq!(asked(&world), 64);
    let restored = Cluster::from_snapshot(&world.cluster.to_snapshot().unwrap()).unwrap();
    assert!(restored.is_surveying("probe") && restored.state_hash() == world.cluster.state_hash());
}

#[test]
fn a_node_that_keeps_failing_is_left_to_the_operator() {
    let mut world = periodic();
    world.fail_and_return(N1);
    world.checked(N1, Critical);
    world.repair(N1, Some("no answer"));
    world.repair(N1, None);
    world.checked(N1, CheckStatus::Unknown);
    world.checked(N1, CheckStatus::Ok);
    assert_eq!(world.repair_stage(N1), Some(RepairStage::Manual));
    world.care(Care::Test(N1));
    world.checked(N1, CheckStatus::Ok);
    assert!(world.cluster.is_on_probation(N1));
}

#[test]
fn a_passing_check_returns_only_nodes_that_checks_drained() {
    let mut world = periodic();
    [N1, N2].into_iter().for_each(|node| world.checked(node, Critical));
    world.apply(Command::DrainNode { node: N2, reason: "mine".into() });
    [N1, N2, N1, N2].into_iter().for_each(|node| world.checked(node, CheckStatus::Ok));
    assert_eq!(world.picture(), "n1  ..\nn2  xx\nn3  ..\nn4  ..\n");
}

#[test]
fn a_node_that_does_not_reboot_is_not_tested() {
    let mut world = periodic();
    world.policy(|policy| {
        (policy.repair.reboots, policy.repair.down_after_ms) = (true, Some(60_000))
    });
    world.go_down(N1);
    world.elapse(60_000);
    world.repair(N1, None);
    world.node_up(N1, GpuMask::first(2));
    world.elapse(1_000);
    assert_eq!(
        (world.repair_stage(N1), world.cluster.check_run(N1)),
        (Some(RepairStage::Testing), None)
    );
    assert_eq!(world.cluster.node_care().get(N1).unwrap().faults_ms.len(), 1);
}

#[test]
fn a_job_whose_prolog_fails_twice_is_held() {
    let mut world = world(&[Trigger::Prolog], OnFailure::Cordon);
    let other = world.launch(gang(1, 1, None));
    let job = world.submit(gang(1, 1, None));
    for _ in 0..2 {
        world.settle();
        world.script_failed(job, Trigger::Prolog);
        world.agents();
    }
    assert_eq!((world.code(job), world.job(job).failures), ("held_after_prolog", 0));
    assert_eq!(world.job(other).state, JobState::Running);
    world.change(job, None, JobChange::Release).unwrap();
    world.run();
    assert_eq!(world.job(job).state, JobState::Running);
}

#[test]
fn a_failed_epilog_does_not_run_its_job_again() {
    let mut world = world(&[Trigger::Epilog], OnFailure::Drain);
    let job = world.launch(gang(1, 1, None));
    world.script_failed(job, Trigger::Epilog);
    world.finish(job, 0);
    assert_eq!(
        (world.job(job).state, world.repair_stage(N1)),
        (JobState::Completed, Some(RepairStage::Drained))
    );
}

#[test]
fn only_a_failed_gang_has_its_nodes_checked() {
    for (code, checked) in [(0, 0), (1, 2)] {
        let mut world = world(&[Trigger::AfterFailure], OnFailure::Drain);
        let job = world.launch(gang(2, 2, None));
        world.finish(job, code);
        assert_eq!(
            (1..=4).filter_map(|node| world.cluster.check_run(NodeId(node))).count(),
            checked
        );
    }
}

#[test]
fn idle_checks_keep_a_fillers_minimum_and_yield_to_jobs() {
    let mut world = periodic();
    world.deploy(FillerSpec { min_instances: 3, ..filler("f", 2, 4) });
    world.run();
    world.policy(|policy| {
        (policy.checks[0].triggers, policy.max_idle_nodes) =
            ([Trigger::Idle].into(), NodeLimit::Count(4));
    });
    world.agents();
    world.run();
    assert_eq!(world.picture(), "n1  ..\nn2  ff\nn3  ff\nn4  ff\n");
    world.checked(N1, CheckStatus::Ok);
    world.run();
    world.elapse(1_000);
    world.agents();
    let job = world.launch(gang(1, 2, None));
    assert_eq!((world.nodes_of_job(job), world.cluster.check_run(N2)), (vec![N2], None));
}

#[test]
fn a_gang_that_needs_a_suspect_node_still_takes_the_healthy_ones() {
    let mut world = periodic();
    (1..=3).for_each(|node| world.checked(NodeId(node), CheckStatus::Warning));
    let job = world.launch(gang(2, 2, None));
    assert_eq!(world.nodes_of_job(job), [N1, NodeId(4)]);
}

#[test]
fn a_failing_prolog_that_the_breaker_leaves_in_service_holds_no_job() {
    let mut world = world(&[Trigger::Prolog], OnFailure::Cordon);
    world.policy(|policy| policy.max_drained = NodeLimit::Count(0));
    let job = world.submit(gang(1, 2, None));
    world.settle();
    world.script_failed(job, Trigger::Prolog);
    world.agents();
    world.launch(gang(1, 2, None));
    world.launch(gang(1, 2, None));
    assert_eq!(world.picture(), "n1  ..\nn2  11\nn3  22\nn4  33\n");
    let last = world.submit(gang(1, 2, None));
    for _ in 0..3 {
        world.elapse(60_000);
        world.settle();
        world.script_failed(last, Trigger::Prolog);
        world.agents();
        world.settle();
        assert_eq!((world.job(last).state, world.job(last).on_hold), (JobState::Queued, None));
    }
}

#[test]
fn a_reset_keeps_a_failure_that_would_not_be_found_again() {
    let mut world = world(&[Trigger::Start], OnFailure::Drain);
    (1..=3).for_each(|node| world.checked(NodeId(node), Critical));
    world.care(Care::Trust(N1));
    world.checked(N1, CheckStatus::Ok);
    world.care(Care::ResetBreaker);
    world.elapse(1_000);
    assert_eq!(world.picture(), "n1  ..\nn2  xx\nn3  xx\nn4  ..\n");
    assert!(!world.cluster.is_on_probation(N1));
}

#[test]
fn planned_repairs_take_turns_and_skip_drained_nodes() {
    let mut world = periodic();
    world.policy(|policy| policy.repair.max_nodes = NodeLimit::Count(1));
    world.apply(Command::DrainNode { node: N2, reason: "do not power on".into() });
    for node in (1..=4).map(NodeId) {
        world.care(Care::Repair { node, reason: String::new(), is_planned: true });
    }
    for node in [1, 3, 4].map(NodeId) {
        assert!(world.cluster.repairs().map(|(id, _)| id).eq([node]));
        world.repair(node, None);
        world.checked(node, CheckStatus::Ok);
        world.elapse(1_000);
    }
    assert_eq!(world.picture(), "n1  ..\nn2  xx\nn3  ..\nn4  ..\n");
    assert_eq!(world.cluster.risks().len(), 0);
}

#[test]
fn a_node_that_returns_without_a_gpu_has_one_fault_and_fails_its_test() {
    let mut world = periodic();
    world.go_down(N1);
    world.node_up(N1, GpuMask::first(1));
    world.care(Care::Test(N1));
    assert_eq!(world.repair_stage(N1), Some(RepairStage::Drained));
    assert_eq!(world.cluster.node_care().get(N1).unwrap().faults_ms.len(), 1);
}

#[test]
fn undraining_a_node_that_still_fails_adds_no_fault() {
    let mut world = periodic();
    world.checked(N1, Critical);
    world.apply(Command::UndrainNode(N1));
    world.checked(N1, Critical);
    assert_eq!(world.repair_stage(N1), Some(RepairStage::Drained));
    assert_eq!(world.cluster.node_care().get(N1).unwrap().faults_ms.len(), 1);
}

#[test]
fn a_node_on_probation_or_with_a_current_fault_is_not_leased() {
    let mut world = periodic().with_market();
    let for_sale = |world: &World| {
        (1..=4).rfind(|nodes| world.order("acme", &ask(LeaseKind::OnDemand, *nodes, 60)).is_ok())
    };
    world.fail_and_return(N1);
    assert_eq!(for_sale(&world), Some(3));
    world.policy(|policy| policy.max_drained = NodeLimit::Count(0));
    world.checked(N2, Critical);
    assert_eq!(for_sale(&world), Some(2));
    for (left_milli, nodes) in [(0, 1), (1_000, 2)] {
        let part = Part::Link(FaultyLink::Rail { node: "n3".into(), leaf: "b0-leaf".into() });
        let report =
            PartReport { part, left_milli, mended: true, seer: Seer::Agent, reason: "port".into() };
        world.apply(Command::SetHealth(vec![report]));
        assert_eq!(for_sale(&world), Some(nodes));
    }
}

fn report_gpu(world: &mut World, node: NodeId, left_milli: u16, seer: Seer, reason: &str) {
    let part = Part::Gpu { node: world.cluster.nodes().get(node).unwrap().name.clone(), gpu: 0 };
    let report = PartReport { part, left_milli, mended: false, seer, reason: reason.into() };
    world.apply(Command::SetHealth(vec![report]));
}

#[test]
fn a_cordoned_gpu_lets_its_job_finish_and_takes_no_other() {
    let mut world = periodic();
    let (running, waiting) = (world.launch(gang(4, 2, None)), world.launch(gang(4, 2, None)));
    report_gpu(&mut world, N1, 0, Seer::AgentCordon, "drain and reset");
    world.run();
    assert_eq!(world.job(running).state, JobState::Running);
    world.finish(running, 0);
    world.run();
    assert_eq!(world.job(waiting).state, JobState::Queued);
    report_gpu(&mut world, N1, 1_000, Seer::Agent, "");
    world.elapse(60_000);
    world.run();
    assert_eq!(world.job(waiting).state, JobState::Running);
}

#[test]
fn a_worse_fault_stops_the_job_on_a_cordoned_gpu() {
    for seer in [Seer::Agent, Seer::Operator] {
        let mut world = periodic();
        let job = world.launch(gang(4, 2, None));
        report_gpu(&mut world, N1, 0, Seer::AgentCordon, "drain and reset");
        report_gpu(&mut world, N1, 0, seer, "XID 79");
        assert!(
            world.is_stopping(job) && world.said(job).contains("XID 79"),
            "{}",
            world.said(job)
        );
    }
}

#[test]
fn a_test_after_a_manual_reset_waits_for_the_gpu_monitor() {
    let mut world = periodic();
    let is_paused =
        |world: &World| world.cluster.pauses_gpu_monitor(world.cluster.nodes().get(N1).unwrap());
    world.launch(gang(4, 2, None));
    report_gpu(&mut world, N1, 0, Seer::AgentCordon, "drain and reset");
    world.apply(Command::DrainNode { node: N1, reason: "reset".into() });
    assert!(!is_paused(&world), "the job is still stopping");
    world.run();
    assert!(is_paused(&world));
    world.care(Care::Test(N1));
    world.elapse(5_000);
    assert_eq!((is_paused(&world), world.repair_stage(N1)), (false, Some(RepairStage::Testing)));
    report_gpu(&mut world, N1, 1_000, Seer::Agent, "");
    world.elapse(1_000);
    world.checked(N1, CheckStatus::Ok);
    assert_eq!(world.repair_stage(N1), None);
}

#[test]
fn a_leased_node_that_is_down_is_repaired_after_its_lease() {
    let mut world = periodic().with_market();
    world.policy(|policy| policy.repair.down_after_ms = Some(10_000));
    let lease = world.buy(&ask(LeaseKind::OnDemand, 1, 60));
    let node = world.lease(lease).nodes[0];
    world.pass(0);
    world.hand(Step::HandOver);
    world.go_down(node);
    world.elapse(60_000);
    assert_eq!(world.repair_stage(node), None);
    world.elapse(DAY_MS);
    world.elapse(60_000);
    world.hand(Step::HandBack);
    world.elapse(10_000);
    assert!(world.cluster.due_repairs().eq([node]));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..crate::sample::sample(128) })]

    #[test]
    fn any_sequence_keeps_the_promises(steps in prop::collection::vec((0..16u32, 1..=4u32), 20..80)) {
        let mut world = world(&[Trigger::Periodic, Trigger::Idle, Trigger::AfterFailure], OnFailure::Drain);
        world.deploy(filler("f", 1, 4));
        let mut jobs = Vec::new();
        for (step, number) in steps {
            let node = NodeId(number);
            match step {
                0 => world.checked(node, Critical),
                1 | 2 => world.checked(node, CheckStatus::Ok),
                3 => world.repair(node, None),
                4 => world.care(Care::BeginRepair(node)),
                5 => world.care(Care::Repair { node, reason: String::new(), is_planned: number == 1 }),
                6 => world.care(Care::Test(node)),
                7 => world.care(Care::ResetBreaker),
                8 => drop(world.apply(Command::UndrainNode(node))),
                9 => world.go_down(node),
                10 => world.node_up(node, GpuMask::first(2)),
                11 => world.elapse(100u64.pow(number)),
                12 => jobs.push(world.submit(JobSpec { restarts: 1, ..gang(number, 2, None) })),
                13 => jobs.iter().for_each(|job| world.finish(*job, number as i32 % 2)),
                _ => world.agents(),
            }
            let before = world.cluster.applied();
            world.settle();
            let cluster = &world.cluster;
            for new in cluster.allocations().values().filter(|one| one.epoch.index > before) {
                for node in new.tasks.iter().map(|task| task.node) {
                    prop_assert!(new.tasks.len() == 1 || !cluster.is_on_probation(node));
                    prop_assert!(cluster.repair_of(node).is_none() && !cluster.runs_idle_checks(node));
                }
            }
            let is_out = |node: &&Node| node.duty != Duty::InService;
            prop_assert_eq!(cluster.nodes().values().filter(is_out).count(), cluster.repairs().count());
            prop_assert!(cluster.breaker_load().0 <= 2);
        }
        let restored = Cluster::from_snapshot(&world.cluster.to_snapshot().unwrap()).unwrap();
        prop_assert!(restored.risks().eq(world.cluster.risks()));
    }
}
