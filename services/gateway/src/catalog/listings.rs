//! The instances in the gateway's catalog. An instance keeps its connections and its load while its row changes.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use rowen_api::v1::CatalogInstance;

use crate::instances::{instance::Instance, links::Links};

/// The instances by ID and by model. An update is a series of changes that ends with [`Listings::finish`].
#[derive(Default)]
pub(crate) struct Listings {
    /// `None` if the gateway has no site.
    pub(crate) links: Option<Arc<Links>>,
    /// The number of instances in each site.
    sites: HashMap<String, usize>,
    unreached: HashMap<u64, Arc<Instance>>,
    by_id: HashMap<u64, Arc<Listing>>,
    by_model: HashMap<String, BTreeMap<u64, Arc<Listing>>>,
    /// The instances that the current update has removed. It may add them again.
    removed: HashMap<u64, Arc<Instance>>,
    /// The instances that are new in the current update.
    added: Vec<Arc<Instance>>,
}

/// An instance and its current row.
pub(crate) struct Listing {
    pub(crate) model: String,
    /// The only tenant that the instance serves. If empty, it serves every tenant.
    pub(crate) tenant: String,
    pub(crate) row: CatalogInstance,
    pub(crate) instance: Arc<Instance>,
}

impl Listings {
    pub(crate) fn get(&self, id: u64) -> Option<&Listing> {
        self.by_id.get(&id).map(Arc::as_ref)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Listing> {
        self.by_id.values().map(Arc::as_ref)
    }

    pub(crate) fn of_model(&self, model: &str) -> impl Iterator<Item = &Listing> {
        self.by_model.get(model).into_iter().flat_map(BTreeMap::values).map(Arc::as_ref)
    }

    pub(crate) fn has_any_in(&self, site: &str) -> bool {
        self.sites.get(site).is_some_and(|count| *count > 0)
    }

    /// The instances of the gateway's site whose nodes the leader cannot reach.
    pub(crate) fn unreached(&self) -> Vec<Arc<Instance>> {
        self.unreached.values().cloned().collect()
    }

    /// Adds or replaces a row. A row that this build cannot use only removes the earlier row.
    pub(crate) fn insert(&mut self, model: String, tenant: String, row: CatalogInstance) {
        self.remove(row.id);
        let via = self.links.as_ref().and_then(|links| links.to(&row.site));
        let Some(fresh) = Instance::new(&row, !tenant.is_empty(), via) else { return };
        let is_known = self.removed.get(&row.id).is_some_and(|known| known.is_same(&fresh));
        let instance =
            is_known.then(|| self.removed.remove(&row.id)).flatten().unwrap_or_else(|| {
                let fresh = Arc::new(fresh);
                self.added.push(fresh.clone());
                fresh
            });
        instance.set_unreached(row.is_unreached);
        let health = &instance.health;
        health.is_replaced.store(row.is_replaced, Relaxed);
        health.is_preempted.store(row.is_leaving && !health.is_abandoned.load(Relaxed), Relaxed);
        self.unreached.extend(row.is_unreached.then(|| (row.id, instance.clone())));
        *self.sites.entry(row.site.clone()).or_default() += 1;
        let (id, listing) =
            (row.id, Arc::new(Listing { model: model.clone(), tenant, row, instance }));
        self.by_model.entry(model).or_default().insert(id, listing.clone());
        self.by_id.insert(id, listing);
    }

    pub(crate) fn remove(&mut self, id: u64) {
        let Some(listing) = self.by_id.remove(&id) else { return };
        self.unreached.remove(&id);
        *self.sites.get_mut(&listing.row.site).expect("the row was counted") -= 1;
        if let Some(listings) = self.by_model.get_mut(&listing.model) {
            listings.remove(&id);
        }
        if let Some(replaced) = self.removed.insert(id, listing.instance.clone()) {
            replaced.is_gone.store(true, Relaxed);
        }
    }

    pub(crate) fn remove_model(&mut self, model: &str) {
        self.by_model.remove(model).unwrap_or_default().into_keys().for_each(|id| self.remove(id));
    }

    pub(crate) fn clear(&mut self) {
        let models: Vec<String> = self.by_model.keys().cloned().collect();
        models.iter().for_each(|model| self.remove_model(model));
    }

    /// Marks the removed instances as gone, and returns the new instances.
    pub(crate) fn finish(&mut self) -> Vec<Arc<Instance>> {
        for instance in std::mem::take(&mut self.removed).into_values() {
            instance.is_gone.store(true, Relaxed);
        }
        std::mem::take(&mut self.added)
    }
}
