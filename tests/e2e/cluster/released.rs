//! Data directories and backups of earlier releases replay to the same state, and a cluster continues from them.
//!
//! In `tests/e2e/released/VERSION`, `data.tar.xz` has the files as that release left them, and `seen.json` has the
//! release's own answers about them.
//!
//! - 0.1.0: the log has entries of cluster versions 1 and 2, because a second replica was admitted, never started, and
//!   removed. It contains a queue, a gang, a filler, a canceled job and a queued job.
//! - 0.2.0: `make.sh` wrote it. It contains leases, arrays, secrets and many kinds of rejected commands.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};

use lzma_rust2::XzReader;
use nix::sys::signal::Signal;
use rowen_state::codec::READS_VERSION;
use serde_json::{Value, json};

use super::group::Group;
use crate::rig::{shared, wait};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/e2e/released");

#[test]
fn a_data_directory_of_0_1_0_opens() {
    let (_slot, dir) = (shared(), tempfile::tempdir().unwrap());
    let (mut group, seen) = unpack("0.1.0", dir.path());
    open_data(&mut group, &seen);
    same("history", &seen["history"], &group.json(&["job", "history", "--since", "36500d"]));
    let next = group.submit(&["--name", "next", "-g", "1", "--", "true"]);
    assert_eq!(next.parse(), Ok(seen["jobs"][5]["id"].as_u64().unwrap() + 1));
    assert_eq!(group.json(&["status"])["violations"], json!([]));
}

#[test]
fn a_data_directory_of_0_2_0_opens() {
    let (_slot, dir) = (shared(), tempfile::tempdir().unwrap());
    let (mut group, seen) = unpack("0.2.0", dir.path());
    assert!(seen["replay"]["snapshot_index"].is_null(), "the replay must apply every entry");
    configure(&group, "replica-1");
    open_data(&mut group, &seen);
    continues_from_0_2_0(&group, &seen);
}

#[test]
fn a_backup_of_0_2_0_is_restored() {
    let (_slot, dir) = (shared(), tempfile::tempdir().unwrap());
    let (mut group, seen) = unpack("0.2.0", dir.path());
    let file = group.folder.join("backup");
    // A restore changes the state, so the hash is taken from the file itself.
    let state = rowen_server::backup::read(&fs::read(&file).unwrap()).unwrap().cluster;
    let hash = format!("{:032x}", state.state_hash());
    assert_eq!(json!({"index": state.applied(), "state_hash": hash}), seen["backup"]);

    let config = configure(&group, "restored");
    let restore = ["cluster", "restore", file.to_str().unwrap(), "--config", &config];
    group.ok(&[&restore[..], &["--longest-lease", "10s"]].concat());
    serve(&mut group, &seen);
    continues_from_0_2_0(&group, &seen);
}

/// Returns a group whose only replica is stopped, with the fixture's files in its directory, and `seen.json`.
fn unpack(version: &str, dir: &Path) -> (Group, Value) {
    let fixture = Path::new(FIXTURES).join(version);
    let mut group = Group::start(dir, 1);
    group.end(1, Signal::SIGTERM);
    let mut archive = XzReader::new(File::open(fixture.join("data.tar.xz")).unwrap(), false);
    let mut tar = Command::new("tar");
    let mut tar = tar.arg("-xC").arg(&group.folder).stdin(Stdio::piped()).spawn().unwrap();
    std::io::copy(&mut archive, &mut tar.stdin.take().unwrap()).unwrap();
    assert!(tar.wait().unwrap().success());
    (group, serde_json::from_slice(&fs::read(fixture.join("seen.json")).unwrap()).unwrap())
}

/// Writes a configuration with the fixture's secret key, and returns its path.
fn configure(group: &Group, data: &str) -> String {
    let path = group.write_config(1, data);
    let key = format!("secret_key = {:?}\n", group.folder.join("secret.key"));
    fs::write(&path, key + &fs::read_to_string(&path).unwrap()).unwrap();
    path
}

/// Compares the replay of the fixture's data directory, and starts the replica on that directory.
fn open_data(group: &mut Group, seen: &Value) {
    let data = group.folder.join("replica-1");
    fs::remove_dir_all(&data).unwrap();
    fs::rename(group.folder.join("data"), &data).unwrap();
    same("replay", &seen["replay"], &group.json(&["replay", "--data", data.to_str().unwrap()]));
    serve(group, seen);
}

/// Starts the replica, waits for the newest cluster version, and compares the jobs and the audit log.
fn serve(group: &mut Group, seen: &Value) {
    group.serve(1);
    wait("the newest cluster version", 20, || {
        let status = group.rowen(&["cluster", "status", "-o", "json"]).stdout;
        let status: Value = serde_json::from_slice(&status).ok()?;
        (status["cluster_version"] == READS_VERSION).then_some(())
    });
    for job in seen["jobs"].as_array().unwrap() {
        let id = job["id"].to_string();
        let mut now = group.json(&["job", "show", &id]);
        if job["ended_unix_ms"].is_null() {
            // The job has lost its nodes since then, so it has more events.
            let count = job["events"].as_array().unwrap().len();
            now["events"].as_array_mut().unwrap().truncate(count);
            for part in ["spec", "events", "submitted_unix_ms"] {
                same(&format!("job {id}, {part}"), &job[part], &now[part]);
            }
        } else {
            same(&format!("job {id}"), job, &now);
        }
    }
    let audit = group.ok(&["audit", "export"]);
    let mut lines = audit.lines();
    for line in seen["audit"].as_array().unwrap() {
        assert_eq!(line.as_str(), lines.next());
    }
}

/// The leases, arrays and secrets are still there and can be used.
fn continues_from_0_2_0(group: &Group, seen: &Value) {
    same("lease", &seen["lease"], &group.json(&["lease", "show", "1"]));
    same("secrets", &seen["secrets"], &group.json(&["secret", "list"]));
    let tasks = ["job", "history", "--tasks", "--name", "sweep", "--since", "36500d"];
    same("tasks", &seen["tasks"], &group.json(&tasks));
    group.ok(&["cancel", "held"]);
    assert_eq!(group.wait_state("held", "cancelled")["array"]["cancelled"], 100);
    group.submit(&["--set", "env.TOKEN.secret=hf", "--", "true"]);

    // The audit log is one chain across the upgrade, including a command that is rejected now.
    assert!(!group.rowen(&["queue", "remove", "nowhere"]).status.success());
    let file = group.folder.join("audit");
    fs::write(&file, group.ok(&["audit", "export"]) + "\n").unwrap();
    group.ok(&["audit", "verify", file.to_str().unwrap()]);
    assert_eq!(group.json(&["status"])["violations"], json!([]));
}

/// Asserts that every field of the release's answer is unchanged. There may be more fields.
fn same(what: &str, then: &Value, now: &Value) {
    match (then, now) {
        (Value::Object(then), Value::Object(_)) => {
            then.iter()
                .for_each(|(field, then)| same(&format!("{what}, {field}"), then, &now[field]));
        }
        (Value::Array(then), Value::Array(now)) => {
            assert_eq!(then.len(), now.len(), "{what}: {now:?}");
            (0..).zip(then.iter().zip(now)).for_each(|(at, (then, now)): (u32, _)| {
                same(&format!("{what} {at}"), then, now);
            });
        }
        _ => assert_eq!(then, now, "{what}"),
    }
}
