//! A chat with a hosted model, which streams from a gateway and is billed to the caller's API key.

use axum::{body::Body, response::IntoResponse as _};
use maud::html;
use rowen_api::v1;
use rowen_spec::requests::{NewKeyRequest, from_form};
use serde_json::{Value, json};

use super::model::catalog;
use crate::{
    gateway,
    visit::{Page, Reply, Result, Visit, random_hex},
    widgets::{action, copyable, link_button, select},
};

const DEFAULT_MAX_TOKENS: u32 = 256;

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    Ok(page(visit, catalog(visit).await?, ""))
}

fn page(
    visit: &Visit,
    (mut models, traffic): (Vec<v1::HostedModel>, v1::Traffic),
    secret: &str,
) -> Page {
    models.retain(|model| model.price.is_some());
    models.sort_by_key(|model| model.state != "ready");
    let names = models.iter().flat_map(|model| std::iter::once(&model.name).chain(&model.aliases));
    let options: Vec<(&str, &str)> = names.map(|name| (&**name, &**name)).collect();
    let body = html! {
        div.heading {
            h1 { "Playground" }
            div.actions {
                @if !visit.who.tenant.is_empty() && secret.is_empty() { (action("Create a $1 trial key", &["playground", "key"], None)) }
                (link_button("New key", &["new-key"]))
            }
        }
        @if !secret.is_empty() { details #trial .card { summary { "Show the trial key, which is not shown again" } (copyable(secret)) } }
        @if models.is_empty() { section.card { p.empty { "No model is for sale." } } } @else {
            form #chat .card.stack method="post" action="/console/playground" data-gateway=[traffic.gateway_urls.first()] {
                div.grid {
                    (select("Model", "model", visit.field("model"), &options)) (gateway::key_field(secret))
                    label { "Maximum output tokens" input name="max_tokens" inputmode="numeric" pattern="[0-9]*" placeholder=(DEFAULT_MAX_TOKENS); }
                    label { "Temperature" input type="number" name="temperature" min="0" max="2" step="any" placeholder="The model's default"; }
                }
                label { "System prompt" textarea name="system" rows="2" placeholder="None" {} }
                div #turns role="log" aria-label="Conversation" {}
                label { "Message" textarea name="prompt" rows="3" placeholder="Ctrl+Enter sends" required {} }
                div.actions {
                    button.primary disabled { "Send" } button #stop type="button" disabled { "Stop" } button #clear type="button" { "New conversation" }
                    span #status .muted role="status" { noscript { "The playground needs JavaScript." } }
                }
                p.muted { "Each message sends the whole conversation, and is billed to the key at the model's " a href="/console/prices" { "prices" } "." }
                details #code {
                    summary { "Show the request as code" }
                    @for name in ["curl", "Python"] { h2 { (name) } (copyable("")) }
                }
            }
        }
    };
    Page::new("Playground", body)
}

pub(super) async fn create_trial_key(visit: &Visit) -> Result<Reply> {
    let (models, name) = (catalog(visit).await?, format!("trial-{}", random_hex::<3>()?));
    let settings = [("name", &*name), ("budget", "1/day"), ("expires", "1d")];
    let field = |name: &str| settings.iter().filter(|one| one.0 == name).map(|one| one.1).collect();
    let request = from_form::<NewKeyRequest>(&field)?.message(visit.call.request.clone())?;
    let secret = visit.call.models().create_key(request).await?.into_inner().secret;
    Ok(page(visit, models, &secret).into())
}

/// Relays the gateway's events. If the browser leaves, the request ends, and so does its billing.
pub(super) async fn send(visit: &Visit) -> Result<Reply> {
    let mut body = json!({
        "model": visit.field("model"),
        "messages": visit.parsed("messages", |text| serde_json::from_str::<Value>(text))?,
        "max_tokens": visit.count("max_tokens")?.unwrap_or(DEFAULT_MAX_TOKENS),
        "stream": true,
        "stream_options": { "include_usage": true },
    });
    if let Some(temperature) = visit.parsed("temperature", str::parse::<f64>)? {
        body["temperature"] = temperature.into();
    }
    let events = Body::from_stream(gateway::chunks(
        gateway::post(visit, "/v1/chat/completions", &body).await?,
    ));
    Ok(Reply::Other(
        ([("content-type", "text/event-stream"), ("x-accel-buffering", "no")], events)
            .into_response(),
    ))
}
