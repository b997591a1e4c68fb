//! Tests arrays, signals, job updates and jobs without GPUs through the CLI.

use std::fs;
use std::process::Command;

use serde_json::json;

use crate::rig::{Dev, ROWEN, shared, text, wait};

fn printed(dev: &Dev, args: &[&str]) -> String {
    let output = dev.rowen(args);
    assert!(output.status.success(), "{args:?}: {}", text(&output.stderr));
    text(&output.stdout)
}

#[test]
fn a_sweep_is_one_line_and_each_task_has_its_log() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&folder.path().join("dev"), 2);
    let script = folder.path().join("sweep.sbatch");
    let lines = "#!/bin/sh\n#SBATCH --array=1-5:2%2 -J Sweep-A\n\
                 echo $SLURM_ARRAY_JOB_ID $SLURM_ARRAY_TASK_ID/$SLURM_ARRAY_TASK_MAX [$CUDA_VISIBLE_DEVICES]\n\
                 exit $((ROWEN_ARRAY_INDEX == 3 ? 7 : 0))\n";
    fs::write(&script, lines).unwrap();
    assert_eq!(dev.submit(7, &["--wait", script.to_str().unwrap()]), "1");
    assert_eq!(printed(&dev, &["logs", "1_5"]), "1 5/5 []");
    let failed = [
        "job",
        "history",
        "--tasks",
        "--state",
        "failed",
        "--columns",
        "id,name,exit",
        "-o",
        "csv",
    ];
    assert_eq!(printed(&dev, &failed), "id,name,exit\n1_3,Sweep-A,7");
    // The rows of ended tasks are in the archive alone.
    dev.submit(0, &["--wait", "--after", "ok:1_5,not-ok:1", "--", "true"]);

    dev.done(&["queue", "set", "other"]); // the queue `default` stays
    let id = dev.submit(0, &["--array", "1-1000%3", "--name", "Sweep-B", "--", "sleep", "600"]);
    for index in 1..=3 {
        dev.wait_state(&format!("{id}_{index}"), "running");
    }
    let wide = text(&dev.rowen(&["cancel", &format!("{id}_[4-200000]")]).stderr);
    assert!(wide.contains("at most 100,000 indexes"), "{wide}");
    dev.done(&["cancel", &format!("{id}_[4-5]"), &format!("{id}_1")]);
    dev.wait_state(&format!("{id}_6"), "running");
    let why = printed(&dev, &["why", &format!("{id}_6")]);
    assert!(why.starts_with(&format!("Job {id}_6 ")), "{why}");
    let early = text(&dev.rowen(&["logs", &format!("{id}_900")]).stderr);
    assert!(early.contains(&format!("job {id}_900 has not started")), "{early}");
    let listed = printed(&dev, &["queue", "--me", "--columns", "state,reason", "-o", "csv"]);
    assert_eq!(listed, "state,reason\nrunning,\"tasks: 3 running, 994 queued, 3 cancelled\"");
    assert_eq!(dev.rowen(&["cancel"]).status.code(), Some(2), "it names no job");
    let other = dev.submit(0, &["--hold", "--", "true"]);
    dev.done(&["cancel", "--name", "Sweep-*"]);
    assert_eq!(dev.wait_state(&id, "cancelled")["array"]["cancelled"], 1000);
    assert_eq!(dev.json(&["job", "show", &other])["why"]["code"], "held_by_user");
    assert_eq!(dev.rowen(&["submit", "--follow", "-g", "16", "--", "true"]).status.code(), Some(3));
    dev.stop();
}

#[test]
fn a_job_is_released_signalled_and_measured() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&folder.path().join("dev"), 2);
    let script = "[ $ROWEN_ATTEMPT = 2 ] && exit; big=$(head -c 40000000 /dev/zero | tr '\\0' x); \
                  trap 'echo hup' HUP; trap 'echo saved; exit 9' USR1; echo up; while :; do sleep 600 & wait; done";
    let flags =
        ["--hold", "--exclude", "node1", "--signal", "USR1@1h", "--set", "on_time_limit=requeue"];
    let id = dev.submit(0, &[&flags[..], &["--", "sh", "-c", script]].concat());
    dev.done(&["job", "set", &id, "--name", "Llama-3.1-8B", "--priority", "70"]);
    dev.done(&["job", "release", "Llama-3.1-8B"]);
    assert_eq!(dev.wait_state(&id, "running")["nodes"], json!(["node2"]));
    let log = || printed(&dev, &["logs", &id, "--attempt", "1"]);
    wait("its traps", 10, || (log() == "up").then_some(()));
    dev.done(&["job", "signal", &id, "HUP"]);
    wait("the first signal", 10, || (log() == "up\nhup").then_some(()));
    wait("a measurement", 15, || {
        dev.json(&["job", "show", &id])["tasks"][0]["usage"]["peak_memory_mib"]
            .as_u64()
            .filter(|mib| *mib >= 38)
    });
    // With this limit the warning is due at once. The next attempt gets more time while it waits for its node.
    dev.done(&["node", "cordon", "node2"]);
    dev.done(&["job", "set", &id, "--time-limit", "3601s"]);
    dev.wait_state(&id, "queued");
    dev.done(&["job", "set", &id, "--time-limit", "+1h"]);
    dev.done(&["node", "undrain", "node2"]);
    let ended = dev.wait_state(&id, "completed");
    assert_eq!(log(), "up\nhup\nsaved", "each signal comes once");
    assert!(
        ended["usage"]["cpu_ms"].as_u64() > Some(0)
            && ended["usage"]["peak_memory_mib"].as_u64() >= Some(38),
        "{ended}"
    );
    dev.stop();
}

#[test]
fn children_are_cancelled_before_their_parents() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&folder.path().join("dev"), 2);
    for by_name in [false, true] {
        let parent = dev.submit(0, &["--hold", "--", "true"]);
        let [any, ok] = ["any", "ok"]
            .map(|word| dev.submit(0, &["--after", &format!("{word}:{parent}"), "--", "true"]));
        if by_name {
            dev.done(&["cancel", &parent, &any, &ok]);
        } else {
            dev.done(&["cancel", "--me"]);
        }
        for child in [any, ok] {
            let job = dev.wait_state(&child, "cancelled");
            assert!(job["attempt"] == 0 && job["why"]["code"] == "cancelled", "{job}");
        }
    }
    dev.stop();
}

/// As in `rowen cancel --name doomed | head -1`, but the reader has left before the first line.
#[test]
fn a_closed_pipe_does_not_interrupt_a_cancellation() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&folder.path().join("dev"), 2);
    let submit = |flags: &[&str]| {
        dev.submit(0, &[&["--name", "doomed"], flags, &["--", "sleep", "600"]].concat())
    };
    let array = submit(&["--array", "1-20%2"]);
    dev.wait_state(&format!("{array}_2"), "running");
    let parent = submit(&["--hold"]);
    let child = submit(&["--after", &format!("any:{parent}")]);
    let grandchild = submit(&["--after", &format!("ok:{child}")]);
    let other = dev.submit(0, &["--name", "other", "--hold", "--", "true"]);

    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut cancel = Command::new(ROWEN);
    cancel.args(["cancel", "--name", "doomed"]).env("ROWEN_ADDR", &dev.addr).stdout(writer);
    let output = cancel.output().unwrap();
    assert_eq!((output.status.code(), &*text(&output.stderr)), (Some(141), ""));

    assert_eq!(dev.wait_state(&array, "cancelled")["array"]["cancelled"], 20);
    for id in [parent, child, grandchild] {
        let job = dev.wait_state(&id, "cancelled");
        assert!(job["attempt"] == 0 && job["why"]["code"] == "cancelled", "{job}");
    }
    assert_eq!(dev.json(&["job", "show", &other])["why"]["code"], "held_by_user");
    dev.stop();
}

#[test]
fn the_queued_tasks_of_a_running_array_are_chosen_by_their_state() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&folder.path().join("dev"), 2);
    let id = dev.submit(0, &["--array", "1-5%1", "--", "sleep", "600"]);
    dev.wait_state(&format!("{id}_1"), "running");
    dev.done(&["cancel", &format!("{id}_3")]);
    let queued = || printed(&dev, &["queue", "--state", "queued", "--columns", "id", "-o", "csv"]);
    assert_eq!(queued(), format!("id\n{id}"));
    let said = [5, 4, 2].map(|index| format!("Cancelling job {id}_{index}.")).join("\n");
    assert_eq!(printed(&dev, &["cancel", "--state", "queued"]), said);
    assert_eq!(dev.json(&["job", "show", &id])["reason"], "tasks: 1 running, 4 cancelled");
    assert_eq!(queued(), "id");
    dev.stop();
}

#[test]
fn the_output_of_every_short_attempt_is_followed() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&folder.path().join("dev"), 2);
    let script = "echo attempt $ROWEN_ATTEMPT; exit 1";
    let output = dev.rowen(&["submit", "-f", "--set", "restarts=1", "--", "sh", "-c", script]);
    assert_eq!(text(&output.stdout), "attempt 1\nattempt 2");
    dev.stop();
}

#[test]
fn the_jobs_to_change_are_chosen_by_flags() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&folder.path().join("dev"), 2);
    for name in ["one", "two"] {
        dev.submit(0, &["--hold", "--name", name, "--", "true"]);
    }
    dev.done(&["job", "set", "--me", "-p", "3"]);
    dev.done(&["job", "set", "--named", "t*", "--in-queue", "default", "--name", "three"]);
    let listed = printed(&dev, &["queue", "--columns", "name,priority", "-o", "csv"]);
    assert_eq!(listed, "name,priority\none,3\nthree,3");
    assert_eq!(dev.rowen(&["job", "set", "-p", "4"]).status.code(), Some(2), "it names no job");
    dev.stop();
}

#[test]
fn a_running_array_is_measured_in_lists_and_on_its_page() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&folder.path().join("dev"), 2);
    let id = dev.submit(
        0,
        &[
            "--array",
            "1-2",
            "--",
            "sh",
            "-c",
            "big=$(head -c 9000000 /dev/zero | tr '\\0' x); sleep 600; true",
        ],
    );
    wait("a measurement", 30, || {
        dev.json(&["job", "show", &id])["usage"]["peak_memory_mib"].as_u64().filter(|mib| *mib > 0)
    });
    let listed = printed(&dev, &["queue", "--columns", "memory", "-o", "csv"]);
    assert!(listed.lines().nth(1).is_some_and(|mib| mib.parse::<u64>().is_ok()), "{listed}");
    dev.stop();
}
