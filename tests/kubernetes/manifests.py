"""Builds Kubernetes objects. It never sends a request."""

from cluster import BUSYBOX

from api import resource

GPU, DRIVER, DRA = "nvidia.com/gpu", "gpu.rowen.dev", "resource.k8s.io/v1"
HOSTNAME = "kubernetes.io/hostname"
KUEUE = "kueue.x-k8s.io"
# Other pods, and Slurm jobs, have a priority between these.
LOW, HIGH = {f"{KUEUE}/priority-class": "low"}, {f"{KUEUE}/priority-class": "high"}
FILLER = {"rowen.dev/filler": "true"}
IGNORE_DISRUPTIONS = {"rules": [{"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]}]}
# Each namespace has a directory here, with its journal.
JOURNALS = "/var/lib/journals"


def container(gpus=1, name="main", ticks=0, limits=None, **fields):
    """Runs work.sh under the name POD.CONTAINER."""
    variables = {"POD": "metadata.name", "NAMESPACE": "metadata.namespace"}
    return {
        "name": name,
        "image": BUSYBOX,
        "command": ["sh", "/journals/$(NAMESPACE)/work.sh", f"$(POD).{name}", str(ticks)],
        "env": [{"name": key, "valueFrom": {"fieldRef": {"fieldPath": path}}} for key, path in variables.items()],
        "volumeMounts": [{"name": "journals", "mountPath": "/journals"}],
        "resources": {"limits": ({GPU: gpus} if gpus else {}) | (limits or {})},
    } | fields


def template(gpus=1, labels=None, annotations=None, ticks=0, grace_s=2, limits=None, volumes=(), **spec):
    defaults = {
        "schedulerName": "rowen",
        "restartPolicy": "Never",
        "dnsPolicy": "Default",
        "terminationGracePeriodSeconds": grace_s,
        "containers": [container(gpus, ticks=ticks, limits=limits)],
        "volumes": [{"name": "journals", "hostPath": {"path": JOURNALS}}, *volumes],
    }
    return {"metadata": {"labels": labels or {}, "annotations": annotations or {}}, "spec": defaults | spec}


def pod(name, gpus=1, **options):
    return resource("v1", "Pod", name, **template(gpus, **options))


def job(name, pods, pod_template, **spec):
    defaults = {"parallelism": pods, "completions": pods, "template": pod_template}
    return resource("batch/v1", "Job", name, spec=defaults | spec)


def deployment(name, replicas, pod_template, kind="Deployment", **spec):
    pod_template = labeled(pod_template, {"app": name}) | {"spec": pod_template["spec"] | {"restartPolicy": "Always"}}
    spec |= {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": pod_template}
    return resource("apps/v1", kind, name, spec=spec)


def claim_template(name, count, device_class=DRIVER):
    return resource(DRA, "ResourceClaimTemplate", name, spec={"spec": claim_spec("gpus", count, device_class)})


def claim_spec(request, count, device_class=DRIVER):
    return {"devices": {"requests": [{"name": request, "exactly": {"deviceClassName": device_class, "count": count}}]}}


def claiming_pod(name, source):
    claims = [{"name": "gpus", "resourceClaimTemplateName": source}]
    return pod(name, containers=[container(resources={"claims": [{"name": "gpus"}]})], resourceClaims=claims)


def node(name, extended):
    """A ready Node without a kubelet."""
    resources = {"cpu": "64", "memory": "512Gi", "pods": "110"} | extended
    status = {"capacity": resources, "allocatable": resources, "conditions": [{"type": "Ready", "status": "True"}]}
    return resource("v1", "Node", name, metadata={"labels": {HOSTNAME: name}}, status=status)


def kueue_group(name, pods):
    return {"labels": {f"{KUEUE}/pod-group-name": name}, "annotations": {f"{KUEUE}/pod-group-total-count": str(pods)}}


def required(terms):
    return {"requiredDuringSchedulingIgnoredDuringExecution": terms}


def labeled(item, labels, annotations=None):
    old = item.get("metadata", {})
    new = {"labels": old.get("labels", {}) | labels, "annotations": old.get("annotations", {}) | (annotations or {})}
    return item | {"metadata": old | new}


def owned(item, owner, controller=True):
    reference = {key: owner[key] for key in ("apiVersion", "kind")} | identity(owner)
    reference |= {"controller": controller, "blockOwnerDeletion": controller}
    return item | {"metadata": item["metadata"] | {"ownerReferences": [reference]}}


def identity(item):
    return {key: item["metadata"][key] for key in ("name", "uid")}
