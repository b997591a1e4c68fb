//! Places jobs without GPUs, after all gangs. Such a job evicts nothing. It goes to nodes without GPUs first, then to nodes
//! that other jobs are on, and of these to the one with most cores to spare.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
};

use rowen_state::{Class, CpuRoom, End, GpuMask, JobSpec, Lack, Node, Place, Resources, Why};
use rowen_topology::NodePos;

use crate::{
    ask::{Ask, Candidate},
    capacity::draft::Draft,
    grant::{Grant, NEVER, Placement},
};

/// When the first job in line has waited so long, later jobs leave it the nodes that it needs.
const PATIENCE_MS: u64 = 600_000;

/// What the nodes have for jobs without GPUs, with the starts of this plan.
pub(crate) struct CpuRooms {
    /// By position. `None`: the node takes no such job now.
    rooms: Vec<Option<CpuRoom>>,
    /// What found no room before. Nodes only get fuller within a cycle.
    stuck: BTreeMap<Kind, Lack>,
    /// Whether nodes are kept for a job already.
    keeps: bool,
}

/// All that decides where a job fits: its ask, queue and time limit, whether it is preemptible and needs a port.
type Kind = (Ask, String, Option<u64>, bool, bool);

impl CpuRooms {
    /// `closed`: nodes on which this plan gives something to a gang. The next plan knows what is left there.
    pub(crate) fn new(draft: &Draft<'_>, closed: &BTreeSet<NodePos>) -> CpuRooms {
        let view = draft.view;
        let room = |pos| {
            let node = view.node_at(pos);
            let is_kept = view.is_taken_whole(node, &[]) || view.spare_of(node.id).is_some();
            let is_open = node.schedulable() && !is_kept && !closed.contains(&pos);
            // The draft also knows the cores that planned starts of gangs will need.
            is_open.then(|| CpuRoom { unclaimed: draft.room(pos).host, ..view.cpu_room(node) })
        };
        CpuRooms {
            rooms: draft.positions().map(room).collect(),
            stuck: BTreeMap::new(),
            keeps: false,
        }
    }

    /// Puts a job on the draft, or says why it waits.
    pub(crate) fn place(
        &mut self,
        draft: &mut Draft<'_>,
        job: &Candidate<'_>,
    ) -> Result<Placement, Why> {
        if self.rooms.is_empty() {
            return Err(Why::NoNodes);
        }
        let (spec, claim) = (job.spec, &job.spec.resources);
        let kind = (
            job.ask,
            spec.queue.clone(),
            End::of_new(spec, 0),
            claim.preemptible,
            spec.needs_port(),
        );
        if let Some(lack) = self.stuck.get(&kind) {
            return Err(Why::NoCores(*lack));
        }
        let Some(on) = find(draft, job, claim, |pos, node| self.room(draft, spec, pos, node))
        else {
            let lack = self.lack(draft, job);
            self.stuck.insert(kind, lack);
            return Err(Why::NoCores(lack));
        };
        let mut places = Vec::new();
        for Grant { pos, gpus, workers } in on.iter().copied() {
            let room = self.rooms[pos.0 as usize].as_mut().expect("the job fits there");
            room.ports -= u32::from(places.is_empty() && spec.needs_port());
            (0..workers).for_each(|_| room.take(claim));
            places.extend((0..workers).map(|_| Place { node: draft.rooms().node(pos), gpus }));
            draft.take_free(pos, gpus, &job.ask.claim, workers);
        }
        Ok(Placement {
            why: Why::FreeCores(places[0].node),
            places,
            on,
            victims: Vec::new(),
            notice_ms: 0,
        })
    }

    /// What a node has for a job, if the job ends before the node is reserved for others.
    fn room(
        &self,
        draft: &Draft<'_>,
        spec: &JobSpec,
        pos: NodePos,
        node: &Node,
    ) -> Option<CpuRoom> {
        let until_ms = End::of_new(spec, draft.view.now_ms()).unwrap_or(NEVER);
        self.rooms[pos.0 as usize]
            .filter(|_| draft.view.kept_from_gang(&spec.queue, node.id, until_ms).is_none())
            .filter(|_| draft.view.sold_from_ms(node.id).is_none_or(|take_ms| take_ms >= until_ms))
    }

    /// Why a job does not fit. If it has waited long, nodes without GPUs are kept for it, so that a stream of small jobs
    /// cannot starve it.
    fn lack(&mut self, draft: &Draft<'_>, job: &Candidate<'_>) -> Lack {
        let claim = &job.spec.resources;
        // A node whose agent has never connected has not said its ports yet.
        if find(draft, job, claim, |_, node| Some(CpuRoom { ports: 1, ..CpuRoom::at_best(node) }))
            .is_none()
        {
            return Lack::Never;
        }
        let now = |pos, node: &Node| self.room(draft, job.spec, pos, node);
        let is_free =
            find(draft, job, &Resources { preemptible: true, ..claim.clone() }, now).is_some();
        let emptied = |pos, node: &Node| {
            now(pos, node).filter(|_| node.gpus.is_empty()).map(|_| CpuRoom::at_best(node))
        };
        if !self.keeps
            && job.waited_ms >= PATIENCE_MS
            && let Some(on) = find(draft, job, claim, emptied)
        {
            on.iter().for_each(|grant| self.rooms[grant.pos.0 as usize] = None);
            self.keeps = true;
        }
        if is_free { Lack::KeptForGpus } else { Lack::Taken }
    }
}

/// The best nodes of the first domain that holds all workers, if each node has what `room` says.
fn find(
    draft: &Draft<'_>,
    job: &Candidate<'_>,
    claim: &Resources,
    room: impl Fn(NodePos, &Node) -> Option<CpuRoom>,
) -> Option<Vec<Grant>> {
    let most = job.spec.shape.spread.first().map_or(u32::MAX, |spread| spread.workers);
    let (wanted, suspects) = (job.ask.claim.any_way(), draft.view.suspects());
    let offer = |pos| {
        let node = draft.view.node_at(pos);
        let room = room(pos, node).filter(|room| room.ports > 0 || !job.spec.needs_port())?;
        let failed = suspects.contains(&node.id)
            || job.retry.is_some_and(|retry| retry.failed_on.contains(&node.id));
        let spare = if claim.preemptible { room.unclaimed } else { room.beside_shares };
        let spare = if claim.cpus == 0 { room.tasks.into() } else { spare.cpus };
        // A job that stays would keep a whole node from gangs that want it for themselves.
        let is_unused = !claim.preemptible
            && !node.gpus.is_empty()
            && room.tasks == CpuRoom::at_best(node).tasks
            && node.gpus.iter().all(|slot| slot.meter.split_milli[Class::Gang as usize] == 0);
        let workers = room.holds(claim).min(most);
        (workers > 0).then_some((
            failed,
            !node.gpus.is_empty(),
            is_unused,
            Reverse(spare),
            pos,
            workers,
        ))
    };
    draft.index().domains(job.ask.required).iter().find_map(|domain| {
        let nodes = domain.nodes.clone().map(NodePos).filter(|pos| draft.admits(&wanted, *pos));
        let mut offers: BinaryHeap<_> = nodes.filter_map(offer).map(Reverse).collect();
        let (mut on, mut lacks) = (Vec::new(), job.ask.workers);
        while lacks > 0 {
            let Reverse((.., pos, workers)) = offers.pop()?;
            on.push(Grant { pos, gpus: GpuMask::NONE, workers: workers.min(lacks) });
            lacks = lacks.saturating_sub(workers);
        }
        Some(on)
    })
}
