//! A slow, simple validator that checks each decision and GPU of a plan against the state that the plan was computed
//! for. It shares no code with apply or the planner.

use std::collections::{BTreeMap, BTreeSet};

use rowen_state::{
    Cluster,
    model::{AllocationId, FillerId, GpuMask, JobId, NodeId, Place},
    scheduler::{
        fillers::{FillerState, Revision},
        jobs::{JobState, Resources},
        nodes::{Allocation, GpuSlot, Owner},
        plans::{Decision, Plan},
    },
};
use rowen_topology::Level;

use crate::{
    shapes::{near, taken_whole},
    sharing::Who,
};

/// Panics, and says why, where a plan does what it must not.
pub(crate) fn check(cluster: &Cluster, plan: &Plan) {
    // Jobs with roles have their own checker, in `tests/sim/roles.rs`.
    if cluster.jobs().values().any(|job| job.members.is_some()) {
        return;
    }
    let mut seen = Seen::new(cluster);
    for decision in &plan.decisions {
        seen.decision(decision);
    }
    let vain: Vec<_> = seen.moving.difference(&seen.victims).collect();
    assert!(vain.is_empty(), "{vain:?} move for nobody");
}

/// What the plan has given away up to this decision.
struct Seen<'a> {
    cluster: &'a Cluster,
    jobs: BTreeSet<JobId>,
    promised: BTreeMap<NodeId, GpuMask>,
    /// Thousandths of GPUs given as shares.
    shares: BTreeMap<(NodeId, u32), u32>,
    /// Who has received them.
    sharers: BTreeMap<(NodeId, u32), Vec<Who>>,
    /// Cores and memory.
    claimed: BTreeMap<NodeId, (u64, u64)>,
    victims: BTreeSet<AllocationId>,
    /// Gangs that get another place.
    moving: BTreeSet<AllocationId>,
    /// Jobs whose holds are given up.
    released: BTreeSet<JobId>,
    /// Jobs that have new holds, which `promised` and `claimed` count.
    swapped: BTreeSet<JobId>,
    /// For each node: a gang of this plan, and whether it wants the node for itself.
    alone: BTreeMap<NodeId, (JobId, bool)>,
    instances: BTreeMap<FillerId, u32>,
    /// Spare nodes. Each is closed to all gangs but one.
    spares: BTreeMap<NodeId, JobId>,
}

impl<'a> Seen<'a> {
    fn new(cluster: &'a Cluster) -> Seen<'a> {
        Seen {
            cluster,
            jobs: BTreeSet::new(),
            promised: BTreeMap::new(),
            shares: BTreeMap::new(),
            sharers: BTreeMap::new(),
            claimed: BTreeMap::new(),
            victims: BTreeSet::new(),
            moving: BTreeSet::new(),
            released: BTreeSet::new(),
            swapped: BTreeSet::new(),
            alone: BTreeMap::new(),
            instances: BTreeMap::new(),
            spares: cluster.spares().collect(),
        }
    }

    fn decision(&mut self, decision: &Decision) {
        match decision {
            Decision::Start { job, places, .. } => self.gang(*job, places, &[]),
            Decision::Hold { job, places, victims, .. } => {
                assert!(!victims.is_empty(), "{job} holds for nobody");
                self.gang(*job, places, victims);
            }
            Decision::Grow { job, places, victims, .. } => self.growth(*job, places, victims),
            Decision::Move { job, places, victims, .. } => self.moves(*job, places, victims),
            Decision::Yield { job, to, .. } => self.yields(*job, *to),
            Decision::StartInstance { filler, place } => {
                self.instance(*filler, Revision::Present, &[*place])
            }
            Decision::StartFallback { filler, place } => {
                self.instance(*filler, Revision::Fallback, &[*place])
            }
            Decision::StartWorkers { filler, revision, places } => {
                self.instance(*filler, *revision, places)
            }
            Decision::MakeRoom { filler, victims, .. } => self.room(*filler, victims),
            Decision::Swap { job, places, victims, .. } => self.swap(*job, places, victims),
            Decision::Shed(_) | Decision::Relocate(_) => {
                panic!("{decision:?} is not modeled; use `World::pass`")
            }
            Decision::Confirm(job) | Decision::Interrupt { job, .. } => {
                let known = self.cluster.jobs().get(*job).unwrap();
                assert!(known.provisional_for(self.cluster).is_some(), "{job} is not provisional");
                assert!(!self.victims.contains(&known.allocation.unwrap()), "{job} is a victim");
                assert!(self.jobs.insert(*job), "{job} is decided twice");
            }
            Decision::Recall { job, .. } => self.once(*job),
            Decision::Replica(decision) => panic!("{decision:?} concerns no job with roles"),
            Decision::Spare { job, nodes } => nodes.iter().for_each(|node| self.spare(*job, *node)),
            Decision::Wait { job, .. } => {
                let known = self.cluster.jobs().get(*job).unwrap();
                match known.hold.as_ref().is_some_and(|hold| hold.lacks > 0) {
                    true => assert_eq!(known.allocation, None, "{job} gives up too early"),
                    false => self.once(*job),
                }
            }
            Decision::Unfilled { filler, .. } => {
                assert!(self.cluster.fillers().get(*filler).is_some(), "{filler} is unknown");
            }
        }
    }

    fn once(&mut self, job: JobId) {
        let state = self.cluster.jobs().get(job).map(|job| job.state);
        assert_eq!(state, Some(JobState::Queued), "{job} does not wait");
        assert!(self.jobs.insert(job), "{job} is decided twice");
    }

    /// Whether a node is in a cell of a job's queue, or of one above that.
    fn is_home(&self, job: JobId, node: NodeId) -> bool {
        let queues = self.cluster.queues();
        let mut name = self.cluster.jobs().get(job).unwrap().spec.queue.clone();
        while let Some(queue) = queues.values().find(|queue| queue.spec.name == name) {
            if queue.cells.iter().any(|cell| cell.nodes.contains(&node)) {
                return true;
            }
            name = queue.spec.parent.clone().unwrap_or_default();
        }
        false
    }

    /// These nodes, with all others that a job on them would want for itself.
    fn around(&self, job: JobId, nodes: impl Iterator<Item = NodeId>) -> BTreeSet<NodeId> {
        let level = self.cluster.jobs().get(job).unwrap().spec.shape.nodes.exclusive;
        let nodes = nodes.map(|id| self.cluster.nodes().get(id).unwrap());
        let near = nodes.flat_map(|node| near(self.cluster, node, level.unwrap_or(Level::Node)));
        near.map(|node| node.id).collect()
    }

    /// A gang that moves gets a whole new place before it gives up the old one.
    fn moves(&mut self, job: JobId, places: &[Place], victims: &[AllocationId]) {
        let known = self.cluster.jobs().get(job).expect("the job exists");
        assert_eq!(known.state, JobState::Running, "{job} does not run");
        assert!(self.jobs.insert(job), "{job} is decided twice");
        let due_ms = known.moves_ms().expect("a job that is moved may be");
        assert!(self.cluster.now_ms() >= due_ms, "{job} moves too soon");
        let own = known.allocation.expect("a running job has GPUs");
        let tasks = &self.cluster.allocations().get(own).unwrap().tasks;
        assert_eq!(places.len(), tasks.len(), "{job} has as many workers as before");
        self.victims_leave(job, places, victims);
        self.stands(job, places, victims);
        self.moving.insert(own);
    }

    fn yields(&mut self, job: JobId, to: JobId) {
        let hold = self.cluster.jobs().get(job).unwrap().hold.as_ref().expect("it holds GPUs");
        let owed = |node: &NodeId| self.is_home(to, *node) && !self.is_home(job, *node);
        let held = self.around(job, hold.places.iter().map(|place| place.node));
        assert!(held.iter().any(owed), "{job} yields what {to} is guaranteed nothing of");
        assert!(self.released.insert(job), "{job} yields twice");
    }

    /// The present attempt of a gang that grows leaves as victims do.
    fn growth(&mut self, job: JobId, places: &[Place], victims: &[AllocationId]) {
        let known = self.cluster.jobs().get(job).expect("the job exists");
        assert_eq!(known.state, JobState::Running, "{job} does not run");
        assert!(self.jobs.insert(job), "{job} is decided twice");
        let own = known.allocation.expect("a running job has GPUs");
        let has = self.cluster.allocations().get(own).unwrap().tasks.len();
        assert!(places.len() > has, "{job} has {has} workers and would get {}", places.len());
        let due_ms = known.grows_ms().expect("a job that grows may");
        assert!(self.cluster.now_ms() >= due_ms, "{job} has not run long enough");
        self.victims_leave(job, places, victims);
        self.stands(job, places, &[victims, &[own]].concat());
    }

    /// Groups that have lost no worker keep their places and ranks, unless the gang goes on with fewer workers.
    fn swap(&mut self, job: JobId, places: &[Place], victims: &[AllocationId]) {
        let known = self.cluster.jobs().get(job).expect("the job exists");
        let hold = known.hold.as_ref().expect("it keeps the rest of its places");
        assert!(hold.lacks > 0, "{job} lacks nothing");
        assert!(self.jobs.insert(job), "{job} is decided twice");
        let own = known.allocation.and_then(|own| self.cluster.allocations().get(own));
        let tasks = own.map_or(&known.last_tasks, |own| &own.tasks);
        let before: Vec<Place> =
            tasks.iter().map(|task| Place { node: task.node, gpus: task.gpus }).collect();
        match places.len() == before.len() {
            true => {
                let group = known.spec.shape.groups.iter().find(|group| !group.preferred);
                let size = group.map_or(1, |group| group.workers as usize);
                let size = known.spec.required.map_or(size, |_| before.len());
                for (old, new) in before.chunks(size).zip(places.chunks(size)) {
                    let is_intact = old.iter().all(|place| hold.places.contains(place));
                    assert!(old == new || !is_intact, "{job}: {before:?}, then {places:?}");
                }
            }
            false => assert!(places.iter().all(|place| hold.places.contains(place)), "{job}"),
        }
        self.victims_leave(job, places, victims);
        let own: Vec<AllocationId> = known.allocation.into_iter().collect();
        self.stands(job, places, &[victims, &own].concat());
        self.swapped.insert(job);
        let used = |node: &NodeId| places.iter().any(|place| place.node == *node);
        self.spares.retain(|node, _| !used(node));
    }

    fn spare(&mut self, job: JobId, id: NodeId) {
        let node = self.cluster.nodes().get(id).expect("the node exists");
        assert!(node.schedulable() && node.holders().is_empty(), "{} is no spare", node.name);
        let owners = node.owners().into_iter().map(|id| self.cluster.allocations().get(id));
        let gang = |one: &Allocation| {
            matches!(one.owner, Owner::Gang { .. }) && !one.resources.preemptible
        };
        assert!(!owners.into_iter().any(|one| gang(one.unwrap())), "a gang on {}", node.name);
        assert!(!self.alone.contains_key(&id), "{} was just given to a gang", node.name);
        assert_eq!(self.spares.insert(id, job), None, "{} is another's spare", node.name);
    }

    fn gang(&mut self, job: JobId, places: &[Place], victims: &[AllocationId]) {
        self.once(job);
        self.victims_leave(job, places, victims);
        self.stands(job, places, victims);
    }

    /// Checks that the places are such as the job asks for, once the allocations in `gone` have left.
    fn stands(&mut self, job: JobId, places: &[Place], gone: &[AllocationId]) {
        let spec = self.cluster.jobs().get(job).unwrap().spec.clone();
        let shape = &spec.shape;
        let size = places.len() as u32;
        let least = shape.min_workers.unwrap_or(spec.workers);
        assert!((least..=spec.workers).contains(&size), "{job}: {size} workers");
        let in_one = |level: Level, places: &[Place]| {
            let domain = |place: &Place| {
                self.cluster.index().domain_of(self.cluster.pos_of(place.node).unwrap(), level)
            };
            let domains: BTreeSet<_> = places.iter().map(domain).collect();
            assert_eq!(domains.len(), 1, "{job} must be inside one {level}: {domains:?}");
        };
        in_one(spec.required.unwrap_or(Level::Site), places);
        for group in shape.groups.iter().filter(|group| !group.preferred) {
            assert_eq!(size % group.workers, 0, "{job}: whole groups");
            places.chunks(group.workers as usize).for_each(|part| in_one(group.level, part));
        }
        for spread in &shape.spread {
            let mut counts: BTreeMap<_, u32> = BTreeMap::new();
            for place in places {
                let pos = self.cluster.pos_of(place.node).unwrap();
                *counts.entry(self.cluster.index().domain_of(pos, spread.level)).or_default() += 1;
            }
            assert!(counts.values().all(|count| *count <= spread.workers), "{job}: {counts:?}");
        }
        for place in places {
            let node = self.cluster.nodes().get(place.node).unwrap();
            let closed = self.spares.get(&place.node).is_some_and(|other| *other != job);
            assert!(!closed, "{job} on {}, a spare node", node.name);
            let record = self.cluster.fabric().nodes.iter().find(|one| one.name == node.name);
            let labels = &record.unwrap().labels;
            assert!(shape.nodes.admits(&node.gpu_model, labels), "{job} on {}", node.name);
            let whole = shape.nodes.exclusive.is_some();
            for node in near(self.cluster, node, shape.nodes.exclusive.unwrap_or(Level::Node)) {
                let others: Vec<_> =
                    node.owners().into_iter().filter(|id| !gone.contains(id)).collect();
                let stays = |other| other != job && !self.released.contains(&other);
                let held = node.holders().into_iter().any(stays);
                assert!(!whole || (others.is_empty() && !held), "{job} beside {others:?}");
                let alone = self.alone.insert(node.id, (job, whole));
                let same = alone.is_none_or(|(other, theirs)| other == job || (!theirs && !whole));
                assert!(same, "{job} on {}, which {alone:?} has for itself", node.name);
            }
        }
        places.iter().for_each(|place| self.place(*place, &spec.resources, gone, Some(job)));
        places.iter().for_each(|place| self.share(*place, Who::job(&spec.tenant), gone));
    }

    fn victims_leave(&mut self, job: JobId, places: &[Place], victims: &[AllocationId]) {
        let nodes = self.around(job, places.iter().map(|place| place.node));
        for victim in victims {
            let allocation = self.cluster.allocations().get(*victim).expect("a victim exists");
            let new = allocation.stop.is_none()
                & self.victims.insert(*victim)
                & !allocation.resources.preemptible
                & !allocation.is_provisional();
            let moves = self.moving.contains(victim);
            if let (Owner::Gang { job: theirs, .. }, true) = (allocation.owner, new && !moves) {
                let kept = |node| self.is_home(theirs, node) && !self.is_home(job, node);
                let all = allocation.tasks.iter().all(|task| kept(task.node));
                assert!(!all, "{victim} is home, and {job} is not");
            }
            let theirs = allocation.tasks.iter().map(|task| task.node);
            let theirs = match allocation.owner {
                Owner::Gang { job, .. } => self.around(job, theirs),
                Owner::Instance { .. } => theirs.collect(),
            };
            let line =
                |id| self.cluster.queue_line(&self.cluster.jobs().get(id).unwrap().spec.queue);
            let shares_limit = allocation.owner.job().into_iter().flat_map(line).any(|queue| {
                line(job).contains(&queue)
                    && queue.spec.quotas().any(|(_, one)| one.limit_gpus.is_some())
            });
            assert!(
                !theirs.is_disjoint(&nodes) || shares_limit,
                "{victim} leaves, but not for {job}"
            );
        }
    }

    fn room(&mut self, id: FillerId, victims: &[AllocationId]) {
        let fillers = self.cluster.fillers();
        for victim in victims {
            let one = self.cluster.allocations().get(*victim).unwrap();
            let (own, theirs) =
                (fillers.get(id).unwrap(), fillers.get(one.owner.filler().unwrap()).unwrap());
            let is_cheaper = theirs.value_micros() < own.value_micros() && one.is_evictable();
            let is_own = theirs.id == id && (own.is_former(one) || own.gives_way(one));
            let is_spare =
                self.cluster.commerce().spare_instances(theirs).is_running && one.is_evictable();
            let is_warm = theirs.id != id && theirs.is_kept_warm(one) && one.is_evictable();
            assert!(is_cheaper || is_own || is_spare || is_warm, "{victim} may stay");
            assert!(one.stop.is_none() && self.victims.insert(*victim), "{victim} leaves already");
        }
    }

    fn instance(&mut self, filler: FillerId, revision: Revision, places: &[Place]) {
        let known = self.cluster.fillers().get(filler).expect("the filler exists");
        assert_eq!(known.state, FillerState::Active, "{filler} may not start");
        let (spec, backoff) =
            known.startable(revision, self.cluster.now_ms()).expect("it does not pause");
        let nodes: BTreeSet<NodeId> = places.iter().map(|place| place.node).collect();
        assert_eq!(nodes.len(), spec.workers() as usize, "{filler} needs a node for each worker");
        let staying = self
            .cluster
            .instances_of(known)
            .filter(|one| known.needs(one) && !self.victims.contains(&one.id));
        let started = self.instances.entry(filler).or_default();
        *started += 1;
        let (instances, most) = (*started + staying.count() as u32, known.max_instances());
        let beside = if known.is_steady() { 0 } else { most.div_ceil(4).max(1) };
        assert!(instances <= most + beside, "{filler} has {instances} instances");
        let resources = spec.resources.clone();
        for place in places {
            self.share(*place, Who::filler(spec), &[]);
            assert!(!backoff.pauses(place.node, self.cluster.now_ms()), "{filler} pauses there");
            let alone = self.alone.get(&place.node).is_some_and(|(_, whole)| *whole);
            assert!(!alone, "{filler} beside a gang that wants to be alone");
            self.place(*place, &resources, &[], None);
        }
    }

    /// Checks that a worker may be on a GPU with the others that stay there.
    fn share(&mut self, place: Place, new: Who, victims: &[AllocationId]) {
        let node = self.cluster.nodes().get(place.node).expect("the node exists");
        for gpu in place.gpus.iter() {
            let given = self.sharers.entry((node.id, gpu)).or_default();
            let fits = new.may_join(self.cluster, &node.gpus[gpu as usize], victims)
                && given.iter().all(|other| new.may_meet(self.cluster, other));
            assert!(fits, "{new:?} may not share GPU {gpu} of {}", node.name);
            given.push(new.clone());
        }
    }

    fn is_swapped(&self, id: AllocationId) -> bool {
        let owner = self.cluster.allocations().get(id).unwrap().owner;
        matches!(owner, Owner::Gang { job, .. } if self.swapped.contains(&job))
    }

    /// Another gang for which a GPU stays held.
    fn holder(&self, slot: &GpuSlot, gang: Option<JobId>) -> Option<JobId> {
        let gone = |holder: &JobId| self.released.contains(holder) || self.swapped.contains(holder);
        slot.held.filter(|holder| Some(*holder) != gang && !gone(holder))
    }

    /// Checks the GPUs, cores and memory of one worker, and counts them as given.
    fn place(
        &mut self,
        place: Place,
        resources: &Resources,
        victims: &[AllocationId],
        gang: Option<JobId>,
    ) {
        let node = self.cluster.nodes().get(place.node).expect("the node exists");
        let taken_whole = taken_whole(self.cluster, node, victims);
        assert!(!taken_whole, "{} is a gang's alone", node.name);
        assert!(node.schedulable(), "{} takes nothing new", node.name);
        assert!(resources.gpu_model.as_ref().is_none_or(|model| *model == node.gpu_model));
        let size = if resources.gpu_milli.is_some() { 1 } else { resources.gpus };
        assert_eq!(place.gpus.count(), size, "{:?} of {}", place.gpus, node.name);
        let mut promised = self.promised.get(&node.id).copied().unwrap_or_default();
        for gpu in place.gpus.iter() {
            let slot = &node.gpus[gpu as usize];
            let at = format!("GPU {gpu} of {}", node.name);
            assert!(slot.healthy, "{at} is sick");
            assert!(self.holder(slot, gang).is_none(), "{at} is held");
            assert!(!promised.contains(gpu), "{at} is given twice");
            assert!(slot.owner.is_none_or(|owner| victims.contains(&owner)), "{at} is owned");
            let stay = slot.sharers.iter().filter(|share| !victims.contains(&share.allocation));
            let given = self.shares.entry((node.id, gpu)).or_default();
            let taken = stay.map(|share| u32::from(share.milli)).sum::<u32>() + *given;
            match resources.gpu_milli {
                None => assert_eq!(taken, 0, "{at} is shared"),
                Some(milli) => assert!(taken + milli <= 1_000, "{at}: {taken} and {milli}"),
            }
            *given += resources.gpu_milli.unwrap_or(0);
        }
        // A hold closes a GPU, even for a share.
        if resources.gpu_milli.is_none() || !victims.is_empty() {
            promised = promised.or(place.gpus);
            self.promised.insert(node.id, promised);
        }

        let claimed = self.claimed.entry(node.id).or_default();
        *claimed = (claimed.0 + u64::from(resources.cpus), claimed.1 + resources.memory_mib);
        let (mut cpus, mut memory_mib) = *claimed;
        // The owners that stay, and how many GPUs each has here. That gives the number of its workers, each of which
        // claims cores and memory.
        let mut here: BTreeMap<(u64, bool), (&Resources, u32)> = BTreeMap::new();
        for (gpu, slot) in (0u32..).zip(&node.gpus) {
            let owners = slot.owners().filter(|owner| !victims.contains(owner));
            // Where the GPU goes to the next attempt of its owner, that attempt has been counted already.
            let owners = owners.filter(|owner| !promised.contains(gpu) || !self.is_swapped(*owner));
            for owner in owners.filter_map(|id| self.cluster.allocations().get(id)) {
                here.entry((owner.id.0, false)).or_insert((&owner.resources, 0)).1 += 1;
            }
            if let Some(job) = self.holder(slot, gang).and_then(|id| self.cluster.jobs().get(id))
                && (slot.owner.is_none() || slot.owner != job.allocation)
            {
                here.entry((job.id.0, true)).or_insert((&job.spec.resources, 0)).1 += 1;
            }
        }
        for (claim, gpus) in here.values() {
            let workers = gpus / claim.gpus.max(1);
            cpus += u64::from(claim.cpus * workers);
            memory_mib += claim.memory_mib * u64::from(workers);
        }
        let fits = |claim: u64, all: u64, total: Option<u64>| {
            claim == 0 || total.is_none_or(|total| all <= total)
        };
        assert!(
            fits(resources.cpus.into(), cpus, node.cpus.map(u64::from)),
            "cores of {}",
            node.name
        );
        assert!(fits(resources.memory_mib, memory_mib, node.memory_mib), "memory of {}", node.name);
    }
}
