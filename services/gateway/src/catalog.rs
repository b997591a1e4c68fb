//! The gateway's copy of the cluster's models, keys and tenants.

pub(crate) mod listings;
pub(crate) mod live;
pub(crate) mod place;
pub(crate) mod survey;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, Mutex},
};

use prometheus_client::metrics::counter::Counter;
use rowen_api::v1::{
    CatalogKey, CatalogModel, CatalogTeam, CatalogTenant, CatalogUpdate, ServedInstance,
    TokenLimits,
};

use self::listings::Listings;
use crate::{
    failure::Failure,
    instances::instance::Instance,
    metrics::Metrics,
    pricing::paid::PaidPrompts,
    route::Engine,
    routing::{
        choice::{AnswerTimes, PrefixCache},
        spare::SpareSlots,
        speed::Speed,
        turns::Turns,
    },
};

/// The last complete state that a replica sent.
#[derive(Default)]
pub(crate) struct Catalog {
    /// The incarnation and the log index, or `None` before the first update.
    pub(crate) version: Option<(u64, u64)>,
    /// The number of this gateway's last applied report.
    pub(crate) reported: u64,
    pub(crate) models: BTreeMap<String, Arc<Model>>,
    /// The model of each alias.
    aliases: BTreeMap<String, String>,
    pub(crate) instances: Listings,
    /// The keys by the hash of their secret.
    pub(crate) keys: HashMap<Vec<u8>, Arc<CatalogKey>>,
    pub(crate) tenants: HashMap<String, Arc<CatalogTenant>>,
    hashes: HashMap<u64, Vec<u8>>,
}

/// A valid key and its tenant.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) key: Arc<CatalogKey>,
    pub(crate) tenant: Arc<CatalogTenant>,
}

impl Caller {
    pub(crate) fn limits(&self) -> TokenLimits {
        self.tenant.limits.unwrap_or_default()
    }
}

/// A model that is for sale, or open to teams.
pub(crate) struct Model {
    /// Its fillers contain no instances. Those are in [`Catalog::instances`].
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
    pub(crate) speed: Speed,
    pub(crate) turns: Turns,
    pub(crate) spare: SpareSlots,
    pub(crate) paid: PaidPrompts,
    /// The revision of the first instance, or of the last that has passed a test.
    pub(crate) known_revision: Option<u64>,
    /// For the instances of each tenant that has its own filler, and under the empty name for the others.
    pub(crate) removals: BTreeMap<String, rowen_api::RemovalLimit>,
    pub(crate) demand: BTreeMap<Audience, Demand>,
    /// The response times since the last exchange with the leader. See `ModelDemand::latencies`.
    pub(crate) latencies: [u32; rowen_api::LATENCY_BUCKETS],
}

/// The requests that can use the same instances of a model.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Audience {
    /// Empty unless the tenant has its own filler.
    pub(crate) tenant: Arc<str>,
    /// The sites of the key. If empty, every site is allowed.
    pub(crate) only_in: Arc<[String]>,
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
    /// Whether a key may use the model by its name or alias `name`.
    pub(crate) fn is_offered_to(&self, key: &CatalogKey, name: &str) -> bool {
        (key.models.is_empty() || key.models.iter().any(|own| own == name || *own == self.row.name))
            && self.row.fillers.iter().any(|it| it.tenant.is_empty() || it.tenant == key.tenant)
            && self.is_for_owner_of(key)
    }

    /// A buyer can call only the models that are sold, and a colleague only those of its teams.
    fn is_for_owner_of(&self, key: &CatalogKey) -> bool {
        let lists = |team: &CatalogTeam| {
            self.row.teams.iter().any(|name| name == "*" || *name == team.name)
        };
        key.teams.iter().any(lists) || (key.teams.is_empty() && self.row.teams.is_empty())
    }
}

/// Whether a key is denied the data of the other keys of its tenant.
pub(crate) fn is_confined(key: &CatalogKey) -> bool {
    key.inference_only || !key.models.is_empty()
}

impl Catalog {
    /// The model that answers a key's requests for `name`.
    pub(crate) fn offer(&self, key: &CatalogKey, name: &str) -> Result<&Arc<Model>, Failure> {
        let model = self.models.get(self.aliases.get(name).map_or(name, String::as_str));
        model.filter(|it| it.is_offered_to(key, name)).ok_or_else(|| Failure::unknown_model(name))
    }

    /// The names that a key can send, in order, with their models.
    pub(crate) fn offers(&self, key: &CatalogKey) -> Vec<(&str, &Arc<Model>)> {
        let names = BTreeSet::from_iter(self.models.keys().chain(self.aliases.keys()));
        names.into_iter().filter_map(|name| Some((&**name, self.offer(key, name).ok()?))).collect()
    }

    /// The engine of a model, and its context length if an instance has reported it.
    pub(crate) fn engine_of(&self, model: &str) -> (Engine, Option<u64>) {
        let instances = || self.instances.of_model(model).map(|listing| &listing.instance);
        let instance = instances().find(|it| it.model_names.get().is_some()).or(instances().next());
        // Of the engines, llama.cpp has the highest default output limit.
        instance
            .map_or((Engine::LlamaCpp, None), |it| (it.engine, it.context_tokens.get().copied()))
    }

    pub(crate) fn key(&self, id: u64) -> Option<&Arc<CatalogKey>> {
        self.keys.get(self.hashes.get(&id)?)
    }

    pub(crate) fn has_budget(&self, key: u64) -> bool {
        self.key(key).is_some_and(|key| key.budget.is_some())
    }

    /// An update that restores this catalog, at a version that precedes all others. `None` unless a replica sent it.
    pub(crate) fn to_update(&self) -> Option<CatalogUpdate> {
        self.version.filter(|version| *version != (0, 0))?;
        let instances = self.instances.all().map(|it| ServedInstance {
            model: it.model.clone(),
            tenant: it.tenant.clone(),
            instance: Some(it.row.clone()),
        });
        Some(CatalogUpdate {
            is_reset: true,
            separate_instances: true,
            models: self.models.values().map(|model| model.row.clone()).collect(),
            instances: instances.collect(),
            keys: self.keys.values().map(|key| CatalogKey::clone(key)).collect(),
            tenants: self.tenants.values().map(|tenant| CatalogTenant::clone(tenant)).collect(),
            ..CatalogUpdate::default()
        })
    }

    /// Applies the parts of one update. Returns the new instances, which have to be probed.
    pub(crate) fn apply(
        &mut self,
        parts: Vec<CatalogUpdate>,
        metrics: &Metrics,
    ) -> Vec<Arc<Instance>> {
        let mut earlier = BTreeMap::new();
        let has_models = parts.iter().any(|it| it.models.len() + it.removed_models.len() > 0);
        for part in parts {
            if part.is_reset {
                earlier = std::mem::take(&mut self.models);
                self.instances.clear();
                *self = Catalog {
                    instances: std::mem::take(&mut self.instances),
                    ..Catalog::default()
                };
            }
            (self.version, self.reported) = (Some((part.incarnation, part.index)), part.reported);
            for name in &part.removed_models {
                self.models.remove(name);
                self.instances.remove_model(name);
            }
            for row in part.models {
                let known = self.models.get(&row.name).or_else(|| earlier.get(&row.name));
                let traffic = known.map(|model| model.traffic.clone()).unwrap_or_default();
                let tokens = metrics.tokens(&row.name);
                self.models.insert(row.name.clone(), Arc::new(Model { row, traffic, tokens }));
            }
            part.removed_instances.iter().for_each(|id| self.instances.remove(*id));
            for ServedInstance { model, tenant, instance } in part.instances {
                self.instances.insert(model, tenant, instance.unwrap_or_default());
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
        if has_models {
            let rows = self.models.values().map(|model| &model.row);
            let aliases =
                rows.flat_map(|row| row.aliases.iter().map(|it| (it.clone(), row.name.clone())));
            self.aliases = aliases.collect();
        }
        self.instances.finish()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

    use proptest::prelude::*;
    use rowen_api::v1::{CatalogFiller, CatalogInstance, Endpoint};

    use super::*;

    const MODELS: [&str; 2] = ["even", "odd"];

    /// The port and the concurrency of each instance. Only a new port means a new process.
    type Rows = BTreeMap<u64, (u32, u32)>;

    fn model_of(id: u64) -> &'static str {
        MODELS[id as usize % 2]
    }

    fn row(id: u64, (port, concurrency): (u32, u32)) -> CatalogInstance {
        let endpoint = Some(Endpoint { host: "h".into(), port, ..Default::default() });
        CatalogInstance { id, endpoint, concurrency, engine: "vllm".into(), ..Default::default() }
    }

    /// An update that lists only the changed instances.
    fn update(old: &Rows, new: &Rows, is_reset: bool) -> CatalogUpdate {
        let model = |name: &str| {
            let fillers = vec![CatalogFiller::default()];
            CatalogModel { name: name.into(), fillers, ..Default::default() }
        };
        let models = MODELS.map(model).into();
        let mut update = CatalogUpdate { is_reset, models, ..Default::default() };
        for (id, it) in new.iter().filter(|(id, it)| is_reset || old.get(id) != Some(it)) {
            let (model, instance) = (model_of(*id).into(), Some(row(*id, *it)));
            update.instances.push(ServedInstance { model, tenant: String::new(), instance });
        }
        update.removed_instances =
            old.keys().filter(|id| !is_reset && !new.contains_key(id)).copied().collect();
        update
    }

    proptest! {
        #[test]
        fn updates_keep_exactly_the_instances_that_still_run(
            steps in prop::collection::vec(
                (prop::collection::btree_map(0..6_u64, (1..3_u32, 1..3_u32), 0..6), any::<bool>()),
                1..8,
            ),
        ) {
            let (mut catalog, metrics, mut old) = (Catalog::default(), Metrics::new(), Rows::new());
            for (new, is_reset) in steps {
                let before: Vec<_> = catalog.instances.all().map(|it| it.instance.clone()).collect();
                let added = catalog.apply(vec![update(&old, &new, is_reset)], &metrics);
                let stays = |id: &u64| old.get(id).zip(new.get(id)).is_some_and(|(a, b)| a.0 == b.0);
                let mut added: Vec<u64> = added.iter().map(|it| it.id).collect();
                added.sort_unstable();
                prop_assert!(added.iter().eq(new.keys().filter(|id| !stays(id))));
                prop_assert!(before.iter().all(|it| it.is_gone.load(Relaxed) != stays(&it.id)));
                for name in MODELS {
                    let expected = new.iter().filter(|(id, _)| model_of(**id) == name);
                    let found = catalog.instances.of_model(name).map(|it| it.row.clone());
                    prop_assert!(found.eq(expected.map(|(id, it)| row(*id, *it))));
                }
                old = new;
            }
            let removed_models = MODELS.map(String::from).into();
            catalog.apply(vec![CatalogUpdate { removed_models, ..Default::default() }], &metrics);
            prop_assert_eq!(catalog.instances.all().count(), 0);
        }
    }
}
