//! Offers, prices, quotes and leases.

use std::collections::BTreeMap;

use rowen_api::v1::{self, preview_lease_request::Change};
use rowen_spec::requests::{QuoteRequest, max_price};
use schemars::JsonSchema;
use serde::Deserialize;
use tonic::Status;

use crate::{
    api::Api,
    call::Call,
    error::Result,
    input::{Json, Query, duration_ms},
    output::{Created, Warned},
    page::{Linked, Page, Paged, page},
};

pub(super) fn add(api: &mut Api) {
    api.tag = "Market";
    api.add("GET /v1/offers", "List the capacity that is for sale", list_offers);
    api.add("GET /v1/prices", "List prices", list_prices);
    api.add("POST /v1/quotes", "Request a quote for a lease", get_quote);
    api.add("POST /v1/leases", "Buy a lease from a quote", buy_lease);
    api.add(
        "POST /v1/leases/preview",
        "Show the lease that a purchase would create",
        preview_lease,
    );
    api.add("GET /v1/leases", "List leases, oldest first", list_leases);
    api.add("GET /v1/leases/{lease}", "Show a lease", get_lease);
    api.add("POST /v1/leases/{lease}/extend", "Extend a lease", extend_lease);
    api.add("POST /v1/leases/{lease}/keys", "Add or revoke a lease's SSH keys", change_lease_keys);
    api.add("POST /v1/leases/{lease}/end", "End a lease and return its nodes", end_lease);
}

async fn list_offers(call: Call, (): (), (): ()) -> Result<Json<v1::ListOffersResponse>> {
    Ok(Json(call.market().list_offers(v1::ListOffersRequest {}).await?.into_inner()))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct PriceFilters {
    /// Include past prices.
    all: bool,
}

async fn list_prices(
    call: Call,
    Query(filters): Query<PriceFilters>,
    (): (),
) -> Result<Json<v1::ListPricesResponse>> {
    Ok(Json(
        call.market().list_prices(v1::ListPricesRequest { all: filters.all }).await?.into_inner(),
    ))
}

async fn get_quote(
    call: Call,
    (): (),
    Json(body): Json<QuoteRequest>,
) -> Result<Json<v1::GetQuoteResponse>> {
    Ok(Json(call.market().get_quote(body.message()?).await?.into_inner()))
}

/// A purchase. The `body` of a quote is a valid request.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct PurchaseRequest {
    /// The quote string, from `quote.body.quote`.
    quote: String,
    /// The buyer to buy the lease for (operators only).
    #[serde(default)]
    tenant: String,
    /// A name to show in lists and on invoices.
    #[serde(default)]
    name: String,
    /// Tags to show on invoices.
    #[serde(default)]
    tags: BTreeMap<String, String>,
    /// OpenSSH public keys that may log in to the nodes.
    #[serde(default)]
    ssh_keys: Vec<String>,
    /// Keep a failed node instead of replacing it.
    #[serde(default)]
    credit_only: bool,
    /// When a job preempts this spot lease, give up only the nodes that it needs.
    #[serde(default)]
    shrink: bool,
    /// Always null. Use the `Idempotency-Key` header to identify the request.
    #[serde(default, rename = "request")]
    _request: (),
}

impl PurchaseRequest {
    fn message(self, request: Option<v1::RequestId>) -> v1::BuyLeaseRequest {
        let PurchaseRequest { quote, tenant, name, tags, ssh_keys, credit_only, shrink, .. } = self;
        let (quote, ssh_keys) = (quote.trim().to_owned(), trimmed(&ssh_keys));
        v1::BuyLeaseRequest { request, quote, tenant, name, tags, ssh_keys, credit_only, shrink }
    }
}

/// A key that was read from a file ends with a line break.
fn trimmed(keys: &[String]) -> Vec<String> {
    keys.iter().map(|key| key.trim().to_owned()).collect()
}

async fn buy_lease(
    call: Call,
    (): (),
    Json(body): Json<PurchaseRequest>,
) -> Result<Warned<Created<v1::Lease>>> {
    let traded = call.market().buy_lease(body.message(call.request.clone())).await?.into_inner();
    let lease = fetch(&call, traded.lease).await?;
    Ok(Warned(Created(lease, format!("/v1/leases/{}", traded.lease)), traded.warnings))
}

async fn preview_lease(
    call: Call,
    (): (),
    Json(body): Json<PurchaseRequest>,
) -> Result<Json<v1::Lease>> {
    let request = v1::PreviewLeaseRequest { change: Some(Change::Buy(body.message(None))) };
    Ok(Json(call.market().preview_lease(request).await?.into_inner()))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct LeaseFilters {
    /// Select only this buyer's leases.
    tenant: String,
    /// Include leases that ended in the last week.
    all: bool,
}

async fn list_leases(
    call: Call,
    Paged(position, filters): Paged<LeaseFilters>,
    (): (),
) -> Result<Linked<Page<v1::ListLeasesResponse>>> {
    let (LeaseFilters { tenant, all }, after) = (filters, position.id()?);
    let mut list =
        call.market().list_leases(v1::ListLeasesRequest { tenant, all }).await?.into_inner();
    list.leases.retain(|lease| lease.id > after);
    list.leases.sort_by_key(|lease| lease.id);
    let next = position.cut(&mut list.leases, |lease| lease.id.to_string());
    Ok(page(list, next))
}

fn lease_id(call: &Call) -> Result<u64> {
    let not_found =
        |_| Status::not_found(format!("there is no lease {}; use a lease's ID", call.name));
    Ok(call.name.parse().map_err(not_found)?)
}

async fn fetch(call: &Call, id: u64) -> Result<v1::Lease> {
    Ok(call.market().get_lease(v1::GetLeaseRequest { id }).await?.into_inner())
}

async fn get_lease(call: Call, (): (), (): ()) -> Result<Json<v1::Lease>> {
    fetch(&call, lease_id(&call)?).await.map(Json)
}

/// An extension of a lease.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ExtensionRequest {
    /// The time to add, for example `2h`.
    duration: String,
    /// The maximum price per GPU-hour that you accept, in millionths of a dollar.
    #[schemars(range(min = 1))]
    max_gpu_hour_micros: Option<u64>,
    /// Return the extended lease without changing anything.
    #[serde(default)]
    dry_run: bool,
}

async fn extend_lease(
    call: Call,
    (): (),
    Json(body): Json<ExtensionRequest>,
) -> Result<Warned<Json<v1::Lease>>> {
    let id = lease_id(&call)?;
    let request = v1::ExtendLeaseRequest {
        request: call.request.clone(),
        id,
        more_ms: duration_ms("duration", Some(&body.duration))?,
        max_gpu_hour_micros: max_price(body.max_gpu_hour_micros)?,
    };
    if body.dry_run {
        let request = v1::PreviewLeaseRequest { change: Some(Change::Extend(request)) };
        return Ok(Warned(
            Json(call.market().preview_lease(request).await?.into_inner()),
            Vec::new(),
        ));
    }
    let traded = call.market().extend_lease(request).await?.into_inner();
    Ok(Warned(Json(fetch(&call, id).await?), traded.warnings))
}

/// Changes to a lease's SSH keys.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct KeysRequest {
    /// OpenSSH public keys to add.
    add: Vec<String>,
    /// Public keys or fingerprints to revoke.
    revoke: Vec<String>,
}

async fn change_lease_keys(
    call: Call,
    (): (),
    Json(body): Json<KeysRequest>,
) -> Result<Json<v1::Lease>> {
    let (id, add, revoke) = (lease_id(&call)?, trimmed(&body.add), trimmed(&body.revoke));
    let request = v1::ChangeLeaseKeysRequest { request: call.request.clone(), id, add, revoke };
    call.market().change_lease_keys(request).await?;
    fetch(&call, id).await.map(Json)
}

/// Options for ending a lease.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct EndRequest {
    /// Do not bill the remainder of a reserved term (operators only).
    waive: bool,
}

async fn end_lease(call: Call, (): (), Json(body): Json<EndRequest>) -> Result<Json<v1::Lease>> {
    let id = lease_id(&call)?;
    call.market()
        .end_lease(v1::EndLeaseRequest { request: call.request.clone(), id, waive: body.waive })
        .await?;
    fetch(&call, id).await.map(Json)
}
