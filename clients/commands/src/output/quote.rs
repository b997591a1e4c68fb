//! Formats quotes and offers.

use rowen_api::v1::{GetQuoteResponse, LeaseOffer, NodeType, Quote};
use rowen_spec::duration_text;
use rowen_terminal::Printable;
use rowen_views::{shape_text, some, some_text};

use super::market::{kind, money};
use super::table::{columns, number, page, paragraphs, word};
use super::words;
use crate::moment;

/// The warning for a buyer on a cluster without private partitions.
pub(super) const SHARED: &str =
    "The nodes are not isolated: buyers share the network with each other and with the cluster.";
const PRIVATE: &str = "The nodes are in a private InfiniBand partition.";

fn command(quote: &Quote) -> String {
    format!("rowen lease buy {}", quote.body.as_ref().map_or("", |body| &body.quote))
}

/// For example `8 × 80GiB GPU, 128 CPUs, 2TiB RAM, 8 × ConnectX-7, site lab`. Unknown values are omitted.
fn node_type(node: &NodeType) -> String {
    let memory = some(node.gpu_memory_mib).map_or(String::new(), |mib| words::memory(mib) + " ");
    let nic = if node.nic_model.is_empty() { "network link" } else { &node.nic_model };
    let parts = [
        Some(format!("{} × {memory}GPU", node.gpus)),
        (node.cpus > 0).then(|| words::count(node.cpus.into(), "CPU")),
        some(node.memory_mib).map(|mib| words::memory(mib) + " RAM"),
        (node.network_links > 0).then(|| format!("{} × {nic}", node.network_links)),
        some_text(&node.site).map(|site| format!("site {site}")),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

fn begins(quote: &Quote) -> String {
    match quote.kind.as_str() {
        "reserved" => moment::both(quote.start_unix_ms),
        _ => format!("by {}", moment::both(quote.start_unix_ms)),
    }
}

/// `quote`.
pub(crate) fn quoted(quoted: &GetQuoteResponse, colour: bool) -> Printable {
    let first = quoted.quote.as_ref().map_or_else(
        || format!("No quote: {}.", quoted.why_not).into(),
        |quote| one(quote, colour),
    );
    let head = if quoted.quote.is_some() { "Cheaper:" } else { "Instead:" };
    let others = quoted.others.iter().flat_map(|other| {
        let what = format!(
            "{} of {}",
            other.shape.as_ref().map_or(String::new(), shape_text),
            other.gpu_model
        );
        let terms = kind(&other.kind, other.notice_ms);
        [
            format!(
                "  {} for {what}, {terms}, starts {}",
                money(other.amount_micros),
                begins(other)
            ),
            format!("    {}", command(other)),
        ]
    });
    let others = if quoted.others.is_empty() {
        Printable::default()
    } else {
        Printable::lines([head.to_owned()].into_iter().chain(others))
    };
    let network = if quoted.shares_network { SHARED } else { PRIVATE };
    paragraphs([
        first,
        others,
        quoted.quote.as_ref().map_or("", |_| network).into(),
        quoted.power_limit.as_str().into(),
    ])
}

fn one(quote: &Quote, colour: bool) -> Printable {
    let mut term = duration_text(quote.duration_ms);
    if quote.every_ms > 0 {
        term += &format!(" every {}, {} times", duration_text(quote.every_ms), quote.times);
    }
    let pairs = [
        ("Kind", kind(&quote.kind, quote.notice_ms)),
        ("Nodes", words::shortened(&words::host_list(&quote.nodes), 200)),
        ("Each node", quote.node_types.iter().map(node_type).collect::<Vec<_>>().join("; ")),
        ("Begins", begins(quote)),
        ("For", term),
        (
            "Price",
            format!(
                "{}, at most {} a GPU-hour",
                money(quote.amount_micros),
                money(quote.highest_gpu_hour_micros)
            ),
        ),
        (
            "Holds until",
            format!(
                "{}, unless a job or another buyer takes the nodes first",
                moment::both(quote.holds_until_unix_ms)
            ),
        ),
        (
            "Commitment",
            if quote.kind == "reserved" {
                "the whole term is billed, even if you end the lease"
            } else {
                ""
            }
            .into(),
        ),
        ("To buy", command(quote)),
    ];
    page(&format!("Quote for {} × {}", quote.gpus, quote.gpu_model), &pairs, colour)
}

/// `offers`.
pub(crate) fn offers(offers: &[LeaseOffer], colour: bool) -> Printable {
    if offers.is_empty() {
        return "Nothing is for sale.".into();
    }
    let row = |offer: &LeaseOffer| {
        let (low, high) = (offer.lowest_gpu_hour_micros, offer.highest_gpu_hour_micros);
        vec![
            word(&offer.gpu_model),
            word(offer.shape.as_ref().map_or(String::new(), shape_text)),
            number(offer.gpus),
            word(kind(&offer.kind, offer.notice_ms)),
            number(if low == high {
                money(low)
            } else {
                format!("{}-{}", money(low), money(high))
            }),
            word(moment::both(offer.start_unix_ms)),
            word(offer.end_unix_ms.map_or("-".into(), moment::both)),
            word(offer.node.as_ref().map_or(String::new(), node_type)),
        ]
    };
    columns(
        &["MODEL", "SHAPE", "GPUS", "KIND", "GPU-HOUR", "FROM", "UNTIL", "EACH NODE"],
        offers.iter().map(row).collect(),
        colour,
    )
}
