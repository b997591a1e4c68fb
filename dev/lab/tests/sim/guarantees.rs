//! Tests the comparison of virtual clusters with private clusters.

use rowen_experiment::Report;
use rowen_lab::sim::{VirtualCluster, read_jobs, run_guarantees};

fn value(report: &Report, case: &str, name: &str) -> f64 {
    let figure = report.figures.iter().find(|one| one.name == name && one.case == case);
    figure.expect("every promise has its figures").value
}

/// Jobs of one GPU to two nodes, in bursts.
fn cluster(name: &str, seed: u64) -> VirtualCluster {
    let mut csv = String::from("job_id,submission_time,duration,num_gpu\n");
    for n in 0..150u64 {
        let draw = (n * 2_654_435_761 + seed * 40_503) >> 7;
        let gpus = [1, 2, 4, 8, 8, 16][(draw % 6) as usize];
        csv += &format!("{n},{},{},{gpus}\n", n / 5 * 1_800, 300 + draw % 7_000);
    }
    VirtualCluster { name: name.into(), jobs: read_jobs(&csv, None).expect("a trace") }
}

#[test]
fn nobody_waits_longer_for_whole_nodes_than_alone() {
    let clusters = [cluster("vc-a", 1), cluster("vc-b", 2), cluster("vc-c", 3)];
    let report = run_guarantees(&clusters, 90, &|_| {});
    assert!(report.ok, "{:?}", report.failures);
    assert!(value(&report, "guarantee=nodes borrowing=no", "delay_mean") > 0.0, "they are busy");
    assert_eq!(
        value(&report, "guarantee=nodes borrowing=no", "wait_longer"),
        0.0,
        "{}",
        report.json()
    );
    // So many GPUs anywhere are worth less.
    assert!(
        value(&report, "guarantee=gpus borrowing=no", "wait_longer") > 0.0,
        "{}",
        report.json()
    );
}
