//! Helpers for names: validation, natural sort order, and the common prefix of a rack's hosts.

use std::cmp::Ordering;

use crate::check::check_name;

/// Whether an inventory may use this name.
pub(super) fn usable(name: &str) -> bool {
    check_name("", name).is_ok()
}

/// Compares names in natural order: `n2` comes before `n10`.
pub fn natural(a: &str, b: &str) -> Ordering {
    let (mut a_rest, mut b_rest) = (a, b);
    while !a_rest.is_empty() && !b_rest.is_empty() {
        let (a_run, b_run) = (run(&mut a_rest), run(&mut b_rest));
        let order = match (value(a_run), value(b_run)) {
            (Some(x), Some(y)) => x.cmp(&y),
            _ => a_run.cmp(b_run),
        };
        if order.is_ne() {
            return order;
        }
    }
    (a_rest.len().cmp(&b_rest.len())).then_with(|| a.cmp(b))
}

/// Removes and returns the leading run of digits or of other characters.
fn run<'a>(rest: &mut &'a str) -> &'a str {
    let digit = rest.starts_with(|c: char| c.is_ascii_digit());
    let end = rest.find(|c: char| c.is_ascii_digit() != digit).unwrap_or(rest.len());
    let (head, tail) = rest.split_at(end);
    *rest = tail;
    head
}

/// The digits without leading zeros, preceded by their count. These pairs sort in numeric order.
fn value(run: &str) -> Option<(usize, &str)> {
    if !run.starts_with(|c: char| c.is_ascii_digit()) {
        return None;
    }
    let digits = run.trim_start_matches('0');
    Some((digits.len(), digits))
}

/// Splits a name into its prefix and its trailing number.
pub fn ending(name: &str) -> Option<(&str, u32)> {
    let start = name
        .rfind(|c: char| !c.is_ascii_digit())
        .map_or(0, |at| at + name[at..].chars().next().map_or(1, char::len_utf8));
    let number = name[start..].parse().ok()?;
    Some((&name[..start], number))
}

/// The common prefix of the names up to its last separator: `a05-dgx-01` for `a05-dgx-01-c[01-18]`.
pub fn common_stem<'a>(mut names: impl Iterator<Item = &'a str>) -> &'a str {
    let Some(first) = names.next() else { return "" };
    let shared = names.fold(first.len(), |shared, name| {
        let same = first.bytes().zip(name.bytes()).take_while(|(x, y)| x == y).count();
        shared.min(same)
    });
    // The last part is removed even if the prefix is a whole name.
    let head = first.get(..shared).unwrap_or_default();
    head.rfind(['-', '_', '.']).map_or("", |at| &head[..at])
}
