//! Parses single values that users give as command-line options or in REST requests, with the syntax that files use.

use rowen_api::v1::{GuaranteedShape, JobState, LabelRule, job_settings::TimeLimit};
use rowen_topology::Level;

use crate::{Moment, counts::whole, now_ms, values};

/// The name of each job state.
const STATES: [(&str, JobState); 8] = [
    ("queued", JobState::Queued),
    ("holding", JobState::Holding),
    ("starting", JobState::Starting),
    ("running", JobState::Running),
    ("stopping", JobState::Stopping),
    ("completed", JobState::Completed),
    ("failed", JobState::Failed),
    ("cancelled", JobState::Cancelled),
];

/// Parses a duration, such as `90s`, `1.5h` or `02:30:00`.
pub fn duration(text: &str) -> Result<std::time::Duration, String> {
    values::Millis::parse(text).map(|ms| std::time::Duration::from_millis(ms.0))
}

/// Parses dollars into micro-dollars.
pub fn dollars(text: &str) -> Result<u64, String> {
    let micros = millionths(text)?;
    // A shell replaces an unquoted `$` and the digit after it with nothing.
    match text.trim().as_bytes() {
        [b'.', ..] | [b'0', b'0'..=b'9', ..] => Err(format!(
            "{text} looks like the rest of an amount whose $ and first digit the shell removed; \
             write the amount without $, like 2.50 or 0.50"
        )),
        _ => Ok(micros),
    }
}

/// Parses a total, such as a credit limit or a payment, into micro-dollars. Unlike a price, it can be in the thousands.
pub(crate) fn amount(text: &str) -> Result<u64, String> {
    let micros = dollars(text)?;
    reject_thousands_point(text.trim().trim_start_matches('$')).map(|()| micros)
}

/// Rejects a number such as `20.000`, which many countries read as twenty thousand.
///
/// Rowen prints no zero in the third decimal place, so each number that it prints is accepted.
pub(crate) fn reject_thousands_point(number: &str) -> Result<(), String> {
    let (first, part) = number.split_once('.').unwrap_or_default();
    let is_first_group = (1..=3).contains(&first.len()) && !first.starts_with('0');
    if is_first_group && part.len() == 3 && part.ends_with('0') {
        let decimal = number.trim_end_matches('0').trim_end_matches('.');
        return Err(format!(
            "{number} is ambiguous, because the point could be a thousands separator; write {first}{part} or {decimal}"
        ));
    }
    Ok(())
}

/// Parses the name in a filter, where a list would match nothing.
pub fn one_name(text: &str) -> Result<String, String> {
    match text.contains(',') {
        true => Err("takes one name, not a list".to_owned()),
        false => Ok(text.to_owned()),
    }
}

/// Parses a decimal number into millionths.
pub fn millionths(text: &str) -> Result<u64, String> {
    values::MicroDollars::parse(text).map(|amount| amount.0)
}

/// Parses a price, which must be greater than 0, into micro-dollars.
pub fn price(text: &str) -> Result<u64, String> {
    dollars(text).and_then(|micros| {
        (micros > 0).then_some(micros).ok_or("the price must be greater than 0".into())
    })
}

/// Parses a point in time, such as `22:00` or `+2h`.
pub fn moment(text: &str) -> Result<Moment, String> {
    Moment::parse(text, now_ms())
}

/// Parses a size, such as `64GiB`, into bytes.
pub fn size_bytes(text: &str) -> Result<u64, String> {
    values::Mib::parse(text).map(|size| size.0.saturating_mul(1 << 20))
}

/// Formats a duration in the syntax that [`duration`] parses.
pub fn duration_text(ms: u64) -> String {
    values::Millis(ms).to_string()
}

/// Parses a job state. Slurm's `pending`, `pd` and `r`, and the spelling `canceled`, are also accepted.
pub fn job_state(text: &str) -> Result<JobState, String> {
    let lowercase = text.to_ascii_lowercase();
    let name = match lowercase.as_str() {
        "pending" | "pd" => "queued",
        "r" => "running",
        "canceled" => "cancelled",
        name => name,
    };
    let found = STATES.into_iter().find(|(known, _)| *known == name);
    found.map(|(_, state)| state).ok_or_else(|| {
        format!("unknown job state; use one of {}", STATES.map(|(name, _)| name).join(", "))
    })
}

/// Parses a new time limit: a duration, `+DURATION` to extend the current limit, or `none`.
pub fn time_limit(text: &str) -> Result<TimeLimit, String> {
    if is_no_limit(text) {
        return Ok(TimeLimit::TimeLimitMs(0));
    }
    match values::Millis::parse(text.trim_start_matches('+'))?.0 {
        0 => Err("the time limit must be greater than 0; use `none` to remove it".to_owned()),
        ms if text.starts_with('+') => Ok(TimeLimit::MoreTimeMs(ms)),
        ms => Ok(TimeLimit::TimeLimitMs(ms)),
    }
}

/// Parses a guaranteed shape, `COUNTxLEVEL[:NODES]`. Returns `None` for `none`.
pub fn shape(text: &str) -> Result<Option<GuaranteedShape>, String> {
    if text.eq_ignore_ascii_case("none") {
        return Ok(None);
    }
    let wrong = || format!("{text:?} is not COUNTxLEVEL[:NODES], as in 2xnvlink or 1xblock:16");
    let (count, domain) = text.split_once('x').ok_or_else(wrong)?;
    let (level, nodes) = domain.split_once(':').unwrap_or((domain, "0"));
    Ok(Some(GuaranteedShape {
        count: whole(count).map_err(|_| wrong())?,
        level: level.parse::<Level>().map_err(|_| wrong())?.to_string(),
        nodes: whole(nodes).map_err(|_| wrong())?,
    }))
}

/// Parses a label rule: `KEY`, or `KEY=VALUE|VALUE`.
pub fn label_rule(rule: &str) -> LabelRule {
    match rule.split_once('=') {
        Some((key, values)) => LabelRule {
            key: key.to_owned(),
            test: "in".into(),
            values: values.split('|').map(str::to_owned).collect(),
        },
        None => LabelRule { key: rule.to_owned(), test: "exists".into(), values: Vec::new() },
    }
}

/// Parses the value of an extra replica's GPU-hour in dollars. With `none`, the parent queue's value applies.
pub fn replica_value(text: &str) -> Result<rowen_api::v1::ReplicaValue, String> {
    Ok(rowen_api::v1::ReplicaValue { micros: (text != "none").then(|| dollars(text)).transpose()? })
}

/// Parses the replicas of a role, as in `train=2-8` or `train=4`.
pub fn replica_range(text: &str) -> Result<rowen_api::v1::ReplicaRange, String> {
    let parsed = text.split_once('=').and_then(|(role, range)| {
        let (min, max) = range.split_once('-').unwrap_or((range, range));
        let (min, max) = (whole(min.trim()).ok()?, whole(max.trim()).ok()?);
        (min <= max && max > 0).then(|| rowen_api::v1::ReplicaRange {
            role: role.trim().to_owned(),
            min,
            max,
        })
    });
    parsed.ok_or_else(|| {
        "expected a role and a number or an increasing range, such as train=4 or train=2-8"
            .to_owned()
    })
}

/// Expands job names such as `sweep_[1-3]` as a host list. Any other string is returned unchanged.
///
/// For the tasks of an array, use [`crate::TaskRange`].
pub fn expand_tasks(id: String) -> Vec<String> {
    let tasks = if id.contains("_[") { rowen_convert::expand_names(&id) } else { None };
    tasks.unwrap_or_else(|| vec![id])
}

/// Whether the text is `none`, or one of Slurm's words for the absence of a limit.
pub(crate) fn is_no_limit(text: &str) -> bool {
    ["none", "unlimited", "infinite"].iter().any(|word| word.eq_ignore_ascii_case(text))
}
