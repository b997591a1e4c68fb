//! Parses the times, durations and resource lists in the cells of an accounting export.

use jiff::{Timestamp, civil::DateTime, tz::Offset};

/// The words that `sacct` prints instead of a time or a duration.
const ABSENT: [&str; 6] = ["", "None", "Unknown", "INVALID", "UNLIMITED", "Partition_Limit"];
/// Other unambiguous formats, from `SLURM_TIME_FORMAT` or a spreadsheet. `03/04/2026` is ambiguous, and is rejected.
const TIME_FORMATS: [&str; 4] =
    ["%Y/%m/%d %H:%M:%S", "%d.%m.%Y %H:%M:%S", "%d %b %Y %H:%M:%S", "%a %b %e %H:%M:%S %Y"];
/// No job runs for a century. The bound keeps sums of times far from overflowing.
const MAX_DURATION_MS: u64 = 36_500 * 86_400_000;

pub(super) fn is_absent(text: &str) -> bool {
    ABSENT.iter().any(|word| word.eq_ignore_ascii_case(text))
}

/// Parses Unix seconds, an ISO 8601 time, or one of [`TIME_FORMATS`]. A time without an offset is read as UTC.
pub(super) fn time_ms(text: &str) -> Option<u64> {
    let timestamp = match text.parse::<i64>() {
        // Smaller numbers are spreadsheet dates or dates without separators.
        Ok(seconds) => Timestamp::from_second(seconds).ok().filter(|_| seconds >= 100_000_000)?,
        Err(_) if text.get(11..)?.contains(['Z', 'z', '+', '-']) => text.parse().ok()?,
        Err(_) => {
            let other = || TIME_FORMATS.iter().find_map(|one| DateTime::strptime(one, text).ok());
            Offset::UTC.to_timestamp(text.parse().ok().or_else(other)?).ok()?
        }
    };
    timestamp.as_millisecond().try_into().ok()
}

/// Parses `[DAYS-][HOURS:]MINUTES:SECONDS`.
pub(super) fn duration_ms(text: &str) -> Option<u64> {
    let number = |text: &str| text.parse::<u32>().ok().map(u64::from);
    let (days, clock) =
        text.split_once('-').map_or((None, text), |(days, rest)| (Some(days), rest));
    let (hours, minutes, seconds) = match clock.split(':').collect::<Vec<_>>()[..] {
        [hours, minutes, seconds] => (hours, minutes, seconds),
        [minutes, seconds] if days.is_none() => ("0", minutes, seconds),
        _ => return None,
    };
    let hours = number(days.unwrap_or("0"))? * 24 + number(hours)?;
    let ms = ((hours * 60 + number(minutes)?) * 60 + number(seconds)?) * 1_000;
    (ms <= MAX_DURATION_MS).then_some(ms)
}

/// Parses a whole number of some unit.
pub(super) fn scaled_ms(text: &str, unit_ms: u64) -> Option<u64> {
    text.parse::<u64>().ok()?.checked_mul(unit_ms).filter(|ms| *ms <= MAX_DURATION_MS)
}

/// Parses a count. `sacct` abbreviates multiples of 1,024 with `K`.
pub(super) fn count(text: &str) -> Option<u32> {
    match text.strip_suffix('K') {
        Some(multiples) => multiples.parse::<u32>().ok()?.checked_mul(1_024),
        None => text.parse().ok(),
    }
}

/// The resources of a job.
#[derive(Debug, Default)]
pub(super) struct Resources<'a> {
    pub(super) gpus: u32,
    /// The MIG slices, which are not included in `gpus`.
    pub(super) slices: u32,
    /// The GPU model, if the job used exactly one.
    pub(super) model: Option<&'a str>,
    pub(super) nodes: Option<u32>,
}

/// Parses a list such as `cpu=8,gres/gpu:a100=4,gres/gpu=4,node=1`, in which the typed counts repeat the total.
pub(super) fn tres(text: &str) -> Option<Resources<'_>> {
    let (mut total, mut typed, mut nodes) = (None, Vec::new(), None);
    for item in text.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        let (name, value) = item.split_once('=')?;
        match (name, name.strip_prefix("gres/gpu:")) {
            (_, Some(model)) => typed.push((model, count(value)?)),
            ("gres/gpu", _) => total = Some(count(value)?),
            ("node", _) => nodes = Some(count(value)?),
            _ => {}
        }
    }
    let sum = typed.iter().try_fold(0_u32, |sum, (_, count)| sum.checked_add(*count))?;
    let slices = typed.extract_if(.., |(model, _)| rowen_spec::is_mig_type(model));
    let slices = slices.map(|(_, count)| count).sum();
    let gpus = total.unwrap_or(sum).saturating_sub(slices);
    let model = typed.iter().find(|(_, count)| *count == gpus).map(|(model, _)| *model);
    Some(Resources { gpus, slices, model, nodes })
}

/// Parses Rowen's `WORKERS×GPUS`. A fraction of a GPU counts as no GPU.
pub(super) fn gang(text: &str) -> Option<Resources<'_>> {
    let (workers, each) = text.split_once('×')?;
    let workers = count(workers.split('/').next()?)?;
    let each = if each.starts_with("0.") { 0 } else { count(each)? };
    Some(Resources {
        gpus: workers.checked_mul(each)?,
        slices: 0,
        model: None,
        nodes: Some(workers),
    })
}
