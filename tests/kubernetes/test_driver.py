"""Runs the agent with a stand-in for NVIDIA's driver, in the places where the GPU Operator and GKE install it.

The library is services/agent/examples/nvml.rs, `nvidia-ctk` is a script, and no kernel module is behind the device files.
"""

import json
import os
import shutil
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import CDI_DIR, KUBELET_DIR, NODE, Kubernetes, process_ids, start_kubernetes
from manifests import job, pod, template
from programs import Program
from scheduler import Rowen
from team import Team

from dev.testbed import ROWEN, run, wait

OPERATOR, FLAT = Path("/run/nvidia/driver"), Path("/var/lib/nvidia")
NVML = Path(os.environ.get("ROWEN_FAKE_NVML", Path(ROWEN).parent / "examples/libnvml.so"))
GPUS = [{"uuid": f"GPU-{n}", "pci": f"00000000:0{n}:00.0", "minor": n, "memory_mib": [81920, 0]} for n in range(8)]


@pytest.fixture(scope="module", params=[OPERATOR, FLAT], ids=["operator", "gke"])
def root(request: pytest.FixtureRequest) -> Path:
    return request.param


@pytest.fixture(scope="module")
def kubernetes(root: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kubernetes]:
    """Replaces /dev and /proc/devices in the run's mount namespace."""
    directory = tmp_path_factory.mktemp("c")
    (directory / "devices").write_text("Character devices:\n234 nvidia-caps-imex-channels\n")
    numbers = {name: os.stat(f"/dev/{name}").st_rdev for name in ("null", "zero", "random", "urandom", "kmsg")}
    run("mount", "--bind", directory / "devices", "/proc/devices")
    run("mount", "-t", "tmpfs", "tmpfs", "/dev")
    for name, number in numbers.items():
        os.mknod(f"/dev/{name}", stat.S_IFCHR | 0o666, number)
    try:
        with start_kubernetes(directory) as cluster:
            install_driver(root)
            yield cluster
    finally:
        run("umount", "--lazy", "/dev", "/proc/devices")


def install_driver(root: Path) -> None:
    prefix, dev = (root / "usr", root / "dev") if root == OPERATOR else (root, Path("/dev"))
    for directory in (prefix / "lib64", prefix / "bin", dev):
        directory.mkdir(parents=True, exist_ok=True)
    assert NVML.exists(), f"{NVML} is missing; run `cargo build --examples`, or set ROWEN_FAKE_NVML"
    shutil.copy(NVML, prefix / "lib64/libnvidia-ml.so.1")
    (prefix / "lib64/libc.so.6").write_text("This file breaks every program that has it in its search path.")
    devices = []
    for n in range(8):
        os.mknod(dev / f"nvidia{n}", stat.S_IFCHR | 0o666, os.makedev(195, n))
        node = {"path": f"/dev/nvidia{n}", "hostPath": f"{dev}/nvidia{n}"}
        devices.append({"name": f"GPU-{n}", "containerEdits": {"deviceNodes": [node]}})
    spec = json.dumps({"cdiVersion": "0.5.0", "kind": "nvidia.com/gpu", "devices": devices})
    scripts = {"nvidia-smi": "echo stand-in", "nvidia-ctk": f"[ $5 = {OPERATOR} ] && echo '{spec}'"}
    for name, script in scripts.items():
        (prefix / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        (prefix / "bin" / name).chmod(0o755)


@pytest.fixture(scope="module")
def rowen(kubernetes: Kubernetes, root: Path) -> Rowen:
    rowen = Rowen(kubernetes)
    rowen.set_fabric([NODE])
    words = [ROWEN, "agent", "--server", rowen.addresses[0], "--addr=127.0.0.1", "--dir", rowen.directory / NODE]
    words += ["--no-cgroup", "--ib-ports=none", "--kubelet-dir", KUBELET_DIR, "--cdi-dir", CDI_DIR]
    words += ["--driver-root", root] if root == FLAT else []
    env = rowen.env | {"NVML_ANSWERS": str(kubernetes.write("nvml.json", {"gpus": GPUS}))}
    rowen.agent = Program(rowen.directory, "agent", words, env, lambda: rowen.node()["state"] == "up").start()
    rowen.start_kube({"namespaces": [{"match": "team-*"}]})
    return rowen


def test_pods_receive_their_gpus_and_the_channel_of_their_job(team: Team, kubernetes: Kubernetes, root: Path) -> None:
    team.start(job("gang", 2, template()), 2)
    team.start(pod("single"))
    wait("the pods to run", lambda: all(one["status"]["phase"] == "Running" for one in team.pods()))
    channels = []
    for process in team.journal.runs():
        shell = ("exec", "--namespace", team.name, process.name.removesuffix(".main"), "--", "sh", "-c")
        assert kubernetes.kubectl(*shell, "echo /dev/nvidia?") == f"/dev/nvidia{min(process.gpus)}"
        assert root == OPERATOR or kubernetes.kubectl(*shell, "/usr/local/nvidia/bin/nvidia-smi") == "stand-in"
        listing = kubernetes.kubectl(*shell, "cd /dev/nvidia-caps-imex-channels && stat -c '%n %a %t %T' *")
        name, mode, major, minor = listing.split()
        assert (name, mode, int(major, 16)) == (f"channel{int(minor, 16)}", "666", 234)
        channels.append(name)
    assert channels[0] == channels[1] != channels[2]


def test_tasks_find_the_driver(rowen: Rowen) -> None:
    result = rowen.directory / "result"
    script = f"test -e $LD_LIBRARY_PATH/libnvidia-ml.so.1 -a -c /dev/nvidia0 && nvidia-smi >{result}"
    rowen.run("submit", "--follow", "--gpus=1", "--", "sh", "-c", script)
    assert result.read_text() == "stand-in\n"


def is_nvml_loaded() -> bool:
    for pid in process_ids():
        try:
            if "libnvidia-ml" in Path(f"/proc/{pid}/maps").read_text():
                return True
        except OSError:
            continue
    return False


def test_cordoned_node_releases_the_driver_after_its_last_job(team: Team, kubernetes: Kubernetes) -> None:
    team.start(pod("train"))
    kubernetes.kubectl("cordon", NODE)
    wait("the cordon", lambda: "cordoned" in str(team.rowen.node()))
    assert team.journal.alive() and is_nvml_loaded()
    team.journal.finish("train")
    wait("NVML to be released", lambda: not is_nvml_loaded())
    kubernetes.kubectl("uncordon", NODE)
    wait("the monitor to resume", is_nvml_loaded)
    team.start(pod("later"))
