//! The window pass sets aside the nodes of calendar reservations and imminent leases before anything else is placed.
//!
//! A gang can start on these nodes only if it will finish before the reservation begins. A reservation that can preempt
//! gangs sets its nodes aside only in the last hour. During the reservation, gangs of its queue use the nodes like a
//! guaranteed shape ([`super::cells`]).

use std::collections::BTreeMap;

use rowen_state::{Cluster, model::GpuMask};
use rowen_topology::NodePos;

use crate::{
    grant::{COMMIT_MS, Grant, NEVER},
    timeline::periods::Booking,
};

/// The bookings for all reservations and imminent leases, each with the time at which its nodes are free again at the latest.
pub(crate) fn bookings(view: &Cluster) -> impl Iterator<Item = (Booking, u64)> {
    let reserved = view.reservations().values().filter_map(|one| {
        let start_ms = one.gone_by_ms(view.now_ms())?;
        let whole = |pos| GpuMask::first(view.index().gpu_count(pos).into());
        let nodes = one.nodes().filter_map(|node| view.pos_of(node));
        let on: Vec<Grant> = nodes.map(|pos| Grant { pos, gpus: whole(pos), workers: 0 }).collect();
        let until_ms = if one.spec.every_ms.is_some() { NEVER } else { one.end_ms() };
        Some((Booking { start_ms, after: None, on: on.into(), claims: Vec::new() }, until_ms))
    });
    reserved.chain(leased(view))
}

/// The bookings for leases that begin too soon for a new gang. Gangs may run on the nodes of later leases until they are
/// preempted. Nodes that a buyer has now need no booking, because they are closed.
fn leased(view: &Cluster) -> impl Iterator<Item = (Booking, u64)> {
    let mut by_time: BTreeMap<u64, (Vec<Grant>, u64)> = BTreeMap::new();
    let mut horizon_ms = None;
    for (start_ms, pos) in promised(view) {
        let horizon_ms = *horizon_ms.get_or_insert_with(|| self::horizon_ms(view));
        if start_ms >= horizon_ms {
            continue;
        }
        let (on, until_ms) = by_time.entry(start_ms).or_default();
        on.push(Grant {
            pos,
            gpus: GpuMask::first(view.index().gpu_count(pos).into()),
            workers: 0,
        });
        for promise in
            view.commerce().promises(pos).iter().filter(|promise| promise.take_ms < horizon_ms)
        {
            *until_ms = (*until_ms).max(promise.take_ms + promise.span.duration_ms);
        }
    }
    by_time.into_iter().map(|(start_ms, (on, until_ms))| {
        (Booking { start_ms, after: None, on: on.into(), claims: Vec::new() }, until_ms)
    })
}

/// The open nodes that a lease will take, each with the time at which it does.
pub(crate) fn promised(view: &Cluster) -> impl Iterator<Item = (u64, NodePos)> {
    let count = if view.commerce().has_promises() { view.index().node_count() } else { 0 };
    (0..count).map(NodePos).filter_map(|pos| {
        let take_ms = view.commerce().promises(pos).iter().map(|promise| promise.take_ms).min()?;
        view.rooms().count(pos).schedulable.then_some((take_ms, pos))
    })
}

/// The time by which any gang that this cycle could place can be preempted again for a lease.
fn horizon_ms(view: &Cluster) -> u64 {
    let jobs = view.queue().chain(view.growing()).chain(view.lacking()).chain(view.movable());
    let leaves_ms = jobs.map(|job| view.leaves_for_lease_ms(&job.spec)).max();
    leaves_ms.unwrap_or(view.now_ms()) + view.longest_clear_ms() + COMMIT_MS
}
