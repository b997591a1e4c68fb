//! The hosted models of one replica, which all gateways and users share. They are updated from the differences between
//! states when somebody reads them. This module performs no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use rowen_api::v1;
use rowen_state::{
    Cluster,
    commerce::{hosting::TeamModels, market::TokenPrice},
    model::{FillerId, reasons::Why},
    scheduler::fillers::{Filler, FillerState},
};

use super::instances::{Group, Instances};
use crate::convert;

/// Models by name, without their instances.
pub(super) type Priced = Arc<BTreeMap<String, v1::CatalogModel>>;

#[derive(Default)]
pub(crate) struct Models {
    view: Option<Arc<Cluster>>,
    now_ms: u64,
    pub(super) instances: Instances,
    /// The models that gateways serve: those that have a filler, and a price or teams.
    /// The pointer changes only if they do.
    pub(super) priced: Priced,
    /// When the next scheduled price takes effect.
    next_price_ms: Option<u64>,
}

impl Models {
    /// Advances to a state and a time, unless another reader has already passed later ones. Returns the resulting state.
    pub(super) fn advance(&mut self, view: Arc<Cluster>, now_ms: u64) -> Arc<Cluster> {
        let order = |view: &Cluster| (view.meta().incarnation, view.applied());
        let view = self.view.clone().filter(|own| order(own) > order(&view)).unwrap_or(view);
        let earlier = self.view.replace(view.clone()).filter(|earlier| {
            earlier.meta().incarnation == view.meta().incarnation
                && earlier.commerce().market().secret == view.commerce().market().secret
        });
        let earlier = earlier.unwrap_or_else(|| {
            self.instances.clear();
            self.now_ms = 0;
            Arc::default()
        });
        self.now_ms = self.now_ms.max(now_ms);
        self.instances.advance(&earlier, &view, self.now_ms);
        if !Arc::ptr_eq(&earlier, &view)
            || self.next_price_ms.is_some_and(|at_ms| at_ms <= self.now_ms)
        {
            self.update_prices(&view);
        }
        view
    }

    /// The models that a caller can view. A tenant sees only the models that it can call, and no fillers.
    pub(crate) fn for_user(
        &mut self,
        view: Arc<Cluster>,
        tenant: Option<&str>,
    ) -> Vec<v1::HostedModel> {
        let now_ms = view.now_ms();
        let view = self.advance(view, now_ms);
        let (market, now_ms) = (view.commerce().market(), self.now_ms);
        let mut models = self.fillers_by_model(&view);
        for name in
            market.token_prices.keys().filter(|name| market.token_price(name, now_ms).is_some())
        {
            models.entry(name.clone()).or_default();
        }
        let model = |(name, mut fillers): (String, Vec<v1::CatalogFiller>)| {
            let teams = teams_of(&view, &name);
            let price = market.token_price(&name, now_ms).filter(|_| teams.is_empty());
            if let Some(tenant) = tenant {
                fillers.retain(|filler| filler.tenant.is_empty() || filler.tenant == tenant);
                price.filter(|_| !fillers.is_empty())?;
            }
            let members = |row: &v1::CatalogFiller| {
                let group = Group {
                    model: name.clone(),
                    filler: FillerId(row.id),
                    tenant: row.tenant.clone(),
                };
                self.instances.groups().get(&group)
            };
            let counts = || fillers.iter().filter_map(members).flat_map(|members| &members.sites);
            let ready: u32 = counts().map(|(_, count)| count).sum();
            let state = match () {
                () if price.is_none() && teams.is_empty() => "unpriced",
                () if ready > 0 => "ready",
                () if fillers.iter().any(|one| one.next_ready_unix_ms.is_some()) => "starting",
                () if fillers.iter().any(|one| one.can_scale_up) => "idle",
                () => "unavailable",
            };
            let sites: BTreeSet<&String> = counts().map(|(site, _)| site).collect();
            let shown = fillers.iter().filter(|_| tenant.is_none());
            let rows = fillers.iter().filter_map(members).flat_map(|members| members.rows.values());
            let revisions: BTreeSet<u64> =
                rows.filter(|row| !row.is_leaving).map(|row| row.revision).collect();
            Some(v1::HostedModel {
                aliases: aliases_of(&view, &name),
                revisions: revisions.into_iter().map(rowen_api::revision_name).collect(),
                state: state.into(),
                price: price.map(|price| convert::token_price_to_proto(price, "current")),
                ration: market.rations.get(&name).copied().map(convert::limits_to_proto),
                fillers: shown.map(|filler| filler.name.clone()).collect(),
                ready_instances: tenant.is_none().then_some(ready),
                sites: sites.into_iter().filter(|site| !site.is_empty()).cloned().collect(),
                name,
                teams,
            })
        };
        models.into_iter().filter_map(model).collect()
    }

    /// The number of sites that have ready instances.
    pub(crate) fn serving_sites(&mut self, view: Arc<Cluster>) -> usize {
        let now_ms = view.now_ms();
        self.advance(view, now_ms);
        let sites = self.instances.groups().values().flat_map(|members| members.sites.keys());
        sites.collect::<BTreeSet<_>>().len()
    }

    fn update_prices(&mut self, view: &Cluster) {
        let market = view.commerce().market();
        let model = |(name, fillers): (String, Vec<v1::CatalogFiller>)| {
            let teams = teams_of(view, &name);
            let (price, created_unix_ms) = match teams.is_empty() {
                true => (
                    market.token_price(&name, self.now_ms)?.clone(),
                    market.token_prices.get(&name)?.first()?.from_ms,
                ),
                false => (TokenPrice { model: name.clone(), ..TokenPrice::default() }, 0),
            };
            let model = v1::CatalogModel {
                price: Some(convert::token_price_to_proto(&price, "current")),
                ration: market
                    .rations
                    .get(&name)
                    .copied()
                    .filter(|_| teams.is_empty())
                    .map(convert::limits_to_proto),
                created_unix_ms,
                teams,
                reserved: (market.throughput.iter().filter(|one| one.model == name))
                    .map(|one| (one.tenant.clone(), one.tokens_per_minute))
                    .collect(),
                aliases: aliases_of(view, &name),
                name: name.clone(),
                fillers,
            };
            Some((name, model))
        };
        let priced = self.fillers_by_model(view).into_iter().filter_map(model).collect();
        if *self.priced != priced {
            self.priced = Arc::new(priced);
        }
        let starts = market.token_prices.values().flatten().map(|price| price.from_ms);
        self.next_price_ms = starts.filter(|from_ms| *from_ms > self.now_ms).min();
    }

    /// One row for each [`Group`], without its instances.
    fn fillers_by_model(&self, view: &Cluster) -> BTreeMap<String, Vec<v1::CatalogFiller>> {
        let mut groups: BTreeMap<Group, bool> =
            self.instances.groups().keys().map(|group| (Group::clone(group), false)).collect();
        for filler in view.fillers().values() {
            let Some(serve) = filler.serve() else { continue };
            // A filler that lacks GPUs for the instances that it already wants can start more only if others make room.
            let can_scale_up = filler.state == FillerState::Active
                && (filler.reason == Some(Why::MakesRoom)
                    || (filler.instances.len()
                        >= view.commerce().demanded_instances(filler) as usize
                        && serve.autoscale.is_some()
                        && view.commerce().demanded_instances(filler)
                            < filler.settings().max_instances));
            groups.insert(Group::new(filler.id, serve), can_scale_up);
        }
        let mut models: BTreeMap<String, Vec<v1::CatalogFiller>> = BTreeMap::new();
        for (group, can_scale_up) in groups {
            let Some(filler) = view.fillers().get(group.filler) else { continue };
            let first =
                self.instances.groups().get(&group).and_then(|members| members.starting.first());
            models.entry(group.model).or_default().push(v1::CatalogFiller {
                id: filler.id.0,
                name: filler.spec.name.clone(),
                can_scale_up,
                warm_up_ms: filler.warm_up_ms(),
                next_ready_unix_ms: first.map(|(since_ms, _)| since_ms + filler.warm_up_ms()),
                tenant: group.tenant,
                instances: Vec::new(),
            });
        }
        models
    }
}

fn teams_of(view: &Cluster, model: &str) -> Vec<String> {
    TeamModels::teams(view, model).into_iter().map(str::to_owned).collect()
}

fn aliases_of(view: &Cluster, model: &str) -> Vec<String> {
    let own = view.commerce().market().aliases.iter().filter(|(_, target)| *target == model);
    own.map(|(alias, _)| alias.clone()).collect()
}

/// The models whose fillers all serve only other tenants.
pub(crate) fn hidden_from<'v>(view: &'v Cluster, tenant: &str) -> BTreeSet<&'v str> {
    let served = || view.fillers().values().filter_map(Filler::serve);
    let mut hidden: BTreeSet<&str> = served().map(|serve| serve.model.as_str()).collect();
    for serve in served().filter(|serve| serve.tenant.as_ref().is_none_or(|own| own == tenant)) {
        hidden.remove(serve.model.as_str());
    }
    hidden
}
