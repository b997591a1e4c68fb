//! Parses values whose unit is optional. It never guesses another unit than the documented one.

use std::{ops::RangeInclusive, str::FromStr};

use crate::counts::whole;

/// The plausible memory of a worker or for a GPU. A smaller number is probably in GiB, and a larger one in bytes.
pub(crate) const WORKER_MIB: RangeInclusive<u64> = 256..=1 << 26;

/// A size such as `64GiB`. A number without a unit is in MiB.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    /// The size in bytes.
    pub bytes: u64,
    /// The number, if it was written without a unit.
    bare: Option<u64>,
}

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Size, String> {
        Ok(Size { bytes: crate::size_bytes(text)?, bare: text.trim().parse().ok() })
    }
}

impl Size {
    /// A message if the size has no unit and is not plausible in MiB.
    pub fn missing_unit(self, plausible_mib: RangeInclusive<u64>) -> Option<String> {
        let number = self.bare.filter(|mib| *mib > 0 && !plausible_mib.contains(mib))?;
        let fix = match number < *plausible_mib.start() {
            true => format!("write {number}GiB or {number}MiB"),
            false => format!("if you meant bytes, write {}MiB", number.div_ceil(1 << 20)),
        };
        Some(format!("{number} has no unit, so it means {number} MiB; {fix}"))
    }
}

/// A parser for a whole percentage, such as `20` or `20%`.
pub fn percent_in(range: RangeInclusive<u32>) -> impl Fn(&str) -> Result<u32, String> + Clone {
    move |text| {
        let percent = whole(text.strip_suffix('%').unwrap_or(text)).ok();
        percent.filter(|percent| range.contains(percent)).ok_or_else(|| {
            format!("use a whole percentage from {} to {}", range.start(), range.end())
        })
    }
}

/// A parser for whole seconds, such as `300` or `5m`.
pub fn seconds_up_to(max: u64) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| {
        let seconds = text.parse().map(std::time::Duration::from_secs);
        match seconds.or_else(|_| crate::duration(text))? {
            time if time.subsec_nanos() > 0 => Err("use a whole number of seconds".to_owned()),
            time if time.as_secs() > max => Err(format!("use at most {max} seconds")),
            time => Ok(time.as_secs()),
        }
    }
}
