//! The responses that the gateway produces itself: the list of models, the balance, the health check and the metrics.

use std::sync::atomic::Ordering::Relaxed;

use rowen_api::v1::CatalogKey;
use serde_json::{Value, json};

use crate::{
    billing::admission::{available_micros, budget_left_micros},
    buffers::Buffers,
    catalog::{Caller, Catalog, Model, is_confined},
    contact::Contact,
    failure::Failure,
    metrics::Metrics,
    pricing::tariff::{dollars, rates},
};

/// The models that a key can use. One object has the fields of both OpenAI's and Anthropic's format.
pub(crate) fn models(catalog: &Catalog, key: &CatalogKey) -> String {
    let offered = catalog.offers(key).into_iter();
    let data: Vec<Value> = offered.map(|(name, model)| describe(catalog, name, model)).collect();
    let id = |model: Option<&Value>| model.map(|model| model["id"].clone());
    let (first, last) = (id(data.first()), id(data.last()));
    json!({"object": "list", "data": data, "has_more": false, "first_id": first, "last_id": last})
        .to_string()
}

/// One model. `name` is percent-encoded, and may contain slashes.
pub(crate) fn model(catalog: &Catalog, key: &CatalogKey, name: &str) -> Result<String, Failure> {
    let query = name.replace('+', "%2B").replace('&', "%26").replace('=', "%3D");
    let name = form_urlencoded::parse(query.as_bytes()).next().unwrap_or_default().0;
    Ok(describe(catalog, &name, catalog.offer(key, &name)?).to_string())
}

/// What the caller's account and key have left, as of the last usage reports. Amounts are strings, as on receipts.
pub(crate) fn balance(Caller { key, tenant }: &Caller, now_ms: u64) -> String {
    let amount = |micros: u64| dollars(u128::from(micros) * 1_000_000);
    let sign = if tenant.credit_left_micros < 0 { "-" } else { "" };
    let credit = format!("{sign}{}", amount(tenant.credit_left_micros.unsigned_abs()));
    let budget = key.budget.as_ref().map(|budget| {
        let remaining = budget_left_micros(key, now_ms).map(amount);
        json!({"limit": amount(budget.amount_micros), "remaining": remaining, "period": budget.period})
    });
    let sees_credit = !is_confined(key) && key.teams.is_empty();
    json!({
        "object": "balance", "currency": "USD", "remaining": sees_credit.then_some(credit),
        "available": sees_credit.then(|| amount(available_micros(tenant))), "budget": budget,
    })
    .to_string()
}

fn describe(catalog: &Catalog, name: &str, model: &Model) -> Value {
    let context = catalog.engine_of(&model.row.name).1;
    let [input, cached, output] = prices(model);
    let created = model.row.created_unix_ms / 1_000;
    let created_at = jiff::Timestamp::from_second(created as i64).unwrap_or_default().to_string();
    json!({
        "id": name, "object": "model", "created": created, "owned_by": "rowen",
        "type": "model", "display_name": name, "created_at": created_at,
        "context_length": context, "max_model_len": context, "max_input_tokens": context,
        "pricing": {"prompt": input, "input_cache_read": cached, "completion": output},
    })
}

/// The prices of one input, cached and output token as decimal strings, which is how OpenRouter lists them.
pub(crate) fn prices(model: &Model) -> [String; 3] {
    model.row.price.as_ref().map_or([0; 3], |price| rates(price, false)).map(dollars)
}

/// Whether a load balancer should send requests here. A gateway without a leader still serves.
pub(crate) fn health(
    is_stopping: bool,
    contact: &Contact,
    catalog: &Catalog,
) -> Result<(), Failure> {
    if is_stopping {
        return Err(Failure::new(503, "shutting_down", "the gateway is shutting down"));
    }
    if let Some(failure) = contact.rejection() {
        return Err(failure);
    }
    match catalog.version {
        Some(_) => Ok(()),
        None => Err(Failure::new(503, "not_ready", "the gateway has not reached its cluster yet")),
    }
}

pub(crate) fn metrics(
    metrics: &Metrics,
    contact: &Contact,
    catalog: &Catalog,
    buffers: &Buffers,
) -> String {
    let unprotected = catalog.instances.all().filter(|it| it.instance.is_unprotected.load(Relaxed));
    metrics.unprotected_instances.set(unprotected.count() as i64);
    let exposed = catalog.instances.all().filter(|it| it.instance.open_route.get().is_some());
    metrics.exposed_instances.set(exposed.count() as i64);
    metrics.buffered_bytes.set(buffers.used_bytes() as i64);
    metrics.has_leader.set(contact.has_leader().into());
    metrics.text()
}
