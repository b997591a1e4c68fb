//! One lease, and a buyer's invoice.

use maud::html;
use rowen_api::v1;
use rowen_rest::Error;
use rowen_views::words;

use super::market::kind;
use crate::{
    visit::{Page, Reply, Result, Visit, url},
    widgets::{action, badge, card, facts, hidden, input, money, more, number, table, time},
};

const SHOWN: usize = 200;

fn parse(id: &str) -> Result<u64> {
    id.parse().map_err(|_| Error::invalid("lease", "must be a lease's ID"))
}

pub(super) async fn show(visit: &Visit, id: &str) -> Result<Page> {
    let lease =
        visit.call.market().get_lease(v1::GetLeaseRequest { id: parse(id)? }).await?.into_inner();
    let nodes = lease.nodes.iter().take(SHOWN).map(|node| html! {
        td { (node.name) }
        td { (badge(&node.state)) }
        td.wrap {
            @if node.ssh_port > 0 {
                code { (words::command(&["ssh".into(), "-p".into(), node.ssh_port.to_string(), format!("{}@{}", node.ssh_user, node.host)])) }
            }
            (node.ssh_error)
        }
    });
    let about = facts(&[
        ("Buyer", html! { (lease.tenant) }),
        ("Kind", html! { (kind(&lease.kind, lease.notice_ms)) }),
        (
            "GPUs",
            html! { (lease.gpus) " × " (lease.gpu_model) @if lease.missing_gpus > 0 { ", " (lease.missing_gpus) " out of service" } },
        ),
        ("Start", time(lease.start_unix_ms)),
        ("End", time(lease.end_unix_ms)),
        ("Price", html! { (money(lease.amount_micros)) }),
        (
            "Invoice",
            html! { a href=(url(&["invoice"], &[("buyer", &lease.tenant)])) { "This month" } },
        ),
        ("Queue for jobs", html! { (lease.queue) }),
        ("SSH host key", html! { (lease.ssh_host_key_fingerprint) }),
        ("Last failure", html! { (lease.last_failure) }),
    ]);
    let question = match lease.kind.as_str() {
        "reserved" => {
            "End the lease and lose its nodes? The rest of a reserved term is still billed."
        }
        _ => "End the lease and lose its nodes?",
    };
    let body = html! {
        div #state .heading data-live {
            h1 { "Lease " (lease.id) " " (lease.name) " " (badge(&lease.state)) }
            @if visit.may("buy") && ["planned", "preparing", "active"].contains(&lease.state.as_str()) {
                (action("End the lease", &["leases", id, "end"], Some(question)))
            }
        }
        (card("about", "Summary", about))
        (card("nodes", "Nodes", html! {
            (table("Nodes", &["Node", "State", "Access"], nodes, "The lease has no nodes."))
            (more(SHOWN, lease.nodes.len(), &format!("rowen lease show {}", lease.id)))
        }))
    };
    Ok(Page::live(format!("Lease {}", lease.id), body))
}

pub(super) async fn end(visit: &Visit, id: &str) -> Result<Reply> {
    let request =
        v1::EndLeaseRequest { request: visit.call.request.clone(), id: parse(id)?, waive: false };
    visit.call.market().end_lease(request).await?;
    Ok(Reply::redirect(&url(&["leases", id], &[])))
}

pub(super) async fn invoice(visit: &Visit) -> Result<Page> {
    let request = v1::GetInvoiceRequest {
        tenant: visit.field("buyer").to_owned(),
        month: visit.field("month").to_owned(),
    };
    let invoice = visit.call.market().get_invoice(request).await?.into_inner();
    let rows = invoice.rows.iter().take(SHOWN).map(|row| html! {
        td { (row.charge) }
        td.wrap { @if row.lease > 0 { "lease " (row.lease) " " } (words::shortened(&row.name, 128)) }
        @match (&row.tokens, &row.throughput) {
            (_, Some(fee)) => { td { (fee.model) ", " (words::reserved_tokens(fee.tokens_per_minute)) } td.number { (words::hours(fee.duration_ms)) " hours at " (money(fee.hour_micros)) } }
            (Some(tokens), _) => { td { (tokens.model) } td.number { (number(tokens.count)) " " (tokens.token_type) " tokens" } }
            _ => { td { (row.gpu_model) " " (row.kind) } td.number { @if row.gpu_ms > 0 { (words::hours(row.gpu_ms)) " GPU-hours at " (money(row.gpu_hour_micros)) } } }
        }
        td.number { (money(row.amount_micros)) }
    });
    let body = html! {
        div.heading {
            h1 { "Invoice " (invoice.id) " " (badge(if invoice.is_final { "final" } else { "open" })) }
            form.fields action="/console/invoice" {
                (hidden("buyer", &invoice.tenant))
                (input("Month", "month", visit.field("month"), "YYYY-MM"))
                button { "Show" }
            }
        }
        section.card {
            (facts(&[
                ("Total", html! { span.figure { (money(invoice.total_micros)) } }),
                ("Paid this month", html! { (money(invoice.payments.iter().map(|one| i128::from(one.amount_micros)).sum::<i128>())) }),
                ("Balance, with earlier months", html! { (money(invoice.balance_micros)) }),
                ("Due", html! { (words::time(invoice.due_unix_ms).strftime("%Y-%m-%d")) }),
                ("Seller", html! { (invoice.seller) }),
            ]))
            (table("Charges", &["Charge", "For", "Product", ">Quantity", ">Amount"], rows, "There are no charges in this month."))
            (more(SHOWN, invoice.rows.len(), "rowen invoice"))
        }
    };
    Ok(Page::new(format!("Invoice {}", invoice.id), body))
}
