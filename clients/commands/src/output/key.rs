//! Formats API keys. It never receives a key's secret.

use rowen_api::v1::ApiKey;
use rowen_terminal::Printable;

use super::market::money;
use super::model::rates;
use super::style::Style;
use super::table::{Tint, columns, number, page, state, with_state, word};
use super::words;
use crate::moment;

/// The note that accompanies a new key's secret.
pub(crate) fn created(key: &ApiKey) -> Printable {
    let until = key.expires_unix_ms.map(|at| format!(", valid until {}", moment::both(at)));
    Printable::lines([
        format!(
            "Created key {} (ID {}) for {}{}. Its secret is shown only once.",
            key.name,
            key.id,
            words::key_owner(key),
            until.unwrap_or_default()
        ),
        format!(
            "Models: {}. Sites: {}. Rate limits: {}. Budget: {}.",
            models(key),
            names(&key.sites),
            limits(key),
            budget(key).as_deref().unwrap_or("none")
        ),
        "Set OPENAI_API_KEY to the secret and OPENAI_BASE_URL to the gateway's URL followed by /v1,"
            .to_owned(),
        "or set ANTHROPIC_API_KEY to the secret and ANTHROPIC_BASE_URL to the gateway's URL.".to_owned(),
    ])
}

fn limits(key: &ApiKey) -> String {
    match (rates(key.limits), key.team.as_str()) {
        (own, "") if own.is_empty() => "none".to_owned(),
        (own, "") => own,
        (own, team) if own.is_empty() => format!("those of team {team} and its parents"),
        (own, team) => format!("{own}, and those of team {team} and its parents"),
    }
}

fn models(key: &ApiKey) -> String {
    match key.models.is_empty() && !key.team.is_empty() {
        true => format!("those of team {}", key.team),
        false => names(&key.models),
    }
}

fn budget(key: &ApiKey) -> Option<String> {
    key.budget.as_ref().map(|budget| format!("{}/{}", money(budget.amount_micros), budget.period))
}

fn names(names: &[String]) -> String {
    if names.is_empty() { "all".to_owned() } else { names.join(",") }
}

fn time(unix_ms: Option<u64>) -> String {
    unix_ms.map_or("never".to_owned(), moment::both)
}

/// `key list`.
pub(crate) fn list(keys: &[ApiKey], Style { wide, colour }: Style) -> Printable {
    if keys.is_empty() {
        return "No API keys: create one with `rowen key create NAME`.".into();
    }
    let mut header =
        vec!["ID", "NAME", "TENANT", "STATE", "SECRET", "RPM", "TPM", "BUDGET", "TODAY", "MONTH"];
    if keys.iter().any(|key| !key.team.is_empty()) {
        header[2] = "OWNER";
    }
    if wide {
        header.extend(["MODELS", "SITES", "EXPIRES", "LAST USED", "MEMBER"]);
    }
    let row = |key: &ApiKey| {
        let limits = key.limits.unwrap_or_default();
        let limit = |limit: Option<u64>| number(limit.map_or("-".to_owned(), |n| n.to_string()));
        let mut row = vec![
            number(key.id),
            word(&key.name),
            word(words::key_owner(key)),
            state(&key.state),
            word(format!("…{}", key.hint)),
            limit(limits.requests_per_minute),
            limit(limits.tokens_per_minute),
            number(budget(key).as_deref().unwrap_or("-")),
            number(money(key.spent_today_micros)),
            number(money(key.spent_month_micros)),
        ];
        if wide {
            let times = [key.expires_unix_ms, key.last_used_unix_ms].map(time);
            row.extend([names(&key.models), names(&key.sites)].into_iter().chain(times).map(word));
            row.push(word(if key.member.is_empty() { "-" } else { &key.member }));
        }
        row
    };
    columns(&header, keys.iter().map(row).collect(), colour)
}

/// `key show`.
pub(crate) fn show(key: &ApiKey, colour: bool) -> Printable {
    let used = key.used.unwrap_or_default();
    let reason = match key.state.as_str() {
        "suspended" => {
            format!("the cluster was restored; an operator can run `rowen key confirm {}`", key.id)
        }
        _ => String::new(),
    };
    let (today, month) = (money(key.spent_today_micros), money(key.spent_month_micros));
    let pairs = [
        ("Reason", reason),
        ("ID", key.id.to_string()),
        ("Tenant", key.tenant.clone()),
        ("Team", key.team.clone()),
        ("Member", key.member.clone()),
        ("Secret", format!("…{}", key.hint)),
        ("Models", models(key)),
        ("Sites", names(&key.sites)),
        ("Options", words::key_options(key)),
        ("Limits", limits(key)),
        ("Budget", budget(key).unwrap_or_else(|| "none".to_owned())),
        ("Spent", format!("{today} today, {month} this month (UTC)")),
        (
            "Used",
            format!(
                "{}; {} input, {} cached and {} output tokens",
                words::count(used.requests, "request"),
                used.input_tokens,
                used.cached_tokens,
                used.output_tokens
            ),
        ),
        ("Created", moment::both(key.created_unix_ms)),
        ("Expires", time(key.expires_unix_ms)),
        ("Ends without a login", key.ends_unix_ms.map(moment::both).unwrap_or_default()),
        ("Last used", time(key.last_used_unix_ms)),
    ];
    let pairs = with_state(Tint::of_state(&key.state).paint(&key.state, colour), pairs);
    page(&format!("Key {}", key.name), &pairs, colour)
}
