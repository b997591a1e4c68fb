//! Detects the problems that are visible only on this replica, such as a full disk. It never contacts another replica.

use std::sync::atomic::Ordering::Relaxed;

use nix::sys::statvfs::statvfs;
use rowen_api::v1;
use rowen_state::Cluster;
use rowen_topology::hostlist;
use rowen_views::words;

use crate::{
    convert, hooks::health::HookStatus, leader::clock::boot_ms, lock, maintenance::Upkeep,
    server::Server, storage::billing,
};

/// A disk with this much free space is never nearly full, however large it is.
const AMPLE_BYTES: u64 = 10 << 30;
/// A snapshot of this size may take too long to reach another replica.
const LARGE_SNAPSHOT_BYTES: usize = 1 << 30;

/// The file system of the data directory.
#[derive(Clone, Copy)]
pub(crate) struct Disk {
    pub(crate) free_bytes: u64,
    pub(crate) size_bytes: u64,
}

pub(crate) fn list(server: &Server) -> v1::ReplicaProblems {
    let (view, id) = (server.view(), server.replica.id().0);
    let is_leader = server.replica.leadership().borrow().ready;
    let mut failures = Vec::from_iter(Disk::of(server).and_then(|disk| disk.problem(id)));
    failures.extend(
        hooks(server, &view).iter().filter_map(|hook| hook.problem(id, is_leader, boot_ms())),
    );
    failures.extend(billing::problem(&server.replica, &view));
    failures.extend(large_state(id, server.feed.snapshot_bytes.load(Relaxed)));
    let throttled = server.leading().into_iter().flat_map(|own| own.sessions.throttled_nodes());
    let throttled: Vec<String> = throttled.map(|node| convert::node_name(&view, node)).collect();
    if !throttled.is_empty() {
        let nodes = words::shortened(&hostlist::compress(&throttled), 200);
        failures
            .push(format!("GPUs are throttled on {nodes}; check the cooling and the power supply"));
    }
    let upkeep = Upkeep::of(server, &view);
    v1::ReplicaProblems {
        unready: server.unready.borrow().clone().unwrap_or_default(),
        failures,
        missing_segments: billing::missing(&server.replica, &view).len() as u64,
        upkeep: upkeep
            .clock()
            .filter(|_| is_leader)
            .into_iter()
            .chain(upkeep.of_replica())
            .collect(),
    }
}

fn large_state(replica: u64, snapshot_bytes: usize) -> Option<String> {
    (snapshot_bytes >= LARGE_SNAPSHOT_BYTES).then(|| {
        format!(
            "the last snapshot of replica {replica} has {} MiB, so restarts are slow and new replicas may fail to catch \
             up; finish any upgrade, or shorten the retention of billing records with `rowen market set --keep`",
            snapshot_bytes >> 20
        )
    })
}

/// The event hooks that this replica's configuration sets.
pub(crate) fn hooks(server: &Server, view: &Cluster) -> Vec<HookStatus> {
    let jobs = server.config.on_job_end.as_ref().map(|_| HookStatus {
        name: "on_job_end",
        backlog: view.meta().ends.map_or(0, |ends| ends.last - ends.told),
        health: lock(&server.job_end_hook).clone(),
    });
    let leases = server.config.on_lease_event.as_ref().map(|_| {
        let waiting = view.billing(None, *view.meta().events_delivered);
        HookStatus {
            name: "on_lease_event",
            backlog: waiting.filter(|record| record.fact.is_lease_event()).count() as u64,
            health: lock(&server.lease_event_hook).clone(),
        }
    });
    jobs.into_iter().chain(leases).collect()
}

impl Disk {
    pub(crate) fn of(server: &Server) -> Option<Disk> {
        let disk = statvfs(&server.config.data).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
        Some(Disk { free_bytes: bytes(disk.blocks_available()), size_bytes: bytes(disk.blocks()) })
    }

    fn problem(self, replica: u64) -> Option<String> {
        (self.free_bytes < AMPLE_BYTES.min(self.size_bytes / 10)).then(|| {
            let percent = 100 - self.free_bytes * 100 / self.size_bytes;
            format!("the disk of replica {replica} is {percent}% full; free some space, or the replica will stop")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_of_a_gibibyte_is_reported() {
        assert_eq!(large_state(2, (1 << 30) - 1), None);
        assert!(large_state(2, 5 << 30).unwrap().contains("replica 2 has 5120 MiB"));
    }

    #[test]
    fn a_disk_is_nearly_full_below_a_tenth_and_ten_gibibytes() {
        let check = |free: u64, size: u64| {
            Disk { free_bytes: free << 30, size_bytes: size << 30 }.problem(2)
        };
        assert!(check(1, 20).unwrap().contains("replica 2 is 95% full"));
        assert_eq!([check(2, 20), check(10, 4_000), check(0, 0)], [None, None, None]);
    }
}
