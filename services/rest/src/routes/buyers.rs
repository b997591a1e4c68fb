//! Buyers, their bills, and the operator's prices and rules.

use axum::body::Body;
use futures::stream;
use rowen_api::v1;
use rowen_spec::requests::{
    AdjustmentRequest, BuyerRequest, PaymentMessage, PaymentRequest, PriceRequest, RulesRequest,
};
use rowen_views::{
    BuyerChangedView, InvitationView, PaymentRecordedView, PriceChangedView,
    invoice::{self, FocusVersion},
};
use schemars::JsonSchema;
use serde::Deserialize;
use tonic::Status;

use crate::{
    api::Api,
    call::{Call, random},
    error::{Error, Result},
    input::{Json, Query},
    output::{Download, Warned},
};

pub(super) fn add(api: &mut Api) {
    api.tag = "Market";
    api.add("POST /v1/prices", "Set the price of a GPU model", set_price);
    api.add("GET /v1/market", "Show the market's rules", get_market_rules);
    api.add("PATCH /v1/market", "Change the market's rules, or open or close it", set_market_rules);
    api.add(
        "POST /v1/market/replace-secret",
        "Replace the secret from which keys derive",
        replace_market_secret,
    );
    api.add("GET /v1/buyers", "List buyers with their balances", list_buyers);
    api.add("PATCH /v1/buyers/{name}", "Create a buyer, or change its settings", set_buyer);
    api.add("PUT /v1/buyers/{name}/status", "Suspend, resume or close a buyer", set_buyer_status);
    api.add("POST /v1/buyers/{name}/payments", "Record a payment", record_payment);
    api.add(
        "POST /v1/buyers/{name}/corrections",
        "Correct this month's invoice",
        record_correction,
    );
    api.add(
        "POST /v1/buyers/{name}/invitations",
        "Create a link that gives a buyer access",
        invite_buyer,
    );
    api.add("GET /v1/invoices/{month}", "Show a month's invoice", get_invoice);
    api.add(
        "GET /v1/invoices/{month}/file",
        "Download an invoice as HTML or FOCUS",
        download_invoice,
    );
    api.add(
        "GET /v1/usage",
        "Export billing records as CloudEvents, one on each line",
        export_usage,
    );
    api.add(
        "GET /v1/earnings/{month}",
        "Show a month's sales, and their cost to jobs",
        get_earnings,
    );
}

type Changed = Result<Json<BuyerChangedView>>;

async fn set_price(
    call: Call,
    (): (),
    Json(body): Json<PriceRequest>,
) -> Result<Json<PriceChangedView>> {
    let request = body.message(call.request.clone())?;
    let model = request.price.clone().unwrap_or_default().gpu_model;
    Ok(Json(PriceChangedView::new(model, call.market().set_price(request).await?.get_ref().index)))
}

async fn get_market_rules(call: Call, (): (), (): ()) -> Result<Json<v1::MarketRules>> {
    Ok(Json(call.market().get_rules(v1::GetRulesRequest {}).await?.into_inner()))
}

async fn set_market_rules(
    call: Call,
    (): (),
    Json(body): Json<RulesRequest>,
) -> Result<Json<v1::MarketRules>> {
    call.market().set_rules(body.message(call.request.clone())).await?;
    get_market_rules(call, (), ()).await
}

async fn replace_market_secret(
    call: Call,
    (): (),
    (): (),
) -> Result<Json<v1::MarketSecretReplaced>> {
    let request = v1::ReplaceMarketSecretRequest { request: call.request.clone() };
    Ok(Json(call.market().replace_market_secret(request).await?.into_inner()))
}

async fn list_buyers(call: Call, (): (), (): ()) -> Result<Json<v1::ListBuyersResponse>> {
    Ok(Json(call.market().list_buyers(v1::ListBuyersRequest {}).await?.into_inner()))
}

async fn set_buyer(call: Call, (): (), Json(body): Json<BuyerRequest>) -> Changed {
    let done = call.market().set_buyer(body.message(&call.name, call.request.clone())).await?;
    Ok(Json(BuyerChangedView::new(call.name, done.get_ref().index)))
}

/// The new status of a buyer.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct StatusRequest {
    /// `active`, `suspended` or `closed`. Closing is permanent, and deletes the buyer's stored content.
    status: String,
    /// Whether a suspension also ends the buyer's leases.
    #[serde(default)]
    end_leases: bool,
}

async fn set_buyer_status(
    call: Call,
    (): (),
    Json(StatusRequest { status, end_leases }): Json<StatusRequest>,
) -> Result<Warned<Json<BuyerChangedView>>> {
    let (request, tenant) = (call.request.clone(), call.name.clone());
    let request = v1::SetBuyerStatusRequest { request, tenant, status, end_leases };
    let done = call.market().set_buyer_status(request).await?.into_inner();
    Ok(Warned(Json(BuyerChangedView::new(call.name, done.index)), done.warnings))
}

/// Records a payment or a refund for a buyer.
pub async fn pay(call: &Call, buyer: &str, payment: PaymentRequest) -> Result<PaymentRecordedView> {
    let (index, is_repeated) = match payment.message(buyer, call.request.clone())? {
        PaymentMessage::Plain(request) => {
            (call.market().adjust(request).await?.get_ref().index, false)
        }
        PaymentMessage::Referenced(request) => {
            let recorded = call.market().record_payment(request).await?.into_inner();
            (recorded.index, recorded.is_repeated)
        }
    };
    Ok(PaymentRecordedView { buyer: buyer.to_owned(), index, is_repeated })
}

async fn record_payment(
    call: Call,
    (): (),
    Json(body): Json<PaymentRequest>,
) -> Result<Json<PaymentRecordedView>> {
    pay(&call, &call.name, body).await.map(Json)
}

async fn record_correction(call: Call, (): (), Json(body): Json<AdjustmentRequest>) -> Changed {
    let done = call.market().adjust(body.message(&call.name, call.request.clone())).await?;
    Ok(Json(BuyerChangedView::new(call.name, done.get_ref().index)))
}

/// Creates an invitation for a buyer.
pub async fn invite(call: &Call, tenant: &str) -> Result<InvitationView> {
    let buyers = call.market().list_buyers(v1::ListBuyersRequest {}).await?.into_inner().buyers;
    let buyer = buyers.iter().find(|buyer| buyer.tenant == tenant);
    let buyer = buyer
        .ok_or_else(|| Status::not_found(format!("there is no buyer {tenant}; create it first")))?;
    if ["suspended", "closed"].contains(&&*buyer.status) {
        return Err(
            Status::failed_precondition(format!("buyer {tenant} is {}", buyer.status)).into()
        );
    }
    let code = format!("{}{}", rowen_api::INVITATION_PREFIX, hex::encode(random()?));
    let request =
        rowen_spec::requests::invitation(tenant, &code, call.request_with(code.as_bytes()));
    let name = request.name.clone();
    let expires_unix_ms = call.access().add_token(request).await?.get_ref().expires_unix_ms;
    Ok(InvitationView { name, path: format!("/console/sign-in?code={code}"), expires_unix_ms })
}

async fn invite_buyer(call: Call, (): (), (): ()) -> Result<Json<InvitationView>> {
    invite(&call, &call.name).await.map(Json)
}

fn month(call: &Call) -> String {
    if call.name == "current" { String::new() } else { call.name.clone() }
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct InvoiceOptions {
    /// The buyer to show the invoice for. Buyers can omit it.
    tenant: String,
}

async fn get_invoice(
    call: Call,
    Query(options): Query<InvoiceOptions>,
    (): (),
) -> Result<Json<v1::Invoice>> {
    let request = v1::GetInvoiceRequest { tenant: options.tenant, month: month(&call) };
    Ok(Json(call.market().get_invoice(request).await?.into_inner()))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct FileOptions {
    /// The buyer to return the invoice for. Buyers can omit it.
    tenant: String,
    /// `html` (the default), `focus-1.2` or `focus-1.4`.
    format: String,
}

/// An invoice in the format `html`, `focus-1.2` or `focus-1.4`.
pub fn invoice_file(bill: &v1::Invoice, format: &str) -> Result<Download> {
    let focus = |version| ("csv", "text/csv; charset=utf-8", invoice::focus(bill, version));
    let (extension, kind, text) = match format {
        "" | "html" => ("html", "text/html; charset=utf-8", invoice::page(bill)),
        "focus-1.2" => focus(FocusVersion::V1_2),
        "focus-1.4" => focus(FocusVersion::V1_4),
        _ => return Err(Error::invalid("format", "must be html, focus-1.2 or focus-1.4")),
    };
    Ok(Download { name: format!("{}.{extension}", bill.id), kind, body: text.into() })
}

async fn download_invoice(
    call: Call,
    Query(FileOptions { tenant, format }): Query<FileOptions>,
    (): (),
) -> Result<Download> {
    invoice_file(&get_invoice(call, Query(InvoiceOptions { tenant }), ()).await?.0, &format)
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct UsageOptions {
    /// Return only this buyer's records.
    tenant: String,
    /// Return only the records after this number, which is an event's `data.record`.
    after: u64,
}

async fn export_usage(
    call: Call,
    Query(UsageOptions { tenant, after }): Query<UsageOptions>,
    (): (),
) -> Result<Download> {
    let read = move |after| {
        let (call, request) =
            (call.clone(), v1::ReadBillingRequest { tenant: tenant.clone(), after });
        async move { Ok::<_, Status>(call.market().read_billing(request).await?.into_inner()) }
    };
    let pages = stream::try_unfold(read(after).await?, move |page| {
        let next = read(page.last);
        async move {
            match page.events.is_empty() {
                true => Ok(None),
                false => next.await.map(|next| Some((page.events.join("\n") + "\n", next))),
            }
        }
    });
    Ok(Download {
        name: "usage.jsonl".into(),
        kind: "application/x-ndjson",
        body: Body::from_stream(pages),
    })
}

async fn get_earnings(call: Call, (): (), (): ()) -> Result<Json<v1::Earnings>> {
    Ok(Json(
        call.console()
            .get_earnings(v1::GetEarningsRequest { month: month(&call) })
            .await?
            .into_inner(),
    ))
}
