//! The receipts of a buyer's requests. They are in the gateways' store, and therefore need an API key.

use axum::{body::Body, response::IntoResponse as _};
use maud::{Markup, html};
use rowen_rest::{Download, Error};
use rowen_views::words;
use serde_json::Value;

use crate::{
    gateway,
    visit::{Page, Reply, Result, Visit},
    widgets::{badge, exact_time, input, now_ms, prose, sentence, table},
};

pub(super) async fn show(visit: &Visit) -> Result<Reply> {
    let found = match visit.field("action") {
        _ if !visit.is_post() => Ok(Markup::default()),
        "export" => match export(visit).await {
            Ok(file) => return Ok(file),
            Err(error) => Err(error),
        },
        _ => list(visit).await,
    };
    let body = html! {
        h1 { "Requests" }
        @if let Err(error) = &found { p.notice.bad role="alert" { (prose(&sentence(error.message()))) } }
        form #find .card.stack method="post" action="/console/requests" {
            div.grid {
                (gateway::key_field(visit.field("key")))
                (input("Request ID", "id", visit.field("id"), "All, or an x-request-id"))
                (input("Month, in UTC", "month", &month(visit), "YYYY-MM"))
            }
            div.actions { button.primary { "Show" } button formaction="/console/requests" name="action" value="export" { "Download the month" } }
        }
        @if let Ok(receipts) = &found { (receipts) }
    };
    let page = Page::new("Requests", body);
    Ok(Page { status: found.map_or_else(|error| error.status(), |_| page.status), ..page }.into())
}

fn month(visit: &Visit) -> String {
    match visit.field("month") {
        "" => words::time(now_ms()).strftime("%Y-%m").to_string(),
        month => month.to_owned(),
    }
}

/// The query for the chosen month, and for the page after the last one.
fn query(visit: &Visit) -> String {
    let after = Some(("after", visit.field("after"))).filter(|(_, next)| !next.is_empty());
    form_urlencoded::Serializer::new(String::new())
        .append_pair("month", &month(visit))
        .extend_pairs(after)
        .finish()
}

async fn export(visit: &Visit) -> Result<Reply> {
    let file = gateway::call(visit, &format!("/v1/receipts/export?{}", query(visit)), None).await?;
    let (name, body) = ("receipts.csv".into(), Body::from_stream(gateway::chunks(file)));
    Ok(Reply::Other(Download { name, kind: "text/csv; charset=utf-8", body }.into_response()))
}

async fn list(visit: &Visit) -> Result<Markup> {
    let path = match visit.field("id") {
        "" => format!("/v1/receipts?{}", query(visit)),
        id if id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') => {
            format!("/v1/receipts/{id}")
        }
        _ => {
            return Err(Error::invalid(
                "Request ID",
                "must be the value of x-request-id, which starts with req_",
            ));
        }
    };
    let found = gateway::json(gateway::call(visit, &path, None).await?).await?;
    let receipts = found["data"].as_array().map_or(std::slice::from_ref(&found), Vec::as_slice);
    let keys = visit
        .call
        .models()
        .list_keys(rowen_api::v1::ListKeysRequest { all: true, ..Default::default() })
        .await;
    let keys = keys.map(|keys| keys.into_inner().keys).unwrap_or_default();
    let row = |receipt: &Value| {
        let key = keys.iter().find(|key| receipt["key"] == key.id);
        let key = key.map_or(receipt["key"].to_string(), |key| key.name.clone());
        let text = |name: &str| receipt[name].as_str().unwrap_or_default();
        html! {
            td { @match rowen_spec::moment(text("time")) { Ok(at) => (exact_time(at.unix_ms)), Err(_) => (text("time")) } div.muted.small { (text("id")) } } td { (text("model")) } td { (key) }
            td { (badge(&text("outcome").replace('_', " "))) }
            @for count in ["input_tokens", "cached_tokens", "output_tokens", "latency_ms"] { td.number { (receipt[count].to_string()) } }
            td.number { "$" (text("cost")) }
        }
    };
    let headings = [
        "Request",
        "Model",
        "Key",
        "Outcome",
        ">Input",
        ">Cached",
        ">Output",
        ">Latency, ms",
        ">Cost",
    ];
    Ok(html! {
        section #receipts .card {
            (table("Receipts", &headings, receipts.iter().map(row), "There are no billed requests in this month."))
            @if let Some(next) = found["next"].as_str() { p { button form="find" name="after" value=(next) { "Older requests" } } }
        }
    })
}
