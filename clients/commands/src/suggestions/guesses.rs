//! Names the subcommand or option that a user meant by a plausible guess, such as `token revoke`.
//!
//! Guesses are not aliases: a wrong match must not delete anything, and every alias has to be supported forever.

use clap::{Arg, Command};

/// Words with similar meanings. A guess leads to the first word of its groups that the command accepts.
const SYNONYMS: [&str; 14] = [
    "remove rm delete del revoke end cancel release forget",
    "cancel end drain kill stop terminate",
    "logs log",
    "history story events log",
    "create add new deploy buy invite issue submit",
    "set create add new update edit modify change",
    "show get describe inspect info status",
    "list ls show get describe inspect info status current",
    "use switch select",
    "--for --expires --days --duration --ttl --lifetime",
    "--dir --data --data-dir --directory",
    "--to --out --file",
    "--model --gpu-model",
    "--tenant --buyer --team",
];

/// A command, a guess below it, and the command to use instead. An entry also covers the synonyms of its guess.
const ELSEWHERE: [(&str, &str, &str); 21] = [
    ("", "sbatch", "submit"),
    ("", "srun", "submit --follow"),
    ("", "squeue", "queue"),
    ("", "scancel", "cancel"),
    ("", "sinfo", "node list"),
    ("", "sacct", "job history"),
    ("", "scontrol", "job"),
    ("", "nodes", "node list"),
    ("", "config", "context"),
    ("audit", "history", "audit export"),
    ("audit", "list", "audit export"),
    ("buyer", "invite", "member invite NAME --tenant BUYER"),
    ("buyer", "remove", "buyer set BUYER --credit 0"),
    ("calendar", "create", "calendar reserve"),
    ("calendar", "list", "calendar"),
    ("cluster", "use", "context use"),
    ("filler", "release", "filler promote"),
    ("market", "show", "market"),
    ("model", "create", "filler deploy"),
    ("node", "release", "node undrain"),
    ("power", "show", "power"),
];

/// The tip for `wrong`, an unknown subcommand or option among `words`.
pub(super) fn tip(rowen: &Command, wrong: &str, words: &[String]) -> Option<String> {
    let (path, command) = reached(rowen, wrong, words);
    let elsewhere = |guess: &str| {
        let (.., line) = ELSEWHERE.iter().find(|entry| (entry.0, entry.1) == (&path, guess))?;
        Some(match (path.as_str(), guess) {
            ("buyer", "remove") => {
                format!("buyers cannot be removed; to end a buyer's credit, use `rowen {line}`")
            }
            _ => format!("use `rowen {line}`"),
        })
    };
    let here = |word: &str| match word.strip_prefix("--") {
        Some(long) => command
            .get_arguments()
            .any(|arg| arg.get_long() == Some(long))
            .then(|| format!("use {word}")),
        None => {
            let line = format!("{path} {}", command.find_subcommand(word)?.get_name());
            Some(format!("use `rowen {}`", line.trim_start()))
        }
    };
    if here(wrong).is_some() {
        return None; // The word is right, but its position is not.
    }
    // Most commands that people try at the top level are about jobs.
    let of_job = command.find_subcommand("job").and_then(|job| job.find_subcommand(wrong));
    let groups = SYNONYMS.iter().filter(|group| group.split(' ').any(|word| word == wrong));
    let mut synonyms = groups.flat_map(|group| group.split(' '));
    elsewhere(wrong)
        .or_else(|| of_job.map(|found| format!("use `rowen job {}`", found.get_name())))
        .or_else(|| synonyms.clone().find_map(here))
        .or_else(|| synonyms.find_map(elsewhere))
}

/// The subcommand that the words before `wrong` select, and its name, such as `model batch`.
fn reached<'c>(rowen: &'c Command, wrong: &str, words: &[String]) -> (String, &'c Command) {
    let (mut path, mut command, mut words) = (Vec::new(), rowen, words.iter().skip(1));
    while let Some(word) = words.next().filter(|word| word.split('=').next() != Some(wrong)) {
        let is_named = |arg: &&Arg| {
            arg.get_long().is_some_and(|long| *word == format!("--{long}"))
                || arg.get_short().is_some_and(|short| *word == format!("-{short}"))
        };
        let option = command.get_arguments().chain(rowen.get_arguments()).find(is_named);
        if option.is_some_and(|option| option.get_action().takes_values()) {
            words.next();
        } else if let Some(inner) = command.find_subcommand(word) {
            path.push(inner.get_name());
            command = inner;
        }
    }
    (path.join(" "), command)
}

#[cfg(test)]
mod tests {
    use clap::{Parser as _, error::ErrorKind};

    use super::*;
    use crate::args::RowenArgs;

    #[test]
    fn every_suggested_command_exists() {
        for (.., line) in ELSEWHERE {
            let words = format!("rowen {line} --help");
            let error = RowenArgs::try_parse_from(words.split(' ')).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{line}: {error}");
        }
    }
}
