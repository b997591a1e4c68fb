//! Checks reports that name the right allocation but the wrong epoch. A restore skips the IDs of the lost log, so the chaos
//! tests never produce one. It takes two restores of one backup, on machines whose clocks are behind it.

use rowen_placement::plan;
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    model::NodeId,
    scheduler::{
        nodes::{Allocation, TaskPhase},
        timing::Timing,
    },
};
use rowen_topology::drawing;

use crate::{
    workload::Workload,
    world::{node_up, reports},
};

fn apply(cluster: &mut Cluster, command: Command) {
    let (at_ms, principal) = (1_800_000_000_000, "operator/ann".into());
    let entry = Entry { at_ms, principal, request: None, command };
    cluster.apply(cluster.applied() + 1, &entry).answer.unwrap().unwrap();
}

/// Restores a backup, and starts a job.
fn restore(backup: &Cluster, unix_s: u64) -> (Cluster, Allocation) {
    let timing =
        Timing { node_lease_ms: 10_000, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 1_000 };
    let (mut cluster, ..) = backup.clone().reincarnate("r1:7077", unix_s, timing, 10_000);
    apply(&mut cluster, node_up(NodeId(1)));
    let spec = rowen_state::scheduler::jobs::JobSpec { workers: 1, ..Workload::new(1).plain_job() };
    apply(&mut cluster, Command::SubmitJob(spec));
    let plan = plan(&cluster);
    apply(&mut cluster, Command::CommitPlan(plan));
    let allocation = cluster.allocations().values().next().unwrap().clone();
    (cluster, allocation)
}

/// Whether the exit of a task of the first restored cluster releases the GPUs of a task of the second one.
fn foreign_exit_releases_gpus() -> bool {
    let mut backup = Cluster::newest();
    apply(&mut backup, Command::SetFabric(drawing::parse("block a: a1 x4 H100").unwrap()));
    let [(_, old), (mut cluster, new)] = [100, 200].map(|unix_s| restore(&backup, unix_s));
    assert!(old.id == new.id && old.epoch != new.epoch);
    apply(&mut cluster, Command::Report(reports(&old, TaskPhase::Exited { code: 0 }).collect()));
    !cluster.allocations().contains(new.id)
}

#[test]
fn a_report_from_another_restore_releases_no_gpu() {
    assert!(!foreign_exit_releases_gpus());
}

#[cfg(rowen_chaos)]
#[test]
fn accepting_any_epoch_is_caught() {
    if crate::is_alone("accepting_any_epoch_is_caught") {
        rowen_planted::choose(Some(rowen_planted::Bug::AnyEpochReports));
        assert!(foreign_exit_releases_gpus());
    }
}
