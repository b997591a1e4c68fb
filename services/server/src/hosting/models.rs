//! Builds the list of hosted models from the state, both for gateways and for users.

use std::collections::{BTreeMap, BTreeSet};

use rowen_api::v1;
use rowen_state::{Allocation, Cluster, Filler, FillerState, Serve, TaskPhase};
use xxhash_rust::xxh3::xxh3_64;

use crate::{convert, market::keys};

/// The models that gateways serve: those that have a price and a filler.
pub(crate) fn for_gateways(view: &Cluster, now_ms: u64) -> BTreeMap<String, v1::CatalogModel> {
    let market = view.market();
    let model = |(name, fillers): (String, Vec<v1::CatalogFiller>)| {
        let model = v1::CatalogModel {
            price: Some(convert::token_price_to_proto(
                market.token_price(&name, now_ms)?,
                "current",
            )),
            ration: market.rations.get(&name).copied().map(convert::limits_to_proto),
            created_unix_ms: market.token_prices.get(&name)?.first()?.from_ms,
            name: name.clone(),
            fillers,
        };
        Some((name, model))
    };
    fillers_by_model(view, now_ms).into_iter().filter_map(model).collect()
}

/// The models that a caller can view. A tenant sees only the models that it can call, and no fillers.
pub(crate) fn for_user(view: &Cluster, tenant: Option<&str>) -> Vec<v1::HostedModel> {
    let (market, now_ms) = (view.market(), view.now_ms());
    let mut models = fillers_by_model(view, now_ms);
    for name in market.token_prices.keys().filter(|name| market.token_price(name, now_ms).is_some())
    {
        models.entry(name.clone()).or_default();
    }
    let model = |(name, mut fillers): (String, Vec<v1::CatalogFiller>)| {
        let price = market.token_price(&name, now_ms);
        if let Some(tenant) = tenant {
            fillers.retain(|filler| filler.tenant.is_empty() || filler.tenant == tenant);
            price.filter(|_| !fillers.is_empty())?;
        }
        let instances = fillers.iter().flat_map(|filler| &filler.instances);
        let ready: Vec<_> = instances.filter(|one| !one.is_leaving).collect();
        let state = match () {
            () if price.is_none() => "unpriced",
            () if !ready.is_empty() => "ready",
            () if fillers.iter().any(|one| one.next_ready_unix_ms.is_some()) => "starting",
            () if fillers.iter().any(|one| one.can_scale_up) => "idle",
            () => "unavailable",
        };
        let sites: BTreeSet<&String> = ready.iter().map(|one| &one.site).collect();
        let shown = fillers.iter().filter(|_| tenant.is_none());
        Some(v1::HostedModel {
            state: state.into(),
            price: price.map(|price| convert::token_price_to_proto(price, "current")),
            ration: market.rations.get(&name).copied().map(convert::limits_to_proto),
            fillers: shown.map(|filler| filler.name.clone()).collect(),
            ready_instances: tenant.is_none().then_some(ready.len() as u32),
            sites: sites.into_iter().filter(|site| !site.is_empty()).cloned().collect(),
            name,
        })
    };
    models.into_iter().filter_map(model).collect()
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

/// During a rolling update, the instances of one filler can serve different models or tenants. The filler then has one
/// row for each, so that a request never reaches an instance that was started for another model or tenant.
fn fillers_by_model(view: &Cluster, now_ms: u64) -> BTreeMap<String, Vec<v1::CatalogFiller>> {
    let mut models: BTreeMap<String, Vec<v1::CatalogFiller>> = BTreeMap::new();
    for filler in view.fillers().values() {
        let mut rows = BTreeMap::new();
        if let Some(serve) = filler.serve() {
            // A filler that lacks GPUs for the instances that it already wants cannot start more.
            let can_scale_up = filler.state == FillerState::Active
                && view.instances_of(filler).count() >= filler.max_instances() as usize
                && serve.autoscale.is_some()
                && filler.max_instances() < filler.settings().max_instances;
            let row = v1::CatalogFiller { can_scale_up, ..empty_row(filler, serve) };
            rows.insert((&serve.model, &serve.tenant), row);
        }
        let is_routable = convert::routable(view, filler);
        for instance in view.instances_of(filler) {
            let Some(serve) = &*filler.spec_of(instance).serving.serve else { continue };
            let row = rows.entry((&serve.model, &serve.tenant));
            let row = row.or_insert_with(|| empty_row(filler, serve));
            let task = &instance.tasks[0];
            if filler.is_ready(instance) {
                let ready = ready_instance(view, filler, instance, serve, now_ms);
                row.instances.extend(ready.filter(|_| is_routable(instance)));
            } else if instance.stop.is_none()
                && matches!(task.phase, TaskPhase::Bound | TaskPhase::Running)
            {
                let ready_ms = task.since_ms + row.warm_up_ms;
                row.next_ready_unix_ms =
                    Some(ready_ms.min(row.next_ready_unix_ms.unwrap_or(u64::MAX)));
            }
        }
        for ((model, _), row) in rows {
            models.entry(model.clone()).or_default().push(row);
        }
    }
    models
}

fn empty_row(filler: &Filler, serve: &Serve) -> v1::CatalogFiller {
    v1::CatalogFiller {
        id: filler.id.0,
        name: filler.spec.name.clone(),
        warm_up_ms: filler.warm_up_ms(),
        tenant: serve.tenant.clone().unwrap_or_default(),
        ..Default::default()
    }
}

/// `None` if the instance cannot be reached.
fn ready_instance(
    view: &Cluster,
    filler: &Filler,
    instance: &Allocation,
    serve: &Serve,
    now_ms: u64,
) -> Option<v1::CatalogInstance> {
    let node = view.index().node_record(view.pos_of(instance.tasks[0].node)?);
    let spec = filler.spec_of(instance);
    // These fields select the weights and the tokenizer. Instance counts and time limits do not.
    let files: Vec<u128> = spec.serving.cache.iter().map(rowen_state::CachedFile::key).collect();
    let program = (&spec.command, &spec.env, &spec.container, files, serve.engine.as_str());
    Some(v1::CatalogInstance {
        id: instance.id.0,
        endpoint: Some(convert::endpoint(view, filler, instance)?),
        is_leaving: !filler.lists(instance, now_ms),
        engine: serve.engine.as_str().into(),
        engine_key: keys::engine_key(view, instance)?,
        site: view.fabric().nodes[node].site.clone(),
        concurrency: serve.concurrency,
        revision: xxh3_64(&serde_json::to_vec(&program).ok()?),
    })
}
