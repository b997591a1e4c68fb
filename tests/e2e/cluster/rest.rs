//! Tests the REST API with `curl`: jobs, pages, bulk changes, failover and protection from web pages.

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::curl::Curl;
use super::group::Group;
use crate::rig::{shared, text, wait};

fn at(group: &Group, number: usize) -> Curl {
    Curl::new(format!("http://{}", group.addrs[number - 1]))
}

fn column(list: &Value, key: &str) -> Value {
    list.as_array().unwrap().iter().map(|item| item[key].clone()).collect()
}

/// The values of `key` in each page, following the `Link` headers.
pub(super) fn pages(curl: &Curl, first: &str, list: &str, key: &str) -> Value {
    let (mut pages, mut next) = (Vec::new(), Some(first.to_owned()));
    while let Some(path) = next {
        let reply = curl.get(&path);
        pages.push(column(reply.json().pointer(list).unwrap(), key));
        next = reply.header("link").map(|link| link[1..link.find('>').unwrap()].to_owned());
    }
    pages.into()
}

#[test]
fn a_job_runs_from_submission_to_history_through_a_follower() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 3);
    group.start_agents(1);
    let leader = group.leader();
    let curl = at(&group, leader % 3 + 1);

    let file = "name: train\nhold: true\nworking_dir: /\nresources: {gpus: 8}\ncommand: echo out; echo err >&2\n";
    assert_eq!(curl.upload("/v1/plan", "application/yaml", file).json()["spec"]["name"], "train");
    let keyed = curl.header("Idempotency-Key: first");
    let submitted = keyed.upload("/v1/jobs", "application/yaml", file);
    assert_eq!((submitted.status, submitted.header("location")), (201, Some("/v1/jobs/1")));
    assert_eq!(curl.get("/v1/jobs/train").json(), group.json(&["job", "show", "1"]));
    assert_eq!(curl.get("/v1/jobs/1/why").json()["state"], "queued");
    assert_eq!(curl.get("/v1/jobs/1/logs").error(), "409 failed_precondition");
    curl.send("PATCH", "/v1/jobs/1", &json!({"priority": 70, "time_limit": "1h"})).json();
    assert_eq!(curl.get("/v1/jobs").json()["jobs"], group.json(&["job", "list"])["jobs"]);

    let (logs, events) = std::thread::scope(|scope| {
        let logs = scope.spawn(|| curl.get("/v1/jobs/1/logs?follow=True&stream=stdout").lines());
        let events = scope.spawn(|| curl.get("/v1/jobs/1/events?follow=true").lines());
        let watched = scope.spawn(|| curl.get("/v1/jobs/1/watch").lines());
        assert_eq!(curl.post("/v1/jobs/1/release", &json!({})).json()["job"], "1");
        assert_eq!(watched.join().unwrap().last().unwrap()["state"], "completed");
        (logs.join().unwrap(), events.join().unwrap())
    });
    assert_eq!(column(&logs.into(), "text"), json!(["out"]));
    assert_eq!(events, curl.get("/v1/jobs/1/events").lines());
    assert_eq!(events.last().unwrap()["why"]["event"], "ended");
    let sse = curl.header("Accept: text/event-stream").get("/v1/jobs/1/logs?stream=stderr").body;
    assert!(sse.contains(r#""text":"err""#) && sse.ends_with("event: end\ndata: {}\n\n"), "{sse}");
    assert_eq!(curl.get("/v1/history").json(), group.json(&["job", "history"]));
    assert_eq!(curl.post("/v1/jobs/1/cancel", &json!({})).error(), "409 job_ended");

    // The follower holds the request until there is a new leader, which also knows the key.
    group.end(leader, Signal::SIGKILL);
    assert_eq!(keyed.upload("/v1/jobs", "application/yaml", file).json()["id"], 1);
    let script = "#!/bin/sh\n#SBATCH --hold\n#SBATCH --job-name=script\ntrue\n";
    let reused = keyed.upload("/v1/jobs", "text/x-shellscript", script);
    assert_eq!(reused.error(), "422 idempotency_key_reused");
    assert_eq!(curl.upload("/v1/jobs", "text/x-shellscript", script).json()["id"], 2);
    assert_eq!(curl.post("/v1/jobs/script/cancel", &json!({})).json()["job"], "script");

    let wide = "#!/bin/sh\n#SBATCH --nodes=2 --hold\ntrue\n";
    assert!(curl.upload("/v1/jobs", "text/x-shellscript", wide).body.contains("batch=true"));
    for (batch, kind) in [(true, json!("batch")), (false, json!(null))] {
        let job =
            curl.upload(&format!("/v1/jobs?batch={batch}"), "text/x-shellscript", wide).json();
        assert_eq!(curl.get(&format!("/v1/jobs/{}", job["id"])).json()["spec"]["kind"], kind);
    }
}

#[test]
fn lists_have_pages_and_bulk_changes_report_each_job() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(3);
    let curl = at(&group, 1);
    for name in ["a-1", "b", "a-2", "a-3", "c"] {
        curl.post("/v1/jobs", &json!({"name": name, "hold": true, "command": "true"})).json();
    }
    assert_eq!(pages(&curl, "/v1/jobs?limit=2", "/jobs", "id"), json!([[1, 2], [3, 4], [5]]));
    assert_eq!(pages(&curl, "/v1/jobs?limit=2&name=a-*", "/jobs", "id"), json!([[1, 3], [4]]));
    assert_eq!(pages(&curl, "/v1/nodes?limit=2", "/nodes", "name"), json!([["n1", "n2"], ["n3"]]));
    curl.post("/v1/nodes/n2/cordon", &json!({"reason": "fan"})).json();
    assert_eq!(pages(&curl, "/v1/nodes?state=cordoned", "/nodes", "name"), json!([["n2"]]));

    let change = |body: Value| curl.post("/v1/job-changes", &body);
    let extend = json!({"jobs": [2, "c", 9], "action": {"set": {"time_limit": "2h"}}});
    let results = change(extend).json()["results"].take();
    assert_eq!(column(&column(&results, "error"), "code"), json!([null, null, "not_found"]));
    let cancel = |name: &str| change(json!({"filter": {"name": name}, "action": "cancel"}));
    assert_eq!(cancel("").error(), "400 invalid_argument");
    assert_eq!(column(&cancel("a-*").json()["results"], "job"), json!(["4", "3", "1"]));
    assert_eq!(pages(&curl, "/v1/history?limit=2", "", "id"), json!([[4, 3], [1]]));
    assert_eq!(pages(&curl, "/v1/jobs", "/jobs", "id"), json!([[2, 5]]));

    for selection in [
        json!({"filter": []}),
        json!({"filter": {}, "jobs": []}),
        json!({"filter": {"user": ""}}),
        json!({"filter": {"name": null}}),
        json!({"filter": {"name": "b", "state": null}}),
        json!({"filter": {"state": ""}}),
        json!({"jobs": []}),
        json!({"jobs": [2, ""]}),
    ] {
        let mut body = selection;
        body["action"] = "cancel".into();
        assert_eq!(change(body).error(), "400 invalid_argument");
    }
    group.refused(2, &["cancel", "--me", "--name", ""]);
    for path in ["/v1/jobs?user=", "/v1/jobs/%20", "/v1/keys/app?tenant="] {
        assert_eq!(curl.get(path).error(), "400 invalid_argument", "{path}");
    }

    // A job that is named twice is extended once, also when the request is repeated.
    let keyed = curl.header("Idempotency-Key: extend");
    let extend = json!({"jobs": [2, "b"], "action": {"set": {"time_limit": "+1h"}}});
    keyed.post("/v1/job-changes", &extend).json();
    keyed.post("/v1/job-changes", &extend).json();
    assert_eq!(curl.get("/v1/jobs/2").json()["spec"]["time_limit_ms"], 3 * 3_600_000);
    let reused = keyed.post("/v1/job-changes", &json!({"jobs": [2], "action": "cancel"}));
    assert_eq!(reused.error(), "422 idempotency_key_reused");

    // A retry succeeds although the first request changed what the name means.
    for _ in 0..2 {
        let keyed = |key: &str| curl.header(&format!("Idempotency-Key: {key}"));
        keyed("rename").send("PATCH", "/v1/jobs/b", &json!({"name": "renamed"})).json();
        assert_eq!(keyed("rerun").post("/v1/jobs/a-1/requeue", &json!({})).json()["new_job"], 6);
        let child = json!({"name": "c", "after": "c", "command": "true"});
        assert_eq!(keyed("child").post("/v1/jobs", &child).json()["id"], 7);
    }

    let set = |body: Value| curl.send("PATCH", "/v1/queues/lab", &body).json();
    set(json!({"guarantee_gpus": 8, "limit_gpus": 16}));
    set(json!({"limit_gpus": null}));
    let queue = curl.get("/v1/queues/lab").json();
    assert_eq!((&queue["guarantee_gpus"], &queue["limit_gpus"]), (&json!(8), &Value::Null));

    let warning = |queue| text(&group.rowen(&["report", "--queue", queue]).stderr);
    assert!(warning("lav").contains("there is no queue lav") && warning("lab").is_empty());

    // A range selects only the tasks that exist, here and on the command line.
    let sparse = json!({"name": "sparse", "array": "0-90:10", "hold": true, "command": "true"});
    assert_eq!(curl.post("/v1/jobs", &sparse).json()["id"], 8);
    let results =
        change(json!({"jobs": ["8_[0-50:5]"], "action": "cancel"})).json()["results"].take();
    assert_eq!(column(&results, "job"), json!(["8_0", "8_10", "8_20", "8_30", "8_40", "8_50"]));
    assert_eq!(group.ok(&["cancel", "8_[75-99]"]), "Cancelling job 8_80.\nCancelling job 8_90.");

    let priced = curl.post("/v1/models/m/price", &json!({"input_micros": 3, "output_micros": 0}));
    assert!(priced.header("rowen-warning").unwrap().contains("price per token"));

    for query in ["stat=queued", "state=asleep", "limit=0", "limit=1001", "cursor=x", "me=1"] {
        assert_eq!(
            curl.get(&format!("/v1/jobs?{query}")).error(),
            "400 invalid_argument",
            "{query}"
        );
    }
    assert_eq!(curl.post("/v1/jobs", &json!({"name": "x"})).error(), "400 invalid_file");
    assert_eq!(curl.upload("/v1/jobs", "image/png", "x").error(), "415 unsupported_media_type");
    assert_eq!(curl.get("/v1/job").error(), "404 no_such_path");
    assert_eq!(curl.send("PUT", "/v1/jobs", &json!({})).error(), "405 method_not_allowed");
}

#[test]
fn a_forwarded_log_ends_with_an_error_when_the_leader_freezes() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 3);
    group.start_agents(1);
    let leader = group.leader();
    let curl = at(&group, leader % 3 + 1);
    let script = "#!/bin/sh\ncd \"$SLURM_SUBMIT_DIR\" && echo at home\nsleep 600\n";
    curl.upload("/v1/jobs", "text/x-shellscript", script).json();
    let received = folder.path().join("received");
    std::thread::scope(|scope| {
        let following = curl.with(&["--no-buffer", "--trace-ascii", received.to_str().unwrap()]);
        let logs = scope.spawn(move || following.get("/v1/jobs/1/logs?follow=true").lines());
        wait("the first line", 30, || {
            std::fs::read_to_string(&received).ok().filter(|trace| trace.contains("rank"))
        });
        group.signal(leader, Signal::SIGSTOP);
        let logs = logs.join().unwrap();
        assert_eq!(logs[0]["text"], "at home");
        assert_eq!(logs.last().unwrap()["error"]["code"], "unavailable");
    });
}

#[test]
fn a_web_page_cannot_use_a_cluster_without_tls() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let group = Group::start(folder.path(), 1);
    let (curl, job) = (at(&group, 1), json!({"name": "x", "command": "true"}));
    let rebound = curl.header("Host: page.example");
    assert_eq!(rebound.get("/v1/jobs").error(), "403 host_not_allowed");
    let foreign = curl.header("Origin: http://page.example");
    assert_eq!(foreign.post("/v1/jobs", &job).error(), "403 origin_not_allowed");
    let form = curl.upload("/v1/jobs/1/cancel", "text/plain", "{}");
    assert_eq!(form.error(), "403 content_type_required");
    assert_eq!(curl.get("/v1/jobs").json()["jobs"], json!([]));

    let token = group.ok(&["token", "create", "proxy", "--role", "viewer"]);
    rebound.header(&format!("Authorization: Bearer {token}")).get("/v1/jobs").json();
}

#[test]
fn a_grid_signal_leaves_the_permanent_power_limit() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(1);
    let (curl, node) = (at(&group, 1), &group.json(&["fabric", "get"])["nodes"][0]);
    let domain = format!("site={}", node["site"].as_str().unwrap_or("default"));
    let rating = json!({"gpu_model": node["gpu"]["model"], "host": "1kW", "idle_gpu": "0W", "busy_gpu": "1kW"});
    curl.post("/v1/power/ratings", &rating).json();
    group.json(&["power", "set", &domain, "4kW"]);
    for (limit, watts) in [("2kW", 2_000), ("none", 4_000)] {
        curl.post("/v1/power/limits", &json!({"domain": domain, "limit": limit})).json();
        assert_eq!(curl.get("/v1/power").json()["domains"][0]["limit_watts"], watts);
    }
}
