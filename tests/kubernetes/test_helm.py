"""Builds the image, and takes the Helm chart through its life in one cluster. The tests depend on their order.

The cluster has no kube-proxy, so `Services` stands in for it. The node has no systemd, and its GPUs are simulated.
"""

import asyncio
import base64
import http.client
import json
import os
import re
import shutil
import ssl
import subprocess
import sys
import threading
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path

import grpc
import pytest
import yaml
from cluster import BUSYBOX, CRI_SOCKET, NODE, NODE_IP, start_kubernetes
from manifests import required
from programs import Program, run, wait

from api import PORT, ApiError, condition, resource

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/helm/rowen"
ROWEN = os.environ["ROWEN"]
NAMESPACE = "gpu-system"
HOST_DIR = Path("/var/lib/rowen-host")
SERVICE_RANGE, API_SERVICE = "10.96.0.0/16", "10.96.0.1"
SMALL = {"resources": {"requests": {"cpu": "1m", "memory": "1Mi"}}}
VALUES = {
    "image": {"repository": "localhost/rowen", "tag": "old", "pullPolicy": "Never"},
    "controlPlane": {"allowOnAgentNodes": True},
    # The machine may be too busy for the default heartbeat timeout.
    "replicas": SMALL | {"config": "[timing]\nnode_lease_ms = 20000"},
    "gateway": SMALL | {"allowHttp": True},
    "kube": SMALL,
    "agent": {"extraArgs": ["--simulate-gpus=8", "--no-cgroup"]},
}
MODEL = {
    "name": "sim",
    "serve": {"model": "sim-1", "engine": "vllm"},
    "resources": {"gpus": 1},
    "instances": {"min": 1, "max": 1},
    "value_per_gpu_hour": 1,
    "warm_up": "1s",
    "command": [str(HOST_DIR / "bin/rowen"), "sim", "engine", "--host", NODE_IP],
}


def test_the_chart_is_valid_and_has_the_version_of_the_binary():
    run("helm", "lint", "--strict", CHART, "--set=image.repository=rowen,gateway.httpsSecret=public")
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == run(ROWEN, "--version").split()[1]


@pytest.mark.parametrize(
    ("values", "error"),
    [
        ("image.repository=", "image.repository is required"),
        ("replicas.count=0", "at least 1"),
        ("replicas.addresses={c1:7077}", "one address for each replica"),
        ("agent.hostDir=rowen", "absolute path"),
        ("agent.driverRoot=driver", "does not match"),
        ("agents.enabled=false", "'agents' not allowed"),
        ("agent.taskuser=ann", "'taskuser' not allowed"),
        ("kube.resources.request.cpu=1", "'request' not allowed"),
        ("kube.config.namespaces[0].queue=low", "'queue' not allowed"),
        ("kube.config.namespaces[0].tolerance_seconds=-1", "minimum"),
        ("external.tlsSecret=a", "external.addresses is required"),
        ("external.addresses={c1:7077}", "external.tlsSecret is required"),
        ("external.addresses={c1:7077},external.tlsSecret=a", "external.joinTokenSecret is required"),
    ],
)
def test_invalid_values_are_rejected(values, error):
    with pytest.raises(AssertionError, match=error):
        render(values)


def test_the_schema_has_the_keys_of_the_configuration(tmp_path):
    (tmp_path / "kube.yaml").write_text("namespaces: [{match: a}]")
    config = json.loads(run(os.environ["ROWEN_KUBE"], "--check", "--config", tmp_path / "kube.yaml"))
    schema = json.loads((CHART / "values.schema.json").read_text())
    assert set(config) == set(schema["properties"]["kube"]["properties"]["config"]["properties"])
    assert set(config["namespaces"][0]) == set(schema["definitions"]["rule"]["properties"])


def test_the_driver_root_is_passed_only_if_it_is_set():
    assert "--driver-root" not in json.dumps(render())
    assert '"--driver-root=/opt/driver"' in json.dumps(render("agent.driverRoot=/opt/driver"))
    assert "--driver-root" in run(ROWEN, "agent", "--help")


def test_the_kube_role_reaches_only_pods_and_obeys_queues(tmp_path, request):
    sys.path.append(str(ROOT / "api/proto"))
    messages, services = grpc.protos_and_services("rowen/v1/pod.proto")
    replica, env = start_replica(tmp_path, tmp_path / "r", f"{NODE_IP}:14078")
    request.addfinalizer(replica.kill)
    own, operators = tmp_path / "r/kube", tmp_path / "r/tls/operator"
    operator, kube = (partial(run, ROWEN, env=env | {"ROWEN_TLS": str(tls)}) for tls in (operators, own))

    def call(tls, stub, method, message):
        keys = grpc.ssl_channel_credentials(*((tls / name).read_bytes() for name in ("ca.crt", "tls.key", "tls.crt")))
        options = [("grpc.ssl_target_name_override", "replica.rowen"), ("grpc.enable_http_proxy", 0)]
        with grpc.secure_channel(env["ROWEN_ADDR"], keys, options) as channel:
            return getattr(stub(channel), method)(message, timeout=30)

    def change(tls, **fields):
        call(tls, services.PodServiceStub, "ChangePods", messages.ChangePodsRequest(**fields))

    def submit(tls, kind, name, replaces=0, **fields):
        spec = {"name": name, "tenant": "lab", "command": ["pod"], "resources": {"gpus": 1}} | fields
        change(tls, submit={"group": {"namespace": "a", "key": name}, "classes": [1], "replaces": replaces, kind: spec})

    def end(kind, verb, **fields):
        types, stubs = grpc.protos_and_services(f"rowen/v1/{kind.lower()}.proto")
        call(own, getattr(stubs, f"{kind}ServiceStub"), verb + kind, getattr(types, f"{verb}{kind}Request")(**fields))

    show = lambda name: json.loads(operator("job", "show", name, "-ojson"))
    operator("queue", "set", "low", "--max-priority=40", "--max-time=1h", "--max-tolerance=30s")
    operator("submit", "--name=plain", "--gpus=1", "--", "true", good=None)
    operator("filler", "deploy", "-", "--format=json", stdin=json.dumps(MODEL | {"instances": {"max": 1}}))
    for tls in (own, operators):
        submit(tls, "job", tls.name, workers=1, queue="low", priority=80, time_limit_ms=10**8, tolerance_ms=300_000)
        job = show(tls.name)
        assert [job["spec"][key] for key in ("tenant", "priority", "time_limit_ms")] == ["lab", 40, 3_600_000]
        end("Job", "Cancel", id=str(job["id"]))
        assert show(tls.name)["state"] == "cancelled"
        submit(tls, "filler", tls.name, max_instances=1, value_micros=1)
        end("Filler", "Remove", name=tls.name)

    for error, attempt in [
        ("NOT_FOUND", partial(end, "Job", "Cancel", id="1")),
        ("NOT_FOUND", partial(end, "Job", "Requeue", id="1")),
        ("runs no pods", partial(end, "Filler", "Remove", name="sim")),
        ("runs no pods", partial(submit, own, "filler", "sim", max_instances=1, value_micros=1)),
        ("runs no pods", partial(change, own, resize={"filler": 1})),
        ("pods do not use", partial(submit, own, "filler", "firm", max_instances=1, min_instances=1)),
    ]:
        with pytest.raises(grpc.RpcError, match=error):
            attempt()
    with pytest.raises(AssertionError, match="may not call"):
        kube("queue", "set", "low", "--max-priority=90")
    with suppress(grpc.RpcError):
        submit(own, "job", "other", replaces=1, workers=1)
    assert (show("1")["spec"]["name"], show("1")["state"]) == ("plain", "queued")


def test_only_the_join_token_reaches_an_agents_node_by_default():
    pods = {item["metadata"]["name"]: item["spec"]["template"]["spec"] for item in render() if has_pods(item)}
    agent = pods.pop("rowen-agent")
    assert [volume["secret"]["secretName"] for volume in agent["volumes"] if "secret" in volume] == ["rowen-join-token"]
    assert not agent["automountServiceAccountToken"] and agent["nodeSelector"] == {"rowen.dev/agent": "true"}
    elsewhere = [{"matchExpressions": [{"key": "rowen.dev/agent", "operator": "NotIn", "values": ["true"]}]}]
    for pod in pods.values():
        affinity = pod["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
        assert affinity["nodeSelectorTerms"] == elsewhere


def test_only_nodes_volumes_and_suspendable_workloads_can_be_changed():
    [role] = [item for item in render() if item["kind"] == "ClusterRole"]
    patched = {name for rule in role["rules"] if "patch" in rule["verbs"] for name in rule["resources"]}
    others = {name for name in patched if "/" not in name and not name.endswith("jobs")}
    assert others == {"jobsets", "nodes", "persistentvolumeclaims", "persistentvolumes"} and "cronjobs" not in patched


def test_install_is_refused_beside_another_class_for_the_resource(site):
    spec = {"extendedResourceName": "nvidia.com/gpu"}
    other = site.api.create(resource("resource.k8s.io/v1", "DeviceClass", "gpu.nvidia.com", spec=spec))
    with pytest.raises(AssertionError, match="already provides nvidia"):
        site.deploy("install", "--dry-run=server")
    site.deploy("install", "--dry-run=server", "--set=deviceClass.extendedResourceName=")
    site.api.delete(other)


def test_install_creates_a_cluster(site):
    site.deploy("install")
    wait("three voters", lambda: site.voters() == [1, 2, 3])
    assert site.query("node", "show", NODE)["state"] == "up"
    assert not list(HOST_DIR.rglob("ca.key"))
    assert (HOST_DIR / "token").stat().st_mode & 0o077 == 0


def test_the_gpu_access_policy_is_off_by_default_and_exempts_named_namespaces(site):
    is_reported = lambda: site.query("cluster", "status")["has_gpu_policy"]
    site.api.create(resource("node.k8s.io/v1", "RuntimeClass", "nvidia", handler="nvidia"))
    privileged = [{"name": "root", "image": BUSYBOX, "securityContext": {"privileged": True}}]
    elsewhere = {"matchExpressions": [{"key": "rowen.dev/agent", "operator": "NotIn", "values": ["true"]}]}
    anywhere = {"matchExpressions": [{"key": "zone", "operator": "DoesNotExist"}]}
    affinity = lambda *terms: {"nodeAffinity": required({"nodeSelectorTerms": terms})}

    def is_admitted(namespace="default", **fields):
        pod = gpu_pod("probe", **fields)
        pod["metadata"]["namespace"] = namespace
        try:
            return bool(site.kubernetes.kubectl("create", "--dry-run=server", "--filename=-", stdin=json.dumps(pod)))
        except AssertionError as error:
            assert "rowen-gpu-access" in str(error)
            return False

    assert is_admitted(containers=privileged) and is_reported() is False
    site.deploy("upgrade", "--set=gpuAccessPolicy.enabled=true")
    wait("the policy", lambda: is_reported() and not is_admitted(containers=privileged))
    assert not is_admitted(initContainers=privileged) and not is_admitted(runtimeClassName="nvidia")
    assert not is_admitted(containers=privileged, affinity=affinity(elsewhere, anywhere))
    assert is_admitted() and is_admitted(containers=privileged, affinity=affinity(elsewhere))
    assert is_admitted("kube-system", containers=privileged) and is_admitted(NAMESPACE, containers=privileged)


def test_a_batch_job_runs_on_the_host(site):
    site.admin("rowen", "slurm", "install", "/tmp/slurm")
    script = "#!/bin/sh\necho $$ $(id -un)\nexec sleep 900\n"
    site.admin("/tmp/slurm/sbatch", "--gpus=2", "--chdir=/", "--output=/var/lib/jobs/batch.out", stdin=script)
    output = Path("/var/lib/jobs/batch.out")
    pid, user = wait("the job's output", lambda: output.exists() and output.read_text().split())
    assert user == "nobody"
    for namespace in ("mnt", "net", "ipc", "uts", "cgroup"):
        assert os.readlink(f"/proc/{pid}/ns/{namespace}") == os.readlink(f"/proc/1/ns/{namespace}")
    assert Path(f"/proc/{pid}/cgroup").read_text() in (Path("/proc/1/cgroup").read_text(), "0::/rowen/rowen-agent\n")


def test_a_pod_gets_a_gpu(site):
    site.run_pod("first")
    logs = site.kubectl("logs", "--tail=-1", "--selector=app.kubernetes.io/component=kube")
    assert "forbidden" not in logs.lower()


def test_rowen_kube_has_its_own_role_and_metrics(site):
    assert "kube/rowen-kube" in site.kubectl("exec", "deploy/rowen-kube", "--", "rowen", "whoami")
    pod = site.api.create(gpu_pod("waiting", nodeSelector={"no": "node"}))
    wait("the waiting pod to be counted", lambda: site.metric("waiting_pods") == 1, pause_s=1)
    site.api.delete(pod)
    assert (site.metric("active"), site.metric("ready")) == (1, 2)


def test_a_revoked_rowen_kube_is_reported_until_its_certificate_is_replaced(site):
    is_reported = lambda: "no_pod_scheduler" in json.dumps(site.query("status"))
    assert not is_reported()
    site.admin("rowen", "cert", "revoke", "kube/rowen-kube")
    wait("the problem", is_reported, 120, pause_s=3)
    assert not any(map(is_ready, site.pods("kube")))
    assert "rejects the certificate" in site.kubectl("logs", "--selector=app.kubernetes.io/component=kube")
    site.api.patch(resource("v1", "Secret", "rowen-kube-tls", NAMESPACE), {"data": {"issued": None}})
    site.kubectl("rollout", "restart", "deploy/rowen-admin")
    site.kubectl("rollout", "status", "deploy/rowen-admin")
    # Any change to a pod makes the kubelet update its Secrets at once.
    site.kubectl("annotate", "pods", "--selector=app.kubernetes.io/component=kube", "test=refresh")
    wait("the recovery", lambda: not is_reported() and all(map(is_ready, site.pods("kube"))), 120, pause_s=3)


def test_a_gpu_workload_without_a_scheduler_gets_a_warning(site):
    def warnings(item):
        words = ["kubectl", "create", "--dry-run=server", "--filename=-"]
        options = {"env": site.kubernetes.env, "capture_output": True, "text": True}
        return subprocess.run(words, input=json.dumps(item), check=True, **options).stderr

    pod = gpu_pod("lost", schedulerName=None, restartPolicy="Never")
    job = resource("batch/v1", "Job", "lost", "default", spec={"template": {"spec": pod["spec"]}})
    assert all("schedulerName: rowen" in warnings(item) for item in (pod, job))
    del pod["spec"]["containers"][0]["resources"]
    assert not any(map(warnings, (pod, job, gpu_pod("found"))))


def test_the_gateway_serves_a_model(site):
    site.admin("rowen", "model", "price", "sim-1", "--input=0.1", "--output=0.4")
    site.admin("rowen", "filler", "deploy", "-", "--format=json", stdin=json.dumps(MODEL))
    site.admin("rowen", "buyer", "set", "acme", "--credit=10")
    site.await_completion("before")


def test_a_pod_of_rowen_cannot_name_its_node(site):
    create = partial(site.api.request, "POST", "/api/v1/namespaces/default/pods?dryRun=All")
    with pytest.raises(ApiError, match="cannot set nodeName"):
        create(gpu_pod("pinned", nodeName=NODE))
    create(gpu_pod("pinned", nodeName=NODE, schedulerName="default-scheduler"))


def test_the_agent_outlives_its_pod(site):
    work, agent = site.work(), host("pid")
    site.kubectl("label", "node", NODE, "rowen.dev/agent-")
    wait("the pod to be deleted", lambda: not site.pods("agent"))
    site.kubectl("label", "node", NODE, "rowen.dev/agent=true")
    wait("a new pod", lambda: any(map(is_ready, site.pods("agent"))))
    assert (site.work(), host("pid")) == (work, agent)


def test_invalid_options_do_not_replace_the_agent(site):
    agent = host("pid")
    site.deploy("upgrade", "--set=agent.extraArgs={--no-such-option}", "--wait=false")
    wait("the error", lambda: "the installed agent was not changed" in json.dumps(site.pods("agent")))
    assert host("pid") == agent


def test_an_upgrade_replaces_every_pod_and_stops_no_work(site):
    pod_ids = lambda: {pod["metadata"]["uid"] for pod in site.pods()}
    work, secrets, old_pods, agent = site.work(), site.secrets(), pod_ids(), host("pid")
    binary = Path(shutil.copy(ROWEN, "/var/lib/rowen-new"))
    with binary.open("ab") as file:
        file.write(b"a different build")
    site.load_image(binary, "new")

    site.deploy("upgrade", "--set=image.tag=new")
    wait("all pods to be replaced", lambda: not pod_ids() & old_pods and all(map(is_ready, site.pods())))
    assert host("pid") != agent and Path(f"/proc/{host('pid')}/exe").stat().st_size == binary.stat().st_size
    assert (site.work(), site.secrets()) == (work, secrets)
    site.await_completion("after")
    site.run_pod("second")


def test_the_first_replica_rejoins_after_losing_its_volume(site):
    work, secrets = site.work(), site.secrets()
    site.admin("rowen", "cluster", "remove", "1")
    site.kubectl("delete", "pvc/data-rowen-replica-0", "pod/rowen-replica-0")
    wait("the replica to join", lambda: site.voters() == [2, 3, 4], 90, pause_s=2)
    assert (site.work(), site.secrets()) == (work, secrets)


def test_old_and_revoked_credentials_are_issued_again(site):
    old = site.secrets()
    site.admin("rowen", "join-token", "revoke", f"helm-{int(base64.b64decode(old['rowen-join-token']['issued']))}")
    site.api.patch(resource("v1", "Secret", "rowen-gateway-tls", NAMESPACE), {"stringData": {"issued": "0"}})
    site.kubectl("delete", "pod", "--selector=app.kubernetes.io/component=admin")
    wait("a new pod", lambda: any(map(is_ready, site.pods("admin"))))
    new = site.secrets()
    assert new["rowen-join-token"]["token"] != old["rowen-join-token"]["token"]
    assert new["rowen-gateway-tls"]["tls.crt"] != old["rowen-gateway-tls"]["tls.crt"]


def test_uninstall_is_refused_while_jobs_run(site):
    work = site.work()
    site.refuse_uninstall("jobs are still running")
    site.helm("rollback", "rowen", json.loads(site.helm("status", "rowen", "--output=json"))["version"])
    site.deploy("upgrade", "--set=image.tag=new")
    assert site.work() == work


def test_work_survives_a_forced_uninstall_and_a_new_install(site):
    work, keys = site.work(), site.secrets()["rowen-ca"]
    site.uninstall("--no-hooks")
    site.deploy("install", "--set=image.tag=new")
    assert (site.work(), site.secrets()["rowen-ca"]) == (work, keys)


def test_uninstall_is_refused_while_a_filler_runs(site):
    site.kubernetes.kubectl("delete", "pods", "--all", "--namespace=default")
    site.admin("rowen", "cancel", "1")
    wait("the jobs to end", lambda: not site.query("job", "list")["jobs"], pause_s=1)
    site.refuse_uninstall("fillers or leases still use GPUs")
    site.admin("rowen", "filler", "remove", "sim")
    wait("idle GPUs", lambda: not any(gpu["owner"] for gpu in site.query("node", "show", NODE)["gpus"]), pause_s=1)


def test_empty_replicas_wait_for_a_backup(site):
    backup, target = site.kubernetes.directory / "backup", "/var/lib/rowen/restore"
    site.admin("rowen", "cluster", "backup", "/tmp/backup")
    site.kubectl("cp", f"{site.pods('admin')[0]['metadata']['name']}:/tmp/backup", backup)
    site.kubectl("delete", "pvc,pod", "--selector=app.kubernetes.io/component=replica")
    wait("new pods", lambda: [pod["status"]["phase"] for pod in site.pods("replica")] == ["Running"] * 3)
    wait("the keys", lambda: "did not admit" in site.kubectl("logs", "rowen-replica-0"), pause_s=1)
    site.kubectl("cp", backup, f"rowen-replica-0:{target}")
    site.kubectl("exec", "rowen-replica-0", "--", "rowen", "cluster", "restore", "--config=/tmp/serve.toml", target)
    wait("the replicas", lambda: all(map(is_ready, site.pods("replica"))), 90)
    assert site.query("job", "show", "1")["state"] == "cancelled"


def test_an_idle_cluster_is_uninstalled(site):
    site.uninstall()
    assert list(site.secrets()) == ["rowen-ca"]
    assert not site.api.list("resource.k8s.io/v1", "DeviceClass")
    host("stop")
    wait("the agent to exit", lambda: not host("pid"))
    shutil.rmtree(HOST_DIR)


def test_external_replicas(site):
    directory, address = Path("/var/lib/external"), f"{NODE_IP}:14077"
    _, env = start_replica(site.kubernetes.directory, directory, address)
    site.kubectl("create", "secret", "generic", "kube", f"--from-file={directory}/kube")
    token = run(ROWEN, "join-token", "create", env=env)
    site.kubectl("create", "secret", "generic", "join", "--from-file=token=/dev/stdin", stdin=token)

    external = {"addresses": [address], "tlsSecret": "kube", "joinTokenSecret": "join"}
    site.deploy("install", f"--set-json=external={json.dumps(external)}")
    assert {pod["spec"]["containers"][0]["name"] for pod in site.pods()} == {"kube", "agent"}
    pod = site.run_pod("external")
    site.refuse_uninstall("jobs are still running")
    site.api.delete(pod)
    wait("the job to end", lambda: not json.loads(run(ROWEN, "job", "list", "-ojson", env=env))["jobs"], pause_s=1)
    site.uninstall()
    host("stop")
    wait("the agent to exit", lambda: not host("pid"))
    shutil.rmtree(HOST_DIR)


def test_the_tutorial_works_on_a_small_node(site):
    page = (ROOT / "docs/getting-started/kubernetes.md").read_text()
    trial = re.search(r"`(--values \S+)`", page)[1]
    blocks = re.findall(r"## (?:Install the chart|Run a pod)\n\n```console\n(.*?)```", page, re.S)
    script = re.sub(r"^\$ ", "", "".join(blocks), flags=re.M).replace(" --wait", f" --wait {trial}")
    tag = partial(run, "ctr", "--address", CRI_SOCKET, "--namespace", "k8s.io", "images", "tag")
    tag("localhost/rowen:old", re.search(r"docker://(\S+)", page)[1])
    tag(BUSYBOX, "docker.io/library/" + re.search(r"image: (\S+)", page)[1])
    site.add_volume("trial")
    # This leaves as much as a node with two cores, of which the system's pods have requested 0.85.
    cores = int(site.api.get(resource("v1", "Node", NODE))["status"]["allocatable"]["cpu"])
    system = gpu_pod("system", schedulerName=None, nodeName=NODE)
    system["spec"]["containers"][0]["resources"] = {"requests": {"cpu": f"{cores * 1000 - 1150}m"}}
    site.api.create(system)
    output = run("bash", "-e", "-O", "expand_aliases", "-c", f"cd {ROOT}\n{script}", env=site.kubernetes.env)
    assert re.search(r"my GPU is \d", output) and "default.hello" in output


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("helm")
    services = Services(directory)
    flags = {"kube-controller-manager": [f"--root-ca-file={services.certificate}"]}
    with start_kubernetes(directory, flags=flags) as kubernetes, closing(services.start(kubernetes.api)):
        yield Site(kubernetes)
        shutil.copytree("/var/log/pods", directory / "pods")


class Site:
    """A Kubernetes cluster that meets the chart's requirements, and the commands of its operator."""

    def __init__(self, kubernetes):
        self.kubernetes, self.api = kubernetes, kubernetes.api
        self.kubectl = partial(kubernetes.kubectl, "--namespace", NAMESPACE)
        self.admin = partial(self.kubectl, "exec", "--stdin", "deploy/rowen-admin", "--")
        self.helm = partial(run, "helm", "--namespace", NAMESPACE, env=kubernetes.env)
        self.values = kubernetes.write("values.json", VALUES)
        self.load_image(ROWEN, "old")
        self.kubectl("create", "namespace", NAMESPACE)
        self.kubectl("label", "node", NODE, "rowen.dev/agent=true")
        run("mkdir", "--mode=1777", "/var/lib/jobs")
        for index in range(9):
            self.add_volume(f"volume-{index}")

    def add_volume(self, name):
        Path("/var/lib", name).mkdir()
        term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [NODE]}]}
        spec = {
            "capacity": {"storage": "20Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": f"/var/lib/{name}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
        }
        self.api.create(resource("v1", "PersistentVolume", name, spec=spec))

    def load_image(self, binary, tag):
        archive = Path("/var/lib/image.tar")
        run(ROOT / "deploy/image/build.sh", binary, os.environ["ROWEN_KUBE"], archive, f"localhost/rowen:{tag}")
        self.kubernetes.load_image(archive)
        archive.unlink()

    def deploy(self, command, *flags):
        self.helm(command, "rowen", CHART, "--values", self.values, "--wait", "--timeout=180s", *flags)

    def uninstall(self, *flags):
        self.helm("uninstall", "rowen", *flags)
        wait("the pods to be deleted", lambda: not self.pods())

    def refuse_uninstall(self, reason):
        with pytest.raises(AssertionError, match="rowen-check-idle"):
            self.helm("uninstall", "rowen")
        assert reason in self.kubectl("logs", "job/rowen-check-idle")

    def query(self, *words):
        return json.loads(self.admin("rowen", *words, "--output=json"))

    def voters(self):
        replicas = self.query("cluster", "status")["replicas"]
        return sorted(replica["id"] for replica in replicas if replica["role"] != "learner" and not replica["down"])

    def pods(self, component=None):
        selector = f"={component}" if component else "!=check-idle"
        return self.api.list("v1", "Pod", NAMESPACE, f"labelSelector=app.kubernetes.io/component{selector}")

    def metric(self, name):
        """The sum over the copies of rowen-kube."""
        total = 0
        for pod in self.pods("kube"):
            with closing(http.client.HTTPConnection(pod["status"]["podIP"], 7079, timeout=30)) as connection:
                connection.request("GET", "/metrics")
                total += float(re.search(f"\nrowen_kube_{name} (.*)", connection.getresponse().read().decode())[1])
        return total

    def secrets(self):
        secrets = self.api.list("v1", "Secret", NAMESPACE, "labelSelector=app.kubernetes.io/name=rowen")
        return {secret["metadata"]["name"]: secret["data"] for secret in secrets}

    def work(self):
        """Describes the running work. The result changes if a job, a pod or the model stops or restarts."""
        jobs = {job["id"]: (job["state"], job["attempt"]) for job in self.query("job", "list")["jobs"]}
        pods = [pod["status"]["containerStatuses"][0]["state"] for pod in self.api.list("v1", "Pod", "default")]
        processes = set()
        for file in Path("/proc").glob("[0-9]*/cmdline"):
            with suppress(OSError):
                if file.read_text().split("\0")[:-1] in (["sleep", "900"], MODEL["command"]):
                    processes.add(file.parent.name)
        assert set(jobs.values()) == {("running", 1)} and len(processes) == len(jobs) + 1 == len(pods) + 2
        return jobs, pods, processes

    def run_pod(self, name):
        pod = self.api.create(gpu_pod(name))
        wait(f"the pod {name} to run", lambda: is_ready(self.api.get(pod)))
        assert wait("its output", lambda: self.kubernetes.kubectl("logs", name)) in {f"gpus={gpu}" for gpu in range(8)}
        return pod

    def await_completion(self, key_name):
        key = self.admin("rowen", "key", "create", key_name, "--tenant=acme")
        address = self.api.get(resource("v1", "Service", "rowen-gateway", NAMESPACE))["spec"]["clusterIP"]
        headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}
        body = {"model": "sim-1", "messages": [{"role": "user", "content": "Hello"}], "max_tokens": 5}

        def complete():
            with closing(http.client.HTTPConnection(address, 8080, timeout=60)) as connection:
                connection.request("POST", "/v1/chat/completions", json.dumps(body), headers)
                return json.load(connection.getresponse()).get("choices")

        wait("the gateway to answer", complete, pause_s=1)


class Services:
    """Forwards each connection to a cluster IP to a ready endpoint of its Service.

    The API server's certificate lacks its cluster IP, so pods reach it through a certificate of this proxy.
    """

    def __init__(self, directory):
        self.certificate, key = directory / "proxy.crt", directory / "proxy.key"
        run(
            *"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=proxy".split(),
            *("-addext", f"subjectAltName=IP:{API_SERVICE}", "-addext", "basicConstraints=CA:FALSE"),
            *("-keyout", key, "-out", self.certificate),
        )
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.tls.load_cert_chain(self.certificate, key)
        self.stopped = threading.Event()

    def start(self, api):
        run("ip", "route", "add", "local", SERVICE_RANGE, "dev", "lo")
        self.thread = threading.Thread(target=asyncio.run, args=[self.serve(api)], daemon=True)
        self.thread.start()
        return self

    def close(self):
        self.stopped.set()
        self.thread.join()
        run("ip", "route", "delete", "local", SERVICE_RANGE, "dev", "lo")

    async def serve(self, api):
        backends = {(API_SERVICE, 443): {"host": "127.0.0.1", "port": PORT, "ssl": api.context}}
        forward = partial(self.forward, backends)
        with ExitStack() as servers:
            servers.callback((await asyncio.start_server(forward, API_SERVICE, 443, ssl=self.tls)).close)
            while not self.stopped.is_set():
                for address, backend in (await asyncio.to_thread(self.find_backends, api)).items():
                    is_new, backends[address] = address not in backends, backend
                    if is_new:
                        servers.callback((await asyncio.start_server(forward, *address)).close)
                await asyncio.sleep(0.5)

    @staticmethod
    def find_backends(api):
        ready = {}
        for part in api.list("discovery.k8s.io/v1", "EndpointSlice"):
            for endpoint in part["endpoints"] or []:
                if endpoint["conditions"]["ready"]:
                    name = part["metadata"]["labels"]["kubernetes.io/service-name"]
                    ready[part["metadata"]["namespace"], name] = {"host": endpoint["addresses"][0], "port": part["ports"][0]["port"]}
        return {
            (spec["clusterIP"], spec["ports"][0]["port"]): ready.get((meta["namespace"], meta["name"]))
            for meta, spec in ((service["metadata"], service["spec"]) for service in api.list("v1", "Service"))
            if spec["clusterIP"] != API_SERVICE
        }

    @staticmethod
    async def forward(backends, reader, writer):
        async def copy(source, target):
            with closing(target), suppress(OSError):
                while data := await source.read(65536):
                    target.write(data)
                    await target.drain()

        with closing(writer), suppress(OSError, asyncio.CancelledError):
            if backend := backends[writer.get_extra_info("sockname")]:
                backend_reader, backend_writer = await asyncio.open_connection(**backend)
                await asyncio.gather(copy(reader, backend_writer), copy(backend_reader, writer))


def start_replica(logs, directory, address):
    """Returns the replica and an operator's environment. The certificate of rowen-kube is in DIRECTORY/kube."""
    env = os.environ | {"ROWEN_ADDR": address, "ROWEN_TLS": str(directory / "tls/operator")}
    answers = lambda: subprocess.run([ROWEN, "job", "list"], env=env, capture_output=True).returncode == 0
    serve = [ROWEN, "serve", "--bootstrap", "--dir", directory, "--listen", address]
    replica = Program(logs, "external", serve, env, answers).start()
    run(ROWEN, "cert", "issue", f"--ca={directory}/tls", "--role=kube", "--name=kube", f"--out={directory}/kube")
    return replica, env


def render(values=""):
    text = run("helm", "template", CHART, "--set=image.repository=rowen,gateway.allowHttp=true", f"--set={values}")
    return [item for item in yaml.safe_load_all(text) if item]


def has_pods(item):
    return "template" in item.get("spec", {})


def host(command):
    return run(HOST_DIR / "bin/host.sh", command)


def is_ready(pod):
    return condition(pod, "Ready").get("status") == "True"


def gpu_pod(name, **fields):
    container = {
        "name": "main",
        "image": BUSYBOX,
        "command": ["sh", "-c", "echo gpus=$ROWEN_GPUS; exec sleep 900"],
        "resources": {"limits": {"nvidia.com/gpu": 1}},
    }
    spec = {"schedulerName": "rowen", "terminationGracePeriodSeconds": 1, "containers": [container]}
    return resource("v1", "Pod", name, "default", spec=spec | fields)
