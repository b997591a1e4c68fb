//! Tests that an instance being replaced keeps serving until its replacement is ready.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::rig::{Dev, PATIENCE, ROWEN, http_get, shared, text, wait};

/// One client calls the instance that is listed as ready, one request after the other. Meanwhile the filler's only
/// instance moves to another node, and is then deployed anew.
#[test]
fn a_filler_that_moves_loses_no_request() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&folder.path().join("data"), 2);
    deploy(&dev, folder.path(), "first");
    let (first, node) = wait("an instance", 30, || only(&dev));
    // The successor can be ready within milliseconds, so the first instance must answer before the drain begins.
    assert_eq!(call(&dev).0, first);

    call_during(&dev, first + 1, || dev.done(&["node", "drain", &node]));
    assert_ne!(wait("the first instance to end", 30, || only(&dev)).1, node);
    call_during(&dev, first + 2, || deploy(&dev, folder.path(), "second"));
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
        Some(dev.poll().filler("web")["failure"].clone()).filter(|one| !one.is_null())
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

/// Sends requests from the start of `change` until only the instance `successor` is left and has answered.
fn call_during(dev: &Dev, successor: u64, change: impl FnOnce() + Send) {
    let deadline = Instant::now() + Duration::from_secs(60 * PATIENCE);
    std::thread::scope(|scope| {
        scope.spawn(change);
        while call(dev) != (successor, 1) {
            assert!(Instant::now() < deadline, "instance {successor} never took over");
            std::thread::sleep(Duration::from_millis(20));
        }
    });
}

/// Sends a request to the first ready endpoint, which must answer. Returns its instance, and the number of endpoints
/// that are ready or leaving.
fn call(dev: &Dev) -> (u64, usize) {
    let endpoints = http_get(&dev.addr, "/v1/fillers/web/endpoints").unwrap();
    let endpoints: Value = endpoints.parse().unwrap();
    let [ready, leaving] = ["ready", "leaving"].map(|list| endpoints[list].as_array().unwrap());
    let first = ready.first().unwrap_or_else(|| panic!("no instance is ready: {endpoints}"));
    let address = format!("{}:{}", first["host"].as_str().unwrap(), first["port"]);
    let instance = first["instance"].as_u64().unwrap();
    assert_eq!(http_get(&address, "/").unwrap(), format!("web instance {instance}\n"));
    (instance, ready.len() + leaving.len())
}
