//! The text that cluster versions 1 to 3 store about reservations. Frozen: see the parent module.

use crate::{
    Cluster,
    model::reasons::{Barred, Missing},
    past::text::{job, node, queue, reservation},
};

/// What a reservation lacks.
pub(crate) fn missing(view: &Cluster, missing: &Missing) -> String {
    match missing {
        Missing::Said(text) => text.clone(),
        Missing::NodeGone(id) => format!("node {id} is gone"),
        Missing::NodeOut(id) => format!("{} is out of service", node(view, *id)),
        Missing::NoRoom { shape, found, free, nodes, first } => {
            let why = first.map_or(String::new(), |first| format!("; {}", barred(view, &first)));
            format!(
                "{shape} is not to be had then, only {found}: {free} of {nodes} nodes are free{why}"
            )
        }
        Missing::Late { late_ms } => format!("it opened {late_ms} ms late"),
        Missing::NodeWasOut(id) => format!("{} was out of service", node(view, *id)),
        Missing::JobStayed { job: id, node: on } => {
            format!("{} was still on {}", job(view, *id), node(view, *on))
        }
        Missing::FillerStayed(id) => format!("a filler was still on {}", node(view, *id)),
    }
}

/// Why a node cannot be reserved.
pub(super) fn barred(view: &Cluster, barred: &Barred) -> String {
    let name = |id| node(view, id);
    match *barred {
        Barred::NoNode(id) => format!("there is no node {id}"),
        Barred::Reserved { node, by } => {
            format!("{} is in {} then", name(node), reservation(view, by))
        }
        Barred::Closed { node, queue: id } => {
            format!("{} is closed to {}", name(node), queue(view, id))
        }
        Barred::Guaranteed { node, queue: id } => {
            format!("{} is guaranteed to {}", name(node), queue(view, id))
        }
        Barred::Leased(node) => format!("{} is leased then", name(node)),
        Barred::Busy { node, job: id, ends } => {
            let when = if ends { "may still run then" } else { "no time limit ends" };
            format!("{} has {}, which {when}", name(node), job(view, id))
        }
    }
}
