//! Generates plans for the random tests. A small greedy planner produces valid decisions, which must all be accepted on
//! the state that they were computed for. Invalid decisions must all be rejected.

use std::collections::BTreeMap;

use rowen_state::{
    Cluster,
    model::{
        AllocationId, FillerId, GpuMask, JobId, NodeId, Place,
        reasons::{Start, Wait, Why},
    },
    scheduler::{
        fillers::{FillerState, Revision},
        jobs::{Job, JobState, Resources},
        nodes::{GpuSlot, Node, Owner, Sharer, Sharers},
        plans::{Decision, Plan},
    },
};
use rowen_topology::Level;

use crate::rng::Rng;

/// What the plan being made has given away already.
struct Draft<'a> {
    cluster: &'a Cluster,
    taken: BTreeMap<NodeId, GpuMask>,
    /// The thousandths of each GPU that the plan has given away, and to whom.
    shares: BTreeMap<(NodeId, u32), (u32, Sharers)>,
    victims: Vec<AllocationId>,
}

/// Starts, holds and instances that fit the state as it is. The cores and memory that jobs claim are ignored.
pub(crate) fn sensible(rng: &mut Rng, cluster: &Cluster) -> Plan {
    let mut draft =
        Draft { cluster, taken: BTreeMap::new(), shares: BTreeMap::new(), victims: Vec::new() };
    let mut decisions = Vec::new();
    let evict = rng.chance(60);
    for job in cluster.lacking() {
        if rng.chance(70) {
            decisions.extend(draft.swap(job));
        }
    }
    for job in cluster.queue().take(4) {
        decisions.push(
            draft
                .gang(job, evict)
                .unwrap_or_else(|| Decision::Wait { job: job.id, reason: waits("does not fit") }),
        );
    }
    for job in cluster.growing() {
        if rng.chance(60)
            && let Some(decision) = draft.growth(job)
        {
            decisions.push(decision);
        }
    }
    for job in cluster.movable() {
        if rng.chance(30)
            && let Some(decision) = draft.elsewhere(job)
        {
            decisions.push(decision);
        }
    }
    if rng.chance(70) {
        decisions.extend(cluster.sparing().filter_map(|job| draft.spare(job)));
    }
    if rng.chance(70) {
        for filler in cluster.fillers().values().filter(|f| f.state == FillerState::Active) {
            let (now_ms, mut has) = (cluster.now_ms(), cluster.headcount(filler));
            if cluster.meta().version < 2 {
                has.present = filler.instances.len() as u32; // those that leave count, too
            }
            let falls_back = filler.is_on_trial() && has.present > 0;
            let revision = if falls_back { Revision::Fallback } else { Revision::Present };
            let Some((spec, backoff)) = filler.startable(revision, now_ms) else { continue };
            let missing = filler.room_for(revision, has, filler.may_have(now_ms), now_ms);
            let start = |place| match revision {
                Revision::Present => Decision::StartInstance { filler: filler.id, place },
                Revision::Fallback => Decision::StartFallback { filler: filler.id, place },
            };
            let wanted = &spec.resources;
            for _ in 0..missing {
                let fits = |node: &Node| {
                    wanted.gpu_model.as_ref().is_none_or(|m| *m == node.gpu_model)
                        && !backoff.pauses(node.id, now_ms)
                };
                let mut nodes = cluster.nodes().values().filter(|node| fits(node));
                if wanted.is_share() {
                    let sharer = Sharer::of_filler(spec);
                    let Some(place) = nodes.find_map(|node| draft.beside(node, wanted, sharer))
                    else {
                        break;
                    };
                    draft.share(place, wanted, sharer);
                    decisions.push(start(place));
                    continue;
                }
                let Some(place) = nodes.find_map(|node| {
                    let gpus = draft.free(node).lowest(wanted.gpus)?;
                    Some(Place { node: node.id, gpus })
                }) else {
                    break;
                };
                draft.take(place);
                decisions.push(start(place));
            }
            decisions.push(Decision::Unfilled { filler: filler.id, reason: Some(said("no room")) });
        }
    }
    Plan { based_on: cluster.applied(), decisions }
}

impl Draft<'_> {
    /// The free GPUs of a node. There are none if a gang has the node for itself.
    fn free(&self, node: &Node) -> GpuMask {
        if taken_whole(self.cluster, node, None) {
            return GpuMask::NONE;
        }
        node.free().without(self.taken(node)).without(self.shared(node))
    }

    fn taken(&self, node: &Node) -> GpuMask {
        self.taken.get(&node.id).copied().unwrap_or_default()
    }

    /// GPUs of which the plan has given away shares.
    fn shared(&self, node: &Node) -> GpuMask {
        let here = self.shares.keys().filter(|(id, _)| *id == node.id);
        here.map(|(_, gpu)| *gpu).collect()
    }

    /// A GPU of the node that has room for a share. The GPU with the most sharers comes first.
    fn beside(&self, node: &Node, wanted: &Resources, sharer: Sharer<'_>) -> Option<Place> {
        if taken_whole(self.cluster, node, None) || !node.schedulable() {
            return None;
        }
        let taken = self.taken(node);
        let open = |gpu: &u32, slot: &GpuSlot| {
            let (more, planned) = self.shares.get(&(node.id, *gpu)).copied().unwrap_or_default();
            let milli = slot.taken_milli(|_| false) + more + wanted.taken_milli();
            slot.healthy
                && slot.held.is_none()
                && !taken.contains(*gpu)
                && milli <= 1_000
                && planned.admit(sharer.into())
                && self.cluster.sharing(slot).all(|one| self.cluster.may_share(sharer, one))
        };
        let slots = (0u32..).zip(&node.gpus).filter(|(gpu, slot)| open(gpu, slot));
        let (gpu, _) = slots.max_by_key(|(_, slot)| slot.sharers.len())?;
        Some(Place { node: node.id, gpus: GpuMask::one(gpu) })
    }

    fn share(&mut self, place: Place, wanted: &Resources, sharer: Sharer<'_>) {
        for gpu in place.gpus.iter() {
            let (milli, sharers) = self.shares.entry((place.node, gpu)).or_default();
            *milli += wanted.taken_milli();
            *sharers = sharers.and(sharer.into());
        }
    }

    /// Starts a share where there is room, or has instances leave for it, but no more than it must.
    fn notebook(&mut self, job: &Job, evict: bool) -> Option<Decision> {
        let wanted = &job.spec.resources;
        let nodes = || self.cluster.nodes().values().filter(|node| self.open_to(job, node));
        let sharer = Sharer::of_job(&job.spec);
        if let Some(place) = nodes().find_map(|node| self.beside(node, wanted, sharer)) {
            self.share(place, wanted, sharer);
            let (places, why) = (vec![place], said("fits"));
            return Some(Decision::Start { job: job.id, places, why });
        }
        let (place, victims) =
            nodes().filter(|_| evict).find_map(|node| self.cleared(node, wanted, sharer))?;
        self.take(place);
        self.victims.extend(&victims);
        let (places, why) = (vec![place], said("fits after evictions"));
        Some(Decision::Hold { job: job.id, places, victims, why })
    }

    fn cleared(
        &self,
        node: &Node,
        wanted: &Resources,
        sharer: Sharer<'_>,
    ) -> Option<(Place, Vec<AllocationId>)> {
        if taken_whole(self.cluster, node, None) || !node.schedulable() {
            return None;
        }
        let closed = self.taken(node).or(self.shared(node));
        (0u32..).zip(&node.gpus).find_map(|(gpu, slot)| {
            if !slot.healthy || slot.held.is_some() || closed.contains(gpu) {
                return None;
            }
            let mut victims = Vec::new();
            for owner in slot.owners().filter(|owner| self.may_go(*owner)) {
                victims.push(owner);
                let stays_milli = slot.taken_milli(|owner| victims.contains(&owner));
                let mut stay = self.cluster.sharing(slot).filter(|one| !victims.contains(&one.id));
                if stays_milli + wanted.taken_milli() <= 1_000
                    && stay.all(|one| self.cluster.may_share(sharer, one))
                {
                    return Some((Place { node: node.id, gpus: GpuMask::one(gpu) }, victims));
                }
            }
            None
        })
    }

    fn may_go(&self, id: AllocationId) -> bool {
        let allocation = self.cluster.allocations().get(id).expect("an owner is there");
        allocation.stop.is_none()
            && matches!(allocation.owner, Owner::Instance { .. })
            && !self.victims.contains(&id)
    }

    /// Healthy GPUs of the instances that may still be evicted.
    fn reclaimable(&self, node: &Node) -> GpuMask {
        let healthy = node.mask(|slot| slot.healthy);
        let known = node.mask(|slot| slot.owners().any(|owner| self.victims.contains(&owner)));
        let taken = self.taken(node).or(self.shared(node)).or(known);
        self.cluster.reclaimable(node).and(healthy).without(taken)
    }

    /// Whether a node's domain is empty but for the attempt `own`, in the state and in this plan.
    fn alone(&self, node: &Node, level: Level, own: Option<AllocationId>) -> bool {
        near(self.cluster, node, level).into_iter().all(|node| {
            node.owners().iter().all(|owner| Some(*owner) == own)
                && node.holders().is_empty()
                && self.cluster.spare_of(node.id).is_none()
                && !self.taken.contains_key(&node.id)
                && self.shared(node).is_empty()
        })
    }

    /// Keeps the places that a gang has left, and finds free ones for the rest. If there are none, the gang gives up
    /// once it may.
    fn swap(&mut self, job: &Job) -> Option<Decision> {
        let hold = job.hold.as_ref()?;
        let (id, alone) = (job.id, job.spec.shape.nodes.exclusive);
        let whole = hold.places.len() + hold.lacks as usize;
        for domain in self.domains(job.spec.required.unwrap_or(Level::Site)) {
            let mut places = hold.places.clone();
            let nodes = domain.iter().filter_map(|id| self.cluster.nodes().get(*id));
            for node in nodes.filter(|node| self.open_to(job, node)) {
                let mut usable = self.free(node);
                while places.len() < whole
                    && alone.is_none_or(|level| self.alone(node, level, None))
                    && let Some(gpus) = usable.lowest(job.spec.resources.gpus)
                {
                    usable = usable.without(gpus);
                    places.push(Place { node: node.id, gpus });
                }
            }
            let inside = places.iter().all(|place| domain.contains(&place.node));
            if places.len() == whole && inside && has_form(self.cluster, job, &places) {
                self.keep(job, &places);
                let (victims, why) = (Vec::new(), said("others came free"));
                return Some(Decision::Swap { job: id, places, victims, why });
            }
        }
        let over = job.state == JobState::Holding;
        over.then(|| Decision::Wait { job: id, reason: waits("nothing else is free") })
    }

    /// One more spare node.
    fn spare(&mut self, job: &Job) -> Option<Decision> {
        let own = job.allocation.and_then(|own| self.cluster.allocations().get(own));
        if own.is_some_and(|own| self.victims.contains(&own.id)) {
            return None; // it moves
        }
        let held = job.hold.iter().flat_map(|hold| hold.places.iter().map(|place| place.node));
        let first = held.chain(own.iter().flat_map(|own| own.tasks.iter().map(|task| task.node)));
        let first = first.into_iter().next()?;
        let domains = self.domains(job.spec.required.unwrap_or(Level::Site));
        let domain = domains.into_iter().find(|domain| domain.contains(&first))?;
        let gang = |id| {
            let owner = self.cluster.allocations().get(id).expect("an owner is there").owner;
            matches!(owner, Owner::Gang { .. })
        };
        let nodes = domain.into_iter().filter_map(|id| self.cluster.nodes().get(id));
        let node = nodes.into_iter().find(|node| {
            let healthy = node.mask(|slot| slot.healthy).count();
            self.open_to(job, node)
                && self.cluster.spare_of(node.id).is_none()
                && !self.cluster.is_foreign(&job.spec.queue, node.id)
                && node.schedulable()
                && !taken_whole(self.cluster, node, None)
                && healthy >= job.spec.resources.gpus
                && !node.owners().into_iter().any(gang)
                && node.holders().is_empty()
                && !self.taken.contains_key(&node.id)
                && self.shared(node).is_empty()
        })?;
        let more = self.cluster.gpus_of(&[Place { node: node.id, gpus: node.mask(|_| true) }]);
        if self.cluster.check_limits(&job.spec, &more).is_err() {
            return None;
        }
        self.take(Place { node: node.id, gpus: GpuMask(u64::MAX) });
        Some(Decision::Spare { job: job.id, nodes: vec![node.id] })
    }

    /// Whether a node suits a job, and is not the spare node of another gang.
    fn open_to(&self, job: &Job, node: &Node) -> bool {
        let models = &job.spec.shape.nodes.gpu_models;
        let model = job.spec.resources.gpu_model.as_ref();
        model.is_none_or(|model| *model == node.gpu_model)
            && (models.is_empty() || models.contains(&node.gpu_model))
            && !job.spec.shape.nodes.exclude.contains(&node.name)
            && self.cluster.spare_of(node.id).is_none_or(|other| other == job.id)
    }

    /// A larger attempt, on free GPUs and on those that the gang has.
    fn growth(&mut self, job: &Job) -> Option<Decision> {
        let own = self.cluster.allocations().get(job.allocation?)?;
        if job.grows_ms().is_none_or(|due_ms| self.cluster.now_ms() < due_ms) {
            return None;
        }
        let level = job.spec.required.unwrap_or(Level::Site);
        for domain in self.domains(level) {
            let places = self.places(job, &domain, false, Some(own.id));
            if let Some(places) = places.filter(|places| places.len() > own.tasks.len()) {
                self.keep(job, &places);
                self.victims.push(own.id);
                let why = said("more came free");
                return Some(Decision::Grow { job: job.id, places, victims: Vec::new(), why });
            }
        }
        None
    }

    /// Another place for a gang, on free GPUs and with as many workers.
    fn elsewhere(&mut self, job: &Job) -> Option<Decision> {
        let own = self.cluster.allocations().get(job.allocation?)?;
        let is_early = job.moves_ms().is_none_or(|due_ms| self.cluster.now_ms() < due_ms);
        if is_early || self.victims.contains(&own.id) {
            return None;
        }
        let domains = self.domains(job.spec.required.unwrap_or(Level::Site));
        let places = domains.iter().find_map(|domain| {
            let places = self.places(job, domain, false, None)?;
            (places.len() == own.tasks.len()).then_some(places)
        })?;
        self.keep(job, &places);
        self.victims.push(own.id);
        let (job, victims, why) = (job.id, Vec::new(), said("to make room"));
        Some(Decision::Move { job, places, victims, why })
    }

    /// Counts what a decision takes. If the gang wants domains for itself, these are taken whole.
    fn keep(&mut self, job: &Job, places: &[Place]) {
        for place in places {
            self.take(*place);
            let node = self.cluster.nodes().get(place.node).expect("a place names a node");
            let level = job.spec.shape.nodes.exclusive;
            for node in level.map_or(Vec::new(), |level| near(self.cluster, node, level)) {
                self.take(Place { node: node.id, gpus: GpuMask(u64::MAX) });
            }
        }
    }

    fn take(&mut self, place: Place) {
        let taken = self.taken.entry(place.node).or_default();
        *taken = taken.or(place.gpus);
    }

    /// The first domain that takes the whole gang, on free GPUs or else by evictions.
    fn gang(&mut self, job: &Job, evict: bool) -> Option<Decision> {
        if job.spec.resources.is_share() {
            return self.notebook(job, evict);
        }
        let level = job.spec.required.unwrap_or(Level::Site);
        let passes: &[bool] = if evict { &[false, true] } else { &[false] };
        for evict in passes {
            for domain in self.domains(level) {
                if let Some(places) = self.places(job, &domain, *evict, None) {
                    return Some(self.decide(job, places));
                }
            }
        }
        None
    }

    fn domains(&self, level: Level) -> Vec<Vec<NodeId>> {
        let mut domains: BTreeMap<u32, Vec<NodeId>> = BTreeMap::new();
        for node in self.cluster.nodes().values() {
            let pos = self.cluster.pos_of(node.id).expect("every node has a position");
            let domain = self.cluster.index().domain_of(pos, level);
            domains.entry(domain.ordinal).or_default().push(node.id);
        }
        domains.into_values().collect()
    }

    /// `own`: the running attempt, whose GPUs the new one may use.
    fn places(
        &self,
        job: &Job,
        domain: &[NodeId],
        evict: bool,
        own: Option<AllocationId>,
    ) -> Option<Vec<Place>> {
        let wanted = &job.spec.resources;
        let shape = &job.spec.shape;
        let mut places = Vec::new();
        for id in domain {
            let node = self.cluster.nodes().get(*id).expect("listed above");
            if !self.open_to(job, node) {
                continue;
            }
            let alone = |level| !evict && self.alone(node, level, own);
            if shape.nodes.exclusive.is_some_and(|level| !alone(level)) {
                continue;
            }
            let mut usable = self.free(node);
            if let Some(own) = own.filter(|_| node.schedulable()) {
                let taken = self.taken.get(&node.id).copied().unwrap_or_default();
                let theirs =
                    |slot: &GpuSlot| slot.healthy && slot.held.is_none() && slot.owner == Some(own);
                usable = usable.or(node.mask(theirs).without(taken));
            }
            if evict && !taken_whole(self.cluster, node, None) {
                usable = usable.or(self.reclaimable(node));
            }
            while places.len() < job.spec.workers as usize
                && let Some(gpus) = usable.lowest(wanted.gpus)
            {
                usable = usable.without(gpus);
                places.push(Place { node: *id, gpus });
            }
        }
        let sizes = (1..=places.len() as u32).rev();
        let size = { sizes }.find(|size| shape.admits_size(job.spec.workers, *size))?;
        places.truncate(size as usize);
        has_form(self.cluster, job, &places).then_some(places)
    }

    fn decide(&mut self, job: &Job, places: Vec<Place>) -> Decision {
        let mut victims: Vec<_> =
            places.iter().flat_map(|place| owners(self.cluster, *place)).collect();
        victims.sort_unstable();
        victims.dedup();
        self.keep(job, &places);
        let job = job.id;
        self.victims.extend(&victims);
        if victims.is_empty() {
            return Decision::Start { job, places, why: said("fits") };
        }
        Decision::Hold { job, places, victims, why: said("fits after evictions") }
    }
}

/// The nodes of a node's domain, itself among them.
fn near<'a>(cluster: &'a Cluster, node: &Node, level: Level) -> Vec<&'a Node> {
    let domain = |node: &Node| {
        let pos = cluster.pos_of(node.id).expect("every node has a position");
        cluster.index().domain_of(pos, level)
    };
    cluster.nodes().values().filter(|other| domain(other) == domain(node)).collect()
}

/// Whether a gang on the node, or near it, has or holds the node or its NVLink domain for itself.
fn taken_whole(cluster: &Cluster, node: &Node, but: Option<AllocationId>) -> bool {
    [Level::Node, Level::Nvlink].into_iter().any(|level| {
        let exclusive = |job: &JobId| {
            let job = cluster.jobs().get(*job);
            job.is_some_and(|job| job.spec.shape.nodes.exclusive == Some(level))
        };
        near(cluster, node, level).into_iter().any(|node| {
            let owners = node.owners().into_iter().filter(|owner| Some(*owner) != but);
            let mut owners =
                owners.map(|id| cluster.allocations().get(id).expect("it is listed").owner);
            owners.any(|owner| matches!(owner, Owner::Gang { job, .. } if exclusive(&job)))
                || node.holders().iter().any(exclusive)
        })
    })
}

/// Whether the required groups are together, and no domain has more workers than the job allows.
fn has_form(cluster: &Cluster, job: &Job, places: &[Place]) -> bool {
    let domain = |place: &Place, level: Level| {
        cluster.pos_of(place.node).map(|pos| cluster.index().domain_of(pos, level))
    };
    let groups = job.spec.shape.groups.iter().filter(|group| !group.preferred);
    let together = groups.into_iter().all(|group| {
        places.chunks(group.workers as usize).all(|chunk| {
            chunk.iter().all(|p| domain(p, group.level) == domain(&chunk[0], group.level))
        })
    });
    let few = job.spec.shape.spread.iter().all(|spread| {
        places.iter().all(|place| {
            let same = |other: &&Place| domain(other, spread.level) == domain(place, spread.level);
            places.iter().filter(same).count() <= spread.workers as usize
        })
    });
    together && few
}

fn owners(cluster: &Cluster, place: Place) -> Vec<AllocationId> {
    let node = cluster.nodes().get(place.node).expect("a place names a node");
    let slots = place.gpus.iter().filter_map(|ordinal| node.gpus.get(ordinal as usize));
    slots.flat_map(GpuSlot::owners).collect()
}

/// A hold that evicts a gang, where queues allow it.
pub(crate) fn taking_a_gang(cluster: &Cluster) -> Option<Plan> {
    let single = |job: &&Job| {
        let plain = job.spec.shape.is_plain() && job.spec.resources.cpus == 0;
        plain && job.spec.workers == 1
    };
    let jobs = cluster.queue().filter(single).filter(|job| job.spec.resources.memory_mib == 0);
    let decision = jobs.flat_map(|job| {
        let victims = cluster.allocations().values();
        victims.filter_map(move |victim| {
            let claim = &job.spec.resources;
            let gpus = claim.place_gpus();
            cluster
                .check_takes(&job.spec, &[(String::new(), gpus.into())].into(), &[victim.id])
                .ok()?;
            let places = victim.tasks.iter().filter_map(|task| {
                let node = cluster.nodes().get(task.node).filter(|node| node.schedulable())?;
                let model = job.spec.resources.gpu_model.as_ref();
                let usable = node.mask(|slot| {
                    let stays_milli = slot.taken_milli(|owner| owner == victim.id);
                    let room = stays_milli + claim.taken_milli() <= 1_000;
                    slot.healthy && slot.held.is_none() && room
                });
                let gpus = task.gpus.and(usable).lowest(gpus)?;
                let fits = model.is_none_or(|model| *model == node.gpu_model);
                fits.then_some(Place { node: node.id, gpus })
            });
            let place = places.into_iter().next()?;
            let more = cluster.gpus_of(&[place]);
            let back = cluster.given_back(&[victim.id]);
            let within = cluster.check_limits_after(&job.spec, &more, &back).is_ok();
            let victims = vec![victim.id];
            let why = said("a guarantee");
            within.then(|| Decision::Hold { job: job.id, places: vec![place], victims, why })
        })
    });
    let decisions = vec![decision.into_iter().next()?];
    Some(Plan { based_on: cluster.applied(), decisions })
}

/// A hold where the job's queue is guaranteed a shape: guests leave, and their holds give way.
pub(crate) fn taking_a_cell(cluster: &Cluster) -> Option<Plan> {
    let single = |job: &&Job| {
        let plain = job.spec.shape.is_plain() && !job.spec.resources.is_share();
        plain && job.spec.workers == 1 && job.spec.resources.cpus == 0
    };
    let jobs = cluster.queue().filter(single).filter(|job| job.spec.resources.memory_mib == 0);
    let decisions = jobs.flat_map(|job| {
        let nodes = cluster.nodes().values();
        nodes.filter_map(|node| taking_from(cluster, job, node))
    });
    Some(Plan { based_on: cluster.applied(), decisions: { decisions }.next()? })
}

fn taking_from(cluster: &Cluster, job: &Job, node: &Node) -> Option<Vec<Decision>> {
    let (claim, queue) = (&job.spec.resources, &job.spec.queue);
    let model = claim.gpu_model.as_ref().is_none_or(|model| *model == node.gpu_model);
    let taken = taken_whole(cluster, node, None) || cluster.spare_of(node.id).is_some();
    if !cluster.is_home(queue, node.id) || !node.schedulable() || !model || taken {
        return None;
    }
    let guest = |id| {
        cluster.is_guest_in_cell(cluster.allocations().get(id).expect("it is listed"), node.id)
    };
    let holder =
        |id| !cluster.is_home(&cluster.jobs().get(id).expect("it is listed").spec.queue, node.id);
    let theirs =
        |slot: &GpuSlot| slot.healthy && slot.owners().all(guest) && slot.held.is_none_or(holder);
    let place = Place { node: node.id, gpus: node.mask(theirs).lowest(claim.gpus)? };
    let more = cluster.gpus_of(&[place]);
    if cluster.check_limits(&job.spec, &more).is_err() {
        return None;
    }
    let mut victims = owners(cluster, place);
    victims.sort_unstable();
    victims.dedup();
    let mut holds: Vec<_> =
        place.gpus.iter().filter_map(|gpu| node.gpus[gpu as usize].held).collect();
    holds.sort_unstable();
    holds.dedup();
    let why = || said("a guaranteed shape");
    let give_way = |holder| Decision::Yield { job: holder, to: job.id, why: why() };
    let mut decisions: Vec<Decision> = holds.into_iter().map(give_way).collect();
    let (job, places) = (job.id, vec![place]);
    decisions.push(match victims.is_empty() {
        true => Decision::Start { job, places, why: why() },
        false => Decision::Hold { job, places, victims, why: why() },
    });
    Some(decisions)
}

/// One decision that cannot be carried out, and the name of what is wrong with it.
pub(crate) fn garbage(rng: &mut Rng, cluster: &Cluster) -> Option<(&'static str, Decision)> {
    let why = said("garbage");
    let queued: Vec<_> = cluster.queue().cloned().collect();
    let start = |job: &Job, places| Decision::Start { job: job.id, places, why: why.clone() };
    let nodes: Vec<_> = cluster.nodes().values().cloned().collect();
    let node = rng.pick(&nodes)?;
    let job = rng.pick(&queued);
    let free_place = |job: &Job| {
        let fits = nodes.iter().find_map(|node| {
            let gpus = node.free().lowest(job.spec.resources.place_gpus())?;
            Some(Place { node: node.id, gpus })
        });
        let gpus = GpuMask::first(job.spec.resources.place_gpus());
        fits.unwrap_or(Place { node: node.id, gpus })
    };
    Some(match rng.below(15) {
        0 => {
            let job = queued.iter().find(|job| job.spec.workers > 1)?;
            let places = vec![free_place(job); job.spec.workers as usize];
            ("overlapping places", start(job, places))
        }
        1 => {
            let job = job?;
            let smaller = job.spec.shape.min_workers.is_none() && rng.chance(50);
            let count = job.spec.workers as usize + 1 - 2 * usize::from(smaller);
            ("wrong count of places", start(&job, vec![free_place(&job); count]))
        }
        2 => {
            let job = job?;
            let gpus = GpuMask::first(job.spec.resources.place_gpus() + 1);
            let places = vec![Place { node: node.id, gpus }; job.spec.workers as usize];
            ("wrong size of a place", start(&job, places))
        }
        3 => {
            let job = job?;
            let gpus = GpuMask(GpuMask::first(job.spec.resources.place_gpus()).0 << 50);
            let places = vec![Place { node: node.id, gpus }; job.spec.workers as usize];
            ("GPUs that do not exist", start(&job, places))
        }
        4 => {
            let job = job?;
            let place = Place { node: NodeId(9_999), ..free_place(&job) };
            ("a node that does not exist", start(&job, vec![place; job.spec.workers as usize]))
        }
        5 => {
            let jobs = cluster.jobs().values().filter(|job| job.state != JobState::Queued);
            let job = rng.pick(&jobs.cloned().collect::<Vec<_>>());
            let job = job.map_or(JobId(9_999), |job| job.id);
            let place = Place { node: node.id, gpus: GpuMask::one(0) };
            ("a job that does not wait", Decision::Start { job, places: vec![place], why })
        }
        6 => {
            let job = job?;
            let taken = nodes.iter().find_map(|node| {
                let claim = &job.spec.resources;
                let taken = node.mask(|slot| {
                    let milli = slot.taken_milli(|_| false) + claim.taken_milli();
                    milli > 1_000 || slot.held.is_some()
                });
                Some(Place { node: node.id, gpus: taken.lowest(claim.place_gpus())? })
            })?;
            ("GPUs that are taken", start(&job, vec![taken; job.spec.workers as usize]))
        }
        7 => {
            let job = job.filter(|job| job.spec.workers == 1)?;
            let places = vec![free_place(&job)];
            ("a hold without victims", Decision::Hold { job: job.id, places, victims: vec![], why })
        }
        8 => {
            let job = job.filter(|_| cluster.queues().is_empty())?;
            let gangs = cluster.allocations().values().find_map(|allocation| {
                (allocation.stop.is_none() && matches!(allocation.owner, Owner::Gang { .. }))
                    .then_some((allocation.id, allocation.tasks[0].clone()))
            });
            let (victim, place) = match gangs {
                Some((id, task)) => (id, Place { node: task.node, gpus: task.gpus }),
                None => (AllocationId(9_999), free_place(&job)),
            };
            let places = vec![place; job.spec.workers as usize];
            (
                "a victim that may not be evicted",
                Decision::Hold { job: job.id, places, victims: vec![victim], why },
            )
        }
        9 => {
            // A job that wants a whole domain may evict from that domain's other nodes.
            let wants_domain =
                |job: &Job| job.spec.shape.nodes.exclusive.is_some_and(|level| level < Level::Node);
            let job = job.filter(|job| job.spec.workers == 1 && !wants_domain(job))?;
            let place = free_place(&job);
            let innocent = cluster.allocations().values().find(|allocation| {
                matches!(allocation.owner, Owner::Instance { .. })
                    && allocation.tasks[0].node != place.node
            })?;
            let victims = vec![innocent.id];
            (
                "a victim on another node",
                Decision::Hold { job: job.id, places: vec![place], victims, why },
            )
        }
        11 => {
            let job =
                queued.iter().find(|job| job.spec.workers == 2 && job.spec.required.is_some())?;
            let places: Vec<_> = nodes
                .iter()
                .filter_map(|node| {
                    Some(Place {
                        node: node.id,
                        gpus: node.free().lowest(job.spec.resources.gpus)?,
                    })
                })
                .collect();
            let domain = |place: &Place| {
                let pos = cluster.pos_of(place.node)?;
                Some(cluster.index().domain_of(pos, job.spec.required?))
            };
            let first = *places.first()?;
            let other = *places.iter().find(|place| domain(place) != domain(&first))?;
            ("places in two domains", start(job, vec![first, other]))
        }
        14 => {
            // One more on a GPU whose sharers leave no room for it.
            let job = queued.iter().find(|job| job.spec.resources.is_share())?;
            let milli = job.spec.resources.taken_milli();
            let place = nodes.iter().find_map(|node| {
                let full = node.mask(|slot| {
                    !slot.sharers.is_empty() && slot.taken_milli(|_| false) + milli > 1_000
                });
                Some(Place { node: node.id, gpus: full.lowest(1)? })
            })?;
            ("a share beyond 1000", start(job, vec![place]))
        }
        12 if cluster.meta().version >= 2 => {
            // The gang does not run, has all that it asked for, or would get no more workers than it has.
            let jobs: Vec<_> = cluster.jobs().values().cloned().collect();
            let job = rng.pick(&jobs)?;
            let own = job.allocation.and_then(|own| cluster.allocations().get(own));
            let tasks = own.into_iter().flat_map(|own| &own.tasks);
            let mut places: Vec<_> =
                tasks.map(|task| Place { node: task.node, gpus: task.gpus }).collect();
            if places.is_empty() {
                places.push(free_place(&job));
            }
            let victims = Vec::new();
            ("growth that may not be", Decision::Grow { job: job.id, places, victims, why })
        }
        10 => {
            let job = job?;
            let victim = cluster.allocations().values().find(|allocation| {
                allocation.stop.is_none()
                    && matches!(allocation.owner, Owner::Instance { .. })
                    && allocation.resources.place_gpus() == job.spec.resources.place_gpus()
            })?;
            let task = &victim.tasks[0];
            let places =
                vec![Place { node: task.node, gpus: task.gpus }; job.spec.workers as usize];
            let victims = vec![victim.id; 2];
            ("a victim named twice", Decision::Hold { job: job.id, places, victims, why })
        }
        _ => {
            let filler = cluster.fillers().values().find(|filler| {
                let is_full = cluster.headcount(filler).present >= filler.spec.max_instances;
                filler.state != FillerState::Active || is_full
            });
            let filler = filler.map_or(FillerId(9_999), |filler| filler.id);
            let place =
                Place { node: node.id, gpus: node.free().lowest(1).unwrap_or(GpuMask::one(0)) };
            ("an instance that may not start", Decision::StartInstance { filler, place })
        }
    })
}

fn said(why: &str) -> Why {
    Why::Said(why.into())
}

fn waits(why: &str) -> Wait {
    Wait { why: said(why), start: Start::Unknown }
}
