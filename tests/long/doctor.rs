//! Tests `rowen doctor --cluster` with real jobs.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::rig::{Dev, ROWEN, alone, shared, text, wait};

const ALL_REDUCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/long/all_reduce.py");
const SECRET: &str = "hunter2";

fn doctor(dev: &Dev, report: &Path, args: &[&str]) -> Command {
    let mut doctor = Command::new(ROWEN);
    doctor
        .args(["doctor", "--cluster", "--report"])
        .arg(report)
        .args(args)
        .env("ROWEN_ADDR", &dev.addr);
    doctor
}

fn read(report: &Path) -> Value {
    let saved = std::fs::read_to_string(report).unwrap();
    assert!(!saved.contains(SECRET), "{saved}");
    saved.parse().unwrap()
}

fn messages<'a>(report: &'a Value, status: &str) -> Vec<&'a str> {
    let findings = report["findings"].as_array().unwrap().iter();
    findings
        .filter(|one| one["status"] == status)
        .map(|one| one["message"].as_str().unwrap())
        .collect()
}

fn active_jobs(dev: &Dev) -> Vec<Value> {
    dev.json(&["job", "list"])["jobs"].as_array().unwrap().clone()
}

#[test]
fn exactly_the_two_slow_nodes_of_sixteen_are_named() {
    let _alone = alone(); // Other tests would disturb the measurements.
    let dir = tempfile::tempdir().unwrap();
    let (dev, file) = (Dev::start(&dir.path().join("data"), 16), dir.path().join("report.json"));
    // Both pairs of node04 are slow, although it is healthy.
    let command =
        format!("KEY={SECRET} srun python3 {ALL_REDUCE} {} node03 node05", dir.path().display());
    let output =
        doctor(&dev, &file, &["--tolerance", "60", "--command", &command]).output().unwrap();
    let (report, printed) = (read(&file), text(&output.stdout) + "\n" + &text(&output.stderr));
    assert_eq!(output.status.code(), Some(1), "{printed}");
    assert_eq!(report["slow_nodes"], json!(["node03", "node05"]), "{printed}");
    assert_eq!(messages(&report, "failed").len(), 2, "{printed}");
    assert!(printed.contains("rowen node drain node03"), "{printed}");
    // These agents have no cpusets and no private /dev/shm.
    let shared =
        ["CPU cores", "/dev/shm"].map(|what| format!("two jobs share {what} on node[01-16]"));
    assert_eq!(messages(&report, "warning"), shared, "{printed}");
    let sizes =
        report["runs"].as_array().unwrap().iter().map(|run| run["nodes"].as_array().unwrap().len());
    assert_eq!(sizes.filter(|size| *size > 2).take(2).collect::<Vec<_>>(), [6, 8], "{printed}");
    assert!(active_jobs(&dev).is_empty());
    dev.stop();
}

#[test]
fn a_failed_or_interrupted_test_leaves_only_other_jobs() {
    let _slot = shared();
    let dir = tempfile::tempdir().unwrap();
    let dev = Dev::start(&dir.path().join("data"), 3);
    let other = dev.submit(0, &["--name", "other", "-g", "1", "--", "sleep", "600"]);
    dev.wait_state(&other, "running");

    let file = dir.path().join("failed.json");
    let output =
        doctor(&dev, &file, &["--command", &format!("echo {SECRET}; exit 7")]).output().unwrap();
    let report = read(&file);
    assert_eq!((output.status.code(), &report["slow_nodes"]), (Some(1), &json!([])));
    assert!(messages(&report, "failed")[0].ends_with("exit code 7)"), "{report:#}");
    assert!(messages(&report, "warning")[0].starts_with("not tested (in use)"), "{report:#}");

    let file = dir.path().join("missing.json");
    doctor(&dev, &file, &["--command", "srun no-such-program"]).output().unwrap();
    let report = read(&file);
    assert!(messages(&report, "failed")[0].starts_with("the command was not found"), "{report:#}");
    assert_eq!(report["runs"].as_array().unwrap().len(), 1);

    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        let (file, started) =
            (dir.path().join(signal.as_str()), dir.path().join(format!("{signal}.started")));
        let command = format!("touch {}; srun sleep 600", started.display());
        let mut child =
            doctor(&dev, &file, &["--command", &command]).stdout(Stdio::null()).spawn().unwrap();
        wait("the all-reduce to start", 20, || started.exists().then_some(()));
        kill(Pid::from_raw(child.id() as i32), signal).unwrap();
        assert_eq!(child.wait().unwrap().code(), Some(130));
        assert_eq!(messages(&read(&file), "failed"), ["the test did not finish"]);
        let active = active_jobs(&dev);
        assert!(active.len() == 1 && active[0]["state"] == "running", "{active:#?}");
    }
    dev.stop();
}

#[test]
fn a_queue_may_admit_one_block_at_a_time() {
    let _slot = shared();
    let dir = tempfile::tempdir().unwrap();
    let (dev, file) = (Dev::start(&dir.path().join("data"), 16), dir.path().join("report.json"));
    dev.done(&["queue", "set", "small", "--limit", "16"]);
    // This job leaves room for the isolation jobs of only one block.
    let other = [
        "--queue",
        "small",
        "--workers",
        "2",
        "-g",
        "6",
        "--nodes",
        "node[03-04]",
        "--",
        "sleep",
        "600",
    ];
    dev.wait_state(&dev.submit(0, &other), "running");
    // Single nodes of different blocks would be tested as one block.
    let args =
        ["--queue", "small", "--nodes", "node[01-02,15-16]", "--time", "20s", "--wait", "40s"];
    doctor(&dev, &file, &args).output().unwrap();
    let report = read(&file);
    assert!(
        messages(&report, "warning")
            .iter()
            .any(|one| one.ends_with("/dev/shm on node[01-02,15-16]")),
        "{report:#}"
    );
    dev.stop();
}

#[test]
fn an_unusable_queue_is_a_usage_error() {
    let _slot = shared();
    let dir = tempfile::tempdir().unwrap();
    let (dev, file) = (Dev::start(&dir.path().join("data"), 2), dir.path().join("report.json"));
    dev.done(&["queue", "set", "small", "--limit", "8"]);
    for (queue, expected) in [("nope", "no queue nope"), ("small", "could never start")] {
        let output = doctor(&dev, &file, &["--queue", queue, "--wait", "5s"]).output().unwrap();
        let error = text(&output.stderr);
        assert!(output.status.code() == Some(2) && error.contains(expected), "{error}");
        assert!(!file.exists());
    }
    dev.stop();
}

#[test]
fn the_test_outlasts_an_unavailable_log_and_an_outage() {
    let _slot = shared();
    let dir = tempfile::tempdir().unwrap();
    let dev = Dev::start(&dir.path().join("data"), 2);
    let pid = |number: &Value| Pid::from_raw(number.as_i64().unwrap() as i32);
    // Starts the test, and suspends it until its only all-reduce has finished.
    let suspended = |name: &str| {
        let (file, gate) = (dir.path().join(name), dir.path().join(format!("{name}.gate")));
        let command = format!(
            "touch {0}; while [ -e {0} ]; do sleep 0.1; done; echo '# Avg bus bandwidth : 9'",
            gate.display()
        );
        let mut doctor = doctor(&dev, &file, &["--command", &command]);
        let child = doctor.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        wait("the all-reduce to start", 30, || gate.exists().then_some(()));
        kill(pid(&child.id().into()), Signal::SIGSTOP).unwrap();
        std::fs::remove_file(gate).unwrap();
        wait("the all-reduce to finish", 30, || active_jobs(&dev).is_empty().then_some(()));
        (child, file)
    };
    let passes = |child: Child, file: &Path| {
        let output = child.wait_with_output().unwrap();
        let (report, notes) = (read(file), text(&output.stderr));
        assert!(output.status.success(), "{notes}\n{report:#}");
        assert_eq!(report["runs"].as_array().unwrap().len(), 1, "{notes}");
    };

    let (child, file) = suspended("log");
    // `rowen dev` restarts only agents that have run for two seconds.
    sleep(Duration::from_secs(2));
    for agent in dev.ready["agent_pids"].as_object().unwrap().values() {
        kill(pid(agent), Signal::SIGKILL).unwrap();
    }
    kill(pid(&child.id().into()), Signal::SIGCONT).unwrap();
    passes(child, &file);

    let (child, file) = suspended("outage");
    kill(pid(&dev.ready["server_pid"]), Signal::SIGSTOP).unwrap();
    kill(pid(&child.id().into()), Signal::SIGCONT).unwrap();
    sleep(Duration::from_secs(17)); // The client itself retries for 15 seconds.
    kill(pid(&dev.ready["server_pid"]), Signal::SIGCONT).unwrap();
    passes(child, &file);
    dev.stop();
}
