//! Tests that a task can open only its own GPUs' device files. Uses the real shim and real device files.

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::PermissionsExt,
};

use nix::{
    sys::stat::{Mode, SFlag, makedev, mknod},
    unistd::Uid,
};
use rowen_agent::user::TaskUser;
use tempfile::TempDir;

use super::task::{LONG_MS, start};

#[test]
fn a_task_opens_its_own_gpus_alone() {
    if !Uid::effective().is_root() {
        return crate::rig::skip("root", "only root can make device files, and hide them");
    }
    let dev = TempDir::new().unwrap();
    fs::set_permissions(dev.path(), Permissions::from_mode(0o755)).unwrap();
    let files = [0, 1, 2].map(|minor| dev.path().join(format!("nvidia{minor}")));
    for file in &files {
        mknod(file, SFlag::S_IFCHR, Mode::empty(), makedev(1, 3)).unwrap(); // as /dev/null
        fs::set_permissions(file, Permissions::from_mode(0o666)).unwrap();
    }
    let script = format!(
        "cd {}; for gpu in *; do sh -c \": <$gpu && : >$gpu && echo $gpu\"; done",
        dev.path().display()
    );
    let nobody = TaskUser { uid: 65_534, gid: 65_534, groups: Vec::new() };
    for user in [None, Some(nobody)] {
        let mut task = start(&script, LONG_MS, |spec| {
            spec.hidden = vec![files[0].clone(), files[2].clone(), dev.path().join("nvidia9")];
            spec.working_dir = "/".to_owned();
            spec.user = user;
        });
        task.end();
        assert_eq!(task.read("stdout.log"), "nvidia1\n", "{}", task.read("stderr.log"));
        assert!(task.read("stderr.log").contains("Permission denied"));
    }
    assert!(files.iter().all(|file| File::open(file).is_ok()), "all others still can");
}
