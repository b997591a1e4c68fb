//! Parses numbers as spreadsheets, Python and R write them, without converting through floating point.

/// The number as a whole number of the `places`th decimal: `12.5` is 12,500 with 3 places. What is finer is cut off. `None`: it is no number
/// from 0 up, or too large.
pub(crate) fn scaled(text: &str, places: i32) -> Option<u64> {
    let text = text.strip_prefix('+').unwrap_or(text);
    let (mantissa, exponent) = match text.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, exponent.parse::<i32>().ok()?),
        None => (text, 0),
    };
    let (whole, part) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if (whole.is_empty() && part.is_empty()) || !digits(whole) || !digits(part) {
        return None;
    }
    // The digits without a point, and how many places the point moves to the right of the last one.
    let all = format!("{whole}{part}");
    let all = all.trim_start_matches('0');
    let shift = exponent.checked_add(places)?.checked_sub(part.len() as i32)?;
    match shift {
        _ if all.is_empty() => Some(0),
        0.. => all.parse::<u64>().ok()?.checked_mul(10u64.checked_pow(shift as u32)?),
        _ => {
            let kept = all.len().saturating_sub(shift.unsigned_abs() as usize);
            if kept == 0 { Some(0) } else { all[..kept].parse().ok() }
        }
    }
}

/// The same for a number that must be whole: `12`, `12.0` and `1.2e1`.
pub(crate) fn whole(text: &str) -> Option<u64> {
    let value = scaled(text, 0)?;
    (scaled(text, 6)? == value.checked_mul(1_000_000)?).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_exactly() {
        for (text, millis) in [
            ("12", 12_000),
            ("12.5", 12_500),
            ("0.0009", 0),
            (".5", 500),
            ("3.6005E+03", 3_600_500),
            ("0E+00", 0),
            ("1.5e-1", 150),
            ("007", 7_000),
        ] {
            assert_eq!(scaled(text, 3), Some(millis), "{text}");
        }
        for bad in
            ["", ".", "-1", "1e", "1,5", "NaN", "inf", "1.2.3", "1e99", "99999999999999999999"]
        {
            assert_eq!(scaled(bad, 3), None, "{bad}");
        }
        assert_eq!([whole("8"), whole("8.0"), whole("8.5")], [Some(8), Some(8), None]);
    }
}
