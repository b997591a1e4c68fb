//! Tests gang placement in small fabrics, with Rowen's planner and with other schedulers' rules.

use rowen_experiment::Report;
use rowen_lab::sim::{read_jobs, run_spans};
use rowen_topology::drawing;

fn play(csv: &str, load_percent: u32) -> Report {
    let trace = read_jobs(&format!("job_id,submission_time,duration,num_gpu\n{csv}"), None);
    let fabric = drawing::parse(FABRIC).expect("a drawing");
    let report =
        run_spans(&trace.expect("a trace"), fabric, load_percent, &|_| {}).expect("a fabric");
    assert_eq!(report.failures, Some(Vec::new()));
    report
}

fn value(report: &Report, policy: &str, name: &str) -> f64 {
    let case = format!("policy={policy}");
    let figure = report.figures.iter().find(|one| one.name == name && one.case == case);
    figure.expect("every policy has its figures").value
}

const FABRIC: &str = "
    pod p0
    block b0: node[1-2] x8
    block b1: node[3-6] x8
    pod p1
    block b2: node[7-10] x8
";

/// Alone, a gang gets the tightest domain that holds it from all three.
#[test]
fn who_is_alone_stands_together() {
    let report = play("a,0,100,16\nb,1000,100,32\nc,2000,100,48\n", 10);
    for policy in ["rowen", "slurm", "kueue"] {
        for span in ["span_leafs", "span_spines"] {
            assert_eq!(value(&report, policy, span), 1.0, "{policy} {span}: {}", report.json());
        }
    }
    assert_eq!(value(&report, "slurm", "starts_later_mean"), 0.0);
}

/// What cannot stand together touches as many leafs as it must, and that is what counts as one.
#[test]
fn a_gang_of_everything_is_no_wider_than_it_must_be() {
    let report = play("a,0,100,80\n", 10);
    for policy in ["rowen", "slurm", "kueue"] {
        assert_eq!(value(&report, policy, "span_leafs"), 1.0, "{policy}");
    }
}

#[test]
fn gangs_of_a_busy_fabric_are_wider_than_alone() {
    let rows =
        (0..400u32).map(|n| format!("j{n},{},{},{}\n", n * 60, 600 + n * 37 % 900, 8 << (n % 4)));
    let report = play(&rows.collect::<String>(), 100);
    for policy in ["rowen", "slurm", "kueue"] {
        let span = value(&report, policy, "span_leafs");
        assert!(span > 1.0 && span < 2.0, "{policy}: {span}");
    }
}
