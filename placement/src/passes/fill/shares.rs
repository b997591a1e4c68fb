//! Places instances that request a fraction of a GPU.
//!
//! Each instance uses the fullest shared GPU that fits it, or else a free GPU on the node with the fewest free GPUs.
//! This keeps whole GPUs, nodes and blocks free.

use rowen_state::{
    model::{GpuMask, Place},
    scheduler::nodes::WHOLE_MILLI,
};
use rowen_topology::NodePos;

use super::nodes::{InstanceRequest, candidates};
use crate::{
    ask::Claim,
    capacity::{draft::Draft, overlay::Overlay},
};

/// The shared GPUs on which an instance fits: their remaining capacity, node and number.
fn shared_rooms(draft: &Overlay<'_>, claim: &Claim) -> Vec<(u32, NodePos, u32)> {
    let mut rooms = Vec::new();
    for pos in draft.nodes_with_shares().filter(|pos| draft.admits(claim, *pos)) {
        let node = draft.node(pos);
        if node.has_host(claim) {
            let fits = node.shared.iter().filter(|one| claim.shares_on(one.beside()) > 0);
            rooms.extend(fits.map(|one| (one.room_milli, pos, one.gpu)));
        }
    }
    rooms
}

/// Starts up to `most` instances, and returns their places. `admits` must accept the node of each one.
pub(super) fn fill(
    draft: &mut Draft<'_>,
    request: &InstanceRequest<'_>,
    block_free: &[u32],
    most: usize,
    admits: &mut dyn FnMut(NodePos) -> bool,
) -> Vec<Place> {
    let (claim, mut places) = (&request.claim, Vec::new());
    let mut fill_gpu = |draft: &mut Draft<'_>, pos, gpu, room_milli| {
        for _ in 0..claim.shares_in(room_milli) {
            if places.len() >= most || !draft.node(pos).has_host(claim) || !admits(pos) {
                return;
            }
            draft.take_share(pos, gpu, claim);
            places.push(Place { node: draft.rooms().node(pos), gpus: GpuMask::one(gpu) });
        }
    };
    let mut rooms = shared_rooms(draft, claim);
    rooms.retain(|(_, pos, _)| request.may_begin(draft, *pos));
    rooms.sort_by_cached_key(|room| (request.penalty(draft.view, room.1), *room));
    for (room_milli, pos, gpu) in rooms {
        fill_gpu(draft, pos, gpu, room_milli);
    }
    for (pos, _) in candidates(draft, request, block_free) {
        for gpu in draft.room(pos).free.and(request.gpus(draft, pos)).iter() {
            fill_gpu(draft, pos, gpu, WHOLE_MILLI.into());
        }
    }
    places
}
