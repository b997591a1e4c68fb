//! A buyer's invoice, as a page and as a file.

use std::collections::BTreeSet;

use axum::response::IntoResponse as _;
use maud::html;
use rowen_api::v1;
use rowen_views::words;

use crate::{
    visit::{Page, Reply, Result, Visit, url},
    widgets::{
        badge, facts, hidden, money, months_until, more, now_ms, number, select, table, time,
    },
};

const SHOWN: usize = 200;
const FORMATS: [(&str, &str); 3] =
    [("html", "Download"), ("focus-1.2", "FOCUS 1.2 (CSV)"), ("focus-1.4", "FOCUS 1.4 (CSV)")];

async fn fetch(visit: &Visit) -> Result<v1::Invoice> {
    let request = v1::GetInvoiceRequest {
        tenant: visit.field("buyer").to_owned(),
        month: visit.field("month").to_owned(),
    };
    Ok(visit.call.market().get_invoice(request).await?.into_inner())
}

pub(super) async fn download(visit: &Visit) -> Result<Reply> {
    Ok(Reply::Other(
        rowen_rest::invoice_file(&fetch(visit).await?, visit.field("format"))?.into_response(),
    ))
}

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    let invoice = fetch(visit).await?;
    let month = words::time(invoice.from_unix_ms).strftime("%Y-%m").to_string();
    // The list always reaches a year beyond the chosen month.
    let months: BTreeSet<String> = [now_ms(), invoice.from_unix_ms]
        .into_iter()
        .flat_map(|unix_ms| months_until(unix_ms).take(13))
        .collect();
    let rows = invoice.rows.iter().take(SHOWN).map(|row| html! {
        td { (row.charge) }
        td.wrap { @if row.lease > 0 { "lease " (row.lease) " " } @else if row.gpu_ms > 0 { "jobs " } (words::shortened(&row.name, 128)) }
        @match (&row.tokens, &row.throughput) {
            (_, Some(fee)) => { td { (fee.model) ", " (words::reserved_tokens(fee.tokens_per_minute)) } td.number { (words::hours(fee.duration_ms)) " hours at " (money(fee.hour_micros)) } }
            (Some(tokens), _) => { td { (tokens.model) @if tokens.tier != "default" { ", " (tokens.tier) } } td.number { (number(tokens.count)) " " (tokens.token_type) " tokens at " (words::money(tokens.million_micros)) " per million" } }
            _ => { td { (row.gpu_model) " " (row.kind) } td.number { @if row.gpu_ms > 0 { (words::hours(row.gpu_ms)) " GPU-hours at " (words::money(row.gpu_hour_micros)) } } }
        }
        td.number { (money(row.amount_micros)) }
    });
    let payments = invoice.payments.iter().rev().take(SHOWN).map(|one| html! {
        td { (time(one.unix_ms)) } td.wrap { (one.reason) } td.wrap { (one.reference) } td.number { (money(one.amount_micros)) }
    });
    let body = html! {
        div.heading {
            h1 { "Invoice " (invoice.id) " " (badge(if invoice.is_final { "final" } else { "open" })) }
            form.fields action="/console/invoice" {
                (hidden("buyer", &invoice.tenant))
                (select("Month", "month", &month, &months.iter().rev().map(|one| (&**one, &**one)).collect::<Vec<_>>()))
                button { "Show" }
            }
        }
        section.card {
            (facts(&[
                ("Total", html! { span.figure { (money(invoice.total_micros)) } }),
                ("Paid this month", html! { (money(invoice.payments.iter().map(|one| i128::from(one.amount_micros)).sum::<i128>())) }),
                ("Balance, with earlier months", html! { (money(invoice.balance_micros)) }),
                ("Due", html! { (words::time(invoice.due_unix_ms).strftime("%Y-%m-%d")) }),
                ("From", html! { (invoice.seller) div.address { (invoice.seller_address) } }),
                ("Bill to", html! { (invoice.tenant) div.address { (invoice.buyer_address) } }),
            ]))
            (table("Charges", &["Charge", "For", "Product", ">Quantity", ">Amount"], rows, "There are no charges in this month."))
            (more(SHOWN, invoice.rows.len(), "rowen invoice"))
            @if !invoice.payments.is_empty() { (table("Payments", &["Paid", "Reason", "Reference", ">Amount"], payments, "")) }
            p.muted { "Amounts are rounded. The download lists the difference." }
            div.actions {
                @for (format, label) in FORMATS {
                    a.button href=(url(&["invoice", "file"], &[("buyer", &invoice.tenant), ("month", &month), ("format", format)])) { (label) }
                }
            }
        }
    };
    Ok(Page::new(format!("Invoice {}", invoice.id), body))
}
