//! Formats an invoice as a printable, self-contained HTML page, with amounts in cents.

use rowen_api::v1::{Invoice, InvoiceRow, TokenCharge};

use crate::{
    some,
    words::{self, grouped, hours, reserved_tokens},
};

const STYLE: &str = "\
body { font: 10pt/1.4 system-ui, sans-serif; max-width: 50em; margin: 2em auto; }
table { width: 100%; border-collapse: collapse; margin: 1.5em 0; }
th, td { text-align: left; vertical-align: top; padding: 0.3em 0.5em; white-space: pre-line; }
thead th { border-bottom: 1px solid; }
tr { break-inside: avoid; }
td:first-child { overflow-wrap: anywhere; }
.amounts td + td, .amounts th + th { text-align: right; white-space: nowrap; }
.total td { font-weight: bold; border-top: 1px solid; }
@page { margin: 2cm; }";

/// The invoice as an HTML document.
pub fn page(invoice: &Invoice) -> String {
    let title = escape(&format!(
        "{} {}",
        if invoice.is_final { "Invoice" } else { "Draft invoice" },
        invoice.id
    ));
    let party = |name: &str, address: &str| format!("{name}\n{address}").trim_end().to_owned();
    let dates = match invoice.is_final {
        true => format!(
            "Invoice date: {}\nDue date: {}",
            day(invoice.to_unix_ms),
            day(invoice.due_unix_ms)
        ),
        false => format!("The month is not over.\nDue date: {}", day(invoice.due_unix_ms)),
    };
    let details = format!(
        "{dates}\nPeriod: {}\nCurrency: USD",
        period(invoice.from_unix_ms, invoice.to_unix_ms)
    );
    let parties = [
        party(&invoice.seller, &invoice.seller_address),
        party(&invoice.tenant, &invoice.buyer_address),
        details,
    ];
    let (parties, charges, account) = (row("", &parties), charges(invoice), account(invoice));
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<title>{title}</title>\n<style>\n{STYLE}\n</style>\n\
         <h1>{title}</h1>\n\
         <table>\n<thead><tr><th>From<th>Bill to<th>Details</thead>\n{parties}</table>\n\
         <table class=\"amounts\">\n\
         <thead><tr><th>Description<th>Dates (UTC)<th>Quantity<th>Unit price<th>Amount</thead>\n{charges}</table>\n\
         <table class=\"amounts\">\n<thead><tr><th>Account<th>Amount</thead>\n{account}</table>\n\
         <p>Amounts do not include taxes.</p>\n</html>\n"
    )
}

fn charges(invoice: &Invoice) -> String {
    let mut html: String = invoice.rows.iter().map(charge).collect();
    let sum = |label: &str, cents: i64| {
        [label.into(), String::new(), String::new(), String::new(), dollars(cents)]
    };
    let total = cents(invoice.total_micros);
    let rounding = total - invoice.rows.iter().map(|one| cents(one.amount_micros)).sum::<i64>();
    if rounding != 0 {
        html += &row("", &sum("Rounding", rounding));
    }
    html + &row("total", &sum("Total", total))
}

fn token_charge(one: &InvoiceRow, tokens: &TokenCharge) -> String {
    let TokenCharge { model, token_type, tier, key, .. } = tokens;
    let cells = [
        format!("{model}: {token_type} tokens, {tier} tier\nKey {key}: {}", one.name),
        period(one.from_unix_ms, one.to_unix_ms),
        format!("{} tokens", grouped(tokens.count)),
        format!("${} per million", words::dollars(tokens.million_micros)),
        dollars(cents(one.amount_micros)),
    ];
    row("", &cells)
}

fn charge(one: &InvoiceRow) -> String {
    if let Some(tokens) = &one.tokens {
        return token_charge(one, tokens);
    }
    if let Some(fee) = &one.throughput {
        let cells = [
            format!("{}: {}", fee.model, reserved_tokens(fee.tokens_per_minute)),
            period(one.from_unix_ms, one.to_unix_ms),
            format!("{} hours", hours(fee.duration_ms)),
            format!("${} per hour", words::dollars(fee.hour_micros)),
            dollars(cents(one.amount_micros)),
        ];
        return row("", &cells);
    }
    let lease = some(one.lease).map_or("Jobs".into(), |id| format!("Lease {id}"));
    let what = match one.charge.as_str() {
        "correction" => "Correction".into(),
        "credit" => format!("{lease}: credit for GPUs out of service"),
        "shortfall" => format!("{lease}: rest of the reserved term"),
        _ => format!("{lease}: {}, {}", one.gpu_model, one.kind),
    };
    let timed = |text: String| if one.charge == "correction" { String::new() } else { text };
    let cells = [
        format!("{what}\n{}", one.name).trim_end().to_owned(),
        period(one.from_unix_ms, one.to_unix_ms),
        timed(format!("{} GPU-hours", hours(one.gpu_ms))),
        timed(format!("${} per GPU-hour", words::dollars(one.gpu_hour_micros))),
        dollars(cents(one.amount_micros)),
    ];
    row("", &cells)
}

/// The balance from the start of the month to its end. The rows add up to the amount due.
fn account(invoice: &Invoice) -> String {
    let (due, total) = (cents(invoice.balance_micros), cents(invoice.total_micros));
    let paid: i64 = invoice.payments.iter().map(|one| cents(one.amount_micros)).sum();
    let payments = invoice.payments.iter().map(|one| {
        let kind = if one.amount_micros < 0 { "Refund" } else { "Payment" };
        let label = format!("{kind} on {}: {}", day(one.unix_ms), one.reason);
        row("", &[label, dollars(-cents(one.amount_micros))])
    });
    let paid_micros: i64 = invoice.payments.iter().map(|one| one.amount_micros).sum();
    let previous = cents(invoice.balance_micros - invoice.total_micros + paid_micros);
    let rounding = Some(due - total + paid - previous).filter(|cents| *cents != 0);
    row("", &["Previous balance".into(), dollars(previous)])
        + &row("", &["This invoice".into(), dollars(total)])
        + &payments.collect::<String>()
        + &rounding.map_or(String::new(), |cents| row("", &["Rounding".into(), dollars(cents)]))
        + &row("total", &["Amount due".into(), dollars(due)])
}

fn row(class: &str, cells: &[String]) -> String {
    let cells: String = cells.iter().map(|cell| format!("<td>{}</td>", escape(cell))).collect();
    format!("<tr class=\"{class}\">{cells}</tr>\n")
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

fn day(unix_ms: u64) -> String {
    words::utc(unix_ms).chars().take_while(|c| *c != 'T').collect()
}

fn period(from_ms: u64, to_ms: u64) -> String {
    let (first, last) = (day(from_ms), day(to_ms.saturating_sub(1).max(from_ms)));
    if first == last { first } else { format!("{first} to {last}") }
}

/// Rounds half a cent away from zero.
fn cents(micros: i64) -> i64 {
    micros.saturating_add(5_000 * micros.signum()) / 10_000
}

fn dollars(cents: i64) -> String {
    format!(
        "{}${}.{:02}",
        if cents < 0 { "-" } else { "" },
        grouped(cents.unsigned_abs() / 100),
        cents.unsigned_abs() % 100
    )
}
