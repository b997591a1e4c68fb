//! The swap pass replaces a node that a gang has lost, while the gang keeps its other nodes. It runs before any waiting
//! gang is considered, because the kept nodes are idle until the next attempt is fully placed.
//!
//! The pass uses the gang's spare nodes first, then the nearest suitable node, evicting fillers if necessary. While the
//! previous attempt is still stopping, a better node may become free. If there is no replacement once that attempt has
//! stopped, the gang continues with fewer workers if the job allows it. Otherwise it waits like any other gang.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use rowen_state::{
    Cluster, Decision, Job, NodeId, Place, Start, Task, TaskPhase, Tasks, Wait, Why,
};
use rowen_topology::{DomainId, FlatIndex, Level, NodePos};

use crate::{
    ask::{Ask, Candidate},
    capacity::{counts::Pool, domains::nearness, draft::Draft, overlay::Overlay},
    grant::{Given, Grant, Placement, places, put_on},
    ledger::Ledger,
    passes::{
        clear,
        coming::{self, Waits},
    },
    trial::{NextAttempt, Trial},
};

/// The next attempt of a gang that has lost nodes. Returns `None` if nothing can be decided yet.
pub(crate) fn swap(ledger: &Ledger<'_>, trial: &mut Trial<'_>, job: &Job) -> Option<NextAttempt> {
    let view = ledger.view;
    let overcommitted = is_overcommitted(&trial.draft, job);
    let before = trial.draft.checkpoint();
    let found = replaced(ledger, trial, job, overcommitted);
    if !matches!(found, Some(Some(_))) {
        trial.draft.rollback(before);
    }
    found.unwrap_or_else(|| {
        let decision = job.allocation.is_none().then(|| without_replacement(view, job));
        let decision = decision.filter(|decision| is_acceptable(view, decision, overcommitted))?;
        Some(NextAttempt { decision, given: None })
    })
}

/// Whether apply would accept a swap now. It would not if a victim was already evicted for another gang.
fn is_acceptable(view: &Cluster, decision: &Decision, overcommitted: bool) -> bool {
    match decision {
        Decision::Swap { job, places, victims, .. } => {
            !overcommitted && view.admits_swap(*job, places, victims)
        }
        _ => true,
    }
}

/// Whether this plan has overcommitted the cores or memory of one of the gang's remaining nodes, until other gangs'
/// victims stop.
fn is_overcommitted(draft: &Overlay<'_>, job: &Job) -> bool {
    let claim = &job.spec.resources;
    let kept = job.hold.iter().flat_map(|hold| &hold.places);
    kept.filter_map(|place| draft.view.pos_of(place.node)).any(|pos| {
        let host = draft.room(pos).host;
        (claim.cpus > 0 && host.cpus < 0) || (claim.memory_mib > 0 && host.memory_mib < 0)
    })
}

/// The tasks of the last attempt, by rank.
fn tasks<'a>(view: &'a Cluster, job: &'a Job) -> &'a Tasks {
    let own = job.allocation.and_then(|own| view.allocations().get(own));
    own.map_or(&job.last_tasks, |own| &own.tasks)
}

/// For each rank: its place, if the gang keeps it.
fn seats(job: &Job, tasks: &Tasks) -> Vec<Option<Place>> {
    let mut kept = job.hold.iter().flat_map(|hold| &hold.places).copied().peekable();
    let place = |task: &Task| Place { node: task.node, gpus: task.gpus };
    tasks.iter().map(|task| kept.next_if_eq(&place(task))).collect()
}

/// The gang's placement with replacements for its lost nodes. Returns `None` if there are no replacements, and
/// `Some(None)` if they cannot be used yet.
fn replaced(
    ledger: &Ledger<'_>,
    trial: &mut Trial<'_>,
    job: &Job,
    overcommitted: bool,
) -> Option<Option<NextAttempt>> {
    let (view, draft) = (ledger.view, &mut trial.draft);
    let tasks = tasks(view, job);
    let ask = draft.ask(&job.spec, false);
    let seats = seats(job, tasks);
    let stay: Vec<NodePos> =
        seats.iter().flatten().filter_map(|place| view.pos_of(place.node)).collect();
    let alone = if ask.claim.is_wide() { draft.neighbors(&stay) } else { BTreeSet::new() };
    let mut gang = Gang { job, seats, avoid: BTreeSet::new(), alone };
    let mut lost: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
    for (rank, task) in tasks.iter().enumerate().filter(|(rank, _)| gang.seats[*rank].is_none()) {
        lost.entry(task.node).or_default().push(rank);
        if task.phase == TaskPhase::Lost {
            gang.avoid.insert(task.node);
        }
    }
    let spares = job.spares.iter().filter_map(|node| view.pos_of(*node));
    let closed: BTreeSet<NodePos> = spares.chain(gang.alone.iter().copied()).collect();
    closed.iter().for_each(|pos| draft.open(*pos));
    let leavers = coming::leavers(draft, Waits::ForFillers, None);
    let leavers = coming::in_time(&leavers, coming::longest_notice_ms(view));
    let found = coming::after_release(draft, &leavers, |draft| gang.find(draft, &ask, lost))?;
    let why = found.why.clone();
    let found = coming::awaiting(draft, &ask.claim, found, &leavers);
    put_on(draft, &ask.claim, &found.on, &found.victims);
    let taken: BTreeSet<NodePos> = found.nodes().collect();
    closed.difference(&taken).for_each(|pos| draft.close(*pos));
    let places = gang.seats.into_iter().collect::<Option<Vec<Place>>>()?;
    let more: u64 = view.beyond(job.id, &places).values().sum();
    if more > 0 && ledger.queues.over_limit(&job.spec, more).is_some() {
        return None;
    }
    let decision = Decision::Swap { job: job.id, places, victims: found.victims.clone(), why };
    if !is_acceptable(view, &decision, overcommitted) {
        return Some(None);
    }
    let new = found.on.iter().filter(|grant| !job.spares.contains(&draft.rooms().node(grant.pos)));
    let more_gpus = new.map(|grant| u64::from(grant.gpus.count())).sum();
    let candidate = Candidate::placed_before(job, ask);
    let given = Given::of(&candidate, &found, view.now_ms());
    Some(Some(NextAttempt { decision, given: Some((given, more_gpus)) }))
}

/// The decision for a gang whose attempt has ended without a replacement node. It continues with its remaining whole
/// groups if that is enough workers. Otherwise it waits.
fn without_replacement(view: &Cluster, job: &Job) -> Decision {
    let seats = seats(job, tasks(view, job));
    let shape = &job.spec.shape;
    let groups = seats.chunks(shape.step() as usize);
    let whole = groups.filter_map(|group| group.iter().copied().collect::<Option<Vec<Place>>>());
    let places: Vec<Place> = whole.flatten().collect();
    let id = job.id;
    match shape.admits_size(job.spec.workers, places.len() as u32) {
        true => {
            let why = Why::Fewer { workers: places.len() as u32, of: seats.len() as u32 };
            Decision::Swap { job: id, places, victims: Vec::new(), why }
        }
        false => {
            let reason = Wait { why: Why::NotReplaced, start: Start::Unknown };
            Decision::Wait { job: id, reason }
        }
    }
}

struct Gang<'j> {
    job: &'j Job,
    /// For each rank: its place. `None` if it is lost.
    seats: Vec<Option<Place>>,
    /// Nodes that are up but lost a worker. They are tried last.
    avoid: BTreeSet<NodeId>,
    /// The other nodes of its exclusive NVLink domains.
    alone: BTreeSet<NodePos>,
}

impl Gang<'_> {
    /// Finds replacements for the lost nodes and the fillers to evict there, and assigns the workers.
    fn find(
        &mut self,
        draft: &mut Draft<'_>,
        ask: &Ask,
        lost: BTreeMap<NodeId, Vec<usize>>,
    ) -> Option<Placement> {
        let (mut on, mut victims, mut replaced) = (Vec::new(), Vec::new(), Vec::new());
        for (node, ranks) in lost {
            let workers = ranks.len() as u32;
            let pos = self.other_node(draft, ask, &ranks)?;
            let mut leaving = clear::victims_on(draft, &ask.claim, pos, workers)?;
            let gpus = clear::settle(draft, &ask.claim, pos, workers, &leaving)?;
            if ask.claim.is_wide() {
                for near in draft.neighbors(&[pos]) {
                    let beside = clear::fillers_on(draft, near);
                    beside.iter().for_each(|victim| draft.evict(*victim));
                    leaving.extend(beside);
                }
            }
            let new = draft.rooms().node(pos);
            let places = places(new, gpus, &ask.claim);
            ranks.into_iter().zip(places).for_each(|(rank, place)| self.seats[rank] = Some(place));
            on.push(Grant { pos, gpus, workers });
            victims.extend(leaving);
            replaced.push((new, node));
        }
        let mut named = BTreeSet::new();
        victims.retain(|victim| named.insert(*victim)); // An extra replica can be on several nodes.
        let (places, why) = (Vec::new(), Why::Replaced(replaced));
        Some(Placement { places, on, victims, notice_ms: 0, why, parts: Vec::new() })
    }

    /// The replacement for a lost node. It prefers the lowest risk, then a spare node, then the nearest node, then a
    /// node without evictions, then the fullest.
    fn other_node(&self, draft: &mut Draft<'_>, ask: &Ask, ranks: &[usize]) -> Option<NodePos> {
        let workers = ranks.len() as u32;
        let claims = [ask.claim, ask.claim.alone()];
        // The gang already has exclusive use of these NVLink domains.
        let claim_at = |pos| &claims[usize::from(self.alone.contains(&pos))];
        for claim in &claims[..1 + usize::from(!self.alone.is_empty())] {
            draft.count(claim, Pool::Free);
            draft.count(claim, Pool::Evicted);
        }
        let (draft, index) = (&*draft, draft.index());
        let near = self.neighbor(draft, ranks);
        let nodes = match self.bounds(draft, ranks) {
            Some(domain) => index.domain(domain).nodes.clone(),
            None => 0..index.node_count(),
        };
        let workers_by_domain = self.workers_by_domain(draft);
        let fits = |pos: &NodePos| {
            draft.counted(claim_at(*pos), Pool::Evicted).at(*pos) >= workers
                && !draft.view.fails_checks(draft.rooms().node(*pos))
                && self.keeps_spread(index, &workers_by_domain, *pos, workers)
        };
        nodes.map(NodePos).filter(fits).min_by_key(|pos| {
            let node = draft.rooms().node(*pos);
            (
                draft.risk(&ask.claim, *pos),
                !self.job.spares.contains(&node),
                self.avoid.contains(&node),
                Reverse(near.map(|near| nearness(index, near, *pos))),
                draft.counted(claim_at(*pos), Pool::Free).at(*pos) < workers, // fillers would have to leave
                draft.free_at(*pos),
                *pos,
            )
        })
    }

    fn pos_of(&self, draft: &Overlay<'_>, rank: usize) -> Option<NodePos> {
        draft.view.pos_of(self.seats.get(rank)?.as_ref()?.node)
    }

    /// The node of the nearest rank that is not lost.
    fn neighbor(&self, draft: &Overlay<'_>, ranks: &[usize]) -> Option<NodePos> {
        let first = *ranks.first()?;
        let before = (0..first).rev().find_map(|rank| self.pos_of(draft, rank));
        before.or_else(|| (first..self.seats.len()).find_map(|rank| self.pos_of(draft, rank)))
    }

    /// The tightest domain in which the new node must be, because the others of the gang or of the group are there.
    fn bounds(&self, draft: &Overlay<'_>, ranks: &[usize]) -> Option<DomainId> {
        let spec = &self.job.spec;
        let whole = (spec.required.unwrap_or(Level::Site), self.seats.len());
        let groups = spec.shape.groups.iter().filter(|group| !group.preferred);
        let groups = groups.map(|group| (group.level, group.workers as usize));
        let all = std::iter::once(whole).chain(groups);
        let domains = all.filter_map(|(level, size)| {
            let mut chunks = ranks.iter().map(|rank| rank / size * size);
            let stays = chunks
                .find_map(|from| (from..from + size).find_map(|rank| self.pos_of(draft, rank)));
            Some(draft.index().domain_of(stays?, level))
        });
        domains.max_by_key(|domain| domain.level)
    }

    /// Workers in each domain of the levels over which the gang is spread.
    fn workers_by_domain(&self, draft: &Overlay<'_>) -> BTreeMap<DomainId, u32> {
        let mut workers_by_domain = BTreeMap::new();
        for spread in &self.job.spec.shape.spread {
            let sits = (0..self.seats.len()).filter_map(|rank| self.pos_of(draft, rank));
            for pos in sits {
                *workers_by_domain
                    .entry(draft.index().domain_of(pos, spread.level))
                    .or_default() += 1;
            }
        }
        workers_by_domain
    }

    fn keeps_spread(
        &self,
        index: &FlatIndex,
        workers_by_domain: &BTreeMap<DomainId, u32>,
        pos: NodePos,
        workers: u32,
    ) -> bool {
        self.job.spec.shape.spread.iter().all(|spread| {
            let there =
                workers_by_domain.get(&index.domain_of(pos, spread.level)).copied().unwrap_or(0);
            there + workers <= spread.workers
        })
    }
}
