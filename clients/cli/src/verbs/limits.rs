//! Parses the limits, budgets and token prices of `key` and `model`. A value is used exactly or rejected, never rounded.

use clap::Args;
use rowen_api::v1::{Budget, Limit, key_settings::OptionalBudget};
use rowen_client::now_ms;

/// The value that removes a limit.
pub(super) const NONE: &str = "none";

/// The per-minute limits of a key or a ration.
#[derive(Debug, Args)]
pub(super) struct RateArgs {
    /// Maximum number of requests per minute, or `none` for no limit.
    #[arg(long, value_name = "N|none", value_parser = per_minute)]
    pub(super) rpm: Option<Limit>,
    /// Maximum number of input and output tokens per minute, or `none` for no limit.
    #[arg(long, value_name = "N|none", value_parser = per_minute)]
    pub(super) tpm: Option<Limit>,
}

fn per_minute(text: &str) -> Result<Limit, String> {
    match text.trim().parse() {
        _ if text == NONE => Ok(Limit { value: None }),
        Ok(0) => Err("a limit of 0 would reject every request; use `none` for no limit".to_owned()),
        Ok(limit) => Ok(Limit { value: Some(limit) }),
        Err(_) => {
            Err("use a whole number without separators, such as 100000, or `none`".to_owned())
        }
    }
}

/// Parses `50/day`, `1000/month` or `none`.
pub(super) fn budget(text: &str) -> Result<OptionalBudget, String> {
    if text == NONE {
        return Ok(OptionalBudget { budget: None });
    }
    let (amount, period) = text.split_once('/').unwrap_or((text, ""));
    let period = match period.trim().to_ascii_lowercase().as_str() {
        "day" | "d" => "day",
        "month" | "mo" => "month",
        _ => return Err("use dollars per day or month, such as 50/day or 1000/month".to_owned()),
    };
    match rowen_spec::dollars(amount)? {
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
    let unix_ms = match rowen_spec::duration(text) {
        _ if matches!(text, NONE | "never") => return Ok(Limit { value: None }),
        Ok(period) => now_ms().saturating_add(period.as_millis() as u64),
        Err(error)
            if text.starts_with(|c: char| c.is_ascii_digit()) && !text.contains(['-', ':']) =>
        {
            return Err(error);
        }
        Err(_) => rowen_spec::moment(text)?.unix_ms,
    };
    Ok(Limit { value: Some(unix_ms) })
}

/// Parses dollars per million tokens.
pub(super) fn token_price(text: &str) -> Result<u64, String> {
    rowen_spec::dollars(text).map_err(|error| format!("{error} (the price is per million tokens)"))
}

/// Parses a percentage such as `50` or `12.5%` into basis points.
pub(super) fn percentage(text: &str) -> Result<u32, String> {
    let text = text.trim();
    let number = text.strip_suffix('%').unwrap_or(text);
    let points = rowen_spec::millionths(number).ok().filter(|all| all % 10_000 == 0);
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
            assert_eq!(token_price(&crate::output::market::money(micros)), Ok(micros));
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
        assert_eq!(per_minute("none"), Ok(Limit { value: None }));
        for text in ["0", "-1", "1.5", "100,000", "100k", ""] {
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
        assert!(expiry("30").unwrap_err().contains("no unit"));
        assert!(expiry("2100-13-01").is_err() && expiry("soon").is_err());
    }
}
