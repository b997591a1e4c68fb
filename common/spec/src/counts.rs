//! Parses whole numbers, and names the cause if a text is not one.

use std::{
    any::TypeId,
    error::Error as _,
    num::{IntErrorKind, ParseIntError},
    str::FromStr,
};

use clap::{Arg, ArgMatches, Command, error::ContextKind};

use crate::Problem;

/// Parses a whole number without a sign.
pub fn whole<T: FromStr>(text: &str) -> Result<T, &'static str> {
    text.parse().ok().filter(|_| !has_plus(text)).ok_or_else(|| cause(text))
}

/// Whether the text is a number such as `+4`, which looks like an increase, but which the standard library reads as 4.
pub(crate) fn has_plus(text: &str) -> bool {
    text.strip_prefix('+').is_some_and(|rest| rest.parse::<u64>().is_ok())
}

/// Why `text` is not a whole number.
pub(crate) fn cause(text: &str) -> &'static str {
    match text.as_bytes() {
        [b'-', b'0'..=b'9', ..] => "must not be negative",
        [b'+', b'0'..=b'9', ..] => "must not have a sign, because it replaces the previous value",
        all @ [_, ..] if all.iter().all(u8::is_ascii_digit) => "is too large",
        [b'0'..=b'9', ..] if text.contains(char::is_alphabetic) => {
            "must be a whole number, without a unit"
        }
        [b'0'..=b'9', ..] => "must be one whole number, without a separator or a fraction",
        _ => "must be a whole number",
    }
}

/// The cause of clap's error, if a flag's value is not a whole number.
pub fn count_error(error: &clap::Error) -> Option<&'static str> {
    let kind = error.source()?.downcast_ref::<ParseIntError>()?.kind();
    let text = error.get(ContextKind::InvalidValue)?.to_string();
    (*kind == IntErrorKind::InvalidDigit).then(|| cause(&text))
}

/// Whether an argument's value is an unsigned integer.
pub fn is_count(arg: &Arg) -> bool {
    let counts = [
        TypeId::of::<u8>(),
        TypeId::of::<u16>(),
        TypeId::of::<u32>(),
        TypeId::of::<u64>(),
        TypeId::of::<usize>(),
    ];
    counts.into_iter().any(|count| arg.get_value_parser().type_id() == count)
}

/// Rejects a plus sign in any count of a command line, because clap's parsers for integers accept it.
pub fn reject_signed_counts(command: &Command, matches: &ArgMatches) -> Result<(), Problem> {
    for arg in command.get_arguments().filter(|arg| is_count(arg)) {
        let id = arg.get_id().as_str();
        let values = matches.try_get_raw(id).ok().flatten().into_iter().flatten();
        if let Some(text) = values.filter_map(|value| value.to_str()).find(|text| has_plus(text)) {
            return Err(Problem::new(arg.get_long().unwrap_or(id), cause(text)));
        }
    }
    let below =
        matches.subcommand().and_then(|(name, it)| Some((command.find_subcommand(name)?, it)));
    below.map_or(Ok(()), |(command, matches)| reject_signed_counts(command, matches))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_is_named() {
        assert_eq!(whole::<u32>("1000"), Ok(1_000));
        for (text, cause) in [
            ("-1", "negative"),
            ("+4", "sign"),
            ("1,000", "separator"),
            ("1.5", "fraction"),
            ("1k", "unit"),
            ("99999999999", "too large"),
        ] {
            assert!(whole::<u32>(text).unwrap_err().contains(cause), "{text}");
        }
    }
}
