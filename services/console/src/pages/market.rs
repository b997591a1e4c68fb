//! The storefront: offers, quotes, purchases, and the lists of leases and buyers.

use maud::{Markup, html};
use rowen_api::v1;
use rowen_rest::Error;
use rowen_views::words;

use crate::{
    visit::{Page, Reply, Result, Visit, random_hex, url},
    widgets::{
        badge, card, facts, hidden, input, money, more, number, select, sentence, table, time,
    },
};

const SHOWN: usize = 50;
/// A purchase of at least this amount needs a confirmation, as on the command line.
const CONFIRMED_MICROS: u64 = 1_000_000_000;
const KINDS: [(&str, &str); 4] =
    [("", "Automatic"), ("on-demand", "On-demand"), ("spot", "Spot"), ("reserved", "Reserved")];

pub(super) fn kind(kind: &str, notice_ms: u64) -> String {
    if notice_ms > 0 {
        format!("{kind}, {} notice", rowen_spec::duration_text(notice_ms))
    } else {
        kind.to_owned()
    }
}

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    let mut market = visit.call.market();
    let offers = market.list_offers(v1::ListOffersRequest {}).await?.into_inner();
    let leases = market
        .list_leases(v1::ListLeasesRequest { all: true, ..Default::default() })
        .await?
        .into_inner()
        .leases;
    let buyers = market.list_buyers(v1::ListBuyersRequest {}).await?.into_inner().buyers;
    let body = html! {
        h1 { "Market" }
        (card("offers", "For sale", offer_table(visit, &offers)))
        @if visit.may("buy") { section.card { h2 { "Get a quote" } (quote_form(visit)) } }
        (card("leases", "Leases", lease_table(&leases)))
        (card("buyers", "Invoices", buyer_table(&buyers)))
    };
    Ok(Page::live("Market", body))
}

fn offer_table(visit: &Visit, list: &v1::ListOffersResponse) -> Markup {
    let row = |offer: &v1::LeaseOffer| {
        let (gpus, is_later) = (
            offer.node.as_ref().map_or(0, |node| node.gpus).to_string(),
            offer.start_unix_ms > list.unix_ms + 60_000,
        );
        let notice = if offer.notice_ms > 0 {
            rowen_spec::duration_text(offer.notice_ms)
        } else {
            String::new()
        };
        let start = if offer.kind == "reserved" {
            words::utc(offer.start_unix_ms.next_multiple_of(3_600_000))
        } else {
            String::new()
        };
        let fields = [
            ("gpus", &*gpus),
            ("duration", "1h"),
            ("kind", &offer.kind),
            ("model", &offer.gpu_model),
            ("notice", &notice),
            ("start", &start),
        ];
        html! {
            td { (offer.gpu_model) }
            td { (kind(&offer.kind, offer.notice_ms)) }
            td.number { (number(offer.gpus)) }
            td { @if is_later { (time(offer.start_unix_ms)) } @else { "Now" } }
            td { (offer.end_unix_ms.map_or(html! { "No end planned" }, time)) }
            td.number {
                (money(offer.lowest_gpu_hour_micros))
                @if offer.highest_gpu_hour_micros > offer.lowest_gpu_hour_micros { " to " (money(offer.highest_gpu_hour_micros)) }
            }
            td { @if visit.may("buy") { a href=(url(&["quote"], &fields)) { "Quote" } } }
        }
    };
    let empty = html! {
        "Nothing is for sale now."
        @if visit.may("operate") { " GPUs are offered when they are idle and have a price; see " code { "rowen price --help" } "." }
    };
    let headings = ["GPU model", "Kind", ">GPUs", "From", "Until", ">Per GPU-hour", "Action"];
    html! { (table("Offers", &headings, list.offers.iter().take(SHOWN).map(row), empty)) (more(SHOWN, list.offers.len(), "rowen offers")) }
}

fn lease_table(leases: &[v1::Lease]) -> Markup {
    let mut sorted: Vec<&v1::Lease> = leases.iter().collect();
    sorted.sort_by_key(|lease| (lease.state == "ended", std::cmp::Reverse(lease.id)));
    let rows = sorted.into_iter().take(SHOWN).map(|lease| html! {
        td { a href=(url(&["leases", &lease.id.to_string()], &[])) { (lease.id) " " (words::shortened(&lease.name, 60)) } }
        td { (lease.tenant) }
        td { (badge(&lease.state)) }
        td { (lease.kind) }
        td.number { (lease.gpus) }
        td { (time(lease.start_unix_ms)) }
        td { (time(lease.end_unix_ms)) }
        td.number { (money(lease.amount_micros)) }
    });
    let headings = ["Lease", "Buyer", "State", "Kind", ">GPUs", "Start", "End", ">Price"];
    html! { (table("Leases", &headings, rows, "There are no leases yet.")) (more(SHOWN, leases.len(), "rowen lease list")) }
}

fn buyer_table(buyers: &[v1::Buyer]) -> Markup {
    let rows = buyers.iter().take(SHOWN).map(|buyer| {
        html! {
            td { (buyer.tenant) }
            td.number { (money(buyer.billed_micros)) }
            td.number { (money(buyer.owed_micros)) }
            td.number { (money(buyer.credit_micros)) }
            td { a href=(url(&["invoice"], &[("buyer", &buyer.tenant)])) { "This month" } }
        }
    });
    let headings =
        ["Buyer", ">Billed so far", ">Owed, with future lease time", ">Credit limit", "Invoice"];
    html! {
        (table("Buyers", &headings, rows, "There is no buyer account yet. An operator creates it, with a credit limit."))
        (more(SHOWN, buyers.len(), "rowen buyer list"))
    }
}

fn quote_form(visit: &Visit) -> Markup {
    let field = |label, name, example| input(label, name, visit.field(name), example);
    html! {
        form.fields action="/console/quote" {
            (field("GPUs", "gpus", "8"))
            (field("Duration", "duration", "1h"))
            (select("Kind", "kind", visit.field("kind"), &KINDS))
            (field("GPU model", "model", "The cheapest"))
            (field("Start, in UTC", "start", "Now, or such as +2h"))
            (field("Notice for spot", "notice", "The longest"))
            button.primary { "Get a quote" }
        }
    }
}

async fn ask(visit: &Visit) -> Result<v1::GetQuoteResponse> {
    let ms = |name| {
        Ok::<_, Error>(
            visit.parsed(name, rowen_spec::duration)?.map(|span| span.as_millis() as u64),
        )
    };
    let request = v1::GetQuoteRequest {
        gpus: visit
            .parsed("gpus", |text| text.parse().map_err(|_| "must be a whole number"))?
            .unwrap_or(8),
        duration_ms: ms("duration")?.unwrap_or(3_600_000),
        kind: visit.field("kind").to_owned(),
        gpu_model: visit.field("model").to_owned(),
        notice_ms: ms("notice")?.unwrap_or(0),
        start_unix_ms: visit
            .parsed("start", rowen_spec::moment)?
            .map_or(0, |moment| moment.unix_ms),
        ..Default::default()
    };
    Ok(visit.call.market().get_quote(request).await?.into_inner())
}

pub(super) async fn quote(visit: &Visit) -> Result<Page> {
    let (answer, once) = (ask(visit).await, random_hex::<16>()?);
    let body = html! {
        h1 { "Quote" }
        section.card { (quote_form(visit)) }
        @match &answer {
            Err(error) => p.notice.bad role="alert" { (sentence(error.message())) },
            Ok(answer) => {
                @if !answer.why_not.is_empty() { p.notice.bad role="alert" { (sentence(&answer.why_not)) } }
                @if answer.shares_network && answer.quote.is_some() { p.notice { "These nodes share their network with other workloads." } }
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
                ("Duration", html! { (rowen_spec::duration_text(quote.duration_ms)) }),
                ("Per GPU-hour, at most", html! { (money(quote.highest_gpu_hour_micros)) }),
                ("Valid until", time(quote.holds_until_unix_ms)),
            ]))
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
    let keys = visit.field("keys").lines().map(str::trim).filter(|key| !key.is_empty());
    let request = v1::BuyLeaseRequest {
        request: visit.call.request.clone(),
        quote: visit.field("quote").to_owned(),
        tenant: visit.field("tenant").to_owned(),
        name: visit.field("name").to_owned(),
        ssh_keys: keys.map(str::to_owned).collect(),
        ..Default::default()
    };
    let bought = match visit.call.market().buy_lease(request).await {
        Ok(bought) => bought.into_inner(),
        Err(status) => return Ok(try_again(visit, &status.into()).into()),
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
fn try_again(visit: &Visit, error: &Error) -> Page {
    let body = html! {
        h1 { "The purchase failed" }
        p.notice.bad role="alert" { (sentence(error.message())) }
        form.card.stack method="post" action="/console/leases" {
            @for name in ["once", "quote", "price"] { (hidden(name, visit.field(name))) }
            (lease_fields(visit))
            div.actions { button.primary { "Buy for " (visit.field("price")) } a.button href="/console/market" { "Back to the market" } }
        }
    };
    Page { status: error.status(), ..Page::new("The purchase failed", body) }
}
