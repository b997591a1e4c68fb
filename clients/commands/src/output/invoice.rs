//! Formats an invoice for the terminal.

use rowen_api::v1::{Invoice, InvoiceRow};
use rowen_terminal::Printable;
use rowen_views::{some, words::hours};

use super::market::money;
use super::style::Style;
use super::table::{Value, columns_if_any, number, paragraphs, word};
use super::words;

/// `invoice`.
pub(crate) fn show(invoice: &Invoice, Style { wide, colour }: Style) -> Printable {
    let row = |row: &InvoiceRow| {
        let of_time = |text: String| if row.charge != "correction" { text } else { String::new() };
        let mut cells = vec![
            number(of_time(some(row.lease).map_or("jobs".into(), |id| id.to_string()))),
            word(&row.charge),
            word(&row.kind),
            word(&row.gpu_model),
            number(of_time(hours(row.gpu_ms))),
            number(of_time(money(row.gpu_hour_micros))),
            number(money(row.amount_micros)),
            word(&row.name),
        ];
        cells.extend(wide.then(|| records(row)));
        cells
    };
    let mut header =
        vec!["LEASE", "CHARGE", "KIND", "MODEL", "GPU-HOURS", "GPU-HOUR", "AMOUNT", "NAME"];
    header.extend(wide.then_some("RECORDS"));
    let leases = invoice.rows.iter().filter(|row| row.tokens.is_none() && row.throughput.is_none());
    let span =
        format!("{} to {}", words::utc(invoice.from_unix_ms), words::utc(invoice.to_unix_ms));
    let draft = if invoice.is_final { "" } else { " so far (the month has not ended)" };
    paragraphs([
        format!("Invoice {} from {} to {}, for {span}", invoice.id, invoice.seller, invoice.tenant)
            .into(),
        columns_if_any(&header, leases.map(row).collect(), colour),
        tokens(invoice, Style { wide, colour }),
        throughput(invoice, Style { wide, colour }),
        format!("Total: {}{draft}", money(invoice.total_micros)).into(),
    ])
}

/// The charges for hosted models, which have other columns than GPU time.
fn tokens(invoice: &Invoice, Style { wide, colour }: Style) -> Printable {
    let row = |row: &InvoiceRow| {
        let tokens = row.tokens.as_ref()?;
        let mut cells = vec![
            number(tokens.key),
            word(&tokens.model),
            word(&tokens.tier),
            word(&tokens.token_type),
            number(tokens.count),
            number(money(tokens.million_micros)),
            number(money(row.amount_micros)),
            word(&row.name),
        ];
        cells.extend(wide.then(|| records(row)));
        Some(cells)
    };
    let mut header =
        vec!["KEY", "MODEL", "TIER", "TYPE", "TOKENS", "PER MILLION", "AMOUNT", "NAME"];
    header.extend(wide.then_some("RECORDS"));
    columns_if_any(&header, invoice.rows.iter().filter_map(row).collect(), colour)
}

fn throughput(invoice: &Invoice, Style { wide, colour }: Style) -> Printable {
    let row = |row: &InvoiceRow| {
        let charge = row.throughput.as_ref()?;
        let mut cells = vec![
            word(&charge.model),
            number(charge.tokens_per_minute),
            number(hours(charge.duration_ms)),
            number(money(charge.hour_micros)),
            number(money(row.amount_micros)),
        ];
        cells.extend(wide.then(|| records(row)));
        Some(cells)
    };
    let mut header = vec!["MODEL", "RESERVED TPM", "HOURS", "PER HOUR", "AMOUNT"];
    header.extend(wide.then_some("RECORDS"));
    columns_if_any(&header, invoice.rows.iter().filter_map(row).collect(), colour)
}

fn records(row: &InvoiceRow) -> Value {
    word(row.records.iter().map(u64::to_string).collect::<Vec<_>>().join(","))
}
