//! Demo steps: clients stream answers from a hosted model while gangs come and go, and then receive a token invoice.

use std::time::Duration;

use anyhow::Result;
use rowen_api::v1::{Invoice, KeySettings, TokenPrice};
use rowen_experiment::Figure;
use rowen_lab::load::{Chat, Client, Failure, Load, Tally};
use rowen_lab::sim::engine::expected_answer;
use rowen_local::Gateway;

use crate::demo::stage::{Demo, until};
use crate::output::market::money;

/// The model that the `chat` filler serves.
pub(super) const MODEL: &str = "demo-chat";
const BUYER: &str = "bolt";
const CLIENTS: usize = 4;
const PROMPT: &str = "Tell me a story about idle GPUs.";
const ANSWER_TOKENS: u64 = 30;

/// A gateway and the clients that use it.
pub(super) struct Traffic {
    pub(super) gateway: Gateway,
    load: Load,
    /// The output tokens that were received before the load started.
    first_tokens: u64,
    /// The requests that failed during the control plane's outage.
    outage_failures: u64,
}

impl Traffic {
    /// Runs a step in which requests may fail. An outage that outlasts the heartbeat timeout stops every engine.
    pub(super) async fn during_outage(
        &mut self,
        step: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let before = self.load.tally().failed;
        step.await?;
        self.outage_failures += self.load.tally().failed - before;
        Ok(())
    }
}

/// Starts a gateway, sets a price, creates a key and starts the clients.
pub(super) async fn start(demo: &mut Demo<'_>) -> Result<Traffic> {
    demo.screen.step("a gateway sells the tokens of the chat filler");
    let price = TokenPrice {
        model: MODEL.into(),
        input_micros: 3_000_000,
        cached_micros: 300_000,
        output_micros: 15_000_000,
        flex_discount_basis_points: 5_000,
        ..Default::default()
    };
    demo.rpc.set_token_price(price).await?;
    demo.rpc.set_buyer(BUYER, 100_000_000).await?;
    let secret = demo.rpc.create_key(BUYER, "app", KeySettings::default()).await?.secret;
    let mut gateway = demo.cluster.gateway("demo")?.with_batches();
    gateway.start().await?;

    let mut client = Client::new(gateway.url(), &secret);
    let first = Chat::new(MODEL, PROMPT, 4);
    let answer = until("the gateway to load its catalog", Duration::from_secs(30), async || {
        match client.chat(&first).await {
            Err(Failure::Rejected { status: 503, .. }) => None,
            outcome => Some(outcome),
        }
    })
    .await??;
    let detail = format!("{}/v1 answered {:?}", gateway.url(), answer.text);
    demo.check("an instance of chat serves", answer.text == expected_answer(PROMPT, 4), detail);

    let chat = Chat::new(MODEL, PROMPT, ANSWER_TOKENS);
    let load = Load::start(&[gateway.url().to_owned()], &secret, &chat, CLIENTS);
    demo.event(format!("{CLIENTS} clients of {BUYER} stream answers until the demo ends"));
    Ok(Traffic { gateway, load, first_tokens: first.max_tokens, outage_failures: 0 })
}

/// Stops the clients, and compares the answers that they received with their invoice.
pub(super) async fn finish(demo: &mut Demo<'_>, traffic: Traffic) -> Result<()> {
    demo.screen.step("the clients stop, and their tokens are invoiced");
    let Traffic { mut gateway, load, first_tokens, outage_failures } = traffic;
    let tally = load.stop().await;
    check_answers(demo, &tally, outage_failures);
    gateway.ensure_alive()?;
    // A gateway sends its last usage report before it exits.
    tokio::task::spawn_blocking(move || gateway.stop(Duration::from_secs(10))).await?;
    let invoice = demo.rpc.invoice(BUYER).await?;
    let (billed, received) = (output_tokens(&invoice), tally.received_tokens + first_tokens);
    let detail = format!("{billed} billed, {received} received");
    demo.check("the output tokens billed equal the tokens received", billed == received, detail);

    demo.event(format!("requests served: {}, requests failed: {}", tally.served, tally.failed));
    for row in &invoice.rows {
        let Some(tokens) = &row.tokens else { continue };
        demo.event(format!(
            "invoice {}: {} {} tokens of {} at {} per million: {}",
            invoice.id,
            tokens.count,
            tokens.token_type,
            tokens.model,
            money(tokens.million_micros),
            money(row.amount_micros)
        ));
    }
    let case = format!("clients={CLIENTS}");
    let failed = Figure::new("requests_failed", &case, tally.failed as f64, "requests");
    demo.figure(Figure::new("requests_served", &case, tally.served as f64, "requests"));
    demo.figure(failed.at_most(0.0));
    demo.figure(Figure::new("output_tokens_billed", BUYER, billed as f64, "tokens"));
    demo.figure(Figure::new("tokens_invoiced", BUYER, invoice.total_micros as f64 / 1e6, "$"));
    Ok(())
}

fn check_answers(demo: &mut Demo<'_>, tally: &Tally, outage_failures: u64) {
    let cause = tally.first_failure.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default();
    let name = if demo.crash { "no request fails outside the outage" } else { "no request fails" };
    let is_served = tally.served > 0 && tally.failed == outage_failures;
    demo.check(name, is_served, format!("{} served, {} failed{cause}", tally.served, tally.failed));
    let detail = format!("{} wrong answers", tally.wrong_text);
    demo.check("no text is missing or repeated", tally.wrong_text == 0, detail);
}

pub(super) fn output_tokens(invoice: &Invoice) -> u64 {
    let charges = invoice.rows.iter().filter_map(|row| row.tokens.as_ref());
    charges.filter(|charge| charge.token_type == "output").map(|charge| charge.count).sum()
}
