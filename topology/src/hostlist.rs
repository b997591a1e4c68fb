//! Expands and compresses Slurm host lists, such as `node[1101-1118,1200]`. Supports several bracket groups per name
//! and comma-separated names, and preserves leading zeros. The names are treated as opaque strings.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

/// The maximum number of names that a list may expand to.
pub const MAX_NAMES: usize = 65_536;

/// The maximum number of digits in a number, so that it fits in a `u64`.
const MAX_DIGITS: usize = 18;

/// Why a host list is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HostlistError {
    /// The list or one of its items is empty.
    #[error("empty name in {list:?}")]
    EmptyName {
        /// The whole list.
        list: String,
    },
    /// A bracket is unmatched.
    #[error("unmatched bracket in {list:?}")]
    Unbalanced {
        /// The whole list.
        list: String,
    },
    /// An item between brackets is neither a number such as `7` nor a range such as `1-8`.
    #[error("{range:?} is not a number or a range")]
    BadRange {
        /// The invalid item.
        range: String,
    },
    /// A range whose end lies before its start.
    #[error("the range {range:?} is descending")]
    Backwards {
        /// The range.
        range: String,
    },
    /// The list expands to more than [`MAX_NAMES`] names.
    #[error("the list expands to more than {MAX_NAMES} names")]
    TooMany,
}

/// Expands a host list, in order. If a name has several brackets, the last one varies fastest.
pub fn expand(list: &str) -> Result<Vec<String>, HostlistError> {
    let mut names = Vec::new();
    for item in split_outside_brackets(list)? {
        let item = item.trim();
        if item.is_empty() {
            return Err(HostlistError::EmptyName { list: list.to_owned() });
        }
        let grown = expand_item(item, MAX_NAMES - names.len())?;
        names.extend(grown);
    }
    Ok(names)
}

/// Builds a host list in which runs of consecutive numbers are ranges. `expand` returns the same names in the same
/// order, so this neither sorts them nor removes duplicates.
pub fn compress(names: &[String]) -> String {
    let mut out = String::new();
    let mut rest = names;
    while !rest.is_empty() {
        if !out.is_empty() {
            out.push(',');
        }
        rest = &rest[write_group(&mut out, rest)..];
    }
    out
}

/// Finds names that look like a range without brackets, and returns each with the list that was probably intended: for
/// example, `node01-04` with `node[01-04]`.
///
/// Machines can also be named by rack and slot, as in `r01-04`. Such a name is not returned if another name has the
/// same rack or the same slot.
pub fn bare_ranges<'a>(names: impl Iterator<Item = &'a String>) -> Vec<(&'a str, String)> {
    let names: BTreeSet<&str> = names.map(String::as_str).collect();
    let pairs: Vec<_> =
        names.into_iter().filter_map(|name| Some((name, two_numbers(name)?))).collect();
    let mut lows = BTreeMap::<(&str, u64), usize>::new();
    let mut highs = BTreeMap::<(&str, u64), usize>::new();
    for (_, (low, high)) in &pairs {
        *lows.entry((low.prefix, low.value)).or_default() += 1;
        *highs.entry((low.prefix, high.value)).or_default() += 1;
    }
    let mut found = Vec::new();
    for (name, (low, high)) in &pairs {
        let is_alone = lows[&(low.prefix, low.value)] == 1 && highs[&(low.prefix, high.value)] == 1;
        let is_padded_alike =
            !high.digits.starts_with('0') || high.digits.len() == low.digits.len();
        if is_alone && is_padded_alike && low.value < high.value {
            let meant = format!("{}[{}-{}]{}", low.prefix, low.digits, high.digits, high.suffix);
            found.push((*name, meant));
        }
    }
    found
}

/// Extracts the two numbers of `node1-4` or `node1-node4`. A longer chain, as in `ip-10-0-1-23`, is not a range.
fn two_numbers(name: &str) -> Option<(Numbered<'_>, Numbered<'_>)> {
    let high = Numbered::split(name)?;
    let low = Numbered::split(high.prefix)?;
    let between = low.suffix.strip_prefix('-')?;
    let is_chain = Numbered::split(low.prefix).is_some_and(|before| before.suffix == "-");
    let is_range = between == low.prefix || (between.is_empty() && !is_chain);
    is_range.then_some((low, high))
}

/// Splits a list at the commas outside brackets.
fn split_outside_brackets(list: &str) -> Result<Vec<&str>, HostlistError> {
    let unbalanced = || HostlistError::Unbalanced { list: list.to_owned() };
    let mut items = Vec::new();
    let (mut start, mut inside) = (0, false);
    for (at, byte) in list.bytes().enumerate() {
        match byte {
            b'[' if inside => return Err(unbalanced()),
            b'[' => inside = true,
            b']' if !inside => return Err(unbalanced()),
            b']' => inside = false,
            b',' if !inside => {
                items.push(&list[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    if inside {
        return Err(unbalanced());
    }
    items.push(&list[start..]);
    Ok(items)
}

/// Expands one item, whose brackets must be balanced, to at most `room` names.
fn expand_item(item: &str, room: usize) -> Result<Vec<String>, HostlistError> {
    let mut names = vec![String::new()];
    let mut rest = item;
    while let Some((literal, after)) = rest.split_once('[') {
        let (ranges, tail) = after.split_once(']').expect("the brackets were balanced above");
        let numbers = expand_ranges(ranges, room)?;
        if names.len().saturating_mul(numbers.len()) > room {
            return Err(HostlistError::TooMany);
        }
        names = names
            .iter()
            .flat_map(|name| numbers.iter().map(move |number| format!("{name}{literal}{number}")))
            .collect();
        rest = tail;
    }
    if names.len() > room {
        return Err(HostlistError::TooMany);
    }
    for name in &mut names {
        name.push_str(rest);
    }
    Ok(names)
}

/// Expands the text between two brackets, such as `1101-1118,1200`.
fn expand_ranges(ranges: &str, room: usize) -> Result<Vec<String>, HostlistError> {
    let mut numbers = Vec::new();
    for range in ranges.split(',').map(str::trim) {
        let (low_text, high_text) = range.split_once('-').unwrap_or((range, range));
        let bad = || HostlistError::BadRange { range: range.to_owned() };
        let (low, high) = (number(low_text).ok_or_else(bad)?, number(high_text).ok_or_else(bad)?);
        // `1-010` is ambiguous, because Slurm takes the padding from the lower bound.
        if high_text.starts_with('0') && high_text.len() != low_text.len() {
            return Err(bad());
        }
        if high < low {
            return Err(HostlistError::Backwards { range: range.to_owned() });
        }
        if high - low >= (room - numbers.len().min(room)) as u64 {
            return Err(HostlistError::TooMany);
        }
        let width = low_text.len();
        numbers.extend((low..=high).map(|n| format!("{n:0width$}")));
    }
    Ok(numbers)
}

fn number(text: &str) -> Option<u64> {
    let plausible = (1..=MAX_DIGITS).contains(&text.len());
    (plausible && text.bytes().all(|b| b.is_ascii_digit())).then(|| text.parse().ok()).flatten()
}

/// Writes the longest prefix of `names` that fits in one pair of brackets, and returns the number of names written.
fn write_group(out: &mut String, names: &[String]) -> usize {
    let Some(head) = Numbered::split(&names[0]) else {
        out.push_str(&names[0]);
        return 1;
    };
    let group: Vec<Numbered<'_>> = names
        .iter()
        .map_while(|name| Numbered::split(name).filter(|n| n.is_alike(&head)))
        .collect();
    if group.len() == 1 {
        out.push_str(&names[0]);
        return 1;
    }
    let _ = write!(out, "{}[", head.prefix);
    let mut at = 0;
    while at < group.len() {
        let low = &group[at];
        let run = group[at..].iter().enumerate().take_while(|(i, n)| low.is_followed_by(n, *i));
        let run = run.count();
        let comma = if at == 0 { "" } else { "," };
        match run {
            1 => _ = write!(out, "{comma}{}", low.digits),
            _ => _ = write!(out, "{comma}{}-{}", low.digits, group[at + run - 1].digits),
        }
        at += run;
    }
    let _ = write!(out, "]{}", head.suffix);
    group.len()
}

/// A name, split around its last run of digits.
struct Numbered<'a> {
    prefix: &'a str,
    digits: &'a str,
    value: u64,
    suffix: &'a str,
}

impl<'a> Numbered<'a> {
    fn split(name: &'a str) -> Option<Numbered<'a>> {
        let end = name.rfind(|c: char| c.is_ascii_digit())? + 1;
        let start = name[..end]
            .rfind(|c: char| !c.is_ascii_digit())
            .map_or(0, |at| at + name[at..].chars().next().map_or(1, char::len_utf8));
        let digits = &name[start..end];
        let value = number(digits)?;
        Some(Numbered { prefix: &name[..start], digits, value, suffix: &name[end..] })
    }

    fn is_alike(&self, other: &Numbered<'_>) -> bool {
        self.prefix == other.prefix && self.suffix == other.suffix
    }

    /// Whether `other` comes `steps` names after `self` in the expansion of a range.
    fn is_followed_by(&self, other: &Numbered<'_>, steps: usize) -> bool {
        let width = self.digits.len();
        other.value == self.value + steps as u64
            && other.digits == format!("{:0width$}", other.value)
    }
}
