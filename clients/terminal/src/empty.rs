//! Rejects empty values on a command line, for all commands at once.
//!
//! An empty value usually comes from an unset shell variable. The protocol cannot distinguish it from an omitted filter,
//! so it would select everything. This module does not check environment variables or defaults.

use clap::{Arg, ArgMatches, Command, error::ErrorKind, parser::ValueSource};

/// Fails if an argument, or a part of a comma-separated list, is empty or consists of spaces.
///
/// `command` must have produced `matches`. `may_be_empty` receives the subcommand's name, such as `job cancel`, and one
/// of its arguments.
pub fn reject_empty(
    mut command: &Command,
    mut matches: &ArgMatches,
    may_be_empty: fn(&str, &Arg) -> bool,
) -> Result<(), clap::Error> {
    let mut path = Vec::new();
    let mut levels = vec![(command, matches)];
    while let Some((name, inner)) = matches.subcommand()
        && let Some(subcommand) = command.find_subcommand(name)
    {
        (command, matches) = (subcommand, inner);
        path.push(command.get_name());
        levels.push((command, matches));
    }
    let path = path.join(" ");
    for (command, matches) in levels {
        let is_rejected = |arg: &&Arg| is_empty(matches, arg) && !may_be_empty(&path, arg);
        if let Some(arg) = command.get_arguments().find(is_rejected) {
            let message = format!(
                "'{arg}' has an empty value; specify a value, and check for unset shell variables\n"
            );
            return Err(clap::Error::raw(ErrorKind::InvalidValue, message));
        }
    }
    Ok(())
}

fn is_empty(matches: &ArgMatches, arg: &Arg) -> bool {
    let id = arg.get_id().as_str();
    let mut values = matches.try_get_raw(id).ok().flatten().into_iter().flatten();
    values.any(|value| value.as_encoded_bytes().trim_ascii().is_empty())
        && matches.value_source(id) == Some(ValueSource::CommandLine)
}
