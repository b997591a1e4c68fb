//! Messages for the ways in which a reservation falls short of its commitment.

use crate::{
    messages::{Told, Words, say, stored::for_reader},
    model::reasons::{Barred, Missing},
};

impl Words<'_> {
    /// What a reservation lacks.
    pub fn missing(&self, missing: &Missing) -> Told {
        match missing {
            Missing::Said(text) => {
                Told::new("said", [], for_reader(self.view, self.reader, text, None))
            }
            Missing::NodeGone(id) => {
                say!("node_gone", "node {id} was removed from the fabric", id = id.0)
            }

            Missing::NodeOut(node) => {
                say!("node_out", "{node} is out of service", node = self.node(*node))
            }
            Missing::NoRoom { shape, found, free, nodes, first } => {
                let first = first.as_ref().map(|barred| self.barred(barred).sentence);
                let why = first.map_or(String::new(), |why| format!("; {why}"));
                say!(
                    "no_room",
                    "cannot reserve {shape} at that time: only {found} available, with {free} of {nodes} nodes \
                     free{why}",
                    shape = shape.to_string(),
                    found = *found,
                    free = *free,
                    nodes = *nodes,
                )
            }

            Missing::Late { late_ms } => {
                say!("late", "started {late_ms} ms late", late_ms = *late_ms)
            }
            Missing::NodeWasOut(node) => {
                say!("node_was_out", "{node} was out of service", node = self.node(*node))
            }
            Missing::JobStayed { job, node } => say!(
                "job_stayed",
                "{job} was still running on {node}",
                job = self.job(*job),
                node = self.node(*node),
            ),
            Missing::FillerStayed(node) => {
                say!(
                    "filler_stayed",
                    "a filler was still running on {node}",
                    node = self.node(*node)
                )
            }
        }
    }

    /// Why a node cannot be reserved.
    pub fn barred(&self, barred: &Barred) -> Told {
        match *barred {
            Barred::NoNode(id) => say!("no_such_node", "there is no node {id}", id = id.0),
            Barred::Reserved { node, by } => say!(
                "reserved",
                "{node} belongs to {reservation} at that time",
                node = self.node(node),
                reservation = self.reservation(by),
            ),
            Barred::Closed { node, queue } => say!(
                "closed",
                "{node} is outside the node pool of {queue}",
                node = self.node(node),
                queue = self.queue(queue),
            ),
            Barred::Guaranteed { node, queue } => say!(
                "guaranteed",
                "{node} is guaranteed to {queue}",
                node = self.node(node),
                queue = self.queue(queue),
            ),
            Barred::Leased(node) => {
                say!("leased", "{node} is leased at that time", node = self.node(node))
            }
            Barred::Busy { node, job, ends } => {
                let when =
                    if ends { "may still be running at that time" } else { "has no time limit" };
                say!(
                    "busy",
                    "{node} is used by {job}, which {when}",
                    node = self.node(node),
                    job = self.job(job),
                )
            }
        }
    }
}
