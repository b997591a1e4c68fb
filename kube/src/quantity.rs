//! Parses Kubernetes resource quantities, such as `500m` and `1.5Gi`.

/// The quantity in thousandths, rounded up. Returns `None` if it is malformed, negative or too large.
pub fn milli(text: &str) -> Option<u64> {
    let text = text.strip_prefix('+').unwrap_or(text);
    let (number, suffix) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = [whole, fraction].concat().parse().ok()?;
    let position = |all: &[&str]| all.iter().position(|one| *one == suffix);
    let (twos, tens) =
        if let Some(at) = position(&["n", "u", "m", "", "k", "M", "G", "T", "P", "E"]) {
            (0, 3 * at as i64 - 9)
        } else if let Some(at) = position(&["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"]) {
            (10 * (at + 1), 0)
        } else {
            (0, suffix.strip_prefix(['e', 'E'])?.parse::<i8>().ok()?.into())
        };
    let (value, tens) = (digits.checked_mul(1 << twos)?, tens + 3 - fraction.len() as i64);
    let scale = 10_u128.checked_pow(tens.unsigned_abs().try_into().ok()?)?;
    if tens < 0 { value.div_ceil(scale) } else { value.checked_mul(scale)? }.try_into().ok()
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::milli;

    #[test]
    fn examples() {
        let valid = [
            ("2", 2_000),
            ("500m", 500),
            (".5", 500),
            ("1.5Ki", 1_536_000),
            ("1e3", 1_000_000),
            ("1n", 1),
        ];
        valid
            .into_iter()
            .for_each(|(text, expected)| assert_eq!(milli(text), Some(expected), "{text}"));
        ["", "-1", "1K", "1.2.3", "Gi", "8Ei", "1e99"]
            .into_iter()
            .for_each(|text| assert_eq!(milli(text), None, "{text}"));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn equal_amounts_are_equal_in_every_notation(n in 0_u64..1 << 32) {
            prop_assert_eq!(milli(&format!("{}.{:03}", n / 1000, n % 1000)), Some(n));
            prop_assert_eq!(milli(&format!("{n}e-3")), Some(n));
            prop_assert_eq!(milli(&format!("{n}Mi")), Some((n << 20) * 1000));
            prop_assert_eq!(milli(&format!("{n}M")), milli(&format!("{n}000k")));
        }
    }
}
