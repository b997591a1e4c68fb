//! Lists the arguments that accept an empty value. All others reject it, including those of new commands.
//!
//! An ID, a name or a filter that selects something must never be listed here.

use std::ffi::OsString;

use clap::{Arg, CommandFactory as _, FromArgMatches as _, error::ErrorKind, parser::ValueSource};

use crate::args::{RowenArgs, everyday};

/// Parses a command line, and rejects its empty values and its counts with a sign.
pub(crate) fn parse(words: impl IntoIterator<Item = OsString>) -> Result<RowenArgs, clap::Error> {
    let words = Vec::from_iter(words);
    let quick = everyday::parser(&words).and_then(|command| parse_with(command, &words).ok());
    quick.map_or_else(|| parse_with(RowenArgs::command(), &words), Ok)
}

fn parse_with(mut command: clap::Command, words: &[OsString]) -> Result<RowenArgs, clap::Error> {
    let mut matches = command.try_get_matches_from_mut(words)?;
    rowen_terminal::reject_empty(&command, &matches, may_be_empty)?;
    rowen_spec::reject_signed_counts(&command, &matches)
        .map_err(|problem| clap::Error::raw(ErrorKind::ValueValidation, format!("{problem}\n")))?;
    let has_tls_flag = matches.value_source("tls") == Some(ValueSource::CommandLine);
    let mut args = RowenArgs::from_arg_matches_mut(&mut matches)
        .map_err(|error| error.format(&mut command))?;
    args.global.cluster.has_tls_flag = has_tls_flag;
    Ok(args)
}

fn may_be_empty(command: &str, arg: &Arg) -> bool {
    let value = arg.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str());
    let option = arg.get_long().unwrap_or_default();
    match command {
        _ if ["ARGS", "COMMAND", "LINE", "TEXT"].contains(&value) => true,
        // Service files pass variables that are empty by default.
        "agent" => true,
        // These options are the keys of a job file, whose parser validates them.
        "submit" | "plan" | "run" | "job submit" | "job plan" => {
            !["", "addr", "after", "context", "dependency"].contains(&option)
        }
        "step" => ["name", "exclude", "chdir"].contains(&option),
        "exec" => option == "chdir",
        "lease buy" => option == "name",
        "market set" => ["queue", "seller"].contains(&option),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use clap::Command;

    use super::*;

    /// `line` uses `''` for an empty word.
    fn check(line: &str, is_accepted: bool) {
        let words = line.split(' ').map(|word| word.replace("''", "").into());
        match parse(words) {
            Ok(_) => assert!(is_accepted, "{line}"),
            Err(error) => {
                let is_empty = error.kind() == ErrorKind::InvalidValue;
                assert!(!is_accepted && is_empty && error.exit_code() == 2, "{line}: {error}");
            }
        }
    }

    #[test]
    fn an_empty_selector_is_rejected() {
        for line in [
            "rowen cancel ''",
            "rowen cancel 7 \t",
            "rowen cancel --me ''",
            "rowen job cancel --me --name=",
            "rowen queue --user ''",
            "rowen --addr '' cancel --me",
            "rowen submit '' -- true",
            "rowen step --job '' -- true",
            "rowen key revoke app --tenant ''",
            "rowen key set app --model a,,b",
            "rowen token create ci --role submitter --tenant ''",
        ] {
            check(line, false);
        }
    }

    #[test]
    fn text_and_settings_may_be_empty() {
        for line in [
            "rowen cancel --me",
            "rowen node drain n1",
            "rowen node drain n1 -m ''",
            "rowen market set --queue ''",
            "rowen submit --exclude '' --container '' -- echo ''",
            "rowen submit train.sh ''",
            "rowen exec 7 -- echo ''",
            "rowen agent --server '' --node n1 --dir /d --task-user '' --addr ''",
        ] {
            check(line, true);
        }
    }

    /// The arguments of `command` and its subcommands that select something, and accept an empty value.
    fn lenient_selectors(command: &Command, path: &str) -> Vec<String> {
        const SELECTORS: [&str; 12] = [
            "FILLER", "ID", "IDENTITY", "JOB", "KEY", "LEASE", "MODEL", "NODE", "QUEUE", "STATE",
            "TENANT", "USER",
        ];
        let is_selector = |arg: &&Arg| {
            let names = arg.get_value_names().unwrap_or_default();
            names.iter().any(|name| SELECTORS.contains(&name.as_str()))
                || arg.get_help_heading() == Some("Job filters")
        };
        let own = command.get_arguments().filter(is_selector).filter(|arg| may_be_empty(path, arg));
        let inner = command.get_subcommands().flat_map(|inner| {
            lenient_selectors(inner, format!("{path} {}", inner.get_name()).trim())
        });
        own.map(|arg| format!("{path}: {}", arg.get_id())).chain(inner).collect()
    }

    #[test]
    fn no_command_accepts_an_empty_selector() {
        // These are settings, and select nothing.
        let found = lenient_selectors(&RowenArgs::command(), "");
        assert_eq!(found, ["market set: queue", "agent: simulate_model", "agent: task_user"]);
    }
}
