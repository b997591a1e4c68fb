//! Parses the limits, budgets, validity periods and token prices of keys, tokens and models. A value is used exactly or
//! rejected, never rounded.

use std::time::Duration;

use rowen_api::v1::{Budget, Limit, key_settings::OptionalBudget};
use rowen_views::words::dollars;

use crate::{arguments::is_no_limit, now_ms};

/// The value that removes a limit.
pub(super) const NONE: &str = "none";
/// The longest validity period that a cluster accepts for an access token or a join token.
const MAX_TOKEN_VALIDITY: Duration = Duration::from_secs(366 * 86_400);

/// Parses a limit such as `100k`, or `none`.
pub fn per_minute(text: &str) -> Result<Limit, String> {
    match count(text.trim()) {
        _ if is_no_limit(text) => Ok(Limit { value: None }),
        Some(0) => {
            Err("a limit of 0 would reject every request; use `none` for no limit".to_owned())
        }
        Some(limit) => Ok(Limit { value: Some(limit) }),
        None => {
            Err("use a whole number without separators, such as 100000, 100k or 1.5M, or `none`"
                .to_owned())
        }
    }
}

/// Parses a whole number, which can be written in thousands (`k`) or millions (`M`).
fn count(text: &str) -> Option<u64> {
    let millionths =
        |number: &str| crate::millionths(number).ok().filter(|_| !number.contains('$'));
    match (text.strip_suffix(['k', 'K']), text.strip_suffix('M')) {
        (Some(thousands), _) => {
            millionths(thousands).filter(|all| all % 1_000 == 0).map(|all| all / 1_000)
        }
        (_, Some(millions)) => millionths(millions),
        _ => crate::counts::whole(text).ok(),
    }
}

/// Parses `50/day`, `1000/month` or `none`.
pub(super) fn budget(text: &str) -> Result<OptionalBudget, String> {
    if is_no_limit(text) {
        return Ok(OptionalBudget { budget: None });
    }
    let (amount, period) = text.split_once('/').unwrap_or((text, ""));
    let period = match period.trim().to_ascii_lowercase().as_str() {
        "day" | "d" => "day",
        "month" | "mo" => "month",
        _ => return Err("use dollars per day or month, such as 50/day or 1000/month".to_owned()),
    };
    match crate::arguments::amount(amount)? {
        // A shell turns an unquoted $50/day into 0/day.
        0 => Err("a budget of 0 would reject every request; write the amount without $, \
                  or use `none` for no budget"
            .to_owned()),
        amount_micros => {
            Ok(OptionalBudget { budget: Some(Budget { amount_micros, period: period.to_owned() }) })
        }
    }
}

/// Parses a validity period such as `30d`, a time such as `2027-01-01`, or `none`, into a Unix time.
pub(super) fn expiry(text: &str) -> Result<Limit, String> {
    let unix_ms = match crate::duration(text) {
        _ if matches!(text, NONE | "never") => return Ok(Limit { value: None }),
        Ok(period) => now_ms().saturating_add(period.as_millis() as u64),
        Err(_) if text.starts_with(|c: char| c.is_ascii_digit()) && !text.contains(['-', ':']) => {
            return Err(format!("{}, or a date such as 2027-01-01", invalid_period(text)));
        }
        Err(_) => crate::moment(text)?.unix_ms,
    };
    Ok(Limit { value: Some(unix_ms) })
}

/// Parses the validity period of an access token or a join token.
pub(super) fn validity(text: &str) -> Result<Duration, String> {
    match crate::duration(text).map_err(|_| invalid_period(text))? {
        period if period.is_zero() || period > MAX_TOKEN_VALIDITY => {
            Err("the period must be greater than 0 and at most one year; use a period such as 30d or 1y".to_owned())
        }
        period => Ok(period),
    }
}

fn invalid_period(text: &str) -> String {
    let unit = text.trim().trim_start_matches(|c: char| c.is_ascii_digit() || c == '.').trim();
    let problem = match unit {
        "" => "has no unit",
        _ if unit == "M" || unit.to_lowercase().starts_with("mo") => {
            "is in months, which are not supported"
        }
        _ => "is not a period",
    };
    format!("{text:?} {problem}; use a period such as 12h, 30d or 1y")
}

/// A warning for a validity of less than an hour, because `12m` is often meant as 12 months.
pub fn short_validity(option: &str, period: Duration) -> Option<String> {
    // A key's period has already begun when this is called, so `1h` is slightly less than an hour.
    (period <= Duration::from_secs(3_590)).then(|| {
        format!("warning: {option} is less than an hour from now; m means minutes, so write 30d for a month")
    })
}

/// Parses dollars per million tokens.
pub(super) fn token_price(text: &str) -> Result<u64, String> {
    crate::dollars(text).map_err(|error| match text.trim().trim_start_matches('$').parse::<f64>() {
        Ok(per_token) if (1e-12..1e-3).contains(&per_token) => format!(
            "{text} looks like a price per token, but the price is per million tokens; did you mean {}?",
            dollars((per_token * 1e12).round() as u64)
        ),
        _ => format!("{error} (the price is per million tokens)"),
    })
}

/// Parses a percentage such as `50` or `12.5%` into basis points.
pub(super) fn percentage(text: &str) -> Result<u32, String> {
    let text = text.trim();
    let number = text.strip_suffix('%').unwrap_or(text);
    let points = crate::millionths(number).ok().filter(|all| all % 10_000 == 0);
    match points.and_then(|all| u32::try_from(all / 10_000).ok()) {
        Some(1..100) if number == text => {
            Err(format!("{text} is ambiguous; write {text}% or, for half the price, 50%"))
        }
        Some(points @ ..=10_000) if !number.starts_with('$') => Ok(points),
        _ => Err("use a percentage from 0 to 100 with at most 2 decimal places".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prices_are_exact_or_rejected() {
        for (text, micros) in [("0.10", 100_000), ("$0.10", 100_000), ("0", 0), ("0.000001", 1)] {
            assert_eq!(token_price(text), Ok(micros), "{text}");
        }
        // The last two are what a shell makes of $0.10 and $1.50.
        for text in ["0,10", "1e-7", "0.0000001", "-1", "", "NaN", "bash.10", ".50"] {
            assert!(token_price(text).unwrap_err().contains("per million"), "{text}");
        }
    }

    #[test]
    fn every_amount_reads_back_as_it_is_printed() {
        for micros in (0..50_000u64).map(|n| n * n * 7 + n) {
            assert_eq!(token_price(&rowen_views::words::money(micros)), Ok(micros));
        }
    }

    #[test]
    fn budgets_have_a_period() {
        let parsed = |text| budget(text).unwrap().budget.map(|one| (one.amount_micros, one.period));
        assert_eq!(parsed("50/day"), Some((50_000_000, "day".into())));
        assert_eq!(parsed("$0.25/Month"), Some((250_000, "month".into())));
        assert_eq!(parsed("none"), None);
        for text in ["50", "50/week", "50/m", "0/day", "/day", "1,000/month", "-5/day"] {
            assert!(budget(text).is_err(), "{text}");
        }
    }

    #[test]
    fn limits_are_positive_or_none() {
        assert_eq!(per_minute("100000"), Ok(Limit { value: Some(100_000) }));
        let short =
            ["100k", "2.5K", "1M", "1.5M"].map(|text| per_minute(text).unwrap().value.unwrap());
        assert_eq!(short, [100_000, 2_500, 1_000_000, 1_500_000]);
        assert_eq!(per_minute("none"), Ok(Limit { value: None }));
        for text in ["0", "-1", "1.5", "100,000", "0k", "1.0005k", "1m", "$1k", "k", ""] {
            assert!(per_minute(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_fraction_is_not_taken_for_a_percentage() {
        let good = ["50", "50%", "12.25", "0.5%", "0", "100"].map(|text| percentage(text).unwrap());
        assert_eq!(good, [5_000, 5_000, 1_225, 50, 0, 10_000]);
        for text in ["0.5", "101", "12.255", "-5", "$5", "5,5", "%"] {
            assert!(percentage(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_expiry_is_a_period_or_a_time() {
        let before_ms = now_ms();
        let in_a_day = expiry("1d").unwrap().value.unwrap() - 86_400_000;
        assert!((before_ms..=now_ms()).contains(&in_a_day));
        assert_eq!(expiry("2100-03-01").unwrap().value, Some(4_107_542_400_000));
        assert_eq!(expiry("none").unwrap().value, None);
        for text in ["30", "2027", "20270101", "1mo", "6M"] {
            assert!(expiry(text).unwrap_err().ends_with("30d or 1y, or a date such as 2027-01-01"));
        }
        assert!(expiry("2100-13-01").is_err() && expiry("soon").is_err());
    }

    #[test]
    fn a_validity_is_at_most_a_year_and_minutes_cause_a_warning() {
        assert!(validity("2y").unwrap_err().contains("at most one year"));
        assert!(validity("6M").unwrap_err().contains("months"));
        let warns = |text| short_validity("--for", validity(text).unwrap()).is_some();
        assert_eq!(["12m", "1h", "1y"].map(warns), [true, false, false]);
    }

    #[test]
    fn a_price_per_token_is_converted_in_the_error() {
        for text in ["0.0000004", "4e-7", "$0.0000004"] {
            assert!(token_price(text).unwrap_err().ends_with("did you mean 0.40?"), "{text}");
        }
    }
}
