//! Reads the agent's settings from its environment file, and recommends those that new nodes should have.
//!
//! The file can contain a join token, so findings never quote it.

use std::io::ErrorKind;

use super::machine::{Machine, assigned, is_true};
use crate::doctor::finding::{Check, Finding};

pub(super) const FILE: &str = "/etc/rowen/agent.env";

/// A setting that can be on or off.
pub(super) struct Switch {
    variable: &'static str,
    flag: &'static str,
    is_default: bool,
    /// The consequence of leaving it off.
    without: &'static str,
}

pub(super) const CPUSETS: Switch = Switch {
    variable: "ROWEN_AGENT_CPUSETS",
    flag: "--cpusets",
    is_default: false,
    without: "tasks are not bound to the cores and memory near their GPUs",
};
pub(super) const PRIVATE_SHM: Switch = Switch {
    variable: "ROWEN_AGENT_PRIVATE_SHM",
    flag: "--private-shm",
    is_default: true,
    without: "all jobs share /dev/shm",
};

/// The agent's environment file.
pub(super) struct Settings {
    text: String,
    error: Option<ErrorKind>,
}

impl Settings {
    pub(super) fn read(machine: &Machine) -> Settings {
        match machine.try_read(FILE) {
            Ok(text) => Settings { text, error: None },
            Err(error) => Settings { text: String::new(), error: Some(error.kind()) },
        }
    }

    pub(super) fn is_on(&self, switch: &Switch) -> bool {
        match self.flag(switch.flag) {
            Some(next) => next.is_empty() || next.starts_with('-') || is_true(&next),
            None => assigned(&self.text, switch.variable)
                .map_or(switch.is_default, |value| is_true(&value)),
        }
    }

    /// The word after a flag in `ROWEN_AGENT_FLAGS`, which is empty if the flag is last.
    pub(super) fn flag(&self, name: &str) -> Option<String> {
        let flags = assigned(&self.text, "ROWEN_AGENT_FLAGS")?;
        let mut words = flags.split([' ', '\t', '=', '"', '\'']).filter(|word| !word.is_empty());
        words.find(|word| *word == name)?;
        Some(words.next().unwrap_or_default().to_owned())
    }

    pub(super) fn runs_as_root(&self) -> bool {
        assigned(&self.text, "ROWEN_TASK_USER").is_some_and(|user| user == "root")
    }

    pub(super) fn findings(&self) -> Vec<Finding> {
        let check = Check("agent-settings");
        match self.error {
            Some(ErrorKind::NotFound) => {
                let fix = format!(
                    "Run `install -D -m 600 /usr/share/rowen/agent.env {FILE}`, and add the join token."
                );
                return vec![check.warning(format!("{FILE} does not exist"), fix)];
            }
            Some(error) => {
                let message = format!("cannot read {FILE}: {error}");
                return vec![check.warning(message, "Run `rowen doctor` as root.")];
            }
            None => {}
        }
        let set = |line: &str| format!("Set {line} in {FILE}, and restart the agent.");
        let off = [CPUSETS, PRIVATE_SHM].into_iter().filter(|switch| !self.is_on(switch));
        let mut problems: Vec<Finding> = off
            .map(|switch| check.warning(switch.without, set(&format!("{}=true", switch.variable))))
            .collect();
        if self.runs_as_root() {
            let message = "tasks run as root, so they can undo their isolation";
            problems.push(check.warning(
                message,
                format!("Remove ROWEN_TASK_USER from {FILE}, and restart the agent."),
            ));
        }
        check.or_ok(problems, "tasks have cpusets, a private /dev/shm and their own users")
    }
}
