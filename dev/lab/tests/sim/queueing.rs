//! Tests the baseline policies on traces small enough to verify by hand, and Rowen's policy on the production core.

use rowen_experiment::Report;
use rowen_lab::sim::{Policy, Stage, TraceJob, compare, read_jobs, read_published};

/// One node of eight GPUs, where a preemption costs nothing.
const SMALL: Stage = Stage { nodes: 1, gpus: 8, preemption_ms: 0 };

fn play(csv: &str, stage: Stage, policy: &str) -> Report {
    let policy: Policy = policy.parse().expect("a policy");
    let report = compare(&trace(csv), stage, &[policy], &[], &|_| {}).expect("a stage");
    assert_eq!(report.failures, Some(Vec::new()));
    report
}

/// `submitted duration gpus`, in seconds.
fn trace(text: &str) -> Vec<TraceJob> {
    let rows = text.lines().map(|line| line.trim().replace(' ', ",")).collect::<Vec<_>>();
    let csv = format!("submission_time,duration,num_gpu,job_id\n{}", rows.join("\n"));
    read_jobs(&csv, None).expect("the trace of a test")
}

/// The mean completion time of each policy.
fn check(text: &str, wanted: &[(&str, f64)]) {
    for (policy, mean_s) in wanted {
        let report = play(text, SMALL, policy);
        assert_eq!(report.value("jct_mean_s"), Some(*mean_s), "{policy}: {}", report.json());
    }
}

/// A long gang at 0; at 100 s one that needs less time, but more of it than the first has had.
#[test]
fn who_needs_least_goes_first() {
    let text = "0 7200 8\n100 3600 8";
    // First 7200 and 10,700; or 10,800 and 3,600.
    check(text, &[("fifo", 8_950.0), ("srtf", 7_200.0), ("srsf", 7_200.0), ("rowen", 7_200.0)]);
}

/// The second runs longer, but on two GPUs: it takes less of the cluster, and the first waits.
#[test]
fn time_is_not_service() {
    let text = "0 3600 8\n0 4800 2";
    check(text, &[("srtf", 6_000.0), ("srsf", 6_600.0), ("rowen", 6_600.0)]);
}

#[test]
fn what_a_preemption_costs_is_paid() {
    let text = "0 7200 8\n3000 600 8";
    let dear = Stage { preemption_ms: 60_000, ..SMALL };
    for policy in ["srsf", "rowen"] {
        let report = play(text, dear, policy);
        assert_eq!(report.value("preemptions"), Some(1.0), "{policy}");
        assert_eq!(report.value("makespan_s"), Some(7_860.0), "{policy}: {}", report.json());
    }
}

#[test]
fn the_more_is_known_the_sooner_jobs_end_and_never_before_the_bound() {
    let mut text = String::new();
    for n in 0..120u64 {
        // From minutes to days, 1 to 16 GPUs.
        let seconds = 60 << (n * n % 11);
        text += &format!("{} {seconds} {}\n", n * 600, 1 << (n * 7 % 5));
    }
    let stage = Stage { nodes: 2, ..SMALL };
    let mean = |policy| play(&text, stage, policy).value("jct_mean_s").expect("a figure");
    assert!(mean("rowen") < mean("rowen-unaware"));
    assert!(mean("rowen-unaware") < mean("tiresias-l"));
    assert!(mean("tiresias-l") < mean("fifo"));
    let report = compare(&trace(&text), stage, &[], &[], &|_| {}).expect("a stage");
    let bound = report.value("jct_mean_s").expect("a figure");
    assert!(bound > 0.0 && bound < mean("rowen"));
}

#[test]
fn published_results_stand_beside_and_say_who_shares_gpus() {
    let csv = "policy,metric,a\nSRSF,JCT_s,71\nSRSF,99JCT_s,72\nSRSF,Makespan_s,73\nMuri_S,JCT_s,74\n\
               Muri_S,99JCT_s,75\nMuri_S,Makespan_s,76\n";
    let published = read_published(csv, "a").expect("results");
    let report = compare(&trace("0 60 8"), SMALL, &[], &published, &|_| {}).expect("a stage");
    let case = |value| report.figures.iter().find(|figure| figure.value == value);
    assert_eq!(case(71.0).map(|figure| figure.case.as_str()), Some("published=srsf"));
    let shares = case(74.0).map(|figure| figure.case.as_str());
    assert_eq!(shares, Some("published=muri-s shares_gpus=yes"));
}

#[test]
fn an_unknown_policy_is_refused() {
    let error = "lottery".parse::<Policy>().unwrap_err().to_string();
    let names = "rowen, rowen-unaware, srtf, srsf, tiresias-l, themis, fifo";
    assert_eq!(error, format!("unknown policy \"lottery\"; choose from {names}"));
}
