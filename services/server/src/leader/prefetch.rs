//! Chooses the filler whose files a node fetches before its GPUs become free. This is a forecast, and binds no plan.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use rowen_state::{
    Cluster,
    model::FillerId,
    scheduler::{
        fillers::{Filler, FillerState},
        jobs::FillerSpec,
        nodes::{Node, Owner},
    },
};

/// How long before GPUs become free their node starts to fetch.
const LEAD_MS: u64 = 15 * 60_000;

/// Counts the nodes that prefetch for each filler.
#[derive(Default)]
pub(crate) struct Prefetches(BTreeMap<FillerId, Weak<FillerId>>);

impl Prefetches {
    /// Chooses the most valuable filler that could start on the node and lacks instances. The node counts as one of
    /// their workers until the result is dropped.
    pub(crate) fn assign(&mut self, view: &Cluster, node: &Node) -> Option<Arc<FillerId>> {
        self.0.retain(|_, nodes| nodes.strong_count() > 0);
        let needs_node = |filler: &&Filler| {
            let missing =
                (filler.may_have(view.now_ms()) as usize).saturating_sub(filler.instances.len());
            self.0.get(&filler.id).map_or(0, Weak::strong_count)
                < missing * filler.settings().workers() as usize
        };
        let fillers =
            view.fillers().values().filter(needs_node).filter(|one| fits(view, one, node));
        let id = fillers.reduce(|best, next| if next.outbids(best) { next } else { best })?.id;
        let assignment = self.0.get(&id).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(id));
        self.0.insert(id, Arc::downgrade(&assignment));
        Some(assignment)
    }
}

/// Whether a time limit or the calendar opens some of the node's GPUs to fillers within [`LEAD_MS`].
pub(crate) fn becomes_free(view: &Cluster, node: &Node) -> bool {
    let soon_ms = view.now_ms() + LEAD_MS;
    let mut owners = node.owners().into_iter().filter_map(|id| view.allocations().get(id));
    let job_ends = owners.any(|own| {
        let Owner::Gang { job, .. } = own.owner else { return false };
        let limit_ms = view
            .jobs()
            .get(job)
            .and_then(|job| job.limit_ms().or_else(|| view.jobs().get(job.whole())?.limit_ms()));
        !own.resources.is_cpu_only() && limit_ms.is_some_and(|at_ms| at_ms <= soon_ms)
    });
    let mut window_ends = false;
    for one in view.reserved(node.id).filter(|one| one.start_ms <= soon_ms) {
        let opens_ms = match one.spec.queue {
            Some(_) => one.end_ms().min(one.start_ms + one.spec.keep_empty_ms),
            None => one.end_ms(),
        };
        if opens_ms > soon_ms {
            return false;
        }
        window_ends |= opens_ms > view.now_ms() || one.end_ms() <= soon_ms;
    }
    (job_ends || window_ends) && node.takes_jobs() && !view.is_sold_within(node.id, LEAD_MS)
}

fn fits(view: &Cluster, filler: &Filler, node: &Node) -> bool {
    let spec = filler.settings();
    filler.state == FillerState::Active
        && !spec.serving.cache.is_empty()
        && can_run(view, spec, node)
}

/// Whether a node has the GPUs and the labels for a filler.
pub(crate) fn can_run(view: &Cluster, spec: &FillerSpec, node: &Node) -> bool {
    let Some(pos) = view.pos_of(node.id) else { return false };
    let index = view.index();
    let model = index.model_name(index.model(pos));
    let labels = &view.fabric().nodes[index.node_record(pos)].labels;
    spec.resources.place_gpus() <= index.gpu_count(pos).into()
        && spec.resources.gpu_model.as_ref().is_none_or(|wanted| wanted == model)
        && spec.serving.labels.iter().all(|rule| rule.admits(labels))
}
