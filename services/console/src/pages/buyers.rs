//! A buyer's account, the forms that change it, and invitations.

use axum::http::header;
use maud::html;
use rowen_api::v1::{self, guarded_request::Kind};
use rowen_spec::requests::{AdjustmentRequest, BuyerRequest};
use rowen_views::words;
use tonic::Status;

use crate::{
    form::{Field, Form, review},
    visit::{Page, Reply, Result, Visit, url},
    widgets::{action, card, copyable, facts, figure, link_button, money, number, time},
};

async fn fetch(visit: &Visit, name: &str) -> Result<v1::Buyer> {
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
            h1 { "Buyer " (name) }
            div.actions {
                a.button href=(url(&["invoice"], &[("buyer", name)])) { "Invoice" }
                @if visit.may("operate") {
                    (link_button("Edit", &["buyers", name, "edit"])) (link_button("Payment or correction", &["buyers", name, "adjust"]))
                    (action("Create an invitation", &["buyers", name, "invite"], None))
                }
            }
        }
        (card("about", "Account", facts(&[
            ("Credit limit", figure(money(buyer.credit_micros))),
            ("Owed, with future lease time", figure(money(buyer.owed_micros))),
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

fn fields(buyer: Option<v1::Buyer>) -> Vec<Field> {
    let credit = buyer.as_ref().map(|buyer| words::dollars(buyer.credit_micros));
    let buyer = buyer.unwrap_or_default();
    let limits = buyer.token_limits.unwrap_or_default();
    vec![
        Field::line("Credit limit, in dollars", "credit", "0 blocks purchases")
            .editing(credit, "0"),
        Field::line("Kinds of leases", "kinds", "spot, on-demand, reserved")
            .editing(Some(buyer.kinds.join(", ")), "spot,on-demand,reserved"),
        Field::line("Approve one purchase, in dollars", "approve", "None")
            .editing(rowen_views::some(buyer.approved_micros).map(words::dollars), "0"),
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
    ];
    let form = Form::new(format!("Payment or correction for {name}"), &["buyers", name], fields)
        .intro("A payment frees credit. A correction is added to this month's invoice, and a negative correction is a refund.");
    form.run(
        visit,
        Box::pin(async {
            let is_payment = visit.field("kind") != "correction";
            let request = form.request::<AdjustmentRequest>(visit)?.message(
                name,
                is_payment,
                visit.call.request.clone(),
            );
            let effect = format!(
                "record a {} of {} for {name}",
                if is_payment { "payment" } else { "correction" },
                words::money(request.amount_micros)
            );
            // Without its ID, a repeated request has the same effects, and therefore needs no second confirmation.
            review(
                visit,
                Kind::Adjust(v1::AdjustRequest { request: None, ..request.clone() }),
                vec![effect],
            )
            .await?;
            form.done(&visit.call.market().adjust(request).await?.get_ref().warnings)
        }),
    )
    .await
}

pub(super) async fn invite(visit: &Visit, name: &str) -> Result<Reply> {
    let invitation = rowen_rest::invite(&visit.call, name).await?;
    let origin = visit
        .parts
        .headers
        .get(header::ORIGIN)
        .and_then(|origin| origin.to_str().ok())
        .unwrap_or_default();
    let body = html! {
        h1 { "Invitation for " (name) }
        section.card {
            p.notice { "Send this link privately. Whoever opens it first can spend the buyer's credit. It is not shown again." }
            (copyable(&format!("{origin}{}", invitation.path)))
            p { "It expires on " (time(invitation.expires_unix_ms)) ". To withdraw it, revoke " a href="/console/tokens" { (invitation.name) } "." }
            (link_button("Back", &["buyers", name]))
        }
    };
    Ok(Page::new("Invitation", body).into())
}
