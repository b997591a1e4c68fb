//! Tests that a reservation window opens on time. Fillers stop beforehand, so that the queue's gang starts immediately.

use std::path::Path;

use crate::rig::{Dev, IDLE, shared, text, wait};

#[test]
fn a_window_opens_with_its_fillers_gone() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&folder.path().join("data"), 2);
    let notes = folder.path().join("notes");
    std::fs::create_dir(&notes).unwrap();
    deploy(&dev, &notes);
    wait("fillers on every GPU", 60, || (on_nodes(&dev).len() == 8).then_some(()));
    dev.done(&["queue", "set", "lab"]);

    let node = on_nodes(&dev)[0].clone();
    let wrong = dev.rowen(&["calendar", "reserve", "x", "--nodes", "nowhere", "--for", "1h"]);
    assert!(text(&wrong.stderr).contains("unknown node nowhere"), "{}", text(&wrong.stderr));
    let window = ["--nodes", &node, "--start", "+20s", "--for", "1h", "--keep-empty", "1h"];
    dev.done(&[&["calendar", "reserve", "night", "--queue", "lab"], &window[..]].concat());
    let night = || dev.json(&["calendar"])["reservations"][0].clone();
    let planned = night();
    assert!(planned["phase"] == "planned" && planned["gpus"] == 8, "{planned:#}");
    assert!(text(&dev.rowen(&["calendar"]).stdout).contains("█"), "a drawing");
    let left = dev.json(&["inventory", "--for", "1h"])["surplus"][0].clone();
    let gpus = &left["offers"][0]["shapes"][0];
    assert!(left["used"] == 0 && gpus["open"] == 8, "the other node, fillers and all: {left:#}");

    wait("the window", 40, || (night()["phase"] == "open").then_some(()));
    let opened = night();
    assert!(opened["breaches"] == 0 && opened["missing"].is_null(), "{opened:#}");
    let left: Vec<u64> = ends_ms(&notes);
    assert_eq!(left.len(), 4, "those on the node, and no others");
    let start_ms = opened["start_unix_ms"].as_u64().unwrap();
    assert!(left.iter().all(|end_ms| *end_ms < start_ms), "{left:?} before {start_ms}");
    assert!(!on_nodes(&dev).contains(&node), "the node is kept empty");

    let gang = ["--name", "owner", "--set", "queue=lab", "-g", "8", "--", "sleep", "600"];
    let owner = dev.submit(0, &gang);
    let owner = dev.wait_state(&owner, "running");
    assert_eq!(owner["tasks"][0]["node"], node.as_str(), "{owner:#}");
    assert_eq!(ends_ms(&notes).len(), 4, "nobody had to leave for it");
    dev.done(&["calendar", "cancel", "night"]);
    dev.stop();
}

/// Deploys a filler whose instances have two GPUs each. Each instance writes down when it ends.
fn deploy(dev: &Dev, notes: &Path) {
    let file = notes.join("filler.toml");
    let end = format!("trap 'date +%s%3N > {}/end-$ROWEN_INSTANCE; exit 0' TERM", notes.display());
    let spec = format!(
        "name = 'batch'\nvalue_per_gpu_hour = 0.4\nwarm_up = '0s'\nnotice = '2s'\n\
         command = \"{end}; {IDLE}\"\n\
         [resources]\ngpus = 2\n[instances]\nmax = 64\n"
    );
    std::fs::write(&file, spec).unwrap();
    dev.done(&["filler", "deploy", file.to_str().unwrap()]);
}

/// The node of each instance that serves.
fn on_nodes(dev: &Dev) -> Vec<String> {
    let filler = dev.json(&["filler", "show", "batch"]);
    let all = filler["instances"].as_array().unwrap().iter();
    let ready = all.filter(|one| one["state"] == "ready");
    ready.map(|one| one["node"].as_str().unwrap().to_owned()).collect()
}

fn ends_ms(notes: &Path) -> Vec<u64> {
    let files = std::fs::read_dir(notes).unwrap().flatten().map(|entry| entry.path());
    let ends = files.filter(|file| file.file_name().unwrap().to_str().unwrap().starts_with("end-"));
    ends.map(|file| std::fs::read_to_string(file).unwrap().trim().parse().unwrap()).collect()
}
