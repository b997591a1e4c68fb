#!/usr/bin/env python3
"""Tests batches with the official `openai` client, three replicas, four agents and two gateways.

    api       uses every route, and checks errors, limits, budgets, cancellation and deletion
    extremes  sends huge lines and answers, and makes the engine fail
    faults    runs a batch through preemptions, killed and frozen gateways, and a leader change
    latency   compares the latency of interactive requests with and without a batch
    sharing   divides the slots between buyers, and replaces an instance that fails or hangs
    store     unmounts the store, and checks quotas and the operator's commands

Set ROWEN to the binary. The first run installs the client, and SeaweedFS for `--store s3`.
"""

import argparse
import importlib
import os
import shutil
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
sys.path.append(str(Path(__file__).resolve().parents[2] / "dev/benches/serving"))
import install


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("check", choices=["api", "extremes", "faults", "latency", "sharing", "store"])
    parser.add_argument("--store", choices=["directory", "s3"], default="directory")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--llama", action="store_true", help="api and latency: serve a real model with llama.cpp")
    parser.add_argument("--batch-fill", default="75", help="the gateways' flag of the same name")
    options = parser.parse_args()
    with install.locked():
        scripts = install.environment("clients", install.CLIENTS)
    if Path(sys.prefix) != scripts.parent:
        os.execv(scripts / "python", [scripts / "python", "-Bu", *sys.argv])
    directory = Path(tempfile.mkdtemp(prefix="rowen-batches-"))
    print(f"If the check fails, the logs stay in {directory}.")
    with importlib.import_module("shop").opened(directory, options) as shop:
        importlib.import_module(f"check_{options.check}").check(shop, options)
    shutil.rmtree(directory)
    print("passed")


if __name__ == "__main__":
    main()
