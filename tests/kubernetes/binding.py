"""The four writes that bind an `nvidia.com/gpu` pod, without a scheduler."""

from manifests import DRA, DRIVER, GPU, claim_spec, identity, labeled, owned

from api import collection, path_of, resource

REQUEST = "container-0-request-0"


def allocate(api, pod, node, gpus, connection=None):
    name, namespace = pod["metadata"]["name"], pod["metadata"]["namespace"]
    claim = resource(DRA, "ResourceClaim", name, namespace, spec=claim_spec(REQUEST, len(gpus)))
    claim = labeled(owned(claim, pod), {}, {"resource.kubernetes.io/extended-resource-claim": "true"})
    api.request("POST", collection(DRA, "ResourceClaim", namespace), claim, connection)

    results = [{"request": REQUEST, "driver": DRIVER, "pool": node, "device": f"gpu-{gpu}"} for gpu in gpus]
    selector = {"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}]}
    allocation = {"devices": {"results": results}, "nodeSelector": selector}
    status = {"allocation": allocation, "reservedFor": [{"resource": "pods"} | identity(pod)]}
    api.patch(claim, {"status": status}, "status", connection)

    mapping = {"containerName": "main", "resourceName": GPU, "requestName": REQUEST}
    status = {"extendedResourceClaimStatus": {"resourceClaimName": name, "requestMappings": [mapping]}}
    api.patch(pod, {"status": status}, "status", connection)


def bind(api, pod, node, connection=None):
    binding = {"apiVersion": "v1", "kind": "Binding", "metadata": identity(pod), "target": {"name": node}}
    api.request("POST", f"{path_of(pod)}/binding", binding, connection)
