//! Calendar months in UTC, by which bills, budgets and goodput are summed.

use jiff::{Timestamp, ToSpan, tz::TimeZone};

pub(crate) fn time(unix_ms: u64) -> Timestamp {
    i64::try_from(unix_ms)
        .ok()
        .and_then(|ms| Timestamp::from_millisecond(ms).ok())
        .unwrap_or(Timestamp::MAX)
}

/// The start of the UTC month that contains this time.
pub(crate) fn month_start_ms(unix_ms: u64) -> u64 {
    let first = TimeZone::UTC.to_datetime(time(unix_ms)).date().first_of_month();
    TimeZone::UTC
        .to_timestamp(first.at(0, 0, 0, 0))
        .map_or(0, |start| start.as_millisecond() as u64)
}

/// The number of the UTC month that contains this time, from 1 to 12.
pub(crate) fn month_number(unix_ms: u64) -> i8 {
    TimeZone::UTC.to_datetime(time(unix_ms)).month()
}

/// When the month ends that has this moment, in UTC.
pub(crate) fn month_end_ms(unix_ms: u64) -> u64 {
    let first = TimeZone::UTC.to_datetime(time(unix_ms)).date().first_of_month();
    let next =
        first.checked_add(1.month()).and_then(|day| TimeZone::UTC.to_timestamp(day.at(0, 0, 0, 0)));
    next.map_or(u64::MAX, |next| next.as_millisecond() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn months_end_at_midnight_in_utc() {
        let ms = |text: &str| text.parse::<Timestamp>().unwrap().as_millisecond() as u64;
        assert_eq!(month_end_ms(ms("2026-12-31T23:59:59.999Z")), ms("2027-01-01T00:00:00Z"));
        assert_eq!(month_end_ms(ms("2028-02-01T00:00:00Z")), ms("2028-03-01T00:00:00Z"));
    }
}
