//! Tests single rounds. `tests/kubernetes` runs the same code against a real cluster.

mod groups;
mod lifecycle;
mod owners;
mod placement;
mod splits;

use std::sync::Arc;

use expect_test::Expect;
use rowen_api::v1::{
    self,
    change_pods_request::{Change, Submit, submit::Spec},
};
use serde_json::{Value, json};

use crate::{
    Config,
    objects::{DEVICE_CLASS, JOB, Kind, Objects},
    plan::{Input, Plan, Request, Write, plan},
};

/// Two nodes with eight GPUs. Objects were created at time 0.
struct World {
    config: Config,
    objects: Objects,
    rowen: v1::PodState,
    timers: crate::plan::Timers,
}

fn merged(mut base: Value, patch: Value) -> Value {
    let Value::Object(fields) = patch else { return patch };
    fields.into_iter().for_each(|(key, value)| base[&key] = merged(base[&key].take(), value));
    base
}

fn limits(all: Value) -> Value {
    json!({"spec": {"schedulerName": "rowen", "containers": [{"name": "main", "resources": {"limits": all}}]}})
}

fn gpus(count: u32) -> Value {
    limits(json!({"nvidia.com/gpu": count.to_string()}))
}

fn owned_by(Kind(version, kind): Kind, name: &str) -> Value {
    json!({"metadata": {"ownerReferences": [{"apiVersion": version, "kind": kind, "name": name, "uid": name, "controller": true}]}})
}

fn labels(all: Value) -> Value {
    json!({"metadata": {"labels": all}})
}

impl World {
    fn new() -> World {
        let config = "namespaces: [{match: lab, tenant: t, queues: [a, b], queue_aliases: {local: b}, filler_value: 1}]";
        let rowen = v1::PodState { now_ms: 100_000, ..Default::default() };
        let mut world = World {
            config: Config::parse(config).unwrap(),
            objects: Objects::default(),
            rowen,
            timers: Default::default(),
        };
        for name in ["n1", "n2"] {
            world.node(name, json!({}));
            world.rowen.nodes.push(v1::PodNodeStatus {
                name: name.into(),
                runs_pods: Some(true),
                gpus: 8,
                ..Default::default()
            });
        }
        world.object(
            DEVICE_CLASS,
            "/gpu.rowen.dev",
            json!({"spec": {"extendedResourceName": "nvidia.com/gpu"}}),
        );
        world
    }

    /// With the Job `j`, and its pods `p0` and `p1`.
    fn with_job() -> World {
        let mut world = World::new();
        world.object(JOB, "lab/j", json!({"spec": {"parallelism": 2}}));
        ["p0", "p1"].into_iter().for_each(|name| world.pod(name, [owned_by(JOB, "j")]));
        world
    }

    fn node(&mut self, name: &str, patch: Value) {
        let status = json!({
            "conditions": [{"type": "Ready", "status": "True"}],
            "allocatable": {"cpu": "16", "memory": "64Gi", "pods": "110", "rdma/hca": "1"},
        });
        let node = merged(
            json!({"metadata": {"name": name, "labels": {"id": name, "zone": "z"}}, "status": status}),
            patch,
        );
        self.objects
            .nodes
            .insert(format!("/{name}"), serde_json::from_value(node).map(Arc::new).unwrap());
    }

    fn object(&mut self, kind: Kind, key: &str, patch: Value) {
        let (namespace, name) = key.split_once('/').unwrap();
        let object =
            merged(json!({"metadata": {"namespace": namespace, "name": name, "uid": name}}), patch);
        let table =
            self.objects.others.entry(kind).or_insert(Ok(Default::default())).as_mut().unwrap();
        table.insert(key.into(), serde_json::from_value(object).map(Arc::new).unwrap());
    }

    /// Adds or replaces a pod, which has one GPU by default.
    fn pod(&mut self, name: &str, patches: impl IntoIterator<Item = Value>) {
        let base =
            merged(gpus(1), json!({"metadata": {"namespace": "lab", "name": name, "uid": name}}));
        let pod: crate::pod::PodObject =
            serde_json::from_value(patches.into_iter().fold(base, merged)).unwrap();
        self.objects.pods.insert(format!("lab/{name}"), Arc::new(pod.into()));
    }

    fn plan(&self) -> Plan {
        let World { config, objects, rowen, timers } = self;
        plan(Input {
            config,
            objects,
            rowen,
            rejections: &Default::default(),
            timers,
            now_ms: rowen.now_ms,
        })
    }

    /// Runs a round without its writes, and lets time pass.
    fn wait(&mut self, seconds: u64) {
        self.timers = self.plan().timers;
        self.rowen.now_ms += seconds * 1_000;
    }

    fn submission(&self) -> Submit {
        let mut all = self.plan().requests.into_iter();
        all.find_map(|one| {
            if let Request::Change(Change::Submit(submit)) = one { Some(submit) } else { None }
        })
        .unwrap()
    }

    fn records(&self) -> std::collections::BTreeMap<String, v1::PodNode> {
        let Request::Change(Change::Nodes(nodes)) = self.plan().requests.remove(0) else {
            panic!("no node changes")
        };
        nodes.set
    }

    fn lines(&self) -> String {
        let Plan { requests, writes, .. } = self.plan();
        let lines = requests.iter().filter_map(request).chain(writes.iter().map(write));
        lines.collect::<Vec<_>>().join("\n")
    }

    fn check(&self, expect: Expect) {
        expect.assert_eq(&self.lines());
    }
}

fn shape(spec: &v1::JobSpec) -> String {
    let roles = spec
        .roles
        .iter()
        .map(|role| format!(" {}{}", role.name, shape(role.replica.as_ref().unwrap())));
    let size = spec.resources.iter().map(|each| format!(" {}x{}", spec.workers, each.gpus));
    roles
        .chain(size)
        .chain(spec.spread.iter().map(|one| format!(" {}/node", one.workers)))
        .collect()
}

fn request(request: &Request) -> Option<String> {
    Some(match request {
        Request::Change(Change::Nodes(_)) => return None,
        Request::Change(Change::Submit(Submit {
            spec: Some(Spec::Job(job)), replaces, ..
        })) => {
            let verb = if *replaces == 0 { "submit" } else { "change" };
            format!("{verb} {} to {}:{}", job.name, job.queue, shape(job))
        }
        Request::Change(Change::Assign(all)) => {
            let all = all
                .assignments
                .iter()
                .map(|one| format!(" {}={}", one.rank, one.pod.as_ref().unwrap().uid));
            format!("assign{}", all.collect::<String>())
        }
        other => format!("{other:?}"),
    })
}

fn patch(one: &crate::plan::Patch) -> String {
    let (name, mut patch) = (one.object.name.as_ref().unwrap(), one.patch.clone());
    patch["metadata"].as_object_mut().unwrap().remove("uid");
    match patch["spec"].get("runPolicy").unwrap_or(&patch["spec"])["suspend"].as_bool() {
        Some(true) if patch["metadata"]["annotations"]["rowen.dev/suspended"].is_string() => {
            format!("defer {name}")
        }
        Some(true) => format!("suspend {name}"),
        Some(false) => format!("resume {name}"),
        None => format!("patch {name} {patch}"),
    }
}

fn write(write: &Write) -> String {
    match write {
        Write::Bind(all) => all.iter().fold("bind".into(), |text, one| {
            format!("{text} {}@{}{:?}", one.pod.name, one.node, one.gpus)
        }),
        Write::Evict(all) => {
            let pods =
                all.pods.iter().map(|pod| format!("evict {} in {} s", pod.name, all.grace_s));
            all.suspension.iter().map(patch).chain(pods).collect::<Vec<_>>().join("\n")
        }
        Write::Report { pod, message, needs_nodes } => {
            format!("{}{}: {message}", pod.name, if *needs_nodes { " needs nodes" } else { "" })
        }
        Write::NodeCondition { node, reason, .. } => format!("{node} is {reason}"),
        Write::Patch(one) => patch(one),
        Write::Explain(one) => {
            format!("{}: {}", one.object.name.as_ref().unwrap(), one.event.as_ref().unwrap().1)
        }
        Write::Nudge(pod) => format!("nudge {}", pod.name),
        Write::CreateTemplate(one) => format!("create {}", one["metadata"]["name"]),
        Write::DeleteClaim { name, .. } => format!("delete {name}"),
    }
}

#[test]
fn a_wrong_configuration_names_the_key() {
    for (text, key) in [
        ("{}", "namespaces"),
        ("namespaces: [{tenant: a}]", "match"),
        ("namespaces: [{match: a, tenant: a, team: b}]", "remove `tenant` or `team`"),
        ("namespaces: [{match: a, queue: b}]", "queue"),
        ("namespaces: [{match: a, queue_aliases: {b: c}}]", "queue_aliases"),
        ("namespaces: [{match: a, filler_value: -1}]", "filler_value"),
        ("{namespaces: [{match: a}], topology_labels: {a: rack}}", "topology_labels"),
    ] {
        assert!(format!("{:#}", Config::parse(text).unwrap_err()).contains(key), "{text}");
    }
}

#[test]
fn a_value_of_the_wrong_type_is_described_in_plain_words() {
    for (text, expected) in [
        ("namespaces: [{max_grace_seconds: 2m}]", "expected a whole number"),
        ("namespaces: [{priority: -1}]", "expected a whole number"),
        ("namespaces: [{match: &a x, priority: *a}]", "expected a whole number"),
        ("namespaces: [{filler_value: $1}]", "expected a number"),
        ("namespaces: [{queues: a}]", "expected a list"),
        ("namespaces: [{tenant: {namespace}}]", "put quotes around"),
        ("namespaces: [{tenant: null}]", "null is not allowed"),
        ("namespaces: [a]", "expected `key: value`"),
        ("resume_kueue_jobs: never", "expected true or false"),
    ] {
        let error = Config::parse(text).unwrap_err().to_string();
        assert!(error.contains(expected) && error.contains(text), "{error}");
    }
}

#[test]
fn a_rule_that_can_never_apply_is_found() {
    let check = |patterns: &[&str], expected: &str| {
        let rules: Value = patterns.iter().map(|one| json!({"match": one})).collect();
        let config = Config::parse(&json!({"namespaces": rules}).to_string()).unwrap();
        let found = config
            .check_reachable()
            .map_or_else(|error| error.to_string(), |()| "reachable".into());
        assert!(found.contains(expected), "{patterns:?}: {found}");
    };
    for pattern in ["team-.*", "team_a", "team-", "{namespace}", &"a".repeat(64)] {
        check(&[pattern], "a namespace has");
    }
    for patterns in [["*", "a"], ["a-*", "a-b*"], ["a?", "ab"], ["a*", "a?"], ["a?*", "a?*"]] {
        check(&patterns, "matches first");
    }
    check(&["ab", "a?", "a-*", "a*", "*-a", &"b".repeat(63), "*"], "reachable");
}
