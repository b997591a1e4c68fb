//! Parses points in time in Slurm's syntax, as in `--begin` and `sacct --starttime`.

use jiff::{Span, ZonedDateTime, civil};

/// Parses a time in the zone of `now`. A time of day alone means today if `looks_back`, and otherwise its next
/// occurrence.
pub fn moment(text: &str, now: &ZonedDateTime, looks_back: bool) -> Result<u64, String> {
    let found = parse(&text.trim().to_ascii_lowercase(), now, looks_back);
    let found = found.map(|at| u64::try_from(at.timestamp().as_millisecond()).unwrap_or(0));
    found.ok_or_else(|| {
        format!(
            "{text:?} is not a time; use a value such as 16:00, 4pm, 2026-12-24T08:00 or now+2hours"
        )
    })
}

fn parse(text: &str, now: &ZonedDateTime, looks_back: bool) -> Option<ZonedDateTime> {
    if let Some(offset) = text.strip_prefix("now") {
        return now.checked_add(span(offset)?).ok();
    }
    let (date, rest) = split_date(text, now.date())?;
    let clock = match rest.trim_start_matches(['t', '-', ' ']) {
        "" if date.is_some() => civil::Time::midnight(),
        _ if rest.trim() == "teatime" => civil::time(16, 0, 0, 0),
        clock => time_of_day(clock)?,
    };
    let on =
        |date: civil::Date| date.to_datetime(clock).to_zoned_datetime(now.time_zone().clone()).ok();
    let at = on(date.unwrap_or(now.date()))?;
    if date.is_none() && !looks_back && at < *now {
        on(now.date().tomorrow().ok()?)
    } else {
        Some(at)
    }
}

/// Parses `+90`, `-2days` or nothing. The default unit is seconds.
fn span(offset: &str) -> Option<Span> {
    if offset.is_empty() {
        return Some(Span::new());
    }
    let (number, unit) = offset.split_at(offset.find(char::is_alphabetic).unwrap_or(offset.len()));
    let units =
        [("seconds", 1), ("minutes", 60), ("hours", 3_600), ("days", 86_400), ("weeks", 604_800)];
    let (_, seconds) = units.iter().find(|(name, _)| name.starts_with(unit))?;
    Span::new().try_seconds(number.trim().parse::<i64>().ok()?.checked_mul(*seconds)?).ok()
}

/// Splits off `today`, `tomorrow`, `YYYY-MM-DD`, `MM/DD[/YY]` or `MMDD[YY]`.
fn split_date(text: &str, today: civil::Date) -> Option<(Option<civil::Date>, &str)> {
    for (word, date) in [("today", today), ("tomorrow", today.tomorrow().ok()?)] {
        if let Some(rest) = text.strip_prefix(word) {
            return Some((Some(date), rest));
        }
    }
    if let Some((date, rest)) =
        text.split_at_checked(10).filter(|(date, _)| date.matches('-').count() == 2)
        && let Ok(date) = date.parse()
    {
        return Some((Some(date), rest));
    }
    let (date, rest) = text.split_at(text.find(['-', ' ']).unwrap_or(text.len()));
    let parts: Vec<&str> = match date.len() {
        _ if date.contains(['/', '.']) => date.split(['/', '.']).collect(),
        4 | 6 if date.bytes().all(|byte| byte.is_ascii_digit()) => {
            (0..date.len()).step_by(2).map(|at| &date[at..at + 2]).collect()
        }
        _ => return Some((None, text)),
    };
    let year = parts.get(2).map_or(Some(today.year()), |year| year.parse().ok())?;
    let year = if year < 100 { year + 2_000 } else { year };
    let date = civil::Date::new(year, parts.first()?.parse().ok()?, parts.get(1)?.parse().ok()?);
    Some((Some(date.ok()?), rest))
}

fn time_of_day(text: &str) -> Option<civil::Time> {
    let named = [("midnight", 0), ("elevenses", 11), ("noon", 12), ("fika", 15)];
    if let Some((_, hour)) = named.iter().find(|(name, _)| *name == text) {
        return Some(civil::time(*hour, 0, 0, 0));
    }
    let half = [("am", 0), ("pm", 12)]
        .into_iter()
        .find_map(|(end, add)| Some((text.strip_suffix(end)?, add)));
    let parts = half.map_or(text, |(clock, _)| clock.trim_end()).split(':');
    let parts: Vec<i8> = parts.map(|part| part.parse().ok()).collect::<Option<_>>()?;
    let hour = match (half, &parts[..]) {
        (Some((_, add)), [hour @ 1..=12, ..]) => hour % 12 + add,
        (None, [hour, _, ..]) => *hour,
        _ => return None,
    };
    let part = |at: usize| parts.get(at).copied().unwrap_or(0);
    civil::Time::new(hour, part(1), part(2), 0).ok().filter(|_| parts.len() <= 3)
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    fn now() -> ZonedDateTime {
        "2026-12-29T12:00[+01:00]".parse().unwrap()
    }

    #[test]
    fn every_documented_form_is_read() {
        let check = |text, looks_back, expect: &str| {
            assert_eq!(
                parse(text, &now(), looks_back).unwrap().datetime(),
                expect.parse::<civil::DateTime>().unwrap(),
                "{text}"
            );
        };
        check("4pm", false, "2026-12-29T16:00");
        check("teatime", false, "2026-12-29T16:00");
        check("12:30am", false, "2026-12-30T00:30");
        check("08:00", true, "2026-12-29T08:00");
        check("tomorrow", false, "2026-12-30T00:00");
        check("now-2days", true, "2026-12-27T12:00");
        check("now+90", false, "2026-12-29T12:01:30");
        check("1970-01-01-00:00:01", true, "1970-01-01T00:00:01");
        check("2026-12-27t01:00", true, "2026-12-27T01:00");
        check("12/01/25-10:00", true, "2025-12-01T10:00");
        check("0704", true, "2026-07-04T00:00");
        for invalid in ["", "16", "13pm", "2026-13-01", "now+x"] {
            assert_eq!(parse(invalid, &now(), false), None, "{invalid}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_time_of_day_is_within_the_next_day(text in "[0-9]{1,2}(:[0-9]{1,2}){0,2}(am|pm|é)?") {
            if let Some(at) = parse(&text, &now(), false) {
                prop_assert!(at >= now() && at < now().tomorrow().unwrap());
            }
        }
    }
}
