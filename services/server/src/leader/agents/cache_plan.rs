//! Tells an agent which files to prefetch, and whether its node may exchange files with peers.

use std::sync::Arc;

use rowen_api::v1::{CachePlan, KeyedFile};
use rowen_state::{
    Cluster,
    model::FillerId,
    scheduler::{fillers::CachedFile, nodes::Node, secrets::SecretId},
};

use super::Machine;
use crate::{
    config::Config,
    convert,
    leader::{leading::Leading, prefetch},
    mutex::lock,
    secrets,
};

/// The interval at which a node's prefetch is reconsidered.
const REVIEW_MS: u64 = 5_000;

/// The last plan that an agent was sent.
#[derive(Default)]
pub(super) struct SentPlan {
    seq: u64,
    for_buyer: bool,
    files: Vec<CachedFile>,
    filler: Option<Arc<FillerId>>,
    review_at_ms: u64,
    /// The node's generation at the last update, and whether it was leased.
    checked: (u64, bool),
}

impl SentPlan {
    /// Returns the node's plan if it is the first, or if it has changed.
    pub(super) fn update(
        &mut self,
        config: &Config,
        leading: &Leading,
        view: &Cluster,
        (node, machine): (&Node, &Machine),
    ) -> Option<CachePlan> {
        let state = (node.generation, node.sold.is_some());
        if std::mem::replace(&mut self.checked, state) == state && view.now_ms() < self.review_at_ms
        {
            return None;
        }
        let for_buyer = convert::is_for_buyer(view, node.id);
        let is_current = self.seq > 0 && for_buyer == self.for_buyer;
        if is_current && view.now_ms() < self.review_at_ms {
            return None;
        }
        self.review_at_ms = view.now_ms() + REVIEW_MS;
        let former = self.filler.take();
        if !for_buyer && !view.fillers().is_empty() && prefetch::becomes_free(view, node) {
            // The lock keeps other nodes from taking this node's assignment.
            let mut prefetches = lock(&leading.prefetches);
            drop(former);
            self.filler = prefetches.assign(view, node);
        }
        let filler = self.filler.as_ref().and_then(|id| view.fillers().get(**id));
        let serving = filler.map(|filler| &filler.settings().serving);
        let files = serving.map_or(&[][..], |serving| &serving.cache);
        if is_current && files == self.files {
            return None;
        }
        (self.seq, self.for_buyer, self.files) = (self.seq + 1, for_buyer, files.to_vec());
        let prefetch = files.iter().filter_map(|file| {
            let resolves = machine.resolves_sources;
            let keyed = convert::cache::filler_file(view, filler?.id, file, resolves);
            // Only a task can resolve a source.
            (!keyed.is_unresolved).then_some(())?;
            with_token(config, view, serving?.token_of(file), keyed)
        });
        Some(CachePlan { seq: self.seq, for_buyer, prefetch: prefetch.collect() })
    }
}

fn with_token(
    config: &Config,
    view: &Cluster,
    secret: Option<SecretId>,
    mut keyed: KeyedFile,
) -> Option<KeyedFile> {
    if let Some(id) = secret {
        keyed.token = secrets::Key::read(config).ok()?.value(view, &id).ok()?;
    }
    Some(keyed)
}
