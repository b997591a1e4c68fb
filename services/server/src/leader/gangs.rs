//! Builds the data that all workers of a gang share, such as its host list, once for each allocation.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use rowen_api::{host_list, v1};
use rowen_state::{Cluster, model::AllocationId, scheduler::nodes::Allocation};
use xxhash_rust::xxh3::xxh3_128;

use crate::{convert, mutex::lock};

/// Up to this number of workers, building and sending the lists costs less than caching and compressing them.
const SMALL_WORKERS: usize = 8;

/// The shared data of the large gangs.
#[derive(Default)]
pub(crate) struct Gangs(Mutex<BTreeMap<AllocationId, Arc<Gang>>>);

pub(crate) struct Gang {
    pub(crate) rendezvous: v1::Rendezvous,
    /// The encoded size of `rendezvous`.
    pub(crate) bytes: usize,
    /// The compressed lists of `rendezvous`. `None` for a small gang.
    pub(crate) host_list: Option<v1::HostList>,
    pub(crate) hints: BTreeMap<String, String>,
}

impl Gangs {
    pub(crate) fn get(&self, view: &Cluster, allocation: &Allocation) -> Arc<Gang> {
        let build = |is_large: bool| {
            let rendezvous = convert::rendezvous(view, allocation);
            let host_list = is_large.then(|| {
                let deflated = host_list::compress(&rendezvous);
                v1::HostList { key: xxh3_128(&deflated).to_le_bytes().to_vec(), deflated }
            });
            let bytes = prost::Message::encoded_len(&rendezvous);
            Arc::new(Gang { rendezvous, bytes, host_list, hints: convert::hints(view, allocation) })
        };
        let whole = view
            .job_of_gang(allocation)
            .filter(|(job, _)| job.spec.runs_once())
            .and_then(|(job, _)| job.spec.roles());
        if whole.map_or(allocation.tasks.len(), |roles| roles.workers() as usize) <= SMALL_WORKERS {
            return build(false);
        }
        lock(&self.0).entry(allocation.id).or_insert_with(|| build(true)).clone()
    }

    /// Discards the data of allocations that have ended.
    pub(super) fn prune(&self, view: &Cluster) {
        lock(&self.0).retain(|id, _| view.allocations().contains(*id));
    }

    /// Discards everything, because the address of a node has changed.
    pub(crate) fn clear(&self) {
        lock(&self.0).clear();
    }
}
