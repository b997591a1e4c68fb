//! What the idle GPUs earned in a month, and what training lost for it.

use maud::{Markup, html};
use rowen_api::v1;
use rowen_views::ReportView;
use rowen_views::words;

use crate::{
    draw::charts,
    visit::{Page, Result, Visit, url},
    widgets::{card, facts, figure, input, money, more, number, table},
};

const SHOWN: usize = 50;

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    let request = v1::GetEarningsRequest { month: visit.field("month").to_owned() };
    let earned = visit.call.console().get_earnings(request).await?.into_inner();
    let request = v1::GetReportRequest {
        from: earned.month.clone(),
        to: earned.month.clone(),
        cached: true,
        ..Default::default()
    };
    let used_gpu_ms =
        ReportView::new(visit.call.queues().get_report(request).await?.into_inner()).total.gpu_ms;
    let mut buyers: Vec<_> = earned.buyer_micros.iter().collect();
    buyers.sort_by_key(|(_, micros)| std::cmp::Reverse(**micros));
    let rows = buyers.iter().take(SHOWN).map(|(name, micros)| html! {
        td { a href=(url(&["invoice"], &[("buyer", name), ("month", &earned.month)])) { (name) } } td.number { (money(**micros)) }
    });
    let body = html! {
        div.heading {
            h1 { "Earnings in " (earned.month) }
            form.fields { (input("Month", "month", visit.field("month"), "YYYY-MM")) button { "Show" } }
        }
        div.columns {
            (card("earned", "The idle GPUs earned", income(&earned)))
            (card("lost", "Training lost", losses(earned.cost.unwrap_or_default(), used_gpu_ms)))
        }
        (card("invoices", "Invoices", html! {
            (table("Invoices", &["Buyer", ">Amount"], rows, "Nothing was sold in this month.")) (more(SHOWN, buyers.len(), "rowen buyer list"))
        }))
    };
    Ok(Page::live("Earnings", body))
}

fn income(earned: &v1::Earnings) -> Markup {
    let products = [
        ("Leases", earned.lease_micros),
        ("Jobs by the GPU-hour", earned.job_micros),
        ("Tokens and reserved throughput", earned.model_micros),
        ("Corrections", earned.correction_micros),
    ];
    html! {
        (facts(&[("Total", figure(money(earned.total_micros))), ("Rented GPU time", figure(words::gpu_hours(earned.sold_gpu_ms)))]))
        (table("Products", &["Product", ">Amount"], products.map(|(name, micros)| html! { td { (name) } td.number { (money(micros)) } }), ""))
        p.muted { "The total is the sum of the invoices until now. Fillers that sell no tokens add nothing to it." }
    }
}

fn losses(cost: v1::SalesCost, used_gpu_ms: u64) -> Markup {
    let total_gpu_ms = cost.delay_gpu_ms + cost.lost_gpu_ms;
    let causes = [
        ("Waiting for fillers and spot leases to stop", cost.delayed_starts, cost.delay_gpu_ms),
        ("Work lost when a lease started", cost.preemptions, cost.lost_gpu_ms),
    ];
    let rows = causes.map(|(cause, count, gpu_ms)| html! { td.wrap { (cause) } td.number { (number(count)) } td.number { (words::gpu_hours(gpu_ms)) } });
    html! {
        (facts(&[
            ("Total", figure(words::gpu_hours(total_gpu_ms))),
            ("Share of all jobs' GPU time", figure(charts::percent(total_gpu_ms, used_gpu_ms + cost.delay_gpu_ms))),
        ]))
        (table("Causes", &["Cause", ">Times", ">GPU time"], rows, ""))
        p.muted { "This omits the time that jobs waited in a queue while on-demand or reserved leases had the GPUs." }
    }
}
