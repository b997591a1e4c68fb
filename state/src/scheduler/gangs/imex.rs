//! Chooses the IMEX channel of a new allocation. Processes can share GPU memory across nodes only within one channel.
//!
//! The driver has too few channels to give each allocation of a large cluster its own, so a channel is unique only within
//! the allocation's NVLink domains, which are all that its GPUs can reach. The search starts at a position that rotates
//! with the allocation ID. A released channel is therefore not reused at once, and consecutive allocations have different
//! channels even if the fabric does not describe their domain.
//!
//! The replicas of a job share a channel, and a later replica can enter any domain. Jobs with roles therefore prefer the
//! upper half of the channels, and a channel that is unused in the whole cluster. Other allocations prefer the lower half.

use std::{collections::BTreeSet, ops::Range};

use rowen_topology::{DomainId, Level};

use crate::{
    Cluster,
    model::{AllocationId, Earlier, JobId},
    scheduler::nodes::{Allocation, Node},
};

/// The driver has 2,048 channels by default. Channel 0 is left to the operator.
const CHANNELS: Range<u16> = 1..2_048;
const LOWER: Range<u16> = CHANNELS.start..1_024;
const UPPER: Range<u16> = LOWER.end..CHANNELS.end;
/// Agents of these releases ignore the channel.
const OLD_AGENTS: [&str; 3] = ["0.1.", "0.2.", "0.3."];

impl Cluster {
    /// Returns `None` if the allocation has no GPUs, if an agent could not use the channel, or if no channel is free.
    pub(crate) fn free_imex_channel(&self, allocation: &Allocation) -> Option<u16> {
        if !self.has(Earlier::ImexChannels) || allocation.resources.is_cpu_only() {
            return None;
        }
        let nodes = || allocation.tasks.iter().map(|task| task.node);
        // All workers must agree, so a gang with an old agent keeps the operator's channel on every node.
        let is_old = |node: &Node| OLD_AGENTS.iter().any(|old| node.version.starts_with(old));
        if nodes().filter_map(|node| self.nodes.get(node)).any(is_old) {
            return None;
        }
        let domains: BTreeSet<DomainId> =
            nodes().filter_map(|node| self.domain_of(node, Level::Nvlink)).collect();
        let slots =
            domains.into_iter().flat_map(|id| self.nodes_in(id)).flat_map(|node| &node.gpus);
        let neighbors: BTreeSet<AllocationId> = slots.flat_map(|slot| slot.owners()).collect();
        let job = self.sharing_job(allocation);
        let others = neighbors.into_iter().filter_map(|id| self.allocations.get(id));
        let others = others.filter(|other| job.is_none() || self.sharing_job(other) != job);
        let taken: BTreeSet<u16> = others.filter_map(|other| *other.service.imex_channel).collect();
        let preferred = match job {
            // If another job has the channel here, isolation matters more than NVLink between the replicas.
            Some(job) => self.channel_of(job, allocation.id).filter(|own| !taken.contains(own)),
            None if self.has(Earlier::SharedChannels) => first_free(LOWER, allocation.id, &taken),
            None => None,
        };
        preferred.or_else(|| first_free(CHANNELS, allocation.id, &taken))
    }

    /// The job with roles whose channel an allocation shares.
    fn sharing_job(&self, allocation: &Allocation) -> Option<JobId> {
        let (job, _) = self.job_of_gang(allocation)?;
        (job.members.is_some() && self.has(Earlier::SharedChannels)).then_some(job.id)
    }

    /// The channel of a job's other replicas, or a new channel for the allocation `id`.
    fn channel_of(&self, job: JobId, id: AllocationId) -> Option<u16> {
        let channel = |one: &Allocation| *one.service.imex_channel;
        let shared =
            self.tasks_of(job).find_map(|row| channel(self.allocations.get(row.allocation?)?));
        let used =
            || self.allocations.values().filter_map(channel).filter(|one| UPPER.contains(one));
        shared.or_else(|| first_free(UPPER, id, &used().collect()))
    }
}

fn first_free(range: Range<u16>, id: AllocationId, taken: &BTreeSet<u16>) -> Option<u16> {
    let start = range.start + (id.0 % range.len() as u64) as u16;
    (start..range.end).chain(range.start..start).find(|channel| !taken.contains(channel))
}

#[cfg(test)]
mod tests {
    use rowen_topology::drawing;

    use super::*;
    use crate::{
        command::{Command, Entry},
        model::{FillerId, GpuMask, JobId, NodeId, Place, reasons::Why},
        scheduler::{
            nodes::NodeReport,
            plans::{Decision, Plan},
        },
        verify::tests::{agent, filler, gang_of_two},
    };

    fn run(cluster: &mut Cluster, command: Command) {
        let entry = Entry { at_ms: 1, principal: "test".into(), request: None, command };
        cluster.apply(cluster.applied() + 1, &entry).answer.unwrap().unwrap();
    }

    /// Returns the channels of a gang on nodes 1 and 3, and of an instance on each of the nodes 2, 4 and 5. Each search
    /// starts at channel 2. Node 3 runs an agent of `release`.
    fn channels(version: u32, release: &str) -> Vec<Option<u16>> {
        let mut cluster = Cluster::newest();
        cluster.meta.version = version;
        let fabric = "block a: n[1-5] x4\nnvlink x: n[1-2]\nnvlink y: n[3-4]";
        run(&mut cluster, Command::SetFabric(drawing::parse(fabric).unwrap()));
        for id in 1..=5 {
            let version = if id == 3 { release } else { "0.4.0" }.to_owned();
            run(&mut cluster, Command::NodeUp(NodeReport { version, ..agent(NodeId(id)) }));
        }
        run(&mut cluster, Command::SubmitJob(gang_of_two()));
        run(&mut cluster, Command::DeployFiller(filler()));
        let place = |node, gpus| Place { node: NodeId(node), gpus: GpuMask::first(gpus) };
        let places = vec![place(1, 2), place(3, 2)];
        let gang = Decision::Start { job: JobId(1), places, why: Why::NotReplaced };
        let instance =
            |node| Decision::StartInstance { filler: FillerId(1), place: place(node, 1) };
        for (round, decision) in (0..).zip([gang, instance(2), instance(4), instance(5)]) {
            cluster.meta.last_allocation = round * CHANNELS.len() as u64;
            let plan = Plan { based_on: cluster.applied(), decisions: vec![decision] };
            run(&mut cluster, Command::CommitPlan(plan));
        }
        cluster.allocations.values().map(|one| *one.service.imex_channel).collect()
    }

    #[test]
    fn a_channel_is_unique_in_each_nvlink_domain_of_its_allocation() {
        assert_eq!(channels(5, "0.4.0"), [Some(2), Some(3), Some(3), Some(2)]);
    }

    #[test]
    fn old_agents_and_old_cluster_versions_get_no_channel() {
        assert_eq!(channels(5, "0.3.0"), [None, Some(2), Some(2), Some(2)]);
        assert_eq!(channels(4, "0.4.0"), [None; 4]);
    }

    #[test]
    fn the_search_wraps_around_and_never_returns_channel_0() {
        assert_eq!(first_free(CHANNELS, AllocationId(2_046), &BTreeSet::new()), Some(2_047));
        assert_eq!(first_free(CHANNELS, AllocationId(2_046), &[2_047, 1].into()), Some(2));
        assert_eq!(first_free(CHANNELS, AllocationId(7), &CHANNELS.collect()), None);
    }
}
