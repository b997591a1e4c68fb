//! Tests how much idle GPU time fillers use for serving, on demand traces small enough to verify by hand.

use rowen_experiment::Report;
use rowen_lab::sim::{Demand, Kind, Requests, Story, run_harvest, run_story};

fn play(gpus: u32, busy: Vec<u32>, warm_up_s: u64, settle_s: u64) -> Report {
    let demand = Demand { name: "vc".into(), gpus, busy };
    let (warm_up_ms, settle_ms) = (warm_up_s * 1_000, settle_s * 1_000);
    let kind = Kind { warm_up_ms, settle_ms, notice_ms: 30_000, sizes: &[1] };
    let report = run_harvest(&[demand], &[kind], &[], &|_| {});
    assert_eq!(report.failures, Some(Vec::new()));
    report
}

fn figure(report: &Report, name: &str) -> (f64, Option<f64>) {
    let found = report.figures.iter().find(|figure| figure.name == name);
    found.map(|figure| (figure.value, figure.peer_value)).expect("the first is Rowen's own")
}

/// Four GPUs idle for ten hours, warm after ten minutes: a sixtieth is lost.
#[test]
fn what_nobody_wants_is_served_but_for_the_warm_up() {
    let report = play(4, vec![0; 600], 600, 0);
    let (harvested, best) = figure(&report, "harvested");
    assert!((98.0..98.4).contains(&harvested), "{}", report.json());
    assert!((best.unwrap() - 98.333).abs() < 0.001);
    assert_eq!(figure(&report, "evictions").0, 0.0);
}

/// One GPU is wanted for five minutes of every ten. The planner sends the same instance away each time, the one
/// that lost least, and seven others serve on; who takes the first GPU there is disturbs them all.
#[test]
fn a_job_takes_the_gpu_whose_filler_loses_least() {
    let busy = (0..1_200).map(|minute| u32::from(minute % 10 >= 5)).collect();
    let report = play(8, busy, 600, 0);
    let (harvested, best) = figure(&report, "harvested");
    assert!(harvested > best.unwrap() - 1.0, "{}", report.json());
    let (delay_s, alone) = figure(&report, "start_delay_p99");
    assert!(delay_s <= 30.0 && alone == Some(0.01), "{}", report.json());
}

/// GPUs that are wanted again within minutes are left idle, so no instance is evicted any more.
#[test]
fn gpus_that_settle_first_are_not_taken_back() {
    let busy: Vec<u32> = (0..1_200).map(|minute| u32::from(minute % 10 >= 5)).collect();
    let (hasty, patient) = (play(8, busy.clone(), 600, 0), play(8, busy, 600, 360));
    let evictions = |report| figure(report, "evictions").0;
    assert!(evictions(&hasty) > 0.5, "{}", hasty.json());
    assert!(evictions(&patient) < 0.01, "{}", patient.json());
    let lost = figure(&hasty, "harvested").0 - figure(&patient, "harvested").0;
    assert!(lost.abs() < 1.0, "six minutes of twenty hours: {}", patient.json());
}

/// 512 GPUs for five days: one node fails once, and is gone for an hour.
#[test]
fn a_node_that_fails_is_missed_while_it_is_gone() {
    let report = play(512, vec![0; 120 * 60], 60, 0);
    let (harvested, best) = figure(&report, "harvested");
    let lost_gpu_h = (best.unwrap() - harvested) * 512.0 * 120.0 / 100.0;
    assert!((8.0..9.5).contains(&lost_gpu_h), "{lost_gpu_h}: {}", report.json());
}

/// Two weeks of 256 GPUs: the run begins on the second, and what it leaves is sold.
#[test]
fn a_fleet_is_full_between_its_runs_and_no_run_waits() {
    let report = run_story(Story { nodes: 32, weeks: 2 }, &|_| {});
    assert!(report.ok && report.figures.iter().all(|figure| figure.ok), "{}", report.json());
    let of_cut = |when: &str, name: &str| {
        let mut own =
            report.figures.iter().filter(|figure| figure.case == format!("power cut {when}"));
        own.find(|figure| figure.name == name).unwrap().value
    };
    assert!(
        of_cut("between runs", "lost_revenue") > 0.0
            && of_cut("during a run", "lost_revenue") == 0.0
    );
    assert!((of_cut("during a run", "above_limit_mean") - 64.0).abs() < 0.01);
    assert!(of_cut("between runs", "above_limit_mean") < 0.1);
    let in_use = |case| {
        let mut own = report.figures.iter().filter(|figure| figure.case == case);
        own.find(|figure| figure.name == "utilisation_between_runs").unwrap().value
    };
    assert!((30.0..50.0).contains(&in_use("without")), "{}", report.json());
    assert!(in_use("with") > 97.0, "{}", report.json());
    assert_eq!(figure(&report, "reserved_start_delay"), (0.01, Some(0.01)), "to plan it");
}

/// Requests arrive in one hour of every four, so a filler that keeps no warm instances releases its GPUs in the
/// other three. Training
/// takes half of the GPUs during the last of three such hours, which limits the load.
#[test]
fn autoscaling_follows_the_requests() {
    let busy = (0..720).map(|minute| if minute < 480 { 0 } else { 8 }).collect();
    let demand = Demand { name: "vc".into(), gpus: 16, busy };
    // Capacity is sampled once a minute, so a warm-up of a full minute would count as two.
    let kind = Kind { warm_up_ms: 59_000, settle_ms: 0, notice_ms: 30_000, sizes: &[1] };
    let tokens = (0..240).map(|minute| u64::from((60..120).contains(&minute))).collect();
    let requests = Requests { name: "r".into(), tokens };
    let report = run_harvest(&[demand], &[kind], &[requests], &|_| {});
    assert_eq!(report.failures, Some(Vec::new()));
    assert_eq!(figure(&report, "load_served_soon"), (15.0, Some(25.0)));
    let used = figure(&report, "cold_harvested").0;
    assert!((15.0..25.0).contains(&used), "{used}");
    // The filler wakes from zero for each hour, in time for the requests that wait for it.
    let soon = figure(&report, "cold_served_soon").0;
    assert!(soon >= 99.0, "{soon}");
}

/// Requests arrive in ten minutes of each hour, which is only two warm-ups. Training takes a quarter of the GPUs in every
/// third hour.
#[test]
fn warm_instances_serve_bursts_like_a_filler_without_autoscaling() {
    let busy = (0..6_000).map(|minute| if minute / 60 % 3 == 2 { 4 } else { 0 }).collect();
    let demand = Demand { name: "vc".into(), gpus: 16, busy };
    let kind = Kind { warm_up_ms: 300_000, settle_ms: 0, notice_ms: 30_000, sizes: &[1] };
    let tokens = (0..60).map(|minute| u64::from((30..40).contains(&minute))).collect();
    let requests = Requests { name: "r".into(), tokens };
    let report = run_harvest(&[demand], &[kind], &[requests], &|_| {});
    assert_eq!(report.failures, Some(Vec::new()));
    let (warm, fixed) = figure(&report, "autoscaled_served_soon");
    assert!(warm >= fixed.unwrap() - 1.0, "{}", report.json());
    assert!(figure(&report, "cold_served_soon").0 < 80.0, "{}", report.json());
    for name in ["autoscaled_delay_mean", "autoscaled_delay_max"] {
        let (warm, fixed) = figure(&report, name);
        assert!(warm <= fixed.unwrap(), "{}", report.json());
    }
}

#[test]
fn small_instances_use_what_instances_on_two_nodes_leave() {
    let busy = [3, 20, 9].into_iter().flat_map(|gpus| [gpus; 200]).collect();
    let kind = Kind { warm_up_ms: 60_000, settle_ms: 0, notice_ms: 30_000, sizes: &[1, 8, 16] };
    let report =
        run_harvest(&[Demand { name: "vc".into(), gpus: 48, busy }], &[kind], &[], &|_| {});
    let [served, wide, delay_s] = ["harvested", "on_several_nodes", "start_delay_added_max"]
        .map(|name| figure(&report, name).0);
    assert!(served > 95.0 && wide > 50.0 && delay_s <= 30.0, "{}", report.json());
    assert_eq!(report.failures, Some(Vec::new()));
}

/// Two nodes have 9 and then 2 busy GPUs, for an hour each, which leaves 21 GPU-hours idle. Only the ideal packing frees
/// a node, for an hour less the start delay and the warm-up. Best fit also frees a node if 2 GPUs are busy throughout.
#[test]
fn guests_serve_only_on_whole_idle_nodes() {
    let check = |busy: Vec<u32>, expected: [f64; 3]| {
        let all = play(16, busy, 300, 0).figures.into_iter();
        let own = all.filter(|one| one.case.contains("guests") && one.name == "harvested");
        assert_eq!(Vec::from_iter(own.map(|one| (one.value * 10.0).round() / 10.0)), expected);
    };
    check([[9; 60], [2; 60]].concat(), [34.6, 0.0, 0.0]);
    check(vec![2; 60], [51.9, 51.9, 0.0]);
}
