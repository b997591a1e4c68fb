//! Hosted models with their traffic, the fillers that serve them, and API keys.

use maud::{Markup, html};
use rowen_api::v1;
use rowen_views::words;

use crate::{
    draw::charts,
    visit::{Page, Reply, Result, Visit},
    widgets::{action, badge, card, copyable, input, money, more, number, quoted, table, time},
};

const SHOWN: usize = 50;

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    let mut body = html! { h1 { "Models" } }.into_string();
    let mut keys = Markup::default();
    if visit.may("read-market") {
        let (models, traffic) = catalog(visit).await?;
        body += &card("models", "Hosted models", hosted(visit, &models, &traffic)).0;
        keys = key_section(visit, curl(&models, &traffic, None)).await?;
    }
    if visit.may("read-cluster") {
        let all = visit
            .call
            .fillers()
            .list_fillers(v1::ListFillersRequest { brief: true })
            .await?
            .into_inner()
            .fillers;
        body += &card("fillers", "Fillers", fillers(&all)).0;
    }
    Ok(Page::live("Models", maud::PreEscaped(body + &keys.0)))
}

async fn catalog(visit: &Visit) -> Result<(Vec<v1::HostedModel>, v1::Traffic)> {
    let models =
        visit.call.models().list_models(v1::ListModelsRequest {}).await?.into_inner().models;
    Ok((models, visit.call.console().get_traffic(v1::GetTrafficRequest {}).await?.into_inner()))
}

fn hosted(visit: &Visit, models: &[v1::HostedModel], traffic: &v1::Traffic) -> Markup {
    let has_traffic = visit.who.tenant.is_empty();
    let row = |model: &v1::HostedModel| {
        let seen =
            traffic.models.iter().find(|one| one.model == model.name).cloned().unwrap_or_default();
        let requests: u64 = seen.requests.iter().sum();
        html! {
            td { (model.name) }
            td { (badge(&model.state)) }
            td { @if let Some(price) = &model.price { (money(price.input_micros)) " in, " (money(price.output_micros)) " out" } }
            @if has_traffic {
                td.number { (model.ready_instances.unwrap_or(0)) }
                td.number { (charts::columns("Requests per minute", &seen.requests)) (number(requests)) }
                td.number { (number(seen.rejected)) }
                td.number { @if requests > 0 { (words::span(seen.median_ms)) " / " (words::span(seen.p95_ms)) } }
                td.number { (number(seen.tokens)) }
            }
        }
    };
    let headings = [
        "Model",
        "State",
        "Per million tokens",
        ">Instances",
        ">Requests",
        ">Rejected",
        ">Latency p50 / p95",
        ">Tokens",
    ];
    let empty = html! {
        "No model is for sale."
        @if has_traffic { " Deploy a filler that has a " code { "serve" } " section, and give its model a price." }
    };
    html! {
        (table("Hosted models", &headings[..if has_traffic { 8 } else { 3 }], models.iter().take(SHOWN).map(row), empty))
        (more(SHOWN, models.len(), "rowen model list"))
        @if has_traffic && !models.is_empty() {
            p.muted { "Traffic covers the last hour under the current leader. Latency is the time until a response begins." }
        }
    }
}

fn fillers(all: &[v1::Filler]) -> Markup {
    let row = |filler: &v1::Filler| {
        let count = |state: &str| {
            // A replica of an earlier release lists the instances instead of counting them.
            let listed = || filler.instances.iter().filter(|one| one.state == state).count();
            filler.instance_counts.get(state).map_or_else(listed, |count| *count as usize)
        };
        let (name, most) =
            filler.spec.as_ref().map_or(("", 0), |spec| (&spec.name, spec.max_instances));
        let rollout = match filler.stage.as_str() {
            _ if filler.rolled_back => "rolled back",
            "proven" => "complete",
            "canary" => "canary",
            _ => "in progress",
        };
        html! {
            td { (name) }
            td { (badge(&filler.state)) }
            td { (count("ready")) " ready, " (count("pending") + count("warming")) " starting, " (count("draining")) " stopping" }
            td.number { (filler.wanted_instances.unwrap_or(most)) }
            td { (rollout) }
            td.number { (number(filler.evictions)) }
            td.wrap { (words::shortened(&filler.reason, 240)) }
        }
    };
    let headings = ["Filler", "State", "Instances", ">Wanted", "Rollout", ">Preemptions", "Note"];
    let empty = html! { "No filler uses the idle GPUs. Deploy one with " code { "rowen filler deploy FILE" } "." };
    html! { (table("Fillers", &headings, all.iter().take(SHOWN).map(row), empty)) (more(SHOWN, all.len(), "rowen filler list")) }
}

/// A command that calls the first model. Without a `secret`, it reads the key from the environment.
fn curl(models: &[v1::HostedModel], traffic: &v1::Traffic, secret: Option<&str>) -> String {
    let model =
        models.iter().find(|model| model.price.is_some()).map_or("MODEL", |model| &model.name);
    let body =
        serde_json::json!({ "model": model, "messages": [{ "role": "user", "content": "Hello" }] });
    let url = traffic.gateway_urls.first().map(|url| quoted(&format!("{url}/v1/chat/completions")));
    format!(
        "curl {} \\\n  -H \"Authorization: Bearer {}\" -H 'Content-Type: application/json' \\\n  -d {}",
        url.as_deref().unwrap_or("\"$OPENAI_BASE_URL/chat/completions\""),
        secret.unwrap_or("$OPENAI_API_KEY"),
        quoted(&body.to_string()),
    )
}

async fn key_section(visit: &Visit, curl: String) -> Result<Markup> {
    let keys =
        visit.call.models().list_keys(v1::ListKeysRequest::default()).await?.into_inner().keys;
    let row = |key: &v1::ApiKey| {
        let used = key.used.unwrap_or_default();
        html! {
            td { (key.name) span.muted { " …" (key.hint) } }
            td { (key.tenant) }
            td { (badge(&key.state)) }
            td.number { (number(used.requests)) }
            td.number { (number(used.input_tokens + used.cached_tokens + used.output_tokens)) }
            td.number { (money(key.spent_month_micros)) }
            td { (key.last_used_unix_ms.map(time).unwrap_or_default()) }
            td { @if key.state == "suspended" && visit.may("operate") { (action("Confirm", &["keys", &key.id.to_string(), "confirm"], None)) }
                @if key.state == "suspended" && !visit.may("operate") { "An operator must confirm it after a restore. " }
                @if visit.may("buy") { (action("Revoke", &["keys", &key.id.to_string(), "revoke"], Some("Revoke this key?"))) } }
        }
    };
    let headings =
        ["Key", "Buyer", "State", ">Requests", ">Tokens", ">This month", "Last used", "Action"];
    Ok(html! {
        section.card {
            h2 { "API keys" }
            div #keys data-live {
                (table("API keys", &headings, keys.iter().rev().take(SHOWN).map(row), "There are no keys. A key lets a program call the models."))
                (more(SHOWN, keys.len(), "rowen key list"))
            }
            @if visit.may("buy") {
                form.fields method="post" action="/console/keys" {
                    (input("Key name", "name", "", "production"))
                    @if visit.who.tenant.is_empty() { (input("Buyer", "tenant", "", "")) }
                    button { "Create a key" }
                }
            }
            (copyable(&curl))
            @if curl.contains("$OPENAI_BASE_URL") { p.muted { "Set OPENAI_BASE_URL to the gateway's address, followed by /v1. The operator can tell you the address." } }
        }
    })
}

pub(super) async fn create_key(visit: &Visit) -> Result<Reply> {
    // The secret is shown only once, so nothing may fail after the key exists.
    let (models, traffic) = catalog(visit).await?;
    let request = v1::CreateKeyRequest {
        request: visit.call.request.clone(),
        tenant: visit.field("tenant").to_owned(),
        name: visit.field("name").to_owned(),
        settings: Some(v1::KeySettings::default()),
    };
    let secret = visit.call.models().create_key(request).await?.into_inner().secret;
    let body = html! {
        h1 { "Key " (visit.field("name")) }
        section.card {
            p.notice { "Copy the key now. It is not shown again." }
            (copyable(&secret))
            h2 { "Try it" }
            (copyable(&curl(&models, &traffic, Some(&secret))))
            p { a.button href="/console/models" { "Back" } }
        }
    };
    Ok(Page::new("New key", body).into())
}

pub(super) async fn revoke_key(visit: &Visit, id: &str) -> Result<Reply> {
    let id = id.parse().map_err(|error| rowen_rest::Error::invalid("key", error))?;
    let key = Some(v1::KeySelector { id, ..Default::default() });
    visit
        .call
        .models()
        .revoke_key(v1::RevokeKeyRequest { request: visit.call.request.clone(), key })
        .await?;
    Ok(Reply::redirect("/console/models"))
}

pub(super) async fn confirm_key(visit: &Visit, id: &str) -> Result<Reply> {
    let id = id.parse().map_err(|error| rowen_rest::Error::invalid("key", error))?;
    let keys = vec![v1::KeySelector { id, ..Default::default() }];
    visit
        .call
        .models()
        .confirm_keys(v1::ConfirmKeysRequest {
            request: visit.call.request.clone(),
            keys,
            all: false,
        })
        .await?;
    Ok(Reply::redirect("/console/models"))
}
