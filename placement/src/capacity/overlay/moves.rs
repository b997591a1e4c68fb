//! The operations that change the overlay: assigning resources to gangs and fillers, setting resources aside for them,
//! and releasing resources.

use std::cell::OnceCell;

use rowen_state::{
    model::{AllocationId, GpuMask},
    scheduler::index::Room,
};
use rowen_topology::{Level, NodePos};

use super::{Before, Gone, Moved, Overlay};
use crate::{ask::Claim, capacity::node::DraftNode};

impl Overlay<'_> {
    /// Gives workers of a claim GPUs that are free on a node.
    pub(crate) fn take_free(&mut self, pos: NodePos, gpus: GpuMask, claim: &Claim, workers: u32) {
        let room = self.room(pos);
        assert!(gpus.without(room.free).is_empty(), "{gpus:?} of {pos:?} are not free");
        if self.loaded(pos).is_some() {
            self.change(pos, |node| node.take(gpus, claim, workers));
        } else {
            let (_, gone) = self.note(pos, None);
            self.put(pos, room, less(room, gpus, claim, workers), gone);
        }
        if claim.gpus == 0 {
            self.moved_mut(pos).has_cpu_task = true;
        }
    }

    /// Reverts [`Overlay::take_free`] for a gang that starts in this cycle.
    pub(crate) fn give_back(&mut self, pos: NodePos, gpus: GpuMask, claim: &Claim, workers: u32) {
        let (before, workers) = (self.room(pos), i64::from(workers));
        let claimed = (claim.cpus as i64 * workers, claim.memory_mib as i64 * workers);
        let host = before.host.plus(claimed.0, claimed.1);
        let room = Room { free: before.free.or(gpus), host };
        if self.loaded(pos).is_some() {
            return self.change(pos, |node| (node.free, node.host) = (room.free, room.host));
        }
        let (_, gone) = self.note(pos, None);
        self.put(pos, before, room, gone);
    }

    /// Evicts the only instance of a node for which [`Overlay::rows_are_exact`] is true, and assigns free or released
    /// GPUs to workers.
    pub(crate) fn take_from_only(
        &mut self,
        pos: NodePos,
        victim: AllocationId,
        gpus: GpuMask,
        claim: &Claim,
        workers: u32,
    ) {
        // The rows do not record that no share may join a GPU with a stopping sharer.
        if self.loaded(pos).is_some() || self.has_shares(pos) {
            return self.change(pos, |node| {
                node.evict(victim);
                node.take(gpus, claim, workers);
            });
        }
        let (room, _) = self.note(pos, None);
        self.put(pos, room, less(room, gpus, claim, workers), Some(Gone { victim, gpus }));
    }

    /// Gives a share on a GPU that has room for it.
    pub(crate) fn take_share(&mut self, pos: NodePos, gpu: u32, claim: &Claim) {
        self.sharing.insert(pos);
        self.change(pos, |node| node.take(GpuMask::one(gpu), claim, 1));
    }

    /// Sets aside a GPU for a share that waits until victims have stopped.
    pub(crate) fn hold_for_share(
        &mut self,
        pos: NodePos,
        gpus: GpuMask,
        claim: &Claim,
        victims: &[AllocationId],
    ) {
        self.change(pos, |node| {
            victims.iter().for_each(|victim| node.evict(*victim));
            node.hold_for_share(gpus, claim);
        });
    }

    /// Assigns GPUs that are free or belong to `victims`, and evicts the victims. Returns false and changes nothing if
    /// the GPUs, cores or memory are not available.
    pub(crate) fn take(
        &mut self,
        pos: NodePos,
        gpus: GpuMask,
        claim: &Claim,
        workers: u32,
        victims: &[AllocationId],
    ) -> bool {
        let node = self.node(pos);
        let usable = node.free.or(node.gpus_of_these(victims));
        let fits = gpus.without(usable).is_empty() && node.holds_without(claim, victims) >= workers;
        if fits {
            self.change(pos, |node| {
                victims.iter().for_each(|victim| node.evict(*victim));
                node.take(gpus, claim, workers);
            });
        }
        fits
    }

    /// Sets aside GPUs for workers of a gang that has to wait for some of them.
    pub(crate) fn earmark(&mut self, pos: NodePos, gpus: GpuMask, claim: &Claim, workers: u32) {
        let open = self.node(pos).open();
        self.change(pos, |node| node.take(gpus, claim, workers));
        let moved = self.moved_mut(pos);
        moved.kept += open.and(gpus).count();
        moved.has_cpu_task |= claim.gpus == 0;
    }

    /// Sets aside GPUs for a booking. A cycle can book every node many times, so a node's allocations are loaded only if
    /// the booking can take resources from an evictable or stopping one.
    pub(crate) fn book(&mut self, pos: NodePos, gpus: GpuMask, cpus: i64, memory_mib: i64) {
        let (is_gpus_only, loaded) = ((cpus, memory_mib) == (0, 0), self.loaded(pos));
        let is_booked = |moved: &Moved| match loaded {
            Some(node) => !node.offers_any_of(gpus),
            None => gpus.without(moved.booked.without(moved.room.free)).is_empty(),
        };
        if is_gpus_only && self.moved(pos).is_some_and(is_booked) {
            return self.moves.push(pos);
        }
        let are_free =
            is_gpus_only && !gpus.is_empty() && gpus.without(self.room(pos).free).is_empty();
        let kept = if loaded.is_none() && (are_free || self.has_only_staying(pos)) {
            let (room, gone) = self.note(pos, None);
            let (free, host) = (room.free.without(gpus), room.host.plus(-cpus, -memory_mib));
            self.put(pos, room, Room { free, host }, gone);
            let moved = self.moved_mut(pos);
            moved.booked = moved.booked.or(gpus);
            room.free.and(gpus)
        } else {
            let open = self.node(pos).open();
            self.change(pos, |node| node.book(gpus, cpus, memory_mib));
            open.and(gpus)
        };
        self.moved_mut(pos).kept += kept.count();
    }

    /// Gives workers GPUs that another draft of the same view found for them.
    pub(crate) fn promise(&mut self, pos: NodePos, gpus: GpuMask, claim: &Claim, workers: u32) {
        if claim.is_share() {
            self.sharing.insert(pos);
        } else if gpus.without(self.room(pos).free).is_empty() {
            return self.take_free(pos, gpus, claim, workers);
        }
        self.change(pos, |node| node.take(gpus, claim, workers));
    }

    /// Marks an allocation as stopping.
    pub(crate) fn evict(&mut self, victim: AllocationId) {
        self.evicted = true;
        for pos in self.nodes_of_allocation(victim) {
            self.change(pos, |node| node.evict(victim));
        }
    }

    /// Opens a spare node for its gang or for fillers. A reserved node stays closed.
    pub(crate) fn open(&mut self, pos: NodePos) {
        let node = self.view.node_at(pos);
        if self.is_reserved(pos) {
            return;
        }
        let beside = self.view.shared_gpus(node);
        if !beside.is_empty() {
            self.sharing.insert(pos);
        }
        let open = DraftNode::load(self.view, node, self.view.room_beside(node), &beside);
        self.change(pos, |node| *node = open);
        self.moved_mut(pos).kept = 0;
    }

    /// Closes the other nodes of a gang's exclusive NVLink domains.
    pub(crate) fn shut(&mut self, claim: &Claim, nodes: impl Iterator<Item = NodePos>) {
        if claim.is_wide() {
            let nodes: Vec<NodePos> = nodes.collect();
            self.neighbors(&nodes).into_iter().for_each(|pos| self.close(pos));
        }
    }

    /// Closes a node to everything that comes later.
    pub(crate) fn close(&mut self, pos: NodePos) {
        self.keep(pos, GpuMask(u64::MAX));
    }

    /// Closes GPUs of a node to everything that comes later.
    pub(crate) fn keep(&mut self, pos: NodePos, gpus: GpuMask) {
        self.change(pos, |node| node.promise(gpus));
    }

    /// Removes a gang from the draft. Its exclusive nodes become completely free.
    pub(crate) fn vacate(&mut self, gang: AllocationId, exclusive: Option<Level>) {
        for pos in self.nodes_of_allocation(gang) {
            let node = self.view.node_at(pos);
            let unowned =
                || node.mask(|slot| slot.healthy && slot.held.is_none() && slot.is_unowned());
            let whole = (exclusive.is_some() && node.schedulable() && !self.is_reserved(pos))
                .then(|| Room { free: unowned(), host: self.rooms().machines()[pos.0 as usize].1 });
            self.change(pos, |node| node.vacate(gang, whole));
        }
        if exclusive.is_some_and(|level| level < Level::Node) {
            let own = self.nodes_of_allocation(gang);
            self.neighbors(&own).into_iter().for_each(|pos| self.open(pos));
        }
    }

    /// Restores a gang that [`Overlay::vacate`] removed. Its next attempt starts only after this one ends, so no other
    /// gang can use its GPUs, and the cores and memory of both attempts count.
    pub(crate) fn occupy(&mut self, gang: AllocationId, claim: &Claim) {
        for pos in self.nodes_of_allocation(gang) {
            let node = self.view.node_at(pos);
            let own = node.mask(|slot| slot.owner == Some(gang));
            let gpus = if claim.exclusive.is_some() { GpuMask(u64::MAX) } else { own };
            self.change(pos, |node| node.take(gpus, claim, own.count() / claim.gpus));
        }
        if claim.is_wide() {
            let own = self.nodes_of_allocation(gang);
            self.neighbors(&own).into_iter().for_each(|pos| self.close(pos));
        }
    }

    /// Records a node's state in the journal before a move.
    fn note(&mut self, pos: NodePos, node: Option<Box<DraftNode>>) -> (Room, Option<Gone>) {
        let moved = self.moved(pos).copied().unwrap_or_else(|| Moved::new(self.rooms().room(pos)));
        self.journal.push(Before { pos, moved, node });
        (moved.room, moved.gone)
    }

    /// Whether the view's rows show no allocation on a node that is evictable, is stopping, or shares a GPU.
    fn has_only_staying(&self, pos: NodePos) -> bool {
        self.evictable(pos).largest == 0
            && !self.leaving().contains_key(&pos)
            && !self.has_shares(pos)
    }

    fn change(&mut self, pos: NodePos, how: impl FnOnce(&mut DraftNode)) {
        let old = Box::new(self.node(pos).clone());
        let (before, gone) = self.note(pos, Some(old));
        let node = self.nodes.get_mut(pos).and_then(OnceCell::get_mut);
        let node = node.expect("loaded just above");
        how(node);
        let room = node.room();
        self.put(pos, before, room, gone);
    }
}

/// The free resources that remain after workers of a claim take these GPUs.
fn less(room: Room, gpus: GpuMask, claim: &Claim, workers: u32) -> Room {
    let workers = i64::from(workers);
    let host = room.host.plus(-(claim.cpus as i64) * workers, -(claim.memory_mib as i64) * workers);
    let free = if claim.exclusive.is_some() { GpuMask::NONE } else { room.free.without(gpus) };
    Room { free, host }
}
