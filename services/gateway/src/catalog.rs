//! The gateway's copy of the cluster's models, keys and tenants.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
};

use prometheus_client::metrics::counter::Counter;
use rowen_api::v1::{CatalogKey, CatalogModel, CatalogTenant, CatalogUpdate};

use crate::{
    instance::Instance,
    metrics::Metrics,
    routing::{AnswerTimes, PrefixCache},
};

/// The last complete state that a replica sent.
#[derive(Default)]
pub(crate) struct Catalog {
    /// The incarnation and the log index, or `None` before the first update.
    pub(crate) version: Option<(u64, u64)>,
    /// The number of this gateway's last applied report.
    pub(crate) reported: u64,
    pub(crate) models: BTreeMap<String, Arc<Model>>,
    pub(crate) instances: HashMap<u64, Arc<Instance>>,
    /// The keys by the hash of their secret.
    pub(crate) keys: HashMap<Vec<u8>, Arc<CatalogKey>>,
    pub(crate) tenants: HashMap<String, Arc<CatalogTenant>>,
    hashes: HashMap<u64, Vec<u8>>,
}

/// A model that is for sale.
pub(crate) struct Model {
    pub(crate) row: CatalogModel,
    pub(crate) traffic: Arc<Mutex<Traffic>>,
    /// The metrics of input, cached and output tokens.
    pub(crate) tokens: [Counter; 3],
}

/// What this gateway has observed of a model's requests.
#[derive(Default)]
pub(crate) struct Traffic {
    pub(crate) prefixes: PrefixCache,
    pub(crate) times: AnswerTimes,
    /// The demand of each tenant that has its own filler, and under the empty name that of all other tenants.
    pub(crate) demand: HashMap<Arc<str>, Demand>,
    /// The response times since the last exchange with the leader. See `ModelDemand::latencies`.
    pub(crate) latencies: [u32; rowen_api::LATENCY_BUCKETS],
}

/// The demand since the last exchange with the leader.
#[derive(Default)]
pub(crate) struct Demand {
    pub(crate) active: u32,
    pub(crate) peak: u32,
    pub(crate) rejected: u32,
    pub(crate) earned_picos: u64,
    pub(crate) tokens: u64,
}

impl Model {
    /// Whether a key may use the model.
    pub(crate) fn is_offered_to(&self, key: &CatalogKey) -> bool {
        (key.models.is_empty() || key.models.contains(&self.row.name))
            && self.row.fillers.iter().any(|it| it.tenant.is_empty() || it.tenant == key.tenant)
    }
}

impl Catalog {
    /// Applies the parts of one update. Returns the new instances, which have to be probed.
    pub(crate) fn apply(
        &mut self,
        parts: Vec<CatalogUpdate>,
        metrics: &Metrics,
    ) -> Vec<Arc<Instance>> {
        let mut earlier = BTreeMap::new();
        let mut has_new_models = false;
        for part in parts {
            if part.is_reset {
                earlier = std::mem::take(&mut self.models);
                *self = Catalog {
                    instances: std::mem::take(&mut self.instances),
                    ..Catalog::default()
                };
            }
            (self.version, self.reported) = (Some((part.incarnation, part.index)), part.reported);
            has_new_models |= part.is_reset || part.models.len() + part.removed_models.len() > 0;
            for name in &part.removed_models {
                self.models.remove(name);
            }
            for row in part.models {
                let known = self.models.get(&row.name).or_else(|| earlier.get(&row.name));
                let traffic = known.map(|model| model.traffic.clone()).unwrap_or_default();
                let tokens = metrics.tokens(&row.name);
                self.models.insert(row.name.clone(), Arc::new(Model { row, traffic, tokens }));
            }
            for id in part.removed_keys.iter().chain(part.keys.iter().map(|key| &key.id)) {
                if let Some(hash) = self.hashes.remove(id) {
                    self.keys.remove(&hash);
                }
            }
            for key in part.keys {
                self.hashes.insert(key.id, key.sha256.clone());
                self.keys.insert(key.sha256.clone(), Arc::new(key));
            }
            for name in &part.removed_tenants {
                self.tenants.remove(name);
            }
            self.tenants.extend(part.tenants.into_iter().map(|it| (it.name.clone(), Arc::new(it))));
        }
        if has_new_models { self.update_instances() } else { Vec::new() }
    }

    fn update_instances(&mut self) -> Vec<Arc<Instance>> {
        let (mut earlier, mut new) = (std::mem::take(&mut self.instances), Vec::new());
        for filler in self.models.values().flat_map(|model| &model.row.fillers) {
            let has_one_tenant = !filler.tenant.is_empty();
            for row in &filler.instances {
                let Some(fresh) = Instance::new(row, has_one_tenant) else { continue };
                let known = earlier.get(&row.id).is_some_and(|known| known.is_same(&fresh));
                let instance =
                    known.then(|| earlier.remove(&row.id)).flatten().unwrap_or_else(|| {
                        let fresh = Arc::new(fresh);
                        new.push(fresh.clone());
                        fresh
                    });
                self.instances.insert(row.id, instance);
            }
        }
        earlier.values().for_each(|instance| instance.is_gone.store(true, Relaxed));
        new
    }
}
