#!/usr/bin/env python3
"""Follows docs/guides/researchers-day.md as an ordinary user, from a virtualenv with Jupyter, with TLS and default settings.

Usage: ROWEN=path/to/rowen tests/docs/day.py [--install]. Needs root. The user exists only in the test's namespaces.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT))
from dev.testbed import ROWEN, Cluster, check, run
from dev.testbed.machines import isolate

JUPYTER = "jupyterlab==4.4.5"
VENV = Path(os.environ.get("ROWEN_CI_CACHE", "/tmp/rowen-ci-cache")) / f"day-{JUPYTER}"
USER = {"user": 4001, "group": 4001, "extra_groups": []}
# The import fails outside the virtualenv.
TRAIN = """import jupyterlab, os, sys
print(f"user {os.getuid()} trains on {os.environ['ROWEN_NODE']}")
seed = int(sys.argv[-1]) if "--seed" in sys.argv else 1
print("loss", 1 / (seed % 3))
"""


def install():
    if not (VENV / "bin/jupyter-lab").exists():
        # Another Python could be in a directory that the user cannot enter.
        run("/usr/bin/python3", "-m", "venv", VENV)
        run(VENV / "bin/pip", "install", "--quiet", "--disable-pip-version-check", JUPYTER, timeout_s=600)


class Researcher:
    """Types the guide's commands in their order."""

    def __init__(self, home, env):
        blocks = re.findall(r"^```sh\n(.*?)^```", (ROOT / "docs/guides/researchers-day.md").read_text(), re.M | re.S)
        self.activate, *self.commands = "".join(blocks).splitlines()
        self.home, self.env = home, env

    def start(self, beginning):
        command = self.commands.pop(0)
        check(command.startswith(beginning), f"the guide has `{command}` instead of `{beginning}`")
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        return subprocess.Popen(["bash", "-ec", f"{self.activate}\nexec {command}"], cwd=self.home, env=self.env, **pipes, **USER)

    def types(self, beginning, *expected, code=0, typed=""):
        process = self.start(beginning)
        said = process.communicate(typed, timeout=120)[0]
        is_right = process.returncode == code and all(re.search(pattern, said) for pattern in expected)
        check(is_right, f"`{beginning}` exited with {process.returncode}, and should match {expected}:\n{said}")


def first_match(process, pattern):
    return next(found[1] for line in process.stdout if (found := re.search(pattern, line)))


def follow(ann, cluster):
    ann.types("rowen run", "/day-.*/bin/python", typed="command -v python; exit\n")
    ann.types("rowen submit --name train")
    ann.types("rowen queue", "ID|No jobs")
    ann.types("rowen logs train", r"Z 0: user 4001 trains on n\d", r"Z 1: user 4001 trains on n\d")
    ann.types("rowen submit --name sweep", code=1)
    ann.types("rowen job show sweep", "Failed tasks +3,6\n", r"trains on n\d\n  Traceback", "ZeroDivisionError: division by zero\n$")
    (ann.home / "train.py").write_text(TRAIN.replace("seed % 3", "seed"))
    ann.types("rowen job requeue sweep")
    cluster.until("the tasks have run again", lambda: not cluster.json("queue")["jobs"])
    ann.types("rowen submit --name lab")
    logs = ann.start("rowen logs lab")
    token = first_match(logs, r"http://\S+\?token=(\w+)")
    logs.kill()
    forward = ann.start("rowen port-forward lab")
    url = first_match(forward, r"(http://\S+)")
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{url}api/contents?token={token}") as answer:
        check(b"train.py" in answer.read(), "the notebook does not show the user's files")
    ann.types("rowen cancel lab")
    check(forward.wait(60) == 0 and not ann.commands, f"the guide continues with {ann.commands}")


def main():
    install()
    if sys.argv[1:] == ["--install"]:
        return
    isolate()
    run("ip", "link", "set", "lo", "up")
    with tempfile.TemporaryDirectory(prefix="rowen-day-") as name, Cluster(Path(name), tls=True) as cluster:
        directory, cluster.env["ROWEN_TASK_USER"] = Path(name), ""
        directory.chmod(0o755)
        cluster.binary, home = shutil.copy(ROWEN, directory / "rowen"), directory / "ann"
        accounts = Path("/etc/passwd").read_text() + f"ann:x:4001:4001::{home}:/bin/bash\n"
        run("mount", "--bind", cluster.write("passwd", accounts), "/etc/passwd")
        run("mount", "-t", "tmpfs", "none", "/run")
        run("install", "-d", "-o", 4001, "-g", 4001, home)
        (home / ".venv").symlink_to(VENV)
        (home / "train.py").write_text(TRAIN)
        cluster.start("replica", *cluster.prepare_replica("replica", cluster.addresses[0], "join_tokens = true\n"))
        nodes = {"names": "n[1-2]", "gpu": {"model": "H100", "count": 8, "memory_mib": 81920}, "cpus": 32, "memory_mib": 262144}
        cluster.run("fabric", "set", cluster.write("fabric.json", {"nodes": [nodes]}))
        for node in ("n1", "n2"):
            cluster.start(node, *cluster.prepare_agent(node, 8))
        cluster.start("login", "login-node", "--dir", "login", ROWEN_JOIN_TOKEN=cluster.run("join-token", "create", "--role", "login"))
        cluster.run("cluster", "wait", "--nodes", 2)
        cluster.until("the login node", Path("/run/rowen-login/socket").exists)
        follow(Researcher(home, {"PATH": f"{directory}:/usr/bin:/bin", "HOME": str(home), "USER": "ann"}), cluster)
    print("The guide works.")


if __name__ == "__main__":
    main()
