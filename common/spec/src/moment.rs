//! Parses times entered by users. The cluster uses only UTC, so time zone rules are applied here and never enter the
//! replicated log.

use jiff::{Timestamp, civil, fmt::temporal::DateTimeParser, tz::TimeZone};

use super::values::Millis;

const FIX: &str = "write 22:00, 22:00[Europe/Berlin], 2026-12-24 08:00 or +2h";

/// A time that somebody typed.
#[derive(Clone, Debug)]
pub(crate) struct Moment {
    pub(crate) unix_ms: u64,
    /// The zone that stands behind it in brackets.
    pub(crate) zone: Option<TimeZone>,
}

impl Moment {
    /// Reads a time. Without a zone it is in UTC, and without a date it is the next one.
    pub(crate) fn parse(text: &str, now_ms: u64) -> Result<Moment, String> {
        if let Some(later) = text.strip_prefix('+') {
            let unix_ms = now_ms + Millis::parse(later)?.0;
            return Ok(Moment { unix_ms, zone: None });
        }
        if let Some(seconds) = seconds_from_now(text) {
            return Ok(Moment { unix_ms: now_ms + seconds * 1_000, zone: None });
        }
        let (time, zone) = match text.split_once('[') {
            Some((time, rest)) => (time.trim_end(), Some(zone(rest)?)),
            None => (text, None),
        };
        let at = in_zone(time, zone.as_ref().unwrap_or(&TimeZone::UTC), now_ms);
        let unix_ms = at.and_then(|at| u64::try_from(at.as_millisecond()).ok());
        let unix_ms = unix_ms.ok_or_else(|| format!("{text:?} is not a time; {FIX}"))?;
        Ok(Moment { unix_ms, zone })
    }
}

/// Reads Slurm's `now`, `now+90` and `now+2hours`.
pub(super) fn seconds_from_now(text: &str) -> Option<u64> {
    let later = text.strip_prefix("now")?;
    let count = later.trim_end_matches(char::is_alphabetic);
    let units = [
        ("", 1),
        ("second", 1),
        ("minute", 60),
        ("hour", 3_600),
        ("day", 86_400),
        ("week", 604_800),
    ];
    let unit = later[count.len()..].trim_end_matches('s');
    let (_, each) = units.into_iter().find(|(name, _)| *name == unit)?;
    let count = if later.is_empty() { 0 } else { count.parse::<u32>().ok()? };
    Some(u64::from(count) * each)
}

/// `Europe/Berlin]`, as in the times of RFC 9557.
fn zone(text: &str) -> Result<TimeZone, String> {
    let name = text
        .strip_suffix(']')
        .ok_or("the bracket of the zone is open; write 22:00[Europe/Berlin]")?;
    TimeZone::get(name)
        .map_err(|_| format!("{name:?} is no time zone; write one like Europe/Berlin"))
}

fn in_zone(text: &str, zone: &TimeZone, now_ms: u64) -> Option<Timestamp> {
    let text = match text {
        "midnight" | "tomorrow" => "00:00",
        "noon" => "12:00",
        text => text,
    };
    let time: Option<Timestamp> = text.parse().ok(); // it says how far from UTC it is
    time.or_else(|| at(text.parse().ok()?, zone)).or_else(|| next(text, zone, now_ms))
}

fn at(time: civil::DateTime, zone: &TimeZone) -> Option<Timestamp> {
    Some(time.to_zoned_datetime(zone.clone()).ok()?.timestamp())
}

/// When clocks next show a time of day. An offset behind it, as in `22:00-08:00`, wins over the zone.
fn next(text: &str, zone: &TimeZone, now_ms: u64) -> Option<Timestamp> {
    // This parser accepts an offset and drops it.
    let time: civil::Time = text.parse().ok()?;
    let zone = match text.find(['+', '-']) {
        Some(sign) => DateTimeParser::new().parse_time_zone(&text[sign..]).ok()?,
        None => zone.clone(),
    };
    let now = Timestamp::from_millisecond(now_ms.try_into().ok()?).ok()?;
    let today = now.to_zoned_datetime(zone.clone()).date();
    let of_today = at(today.to_datetime(time), &zone)?;
    match of_today > now {
        true => Some(of_today),
        false => at(today.tomorrow().ok()?.to_datetime(time), &zone),
    }
}
