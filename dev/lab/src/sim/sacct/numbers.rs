//! Formats the numbers of a replay for people.

use jiff::Timestamp;

/// The units of durations: the seconds from which each is used, its length, its name, and whether it has a decimal.
const UNITS: [(f64, f64, &str, bool); 4] = [
    (0.0, 1.0, "s", false),
    (90.0, 60.0, "min", false),
    (5_400.0, 3_600.0, "h", true),
    (172_800.0, 86_400.0, "days", true),
];

/// A rounded number with thousands separators.
pub(super) fn grouped(number: f64) -> String {
    let digits = format!("{:.0}", number.max(0.0));
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A count with its noun, such as `1 job` or `1,200 jobs`.
pub(super) fn counted(count: usize, noun: &str) -> String {
    format!("{} {noun}{}", grouped(count as f64), if count == 1 { "" } else { "s" })
}

pub(super) fn dollars(amount: f64) -> String {
    if amount < 100.0 { format!("${amount:.2}") } else { format!("${}", grouped(amount)) }
}

pub(super) fn duration(seconds: f64) -> String {
    let [text] = durations([seconds]);
    text
}

/// Durations that a reader compares, with one unit and one precision. The unit suits the longest duration, or is one
/// step smaller if another duration is too short for that unit.
pub(super) fn durations<const N: usize>(seconds: [f64; N]) -> [String; N] {
    let longest = seconds.into_iter().fold(0.0, f64::max);
    let shortest = seconds.into_iter().filter(|one| *one > 0.0).fold(longest, f64::min);
    let mut unit = UNITS.iter().rposition(|(from_s, ..)| longest >= *from_s).unwrap_or(0);
    if unit > 0 && shortest < UNITS[unit].0 {
        unit -= 1;
    }
    let (_, unit_s, name, has_decimal) = UNITS[unit];
    seconds.map(|seconds| match has_decimal {
        true => format!("{:.1} {name}", seconds / unit_s),
        false => format!("{} {name}", grouped(seconds / unit_s)),
    })
}

/// A Unix time in the given `strftime` format.
pub(super) fn date(unix_ms: u64, format: &str) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.unwrap_or(Timestamp::MAX).strftime(format).to_string()
}
