//! Tests what a researcher learns about a job from its environment, its merged log and its last lines.

use std::{fs, path::Path};

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::{client::Client, group::Group};
use crate::rig::{shared, text, wait, write_script};

fn texts(lines: &Value) -> Vec<&str> {
    lines.as_array().unwrap().iter().map(|line| line["text"].as_str().unwrap()).collect()
}

fn log(group: &Group, args: &[&str]) -> Value {
    let lines = group.ok(&[&["logs", "-o", "json"], args].concat());
    lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect()
}

/// The files below `dir` that contain the text.
fn files_with(dir: &Path, words: &str) -> Vec<String> {
    let found = std::process::Command::new("grep").args(["-rlF", words]).arg(dir).output();
    text(&found.unwrap().stdout).lines().map(str::to_owned).collect()
}

#[test]
fn a_failure_is_explained_by_the_last_lines_of_its_worker() {
    let (_slots, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(1);
    // Each line waits until the node has logged the previous one, which can be of the other worker.
    let script = r#"logged() { until grep -qsx "$1" "$ROWEN_TASK_DIR"/../*/std*.log; do sleep 0.05; done; sleep 0.01; }
        if [ $ROWEN_RANK = 0 ]; then logged warning; echo healthy; exec sleep 600; fi
        echo step; logged step; echo warning >&2; logged healthy; seq 30; logged 30
        echo "$((6 * 7)) is wrong" >&2; exit 3"#;
    let job = group.submit(&["--workers", "2", "--", "sh", "-c", script]);
    group.wait_state(&job, "failed");
    let all = log(&group, &[&job]);
    assert_eq!(texts(&all)[..4], ["step", "warning", "healthy", "1"]);
    assert_eq!(texts(&log(&group, &[&job, "--stderr"])), ["warning", "42 is wrong"]);
    let last = rowen_views::words::time(all[33]["unix_ms"].as_u64().unwrap());
    let since = group.rowen(&["logs", &job, "--timestamps", "--since", &last.to_string()]);
    assert!(text(&since.stderr).ends_with(&format!("{last:.3} 1: 42 is wrong")));
    assert_eq!(log(&group, &[&job, "--since", "0s"]), json!([]));

    let long = group.submit(&["--", "printf", "%070000d\\n", "1"]);
    group.wait_state(&long, "completed");
    assert_eq!(group.ok(&["logs", &long]).trim_end().len(), 70_000);

    let twice = group.submit(&[
        "--hold",
        "--restarts",
        "1",
        "--",
        "sh",
        "-c",
        "echo $ROWEN_ATTEMPT; exit 1",
    ]);
    let mut follower = Client::start(&group, &["logs", &twice, "--follow", "--stdout"]);
    group.ok(&["job", "release", &twice]);
    assert_eq!([follower.line(), follower.line()], ["1", "2"]);
    assert_eq!(follower.code(), 0);

    let array = "echo task-$((SLURM_ARRAY_TASK_ID + 100)); exit $((SLURM_ARRAY_TASK_ID % 2))";
    let array = group.submit(&["--array", "1-4%1", "--", "sh", "-c", array]);
    group.wait_state(&array, "failed");
    let stored = |words| {
        let files = files_with(folder.path(), words).into_iter();
        files.filter(|file| !file.contains("/tasks/")).collect::<Vec<_>>()
    };
    wait("the leader to store the lines", 10, || stored("task-101").pop());
    group.end_agent("n1", Signal::SIGTERM);
    let shown = group.json(&["job", "show", &job]);
    let lines = texts(&shown["last_lines"]);
    assert_eq!((lines.len(), lines[0], lines[1], lines[19]), (20, "warning", "13", "42 is wrong"));
    assert!(matches!(&stored("42 is wrong")[..], [file] if file.contains("/last-lines/")));
    assert_eq!(stored("task-103"), [""; 0]);
    let shown = group.ok(&["job", "show", &array]);
    assert!(shown.contains("Failed tasks    1,3\n") && shown.ends_with("  task-101"), "{shown}");
}

#[test]
fn the_active_environment_goes_along_and_no_other_variable() {
    let (_slots, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(1);
    let venv = folder.path().join("venv");
    fs::create_dir_all(venv.join("bin")).unwrap();
    write_script(
        &venv.join("bin/python3"),
        "#!/bin/sh\necho \"own $PYTHONPATH ${API_KEY-none}\"\n",
    );
    let run = |venv: &Path, words: &[&str]| {
        let mut command = group.command(&group.addrs[0], words);
        command
            .env("PATH", format!("{}/bin:/usr/bin:/bin", venv.display()))
            .env("VIRTUAL_ENV", venv);
        let done = command.env("PYTHONPATH", "lib").env("API_KEY", "secret").output().unwrap();
        (done.status.success(), text(&done.stdout) + &text(&done.stderr))
    };
    let check = |venv: &Path, words: &[&str], succeeds: bool, expect: &str| {
        let (has_succeeded, said) = run(venv, words);
        assert!(has_succeeded == succeeds && said.contains(expect), "{words:?}: {said}");
    };
    check(&venv, &["run", "--", "python3"], true, "own lib none");
    check(
        &venv,
        &["submit", "--follow", "--env", "PYTHONPATH=mine", "--", "python3"],
        true,
        "own mine none",
    );
    let (absent, cause) = (Path::new("/absent"), "the active environment /absent does not exist");
    check(absent, &["submit", "--follow", "--", "python3", "-V"], false, cause);
    check(absent, &["submit", "--follow", "--", "true"], true, cause);
}
