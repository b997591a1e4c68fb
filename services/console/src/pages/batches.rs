//! Batches of inference requests. Their files pass through a gateway, and therefore need an API key.

use axum::{body::Body, response::IntoResponse as _};
use maud::{Markup, html};
use rowen_api::v1::{self, guarded_request::Kind};
use rowen_rest::Download;
use rowen_rest::Error;
use serde_json::{Value, json};

use crate::{
    draw::charts,
    form::{Form, review},
    gateway,
    visit::{Page, Reply, Result, Visit, random_hex, url},
    widgets::{action, badge, money, number, prose, sentence, table, time},
};

const PAGE: u32 = 50;

pub(super) async fn list(visit: &Visit) -> Result<Page> {
    page(visit, None).await
}

async fn page(visit: &Visit, error: Option<&Error>) -> Result<Page> {
    let request = v1::ListBatchesRequest {
        all: true,
        after: visit.field("after").to_owned(),
        limit: PAGE,
        ..Default::default()
    };
    let list = visit.call.models().list_batches(request).await?.into_inner();
    let headings = ["Batch", "Buyer", "State", "Requests", ">Cost", "Created", "Action"];
    let body = html! {
        h1 { "Batches" }
        @if let Some(error) = error { p.notice.bad role="alert" { (prose(&sentence(error.message()))) } }
        @if visit.may("buy") {
            form #batch .card.stack method="post" action="/console/batches" {
                div.grid { (gateway::key_field(visit.field("key"))) label { "File of up to 1 MiB" input #upload type="file" accept=".jsonl,.json,.txt"; } }
                label {
                    "Requests in OpenAI's batch format, one on each line"
                    textarea name="requests" rows="3" wrap="off" spellcheck="false" { (visit.field("requests")) }
                }
                div.actions { button.primary { "Start the batch" } span #status .muted role="status" { "Downloads also use this key." } }
            }
        }
        section #batches .card data-live {
            (table("Batches", &headings, list.batches.iter().map(|batch| row(visit, batch)), "There are no batches."))
            @if let Some(last) = list.batches.last().filter(|_| list.has_more) {
                p { a.button href=(url(&["batches"], &[("after", &last.id)])) { "Older batches" } }
            }
        }
    };
    let page = Page::live("Batches", body);
    Ok(Page { status: error.map_or(page.status, Error::status), ..page })
}

fn row(visit: &Visit, batch: &v1::Batch) -> Markup {
    let progress = format!(
        "{} of {} answered, {} failed",
        number(batch.completed),
        number(batch.total),
        number(batch.failed)
    );
    html! {
        td { (batch.model) div.muted.small { (batch.id) } } td { (batch.tenant) }
        td { (badge(&batch.status.replace('_', " "))) @if batch.status == "failed" { " " (batch.stop_reason().replace('_', " ")) }
            @if let Some(why) = &batch.wait_reason { div { "Waits: " (why.replace('_', " ")) } } }
        td.wide {
            (charts::bar(&progress, &[("training", batch.completed.into()), ("down", batch.failed.into())], batch.total.into(), None)) (progress)
            @if let Some(unix_ms) = batch.expected_unix_ms { div { "Expected by " (time(unix_ms)) } }
        }
        td.number { (money(batch.amount_micros)) } td { (time(batch.created_unix_ms)) }
        td { @if visit.may("buy") { div.actions {
            @for (label, file) in [("Answers", &batch.output_file), ("Errors", &batch.error_file)] {
                @if let Some(file) = file { button form="batch" formaction="/console/batches/file" name="file" value=(file) { (label) } }
            }
            @if batch.status == "in_progress" {
                (action("Cancel…", &["batches", &batch.id, "cancel"], None))
            }
        } } }
    }
}

pub(super) async fn create(visit: &Visit) -> Result<Reply> {
    match start(visit).await {
        Ok(()) => Ok(Reply::redirect("/console/batches")),
        Err(error) => Ok(page(visit, Some(&error)).await?.into()),
    }
}

async fn start(visit: &Visit) -> Result<()> {
    let (requests, boundary) = (visit.field("requests").replace("\r\n", "\n"), random_hex::<16>()?);
    let part = |name: &str, text: &str| {
        format!("--{boundary}\r\nContent-Disposition: form-data; name={name}\r\n\r\n{text}\r\n")
    };
    let parts = [
        part("\"purpose\"", "batch"),
        part("\"file\"; filename=\"console.jsonl\"", &requests),
        format!("--{boundary}--\r\n"),
    ];
    let kind = format!("multipart/form-data; boundary={boundary}");
    let file = gateway::json(
        gateway::call(visit, "/v1/files", Some((&kind, parts.concat().into()))).await?,
    )
    .await?;
    // The gateway has validated the file, in which all lines have the same URL.
    let first: Value = serde_json::from_str(
        requests.trim_start_matches('\u{feff}').lines().next().unwrap_or_default(),
    )
    .unwrap_or_default();
    let batch = json!({ "input_file_id": file["id"], "endpoint": first["url"], "completion_window": "24h" });
    gateway::post(visit, "/v1/batches", &batch).await.map(drop)
}

pub(super) async fn download(visit: &Visit) -> Result<Reply> {
    let file = visit.field("file");
    if file.is_empty()
        || !file.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    {
        return Err(Error::invalid("file", "must be a file's ID"));
    }
    let body = Body::from_stream(gateway::chunks(
        gateway::call(visit, &format!("/v1/files/{file}/content"), None).await?,
    ));
    Ok(Reply::Other(
        Download { name: format!("{file}.jsonl"), kind: "application/x-ndjson", body }
            .into_response(),
    ))
}

pub(super) async fn cancel(visit: &Visit, id: &str) -> Result<Reply> {
    let form = Form::new("Cancel a batch", &["batches"], Vec::new())
        .button("Cancel the batch")
        .intro("Its finished requests are billed.");
    let apply = async {
        let request =
            v1::CancelBatchRequest { request: visit.call.request.clone(), id: id.to_owned() };
        review(visit, Kind::CancelBatch(request.clone()), Vec::new()).await?;
        visit.call.models().cancel_batch(request).await?;
        form.done(&[])
    };
    form.run(visit, Box::pin(apply)).await
}
