//! Tests restores with returning replicas, drills, keys and new addresses.

use std::{fs, os::unix::fs::MetadataExt as _};

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::{
    group::Group,
    rig::{free_addr, shared, text, wait},
};

fn backup(group: &Group) -> String {
    let file = group.folder.join("backup").display().to_string();
    group.ok(&["cluster", "backup", &file]);
    file
}

/// Restores the backup as replica `number`, and starts it.
fn restore(group: &mut Group, number: usize, file: &str) {
    let config = group.write_config(number, "restored");
    group.ok(&["cluster", "restore", file, "--config", &config, "--longest-lease", "4s"]);
    group.serve(number);
}

/// Waits until the status of replica `number` contains `expect`, and returns the status.
fn wait_status(group: &Group, number: usize, expect: &str) -> Value {
    wait(expect, 20, || {
        let status = text(&group.at(number, &["status", "-o", "json"]).stdout);
        status.contains(expect).then(|| serde_json::from_str(&status).unwrap())
    })
}

fn wait_log(group: &Group, name: &str, expect: &str) {
    let log = group.folder.join(format!("{name}.log"));
    wait(expect, 20, || fs::read_to_string(&log).ok()?.contains(expect).then_some(()));
}

fn run_job(group: &Group) -> String {
    let job = group.submit(&["-g", "1", "--", "true"]);
    group.wait_state(&job, "completed");
    job
}

#[test]
fn old_replicas_stop_for_good_and_the_restored_cluster_issues_new_ids() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 3);
    group.start_agents(1);
    let known = run_job(&group);
    let file = backup(&group);
    let lost = run_job(&group);
    (1..=3).for_each(|number| group.end(number, Signal::SIGKILL));
    restore(&mut group, 1, &file);
    wait_status(&group, 1, "incarnation");

    for number in [2, 3] {
        group.serve(number);
    }
    for number in [2, 3] {
        wait_log(
            &group,
            &format!("replica-{number}"),
            "the replica stopped itself: this replica is from before a restore",
        );
        group.end(number, Signal::SIGKILL);
    }
    wait_status(&group, 1, "old_replicas");
    let new = run_job(&group);
    assert!(new.parse::<i32>().unwrap() > lost.parse().unwrap());
    let history = group.json(&["job", "history"]);
    let ids: Vec<String> =
        history.as_array().unwrap().iter().map(|job| job["id"].to_string()).collect();
    assert!(ids.contains(&known) && ids.contains(&new), "{history:#}");

    group.end(1, Signal::SIGKILL);
    let refused = group.rowen(&["serve", "--config", &group.config(2)]);
    assert!(
        text(&refused.stderr).contains("from before a restore"),
        "even without the restored cluster"
    );
    assert_eq!(refused.status.code(), Some(6));
}

#[test]
fn a_replica_that_joins_a_restored_cluster_writes_a_complete_backup() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    let file = backup(&group);
    group.end(1, Signal::SIGKILL);
    restore(&mut group, 1, &file);
    wait_status(&group, 1, "incarnation");

    group.addrs.push(free_addr());
    let (config, backups) = (group.write_config(2, "joined"), group.folder.join("hourly"));
    let settings = fs::read_to_string(&config).unwrap();
    fs::write(&config, format!("backups = {backups:?}\n{settings}")).unwrap();
    group.join(&config);
    group.serve(2);
    let first = wait("a backup", 30, || {
        let mut files = fs::read_dir(&backups).ok()?.map(|one| one.unwrap().path());
        files.find(|file| file.extension().is_some_and(|extension| extension == "backup"))
    });
    assert!(!first.to_string_lossy().ends_with(".partial.backup"), "{first:?}");
}

#[test]
fn a_drill_that_attracts_an_agent_and_a_gateway_does_not_stop_the_cluster() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(2);
    let file = backup(&group);
    let (original, drill) = (group.addrs[0].clone(), free_addr());
    group.addrs.push(drill.clone());
    restore(&mut group, 2, &file);
    let incarnation = wait_status(&group, 2, "incarnation")["incarnation"].to_string();

    group.addrs = vec![drill];
    group.end_agent("n2", Signal::SIGTERM);
    group.start_agent("n2");
    group.start_gateway("g1", &[]);
    wait_log(&group, "replica-2", "agent attached");
    group.ok(&["node", "cordon", "n1"]);
    run_job(&group);
    let saved = group.folder.join("gateways/g1/incarnation");
    wait("the gateway", 20, || {
        (fs::read_to_string(&saved).ok()?.trim() == incarnation).then_some(())
    });
    group.end(2, Signal::SIGKILL);

    group.addrs = vec![original];
    let restart = |group: &mut Group, flags: &[&'static str]| {
        group.end_agent("n2", Signal::SIGTERM);
        group.end_gateway("g1", Signal::SIGKILL);
        group.agent_flags = flags.to_vec();
        group.start_agent("n2");
        group.start_gateway("g1", flags);
    };
    restart(&mut group, &[]);
    wait_status(&group, 1, "seen by agent n2, gateway");
    group.ok(&["node", "cordon", "n2"]);
    run_job(&group);
    group.ok(&["node", "undrain", "n2"]);

    restart(&mut group, &["--ignore-incarnation", incarnation.leak()]);
    let gang = group.submit(&["-n", "2", "-g", "8", "--", "true"]);
    group.wait_state(&gang, "completed");
    wait("the problem to clear", 20, || {
        (!group.ok(&["status"]).contains("--ignore-incarnation")).then_some(())
    });
}

#[test]
fn a_backup_with_keys_is_restored_on_a_new_machine() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start_secure(folder.path(), 1);
    group.start_agents(1);
    let [file, passphrase] =
        ["backup", "passphrase"].map(|name| group.folder.join(name).display().to_string());
    assert!(
        group.json(&["cluster", "backup", &file])["missing_keys"].to_string().contains("ca.key")
    );
    fs::write(&passphrase, "correct horse battery\n").unwrap();
    let said = group
        .refused(5, &["cluster", "backup", &file, "--force", "--passphrase-file", &passphrase]);
    assert!(said.contains("backup_passphrase_file"), "{said}");
    let same = ["cluster", "backup", &passphrase, "--force", "--passphrase-file", &passphrase];
    assert!(group.refused(2, &same).contains("contains the passphrase"));
    assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o600);

    group.end(1, Signal::SIGTERM);
    let config = fs::read_to_string(group.config(1)).unwrap();
    fs::write(group.config(1), format!("backup_passphrase_file = {passphrase:?}\n{config}"))
        .unwrap();
    group.serve(1);
    wait_status(&group, 1, "incarnation");
    assert_eq!(group.json(&["cluster", "backup", &file, "--force"])["has_keys"], true);
    group.end(1, Signal::SIGKILL);

    group.addrs.push(free_addr());
    let config = group.write_config(2, "keyless");
    for flag in ["--dry-run", "--yes"] {
        let said =
            text(&group.rowen(&["cluster", "restore", &file, "--config", &config, flag]).stderr);
        assert!(said.matches("tls-2/ca.crt").count() == 1 && said.contains("--server"), "{said}");
    }
    let config = group.write_config(2, "restored");
    group.ok(&["cluster", "restore", &file, "--config", &config, "--passphrase-file", &passphrase]);
    group.serve(2);
    wait_status(&group, 2, &format!("--server {}", group.addrs[1]));
    fs::write(group.node_dir("n1").join("replicas"), &group.addrs[1]).unwrap();
    wait_log(&group, "replica-2", "agent attached");
    run_job(&group);
}

#[test]
fn agents_and_gateways_follow_replicas_that_they_were_never_told_about() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 3);
    let all = group.addrs.clone();
    group.addrs.truncate(1);
    group.start_agents(1);
    group.start_gateway("g1", &[]);
    for dir in [group.node_dir("n1"), group.folder.join("gateways/g1")] {
        wait("the addresses", 20, || {
            fs::read_to_string(dir.join("replicas")).ok()?.contains(&all[2]).then_some(())
        });
    }
    group.end(1, Signal::SIGKILL);
    group.end_agent("n1", Signal::SIGTERM);
    group.end_gateway("g1", Signal::SIGKILL);
    let saved = group.folder.join("gateways/g1/incarnation");
    fs::remove_file(&saved).unwrap();
    group.start_agent("n1");
    group.start_gateway("g1", &[]);
    group.addrs = all;
    run_job(&group);
    wait("the gateway's first catalog", 20, || saved.exists().then_some(()));
}

#[test]
fn a_confirmation_starts_the_jobs_of_the_backup() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(2);
    assert!(group.ok(&["cluster", "confirm-restore", "--i-checked"]).contains("No job is waiting"));
    let spec = group.folder.join("job.yaml");
    fs::write(&spec, "name: held\ncommand: ['true']\nnotice: 1s\n").unwrap();
    let job = group.submit(&["--hold", spec.to_str().unwrap()]);
    let file = backup(&group);
    group.end(1, Signal::SIGKILL);
    group.end_agent("n2", Signal::SIGTERM);
    let config = group.write_config(1, "restored");
    group.ok(&["cluster", "restore", &file, "--config", &config]);
    group.serve(1);
    wait_status(&group, 1, "incarnation");
    group.ok(&["job", "release", &job]);
    wait_status(&group, 1, "rowen cluster confirm-restore --i-checked");
    assert!(group.json(&["why", &job])["restore_wait_ms"].as_u64().unwrap() > 3_000_000);

    group.refused(2, &["cluster", "confirm-restore"]);
    let confirmed = group.json(&["cluster", "confirm-restore", "--i-checked"]);
    assert!(confirmed["wait_ms"].as_u64().unwrap() < 20_000, "{confirmed}");
    let why = wait("the time to pass", 40, || {
        Some(group.json(&["why", &job])).filter(|why| why["restore_wait_ms"] == 0)
    });
    assert_eq!(why["awaited_nodes"], serde_json::json!(["n2"]));
    group.start_agent("n2");
    group.wait_state(&job, "completed");
}
