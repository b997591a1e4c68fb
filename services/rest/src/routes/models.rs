//! Hosted models, their prices, rations and reserved throughput, and the API keys that call them.

use rowen_api::v1::{
    self,
    key_settings::{Names, OptionalBudget},
};
use rowen_views::ModelChangedView;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    api::Api,
    call::Call,
    error::Result,
    input::{Json, Query, present, unix_ms, without_defaults},
    output::{Created, Warned},
    page::{Linked, Page, Paged, page},
};

pub(super) fn add(api: &mut Api) {
    api.tag = "Hosted models";
    api.add("GET /v1/models", "List hosted models", list_models);
    api.add("POST /v1/models/{model}/price", "Set a model's token prices", price_model);
    api.add("POST /v1/models/{model}/withdraw", "Stop selling a model", withdraw_model);
    api.add("POST /v1/models/{model}/ration", "Limit each tenant's use of a model", ration_model);
    api.add(
        "POST /v1/models/{model}/reserve",
        "Sell reserved throughput of a model",
        reserve_throughput,
    );
    api.add("POST /v1/keys", "Create an API key, and return its secret", create_key);
    api.add("GET /v1/keys", "List API keys, oldest first", list_keys);
    api.add("GET /v1/keys/{key}", "Show an API key and its use", get_key);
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

/// The prices of a model per million tokens, in millionths of a dollar.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct TokenPriceRequest {
    /// The price of input tokens.
    input_micros: u64,
    /// The price of output tokens.
    output_micros: u64,
    /// The price of input tokens that are served from a prompt cache. The default is the input price.
    cached_micros: Option<u64>,
    /// The discount of the `flex` service tier. 100 basis points are 1%. The default is 5,000.
    flex_discount_basis_points: Option<u32>,
    /// When the prices take effect, for example `2026-12-24T08:00Z` or `+2h`. The default is now.
    from: Option<String>,
}

async fn price_model(call: Call, (): (), Json(body): Json<TokenPriceRequest>) -> Priced {
    let price = v1::TokenPrice {
        input_micros: body.input_micros,
        cached_micros: body.cached_micros.unwrap_or(body.input_micros),
        output_micros: body.output_micros,
        flex_discount_basis_points: body.flex_discount_basis_points.unwrap_or(5_000),
        from_unix_ms: unix_ms("from", body.from.as_deref())?,
        ..Default::default()
    };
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

/// A spending limit that resets at the start of each UTC day or month.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Budget {
    /// The limit, in millionths of a dollar.
    amount_micros: u64,
    /// `day` or `month`.
    period: String,
}

/// Defines a struct that has the settings of a key in addition to its own fields, because `#[serde(flatten)]` does not
/// support `deny_unknown_fields`.
macro_rules! with_settings {
    ($(#[$doc:meta])* $name:ident { $($fields:tt)* }) => {
        $(#[$doc])*
        #[derive(Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        #[schemars(transform = without_defaults)]
        struct $name {
            $($fields)*
            /// The models that the key can call. The default is every model.
            #[serde(default, deserialize_with = "present")]
            models: Option<Option<Vec<String>>>,
            /// The sites that may process the key's requests. The default is every site.
            #[serde(default, deserialize_with = "present")]
            sites: Option<Option<Vec<String>>>,
            /// The number of requests per minute.
            #[serde(default, deserialize_with = "present")]
            requests_per_minute: Option<Option<u64>>,
            /// The number of input and output tokens per minute.
            #[serde(default, deserialize_with = "present")]
            tokens_per_minute: Option<Option<u64>>,
            /// The spending limit.
            #[serde(default, deserialize_with = "present")]
            budget: Option<Option<Budget>>,
            /// When the key expires, for example `2027-06-30T00:00Z` or `+30d`.
            #[serde(default, deserialize_with = "present")]
            expires: Option<Option<String>>,
        }

        impl $name {
            fn settings(&self) -> Result<Option<v1::KeySettings>> {
                Ok(Some(v1::KeySettings {
                    models: self.models.clone().map(names),
                    sites: self.sites.clone().map(names),
                    requests_per_minute: self.requests_per_minute.map(|value| v1::Limit { value }),
                    tokens_per_minute: self.tokens_per_minute.map(|value| v1::Limit { value }),
                    budget: self.budget.as_ref().map(|set| budget(set.as_ref())),
                    expires_unix_ms: self.expires.as_ref().map(|set| expiry(set.as_deref())).transpose()?,
                }))
            }
        }
    };
}

with_settings! {
    /// A new API key. By default, it has no limits.
    NewKeyRequest {
        /// The name of the key, which is unique among the tenant's keys that are not revoked.
        name: String,
        /// The buyer that pays for the key's requests. Buyers can omit it.
        #[serde(default)]
        tenant: String,
    }
}

with_settings! {
    /// Settings of an API key. Omitted settings keep their values, and null removes a setting.
    KeySettingsRequest {}
}

fn names(names: Option<Vec<String>>) -> Names {
    Names { names: names.unwrap_or_default() }
}

fn budget(budget: Option<&Budget>) -> OptionalBudget {
    let message =
        |one: &Budget| v1::Budget { amount_micros: one.amount_micros, period: one.period.clone() };
    OptionalBudget { budget: budget.map(message) }
}

fn expiry(text: Option<&str>) -> Result<v1::Limit> {
    Ok(v1::Limit { value: text.map(|text| unix_ms("expires", Some(text))).transpose()? })
}

async fn create_key(
    call: Call,
    (): (),
    Json(body): Json<NewKeyRequest>,
) -> Result<Created<v1::CreatedKey>> {
    let request = v1::CreateKeyRequest {
        request: call.request.clone(),
        settings: body.settings()?,
        tenant: body.tenant,
        name: body.name,
    };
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

async fn set_key(
    call: Call,
    owner: Query<KeyOwner>,
    Json(body): Json<KeySettingsRequest>,
) -> Result<Json<v1::ApiKey>> {
    let (key, settings) = (Some(selector(&call, owner)), body.settings()?);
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
