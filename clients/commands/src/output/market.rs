//! Formats prices, market rules and buyers.

use rowen_api::v1::{
    Buyer, Discount, Limit, ListPricesResponse, MarketRules, Price, TokenLimits, TokenPrice,
};
use rowen_spec::duration_text;
use rowen_terminal::Printable;
use rowen_views::some;
use serde::Serialize;

use super::table::{columns, columns_if_any, number, page, paragraphs, state, word};
pub(crate) use rowen_views::words::money;

use crate::moment;

/// A kind of lease, with the notice of a spot lease.
pub(super) fn kind(kind: &str, notice_ms: u64) -> String {
    if kind == "spot" {
        format!("spot, {} notice", duration_text(notice_ms))
    } else {
        kind.to_owned()
    }
}

fn hours(price: &Price) -> String {
    price.hours.map_or("all".into(), |hours| format!("{}-{} UTC", hours.from, hours.to))
}

/// `price set`.
pub(crate) fn price_set(price: &Price) -> String {
    let what = format!(
        "{} ({})",
        rowen_views::words::priced_gpus(price),
        kind(&price.kind, price.notice_ms)
    );
    let within = price.hours.map_or(String::new(), |_| format!(" in the hours {}", hours(price)));
    let from = some(price.from_unix_ms).map_or("now on".into(), moment::both);
    let discounts = price.discounts.iter().map(|one| {
        let (percent, hours) =
            (f64::from(one.basis_points) / 100.0, one.term_ms as f64 / 3_600_000.0);
        let term = match hours {
            1.0 => "1 hour".to_owned(),
            ..48.0 => format!("{hours} hours"),
            _ => format!("{} days", hours / 24.0),
        };
        format!(" Leases of {term} or more get {percent}% off.")
    });
    match price.gpu_hour_micros {
        0 if !price.site.is_empty() => format!("{what} has the general price{within} from {from}."),
        0 => format!("{what} has no price{within} from {from}."),
        micros => format!(
            "{what} costs {} per GPU-hour{within} from {from}.{}",
            money(micros),
            discounts.collect::<String>()
        ),
    }
}

/// A row of `price list -o csv`, which has only one table for both kinds of price.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum PriceRow<'a> {
    Lease(&'a Price),
    Tokens(&'a TokenPrice),
}

/// The rows of `price list -o csv`.
pub(crate) fn price_rows(book: &ListPricesResponse) -> Vec<PriceRow<'_>> {
    let leases = book.prices.iter().map(PriceRow::Lease);
    leases.chain(book.token_prices.iter().map(PriceRow::Tokens)).collect()
}

/// The lease prices in `price list`.
pub(super) fn prices(prices: &[Price], colour: bool) -> Printable {
    if prices.is_empty() {
        return "No prices: set one with `rowen price set MODEL --kind spot --per-gpu-hour 1.39`."
            .into();
    }
    let discount = |one: &Discount| {
        format!("{}={}%", duration_text(one.term_ms), f64::from(one.basis_points) / 100.0)
    };
    let row = |price: &Price| {
        vec![
            word(rowen_views::words::priced_gpus(price)),
            word(kind(&price.kind, price.notice_ms)),
            word(hours(price)),
            number(some(price.gpu_hour_micros).map_or("not sold".into(), money)),
            state(&price.state),
            word(moment::both(price.from_unix_ms)),
            word(price.discounts.iter().map(discount).collect::<Vec<_>>().join(" ")),
        ]
    };
    columns(
        &["MODEL", "KIND", "HOURS", "GPU-HOUR", "STATE", "FROM", "DISCOUNTS"],
        prices.iter().map(row).collect(),
        colour,
    )
}

/// `market`.
pub(crate) fn rules(rules: &MarketRules, colour: bool) -> Printable {
    let limit = |limit: Option<Limit>, text: fn(u64) -> String| {
        limit.and_then(|one| one.value).map_or("none".into(), text)
    };
    let gpus = |limit: Option<Limit>| {
        limit.and_then(|one| one.value).map_or(String::new(), |gpus| gpus.to_string())
    };
    let pairs = [
        ("State", if rules.closed() { "closed" } else { "open" }.to_owned()),
        ("Seller", rules.seller().to_owned()),
        ("Address", rules.seller_address().replace('\n', ", ")),
        ("Payment term", rules.payment_term_ms.map(duration_text).unwrap_or_default()),
        ("Min term", duration_text(rules.min_term_ms())),
        ("Max term", limit(rules.max_term_ms, duration_text)),
        ("Max start", limit(rules.max_start_ms, duration_text)),
        ("Approval above", limit(rules.approval_above_micros, money)),
        ("Max notice", rules.max_notice_ms.map(duration_text).unwrap_or_default()),
        ("Forecast", rules.uses_forecast().to_string()),
        ("Nodes", rules.nodes.clone().unwrap_or("all".into())),
        ("Hand-over", duration_text(rules.hand_over_ms())),
        ("Hand-back", duration_text(rules.hand_back_ms())),
        ("Removes agent", rules.removes_agent().to_string()),
        ("Replace after", duration_text(rules.replace_after_ms())),
        ("Floor", money(rules.floor_micros())),
        ("Max GPUs", rules.max_gpus.map_or("all".into(), |gpus| gpus.to_string())),
        ("Max spot GPUs", gpus(rules.max_spot_gpus)),
        ("Max on-demand GPUs", gpus(rules.max_on_demand_gpus)),
        ("Max reserved GPUs", gpus(rules.max_reserved_gpus)),
        ("Queue", rules.queue().to_owned()),
        ("Keep", duration_text(rules.keep_ms())),
    ];
    page("Market rules", &pairs, colour)
}

/// `buyer list`.
pub(crate) fn buyers(buyers: &[Buyer], colour: bool) -> Printable {
    if buyers.is_empty() {
        return "No buyers: add one with `rowen buyer set TENANT --credit 1000`.".into();
    }
    let row = |one: &Buyer| {
        let left = i128::from(one.credit_micros) - i128::from(one.owed_micros);
        let amounts =
            [one.credit_micros.into(), one.owed_micros.into(), left, one.billed_micros.into()];
        [word(&one.tenant)]
            .into_iter()
            .chain(amounts.map(|micros| number(money(micros))))
            .chain([word(one.kinds.join(","))])
            .collect()
    };
    let limited = |one: &Buyer| {
        let limits = one
            .token_limits
            .filter(|own| *own != TokenLimits { weight: 1, ..Default::default() })?;
        let values = [limits.requests_per_minute, limits.tokens_per_minute, limits.concurrency];
        let values =
            values.map(|limit| number(limit.map_or("-".into(), |value| value.to_string())));
        let batches = word(match limits.storage_mib {
            _ if limits.batches_are_off => "off".into(),
            Some(mib) => format!("up to {}", rowen_views::words::memory(mib)),
            None => "on".into(),
        });
        Some(
            [word(&one.tenant), number(limits.weight)]
                .into_iter()
                .chain(values)
                .chain([batches])
                .collect(),
        )
    };
    let stopped = buyers.iter().filter(|one| one.status != "active");
    let stopped = stopped.map(|one| vec![word(&one.tenant), word(&one.status)]);
    let reserved = buyers.iter().flat_map(|buyer| {
        buyer.reserved.iter().map(|one| {
            let numbers = [
                number(one.tokens_per_minute),
                number(one.instances),
                number(money(one.hour_micros)),
            ];
            [word(&buyer.tenant), word(&one.model)].into_iter().chain(numbers).collect()
        })
    });
    paragraphs([
        columns(
            &["TENANT", "CREDIT", "OWED", "LEFT", "BILLED", "KINDS"],
            buyers.iter().map(row).collect(),
            colour,
        ),
        columns_if_any(&["TENANT", "STATUS"], stopped.collect(), colour),
        columns_if_any(
            &["TENANT", "WEIGHT", "RPM", "TPM", "CONCURRENCY", "BATCHES"],
            buyers.iter().filter_map(limited).collect(),
            colour,
        ),
        columns_if_any(
            &["TENANT", "MODEL", "RESERVED TPM", "INSTANCES", "PER HOUR"],
            reserved.collect(),
            colour,
        ),
    ])
}
