//! Tests the workload inflation protocol on clusters small enough for the results to be predictable.

use rowen_experiment::Report;
use rowen_lab::sim::{FragPolicy, Openb, read_openb, run_frag};

const PODS: &str = "cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec\n";

fn openb(nodes: &str, pods: &str) -> Openb {
    let nodes = format!("sn,cpu_milli,memory_mib,gpu,model\n{nodes}");
    read_openb(&nodes, &format!("{PODS}{pods}")).expect("the files of a test")
}

fn unallocated(report: &Report, policy: FragPolicy, arrived: u32) -> f64 {
    figure(report, "unallocated_pct", policy, arrived)
}

fn figure(report: &Report, name: &str, policy: FragPolicy, arrived: u32) -> f64 {
    let case = format!("policy={policy} arrived={arrived} ");
    let figure =
        report.figures.iter().find(|figure| figure.name == name && figure.case.starts_with(&case));
    figure.expect("every policy has its figures").value
}

/// Eight GPUs, with cores for half of them: every policy leaves four.
#[test]
fn gpus_without_cores_are_left_by_all() {
    let openb = openb("a,4000,100,4,T4\nb,4000,100,4,T4\n", "2000,1,1,1000,\n");
    let report = run_frag(&openb, &FragPolicy::ALL, 2, &|_| {});
    for policy in FragPolicy::ALL {
        for arrived in [100, 130] {
            assert_eq!(unallocated(&report, policy, arrived), 50.0, "{policy} {arrived}");
        }
    }
    assert!(report.ok, "{:?}", report.failures);
}

/// Jobs that want a model get no other, and jobs that want none leave them room.
#[test]
fn models_are_kept() {
    let nodes = "a,64000,1000,8,T4\nb,64000,1000,8,A10\n";
    let openb = openb(nodes, "1000,1,1,1000,\n1000,1,1,1000,H100\n");
    let report = run_frag(&openb, &[FragPolicy::Rowen, FragPolicy::Random], 3, &|_| {});
    for policy in [FragPolicy::Rowen, FragPolicy::Random] {
        assert!(unallocated(&report, policy, 100) > 0.0, "{policy}: no node has an H100");
    }
}

/// The only node has room for one job without GPUs. Rowen drops those that arrive while it keeps all cores for the idle GPU,
/// and places one that arrives after the GPU has its job.
#[test]
fn a_job_without_gpus_is_tried_once_by_every_policy() {
    let pods = "1000,1,1,1000,\n".to_owned() + &"3000,1,0,0,\n".repeat(199);
    let report = run_frag(&openb("a,4000,100,1,T4\n", &pods), &FragPolicy::ALL, 1, &|_| {});
    for policy in FragPolicy::ALL {
        let placed = [100, 130].map(|arrived| figure(&report, "cpu_pods_placed", policy, arrived));
        let early = if policy == FragPolicy::Rowen { 0.0 } else { 1.0 };
        assert_eq!(placed, [early, 1.0], "{policy}");
    }
}

/// Shares that fill GPUs only in pairs, beside jobs that want many cores and jobs that want no GPU.
fn mixed() -> Openb {
    let nodes = "a,96000,9000,8,G2\n".repeat(24) + &"b,96000,9000,2,T4\n".repeat(12);
    let jobs = "3000,9,1,650,\n".repeat(6)
        + &"4000,9,1,350,\n".repeat(4)
        + &"8000,9,1,500,\n".repeat(4)
        + &"14000,9,1,1000,\n".repeat(6)
        + &"12000,9,0,0,\n".repeat(2);
    openb(&nodes, &jobs)
}

#[test]
fn rowen_leaves_least() {
    let report = run_frag(&mixed(), &FragPolicy::ALL, 4, &|_| {});
    for arrived in [100, 130] {
        let rowen = unallocated(&report, FragPolicy::Rowen, arrived);
        for other in FragPolicy::ALL.into_iter().skip(1) {
            let other_pct = unallocated(&report, other, arrived);
            assert!(rowen < other_pct, "{other} at {arrived}: {other_pct} against {rowen}");
        }
    }
}

#[test]
fn the_same_run_gives_the_same_report() {
    let policies = [FragPolicy::Rowen, FragPolicy::Fgd, FragPolicy::Random];
    let play = || run_frag(&mixed(), &policies, 2, &|_| {}).json();
    assert_eq!(play(), play());
}
