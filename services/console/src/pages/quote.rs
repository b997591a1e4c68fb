//! Quotes for leases, and their purchase.

use maud::{Markup, html};
use rowen_api::v1;
use rowen_rest::Error;
use rowen_spec::duration_text;
use rowen_spec::requests::{QuoteRequest, from_form, ssh_keys};
use rowen_views::words;

use crate::{
    visit::{Page, Reply, Result, Visit, random_hex, url},
    widgets::{facts, hidden, input, money, number, prose, select, sentence, time},
};

/// A purchase of at least this amount needs a confirmation, as on the command line.
const CONFIRMED_MICROS: u64 = 1_000_000_000;
const KINDS: [(&str, &str); 4] =
    [("", "Automatic"), ("on-demand", "On-demand"), ("spot", "Spot"), ("reserved", "Reserved")];

/// Only spot leases can be preempted, so the grace period of the other kinds is omitted.
pub(super) fn kind(kind: &str, notice_ms: u64) -> String {
    if kind == "spot" {
        format!("{kind}, can end with {} warning", duration_text(notice_ms))
    } else {
        kind.to_owned()
    }
}

pub(super) fn hardware(node: &v1::NodeType) -> Markup {
    let gib = |mib: u64| html! { @if mib > 0 { (number((mib + 512) >> 10)) " GiB" } };
    facts(&[
        ("GPUs per node", html! { (node.gpus) }),
        ("Memory per GPU", gib(node.gpu_memory_mib)),
        ("CPUs per node", html! { @if node.cpus > 0 { (node.cpus) } }),
        ("RAM per node", gib(node.memory_mib)),
        (
            "Network",
            html! { @if node.network_links > 0 { (words::count(node.network_links.into(), "link")) " " } (node.nic_model) },
        ),
        ("Site", html! { (node.site) }),
    ])
}

pub(super) fn form(visit: &Visit) -> Markup {
    let field = |label, name, example| input(label, name, visit.field(name), example);
    html! {
        form.fields action="/console/quote" {
            (field("GPUs", "gpus", "8"))
            (field("Duration", "duration", "1h"))
            (select("Kind", "kind", visit.field("kind"), &KINDS))
            (field("GPU model", "model", "The cheapest"))
            (field("Site", "site", "The cheapest"))
            (field("Start, in UTC", "start", "Now, or such as +2h"))
            (field("Spot warning time", "notice", "The longest"))
            button.primary { "Get a quote" }
        }
    }
}

async fn ask(visit: &Visit) -> Result<v1::GetQuoteResponse> {
    let field =
        |flag: &str| match (flag, visit.field(if flag == "for" { "duration" } else { flag })) {
            ("for", "") => "1h".to_owned(),
            ("gpus", "") if visit.field("shape").is_empty() => "8".to_owned(),
            (_, text) => text.to_owned(),
        };
    let request = from_form::<QuoteRequest>(&field).and_then(QuoteRequest::message);
    let request = request.map_err(|problem| {
        Error::invalid(
            if problem.field == "for" { "duration" } else { &problem.field },
            &problem.text,
        )
    })?;
    Ok(visit.call.market().get_quote(request).await?.into_inner())
}

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    let (answer, once) = (ask(visit).await, random_hex::<16>()?);
    let body = html! {
        h1 { "Quote" }
        section.card { (form(visit)) }
        @match &answer {
            Err(error) => p.notice.bad role="alert" { (prose(&sentence(error.message()))) },
            Ok(answer) => {
                @if !answer.why_not.is_empty() { p.notice.bad role="alert" { (sentence(&answer.why_not)) } }
                @if answer.shares_network && answer.quote.is_some() { p.notice { "These nodes share their network with other workloads." } }
                @if !answer.shares_network && answer.quote.is_some() { p { "These nodes are in a private InfiniBand partition." } }
                @if !answer.power_limit.is_empty() { p.notice { (answer.power_limit) } }
                @for quote in answer.quote.iter().chain(&answer.others).take(4) { (purchase(visit, quote, &once)) }
            }
        }
    };
    Ok(Page::new("Quote", body))
}

fn purchase(visit: &Visit, quote: &v1::Quote, once: &str) -> Markup {
    let is_asked = quote.differs.is_empty();
    let question = (quote.amount_micros >= CONFIRMED_MICROS)
        .then(|| format!("Buy this lease for {}?", money(quote.amount_micros)));
    html! {
        form.card.stack method="post" action="/console/leases" {
            h2 { @if !is_asked { "Alternative: " } (quote.gpus) " × " (quote.gpu_model) " for " (money(quote.amount_micros)) }
            (facts(&[
                ("Kind", html! { (kind(&quote.kind, quote.notice_ms)) }),
                ("Nodes", html! { (quote.nodes.len()) }),
                ("Start", html! { (time(quote.start_unix_ms)) br; span.muted { (words::minute(quote.start_unix_ms)) " UTC" } }),
                ("Duration", html! { (duration_text(quote.duration_ms)) @if quote.times > 1 { ", " (quote.times) " times, every " (duration_text(quote.every_ms)) } }),
                ("Per GPU-hour, at most", html! { (words::money(quote.highest_gpu_hour_micros)) }),
                ("Valid until", time(quote.holds_until_unix_ms)),
            ]))
            @for node in &quote.node_types { (hardware(node)) }
            (hidden("once", once))
            (hidden("quote", quote.body.as_ref().map_or("", |body| &body.quote)))
            (hidden("price", &money(quote.amount_micros)))
            (lease_fields(visit))
            @if quote.kind == "reserved" { p { "You owe the whole amount, even if you end a reserved lease early." } }
            div.actions { button.primary[is_asked] data-confirm=[question] { "Buy for " (money(quote.amount_micros)) } }
        }
    }
}

pub(super) async fn buy(visit: &Visit) -> Result<Reply> {
    let ssh_keys = match visit.parsed("keys", ssh_keys) {
        Ok(keys) => keys.unwrap_or_default(),
        Err(error) => return Ok(try_again(visit, &error)?.into()),
    };
    let request = v1::BuyLeaseRequest {
        request: visit.call.request.clone(),
        quote: visit.field("quote").to_owned(),
        tenant: visit.field("tenant").to_owned(),
        name: visit.field("name").to_owned(),
        ssh_keys,
        ..Default::default()
    };
    let bought = match visit.call.market().buy_lease(request).await {
        Ok(bought) => bought.into_inner(),
        Err(status) => return Ok(try_again(visit, &status.into())?.into()),
    };
    let target = url(&["leases", &bought.lease.to_string()], &[]);
    if bought.warnings.is_empty() {
        return Ok(Reply::redirect(&target));
    }
    let body = html! {
        h1 { "Bought lease " (bought.lease) }
        @for warning in &bought.warnings { p.notice { (sentence(warning)) } }
        p { a.button.primary href=(target) { "Show the lease" } }
    };
    Ok(Page::new("Bought", body).into())
}

fn lease_fields(visit: &Visit) -> Markup {
    html! {
        div.fields {
            (input("Lease name", "name", visit.field("name"), "Optional"))
            @if visit.who.tenant.is_empty() { (input("Buyer", "tenant", visit.field("tenant"), "")) }
        }
        label { "SSH public keys, one on each line" textarea name="keys" rows="2" spellcheck="false" { (visit.field("keys")) } }
    }
}

/// The form of a purchase that failed. If nothing is changed, sending it again cannot buy a second lease.
fn try_again(visit: &Visit, error: &Error) -> Result<Page> {
    let body = html! {
        h1 { "The purchase failed" }
        p.notice.bad role="alert" { (prose(&sentence(error.message()))) }
        form.card.stack method="post" action="/console/leases" {
            (hidden("once", &visit.next_once(Some(error))?))
            @for name in ["quote", "price"] { (hidden(name, visit.field(name))) }
            (lease_fields(visit))
            div.actions { button.primary { "Buy for " (visit.field("price")) } a.button href="/console/market" { "Back to the market" } }
        }
    };
    Ok(Page { status: error.status(), ..Page::new("The purchase failed", body) })
}
