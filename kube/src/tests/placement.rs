//! Tests which nodes accept a pod, and what the pod uses there.

use expect_test::expect;

use super::*;
use crate::{
    demand::Demand,
    nodes::Nodes,
    objects::{STORAGE_CLASS, VOLUME, VOLUME_CLAIM},
};

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

fn foreign(node: &str) -> Value {
    json!({"spec": {"schedulerName": "default-scheduler", "nodeName": node}})
}

fn avoiding(key: &str) -> Value {
    let term = json!({"topologyKey": key, "labelSelector": {"matchLabels": {"app": "x"}}});
    json!({"spec": {"affinity": {"podAntiAffinity": {REQUIRED: [term]}}}})
}

#[test]
fn constraints_exclude_nodes() {
    let (none, app) = (json!({}), labels(json!({"app": "x"})));
    let taint =
        |effect| json!({"spec": {"taints": [{"key": "k", "value": "v", "effect": effect}]}});
    let toleration = |one: Value| json!({"spec": {"tolerations": [one]}});
    let affinity = |term: Value| json!({"spec": {"affinity": {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [term]}}}}});
    let port = json!({"spec": {"containers": [{"name": "c", "ports": [{"containerPort": 1, "hostPort": 80}]}]}});
    let adapter = limits(json!({"rdma/hca": "1"}));
    // The node n1, another scheduler's pod on it, the new pod, and the nodes that accept the new pod.
    for (node, other, pod, expected) in [
        (&taint("NoSchedule"), &none, &toleration(json!({"key": "k", "value": "w"})), "n2"),
        (&taint("NoExecute"), &none, &toleration(json!({"operator": "Exists"})), "n1n2"),
        (&taint("PreferNoSchedule"), &none, &none, "n1n2"),
        (&json!({"spec": {"unschedulable": true}}), &none, &none, "n2"),
        (&json!({"status": {"conditions": []}}), &none, &none, "n2"),
        (&none, &none, &json!({"spec": {"nodeSelector": {"id": "n1"}}}), "n1"),
        (&none, &none, &affinity(json!({})), ""),
        (
            &none,
            &none,
            &affinity(
                json!({"matchFields": [{"key": "metadata.name", "operator": "NotIn", "values": ["n2"]}]}),
            ),
            "n1",
        ),
        (
            &labels(json!({"gb": "141"})),
            &none,
            &affinity(
                json!({"matchExpressions": [{"key": "gb", "operator": "Gt", "values": ["80"]}]}),
            ),
            "n1",
        ),
        (&none, &port, &port, "n2"),
        (&none, &adapter, &adapter, "n2"),
        (&none, &app, &avoiding("kubernetes.io/hostname"), "n2"),
        (&none, &avoiding("kubernetes.io/hostname"), &app, "n2"),
        (&none, &avoiding("zone"), &app, ""),
        (
            &none,
            &merged(avoiding("zone"), json!({"metadata": {"namespace": "other"}})),
            &app,
            "n1n2",
        ),
    ] {
        let mut world = World::new();
        world.node("n1", node.clone());
        world.pod("other", [other.clone(), foreign("n1")]);
        world.pod("p", [pod.clone()]);
        let accepting: String = world
            .records()
            .into_iter()
            .filter(|(_, node)| !node.classes.is_empty())
            .map(|(name, _)| name)
            .collect();
        assert_eq!(accepting, expected, "{node} {other} {pod}");
    }
}

#[test]
fn pods_that_cannot_share_a_node_are_spread() {
    for patch in [
        limits(json!({"nvidia.com/gpu": "1", "rdma/hca": "1"})),
        avoiding("kubernetes.io/hostname"),
    ] {
        let mut world = World::with_job();
        ["p0", "p1"].into_iter().for_each(|name| {
            world.pod(name, [owned_by(JOB, "j"), labels(json!({"app": "x"})), patch.clone()])
        });
        world.check(expect!["submit lab.j to a: 2x1 1/node"]);
    }
}

#[test]
fn other_pods_reduce_the_capacity_until_they_exit() {
    let mut world = World::new();
    let size = limits(json!({"cpu": "2500m", "memory": "4Gi"}));
    world.pod("running", [size.clone(), foreign("n1")]);
    world.pod("exited", [size, foreign("n2"), json!({"status": {"phase": "Succeeded"}})]);
    let left: Vec<_> =
        world.records().values().map(|node| (node.cpus, node.memory_mib >> 10)).collect();
    assert_eq!(left, [(13, 60), (16, 64)]);
}

#[test]
fn containers_reuse_the_resources_of_init_containers_but_not_of_sidecars() {
    let one = |name, count, policy: Option<&str>| json!({"name": name, "restartPolicy": policy, "resources": {"limits": {"cpu": count, "nvidia.com/gpu": count}}});
    let inits = [one("side", "1", Some("Always")), one("init", "3", None)];
    let mut world = World::new();
    world.pod("p", [json!({"spec": {"initContainers": inits, "containers": [one("a", "1", None), one("b", "1", None)]}})]);
    let pod = &world.objects.pods["lab/p"];
    let nodes = Nodes::new(&world.objects, &world.rowen, std::iter::empty());
    let Demand { resources, claim, .. } =
        Demand::of(pod, &nodes.neighbors, &world.objects).unwrap();
    assert_eq!((resources.gpus, resources.cpus), (4, 4));
    let expected = [("side", 0b10), ("init", 0b11100), ("a", 0b100), ("b", 0b1000)];
    assert_eq!(
        claim.assign(pod, &[1, 2, 3, 4]).requests,
        expected.map(|(name, gpus)| (name.into(), gpus)).into()
    );
}

#[test]
fn a_fit_is_settled_unless_a_node_may_still_accept_the_pod() {
    let taint = |key| json!({"spec": {"taints": [{"key": key, "effect": "NoSchedule"}]}});
    let (down, elsewhere) = (json!({"status": {"conditions": []}}), labels(json!({"zone": "y"})));
    for (node, zone, expected) in [
        (taint("dedicated"), "z", true),
        (taint("node.kubernetes.io/disk-pressure"), "z", false),
        (taint("ToBeDeletedByClusterAutoscaler"), "z", false),
        (down.clone(), "z", false),
        (merged(down, elsewhere), "z", true),
        (json!({}), "x", false),
    ] {
        let mut world = World::new();
        world.node("n1", node.clone());
        world.pod("p", [json!({"spec": {"nodeSelector": {"zone": zone}}})]);
        let mut nodes = Nodes::new(&world.objects, &world.rowen, std::iter::empty());
        let demand = Demand::of(&world.objects.pods["lab/p"], &nodes.neighbors, &world.objects);
        assert_eq!(nodes.fit(&demand.unwrap(), 1).is_settled(), expected, "{node}");
    }
}

#[test]
fn a_lease_adds_and_removes_only_its_own_taint() {
    let [other, own] =
        ["k", "rowen.dev/leased"].map(|key| json!({"key": key, "effect": "NoSchedule"}));
    let (without, with) = (json!({"taints": [other]}), json!({"taints": [other, own]}));
    for (is_leased, old, new) in [(true, &without, &with), (false, &with, &without)] {
        let mut world = World::new();
        world.rowen.nodes[0].is_leased = is_leased;
        world.node("n1", json!({"metadata": {"resourceVersion": "7"}, "spec": old}));
        let [Write::Patch(one)] = &world.plan().writes[..] else { panic!("not one patch") };
        let metadata = &one.patch["metadata"];
        assert_eq!((&one.patch["spec"], &metadata["resourceVersion"]), (new, &json!("7")));
        assert_eq!(metadata["annotations"]["karpenter.sh/do-not-disrupt"] == "true", is_leased);
    }
}

#[test]
fn a_gang_needs_a_matching_free_volume_for_each_pod() {
    let common = json!({"spec": {"storageClassName": "s", "accessModes": ["ReadWriteOnce"]}});
    let claim = json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}, "selector": {"matchLabels": {"disk": "ssd"}}}});
    let volume =
        json!({"spec": {"capacity": {"storage": "2Gi"}}, "status": {"phase": "Available"}});
    let volume = merged(merged(common.clone(), volume), labels(json!({"disk": "ssd"})));
    for (second, expected) in [
        (json!({}), true),
        (json!({"spec": {"capacity": {"storage": "2G"}}}), false),
        (json!({"spec": {"storageClassName": "t"}}), false),
        (json!({"spec": {"accessModes": ["ReadOnlyMany"]}}), false),
        (json!({"spec": {"volumeMode": "Block"}}), false),
        (json!({"spec": {"claimRef": {"namespace": "other", "name": "p0"}}}), false),
        (json!({"status": {"phase": "Failed"}}), false),
        (labels(json!({"disk": "hdd"})), false),
    ] {
        let mut world = World::with_job();
        let class = json!({"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"});
        world.object(STORAGE_CLASS, "/s", class);
        world.object(VOLUME, "/first", volume.clone());
        world.object(VOLUME, "/second", merged(volume.clone(), second.clone()));
        for name in ["p0", "p1"] {
            world.object(
                VOLUME_CLAIM,
                &format!("lab/{name}"),
                merged(common.clone(), claim.clone()),
            );
            let mount = json!({"name": "data", "persistentVolumeClaim": {"claimName": name}});
            world.pod(name, [owned_by(JOB, "j"), json!({"spec": {"volumes": [mount]}})]);
        }
        let is_short =
            world.plan().writes.iter().map(write).any(|one| one.contains("1 free, 2 needed"));
        assert_eq!(is_short, !expected, "{second}");
        assert!(is_short || world.submission().classes.len() == 1);
    }
}
