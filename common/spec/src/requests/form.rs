//! Reads a request from the fields of a web form, with the parser of the command line.

use std::error::Error as _;

use clap::{
    Arg, ArgAction, ArgMatches, Args, Command,
    error::{ContextKind, ErrorKind},
};

use crate::{Problem, count_error, reject_signed_counts};

/// `field` returns the text for a flag or an argument. An empty text omits it, and each line repeats a repeatable flag.
pub fn from_form<T: Args>(field: &dyn Fn(&str) -> String) -> Result<T, Problem> {
    let matches = parse(T::augment_args(Command::new("form")), field)?;
    T::from_arg_matches(&matches).map_err(|error| Problem::new("", error.kind().to_string()))
}

fn name(argument: &Arg) -> &str {
    argument.get_long().unwrap_or(argument.get_id().as_str())
}

fn parse(command: Command, field: &dyn Fn(&str) -> String) -> Result<ArgMatches, Problem> {
    let mut command = command.no_binary_name(true).disable_help_flag(true);
    command.build();
    let (mut flags, mut positional) = (Vec::new(), vec!["--".to_owned()]);
    for argument in command.get_arguments() {
        let (name, text) = (name(argument), field(name(argument)));
        match argument.get_action() {
            _ if text.is_empty() && argument.is_required_set() => {
                return Err(Problem::new(name, "is required"));
            }
            _ if text.is_empty() => {}
            _ if argument.is_positional() => positional.push(text),
            ArgAction::SetTrue => flags.push(format!("--{name}")),
            ArgAction::Append => {
                let values =
                    text.trim().split(['\n', argument.get_value_delimiter().unwrap_or('\n')]);
                flags.extend(values.map(|value| format!("--{name}={}", value.trim())));
            }
            _ => flags.push(format!("--{name}={text}")),
        }
    }
    let matches =
        command.try_get_matches_from_mut([flags, positional].concat()).map_err(|error| {
            let named = |kind| {
                let shown = error.get(kind).map(ToString::to_string).unwrap_or_default();
                command
                    .get_arguments()
                    .find(|one| shown.starts_with(&one.to_string()))
                    .map_or("", name)
            };
            let text = match error.kind() {
                ErrorKind::MissingRequiredArgument => "is required".to_owned(),
                ErrorKind::ArgumentConflict => {
                    format!("cannot be combined with {}", named(ContextKind::PriorArg))
                }
                kind => error.source().map_or(kind.to_string(), ToString::to_string),
            };
            Problem::new(
                named(ContextKind::InvalidArg),
                count_error(&error).map_or(text, str::to_owned),
            )
        })?;
    reject_signed_counts(&command, &matches).map(|()| matches)
}
