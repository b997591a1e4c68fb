//! Hosted models, their prices, rations and reserved throughput, and the API keys that call them.

use rowen_api::v1;
use rowen_spec::requests::{KeySettingsRequest, NewKeyRequest, TokenPriceRequest};
use rowen_views::ModelChangedView;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    api::Api,
    call::Call,
    error::Result,
    input::{Json, Query},
    output::{Created, Warned},
    page::{Linked, Page, Paged, page},
};

pub(super) fn add(api: &mut Api) {
    api.tag = "Hosted models";
    api.add("GET /v1/models", "List hosted models", list_models);
    api.add("POST /v1/models/{model}/price", "Set a model's token prices", price_model);
    api.add("POST /v1/models/{model}/withdraw", "Stop selling a model", withdraw_model);
    api.add("POST /v1/models/{model}/alias", "Make this name an alias, or remove it", alias_model);
    api.add("POST /v1/models/{model}/ration", "Limit each tenant's use of a model", ration_model);
    api.add(
        "POST /v1/models/{model}/reserve",
        "Sell reserved throughput of a model",
        reserve_throughput,
    );
    api.add("POST /v1/keys", "Create an API key, and return its secret", create_key);
    api.add("GET /v1/keys", "List API keys, oldest first", list_keys);
    api.add("GET /v1/keys/{key}", "Show an API key and its use", get_key);
    api.add("GET /v1/keys/{key}/usage", "Show an API key's use on each day", get_key_usage);
    api.add("PATCH /v1/keys/{key}", "Change an API key's settings", set_key);
    api.add("POST /v1/keys/{key}/revoke", "Revoke an API key", revoke_key);
    api.add(
        "POST /v1/keys/{key}/confirm",
        "Reactivate a key that a restore suspended",
        confirm_key,
    );
}

type Changed = Result<Json<ModelChangedView>>;
type Priced = Result<Warned<Json<ModelChangedView>>>;

async fn list_models(call: Call, (): (), (): ()) -> Result<Json<v1::ListModelsResponse>> {
    Ok(Json(call.models().list_models(v1::ListModelsRequest {}).await?.into_inner()))
}

async fn price_model(call: Call, (): (), Json(body): Json<TokenPriceRequest>) -> Priced {
    let price = body.price(&call.name)?;
    set_price(call, price).await
}

async fn withdraw_model(call: Call, (): (), (): ()) -> Priced {
    set_price(call, v1::TokenPrice { is_withdrawn: true, ..Default::default() }).await
}

async fn set_price(call: Call, price: v1::TokenPrice) -> Priced {
    let price = Some(v1::TokenPrice { model: call.name.clone(), ..price });
    let request = v1::SetTokenPriceRequest { request: call.request.clone(), price };
    let done = call.models().set_token_price(request).await?.into_inner();
    Ok(Warned(Json(ModelChangedView::new(call.name, done.index)), done.warnings))
}

/// The target of an alias.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct AliasRequest {
    /// The model that answers. Without it, the alias is removed.
    model: Option<String>,
}

async fn alias_model(call: Call, (): (), Json(body): Json<AliasRequest>) -> Priced {
    let (request, alias) = (call.request.clone(), call.name.clone());
    let request = v1::SetAliasRequest { request, alias, model: body.model };
    let done = call.models().set_alias(request).await?.into_inner();
    Ok(Warned(Json(ModelChangedView::new(call.name, done.index)), done.warnings))
}

/// The limits for each tenant. They replace the previous limits, so an empty object ends the rationing.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RationRequest {
    /// The number of requests per minute.
    requests_per_minute: Option<u64>,
    /// The number of input and output tokens per minute.
    tokens_per_minute: Option<u64>,
}

async fn ration_model(call: Call, (): (), Json(body): Json<RationRequest>) -> Changed {
    let RationRequest { requests_per_minute, tokens_per_minute } = body;
    let limits = v1::RateLimits { requests_per_minute, tokens_per_minute };
    let request = v1::RationModelRequest {
        request: call.request.clone(),
        model: call.name.clone(),
        limits: Some(limits).filter(|limits| *limits != v1::RateLimits::default()),
    };
    let index = call.models().ration_model(request).await?.get_ref().index;
    Ok(Json(ModelChangedView::new(call.name, index)))
}

/// Reserved throughput. It replaces the buyer's previous reservation of the model.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ThroughputRequest {
    /// The name of the buyer.
    tenant: String,
    /// The number of input and output tokens per minute. 0 ends the reservation.
    tokens_per_minute: u64,
    /// The fee per hour, in millionths of a dollar.
    hour_micros: u64,
    /// How many of the filler's minimum instances the reservation needs. The default is 1.
    instances: Option<u32>,
    /// The filler that keeps those instances. The default is the only filler of the model.
    filler: Option<String>,
}

async fn reserve_throughput(call: Call, (): (), Json(body): Json<ThroughputRequest>) -> Priced {
    let ThroughputRequest { tenant, tokens_per_minute, hour_micros, instances, filler } = body;
    let (model, instances) = (call.name.clone(), instances.unwrap_or(1));
    let request = v1::ReserveThroughputRequest {
        request: call.request.clone(),
        tenant,
        throughput: Some(v1::Throughput { model, tokens_per_minute, instances, hour_micros }),
        filler: filler.unwrap_or_default(),
    };
    let done = call.models().reserve_throughput(request).await?.into_inner();
    Ok(Warned(Json(ModelChangedView::new(call.name, done.index)), done.warnings))
}

async fn create_key(
    call: Call,
    (): (),
    Json(body): Json<NewKeyRequest>,
) -> Result<Created<v1::CreatedKey>> {
    let request = body.message(call.request.clone())?;
    let created = call.models().create_key(request).await?.into_inner();
    let id = created.key.as_ref().map_or(0, |key| key.id);
    Ok(Created(created, format!("/v1/keys/{id}")))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct KeyFilters {
    /// Select only this buyer's keys.
    tenant: String,
    /// Include revoked and expired keys.
    all: bool,
}

async fn list_keys(
    call: Call,
    Paged(position, filters): Paged<KeyFilters>,
    (): (),
) -> Result<Linked<Page<v1::ListKeysResponse>>> {
    let (KeyFilters { tenant, all }, after) = (filters, position.id()?);
    let mut list = call.models().list_keys(v1::ListKeysRequest { tenant, all }).await?.into_inner();
    list.keys.retain(|key| key.id > after);
    let next = position.cut(&mut list.keys, |key| key.id.to_string());
    Ok(page(list, next))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct KeyOwner {
    /// The buyer that owns the key. It is required only if several buyers have a key with this name.
    tenant: String,
}

/// A key's name never consists only of digits.
fn selector(call: &Call, Query(owner): Query<KeyOwner>) -> v1::KeySelector {
    let id = call.name.parse().unwrap_or(0);
    v1::KeySelector { id, tenant: owner.tenant, name: call.name.clone() }
}

async fn get_key(call: Call, owner: Query<KeyOwner>, (): ()) -> Result<Json<v1::ApiKey>> {
    let request = v1::GetKeyRequest { key: Some(selector(&call, owner)) };
    Ok(Json(call.models().get_key(request).await?.into_inner()))
}

async fn get_key_usage(call: Call, owner: Query<KeyOwner>, (): ()) -> Result<Json<v1::KeyUsage>> {
    let request = v1::GetKeyRequest { key: Some(selector(&call, owner)) };
    Ok(Json(call.models().get_key_usage(request).await?.into_inner()))
}

async fn set_key(
    call: Call,
    owner: Query<KeyOwner>,
    Json(body): Json<KeySettingsRequest>,
) -> Result<Json<v1::ApiKey>> {
    let (key, settings) = (Some(selector(&call, owner)), Some(body.settings()?));
    let request = v1::SetKeyRequest { request: call.request.clone(), key, settings };
    Ok(Json(call.models().set_key(request).await?.into_inner()))
}

async fn revoke_key(call: Call, owner: Query<KeyOwner>, (): ()) -> Result<Json<v1::ApiKey>> {
    let request =
        v1::RevokeKeyRequest { request: call.request.clone(), key: Some(selector(&call, owner)) };
    Ok(Json(call.models().revoke_key(request).await?.into_inner()))
}

async fn confirm_key(call: Call, owner: Query<KeyOwner>, (): ()) -> Result<Json<v1::ApiKey>> {
    let key = selector(&call, owner);
    let request = v1::ConfirmKeysRequest {
        request: call.request.clone(),
        keys: vec![key.clone()],
        all: false,
    };
    call.models().confirm_keys(request).await?;
    Ok(Json(call.models().get_key(v1::GetKeyRequest { key: Some(key) }).await?.into_inner()))
}
