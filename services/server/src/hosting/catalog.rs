//! Computes the updates that bring one gateway's catalog from one state to the next. It performs no I/O.
//!
//! Keys and tenants are compared by the structure that the two states share, so an update costs as much as the rows
//! that changed. Models also change as time passes, so they are rebuilt and compared with the rows that were sent.

use std::{collections::BTreeMap, sync::Arc};

use prost::Message;
use rowen_api::v1;
use rowen_state::{ApiKey, Buyer, Cluster};

use super::models;
use crate::{convert, market::keys};

/// A part of an update is closed when its rows reach this size.
const PART_BYTES: usize = 1 << 20;

/// The catalog that a gateway has received.
pub(crate) struct Catalog {
    gateway: String,
    view: Option<Arc<Cluster>>,
    models: BTreeMap<String, v1::CatalogModel>,
}

impl Catalog {
    /// The catalog of a gateway that has received nothing.
    pub(crate) fn new(gateway: String) -> Catalog {
        Catalog { gateway, view: None, models: BTreeMap::new() }
    }

    /// The parts of the update to `view`, and whether the update changes anything other than the index and the time.
    pub(crate) fn update(
        &mut self,
        view: Arc<Cluster>,
        now_ms: u64,
    ) -> (Vec<v1::CatalogUpdate>, bool) {
        let earlier = self.view.take().filter(|earlier| {
            earlier.meta().incarnation == view.meta().incarnation
                && earlier.market().secret == view.market().secret
        });
        let reported = view.reported(&self.gateway);
        let mut parts = Parts::default();
        match &earlier {
            Some(earlier) => add_changes(&mut parts, earlier, &view),
            None => {
                self.models.clear();
                add_all(&mut parts, &view);
            }
        }
        self.add_models(&mut parts, models::for_gateways(&view, now_ms));
        let is_news = !parts.all.is_empty()
            || earlier.as_ref().is_none_or(|earlier| earlier.reported(&self.gateway) != reported);
        let mut all = parts.all;
        all.resize_with(all.len().max(1), Default::default);
        let last = all.len() - 1;
        for (number, part) in all.iter_mut().enumerate() {
            (part.index, part.incarnation) = (view.applied(), view.meta().incarnation);
            (part.is_reset, part.has_more) = (earlier.is_none() && number == 0, number < last);
            (part.unix_ms, part.reported) = (now_ms, reported);
        }
        self.view = Some(view);
        (all, is_news)
    }

    fn add_models(&mut self, parts: &mut Parts, models: BTreeMap<String, v1::CatalogModel>) {
        for model in models.values().filter(|model| self.models.get(&model.name) != Some(model)) {
            parts.add(model.clone(), |part| &mut part.models);
        }
        for name in self.models.keys().filter(|name| !models.contains_key(*name)) {
            parts.add(name.clone(), |part| &mut part.removed_models);
        }
        self.models = models;
    }
}

/// The rows of an update, split into messages of limited size.
#[derive(Default)]
struct Parts {
    all: Vec<v1::CatalogUpdate>,
    /// The bytes that still fit in the last part.
    room: usize,
}

impl Parts {
    fn add<T: Message>(&mut self, row: T, list: fn(&mut v1::CatalogUpdate) -> &mut Vec<T>) {
        if self.room == 0 {
            self.all.push(v1::CatalogUpdate::default());
            self.room = PART_BYTES;
        }
        self.room = self.room.saturating_sub(row.encoded_len());
        list(self.all.last_mut().expect("a part was added above")).push(row);
    }
}

fn add_all(parts: &mut Parts, view: &Cluster) {
    for key in view.keys().values().filter_map(|key| key_row(view, key)) {
        parts.add(key, |part| &mut part.keys);
    }
    for buyer in view.buyers().values() {
        parts.add(tenant_row(view, buyer), |part| &mut part.tenants);
    }
}

fn add_changes(parts: &mut Parts, earlier: &Cluster, view: &Cluster) {
    for id in view.keys().changed_since(earlier.keys()) {
        let row = |view: &Cluster| key_row(view, view.keys().get(id)?);
        match (row(earlier), row(view)) {
            (old, new) if old == new => {}
            (_, Some(key)) => parts.add(key, |part| &mut part.keys),
            (_, None) => parts.add(id.0, |part| &mut part.removed_keys),
        }
    }
    for id in view.buyers().changed_since(earlier.buyers()) {
        match (earlier.buyers().get(id), view.buyers().get(id)) {
            (_, Some(buyer)) => parts.add(tenant_row(view, buyer), |part| &mut part.tenants),
            (Some(gone), None) => {
                parts.add(gone.spec.tenant.clone(), |part| &mut part.removed_tenants)
            }
            (None, None) => {}
        }
    }
}

/// `None` if the key was revoked.
fn key_row(view: &Cluster, key: &ApiKey) -> Option<v1::CatalogKey> {
    let (period, now_ms) = (key.budget.map(|budget| budget.period), view.now_ms());
    key.revoked_ms.is_none().then(|| v1::CatalogKey {
        id: key.id.0,
        sha256: key.sha256.to_vec(),
        tenant: key.tenant.clone(),
        is_suspended: key.is_suspended,
        expires_unix_ms: key.expires_ms,
        models: key.models.clone(),
        sites: key.sites.clone(),
        limits: Some(convert::limits_to_proto(key.limits)),
        budget: key.budget.map(convert::budget_to_proto),
        spent_micros: period.map_or(0, |period| key.spent_micros(period, now_ms)),
        period_unix_ms: period.map_or(0, |period| period.start_ms(now_ms)),
    })
}

fn tenant_row(view: &Cluster, buyer: &Buyer) -> v1::CatalogTenant {
    v1::CatalogTenant {
        name: buyer.spec.tenant.clone(),
        credit_left_micros: convert::money(
            i128::from(buyer.spec.credit_micros) - buyer.owes_micros(),
        ),
        // A cluster without a secret has no API keys, so it serves no request.
        cache_salt: keys::cache_salt(view, &buyer.spec.tenant).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_update_is_split_without_losing_rows() {
        let mut parts = Parts::default();
        for id in 0..3_000 {
            let key = v1::CatalogKey { id, tenant: "t".repeat(1_000), ..Default::default() };
            parts.add(key, |part| &mut part.keys);
        }
        assert_eq!(parts.all.len(), 3);
        assert!(parts.all.iter().all(|part| part.encoded_len() < PART_BYTES + PART_BYTES / 100));
        assert!(parts.all.iter().flat_map(|part| &part.keys).map(|key| key.id).eq(0..3_000));
    }
}
