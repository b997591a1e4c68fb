//! Computes the updates that bring one gateway's catalog from one state to the next. It performs no I/O.
//!
//! An update costs as much as the rows that changed. Keys and tenants are compared by the structure that the two states
//! share, and the changes of instances come from the log that all gateways share.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
};

use prost::Message;
use rowen_api::v1;
use rowen_state::{
    Cluster,
    commerce::{hosting::ApiKey, market::Buyer},
};

use super::{
    instances::{Group, Row},
    models::{Models, Priced},
};
use crate::{convert, market::keys, mutex::lock};

/// A part of an update is closed when its rows reach this size.
const PART_BYTES: usize = 1 << 20;

/// The catalog that a gateway has received.
pub(crate) struct Catalog {
    request: v1::WatchCatalogRequest,
    view: Option<Arc<Cluster>>,
    models: Priced,
    /// The position in the log of instances.
    position: u64,
}

/// The changes of models that one gateway has not received.
#[derive(Default)]
struct Changes {
    is_reset: bool,
    models: BTreeSet<String>,
    removed_models: Vec<String>,
    instances: Vec<(Arc<Group>, Row)>,
    removed_instances: Vec<u64>,
}

impl Catalog {
    /// The catalog of a gateway that has received nothing.
    pub(crate) fn new(request: v1::WatchCatalogRequest) -> Catalog {
        Catalog { request, view: None, models: Priced::default(), position: 0 }
    }

    /// The parts of the update to `view` or a later state, and whether the update changes anything other than the index
    /// and the time.
    pub(crate) fn update(
        &mut self,
        models: &Mutex<Models>,
        view: Arc<Cluster>,
        now_ms: u64,
    ) -> (Vec<v1::CatalogUpdate>, bool) {
        let (view, changes) = {
            let mut models = lock(models);
            (models.advance(view, now_ms), self.take_changes(&models))
        };
        let earlier = self.view.take().filter(|_| !changes.is_reset);
        let reported = view.commerce().reported(&self.request.gateway);
        let mut parts = Parts::default();
        match &earlier {
            Some(earlier) => add_changes(&mut parts, earlier, &view),
            None => add_all(&mut parts, &view),
        }
        self.add_models(&mut parts, changes);
        let is_news = !parts.all.is_empty()
            || earlier.as_ref().is_none_or(|earlier| {
                earlier.commerce().reported(&self.request.gateway) != reported
            });
        let mut all = parts.all;
        if !self.request.knows_teams {
            all.iter_mut().for_each(|part| self.hide_teams(part));
        }
        all.resize_with(all.len().max(1), Default::default);
        let last = all.len() - 1;
        for (number, part) in all.iter_mut().enumerate() {
            (part.index, part.incarnation) = (view.applied(), view.meta().incarnation);
            (part.is_reset, part.has_more) = (earlier.is_none() && number == 0, number < last);
            (part.unix_ms, part.reported) = (now_ms, reported);
            part.separate_instances = true; // For 0.6.0: its gateways also accept whole models.
        }
        if view.replicas().len() > 1 {
            all[last].replicas = view.replicas().values().map(|one| one.addr.clone()).collect();
        }
        self.view = Some(view);
        (all, is_news)
    }

    /// For 0.6.0: its gateways would offer the models of teams to buyers, and the buyers' models to personal keys.
    fn hide_teams(&self, part: &mut v1::CatalogUpdate) {
        let of_teams = part.models.extract_if(.., |model| !model.teams.is_empty());
        part.removed_models.extend(of_teams.map(|model| model.name));
        part.instances
            .retain(|row| self.models.get(&row.model).is_none_or(|model| model.teams.is_empty()));
        part.keys.retain(|key| key.teams.is_empty());
    }

    /// Collects the changes since the last call. All gateways wait for this function, so it copies no instance.
    fn take_changes(&mut self, Models { instances, priced, .. }: &Models) -> Changes {
        let logged = self.view.as_ref().and_then(|_| instances.changed_since(self.position));
        let mut changes = Changes { is_reset: logged.is_none(), ..Changes::default() };
        let known = std::mem::replace(&mut self.models, priced.clone());
        let known = if changes.is_reset { Priced::default() } else { known };
        self.position = instances.position();
        if !Arc::ptr_eq(&known, priced) {
            let changed = priced.iter().filter(|(name, model)| known.get(*name) != Some(model));
            changes.models = changed.map(|(name, _)| name.clone()).collect();
            changes.removed_models =
                known.keys().filter(|name| !priced.contains_key(*name)).cloned().collect();
        }
        // After a cut, a gateway can reconnect before the nodes beside it, and must not drop their instances.
        let site = &self.request.site;
        let is_shown = |row: &&Row| !row.is_unreached || (!site.is_empty() && row.site == *site);
        for (id, group) in logged.into_iter().flatten() {
            match instances.row(id).filter(is_shown) {
                _ if !(known.contains_key(&group.model) && priced.contains_key(&group.model)) => {}
                Some(row) => changes.instances.push((group.clone(), row.clone())),
                None => changes.removed_instances.push(id.0),
            }
        }
        let needs_all =
            |model: &String| changes.models.contains(model) && !known.contains_key(model);
        for (group, members) in
            instances.groups().iter().filter(|(group, _)| needs_all(&group.model))
        {
            let rows = members.rows.values().filter(is_shown);
            changes.instances.extend(rows.map(|row| (group.clone(), row.clone())));
        }
        changes
    }

    fn add_models(&self, parts: &mut Parts, changes: Changes) {
        for name in &changes.models {
            parts.add(self.models[name].clone(), |part| &mut part.models);
        }
        for name in changes.removed_models {
            parts.add(name, |part| &mut part.removed_models);
        }
        for (group, row) in changes.instances {
            let (model, tenant) = (group.model.clone(), group.tenant.clone());
            let row =
                v1::ServedInstance { model, tenant, instance: Some(Arc::unwrap_or_clone(row)) };
            parts.add(row, |part| &mut part.instances);
        }
        for id in changes.removed_instances {
            parts.add(id, |part| &mut part.removed_instances);
        }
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
    for key in view.commerce().keys().values().filter_map(|key| key_row(view, key)) {
        parts.add(key, |part| &mut part.keys);
    }
    for buyer in view.commerce().buyers().values() {
        parts.add(tenant_row(view, buyer), |part| &mut part.tenants);
    }
    let people = view.commerce().keys().values().filter(|key| key.team.is_some());
    for tenant in BTreeSet::from_iter(people.map(|key| &key.tenant)) {
        parts.add(person_row(view, tenant), |part| &mut part.tenants);
    }
}

fn add_changes(parts: &mut Parts, earlier: &Cluster, view: &Cluster) {
    let buyers = view.commerce().buyers().changed_since(earlier.commerce().buyers());
    let status = |view: &Cluster, id| view.commerce().buyers().get(id).map(|buyer| *buyer.status);
    let moved = buyers.iter().filter(|id| status(earlier, **id) != status(view, **id));
    let mut keys =
        BTreeSet::from_iter(moved.flat_map(|id| view.commerce().keys_of(*id)).map(|key| key.id));
    keys.extend(view.commerce().keys().changed_since(earlier.commerce().keys()));
    for id in keys {
        let [old, new] = [earlier, view]
            .map(|view| view.commerce().keys().get(id).filter(|key| key.team.is_some()));
        match (old, new) {
            (None, Some(key)) => parts.add(person_row(view, &key.tenant), |part| &mut part.tenants),
            (Some(key), None) if view.commerce().key_of_person(&key.tenant).is_none() => {
                parts.add(key.tenant.clone(), |part| &mut part.removed_tenants)
            }
            _ => {}
        }
        let row = |view: &Cluster| key_row(view, view.commerce().keys().get(id)?);
        match (row(earlier), row(view)) {
            (old, new) if old == new => {}
            (_, Some(key)) => parts.add(key, |part| &mut part.keys),
            (_, None) => parts.add(id.0, |part| &mut part.removed_keys),
        }
    }
    for id in buyers {
        match (earlier.commerce().buyers().get(id), view.commerce().buyers().get(id)) {
            (_, Some(buyer)) => parts.add(tenant_row(view, buyer), |part| &mut part.tenants),
            (Some(gone), None) => {
                parts.add(gone.spec.tenant.clone(), |part| &mut part.removed_tenants)
            }
            (None, None) => {}
        }
    }
}

/// `None` if the key was revoked, unless its batches continue. No secret matches it then.
fn key_row(view: &Cluster, key: &ApiKey) -> Option<v1::CatalogKey> {
    let (period, now_ms) = (key.budget.map(|budget| budget.period), view.now_ms());
    let is_live = key.revoked_ms.is_none();
    (is_live || *key.finishes_batches).then(|| v1::CatalogKey {
        id: key.id.0,
        sha256: if is_live { key.sha256.to_vec() } else { key.id.0.to_be_bytes().into() },
        tenant: key.tenant.clone(),
        is_suspended: key.is_suspended || view.commerce().check_buyer(&key.tenant).is_err(),
        expires_unix_ms: key.valid_until_ms(),
        models: key.models.clone(),
        sites: key.sites.clone(),
        limits: Some(convert::limits_to_proto(key.limits)),
        budget: key.budget.map(convert::budget_to_proto),
        spent_micros: period.map_or(0, |period| key.spent_micros(period, now_ms)),
        period_unix_ms: period.map_or(0, |period| period.start_ms(now_ms)),
        no_wait: *key.no_wait,
        inference_only: *key.inference_only,
        teams: (key.team.iter().flat_map(|team| &team.line))
            .map(|(name, limits)| v1::CatalogTeam {
                name: name.clone(),
                limits: Some(convert::limits_to_proto(*limits)),
            })
            .collect(),
    })
}

fn tenant_row(view: &Cluster, buyer: &Buyer) -> v1::CatalogTenant {
    let owner = (*buyer.responses_epoch, buyer.spec.tenant.as_str());
    v1::CatalogTenant {
        name: buyer.spec.tenant.clone(),
        credit_left_micros: convert::money(buyer.left_micros()),
        responses_key: keys::responses_key(view, owner).unwrap_or_default(),
        former_responses_keys: keys::former_responses_keys(view, owner),
        limits: Some(convert::token_limits_to_proto(*buyer.token_limits)),
        // A cluster without a secret has no API keys, so it serves no request.
        cache_salt: keys::cache_salt(view, &buyer.spec.tenant).unwrap_or_default(),
        stores_no_responses: *buyer.stores_no_responses,
        committed_micros: buyer.committed_micros().try_into().unwrap_or(u64::MAX),
        is_suspended: !buyer.is_active(),
    }
}

/// The owner of personal keys. Its models cost nothing, so its credit never runs out.
fn person_row(view: &Cluster, tenant: &str) -> v1::CatalogTenant {
    v1::CatalogTenant {
        name: tenant.to_owned(),
        credit_left_micros: i32::MAX.into(),
        responses_key: keys::responses_key(view, (0, tenant)).unwrap_or_default(),
        former_responses_keys: keys::former_responses_keys(view, (0, tenant)),
        limits: Some(convert::token_limits_to_proto(Default::default())),
        cache_salt: keys::cache_salt(view, tenant).unwrap_or_default(),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests;
