//! Tests when the leader declares a node silent or lost.

mod late;
mod restore;

use rowen_state::{
    command::Entry,
    model::{GpuMask, JobId},
    scheduler::nodes::{NodeReport, Witness},
};

use super::*;

#[test]
fn the_margin_covers_lease_notice_kill_and_drift() {
    assert_eq!(until_lost_ms(CONFIGURED, 120_000), 132_132);
    assert_eq!(until_lost_ms(CONFIGURED, 0), 12_012);
    let odd = Timing { node_lease_ms: 1, heartbeat_ms: 1, kill_ms: 0, drift_ppm: 1 };
    assert_eq!(until_lost_ms(odd, 0), 2, "rounded up, never down");
}

const CONFIGURED: Timing =
    Timing { node_lease_ms: 10_000, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 1_000 };
const NODE: NodeId = NodeId(1);
const KEY: [u8; 32] = [1; 32];

/// A cluster of one node, whose agent has connected.
struct World(Cluster);

impl World {
    fn new() -> World {
        World::from(Cluster::newest())
    }

    fn from(cluster: Cluster) -> World {
        let mut world = World(cluster);
        let fabric = rowen_topology::drawing::parse("block a: n1 x2").unwrap();
        world.apply(Command::SetFabric(fabric)).unwrap();
        world.come();
        world
    }

    fn apply(&mut self, command: Command) -> crate::Answer {
        let entry = Entry { at_ms: 1, principal: "test".into(), request: None, command };
        self.0.apply(self.0.applied() + 1, &entry).answer.unwrap()
    }

    fn come(&mut self) {
        self.come_as(false);
    }

    fn come_as(&mut self, enforces_failure_notices: bool) {
        let witness = Witness { node: NODE, key: KEY, addr: "n1:1".into() };
        let report = NodeReport {
            node: NODE,
            boot_id: "boot".into(),
            addr: "n1".into(),
            ports: vec![],
            healthy: GpuMask::first(2),
            simulated: true,
            version: String::new(),
            folder: None,
            said_ms: None,
            tasks: vec![],
            witness: crate::consensus::floor::is_served(&self.0).then_some(witness).into(),
        };
        self.apply(NodeChange::up(report, enforces_failure_notices).into()).unwrap();
    }

    fn liveness(&self) -> Liveness {
        self.0.nodes().get(NODE).unwrap().liveness
    }
}

#[test]
fn a_node_whose_loss_is_proposed_is_not_acknowledged_until_it_comes_again() {
    let mut world = World::new();
    let mut watch = Watch::new(CONFIGURED, &world.0, 0);
    assert!(watch.renew(&world.0, NODE, CONFIGURED, 9_000));
    assert_eq!(watch.due(&world.0, 19_000), []);
    assert!(matches!(watch.due(&world.0, 19_001)[..], [Command::NodeSilent { .. }]));
    assert!(watch.renew(&world.0, NODE, CONFIGURED, 19_002), "the state still says that it is up");
    let lost = watch.due(&world.0, 19_003 + 12_012);
    assert!(matches!(lost[..], [Command::NodeLost { .. }]));
    assert!(!watch.renew(&world.0, NODE, CONFIGURED, 31_016), "the log has yet to decide");
    // The agent may connect again before the log has the loss, or after it. This is the first case.
    let mut after = World(world.0.clone());
    after.come();
    assert!(after.apply(lost[0].clone()).is_err(), "void: it has come again");
    assert_eq!(after.liveness(), Liveness::Up);
    assert!(watch.clone().renew(&after.0, NODE, CONFIGURED, 31_017));
    assert_eq!(watch.clone().due(&after.0, 31_018), [], "its silence begins afresh");

    world.apply(lost[0].clone()).unwrap();
    assert_eq!(world.liveness(), Liveness::Lost);
    assert!(!watch.renew(&world.0, NODE, CONFIGURED, 31_017), "an old stream renews nothing");
    assert_eq!(watch.due(&world.0, 99_000), []);
    world.come();
    assert!(watch.renew(&world.0, NODE, CONFIGURED, 99_001));
    assert_eq!(watch.due(&world.0, 99_002), []);
}

#[test]
fn a_node_resumes_only_while_no_verdict_about_it_is_proposed() {
    let world = World::new();
    let (mut watch, node) = (Watch::new(CONFIGURED, &world.0, 0), world.0.nodes().get(NODE));
    assert!(watch.resume(node.unwrap(), 9_000));
    assert_eq!(watch.due(&world.0, 19_000), []);
    assert!(matches!(watch.due(&world.0, 19_001)[..], [Command::NodeSilent { .. }]));
    assert!(!watch.resume(node.unwrap(), 19_002));
}

#[test]
fn a_new_leader_starts_every_lease_afresh() {
    let world = World::new();
    let began_ms = 1_000_000; // long after all that the previous leader acknowledged
    let watch = Watch::new(CONFIGURED, &world.0, began_ms);
    let due = |after_ms| watch.clone().due(&world.0, began_ms + after_ms);
    assert_eq!(due(10_000), []);
    assert!(matches!(due(10_001)[..], [Command::NodeSilent { .. }]));
    assert!(matches!(due(12_012)[..], [Command::NodeSilent { .. }]));
    assert!(matches!(due(12_013)[..], [Command::NodeLost { .. }]));
}

#[test]
fn a_leader_that_was_frozen_blames_no_node() {
    let world = World::new();
    let mut watch = Watch::new(CONFIGURED, &world.0, 0);
    watch.wake(60_000);
    assert_eq!(watch.due(&world.0, 70_000), []);
    assert!(matches!(watch.due(&world.0, 70_001)[..], [Command::NodeSilent { .. }]));
}

#[test]
fn a_silent_node_must_come_again() {
    let mut world = World::new();
    let mut watch = Watch::new(CONFIGURED, &world.0, 0);
    let silent = watch.due(&world.0, 10_001);
    world.apply(silent[0].clone()).unwrap();
    assert_eq!(world.liveness(), Liveness::Silent);
    assert!(!watch.renew(&world.0, NODE, CONFIGURED, 10_002), "or it would stay silent for ever");
    world.come();
    assert!(watch.renew(&world.0, NODE, CONFIGURED, 10_003));
}

#[test]
fn a_proposal_that_does_not_come_through_is_made_again_ever_less_often() {
    let world = World::new();
    let mut watch = Watch::new(CONFIGURED, &world.0, 0);
    let mut asked = Vec::new();
    for now_ms in (0..600_000).step_by(100) {
        asked.extend(watch.due(&world.0, now_ms).iter().map(|_| now_ms));
    }
    assert!((20..40).contains(&asked.len()), "{asked:?}");
    assert!(asked.windows(2).all(|pair| pair[1] - pair[0] >= 500));
}

fn in_force(world: &mut World, node_lease_ms: u64) -> Timing {
    let heartbeat_ms = node_lease_ms / 3;
    let timing = Timing { node_lease_ms, heartbeat_ms, kill_ms: 2_000, drift_ppm: 1_000 };
    let granted = world.0.meta().timing.is_none().then_some(timing);
    world.apply(Command::SetTiming { timing, granted }).unwrap();
    timing
}

/// The first moment at which the node counts as lost, if it is silent since 0.
fn lost_at(watch: Watch, world: &World) -> u64 {
    let lost = |now_ms: &u64| {
        let due = watch.clone().due(&world.0, *now_ms); // a clone, so that each call is the first one
        due.iter().any(|command| matches!(command, Command::NodeLost { .. }))
    };
    (0..200_000).step_by(10).find(lost).expect("it is lost some time")
}

#[test]
fn a_shorter_lease_frees_nothing_while_a_longer_one_may_be_held() {
    let mut world = World::from(Cluster::newest());
    let first = in_force(&mut world, 60_000);
    let mut watch = Watch::new(CONFIGURED, &world.0, 0);
    assert_eq!(lost_at(watch.clone(), &world), 62_070, "the state's timing, not the configured");
    assert!(
        !watch.renew(&world.0, NODE, CONFIGURED, 0),
        "it was welcomed under the configured one"
    );
    assert!(watch.renew(&world.0, NODE, first, 0));

    let second = in_force(&mut world, 6_000);
    let since = world.0.applied();
    assert!(!watch.renew(&world.0, NODE, first, 0), "it must hear of the new one");
    assert_eq!(lost_at(watch.clone(), &world), 62_070, "it may hold a lease of 60 s");
    let successor = Watch::new(CONFIGURED, &world.0, 0);
    assert_eq!(lost_at(successor, &world), 62_070, "a new leader cannot know either");

    // After this leader has waited for all earlier leases, a later leader need not wait again.
    assert!(watch.renew(&world.0, NODE, second, 62_063));
    assert_eq!(watch.due(&world.0, 62_063), [Command::SettleTiming { since }]);
    world.apply(Command::SettleTiming { since }).unwrap();
    assert_eq!(watch.due(&world.0, 62_064), []);
    assert_eq!(lost_at(Watch::new(CONFIGURED, &world.0, 0), &world), 8_010);
}

/// An agent may have a lease that was granted after the backup.
#[test]
fn a_restored_cluster_waits_for_the_longest_lease_but_hears_at_once_who_is_silent() {
    let configured =
        Timing { node_lease_ms: 6_000, heartbeat_ms: 2_000, kill_ms: 2_000, drift_ppm: 1_000 };
    let mut newest = World::from(Cluster::newest());
    in_force(&mut newest, 9_000);
    // The second backup is of a version that had no timing in the state, so the configured one counts.
    for (backup, lease_ms) in [(newest, 9_000), (World::from(Cluster::default()), 6_000)] {
        let (restored, ..) = backup.0.reincarnate("a:1", 1, configured, 60_000);
        let mut restored = World(restored);
        assert!(restored.0.verify().is_empty());
        assert_eq!(restored.0.is_unsure_of(JobId(1)), restored.0.jobs().get(JobId(1)).is_some());
        let timing = restored.0.meta().timing.unwrap();
        assert_eq!(timing.timing.node_lease_ms, lease_ms);
        let mut watch = Watch::new(configured, &restored.0, 0);
        assert_eq!(watch.clone().due(&restored.0, lease_ms), []);
        let due = watch.clone().due(&restored.0, lease_ms + 1);
        assert!(matches!(due[..], [Command::NodeSilent { .. }]), "{due:?}");
        assert_eq!(lost_at(watch.clone(), &restored), 62_070);
        assert_eq!(lost_at(Watch::new(configured, &restored.0, 0), &restored), 62_070);
        // Once the node has been heard, and the longest lease has run out, only the timing in force counts.
        restored.come();
        assert!(watch.renew(&restored.0, NODE, timing.timing, 62_063));
        let settled = Command::SettleTiming { since: timing.since };
        assert!(watch.due(&restored.0, 62_063).contains(&settled));
        let again = watch.clone().due(&restored.0, 62_063 + PROPOSE_AGAIN_MAX_MS);
        assert!(again.contains(&settled), "the first may have been lost: {again:?}");
        restored.apply(settled).unwrap();
        assert!(!restored.0.is_unsure_of(JobId(1)));
        let margin_ms = until_lost_ms(timing.timing, 0);
        assert_eq!(
            lost_at(Watch::new(CONFIGURED, &restored.0, 0), &restored),
            margin_ms / 10 * 10 + 10
        );
    }
}

#[test]
fn an_agent_that_has_not_heard_of_a_shorter_lease_is_not_silent() {
    let mut world = World::from(Cluster::newest());
    let first = in_force(&mut world, 60_000);
    let mut watch = Watch::new(CONFIGURED, &world.0, 0);
    assert!(watch.renew(&world.0, NODE, first, 100_000));
    in_force(&mut world, 6_000);
    assert_eq!(watch.due(&world.0, 100_001), []);
    assert_eq!(watch.due(&world.0, 120_000), [], "it beats every 20 s");
    assert!(matches!(watch.due(&world.0, 160_001)[..], [Command::NodeSilent { .. }]));
}

#[test]
fn a_longer_lease_is_granted_and_waited_for_at_once() {
    let mut world = World::from(Cluster::newest());
    let mut watch = Watch::new(CONFIGURED, &world.0, 0);
    assert!(
        watch.renew(&world.0, NODE, CONFIGURED, 0),
        "the configured one, as long as there is no other"
    );
    let longer = in_force(&mut world, 60_000);
    assert!(watch.renew(&world.0, NODE, longer, 0));
    assert_eq!(lost_at(watch, &world), 62_070);
}

/// Starts one job per tolerance on the node, each with a grace period of 1 s.
fn start_jobs(world: &mut World, tolerances_ms: &[u64]) {
    use rowen_api::v1;
    use rowen_state::{
        model::{GpuMask, Place, reasons::Why},
        scheduler::{
            plans::{Decision, Plan},
            queues::QueueSpec,
        },
    };
    let queue = QueueSpec { max_tolerance_ms: 90_000.into(), ..QueueSpec::named("default") };
    world.apply(Command::SetQueue(queue)).unwrap();
    for (gpu, tolerance_ms) in (0..).zip(tolerances_ms) {
        let spec = v1::JobSpec {
            name: "job".into(),
            workers: 1,
            resources: Some(v1::Resources { gpus: 1, ..Default::default() }),
            command: vec!["train".into()],
            notice_ms: Some(1_000),
            tolerance_ms: *tolerance_ms,
            ..Default::default()
        };
        world.apply(Command::SubmitJob(rowen_convert::job_spec_from_proto(spec).unwrap())).unwrap();
        let gpus = GpuMask::first(gpu + 1).without(GpuMask::first(gpu));
        let (job, places) = (JobId(u64::from(gpu) + 1), vec![Place { node: NODE, gpus }]);
        let decisions = vec![Decision::Start { job, places, why: Why::Said(String::new()) }];
        world.apply(Command::CommitPlan(Plan { based_on: world.0.applied(), decisions })).unwrap();
    }
}

/// When each job changes its state while the node stays silent, to the next 100 ms.
fn timeline(world: &mut World, mut watch: Watch) -> Vec<String> {
    let states = |world: &World| world.0.jobs().values().map(|job| job.state).collect::<Vec<_>>();
    let mut lines = Vec::new();
    for now_ms in (0..150_000).step_by(100) {
        let before = states(world);
        for command in watch.due(&world.0, now_ms) {
            world.apply(command).unwrap();
            assert!(world.0.verify().is_empty(), "{:?}", world.0.verify());
        }
        if states(world) != before {
            lines.push(format!("{now_ms} {:?} {:?}", states(world), world.liveness()));
        }
    }
    lines
}

#[test]
fn a_tolerance_delays_only_its_own_job() {
    let mut world = World::from(Cluster::newest());
    start_jobs(&mut world, &[0, 60_000]);
    let watch = Watch::new(CONFIGURED, &world.0, 0);
    let expect = [
        "10100 [Stopping, Starting] Silent",
        "13100 [Queued, Starting] Silent",
        "70100 [Queued, Stopping] Silent",
        "73100 [Queued, Queued] Lost",
    ];
    assert_eq!(timeline(&mut world, watch), expect);
}

#[test]
fn a_tolerance_counts_from_the_expiry_that_the_witnesses_prove() {
    use rowen_state::scheduler::nodes::WitnessChange::{Assign, Confirm};
    let mut world = World::from(Cluster::newest());
    in_force(&mut world, 10_000);
    for confirms in [false, true] {
        let change = if confirms { Confirm(world.0.applied()) } else { Assign(Some(vec![NODE])) };
        world.apply(Command::Vouching(Vouching::Update(vec![(NODE, change)]))).unwrap();
    }
    start_jobs(&mut world, &[60_000]);
    let mut watch = Watch::new(CONFIGURED, &world.0, 0);
    // The only witness last vouched at 20 s.
    let said =
        rowen_api::v1::Testimony { quiet_ms: 20_000, leader_ms: 40_000, ..Default::default() };
    watch.testimonies.record(NODE, KEY, Testimony { came: 1, received_ms: 40_000, said }, 0);
    assert_eq!(timeline(&mut world, watch), ["90100 [Stopping] Silent", "93100 [Queued] Lost"]);
}

#[test]
fn a_node_that_reconnects_voids_the_end_of_a_tolerance() {
    let mut world = World::from(Cluster::newest());
    start_jobs(&mut world, &[60_000]);
    let mut watch = Watch::new(CONFIGURED, &world.0, 0);
    world.apply(watch.due(&world.0, 10_001).remove(0)).unwrap();
    let late = watch.due(&world.0, 70_100).remove(0);
    world.come();
    world.apply(late).unwrap();
    assert_eq!(world.0.jobs().get(JobId(1)).unwrap().stopping, None);
    assert_eq!(watch.due(&world.0, 73_100), []);
}

#[test]
fn the_wait_after_a_restore_includes_the_largest_limit() {
    let mut world = World::from(Cluster::newest());
    start_jobs(&mut world, &[0]);
    let (restored, ..) = world.0.reincarnate("a:1", 1, CONFIGURED, 60_000);
    assert_eq!(longest_exit_ms(&restored), 91_000);
}

/// Starts a job on one GPU, with a grace period of 120 s.
fn start_trainer(world: &mut World, tolerance_ms: u64, failure_notice_ms: Option<u64>) {
    use rowen_api::v1;
    use rowen_state::{
        model::{GpuMask, Place, reasons::Why},
        scheduler::{
            plans::{Decision, Plan},
            queues::QueueSpec,
        },
    };
    let queue = QueueSpec { max_tolerance_ms: 45_000.into(), ..QueueSpec::named("default") };
    world.apply(Command::SetQueue(queue)).unwrap();
    let spec = v1::JobSpec {
        name: "job".into(),
        workers: 1,
        resources: Some(v1::Resources { gpus: 1, ..Default::default() }),
        command: vec!["train".into()],
        notice_ms: Some(120_000),
        tolerance_ms,
        ..Default::default()
    };
    let mut spec = rowen_convert::job_spec_from_proto(spec).unwrap();
    *spec.control.failure_notice_ms = failure_notice_ms;
    world.apply(Command::SubmitJob(spec)).unwrap();
    let job = JobId(world.0.meta().last_job);
    let places = vec![Place { node: NODE, gpus: GpuMask(job.0) }];
    let decisions = vec![Decision::Start { job, places, why: Why::Said(String::new()) }];
    world.apply(Command::CommitPlan(Plan { based_on: world.0.applied(), decisions })).unwrap();
}

#[test]
fn the_failure_grace_period_counts_beside_a_longer_one() {
    let check = |tolerance_ms, expect: &[&str]| {
        let mut world = World::from(Cluster::newest());
        world.come_as(true);
        start_trainer(&mut world, tolerance_ms, Some(10_000));
        start_trainer(&mut world, 0, None);
        let watch = Watch::new(CONFIGURED, &world.0, 0);
        assert_eq!(timeline(&mut world, watch), expect);
    };
    let lost = "132200 [Queued, Queued] Lost";
    check(0, &["10100 [Stopping, Stopping] Silent", "22100 [Queued, Stopping] Silent", lost]);
    let tolerated = [
        "10100 [Starting, Stopping] Silent",
        "55100 [Stopping, Stopping] Silent",
        "67100 [Queued, Stopping] Silent",
        lost,
    ];
    check(45_000, &tolerated);
}

#[test]
fn the_failure_grace_period_counts_from_the_expiry_that_the_witnesses_prove() {
    use rowen_state::scheduler::nodes::WitnessChange::{Assign, Confirm};
    let mut world = World::from(Cluster::newest());
    world.come_as(true);
    in_force(&mut world, 10_000);
    for confirms in [false, true] {
        let change = if confirms { Confirm(world.0.applied()) } else { Assign(Some(vec![NODE])) };
        world.apply(Command::Vouching(Vouching::Update(vec![(NODE, change)]))).unwrap();
    }
    start_trainer(&mut world, 45_000, Some(10_000));
    let mut watch = Watch::new(CONFIGURED, &world.0, 0);
    // The only witness last vouched at 20 s.
    let said =
        rowen_api::v1::Testimony { quiet_ms: 20_000, leader_ms: 40_000, ..Default::default() };
    watch.testimonies.record(NODE, KEY, Testimony { came: 1, received_ms: 40_000, said }, 0);
    assert_eq!(timeline(&mut world, watch), ["75100 [Stopping] Silent", "87100 [Queued] Lost"]);
}

/// `before` and `after` list whether each agent that connects before and after the bind enforces the short period.
#[test]
fn the_wait_is_long_if_an_older_agent_may_have_launched_the_task() {
    let bind = |before: &[bool], after: &[bool]| {
        let mut world = World::from(Cluster::newest());
        before.iter().for_each(|enforces| world.come_as(*enforces));
        start_trainer(&mut world, 0, Some(10_000));
        after.iter().for_each(|enforces| world.come_as(*enforces));
        world.0
    };
    let wait_ms = |cluster: &Cluster| {
        let node = cluster.nodes().get(NODE).unwrap();
        exit_ms(cluster, node, owners(cluster, node).next().unwrap())
    };
    assert_eq!(wait_ms(&bind(&[false, true], &[true, true])), 10_000);
    assert_eq!(wait_ms(&bind(&[true, false], &[])), 120_000);
    assert_eq!(wait_ms(&bind(&[false], &[true])), 120_000, "upgraded");
    assert_eq!(wait_ms(&bind(&[true], &[false])), 120_000, "downgraded");
    assert_eq!(wait_ms(&bind(&[true], &[false, true])), 120_000, "downgraded for a while");
    let (restored, ..) = bind(&[true], &[]).reincarnate("a:1", 1, CONFIGURED, 60_000);
    assert_eq!((wait_ms(&restored), longest_exit_ms(&restored)), (120_000, 165_000));
}
