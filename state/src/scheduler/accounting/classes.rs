//! Decides to which class each GPU of a node belongs now. Nothing here changes the state.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{AllocationId, TenureStage},
    scheduler::{
        accounting::sums::{Line, Measure},
        claims::Claims,
        jobs::Job,
        nodes::{Allocation, GpuSlot, Node, Owner, WHOLE_MILLI},
    },
};

/// The GPUs of one node that are in the same class for the same reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Portion {
    /// The attempt that has them, if they count for a job.
    pub(super) attempt: Option<AllocationId>,
    pub(super) class: Measure,
    /// In thousandths of a GPU.
    pub(super) milli: u32,
}

/// Divides a node's GPUs. An absent guest has none.
pub(super) fn portions(cluster: &Cluster, node: &Node) -> Vec<Portion> {
    let mut all: Vec<Portion> = Vec::new();
    let mut add = |(attempt, class), milli: u32| {
        match all.iter_mut().find(|one| (one.attempt, one.class) == (attempt, class)) {
            Some(known) => known.milli += milli,
            None if milli > 0 => all.push(Portion { attempt, class, milli }),
            None => {}
        };
    };
    let lease = node.sold.as_deref().filter(|tenure| tenure.stage != TenureStage::Clearing);
    let is_kept = || {
        node.sold.is_some()
            || cluster.spare_of(node.id).is_some()
            || cluster.reserved(node.id).any(|one| one.is_open())
            || cluster.is_taken_whole(node, &[])
    };
    let (mut last, mut kept) = (None, None);
    for slot in node.gpus.iter().filter(|slot| !node.is_absent() || !slot.is_unowned()) {
        let mut left = u32::from(WHOLE_MILLI);
        for (id, milli) in shares(slot) {
            let class = last.filter(|(known, _)| *known == id).map(|(_, class)| class);
            let class = class.unwrap_or_else(|| match cluster.allocations.get(id) {
                Some(allocation) if lease.is_none() => class_of(cluster, allocation),
                _ => (None, Measure::Leased),
            });
            add(class, milli.min(left));
            (left, last) = (left.saturating_sub(milli), Some((id, class)));
        }
        let class = match lease {
            _ if left == 0 => continue,
            _ if !slot.healthy => Measure::Down,
            Some(tenure) if tenure.failed_ms.is_some() => Measure::Down,
            Some(tenure) if matches!(tenure.stage, TenureStage::Held | TenureStage::Leaving) => {
                Measure::Leased
            }
            Some(_) => Measure::Held,
            None if !node.in_service() => Measure::Down,
            None if slot.held.is_some() || *kept.get_or_insert_with(is_kept) => Measure::Held,
            None => Measure::Free,
        };
        add((None, class), left);
    }
    all
}

fn shares(slot: &GpuSlot) -> impl Iterator<Item = (AllocationId, u32)> {
    let sharers = slot.sharers.iter().map(|share| (share.allocation, share.milli.into()));
    slot.owner.map(|owner| (owner, WHOLE_MILLI.into())).into_iter().chain(sharers)
}

fn class_of(cluster: &Cluster, allocation: &Allocation) -> (Option<AllocationId>, Measure) {
    match allocation.owner {
        Owner::Gang { .. } if allocation.service.billed_to.is_some() => {
            (Some(allocation.id), Measure::Hourly)
        }
        Owner::Gang { .. } => (Some(allocation.id), Measure::Unmeasured),
        Owner::Instance { filler, .. } => {
            let is_ready = cluster.fillers.get(filler).is_some_and(|one| one.is_ready(allocation));
            (
                None,
                if is_ready && allocation.stop.is_none() {
                    Measure::Ready
                } else {
                    Measure::Changing
                },
            )
        }
    }
}

/// The names under which a portion of a node is counted.
pub(super) fn line(cluster: &Cluster, node: &Node, portion: &Portion) -> Line {
    let attempt = portion.attempt.and_then(|id| cluster.allocations.get(id));
    let job = attempt.and_then(|attempt| cluster.jobs.get(attempt.owner.job()?));
    let mut line = line_of_job(cluster, node, job);
    if portion.class == Measure::Leased {
        line.tenant =
            cluster.terms_on(node).map(|terms| terms.tenant.to_owned()).unwrap_or_default();
    }
    line
}

pub(super) fn line_of_job(cluster: &Cluster, node: &Node, job: Option<&Job>) -> Line {
    let record = cluster.pos_of(node.id).map(|pos| cluster.index().node_record(pos));
    let site = record.map(|at| cluster.fabric.nodes[at].site.clone()).unwrap_or_default();
    let place = Line { gpu_model: node.gpu_model.clone(), site, ..Line::default() };
    let Some(job) = job else { return place };
    Line {
        tenant: job.spec.tenant.clone(),
        team: (*job.spec.team).clone().unwrap_or_default(),
        user: cluster.user_of_job(job).name,
        queue: job.spec.queue.clone(),
        ..place
    }
}
