//! The storefront: the hardware for sale, and the lists of leases and buyers.

use std::collections::BTreeMap;

use maud::{Markup, html};
use rowen_api::v1::{self, guarded_request::Kind};
use rowen_views::words;

use super::quote;
use crate::{
    form::{Form, review},
    visit::{Page, Reply, Result, Visit, url},
    widgets::{action, badge, card, link_button, money, more, name_filter, number, table, time},
};

const SHOWN: usize = 50;
/// The most types of nodes, and the most offers for each.
const SHOWN_OFFERS: usize = 12;

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    let mut market = visit.call.market();
    let offers = market.list_offers(v1::ListOffersRequest {}).await?.into_inner();
    let leases = market
        .list_leases(v1::ListLeasesRequest { all: true, ..Default::default() })
        .await?
        .into_inner()
        .leases;
    let mut buyers = market.list_buyers(v1::ListBuyersRequest {}).await?.into_inner().buyers;
    let is_long = buyers.len() > SHOWN;
    buyers.retain(|buyer| buyer.tenant.contains(visit.field("q")));
    let charges =
        visit.call.console().get_earnings(v1::GetEarningsRequest::default()).await?.into_inner();
    let is_closed =
        visit.may("operate") && market.get_rules(v1::GetRulesRequest {}).await?.get_ref().closed();
    let body = html! {
        div.heading {
            h1 { "Market" }
            div.actions { (link_button("Prices", &["prices"])) @if visit.may("operate") { (link_button("New buyer", &["new-buyer"])) } }
        }
        @if !visit.who.tenant.is_empty() { (super::buyers::low_credit(&buyers)) }
        @if is_closed {
            div #closed .notice {
                p { "The market is closed, by an operator or by a restore. Nobody can buy or extend a lease." }
                (action("Open the market", &["market", "open"], None))
            }
        }
        (card("offers", "For sale", offer_table(visit, &offers)))
        @if visit.may("buy") { section.card { h2 { "Get a quote" } (quote::form(visit)) } }
        (card("leases", "Leases", lease_table(&leases)))
        @if is_long { (name_filter(visit.field("q"))) }
        (card("buyers", if visit.who.tenant.is_empty() { "Buyers" } else { "Your account" }, buyer_table(&buyers, &charges)))
    };
    Ok(Page::live("Market", body))
}

pub(super) async fn open(visit: &Visit) -> Result<Reply> {
    let form = Form::new("Open the market", &["market"], Vec::new()).button("Open the market");
    let apply = async {
        let rules = Some(v1::MarketRules { closed: Some(false), ..Default::default() });
        let request = v1::SetRulesRequest {
            request: visit.call.request.clone(),
            rules,
            ..Default::default()
        };
        review(visit, Kind::SetRules(request.clone()), Vec::new()).await?;
        visit.call.market().set_rules(request).await?;
        form.done(&[])
    };
    form.run(visit, Box::pin(apply)).await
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
            td { (quote::kind(&offer.kind, offer.notice_ms)) }
            td.number { (number(offer.gpus)) }
            td { (offer.shape.as_ref().map(locality).unwrap_or_default()) }
            td { @if is_later { (time(offer.start_unix_ms)) } @else { "Now" } }
            td { (offer.end_unix_ms.map_or(html! { "No end planned" }, time)) }
            td.number {
                (words::money(offer.lowest_gpu_hour_micros))
                @if offer.highest_gpu_hour_micros > offer.lowest_gpu_hour_micros { " to " (words::money(offer.highest_gpu_hour_micros)) }
            }
            td { @if visit.may("buy") { a href=(url(&["quote"], &fields)) { "Quote" } } }
        }
    };
    let empty = html! {
        "Nothing is for sale now."
        @if visit.may("operate") { " GPUs are offered when they are idle and have a price." }
    };
    // The offers of one product differ only in their size and shape, so the largest stands for them.
    let mut products: BTreeMap<_, BTreeMap<_, &v1::LeaseOffer>> = BTreeMap::new();
    for offer in &list.offers {
        let machine =
            (&offer.gpu_model, quote::hardware(&offer.node.clone().unwrap_or_default()).0);
        let terms = (&offer.kind, offer.notice_ms, offer.start_unix_ms, offer.end_unix_ms);
        let largest = products.entry(machine).or_default().entry(terms).or_insert(offer);
        *largest = std::cmp::max_by_key(offer, *largest, |one| one.gpus);
    }
    let headings = ["Kind", ">Up to GPUs", "Network", "From", "Until", ">Per GPU-hour", "Action"];
    html! {
        @if products.is_empty() { p.empty { (empty) } }
        @for ((model, hardware), offers) in products.iter().take(SHOWN_OFFERS) {
            div.product {
                h3 { (model) } (maud::PreEscaped(hardware))
                (table(&format!("Offers of {model}"), &headings, offers.values().copied().take(SHOWN_OFFERS).map(row), ""))
                (more(SHOWN_OFFERS, offers.len(), "rowen offers"))
            }
        }
        (more(SHOWN_OFFERS, products.len(), "rowen offers"))
    }
}

/// How close the nodes of an offer are to each other.
fn locality(shape: &v1::GuaranteedShape) -> String {
    let place = match &*shape.level {
        _ if shape.nodes == 1 => return words::count(shape.count.into(), "node"),
        "nvlink" => "connected by NVLink",
        "block" => "on the same leaf switches",
        "pod" => "on the same spine switches",
        "site" => "in one data center",
        _ => return "Single nodes".to_owned(),
    };
    let nodes = if shape.nodes > 0 {
        words::count(shape.nodes.into(), "node")
    } else {
        "All nodes".to_owned()
    };
    match shape.count {
        1 => format!("{nodes} {place}"),
        count => format!("{count} groups, each with {} {place}", nodes.to_lowercase()),
    }
}

fn lease_table(leases: &[v1::Lease]) -> Markup {
    let mut sorted: Vec<&v1::Lease> = leases.iter().collect();
    sorted.sort_by_key(|lease| (lease.state == "ended", std::cmp::Reverse(lease.id)));
    let rows = sorted.into_iter().take(SHOWN).map(|lease| html! {
        td { a href=(url(&["leases", &lease.id.to_string()], &[])) { (lease.id) " " (words::shortened(&lease.name, 60)) } }
        td { @if lease.tenant.is_empty() { "Unknown after a restore" } @else { (lease.tenant) } }
        td { (badge(&lease.state)) }
        td { (lease.kind) }
        td.number { (lease.gpus) }
        td { (time(lease.start_unix_ms)) }
        td { (time(lease.end_unix_ms)) }
        td.number { @if lease.state == "ended" { (money(lease.billed_micros)) " billed" } @else { (money(lease.amount_micros)) " for the term" } }
    });
    let headings = ["Lease", "Buyer", "State", "Kind", ">GPUs", "Start", "End", ">Amount"];
    html! { (table("Leases", &headings, rows, "There are no leases yet.")) (more(SHOWN, leases.len(), "rowen lease list")) }
}

/// Says what the amount owed omits, if that concerns any of the buyers.
pub(super) fn owed_note(buyers: &[v1::Buyer]) -> Markup {
    html! {
        @if buyers.iter().any(|buyer| !buyer.reserved.is_empty()) {
            p.muted { "The amount owed omits today's fee for reserved throughput, which is added at midnight UTC." }
        }
    }
}

fn buyer_table(buyers: &[v1::Buyer], charges: &v1::Earnings) -> Markup {
    let rows = buyers.iter().take(SHOWN).map(|buyer| {
        html! {
            td { a href=(url(&["buyers", &buyer.tenant], &[])) { (buyer.tenant) } @if buyer.status != "active" { " " (badge(&buyer.status)) } }
            td.number { (money(charges.buyer_micros.get(&buyer.tenant).copied().unwrap_or(0))) }
            td.number { (money(buyer.owed_micros)) }
            td.number { (money(buyer.credit_micros)) }
            td.number { (money(buyer.left_micros)) }
            td { a href=(url(&["invoice"], &[("buyer", &buyer.tenant)])) { "This month" } }
        }
    });
    let headings = [
        "Buyer",
        ">This month, until now",
        ">Owed, with future lease time",
        ">Credit limit",
        ">Left to spend",
        "Invoice",
    ];
    html! {
        (table("Buyers", &headings, rows, "There is no buyer account yet. An operator creates it, with a credit limit."))
        (more(SHOWN, buyers.len(), "rowen buyer list"))
        (owed_note(buyers))
    }
}
