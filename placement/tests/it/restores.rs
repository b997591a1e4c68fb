//! Tests that a restored cluster runs no job twice, reuses no identifier, and repeats no outside effect.

use rowen_state::{
    command::Command,
    commerce::{Commerce, market::Trade},
    model::{
        GpuMask, JobId, NodeId,
        reasons::{Loss, Note, Why},
    },
    scheduler::{
        care::{Care, NodeLimit, Policy, RepairStage},
        jobs::{JobSpec, JobState},
        nodes::TaskPhase,
        timing::Timing,
    },
};

use crate::world::{World, gang};

pub(crate) const TIMING: Timing =
    Timing { node_lease_ms: 10_000, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 1_000 };

impl World {
    pub(crate) fn restore_after(&mut self, age_s: u64) {
        let unix_s = self.now_ms / 1_000 + age_s;
        self.cluster = self.cluster.clone().reincarnate("r1:7077", unix_s, TIMING, 10_000).0;
        assert_eq!(self.cluster.verify(), []);
    }

    fn stage_of(&self, node: NodeId) -> Option<RepairStage> {
        self.cluster.repair_of(node).map(|repair| repair.stage)
    }
}

/// Since the backup was taken, the gang may have been launched, have ended, and have been started elsewhere.
#[test]
fn what_a_backup_knows_as_bound_is_not_launched() {
    let mut world = World::new("block b0: n1 x1\n");
    let job = world.submit(gang(1, 1, None));
    world.settle();
    let state = |world: &World| world.cluster.jobs().get(job).unwrap().state;
    assert_eq!(state(&world), JobState::Starting);
    let (restored, ..) = world.cluster.clone().reincarnate("r1:7077", 1, TIMING, 60_000);
    world.cluster = restored;
    world.node_says(world.node("n1"), GpuMask::first(1), Vec::new());
    world.settle();
    assert_eq!(state(&world), JobState::Queued, "until every lease of before has run out");
    assert!(world.cluster.allocations().is_empty());
}

#[test]
fn no_id_is_issued_twice_even_if_one_backup_is_restored_twice() {
    let of = |tenant: &str| JobSpec { tenant: tenant.into(), ..gang(1, 1, None) };
    let mut world = World::new("block b0: n1 x8\n");
    let first = world.submit(of("known"));
    let (backup, mut issued) = (world.cluster.clone(), Vec::new());
    // The first round is the log that is lost.
    for age_s in [None, Some(60), Some(61), Some(20 * 86_400)] {
        world.cluster = backup.clone();
        age_s.into_iter().for_each(|age_s| world.restore_after(age_s));
        let jobs = ["known", "new"].map(|tenant| world.submit(of(tenant)));
        world.settle();
        let [known, new] = jobs.map(|job| world.job(job));
        let replica = world.cluster.meta().last_replica;
        issued.push([known.id.0, known.number, new.number, known.allocation.unwrap().0, replica]);
        assert!(i32::try_from(new.id.0).is_ok());
        assert_eq!(JobId(world.cluster.issued_job_up_to(known.id.0 - 1)), first);
    }
    for (earlier, later) in issued.iter().zip(&issued[1..]) {
        assert!(earlier.iter().zip(later).all(|(earlier, later)| earlier < later), "{issued:?}");
    }
}

#[test]
fn repairs_in_the_backup_wait_for_the_operator() {
    let mut world = World::new("block b0: n[1-3] x1\n");
    let mut policy = Policy::clone(world.cluster.health_policy());
    policy.repair.max_nodes = NodeLimit::Count(2);
    world.apply(Command::Care(Care::SetPolicy(policy)));
    let nodes = ["n1", "n2", "n3"].map(|name| world.node(name));
    let repair =
        |node, is_planned| Command::Care(Care::Repair { node, reason: "hot".into(), is_planned });
    world.apply(repair(nodes[0], false));
    world.apply(Command::Care(Care::BeginRepair(nodes[0])));
    world.apply(repair(nodes[1], false));
    world.apply(repair(nodes[2], true));
    let stages = |world: &World| nodes.map(|node| world.stage_of(node));
    assert_eq!(stages(&world), [Some(RepairStage::Repairing), Some(RepairStage::Drained), None]);

    world.restore_after(60);
    assert_eq!(stages(&world), [Some(RepairStage::Manual), Some(RepairStage::Manual), None]);
    world.apply(Command::UndrainNode(nodes[1]));
    world.apply(repair(nodes[0], false));
    assert!(world.cluster.due_repairs().eq([nodes[0]]));
    world.apply(Command::UndrainNode(nodes[0]));
    world.pass(60_000);
    assert_eq!(stages(&world), [None; 3], "the planned repair is gone");
}

#[test]
fn a_node_that_has_not_found_the_restored_cluster_is_not_repaired() {
    for is_restored in [false, true] {
        let mut world = World::new("block b0: n[1-8] x1\n");
        let mut policy = Policy::clone(world.cluster.health_policy());
        policy.repair.down_after_ms = Some(60_000);
        world.apply(Command::Care(Care::SetPolicy(policy)));
        if is_restored {
            world.restore_after(60);
        }
        let node = world.node("n1");
        world
            .apply(Command::NodeLost { node, came: world.cluster.nodes().get(node).unwrap().came });
        world.pass(61_000);
        assert_eq!(world.stage_of(node), Some(RepairStage::Drained));
        assert_eq!(world.cluster.due_repairs().count(), usize::from(!is_restored));
    }
}

#[test]
fn a_node_for_sale_keeps_its_running_job_and_is_otherwise_wiped_after_the_market_opens() {
    let mut world = World::selling("block a: n[1-2] x8");
    let jobs = [(); 2].map(|()| world.submit(gang(1, 8, None)));
    world.run();
    let [kept, ended] = jobs.map(|job| {
        world.cluster.allocations().get(world.job(job).allocation.unwrap()).unwrap().tasks[0].node
    });
    world.restore_after(60);
    assert_eq!(jobs.map(|job| world.job(job).state), [JobState::Running; 2]);

    let mut running = world.task_reports(|_, _| Some(TaskPhase::Running));
    running.retain(|task| task.node == kept);
    world.node_says(kept, GpuMask::first(8), running);
    world.node_says(ended, GpuMask::first(8), Vec::new());
    let cause = &world.job(jobs[1]).reason;
    assert!(
        matches!(cause, Note::QueuedAgain(Why::WorkerLost { how: Loss::Restored, .. })),
        "{cause:?}"
    );
    assert_eq!(world.job(jobs[0]).state, JobState::Running);
    world.apply(Command::CancelJob(jobs[0]));
    world.agents();
    world.pass(1_000);
    assert!(Commerce::awaited_steps(&world.cluster).map(|(.., node)| node).eq([ended]));

    let mut rules = world.cluster.commerce().market().rules.clone();
    for is_closed in [true, false] {
        rules.sales.is_closed = is_closed;
        world.apply(Command::Trade(Box::new(Trade::SetRules(rules.clone()))));
        assert_eq!(Commerce::holds_lease_hooks(&world.cluster), is_closed);
    }
}
