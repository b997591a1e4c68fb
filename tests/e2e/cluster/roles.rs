//! Tests jobs with roles on real agents. `tests/frameworks/roles.sh` runs torchft and Ray.

use std::fs;

use serde_json::{Value, json};

use super::group::Group;
use crate::rig::{shared, wait};

fn submit(group: &Group, name: &str, text: &str) -> String {
    let file = group.folder.join(name);
    fs::write(&file, text).unwrap();
    group.submit(&[
        file.to_str().unwrap(),
        "--set",
        &format!("working_dir={}", group.folder.display()),
    ])
}

/// Waits until the replicas have these attempts, where 0 stands for one that is not running.
fn wait_attempts(group: &Group, job: &str, expect: &Value) {
    wait(&format!("the attempts to be {expect}"), 30, || {
        let replicas = group.json(&["job", "replicas", job]);
        let attempt =
            |one: &Value| if one["state"] == "running" { one["attempt"].clone() } else { 0.into() };
        (replicas.as_array()?.iter().map(attempt).collect::<Value>() == *expect).then_some(())
    });
}

fn sorted(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    lines
}

#[test]
fn replicas_come_and_go_while_the_others_keep_running() {
    let _slot = shared();
    let dir = tempfile::tempdir().unwrap();
    let mut group = Group::start_secure(dir.path(), 1);
    group.start_agents(2);
    group.ok(&["queue", "set", "default"]);
    let file = r#"
name: elastic
until: train
roles:
  - name: head
    resources: {gpus: 0}
    readiness: {exec: [test, -e, port], period: 50ms}
    command: sleep 0.3; echo $ROWEN_PORT >port; sleep 600
  - name: train
    after: head
    replicas: 1
    max_replicas: 2
    resources: {gpus: 8}
    command: |
      [ "$(cat port)" = "$ROWEN_ROLE_HEAD_PORT" ] || exit 1
      echo $ROWEN_ROLE $ROWEN_REPLICA $ROWEN_JOB_RANK $ROWEN_ATTEMPT
      until [ -e done ]; do sleep 0.1; done
"#;
    let job = submit(&group, "job.yaml", file);
    wait_attempts(&group, &job, &json!([1, 1, 1]));
    let extra = format!("{job}_train_1");
    assert_eq!(group.ok(&["exec", &extra, "--", "printenv", "ROWEN_REPLICA"]), "1");
    assert_eq!(
        sorted(&group.ok(&["step", "--job", &job, "--", "printenv", "ROWEN_ROLE"])),
        ["head", "train", "train"]
    );

    assert_eq!(group.json(&["status"])["jobs_running"], 1);
    assert!(group.ok(&["why", &job]).contains("is running"));
    let node = group.json(&["job", "show", &extra])["nodes"][0].as_str().unwrap().to_owned();
    for command in [
        &["fabric", "show"][..],
        &["node", "show", &node],
        &["plan", "-g", "8", "--", "true"],
        &["whatif", "--drain", &node],
    ] {
        let shown = group.ok(command);
        assert!(shown.contains(&extra) && !shown.contains('…'), "{shown}");
    }
    assert!(group.ok(&["queue", "list"]).contains(" 16 "));
    assert!(group.ok(&["job", "show", &job]).contains("|| exit 1\n         echo $ROWEN_ROLE"));
    let unknown = group.rowen(&["job", "set", &job, "--replicas", "nope=1"]).stderr;
    let unknown = String::from_utf8_lossy(&unknown);
    assert!(
        unknown.contains("nope is not a role of this job; its roles are head, train"),
        "{unknown}"
    );
    // For a known role, the state machine rejects the change, and writes an audit record.
    for range in ["nope=1", "head=1-2", "train=0-2", "train=1-1024", "train=3"] {
        let code = group.refusal_code(&["job", "set", &job, "--replicas", range]);
        assert_eq!(code, "field", "{range}");
    }
    assert!(!group.rowen(&["job", "cancel", &extra]).status.success());

    let other = group.submit(&["-g", "8", "--", "true"]);
    group.wait_state(&other, "completed");
    wait_attempts(&group, &job, &json!([1, 1, 2]));
    group.ok(&["job", "requeue", &extra]);
    wait_attempts(&group, &job, &json!([1, 1, 3]));
    wait("the last line", 20, || group.ok(&["logs", &extra]).ends_with('3').then_some(()));
    group.ok(&["job", "set", &job, "--replicas", "train=1"]);
    wait_attempts(&group, &job, &json!([1, 1]));
    assert_eq!(group.json(&["job", "list", "--tasks"])["jobs"].as_array().unwrap().len(), 1);

    fs::write(group.folder.join("done"), "").unwrap();
    let ended = group.wait_state(&job, "completed");
    assert_eq!(ended["attempt"], 1);
    for code in ["evicted", "requeued", "replica_starts", "replica_not_needed"] {
        assert!(crate::rig::has_event(&ended, &json!({"code": code})), "{code}: {ended:#}");
    }
    let lines = [
        "train_0 1: train 0 1 1",
        "train_1 2: train 1 2 1",
        "train_1 2: train 1 2 2",
        "train_1 2: train 1 2 3",
    ];
    assert_eq!(sorted(&group.ok(&["logs", &job, "--stdout"])), lines);

    // Three such replicas need only 15 of the 16 GPUs, but three nodes.
    let wide = "{name: wide, hold: true, roles: [{name: w, max_replicas: 2, resources: {gpus: 5}, command: 'true'}]}";
    let wide = submit(&group, "wide.yaml", wide);
    group.ok(&["job", "set", &wide, "--replicas", "w=2"]);
    assert_eq!(group.refusal_code(&["job", "set", &wide, "--replicas", "w=3"]), "field");
}

#[test]
fn a_later_role_without_gpus_starts_after_newer_tasks_on_its_node() {
    let _slot = shared();
    let dir = tempfile::tempdir().unwrap();
    let mut group = Group::start_secure(dir.path(), 1);
    group.start_agents(1);
    let file = "
name: ordered
until: second
roles:
  - {name: first, resources: {gpus: 1}, readiness: {exec: [test, -e, go], period: 50ms}, command: sleep 600}
  - {name: second, after: first, resources: {gpus: 0}, command: 'true'}
  - {name: third, after: first, max_replicas: 3, resources: {gpus: 1}, command: sleep 600}
";
    let job = submit(&group, "job.yaml", file);
    wait_attempts(&group, &job, &json!([1, 0, 0]));
    assert!(group.ok(&["why", &job]).contains("first_0 has not passed its readiness probe"));
    assert!(group.ok(&["why", &format!("{job}_second")]).contains("launched when first is ready"));
    let early = group.rowen(&["logs", &format!("{job}_second")]).stderr;
    assert!(String::from_utf8_lossy(&early).contains("launched when first is ready"));

    let file = group.folder.join("job.yaml");
    let (file, set) = (file.to_str().unwrap(), "--set=roles.first.workers=9");
    assert_eq!(group.rowen(&["submit", file, "--name=large", set]).status.code(), Some(3));
    let why = group.ok(&["why", "large"]);
    assert!(why.contains("never, unless") && !why.contains("Place in queue"), "{why}");

    group.wait_state(&group.submit(&["-g", "0", "--", "true"]), "completed");
    fs::write(group.folder.join("go"), "").unwrap();
    assert_eq!(group.wait_state(&job, "completed")["attempt"], 1);
}

#[test]
fn a_heterogeneous_job_holds_what_its_components_request() {
    let _slot = shared();
    let dir = tempfile::tempdir().unwrap();
    let mut group = Group::start_secure(dir.path(), 1);
    group.start_agents(2);
    let components = ["--gpus=8", "--gpus=1", "--gpus=1", "-n1"]
        .map(|option| format!("#SBATCH {option}\n"))
        .join("#SBATCH hetjob\n");
    let step =
        "srun --het-group=0-3 sh -c 'echo $SLURM_PROCID $SLURM_GPUS_ON_NODE ${SLURM_GPUS-none}'";
    let script = format!(
        "#!/bin/bash -e\n{components}echo once\n{step} >all\nsrun --het-group=2 printenv SLURM_GPUS_ON_NODE\n"
    );
    let ended = group.wait_state(&submit(&group, "job.sbatch", &script), "completed");
    let gpus: Vec<usize> = ended["tasks"]
        .as_array()
        .unwrap()
        .iter()
        .map(|task| task["gpus"].as_array().unwrap().len())
        .collect();
    assert_eq!((&ended["gpus"], gpus), (&json!(10), vec![8, 1, 1, 0]));
    let read = |name: &str| fs::read_to_string(group.folder.join(name)).unwrap();
    assert_eq!(sorted(&read("all")), ["0 8 8", "1 1 1", "2 1 1", "3 0 none"]);
    assert_eq!(read(&format!("slurm-{}.out", ended["id"])), "once\n1\n");
}
