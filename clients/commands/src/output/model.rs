//! Formats hosted models, their token prices and their batches.

use rowen_api::v1::{Batch, HostedModel, ListPricesResponse, RateLimits, StoredFile, TokenPrice};
use rowen_terminal::Printable;
use rowen_views::some;

use super::market::{self, money};
use super::style::Style;
use super::table::{Value, columns, columns_if_any, number, paragraphs, state, word};
use super::words;
use crate::moment;

const PRICE_HEADER: [&str; 4] = ["INPUT/1M", "CACHED/1M", "OUTPUT/1M", "FLEX"];

/// `60 requests and 1000 tokens per minute`, or an empty string without limits.
pub(crate) fn rates(limits: Option<RateLimits>) -> String {
    let RateLimits { requests_per_minute, tokens_per_minute } = limits.unwrap_or_default();
    let parts = [(requests_per_minute, "request"), (tokens_per_minute, "token")];
    let parts: Vec<_> =
        parts.into_iter().filter_map(|(limit, unit)| Some(words::count(limit?, unit))).collect();
    if parts.is_empty() { String::new() } else { format!("{} per minute", parts.join(" and ")) }
}

fn percent(basis_points: u32) -> String {
    format!("{}%", f64::from(basis_points) / 100.0)
}

fn price_cells(price: Option<&TokenPrice>) -> [Value; 4] {
    let Some(price) = price.filter(|price| !price.is_withdrawn) else {
        return ["not sold", "-", "-", "-"].map(number);
    };
    let flex = match price.flex_discount_basis_points {
        0 => "-".to_owned(),
        points => format!("{} off", percent(points)),
    };
    [money(price.input_micros), money(price.cached_micros), money(price.output_micros), flex]
        .map(number)
}

/// `model list`.
pub(crate) fn list(models: &[HostedModel], Style { wide, colour }: Style) -> Printable {
    if models.is_empty() {
        return "No hosted models: deploy a filler that has `serve`, and set `serve.teams` or run `rowen model price`."
            .into();
    }
    let has_teams = models.iter().any(|model| !model.teams.is_empty());
    let row = |model: &HostedModel| {
        let ready = model.ready_instances.map_or("-".to_owned(), |ready| ready.to_string());
        let mut row = vec![word(&model.name), state(&model.state), number(ready)];
        row.extend(price_cells(model.price.as_ref()));
        if has_teams {
            row.push(word(if model.teams.is_empty() {
                "buyers".into()
            } else {
                words::teams(&model.teams)
            }));
        }
        if wide {
            row.extend(
                [&model.fillers, &model.sites, &model.revisions].map(|all| word(all.join(","))),
            );
        }
        row.push(word(rates(model.ration)));
        row
    };
    let more: &[&str] =
        if wide { &["FILLERS", "SITES", "REVISIONS", "RATION"] } else { &["RATION"] };
    let header =
        [&["MODEL", "STATE", "READY"][..], &PRICE_HEADER, &["OPEN TO"][..has_teams.into()], more]
            .concat();
    let aliases = models
        .iter()
        .flat_map(|model| model.aliases.iter().map(|alias| vec![word(alias), word(&model.name)]));
    paragraphs([
        columns(&header, models.iter().map(row).collect(), colour),
        columns_if_any(&["ALIAS", "MODEL"], aliases.collect(), colour),
    ])
}

/// `model batch list`.
pub(crate) fn batches(batches: &[Batch], colour: bool) -> Printable {
    if batches.is_empty() {
        return "No batches. Use --all to include those that have ended.".into();
    }
    let row = |batch: &Batch| {
        let end = batch.ended_unix_ms.or(batch.expected_unix_ms);
        vec![
            word(&batch.id),
            word(&batch.tenant),
            word(&batch.model),
            batch.wait_reason.as_ref().map_or_else(
                || state(&batch.status),
                |why| word(format!("{} ({why})", batch.status)),
            ),
            number(format!("{}/{}", batch.completed, batch.total)),
            number(batch.failed.to_string()),
            number(money(batch.amount_micros)),
            word(end.map_or("-".into(), moment::both)),
        ]
    };
    let header = ["BATCH", "TENANT", "MODEL", "STATUS", "ANSWERED", "FAILED", "COST", "END"];
    columns(&header, batches.iter().map(row).collect(), colour)
}

/// `model batch files`: the files, which are sorted by tenant, and the total of each tenant.
pub(crate) fn files(files: &[StoredFile], colour: bool) -> Printable {
    if files.is_empty() {
        return "No batch files.".into();
    }
    let bytes = |count| number(rowen_views::words::grouped(count));
    let row = |file: &StoredFile| {
        let expires = word(moment::both(file.expires_unix_ms));
        vec![word(&file.id), word(&file.tenant), bytes(file.bytes), expires, word(&file.name)]
    };
    let totals = files.chunk_by(|a, b| a.tenant == b.tenant).map(|own| {
        vec![word(&own[0].tenant), number(own.len()), bytes(own.iter().map(|it| it.bytes).sum())]
    });
    paragraphs([
        columns(
            &["FILE", "TENANT", "BYTES", "EXPIRES", "NAME"],
            files.iter().map(row).collect(),
            colour,
        ),
        columns(&["TENANT", "FILES", "BYTES"], totals.collect(), colour),
    ])
}

/// `price list`: the prices of leases, followed by those of hosted models.
pub(crate) fn price_book(book: &ListPricesResponse, colour: bool) -> Printable {
    let tokens = prices(&book.token_prices, colour);
    if book.prices.is_empty() && !tokens.is_empty() {
        return tokens;
    }
    paragraphs([market::prices(&book.prices, colour), tokens])
}

fn prices(prices: &[TokenPrice], colour: bool) -> Printable {
    let row = |price: &TokenPrice| {
        let mut row = vec![word(&price.model)];
        row.extend(price_cells(Some(price)));
        row.extend([state(&price.state), word(moment::both(price.from_unix_ms))]);
        row
    };
    let header = [&["HOSTED MODEL"][..], &PRICE_HEADER, &["STATE", "FROM"]].concat();
    columns_if_any(&header, prices.iter().map(row).collect(), colour)
}

/// `model price`.
pub(crate) fn price_set(price: &TokenPrice) -> String {
    let from = some(price.from_unix_ms).map_or("now on".into(), moment::both);
    if price.is_withdrawn {
        return format!("{} is not for sale from {from}.", price.model);
    }
    let flex = match price.flex_discount_basis_points {
        0 => String::new(),
        points => format!(" The flex tier gets {} off.", percent(points)),
    };
    format!(
        "{} costs {} per million input tokens ({} if cached) and {} per million output tokens from {from}.{flex}",
        price.model,
        money(price.input_micros),
        money(price.cached_micros),
        money(price.output_micros),
    )
}
