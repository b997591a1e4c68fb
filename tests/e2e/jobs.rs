//! Tests the basic job workflow: submit, wait, read the output, plan, why and cancel.

use std::time::{Duration, Instant};

use crate::rig::{Dev, ROWEN, lives, shared, text, wait};

#[test]
fn submit_returns_what_the_job_returned() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&folder.path().join("data"), 2);
    let run = |args: &[&str], script: &str| {
        dev.rowen(
            &[&["submit", "--name", "job", "-g", "1"], args, &["--", "sh", "-c", script]].concat(),
        )
    };
    assert_eq!(run(&["--wait"], "exit 0").status.code(), Some(0));
    assert_eq!(run(&["--wait"], "exit 7").status.code(), Some(7));
    assert_eq!(run(&["--wait", "--timeout", "1s"], "sleep 30").status.code(), Some(124));
    let followed = run(&["--follow", "--workers", "2"], "echo rank $RANK of $WORLD_SIZE");
    assert_eq!(followed.status.code(), Some(0), "{}", text(&followed.stderr));
    let said = text(&followed.stdout);
    assert!(said.contains("rank 0 of 2") && said.contains("rank 1 of 2"), "{said}");
    // The second attempt is over as soon as it has begun.
    let script = "echo attempt $ROWEN_ATTEMPT; [ $ROWEN_ATTEMPT = 2 ] || { sleep 0.5; exit 1; }";
    let again = run(&["--follow", "--set", "restarts=1"], script);
    assert_eq!(text(&again.stdout), "attempt 1\nattempt 2", "{}", text(&again.stderr));
    plans_and_reasons(&dev);
    cancels(&dev);
    saves(&dev);
    scripts(&dev);
    dev.stop();
}

fn plans_and_reasons(dev: &Dev) {
    let large = ["--name", "large", "--workers", "5", "--gpus", "8"];
    let before = dev.json(&["queue", "--all"])["jobs"].as_array().unwrap().len();
    let plan = dev.rowen(&[&["plan"], &large[..], &["--", "true"]].concat());
    assert_eq!(plan.status.code(), Some(3), "{}", text(&plan.stderr));
    let after = dev.json(&["queue", "--all"])["jobs"].as_array().unwrap().len();
    assert_eq!(before, after, "a plan changes nothing");
    for model in ["h100", "H100"] {
        let model = format!("resources.gpu_model={model}");
        let plan = dev.rowen(&["plan", "--name", "one", "-g", "1", "--set", &model, "--", "true"]);
        assert_eq!(plan.status.code(), Some(0), "{}", text(&plan.stderr));
    }
    let id = dev.submit(3, &[&large[..], &["--", "true"]].concat());
    let why = dev.rowen(&["why", &id]);
    assert!(why.status.success(), "{}", text(&why.stderr));
    assert!(!text(&why.stdout).is_empty());
    assert!(dev.rowen(&["cancel", &id]).status.success());
    dev.wait_state(&id, "cancelled");
}

/// A task says that its work is saved, and the cluster knows since when.
fn saves(dev: &Dev) {
    let script = format!("{ROWEN} checkpoint && sleep 60");
    let id = dev.submit(0, &["--name", "careful", "-g", "1", "--", "sh", "-c", &script]);
    let running = dev.wait_state(&id, "running");
    wait("its checkpoint", 20, || {
        let saved_ms = dev.poll().job(&id)["checkpoint_unix_ms"].as_u64()?;
        (saved_ms >= running["bound_unix_ms"].as_u64()?).then_some(())
    });
    assert!(text(&dev.rowen(&["job", "show", &id]).stdout).contains("last saved "));
    assert!(dev.rowen(&["cancel", &id]).status.success());
    let outside = dev.rowen(&["checkpoint"]);
    assert_eq!(outside.status.code(), Some(2));
    assert!(text(&outside.stderr).contains("ROWEN_NOTICE_URL is not set"));
}

/// The script of a job can be read while the job lives, as it was submitted.
fn scripts(dev: &Dev) {
    let file = dev.data.join("train.sbatch");
    let script = "#!/bin/sh\n#SBATCH --gres=gpu:1\necho \"$1\"\nsleep 60\n";
    std::fs::write(&file, script).unwrap();
    let id = dev.submit(0, &[file.to_str().unwrap(), "0.1"]);
    dev.wait_state(&id, "running");
    assert_eq!(String::from_utf8(dev.rowen(&["job", "script", &id]).stdout).unwrap(), script);
    let shown = text(&dev.rowen(&["job", "show", &id]).stdout);
    // The column widens when the agent first reports usage, which adds rows with longer labels.
    let has_arguments = shown.lines().any(|line| line.split_whitespace().eq(["Arguments", "0.1"]));
    assert!(has_arguments && shown.contains("4 lines"), "{shown}");
    assert!(dev.rowen(&["cancel", &id]).status.success());
    dev.wait_state(&id, "cancelled");
    let gone = dev.rowen(&["job", "script", &id]);
    assert!(
        text(&gone.stderr).contains("while a job is waiting or running"),
        "{}",
        text(&gone.stderr)
    );
}

/// A job that ignores SIGTERM has its notice, then it is gone.
fn cancels(dev: &Dev) {
    let file = dev.data.join("pid");
    let script = format!("trap '' TERM; echo $$ > {}; while :; do sleep 1; done", file.display());
    let notice = ["--set", "notice=1s"];
    let args = [&["--name", "stubborn", "-g", "1"], &notice[..], &["--", "sh", "-c", &script]];
    let id = dev.submit(0, &args.concat());
    let pid = wait("the job to write its pid", 20, || {
        std::fs::read_to_string(&file).ok()?.trim().parse::<u32>().ok()
    });
    let begun = Instant::now();
    assert!(dev.rowen(&["cancel", &id]).status.success());
    dev.wait_state(&id, "cancelled");
    assert!(!lives(pid), "cancelled, and yet its process lives");
    assert!(begun.elapsed() >= Duration::from_millis(900), "its notice was cut short");
}

/// One of two nodes is taken, so the gang starts with one worker of two. When the other node comes free, a second
/// attempt runs on both. In between, the gang never loses its place.
#[test]
fn a_small_gang_grows() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&folder.path().join("data"), 2);
    let first = dev.submit(0, &["--name", "first", "-g", "8", "--", "sleep", "60"]);
    dev.wait_state(&first, "running");
    let script = "echo attempt $ROWEN_ATTEMPT rank $RANK of $WORLD_SIZE in $ROWEN_GROUPS; \
                  trap 'exit 0' TERM; while :; do sleep 600 & wait; done";
    let groups = r#"topology.groups=[{"workers":1,"level":"nvlink"}]"#;
    let sizes = ["--workers", "2", "-g", "8", "--set", "min_workers=1", "--set", "grow_after=1s"];
    let rest = ["--set", groups, "--set", "notice=5s", "--", "sh", "-c", script];
    let id = dev.submit(0, &[&["--name", "small"], &sizes[..], &rest].concat());
    let workers = |job: &serde_json::Value| job["tasks"].as_array().map(Vec::len);
    assert_eq!(workers(&dev.wait_state(&id, "running")), Some(1));
    // A running task may not have printed anything yet, and the gang stops it in order to grow.
    wait("the first attempt's output", 20, || {
        text(&dev.rowen(&["logs", &id]).stdout).contains("attempt 1 rank 0 of 1").then_some(())
    });
    assert!(dev.rowen(&["cancel", &first]).status.success());
    let grown = wait("the gang to grow", 30, || {
        let job = dev.poll().job(&id);
        (job["attempt"] == 2 && job["state"] == "running").then_some(job)
    });
    assert_eq!((workers(&grown), &grown["failures"]), (Some(2), &serde_json::json!(0)));
    wait("its workers to say so", 20, || {
        let said = text(&dev.rowen(&["logs", &id]).stdout);
        said.contains("attempt 2 rank 1 of 2 in nvlink:1").then_some(())
    });
    let said = text(&dev.rowen(&["logs", &id, "--attempt", "1"]).stdout);
    assert!(said.contains("attempt 1 rank 0 of 1") && !said.contains("attempt 2"), "{said}");
    let none = dev.rowen(&["logs", &id, "--attempt", "1", "--rank", "1"]);
    assert!(!none.status.success() && text(&none.stderr).contains("had 1 workers"), "{none:?}");
    dev.stop();
}
