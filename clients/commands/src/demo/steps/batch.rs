//! Demo step: a buyer submits a batch, which runs in the slots that the streaming clients leave free.

use std::time::Duration;

use anyhow::{Context as _, Result};
use reqwest::RequestBuilder;
use rowen_api::v1::KeySettings;
use rowen_experiment::Figure;
use rowen_lab::sim::engine::expected_answer;
use serde_json::{Value, json};

use super::tokens::{MODEL, output_tokens};
use crate::demo::stage::{Demo, until};
use crate::output::market::money;

const BUYER: &str = "evals";
const ENDPOINT: &str = "/v1/chat/completions";
const LINES: u64 = 100;
const ANSWER_TOKENS: u64 = 8;
const PATIENCE: Duration = Duration::from_secs(30);

/// A submitted batch.
pub(super) struct Batch {
    client: reqwest::Client,
    url: String,
    secret: String,
    id: String,
}

/// Uploads the requests, and creates the batch.
pub(super) async fn submit(demo: &mut Demo<'_>, gateway_url: &str) -> Result<Batch> {
    demo.rpc.set_buyer(BUYER, 100_000_000).await?;
    let secret = demo.rpc.create_key(BUYER, "nightly", KeySettings::default()).await?.secret;
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build()?;
    let mut batch = Batch { client, url: format!("{gateway_url}/v1"), secret, id: String::new() };
    until("the gateway to accept the key", PATIENCE, async || batch.get("models").await.ok())
        .await?;
    let file = batch.create("files", "multipart/form-data; boundary=part", form()).await?;
    let new = json!({"input_file_id": file, "endpoint": ENDPOINT, "completion_window": "24h"});
    batch.id = batch.create("batches", "application/json", new.to_string()).await?;
    demo.event(format!("{BUYER} submits a batch of {LINES} requests at half the price"));
    Ok(batch)
}

impl Batch {
    /// Compares the output file with the requests and with the invoice.
    pub(super) async fn finish(self, demo: &mut Demo<'_>) -> Result<()> {
        demo.screen.step("the batch has run in spare slots");
        let file = until("the batch to end", PATIENCE, async || {
            let batch: Value =
                self.get(&format!("batches/{}", self.id)).await.ok()?.parse().ok()?;
            batch["output_file_id"].as_str().map(str::to_owned)
        })
        .await?;
        let output = self.get(&format!("files/{file}/content")).await?;
        let results = output.lines().map(str::parse).collect::<Result<Vec<Value>, _>>()?;
        let is_answered = |prompt: String| {
            let result = results.iter().find(|result| result["custom_id"] == prompt);
            let answer =
                result.and_then(|it| it.pointer("/response/body/choices/0/message/content"));
            answer.is_some_and(|text| *text == expected_answer(&prompt, ANSWER_TOKENS as usize))
        };
        let invoice = demo.rpc.invoice(BUYER).await?;
        let (lines, billed) = (results.len() as u64, output_tokens(&invoice));
        let is_exact =
            prompts().all(is_answered) && (lines, billed) == (LINES, LINES * ANSWER_TOKENS);
        let detail =
            format!("{lines} answers, {billed} output tokens, {}", money(invoice.total_micros));
        demo.check("each batch line is answered and billed once", is_exact, detail);
        demo.figure(Figure::new("batch_lines", BUYER, lines as f64, "requests"));
        Ok(())
    }

    async fn get(&self, path: &str) -> Result<String> {
        self.send(self.client.get(format!("{}/{path}", self.url))).await
    }

    /// Returns the ID of the new object.
    async fn create(&self, path: &str, content_type: &str, body: String) -> Result<String> {
        let request = self.client.post(format!("{}/{path}", self.url)).body(body);
        let object: Value =
            self.send(request.header("content-type", content_type)).await?.parse()?;
        Ok(object["id"].as_str().context("the response has no ID")?.to_owned())
    }

    async fn send(&self, request: RequestBuilder) -> Result<String> {
        Ok(request.bearer_auth(&self.secret).send().await?.error_for_status()?.text().await?)
    }
}

fn prompts() -> impl Iterator<Item = String> {
    (0..LINES).map(|number| format!("Grade essay {number}."))
}

fn form() -> String {
    let line = |prompt: String| {
        let messages = json!([{"role": "user", "content": prompt}]);
        let body = json!({"model": MODEL, "messages": messages, "max_tokens": ANSWER_TOKENS});
        json!({"custom_id": prompt, "method": "POST", "url": ENDPOINT, "body": body}).to_string()
    };
    let lines = prompts().map(line).collect::<Vec<_>>().join("\n");
    let field = "--part\r\nContent-Disposition: form-data; name";
    format!("{field}=\"purpose\"\r\n\r\nbatch\r\n{field}=\"file\"\r\n\r\n{lines}\r\n--part--\r\n")
}
