//! Tests replays of exports that are small enough to calculate by hand.

use super::*;

const HOUR_S: u64 = 3_600;
const SETTINGS: Settings =
    Settings { filler_price_micros: 2_000_000, lease_price_micros: 1_000_000, warm_up_ms: 0 };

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
    let study = Study::run(&accounting, period, &cluster, SETTINGS, &|_| {}).unwrap();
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

    assert!(page.contains("<td>&lt;b&gt;") && page.contains("&lt;u&gt; GPUs"), "{page}");
    assert!(!page.contains("<script") && !page.contains("<u>") && !page.contains("http"));
}

#[test]
fn the_incomplete_ends_of_an_export_do_not_count_as_idle() {
    let (report, _) = replay(&[
        ("p", "a", 4, [0, 0, 130]),
        ("p", "b", 4, [99, 99, 100]),
        ("p", "b", 4, [99, 100, 130]),
        ("p", "a", 4, [130, 130, 140]),
    ]);
    check(&report, "", "period", (30 * HOUR_S) as f64);
    check(&report, "", "jobs_compared", 1.0);
    check(&report, "", "used_by_jobs", 240.0);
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
