//! A buyer's account, the forms that change it, and invitations.

use maud::{Markup, html};
use rowen_api::v1::{self, guarded_request::Kind};
use rowen_rest::Error;
use rowen_spec::requests::{AdjustmentRequest, BuyerRequest, PaymentMessage, PaymentRequest};
use rowen_views::words;
use tonic::Status;

use crate::{
    form::{Field, Form, review},
    visit::{Page, Reply, Result, Visit, url},
    widgets::{action, badge, card, copyable, facts, figure, link_button, money, number, time},
};

pub(super) async fn fetch(visit: &Visit, name: &str) -> Result<v1::Buyer> {
    let all = visit.call.market().list_buyers(v1::ListBuyersRequest {}).await?.into_inner().buyers;
    let found = all.into_iter().find(|buyer| buyer.tenant == name);
    Ok(found.ok_or_else(|| Status::not_found(format!("there is no buyer {name}")))?)
}

pub(super) async fn show(visit: &Visit, name: &str) -> Result<Page> {
    let buyer = fetch(visit, name).await?;
    let (limits, limit) = (
        buyer.token_limits.unwrap_or_default(),
        |value: Option<u64>| html! { (value.map(number).unwrap_or_default()) },
    );
    let body = html! {
        div.heading {
            h1 { "Buyer " (name) " " (badge(&buyer.status)) }
            div.actions {
                a.button href=(url(&["invoice"], &[("buyer", name)])) { "Invoice" }
                (link_button("Members", &["members", name]))
                @if visit.may("operate") {
                    (link_button("Edit", &["buyers", name, "edit"])) (link_button("Payment or correction", &["buyers", name, "adjust"]))
                    @if buyer.status != "closed" { (link_button("Suspend, resume or close", &["buyers", name, "status"])) }
                    @if buyer.status == "active" { (action("Create an invitation", &["buyers", name, "invite"], None)) }
                }
            }
        }
        (low_credit(std::slice::from_ref(&buyer)))
        (card("about", "Account", facts(&[
            ("Status", html! { (buyer.status) }),
            ("Credit limit", figure(money(buyer.credit_micros))),
            ("Owed, with future lease time", figure(money(buyer.owed_micros))),
            ("Left to spend", figure(money(buyer.left_micros))),
            ("Warning below", html! { (money(buyer.low_credit_micros)) }),
            ("Approved for one purchase", html! { @if buyer.approved_micros > 0 { (money(buyer.approved_micros)) } }),
            ("Kinds of leases", html! { (buyer.kinds.join(", ")) }),
            ("Requests per minute", limit(limits.requests_per_minute)),
            ("Tokens per minute", limit(limits.tokens_per_minute)),
            ("Requests at once", limit(limits.concurrency)),
            ("Reserved throughput", html! { @for one in &buyer.reserved { div { (one.model) ": " (words::reserved_tokens(one.tokens_per_minute)) } } }),
            ("Address", html! { @for line in buyer.address.lines() { div { (line) } } }),
        ])))
        (super::market::owed_note(std::slice::from_ref(&buyer)))
    };
    Ok(Page::live(format!("Buyer {name}"), body))
}

/// The warnings for those of `buyers` whose credit is low.
pub(super) fn low_credit(buyers: &[v1::Buyer]) -> Markup {
    html! { div #low-credit data-live { @for warning in buyers.iter().filter_map(words::low_credit) { p.notice { (warning) "." } } } }
}

fn fields(buyer: Option<v1::Buyer>) -> Vec<Field> {
    let credit = buyer.as_ref().map(|buyer| words::dollars(buyer.credit_micros));
    let buyer = buyer.unwrap_or_default();
    let limits = buyer.token_limits.unwrap_or_default();
    vec![
        Field::line("Credit limit, in dollars", "credit", "0 for a prepaid buyer")
            .editing(credit, "0"),
        Field::line("Kinds of leases", "kinds", "spot, on-demand, reserved")
            .editing(Some(buyer.kinds.join(", ")), "spot,on-demand,reserved"),
        Field::line("Approve one purchase, in dollars", "approve", "None")
            .editing(rowen_views::some(buyer.approved_micros).map(words::dollars), "0"),
        Field::line("Warn below, in dollars", "low-credit", "A tenth of the credit").editing(
            rowen_views::some(buyer.low_credit_micros.unsigned_abs()).map(words::dollars),
            "none",
        ),
        Field::line("Requests per minute", "rpm", "No limit")
            .editing(limits.requests_per_minute, "none"),
        Field::line("Tokens per minute", "tpm", "No limit")
            .editing(limits.tokens_per_minute, "none"),
        Field::line("Requests at once", "concurrency", "No limit")
            .editing(limits.concurrency, "none"),
        Field::lines("Address on invoices", "address", "").editing(Some(buyer.address), " "),
    ]
}

pub(super) async fn create(visit: &Visit) -> Result<Reply> {
    let (name, mut fields) = (visit.field("tenant"), fields(None));
    fields.insert(0, Field::line("Name", "tenant", ""));
    let effects = Vec::from_iter(
        fetch(visit, name).await.ok().map(|_| format!("change the existing buyer {name}")),
    );
    save(visit, &Form::new("New buyer", &["market"], fields), name, effects).await
}

pub(super) async fn edit(visit: &Visit, name: &str) -> Result<Reply> {
    let form = Form::new(
        format!("Buyer {name}"),
        &["buyers", name],
        fields(Some(fetch(visit, name).await?)),
    );
    save(visit, &form, name, Vec::new()).await
}

async fn save(visit: &Visit, form: &Form, name: &str, effects: Vec<String>) -> Result<Reply> {
    form.run(
        visit,
        Box::pin(async {
            let request =
                form.request::<BuyerRequest>(visit)?.message(name, visit.call.request.clone());
            review(visit, Kind::SetBuyer(request.clone()), effects).await?;
            visit.call.market().set_buyer(request).await?;
            Ok(Reply::redirect(&url(&["buyers", name], &[])))
        }),
    )
    .await
}

pub(super) async fn adjust(visit: &Visit, name: &str) -> Result<Reply> {
    let fields = vec![
        Field::choice("Kind", "kind", &["payment", "correction"]),
        Field::line("Amount, in dollars", "amount_micros", ""),
        Field::line("Reason", "reason", "The buyer sees this"),
        Field::line("Reference of the payment", "reference", "None; a repeated one counts once"),
        Field::line("Reference of the refunded payment", "refunds", "None"),
    ];
    let form = Form::new(format!("Payment or correction for {name}"), &["buyers", name], fields)
        .intro("A payment frees credit. A correction is added to this month's invoice, and a negative correction is a refund.");
    form.run(
        visit,
        Box::pin(async {
            let effect = |what, micros| {
                vec![format!("record a {what} of {} for {name}", words::money(micros))]
            };
            // The dry runs have no ID, so a repeated request has the same effects, and needs no second confirmation.
            if visit.field("kind") == "correction" {
                if let Some(name) =
                    ["reference", "refunds"].into_iter().find(|name| !visit.field(name).is_empty())
                {
                    return Err(Error::invalid(
                        name,
                        "must be empty, because only a payment has references",
                    )
                    .into());
                }
                let correction = form.request::<AdjustmentRequest>(visit)?.message(name, None);
                review(
                    visit,
                    Kind::Adjust(correction.clone()),
                    effect("correction", correction.amount_micros),
                )
                .await?;
                let request =
                    v1::AdjustRequest { request: visit.call.request.clone(), ..correction };
                visit.call.market().adjust(request).await?;
                return form.done(&[]);
            }
            let payment = form.request::<PaymentRequest>(visit)?;
            let request = match payment.clone().message(name, None)? {
                PaymentMessage::Plain(request) => Kind::Adjust(request),
                PaymentMessage::Referenced(request) => Kind::RecordPayment(request),
            };
            review(visit, request, effect("payment", payment.amount_micros)).await?;
            let is_repeated = rowen_rest::pay(&visit.call, name, payment).await?.is_repeated;
            form.done(&Vec::from_iter(
                is_repeated
                    .then(|| "this payment was already recorded, so nothing has changed".into()),
            ))
        }),
    )
    .await
}

pub(super) async fn set_status(visit: &Visit, name: &str) -> Result<Reply> {
    let status = Field::choice("Status", "status", &["active", "suspended", "closed"]);
    let fields = vec![
        status.editing(Some(fetch(visit, name).await?.status), ""),
        Field::checkbox("End its leases too", "end-leases"),
    ];
    let form = Form::new(format!("Status of buyer {name}"), &["buyers", name], fields)
        .intro("A suspension locks the buyer out until you make it active again. Closing always ends the leases, and cannot be undone.");
    let apply = async {
        let status = visit.field("status").to_owned();
        let end_leases = status == "closed" || !visit.field("end-leases").is_empty();
        if end_leases && status == "active" {
            return Err(Error::invalid("end-leases", "needs the status suspended or closed").into());
        }
        let (request, tenant) = (visit.call.request.clone(), name.to_owned());
        let request = v1::SetBuyerStatusRequest { request, tenant, status, end_leases };
        review(visit, Kind::SetBuyerStatus(request.clone()), Vec::new()).await?;
        visit.call.market().set_buyer_status(request).await?;
        form.done(&[])
    };
    form.run(visit, Box::pin(apply)).await
}

pub(super) async fn invite(visit: &Visit, name: &str) -> Result<Reply> {
    let invitation = rowen_rest::invite(&visit.call, name).await?;
    let body = html! {
        h1 { "Invitation for " (name) }
        section.card {
            p.notice { "Send this link privately. Whoever opens it first can spend the buyer's credit and invite members. It is not shown again." }
            (copyable(&format!("{}{}", visit.origin(), invitation.path)))
            p { "It expires on " (time(invitation.expires_unix_ms)) ". To withdraw it, revoke " a href="/console/tokens" { (invitation.name) } "." }
            (link_button("Back", &["buyers", name]))
        }
    };
    Ok(Page::new("Invitation", body).into())
}
