//! Detects the problems that are visible only on this replica, such as a full disk. It never contacts another replica.

use nix::sys::statvfs::statvfs;
use rowen_api::v1;
use rowen_state::Cluster;
use rowen_topology::hostlist;
use rowen_views::words;

use crate::{
    convert, hooks::health::HookStatus, leader::clock::boot_ms, lock, maintenance::Upkeep,
    server::Server,
};

/// A disk with this much free space is never nearly full, however large it is.
const AMPLE_BYTES: u64 = 10 << 30;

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
    let throttled = server.sessions.throttled_nodes().into_iter();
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
        upkeep: upkeep
            .clock()
            .filter(|_| is_leader)
            .into_iter()
            .chain(upkeep.of_replica())
            .collect(),
    }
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
    fn a_disk_is_nearly_full_below_a_tenth_and_ten_gibibytes() {
        let check = |free: u64, size: u64| {
            Disk { free_bytes: free << 30, size_bytes: size << 30 }.problem(2)
        };
        assert!(check(1, 20).unwrap().contains("replica 2 is 95% full"));
        assert_eq!([check(2, 20), check(10, 4_000), check(0, 0)], [None, None, None]);
    }
}
