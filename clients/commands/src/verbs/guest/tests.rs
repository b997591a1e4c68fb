//! Tests of the partition check and of the feeder's decisions. `tests/slurm/guests.py` runs both beside real Slurm.

use proptest::{prelude::*, test_runner::RngSeed};
use rowen_api::v1::{GuestDemand, GuestNode, Guests};

use super::{
    check_text,
    jobs::{Jobs, Round},
    partition::Unprepared,
    slurm::parse_jobs,
};

const SITE: &str = include_str!("../../../fuzz/corpus/guest/site");

#[test]
fn a_partition_that_could_delay_other_jobs_is_rejected() {
    let check = |edits: &[(&str, &str)], expect: &str| {
        let text = edits.iter().fold(SITE.to_owned(), |text, (old, new)| text.replace(old, new));
        let result = check_text(&text).map(|it| format!("{it:?}")).unwrap_or_else(|error| {
            error.downcast_ref().map_or(error.to_string(), |it: &Unprepared| it.lines.join("; "))
        });
        assert!(result.contains(expect), "{edits:?}: {result}");
    };
    check(&[], "grace_ms: 10000, time_limit_ms: 7200000, gpus: 8, nodes: 1");
    check(&[("GraceTime=10", "GraceTime=0")], "grace_ms: 30000");
    check(&[("30 sec", "5 sec")], "grace_ms: 5000");
    check(&[("Tier=10", "Tier=1")], "PartitionName=guest PriorityTier=0 ");
    check(&[("Tier=10", "Tier=0")], "PartitionName=gpu PriorityTier=1 ");
    check(&[("Mode=CANCEL", "Mode=GANG,SUSPEND")], "PartitionName=guest PreemptMode=CANCEL");
    check(&[("= 00:00:00", "= 00:05:00")], "PreemptExemptTime=0");
    check(&[("guest", "other")], "PartitionName=guest Nodes=n1 ");
    let by_qos = ("partition_prio", "qos");
    check(&[by_qos, ("20|cluster|", "20|cluster|01:00:00")], "PreemptExemptTime=-1");
    check(&[("= CANCEL", "= CANCEL,PRIORITY")], "remove min_exempt_priority");
    check(&[("30 sec", "30 sec\nProctrackType = proctrack/linuxproc")], "signals_engines: true");
    check(&[by_qos], "grace_ms: 20000");
    check(&[by_qos, ("normal|low", "normal|lower")], "modify qos normal set Preempt+=low");
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
    #[test]
    fn an_accepted_partition_has_usable_limits(at in 0..SITE.len(), noise in "[0-9:|=,( \né-]{0,24}") {
        if let Ok(partition) = check_text(&format!("{}{noise}{}", &SITE[..at], &SITE[at..])) {
            prop_assert!(partition.gpus > 0 && partition.grace_ms > 0 && partition.time_limit_ms > 0);
        }
    }
}

fn wanting(workers: u32, gpus: u32) -> Guests {
    let demand = GuestDemand { workers, gpu_milli: gpus * 1_000, ..Default::default() };
    Guests { demand: vec![demand], ..Default::default() }
}

fn round(jobs: &mut Jobs, queue: &str, guests: &Guests, now_s: u64) -> Round {
    let (queue, now_ms) = (parse_jobs(queue), now_s * 1_000);
    for (job, _) in jobs.take_ended(&queue).into_iter().filter(|(_, has_failed)| *has_failed) {
        jobs.fail(&job.node, job.state, now_ms);
    }
    jobs.see(guests, now_ms);
    jobs.plan(
        &queue,
        guests,
        (super::Partition { nodes: 4, ..check_text(SITE).unwrap() }, 100),
        now_ms,
    )
}

#[test]
fn pending_jobs_follow_the_demand() {
    let check = |guests: Guests, queue, expect: (usize, &str, usize)| {
        let mut jobs = Jobs::default();
        round(&mut jobs, "", &guests, 0);
        let round = round(&mut jobs, queue, &guests, 1);
        assert_eq!(
            (round.submit, &*round.cancel.join(" "), round.problems.len()),
            expect,
            "{queue}"
        );
    };
    check(wanting(9, 1), "", (2, "", 0));
    check(wanting(5, 3), "Welcome | to | the | cluster\n7|RUNNING|n1|None", (2, "", 0));
    check(wanting(9_999, 1), "", (16, "", 0));
    check(wanting(1, 1), "10|PENDING||Priority\n9|PENDING||Resources", (0, "10", 0));
    check(
        wanting(1, 1),
        "9|PENDING||Nodes required for job are reserved for jobs in higher priority partitions",
        (0, "", 0),
    );
    check(wanting(1, 1), "9|PENDING||JobHeldAdmin", (0, "", 1));
    check(wanting(1, 9), "9|PENDING||Resources", (0, "9", 1));
}

#[test]
fn failures_cause_a_backoff_until_a_guest_serves_but_preemptions_do_not() {
    let (mut jobs, mut guests) = (Jobs::default(), wanting(2, 8));
    for (id, state) in (1..).zip(["PREEMPTED"; 5].into_iter().chain(["FAILED"; 3])) {
        jobs.submitted(&id.to_string());
        assert_eq!(
            round(&mut jobs, &format!("{id}|{state}|n1|None"), &guests, id).submit,
            if id < 8 { 2 } else { 0 }
        );
    }
    let trial = round(&mut jobs, "", &guests, 38);
    assert_eq!(
        (trial.submit, trial.problems.len(), &*trial.request.excluded.concat()),
        (1, 1, "n1")
    );
    jobs.submitted("9");
    guests.nodes.push(GuestNode { job: "9".into(), instances: 1, ready: 1, ..Default::default() });
    let healed = round(&mut jobs, "9|RUNNING|n2|None", &guests, 70);
    assert_eq!((healed.submit, healed.problems.len()), (2, 0));
}

#[test]
fn a_cordoned_guest_is_replaced_on_another_node() {
    let mut guests = wanting(1, 8);
    guests.nodes.push(GuestNode {
        job: "9".into(),
        stage: "cordoned".into(),
        ..Default::default()
    });
    let round = round(&mut Jobs::default(), "9|RUNNING|n2|None", &guests, 0);
    assert_eq!(
        (round.submit, &*round.request.excluded.concat(), &*round.queue),
        (1, "n2", "1 pending job")
    );
}
