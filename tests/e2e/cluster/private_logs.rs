//! Tests who can read the logs of whose jobs, and who can use a cluster that has no TLS.

use std::{os::unix::process::CommandExt as _, process::Command};

use super::{group::Group, users::Asker};
use crate::rig::{ROWEN, shared, skip, text};

/// The output of the jobs, which their command lines do not contain.
const OUTPUT: &str = "secret-42";

fn run_job(user: &Asker<'_>, flags: &[&str]) {
    let command = ["--", "sh", "-c", "echo secret-$((6 * 7))"];
    let (code, said) = user.asks(&[&["submit", "--wait"], flags, &command].concat());
    assert_eq!(code, 0, "{said}");
}

fn reads(reader: &Asker<'_>, job: &str) -> bool {
    let (code, said) = reader.asks(&["logs", job]);
    assert_eq!(code == 0, said.contains(OUTPUT), "{said}");
    assert!(!reader.asks(&["job", "show", job]).1.contains(OUTPUT));
    code == 0
}

#[test]
fn logs_are_private_unless_the_job_or_the_cluster_shares_them() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start_secure(folder.path(), 1);
    group.start_agents(1);
    let person = |name| Asker::new(&group, name, &["--role", "submitter", "--user", name]);
    let (ann, ben) = (person("ann"), person("ben"));
    let [program, viewer, auditor] =
        ["submitter", "viewer", "auditor"].map(|role| Asker::new(&group, role, &["--role", role]));
    run_job(&ann, &[]);
    run_job(&ann, &["--share-logs", "--array", "0"]);
    assert!(reads(&ann, "1") && group.ok(&["logs", "1"]).contains(OUTPUT));
    for other in [&ben, &program, &viewer, &auditor] {
        assert!(!reads(other, "1") && reads(other, "2_0"));
    }
    let (code, said) = ben.asks(&["submit", "--follow", "--", ROWEN, "logs", "1"]);
    assert!(code != 0 && said.contains("--share-logs"), "a task has its user's rights: {said}");

    let file = folder.path().join("filler.yaml");
    let filler = "{name: idle, model: m, command: [sleep, '600'], resources: {gpus: 1}, \
                  instances: {max: 1}, value_per_gpu_hour: 1}";
    std::fs::write(&file, filler).unwrap();
    group.ok(&["filler", "deploy", file.to_str().unwrap()]);
    let denied = viewer.asks(&["token", "list"]).0;
    assert_eq!(auditor.asks(&["filler", "logs", "idle"]).0, denied);

    assert_eq!(ben.asks(&["cluster", "share-logs", "on"]).0, denied);
    group.ok(&["cluster", "share-logs", "on"]);
    assert!(reads(&viewer, "1"));
    assert_ne!(auditor.asks(&["filler", "logs", "idle"]).0, denied);
    group.ok(&["cluster", "share-logs", "off"]);
    assert!(!reads(&viewer, "1"));
}

#[test]
fn a_tenant_shares_logs_only_among_its_own_users() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start_secure(folder.path(), 1);
    group.start_agents(1);
    let person = |name| {
        Asker::new(&group, name, &["--role", "submitter", "--user", name, "--tenant", "lab"])
    };
    let (ann, ben) = (person("ann"), person("ben"));
    let viewer = Asker::new(&group, "wall", &["--role", "viewer"]);
    run_job(&ann, &[]);
    assert_ne!(ben.asks(&["tenant", "share-logs", "on"]).0, 0);
    assert!(!reads(&ben, "1"));
    let certificate = group.issue("tenant", "lab", "tls-lab");
    assert!(!group.with(&certificate, &["cluster", "share-logs", "on"]).status.success());
    assert!(group.with(&certificate, &["tenant", "share-logs", "on"]).status.success());
    assert!(reads(&ben, "1") && !reads(&viewer, "1"));
}

#[test]
fn without_tls_another_unix_user_needs_a_token() {
    if !nix::unistd::geteuid().is_root() {
        return skip("root", "only root can act as another Unix user");
    }
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    let url = format!("http://{}/v1/jobs", group.addrs[0]);
    let status = |flags: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["-qs", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", &url]);
        text(&curl.args(flags).uid(12_345).current_dir("/").output().unwrap().stdout)
    };
    assert_eq!(status(&[]), "401");
    let token = group.ok(&["token", "create", "wall", "--role", "viewer"]);
    assert_eq!(status(&["--oauth2-bearer", &token]), "200");
    super::market::configure(&mut group, 1, "trust_local_users = true");
    group.wait_voters(&[1]);
    assert_eq!(status(&[]), "200");
}
