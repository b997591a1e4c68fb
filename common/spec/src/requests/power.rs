//! The requests that declare the watts of nodes, and that set power limits.

use clap::Args;
use rowen_api::v1;
use schemars::JsonSchema;
use serde::Deserialize;

use super::value::{Span, text_value};
use crate::{Moment, Problem};

/// Several times the draw of any GPU. A higher value has the wrong unit.
const MAX_GPU_WATTS: u64 = 20_000;

text_value!(Watts(u64), draw);
// The end of a period depends on its start, so both are kept as text.
text_value!(Time(String), |text| crate::moment(text).map(|_| text.to_owned()));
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
            Some(Watts(MAX_GPU_WATTS..)) => {
                Err(Problem::new(field, "is far more than one GPU draws; check the unit"))
            }
            value => Ok(value.map_or(0, |watts| watts.0)),
        };
        let rating = v1::PowerRating {
            gpu_model: if has_gpus { self.gpu_model } else { String::new() },
            host_watts: self.host.0,
            idle_gpu_watts: of_gpu("idle_gpu", self.idle_gpu)?,
            busy_gpu_watts: of_gpu("busy_gpu", self.busy_gpu)?,
        };
        if has_gpus && rating.idle_gpu_watts >= rating.busy_gpu_watts {
            return Err(Problem::new("idle_gpu", "must be less than the draw of a busy GPU"));
        }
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
    /// End of the period, by default in the time zone of its start [default: never]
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
    pub fn message(
        self,
        request: Option<v1::RequestId>,
    ) -> Result<v1::SetPowerLimitRequest, Problem> {
        let (start_unix_ms, end_unix_ms) = self.period(crate::now_ms())?;
        Ok(v1::SetPowerLimitRequest {
            request,
            domain: self.domain,
            name: self.name,
            watts: self.limit.0,
            start_unix_ms,
            end_unix_ms,
            duration_ms: self.duration.map(|span| span.0),
            ramp_ms: self.ramp.map(|span| span.0),
            replace: self.replace,
        })
    }

    fn period(&self, now_ms: u64) -> Result<(u64, Option<u64>), Problem> {
        let at = |Time(text): &Time| Moment::parse(text, now_ms).map(|moment| moment.unix_ms);
        let period = match (&self.start, &self.end) {
            (Some(Time(start)), None)
                if self.duration.is_none() && Moment::resembles_range(start) =>
            {
                let problem = "looks like a range; specify the end separately, or add seconds before a UTC offset, as in 09:00:00-11:00";
                return Err(Problem::new("start", problem));
            }
            (Some(Time(start)), Some(Time(end))) => {
                Moment::parse_period(start, end, now_ms).map(|[start, end]| (start, Some(end)))
            }
            (Some(start), None) => at(start).map(|start_ms| (start_ms, None)),
            (None, end) => end.as_ref().map(at).transpose().map(|end_ms| (0, end_ms)),
        };
        period.map_err(|problem| Problem::new("end", problem))
    }
}

/// The draw of a node or a GPU. Nobody states a few watts with a fraction, so such a value has the wrong unit.
fn draw(text: &str) -> Result<u64, String> {
    let has_fraction =
        text.split_once('.').is_some_and(|(_, part)| part.contains(|c| matches!(c, '1'..='9')));
    match watts(text)? {
        ..10 if has_fraction => Err(format!(
            "{text:?} is less than 10 W; check the unit, as in 2.4kW, or use whole watts"
        )),
        watts => Ok(watts),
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
    if number.contains(',') {
        return Err(format!(
            "{text:?} has a comma; use a decimal point, and no thousands separator"
        ));
    }
    let (whole, fraction) = number.trim().split_once('.').unwrap_or((number.trim(), "0"));
    if [whole, fraction]
        .iter()
        .any(|part| part.is_empty() || !part.bytes().all(|byte| byte.is_ascii_digit()))
    {
        return Err(invalid());
    }
    if digits == 0 && fraction.len() == 3 && fraction != "000" {
        return Err(format!(
            "{text:?} is ambiguous; omit a thousands separator, or use whole watts"
        ));
    }
    format!("{whole}{fraction:0<digits$.digits$}").parse().map_err(|_| invalid())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
    fn a_value_with_a_likely_mistake_names_it() {
        assert!(watts("2,4kW").unwrap_err().contains("comma"));
        assert!(draw("2.4W").unwrap_err().contains("check the unit"));
        assert_eq!(["72.5W", "2.4kW", "0W"].map(|text| draw(text).unwrap()), [72, 2_400, 0]);
        assert!(watts("2.400W").unwrap_err().contains("thousands"));
        for (idle, busy, cause) in [("80W", "700kW", "unit"), ("700W", "80W", "less than")] {
            let body =
                json!({"gpu_model": "H100", "host": "2kW", "idle_gpu": idle, "busy_gpu": busy});
            let rating: PowerRatingRequest = serde_json::from_value(body).unwrap();
            assert!(format!("{:?}", rating.message(None).unwrap_err()).contains(cause));
        }
    }

    #[test]
    fn the_end_of_a_period_follows_its_start_in_the_same_zone() {
        const HOUR_MS: u64 = 3_600_000;
        let hours = |start: &str, end: Option<&str>| {
            let body = json!({"domain": "site=a", "limit": "1kW", "start": start, "end": end});
            let limit: PowerLimitRequest = serde_json::from_value(body).unwrap();
            let (start_ms, end_ms) = limit.period(17 * HOUR_MS).ok()?;
            Some(end_ms.map_or(0, |end_ms| (end_ms - start_ms) / HOUR_MS))
        };
        for (start, end, expected) in [
            ("2030-01-08T09:00-08:00", "2030-01-08T18:00", 9),
            ("2030-01-08T09:00-08:00", "2030-01-08T18:00Z", 1),
            ("2030-01-08 09:00[America/Phoenix]", "18:00", 9),
            ("16:00", "19:00", 3),
            ("22:00", "06:00", 8),
            ("22:00", "tomorrow 06:00", 8),
            ("+1h", "+3h", 2),
            ("1970-01-01 09:00", "11:00", 2),
        ] {
            assert_eq!(hours(start, Some(end)), Some(expected), "{start} to {end}");
        }
        let starts = ["09:00-12:00", "2030-01-08 09:00-12:00", "09:00-08:00", "09:00:00-11:00"];
        assert_eq!(starts.map(|start| hours(start, None)), [None, None, Some(0), Some(0)]);
    }

    #[test]
    fn a_printed_power_is_read_back() {
        for value in (0..1_000_000).step_by(997).flat_map(|value| [value, value * 1_000]) {
            assert_eq!(watts(&rowen_views::words::watts(value)), Ok(value));
        }
    }
}
