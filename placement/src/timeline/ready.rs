//! Computes when each node can run workers of a request. The times are computed in one pass over the dense per-node
//! rows, and then updated only for the nodes that change.

use rowen_state::{Cluster, model::GpuMask, scheduler::index::Host};
use rowen_topology::{DomainId, Level, NodePos};

use crate::{
    ask::Claim,
    capacity::{
        counts::{Counts, Fits, Pool},
        draft::Draft,
        overlay::Overlay,
    },
    grant::NEVER,
};

use super::periods::UNKNOWN;

/// When each worker of a claim is ready, for every node.
#[derive(Clone)]
pub(super) struct Ready {
    /// The index of each node's first time, by position, followed by the total length.
    first: Vec<u32>,
    /// The ascending times of each worker that fits on the empty node. A time of 0 means now.
    times: Vec<u64>,
    /// Workers that are ready at some time.
    pub(super) ever: Counts,
    /// The number of the draft's moves that are included.
    pub(super) moves: usize,
}

impl Ready {
    /// The times in the view. The draft must have counts for [`Pool::Soon`] and [`Pool::Empty`]. The caller corrects
    /// the changed nodes.
    pub(super) fn of_view(draft: &Draft<'_>, claim: &Claim, outlook: &Outlook) -> Ready {
        let empty = draft.counted(claim, Pool::Empty).nodes();
        let mut first = Vec::with_capacity(empty.len() + 1);
        let mut sum = 0;
        first.extend(empty.iter().map(|slots| {
            let here = sum;
            sum += u32::from(*slots);
            here
        }));
        first.push(sum);
        let mut ready =
            Ready { first, times: vec![NEVER; sum as usize], ever: Counts::default(), moves: 0 };
        let fits = Fits::new(claim);
        let soon = draft.counted(claim, Pool::Soon).nodes();
        let mut ever = Vec::with_capacity(empty.len());
        for (pos, soon) in (0u32..).map(NodePos).zip(soon) {
            let into = ready.at_mut(pos);
            let admits = claim.admits_all() || draft.admits(claim, pos);
            ever.push(match outlook.has_ends(pos) {
                true if admits => outlook.fill(pos, &fits, least_gpus(draft, claim, pos), into),
                true => 0,
                false => {
                    let here = usize::from(*soon).min(into.len());
                    into[..here].fill(0);
                    here as u16
                }
            });
        }
        ready.ever = Counts::summed(draft, claim, ever);
        ready
    }

    /// Replaces the times of a node by what `fill` writes, in ascending order.
    pub(super) fn set(
        &mut self,
        draft: &Overlay<'_>,
        pos: NodePos,
        fill: impl FnOnce(&mut [u64]) -> usize,
    ) {
        let into = self.at_mut(pos);
        into.fill(NEVER);
        let ever = fill(into) as u16;
        self.ever.replace(draft.index(), pos, ever);
    }

    /// Delays all times in a domain to at least `clear_ms`.
    pub(super) fn not_before(&mut self, draft: &Overlay<'_>, domain: DomainId, clear_ms: u64) {
        for pos in draft.nodes_of(domain) {
            let later = |at_ms: &mut u64| *at_ms = clear_ms.max(*at_ms);
            self.at_mut(pos).iter_mut().for_each(later);
            if clear_ms == NEVER {
                self.ever.replace(draft.index(), pos, 0);
            }
        }
    }

    pub(super) fn at(&self, NodePos(pos): NodePos) -> &[u64] {
        let pos = pos as usize;
        &self.times[self.first[pos] as usize..self.first[pos + 1] as usize]
    }

    fn at_mut(&mut self, NodePos(pos): NodePos) -> &mut [u64] {
        let pos = pos as usize;
        &mut self.times[self.first[pos] as usize..self.first[pos + 1] as usize]
    }

    fn of(&self, draft: &Overlay<'_>, domain: DomainId) -> &[u64] {
        if domain.level == Level::Node {
            return self.at(NodePos(domain.ordinal));
        }
        let nodes = &draft.index().domain(domain).nodes;
        let (from, to) = (nodes.start as usize, nodes.end as usize);
        &self.times[self.first[from] as usize..self.first[to] as usize]
    }

    /// When a domain first holds so many workers, if that is before `below_ms`.
    pub(super) fn first_ms(
        &self,
        draft: &Overlay<'_>,
        domain: DomainId,
        workers: usize,
        below_ms: u64,
        least: &mut Vec<u64>,
    ) -> Option<u64> {
        if self.ever.within(domain) < workers as u64 {
            return None;
        }
        // Collect the earliest times. When the list grows long, keep only one for each worker.
        least.clear();
        let mut below_ms = below_ms;
        for at_ms in self.of(draft, domain) {
            if *at_ms < below_ms {
                least.push(*at_ms);
                if least.len() == 2 * workers + KEPT {
                    below_ms = *least.select_nth_unstable(workers - 1).1;
                    least.truncate(workers);
                }
            }
        }
        (least.len() >= workers).then(|| *least.select_nth_unstable(workers - 1).1)
    }

    /// Workers that are ready by then, everywhere.
    pub(super) fn counts_by(&self, draft: &Overlay<'_>, claim: &Claim, by_ms: u64) -> Counts {
        Counts::count(draft, claim, |pos| self.by(pos, by_ms) as u32)
    }

    /// Times at which anything becomes free, in ascending order.
    pub(super) fn moments(&self) -> Vec<u64> {
        let mut moments: Vec<u64> =
            self.times.iter().copied().filter(|at_ms| *at_ms < UNKNOWN).collect();
        moments.sort_unstable();
        moments.dedup();
        moments
    }

    /// Whether a domain holds so many workers by then.
    pub(super) fn holds(
        &self,
        draft: &Overlay<'_>,
        domain: DomainId,
        workers: usize,
        by_ms: u64,
    ) -> bool {
        self.ever.within(domain) >= workers as u64
            && self.of(draft, domain).iter().filter(|at_ms| **at_ms <= by_ms).count() >= workers
    }

    /// Workers of a node that are ready by then.
    pub(super) fn by(&self, pos: NodePos, by_ms: u64) -> usize {
        self.at(pos).partition_point(|at_ms| *at_ms <= by_ms)
    }
}

/// The extra times that are collected before the list is truncated.
const KEPT: usize = 64;

/// The releases on each node in the view, without moves. All claims of a cycle share them.
pub(super) struct Outlook {
    nodes: Vec<Node>,
    gains: Vec<Gain>,
}

struct Node {
    /// The GPUs that are free, used by fillers, or being released.
    open: GpuMask,
    host: Host,
    /// GPUs that are free once everything has ended that has a time limit.
    all: GpuMask,
    /// Where its entries in `gains` end.
    gains: u32,
}

/// The resources that one gang releases at its time limit. There may be one per GPU, so the type is small.
struct Gain {
    at_ms: u64,
    memory_mib: i64,
    cpus: u32,
    gpus: u32,
}

impl Outlook {
    pub(super) fn new(view: &Cluster, draft: &Overlay<'_>) -> Outlook {
        let (rooms, now_ms) = (draft.rooms(), view.now_ms());
        let mut nodes = Vec::with_capacity(rooms.machines().len());
        for run in rooms.rooms() {
            nodes.extend(run.iter().map(|room| Node {
                open: room.free,
                host: room.host,
                all: room.free,
                gains: 0,
            }));
        }
        if view.may_have_evictables() {
            for (node, freed) in nodes.iter_mut().zip(rooms.evictables().flatten()) {
                node.open = node.open.or(freed.gpus);
                node.host = node.host.plus(freed.cpus.into(), freed.memory_mib as i64);
                node.all = node.open;
            }
        }
        for (pos, leaves) in draft.leaving() {
            let node = &mut nodes[pos.0 as usize];
            node.open = node.open.or(leaves.gpus);
            node.host = node.host.plus(leaves.cpus as i64, leaves.memory_mib as i64);
            node.all = node.open;
        }
        let mut gains = Vec::with_capacity(rooms.count_ends());
        if rooms.count_ends() == 0 {
            return Outlook { nodes, gains };
        }
        for (node, ends) in nodes.iter_mut().zip(rooms.all_ends()) {
            let from = gains.len();
            for end in ends {
                node.all = node.all.or(end.gpus);
                gains.push(Gain {
                    at_ms: end.at_ms(now_ms).max(now_ms + 1),
                    gpus: end.gpus.without(node.open).count(),
                    cpus: u32::try_from(end.cpus).unwrap_or(u32::MAX),
                    memory_mib: end.memory_mib as i64,
                });
            }
            gains[from..].sort_unstable_by_key(|gain| gain.at_ms);
            node.gains = gains.len() as u32;
        }
        Outlook { nodes, gains }
    }

    /// GPUs that become free at some time.
    pub(super) fn all(&self, pos: NodePos) -> GpuMask {
        self.nodes[pos.0 as usize].all
    }

    /// When all `gpus` healthy GPUs of a node are free.
    pub(super) fn clear_ms(&self, pos: NodePos, gpus: u32) -> u64 {
        let node = &self.nodes[pos.0 as usize];
        match self.gains_of(pos).last() {
            _ if node.open.count() >= gpus => 0,
            Some(last) if node.all.count() >= gpus => last.at_ms,
            _ => NEVER,
        }
    }

    fn has_ends(&self, pos: NodePos) -> bool {
        !self.gains_of(pos).is_empty()
    }

    fn gains_of(&self, NodePos(pos): NodePos) -> &[Gain] {
        let from = if pos == 0 { 0 } else { self.nodes[pos as usize - 1].gains };
        &self.gains[from as usize..self.nodes[pos as usize].gains as usize]
    }

    /// Writes the time at which each worker fits on a node without bookings, in ascending order. Returns how many ever
    /// fit.
    fn fill(&self, pos: NodePos, fits: &Fits, least: u32, into: &mut [u64]) -> u16 {
        let Node { open, mut host, .. } = self.nodes[pos.0 as usize];
        let mut gpus = open.count();
        let on = |gpus: u32, host| if gpus < least { 0 } else { fits.on(gpus as u8, host) };
        let mut ready = usize::from(on(gpus, host)).min(into.len());
        into[..ready].fill(0);
        for gain in self.gains_of(pos) {
            gpus += gain.gpus;
            host = host.plus(gain.cpus.into(), gain.memory_mib);
            let here = usize::from(on(gpus, host)).min(into.len());
            if here > ready {
                into[ready..here].fill(gain.at_ms);
                ready = here;
            }
        }
        ready as u16
    }
}

/// The number of a node's GPUs that must be free for a worker: all healthy GPUs for exclusive nodes, and otherwise 0.
pub(super) fn least_gpus(draft: &Overlay<'_>, claim: &Claim, pos: NodePos) -> u32 {
    match claim.exclusive {
        None => 0,
        Some(_) => {
            u32::from(draft.index().gpu_count(pos) - u16::from(draft.rooms().count(pos).sick))
        }
    }
}
