//! Tests that a tenant receives the same responses, apart from times, whether or not another tenant exists.

use std::collections::BTreeSet;

use serde_json::Value;

use super::group::Group;
use crate::rig::{error_code, shared, text, wait};

/// Measured times and memory, which differ between any two runs. Where jobs stand and why they wait would differ as well if
/// the other tenant took room from this one. Here it takes none.
const MOVED: [&str; 2] = ["_ms", "peak_memory_mib"];

#[test]
fn a_tenant_cannot_tell_whether_there_is_another() {
    let _slot = shared();
    let (without, with) = (what_lab_hears(false), what_lab_hears(true));
    assert_eq!(without.len(), with.len());
    for ((what, without), (_, with)) in without.iter().zip(&with) {
        assert_eq!(without, with, "{what}");
    }
    let heard = |what: &str| &with.iter().find(|(asked, _)| asked == what).unwrap().1;
    assert!(heard("logs 1").contains("job 1 1"), "{}", heard("logs 1"));
    assert_eq!(error_code(heard("cancel 2")), "job_ended");
}

fn what_lab_hears(is_shared: bool) -> Vec<(String, String)> {
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start_secure(folder.path(), 1);
    group.start_agents(2);
    let (lab, fab) = (group.issue("tenant", "lab", "lab"), group.issue("tenant", "fab", "fab"));
    for tenant in ["lab", "fab"] {
        group.ok(&["queue", "set", tenant, "--tenant", tenant]);
    }
    let submit = |tls: &str, queue: &str, name: &str, workers: &str, command: &[&str]| {
        let args = ["submit", "--parsable", "--queue", queue, "--name", name, "-g", "8"];
        let rest = ["--workers", workers, "--"];
        text(&group.with(tls, &[&args[..], &rest, command].concat()).stdout)
    };
    if is_shared {
        for number in 1..=3 {
            submit(&fab, "fab", &format!("fab-{number}"), "1", &["true"]);
        }
        wait("the other's jobs to end", 30, || {
            group.json(&["job", "list"])["jobs"].as_array().unwrap().is_empty().then_some(())
        });
        submit(&fab, "fab", "fab-waits", "3", &["true"]);
    }
    let env = ["sh", "-c", "echo job $ROWEN_JOB_ID $SLURM_JOB_ID"];
    assert_eq!(submit(&lab, "lab", "train", "2", &env), "1");
    wait("lab's job to end", 30, || {
        let shown = text(&group.with(&lab, &["job", "show", "1", "-o", "json"]).stdout);
        shown.contains(r#""state": "completed""#).then_some(())
    });
    assert_eq!(submit(&lab, "lab", "large", "3", &["true"]), "2");
    wait("a reason to wait", 30, || {
        let shown = group.with(&lab, &["job", "show", "2", "-o", "json"]).stdout;
        let job: Value = serde_json::from_slice(&shown).ok()?;
        (job["why"]["event"] == "waits").then_some(())
    });
    let asked = [
        "list --all",
        "history",
        "show 1",
        "show large",
        "why 2",
        "show 3",
        "logs 1",
        "logs 2",
        "cancel 2",
        "cancel 2",
        "requeue 2",
        "show 2",
    ];
    let hear = |asked: &&str| {
        let args: Vec<&str> = ["job"].into_iter().chain(asked.split(' ')).collect();
        let args =
            if asked.starts_with("logs") { args } else { [&args[..], &["-o", "json"]].concat() };
        let output = group.with(&lab, &args);
        let (said, errors) = (text(&output.stdout), text(&output.stderr));
        let said = match serde_json::from_str::<Value>(&said) {
            Ok(mut json) => {
                mask(&mut json);
                json.to_string()
            }
            // The lines of several workers come in any order.
            Err(_) => said.lines().collect::<BTreeSet<_>>().into_iter().collect(),
        };
        ((*asked).to_owned(), format!("{:?}: {said}\n{errors}", output.status.code()))
    };
    let mut heard: Vec<(String, String)> = asked.iter().map(hear).collect();
    heard.reverse(); // if something is asked twice, the second answer counts
    heard
}

fn mask(json: &mut Value) {
    match json {
        Value::Object(fields) => {
            for (name, value) in fields {
                match MOVED.iter().any(|end| name.ends_with(end)) {
                    true => *value = Value::Null,
                    false => mask(value),
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(mask),
        _ => {}
    }
}
