//! The price book, and the forms that add prices to it.

use maud::html;
use rowen_api::v1::{self, guarded_request::Kind};
use rowen_spec::duration_text;
use rowen_spec::requests::{PriceRequest, TokenPriceRequest};
use rowen_views::words;

use super::quote::kind;
use crate::{
    form::{Field, Form, review},
    visit::{Page, Reply, Result, Visit, url},
    widgets::{badge, card, link_button, more, now_ms, table, time},
};

const SHOWN: usize = 100;

pub(super) async fn list(visit: &Visit) -> Result<Page> {
    let book = book(visit).await?;
    let from = |state: &str, unix_ms| {
        if state == "coming" {
            time(unix_ms)
        } else {
            html! { "Now" }
        }
    };
    let change = |target: String| html! { td { @if visit.may("operate") { a.button href=(target) { "Change" } } } };
    let gpus = book.prices.iter().take(SHOWN).map(|price| html! {
        td { (words::priced_gpus(price)) } td { (kind(&price.kind, price.notice_ms)) } td.number { (words::money(price.gpu_hour_micros)) }
        td { (hours(price).as_deref().unwrap_or("All day")) } td { (discounts(price).join(", ")) }
        td { (from(&price.state, price.from_unix_ms)) } (change(gpu_form_url(price)))
    });
    let models = book.token_prices.iter().take(SHOWN).map(|price| html! {
        td { (price.model) @if price.is_withdrawn { " " (badge("withdrawn")) } }
        @for micros in [price.input_micros, price.cached_micros, price.output_micros] { td.number { @if !price.is_withdrawn { (words::money(micros)) } } }
        td.number { (percent(price.flex_discount_basis_points)) }
        td { (from(&price.state, price.from_unix_ms)) } (change(model_form_url(&price.model, Some(price))))
    });
    let body = html! {
        div.heading {
            h1 { "Prices" }
            @if visit.may("operate") { div.actions { (link_button("New GPU price", &["prices", "gpu"])) (link_button("New model price", &["prices", "model"])) } }
        }
        (card("gpu-prices", "Leases", html! {
            (table("GPU prices", &["GPU model", "Kind", ">Per GPU-hour", "Hours, in UTC", "Discounts", "From", "Action"], gpus, "No GPU has a price."))
            (more(SHOWN, book.prices.len(), "rowen price list"))
        }))
        (card("model-prices", "Models, per million tokens", html! {
            (table("Model prices", &["Model", ">Input", ">Cached input", ">Output", ">Batch discount", "From", "Action"], models, "No model has a price."))
            (more(SHOWN, book.token_prices.len(), "rowen price list"))
        }))
    };
    Ok(Page::live("Prices", body))
}

async fn book(visit: &Visit) -> Result<v1::ListPricesResponse> {
    Ok(visit.call.market().list_prices(v1::ListPricesRequest { all: false }).await?.into_inner())
}

fn token_amounts(price: &v1::TokenPrice) -> String {
    let [input, cached, output] =
        [price.input_micros, price.cached_micros, price.output_micros].map(words::money);
    format!(
        "{input} per million input, {cached} per million cached and {output} per million output tokens of {}, less {} for batch and flex",
        price.model,
        percent(price.flex_discount_basis_points)
    )
}

pub(super) fn percent(basis_points: u32) -> String {
    format!("{}%", f64::from(basis_points) / 100.0)
}

fn hours(price: &v1::Price) -> Option<String> {
    price.hours.map(|hours| format!("{}-{}", hours.from, hours.to))
}

fn discounts(price: &v1::Price) -> Vec<String> {
    price
        .discounts
        .iter()
        .map(|one| format!("{}={}", duration_text(one.term_ms), percent(one.basis_points)))
        .collect()
}

/// The start of a price that has not taken effect, so that changing it does not make it immediate.
fn start(state: &str, unix_ms: u64) -> String {
    if state == "coming" { words::utc(unix_ms) } else { String::new() }
}

fn gpu_form_url(price: &v1::Price) -> String {
    url(
        &["prices", "gpu"],
        &[
            ("gpu_model", &price.gpu_model),
            ("kind", &price.kind),
            ("site", &price.site),
            ("per-gpu-hour", &words::dollars(price.gpu_hour_micros)),
            (
                "notice",
                &if price.kind == "spot" { duration_text(price.notice_ms) } else { String::new() },
            ),
            ("hours", &hours(price).unwrap_or_default()),
            ("discount", &discounts(price).join("\n")),
            ("from", &start(&price.state, price.from_unix_ms)),
        ],
    )
}

pub(super) fn model_form_url(model: &str, price: Option<&v1::TokenPrice>) -> String {
    let Some(price) = price.filter(|price| !price.is_withdrawn) else {
        return url(&["prices", "model"], &[("model", model)]);
    };
    let cached =
        (price.cached_micros != price.input_micros).then(|| words::dollars(price.cached_micros));
    url(
        &["prices", "model"],
        &[
            ("model", model),
            ("input", &words::dollars(price.input_micros)),
            ("cached", &cached.unwrap_or_default()),
            ("output", &words::dollars(price.output_micros)),
            ("flex-discount", &percent(price.flex_discount_basis_points)),
            ("from", &start(&price.state, price.from_unix_ms)),
        ],
    )
}

/// A time in the past means now. A later one stays as it was typed, because `+7d` moves between two previews.
fn starting(visit: &Visit, unix_ms: u64) -> String {
    format!("starting {}", if unix_ms > now_ms() { visit.field("from") } else { "now" })
}

pub(super) async fn of_gpus(visit: &Visit) -> Result<Reply> {
    let fields = vec![
        Field::line("GPU model", "gpu_model", "Such as H100"),
        Field::choice("Kind", "kind", &["on-demand", "spot", "reserved"]),
        Field::line("Dollars per GPU-hour", "per-gpu-hour", "0 stops the sale"),
        Field::line("Site", "site", "All sites"),
        Field::line("Notice for spot", "notice", "2m"),
        Field::line("Hours, in UTC", "hours", "All day, or such as 22-6"),
        Field::line("From, in UTC", "from", "Now, or such as +7d"),
        Field::lines("Discounts, one on each line", "discount", "Such as 30d=10%"),
        Field::checkbox("Invalidate earlier quotes", "void-quotes"),
    ];
    let form =
        Form::new("GPU price", &["prices"], fields).intro("Existing leases keep their prices.");
    form.run(
        visit,
        Box::pin(async {
            let request =
                form.request::<PriceRequest>(visit)?.message(visit.call.request.clone())?;
            let price = request.price.clone().unwrap_or_default();
            let product = format!("{} ({})", price.gpu_model, kind(&price.kind, price.notice_ms));
            let mut effects = vec![match price.gpu_hour_micros {
                0 => format!("stop selling {product}, {}", starting(visit, price.from_unix_ms)),
                micros => format!(
                    "sell {product} for {} per GPU-hour, {}",
                    words::money(micros),
                    starting(visit, price.from_unix_ms)
                ),
            }];
            let (hours, discounts) = (visit.field("hours"), visit.field("discount"));
            if !hours.is_empty() {
                effects.push(format!(
                    "apply to the hours {hours} UTC, and keep the prices for other hours"
                ));
            }
            if price.gpu_hour_micros > 0 {
                effects.push(match discounts {
                    "" => "give no discount".to_owned(),
                    _ => format!(
                        "give the discounts {}",
                        discounts.lines().collect::<Vec<_>>().join(", ")
                    ),
                });
            }
            // Someone else may have changed the price since the form was opened.
            let product_of = |it: &v1::Price| {
                (it.gpu_model.clone(), it.kind.clone(), it.site.clone(), it.notice_ms, it.hours)
            };
            let mut old = book(visit).await?.prices;
            old.retain(|old| old.state != "coming" && product_of(old) == product_of(&price));
            effects.extend(old.iter().map(|old| {
                let terms =
                    [vec![words::money(old.gpu_hour_micros)], self::discounts(old)].concat();
                format!("replace the current price of {}", terms.join(", "))
            }));
            effects.extend(request.void_quotes.then(|| "invalidate its earlier quotes".to_owned()));
            review(visit, Kind::SetPrice(request.clone()), effects).await?;
            visit.call.market().set_price(request).await?;
            form.done(&[])
        }),
    )
    .await
}

pub(super) async fn of_model(visit: &Visit) -> Result<Reply> {
    let fields = vec![
        Field::line("Model", "model", ""),
        Field::line("Input", "input", "Such as 0.60"),
        Field::line("Output", "output", "Such as 2.40"),
        Field::line("Cached input", "cached", "The input price"),
        Field::line("Batch and flex discount", "flex-discount", "50%"),
        Field::line("From, in UTC", "from", "Now, or such as +7d"),
        Field::checkbox("Stop selling the model", "withdraw"),
    ];
    let form = Form::new("Model price", &["prices"], fields)
        .intro("Prices are in dollars per million tokens.");
    form.run(
        visit,
        Box::pin(async {
            // The form may still contain the prices of a model that is withdrawn.
            let is_used = |name: &str| {
                visit.field("withdraw").is_empty() || ["withdraw", "from"].contains(&name)
            };
            let request = rowen_spec::requests::from_form::<TokenPriceRequest>(&|name| {
                if is_used(name) { form.change(visit, name) } else { String::new() }
            });
            let price = request?.price(visit.field("model"))?;
            let mut effects = vec![match price.is_withdrawn {
                true => format!(
                    "reject all requests for {}, {}",
                    price.model,
                    starting(visit, price.from_unix_ms)
                ),
                false => format!(
                    "bill all keys {}, {}",
                    token_amounts(&price),
                    starting(visit, price.from_unix_ms)
                ),
            }];
            // Someone else may have changed the price since the form was opened.
            let mut old = book(visit).await?.token_prices;
            old.retain(|old| {
                old.model == price.model && old.state != "coming" && !old.is_withdrawn
            });
            effects.extend(
                old.iter()
                    .map(|old| format!("replace the current price of {}", token_amounts(old))),
            );
            let request = v1::SetTokenPriceRequest {
                request: visit.call.request.clone(),
                price: Some(price),
            };
            review(visit, Kind::SetTokenPrice(request.clone()), effects).await?;
            visit.call.models().set_token_price(request).await?;
            form.done(&[])
        }),
    )
    .await
}
