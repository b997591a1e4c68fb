//! The requests that set the prices of leases and of hosted models.

use std::time::Duration;

use clap::Args;
use rowen_api::v1::{self, Discount, Hours};
use schemars::JsonSchema;
use serde::Deserialize;

use super::{
    limits,
    value::{Span, Time, lease_kind, ms, text_value, unix_ms},
};
use crate::Problem;

const DEFAULT_NOTICE: Span = Span(120_000);
/// A shorter discount term that is written in minutes was probably meant in months.
const SHORTEST_IN_MINUTES: Duration = Duration::from_secs(3_600);

text_value!(DailyHours(Hours), hours);
text_value!(TermDiscount(Discount), discount);

/// The price of a GPU model. In JSON, amounts are in millionths of a dollar.
#[derive(Clone, Debug, Args, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PriceRequest {
    /// GPU model.
    #[arg(value_name = "MODEL")]
    gpu_model: String,
    /// Kind of lease: spot, on-demand or reserved.
    #[arg(long, value_name = "KIND", value_parser = lease_kind)]
    kind: String,
    /// Price per GPU-hour, or 0 to stop selling this offer.
    #[arg(long = "per-gpu-hour", value_name = "DOLLARS", value_parser = crate::dollars)]
    gpu_hour_micros: u64,
    /// Grace period that the buyer receives before a spot lease is preempted [default: 2m]
    #[arg(long, value_name = "TIME")]
    notice: Option<Span>,
    /// Hours of the day in which the price applies, in UTC, for example 22-6 [default: all day]
    ///
    /// A price with hours takes precedence over an all-day price.
    #[arg(long, value_name = "FROM-TO")]
    hours: Option<DailyHours>,
    /// Apply the price to time leased from this point on, such as 2027-01-01 00:00 (UTC) or +7d [default: now].
    #[arg(long, value_name = "TIME")]
    from: Option<Time>,
    /// Discount for leases of at least this term, for example 30d=10% (repeatable).
    #[arg(long = "discount", value_name = "TERM=PERCENT")]
    #[serde(default)]
    discounts: Vec<TermDiscount>,
    /// Invalidate all earlier quotes for this model and kind, for example after a pricing mistake.
    #[arg(long)]
    #[serde(default)]
    void_quotes: bool,
    /// Apply the price only to leases in this site, where it overrides the prices without a site.
    #[arg(long, value_name = "SITE")]
    site: Option<String>,
}

impl PriceRequest {
    /// Converts the request.
    pub fn message(self, request: Option<v1::RequestId>) -> Result<v1::SetPriceRequest, Problem> {
        let is_spot = self.kind == "spot";
        if self.notice.is_some() && !is_spot {
            return Err(Problem::new(
                "notice",
                "only spot leases can be preempted; omit this option",
            ));
        }
        let price = v1::Price {
            gpu_model: self.gpu_model,
            kind: self.kind,
            notice_ms: ms(self.notice.or(is_spot.then_some(DEFAULT_NOTICE))),
            hours: self.hours.map(|hours| hours.0),
            from_unix_ms: unix_ms(self.from),
            gpu_hour_micros: self.gpu_hour_micros,
            discounts: self.discounts.into_iter().map(|one| one.0).collect(),
            state: String::new(),
            site: self.site.unwrap_or_default(),
        };
        Ok(v1::SetPriceRequest { request, price: Some(price), void_quotes: self.void_quotes })
    }
}

/// The prices of a model. In JSON, amounts are in millionths of a dollar, and 100 basis points are 1%.
#[derive(Clone, Debug, Args, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenPriceRequest {
    /// Price of a million input tokens.
    #[arg(long = "input", value_name = "DOLLARS", value_parser = limits::token_price, required_unless_present = "withdraw")]
    #[schemars(required)]
    input_micros: Option<u64>,
    /// Price of a million output tokens.
    #[arg(long = "output", value_name = "DOLLARS", value_parser = limits::token_price, required_unless_present = "withdraw")]
    #[schemars(required)]
    output_micros: Option<u64>,
    /// Price of a million input tokens that are served from a prompt cache [default: the input price]
    #[arg(long = "cached", value_name = "DOLLARS", value_parser = limits::token_price)]
    cached_micros: Option<u64>,
    /// Discount for batches and the `flex` service tier, in percent [default: 50]
    #[arg(long = "flex-discount", value_name = "PERCENT", value_parser = limits::percentage)]
    #[schemars(
        description = "Discount for batches and the `flex` service tier [default: 5000, or 50%]"
    )]
    flex_discount_basis_points: Option<u32>,
    /// Apply the change from this point on, such as 2027-01-01 00:00 (UTC) or +7d [default: now].
    #[arg(long, value_name = "TIME")]
    from: Option<Time>,
    /// Stop selling the model.
    #[arg(long, conflicts_with_all = ["input_micros", "output_micros", "cached_micros", "flex_discount_basis_points"])]
    #[serde(skip)]
    withdraw: bool,
}

impl TokenPriceRequest {
    /// Converts the request.
    pub fn price(self, model: &str) -> Result<v1::TokenPrice, Problem> {
        let required = |field, micros: Option<u64>| {
            micros.or(self.withdraw.then_some(0)).ok_or(Problem::new(field, "is required"))
        };
        let input_micros = required("input_micros", self.input_micros)?;
        Ok(v1::TokenPrice {
            model: model.to_owned(),
            input_micros,
            cached_micros: self.cached_micros.unwrap_or(input_micros),
            output_micros: required("output_micros", self.output_micros)?,
            flex_discount_basis_points: self.flex_discount_basis_points.unwrap_or(5_000),
            from_unix_ms: unix_ms(self.from),
            is_withdrawn: self.withdraw,
            state: String::new(),
        })
    }
}

fn hours(text: &str) -> Result<Hours, String> {
    let hour = |text: &str| {
        text.strip_suffix(":00").unwrap_or(text).parse::<u32>().ok().filter(|hour| *hour <= 24)
    };
    let both = text
        .split_once('-')
        .and_then(|(from, to)| Some(Hours { from: hour(from)? % 24, to: hour(to)? % 24 }));
    both.ok_or_else(|| format!("{text:?} is not a range of whole hours; use a range such as 22-6"))
}

fn discount(text: &str) -> Result<Discount, String> {
    let wrong = || {
        format!("{text:?} is not a term and a percentage; use a value such as 30d=10% or 1y=22.5%")
    };
    let (term, percent) = text.split_once('=').ok_or_else(wrong)?;
    let millionths = percent.strip_suffix('%').and_then(|percent| crate::millionths(percent).ok());
    let basis_points =
        millionths.filter(|all| all % 10_000 == 0).and_then(|all| u32::try_from(all / 10_000).ok());
    let in_months = || {
        format!(
            "{term} is not a term: m means minutes, and there is no unit for months; use days or years, such as 90d or 1y"
        )
    };
    let term = match crate::duration(term) {
        Ok(parsed) if parsed < SHORTEST_IN_MINUTES && term.ends_with('m') => {
            return Err(in_months());
        }
        Err(_) if term.contains("mo") => return Err(in_months()),
        parsed => parsed?,
    };
    Ok(Discount { term_ms: term.as_millis() as u64, basis_points: basis_points.ok_or_else(wrong)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_term_in_months_is_not_read_as_minutes() {
        for text in ["3m=10%", "12m=25%", "36m=40%", "1mo=5%", "6months=5%"] {
            assert!(discount(text).unwrap_err().contains("90d"), "{text}");
        }
        assert!(discount("30s=5%").is_ok() && discount("90m=5%").is_ok());
        assert_eq!(
            discount("30d=.5%"),
            Ok(Discount { term_ms: 30 * 86_400_000, basis_points: 50 })
        );
    }

    #[test]
    fn a_point_is_ambiguous_only_in_a_total() {
        assert_eq!(crate::dollars("1.250"), Ok(1_250_000));
        assert!(crate::arguments::amount("$1.250").unwrap_err().ends_with("write 1250 or 1.25"));
        assert!(
            ["0.250", "1.125", "1000.000"]
                .iter()
                .all(|text| crate::arguments::amount(text).is_ok())
        );
    }

    #[test]
    fn an_amount_that_the_shell_has_cut_is_rejected() {
        // These are what remains of $2.50, $50000 and $105.
        for text in [".50", "0000", "05"] {
            assert!(crate::dollars(text).unwrap_err().contains("shell"), "{text}");
        }
        assert_eq!(
            ["0", "0.50", "$2.50", "$.5"].map(|text| crate::dollars(text).unwrap()),
            [0, 500_000, 2_500_000, 500_000]
        );
    }
}
