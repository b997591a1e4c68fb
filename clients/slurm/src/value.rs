//! The values of output fields, which sort by their meaning and print in Slurm's formats.

use std::{fmt, sync::LazyLock};

use jiff::{Timestamp, ZonedDateTime, fmt::strtime, tz::TimeZone};
use rowen_terminal::ToPrintable as _;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Value {
    Number(u64),
    /// Printed with its control characters escaped.
    Text(String),
    /// A Unix time in milliseconds, and the word to print if it is 0.
    Time(u64, &'static str),
    /// Seconds, as `[D-][HH:]MM:SS` without leading zeros.
    Short(u64),
    /// Seconds, as `[D-]HH:MM:SS`.
    Clock(u64),
    /// MiB, in the largest unit that keeps the number whole.
    Memory(u64),
    /// A measured amount of memory in KiB.
    Kib(u64),
}

impl<T: Into<String>> From<T> for Value {
    fn from(text: T) -> Value {
        Value::Text(text.into())
    }
}

impl Value {
    pub(crate) fn count(number: impl Into<u64>) -> Value {
        Value::Number(number.into())
    }

    /// `text`, or `absent` if it is missing or empty.
    pub(crate) fn or(text: Option<&str>, absent: &str) -> Value {
        text.filter(|text| !text.is_empty()).unwrap_or(absent).into()
    }

    /// A duration that can be unlimited.
    pub(crate) fn limit(seconds: Option<u64>, format: fn(u64) -> Value) -> Value {
        seconds.map_or("UNLIMITED".into(), format)
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Value::Number(number) => write!(f, "{number}"),
            Value::Text(ref text) if text.bytes().all(|byte| (b' '..=b'~').contains(&byte)) => {
                f.write_str(text)
            }
            Value::Text(ref text) => {
                f.write_str(&text.replace('\n', "\\n").replace('\t', "\\t").to_printable())
            }
            Value::Time(0, absent) => f.write_str(absent),
            Value::Time(unix_ms, absent) => match Timestamp::from_millisecond(unix_ms as i64) {
                Ok(time) => {
                    static FORMAT: LazyLock<Option<String>> =
                        LazyLock::new(|| crate::variable("SLURM_TIME_FORMAT"));
                    let time = time.to_zoned_datetime(TimeZone::system());
                    f.write_str(&format_time(&time, FORMAT.as_deref(), ZonedDateTime::now))
                }
                Err(_) => f.write_str(absent),
            },
            Value::Short(all) | Value::Clock(all) => {
                let (days, hours, minutes, seconds) =
                    (all / 86_400, all / 3_600 % 24, all / 60 % 60, all % 60);
                match self {
                    _ if days > 0 => write!(f, "{days}-{hours:02}:{minutes:02}:{seconds:02}"),
                    Value::Clock(_) => write!(f, "{hours:02}:{minutes:02}:{seconds:02}"),
                    _ if hours > 0 => write!(f, "{hours}:{minutes:02}:{seconds:02}"),
                    _ => write!(f, "{minutes}:{seconds:02}"),
                }
            }
            Value::Kib(kib) => write!(f, "{kib}K"),
            Value::Memory(0) => f.write_str("0"),
            Value::Memory(mib) => {
                // Slurm also changes the unit for half of the next unit.
                let (mut number, mut units) = (mib, "MGTP".chars());
                while number % 1_024 == 0 && units.as_str().len() > 1 {
                    number /= 1_024;
                    units.next();
                }
                match (units.next().unwrap_or('P'), units.next()) {
                    (_, Some(unit)) if number > 1_024 && number % 512 == 0 => {
                        write!(f, "{}.50{unit}", number / 1_024)
                    }
                    (unit, _) => write!(f, "{number}{unit}"),
                }
            }
        }
    }
}

/// Formats a time as `SLURM_TIME_FORMAT` specifies. As in Slurm, an invalid format means the standard one.
fn format_time(
    time: &ZonedDateTime,
    format: Option<&str>,
    now: impl Fn() -> ZonedDateTime,
) -> String {
    let format = match format {
        Some("relative") => Some(match time.date().duration_since(now().date()).as_hours() / 24 {
            0 => "%H:%M:%S",
            -1 => "Ystday %H:%M",
            1 => "Tomorr %H:%M",
            2..=6 => "%a %H:%M",
            -365..=365 => "%-d %b %H:%M",
            _ => "%-d %b %Y",
        }),
        format => format.filter(|format| format.contains('%')),
    };
    let chosen = format.and_then(|format| strtime::format(format, time).ok());
    chosen.unwrap_or_else(|| time.strftime("%Y-%m-%dT%H:%M:%S").to_string())
}

/// Writes increasing indexes as ranges, such as `1-3,7`.
pub(crate) fn ranges(indexes: &[u32]) -> String {
    let runs = indexes.chunk_by(|a, b| a + 1 == *b).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        run => run[0].to_string(),
    });
    runs.collect::<Vec<_>>().join(",")
}

/// The line with the current time that precedes long listings.
pub(crate) fn timestamp_line() -> String {
    format!("{}\n", ZonedDateTime::now().strftime("%a %b %d %H:%M:%S %Y"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_follow_the_time_format() {
        let at = |day: i64| {
            Timestamp::from_second(day * 86_400 + 61).unwrap().to_zoned_datetime(TimeZone::UTC)
        };
        let check = |format, day, expect| {
            assert_eq!(format_time(&at(day), Some(format), || at(10)), expect)
        };
        check("%s", 1, "86461");
        check("standard", 1, "1970-01-02T00:01:01");
        check("%", 1, "1970-01-02T00:01:01");
        check("relative", 10, "00:01:01");
        check("relative", 9, "Ystday 00:01");
        check("relative", 1, "2 Jan 00:01");
        check("relative", 400, "5 Feb 1971");
    }

    #[test]
    fn values_print_as_in_slurm() {
        let check = |value: Value, expect: &str| assert_eq!(value.to_string(), expect);
        check(Value::Short(61), "1:01");
        check(Value::Short(3_600), "1:00:00");
        check(Value::Clock(61), "00:01:01");
        check(Value::Clock(90_000), "1-01:00:00");
        check(Value::Memory(4_000), "4000M");
        check(Value::Memory(1_536), "1.50G");
        check(Value::Memory(1 << 20), "1T");
        assert!(!Value::from("a\nb\x1b[2J").to_string().contains(char::is_control));
    }
}
