//! Measures the promises that involve several gateways or the control plane: the accuracy of a shared rate limit, the
//! billing of a gateway that is killed, and the delay of a revocation.

use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::join_all;
use rowen_experiment::Figure;
use tokio::time::{sleep, sleep_until};

use super::stage::{MODEL, REPORTED, Stage, answers, chat};
use crate::load::{Chat, Client, Failure, Load};
use crate::sim::engine::prompt_tokens;

const GATEWAYS: usize = 3;
const TOKENS_PER_MINUTE: u64 = 100_000;
/// The range of tokens that each minute after the first must have. The first also spends the initially full bucket.
const LOWEST: f64 = 95_000.0;
const HIGHEST: f64 = 107_000.0;
const REQUEST_TOKENS: u64 = 500;
const OUTPUT_TOKENS: u64 = 100;
/// Together, the clients ask for more than three times the limit.
const CLIENTS: usize = 12;
/// How long a gateway serves before it is killed. The times fall at different points between two usage reports.
const LIVES_MS: [u64; 3] = [3_100, 3_400, 3_700];
const REVOCATION_BAR_MS: f64 = 1_000.0;

pub(super) async fn measure(stage: &mut Stage, minutes: u32) -> Result<()> {
    stage.set_token_interval(1).await?;
    let mut gateways = Vec::new();
    for number in 1..=GATEWAYS {
        gateways.push(stage.gateway(&format!("limits-{number}")).await?);
    }
    let urls: Vec<String> = gateways.iter().map(|gateway| gateway.url().to_owned()).collect();
    revocation(stage, &urls).await?;
    rate(stage, &urls, minutes).await?;
    drop(gateways);
    stage.set_token_interval(10).await?;
    for life_ms in LIVES_MS {
        kill(stage, life_ms).await?;
    }
    stage.set_token_interval(0).await
}

/// A chat of [`REQUEST_TOKENS`] tokens, including the word that a load adds.
fn request() -> Chat {
    let words = REQUEST_TOKENS - OUTPUT_TOKENS - prompt_tokens("number");
    Chat::new(MODEL, &"the ".repeat(words as usize), OUTPUT_TOKENS)
}

async fn rate(stage: &mut Stage, urls: &[String], minutes: u32) -> Result<()> {
    let key = stage.key("limited", Some(TOKENS_PER_MINUTE)).await?;
    // Every gateway has the limited key once it accepts a newer one.
    let newer = stage.key("newer", None).await?;
    for url in urls {
        answers("a gateway", url, &newer.secret).await?;
    }
    let load = Load::start(urls, &key.secret, &request(), CLIENTS);
    let (begun, mut earlier) = (tokio::time::Instant::now(), 0);
    for minute in 1..=minutes {
        sleep_until(begun + Duration::from_secs(60) * minute).await;
        let tally = load.tally();
        let total = tally.usage.prompt_tokens + tally.received_tokens;
        let case = format!("gateways={GATEWAYS} minute={minute}");
        let figure = Figure::new("tokens_per_minute", case, (total - earlier) as f64, "tokens");
        let figure = figure.beside("limit", TOKENS_PER_MINUTE as f64);
        stage.figures.push(match minute {
            1 => figure,
            _ if figure.value < LOWEST => figure.at_least(LOWEST),
            _ => figure.at_most(HIGHEST),
        });
        if minute == 1 {
            let detail = format!("{} requests were rejected", tally.retried);
            stage.check(
                "the clients reach the limit in the first minute",
                tally.retried > 0,
                detail,
            );
        }
        earlier = total;
    }
    let tally = load.stop().await;
    stage.check_answers("rate limit", &tally);
    stage.check_billing("rate limit", &key, &tally).await
}

/// Measures the time from sending the revocation until the last gateway rejects the key.
async fn revocation(stage: &mut Stage, urls: &[String]) -> Result<()> {
    let key = stage.key("revoked", None).await?;
    for url in urls {
        answers("a gateway", url, &key.secret).await?;
    }
    let (chat, begun) = (chat(1, false), Instant::now());
    stage.revoke(&key).await?;
    let rejects = async |url: &String| {
        let mut client = Client::new(url, &key.secret);
        while begun.elapsed() < Duration::from_secs(10) {
            if matches!(client.chat(&chat).await, Err(Failure::Rejected { status: 401, .. })) {
                return true;
            }
            sleep(Duration::from_millis(5)).await;
        }
        false
    };
    let rejecting =
        join_all(urls.iter().map(rejects)).await.into_iter().filter(|does| *does).count();
    let delay = Figure::new(
        "revocation_delay",
        format!("gateways={GATEWAYS}"),
        begun.elapsed().as_secs_f64() * 1e3,
        "ms",
    );
    stage.figures.push(delay.at_most(REVOCATION_BAR_MS));
    stage.check(
        "every gateway rejects a revoked key",
        rejecting == urls.len(),
        format!("{rejecting} of {}", urls.len()),
    );
    Ok(())
}

/// Kills a gateway while it streams. The loss is measured before the restart, which can only add to the bill, and
/// overbilling is checked after it.
async fn kill(stage: &mut Stage, life_ms: u64) -> Result<()> {
    let name = format!("killed-{life_ms}");
    let key = stage.key(&name, None).await?;
    let mut gateway = stage.gateway(&name).await?;
    let load = Load::start(&[gateway.url().to_owned()], &key.secret, &request(), CLIENTS);
    sleep(Duration::from_millis(life_ms)).await;
    let (tally, ()) = futures::join!(load.stop(), async { gateway.kill() });
    sleep(REPORTED).await;
    let lost = tally.received_tokens.saturating_sub(stage.billed(&key).await?.output_tokens);
    let lost_ms = (lost * life_ms) as f64 / tally.received_tokens as f64;
    let case = format!("killed_after={life_ms}ms");
    stage.figures.push(Figure::new("billing_lost", &case, lost_ms, "ms").at_most(1_000.0));

    gateway.start().await?;
    sleep(2 * REPORTED).await; // The leader accepts a restarted gateway only after two seconds.
    let billed = stage.billed(&key).await?;
    let billed = [billed.input_tokens + billed.cached_tokens, billed.output_tokens];
    let seen =
        [(tally.served + tally.failed) * (REQUEST_TOKENS - OUTPUT_TOKENS), tally.received_tokens];
    let ok = billed[0] <= seen[0] && (1..=seen[1]).contains(&billed[1]);
    let detail = format!("input and output tokens: {billed:?} billed, {seen:?} at the clients");
    stage.check(format!("a killed gateway overbills no one ({case})"), ok, detail);
    Ok(())
}
