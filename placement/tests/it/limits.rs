//! Tests the limits on the number, size and GPU-hours of jobs.

use std::sync::Arc;

use expect_test::expect;
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    model::{
        JobChange, JobId,
        LimitKind::{self, Budget, JobGpus, Running, Submitted},
        LimitPeriod, NewLimit, Settings,
    },
    scheduler::{
        accounting::HOUR_MS,
        goodput::Culprit,
        jobs::{JobSpec, JobState},
        limits::{Allowance, BudgetUse, Limit, QueueLimits},
        queues::{QueueSpec, Quota},
    },
};

use rowen_topology::Level;

use crate::{
    roles,
    world::{World, array, filler, gang},
};

/// 2027-03-31 20:00 UTC, four hours before a month and a quarter end.
const EVENING_MS: u64 = 1_806_523_200_000;
const HOUR_US: u128 = HOUR_MS as u128 * 1_000;

fn hours(count: u64, period: LimitPeriod) -> (LimitKind, Limit) {
    (Budget, Limit { most: Some(count * HOUR_MS), period })
}

fn total(limit: (LimitKind, impl Into<Limit>)) -> QueueLimits {
    QueueLimits { total: [(limit.0, limit.1.into())].into(), ..QueueLimits::default() }
}

fn each_user(limit: (LimitKind, impl Into<Limit>)) -> QueueLimits {
    QueueLimits { each_user: total(limit).total, ..QueueLimits::default() }
}

fn queue(limits: QueueLimits) -> QueueSpec {
    QueueSpec { limits: Arc::new(limits).into(), ..QueueSpec::named("default") }
}

/// Three nodes of four GPUs.
fn limited(limits: QueueLimits) -> World {
    let mut world = World::at(EVENING_MS, "block a: a[1-3] x4");
    world.apply(Command::SetQueue(queue(limits)));
    world
}

fn job(nodes: u32, hours: u64) -> JobSpec {
    JobSpec { time_limit_ms: Some(hours * HOUR_MS), ..gang(nodes, 4, None) }
}

fn start(world: &mut World, user: &'static str, spec: JobSpec) -> JobId {
    world.principal = user;
    let id = world.submit(spec);
    world.run();
    id
}

fn wait(world: &mut World, hours: u64) {
    world.now_ms += hours * HOUR_MS;
    world.apply(Command::Tick);
}

fn budget(cluster: &Cluster) -> BudgetUse {
    Allowance::of(cluster, cluster.queue_named("default").unwrap(), None).budget.unwrap()
}

/// The used and the reserved GPU-hours.
fn spent(cluster: &Cluster) -> [u128; 2] {
    [budget(cluster).used_us, budget(cluster).reserved_us].map(|us| us / HOUR_US)
}

fn set_time(world: &mut World, id: JobId, limit: NewLimit) -> Result<(), String> {
    let settings = Settings { time_limit: Some(limit), ..Settings::default() };
    world.change(id, None, JobChange::Set(settings)).map(drop)
}

fn states<const N: usize>(world: &World, jobs: [JobId; N]) -> [JobState; N] {
    jobs.map(|id| world.job(id).state)
}

#[test]
fn a_user_at_the_limit_delays_no_other_user() {
    let mut limits = each_user((Running, 1));
    limits.users.insert("bob".into(), [(Running, Limit::default())].into());
    let mut world = limited(limits);
    let first = start(&mut world, "operator/ann", job(1, 1));
    let large = start(&mut world, "operator/ann", job(3, 1));
    expect!["queue default allows 1 running job for this user (--user-max-running)"]
        .assert_eq(&world.said(large));
    let others = [(); 2].map(|()| start(&mut world, "operator/bob", job(1, 9)));
    assert_eq!(states(&world, others), [JobState::Running; 2]);

    // Once it has a reservation, its user's later jobs cannot make it ineligible again.
    world.finish(first, 0);
    let small = start(&mut world, "operator/ann", job(1, 1));
    expect!["queue default allows 1 running job for this user (--user-max-running); the rest is reserved for job 2"].assert_eq(&world.said(small));
}

#[test]
fn the_last_running_job_of_a_queue_is_lent_only_until_the_reservation() {
    let mut world = limited(total((Running, 2)));
    start(&mut world, "operator/ann", job(1, 2));
    let first = start(&mut world, "operator/ann", job(3, 1));
    let short = start(&mut world, "operator/bob", job(1, 1));
    let full = start(&mut world, "operator/bob", job(1, 1));
    assert_eq!(states(&world, [first, short]), [JobState::Queued, JobState::Running]);
    expect!["queue default allows 2 running jobs for all users (--max-running); starts by 2027-03-31 23:05:00 UTC at the latest, when job 2 reaches its time limit"].assert_eq(&world.said(full));
}

#[test]
fn submissions_and_changes_respect_the_limits() {
    let mut limits = each_user((Submitted, 5));
    limits.each_user.extend([(JobGpus, 8.into()), hours(10, LimitPeriod::Total)]);
    let mut world = limited(limits);
    let tasks = |indexes| JobSpec { time_limit_ms: Some(HOUR_MS), ..array(indexes) };
    let id = start(&mut world, "operator/ann", tasks("1-4"));
    let errors = [tasks("1-2"), job(3, 1), gang(1, 1, None)]
        .map(|spec| world.try_apply(Command::SubmitJob(spec)).unwrap_err());
    expect![[r#"
        field: queue: queue default allows 5 submitted jobs for this user (--user-max-submitted), and has room for 1 of these 2 tasks; submit a smaller array, or wait until jobs finish
        field: queue: queue default allows 8 GPUs per job (--max-job-gpus), and the job can use 12; request fewer GPUs or exclusive nodes, or use another queue
        field: time_limit: queue default has a GPU-hour budget, so a job with GPUs needs a time limit; set one, for example with -t 4h"#]].assert_eq(&errors.join("\n"));
    world.finish_task(id, 1, 0);
    world.submit(tasks("1-2"));

    // Each of the three running tasks could be extended alone, but not all of them.
    let errors = [NewLimit::More(3 * HOUR_MS), NewLimit::To(None)]
        .map(|limit| set_time(&mut world, id, limit).unwrap_err());
    expect![[r#"
        field: time_limit: queue default allows 10 GPU-hours for this user (--user-budget); the extension needs 9 GPU-hours, and 7 GPU-hours are left; request less time, or ask an operator to raise the budget
        field: time_limit: queue default has a GPU-hour budget, so a job with GPUs needs a time limit; set one, for example with -t 4h"#]].assert_eq(&errors.join("\n"));
    set_time(&mut world, id, NewLimit::More(2 * HOUR_MS)).unwrap();

    world.apply(Command::SetQueue(QueueSpec::named("open")));
    let other = world.submit(JobSpec { queue: "open".into(), ..job(1, 1) });
    let moves = Settings { queue: Some("default".into()), ..Settings::default() };
    assert!(
        world
            .change(other, None, JobChange::Set(moves))
            .unwrap_err()
            .contains("--user-max-submitted")
    );
    assert_eq!(world.cluster.verify(), []);
}

#[test]
fn a_job_that_has_preempted_cannot_be_extended_beyond_its_budget() {
    let mut world = limited(total(hours(10, LimitPeriod::Total)));
    world.deploy(filler("chat", 4, 3));
    world.run();
    let id = world.submit(job(1, 1));
    world.cycle();
    let error = set_time(&mut world, id, NewLimit::More(2 * HOUR_MS)).unwrap_err();
    assert!(error.contains("the extension needs 8 GPU-hours, and 6 GPU-hours"), "{error}");
    assert_eq!(world.job(id).state, JobState::Holding);
    set_time(&mut world, id, NewLimit::More(HOUR_MS)).unwrap();
}

#[test]
fn a_budget_is_reset_with_its_period_and_agrees_with_the_report() {
    for (period, after_reset) in
        [(LimitPeriod::Month, 8), (LimitPeriod::Quarter, 8), (LimitPeriod::Total, 28)]
    {
        let mut world = limited(total(hours(50, period)));
        let [long, short] =
            [job(1, 8), job(1, 4)].map(|spec| start(&mut world, "operator/ann", spec));
        let late = start(&mut world, "operator/bob", job(1, 5));
        assert_eq!((spent(&world.cluster), world.code(late)), ([0, 48], "job_limit"));
        wait(&mut world, 1);
        world.finish(short, 0);
        world.run();
        assert_eq!((spent(&world.cluster), world.job(late).state), ([8, 28], JobState::Queued));

        // A replica that restores a snapshot before the reset gets the same counters.
        let mut restored = Cluster::from_snapshot(&world.cluster.to_snapshot().unwrap()).unwrap();
        wait(&mut world, 5);
        let tick = Entry {
            at_ms: world.now_ms,
            principal: world.principal.into(),
            request: None,
            command: Command::Tick,
        };
        restored.apply(world.cluster.applied(), &tick);
        assert_eq!(
            (budget(&restored), restored.state_hash()),
            (budget(&world.cluster), world.cluster.state_hash())
        );
        assert_eq!(spent(&world.cluster), [after_reset, 8]);

        world.finish(long, 0);
        let since_ms = period.around(world.now_ms).0;
        let rows = world.cluster.goodput_rows().into_iter().filter(|row| row.month_ms >= since_ms);
        assert_eq!(
            rows.map(|row| row.sums.productive_us + row.sums.starting_us).sum::<u128>(),
            budget(&world.cluster).used_us
        );
        world.run();
        assert_eq!(world.job(late).state, JobState::Running);
    }
}

#[test]
fn a_new_budget_counts_from_now_and_stops_no_job() {
    let mut world = limited(QueueLimits::default());
    let unbounded = start(&mut world, "operator/ann", gang(3, 4, None));
    let waiting = start(&mut world, "operator/ann", gang(1, 4, None));
    wait(&mut world, 2);
    world.apply(Command::SetQueue(queue(total(hours(5, LimitPeriod::Total)))));
    wait(&mut world, 1);
    world.run();
    assert_eq!((spent(&world.cluster), world.job(unbounded).state), ([12, 0], JobState::Running));
    expect!["queue default allows 5 GPU-hours for all users (--budget); the job needs a time limit, so set one with `rowen job set --time-limit`"].assert_eq(&world.said(waiting));
    world.finish(unbounded, 0);
    world.apply(Command::SetQueue(queue(total(hours(50, LimitPeriod::Total)))));
    assert_eq!(spent(&world.cluster), [12, 0]);
    world.apply(Command::SetQueue(queue(total(hours(50, LimitPeriod::Month)))));
    assert_eq!(spent(&world.cluster), [12, 0]);
    wait(&mut world, 1);
    assert_eq!(spent(&world.cluster), [0, 0]);
}

#[test]
fn a_long_grace_period_is_reserved_until_it_has_passed() {
    let mut world = limited(total(hours(8, LimitPeriod::Total)));
    let lingering = || JobSpec { notice_ms: HOUR_MS, ..job(1, 1) };
    let [first, second] =
        [lingering(), lingering()].map(|spec| start(&mut world, "operator/ann", spec));
    wait(&mut world, 1);
    world.settle();
    assert_eq!(states(&world, [first, second]), [JobState::Stopping, JobState::Queued]);
    assert_eq!(budget(&world.cluster).reserved_us, 4 * HOUR_US * 58 / 60);
}

#[test]
fn a_restart_has_the_time_that_its_budget_covers_and_the_lost_work_is_wasted() {
    for (budget_hours, left_minutes) in [(32, 180), (30, 165), (24, 120)] {
        let mut world = limited(total(hours(budget_hours, LimitPeriod::Total)));
        let id = start(&mut world, "operator/ann", job(2, 3));
        wait(&mut world, 1);
        world.drain(world.node("a1"));
        world.after(0);
        let lost_us =
            world.cluster.goodput_of(world.job(id)).unwrap().sums.setback(Culprit::Node).lost_us;
        assert_eq!((budget(&world.cluster).wasted_us, lost_us), (8 * HOUR_US, 8 * HOUR_US));
        assert_eq!(left_ms(&world, id), left_minutes * 60_000, "{budget_hours} GPU-hours");
        assert_eq!(budget(&world.cluster).left_us(), 0);
        world.after(left_minutes * 60_000);
        assert_eq!(world.said(id), format!("ran over its time limit of {} s", left_minutes * 60));
    }
}

/// The time until the running attempt reaches its limit.
fn left_ms(world: &World, id: JobId) -> u64 {
    world.job(id).limit_ms().unwrap() - world.now_ms
}

#[test]
fn a_restart_that_its_budget_cannot_finish_says_what_to_change() {
    let mut world = limited(total(hours(30, LimitPeriod::Total)));
    let id = start(&mut world, "operator/ann", job(2, 3));
    wait(&mut world, 1);
    world.apply(Command::SetQueue(queue(total(hours(23, LimitPeriod::Total)))));
    world.drain(world.node("a1"));
    world.after(0);
    expect!["queue default allows 23 GPU-hours for all users (--budget); the job needs 16 GPU-hours to reach its time limit, but `rowen queue limits` shows less left, so shorten it with `rowen job set --time-limit`, or ask an operator to raise the budget"].assert_eq(&world.said(id));

    // It keeps no GPUs while it waits for the budget.
    let other = start(&mut world, "operator/bob", job(2, 1));
    assert_eq!(world.job(other).state, JobState::Running);
    world.finish(other, 0);
    set_time(&mut world, id, NewLimit::Less(HOUR_MS / 2)).unwrap();
    world.run();
    assert_eq!(left_ms(&world, id), 15 * HOUR_MS / 8);
    // A limit that the budget covers is the attempt's limit.
    set_time(&mut world, id, NewLimit::Less(HOUR_MS)).unwrap();
    assert_eq!(left_ms(&world, id), 3 * HOUR_MS / 2);
}

#[test]
fn one_restart_leaves_the_budget_that_another_one_needs() {
    let with_roles =
        JobSpec { time_limit_ms: Some(3 * HOUR_MS), ..roles::job([roles::role("train", 1, 2)]) };
    let plain = JobSpec { time_limit_ms: Some(3 * HOUR_MS), ..gang(1, 2, None) };
    for spec in [plain, with_roles] {
        let mut world = limited(total(hours(13, LimitPeriod::Total)));
        let both = [(); 2].map(|()| start(&mut world, "operator/ann", spec.clone()));
        wait(&mut world, 1);
        world.drain(world.node("a1"));
        world.after(0);
        assert_eq!(both.map(|id| left_ms(&world, id)), [5 * HOUR_MS / 2, 2 * HOUR_MS]);
        assert_eq!(spent(&world.cluster), [4, 9]);
    }
}

#[test]
fn a_requeued_job_needs_its_whole_time_limit_again() {
    let mut world = limited(total(hours(30, LimitPeriod::Total)));
    let id = start(&mut world, "operator/ann", job(2, 3));
    wait(&mut world, 1);
    world.apply(Command::RequeueJob(id));
    world.after(0);
    assert_eq!((world.job(id).state, world.code(id)), (JobState::Queued, "job_limit"));
}

#[test]
fn an_exclusive_job_is_charged_for_its_whole_nodes() {
    let alone = || {
        let mut spec = JobSpec { time_limit_ms: Some(2 * HOUR_MS), ..gang(1, 1, None) };
        spec.shape.nodes.exclusive = Some(Level::Node);
        spec
    };
    let refused = limited(each_user((JobGpus, 3))).try_apply(Command::SubmitJob(alone()));
    expect!["field: queue: queue default allows 3 GPUs per job (--max-job-gpus), and the job can use 4; request fewer GPUs or exclusive nodes, or use another queue"].assert_eq(&refused.unwrap_err());

    let mut world = limited(total(hours(15, LimitPeriod::Total)));
    let [first, second] = [(); 2].map(|()| start(&mut world, "operator/ann", alone()));
    assert_eq!((spent(&world.cluster), world.code(second)), ([0, 8], "job_limit"));
    wait(&mut world, 1);
    world.finish(first, 0);
    world.run();
    assert_eq!(spent(&world.cluster), [4, 8]);
}

#[test]
fn an_elastic_gang_is_as_large_as_its_budget_allows() {
    let mut world = limited(total(hours(20, LimitPeriod::Total)));
    let mut spec = job(3, 2);
    (spec.shape.min_workers, spec.shape.grow_after_ms) = (Some(1), Some(60_000));
    let id = start(&mut world, "operator/ann", spec);
    wait(&mut world, 1);
    world.run();
    assert_eq!((spent(&world.cluster), world.job(id).attempt), ([8, 8], 1));
    world.apply(Command::SetQueue(queue(total(hours(32, LimitPeriod::Total)))));
    (0..2).for_each(|_| world.run());
    assert_eq!((spent(&world.cluster), world.job(id).attempt), ([8, 24], 2));
}

#[test]
fn a_borrower_is_not_charged_and_yields_its_gpus_and_limits() {
    for (limit_gpus, user_limit_gpus) in [(None, None), (Some(8), None), (None, Some(8))] {
        let mut world = limited(QueueLimits::default());
        let limits =
            QueueLimits { borrows_over_budget: true, ..total(hours(10, LimitPeriod::Total)) };
        let quota = Quota { guarantee_gpus: 0, limit_gpus };
        world.apply(Command::SetQueue(QueueSpec {
            quota,
            user_limit_gpus,
            min_run_ms: 9 * HOUR_MS,
            ..queue(limits)
        }));
        let borrower = start(&mut world, "operator/ann", job(2, 9));
        wait(&mut world, 1);
        assert_eq!(
            (spent(&world.cluster), budget(&world.cluster).borrowed_us),
            ([0, 0], 8 * HOUR_US)
        );
        let within = start(&mut world, "operator/ann", job(2, 1));
        world.run();
        assert_eq!(
            states(&world, [borrower, within]),
            [JobState::Queued, JobState::Running],
            "{limit_gpus:?}"
        );
        assert_eq!(world.job(borrower).reason.why().unwrap().obstacle(), None);
        world.finish(within, 0);
        world.run();
        let again = world.job(borrower);
        assert_eq!((again.state, again.attempt, *again.interruptions), (JobState::Running, 2, 0));
    }
}

#[test]
fn a_job_that_waits_for_its_budget_after_a_failure_does_not_count_as_running() {
    let mut limits = total((Running, 1));
    limits.each_user = total(hours(10, LimitPeriod::Total)).total;
    let mut world = limited(limits.clone());
    let failed = start(&mut world, "ann", JobSpec { restarts: 1, ..job(1, 2) });
    wait(&mut world, 1);
    limits.each_user = total(hours(7, LimitPeriod::Total)).total;
    world.apply(Command::SetQueue(queue(limits)));
    world.finish(failed, 1);
    world.now_ms += 60_000;
    world.apply(Command::Tick);
    world.run();
    let next = start(&mut world, "bob", job(1, 1));
    assert_eq!(states(&world, [failed, next]), [JobState::Queued, JobState::Running]);
}

#[test]
fn an_exclusive_job_with_idle_gpus_is_not_told_to_wait_for_borrowing() {
    for borrows_over_budget in [false, true] {
        let limits = QueueLimits { borrows_over_budget, ..total(hours(2, LimitPeriod::Total)) };
        let mut world = limited(limits);
        let mut spec = JobSpec { time_limit_ms: Some(HOUR_MS), ..gang(1, 1, None) };
        spec.shape.nodes.exclusive = Some(Level::Node);
        let id = start(&mut world, "operator/ann", spec);
        assert!(world.said(id).ends_with("--time-limit`"), "{}", world.said(id));
    }
}

#[test]
fn a_borrower_is_interrupted_once_for_its_users_limit_in_a_parent_queue() {
    let mut world = limited(QueueLimits::default());
    let top = QueueSpec { user_limit_gpus: Some(4), ..QueueSpec::named("top") };
    let limits = QueueLimits { borrows_over_budget: true, ..total(hours(10, LimitPeriod::Total)) };
    world.apply(Command::SetQueue(top));
    world.apply(Command::SetQueue(QueueSpec { parent: Some("top".into()), ..queue(limits) }));
    let borrower = start(&mut world, "operator/ann", job(1, 9));
    let within = world.submit(job(1, 1));
    world.settle();
    assert_eq!(states(&world, [borrower, within]), [JobState::Stopping, JobState::Queued]);
    assert!(rowen_placement::plan(&world.cluster).decisions.is_empty());
}
