//! Parses times entered by users. The cluster uses only UTC, so time zone rules are applied here and never enter the
//! replicated log.

use jiff::{
    Timestamp, civil,
    fmt::temporal::DateTimeParser,
    tz::{TimeZone, TimeZoneDatabase},
};

use super::{origin::Origin, values::Millis};

const FIX: &str = "use a time such as 22:00, 22:00[Europe/Berlin], 2026-12-24 08:00 or +2h";

/// A point in time that a user entered.
#[derive(Clone, Debug)]
pub struct Moment {
    /// Milliseconds since the Unix epoch.
    pub unix_ms: u64,
    /// The time zone that the user named, if any.
    pub zone: Option<TimeZone>,
}

/// The day that precedes a time of day.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Day {
    /// No day was given, so the time means its next occurrence.
    Next,
    Tomorrow,
    On(civil::Date),
}

impl Moment {
    /// Parses a time. The default zone is UTC, and a time without a date means its next occurrence.
    pub fn parse(text: &str, now_ms: u64) -> Result<Moment, String> {
        Moment::parse_in(text, now_ms, &TimeZone::UTC, Origin::Local)
    }

    /// Parses the start and the end of a period. By default, the end is in the zone of the start, and follows it.
    pub(crate) fn parse_period(start: &str, end: &str, now_ms: u64) -> Result<[u64; 2], String> {
        let (start, rules) = Moment::with_rules(start, now_ms, &TimeZone::UTC, Origin::Local)?;
        let is_relative =
            delay_ms(end.trim())?.is_some() || end.to_lowercase().contains("tomorrow");
        let from_ms = if is_relative { now_ms } else { start.unix_ms };
        Ok([start.unix_ms, Moment::parse_in(end, from_ms, &rules, Origin::Local)?.unix_ms])
    }

    /// Whether a time of day with a UTC offset could also be a range, as `09:00-12:00` could.
    pub(crate) fn resembles_range(text: &str) -> bool {
        let clock = |text: &str| time_of_day(text, Day::Next, "").filter(|_| text.len() <= 5);
        let last = text.split_whitespace().next_back().and_then(|last| last.split_once('-'));
        last.and_then(|(from, to)| Some(clock(from)? < clock(to)?)) == Some(true)
    }

    /// Parses a time whose default zone is `default`.
    pub(crate) fn parse_in(
        text: &str,
        now_ms: u64,
        default: &TimeZone,
        origin: Origin,
    ) -> Result<Moment, String> {
        Moment::with_rules(text, now_ms, default, origin).map(|(moment, _)| moment)
    }

    /// Also returns the zone or the offset in which the time was read.
    fn with_rules(
        text: &str,
        now_ms: u64,
        default: &TimeZone,
        origin: Origin,
    ) -> Result<(Moment, TimeZone), String> {
        let text = text.trim();
        let invalid = || format!("{text:?} is not a time; {FIX}");
        let timestamp = |ms: u64| Timestamp::from_millisecond(ms.try_into().ok()?).ok();
        if let Some(later_ms) = delay_ms(text)? {
            let unix_ms = now_ms.checked_add(later_ms).filter(|ms| timestamp(*ms).is_some());
            let unix_ms = unix_ms.ok_or_else(|| format!("{text:?} is too far in the future"))?;
            return Ok((Moment { unix_ms, zone: None }, default.clone()));
        }
        let (time, zone) = split_zone(text, origin)?;
        let (day, clock) = split_day(&time);
        let (clock, offset) = clock.split_at(clock.find(['+', '-', 'z']).unwrap_or(clock.len()));
        let clock = time_of_day(clock.trim_end(), day, offset).ok_or_else(invalid)?;
        // An offset, as in `22:00-08:00`, takes precedence over the zone.
        let rules = match offset {
            "" => zone.as_ref().unwrap_or(default).clone(),
            "z" => TimeZone::UTC,
            _ => fixed_zone(offset).ok_or_else(|| {
                format!("{text:?} is not a single time, because no time zone has the UTC offset {offset}; {FIX}")
            })?,
        };
        let at = timestamp(now_ms).and_then(|now| resolve(day, clock, &rules, now));
        let unix_ms = at.and_then(|at| u64::try_from(at.as_millisecond()).ok());
        let rules = zone.clone().unwrap_or(rules);
        Ok((Moment { unix_ms: unix_ms.ok_or_else(invalid)?, zone }, rules))
    }
}

/// Parses `+2h`, and Slurm's `now`, `now+90` and `now+2hours`. Returns `None` for any other form.
fn delay_ms(text: &str) -> Result<Option<u64>, String> {
    if text == "now" {
        return Ok(Some(0));
    }
    if let Some(Ok(seconds)) = text.strip_prefix("now+").map(str::parse::<u32>) {
        return Ok(Some(u64::from(seconds) * 1_000));
    }
    let later = text.strip_prefix("now").unwrap_or(text).strip_prefix('+');
    later.map(|later| Millis::parse(later).map(|ms| ms.0)).transpose()
}

/// Splits off `UTC`, or a zone in brackets as in RFC 9557. The rest is returned in lowercase.
fn split_zone(text: &str, origin: Origin) -> Result<(String, Option<TimeZone>), String> {
    let Some((time, rest)) = text.split_once('[') else {
        let text = text.to_ascii_lowercase();
        return Ok(match text.strip_suffix("utc") {
            Some(time) => (time.trim_end().to_owned(), Some(TimeZone::UTC)),
            None => (text, None),
        });
    };
    let name =
        rest.strip_suffix(']').ok_or("missing ] after the time zone; use 22:00[Europe/Berlin]")?;
    let unknown = |_| format!("unknown time zone {name:?}; use a name such as Europe/Berlin");
    let zone = origin.zones().get(name).map_err(unknown)?;
    Ok((time.trim_end().to_ascii_lowercase(), Some(zone)))
}

fn split_day(text: &str) -> (Day, &str) {
    if let Some(clock) = text.strip_prefix("tomorrow") {
        return (Day::Tomorrow, clock.trim_start());
    }
    let (date, clock) =
        text.split_once(|c: char| c == 't' || c.is_whitespace()).unwrap_or((text, ""));
    date.parse().map_or((Day::Next, text), |date| (Day::On(date), clock.trim_start()))
}

/// Parses a time of day. Only a date may precede ISO 8601's forms without a colon: alone, `2027` is more likely a year,
/// and `22-06` is more likely a range.
fn time_of_day(text: &str, day: Day, offset: &str) -> Option<civil::Time> {
    let is_iso = matches!(day, Day::On(_)) && (text.len() > 2 || !offset.starts_with('-'));
    match (text, text.find(':')) {
        ("", _) if day != Day::Next && offset.is_empty() => Some(civil::Time::midnight()),
        ("midnight", _) => Some(civil::Time::midnight()),
        ("noon", _) => "12:00".parse().ok(),
        (_, Some(1)) => format!("0{text}").parse().ok(),
        (_, None) if !is_iso => None,
        _ => text.parse().ok(),
    }
}

/// Parses a UTC offset that is in use. Any other offset is probably the end of a range, as in `09:00-17:00`.
fn fixed_zone(offset: &str) -> Option<TimeZone> {
    let zone =
        DateTimeParser::new().parse_time_zone_with(&TimeZoneDatabase::none(), offset).ok()?;
    let minutes = zone.to_offset(Timestamp::UNIX_EPOCH).seconds() / 60;
    let is_in_use = match minutes {
        -570 | -210 | -150 => true,
        -720..0 => minutes % 60 == 0,
        0..=840 => minutes % 15 == 0,
        _ => false,
    };
    is_in_use.then_some(zone)
}

fn resolve(day: Day, time: civil::Time, zone: &TimeZone, now: Timestamp) -> Option<Timestamp> {
    let on = |date: civil::Date| {
        date.to_datetime(time).to_zoned_datetime(zone.clone()).ok().map(|at| at.timestamp())
    };
    let today = now.to_zoned_datetime(zone.clone()).date();
    let tomorrow = || on(today.tomorrow().ok()?);
    match day {
        Day::On(date) => on(date),
        Day::Tomorrow => tomorrow(),
        Day::Next => on(today).filter(|at| *at > now).or_else(tomorrow),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-01 13:00 UTC.
    const NOW_MS: u64 = 1_796_130_000_000;

    fn utc(text: &str, default: &TimeZone) -> Result<String, String> {
        let moment = Moment::parse_in(text, NOW_MS, default, Origin::Remote)?;
        Ok(Timestamp::from_millisecond(moment.unix_ms as i64).unwrap().to_string())
    }

    #[test]
    fn common_forms_are_accepted() {
        for (text, time) in [
            ("9:00", "2026-12-02T09:00:00Z"),
            ("2027-01-05 9:00", "2027-01-05T09:00:00Z"),
            ("2027-01-05\u{a0}09:00", "2027-01-05T09:00:00Z"),
            ("2027-01-05T09:00:00Z", "2027-01-05T09:00:00Z"),
            ("22:00 UTC", "2026-12-01T22:00:00Z"),
            ("tomorrow 22:00", "2026-12-02T22:00:00Z"),
            ("tomorrow 09:00[Europe/Berlin]", "2026-12-02T08:00:00Z"),
            ("22:00-03:30", "2026-12-02T01:30:00Z"),
            ("+1.5h", "2026-12-01T14:30:00Z"),
            ("now+30min", "2026-12-01T13:30:00Z"),
        ] {
            assert_eq!(utc(text, &TimeZone::UTC).as_deref(), Ok(time), "{text}");
        }
    }

    #[test]
    fn ranges_and_bare_numbers_are_rejected() {
        let ranges = ["09:00-17:00", "22:00-23:00", "22-06", "2027-01-05 09:00-17:00"];
        for text in ranges.into_iter().chain(["2027", "2027-01", "22", "+584942417y"]) {
            assert!(utc(text, &TimeZone::UTC).is_err(), "{text}");
        }
    }

    #[test]
    fn the_default_zone_needs_no_name() {
        let zone = TimeZone::posix("JST-9").unwrap();
        assert_eq!(utc("2030-01-05T09:00", &zone).unwrap(), "2030-01-05T00:00:00Z");
        assert_eq!(utc("2030-01-05 09:00 UTC", &zone).unwrap(), "2030-01-05T09:00:00Z");
    }
}
