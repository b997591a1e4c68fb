//! Completes the next attempt of an interrupted gang. Its other workers keep their ranks and their GPUs.
//!
//! The pass tries, from the least to the most disruptive: a spare node, an idle node, a filler's node, a node of a gang
//! that the job can preempt, and another domain for only the affected group.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use rowen_state::{
    Cluster,
    model::{AllocationId, NodeId, Place, reasons::Why},
    scheduler::{
        jobs::{Job, JobSpec, Within},
        nodes::{Task, TaskPhase, Tasks},
    },
};
use rowen_topology::{DomainId, FlatIndex, Level, NodePos};

use crate::{
    ask::{Ask, Candidate},
    book::Demand,
    capacity::{counts::Pool, domains::nearness, draft::Draft, overlay::Overlay},
    grant::{Grant, Placement, places},
    ledger::Ledger,
    passes::{
        allocate, clear,
        coming::{self, Waits},
        reclaim::{self, Pass, Search, Searches},
    },
    trial::Trial,
};

/// The tasks of the last attempt, by rank.
pub(crate) fn tasks<'a>(view: &'a Cluster, job: &'a Job) -> &'a Tasks {
    let own = job.allocation.and_then(|own| view.allocations().get(own));
    own.map_or(&job.last_tasks, |own| &own.tasks)
}

pub(crate) fn place_of(task: &Task) -> Place {
    Place { node: task.node, gpus: task.gpus }
}

/// The places of the groups that have lost no worker, if the job can run with only these.
pub(crate) fn remainder(job: &Job, seats: &[Option<Place>]) -> Option<Vec<Place>> {
    let shape = &job.spec.shape;
    let groups = seats.chunks(shape.step() as usize);
    let whole = groups.filter_map(|group| group.iter().copied().collect::<Option<Vec<Place>>>());
    let places: Vec<Place> = whole.flatten().collect();
    shape.admits_size(job.spec.workers, places.len() as u32).then_some(places)
}

/// Ranks that must share one domain of a level.
struct Group {
    ranks: Range<usize>,
    level: Level,
    /// The number of required groups that are nested in it.
    height: usize,
}

/// The next attempt of a gang. The draft must not offer the GPUs of its seats.
#[derive(Clone)]
pub(crate) struct Gang<'j> {
    job: &'j Job,
    ask: Ask,
    tasks: &'j Tasks,
    /// For each rank: its place. `None` if it needs a new one.
    seats: Vec<Option<Place>>,
    /// Nodes that are up but lost a worker. They are tried last.
    avoid: BTreeSet<NodeId>,
    /// Nodes that cannot be replacements.
    barred: BTreeSet<NodeId>,
    /// [`Pool::Free`] if no filler may be preempted.
    pool: Pool,
    /// The other nodes of its exclusive NVLink domains.
    alone: BTreeSet<NodePos>,
}

/// What the replacements take.
#[derive(Default)]
struct Taken {
    on: Vec<Grant>,
    victims: Vec<AllocationId>,
    /// Each new node with the node that it replaces.
    replaced: Vec<(NodeId, NodeId)>,
}

impl<'j> Gang<'j> {
    pub(crate) fn new(draft: &mut Draft<'j>, job: &'j Job, seats: Vec<Option<Place>>) -> Self {
        let (view, ask) = (draft.view, draft.ask(&job.spec, false));
        let tasks = tasks(view, job);
        let stay: Vec<NodePos> =
            seats.iter().flatten().filter_map(|place| view.pos_of(place.node)).collect();
        let alone = if ask.claim.is_wide() { draft.neighbors(&stay) } else { BTreeSet::new() };
        let lost = tasks.iter().filter(|task| task.phase == TaskPhase::Lost);
        let avoid = lost.map(|task| task.node).collect();
        Gang { job, ask, tasks, seats, avoid, barred: BTreeSet::new(), pool: Pool::Evicted, alone }
    }

    /// The nodes that are closed to other gangs, but not to this one.
    pub(crate) fn own_nodes(&self, view: &Cluster) -> BTreeSet<NodePos> {
        let spares = self.job.spares.iter().filter_map(|node| view.pos_of(*node));
        spares.chain(self.alone.iter().copied()).collect()
    }

    /// Finds places for all ranks. `on` has only the new ones. `demand` is the part of the attempt that is not
    /// charged to its queue yet. The draft is unchanged.
    pub(crate) fn complete(
        &self,
        ledger: &Ledger<'j>,
        trial: &mut Trial<'j>,
        searches: &mut Searches<'j>,
        demand: &Demand<'_>,
    ) -> Option<Placement> {
        let beside_gangs = |draft: &mut Draft<'_>, moves_groups| {
            beside_fillers(draft, &self.ask, |draft| self.find(draft, moves_groups))
        };
        let job = Candidate::placed_before(self.job, self.ask);
        let can_move = self.groups(0).next().is_some();
        [false, true].into_iter().take(1 + usize::from(can_move)).find_map(|moves_groups| {
            beside_gangs(&mut trial.draft, moves_groups).or_else(|| {
                let pass: &Pass<'_> = &|draft| self.find(draft, moves_groups);
                let search = Search { ledger, job: &job, pass: Some(pass), at_limit: None };
                reclaim::for_next_attempt(search, trial, searches, demand)
            })
        })
    }

    /// Moves as many workers as possible off `nodes`, without preempting a gang. It returns `None` if none can move. The
    /// gang must have all its seats. The draft is unchanged.
    pub(crate) fn leave(
        &self,
        draft: &mut Draft<'_>,
        nodes: &[NodeId],
        is_urgent: bool,
    ) -> Option<Placement> {
        let pool = if is_urgent { Pool::Evicted } else { Pool::Free };
        let gang = Gang { barred: nodes.iter().copied().collect(), pool, ..self.clone() };
        let mut ranks_on = gang.ranks_by_node(|rank| gang.barred.contains(&gang.tasks[rank].node));
        let leaving: Vec<_> = nodes.iter().filter_map(|node| ranks_on.remove(node)).collect();
        let first = leaving.first()?;
        let one_by_one = |draft: &mut Draft<'_>| {
            let (mut gang, mut taken, mut full) = (gang.clone(), Taken::default(), BTreeSet::new());
            for ranks in &leaving {
                ranks.iter().for_each(|rank| gang.seats[*rank] = None);
                let bounds = gang.bounds(draft, ranks, false);
                if full.contains(&bounds) || gang.replace(draft, ranks, &mut taken).is_none() {
                    full.insert(bounds);
                    ranks.iter().for_each(|rank| gang.seats[*rank] = self.seats[*rank]);
                }
            }
            (!taken.on.is_empty()).then(|| gang.placement(taken))?
        };
        let with_group = |draft: &mut Draft<'_>| {
            let mut gang = gang.clone();
            first.iter().for_each(|rank| gang.seats[*rank] = None);
            gang.find(draft, true)
        };
        if !is_urgent {
            return coming::after_release(draft, &[], one_by_one);
        }
        beside_fillers(draft, &self.ask, one_by_one)
            .or_else(|| beside_fillers(draft, &self.ask, with_group))
    }

    /// Fills the empty seats, and evicts fillers if necessary. With `moves_groups`, a group that cannot be completed in
    /// its domain moves to another one. The caller must roll the draft back.
    fn find(&self, draft: &mut Draft<'_>, moves_groups: bool) -> Option<Placement> {
        let mut moving: Vec<Group> = Vec::new();
        loop {
            let (before, mut gang) = (draft.checkpoint(), self.clone());
            let rank = match gang.fill(draft, &moving) {
                Ok(taken) => return gang.placement(taken),
                Err(rank) => rank,
            };
            draft.rollback(before);
            let tried = moving.iter().find(|group| group.ranks.contains(&rank));
            let height = tried.map_or(0, |tried| tried.height + 1);
            let wider = self.groups(rank).nth(height).filter(|_| moves_groups)?;
            moving.retain(|group| !wider.ranks.contains(&group.ranks.start));
            moving.push(wider);
        }
    }

    /// Moves the groups, and fills the other empty seats. The error is a rank that has found no place.
    fn fill(&mut self, draft: &mut Draft<'_>, moving: &[Group]) -> Result<Taken, usize> {
        let mut taken = Taken::default();
        moving.iter().for_each(|group| self.seats[group.ranks.clone()].fill(None));
        let moves = |rank| moving.iter().any(|group| group.ranks.contains(&rank));
        let lost = self.ranks_by_node(|rank| self.seats[rank].is_none() && !moves(rank));
        // These come first, because they have no choice of domain.
        for ranks in lost.values() {
            self.replace(draft, ranks, &mut taken).ok_or(ranks[0])?;
        }
        for group in moving {
            self.move_group(draft, group, &mut taken).ok_or(group.ranks.start)?;
        }
        Ok(taken)
    }

    fn ranks_by_node(&self, such: impl Fn(usize) -> bool) -> BTreeMap<NodeId, Vec<usize>> {
        let mut ranks: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
        for (rank, task) in self.tasks.iter().enumerate().filter(|(rank, _)| such(*rank)) {
            ranks.entry(task.node).or_default().push(rank);
        }
        ranks
    }

    fn placement(&self, Taken { on, mut victims, mut replaced }: Taken) -> Option<Placement> {
        let places = self.seats.iter().copied().collect::<Option<Vec<Place>>>()?;
        let mut named = BTreeSet::new();
        victims.retain(|victim| named.insert(*victim)); // An extra replica can be on several nodes.
        replaced.dedup();
        let why = if replaced.is_empty() { Why::KeptGpus } else { Why::Replaced(replaced) };
        Some(Placement { places, on, victims, notice_ms: 0, why, parts: Vec::new() })
    }

    /// Gives new places on one node to ranks that were on one node.
    fn replace(&mut self, draft: &mut Draft<'_>, ranks: &[usize], taken: &mut Taken) -> Option<()> {
        let (claim, workers) = (&self.ask.claim, ranks.len() as u32);
        let pos = self.other_node(draft, ranks)?;
        let mut leaving = clear::victims_on(draft, claim, pos, workers)?;
        let gpus = clear::settle(draft, claim, pos, workers, &leaving)?;
        if claim.is_wide() {
            for near in draft.neighbors(&[pos]) {
                let beside = clear::fillers_on(draft, near);
                beside.iter().for_each(|victim| draft.evict(*victim));
                leaving.extend(beside);
            }
        }
        let places = places(draft.rooms().node(pos), gpus, claim);
        self.seat(ranks.iter().copied().zip(places), taken);
        taken.on.push(Grant { pos, gpus, workers });
        taken.victims.extend(leaving);
        Some(())
    }

    /// Places a group like a gang of its own, in the domain that the rest of the gang requires.
    fn move_group(
        &mut self,
        draft: &mut Draft<'_>,
        group: &Group,
        taken: &mut Taken,
    ) -> Option<()> {
        let mut spec = JobSpec::clone(&self.job.spec);
        (spec.workers, spec.required) = (group.ranks.len() as u32, Some(group.level));
        (spec.preferred, spec.shape.min_workers) = (None, None);
        spec.shape.groups.retain(|inner| inner.workers <= spec.workers);
        if let Some(domain) = self.bounds(draft, &[group.ranks.start], false) {
            let first = NodePos(draft.index().domain(domain).nodes.start);
            *spec.shape.nodes.within =
                Some(Box::new(Within::of(draft.index(), first, domain.level)));
        }
        let barred = self.barred.iter().filter_map(|node| draft.view.pos_of(*node));
        barred.collect::<Vec<_>>().into_iter().for_each(|pos| draft.close(pos));
        let ask = draft.ask(&spec, false);
        let found = allocate::allocate(draft, &ask).or_else(|| coming::evict(draft, &ask))?;
        self.seat(group.ranks.clone().zip(found.places), taken);
        taken.on.extend(found.on);
        taken.victims.extend(found.victims);
        Some(())
    }

    fn seat(&mut self, places: impl Iterator<Item = (usize, Place)>, taken: &mut Taken) {
        for (rank, place) in places {
            self.seats[rank] = Some(place);
            let old = self.tasks[rank].node;
            taken.replaced.extend((place.node != old).then_some((place.node, old)));
        }
    }

    /// The replacement for a node. It prefers the lowest risk, then a spare node, then a node in the domain that the job
    /// prefers, then a node without evictions, then the nearest, then the fullest.
    fn other_node(&self, draft: &mut Draft<'_>, ranks: &[usize]) -> Option<NodePos> {
        let (ask, workers) = (&self.ask, ranks.len() as u32);
        let claims = [ask.claim, ask.claim.alone()];
        // The gang already has exclusive use of these NVLink domains.
        let claim_at = |pos| &claims[usize::from(self.alone.contains(&pos))];
        for claim in &claims[..1 + usize::from(!self.alone.is_empty())] {
            draft.count(claim, Pool::Free);
            draft.count(claim, Pool::Evicted);
        }
        let (draft, index) = (&*draft, draft.index());
        let (near, old) = (self.neighbor(draft, ranks), self.tasks[ranks[0]].node);
        let nodes_of = |domain: Option<DomainId>| {
            domain.map_or(0..index.node_count(), |domain| index.domain(domain).nodes.clone())
        };
        let preferred = nodes_of(self.bounds(draft, ranks, true));
        let workers_by_domain = self.workers_by_domain(draft);
        let fits = |pos: &NodePos| {
            let node = draft.rooms().node(*pos);
            draft.counted(claim_at(*pos), self.pool).at(*pos) >= workers
                && !draft.view.fails_checks(node)
                && !self.barred.contains(&node)
                && self.keeps_spread(index, &workers_by_domain, *pos, workers)
        };
        let nodes = nodes_of(self.bounds(draft, ranks, false));
        nodes.map(NodePos).filter(fits).min_by_key(|pos| {
            let node = draft.rooms().node(*pos);
            (
                draft.risk(&ask.claim, *pos),
                !self.job.spares.contains(&node),
                self.avoid.contains(&node) || draft.suspects().contains(pos),
                !preferred.contains(&pos.0),
                draft.counted(claim_at(*pos), Pool::Free).at(*pos) < workers, // fillers would have to leave
                node != old,
                Reverse(near.map(|near| nearness(index, near, *pos))),
                draft.free_at(*pos),
                *pos,
            )
        })
    }

    /// The required groups that contain a rank, the innermost first. A gang that requires a level is one too.
    fn groups(&self, rank: usize) -> impl Iterator<Item = Group> + use<'j> {
        let spec = &self.job.spec;
        let groups = spec.shape.groups.iter().rev().filter(|group| !group.preferred);
        let groups = groups.map(|group| (group.level, group.workers as usize));
        let all = groups.chain(spec.required.zip(Some(self.seats.len())));
        all.enumerate().map(move |(height, (level, size))| {
            let first = rank / size * size;
            Group { ranks: first..first + size, level, height }
        })
    }

    /// The tightest domain in which the new node must be, because the others of the gang or of the group are there. With
    /// `prefers`, the levels that the job only prefers count too.
    fn bounds(&self, draft: &Overlay<'_>, ranks: &[usize], prefers: bool) -> Option<DomainId> {
        let spec = &self.job.spec;
        let level = spec.preferred.filter(|_| prefers).or(spec.required).unwrap_or(Level::Site);
        let groups = spec.shape.groups.iter().filter(|group| prefers || !group.preferred);
        let groups = groups.map(|group| (group.level, group.workers as usize));
        let all = std::iter::once((level, self.seats.len())).chain(groups);
        let domains = all.filter_map(|(level, size)| {
            let mut chunks = ranks.iter().map(|rank| rank / size * size);
            let stays = chunks
                .find_map(|from| (from..from + size).find_map(|rank| self.pos_of(draft, rank)));
            Some(draft.index().domain_of(stays?, level))
        });
        domains.max_by_key(|domain| domain.level)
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

/// Runs `pass` as if the fillers that are already stopping had stopped. The draft is unchanged.
fn beside_fillers(
    draft: &mut Draft<'_>,
    ask: &Ask,
    pass: impl FnOnce(&mut Draft<'_>) -> Option<Placement>,
) -> Option<Placement> {
    let leavers = coming::leavers(draft, Waits::ForFillers, None);
    let leavers = coming::in_time(&leavers, coming::longest_notice_ms(draft.view));
    let found = coming::after_release(draft, &leavers, pass)?;
    let why = found.why.clone();
    Some(Placement { why, ..coming::awaiting(draft, &ask.claim, found, &leavers) })
}
