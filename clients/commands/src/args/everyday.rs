//! Builds a parser for only the command that was typed. Building all commands takes longer than most of them run.

use std::ffi::OsString;

use clap::{Args as _, Command, Subcommand as _};

use super::{
    ExecArgs, GlobalArgs, JobIdArgs, JobIdsArgs, JobVerb, LogsArgs, NodeVerb, QueueArgs,
    ReportArgs, RunJobArgs, StepArgs, SubmitArgs, WatchArgs,
};
use crate::{guard::flags, verbs::team::TeamVerb};

/// Adds a command's arguments or subcommands.
type Augment = fn(Command) -> Command;

const COMMANDS: [(&str, Augment); 15] = [
    ("cancel", JobIdsArgs::augment_args),
    ("checkpoint", std::convert::identity),
    ("exec", ExecArgs::augment_args),
    ("heartbeat", std::convert::identity),
    ("job", JobVerb::augment_subcommands),
    ("logs", LogsArgs::augment_args),
    ("node", NodeVerb::augment_subcommands),
    ("queue", QueueArgs::augment_args),
    ("report", ReportArgs::augment_args),
    ("run", RunJobArgs::augment_args),
    ("status", WatchArgs::augment_args),
    ("step", StepArgs::augment_args),
    ("submit", SubmitArgs::augment_args),
    ("team", TeamVerb::augment_subcommands),
    ("why", JobIdArgs::augment_args),
];

/// A parser for the first word that names one of these commands. If that word is only an option's value, or belongs to
/// another command, the parser fails. Its errors and help are incomplete, so the caller then uses the whole parser.
pub(crate) fn parser(words: &[OsString]) -> Option<Command> {
    let named = |word: &OsString| COMMANDS.iter().find(|(name, _)| word == name);
    let (name, augment) = words.iter().skip(1).find_map(named)?;
    let root = GlobalArgs::augment_args(Command::new("rowen").disable_help_subcommand(true));
    Some(root.subcommand(flags::add(augment(Command::new(*name)))))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::args::RowenArgs;

    /// Every argument and subcommand, with the settings that affect parsing.
    fn outline(command: &Command) -> String {
        let below: Vec<String> = command.get_subcommands().map(outline).collect();
        let args: Vec<_> = command.get_arguments().collect();
        let groups: Vec<_> = command.get_groups().collect();
        format!("{} {args:?} {groups:?} {below:?}", command.get_name())
    }

    #[test]
    fn each_command_is_the_same_as_in_the_whole_parser() {
        let whole = RowenArgs::command();
        for (name, _) in COMMANDS {
            let small = parser(&["rowen", "-o", "json", name].map(OsString::from)).unwrap();
            let [small, whole] =
                [&small, &whole].map(|it| outline(it.find_subcommand(name).unwrap()));
            assert!(small == whole, "{name}");
        }
    }
}
