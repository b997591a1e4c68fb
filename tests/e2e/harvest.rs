//! Tests that an instance being replaced keeps serving until its replacement is ready.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::rig::{Dev, ROWEN, shared, text, wait};

/// One client calls the instance that is listed as ready, one request after the other. Meanwhile the filler's only
/// instance moves to another node, and is then deployed anew.
#[test]
fn a_filler_that_moves_loses_no_request() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&folder.path().join("data"), 2);
    deploy(&dev, folder.path(), "first");
    let (first, node) = wait("an instance", 30, || only(&dev));

    let over = AtomicBool::new(false);
    let answers = std::thread::scope(|scope| {
        let client = scope.spawn(|| call(&dev, &over));
        dev.done(&["node", "drain", &node]);
        let (second, _) = wait("its successor", 60, || only(&dev).filter(|(id, _)| *id > first));
        deploy(&dev, folder.path(), "second");
        wait("the new file", 60, || only(&dev).filter(|(id, _)| *id > second));
        over.store(true, Relaxed);
        client.join().unwrap()
    });
    let served = |body: &str| answers.iter().filter(|answer| *answer == body).count();
    let (one, two, three) =
        (served("web instance 1\n"), served("web instance 2\n"), served("web instance 3\n"));
    assert!(one > 0 && two > 0, "{one}, {two} and {three} answers");
    assert_eq!(one + two + three, answers.len(), "{answers:?}");
    dev.stop();
}

/// `rowen filler show` says why an instance is not up, and what a crashed one wrote can still be read.
#[test]
fn a_filler_that_fails_shows_why() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&folder.path().join("data"), 1);
    let file = folder.path().join("web.toml");
    let spec = "name = 'web'\ncommand = ['sh', '-c', 'echo loading; echo no weights >&2; exit 3']\n\
                value_per_gpu_hour = 1\n[resources]\ngpus = 1\n[instances]\nmax = 1\n";
    std::fs::write(&file, spec).unwrap();
    dev.done(&["filler", "deploy", file.to_str().unwrap()]);
    let failure = wait("a failure", 30, || {
        Some(dev.json(&["filler", "show", "web"])["failure"].clone()).filter(|one| !one.is_null())
    });
    assert_eq!((&failure["exit_code"], &failure["node"]), (&3.into(), &"node1".into()));
    let number = failure["instance"].to_string();
    let logs = dev.rowen(&["filler", "logs", "web", "--instance", &number]);
    assert_eq!((text(&logs.stdout), text(&logs.stderr)), ("loading".into(), "no weights".into()));
    let shown = text(&dev.rowen(&["filler", "show", "web"]).stdout);
    assert!(shown.contains(" on node1 exited with code 3 "), "{shown}");

    deploy(&dev, folder.path(), "mended");
    wait("an instance", 60, || only(&dev));
    assert!(dev.json(&["filler", "show", "web"])["failure"].is_null());
    let kept = dev.rowen(&["filler", "logs", "web", "--instance", &number]);
    assert_eq!(text(&kept.stderr), "no weights");
    dev.stop();
}

fn deploy(dev: &Dev, folder: &Path, version: &str) {
    let file = folder.join("web.toml");
    let spec = format!(
        "name = 'web'\nvalue_per_gpu_hour = 1\nwarm_up = '1s'\nnotice = '1m'\nwithdraw = '5s'\n\
         command = ['{ROWEN}', 'demo-filler']\nenv = {{ FILE = '{version}' }}\n\
         [resources]\ngpus = 1\n[instances]\nmin = 1\nmax = 1\n\
         [readiness]\nhttp = '/health'\nperiod = '100ms'\n"
    );
    std::fs::write(&file, spec).unwrap();
    dev.done(&["filler", "deploy", file.to_str().unwrap()]);
}

fn instances(dev: &Dev) -> Vec<Value> {
    dev.json(&["filler", "show", "web"])["instances"].as_array().unwrap().clone()
}

/// Number and node of the instance, once it is ready and no other is there.
fn only(dev: &Dev) -> Option<(u64, String)> {
    let all = instances(dev);
    let ready = all.len() == 1 && all[0]["state"] == "ready";
    ready.then(|| (all[0]["id"].as_u64().unwrap(), all[0]["node"].as_str().unwrap().to_owned()))
}

/// What each request was answered, or why it was not.
fn call(dev: &Dev, over: &AtomicBool) -> Vec<String> {
    let mut answers = Vec::new();
    let last = Instant::now() + Duration::from_secs(600);
    while !over.load(Relaxed) && Instant::now() < last {
        let listed = instances(dev).into_iter().find(|one| one["state"] == "ready");
        let address = listed.as_ref().and_then(|one| one["address"].as_str());
        answers.push(match address {
            Some(address) => get(address).unwrap_or_else(|error| format!("{address}: {error}")),
            None => "nobody is ready".to_owned(),
        });
    }
    answers
}

fn get(address: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.write_all(b"GET / HTTP/1.1\r\nhost: web\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer.split_once("\r\n\r\n").map_or(answer.clone(), |(_, body)| body.to_owned()))
}
