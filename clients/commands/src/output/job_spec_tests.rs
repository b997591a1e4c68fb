//! Tests that the JSON of a job shows every key of its job file.

use std::{collections::BTreeSet, path::Path};

use rowen_spec::{Format, JobFile, Kind, Source};
use rowen_views::JobSpecView;
use serde_json::{Value, json};

/// Each line has keys of a job file in JSON, a pointer into the view, and the expected value there. Some keys exclude
/// each other, so each line is a job of its own.
const CASES: &str = r#"
"name": "other" | /name | "other"
"kind": "batch" | /kind | "batch"
"tenant": "acme" | /tenant | "acme"
"queue": "lab" | /queue | "lab"
"team": "nlp" | /team | "nlp"
"port": true | /port | true
"priority": 7 | /priority | 7
"workers": 6 | /workers | 6
"processes_per_worker": 2, "resources": {"gpus": 2} | /processes_per_worker | 2
"resources": {"gpus": 4} | /resources/gpus | 4
"workers": 1, "resources": {"gpu_milli": 250} | /resources/gpu_milli | 250
"resources": {"gpu_model": "H100"} | /resources/gpu_model | "H100"
"resources": {"cpus": 12} | /resources/cpus | 12
"resources": {"memory": "2GiB"} | /resources/memory_mib | 2048
"min_workers": 2 | /shape/min_workers | 2
"min_workers": 2, "grow_after": "3m" | /shape/grow_after_ms | 180000
"move_after": "1h" | /shape/move_after_ms | 3600000
"topology": {"required": "pod"} | /required_level | "pod"
"topology": {"preferred": "block"} | /preferred_level | "block"
"topology": {"preferred": "block", "locality_wait": "5m"} | /shape/locality_wait_ms | 300000
"topology": {"groups": [{"workers": 2, "level": "block", "preferred": true}]} | /shape/groups | [{"workers": 2, "level": "block", "preferred": true}]
"topology": {"groups": [{"workers": 2, "level": "block"}], "packing": "balanced"} | /shape/balanced | true
"topology": {"spread": [{"workers": 2, "level": "block"}]} | /shape/spread | [{"workers": 2, "level": "block"}]
"nodes": {"gpu_models": ["H100", "H200"]} | /shape/gpu_models | ["H100", "H200"]
"nodes": {"labels": [{"key": "zone", "in": ["a"]}]} | /shape/labels | [{"key": "zone", "test": "in", "values": ["a"]}]
"nodes": {"labels": [{"key": "zone", "not_in": ["a"]}]} | /shape/labels/0/test | "not-in"
"nodes": {"preferred": [{"key": "ssd", "exists": true}]} | /shape/preferred_labels/0/test | "exists"
"nodes": {"exclusive": "nvlink"} | /shape/exclusive | "nvlink"
"nodes": {"spares": 1} | /shape/spare_nodes | 1
"nodes": {"only": "n[1-8]"} | /only_nodes | "n[1-8]"
"nodes": {"exclude": "n9"} | /exclude_nodes | "n9"
"command": ["python", "a.py"] | /command | ["python", "a.py"]
"container": "ubuntu" | /container | "ubuntu"
"output": "/out" | /output | "/out"
"output": "/out", "error": "/err" | /error | "/err"
"ranks": true | /ranks | true
"env": {"A": "b"} | /env | {"A": "b"}
"env": {"A": {"secret": "hub"}} | /secrets | {"A": "hub"}
"working_dir": "/data" | /working_dir | "/data"
"time_limit": "2h" | /time_limit_ms | 7200000
"notice": "30s" | /notice_ms | 30000
"tolerance": "60s" | /tolerance_ms | 60000
"tolerance": "0s" | /tolerance_ms | 0
"failure_notice": "5s" | /failure_notice_ms | 5000
"share_logs": true | /share_logs | true
"idle_start": "1m" | /idle_start_ms | 60000
"checkpoint_resets_restarts": true | /checkpoint_resets_restarts | true
"checkpoint_on_notice": true | /checkpoint_on_notice | true
"cache": "/data/a" | /cache/0/from | "/data/a"
"restarts": 5 | /restarts | 5
"checkpoint_interval": "10m" | /checkpoint_interval_ms | 600000
"progress": {"timeout": "10m"} | /progress/timeout_ms | 600000
"progress": {"timeout": "10m", "restarts": 9} | /progress/restarts | 9
"progress": {"timeout": "10m", "diagnostic": ["py-spy"]} | /progress/diagnostic | ["py-spy"]
"progress": {"timeout": "10m", "diagnostic": ["py-spy"], "diagnostic_timeout": "5s"} | /progress/diagnostic_timeout_ms | 5000
"time_limit": "2h", "on_time_limit": "requeue" | /on_time_limit | "requeue"
"time_limit": "2h", "signal": "USR1@2m" | /signal | "SIGUSR1@2m"
"array": "1-9:2%3" | /array | "1-9:2%3"
"after": "ok:1,ok:2" | /after | ["ok:1", "ok:2"]
"after": "ok:1?ok:2" | /any_dependency | true
"after": "ok:1", "keep_waiting": true | /keep_waiting | true
"begin": "2030-01-01" | /begin_unix_ms | 1893456000000
"hold": true | /hold | true
"any_site": true | /any_site | true
"workers": 1, "roles": [{"name": "a"}, {"name": "b"}], "until": "b" | /roles/0/must_finish | false
"workers": 1, "roles": [{"name": "a"}], "below_min": "5s" | /below_min_ms | 5000
"workers": 1, "resources": {"gpus": 0, "cpus": 1}, "preemptible": true | /preemptible | true
"workers": 1, "resources": {"gpus": 0, "cpus": 1}, "preemptible": false | /never_preemptible | true
"#;

fn view(keys: &Value) -> Value {
    let mut file = json!({"name": "job", "workers": 4, "command": ["true"]});
    file.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    let source = Source::from_bytes("job", file.to_string().as_bytes(), Format::Json).unwrap();
    json!(JobSpecView::new(&JobFile::spec(&source, Path::new("/")).unwrap()))
}

/// The paths of the keys in a schema. The keys inside the items of a list are not included.
fn schema_keys(root: &Value, schema: &Value, prefix: &str, keys: &mut BTreeSet<String>) {
    let schema = schema.pointer("/anyOf/0").unwrap_or(schema);
    let schema = schema["$ref"].as_str().map_or(schema, |name| root.pointer(&name[1..]).unwrap());
    for (key, inner) in schema["properties"].as_object().into_iter().flatten() {
        keys.insert(format!("{prefix}/{key}"));
        schema_keys(root, inner, &format!("{prefix}/{key}"), keys);
    }
}

#[test]
fn every_key_of_a_job_file_is_shown() {
    let (schema, mut untested) = (rowen_spec::schema(Kind::Job), BTreeSet::new());
    schema_keys(&schema, &schema, "", &mut untested);
    assert!(untested.contains("/progress/timeout"));
    let plain = view(&json!({}));
    for case in CASES.trim().lines() {
        let [keys, pointer, expect] = case.split(" | ").collect::<Vec<_>>()[..] else {
            panic!("{case}")
        };
        let keys: Value = serde_json::from_str(&format!("{{{keys}}}")).unwrap();
        let expect: Value = serde_json::from_str(expect).unwrap();
        assert_eq!(view(&keys).pointer(pointer), Some(&expect), "{case}");
        assert_ne!(plain.pointer(pointer), Some(&expect), "the default proves nothing: {case}");
        untested.retain(|key| keys.pointer(key).is_none());
    }
    assert_eq!(untested, BTreeSet::new(), "add a line to CASES for each of these keys");
}

#[test]
fn a_job_that_is_never_requeued_says_so() {
    let spec = rowen_api::v1::JobSpec { no_requeue: true, ..Default::default() };
    assert_eq!(json!(JobSpecView::new(&spec))["no_requeue"], true);
}

#[test]
fn only_a_job_without_a_grace_period_asks_for_the_default_after_failures() {
    let asks = |keys: &str| {
        let text = format!(r#"{{"name": "job", "command": "true"{keys}}}"#);
        let source = Source::from_bytes("job", text.as_bytes(), Format::Json).unwrap();
        JobFile::spec(&source, Path::new("/")).unwrap().uses_default_failure_notice
    };
    assert_eq!(
        ["", r#", "notice": "2m""#, r#", "failure_notice": "1m""#].map(asks),
        [true, false, false]
    );
}
