//! Tests batch jobs and their steps. `tests/frameworks/test_sessions.py` runs MPI and torchrun as steps.

use std::fs;

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::{client::Client, group::Group};
use crate::rig::{lives, shared, text, wait};

/// Submits a batch job on two whole nodes, which runs in the group's directory.
fn batch(group: &Group, flags: &[&str], script: &str) -> String {
    let dir = format!("working_dir={}", group.folder.display());
    group.submit(
        &[&["--batch", "-n", "2", "-g", "8", "--set", &dir], flags, &["--", "bash", "-ec", script]]
            .concat(),
    )
}

fn steps(job: &Value, field: &str) -> Value {
    job["steps"].as_array().into_iter().flatten().map(|step| step[field].clone()).collect()
}

fn wait_steps(group: &Group, job: &str, states: &Value) {
    wait(&format!("the steps to be {states}"), 20, || {
        (steps(&group.poll().job(job), "state") == *states).then_some(())
    });
}

fn sorted(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    lines
}

#[test]
fn a_batch_script_runs_once_and_starts_steps() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start_secure(folder.path(), 1);
    group.start_agents(2);
    let script = r#"
        echo script on $ROWEN_NODE
        export WORD=inherited
        mkdir sub; cd sub
        rowen step --name ranks -n 3 --gpus-per-task 2 -- sh -c 'echo $RANK/$WORLD_SIZE $ROWEN_NODE $ROWEN_GPUS $WORD ${PWD##*/}' >ranks
        # Each of these steps ends only when all four run.
        for n in 1 2 3 4; do
            rowen step -N 1 --gpus-per-task 4 -- sh -c 'touch $ROWEN_NODE.$ROWEN_GPUS; until [ $(ls n?.* | wc -l) = 4 ]; do sleep 0.1; done' &
        done
        wait
        echo piped | rowen step --label -- cat >piped
        rowen step -- sh -c '[ $RANK = 0 ] || exit 3; sleep 600' || echo failed with $?"#;
    let job = batch(&group, &[], script);
    let ended = group.wait_state(&job, "completed");
    assert_eq!(group.ok(&["logs", &job, "--stdout"]), "script on n1\nfailed with 3");
    let read = |name: &str| fs::read_to_string(group.folder.join("sub").join(name)).unwrap();
    let ranks =
        ["0/3 n1 0,1 inherited sub", "1/3 n1 2,3 inherited sub", "2/3 n2 0,1 inherited sub"];
    assert_eq!(sorted(&read("ranks")), ranks);
    assert_eq!(sorted(&read("piped")), ["0: piped", "1: piped"]);
    assert_eq!(steps(&ended, "exit_code"), json!([0, 0, 0, 0, 0, 0, 3]));
    assert_eq!(group.ok(&["logs", &job, "--step", "0", "--rank", "1"]), ranks[2]);
    assert_eq!(group.json(&["job", "history", "--steps"])[0]["steps"], ended["steps"]);
}

#[test]
fn steps_wait_for_each_other_and_take_signals() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(2);
    group.wait_witnessed(2);
    let job = batch(&group, &[], "sleep 600");
    group.wait_state(&job, "running");
    let step = |flags: &[&str], script: &str| {
        Client::start(
            &group,
            &[&["step", "--job", &job], flags, &["--", "sh", "-c", script]].concat(),
        )
    };
    let mut first = step(
        &["-w", "n2"],
        "trap 'echo usr1' USR1; echo $ROWEN_NODE; until read code; do :; done; exit $code",
    );
    assert_eq!(first.line(), "n2");
    let mut canceled = step(&[], "true");
    wait_steps(&group, &job, &json!(["running", "waiting"]));
    canceled.signal(Signal::SIGINT);
    assert_eq!(canceled.code(), 130);
    let mut second = step(&[], "echo ran");
    wait_steps(&group, &job, &json!(["running", "cancelled", "waiting"]));
    assert_eq!(step(&["--overlap"], "true").code(), 0);
    assert_eq!(step(&["--overlap", "--input", "2"], "true").code(), 125);
    assert_eq!(
        group.refusal_code(&["step", "--job", &job, "--gpus-per-task", "9", "--", "true"]),
        "step_too_large"
    );
    group.ok(&["job", "signal", &job, "--step", "0", "USR1"]);
    assert_eq!(first.line(), "usr1");

    // The new leader knows both steps, and the new agent does not deliver the signal again.
    group.end(1, Signal::SIGKILL);
    group.serve(1);
    group.wait_voters(&[1]);
    group.end_agent("n2", Signal::SIGKILL);
    group.start_agent("n2");
    first.send("9\n");
    assert_eq!(
        (first.code(), second.line(), second.line(), second.code()),
        (9, "ran".into(), "ran".into(), 0)
    );
    assert_eq!(group.ok(&["logs", &job, "--step", "0"]).matches("usr1").count(), 1);
}

#[test]
fn a_stop_reaches_each_step_task_once_and_a_lost_node_restarts_the_script() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(3);
    group.wait_witnessed(3);
    let task = r#"n=$ROWEN_ATTEMPT.$RANK; trap "echo term >>$n.term; left=10" TERM; echo $$ >$n.pid; left=-1
        while [ $left != 0 ]; do sleep 0.1; left=$((left - 1)); done; echo saved $n"#;
    let job = batch(&group, &["--set", "notice=5s"], &format!("exec rowen step -- sh -c '{task}'"));
    let folder = group.folder.clone();
    let read = |name: &str| fs::read(folder.join(name)).ok().map(|bytes| text(&bytes));
    let pids = |attempt: u32| -> [u32; 2] {
        [0, 1].map(|rank| {
            wait("a step task", 30, || read(&format!("{attempt}.{rank}.pid"))?.parse().ok())
        })
    };
    let first = pids(1);
    group.ok(&["job", "requeue", &job]);
    let second = pids(2);
    assert!(!first.into_iter().any(lives));
    assert_eq!([read("1.0.term"), read("1.1.term")], [Some("term".into()), Some("term".into())]);
    assert_eq!(
        sorted(&group.ok(&["logs", &job, "--attempt", "1", "--stdout"])),
        ["saved 1.0", "saved 1.1"]
    );

    let holder =
        group.json(&["job", "show", &job])["tasks"][1]["node"].as_str().unwrap().to_owned();
    group.end_agent(&holder, Signal::SIGKILL);
    pids(3);
    assert!(!second.into_iter().any(lives));
}

#[test]
fn a_slurm_script_keeps_its_task_count_and_its_warning_signal() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(2);
    let script = r#"#!/bin/bash
#SBATCH --nodes=2 --ntasks-per-node=2 --gres=gpu:2 --time=10 --signal=B:USR1@120
echo $SLURM_NTASKS tasks; umask 027
rowen step -n 1 -- bash -c 'exec > >(sleep 0.3; cat); echo ${SLURM_NTASKS-none} $(umask)'
trap 'is_warned=1' USR1
rowen step -- sh -c 'trap "echo usr1 >>signals" USR1; trap "echo term >>signals; left=10" TERM; touch ready.$RANK
    left=-1; while [ $left != 0 ]; do sleep 0.1; left=$((left - 1)); done' &
until [ $is_warned ]; do sleep 0.1; done"#;
    let path = group.folder.join("job.sbatch");
    fs::write(&path, script).unwrap();
    let dir = format!("working_dir={}", group.folder.display());
    let job = group.submit(&["--batch", "--set", &dir, path.to_str().unwrap()]);
    let is_ready = |rank| group.folder.join(format!("ready.{rank}")).exists();
    wait("four tasks", 30, || (0..4).all(is_ready).then_some(()));
    group.ok(&["job", "set", &job, "--time-limit", "121s"]);
    group.wait_state(&job, "completed");
    assert!(group.ok(&["logs", &job, "--stdout"]).starts_with("4 tasks\nnone 0027"));
    assert_eq!(fs::read_to_string(group.folder.join("signals")).unwrap(), "term\n".repeat(4));
}
