//! Tests of `rowen guest --check`.

use super::{args, checked};
use crate::{Config, partition::Unprepared};

const BY_QOS: (&str, &str) = ("partition_prio", "qos");
const EXEMPT: (&str, &str) = ("= 00:00:00", "= 00:05:00");

/// The missing lines, the error, or the grace time and the time limit followed by all conflicts and warnings.
fn result(edits: &[(&str, &str)]) -> String {
    let qos = edits.contains(&BY_QOS).then(|| "low".into());
    match checked(edits, &Config { qos, ..args() }) {
        Ok(it) => {
            format!("{} {} {:?} {:?}", it.grace_ms, it.time_limit_ms, it.conflicts, it.warnings)
        }
        Err(error) => {
            error.downcast_ref().map_or(error.to_string(), |it: &Unprepared| it.lines.join("; "))
        }
    }
}

#[track_caller]
fn check(edits: &[(&str, &str)], expect: &str) {
    assert!(result(edits).contains(expect), "{}", result(edits));
}

#[test]
fn a_partition_whose_guests_cannot_be_preempted_is_rejected() {
    check(&[], "10000 7200000 [] []");
    check(&[("GraceTime=10", "GraceTime=0")], "30000 7200000");
    check(&[("30 sec", "5 sec")], "5000 7200000");
    check(&[("Tier=10", "Tier=1")], "PartitionName=guest PriorityTier=0 ");
    check(&[("Tier=10", "Tier=0")], "PartitionName=gpu PriorityTier=1 ");
    check(&[("Mode=CANCEL", "Mode=GANG,SUSPEND")], "PartitionName=guest PreemptMode=CANCEL");
    check(&[("= CANCEL", "= CANCEL,PRIORITY")], "remove min_exempt_priority");
    check(&[BY_QOS], "20000 7200000");
    check(&[BY_QOS, ("normal|low", "normal|lower")], "modify qos normal set Preempt+=low");
}

#[test]
fn the_printed_partition_is_closed_and_free() {
    let line = "PartitionName=guest Nodes=n1 PriorityTier=0 PreemptMode=CANCEL GraceTime=10 MaxTime=240 \
                TRESBillingWeights=CPU=0 AllowGroups=staff AllowAccounts=lab";
    assert_eq!(result(&[("guest", "other")]), line);
    check(
        &[(" TRESBillingWeights=CPU=0", "")],
        "fair share of account lab; add TRESBillingWeights",
    );
    check(&[("CPU=0", "CPU=0.0,GRES/gpu=0.5")], "fair share");
    check(&[BY_QOS, ("CPU=0", "CPU=1"), ("1.000000||\nfree", "0.000000||\nfree")], "[] []");
}

#[test]
fn the_exempt_time_comes_from_the_partitions_qos_then_the_jobs_then_the_cluster() {
    let of_partition = ("ops QoS=N/A", "ops QoS=free");
    let of_job = ("normal|low|00:00:00|cluster|", "normal|low|00:00:00|cluster|01:00:00");
    check(&[EXEMPT], "[\"PreemptExemptTime=00:05:00 of slurm.conf");
    check(&[EXEMPT, of_job], "[\"PreemptExemptTime=01:00:00 of QOS normal");
    check(&[EXEMPT, of_job, of_partition], "[] []");
    check(&[of_job, of_partition, ("01:00:00|", "01:00:00|OverPartQOS")], "of QOS normal");
    check(&[EXEMPT, BY_QOS], "modify qos low set PreemptExemptTime=0");
}

#[test]
fn the_priority_flag_matters_on_the_preemptor() {
    check(&[("Mode=OFF", "Mode=OFF,PRIORITY")], "[\"the jobs of partition gpu cannot preempt");
    check(&[("Mode=CANCEL", "Mode=CANCEL,PRIORITY")], "[] []");
    check(
        &[BY_QOS, ("normal|low|00:00:00|cluster", "normal|low|00:00:00|priority")],
        "[\"the jobs of QOS normal",
    );
}

#[test]
fn only_a_limit_that_other_jobs_share_is_a_conflict() {
    let of_parent = ("science|||root||normal||", "science|||root||normal||gres/gpu=4");
    let conflict = "[\"guests count toward the limit GrpTRES=gres/gpu=4 of account science";
    check(&[of_parent], conflict);
    check(&[of_parent, (",limits", "")], "[] []");
    check(&[of_parent, ("lab|ann", "root|ann")], "[] []");
    check(&[("normal,low||||||||", "normal,low||||||||2")], "MaxJobs=2 of user ops in account lab");
    check(
        &[(
            "cluster||||||||||||||||1.000000||\nlow",
            "cluster||||||||||gres/gpu=8||||||1.000000||\nlow",
        )],
        "MaxTRESPU=gres/gpu=8 of QOS normal",
    );
    let of_own_qos = ("20|cluster||||", "20|cluster|||00:30:00|gres/gpu=8");
    check(&[BY_QOS, of_own_qos], "20000 1800000 []");
    check(
        &[BY_QOS, of_own_qos, ("ann||||normal", "ann||||normal,low")],
        "GrpTRES=gres/gpu=8 of QOS low",
    );
}

#[test]
fn what_the_feeder_cannot_see_or_change_is_a_warning() {
    check(&[("= none", "= jobs")], "[] [\"PrivateData hides the site's jobs");
    check(&[("root|||||normal|||||||||\n", "")], "[] [\"PrivateData hides the limits");
    check(
        &[("30 sec", "30 sec\nProctrackType = proctrack/linuxproc")],
        "[] [\"Slurm signals engines directly",
    );
}
