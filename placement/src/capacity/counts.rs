//! Counts how many workers of a request fit on each node and in each domain of each level.
//!
//! The initial count is one pass over the view's dense per-node rows. After that, only the nodes that the plan changed
//! are recounted. A node's allocations are inspected only if its GPUs are shared or the gang requests exclusive nodes.

use std::ops::Range;

use rowen_state::scheduler::{
    index::{Host, Rooms},
    nodes::WHOLE_MILLI,
};
use rowen_topology::{DomainId, FlatIndex, Level, NodePos};

use super::{occupant::Fate, overlay::Overlay};
use crate::ask::Claim;

/// The resources that a count treats as available.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pool {
    /// Free resources.
    Free,
    /// Free resources and those of evictable allocations.
    Evicted,
    /// Those of [`Pool::Evicted`], and those of stopping allocations.
    Soon,
    /// The whole fabric, as if nothing ran and every node were up.
    Empty,
}

/// How many workers fit on each node and in each domain.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counts {
    /// For each node, by position.
    at: Vec<u16>,
    /// For each site, pod, block and NVLink domain, by ordinal. Empty for NVLink domains where each is one node.
    sums: [Vec<u32>; 4],
    /// The number of the draft's moves that are included.
    pub(super) moves: usize,
}

impl Counts {
    /// Counts the workers of a claim that fit in a pool.
    pub(crate) fn of(draft: &Overlay<'_>, claim: &Claim, pool: Pool) -> Counts {
        let fits = Fits::new(claim);
        let beside = draft.nodes_with_shares();
        let mut at = match pool {
            Pool::Free => free(draft.rooms(), &fits),
            Pool::Evicted | Pool::Soon if !draft.view.may_have_evictables() => {
                free(draft.rooms(), &fits)
            }
            Pool::Evicted | Pool::Soon => evicted(draft.rooms(), &fits),
            Pool::Empty => {
                let machines = draft.rooms().machines().iter().zip(0u32..);
                let gpus = |pos| draft.index().gpu_count(NodePos(pos)) as u8;
                machines.map(|((_, host), pos)| fits.on(gpus(pos), *host)).collect()
            }
        };
        // The rows describe the view, so nodes with moves or stopping allocations are recounted.
        let leaving = (pool == Pool::Soon).then(|| draft.leaving().keys().copied());
        // The rows do not include the remaining capacity of shared GPUs.
        let beside = beside.filter(|_| claim.is_share() && pool != Pool::Empty);
        let again = draft.moved_nodes().iter().copied().chain(leaving.into_iter().flatten());
        for pos in again.chain(beside) {
            at[pos.0 as usize] = one(draft, &fits, pool, pos);
        }
        if claim.exclusive.is_some() {
            only_empty(draft, pool, &mut at);
        }
        if claim.is_wide() {
            only_empty_domains(draft, pool, &mut at);
        }
        Counts::summed(draft, claim, at)
    }

    /// Builds a count from the number of workers on each node. Ineligible nodes count as 0.
    pub(crate) fn count(
        draft: &Overlay<'_>,
        claim: &Claim,
        workers: impl Fn(NodePos) -> u32,
    ) -> Counts {
        let at = draft.positions().map(|pos| workers(pos).min(u16::MAX.into()) as u16).collect();
        Counts::summed(draft, claim, at)
    }

    /// Adds up what fits on each node.
    pub(crate) fn summed(draft: &Overlay<'_>, claim: &Claim, mut at: Vec<u16>) -> Counts {
        if !claim.admits_all() {
            for (workers, pos) in at.iter_mut().zip((0u32..).map(NodePos)) {
                *workers *= u16::from(draft.admits(claim, pos));
            }
        }
        let index = draft.index();
        let mut sums: [Vec<u32>; 4] = Default::default();
        if index.domains(Level::Nvlink).len() < at.len() {
            sums[3] = by_range(index, Level::Nvlink, &at);
        }
        sums[2] = by_range(index, Level::Block, &at);
        for (depth, level) in [(1, Level::Pod), (0, Level::Site)] {
            let parts = &sums[depth + 1];
            let of_parts = |children: &Range<u32>| {
                parts[children.start as usize..children.end as usize].iter().sum()
            };
            sums[depth] = index.domains(level).iter().map(|one| of_parts(&one.children)).collect();
        }
        Counts { at, sums, moves: draft.moves().len() }
    }

    /// Recounts the nodes that have changed.
    pub(crate) fn catch_up(&mut self, draft: &Overlay<'_>, claim: &Claim, pool: Pool) {
        if pool == Pool::Empty || self.moves == draft.moves().len() {
            return;
        }
        if draft.moves().len() - self.moves > self.at.len() / 4 || claim.is_wide() {
            *self = Counts::of(draft, claim, pool);
            return;
        }
        let fits = Fits::new(claim);
        for pos in &draft.moves()[self.moves..] {
            let admitted = draft.admits(claim, *pos)
                && (claim.exclusive.is_none() || is_empty(draft, pool, *pos));
            let new = if admitted { one(draft, &fits, pool, *pos) } else { 0 };
            self.replace(draft.index(), *pos, new);
        }
        self.moves = draft.moves().len();
    }

    pub(crate) fn replace(&mut self, index: &FlatIndex, pos: NodePos, new: u16) {
        let old = std::mem::replace(&mut self.at[pos.0 as usize], new);
        if old == new {
            return;
        }
        for (sums, level) in self.sums.iter_mut().zip(Level::ALL) {
            if let Some(sum) = sums.get_mut(index.domain_of(pos, level).ordinal as usize) {
                *sum = *sum - u32::from(old) + u32::from(new);
            }
        }
    }

    /// Workers on a node.
    pub(crate) fn at(&self, pos: NodePos) -> u32 {
        self.at[pos.0 as usize].into()
    }

    /// Workers on each node, by position.
    pub(crate) fn nodes(&self) -> &[u16] {
        &self.at
    }

    /// Workers in a domain.
    pub(crate) fn within(&self, domain: DomainId) -> u64 {
        self.of_level(domain.level).at(domain.ordinal).into()
    }

    /// Workers in each domain of a level, by ordinal.
    pub(crate) fn of_level(&self, level: Level) -> Row<'_> {
        match self.sums.get(level as usize).filter(|sums| !sums.is_empty()) {
            Some(sums) => Row::Sums(sums),
            None => Row::Nodes(&self.at), // Each domain is one node.
        }
    }
}

/// One level's counts.
#[derive(Clone, Copy)]
pub(crate) enum Row<'s> {
    Sums(&'s [u32]),
    Nodes(&'s [u16]),
}

impl Row<'_> {
    pub(crate) fn at(self, ordinal: u32) -> u32 {
        match self {
            Row::Sums(sums) => sums[ordinal as usize],
            Row::Nodes(nodes) => nodes[ordinal as usize].into(),
        }
    }

    /// The ordinals with this count, in ascending order.
    pub(crate) fn equal_to(self, count: u32) -> impl Iterator<Item = u32> {
        let (sums, nodes): (&[u32], &[u16]) = match self {
            Row::Sums(sums) => (sums, &[]),
            Row::Nodes(nodes) => (&[], nodes),
        };
        let sums = sums.iter().zip(0..).filter(move |(sum, _)| **sum == count);
        let nodes = nodes.iter().zip(0..).filter(move |(node, _)| u32::from(**node) == count);
        sums.map(|(_, ordinal)| ordinal).chain(nodes.map(|(_, ordinal)| ordinal))
    }

    /// The smallest count that is at least `workers`.
    pub(crate) fn least(self, workers: u32) -> Option<u32> {
        let enough = |count: &u32| *count >= workers;
        match self {
            Row::Sums(sums) => sums.iter().copied().filter(enough).min(),
            Row::Nodes(nodes) => {
                let workers = u16::try_from(workers).ok()?;
                // This is a hot loop. If a count is too small, the difference wraps around and is never the minimum.
                let left = nodes.iter().map(|count| count.wrapping_sub(workers));
                let left = left.fold(u16::MAX, u16::min);
                (left <= u16::MAX - workers).then(|| (workers + left).into())
            }
        }
    }
}

/// Sums over the nodes of each domain.
fn by_range(index: &FlatIndex, level: Level, at: &[u16]) -> Vec<u32> {
    let sum = |nodes: &Range<u32>| {
        at[nodes.start as usize..nodes.end as usize].iter().map(|workers| u32::from(*workers)).sum()
    };
    index.domains(level).iter().map(|one| sum(&one.nodes)).collect()
}

/// The workers that fit on each node's free resources. This is a hot loop, so it is one pass over dense columns.
fn free(rooms: &Rooms, fits: &Fits) -> Vec<u16> {
    let mut at: Vec<u16> = Vec::with_capacity(rooms.machines().len());
    for run in rooms.columns() {
        let first = at.len();
        at.extend(run.free.iter().map(|free| fits.by_gpus(*free)));
        let beside = || run.cpus_a_gpu.iter().zip(run.memory_gib_a_gpu);
        // Usually all nodes of a run have enough cores and memory, which one branch-free test confirms.
        if !beside().fold(false, |any, (cpus, gib)| any | fits.may_lack_host(*cpus, *gib)) {
            continue;
        }
        for ((cpus, gib), place) in beside().zip(first..) {
            if fits.may_lack_host(*cpus, *gib) {
                fits.lower(&mut at[place], rooms.room(NodePos(place as u32)).host);
            }
        }
    }
    at
}

/// The workers that fit on each node after all fillers are evicted.
fn evicted(rooms: &Rooms, fits: &Fits) -> Vec<u16> {
    let mut at = Vec::with_capacity(rooms.machines().len());
    for run in rooms.columns() {
        let gpus = run.free.iter().zip(run.evictable).map(|(free, evictable)| free + evictable);
        at.extend(gpus.map(|gpus| fits.by_gpus(gpus)));
    }
    if !fits.gpus_alone() {
        let rows = rooms.rooms().flatten().zip(rooms.evictables().flatten());
        for ((room, freed), workers) in rows.zip(&mut at) {
            fits.lower(workers, room.host.plus(freed.cpus.into(), freed.memory_mib as i64));
        }
    }
    at
}

/// How many workers fit on one node, including moves.
fn one(draft: &Overlay<'_>, fits: &Fits, pool: Pool, pos: NodePos) -> u16 {
    if fits.claim.is_share() && pool != Pool::Empty && draft.has_shares(pos) {
        return beside(draft, fits, pool, pos);
    }
    let room = draft.room(pos);
    let mut gpus = room.free;
    let (mut cpus, mut memory_mib) = (0, 0);
    if matches!(pool, Pool::Evicted | Pool::Soon) {
        let freed = draft.evictable(pos);
        gpus = gpus.or(freed.gpus);
        (cpus, memory_mib) = (u64::from(freed.cpus), freed.memory_mib);
    }
    match pool {
        Pool::Soon => {
            let leaves = draft.leaving_at(pos);
            gpus = gpus.or(leaves.gpus);
            (cpus, memory_mib) = (cpus + leaves.cpus, memory_mib + leaves.memory_mib);
        }
        Pool::Empty => {
            let host = draft.rooms().machines()[pos.0 as usize].1;
            return fits.on(draft.index().gpu_count(pos) as u8, host);
        }
        Pool::Free | Pool::Evicted => {}
    }
    fits.on(gpus.count() as u8, room.host.plus(cpus as i64, memory_mib as i64))
}

/// The workers that fit on a node with shared GPUs.
fn beside(draft: &Overlay<'_>, fits: &Fits, pool: Pool, pos: NodePos) -> u16 {
    let claim = &fits.claim;
    if pool == Pool::Free {
        let room = draft.room(pos);
        let beside: u32 = draft.beside(pos).map(|one| claim.shares_on(one)).sum();
        let free = u32::from(fits.by_gpus(room.free.count() as u8));
        return fits.by_host((free + beside).into(), room.host).min(u16::MAX.into()) as u16;
    }
    // Which GPUs become free depends on who shares them.
    let goes = |fate| match pool {
        Pool::Free | Pool::Empty => false,
        Pool::Evicted => fate == Fate::Evictable,
        Pool::Soon => fate != Fate::Staying,
    };
    let workers = draft.node(pos).holds(claim, |occupant| goes(occupant.fate));
    workers.min(u16::MAX.into()) as u16
}

/// Sets the count of every node that is not empty to 0. The rows usually suffice to decide that.
fn only_empty(draft: &Overlay<'_>, pool: Pool, at: &mut [u16]) {
    let columns = draft.rooms().columns();
    let rows = columns.flat_map(|run| run.free.iter().zip(run.evictable).zip(run.sick));
    for ((workers, row), pos) in at.iter_mut().zip(rows).zip((0u32..).map(NodePos)) {
        let ((free, evictable), sick) = row;
        let tells =
            *sick == 0 && !draft.view.has_cpu_tasks() && matches!(pool, Pool::Free | Pool::Evicted);
        *workers *= u16::from(match *workers > 0 && tells && !draft.has_moved(pos) {
            true => {
                let evictable = if pool == Pool::Evicted { *evictable } else { 0 };
                u16::from(free + evictable) == draft.index().gpu_count(pos)
            }
            false => *workers > 0 && is_empty(draft, pool, pos),
        });
    }
}

/// Sets to 0 every node whose NVLink domain is not empty.
fn only_empty_domains(draft: &Overlay<'_>, pool: Pool, at: &mut [u16]) {
    let index = draft.index();
    for domain in index.domains(Level::Nvlink).iter().filter(|domain| domain.nodes.len() > 1) {
        let workers = &mut at[domain.nodes.start as usize..domain.nodes.end as usize];
        let mut nodes = domain.nodes.clone().map(NodePos);
        let open = |pos| is_empty(draft, pool, pos) || is_offline(draft, pos);
        if workers.iter().any(|workers| *workers > 0) && !nodes.all(open) {
            workers.fill(0);
        }
    }
}

/// Whether any node would hold a worker if it were empty.
pub(crate) fn fits_any_empty_node(draft: &Overlay<'_>, claim: &Claim) -> bool {
    let claim = claim.without_link_or_risk_limits();
    let fits = Fits::new(&claim);
    let holds = |pos: &NodePos| one(draft, &fits, Pool::Empty, *pos) > 0;
    draft.positions().filter(holds).any(|pos| draft.admits(&claim, pos))
}

/// Whether nothing runs on a node and nothing may start there, not even for a buyer or a reservation.
pub(crate) fn is_offline(draft: &Overlay<'_>, pos: NodePos) -> bool {
    let node = draft.view.node_at(pos);
    !node.schedulable()
        && node.owners().is_empty()
        && node.holders().is_empty()
        && node.sold.is_none()
        && !draft.is_reserved(pos)
}

/// Whether a node is empty, ignoring the allocations that the pool treats as available.
fn is_empty(draft: &Overlay<'_>, pool: Pool, pos: NodePos) -> bool {
    if pool == Pool::Empty {
        return true;
    }
    let mut gpus = draft.room(pos).free;
    if pool != Pool::Free {
        gpus = gpus.or(draft.evictable(pos).gpus);
    }
    if pool == Pool::Soon {
        gpus = gpus.or(draft.leaving_at(pos).gpus);
    }
    // A booking closes a node by taking its GPUs, which has no effect if all of them are faulty.
    if (gpus.is_empty() && draft.is_reserved(pos)) || draft.has_new_cpu_task(pos) {
        return false;
    }
    let missing = u32::from(draft.index().gpu_count(pos)) - gpus.count();
    let has_cpu_tasks = draft.view.has_cpu_tasks() && {
        let node = draft.view.node_at(pos);
        !node.cpu_tasks.is_empty() || !node.cpu_holds.is_empty()
    };
    // A faulty GPU may still have an owner, and the draft lists no occupants on a node that is not schedulable.
    let count = || draft.rooms().count(pos);
    (missing == 0 && !has_cpu_tasks)
        || (missing == u32::from(count().sick)
            && (count().schedulable || draft.view.node_at(pos).owners().is_empty())
            && draft.view.node_at(pos).holders().is_empty()
            && draft.node(pos).occupants.iter().all(|occupant| match pool {
                Pool::Evicted => occupant.fate == Fate::Evictable,
                Pool::Soon => occupant.fate != Fate::Staying,
                Pool::Free | Pool::Empty => false,
            }))
}

/// A claim, prepared so that counting it on many nodes needs no division where there are enough cores and memory.
pub(crate) struct Fits {
    claim: Claim,
    /// 32,768 divided by the GPUs of the claim, rounded up.
    part: u16,
    /// The number of workers per claimed GPU: 1, or the number of shares that fit on a GPU.
    each: u16,
    cpus: i64,
    memory_mib: i64,
    /// The cores and memory needed per GPU, rounded up.
    cpus_a_gpu: u16,
    memory_gib_a_gpu: u16,
}

impl Fits {
    pub(crate) fn new(claim: &Claim) -> Fits {
        let on_each = if claim.is_share() { claim.shares_in(WHOLE_MILLI.into()) } else { 1 };
        let bounded = |amount| i64::try_from(amount).unwrap_or(i64::MAX);
        // If this exceeds 16 bits, the exact comparison with the node's resources decides.
        let gpus = u64::from(claim.gpus);
        let each = |amount: u64| u16::try_from(amount * u64::from(on_each)).unwrap_or(u16::MAX);
        Fits {
            part: 32_768u32.div_ceil(claim.gpus) as u16,
            each: on_each as u16,
            cpus: bounded(claim.cpus),
            memory_mib: bounded(claim.memory_mib),
            cpus_a_gpu: each(claim.cpus.div_ceil(gpus)),
            memory_gib_a_gpu: each(claim.memory_mib.div_ceil(gpus * 1_024)),
            claim: *claim,
        }
    }

    fn gpus_alone(&self) -> bool {
        self.cpus == 0 && self.memory_mib == 0
    }

    /// The workers that fit on at most 64 GPUs. It multiplies instead of dividing, so that the loop can be vectorized.
    fn by_gpus(&self, gpus: u8) -> u16 {
        let whole = (u32::from(u16::from(gpus) * 2) * u32::from(self.part)) >> 16;
        whole as u16 * self.each
    }

    /// Whether a node may have too few cores or too little memory to use all its free GPUs.
    fn may_lack_host(&self, cpus_a_gpu: u16, memory_gib_a_gpu: u16) -> bool {
        let lacks = |have: u16, each: u16| (have < each) | (each == u16::MAX);
        lacks(cpus_a_gpu, self.cpus_a_gpu) | lacks(memory_gib_a_gpu, self.memory_gib_a_gpu)
    }

    /// Workers for which these GPUs, cores and memory are enough.
    pub(crate) fn on(&self, gpus: u8, host: Host) -> u16 {
        let mut workers = self.by_gpus(gpus);
        self.lower(&mut workers, host);
        workers
    }

    /// Lowers a number of workers to what cores and memory allow.
    fn lower(&self, workers: &mut u16, host: Host) {
        let all = i64::from(*workers);
        if host.cpus < all * self.cpus || host.memory_mib < all * self.memory_mib {
            *workers = self.by_host(all, host) as u16;
        }
    }

    /// A claim without cores or memory fits even on an overcommitted node. Apply uses the same rule.
    fn by_host(&self, workers: i64, host: Host) -> i64 {
        let times = |have: i64, each: i64| if each == 0 { workers } else { have.max(0) / each };
        times(host.cpus, self.cpus).min(times(host.memory_mib, self.memory_mib)).min(workers)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use rowen_state::{
        Cluster,
        command::{Command, Entry},
        model::{GpuMask, Place},
        scheduler::{
            jobs::{FillerSpec, Resources},
            nodes::NodeReport,
            plans::{Decision, Plan},
        },
    };
    use rowen_topology::{GpuKind, Inventory, NodeGroup};

    use super::*;
    use crate::capacity::draft::Draft;

    fn apply(cluster: &mut Cluster, command: Command) {
        let (index, at_ms) = (cluster.applied() + 1, 1_000_000);
        let entry = Entry { at_ms, principal: "test".into(), request: None, command };
        let answer = cluster.apply(index, &entry).answer.expect("apply returns a reply");
        assert!(answer.is_ok(), "{answer:?}");
    }

    fn nodes(number: u32) -> NodeGroup {
        NodeGroup {
            names: format!("n{number:03}"),
            site: None,
            rack: None,
            leafs: None,
            nvlink_domain: None,
            gpu: GpuKind { model: "H100".into(), count: 8, memory_mib: 81_559 },
            nic: None,
            cpus: 8 + number % 50,
            memory_mib: u64::from(64 + number % 70) << 10,
            addr: None,
            failure_domains: Default::default(),
            labels: Default::default(),
        }
    }

    fn filler() -> FillerSpec {
        let resources = Resources { gpus: 3, cpus: 3, memory_mib: 3 << 10, ..Resources::default() };
        FillerSpec {
            name: "filler".into(),
            tenant: "test".into(),
            model: String::new(),
            resources,
            min_instances: 0,
            max_instances: 1_000,
            value_micros: 0,
            warm_up_ms: 0,
            notice_ms: 0,
            withdraw_ms: 0,
            settle_ms: 0,
            evictions_per_h: None,
            ranks: false,
            container: None,
            serving: Box::default(),
            readiness: None,
            command: vec!["true".into()],
            env: Default::default(),
            working_dir: None,
        }
    }

    /// A cluster that spans three pages of rows, and in which adjacent nodes differ.
    pub(crate) fn cluster() -> Cluster {
        let mut cluster = Cluster::new(1);
        let inventory = Inventory { nodes: (0..600).map(nodes).collect(), ..Default::default() };
        apply(
            &mut cluster,
            Command::SetFabric(inventory.expand().expect("the inventory is valid")),
        );
        let ids: Vec<_> = cluster.nodes().iter().map(|(id, _)| id).collect();
        for node in &ids {
            apply(
                &mut cluster,
                Command::NodeUp(NodeReport {
                    node: *node,
                    boot_id: "boot".into(),
                    addr: String::new(),
                    ports: Vec::new(),
                    healthy: GpuMask::first(8),
                    simulated: true,
                    version: String::new(),
                    folder: None,
                    said_ms: None,
                    tasks: Vec::new(),
                    witness: Default::default(),
                }),
            );
        }
        apply(&mut cluster, Command::DeployFiller(filler()));
        let filler = cluster.filler_named("filler").expect("just deployed").id;
        let start = |node| {
            let place = Place { node, gpus: GpuMask::first(3) };
            Decision::StartInstance { filler, place }
        };
        let decisions = ids.into_iter().step_by(3).map(start).collect();
        let based_on = cluster.applied();
        apply(&mut cluster, Command::CommitPlan(Plan { based_on, decisions }));
        cluster
    }

    /// A claim without cores or memory.
    pub(crate) fn claim(gpus: u32) -> Claim {
        let resources = Resources { gpus, ..Resources::default() };
        Claim::new(&resources, &FlatIndex::default())
    }

    #[test]
    fn the_fast_division_of_gpus_is_exact() {
        for gpus in 1..=64 {
            let fits = Fits::new(&claim(gpus));
            (0..=64u8).for_each(|free| {
                assert_eq!(
                    u32::from(fits.by_gpus(free)),
                    u32::from(free) / gpus,
                    "{free} by {gpus}"
                );
            });
        }
    }

    #[test]
    fn the_column_scan_matches_counting_each_node() {
        let cluster = cluster();
        let draft = Draft::new(&cluster);
        for (gpus, cpus, memory_mib) in [(1, 0, 0), (1, 7, 0), (2, 5, 20 << 10), (8, 40, 1)] {
            let resources = Resources { gpus, cpus, memory_mib, ..Resources::default() };
            let claim = Claim::new(&resources, draft.index());
            let fits = Fits::new(&claim);
            for pool in [Pool::Free, Pool::Evicted, Pool::Soon, Pool::Empty] {
                let workers = Counts::of(&draft, &claim, pool);
                for pos in draft.positions() {
                    let (passed, loaded) = (workers.at(pos), one(&draft, &fits, pool, pos));
                    assert_eq!(passed, u32::from(loaded), "{claim:?} {pool:?} {pos:?}");
                }
            }
        }
    }
}
