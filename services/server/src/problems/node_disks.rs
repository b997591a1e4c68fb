//! Judges the state of the nodes' disks, which agents report in their heartbeats. Only the leader has these reports.

use rowen_api::v1::DiskStatus;
use rowen_state::{Cluster, model::NodeId};
use rowen_topology::hostlist;
use rowen_views::words;

use crate::{
    consensus::health::STALLED,
    convert,
    leader::state::Leader,
    problem_kind::{Kind, Problem},
};

/// A disk is nearly full if its free space is below both this size and a twentieth of the disk.
const AMPLE_BYTES: u64 = 1 << 30;
/// The number of nodes whose free space is exported, so that a scrape does not grow with the cluster.
const EXPORTED: usize = 20;

/// The latest report about each disk. It is empty unless this replica leads.
pub(crate) fn reports(leader: &Leader) -> Vec<(NodeId, DiskStatus)> {
    leader.leading().map(|leading| leading.sessions.disks()).unwrap_or_default()
}

/// One problem for the stalled disks, and one for the full disks.
pub(super) fn problems(view: &Cluster, disks: &[(NodeId, DiskStatus)]) -> Vec<Problem> {
    let nodes = |is_affected: fn(&DiskStatus) -> bool| {
        let affected = disks.iter().filter(|(_, disk)| is_affected(disk));
        let names: Vec<String> = affected.map(|(id, _)| convert::node_name(view, *id)).collect();
        (!names.is_empty()).then(|| words::shortened(&hostlist::compress(&names), 200))
    };
    let stalled = nodes(is_stalled).map(|nodes| {
        Kind::NodeDiskStalled.problem(format!(
            "the disk of {nodes} has stalled or rejects writes; running tasks continue, but no task can start there; \
             check the device and the file system of the agent's --dir"
        ))
    });
    let full = nodes(is_nearly_full).map(|nodes| {
        Kind::NodeDiskFull.problem(format!(
            "the disk of {nodes} is full or nearly full; free some space on the file system of the agent's --dir, or \
             tasks will fail to start there"
        ))
    });
    stalled.into_iter().chain(full).collect()
}

/// The names and the free bytes of the nodes with the least free space.
pub(crate) fn fullest(view: &Cluster, mut disks: Vec<(NodeId, DiskStatus)>) -> Vec<(String, u64)> {
    disks.retain(|(_, disk)| disk.total_bytes > 0);
    disks.sort_by_key(|(_, disk)| disk.free_bytes);
    let fullest = disks.into_iter().take(EXPORTED);
    fullest.map(|(id, disk)| (convert::node_name(view, id), disk.free_bytes)).collect()
}

fn is_stalled(disk: &DiskStatus) -> bool {
    disk.is_failing || u128::from(disk.stalled_ms) >= STALLED.as_millis()
}

fn is_nearly_full(disk: &DiskStatus) -> bool {
    disk.is_full || disk.free_bytes < AMPLE_BYTES.min(disk.total_bytes / 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_and_nearly_full_disks_are_problems() {
        let check = |disk, expect: &[Kind]| {
            let found = problems(&Cluster::newest(), &[(NodeId(1), disk)]);
            assert_eq!(found.iter().map(|one| one.kind).collect::<Vec<_>>(), expect, "{disk:?}");
        };
        let unknown = DiskStatus::default();
        let with = |free_mib: u64, total_mib: u64| DiskStatus {
            free_bytes: free_mib << 20,
            total_bytes: total_mib << 20,
            ..unknown
        };
        check(DiskStatus { stalled_ms: 4_999, ..unknown }, &[]);
        check(DiskStatus { stalled_ms: 5_000, ..unknown }, &[Kind::NodeDiskStalled]);
        check(DiskStatus { is_failing: true, ..unknown }, &[Kind::NodeDiskStalled]);
        check(with(5, 100), &[]);
        check(with(4, 100), &[Kind::NodeDiskFull]);
        check(with(1_024, 1_000_000), &[]);
        check(DiskStatus { is_full: true, ..with(50, 100) }, &[Kind::NodeDiskFull]);
    }
}
