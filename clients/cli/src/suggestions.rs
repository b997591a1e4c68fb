//! Suggests corrections for common command-line mistakes: Slurm options, dashes altered by a word processor, and a
//! command without a preceding `--`.
//!
//! The parser already rejects all of these. This module only replaces the parser's suggestion.

use std::env;
use std::path::Path;

use clap::Parser as _;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use rowen_text::lookalike;

use crate::{args::RowenArgs, help};

/// Flags of `sbatch` and `srun`, and how `rowen submit` says the same.
const SLURM: [(&[&str], &str); 22] = [
    (&["--time"], "a time limit is -t 24:00:00 or --time-limit 24h"),
    (&["--mem"], "memory of each worker: --set resources.memory=64GiB"),
    (&["--mem-per-cpu", "--mem-per-gpu"], "memory of each worker: --set resources.memory=64GiB"),
    (&["--cpus", "--cpus-per-task", "-c"], "CPUs of each worker: --set resources.cpus=8"),
    (&["--job-name", "-J"], "the name of a job is --name"),
    (&["-N"], "a node of the job is a worker: -n 4 or --workers 4"),
    (
        &["--ntasks"],
        "-n counts workers, each on one node; for several processes on each: --set processes_per_worker=8",
    ),
    (
        &["--ntasks-per-node", "--tasks-per-node"],
        "processes on each worker: --set processes_per_worker=8",
    ),
    (&["--gres", "-G", "--gpus-per-node"], "GPUs of each worker: -g 8 or --gpus 8"),
    (&["--gpus-per-task"], "GPUs of each worker: -g 8 or --gpus 8"),
    (&["--partition"], "a partition is a queue: --queue NAME"),
    (&["--account", "-A"], "an account is a tenant: --set tenant=NAME"),
    (&["--chdir", "-D"], "the folder of the tasks is --set working_dir=FOLDER"),
    (&["--export"], "variables: --env NAME, --env NAME=VALUE or --env-all"),
    (&["--exclusive"], "nodes for this job alone: --set nodes.exclusive=true"),
    (&["--constraint", "-C"], "choose nodes by their labels, in nodes.labels of a job file"),
    (&["--requeue"], "leave it out: a job that lost a node or made room starts again by itself"),
    (&["--test-only"], "rowen plan says when and where it would start"),
    (&["--wrap"], "write the command behind --: rowen submit -- sh -c 'COMMAND'"),
    (&["--qos"], "the queue decides whose turn it is: --queue NAME"),
    (&["--container-image"], "the image of a container is --container IMAGE"),
    (&["--pty"], "a job has no terminal; its output is in rowen logs"),
];

/// Reads the command line, or ends the process with what is wrong with it.
pub(crate) fn parse() -> RowenArgs {
    RowenArgs::try_parse().unwrap_or_else(|error| {
        if let ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand =
            error.kind()
        {
            help::grouped().try_get_matches().err().unwrap_or(error).exit();
        }
        let words: Vec<_> =
            env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
        hinted(error, &words).exit()
    })
}

/// The error with a better tip, where there is one.
fn hinted(mut error: clap::Error, words: &[String]) -> clap::Error {
    let wrong = error.get(ContextKind::InvalidArg).or(error.get(ContextKind::InvalidSubcommand));
    let Some(ContextValue::String(wrong)) = wrong else { return error };
    let is_unknown = error.kind() == ErrorKind::UnknownArgument;
    let submits = |word: &String| word == "submit" || word == "plan";
    let verb = words.iter().position(submits).filter(|_| is_unknown);
    let hint = lookalike(wrong)
        .or_else(|| verb.and_then(|verb| command(words, verb + 1)))
        .or_else(|| verb.and_then(|_| of_slurm(wrong)));
    if let Some(hint) = hint {
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::SuggestedSubcommand);
        let hint = ContextValue::StyledStrs(vec![StyledStr::from(hint)]);
        error.insert(ContextKind::Suggested, hint);
    }
    error
}

fn of_slurm(flag: &str) -> Option<String> {
    let flag = flag.split('=').next().unwrap_or_default();
    let known = SLURM.iter().find(|(flags, _)| flags.contains(&flag));
    known.map(|(_, hint)| (*hint).to_owned())
}

/// Where the command begins, if there is one: the first word that is neither a flag nor the value of one.
fn command(words: &[String], verb: usize) -> Option<String> {
    if words.iter().any(|word| word == "--") {
        return None;
    }
    let begins = |at: &usize| {
        !words[*at].starts_with('-') && RowenArgs::try_parse_from(&words[..*at]).is_ok()
    };
    let at = (verb..words.len()).find(begins)?;
    let (flags, command) = (words[1..at].join(" "), words[at..].join(" "));
    let is_file = Path::new(&words[at]).is_file();
    Some(match is_file {
        false => format!("put -- before the command: rowen {flags} -- {command}"),
        true => {
            let rest = words[at + 1..].join(" ");
            format!("put -- before what the script gets: rowen {flags} {} -- {rest}", words[at])
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, expect: &str) {
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let error = RowenArgs::try_parse_from(&words).expect_err(line);
        let said = hinted(error, &words).to_string();
        assert!(said.contains(&format!("tip: {expect}")), "{line}: {said}");
        assert_eq!(said.matches("tip:").count(), 1, "{said}");
    }

    #[test]
    fn flags_of_slurm_have_names_here() {
        check("rowen submit --time=24:00:00 -- x", "a time limit is -t 24:00:00");
        check("rowen submit -N 4 -- x", "a node of the job is a worker: -n 4");
        check("rowen submit -J big -- x", "the name of a job is --name");
        check("rowen plan --mem 64G -- x", "memory of each worker");
        check("rowen job submit --cpus 4 -- x", "CPUs of each worker");
        check("rowen submit --qos=high -- x", "the queue decides");
    }

    #[test]
    fn a_command_without_dashes_before_it_is_found() {
        let expect = "put -- before the command: rowen submit -n 2 -- python train.py --lr 1";
        check("rowen submit -n 2 python train.py --lr 1", expect);
    }

    #[test]
    fn a_dash_that_is_none_is_named() {
        check("rowen queue \u{2013}-tenant x", "it has a long dash; type -");
    }
}
