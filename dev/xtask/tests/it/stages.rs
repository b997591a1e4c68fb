//! Tests of `.ci/stages.sh`: a CI run passes only if every stage did.

use std::{fs, process::Command};

const STAGES: &str = include_str!("../../../../.ci/stages.sh");

/// The result of a CI script.
#[derive(Debug)]
struct Run {
    code: i32,
    output: String,
}

impl Run {
    /// The rows of the summary, as `OUTCOME NAME`.
    fn rows(&self) -> Vec<String> {
        let row = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [outcome, _, "s", name] => Some(format!("{outcome} {name}")),
            _ => None,
        };
        self.output.lines().filter_map(row).collect()
    }
}

/// Runs `script` as the CI script of a new repository.
fn run(script: &str, args: &[&str]) -> Run {
    let dir = tempfile::tempdir().unwrap();
    let repo = dir.path().join("repo");
    fs::create_dir_all(repo.join(".ci")).unwrap();
    fs::write(repo.join(".ci/stages.sh"), STAGES).unwrap();
    let head = "set -euo pipefail\nlimit_s=600\n. .ci/stages.sh\n";
    fs::write(repo.join(".ci/run"), format!("{head}{script}\n")).unwrap();
    let start = r#"git init -q && git add . && git -c user.name=test -c user.email=test@example.com commit -qm test &&
        exec bash .ci/run "$@" 2>&1"#;
    let output = Command::new("sh")
        .args(["-c", start, "sh"])
        .args(args)
        .current_dir(&repo)
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap())
        .env("ROWEN_CI_CACHE", dir.path().join("cache"))
        .env("ROWEN_CI_ALLOW_SKIP", "gpu tpu")
        .output()
        .unwrap();
    Run { code: output.status.code().unwrap(), output: String::from_utf8(output.stdout).unwrap() }
}

#[track_caller]
fn check(stages: &str, code: i32, rows: &[&str]) -> Run {
    let run = run(&format!("{stages}\nfinish"), &[]);
    assert!(run.code == code && run.rows() == rows, "exit code {}:\n{}", run.code, run.output);
    run
}

#[test]
fn a_run_passes_if_every_stage_passes() {
    let run = check("f() { true; }\nstage a 60 true\nbeside b 0 f", 0, &["ok a", "ok b"]);
    assert!(!run.output.contains("PARTIAL"), "{run:?}");
}

#[test]
fn a_failure_fails_the_run_and_later_stages_still_run() {
    check("stage a 60 false\nstage b 60 true", 1, &["FAILED a", "ok b"]);
}

#[test]
fn a_failure_inside_a_function_or_a_pipeline_fails_the_stage() {
    check("f() { false; true; }\nstage a 60 f", 1, &["FAILED a"]);
    check("f() { false | cat; }\nstage a 60 f", 1, &["FAILED a"]);
}

#[test]
fn a_failing_background_stage_fails_the_run() {
    check("beside a 60 sh -c 'sleep 1; exit 1'\nstage b 60 true", 1, &["FAILED a", "ok b"]);
}

#[test]
fn a_test_stage_fails_if_a_test_fails_or_none_runs() {
    let script = r#"cargo() { echo "test result: done. $4 passed; $5 failed; 0 ignored"; return "$5"; }
stage a 60 cargo_test 2 0
stage b 60 cargo_test 0 0
stage c 60 cargo_test 2 1"#;
    check(script, 1, &["ok a", "FAILED b", "FAILED c"]);
}

#[test]
fn a_hang_fails_the_run() {
    check("stage a 1 sleep 60\nstage b 60 true", 1, &["FAILED a", "ok b"]);
    // A command that exits with 0 when it is terminated has hung, too.
    check("f() { trap 'exit 0' TERM; sleep 60 & wait; }\nstage a 1 f", 1, &["FAILED a"]);
}

#[test]
fn stages_beyond_the_limit_of_the_run_fail() {
    check("SECONDS=598\nstage a 0 sleep 60\nstage b 60 true", 1, &["FAILED a", "FAILED b"]);
}

#[test]
fn a_missing_command_fails_the_run() {
    check("stage a 60 no-such-command\nstage b 60", 1, &["FAILED a", "FAILED b"]);
}

#[test]
fn a_skip_fails_the_run_unless_its_name_is_allowed() {
    let skip = |text: &str| format!("allow_skip ssh\nstage a 60 printf '{text}\\n'");
    for text in [
        "!!! SKIPPED: no name",
        "!!! SKIPPED ssh-agent: another name",
        "test one ... !!! SKIPPED root: after other output",
        "!!! SKIPPED ssh: allowed\\n!!! SKIPPED root: not allowed",
    ] {
        let run = check(&skip(text), 1, &["FAILED a"]);
        assert!(run.output.contains("SKIPPED (not allowed)"), "{run:?}");
    }
    check(&skip("!!! SKIPPED ssh: allowed by the script"), 0, &["SKIPPED a"]);
    check(&skip("!!! SKIPPED tpu: allowed by the environment"), 0, &["SKIPPED a"]);
}

#[test]
fn an_allowed_skip_does_not_hide_a_failure() {
    check("stage a 60 sh -c 'echo !!! SKIPPED gpu: none; exit 1'", 1, &["FAILED a"]);
}

#[test]
fn a_run_fails_without_stages_or_without_finish() {
    check("", 1, &[]);
    assert_eq!(run("stage a 60 true", &[]).code, 1);
}

#[test]
fn arguments_select_stages_and_their_prerequisites() {
    let script = "needed_by a c\nstage a 60 true\nstage b 60 false\nbeside c 60 true\nfinish";
    let partial = run(script, &["c"]);
    assert_eq!((partial.code, partial.rows()), (0, vec!["ok a".into(), "ok c".into()]));
    assert!(partial.output.contains("PARTIAL RUN"), "{partial:?}");
    let unknown = run(script, &["c", "d"]);
    assert_eq!((unknown.code, unknown.rows()), (2, vec![]));
}
