//! Tests the planner that keeps results between cycles, against cycles that start from nothing.

use proptest::prelude::*;
use rowen_placement::{MAX_IDLE_MS, Planner, plan};
use rowen_state::{
    command::{Command, Entry},
    commerce::market::Trade,
    model::{JobId, LeaseKind, Replan, Step},
    scheduler::{
        jobs::{FillerSpec, JobSpec, JobState},
        nodes::TaskPhase,
        plans::Plan,
        queues::QueueSpec,
    },
};
use rowen_topology::Level;

use crate::{
    backfill::some_gang,
    leases::ask,
    queues::queue,
    world::{World, filler, gang},
};

const HOUR_MS: u64 = 3_600_000;

/// Drives a planner as the leader does.
struct Leader {
    world: World,
    planner: Planner,
    replan: Replan,
    searches: usize,
}

impl Leader {
    fn new(world: World) -> Leader {
        let mut leader =
            Leader { world, planner: Planner::default(), replan: Replan::All, searches: 0 };
        leader.tick(0);
        leader
    }

    fn apply(&mut self, command: Command) {
        let world = &mut self.world;
        world.index += 1;
        let entry =
            Entry { at_ms: world.now_ms, principal: "operator".into(), request: None, command };
        let outcome = world.cluster.apply(world.index, &entry);
        assert!(outcome.answer.unwrap().unwrap().rejected().is_empty());
        self.replan = self.replan.max(outcome.replan);
    }

    /// Plans until a plan is empty. Every plan other than an incremental one must equal that of a new planner.
    fn settle(&mut self) {
        while self.replan != Replan::No {
            let (replan, cycles) = (std::mem::take(&mut self.replan), self.planner.cycles());
            let command = self.planner.plan(&self.world.cluster, replan);
            if self.planner.cycles() > cycles {
                self.searches += self.planner.waiting().searches();
            }
            if replan > Replan::New {
                let found = match &command {
                    Some(Command::CommitPlan(plan)) => &plan.decisions[..],
                    _ => &[],
                };
                let Plan { decisions, .. } = plan(&self.world.cluster);
                assert_eq!(found, decisions, "{replan:?}\n{}", self.world.picture());
            }
            if let Some(command) = command {
                self.apply(command);
                self.replan = self.replan.max(Replan::New);
            }
        }
    }

    fn submit(&mut self, spec: JobSpec) -> JobId {
        self.apply(Command::SubmitJob(spec));
        self.settle();
        JobId(self.world.cluster.meta().last_job)
    }

    fn tick(&mut self, after_ms: u64) {
        self.world.now_ms += after_ms;
        self.apply(Command::Tick);
        self.settle();
    }

    /// Reports that all new tasks are ready, and that all stopping tasks have exited.
    fn agents(&mut self) {
        let reports = self.world.task_reports(|one, rank| match one.stop {
            _ if !one.tasks[rank].phase.live() => None,
            Some(_) => Some(TaskPhase::Exited { code: 143 }),
            None => Some(TaskPhase::Ready),
        });
        self.apply(Command::Report(reports));
        self.settle();
    }

    fn finish(&mut self, job: JobId, code: i32) {
        let own = self.world.job(job).allocation;
        let exit = TaskPhase::Exited { code };
        let reports = self.world.task_reports(|one, _| (Some(one.id) == own).then_some(exit));
        self.apply(Command::Report(reports));
        self.settle();
    }

    /// Ticks every second, for less than the planner's longest idle time.
    fn wait(&mut self) {
        (1..MAX_IDLE_MS / 1_000).for_each(|_| self.tick(1_000));
    }
}

fn timed(workers: u32, gpus: u32, limit_ms: u64) -> JobSpec {
    JobSpec { time_limit_ms: Some(limit_ms), ..gang(workers, gpus, None) }
}

/// Gangs use 14 of 16 nodes, and 12 gangs wait for 8 nodes each. Also returns the first running job.
fn backlog(has_limits: bool, fillers: u32) -> (Leader, JobId) {
    let mut world = World::new("pod p\nblock a: a[1-8] x8\nblock b: b[1-8] x8\n");
    let spec = |workers, hours| JobSpec {
        time_limit_ms: has_limits.then_some(hours * HOUR_MS),
        ..gang(workers, 8, None)
    };
    let running: Vec<JobId> = (0..7).map(|at| world.submit(spec(2, 2 + at))).collect();
    if fillers > 0 {
        world.deploy(filler("chat", 1, fillers));
    }
    world.settle();
    world.agents();
    for at in 0..12 {
        world.submit(spec(8, 2 + at));
    }
    let mut leader = Leader::new(world);
    // The filler's warm-up ends, which changes the state. The second tick is late enough to start a new idle period.
    leader.tick(120_000);
    leader.tick(MAX_IDLE_MS);
    assert!(std::mem::take(&mut leader.searches) > 0);
    (leader, running[0])
}

#[test]
fn an_idle_backlog_is_planned_only_at_the_longest_idle_time() {
    for has_limits in [true, false] {
        let (mut leader, _) = backlog(has_limits, 16);
        let before = leader.planner.cycles();
        leader.wait();
        assert_eq!(leader.planner.cycles(), before);
        leader.tick(1_000);
        // Without time limits, the first gang's reservation has only free nodes, and such a search is always repeated.
        let searches = usize::from(!has_limits);
        assert_eq!((leader.planner.cycles(), leader.searches), (before + 1, searches));
    }
}

#[test]
fn a_short_job_runs_without_recomputing_any_reservation() {
    for fillers in [0, 16] {
        let (mut leader, first) = backlog(true, fillers);
        let job = leader.submit(timed(1, 1, 300_000));
        for _ in 0..3 {
            leader.agents();
            leader.tick(1_000);
        }
        assert_eq!(leader.world.job(job).state, JobState::Running);
        leader.finish(job, 0);
        leader.agents();
        leader.tick(1_000);
        assert_eq!(leader.searches, 0);

        // A gang that ends early lets no reservation begin sooner here, but a later one does.
        leader.finish(first, 0);
        assert_eq!(leader.searches, 0);
        leader.finish(JobId(first.0 + 6), 0);
        assert!(leader.searches > 0);
    }
}

#[test]
fn the_end_of_a_lease_repeats_searches_only_if_a_reservation_waited_for_it() {
    for (minutes, is_awaited) in [(60, false), (600, true)] {
        let mut world = World::selling("block a: a[1-4] x8\n");
        world.submit(timed(3, 8, 4 * HOUR_MS));
        world.settle();
        world.agents();
        let lease = world.buy(&ask(LeaseKind::OnDemand, 1, minutes));
        world.hand(Step::HandOver);
        for hours in 1..4 {
            world.submit(timed(4, 8, hours * HOUR_MS));
        }
        let mut leader = Leader::new(world);
        assert_eq!(std::mem::take(&mut leader.searches), 3);
        leader.world.trade(Trade::End { lease, waive: false }).unwrap();
        leader.tick(MAX_IDLE_MS);
        leader.world.hand(Step::HandBack);
        leader.tick(MAX_IDLE_MS);
        assert!(leader.world.cluster.nodes().values().all(|node| node.sold.is_none()));
        assert_eq!(leader.searches > 0, is_awaited);
    }
}

#[test]
fn victims_of_a_pending_placement_cause_one_cycle_when_the_last_has_stopped() {
    let mut world = World::new("block a: a[1-4] x4\n");
    world.deploy(filler("chat", 1, 16));
    world.settle();
    world.agents();
    let mut leader = Leader::new(world);
    let job = leader.submit(gang(4, 4, None));
    let before = leader.planner.cycles();
    let exits = leader.world.task_reports(|_, _| Some(TaskPhase::Exited { code: 143 }));
    assert_eq!(exits.len(), 16);
    for exit in exits {
        assert_eq!(leader.planner.cycles(), before);
        leader.apply(Command::Report(vec![exit]));
        leader.settle();
    }
    assert_eq!(leader.world.job(job).state, JobState::Starting);
    assert!(leader.planner.cycles() > before);
}

/// Runs `events`, and then ticks. The result must be a decision that only the passage of time allows.
fn check_deadline(events: impl FnOnce(&mut Leader)) {
    let mut leader = Leader::new(World::new("pod p\nblock a: a[1-2] x4\nblock b: b[1-2] x4\n"));
    events(&mut leader);
    leader.agents();
    (0..2).for_each(|_| leader.tick(0));
    let last = |leader: &Leader| {
        let view = &leader.world.cluster;
        (view.allocations().iter().next_back().map(|(id, _)| id), view.stopping().count())
    };
    let before = last(&leader);
    leader.wait();
    assert_ne!(last(&leader), before, "{}", leader.world.picture());
}

#[test]
fn a_tick_plans_when_a_locality_wait_ends() {
    check_deadline(|leader| {
        let mut spec = JobSpec { preferred: Some(Level::Block), ..gang(3, 4, None) };
        spec.shape.locality_wait_ms = Some(10_000);
        leader.submit(spec);
    });
}

#[test]
fn a_tick_plans_when_a_minimum_run_time_ends() {
    check_deadline(|leader| {
        let spec = QueueSpec { preempts: true, min_run_ms: 10_000, ..queue("default", 0, None) };
        leader.apply(Command::SetQueue(spec));
        leader.submit(gang(4, 4, None));
        leader.submit(JobSpec { priority: 9, ..gang(4, 4, None) });
    });
}

#[test]
fn a_tick_plans_when_released_gpus_have_settled() {
    check_deadline(|leader| {
        let job = leader.submit(gang(4, 4, None));
        leader.agents();
        leader.apply(Command::DeployFiller(FillerSpec { settle_ms: 10_000, ..filler("f", 4, 4) }));
        leader.finish(job, 0);
    });
}

#[test]
fn a_tick_plans_when_the_back_off_of_a_filler_ends() {
    check_deadline(|leader| {
        leader.apply(Command::DeployFiller(filler("f", 4, 4)));
        leader.settle();
        let exits = leader.world.task_reports(|_, _| Some(TaskPhase::Exited { code: 1 }));
        leader.apply(Command::Report(exits));
    });
}

proptest! {
    #![proptest_config(crate::sample::sample(64))]

    /// [`Leader::settle`] makes the comparison. The clock advances by at least the longest idle time or not at all,
    /// because fair share and expected start times may change in between.
    #[test]
    fn reused_reservations_give_the_same_plans(
        events in prop::collection::vec((0u8..12, any::<(u32, u32, u8)>(), 0usize..4), 60..90),
        has_queues in any::<bool>(),
        has_fillers in any::<bool>(),
    ) {
        let mut world = World::new("pod p\nblock a: a[1-4] x4\nblock b: b[1-3] x4\nnvlink d: a[1-2]\n");
        if has_queues {
            world.apply(Command::SetQueue(QueueSpec { preempts: true, ..queue("day", 8, None) }));
            world.apply(Command::SetQueue(queue("night", 0, Some(24))));
        }
        if has_fillers {
            world.deploy(filler("chat", 1, 40));
        }
        let mut leader = Leader::new(world);
        for (kind, (size, limit, queue), level) in events {
            match kind {
                0..=4 => drop(leader.submit(some_gang((size, limit, queue, level)))),
                5 | 6 => {
                    let queue = ["day", "night"][usize::from(queue % 2)].into();
                    let limit_ms = 1_000 * u64::from(1 + limit % 600);
                    leader.submit(JobSpec { queue, priority: size % 2, ..timed(1, 1, limit_ms) });
                }
                7 => {
                    let jobs = leader.world.cluster.jobs().values();
                    let running = jobs.filter(|job| job.state == JobState::Running);
                    let running: Vec<JobId> = running.map(|job| job.id).collect();
                    if !running.is_empty() {
                        leader.finish(running[size as usize % running.len()], 0);
                    }
                }
                8 => leader.tick(MAX_IDLE_MS + u64::from(limit % 200_000)),
                _ => leader.agents(),
            }
            leader.tick(0);
        }
    }
}
