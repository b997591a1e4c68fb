//! The lists of hosted models, fillers and API keys.

use maud::{Markup, html};
use rowen_api::v1;
use rowen_views::words;

use super::model::{catalog, curl};
use crate::{
    draw::charts,
    visit::{Page, Result, Visit, url},
    widgets::{badge, card, link_button, more, number, prose, table},
};

const SHOWN: usize = 50;

pub(super) async fn show(visit: &Visit) -> Result<Page> {
    let mut body = html! {
        div.heading {
            h1 { "Models" }
            div.actions {
                @if visit.may("operate") { (link_button("Set an alias", &["models", "alias"])) }
                @if visit.may("read-market") { (link_button("Batches", &["batches"])) }
                @if visit.may("buy") { (link_button("Requests", &["requests"])) a.button.primary href="/console/playground" { "Playground" } }
            }
        }
    }.into_string();
    let mut keys = Markup::default();
    if visit.may("read-market") {
        if !visit.who.tenant.is_empty() {
            let own = super::buyers::fetch(visit, &visit.who.tenant)
                .await
                .into_iter()
                .collect::<Vec<_>>();
            body += &super::buyers::low_credit(&own).0;
        }
        let (models, traffic) = catalog(visit).await?;
        body += &card("models", "Hosted models", hosted(visit, &models, &traffic)).0;
        keys = super::keys::section(visit, curl(&models, &traffic, None)).await?;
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

fn hosted(visit: &Visit, models: &[v1::HostedModel], traffic: &v1::Traffic) -> Markup {
    let has_traffic = visit.who.tenant.is_empty();
    let row = |model: &v1::HostedModel| {
        let seen =
            traffic.models.iter().find(|one| one.model == model.name).cloned().unwrap_or_default();
        let requests: u64 = seen.requests.iter().sum();
        html! {
            td { a href=(url(&["model"], &[("name", &model.name)])) { (model.name) } @if !model.aliases.is_empty() { div.muted.small { "Also " (model.aliases.join(", ")) } } }
            td { (badge(&model.state)) }
            td { @if let Some(price) = &model.price { (words::money(price.input_micros)) " in, " (words::money(price.output_micros)) " out" } }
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
        let count = |state: &str| filler.instance_counts.get(state).copied().unwrap_or(0);
        let (name, most) =
            filler.spec.as_ref().map_or(("", 0), |spec| (&spec.name, spec.max_instances));
        html! {
            td { a href=(url(&["fillers", name], &[])) { (name) } }
            td { (badge(&filler.state)) }
            td { (count("ready")) " ready, " (count("pending") + count("warming")) " starting, " (count("draining")) " stopping" }
            td.number { (filler.wanted_instances.unwrap_or(most)) }
            td { (super::filler::rollout(filler)) }
            td.number { (number(filler.evictions)) }
            td.wrap { (prose(&words::shortened(&filler.reason, 240))) }
        }
    };
    let headings = ["Filler", "State", "Instances", ">Wanted", "Rollout", ">Preemptions", "Note"];
    let empty = html! { "No filler uses the idle GPUs. Deploy one with " code { "rowen filler deploy FILE" } "." };
    html! { (table("Fillers", &headings, all.iter().take(SHOWN).map(row), empty)) (more(SHOWN, all.len(), "rowen filler list"))
    @if !all.is_empty() { p.muted { "Warm instances can stay ready beyond the wanted number, until other work needs their GPUs." } } }
}
