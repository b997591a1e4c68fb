#!/usr/bin/env python3
"""Rowen beside nvidia-smi on this machine's own GPUs; run.sh calls this."""

import json
import os
import pathlib
import re
import subprocess
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "frameworks"))
import harness
from harness import ROWEN, WORK, assignments, logs, rowen, show, submit, wait_for_end

from dev.testbed import Cluster, run, wait

HERE = pathlib.Path(__file__).resolve().parent
NODE = "gpu-node"
LEASE_S = 4
CLUSTER = Cluster(WORK, env=os.environ)
os.environ["ROWEN_ADDR"] = CLUSTER.addresses[0]


def smi(what, fields):
    out = subprocess.run(["nvidia-smi", f"--query-{what}={fields}", "--format=csv,noheader,nounits"],
                         text=True, stdout=subprocess.PIPE, check=True).stdout
    return [[cell.strip() for cell in line.split(",")] for line in out.splitlines() if line.strip()]


def on_gpus():
    """Process ids with a context on any GPU, as the driver tells."""
    return {int(pid) for (pid,) in smi("compute-apps", "pid")}


GPUS = smi("gpu", "uuid,name,memory.total,memory.used")


def probe():
    began = time.monotonic()
    found = json.loads(subprocess.run([ROWEN, "probe-gpus"], text=True, check=True, timeout=90,
                                      stdout=subprocess.PIPE).stdout)
    took_s = time.monotonic() - began
    ours = [(gpu["uuid"], gpu["model"], gpu["memory_mib"]) for gpu in found["gpus"]]
    theirs = [(uuid, name, int(mib)) for uuid, name, mib, _ in GPUS]
    assert sorted(ours) == sorted(theirs), f"{ours} against nvidia-smi's {theirs}"
    assert all(not gpu["trouble"] for gpu in found["gpus"]), found
    assert not found["note"], found
    assert not on_gpus(), "the probe left a context on a GPU"
    return f"{len(ours)} × {ours[0][1]}, {ours[0][2]} MiB, in {took_s:.2f} s, as nvidia-smi says"


def node_up():
    node = json.loads(rowen("node", "show", NODE, "-o", "json"))
    assert not node["simulated"], node
    told = {gpu["hardware"]["uuid"]: gpu["hardware"]["healthy"] for gpu in node["gpus"]}
    assert told == {row[0]: True for row in GPUS}, told
    return f"{len(told)} of {node['gpu_model']}, {node['cpus']} cores"


def fills():
    rowen("filler", "deploy", HERE / "filler.toml", *assignments({"env.PYTHON": harness.PYTHON}))
    began = time.monotonic()
    wait("a filler on every GPU", lambda: len(ready()) == len(GPUS), 90)
    assert len(on_gpus()) == len(GPUS), f"{on_gpus()} have GPUs"
    used = [int(row[3]) for row in smi("gpu", "uuid,name,memory.total,memory.used")]
    assert min(used) > 8 << 10, f"used {used} MiB; an instance holds 8 GiB"
    return f"{len(GPUS)} ready after {time.monotonic() - began:.1f} s, {used} MiB in use"


def ready():
    filler = json.loads(rowen("filler", "show", "cuda-serve", "-o", "json"))
    return [one for one in filler["instances"] if one["state"] == "ready"]


def takes_back():
    """The gang finds the GPU empty but for itself: the filler's process has gone."""
    before = on_gpus()
    began = time.monotonic()
    job = submit(HERE / "job.toml", {"env.PYTHON": harness.PYTHON})
    end = wait_for_end(job)
    text = logs(job, 0)
    pid, uuid, told = re.search(r"pid (\d+) on (\S+), told (\S+)", text).groups()
    others = {int(pid) for pid in re.search(r"on the GPU: ?(.*)", text)[1].split()}
    # Where the agent may hide the GPUs of others, its own one is number 0.
    assert told in (uuid, "0"), f"given {told}, ran on {uuid}"
    assert uuid in {row[0] for row in GPUS}, uuid
    seen = len(GPUS) - 1 if told == uuid else 0  # nvidia-smi tells nothing of hidden GPUs
    assert len(before & others) == seen, f"fillers {before}, of them beside it: {others}"
    assert end["attempt"] == 1, end
    loss = re.search(r"loss .*", text)[0]
    wait("the filler to come back", lambda: len(ready()) == len(GPUS), 60)
    return f"{loss}; done and refilled after {time.monotonic() - began:.1f} s"


def too_many():
    job = submit(HERE / "job.toml", {"resources.gpus": 64, "env.PYTHON": harness.PYTHON})
    why = rowen("why", job)
    rowen("cancel", job)
    wait("the cancel", lambda: show(job)["state"] == "cancelled", 10)
    return why.splitlines()[0]


def agent_killed():
    """With its agent gone, the task ends by itself within the lease; the GPU is empty then."""
    rowen("filler", "remove", "cuda-serve")
    wait("the GPUs to be empty", lambda: not on_gpus(), 30)
    job = submit(HERE / "job.toml", {"env.PYTHON": harness.PYTHON, "env.STEPS": 10000,
                                     "env.STEP_PAUSE_MS": 50})
    wait("the gang on its GPU", on_gpus, 60)
    began = time.monotonic()
    CLUSTER.kill("agent")
    wait("the GPU to be empty", lambda: not on_gpus(), 30)
    took_s = time.monotonic() - began
    rowen("cancel", job)
    used = [int(row[3]) for row in smi("gpu", "uuid,name,memory.total,memory.used")]
    rest = [int(row[3]) for row in GPUS]
    assert used == rest, f"memory in use {used} MiB, {rest} before anything ran"
    return f"empty after {took_s:.1f} s of a {LEASE_S} s lease, memory back at {rest} MiB"


def write_cluster():
    """One replica, and a fabric of this one node."""
    (WORK / "serve.toml").write_text(f"""
replica = 1
data = "{WORK}/replica"
listen = "{os.environ['ROWEN_ADDR']}"
bootstrap = true
[timing]
node_lease_ms = {LEASE_S * 1000}
heartbeat_ms = 500
kill_ms = 2000
""")
    gpu = {"model": GPUS[0][1], "count": len(GPUS), "memory_mib": int(GPUS[0][2])}
    node = {"names": NODE, "gpu": gpu, "cpus": os.cpu_count(), "memory_mib": 16384}
    (WORK / "fabric.yaml").write_text(json.dumps({"site": "here", "nodes": [node]}))


def main():
    write_cluster()
    with CLUSTER:
        CLUSTER.start("serve", "serve", "--config", WORK / "serve.toml")
        CLUSTER.until("the control plane answers", lambda: run(ROWEN, "status", good=None).returncode == 0, 30)
        rowen("fabric", "set", WORK / "fabric.yaml")
        flags = ["--server", CLUSTER.addresses[0], "--node", NODE, "--dir", WORK / "agent"]
        CLUSTER.spawn("agent", "env", "--chdir", harness.ROOT, ROWEN, "agent", *flags)
        code = harness.run_cases("gpu", [
            ("the probe finds what nvidia-smi finds", probe),
            ("the node is up with its GPUs", node_up),
            ("a filler runs on every idle GPU", fills),
            ("a gang takes one back and trains on it", takes_back),
            ("more than there are waits and says why", too_many),
            ("a killed agent leaves no process on a GPU", agent_killed),
        ], nodes=1)
    if code:
        for name in ("serve", "agent"):
            print(f"--- the end of {name}.log", (WORK / f"{name}.log").read_text()[-3000:], sep="\n")
    return code


sys.exit(main())
