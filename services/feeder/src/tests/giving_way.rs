//! Tests of which guests give way to the site, and of the waits that are reported.

use super::{NOW_S, args, checked, guest, running, site, waiting};
use crate::{
    partition::Partition,
    snapshot::{Job, Snapshot, parse_reservations},
    waits::Waits,
};

const NODES: [&str; 4] =
    ["n1 h100:8 mixed", "n2 h100:8 mixed", "n3 a100:8 mixed", "n4 h100:8 mixed"];

/// Guests 1 to 3 are on n1 to n3, and a job has all GPUs of n4.
fn busy(jobs: impl IntoIterator<Item = Job>) -> Snapshot {
    let running = [guest(1, "n1"), guest(2, "n2"), guest(3, "n3"), running(4, 8, "n4")];
    site(&NODES, running.into_iter().chain(jobs).collect())
}

fn partition(gpus: &str) -> Partition {
    checked(&[("science||normal||", &format!("science||normal||{gpus}"))], &args()).unwrap()
}

fn withdrawn(site: &Snapshot, limit: &str) -> String {
    Vec::from_iter(Waits::default().observe(site, &partition(limit), 30).withdraw.into_keys())
        .join(" ")
}

fn components(reason: &str, eligible_s: u64) -> [Job; 2] {
    [10, 11].map(|id| Job {
        group: "10".into(),
        is_heterogeneous: true,
        eligible_s: Some(eligible_s),
        ..waiting(id, 1, reason)
    })
}

#[test]
fn guests_leave_the_nodes_on_which_a_job_could_start() {
    let check = |jobs: &[Job], expect: &str| {
        assert_eq!(withdrawn(&busy(jobs.to_vec()), ""), expect, "{jobs:?}")
    };
    let job = waiting(10, 8, "Resources");
    check(&components("Resources", NOW_S), "1 2");
    check(&components("BeginTime", NOW_S + 120), "1 2");
    check(&[Job { copies: (100, u64::MAX), ..job.clone() }], "1 2 3");
    check(&[Job { copies: (100, 2), ..job.clone() }], "1 2");
    check(&[Job { copies: (5, 5), ..waiting(10, 2, "Resources") }], "1 2");
    check(&[Job { gpu_type: "a100".into(), ..job.clone() }], "3");
    check(&[Job { required_nodes: vec!["n2".into()], ..job.clone() }], "2");
    check(&[Job { partitions: vec!["guest".into()], start_s: Some(9_000), ..job }], "1");
}

#[test]
fn a_job_that_waits_for_something_else_stops_no_guest() {
    let job = waiting(10, 8, "Resources");
    let others = [
        "JobHeldUser",
        "Dependency",
        "BeginTime",
        "Licenses",
        "AssocGrpGRES",
        "ReqNodeNotAvail, Reserved for maintenance",
    ];
    let jobs = others.map(|reason| waiting(10, 8, reason)).into_iter().chain([
        waiting(10, 0, "Priority"),
        Job { node_count: 4, ..job.clone() },
        Job { start_s: Some(9_000), ..job.clone() },
        Job { last_field: "roce".into(), ..job.clone() },
        Job { required_nodes: vec!["n4".into()], ..job.clone() },
        Job { partitions: vec!["cpu".into()], ..job },
    ]);
    jobs.for_each(|job| assert_eq!(withdrawn(&busy([job.clone()]), ""), "", "{job:?}"));
    assert_eq!(withdrawn(&busy(components("BeginTime", NOW_S + 3_600)), ""), "");
}

#[test]
fn a_job_passes_a_blocked_job_only_if_it_ends_in_time() {
    let large = Job {
        node_count: 4,
        priority: 9,
        start_s: Some(NOW_S + 3_600),
        ..waiting(10, 8, "Resources")
    };
    let check = |limit_s| {
        withdrawn(&busy([large.clone(), Job { limit_s, ..waiting(11, 8, "Priority") }]), "")
    };
    assert_eq!([Some(600), Some(7_200), None].map(check), ["1", "", ""]);
}

#[test]
fn an_array_takes_only_as_many_nodes_as_its_owners_limit_allows() {
    let partition = checked(&[("ann||||normal||", "ann||||normal||gres/gpu=20")], &args()).unwrap();
    let site = busy([Job { copies: (40, u64::MAX), ..waiting(10, 1, "Resources") }]);
    assert_eq!(Waits::default().observe(&site, &partition, 30).withdraw.len(), 2);
}

#[test]
fn a_deep_queue_hides_no_heterogeneous_job() {
    let wide = |id| Job {
        node_count: 4,
        priority: 9,
        limit_s: Some(60),
        start_s: None,
        ..waiting(id, 8, "Priority")
    };
    let first = Job { start_s: Some(NOW_S + 3_600), priority: 10, ..wide(99) };
    let components = components("Resources", NOW_S).map(|job| Job { limit_s: Some(60), ..job });
    assert_eq!(
        withdrawn(&busy((100..2_000).map(wide).chain([first]).chain(components)), ""),
        "1 2"
    );
}

#[test]
fn a_guest_that_slurm_is_preempting_makes_room_before_any_other() {
    let mut site = busy([waiting(10, 8, "Resources")]);
    site.own[1].preempt_s = Some(NOW_S);
    assert_eq!(withdrawn(&site, ""), "");
}

#[test]
fn guests_leave_as_much_of_a_limit_as_a_job_needs() {
    let check = |gpus, limit| withdrawn(&busy([waiting(10, gpus, "AssocGrpGRES")]), limit);
    assert_eq!(check(8, "gres/gpu=32"), "1");
    assert_eq!(check(8, "gres/gpu=24"), "1 3");
    assert_eq!(check(8, "gres/gpu=12"), "", "the limit is too low even without guests");
    assert_eq!(check(8, "gres/gpu=40"), "", "the job waits for a limit of its own");
    assert_eq!(
        withdrawn(
            &busy([Job { account: "other".into(), ..waiting(10, 8, "AssocGrpGRES") }]),
            "gres/gpu=32"
        ),
        ""
    );
}

#[test]
fn guests_leave_before_a_drain_or_a_reservation() {
    let nodes = [
        "n1 h100:8 allocated+drain",
        "n2 h100:8 allocated+reboot_requested",
        "n3 h100:8 allocated",
        "n4 h100:8 allocated",
    ];
    let mut site = site(&nodes, (1..=4).map(|id| guest(id, &format!("n{id}"))).collect());
    site.reservations = parse_reservations(
        "ReservationName=soon StartTime=1040 EndTime=2000 Nodes=n3\nReservationName=later StartTime=1100 EndTime=2000 Nodes=n4",
    );
    assert_eq!(withdrawn(&site, ""), "1 2 3");
}

#[test]
fn a_job_that_does_not_use_its_free_node_loses_it() {
    let (mut waits, mut site) =
        (Waits::default(), site(&NODES[..1], vec![waiting(10, 8, "Resources")]));
    let is_closed = |after_s| {
        site.now_s = NOW_S + after_s;
        !waits.observe(&site, &partition(""), 30).closed.is_empty()
    };
    assert_eq!([0, 120, 180, 210, 800].map(is_closed), [true, true, true, false, true]);
}

#[test]
fn a_wait_includes_the_requeue_of_a_heterogeneous_job() {
    let (mut waits, partition) = (Waits::default(), partition(""));
    let mut observe = |mut site: Snapshot, after_s| {
        site.now_s = NOW_S + after_s;
        site.own[0].preempt_s = Some(NOW_S + 5).filter(|_| after_s > 0);
        waits.observe(&site, &partition, 30);
        let report = waits.report();
        (report.jobs, report.waiting, report.longest_ms / 1_000)
    };
    assert_eq!(observe(busy([]), 0), (0, 0, 0));
    assert_eq!(observe(busy(components("BeginTime", NOW_S + 126)), 30), (0, 1, 25));
    let started = components("None", NOW_S + 126).map(|job| Job {
        state: "RUNNING".into(),
        nodes: vec!["n1".into()],
        start_s: Some(NOW_S + 140),
        ..job
    });
    assert_eq!(observe(busy(started.clone()), 150), (1, 0, 135));
    assert_eq!(observe(busy(started), 180), (1, 0, 135));
}
