//! Tests replays of exports that are small enough to calculate by hand.

use rowen_state::scheduler::jobs::Resources;

use super::{
    backlog::{Arrival, Backlog, MAX_VISIBLE_JOBS},
    *,
};
use crate::sim::{
    Pace, World,
    cadence::Limits,
    jobs::{plain, uniform_fabric},
};

const HOUR_S: u64 = 3_600;
const SETTINGS: Settings = Settings {
    filler_price_micros: 2_000_000,
    lease_price_micros: 1_000_000,
    warm_up_ms: 0,
    guest_grace_ms: 10_000,
    small_gpus: 4,
};

/// Each job has a partition, a node, GPUs, and its submission, start and end in hours.
fn replay(jobs: &[(&str, &str, u32, [u64; 3])]) -> (Report, String) {
    let mut text = "JobID|Partition|NodeList|AllocTRES|Submit|Start|End\n".to_owned();
    for (id, (partition, node, gpus, hours)) in jobs.iter().enumerate() {
        let [submit, start, end] = hours.map(|hour| 1_700_000_000 + hour * HOUR_S);
        text +=
            &format!("{id}|{partition}|{node}|gres/gpu:<u>={gpus},node=1|{submit}|{start}|{end}\n");
    }
    let accounting = read_accounting(&text).unwrap();
    let period = Period::of(&accounting.runs).unwrap();
    let cluster = Cluster::infer(&accounting.runs).unwrap();
    let steps = std::sync::Mutex::new(0);
    let progress = |more| *steps.lock().unwrap() += more;
    let study = Study::run(&accounting, period, (&cluster, None), SETTINGS, &progress).unwrap();
    assert_eq!(*steps.lock().unwrap(), 4 * jobs.len() as u64);
    (summary::report(&study), page::page(&study, "<script>.txt"))
}

/// Checks that a figure is within 2% of the expected value.
fn check(report: &Report, case: &str, name: &str, expected: f64) {
    assert!(report.ok, "{:?}", report.failures);
    let figure = report.figures.iter().find(|one| one.case == case && one.name == name).unwrap();
    assert!((figure.value - expected).abs() <= 0.02 * expected, "{figure:?} is not {expected}");
}

#[test]
fn jobs_stay_in_their_partitions_and_idle_time_is_sold() {
    // The last job waits one hour for node a, although node b is idle.
    let (report, page) =
        replay(&[("<b>", "b", 4, [0, 0, 1]), ("p", "a", 4, [0, 0, 3]), ("p", "a", 4, [2, 5, 10])]);
    check(&report, "", "gpus", 8.0);
    check(&report, "", "wait_mean", 1_200.0);
    check(&report, "", "used_by_jobs", 36.0);
    check(&report, "", "idle", 44.0);
    check(&report, "idle=fillers", "revenue", 88.0);
    // The buyer misses the first hour after each node becomes idle, because the job ends just after its purchase.
    let leased = report.figures.iter().rfind(|figure| figure.name == "sold").unwrap().value;
    assert!((35.0..=44.0).contains(&leased), "{leased}");
    check(&report, "idle=leases", "revenue", leased);
    let recorded = report.figures.iter().find(|figure| figure.name == "wait_mean").unwrap();
    assert_eq!(recorded.peer_value, Some(3_600.0));

    // As recorded, node a is idle for two hours before the last job, and node b for nine hours.
    for (name, expected) in
        [("held", 43.87), ("earned", 87.67), ("preemptions", 1.0), ("delay_max", 10.0)]
    {
        check(&report, "idle=guests", name, expected);
    }
    assert!(page.contains("<td>Served by guests<td>44<td>99.6%<td>$87.67"), "{page}");

    assert!(page.contains("<td>&lt;b&gt;") && page.contains("&lt;u&gt; GPUs"), "{page}");
    assert!(!page.contains("<script") && !page.contains("<u>") && !page.contains("http"));
}

#[test]
fn a_small_job_that_saves_on_notice_uses_the_node_that_waits_for_a_large_one() {
    // The small job works for the 9 hours in which the large one waits, and for one more afterward.
    let text = "JobID|NodeList|AllocTRES|Submit|Start|End|Timelimit
        1|a|gres/gpu=8,node=1|1700000000|1700000000|1700036000|11:00:00
        2|a,b|gres/gpu=16,node=2|1700001800|1700036000|1700039600|02:00:00
        3|b|gres/gpu=4,node=1|1700003600|1700039600|1700075600|1-00:00:00";
    let accounting = read_accounting(&text.replace("        ", "")).unwrap();
    let (period, cluster) =
        (Period::of(&accounting.runs).unwrap(), Cluster::infer(&accounting.runs).unwrap());
    let report = summary::report(
        &Study::run(&accounting, period, (&cluster, None), SETTINGS, &|_| ()).unwrap(),
    );
    let case = "checkpoint_on_notice";
    check(&report, case, "interruptions", 1.0);
    check(&report, case, "wait_mean_small", 3_600.0 + 330.0);
    check(&report, case, "wait_mean_large", 9.5 * 3_600.0 / 2.0);
    check(&report, case, "work_lost", 100.0 * 330.0 * 4.0 / (136.0 * 3_600.0));
    let small = report.figures.iter().find(|one| one.name == "wait_mean_small").unwrap();
    assert_eq!(small.peer_value.map(|seconds| (seconds / 3_600.0).round()), Some(10.0));
}

#[test]
fn guests_use_the_recorded_nodes_if_the_cluster_has_them() {
    // One job uses one GPU for an hour, and another job uses two GPUs for two hours.
    let check = |[first, second]: [&str; 2], drawing: Option<&str>, whole_node_gpu_hours: u64| {
        let text = format!(
            "JobID|NodeList|AllocTRES|Submit|Start|ElapsedRaw\n1|{first}|gres/gpu=1|1700000000|1700000000|3600\n\
             2|{second}|gres/gpu=2|1700000000|1700000000|7200\n"
        );
        let runs = read_accounting(&text).unwrap().runs;
        let cluster = match drawing {
            Some(text) => Cluster::given(rowen_topology::drawing::parse(text).unwrap()),
            None => Cluster::infer(&runs).unwrap(),
        };
        let mode =
            guest_mode::GuestMode::predict(&runs, Period::of(&runs).unwrap(), &cluster, SETTINGS);
        assert_eq!(mode.guests.whole_node_gpu_ms, whole_node_gpu_hours * HOUR_S * 1_000, "{text}");
    };
    let (uniform, mixed) = (Some("block b: n[1-2] x4"), Some("block b: n1 x4\nblock c: n2 x8"));
    check(["b", "a"], None, 1);
    check(["b", "a"], uniform, 4);
    check(["n2", "n1"], mixed, 8);
    // Otherwise, both jobs are packed onto the first node.
    check(["b", "a"], mixed, 16);
    check(["", "n2"], uniform, 8);
    check(["a", "b[1-2]"], uniform, 8);
}

#[test]
fn the_incomplete_ends_of_an_export_do_not_count_as_idle() {
    let (report, page) = replay(&[
        ("p", "a", 4, [0, 0, 130]),
        ("p", "b", 4, [99, 99, 100]),
        ("p", "b", 4, [99, 100, 130]),
        ("p", "a", 4, [130, 130, 140]),
    ]);
    check(&report, "", "period", (30 * HOUR_S) as f64);
    check(&report, "", "jobs_compared", 1.0);
    check(&report, "", "used_by_jobs", 240.0);
    assert!(!page.contains("Export a longer period"));
}

#[test]
fn a_short_export_is_trimmed_and_causes_a_warning() {
    let jobs = [
        ("p", "a", 4, [0, 0, 54]),
        ("p", "b", 4, [48, 48, 49]),
        ("p", "b", 4, [49, 49, 53]),
        ("p", "b", 4, [53, 53, 54]),
    ];
    for (jobs, complete_hours) in [(&jobs[..], 4), (&jobs[..2], 0)] {
        let (report, page) = replay(jobs);
        check(&report, "", "period_complete", (complete_hours * HOUR_S) as f64);
        assert!(page.contains("Export a longer period"));
    }
}

#[test]
fn held_jobs_start_as_soon_as_gpus_are_free() {
    // Forty tasks start at once. The other forty wait for an hour.
    let (report, _) =
        replay(&[[("p", "a", 1, [0, 0, 1]); 40], [("p", "a", 1, [0, 1, 2]); 40]].concat());
    check(&report, "", "jobs_compared", 80.0);
    check(&report, "", "wait_mean", 1_800.0);
    check(&report, "", "used_by_jobs", 80.0);
}

/// Runs one-GPU jobs that all arrive at once on eight GPUs. Returns the planning cycles and the seconds until the end.
fn drain(jobs: usize, duration_ms: impl Fn(usize) -> u64) -> (u64, u64) {
    let mut world = World::new(uniform_fabric(1, 8), Pace::default());
    world.limit_planning(Limits { quiet_interval_ms: 1_000 * HOUR_S, ..Limits::default() });
    let arrivals = (0..jobs).map(|job| Arrival {
        after_ms: 0,
        group: (0, 0),
        spec: plain(1, Resources { gpus: 1, ..Resources::default() }),
        duration_ms: duration_ms(job),
    });
    Backlog::new(arrivals, 8).submit_until(&mut world, u64::MAX, &mut |world| {
        assert!(world.cluster().queue_len() <= MAX_VISIBLE_JOBS);
    });
    world.run(&|_| {});
    assert_eq!((world.failures(), world.ended().len()), (Vec::new(), jobs));
    (world.cycles(), world.elapsed_ms() / 1_000)
}

#[test]
fn a_backlog_shares_cycles_but_does_not_delay_short_jobs() {
    // Jobs that end within seconds of each other need one cycle, and one more for the jobs that were held.
    let (cycles, _) = drain(40, |job| 1_800_000 + 500 * job as u64);
    assert!(cycles < 30, "{cycles}");
    // Five rounds take 11 s each. An interval of one second for each waiting job would triple that.
    let (_, seconds) = drain(40, |_| 10_000);
    assert_eq!(seconds, 55);
}

#[test]
fn compared_durations_share_a_unit() {
    assert_eq!(numbers::durations([64.0, 125.0]), ["64 s", "125 s"]);
    assert_eq!(numbers::durations([0.0, 600.0]), ["0 min", "10 min"]);
    assert_eq!(numbers::durations([7_200.0, 9_000.0]), ["2.0 h", "2.5 h"]);
    assert_eq!(numbers::durations([300.0, 90_000.0]), ["5 min", "1,500 min"]);
}

#[test]
fn a_replay_applies_the_imported_limits_by_the_real_calendar() {
    use rowen_state::{
        model::{LimitKind, LimitPeriod},
        scheduler::limits::{Limit, QueueLimits},
    };
    // All jobs arrive ten hours before April 2027. Each runs for one hour, and has a time limit of two.
    let mut text =
        "JobID|Account|User|Partition|NodeList|AllocTRES|Submit|Start|ElapsedRaw|TimelimitRaw\n"
            .to_owned();
    for (id, (account, gpus)) in
        [("a", 1), ("a", 1), ("a", 4), ("b", 1), ("b", 1)].into_iter().enumerate()
    {
        text += &format!(
            "{id}|{account}|ann|gpu|n1|gres/gpu={gpus},node=1|1806501600|1806501600|3600|120\n"
        );
    }
    let accounting = read_accounting(&text).unwrap();
    let each_user = [(LimitKind::Running, 1.into()), (LimitKind::JobGpus, 2.into())].into();
    let total =
        [(LimitKind::Budget, Limit { most: Some(2 * HOUR_S * 1_000), period: LimitPeriod::Month })]
            .into();
    let queue = |name: &str, limits| rowen_spec::SiteQueue {
        name: name.into(),
        limits,
        ..Default::default()
    };
    let account = queue("b", QueueLimits { total, ..Default::default() });
    let limits = limits::SiteLimits::of(&[
        queue("gpu", QueueLimits { each_user, ..Default::default() }),
        queue("accounts", QueueLimits::default()),
        rowen_spec::SiteQueue {
            parent: Some("accounts".into()),
            tenant: Some("b".into()),
            ..account
        },
    ]);
    let (period, cluster) =
        (Period::of(&accounting.runs).unwrap(), Cluster::infer(&accounting.runs).unwrap());
    let study =
        Study::run(&accounting, period, (&cluster, Some(&limits)), SETTINGS, &|_| ()).unwrap();
    let hours: Vec<_> =
        study.alone.waits_ms.iter().map(|ms| ms.map(|ms| ms / 1_000 / HOUR_S)).collect();
    assert_eq!(hours, [Some(0), Some(1), None, Some(0), Some(10)]);
    assert_eq!((study.over_limits, study.failures()), (Some(1), Vec::new()));
}
