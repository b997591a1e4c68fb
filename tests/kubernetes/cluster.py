"""Runs a Kubernetes cluster with the node `n1`, inside the namespaces of run.sh. It never starts Rowen.

The cluster has RBAC, but no DNS, services or resource limits. As a script, this file runs a command beside a cluster.
"""

import hashlib
import io
import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tarfile
from contextlib import contextmanager, suppress
from pathlib import Path

from programs import Program

from api import PORT, Api, condition, resource
from dev.testbed import output, run, wait

NODE, NODE_IP = "n1", "10.88.0.1"
BUSYBOX = "localhost/busybox:test"
KUBELET_DIR = Path("/var/lib/kubelet")
CRI_SOCKET = Path("/run/containerd/containerd.sock")
CDI_DIR = Path("/var/run/cdi")
GATES = "--feature-gates=DRAExtendedResource=true"
ETCD = "http://127.0.0.1:14379"
# Each cluster mounts empty file systems here, so that a run can start several clusters in turn.
STATE_DIRS = ("/run", "/var/lib", "/var/log")
# All are administrators. Separate names identify their requests in the audit log.
USERS = ("admin", "controller-manager", "scheduler", "kubelet", "rowen-kube")

if "KUBERNETES_TEST_DIR" not in os.environ:
    raise SystemExit("the cluster needs private namespaces; use tests/kubernetes/run.sh")


@contextmanager
def start_kubernetes(directory, node=True, flags=None):
    """Yields a ready cluster, and afterward kills every process that was started in the meantime, including pods.

    `flags` maps the name of a program to further flags. With `node=False`, only the control plane runs, and it never
    taints a Node or changes its conditions.
    """
    earlier = process_ids()
    for path in STATE_DIRS:
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", path)
    try:
        cluster = Kubernetes(Path(directory), flags or {})
        cluster.start_control_plane(monitors_nodes=node)
        if node:
            cluster.start_node()
        wait("the controller manager", lambda: cluster.api.list("v1", "ServiceAccount", "default"))
        yield cluster
    finally:
        for pid in sorted(process_ids() - earlier):
            with suppress(ProcessLookupError, ChildProcessError):
                os.kill(pid, signal.SIGKILL)
                os.waitpid(pid, 0)
        for path in STATE_DIRS:
            run("umount", "--lazy", path)


class Kubernetes:
    """`programs` has etcd, kube-apiserver, kube-controller-manager, kube-scheduler, containerd and kubelet."""

    def __init__(self, directory, flags):
        self.directory, self.flags, self.programs = directory, flags, {}
        self.certificate, self.key = directory / "apiserver.crt", directory / "apiserver.key"
        run(
            *"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=kubernetes".split(),
            *("-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"),
            *("-keyout", self.key, "-out", self.certificate),
        )
        self.tokens = {user: secrets.token_hex() for user in USERS}
        self.api = Api(self.certificate, self.tokens["admin"])
        self.env = os.environ | {"KUBECONFIG": str(self.kubeconfig("admin")), "KUBECACHEDIR": str(directory / "cache")}

    def kubectl(self, *words, stdin=""):
        return output("kubectl", *words, env=self.env, stdin=stdin)

    def load_image(self, archive):
        """Imports an OCI or Docker archive. Pods must not use `imagePullPolicy: Always`."""
        run("ctr", "--address", CRI_SOCKET, "--namespace", "k8s.io", "images", "import", archive)

    def kubeconfig(self, user, token=None):
        """Returns the path of a configuration for one of USERS, or for the token of a service account."""
        server = {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": str(self.certificate)}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": user, "user": {"token": token or self.tokens[user]}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": user}}],
            "current-context": "test",
        }
        return self.write(f"{user}.kubeconfig", config)

    def write(self, name, content):
        path = self.directory / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content))
        return path

    def start(self, name, *words, **options):
        self.programs[name] = Program(self.directory, name, [name, *words, *self.flags.get(name, [])], **options)
        self.programs[name].start()

    def start_control_plane(self, monitors_nodes=True):
        urls = (f"--listen-client-urls={ETCD}", f"--advertise-client-urls={ETCD}")
        self.start("etcd", "--data-dir=/var/lib/etcd", "--listen-peer-urls=http://127.0.0.1:14380", *urls)
        tokens = "".join(f"{token},{user},{user},system:masters\n" for user, token in self.tokens.items())
        self.start(
            "kube-apiserver",
            GATES,
            f"--etcd-servers={ETCD}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            f"--secure-port={PORT}",
            "--endpoint-reconciler-type=none",
            "--kubelet-preferred-address-types=InternalIP",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--allow-privileged",
            "--authorization-mode=RBAC",
            f"--token-auth-file={self.write('tokens.csv', tokens)}",
            f"--tls-cert-file={self.certificate}",
            f"--tls-private-key-file={self.key}",
            f"--service-account-key-file={self.certificate}",
            f"--service-account-signing-key-file={self.key}",
            "--service-account-issuer=https://kubernetes.default.svc",
            *([] if monitors_nodes else ["--disable-admission-plugins=TaintNodesByCondition"]),
            is_ready=self.api.is_ready,
        )
        common = (GATES, "--secure-port=0", "--leader-elect=false")
        self.start(
            "kube-controller-manager",
            *common,
            f"--kubeconfig={self.kubeconfig('controller-manager')}",
            f"--root-ca-file={self.certificate}",
            "--flex-volume-plugin-dir=/var/lib/volume-plugins",
            *([] if monitors_nodes else ["--controllers=*,-node-lifecycle-controller,-ttl-controller"]),
        )
        self.start("kube-scheduler", *common, f"--kubeconfig={self.kubeconfig('scheduler')}")

    def start_node(self):
        addresses = {"type": "host-local", "subnet": "10.88.0.0/16", "gateway": NODE_IP}
        bridge = {"type": "bridge", "bridge": "pods", "ipam": addresses | {"routes": [{"dst": "0.0.0.0/0"}]}}
        network = self.write("cni/pods.conflist", {"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]})
        config = self.write("containerd.toml", containerd_config(network.parent))
        self.start("containerd", f"--config={config}", is_ready=CRI_SOCKET.exists)
        self.load_image(write_busybox_image(Path("/var/lib/busybox.tar")))
        config = self.write("kubelet.json", KUBELET_CONFIG)
        self.start(
            "kubelet", GATES, f"--config={config}", f"--kubeconfig={self.kubeconfig('kubelet')}", f"--node-ip={NODE_IP}"
        )
        wait("the node to be ready", self.is_node_ready, 120)

    def node(self):
        return self.api.get(resource("v1", "Node", NODE))

    def is_node_ready(self):
        self.programs["kubelet"].assert_running()
        node = self.node()
        return node and condition(node, "Ready").get("status") == "True" and not node["spec"].get("taints")


KUBELET_CONFIG = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "containerRuntimeEndpoint": f"unix://{CRI_SOCKET}",
    "volumePluginDir": "/var/lib/volume-plugins",
    "cgroupsPerQOS": False,
    "enforceNodeAllocatable": [],
    "failSwapOn": False,
    "oomScoreAdj": 0,
    "maxOpenFiles": 20000,
    "makeIPTablesUtilChains": False,
    "localStorageCapacityIsolation": False,
    "resolvConf": "",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
}


def containerd_config(network_dir):
    return f"""
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
enable_cdi = true
cdi_spec_dirs = ["{CDI_DIR}"]
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
sandbox_image = "{BUSYBOX}"
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{os.environ["KUBERNETES_TEST_RUNTIME"]}/usr/lib/cni"
conf_dir = "{network_dir}"
"""


def write_busybox_image(path):
    """The image sleeps by default, so that it is also the sandbox image."""
    links = {f"bin/{name}": "busybox" for name in output("busybox", "--list").split() if name != "busybox"}
    layer = archive({"bin/busybox": Path(shutil.which("busybox")).read_bytes(), "tmp/.keep": b""}, links)
    config = {
        "architecture": output("uname", "-m").replace("x86_64", "amd64").replace("aarch64", "arm64"),
        "os": "linux",
        "config": {"Env": ["PATH=/bin"], "Cmd": ["sleep", "1000000"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [BUSYBOX], "Layers": ["layer.tar"]}]
    files = {"config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()}
    path.write_bytes(archive(files | {"layer.tar": layer}, {}))
    return path


def archive(files, links):
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o755
            tar.addfile(entry, io.BytesIO(content))
        for name, target in links.items():
            entry = tarfile.TarInfo(name)
            entry.type, entry.linkname = tarfile.SYMTYPE, target
            tar.addfile(entry)
    return buffer.getvalue()


def process_ids():
    """Lists the processes of this run, which has its own PID namespace."""
    assert b"kubernetes/run.sh" in Path("/proc/1/cmdline").read_bytes(), "use tests/kubernetes/run.sh"
    return {int(name) for name in os.listdir("/proc") if name.isdigit()}


if __name__ == "__main__":
    with start_kubernetes(os.environ["KUBERNETES_TEST_DIR"]) as kubernetes:
        sys.exit(subprocess.call(sys.argv[1:] or ["bash"], env=kubernetes.env))
