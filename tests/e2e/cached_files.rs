//! Tests that a job and a filler resolve the sources of their cached files once, and then keep to those versions.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    path::Path,
    process::Output,
    sync::{Arc, Mutex},
    thread,
};

use serde_json::{Value, json};

use crate::rig::{Dev, shared, text, wait};

/// A server without validators. Returns its URL, and the status and the body with which it responds.
fn origin() -> (String, Arc<Mutex<(u16, &'static str)>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/data", listener.local_addr().unwrap());
    let response = Arc::new(Mutex::new((200, "first\n")));
    let current = response.clone();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            let (status, body) = *current.lock().unwrap();
            let head = format!("connection: close\r\ncontent-length: {}", body.len());
            let _ = write!(stream, "HTTP/1.1 {status} X\r\n{head}\r\n\r\n{body}");
        }
    });
    (url, response)
}

fn run(dev: &Dev, verb: &[&str], spec: &Value) -> Output {
    let path = dev.data.with_extension("json");
    fs::write(&path, spec.to_string()).unwrap();
    dev.rowen(&[verb, &[path.to_str().unwrap()]].concat())
}

fn wait_lines(path: &Path, count: usize) -> String {
    let read = || fs::read_to_string(path).ok().filter(|text| text.lines().count() >= count);
    wait("the tasks to read their files", 60, read)
}

#[test]
fn each_job_gets_the_current_contents_or_reports_why_not() {
    let (_slot, dir) = (shared(), tempfile::tempdir().unwrap());
    let (dev, (url, response)) = (Dev::start(&dir.path().join("data"), 2), origin());
    let job = json!({
        "name": "read", "workers": 2, "resources": {"gpus": 8}, "cache": url, "restarts": 0,
        "notice": "1s", "command": "cat $ROWEN_CACHE/data",
    });
    let submit = |status, body| {
        *response.lock().unwrap() = (status, body);
        let ran = run(&dev, &["submit", "--follow"], &job);
        (ran.status.success(), text(&ran.stdout) + &text(&ran.stderr))
    };
    for body in ["first\n", "later\n"] {
        let (_, output) = submit(200, body);
        assert_eq!(output.matches(body.trim()).count(), 2, "{output}");
    }
    let (_, output) = submit(503, "");
    assert!(output.matches("later").count() == 2 && output.contains("older copy"), "{output}");
    let warnings = &dev.json(&["job", "show", "3"])["cache_warnings"];
    assert!(warnings[0].as_str().unwrap().contains("503"), "{warnings}");
    let (has_completed, output) = submit(404, "");
    assert!(!has_completed && output.contains("404"), "{output}");
    dev.stop();
}

#[test]
fn attempts_and_array_tasks_keep_their_version_and_a_rerun_does_not() {
    let (_slot, dir) = (shared(), tempfile::tempdir().unwrap());
    let dev = Dev::start(&dir.path().join("data"), 1);
    let (source, seen) = (dir.path().join("source"), dir.path().join("seen"));
    let command = format!("cat $ROWEN_CACHE/source >>{seen:?}; echo newer >{source:?}");
    let job =
        json!({"name": "read", "cache": source, "resources": {"gpus": 8}, "command": command});
    let submit = |more: Value| {
        fs::write(&source, "old\n").unwrap();
        let mut job = job.clone();
        job.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let submitted = run(&dev, &["submit"], &job);
        assert!(submitted.status.success(), "{submitted:?}");
    };
    submit(json!({"command": format!("{command}; false"), "restarts": 1}));
    dev.wait_state("1", "failed");
    assert_eq!(wait_lines(&seen, 2), "old\nold\n");
    submit(json!({"array": "0-1"}));
    dev.wait_state("2", "completed");
    assert_eq!(wait_lines(&seen, 4), "old\n".repeat(4));
    dev.done(&["job", "requeue", "2"]);
    assert_eq!(wait_lines(&seen, 6), "old\n".repeat(4) + "newer\nnewer\n");
    dev.stop();
}

#[test]
fn only_a_deployment_or_a_restart_gives_a_filler_new_contents() {
    let (_slot, dir) = (shared(), tempfile::tempdir().unwrap());
    let (dev, (url, response)) = (Dev::start(&dir.path().join("data"), 1), origin());
    let (source, seen) = (dir.path().join("source"), dir.path().join("seen"));
    let deploy = |cache: Value| {
        let filler = json!({
            "name": "web", "resources": {"gpus": 1}, "instances": {"min": 1, "max": 1},
            "warm_up": "0s", "notice": "600ms", "withdraw": "0s", "cache": {"from": cache, "name": "m"},
            "readiness": {"exec": ["true"], "period": "100ms"},
            "command": format!("cat $ROWEN_CACHE/m >>{seen:?}; exec sleep 600"),
        });
        run(&dev, &["filler", "deploy"], &filler)
    };
    let loads = |expect: &str| {
        let has_loaded = || fs::read_to_string(&seen).ok()?.ends_with(expect).then_some(());
        wait("an instance to load the file", 60, has_loaded);
    };
    assert!(text(&deploy(json!(source)).stderr).contains("No such file"));
    fs::write(&source, "a\n").unwrap();
    deploy(json!(source));
    loads("a\n");
    fs::write(&source, "bb\n").unwrap();
    dev.done(&["filler", "scale", "web", "2"]);
    loads("a\na\n");
    deploy(json!(source));
    loads("bb\n");
    fs::write(&source, "ccc\n").unwrap();
    dev.done(&["filler", "restart", "web"]);
    loads("ccc\n");
    for body in ["first\n", "later\n"] {
        *response.lock().unwrap() = (200, body);
        assert!(text(&deploy(json!(url)).stderr).contains("no ETag"));
        loads(body);
    }
    *response.lock().unwrap() = (503, "");
    let kept = deploy(json!(url));
    assert!(kept.status.success() && text(&kept.stderr).contains("older version"), "{kept:?}");
    *response.lock().unwrap() = (403, "");
    assert!(!dev.rowen(&["filler", "restart", "web"]).status.success());
    dev.stop();
}
