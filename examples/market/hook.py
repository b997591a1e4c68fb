#!/usr/bin/env python3
"""A `hand_over` and `hand_back` command. It runs node-script.sh on each node of a lease over SSH.

The replica's user needs a key that can log in as root, and the nodes in its known_hosts. Errors go to the replica's log.
Set ROWEN_NODE_SHELL to reach the nodes in another way. It is called with a node's address and a command.
"""

import json
import os
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

SCRIPT = Path(__file__).with_name("node-script.sh").read_text()
SHELL = shlex.split(os.environ.get("ROWEN_NODE_SHELL", "ssh -l root -o BatchMode=yes -o ConnectTimeout=10 --"))


def run(node: dict[str, str], step: str, tenant: str) -> bool:
    command = shlex.join(["sh", "-s", step, tenant])
    done = subprocess.run([*SHELL, node["addr"], command], input=SCRIPT, text=True, stdout=sys.stderr, check=False)
    if done.returncode == 0:
        # Rowen releases this node even if others fail.
        os.write(sys.stdout.fileno(), f"done {node['name']}\n".encode())
    return done.returncode == 0


def main() -> int:
    lease = json.load(sys.stdin)
    with ThreadPoolExecutor(max_workers=32) as pool:
        results = list(pool.map(lambda node: run(node, lease["step"], lease["tenant"]), lease["nodes"]))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
