//! Demo step: idle nodes are leased to a buyer, a gang preempts the spot lease, and the buyer receives an invoice.

use std::time::Duration;

use anyhow::{Context, Result};
use rowen_api::v1::{self, Job, JobState};
use rowen_experiment::Figure;
use rowen_local::ended;

use crate::demo::stage::{Demo, until};
use crate::output::market::money;

const BUYER: &str = "acme";
const NOTICE_MS: u64 = 1_000;

pub(super) async fn play(demo: &mut Demo<'_>) -> Result<()> {
    demo.screen.step("nodes are sold: one on demand, two as spot");
    let mut service = demo.rpc.market();
    let nodes = demo.rpc.nodes().await?;
    let gpu_model = nodes.first().context("there are no nodes")?.gpu_model.clone();
    let buyer = v1::SetBuyerRequest {
        tenant: BUYER.into(),
        credit_micros: Some(1_000_000_000),
        ..Default::default()
    };
    service.set_buyer(buyer).await?;
    let firm = buy(demo, &gpu_model, ("on-demand", 3_670_000, 0), 1).await?;
    let spot = buy(demo, &gpu_model, ("spot", 1_390_000, NOTICE_MS), 2).await?;
    for id in [firm, spot] {
        until("lease provisioning", Duration::from_secs(60), async || {
            service
                .get_lease(v1::GetLeaseRequest { id })
                .await
                .ok()
                .filter(|lease| lease.get_ref().state == "active")
        })
        .await?;
    }
    demo.screen.draw().await;

    demo.screen.step("a gang needs all other nodes, and preempts the spot lease");
    let workers = demo
        .rpc
        .nodes()
        .await?
        .iter()
        .filter(|node| node.state == "up" && node.lease != firm)
        .count();
    let id = demo
        .rpc
        .submit(demo.gang("finetune", workers as u32, "", &["--mib", "1", "--rounds", "1"]))
        .await?;
    let job = demo.rpc.wait_job(id, Duration::from_secs(90), |job: &Job| ended(job)).await?;
    let spot = service.get_lease(v1::GetLeaseRequest { id: spot }).await?.into_inner();
    let stays =
        service.get_lease(v1::GetLeaseRequest { id: firm }).await?.into_inner().state == "active";
    let ok = job.state() == JobState::Completed
        && spot.taken_back
        && stays
        && job.bound_ms >= spot.end_unix_ms;
    demo.check(
        "the gang preempts only the spot lease, after its grace period",
        ok,
        format!("{workers} workers"),
    );

    service.end_lease(v1::EndLeaseRequest { id: firm, ..Default::default() }).await?;
    let invoice = service
        .get_invoice(v1::GetInvoiceRequest { tenant: BUYER.into(), month: String::new() })
        .await?
        .into_inner();
    for row in &invoice.rows {
        let (seconds, price) = (row.gpu_ms / 1_000, money(row.gpu_hour_micros));
        demo.event(format!(
            "invoice {}: {} {}, {seconds} GPU-s at {price} an hour: {}",
            invoice.id,
            row.kind,
            row.charge,
            money(row.amount_micros)
        ));
    }
    demo.figure(Figure::new("invoiced", BUYER, invoice.total_micros as f64 / 1e6, "$"));
    Ok(())
}

/// Sets a price, and buys so many nodes at it.
async fn buy(
    demo: &Demo<'_>,
    gpu_model: &str,
    (kind, gpu_hour_micros, notice_ms): (&str, u64, u64),
    count: u32,
) -> Result<u64> {
    let mut service = demo.rpc.market();
    let price = v1::Price {
        gpu_model: gpu_model.into(),
        kind: kind.into(),
        notice_ms,
        gpu_hour_micros,
        ..Default::default()
    };
    service.set_price(v1::SetPriceRequest { price: Some(price), ..Default::default() }).await?;
    let shape = Some(v1::GuaranteedShape { count, level: "node".into(), nodes: 0 });
    let asked = v1::GetQuoteRequest {
        shape,
        duration_ms: 3_600_000,
        kind: kind.into(),
        ..Default::default()
    };
    let quoted = service.get_quote(asked).await?.into_inner();
    let quote = quoted.quote.context(quoted.why_not)?;
    demo.event(format!(
        "{BUYER} buys {} for an hour, {kind}: {}",
        quote.nodes.join(" and "),
        money(quote.amount_micros)
    ));
    let body = v1::BuyLeaseRequest { tenant: BUYER.into(), ..quote.body.unwrap_or_default() };
    Ok(service.buy_lease(body).await?.into_inner().lease)
}
