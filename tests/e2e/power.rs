//! Tests a power limit with real processes, from the command line to the agents' measurements.

use crate::rig::{Dev, IDLE, shared, text, wait};

#[test]
fn a_limit_sheds_fillers_but_not_training() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&folder.path().join("data"), 1);
    let run = |words: &str| dev.json(&words.split(' ').collect::<Vec<_>>());
    let node = run("fabric get")["nodes"][0].clone();
    let [site, model] =
        [&node["site"], &node["gpu"]["model"]].map(|name| name.as_str().unwrap_or("default"));
    run(&format!("power declare {model} --host 1kW --idle-gpu 100W --busy-gpu 600W"));
    run(&format!("power set site={site} 3kW"));
    let file = folder.path().join("web.json");
    let filler = serde_json::json!({
        "name": "web", "model": "m", "instances": {"max": 8}, "value_per_gpu_hour": 1, "resources": {"gpus": 1},
        "command": IDLE,
    });
    std::fs::write(&file, filler.to_string()).unwrap();
    dev.json(&["filler", "deploy", file.to_str().unwrap()]);
    let draws = |watts: u64| {
        wait("the draw", 60, || {
            (run("power")["domains"][0]["planned_watts"] == watts).then_some(())
        })
    };
    draws(2_800);
    assert!(text(&dev.rowen(&["filler", "show", "web"]).stdout).contains("waiting for power"));

    dev.rowen(&["submit", "-g", "3", "--", "sh", "-c", IDLE]);
    draws(3_300);
    assert!(run("status")["problem_details"].to_string().contains("power_limit_exceeded"));
    assert_eq!(run("inventory")["surplus"][0]["offers"][0]["powered_gpus"], 0);
    let unknown = dev.rowen(&["power", "set", &format!("site={site}"), "none", "--name", "typo"]);
    assert!(text(&unknown.stderr).contains("no limit has changed"));
    wait("a measurement", 60, || run("power")["domains"][0]["measured_watts"].as_u64());
}
