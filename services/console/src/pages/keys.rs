//! API keys: their list, their use, and their forms.

use maud::{Markup, html};
use rowen_api::v1::{self, guarded_request::Kind};
use rowen_rest::Error;
use rowen_spec::requests::{KeySettingsRequest, NewKeyRequest};
use rowen_views::words;

use super::model::{catalog, curl};
use crate::{
    draw::plots,
    form::{Field, Form, review},
    visit::{Page, Reply, Result, Visit, url},
    widgets::{
        action, badge, card, copyable, facts, hidden, link_button, money, more, name_filter,
        number, table, time,
    },
};

const SHOWN: usize = 50;

pub(super) async fn section(visit: &Visit, curl: String) -> Result<Markup> {
    let request = v1::ListKeysRequest { all: true, ..Default::default() };
    let mut keys = visit.call.models().list_keys(request).await?.into_inner().keys;
    // With these revoked keys, the amounts add up to the month's charges for tokens.
    keys.retain(|key| key.state != "revoked" || key.spent_month_micros > 0);
    let is_long = keys.len() > SHOWN;
    keys.retain(|key| {
        [&key.name, &words::key_owner(key), &key.hint]
            .iter()
            .any(|text| text.contains(visit.field("q")))
    });
    let row = |key: &v1::ApiKey| {
        let used = key.used.unwrap_or_default();
        html! {
            td { a href=(url(&["keys", &key.id.to_string()], &[])) { (key.name) } span.muted { " …" (key.hint) } }
            td { (words::key_owner(key)) }
            td { (badge(&key.state)) }
            td.number { (number(used.requests)) }
            td.number { (number(used.input_tokens + used.cached_tokens + used.output_tokens)) }
            td.number { (money(key.spent_month_micros)) } td { (budget(key)) }
            td { (key.last_used_unix_ms.map(time).unwrap_or_default()) }
            td { div.actions { (actions(visit, key)) } }
        }
    };
    let headings = [
        "Key",
        "Buyer",
        "State",
        ">Requests",
        ">Tokens",
        ">This month",
        "Budget",
        "Last used",
        "Action",
    ];
    Ok(html! {
        section.card {
            div.heading { h2 { "API keys" } @if visit.may("buy") { (link_button("New key", &["new-key"])) } }
            @if is_long { (name_filter(visit.field("q"))) }
            div #keys data-live {
                (table("API keys", &headings, keys.iter().rev().take(SHOWN).map(row), "There are no keys. A key lets a program call the models."))
                (more(SHOWN, keys.len(), "rowen key list"))
            }
            (copyable(&curl))
            @if curl.contains("$OPENAI_BASE_URL") { p.muted { "Set OPENAI_BASE_URL to the gateway's address, followed by /v1. The operator can tell you the address." } }
        }
    })
}

fn may_change(visit: &Visit, key: &v1::ApiKey) -> bool {
    let is_own = key.member.is_empty() || key.member == visit.who.user;
    visit.may("buy")
        && key.state != "revoked"
        && (is_own || visit.may("manage-members") || visit.may("operate"))
}

fn actions(visit: &Visit, key: &v1::ApiKey) -> Markup {
    let id = key.id.to_string();
    html! {
        @if key.state == "suspended" {
            @if visit.may("operate") { (action("Confirm", &["keys", &id, "confirm"], None)) }
            @else { span { "An operator must confirm this key after a restore." } }
        }
        @if may_change(visit, key) { (action("Revoke…", &["keys", &id, "revoke"], None)) }
    }
}

fn selector(id: &str) -> Result<v1::KeySelector> {
    Ok(v1::KeySelector {
        id: id.parse().map_err(|_| Error::invalid("key", "must be a key's ID"))?,
        ..Default::default()
    })
}

async fn fetch(visit: &Visit, id: &str) -> Result<v1::ApiKey> {
    Ok(visit
        .call
        .models()
        .get_key(v1::GetKeyRequest { key: Some(selector(id)?) })
        .await?
        .into_inner())
}

fn budget(key: &v1::ApiKey) -> Markup {
    let Some(budget) = &key.budget else { return html! { "None" } };
    let (spent, period) = if budget.period == "day" {
        (key.spent_today_micros, "today")
    } else {
        (key.spent_month_micros, "this month")
    };
    html! { (money(spent)) " of " (money(budget.amount_micros)) " " (period) }
}

pub(super) async fn show(visit: &Visit, id: &str) -> Result<Page> {
    let key = fetch(visit, id).await?;
    let days = visit
        .call
        .models()
        .get_key_usage(v1::GetKeyRequest { key: Some(selector(id)?) })
        .await?
        .into_inner()
        .days;
    let plot = |title: &str, value: fn(&v1::KeyDay) -> u64, unit| {
        let values: Vec<_> = days
            .iter()
            .map(|day| (words::time(day.unix_ms).strftime("%b %-d").to_string(), value(day)))
            .collect();
        html! { div { h3 { (title) } (plots::columns(title, &values, unit)) } }
    };
    let (limits, limit) = (
        key.limits.unwrap_or_default(),
        |value: Option<u64>| html! { (value.map_or("No limit".into(), number)) },
    );
    let body = html! {
        div #state .heading data-live {
            h1 { "Key " (key.name) " " (badge(&key.state)) }
            @if may_change(visit, &key) {
                div.actions { (link_button("Edit", &["keys", id, "edit"])) (actions(visit, &key)) }
            }
        }
        (card("about", "Summary", facts(&[
            ("Spent this month", html! { (money(key.spent_month_micros)) }),
            ("Budget", budget(&key)),
            ("Expires", key.expires_unix_ms.map(time).unwrap_or(html! { "Never" })),
            ("Models", html! { @if key.models.is_empty() { "All" } (key.models.join(", ")) }),
            ("Sites", html! { (key.sites.join(", ")) }),
            ("Requests per minute", limit(limits.requests_per_minute)),
            ("Tokens per minute", limit(limits.tokens_per_minute)),
            (if key.team.is_empty() { "Buyer" } else { "Owner" }, html! { (words::key_owner(&key)) }),
            ("Member", html! { (key.member) }),
            ("Options", html! { (words::key_options(&key)) }),
            ("Secret", html! { "…" (key.hint) }),
        ])))
        (card("usage", "Use on each day, in UTC", html! {
            @if days.iter().all(|day| day.requests + day.tokens == 0) { p.empty { "No use was recorded in the last 31 days." } } @else {
                div.columns {
                    (plot("Cost", |day| day.amount_micros, money)) (plot("Tokens", |day| day.tokens, number)) (plot("Requests", |day| day.requests, number))
                }
            }
        }))
    };
    Ok(Page::live(format!("Key {}", key.name), body))
}

fn fields(key: &v1::ApiKey) -> Vec<Field> {
    let budget = key
        .budget
        .as_ref()
        .map(|budget| format!("{}/{}", words::dollars(budget.amount_micros), budget.period));
    let limits = key.limits.unwrap_or_default();
    vec![
        Field::line("Budget, in dollars", "budget", "None, or such as 50/day or 900/month")
            .editing(budget, "none"),
        Field::line("Expires", "expires", "Never, or such as 30d")
            .editing(key.expires_unix_ms.map(words::utc), "none"),
        Field::line("Models", "model", "All").editing(Some(key.models.join(", ")), "none"),
        Field::line("Sites", "site", "All").editing(Some(key.sites.join(", ")), "none"),
        Field::line("Requests per minute", "rpm", "No limit")
            .editing(limits.requests_per_minute, "none"),
        Field::line("Tokens per minute", "tpm", "No limit, or such as 100k")
            .editing(limits.tokens_per_minute, "none"),
        Field::switch(
            "Inference only, without files and batches",
            "inference-only",
            key.inference_only,
        ),
        Field::switch("Reject requests instead of waiting for capacity", "no-wait", key.no_wait),
    ]
}

pub(super) async fn create(visit: &Visit) -> Result<Reply> {
    let buyer = visit.who.tenant.is_empty().then(|| Field::line("Buyer", "tenant", ""));
    let fields = [Field::line("Key name", "name", "")]
        .into_iter()
        .chain(buyer)
        .chain(fields(&v1::ApiKey::default()));
    let form = Form::new("New API key", &["models"], fields.collect()).button("Create a key");
    form.run(visit, Box::pin(async {
        // The secret is shown only once, so nothing may fail after the key exists.
        let (mut models, traffic) = catalog(visit).await?;
        let request = form.request::<NewKeyRequest>(visit)?.message(visit.call.request.clone())?;
        let v1::CreatedKey { key, secret, warnings } = visit.call.models().create_key(request).await?.into_inner();
        let key = key.unwrap_or_default();
        models.retain_mut(|model| {
            let name = key.models.iter().find(|name| **name == model.name || model.aliases.contains(name));
            name.inspect(|name| model.name.clone_from(name)).is_some() || key.models.is_empty()
        });
        let body = html! {
            h1 { "Key " (key.name) }
            section.card {
                @for warning in &warnings { p.notice { (crate::widgets::sentence(warning)) } }
                p.notice { "Copy the key now. It is not shown again." @if let Some(unix_ms) = key.expires_unix_ms { " It expires on " (time(unix_ms)) "." } }
                (copyable(&secret)) (hidden("key", &secret))
                h2 { "Try it" }
                (copyable(&curl(&models, &traffic, Some(&secret))))
                div.actions { a.button.primary href="/console/playground" { "Open the playground" } (link_button("Back", &["models"])) }
            }
        };
        Ok(Page::new("New key", body).into())
    })).await
}

pub(super) async fn edit(visit: &Visit, id: &str) -> Result<Reply> {
    let key = fetch(visit, id).await?;
    let form = Form::new(format!("Key {}", key.name), &["keys", id], fields(&key)).button("Save");
    form.run(
        visit,
        Box::pin(async {
            let settings = Some(form.request::<KeySettingsRequest>(visit)?.settings()?);
            visit
                .call
                .models()
                .set_key(v1::SetKeyRequest {
                    request: visit.call.request.clone(),
                    key: Some(selector(id)?),
                    settings,
                })
                .await?;
            form.done(&[])
        }),
    )
    .await
}

pub(super) async fn revoke(visit: &Visit, id: &str) -> Result<Reply> {
    let form = Form::new("Revoke an API key", &["models"], Vec::new()).button("Revoke");
    let apply = async {
        let request =
            v1::RevokeKeyRequest { request: visit.call.request.clone(), key: Some(selector(id)?) };
        review(visit, Kind::RevokeKey(request.clone()), Vec::new()).await?;
        visit.call.models().revoke_key(request).await?;
        form.done(&[])
    };
    form.run(visit, Box::pin(apply)).await
}

pub(super) async fn reactivate(visit: &Visit, id: &str) -> Result<Reply> {
    visit
        .call
        .models()
        .confirm_keys(v1::ConfirmKeysRequest {
            request: visit.call.request.clone(),
            keys: vec![selector(id)?],
            all: false,
        })
        .await?;
    Ok(Reply::redirect("/console/models"))
}
