//! Parses and formats the days of a report. A day is in UTC, and is counted from 1970.

use std::ops::RangeInclusive;

use jiff::{civil::Date, tz::TimeZone};
use rowen_state::{model::FieldError, scheduler::accounting::day_of};
use rowen_views::words;

pub(super) const DAY_MS: u64 = 86_400_000;
const USUAL_DAYS: u32 = 7;
/// Ten years. Every day has a row, even if it is not recorded.
const MAX_DAYS: u32 = 3_660;

/// The days of a request that are not in the future.
pub(super) fn range(
    since: &str,
    until: &str,
    today: u32,
) -> Result<RangeInclusive<u32>, FieldError> {
    let [since, until] = [since, until].map(|text| text.trim().to_lowercase());
    let last = if until.is_empty() { Some(today) } else { day(&until, today) };
    let last = last
        .ok_or_else(|| invalid("until", &until, "use YYYY-MM-DD, today or yesterday"))?
        .min(today);
    let first = match since.as_str() {
        "" => Some(last.saturating_sub(USUAL_DAYS - 1)),
        text => day(text, today).or_else(|| Some((today + 1).saturating_sub(day_count(text)?))),
    };
    let fix = "use a number of whole days such as 7d, a date as YYYY-MM-DD, today or yesterday";
    match first.ok_or_else(|| invalid("since", &since, fix))? {
        first if first > today => {
            Err(FieldError::new("since", "is in the future", "use an earlier day; days are in UTC"))
        }
        first if first > last => {
            Err(FieldError::new("since", "is after the last day", "swap the two days"))
        }
        first if last - first >= MAX_DAYS => Err(FieldError::new(
            "since",
            "is over ten years before the last day",
            "select fewer days; 13 months are kept",
        )),
        first => Ok(first..=last),
    }
}

pub(super) fn day_text(day: u32) -> String {
    words::time(u64::from(day) * DAY_MS).strftime("%Y-%m-%d").to_string()
}

fn day(text: &str, today: u32) -> Option<u32> {
    match text {
        "today" => Some(today),
        "yesterday" => today.checked_sub(1),
        _ => {
            let start =
                TimeZone::UTC.to_timestamp(Date::strptime("%Y-%m-%d", text).ok()?.at(0, 0, 0, 0));
            Some(day_of(start.ok()?.as_millisecond().try_into().ok()?))
        }
    }
}

/// `24h` is no number of days, because it would suggest a start in the middle of one.
fn day_count(text: &str) -> Option<u32> {
    let (count, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
    let days = match unit.trim_start() {
        "d" | "day" | "days" => 1,
        "w" | "week" | "weeks" => 7,
        _ => return None,
    };
    count.parse::<u32>().ok()?.checked_mul(days).filter(|days| *days > 0)
}

fn invalid(field: &str, text: &str, fix: &str) -> FieldError {
    FieldError::new(field, format!("{:?} is not a day", words::shortened(text, 40)), fix)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TODAY: u32 = 20_828;

    #[test]
    fn a_range_ends_with_today_unless_it_names_a_last_day() {
        for (since, until, expected) in [
            ("7d", "", "2027-01-04 2027-01-10"),
            (" 2 Weeks", "yesterday", "2026-12-28 2027-01-09"),
            ("", "2027-1-7", "2027-01-01 2027-01-07"),
            ("Today", "2030-01-01", "2027-01-10 2027-01-10"),
            ("2027-01-11", "", "since"),
            ("today", "yesterday", "since"),
            ("1999-01-01", "", "since"),
            ("7d", "2d", "until"),
        ] {
            let found = range(since, until, TODAY)
                .map(|days| format!("{} {}", day_text(*days.start()), day_text(*days.end())));
            assert_eq!(
                found.unwrap_or_else(|error| error.to_string()[..5].to_owned()),
                expected,
                "{since} {until}"
            );
        }
        for since in [
            "7",
            "0d",
            "-7d",
            "24h",
            "1.5d",
            "7m",
            "20270109",
            "27-01-09",
            "2027-02-30",
            "99999999999d",
            "d",
            "é",
        ] {
            assert!(range(since, "", TODAY).is_err(), "{since}");
        }
    }

    #[test]
    fn every_day_survives_its_text() {
        (0..=TODAY).for_each(|one| assert_eq!(day(&day_text(one), TODAY), Some(one)));
    }
}
