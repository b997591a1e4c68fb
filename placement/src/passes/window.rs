//! Window: nodes of reservations and leases are booked before anything else is placed. So only gangs start there that will have ended when the
//! reservation begins. While it lasts, gangs of its queue stand there as in a guaranteed shape ([`super::cells`]).

use std::collections::BTreeMap;

use rowen_state::{Cluster, GpuMask};
use rowen_topology::NodePos;

use crate::{
    grant::{Grant, NEVER},
    timeline::periods::Booking,
};

/// The bookings for all reservations and leases, each with the time at which its nodes are free again at the latest.
pub(crate) fn bookings(view: &Cluster) -> impl Iterator<Item = (Booking, u64)> {
    let reserved = view.reservations().values().filter_map(|one| {
        let start_ms = one.gone_by_ms(view.now_ms())?;
        let whole = |pos| GpuMask::first(view.index().gpu_count(pos).into());
        let nodes = one.nodes().filter_map(|node| view.pos_of(node));
        let on = nodes.map(|pos| Grant { pos, gpus: whole(pos), workers: 0 }).collect();
        let until_ms = if one.spec.every_ms.is_some() { NEVER } else { one.end_ms() };
        Some((Booking { start_ms, after: None, on }, until_ms))
    });
    reserved.chain(leased(view))
}

/// Nodes that a buyer has now need no booking, because they are closed.
fn leased(view: &Cluster) -> impl Iterator<Item = (Booking, u64)> {
    let mut by_time: BTreeMap<u64, (Vec<Grant>, u64)> = BTreeMap::new();
    let is_needed = view.has_promises();
    for pos in (0..if is_needed { view.index().node_count() } else { 0 }).map(NodePos) {
        let promises = view.promises(pos);
        let first_ms = promises.iter().map(|promise| promise.take_ms).min();
        let Some(start_ms) = first_ms.filter(|_| view.rooms().count(pos).schedulable) else {
            continue;
        };
        let (on, until_ms) = by_time.entry(start_ms).or_default();
        on.push(Grant {
            pos,
            gpus: GpuMask::first(view.index().gpu_count(pos).into()),
            workers: 0,
        });
        *until_ms = promises.iter().map(|promise| promise.span.end_ms()).fold(*until_ms, u64::max);
    }
    by_time
        .into_iter()
        .map(|(start_ms, (on, until_ms))| (Booking { start_ms, after: None, on }, until_ms))
}
