//! Describes a part of the fabric in a response of limited size.

use std::{collections::BTreeSet, ops::Range};

use rowen_api::v1;
use rowen_state::{Cluster, model::Part};
use rowen_topology::{DomainId, FaultyLink, Level, NodePos};
use tonic::Status;

use super::gpu_use::Classifier;
use crate::convert;

/// The most nodes or parts in one response.
const PAGE: usize = 128;
/// The most GPUs that a response lists.
const PAGE_GPUS: usize = 1_024;

pub(crate) fn describe(view: &Cluster, request: &v1::GetFleetRequest) -> Result<v1::Fleet, Status> {
    let index = view.index();
    let position = |name: &str| view.pos_of(view.node_named(name)?.id);
    let (mut fleet, mut classifier) = (v1::Fleet::default(), Classifier::new(view));
    if !request.nodes.is_empty() {
        let own: BTreeSet<u32> =
            request.nodes.iter().filter_map(|name| Some(position(name)?.0)).collect();
        let blocks: BTreeSet<u32> =
            own.iter().map(|pos| index.domain_of(NodePos(*pos), Level::Block).ordinal).collect();
        let around = blocks
            .iter()
            .flat_map(|block| index.domains(Level::Block)[*block as usize].nodes.clone());
        match fits(view, around.clone()) {
            true => add_nodes(view, &mut fleet, around, 0),
            false => add_nodes(view, &mut fleet, own.iter().copied(), 0),
        }
        return Ok(fleet);
    }
    let mut nodes = 0..index.node_count();
    let mut path = vec![(None, nodes.clone())];
    if !request.level.is_empty() {
        let level = [Level::Site, Level::Pod, Level::Block]
            .into_iter()
            .find(|one| one.as_str() == request.level);
        let level =
            level.ok_or_else(|| Status::invalid_argument("level: must be site, pod or block"))?;
        let pos = position(&request.node);
        let pos =
            pos.ok_or_else(|| Status::not_found(format!("there is no node {}", request.node)))?;
        for above in Level::ALL.into_iter().filter(|above| *above as usize <= level as usize) {
            let id = index.domain_of(pos, above);
            let is_smaller = index.domain(id).nodes != nodes;
            nodes = index.domain(id).nodes.clone();
            path.extend(is_smaller.then(|| (Some(id), nodes.clone())));
        }
    }
    // Only the last domain is counted, because the others can be much larger.
    let last = path.len() - 1;
    let domains = path.into_iter().enumerate();
    let part = |(depth, (id, nodes))| {
        domain(view, id, nodes, Some(&mut classifier).filter(|_| depth == last))
    };
    fleet.path = domains.map(part).collect();
    let offset = request.offset as usize;
    match parts(view, &nodes).filter(|_| !fits(view, nodes.clone())) {
        Some((level, ordinals)) => {
            fleet.next_offset =
                if ordinals.len() > offset + PAGE { (offset + PAGE) as u32 } else { 0 };
            let ids = ordinals.skip(offset).take(PAGE).map(|ordinal| DomainId { level, ordinal });
            fleet.parts = ids
                .map(|id| {
                    domain(view, Some(id), index.domain(id).nodes.clone(), Some(&mut classifier))
                })
                .collect();
        }
        None => add_nodes(view, &mut fleet, nodes, offset),
    }
    Ok(fleet)
}

/// The widest level that divides the nodes, and the ordinals of its domains among them.
fn parts(view: &Cluster, nodes: &Range<u32>) -> Option<(Level, Range<u32>)> {
    let (first, last) = (NodePos(nodes.start), NodePos(nodes.clone().next_back()?));
    let ordinals = |level| {
        view.index().domain_of(first, level).ordinal
            ..view.index().domain_of(last, level).ordinal + 1
    };
    let levels = [Level::Site, Level::Pod, Level::Block].into_iter();
    levels.map(|level| (level, ordinals(level))).find(|(_, ordinals)| ordinals.len() > 1)
}

/// The leading nodes that fit in one response.
fn page(view: &Cluster, nodes: impl Iterator<Item = u32>) -> Vec<NodePos> {
    let mut gpus = 0;
    let has_room = |pos: &NodePos| {
        gpus += usize::from(view.index().gpu_count(*pos));
        gpus <= PAGE_GPUS
    };
    nodes.map(NodePos).take(PAGE).take_while(has_room).collect()
}

fn fits(view: &Cluster, mut nodes: impl Iterator<Item = u32> + Clone) -> bool {
    nodes.nth(page(view, nodes.clone()).len()).is_none()
}

/// The GPUs are counted only if a classifier is given.
fn domain<'v>(
    view: &'v Cluster,
    id: Option<DomainId>,
    nodes: Range<u32>,
    classifier: Option<&mut Classifier<'v>>,
) -> v1::FleetDomain {
    let index = view.index();
    let all = || nodes.clone().map(|pos| view.node_at(NodePos(pos)));
    v1::FleetDomain {
        level: id.map_or("", |id| id.level.as_str()).to_owned(),
        name: id.map(|id| index.domain(id).name.clone()).unwrap_or_default(),
        first_node: all().next().map(|node| node.name.clone()).unwrap_or_default(),
        nodes: nodes.len() as u32,
        gpus: classifier.map(|classifier| classifier.count(all())),
    }
}

fn add_nodes(
    view: &Cluster,
    fleet: &mut v1::Fleet,
    nodes: impl Iterator<Item = u32> + Clone,
    offset: usize,
) {
    let index = view.index();
    let shown = page(view, nodes.clone().skip(offset));
    let end = offset + shown.len();
    fleet.next_offset = if nodes.clone().nth(end).is_some() { end as u32 } else { 0 };
    let mut classifier = Classifier::new(view);
    let owners = shown.iter().flat_map(|pos| view.node_at(*pos).owners());
    let holders = shown.iter().flat_map(|pos| view.node_at(*pos).holders());
    fleet.job_labels = convert::job_labels(view, owners, holders);
    let block_of = |pos: &NodePos| index.domain_of(*pos, Level::Block);
    for members in shown.chunk_by(|a, b| block_of(a) == block_of(b)) {
        let id = block_of(&members[0]);
        let names = &view.fabric().nodes[index.node_record(members[0])].leafs;
        let leafs = view.fabric().leafs.iter().filter(|leaf| names.contains(&leaf.name));
        let leafs = leafs.map(|leaf| v1::FabricLeaf {
            name: leaf.name.clone(),
            rail: leaf.rail.map(u32::from),
            spines: leaf.spines.clone(),
        });
        let leafs: Vec<_> = leafs.collect();
        let uplinks = leafs
            .iter()
            .flat_map(|leaf| leaf.spines.iter().map(|spine| (leaf.name.clone(), spine.clone())));
        let is_faulty = |(leaf, spine): &(String, String)| {
            has_fault(view, || FaultyLink::Uplink { leaf: leaf.clone(), spine: spine.clone() })
        };
        fleet.blocks.push(v1::FleetBlock {
            domain: Some(domain(view, Some(id), index.domain(id).nodes.clone(), None)),
            faulty_uplinks: uplinks
                .filter(is_faulty)
                .map(|(leaf, spine)| v1::UplinkPart { leaf, spine })
                .collect(),
            leafs,
            nodes: members.iter().map(|pos| node(view, &mut classifier, *pos)).collect(),
        });
    }
}

fn has_fault(view: &Cluster, link: impl FnOnce() -> FaultyLink) -> bool {
    view.health().len() > 0
        && view.health_of(&Part::Link(link())).is_some_and(|health| health.left_milli < 1_000)
}

fn node(view: &Cluster, classifier: &mut Classifier<'_>, pos: NodePos) -> v1::FleetNode {
    let (node, record) = (view.node_at(pos), &view.fabric().nodes[view.index().node_record(pos)]);
    let name = || node.name.clone();
    let is_faulty = |gpu: &u16| {
        !node.gpus[usize::from(*gpu)].healthy
            || has_fault(view, || FaultyLink::NvLink { node: name(), gpu: *gpu })
    };
    let rails = record.leafs.iter();
    let rails = rails.filter(|leaf| {
        has_fault(view, || FaultyLink::Rail { node: name(), leaf: (*leaf).clone() })
    });
    v1::FleetNode {
        node: Some(convert::node_to_proto(view, node)),
        nvlink_domain: record.nvlink_domain.clone().unwrap_or_default(),
        uses: classifier.uses(node).map(|one| one.as_str().to_owned()).collect(),
        faulty_gpus: (0..node.gpus.len() as u16).filter(is_faulty).map(u32::from).collect(),
        faulty_rails: rails.cloned().collect(),
    }
}
