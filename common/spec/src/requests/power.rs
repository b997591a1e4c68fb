//! The requests that declare the watts of nodes, and that set power limits.

use clap::Args;
use rowen_api::v1;
use schemars::JsonSchema;
use serde::Deserialize;

use super::value::{Span, Time, text_value, unix_ms};
use crate::Problem;

text_value!(Watts(u64), watts);
text_value!(Limit(Option<u64>), |text| (!text.trim().eq_ignore_ascii_case("none"))
    .then(|| watts(text))
    .transpose());

/// The watts of the nodes with one GPU model.
#[derive(Clone, Debug, Args, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PowerRatingRequest {
    /// GPU model, or `none` for the nodes without GPUs.
    #[arg(value_name = "MODEL")]
    gpu_model: String,
    /// Draw of a node without its GPUs, for example 2.4kW.
    #[arg(long, value_name = "WATTS")]
    host: Watts,
    /// Draw of one GPU that is not allocated, for example 80W. Required for nodes with GPUs.
    #[arg(long, value_name = "WATTS")]
    idle_gpu: Option<Watts>,
    /// Draw of one allocated or leased GPU, for example 700W. Required for nodes with GPUs.
    #[arg(long, value_name = "WATTS")]
    busy_gpu: Option<Watts>,
}

impl PowerRatingRequest {
    /// Converts the request.
    pub fn message(
        self,
        request: Option<v1::RequestId>,
    ) -> Result<v1::DeclarePowerRequest, Problem> {
        let has_gpus = self.gpu_model != "none";
        let of_gpu = |field, value: Option<Watts>| match value {
            None if has_gpus => Err(Problem::new(field, "is required for nodes with GPUs")),
            value => Ok(value.map_or(0, |watts| watts.0)),
        };
        let rating = v1::PowerRating {
            gpu_model: if has_gpus { self.gpu_model } else { String::new() },
            host_watts: self.host.0,
            idle_gpu_watts: of_gpu("idle_gpu", self.idle_gpu)?,
            busy_gpu_watts: of_gpu("busy_gpu", self.busy_gpu)?,
        };
        Ok(v1::DeclarePowerRequest { request, rating: Some(rating) })
    }
}

/// A power limit. During its period, it replaces the domain's limit with the same name.
#[derive(Clone, Debug, Args, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PowerLimitRequest {
    /// Site or failure domain, for example site=east or power=feed-a.
    #[arg(value_name = "DOMAIN")]
    domain: String,
    /// Limit, for example 800kW or 6MW, or `none` to remove the limit for the period.
    #[arg(value_name = "LIMIT")]
    limit: Limit,
    /// Start of the period, for example 16:00 (UTC), 16:00[America/Phoenix] or +2h [default: now]
    #[arg(long, value_name = "TIME")]
    start: Option<Time>,
    /// End of the period [default: never]
    #[arg(long, value_name = "TIME")]
    end: Option<Time>,
    /// Duration of the period, instead of its end.
    #[arg(long = "for", value_name = "TIME", conflicts_with = "end")]
    duration: Option<Span>,
    /// Name of the limit [default: `event` if the period ends, and otherwise `permanent`]
    ///
    /// Where limits with different names overlap, the lowest applies. By default, `none` removes all names.
    #[arg(long, value_name = "NAME")]
    #[schemars(
        description = "Name of the limit, by default `api`. Where limits with different names overlap, the lowest applies."
    )]
    name: Option<String>,
    /// Time over which preemptible work returns after the limit has ended [default: 10m]
    #[arg(long, value_name = "TIME")]
    ramp: Option<Span>,
    /// Also remove the name's other periods, for example to reschedule an event.
    #[arg(long)]
    #[serde(default)]
    replace: bool,
}

impl PowerLimitRequest {
    /// Converts the request.
    pub fn message(self, request: Option<v1::RequestId>) -> v1::SetPowerLimitRequest {
        v1::SetPowerLimitRequest {
            request,
            domain: self.domain,
            name: self.name,
            watts: self.limit.0,
            start_unix_ms: unix_ms(self.start),
            end_unix_ms: self.end.map(|end| end.0.unix_ms),
            duration_ms: self.duration.map(|span| span.0),
            ramp_ms: self.ramp.map(|span| span.0),
            replace: self.replace,
        }
    }
}

/// Rounds down to whole watts. The unit is required, because a limit that is 1,000 times too low sheds everything.
fn watts(text: &str) -> Result<u64, String> {
    let invalid =
        || format!("{text:?} is not a power; use a number and a unit, such as 700W, 12.5kW or 6MW");
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).ok_or_else(invalid)?);
    let digits = match unit.trim().to_lowercase().trim_end_matches('s') {
        _ if unit.starts_with("mW") => return Err(invalid()),
        "w" | "watt" => 0,
        "kw" | "kilowatt" => 3,
        "mw" | "megawatt" => 6,
        "gw" | "gigawatt" => 9,
        _ => return Err(invalid()),
    };
    let (whole, fraction) = number.trim().split_once('.').unwrap_or((number.trim(), "0"));
    if [whole, fraction]
        .iter()
        .any(|part| part.is_empty() || !part.bytes().all(|byte| byte.is_ascii_digit()))
    {
        return Err(invalid());
    }
    format!("{whole}{fraction:0<digits$.digits$}").parse().map_err(|_| invalid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_power_needs_a_plain_number_and_a_unit() {
        let good = ["700W", " 12.5 kW ", "6mw", "0.0639999999 megawatt", "0.9W"];
        assert_eq!(good.map(|text| watts(text).unwrap()), [700, 12_500, 6_000_000, 63_999, 0]);
        for text in
            ["", "6", "kW", "-1W", "1,5kW", "6mW", "6MWh", "1e3W", "25%", "99999999999GW", "1.2.3W"]
        {
            assert!(watts(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_printed_power_is_read_back() {
        for value in (0..1_000_000).step_by(997).flat_map(|value| [value, value * 1_000]) {
            assert_eq!(watts(&rowen_views::words::watts(value)), Ok(value));
        }
    }
}
