//! Warns about prices, aliases and reserved throughput that are valid, but probably not intended. It rejects nothing.

use rowen_state::commerce::hosting::TeamModels;
use rowen_state::{
    Cluster,
    commerce::market::{Price, TokenPrice, TokenRates},
    scheduler::fillers::Filler,
};
use rowen_views::words::{dollars, money, span};

/// A lower price per million tokens is more likely a price per token, of a model that costs less than $1,000 per million.
const LEAST_PLAUSIBLE_MICROS: u64 = 1_000;
/// A million tokens per second, which is far more than a typical instance serves.
const MAX_PLAUSIBLE_TOKENS_PER_MINUTE: u64 = 60_000_000;

/// The warnings for a new price.
pub(crate) fn warnings(view: &Cluster, price: &TokenPrice) -> Vec<String> {
    let market = view.commerce().market();
    let served: Vec<&str> = view
        .fillers()
        .values()
        .filter_map(Filler::serve)
        .map(|serve| serve.model.as_str())
        .collect();
    let priced = market.token_prices.keys().map(String::as_str);
    let priced: Vec<&str> =
        priced.filter(|model| market.token_price(model, view.now_ms()).is_some()).collect();
    let mut all = about_rates(&price.rates);
    all.extend(about_name(&price.model, &served, &priced));
    all
}

/// The warning for a reservation that its instances are unlikely to serve.
pub(crate) fn about_throughput(tokens_per_minute: u64, instances: u32) -> Option<String> {
    let each = tokens_per_minute / u64::from(instances.max(1));
    (each > MAX_PLAUSIBLE_TOKENS_PER_MINUTE).then(|| {
        format!("an instance is unlikely to serve {each} tokens per minute; lower --tpm, or raise --instances")
    })
}

fn about_rates(rates: &TokenRates) -> Vec<String> {
    let TokenRates { input_micros, cached_micros, output_micros } = *rates;
    let mut all = Vec::new();
    for (kind, micros) in [("input", input_micros), ("output", output_micros)] {
        if (1..LEAST_PLAUSIBLE_MICROS).contains(&micros) {
            all.push(format!(
                "the {kind} price {} looks like a price per token, but prices are per million tokens; \
                 if you meant {} dollars, set the price again",
                money(micros),
                dollars(micros * 1_000_000)
            ));
        }
    }
    if cached_micros > input_micros {
        all.push(format!(
            "cached tokens cost more ({}) than other input tokens ({}); the cached price is normally lower",
            money(cached_micros),
            money(input_micros)
        ));
    }
    all
}

/// Pricing a model before its filler exists is normal, so this needs another model with a similar name.
fn about_name(model: &str, served: &[&str], priced: &[&str]) -> Option<String> {
    if served.contains(&model) {
        return None;
    }
    let wanted = normalized(model);
    let similar = served
        .iter()
        .chain(priced)
        .find(|other| **other != model && normalized(other) == wanted)?;
    Some(format!(
        "no filler serves {model}, which is a different model from {similar}; did you mean {similar}?"
    ))
}

/// A name without its organization, punctuation and case.
fn normalized(model: &str) -> String {
    let name = model.rsplit('/').next().unwrap_or(model);
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// The warning about a setting for a name that is an alias.
pub(crate) fn about_hidden(view: &Cluster, name: &str) -> Option<String> {
    let model = view.commerce().market().aliases.get(name)?;
    Some(format!("{name} is an alias, so its requests ignore this setting; set it for {model}"))
}

/// The warnings for a new price of GPUs.
pub(crate) fn about_gpus(view: &Cluster, new: &Price) -> Vec<String> {
    // The start of today is no mistake.
    let is_past = (1..view.now_ms().saturating_sub(86_400_000)).contains(&new.from_ms);
    let past = is_past.then(|| "the start has passed, so the price applies from now on".to_owned());
    about_others(view, new).into_iter().chain(past).collect()
}

/// The prices of the same GPUs that a new one does not replace, because they have another grace period.
fn about_others(view: &Cluster, new: &Price) -> Vec<String> {
    let current = view.commerce().market().prices_at(view.now_ms());
    let of_product = |old: &&Price| {
        (&old.model, old.kind, &old.site, old.hours) == (&new.model, new.kind, &new.site, new.hours)
    };
    let same = Vec::from_iter(current.into_iter().filter(of_product));
    if new.micros == 0 || same.iter().any(|old| old.notice_ms == new.notice_ms) {
        return Vec::new();
    }
    let describe = |old: &Price| {
        let (amount, notice) = (money(old.micros), span(old.notice_ms));
        format!("the price of {amount} with {notice} notice stays on sale; to end it, set it to 0")
    };
    same.into_iter().filter(|old| old.micros > 0).map(describe).collect()
}

/// The keys that can call `name` only while it stands for its present model. `None` removes the alias.
fn stranded_keys(view: &Cluster, name: &str, model: Option<&str>) -> Option<String> {
    const SHOWN: usize = 20;
    let old = TeamModels::resolve(view, name);
    let keys = view.commerce().keys().values().filter(|key| {
        let is_stranded = match model {
            Some(model) => key.allows(name, old) && !key.allows(name, model),
            None => old != name && key.models.iter().any(|own| own == name),
        };
        is_stranded && key.revoked_ms.is_none()
    });
    let keys = Vec::from_iter(keys.map(|key| format!("{} (ID {})", key.name, key.id.0)));
    let more = if keys.len() > SHOWN {
        format!(" and {} more", keys.len() - SHOWN)
    } else {
        String::new()
    };
    let shown = keys[..keys.len().min(SHOWN)].join(", ");
    let text = format!(
        "these keys are limited to certain models, and can no longer call {name}: {shown}{more}"
    );
    (!keys.is_empty()).then_some(text)
}

/// What the buyers who use a name lose if it becomes an alias of `model`.
pub(crate) fn about_alias(view: &Cluster, name: &str, model: Option<&str>) -> Vec<String> {
    let (market, now_ms) = (view.commerce().market(), view.now_ms());
    let old = TeamModels::resolve(view, name);
    let keys = stranded_keys(view, name, model);
    let Some(model) = model.filter(|model| *model != old) else { return Vec::from_iter(keys) };
    let mut served = view.fillers().values().filter_map(|filler| filler.serve());
    let rates = |model| market.token_price(model, now_ms).map(|price| price.rates);
    let all = [
        keys,
        (!served.any(|serve| serve.model == model)).then(|| format!("no filler serves {model}")),
        rates(old)
            .is_some_and(|old| Some(old) != rates(model))
            .then(|| format!("requests for {name} now cost the price of {model}, which differs")),
        market.throughput.iter().any(|one| one.model == old).then(|| {
            format!("reserved throughput stays with {old}; move it with `rowen model reserve`")
        }),
    ];
    all.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn implausible_rates_are_pointed_out() {
        let check = |input_micros, cached_micros, output_micros| {
            about_rates(&TokenRates { input_micros, cached_micros, output_micros }).join("\n")
        };
        assert_eq!(check(0, 0, 0) + &check(5_000, 500, 400_000), "");
        let per_token = check(3, 3, 15);
        assert!(
            per_token.contains("meant 3.00 dollars") && per_token.contains("meant 15.00 dollars")
        );
        assert!(check(100_000, 5_000_000, 400_000).starts_with("cached tokens cost more ($5.00)"));
    }

    #[test]
    fn reserved_throughput_is_judged_per_instance() {
        assert!(about_throughput(100_000_000, 1).is_some());
        assert_eq!(about_throughput(100_000_000, 50).or(about_throughput(0, 0)), None);
    }

    #[test]
    fn a_similar_model_is_named_unless_a_filler_serves_this_one() {
        assert!(about_name("M", &[], &["M", "m"]).unwrap().ends_with("did you mean m?"));
        assert!(about_name("qwen3_8b", &["Qwen/Qwen3-8B"], &[]).is_some());
        assert_eq!(about_name("M", &["M"], &["m"]), None);
        assert_eq!(about_name("qwen3-4b", &["qwen3-8b"], &["qwen3-4b"]), None);
    }
}
