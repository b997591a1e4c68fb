"""Stand-ins for the controllers of JobSet, LeaderWorkerSet, Kubeflow and KubeRay, which these tests do not run.

The definitions accept any fields. The names, labels and owners follow the controllers' source code of August 2026, and
the last version of the Kubeflow training operator for PyTorchJob. The real controller manager creates the pods of the
Jobs and StatefulSets.
"""

import hashlib

from manifests import deployment, job, labeled, owned

from api import condition, plural, resource
from dev.testbed import wait

VERSIONS = {
    "ComputeDomain": "resource.nvidia.com/v1beta1",
    "JobSet": "jobset.x-k8s.io/v1alpha2",
    "LeaderWorkerSet": "leaderworkerset.x-k8s.io/v1",
    "MPIJob": "kubeflow.org/v2beta1",
    "PodGroup": "scheduling.x-k8s.io/v1alpha1",
    "PyTorchJob": "kubeflow.org/v1",
    "RayCluster": "ray.io/v1",
    "TrainJob": "trainer.kubeflow.org/v1alpha1",
}
# KubeRay overwrites the scheduler of its pods with this name when it creates PodGroups.
KUBERAY_SCHEDULER = "scheduler-plugins-scheduler"
LWS = "leaderworkerset.sigs.k8s.io"


def install_definitions(api):
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    created = []
    for kind, group_version in VERSIONS.items():
        group, version = group_version.split("/")
        versions = [{"name": version, "served": True, "storage": True, "schema": schema}]
        names = {"kind": kind, "plural": plural(kind)}
        spec = {"group": group, "scope": "Namespaced", "names": names, "versions": versions}
        name = f"{plural(kind)}.{group}"
        created.append(api.create(resource("apiextensions.k8s.io/v1", "CustomResourceDefinition", name, spec=spec)))
    is_established = lambda definition: condition(api.get(definition), "Established").get("status") == "True"
    wait("the definitions", lambda: all(map(is_established, created)))


def custom(kind, name, **spec):
    return resource(VERSIONS[kind], kind, name, spec=spec)


def pod_group(owner, members):
    group = custom("PodGroup", owner["metadata"]["name"], minMember=members)
    return owned(group, owner, controller=owner["kind"] != "RayCluster")


def member_of(owner):
    return {"scheduling.x-k8s.io/pod-group": owner["metadata"]["name"]}


def replicated_job(name, replicas, pods, template, **depends_on):
    spec = {"parallelism": pods, "completions": pods, "completionMode": "Indexed", "template": template}
    dependencies = [{"name": other, "status": status} for other, status in depends_on.items()]
    entry = {"name": name, "replicas": replicas, "template": {"spec": spec}}
    return entry | ({"dependsOn": dependencies} if dependencies else {})


def create_jobs(team, job_set, name):
    """Creates the Jobs of one replicated job, as the controller does when its dependencies are met."""
    (entry,) = (entry for entry in job_set["spec"]["replicatedJobs"] if entry["name"] == name)
    spec, jobs = entry["template"]["spec"], []
    for index in range(entry["replicas"]):
        job_name = f"{job_set['metadata']['name']}-{name}-{index}"
        values = {
            "jobset-name": job_set["metadata"]["name"],
            "jobset-uid": job_set["metadata"]["uid"],
            "replicatedjob-name": name,
            "replicatedjob-replicas": entry["replicas"],
            "restart-attempt": 0,
            "job-index": index,
            "job-key": key_of(team, job_name),
        }
        labels = {f"jobset.sigs.k8s.io/{key}": str(value) for key, value in values.items()}
        child = job(job_name, spec["parallelism"], labeled(spec["template"], labels, labels), completionMode="Indexed")
        jobs.append(team.create(owned(labeled(child, labels, labels), job_set)))
    return jobs


def create_leader(team, lws):
    """Creates the leader of the only group. Its template has the labels that the controller's webhook would add."""
    template = labeled(group_template(team, lws, "leaderTemplate"), {f"{LWS}/worker-index": "0"})
    team.create(owned(stateful_set(lws["metadata"]["name"], 1, template), lws))


def create_workers(team, lws, leader):
    """The leader's pod owns the workers' StatefulSet. Without the webhook, the workers lack `worker-index`."""
    name, size = leader["metadata"]["name"], lws["spec"]["leaderWorkerTemplate"]["size"]
    template = labeled(group_template(team, lws, "workerTemplate"), {}, {f"{LWS}/leader-name": name})
    team.create(owned(stateful_set(name, size - 1, template, ordinals={"start": 1}), leader))


def group_template(team, lws, field):
    name, templates = lws["metadata"]["name"], lws["spec"]["leaderWorkerTemplate"]
    labels = {f"{LWS}/name": name, f"{LWS}/group-index": "0", f"{LWS}/group-key": key_of(team, f"{name}-0")}
    return labeled(templates[field], labels, {f"{LWS}/size": str(templates["size"])})


def stateful_set(name, replicas, template, **spec):
    return deployment(name, replicas, template, "StatefulSet", podManagementPolicy="Parallel", **spec)


def key_of(team, name):
    return hashlib.sha1(f"{team.name}/{name}".encode()).hexdigest()
