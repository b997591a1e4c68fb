//! A data folder of the first release (`c771be8`) opens whole: every job, its story, the archive, the audit.
//!
//! `tests/e2e/released/data.tar.xz` is the folder of its only replica, as that build left it, and `seen.json` is what
//! its own commands had said just before. Its log is of both versions: a second replica was admitted at once and
//! never started, so that jobs ran at version 1 until it was removed. Then there came a queue, a gang, a filler, a
//! cancelled job and one that waits.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};

use lzma_rust2::XzReader;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::group::Group;
use crate::rig::{shared, wait};

const KEPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/e2e/released");

#[test]
fn a_folder_of_the_first_release_opens_whole() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let seen = fs::read(Path::new(KEPT).join("seen.json")).unwrap();
    let seen: Value = serde_json::from_slice(&seen).unwrap();
    let mut group = Group::start(folder.path(), 1);
    group.end(1, Signal::SIGTERM);
    let data = group.folder.join("replica-1");
    fs::remove_dir_all(&data).unwrap();
    unpack(&group.folder);
    fs::rename(group.folder.join("data"), &data).unwrap();

    let replay = group.json(&["replay", "--data", data.to_str().unwrap()]);
    same("replay", &seen["replay"], &replay);

    group.serve(1);
    group.wait_voters(&[1]);
    // The folder grows older each day, and `job history` alone tells of the last one.
    let history = group.json(&["job", "history", "--since", "36500d"]);
    same("history", &seen["history"], &history);
    for job in seen["jobs"].as_array().unwrap() {
        let id = job["id"].to_string();
        let mut now = group.json(&["job", "show", &id]);
        if job["ended_unix_ms"].is_null() {
            // The job has lost its nodes since, so its story has gone on.
            let told = job["events"].as_array().unwrap().len();
            now["events"].as_array_mut().unwrap().truncate(told);
            for part in ["spec", "events", "submitted_unix_ms"] {
                same(&format!("job {id}, {part}"), &job[part], &now[part]);
            }
        } else {
            same(&format!("job {id}"), job, &now);
        }
    }
    let audit = group.ok(&["audit", "export"]);
    for (line, now) in seen["audit"].as_array().unwrap().iter().zip(audit.lines()) {
        assert_eq!(line, now);
    }

    wait("the newest cluster version", 20, || {
        (group.status()["cluster_version"] == 3).then_some(())
    });
    let (next, last) =
        (group.submit(&["--name", "next", "-g", "1", "--", "true"]), &seen["jobs"][5]);
    assert_eq!(next.parse(), Ok(last["id"].as_u64().unwrap() + 1));
    assert_eq!(group.json(&["status"])["violations"], json!([]));
}

fn unpack(into: &Path) {
    let mut archive =
        XzReader::new(File::open(Path::new(KEPT).join("data.tar.xz")).unwrap(), false);
    let mut tar = Command::new("tar");
    let mut tar = tar.arg("-xC").arg(into).stdin(Stdio::piped()).spawn().unwrap();
    std::io::copy(&mut archive, &mut tar.stdin.take().unwrap()).unwrap();
    assert!(tar.wait().unwrap().success());
}

/// All that the release said is still said. There may be more fields.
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
