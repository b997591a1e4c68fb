//! Rejects code that searches for a phrase, or for anything in a message, because every message may be reworded.
//!
//! It judges by literals and names, so it can miss a parser. `cargo xtask reword` tests the behavior instead.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    literals::{self, Text, Use},
    repo::{File, Repo},
};

/// The names of variables, fields and methods that contain a message.
const MESSAGES: [&str; 9] =
    ["error", "message", "note", "problem", "reason", "said", "sentence", "trouble", "why"];

/// The searches in text that is not one of Rowen's messages: the origin of the text, the file and the patterns.
#[rustfmt::skip]
const FOREIGN: &[(&str, &str, &[&str])] = &[
    ("HTTP", "services/agent/src/launch/cache/http.rs", &["bytes "]),
    ("HTTP", "services/agent/src/task_api/relay.rs", &["Bearer "]),
    ("HTTP", "services/console/src/visit.rs", &["Bearer "]),
    ("HTTP", "services/server/src/services/console.rs", &["Bearer "]),
    ("Linux", "clients/client/src/connect.rs", &[" (os error"]),
    ("Linux", "clients/commands/src/doctor/node/system.rs", &["Max locked memory"]),
    ("Linux", "services/agent/src/discover/nvml.rs", &[" (deleted)"]),
    ("Linux", "services/agent/src/links/sysfs.rs", &[" Gb/sec"]),
    ("Linux", "services/agent/src/shim/cgroup.rs", &[" cgroup", "max ", "oom_kill "]),
    ("Linux", "services/agent/src/shim/scope.rs", &["populated 1"]),
    ("NVIDIA", "clients/commands/src/doctor/node/gpus.rs", &[", 0x"]),
    ("NVIDIA", "clients/commands/src/doctor/node/network.rs", &["Open Kernel Module"]),
    ("NVIDIA", "services/agent/src/checks/nccl.rs", &["# nThread"]),
    ("NVIDIA", "topology/src/import/ib/cabling.rs", &["Aggregation Node"]),
    ("NHC", "services/agent/src/checks/output.rs", &["Health check failed:"]),
    ("podman", "services/agent/src/shim/session/pmix/environment.rs", &["podman run"]),
    ("Slurm", "services/feeder/src/accounting.rs", &["Min", "Wall"]),
    ("Slurm", "services/feeder/src/feeder.rs", &["SubmitJob"]),
    ("Slurm", "services/feeder/src/jobs.rs", &["nodes", "reqnode", "runminutes"]),
    ("Slurm", "services/feeder/src/way.rs", &["Nodes required", "ReqNodeNotAvail", "maintenance"]),
    ("Slurm", "clients/slurm/src/record.rs", &["Dependency", "DependencyNeverSatisfied", "JobHeld"]),
    ("Slurm", "clients/slurm/src/sprio.rs", &["BeginTime"]),
    ("clap", "clients/commands/src/verbs/queue.rs", &["error: "]),
    ("serde", "common/spec/src/explain.rs", &[", expected ", "invalid socket address syntax", "invalid type: "]),
    ("serde", "common/spec/src/explain.rs", &["invalid value: integer ", "missing field ", "struct "]),
    ("serde", "common/spec/src/explain.rs", &["unknown field ", "unknown variant "]),
    ("serde", "common/spec/src/syntax.rs", &[" at line ", "duplicate key"]),
    ("serde", "services/rest/src/input.rs", &["invalid type: unit variant, expected newtype variant"]),
    ("serde", "topology/src/import/mod.rs", &[" at line "]),
    ("sled", "raft/src/archive.rs", &["could not acquire lock"]),
    ("sled", "raft/src/archive/advice.rs", &["No space left"]),
    ("sled", "raft/src/archive/db.rs", &["could not acquire lock"]),
    ("the audit log", "services/console/src/pages/activity.rs", &["refused: "]),
    ("a node's `duty`", "clients/commands/src/verbs/doctor/acceptance.rs", &["in service"]),
    ("a node's `duty`", "services/console/src/pages/fleet.rs", &["in service"]),
    ("a node's `duty`", "services/console/src/pages/node.rs", &["in service"]),
    ("a flag's default", "clients/commands/src/verbs/doctor/acceptance.rs", &[
        "srun --mpi=pmix --kill-on-bad-exit --ntasks-per-node=$GPUS_PER_NODE all_reduce_perf -b 1G -e 4G -f 2 -g 1",
    ]),
    ("a hook's output", "services/server/src/hooks/provisioning.rs", &["done "]),
    ("a script's output", "clients/commands/src/doctor/isolation.rs", &["reach "]),
    ("a stream's comments", "services/gateway/src/streams/transcript.rs", &[": rowen-"]),
    ("doc comments", "services/rest/src/states.rs", &[" or `"]),
    ("a log, quoted", "services/feeder/src/services.rs", &["error: "]),
    // The one exception: `doctor` shows the advice of a GPU's fault on its own line, and decides nothing by it.
    ("a GPU's fault", "clients/commands/src/doctor/finding.rs", &["; "]),
];

/// Finds the parsers of messages, and the rows of [`FOREIGN`] that match nothing.
pub(crate) fn check(repo: &Repo) -> Vec<String> {
    check_with(repo, FOREIGN)
}

fn check_with(repo: &Repo, foreign: &[(&str, &str, &[&str])]) -> Vec<String> {
    let programs = literals::programs(&repo.files).into_iter();
    let files: Vec<Strings<'_>> =
        programs.filter(|file| !literals::is_frozen(&file.path)).map(Strings::of).collect();
    let mut allowed: BTreeSet<(&str, &str)> = foreign
        .iter()
        .flat_map(|(_, path, patterns)| patterns.iter().map(|pattern| (*path, *pattern)))
        .collect();
    let mut mistakes = Vec::new();
    for file in &files {
        let patterns = file.suspects(&files).into_iter();
        for pattern in patterns.filter(|pattern| !allowed.remove(&(file.path, pattern))) {
            mistakes.push(format!(
                "{}: searches for {pattern:?}; pass a typed cause instead, or see \"Read a cause\" in CONTRIBUTING.md",
                file.path
            ));
        }
    }
    let stale = allowed.iter().map(|(path, pattern)| {
        format!("{path}: does not search for {pattern:?}; update dev/xtask/src/checks/messages.rs")
    });
    mistakes.into_iter().chain(stale).collect()
}

/// The patterns and the string constants of one file.
struct Strings<'a> {
    path: &'a str,
    /// Each pattern, and whether it is searched for in a message.
    literals: Vec<(String, bool)>,
    /// The same for patterns that are names of constants.
    names: Vec<(String, bool)>,
    constants: BTreeMap<String, String>,
}

impl<'a> Strings<'a> {
    fn of(file: &'a File) -> Strings<'a> {
        let (mut literals, mut names, mut constants) = (Vec::new(), Vec::new(), BTreeMap::new());
        // The compiler reports a file that cannot be split into tokens.
        literals::map(file.text.parse().unwrap_or_default(), &mut |text, used| {
            match (text, used) {
                (Text::Literal(text), Use::Pattern(of)) => {
                    literals.push((text.clone(), is_message(of)))
                }
                (Text::Name(name), Use::Pattern(of)) => names.push((name.clone(), is_message(of))),
                (Text::Literal(text), Use::Constant(name)) => {
                    constants.insert(name.clone(), text.clone());
                }
                _ => {}
            }
            None
        });
        Strings { path: &file.path, literals, names, constants }
    }

    /// The patterns that are phrases, or that are searched for in a message.
    fn suspects<'s>(&'s self, all: &'s [Strings<'_>]) -> BTreeSet<&'s str> {
        let package = |file: &Strings<'_>| file.path.split("/src/").next().map(str::to_owned);
        let value = |name: &str| {
            let mut near =
                std::iter::once(self).chain(all.iter().filter(|one| package(one) == package(self)));
            near.find_map(|file| file.constants.get(name))
        };
        let named =
            self.names.iter().filter_map(|(name, is_message)| Some((value(name)?, *is_message)));
        let patterns =
            self.literals.iter().map(|(text, is_message)| (text, *is_message)).chain(named);
        let is_phrase = |text: &str| text.contains(' ') && text.contains(char::is_lowercase);
        patterns
            .filter(|(text, is_message)| is_phrase(text) || (*is_message && !text.is_empty()))
            .map(|(text, _)| text.as_str())
            .collect()
    }
}

/// Whether an expression is a message. `names` are its variables, fields and methods, last first.
fn is_message(names: &[String]) -> bool {
    let is_conversion = |name: &&String| {
        ["as_", "to_", "trim", "unwrap", "clone"].iter().any(|start| name.starts_with(start))
    };
    names
        .iter()
        .find(|name| !is_conversion(name))
        .is_some_and(|name| MESSAGES.contains(&name.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::fixture::repo;

    const FILE: &str = "kube/src/plan.rs";

    #[track_caller]
    fn check(code: &str, expect: usize) {
        let files = [(FILE, code), ("kube/src/words.rs", r#"const GONE: &str = "is gone";"#)];
        assert_eq!(check_with(&repo(&files), &[]).len(), expect, "{code}");
    }

    #[test]
    fn parsers_of_messages_are_found() {
        check(r#"fn f() { job.reason.contains("can never start") }"#, 1);
        check(r#"fn f() { text.strip_prefix("task-user: ") }"#, 1);
        check(r#"fn f() { task.message.split("; ").next() }"#, 1);
        check(r#"fn f() { status.message().contains("job") }"#, 1);
        check(r#"fn f() { text.ends_with(words::GONE) }"#, 1);
        check(r#"fn f() { line.starts_with(&format!("node {name} is")) }"#, 1);
        check(r#"fn f() { if text != "the node is down" {} }"#, 1);
        check(r#"fn f() { html! { p { (error.message().split(", or")) } } }"#, 1);
    }

    #[test]
    fn messages_codes_and_tests_are_not_parsers() {
        check(r#"fn f() { bail!("the node is down"); let text = "is gone"; }"#, 0);
        check(r#"fn f() { code == "time_limit" || name.replace("_", "a space") }"#, 0);
        check(r#"fn f() { why.code == "too_large" }"#, 0);
        check(r#"#[cfg(test)] mod tests { fn f() { reason.contains("a b") } }"#, 0);
        check(r#"#[cfg(test)] mod tests; fn f() { reason.contains("a b") }"#, 1);
    }

    #[test]
    fn an_exception_covers_one_pattern_and_must_be_used() {
        let code = r#"fn f() { a.contains("No space"); a.contains("is gone") }"#;
        let files = repo(&[(FILE, code), ("kube/src/released.rs", code)]);
        let count = |patterns| check_with(&files, &[("sled", FILE, patterns)]).len();
        assert_eq!(count(&["No space"]), 1);
        assert_eq!(count(&["No space", "is gone"]), 0);
        assert_eq!(count(&["No space", "is gone", "unused text"]), 1);
    }
}
