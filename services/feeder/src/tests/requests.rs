//! Tests of the jobs that the feeder submits, and of its response to their failures.

use rowen_api::v1::{GuestDemand, GuestNode, Guests};

use super::{NOW_S, args, checked, guest, running, site, waiting};
use crate::{
    Config,
    jobs::{Jobs, Round},
    snapshot::{Job, Snapshot, parse_reservations},
    waits::Waits,
};

const IDLE: [&str; 3] = ["n1 h100:8 idle", "n2 h100:8 idle", "n3 h100:8 idle"];

/// Workers, their GPUs, and their model.
fn wanting(all: &[(u32, u32, &str)]) -> Guests {
    let one = |&(workers, gpus, model): &(u32, u32, &str)| GuestDemand {
        filler: "chat".into(),
        workers,
        gpu_milli: gpus * 1_000,
        gpu_model: model.into(),
        stay_ms: 60_000,
        ..Default::default()
    };
    Guests { demand: all.iter().map(one).collect(), ..Default::default() }
}

fn round_with(
    jobs: &mut Jobs,
    site: &Snapshot,
    guests: &Guests,
    (args, limit): (&Config, &str),
    now_s: u64,
) -> Round {
    let partition =
        checked(&[("science||normal||", &format!("science||normal||{limit}"))], args).unwrap();
    for (job, _) in jobs.take_ended(&site.own).into_iter().filter(|(_, has_failed)| *has_failed) {
        jobs.fail(job.node(), job.state.clone(), now_s * 1_000);
    }
    jobs.see(guests, now_s * 1_000);
    let mut way = Waits::default().observe(site, &partition, 30);
    jobs.plan((site, &mut way), guests, (&partition, args), now_s * 1_000)
}

fn round(jobs: &mut Jobs, site: &Snapshot, guests: &Guests, now_s: u64) -> Round {
    round_with(jobs, site, guests, (&args(), ""), now_s)
}

fn nodes(round: &Round) -> String {
    Vec::from_iter(round.submit.iter().map(|request| &*request.node)).join(" ")
}

fn chosen(site: &Snapshot, all: &[(u32, u32, &str)]) -> String {
    nodes(&round(&mut Jobs::default(), site, &wanting(all), 0))
}

fn pending(id: u32, node: &str, reason: &str) -> Job {
    Job {
        state: "PENDING".into(),
        reason: reason.into(),
        nodes: Vec::new(),
        required_nodes: vec![node.into()],
        ..guest(id, node)
    }
}

#[test]
fn each_filler_gets_the_smallest_node_with_its_model() {
    let all = [
        "n1 a100:8 idle",
        "n2 nvidia_h100_80gb_hbm3:8 idle",
        "n3 h100:4 idle",
        "n4 a10:2 idle",
        "n5 rtx4090:2 idle",
    ];
    let site = site(&all, Vec::new());
    assert_eq!(chosen(&site, &[(1, 1, "")]), "n4");
    assert_eq!(chosen(&site, &[(1, 1, "H100")]), "n3");
    assert_eq!(chosen(&site, &[(3, 2, "H100")]), "n3 n2");
    assert_eq!(chosen(&site, &[(9, 1, "A10"), (1, 1, "RTX-4090")]), "n4 n5");
    assert_eq!(chosen(&site, &[(1, 1, ""), (1, 2, "A100")]), "n1", "both fit on one node");
    let misfit = round(&mut Jobs::default(), &site, &wanting(&[(1, 1, "B200"), (1, 9, "")]), 0);
    assert_eq!((misfit.submit.len(), misfit.problems.len()), (0, 2));
}

#[test]
fn a_guest_has_its_share_of_a_node_with_two_models_within_the_partitions_limits() {
    let (site, guests) = (site(&["n1 t4:1,gpu:h100:3 idle"], Vec::new()), wanting(&[(1, 2, "")]));
    let size = |edits: &[(&str, &str)]| {
        let partition = checked(edits, &args()).unwrap();
        let request = &Jobs::default()
            .plan((&site, &mut Default::default()), &guests, (&partition, &args()), 0)
            .submit[0];
        (request.size.gpus, request.size.cpus, request.size.memory_mib, request.is_whole_node)
    };
    assert_eq!(size(&[]), (3, 48, 750, false));
    assert_eq!(
        size(&[("GraceTime=10", "GraceTime=10 MaxCPUsPerNode=8 MaxMemPerCPU=50")]),
        (3, 8, 400, false)
    );
}

#[test]
fn the_model_of_a_node_without_a_type_is_learned_from_a_visit() {
    let (mut jobs, mut guests) = (Jobs::default(), wanting(&[(1, 1, "H100")]));
    let untyped = ["n1 8 idle", "n2 8 idle"];
    assert_eq!(nodes(&round(&mut jobs, &site(&untyped, Vec::new()), &guests, 0)), "n1");
    guests.nodes.push(GuestNode {
        job: "1".into(),
        stage: "open".into(),
        gpu_model: "A100".into(),
        ..Default::default()
    });
    let second = round(&mut jobs, &site(&untyped, vec![guest(1, "n1")]), &guests, 1);
    assert_eq!((&*nodes(&second), &*second.cancel.concat()), ("n2", "1"));
}

#[test]
fn guests_use_only_nodes_that_nothing_else_wants() {
    let all = [
        "n1 h100:8 idle+powered_down",
        "n2 h100:8 idle+drain",
        "n3 h100:8 mixed",
        "n4 h100:8 idle",
        "n5 h100:8 idle",
        "n6 h100:8 idle",
    ];
    let job = Job { required_nodes: vec!["n4".into()], ..waiting(2, 8, "None") };
    let preempted = Job { state: "COMPLETED".into(), preempt_s: Some(NOW_S - 9), ..guest(3, "n5") };
    let (site, guests) =
        (site(&all, vec![running(1, 1, "n3"), job, preempted]), wanting(&[(9, 8, "")]));
    let check =
        |args, limit| nodes(&round_with(&mut Jobs::default(), &site, &guests, (&args, limit), 0));
    assert_eq!(check(args(), ""), "n6");
    assert_eq!(check(Config { wake_nodes: true, ..args() }, ""), "n6 n1");
    assert_eq!(
        check(Config { wake_nodes: true, sbatch: vec!["-x".into(), "n6".into()], ..args() }, ""),
        "n1"
    );
    assert_eq!(check(args(), "gres/gpu=16"), "", "the two jobs leave seven GPUs of the limit");
}

#[test]
fn the_time_limit_ends_before_a_maintenance() {
    let mut site = site(&IDLE, Vec::new());
    site.reservations = parse_reservations(
        "ReservationName=a StartTime=1130 EndTime=9000 Nodes=n1\nReservationName=b StartTime=2860 EndTime=9000 Nodes=n2",
    );
    let round = round(&mut Jobs::default(), &site, &wanting(&[(3, 8, "")]), 0);
    assert_eq!(
        Vec::from_iter(round.submit.iter().map(|one| (&*one.node, one.minutes))),
        [("n3", 120), ("n2", 30)]
    );
}

#[test]
fn pending_jobs_follow_the_demand() {
    let check = |workers, jobs: Vec<Job>, expect: (&str, &str, usize)| {
        let round =
            round(&mut Jobs::default(), &site(&IDLE, jobs), &wanting(&[(workers, 1, "")]), 0);
        assert_eq!((&*nodes(&round), &*round.cancel.join(" "), round.problems.len()), expect);
    };
    check(9, vec![], ("n1 n2", "", 0));
    check(9, vec![guest(7, "n1")], ("n2", "", 0));
    check(1, vec![pending(10, "n2", "Priority"), pending(9, "n1", "Resources")], ("", "10", 0));
    check(
        1,
        vec![pending(
            9,
            "n1",
            "Nodes required for job are reserved for jobs in higher priority partitions",
        )],
        ("", "", 0),
    );
    check(1, vec![pending(9, "n1", "JobHeldAdmin")], ("", "", 1));
    check(1, vec![pending(9, "n1", "AssocGrpBillingMinutes")], ("", "", 1));
    check(1, vec![pending(9, "n1", "Resources"), running(8, 1, "n1")], ("n2", "9", 0));
    check(1, vec![Job { eligible_s: Some(1), ..pending(9, "n1", "Priority") }], ("n2", "9", 0));
}

#[test]
fn failures_cause_a_backoff_until_a_guest_serves_but_preemptions_do_not() {
    let (mut jobs, mut guests) = (Jobs::default(), wanting(&[(2, 8, "")]));
    for (id, state) in (1..).zip(["PREEMPTED"; 5].into_iter().chain(["FAILED"; 3])) {
        jobs.submitted(&id.to_string());
        let site = site(&IDLE, vec![Job { state: state.into(), ..guest(id, "n1") }]);
        assert_eq!(
            round(&mut jobs, &site, &guests, id.into()).submit.len(),
            if id < 8 { 2 } else { 0 }
        );
    }
    let trial = round(&mut jobs, &site(&IDLE, Vec::new()), &guests, 38);
    assert_eq!((&*nodes(&trial), trial.problems.len()), ("n2", 1));
    jobs.submitted("9");
    guests.nodes.push(GuestNode { job: "9".into(), instances: 1, ready: 1, ..Default::default() });
    let healed = round(&mut jobs, &site(&IDLE, vec![guest(9, "n2")]), &guests, 70);
    assert_eq!((&*nodes(&healed), healed.problems.len()), ("n3 n1", 0));
}

#[test]
fn a_cordoned_guest_is_replaced_on_another_node() {
    let (mut jobs, mut guests) = (Jobs::default(), wanting(&[(1, 8, "")]));
    guests.nodes.push(GuestNode {
        job: "9".into(),
        stage: "cordoned".into(),
        ..Default::default()
    });
    assert_eq!(nodes(&round(&mut jobs, &site(&IDLE, vec![guest(9, "n1")]), &guests, 0)), "n2");
    assert_eq!(nodes(&round(&mut jobs, &site(&IDLE, Vec::new()), &guests, 1)), "n2");
}
