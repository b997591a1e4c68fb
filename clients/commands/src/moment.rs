//! Formats timestamps for display, in UTC and in the user's time zone.

use jiff::{civil, tz::TimeZone};

use crate::output::words;

/// A time in UTC, and what clocks say then in the zone: `Wed 2027-02-03 13:00 UTC (08:00 in America/New_York)`.
pub(crate) fn said(unix_ms: u64, zone: &TimeZone) -> String {
    format!("{} UTC{}", words::minute(unix_ms), beside(unix_ms, zone))
}

/// The zone of the user. Pictures in unit tests must not depend on the machine, so there it is UTC.
pub(crate) fn own_zone() -> TimeZone {
    if cfg!(test) { TimeZone::UTC } else { TimeZone::system() }
}

/// A time to the second, in UTC and in the user's zone: `2027-02-03T13:00:00Z (08:00 in America/New_York)`.
pub(crate) fn both(unix_ms: u64) -> String {
    format!("{}{}", words::utc(unix_ms), beside(unix_ms, &own_zone()))
}

/// What follows a time in UTC: ` (08:00 in America/New_York)`. It is empty where clocks in the zone show UTC.
pub(crate) fn beside(unix_ms: u64, zone: &TimeZone) -> String {
    let there = words::time(unix_ms).to_zoned_datetime(zone.clone());
    if there.offset().is_zero() {
        return String::new();
    }
    let is_same_day = there.date() == words::time(unix_ms).to_zoned_datetime(TimeZone::UTC).date();
    let clock = there.strftime(if is_same_day { "%H:%M" } else { "%a %H:%M" });
    format!(" ({clock} {})", place(zone))
}

/// Adds the clock of the zone to each time in a sentence. Replicas write reasons, and they know UTC alone.
pub(crate) fn in_sentence(text: &str, zone: &TimeZone) -> String {
    const LENGTH: usize = "2026-11-22 14:05:00".len();
    let time_at_end = |part: &str| {
        let part = part.strip_suffix(" UTC").or_else(|| part.strip_suffix('Z'))?;
        let time: civil::DateTime = part.get(part.len().checked_sub(LENGTH)?..)?.parse().ok()?;
        let time = time.to_zoned_datetime(TimeZone::UTC).ok()?.timestamp();
        u64::try_from(time.as_millisecond()).ok()
    };
    let mut said = String::new();
    // A time ends with "UTC" or with "Z".
    for part in text.split_inclusive(['C', 'Z']) {
        said.push_str(part);
        if let Some(unix_ms) = time_at_end(part) {
            said.push_str(&beside(unix_ms, zone));
        }
    }
    said
}

/// When within a year the clocks of the zone change, so that something that is repeated in UTC comes at another hour there.
pub(crate) fn shift(unix_ms: u64, zone: &TimeZone) -> Option<String> {
    const YEAR_MS: u64 = 366 * 86_400_000;
    let from = words::time(unix_ms);
    let change = zone.following(from).next()?;
    let at = change.timestamp();
    let day = at.to_zoned_datetime(zone.clone());
    let moved = day.offset() != from.to_zoned_datetime(zone.clone()).offset();
    let later_ms = u64::try_from(at.as_millisecond()).ok()?.checked_sub(unix_ms)?;
    let clock = from.to_zoned_datetime(day.offset().to_time_zone());
    (moved && later_ms < YEAR_MS).then(|| {
        format!(
            "from {}, the local time is {} {}",
            day.strftime("%a %Y-%m-%d"),
            clock.strftime("%H:%M"),
            place(zone)
        )
    })
}

fn place(zone: &TimeZone) -> String {
    zone.iana_name().map_or_else(|| "here".to_owned(), |name| format!("in {name}"))
}

#[cfg(test)]
mod tests {
    use rowen_spec::Moment;

    use super::*;

    const NOW_MS: u64 = 1_796_130_000_000; // 2026-12-01 13:00 UTC

    #[test]
    fn times_are_utc_unless_they_say_otherwise() {
        let said = |text| Moment::parse(text, NOW_MS).map(|moment| words::utc(moment.unix_ms));
        for (text, time) in [
            ("+2h", "2026-12-01T15:00:00Z"),
            ("22:00", "2026-12-01T22:00:00Z"),
            ("08:00", "2026-12-02T08:00:00Z"),
            ("2026-12-24 08:00", "2026-12-24T08:00:00Z"),
            ("2026-12-24T08:00:00+01:00", "2026-12-24T07:00:00Z"),
            ("22:00-08:00", "2026-12-02T06:00:00Z"),
            ("10:00+01:00", "2026-12-02T09:00:00Z"),
            ("20:00+05:30[Europe/Berlin]", "2026-12-01T14:30:00Z"),
            ("2026-12-24 08:00-08:00", "2026-12-24T16:00:00Z"),
            ("now+1hour", "2026-12-01T14:00:00Z"),
            ("now+90", "2026-12-01T13:01:30Z"),
            ("tomorrow", "2026-12-02T00:00:00Z"),
            ("noon[Europe/Berlin]", "2026-12-02T11:00:00Z"),
            ("2026-12-24", "2026-12-24T00:00:00Z"),
            ("22:00[Europe/Berlin]", "2026-12-01T21:00:00Z"),
            ("2027-02-03T08:00:00[America/New_York]", "2027-02-03T13:00:00Z"),
            ("2027-07-03 08:00 [Europe/Berlin]", "2027-07-03T06:00:00Z"),
        ] {
            assert_eq!(said(text).as_deref(), Ok(time), "{text}");
        }
        for wrong in ["now+1year", "25:00", "2026-13-01", "+2", "", "22:00[Berlin]", "22:00[UTC"] {
            assert!(said(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_time_is_said_for_both_clocks() {
        let berlin = TimeZone::get("Europe/Berlin").unwrap();
        let at = Moment::parse("2026-12-24 23:30", NOW_MS).unwrap().unix_ms;
        assert_eq!(said(at, &berlin), "Thu 2026-12-24 23:30 UTC (Fri 00:30 in Europe/Berlin)");
        assert_eq!(said(at, &TimeZone::UTC), "Thu 2026-12-24 23:30 UTC");
        let wanted = "from Sun 2027-03-28, the local time is 01:30 in Europe/Berlin";
        assert_eq!(shift(at, &berlin).as_deref(), Some(wanted));
        assert_eq!(shift(at, &TimeZone::UTC), None);
    }

    #[test]
    fn times_in_sentences_get_the_clock_of_the_zone() {
        let berlin = TimeZone::get("Europe/Berlin").unwrap();
        let check = |text: &str, expect: &str| {
            assert_eq!(in_sentence(text, &berlin), expect);
            assert_eq!(in_sentence(text, &TimeZone::UTC), text);
        };
        check(
            "starts by 2026-12-24 23:30:00 UTC at the latest",
            "starts by 2026-12-24 23:30:00 UTC (Fri 00:30 in Europe/Berlin) at the latest",
        );
        check(
            "2027-07-03T06:00:00Z by Zoë",
            "2027-07-03T06:00:00Z (08:00 in Europe/Berlin) by Zoë",
        );
        check("CPUs of the queue über-long-name UTC", "CPUs of the queue über-long-name UTC");
    }
}
