//! Parses the words of `#SBATCH` lines into options and values, as getopt does for `sbatch`. If an option is repeated,
//! the last value wins.

use std::collections::BTreeMap;

use rowen_text::lookalike;

use super::table::{ALIASES, Known, OPTIONS, Takes, Use};
use super::words::Word;
use crate::explain::nearest;
use crate::{MAX_PROBLEMS, Problem};

/// An option as it was given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Given {
    /// Empty where it has none.
    pub(super) value: String,
    pub(super) line: u64,
}

/// The options of a script.
#[derive(Debug, Default)]
pub(super) struct Options {
    /// Those that become a part of the job, by name.
    pub(super) read: BTreeMap<&'static str, Given>,
    /// Those without which it runs as well.
    pub(super) noted: Vec<&'static str>,
    /// What is wrong.
    pub(super) problems: Vec<Problem>,
}

/// A problem with an option on a line.
pub(super) fn problem(option: &str, line: u64, text: impl Into<String>) -> Problem {
    let field = if option.is_empty() { String::new() } else { format!("--{option}") };
    Problem { line: Some(line), ..Problem::new(field, text) }
}

impl Options {
    /// Reads all words.
    pub(super) fn new(words: Vec<Word>) -> Options {
        let mut options = Options::default();
        let mut words = words.into_iter().peekable();
        while options.problems.len() <= MAX_PROBLEMS
            && let Some(Word { text, line }) = words.next()
        {
            let mut next = || words.next_if(|word| !word.text.starts_with("--")).map(|w| w.text);
            let taken = match text.strip_prefix("--") {
                Some(long) => options.long(long, line, &mut next),
                None => options.short(&text, line, &mut next),
            };
            if let Err(problem) = taken {
                options.problems.push(problem);
            }
        }
        options
    }

    /// `--nodes=2`, or `--nodes 2`; a name may be cut short where no other begins so.
    fn long(
        &mut self,
        text: &str,
        line: u64,
        next: &mut dyn FnMut() -> Option<String>,
    ) -> Result<(), Problem> {
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (text, None),
        };
        let known = find(name).ok_or_else(|| unknown(name, line))?;
        let value = match (known.takes, value) {
            (Takes::Nothing, Some(_)) => {
                return Err(problem(known.name, line, "takes no value; remove the value"));
            }
            (Takes::Value, None) => match next().ok_or_else(|| no_value(known, line))? {
                blank if blank == "=" => {
                    let value = next().unwrap_or_default();
                    let text = format!("has spaces around =; use --{}={value}", known.name);
                    return Err(problem(known.name, line, text));
                }
                value => Some(value),
            },
            (_, value) => value,
        };
        self.take(known, value, line)
    }

    /// `-N2`, `-N 2`, or several without a value: `-sO`.
    fn short(
        &mut self,
        text: &str,
        line: u64,
        next: &mut dyn FnMut() -> Option<String>,
    ) -> Result<(), Problem> {
        let letters = text.strip_prefix('-').filter(|letters| !letters.is_empty());
        let mut letters = letters.ok_or_else(|| no_option(text, line))?.chars();
        while let Some(letter) = letters.next() {
            let known = OPTIONS.iter().find(|known| known.short == Some(letter));
            let known = known.ok_or_else(|| no_option(text, line))?;
            if known.takes == Takes::Value {
                let rest = letters.as_str();
                let value = if rest.is_empty() { next() } else { Some(rest.to_owned()) };
                return self.take(known, Some(value.ok_or_else(|| no_value(known, line))?), line);
            }
            self.take(known, None, line)?;
        }
        Ok(())
    }

    fn take(&mut self, known: &Known, value: Option<String>, line: u64) -> Result<(), Problem> {
        match known.then {
            Use::Read => {
                let value = value.unwrap_or_default();
                self.read.insert(known.name, Given { value, line });
            }
            Use::Noted if self.noted.contains(&known.name) => {}
            Use::Noted => self.noted.push(known.name),
            Use::Refused(fix) => return Err(problem(known.name, line, fix)),
        }
        Ok(())
    }
}

fn find(name: &str) -> Option<&'static Known> {
    let name = ALIASES.iter().find(|(theirs, _)| *theirs == name).map_or(name, |(_, ours)| ours);
    let mut alike = OPTIONS.iter().filter(|known| !name.is_empty() && known.name.starts_with(name));
    let exact = OPTIONS.iter().find(|known| known.name == name);
    exact.or_else(|| alike.next().filter(|_| alike.next().is_none()))
}

fn unknown(name: &str, line: u64) -> Problem {
    let nearest = nearest(name, OPTIONS.iter().map(|known| known.name));
    let text = nearest.map_or_else(
        || "unknown sbatch option; remove it".to_owned(),
        |nearest| format!("unknown sbatch option; did you mean --{nearest}?"),
    );
    problem(name, line, text)
}

fn no_value(known: &Known, line: u64) -> Problem {
    problem(known.name, line, format!("requires a value; use --{}=VALUE", known.name))
}

/// A word that is no option. Slurm's own word for jobs of unequal parts is one.
fn no_option(word: &str, line: u64) -> Problem {
    let text = match word {
        "hetjob" | "packjob" => {
            "heterogeneous jobs are not supported; submit one job for each component".to_owned()
        }
        _ => {
            let fix = lookalike(word).unwrap_or_else(|| "use --name=value".to_owned());
            format!("{word:?} is not an sbatch option; {fix}")
        }
    };
    problem("", line, text)
}

#[cfg(test)]
mod tests {
    use super::super::words::words;
    use super::*;

    fn read(lines: &str) -> Options {
        let script: String = lines.split(';').map(|line| format!("#SBATCH {line}\n")).collect();
        Options::new(words(&script).unwrap())
    }

    #[test]
    fn options_are_read_as_getopt_reads_them() {
        let check = |lines: &str, name: &str, value: &str| {
            let options = read(lines);
            assert_eq!(options.problems, [], "{lines}");
            assert_eq!(options.read[name].value, value, "{lines}");
        };
        check("--nodes=2", "nodes", "2");
        check("--nodes 2", "nodes", "2");
        check("-N2", "nodes", "2");
        check("-N 2;--nodes=3", "nodes", "3");
        check("--exclusive", "exclusive", "");
        check("--exclusive=user", "exclusive", "user");
        check("-sOp gpu", "partition", "gpu");
        check("--part=gpu", "partition", "gpu");
        check("--tasks-per-node=8", "ntasks-per-node", "8");
        check("--job-name=\"a b\" --mail-type=ALL", "job-name", "a b");
        assert_eq!(
            read("--mail-type=ALL;--comment x;--mail-type END").noted,
            ["mail-type", "comment"]
        );
    }

    #[test]
    fn what_cannot_be_read_is_named_with_its_line() {
        let check = |lines: &str, expect: &str| {
            let problems = read(lines).problems;
            let said: Vec<_> = problems.iter().map(ToString::to_string).collect();
            assert!(said.len() == 1 && said[0].contains(expect), "{lines}: {said:?}");
        };
        check("-N 2;--licenses=a", "line 2: --licenses: licenses are not supported");
        check("--nodse=2", "did you mean --nodes?");
        check("--time", "line 1: --time: requires a value");
        check("--time;--mem=1G", "line 1: --time: requires a value");
        check("--requeue;hetjob", "line 2: heterogeneous jobs");
        check("--time = 10", "line 1: --time: has spaces around =; use --time=10");
        check("--contiguous=yes", "takes no value");
        check("\u{2013}-nodes=2", "is not an sbatch option; it has a long dash; type -");
        check("--n=2", "--n: unknown sbatch option");
    }

    #[test]
    fn the_table_names_each_option_once() {
        for (at, known) in OPTIONS.iter().enumerate() {
            let twice = OPTIONS[at + 1..].iter().any(|other| {
                other.name == known.name || known.short.is_some() && other.short == known.short
            });
            assert!(!twice, "{known:?}");
        }
    }
}
