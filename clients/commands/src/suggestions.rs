//! Suggests corrections for common command-line mistakes: guessed names, Slurm options, dashes altered by a word
//! processor, and a command without a preceding `--`.
//!
//! The parser already rejects all of these. This module only replaces the parser's suggestion.

mod guesses;

use std::env;
use std::path::Path;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, Parser as _};
use rowen_text::lookalike;

use crate::{args::RowenArgs, empty, help};

/// Flags of `sbatch` and `srun`, other common guesses, and how `rowen submit` says the same.
const SLURM: [(&[&str], &str); 22] = [
    (&["--time"], "to set a time limit, use -t 24:00:00 or --time-limit 24h"),
    (
        &["--gpu-model", "--gpu-type", "--model"],
        "to select a GPU model, use --set resources.gpu_model=H100",
    ),
    (&["--mem-per-cpu", "--mem-per-gpu"], "to set the memory per worker, use --memory 64GiB"),
    (&["--cpus-per-task"], "to set the CPUs per worker, use --cpus 8"),
    (&["--job-name", "-J"], "to name the job, use --name"),
    (&["-N"], "to set the number of nodes, use -n 4 or --workers 4"),
    (
        &["--ntasks"],
        "-n counts workers, each on one node; for several processes per worker, use --set processes_per_worker=8",
    ),
    (
        &["--ntasks-per-node", "--tasks-per-node"],
        "to set the processes per worker, use --set processes_per_worker=8",
    ),
    (&["--gres", "-G", "--gpus-per-node"], "to set the GPUs per worker, use -g 8 or --gpus 8"),
    (&["--gpus-per-task"], "to set the GPUs per worker, use -g 8 or --gpus 8"),
    (&["--partition"], "partitions are called queues; use --queue NAME"),
    (&["--account", "-A"], "accounts are called teams; use --team NAME"),
    (&["--chdir", "-D"], "to set the working directory, use --set working_dir=DIR"),
    (&["--export"], "to export variables, use --env NAME, --env NAME=VALUE or --env-all"),
    (&["--exclusive"], "for exclusive nodes, use --set nodes.exclusive=true"),
    (&["--constraint", "-C"], "to select nodes by label, set nodes.labels in a job file"),
    (
        &["--requeue"],
        "omit this option; jobs are requeued automatically after a node failure or preemption",
    ),
    (&["--test-only"], "use `rowen plan` to see when and where the job would start"),
    (&["--wrap"], "put the command after --: rowen submit -- sh -c 'COMMAND'"),
    (&["--qos"], "the queue determines the scheduling order; use --queue NAME"),
    (&["--container-image"], "to run in a container, use --container IMAGE"),
    (&["--pty"], "to run a job in a terminal, use `rowen run --pty`"),
];

/// Reads the command line, or ends the process with what is wrong with it.
pub(crate) fn parse() -> RowenArgs {
    empty::parse(env::args_os()).unwrap_or_else(|error| {
        if let ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand =
            error.kind()
        {
            help::grouped().try_get_matches().err().unwrap_or(error).exit();
        }
        let words: Vec<_> =
            env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
        hinted(of_negative_value(&error, &words).unwrap_or(error), &words).exit()
    })
}

/// The error with a better tip, where there is one.
fn hinted(mut error: clap::Error, words: &[String]) -> clap::Error {
    if let Some(text) = count_message(&error) {
        return clap::Error::raw(ErrorKind::ValueValidation, text + "\n");
    }
    let wrong = error.get(ContextKind::InvalidArg).or(error.get(ContextKind::InvalidSubcommand));
    let Some(ContextValue::String(wrong)) = wrong else { return error };
    let is_unknown = error.kind() == ErrorKind::UnknownArgument;
    let submits = |word: &String| word == "submit" || word == "plan";
    let verb = words.iter().position(submits).filter(|_| is_unknown);
    let hint = lookalike(wrong)
        .or_else(|| job_in_list(wrong, words))
        .or_else(|| verb.and_then(|verb| command(words, verb + 1)))
        .or_else(|| verb.and_then(|_| of_slurm(wrong)))
        .or_else(|| guesses::tip(&RowenArgs::command(), wrong, words));
    if let Some(hint) = hint {
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::SuggestedSubcommand);
        let hint = ContextValue::StyledStrs(vec![StyledStr::from(hint)]);
        error.insert(ContextKind::Suggested, hint);
    }
    error
}

/// The message for a value that is not a whole number, with its cause.
fn count_message(error: &clap::Error) -> Option<String> {
    let (value, arg) = (error.get(ContextKind::InvalidValue)?, error.get(ContextKind::InvalidArg)?);
    Some(format!("invalid value '{value}' for '{arg}': {}", rowen_spec::count_error(error)?))
}

/// The option's own error for `--limit -1`, where clap reads the value as an unknown option.
fn of_negative_value(error: &clap::Error, words: &[String]) -> Option<clap::Error> {
    let unknown = error
        .get(ContextKind::InvalidArg)
        .filter(|_| error.kind() == ErrorKind::UnknownArgument)?;
    let unknown = Some(unknown.to_string()).filter(|word| word.parse::<i8>().is_ok())?;
    let at = words
        .windows(2)
        .position(|pair| pair[0].starts_with('-') && pair[1].starts_with(&unknown))?;
    let joined = [&words[..at], &[words[at..at + 2].join("=")], &words[at + 2..]].concat();
    RowenArgs::try_parse_from(joined)
        .err()
        .filter(|error| error.kind() == ErrorKind::ValueValidation)
}

/// The command to use if a job ID was passed to a command that lists jobs.
fn job_in_list(wrong: &str, words: &[String]) -> Option<String> {
    let at = words.iter().rposition(|word| word == wrong)?;
    let has = |names: &[&str]| words[..at].iter().any(|word| names.contains(&word.as_str()));
    let lists_jobs = match has(&["job"]) {
        true => has(&["list", "ls", "history"]),
        false => has(&["queue", "jobs"]) && !has(&["set", "list", "ls", "remove", "rm"]),
    };
    (lists_jobs && wrong.starts_with(|c: char| c.is_ascii_digit()))
        .then(|| format!("to show one job and its event history, use `rowen job show {wrong}`"))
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
            format!("put -- before the script's arguments: rowen {flags} {} -- {rest}", words[at])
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
        check("rowen submit --time=24:00:00 -- x", "to set a time limit, use -t 24:00:00");
        check("rowen submit -N 4 -- x", "to set the number of nodes, use -n 4");
        check("rowen submit -J big -- x", "to name the job, use --name");
        check("rowen plan --mem-per-gpu 64G -- x", "to set the memory per worker");
        check("rowen job submit --cpus-per-task 4 -- x", "to set the CPUs per worker");
        check("rowen submit --qos=high -- x", "the queue determines");
    }

    #[test]
    fn a_command_without_dashes_before_it_is_found() {
        let expect = "put -- before the command: rowen submit -n 2 -- python train.py --lr 1";
        check("rowen submit -n 2 python train.py --lr 1", expect);
    }

    #[test]
    fn the_error_for_a_count_names_its_cause() {
        for (flags, cause) in [
            ("--guarantee 1k", "without a unit"),
            ("--guarantee 1,000", "without a separator"),
            ("--guarantee -10", "must not be negative"),
            ("--user-max-running -1", "must not be negative"),
            ("--guarantee +4", "must not have a sign"),
        ] {
            let words = Vec::from_iter(
                format!("rowen queue set lab {flags}").split(' ').map(str::to_owned),
            );
            let error = empty::parse(words.iter().map(Into::into)).unwrap_err();
            let said = hinted(of_negative_value(&error, &words).unwrap_or(error), &words);
            assert!(said.to_string().contains(cause) && said.exit_code() == 2, "{said}");
        }
    }

    #[test]
    fn slurm_commands_have_equivalents() {
        check("rowen sbatch train.sh", "use `rowen submit`");
        check("rowen -o json squeue", "use `rowen queue`");
        check("rowen scancel 7", "use `rowen cancel`");
        check("rowen history", "use `rowen job history`");
    }

    #[test]
    fn a_guess_names_the_right_command_or_option() {
        for (guess, right) in [
            ("token revoke ci", "token remove"),
            ("--context dev token delete ci", "token remove"),
            ("key remove app", "key revoke"),
            ("join-token delete a", "join-token revoke"),
            ("node stop n1", "node drain"),
            ("job log 7", "job logs"),
            ("lease cancel 7", "lease end"),
            ("calendar remove night", "calendar cancel"),
            ("user remove ann", "user release"),
            ("job delete 7", "job cancel"),
            ("node remove n1", "node forget"),
            ("node release n1", "node undrain"),
            ("job story 7", "job history"),
            ("node events n1", "node history"),
            ("filler history chat", "filler story"),
            ("audit log", "audit export"),
            ("buyer show acme", "buyer list"),
            ("buyer invite ann", "member invite NAME --tenant BUYER"),
            ("model show m", "model list"),
            ("calendar list", "calendar"),
            ("queue create lab", "queue set"),
            ("context create a", "context set"),
            ("hold 7", "job hold"),
        ] {
            check(&format!("rowen {guess}"), &format!("use `rowen {right}`"));
        }
        check("rowen buyer delete acme", "buyers cannot be removed");
        check("rowen submit --gpu-model H100 -- x", "to select a GPU model");
        check("rowen submit --mem-per-cpu 1G -- x", "to set the memory");
        check("rowen cert issue --expires=1d", "use --days");
        check("rowen replay --data-dir x", "use --data");
        check("rowen tenant export --out x", "use --to");
    }

    #[test]
    fn a_job_id_after_a_list_command_suggests_job_show() {
        for line in ["rowen queue 7", "rowen queue --me 7", "rowen job history 7"] {
            check(line, "to show one job and its event history, use `rowen job show 7`");
        }
    }

    #[test]
    fn a_dash_that_is_none_is_named() {
        check("rowen queue \u{2013}-tenant x", "it has a long dash; type -");
    }
}
