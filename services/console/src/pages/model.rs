//! One hosted model: its prices, its traffic, and how to call it.

use maud::{Markup, html};
use rowen_api::v1;
use rowen_views::words;
use tonic::Status;

use super::prices;
use crate::{
    draw::plots,
    visit::{Page, Result, Visit, url},
    widgets::{badge, card, copyable, facts, figure, now_ms, number, quoted},
};

pub(super) async fn catalog(visit: &Visit) -> Result<(Vec<v1::HostedModel>, v1::Traffic)> {
    let mut models =
        visit.call.models().list_models(v1::ListModelsRequest {}).await?.into_inner().models;
    // A price for an alias has no effect, so it is no model of its own.
    let aliases = Vec::from_iter(
        models.iter().filter(|model| model.price.is_some()).flat_map(|model| model.aliases.clone()),
    );
    models.retain(|model| !aliases.contains(&model.name) || !model.fillers.is_empty());
    let traffic = visit.call.console().get_traffic(v1::GetTrafficRequest::default()).await?;
    Ok((models, traffic.into_inner()))
}

/// A command that calls the first model. Without a `secret`, it reads the key from the environment.
pub(super) fn curl(
    models: &[v1::HostedModel],
    traffic: &v1::Traffic,
    secret: Option<&str>,
) -> String {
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

/// The name is a parameter, because it can contain slashes.
pub(super) async fn show(visit: &Visit) -> Result<Page> {
    let ((mut models, traffic), name) = (catalog(visit).await?, visit.field("name"));
    let is_listed = models.iter().any(|model| model.name == name);
    models.retain(|model| {
        if is_listed { model.name == name } else { model.aliases.iter().any(|alias| alias == name) }
    });
    let model =
        models.first().ok_or_else(|| Status::not_found(format!("there is no model {name}")))?;
    let name = model.name.as_str();
    let body = html! {
        div #state .heading data-live {
            h1 { "Model " (name) " " (badge(&model.state)) }
            div.actions {
                @if visit.may("operate") { a.button href=(prices::model_form_url(name, model.price.as_ref())) { "Set the price" } }
                @if visit.may("buy") && model.price.is_some() { a.button.primary href=(url(&["playground"], &[("model", name)])) { "Try it" } }
            }
        }
        (card("about", "Summary", about(visit, model)))
        @if visit.who.tenant.is_empty() { (card("traffic", "Traffic in the last hour", requests(traffic.models.iter().find(|one| one.model == name)))) }
        section.card { h2 { "Call it" } (copyable(&curl(&models, &traffic, None))) }
    };
    Ok(Page::live(format!("Model {name}"), body))
}

fn about(visit: &Visit, model: &v1::HostedModel) -> Markup {
    let price = |part: fn(&v1::TokenPrice) -> String| html! { (model.price.as_ref().map(part).unwrap_or_default()) };
    let (ration, count) = (
        model.ration.unwrap_or_default(),
        |value: Option<u64>| html! { (value.map(number).unwrap_or_default()) },
    );
    facts(&[
        ("Per million input tokens", price(|price| words::money(price.input_micros))),
        ("Per million cached tokens", price(|price| words::money(price.cached_micros))),
        ("Per million output tokens", price(|price| words::money(price.output_micros))),
        (
            "Batch and flex discount",
            price(|price| prices::percent(price.flex_discount_basis_points)),
        ),
        ("Requests per minute and buyer", count(ration.requests_per_minute)),
        ("Tokens per minute and buyer", count(ration.tokens_per_minute)),
        ("Aliases", html! { (model.aliases.join(", ")) }),
        ("Sites", html! { (model.sites.join(", ")) }),
        ("Ready instances", count(model.ready_instances.map(u64::from))),
        (
            "Fillers",
            html! { @for name in &model.fillers { a href=[visit.may("read-cluster").then(|| url(&["fillers", name], &[]))] { (name) } " " } },
        ),
    ])
}

fn requests(seen: Option<&v1::ModelTraffic>) -> Markup {
    let Some(seen) = seen else {
        return html! { p.empty { "The current leader has seen no requests." } };
    };
    html! {
        (facts(&[
            ("Requests", figure(number(seen.requests.iter().sum::<u64>()))),
            ("Rejected", figure(number(seen.rejected))),
            ("Tokens", figure(number(seen.tokens))),
            ("Latency p50", figure(words::span(seen.median_ms))),
            ("Latency p95", figure(words::span(seen.p95_ms))),
        ]))
        h3 { "Requests per minute" } (plots::minutes("Requests per minute", &seen.requests, now_ms()))
    }
}
