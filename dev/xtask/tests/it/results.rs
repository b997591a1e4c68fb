//! Tests that `.ci/long` records the result of each stage, and that `.ci/status` lists it.

use std::{fs, process::Command};

use tempfile::TempDir;

/// A repository with the real runner and its own `.ci/long`.
struct Repo(TempDir);

impl Repo {
    fn new(stages: &str) -> Repo {
        let repo = Repo(tempfile::tempdir().unwrap());
        let ci = repo.0.path().join("repo/.ci");
        fs::create_dir_all(&ci).unwrap();
        let script = format!("set -euo pipefail\nsuite=long\n. .ci/stages.sh\n{stages}\nfinish\n");
        fs::write(ci.join("long"), script).unwrap();
        repo.sh(r#"cp "$REAL"/{stages.sh,results.py,status} .ci && git init -q && commit code"#);
        repo
    }

    /// Returns the output of a script, in which `commit FILE` changes a file and commits everything.
    fn sh(&self, script: &str) -> String {
        let functions = r#"exec 2>&1; long() { bash .ci/long "$@"; }
            commit() { echo >>"$1"; git add .; git -c user.name=test -c user.email=test@example.com commit -qm test; }"#;
        let output = Command::new("bash")
            .args(["-c", &format!("{functions}\n{script}")])
            .current_dir(self.0.path().join("repo"))
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .env("REAL", concat!(env!("CARGO_MANIFEST_DIR"), "/../../.ci"))
            .env("ROWEN_CI_CACHE", self.0.path().join("cache"))
            .output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    }

    /// Runs a script, and checks each stage's name, result and number of later commits.
    #[track_caller]
    fn check(&self, script: &str, expect: &[&str]) {
        let output = self.sh(script);
        let status = self.sh(".ci/status long | awk -F '  +' '/^long/ { print $2, $3, $6 }'");
        assert_eq!(status.lines().map(str::trim).collect::<Vec<_>>(), expect, "{output}");
    }

    /// The stages that a script starts, in order.
    fn started(&self, script: &str) -> String {
        self.sh(script).lines().filter_map(|line| line.strip_prefix("=== ")).collect()
    }
}

#[test]
fn partial_runs_add_up_and_only_code_makes_them_old() {
    let repo =
        Repo::new("beside a 60 true\nbeside b 60 false\nstage c 60 echo !!! SKIPPED gpu: none");
    repo.check("long a b; commit code", &["a passed 1", "b failed 1", "c never run"]);
    repo.check(
        "long c; long a; commit page.md",
        &["a passed 0", "b failed 1", "c could not run 0"],
    );
}

#[test]
fn only_a_clean_tree_is_recorded() {
    let repo = Repo::new("stage a 60 true");
    repo.check("echo >>code; long", &["a never run"]);
    assert_eq!(repo.sh(".ci/status long >/dev/null; echo $?"), "1\n");
    assert_eq!(repo.sh("commit code; { long; .ci/status long; } >/dev/null; echo $?"), "0\n");
}

#[test]
fn a_stage_cannot_run_after_its_build_has_failed() {
    let repo = Repo::new(
        "needed_by a b\nneeded_by b c\nstage a 60 false\nstage b 60 true\nstage c 60 true",
    );
    repo.check("long c", &["a failed 0", "b could not run 0", "c could not run 0"]);
}

#[test]
fn an_interrupted_run_keeps_only_its_finished_stages() {
    let repo = Repo::new("stage a 60 true\nstage b 60 sh -c \"sleep 1; kill $$; sleep 60\"");
    repo.check("long", &["a passed 0", "b never run"]);
}

#[test]
fn the_failed_and_the_oldest_stages_run_first_if_they_fit() {
    let stages = "stage a 60 true\nstage b 60 true\nstage c 60 true\nstage d 60 false";
    let repo = Repo::new(&format!("needed_by x a b\nstage x 60 true\n{stages}"));
    repo.sh("long b; commit code; long a d");
    assert_eq!(repo.started("long --oldest --for 1h30m"), "dcxba");
    repo.sh("sed -i -E 's/passed,[0-9]+/passed,2400/' .ci/results.csv");
    assert_eq!(repo.started("long --oldest --for=40m"), "d");
    assert!(repo.sh("long --oldest --for 40").contains("needs a duration with a unit"));
}

#[test]
fn a_stage_whose_build_failed_is_repeated_first() {
    let repo = Repo::new("needed_by x b\nstage a 60 true\nstage x 60 test -e fix\nstage b 60 true");
    repo.sh("long b; commit fix");
    assert_eq!(repo.started("long --oldest"), "xba");
}

#[test]
fn after_a_merge_the_result_of_the_newer_code_counts() {
    let repo = Repo::new("stage a 60 test ! -e bug");
    let later_pass = "echo long,a,passed,1,$(git rev-parse HEAD~),9999,, >>.ci/results.csv";
    repo.check(&format!("commit bug; long; {later_pass}"), &["a failed 0"]);
}
