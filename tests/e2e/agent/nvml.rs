//! Tests how the agent interprets NVML results. The queries and the child process are real; `examples/nvml.rs` supplies
//! the responses.

use std::{
    fs,
    io::{BufRead, BufReader},
    os::unix::fs::symlink,
    path::Path,
    process::{Command, Stdio},
    time::Instant,
};

use rowen_agent::discover::Discovery;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::rig::ROWEN;

/// Fields of nvml.h.
const RECOVERY_ACTION: &str = "230";
const REMAPPED_FAILURE: &str = "145";

/// `probe-gpus` with a driver that gives these answers.
fn probe(folder: &TempDir, answers: &Value, words: &[&str]) -> Command {
    let built = Path::new(ROWEN).parent().unwrap().join("examples/libnvml.so");
    assert!(built.exists(), "{} is missing: cargo build --examples", built.display());
    let _ = symlink(built, folder.path().join("libnvidia-ml.so.1"));
    say(folder, answers);
    let mut command = Command::new(ROWEN);
    command.arg("probe-gpus").args(words).env("LD_LIBRARY_PATH", folder.path());
    command.env("NVML_ANSWERS", folder.path().join("answers"));
    command
}

fn say(folder: &TempDir, answers: &Value) {
    let new = folder.path().join("new");
    fs::write(&new, answers.to_string()).unwrap();
    fs::rename(new, folder.path().join("answers")).unwrap();
}

/// GPU number `at` of a node, with what is special about it.
fn gpu(at: u8, special: Value) -> Value {
    let mut gpu = json!({
        "uuid": format!("GPU-{at}"), "pci": format!("00000000:{at:02X}:00.0"), "memory_mib": [81_559, 4],
        "uncorrected_ecc": 0, "fields": { RECOVERY_ACTION: 0, REMAPPED_FAILURE: 0 },
    });
    for (key, value) in special.as_object().unwrap() {
        gpu[key] = value.clone();
    }
    gpu
}

#[test]
fn each_gpu_is_judged_alone() {
    let folder = TempDir::new().unwrap();
    let check = |special: Value, expect: &str| {
        let gpus = [gpu(1, special), gpu(2, json!({}))];
        let said = probe(&folder, &json!({ "gpus": gpus }), &[]).output().unwrap();
        let found: Discovery = serde_json::from_slice(&said.stdout).unwrap();
        let troubles: Vec<&str> = found.gpus.iter().map(|gpu| &*gpu.trouble).collect();
        assert_eq!(troubles, [expect, ""], "{:?}", found.note);
    };
    check(json!({}), "");
    check(json!({ "memory_mib": null }), ""); // unified memory, or a driver before R510
    check(json!({ "uncorrected_ecc": 3 }), ""); // contained: it goes on
    let mig = "MIG mode is not supported; disable it with `nvidia-smi -mig 0`";
    check(json!({ "mig": true }), mig);
    let replace = "memory row remapping failed; replace the GPU";
    check(json!({ "fields": { REMAPPED_FAILURE: 1 } }), replace);
    check(
        json!({ "exceeds_sram_threshold": true }),
        "too many uncorrectable SRAM errors; replace the GPU",
    );
    check(json!({ "is_unrepairable": true }), "the memory cannot be repaired; replace the GPU");
    let reset = "the driver requires a GPU reset";
    check(json!({ "fields": { RECOVERY_ACTION: 1 } }), reset);
    check(json!({ "fields": { RECOVERY_ACTION: 4 } }), "");
    check(json!({ "fields": { RECOVERY_ACTION: 5 } }), "");
    check(
        json!({ "fields": { RECOVERY_ACTION: 7 } }),
        "the driver requires a reboot of the system",
    );
    let unknown = "the driver requires recovery action 99; see `nvidia-smi -q`";
    check(json!({ "fields": { RECOVERY_ACTION: 99 } }), unknown);
    // A GPU that has neither field is older than row remapping.
    let old = "3 uncorrected ECC errors since the driver was loaded";
    check(json!({ "fields": {}, "uncorrected_ecc": 3 }), old);
}

#[test]
fn the_fabric_determines_the_domain_and_can_cordon_a_gpu() {
    let folder = TempDir::new().unwrap();
    let check = |fabric: Value, domain: Option<&str>, cordon: &str| {
        let gpus = [gpu(1, json!({ "fabric": fabric }))];
        let output = probe(&folder, &json!({ "gpus": gpus }), &[]).output().unwrap();
        let gpu = serde_json::from_slice::<Discovery>(&output.stdout).unwrap().gpus.remove(0);
        assert_eq!(gpu.fabric.as_ref().and_then(|fabric| fabric.domain.as_deref()), domain);
        assert_eq!((gpu.cordon.is_empty(), &*gpu.trouble), (cordon.is_empty(), ""));
        assert!(gpu.cordon.contains(cordon), "{}", gpu.cordon);
        gpu.fabric.is_some_and(|fabric| fabric.is_degraded)
    };
    let (uuid, rack) = ([0xab_u8; 16], Some("abababab-abab-abab-abab-abababababab.7"));
    let registered = |mask: u32, summary: Option<u8>| json!({ "cluster_uuid": uuid, "clique": 7, "state": 3, "health_mask": mask, "health_summary": summary });
    check(registered(0x11aa, None), rack, "");
    check(registered(0x21aa, None), rack, "no partition");
    check(json!({ "state": 0 }), None, "");
    check(json!({ "state": 3 }), None, ""); // An HGX board has a zero UUID.
    check(json!({ "state": 2, "cluster_uuid": uuid }), None, "registration is in progress");
    check(json!({ "state": 3, "cluster_uuid": uuid, "status": 10 }), None, "registration failed");
    assert!(!check(registered(0x1aa, Some(1)), rack, ""));
    assert!(check(registered(0x1a9, None), rack, ""), "the bandwidth is degraded");
    assert!(check(registered(0, Some(3)), rack, ""), "the capacity is limited");
    check(registered(0x19a, None), rack, "an unhealthy route");
    check(registered(0, Some(2)), rack, "unhealthy");
}

#[test]
fn a_gpu_that_does_not_answer_is_named() {
    let folder = TempDir::new().unwrap();
    let gpus = [gpu(1, json!({ "lost": true })), gpu(2, json!({ "minor": 5 }))];
    let said = probe(&folder, &json!({ "gpus": gpus }), &[]).output().unwrap();
    let found: Discovery = serde_json::from_slice(&said.stdout).unwrap();
    assert_eq!(found.gpus.len(), 1);
    assert_eq!(found.gpus[0].minor, Some(5), "its device file is /dev/nvidia5");
    let note = found.note.unwrap();
    assert!(note.starts_with("skipping GPU 0: "), "{note}");
}

/// The troubles of both GPUs after each event.
#[test]
fn xids_take_a_gpu_out_of_service() {
    let folder = TempDir::new().unwrap();
    let both = |first: Value| [gpu(1, first), gpu(2, json!({}))];
    let in_use = || json!({ "programs": [7], "fields": {} });
    let mut xids = vec![(0, 31)];
    let answers = json!({ "gpus": both(in_use()), "xids": xids });
    let mut command = probe(&folder, &answers, &["watch"]);
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut next = || {
        let seen: Vec<Value> = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
        let trouble = |gpu: &Value| gpu["trouble"].as_str().unwrap().to_owned();
        seen.iter().map(trouble).collect::<Vec<_>>()
    };
    assert_eq!(next(), ["", ""], "a program's mistake");
    xids.push((0, 48));
    say(&folder, &json!({ "gpus": both(in_use()), "xids": xids }));
    let mut seen = next();
    while seen[0].is_empty() {
        seen = next(); // the library may have noticed the new file first
    }
    assert_eq!(seen, ["XID 48, double-bit ECC error", ""]);
    say(&folder, &json!({ "gpus": both(json!({ "fields": {} })), "xids": xids }));
    assert_eq!(next()[0], "XID 48, double-bit ECC error", "the leader needs it after the exit");
    xids.push((1, 0));
    let lost = [gpu(1, json!({})), gpu(2, json!({ "lost": true }))];
    say(&folder, &json!({ "gpus": lost, "xids": xids }));
    while next().len() > 1 {} // The other one is still watched.
    xids.push((0, 79));
    say(&folder, &json!({ "gpus": lost, "xids": xids }));
    let mut seen = next();
    while !seen[0].starts_with("XID 79") {
        seen = next();
    }
    assert_eq!(seen, ["XID 79, the GPU has fallen off the bus; restart the machine"]);
    child.kill().unwrap();
    child.wait().unwrap();
}

#[test]
fn an_unavailable_gpu_and_a_new_recovery_action_are_reported_at_once() {
    let check = |event: u64, action: u32, key: &str, expect: &str| {
        let folder = TempDir::new().unwrap();
        let gpus = [gpu(1, json!({ "fields": { RECOVERY_ACTION: action } }))];
        let mut command =
            probe(&folder, &json!({ "gpus": gpus, "events": [[0, event]] }), &["watch"]);
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let began = Instant::now();
        // The second line follows the event by two seconds, and the next regular poll would take thirty.
        let line = BufReader::new(child.stdout.take().unwrap()).lines().nth(1).unwrap().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        let seen: Value = serde_json::from_str(&line).unwrap();
        assert!(
            began.elapsed().as_secs() < 30 && seen[0][key].as_str().unwrap().contains(expect),
            "{line}"
        );
    };
    check(0x4000, 0, "trouble", "XID 119");
    check(0x8000, 4, "cordon", "a GPU reset after");
}

#[test]
fn a_flood_of_harmless_xids_does_not_delay_a_fatal_one() {
    let folder = TempDir::new().unwrap();
    let xids = [vec![[0, 13]; 200], vec![[0, 79]]].concat();
    let answers = json!({ "gpus": [gpu(1, json!({ "fields": {} }))], "xids": xids });
    let mut child = probe(&folder, &answers, &["watch"]).stdout(Stdio::piped()).spawn().unwrap();
    let line = BufReader::new(child.stdout.take().unwrap()).lines().nth(1).unwrap().unwrap();
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(line.contains("XID 79"), "{line}");
}

#[test]
fn a_fault_that_needs_a_reset_outlasts_the_agent_but_not_the_boot() {
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("xid-faults");
    let first_line = |xids: Value| {
        let answers = json!({ "gpus": [gpu(1, json!({ "fields": {} }))], "xids": xids });
        let mut command = probe(&folder, &answers, &["watch"]);
        let mut child =
            command.env("ROWEN_XID_FAULTS", &file).stdout(Stdio::piped()).spawn().unwrap();
        let line = BufReader::new(child.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        line
    };
    assert!(first_line(json!([[0, 119]])).contains("XID 119"));
    assert!(first_line(json!([])).contains("XID 119"));
    fs::write(&file, fs::read_to_string(&file).unwrap().replacen('"', "\"earlier-", 1)).unwrap();
    assert!(!first_line(json!([])).contains("XID 119"));
}

#[test]
fn the_xid_catalog_can_be_utf16() {
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("xids");
    let text = "\u{feff}31 RESTART_BM from the catalog\r\n";
    let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(&file, bytes).unwrap();
    let answers = json!({ "gpus": [gpu(1, json!({}))], "xids": [(0, 31)] });
    let mut command = probe(&folder, &answers, &["watch", file.to_str().unwrap()]);
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let line = BufReader::new(child.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(line.contains("from the catalog"), "{line}");
}

/// The first line that `probe-gpus watch` prints.
fn first_sample(gpus: &[Value]) -> Value {
    let folder = TempDir::new().unwrap();
    let mut command = probe(&folder, &json!({ "gpus": gpus, "xids": [(0, 31)] }), &["watch"]);
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let line = BufReader::new(child.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    child.kill().unwrap();
    child.wait().unwrap();
    serde_json::from_str(&line).unwrap()
}

#[test]
fn throttling_is_reported_but_is_not_a_fault() {
    let check = |bits: u64, expect: Value| {
        let seen = first_sample(&[gpu(1, json!({ "load_percent": 99, "clock_events": bits }))]);
        assert_eq!((&seen[0]["load"]["throttled"], &seen[0]["trouble"]), (&expect, &json!("")));
    };
    check(0x117, Value::Null); // idle, configured clocks, power cap, sync boost and display
    check(0x20, json!(["thermal"]));
    check(0x48, json!(["thermal", "hardware_slowdown"]));
    check(0x80 | 1 << 40, json!(["power_brake"])); // with a reason of a future driver
}

#[test]
fn the_load_of_a_gpu_comes_with_its_health() {
    let seen = first_sample(&[gpu(1, json!({ "load_percent": 87 })), gpu(2, json!({}))]);
    assert_eq!(seen[0]["load"], json!({ "percent": 87, "memory_mib": 4, "power_watts": 350 }));
    assert_eq!(seen[1]["load"], Value::Null);
}
