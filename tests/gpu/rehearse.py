"""Rehearses tools/first_day.py with simulated GPUs, gloo and `rowen sim engine`, and makes each check fail.

Start it with rehearse.sh. ROWEN names the binary, NVML the stand-in, and PYTHON an interpreter with PyTorch.
"""

import json
import os
import signal
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT))
from dev import testbed
from dev.testbed import ROWEN

NVML = Path(os.environ.get("NVML", "target/debug/examples/libnvml.so")).resolve(strict=True)
PYTHON = f"GLOO_SOCKET_IFNAME=lo OMP_NUM_THREADS=1 {os.environ['PYTHON']}"
ENGINE = f"exec {ROWEN} sim engine"
ALL_REDUCES = ["isolation", "roles-peers", "roles-isolated", "roles-nodes"]
JOBS = ["doctor", *ALL_REDUCES]
ALL = [*JOBS, "stream"]


class Site(testbed.Cluster):
    """Three nodes. The first runs another job, which the script must not disturb."""

    good = testbed.ACCEPTED

    def open(self):
        self.gateway = self.start_dev("--nodes", 3, "--gpus", 4, "--node-lease-ms", 20000)["gateway"]
        self.run("queue", "set", "default", "--preempts", "true")
        self.other = self.run("submit", "--parsable", "--nodes", "node1", "--priority", 1, "--", "sleep", 900)
        self.until("the other job runs", lambda: self.jobs() == ["running"])

    def jobs(self):
        return [job["state"] for job in self.json("job", "list")["jobs"]]

    def launch(self, checks, *flags, engine=ENGINE, rowen=ROWEN):
        filler = {"name": "chat", "model": "sim", "serve": {"model": "sim", "engine": "vllm"}, "command": engine}
        filler |= {"resources": {"gpus": 1}, "instances": {"max": 8}, "env": {"HUB_TOKEN": "private-word"}}
        self.checks, self.report = checks, self.directory / f"{time.monotonic_ns()}.json"
        words = ["--gateway", self.gateway, "--filler", self.write("filler.json", filler), "--tokens", 800]
        words += ["--python", PYTHON, "--backend", "gloo", "--doctor-command", "echo '# Avg bus bandwidth : 100'"]
        words += ["--timeout", 120, "--report", self.report, "--only", *checks, *flags]
        self.spawn("script", ROOT / "tools/first_day.py", *words, ROWEN=rowen)

    def expect(self, result, message="", code=None):
        """Checks the result of every selected check and the cleanup, and returns the report."""
        exit_code = self.processes["script"].wait(400)
        del self.processes["script"]
        assert self.report.exists(), self.log("script").read_text()
        report = json.loads(self.report.read_text())
        for name in self.checks:
            one = report["checks"][name]
            print(f"  {name}: {one['result']}: {one['message']}", flush=True)
            assert one["result"] == result and message in one["message"], json.dumps(one, indent=2)
            assert not one["cleanup_errors"], one
        assert exit_code == (code or {"passed": 0, "failed": 1, "could not run": 3}[result])
        self.until("only the other job remains", lambda: self.jobs() == ["running"], 20)
        self.until("the filler is removed", lambda: not self.json("filler", "list")["fillers"], 20)
        assert all(key["state"] == "revoked" for key in self.json("key", "list")["keys"])
        assert not self.json("model", "list")["models"]
        other = self.json("job", "show", self.other)
        assert (other["state"], other["attempt"]) == ("running", 1)
        return report

    def check(self, checks, flags, result, message="", **options):
        self.launch(checks, *flags, **options)
        return self.expect(result, message)

    def wrapper(self, pattern, action):
        """Returns a `rowen` that runs the shell command `action` if its arguments match."""
        path = self.write("wrapper", f'#!/bin/sh\ncase "$*" in {pattern}) {action};; *) exec {ROWEN} "$@";; esac\n')
        os.chmod(path, 0o755)
        return path


def healthy(site):
    keys = site.directory / "keys"
    leak = 'echo "leak $VLLM_API_KEY $HUB_TOKEN http://a:private-1@localhost/?s=private-2 PASSWORD=private-3"'
    report = site.check(ALL, [], "passed", engine=f"{leak} >&2; echo $VLLM_API_KEY >>{keys}; {ENGINE}")
    assert {"GPUs are simulated", "the backend was gloo, not NCCL"} <= set(report["caveats"])
    assert report["checks"]["stream"]["same_text"]
    text = json.dumps(report)
    assert "leak " in text and "PyTorch 2" in text
    for secret in ("private-", "sk-rowen-", *keys.read_text().split()):
        assert secret not in text, secret


def failures(site):
    site.check(ALL, ["--doctor-command", "false", "--python", "false"], "failed", engine="exit 1")
    site.check(ALL_REDUCES, ["--python", "true"], "failed", "without a result")
    site.write("sitecustomize.py", "import torch.distributed as dist\ndist.all_reduce = lambda values: None")
    report = site.check(["isolation"], ["--python", f"PYTHONPATH={site.directory} {PYTHON}"], "failed")
    assert "wrong sum" in str(report["checks"]["isolation"]["job_log"]), report
    hang = ["--doctor-command", "sleep 300", "--python", "sleep 300;", "--timeout", 5]
    site.check(["doctor", "roles-peers"], hang, "failed", "timed out")


def broken_stream(site):
    # The fourth argument is the name of the job and the filler. No instance remains to continue the streams.
    rowen = site.wrapper("submit*", f'{ROWEN} filler drain "$4" >&2; {ROWEN} "$@"')
    site.check(["stream"], [], "failed", "stream_interrupted", rowen=rowen)


def prerequisites(site):
    site.check(ALL, ["--doctor-command", "missing", "--python", "missing", "--gateway", ""], "could not run")
    site.check(["isolation"], ["--backend", "nccl"], "could not run", "no PyTorch with nccl")
    site.check(["stream"], ["--tokens", 100], "could not run", "--tokens")
    site.run("node", "cordon", "node3")
    site.check(["doctor", "roles-nodes"], [], "could not run")
    site.run("node", "uncordon", "node3")


def guests(site):
    rowen = site.wrapper("*'node list'", f"""{ROWEN} "$@" | sed 's/"duty":/"guest": true, &/'""")
    site.check(JOBS, [], "could not run", "only guest nodes", rowen=rowen)
    site.check(["stream"], [], "passed", "guest node", rowen=rowen)


def interruptions(site):
    for checks in (ALL, ["roles-peers"], ["stream"]):
        site.launch(checks, "--doctor-command", "sleep 300", "--python", "sleep 300;", "--tokens", 10000)
        site.until("the script runs a job", lambda: site.jobs().count("running") > 1)
        site.processes["script"].send_signal(signal.SIGINT)
        site.expect("could not run", "interrupted", code=130)


def devices(site):
    """The NVML stand-in's GPUs count as real, but have no device files. A correct sum must not be enough to pass."""
    (site.directory / "libnvidia-ml.so.1").symlink_to(NVML)
    gpus = [{"uuid": f"GPU-{at}", "pci": f"00000000:0{at}:00.0", "memory_mib": [1024, 0]} for at in (1, 2, 3)]
    driver = {"LD_LIBRARY_PATH": str(site.directory), "NVML_ANSWERS": site.write("nvml.json", {"gpus": gpus})}
    fabric = site.json("fabric", "get")
    hardware = {"gpu": {"model": "H100", "count": 3, "memory_mib": 1024}, "cpus": 1, "memory_mib": 1024}
    fabric["nodes"].append({"names": "real", "leafs": "b1-leaf1", **hardware})
    site.run("fabric", "set", site.write("fabric.json", fabric))
    flags = ["--server", site.addresses[0], "--node", "real", "--dir", "real", "--addr", "127.0.0.1", "--no-cgroup"]
    site.start("real", "agent", *flags, **driver)
    site.until("the node joins", lambda: site.run("-o", "json", "node", "list").count('"up"') == 4)
    site.run("node", "cordon", "node[2-3]")
    site.check(["isolation"], [], "failed", "can open 0 and 0 GPUs")


if __name__ == "__main__":
    cases = [healthy, failures, broken_stream, prerequisites, guests, interruptions, devices]
    by_name = {case.__name__: case for case in cases}
    for name in sys.argv[1:] or by_name:
        print(name, flush=True)
        with tempfile.TemporaryDirectory() as directory, Site(Path(directory)) as site:
            site.open()
            by_name[name](site)
