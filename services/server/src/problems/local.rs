//! Detects the problems that are visible only on this replica, such as a full disk. It never contacts another replica.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use nix::sys::statvfs::statvfs;
use rowen_api::v1;
use rowen_raft::task;
use rowen_state::{Cluster, model::NodeId};

use crate::{
    consensus::{health::STALLED, incarnation, log::Log, peers::missing_segments},
    convert,
    hooks::{Hooks, health::HookStatus},
    leader::state::Leader,
    monitoring::{Disk, Monitor},
    mutex::lock,
    problem_kind::{Kind, Problem, listed, messages},
    problems::maintenance::Upkeep,
    storage::billing,
    system_time::boot_ms,
};

const SAMPLE_PERIOD: Duration = Duration::from_secs(1);
/// A disk with this much free space is never nearly full, however large it is.
const AMPLE_BYTES: u64 = 10 << 30;
/// A snapshot of this size may take too long to reach another replica.
const LARGE_SNAPSHOT_BYTES: usize = 1 << 30;

/// This replica's problems, as it reports them to the others. `agent_warnings` need only their kinds here.
pub(crate) fn list(monitor: &Monitor, agent_warnings: &[Problem]) -> v1::ReplicaProblems {
    let (view, id) = (monitor.log.view(), monitor.log.replica.id().0);
    let is_leader = monitor.log.replica.leadership().borrow().ready;
    let mut failures = Vec::from_iter(Disk::of(monitor).and_then(|disk| full_disk(disk, id)));
    failures.extend(stalled_disk(id, monitor.log.replica.metrics().write_blocked));
    failures.extend(slow_replica(&monitor.log));
    failures.extend(super::certificates::several_cas(&monitor.log));
    failures.extend(unkillable_tasks(&monitor.leader, &view));
    if is_leader {
        failures.extend(super::certificates::untrusted_nodes(&monitor.log, &view));
        failures.extend(super::planner::problems(
            monitor.leader.questions.last_plan.get().panics(),
            &view,
        ));
        failures.extend(lock(&monitor.overdue).iter().cloned());
    }
    failures.extend(super::reach::isolation(&monitor.leader, &view));
    failures.extend(super::certificates::other_ca(&monitor.log, &view));
    failures.extend(
        hooks(&monitor.hooks, &view)
            .iter()
            .filter_map(|hook| hook.problem(id, is_leader, boot_ms())),
    );
    let missing = billing::problem(&monitor.log.replica, &view);
    failures.extend(missing.map(|message| Kind::BillingRecordsMissing.problem(message)));
    failures.extend(large_state(id, monitor.log.feed.snapshot_bytes.load(Relaxed)));
    failures.extend(super::nvlink_domains::problem(&monitor.leader, &view));
    failures.extend(throttled_gpus(&monitor.leader, &view));
    failures.extend(super::ports::problems(&monitor.leader, &view));
    failures.extend(super::serving::of_gateways(monitor));
    failures.extend(incarnation::problems(&monitor.log, &monitor.leader.config, &monitor.claims));
    failures
        .extend(super::node_disks::problems(&view, &super::node_disks::reports(&monitor.leader)));
    let upkeep = Upkeep::of(monitor, &view);
    let upkeep: Vec<Problem> =
        upkeep.clock().filter(|_| is_leader).into_iter().chain(upkeep.of_replica()).collect();
    let all = failures.iter().chain(&upkeep).chain(agent_warnings);
    v1::ReplicaProblems {
        unready: monitor.readiness.unready.borrow().clone().unwrap_or_default(),
        details: all.clone().map(|one| (one.message(), one.to_proto())).collect(),
        kinds: all.map(|one| (one.message(), one.kind.name().to_owned())).collect(),
        failures: messages(&failures),
        missing_segments: missing_segments(&monitor.log.replica, &view).len() as u64,
        upkeep: messages(&upkeep),
        calling_nodes: super::reach::calling_nodes(&monitor.leader, &view),
        answer_ages_ms: monitor.log.peers.answer_ages_ms(),
    }
}

fn stalled_disk(replica: u64, blocked: Duration) -> Option<Problem> {
    (blocked >= STALLED).then(|| {
        let summary = format!(
            "the disk of replica {replica} has stalled: a write to the log has been blocked for {} s",
            blocked.as_secs()
        );
        Kind::ReplicaDiskStalled.advising(summary, "check the device and the file system of its data directory")
    })
}

fn slow_replica(log: &Log) -> Option<Problem> {
    let id = log.replica.id();
    let survey = log.peers.survey(&log.replica);
    let (cause, advice) = if let Some(sync) = survey.slow_sync() {
        (format!("a sync of its log takes {} ms", sync.as_millis()), "check its disk")
    } else if let Some(round_trip) = survey.slow_quorum() {
        let cause = format!("a majority answers it only after {} ms", round_trip.as_millis());
        (cause, "check the network and the machines' load")
    } else {
        return None;
    };
    let advice = format!("{advice}, or raise `timing.election_timeout_ms`");
    Some(Kind::ReplicaSlow.advising(format!("{id} is slow: {cause}"), &advice))
}

/// A host list for a message, or `None` without nodes.
fn names(view: &Cluster, nodes: Vec<NodeId>) -> Option<String> {
    let names: Vec<String> = nodes.into_iter().map(|node| convert::node_name(view, node)).collect();
    (!names.is_empty()).then(|| listed(&names))
}

fn unkillable_tasks(leader: &Leader, view: &Cluster) -> Option<Problem> {
    let nodes = leader.leading()?.sessions.with_unkillable_tasks();
    let rows = nodes.iter().filter_map(|id| view.nodes().get(*id));
    let job = rows.flat_map(|node| crate::leader::unkillable::overdue_jobs(view, node)).next();
    let (nodes, job) =
        (names(view, nodes)?, job.map(|id| format!(", so job {} cannot stop", id.0)));
    Some(Kind::TaskUnkillable.problem(format!(
        "a task has survived SIGKILL on {nodes}{}; repair the hung file system or container runtime, or reboot the \
         machine, and then run `rowen node undrain`",
        job.unwrap_or_default()
    )))
}

fn throttled_gpus(leader: &Leader, view: &Cluster) -> Option<Problem> {
    let nodes = names(view, leader.leading()?.sessions.throttled_nodes())?;
    Some(
        Kind::GpusThrottled.problem(format!(
            "GPUs are throttled on {nodes}; check the cooling and the power supply"
        )),
    )
}

fn large_state(replica: u64, snapshot_bytes: usize) -> Option<Problem> {
    (snapshot_bytes >= LARGE_SNAPSHOT_BYTES).then(|| {
        Kind::LargeSnapshot.problem(format!(
            "the last snapshot of replica {replica} has {} MiB, so restarts are slow and new replicas may fail to catch \
             up; finish any upgrade, or shorten the retention of billing records with `rowen market set --keep`",
            snapshot_bytes >> 20
        ))
    })
}

/// The event hooks that this replica's configuration sets.
pub(crate) fn hooks(hooks: &Hooks, view: &Cluster) -> Vec<HookStatus> {
    let jobs = hooks.config.on_job_end.as_ref().map(|_| HookStatus {
        name: "on_job_end",
        backlog: view.meta().ends.map_or(0, |ends| ends.last - ends.told),
        health: lock(&hooks.job_ends).clone(),
    });
    let leases = hooks.config.on_lease_event.as_ref().map(|_| {
        let waiting = view.commerce().billing(None, *view.meta().events_delivered);
        HookStatus {
            name: "on_lease_event",
            backlog: waiting.filter(|record| record.fact.is_lease_event()).count() as u64,
            health: lock(&hooks.lease_events).clone(),
        }
    });
    let mail = hooks.config.mail_program.as_ref().map(|_| HookStatus {
        name: Cluster::MAIL_SETTING,
        backlog: view.meta().mail.last - view.meta().mail.told,
        health: lock(&hooks.mail).clone(),
    });
    jobs.into_iter().chain(leases).chain(mail).collect()
}

/// Samples the free space of the data directory, and never returns. A stalled file system can block `statvfs`, so
/// requests only read the latest sample.
pub(crate) async fn sample_disk(monitor: Arc<Monitor>) {
    loop {
        let dir = monitor.leader.config.data.clone();
        let disk = task::blocking(move || statvfs(&dir).ok()).await.ok().flatten();
        *lock(&monitor.disk) = disk.map(|disk| {
            let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
            Disk { free_bytes: bytes(disk.blocks_available()), size_bytes: bytes(disk.blocks()) }
        });
        tokio::time::sleep(SAMPLE_PERIOD).await;
    }
}

fn full_disk(disk: Disk, replica: u64) -> Option<Problem> {
    (disk.free_bytes < AMPLE_BYTES.min(disk.size_bytes / 10)).then(|| {
        let percent = 100 - disk.free_bytes * 100 / disk.size_bytes;
        Kind::ReplicaDiskFull.advising(
            format!("the disk of replica {replica} is {percent}% full"),
            "free some space, or the replica will stop",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_of_a_gibibyte_is_reported() {
        assert_eq!(large_state(2, (1 << 30) - 1), None);
        assert!(large_state(2, 5 << 30).unwrap().message().contains("replica 2 has 5120 MiB"));
    }

    #[test]
    fn a_write_that_is_blocked_for_five_seconds_is_a_stalled_disk() {
        assert_eq!(stalled_disk(2, Duration::from_millis(4_999)), None);
        let problem = stalled_disk(2, Duration::from_secs(40)).unwrap();
        assert_eq!(problem.kind, Kind::ReplicaDiskStalled);
        assert!(problem.message().contains("replica 2") && problem.message().contains("40 s"));
    }

    #[test]
    fn a_disk_is_nearly_full_below_a_tenth_and_ten_gibibytes() {
        let check = |free: u64, size: u64| {
            full_disk(Disk { free_bytes: free << 30, size_bytes: size << 30 }, 2)
        };
        assert!(check(1, 20).unwrap().message().contains("replica 2 is 95% full"));
        assert_eq!([check(2, 20), check(10, 4_000), check(0, 0)], [None, None, None]);
    }
}
