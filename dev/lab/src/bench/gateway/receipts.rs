//! Compares the CPU time of a gateway that writes receipts with that of a gateway without a store.
//!
//! Both serve the same load at the same time, so that a change in the machine's load affects them alike.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::join_all;
use http::Method;
use rowen_experiment::{Figure, percentile};
use tokio::time::sleep;

use super::stage::{Stage, chat};
use super::usage::Family;
use crate::load::{Client, Load, Tally};

/// Receipts may raise the CPU time by at most this factor.
const BAR: f64 = 1.1;
const CLIENTS: usize = 16;
const TOKENS: u64 = 50;
/// The name, the time for each token in milliseconds, and the number of requests in one round. Only slow answers stream.
const CASES: [(&str, u32, u64); 2] = [("cpu_per_request", 0, 3_000), ("cpu_per_stream", 10, 96)];
/// A gateway writes its receipts every second, and the measurement must include that.
const WRITTEN: Duration = Duration::from_millis(1_200);

pub(super) async fn measure(stage: &mut Stage, baseline: Option<&Path>, rounds: u32) -> Result<()> {
    let keys = [stage.key("receipts", None).await?, stage.key("baseline", None).await?];
    let gateways = [
        stage.gateway_with("receipts", |gateway| gateway.with_batches()).await?,
        stage
            .gateway_with("baseline", |gateway| {
                baseline.into_iter().fold(gateway, |it, path| it.program(path))
            })
            .await?,
    ];
    let families =
        gateways.iter().map(|it| Family::of(it.pid().context("the gateway is not running")?));
    let (families, [mut tally, mut other]) =
        (families.collect::<Result<Vec<_>>>()?, <[Tally; 2]>::default());
    let urls = gateways.each_ref().map(|gateway| [gateway.url().to_owned()]);
    let cpu_us = || anyhow::Ok([families[0].cpu_us()?, families[1].cpu_us()?]);
    for (name, interval_ms, requests) in CASES {
        stage.set_token_interval(interval_ms).await?;
        let (chat, mut samples) = (chat(TOKENS, interval_ms > 0), Vec::new());
        // The first round fills connection pools and caches.
        for _ in 0..=rounds {
            let before_us = cpu_us()?;
            let loads = urls
                .iter()
                .zip(&keys)
                .map(|(url, key)| Load::run(url, &key.secret, &chat, CLIENTS, requests));
            let mut tallies = join_all(loads).await;
            other += tallies.swap_remove(1);
            tally += tallies.swap_remove(0);
            sleep(WRITTEN).await;
            let after_us = cpu_us()?;
            samples.push([0, 1].map(|at| (after_us[at] - before_us[at]) / requests as f64));
        }
        let median =
            |of: fn(&[f64; 2]) -> f64| percentile(&Vec::from_iter(samples[1..].iter().map(of)), 50);
        let time = Figure::new(name, "receipts", median(|it| it[0]), "µs");
        stage.figures.push(time.beside("baseline", median(|it| it[1])));
        let ratio = Figure::new("receipts_cpu_ratio", name, median(|it| it[0] / it[1]), "times");
        stage.figures.push(ratio.at_most(BAR));
    }
    stage.check_answers("receipts", &tally);
    stage.check_answers("baseline", &other);
    let path = format!("/v1/receipts/export?format=jsonl&key={}", keys[0].id);
    let export = Client::new(gateways[0].url(), &keys[0].secret)
        .call(Method::GET, &path, String::new())
        .await?;
    let count = export.lines().count() as u64;
    stage.check(
        "every request has a receipt",
        count == tally.served,
        format!("{count} of {}", tally.served),
    );
    stage.set_token_interval(0).await
}
