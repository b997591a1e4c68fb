//! Runs other subcommands of the program that a runtime file starts containers with.

use std::{
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context as _, bail};

use super::Env;

/// enroot or podman, with the words and variables that precede it. Any other runtime has no words.
#[derive(Clone)]
pub(super) struct Program {
    words: Vec<String>,
    pub(super) env: Env,
}

impl Program {
    /// Finds the program in the command line that starts a container.
    pub(super) fn of(words: &[String], env: &Env) -> Program {
        let starts = |pair: &[String]| {
            let is = |name, verb| Path::new(&pair[0]).ends_with(name) && pair[1] == verb;
            is("enroot", "start") || is("podman", "run")
        };
        let end = words.windows(2).position(starts).map_or(0, |at| at + 1);
        Program { words: words[..end].to_vec(), env: env.clone() }
    }

    pub(super) fn is(&self, name: &str) -> bool {
        self.words.last().is_some_and(|word| Path::new(word).ends_with(name))
    }

    /// The same program with a variable that names a directory.
    pub(super) fn with(&self, variable: &str, dir: &Path) -> Program {
        let mut program = self.clone();
        program.env.insert(variable.to_owned(), dir.display().to_string());
        program
    }

    /// Runs a subcommand, and returns its output. The error has the last line of its standard error.
    pub(super) fn output(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let mut command = Command::new(&self.words[0]);
        command.args(&self.words[1..]).args(arguments).env_clear().envs(&self.env);
        let done = command.stdin(Stdio::null()).output().context(self.words[0].clone())?;
        if !done.status.success() {
            let errors = String::from_utf8_lossy(&done.stderr);
            let last = errors.trim_end().lines().next_back().unwrap_or_default();
            // enroot reports no error if a registry with basic authentication refuses the request.
            let advice = if last.starts_with("[INFO]") {
                "; check the image's name and your credentials"
            } else {
                ""
            };
            bail!("`{} {}` failed: {last}{advice}", self.words[self.words.len() - 1], arguments[0]);
        }
        Ok(String::from_utf8_lossy(&done.stdout).trim().to_owned())
    }
}
