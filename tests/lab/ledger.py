#!/usr/bin/env python3
"""Compares `rowen report --since` with a record of its own, on three replicas with TLS and default timers.

The cluster has jobs, an idle notebook, a filler that serves a team, a lease, a node that dies, and a new leader.
Usage: ROWEN=path/to/rowen tests/lab/ledger.py [--minutes N]
"""

import argparse
import csv
import json
import os
import ssl
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request
from collections import Counter
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from dev.testbed import ACCEPTED, ROWEN, Cluster, check, free_address

NODES, GPUS, INSTANCES = ("n1", "n2", "n3", "n4"), 4, 4
ALL_GPUS = len(NODES) * GPUS
CLASSES = {
    "active": ["active"],
    "wasted": ["wasted"],
    "unmeasured": ["unmeasured"],
    "fillers": ["filler_ready", "filler_changing"],
    "sold": ["leased", "hourly"],
    "idle": ["held", "free"],
    "down": ["down"],
}
# A task notes when its shell starts and ends.
TASK = """note() { echo "$(date +%s.%N) $1 $2" >>journal; }
note $1 $2
trap 'kill $child; wait $child; note $1 -$2; exit 0' TERM
(shift 2; exec "$@") & child=$!
wait $child; note $1 -$2"""


def note(cluster, kind, gpus):
    with (cluster.directory / "journal").open("a") as journal:
        print(time.time(), kind, gpus, file=journal)


def recorded(cluster, start, end):
    """Returns the GPU-seconds of each class, from the times that the tasks and this script have noted."""
    seconds = Counter()
    for at, kind, gpus in map(str.split, (cluster.directory / "journal").read_text().splitlines()):
        seconds[kind] += int(gpus) * (end - min(max(float(at), start), end))
    seconds["idle"] = ALL_GPUS * (end - start) - sum(seconds.values())
    return seconds


def start(cluster):
    for number, address in enumerate(cluster.addresses):
        cluster.start(f"r{number}", *cluster.prepare_replica(f"r{number}", address))
        cluster.run("cluster", "wait", "--voters", number + 1)
    gpu = {"model": "H100", "count": GPUS, "memory_mib": 81920}
    nodes = {"names": f"n[1-{len(NODES)}]", "rack": "r", "leafs": f"leaf[1-{GPUS}]", "gpu": gpu, "cpus": 32, "memory_mib": 262144}
    cluster.run("fabric", "set", cluster.write("fabric.json", {"leafs": [{"names": nodes["leafs"]}], "nodes": [nodes]}))
    for node in NODES:
        cluster.start(node, *cluster.prepare_agent(node, GPUS), "--allow-root-buyers")
    cluster.run("cluster", "wait", "--nodes", len(NODES))
    address = free_address()
    tls = cluster.certificate("gateway", "g")
    cluster.start("gateway", "gateway", "--listen", address, "--data-dir", "gateway", "--tls", tls)
    return f"http://{address}"


def ask(url, key, counts, stop):
    """Sends requests until `stop` is set, and adds up the tokens of the answers."""
    body = json.dumps({"model": "own", "messages": [{"role": "user", "content": "Hello"}], "max_tokens": 20}).encode()
    headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}
    while not stop.wait(0.5):
        try:
            with urllib.request.urlopen(urllib.request.Request(f"{url}/v1/chat/completions", body, headers)) as answer:
                usage = json.load(answer)["usage"]
            counts.update(requests=1, input=usage["prompt_tokens"], output=usage["completion_tokens"])
        except urllib.error.URLError:
            counts["refused"] += 1


def play(cluster, seconds):
    def at(share):
        time.sleep(max(0, began + share * seconds - time.time()))

    def submit(kind, gpus, share, *flags):
        return cluster.run("submit", "--parsable", "--gpus", gpus, *flags, "--", *task, kind, gpus, "sleep", int(share * seconds))

    task = ["sh", cluster.write("task.sh", TASK)]
    began = time.time()
    filler = {
        "name": "own",
        "serve": {"model": "own", "engine": "vllm", "teams": ["*"]},
        "resources": {"gpus": 1},
        "instances": {"min": 0, "max": INSTANCES},
        "value_per_gpu_hour": 1,
        "command": [*task, "fillers", "1", ROWEN, "sim", "engine"],
    }
    # The notebook has a node of its own, whose GPUs are idle while it runs.
    notebook = cluster.json("job", "show", submit("wasted", GPUS, 0.45))
    node = cluster.until("the notebook starts", lambda: cluster.json("job", "show", notebook["id"])["nodes"])[0]
    loads = cluster.directory / node / "gpu-loads"
    loads.write_text("".join(f"{gpu} 0\n" for gpu in range(GPUS)))
    cluster.run("filler", "deploy", cluster.write("own.json", filler))
    at(0.1)
    for _ in NODES[1:]:
        submit("active", GPUS, 0.2)
    at(0.2)
    leader = next(one["addr"] for one in cluster.json("cluster", "status")["replicas"] if one["role"] == "leader")
    name = f"r{cluster.addresses.index(leader)}"
    cluster.kill(name)
    at(0.3)
    cluster.start(name)
    at(0.4)
    quote = cluster.json("quote", "--gpus", GPUS, "--for", "1h", "--kind", "on-demand")["quote"]
    lease = cluster.json("lease", "buy", quote["body"]["quote"], "--tenant", "acme")["id"]
    cluster.until("the lease starts", lambda: cluster.json("lease", "show", lease)["state"] == "active", 120, 0.2)
    note(cluster, "sold", GPUS)
    at(0.5)
    loads.unlink()
    at(0.6)
    cluster.run("lease", "end", lease, "--yes")
    note(cluster, "sold", -GPUS)
    at(0.65)
    nodes = cluster.json("node", "list")["nodes"]
    victim = next(one["name"] for one in nodes if all(gpu["state"] == "idle" for gpu in one["gpus"]))
    cluster.kill(victim)
    note(cluster, "down", GPUS)
    at(0.7)
    submit("active", 2, 0.15)
    at(1)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=20)
    seconds = parser.parse_args().minutes * 60
    directory = Path(tempfile.mkdtemp(prefix="rowen-ledger-"))
    print(f"The logs are in {directory}.", flush=True)
    with Cluster(directory, [free_address() for _ in range(3)], tls=True) as cluster:
        cluster.good = ACCEPTED
        url = start(cluster)
        cluster.run("team", "set", "nlp", "--members", "ann")
        cluster.run("price", "set", "H100", "--kind", "on-demand", "--per-gpu-hour", 3)
        cluster.run("buyer", "set", "acme", "--credit", 1000)
        trust = directory / "trust"
        trust.mkdir()
        os.link(directory / "tls/ca.crt", trust / "ca.crt")
        token = cluster.run("token", "create", "ann", "--role", "submitter", "--user", "ann")
        key = cluster.run("key", "create", "app", env=cluster.env | {"ROWEN_TLS": str(trust), "ROWEN_TOKEN": token})
        counts, stop = Counter(), threading.Event()
        client = threading.Thread(target=ask, args=(url, key, counts, stop), daemon=True)
        words = ("report", "--since", "2d")
        first, began = cluster.json(*words), time.time()
        client.start()
        play(cluster, seconds)
        stop.set()
        client.join()
        time.sleep(3)
        last, ended = cluster.json(*words), time.time()
        print(cluster.run(*words, "--by", "user"))

        def grown(field):
            return last["total"][field] - first["total"][field]

        elapsed_ms = last["recorded_until_unix_ms"] - first["recorded_until_unix_ms"]
        check(abs(elapsed_ms / 1000 - (ended - began)) < 3, f"the report covers {elapsed_ms} ms")
        reported = {kind: sum(grown(f"{part}_gpu_ms") for part in parts) for kind, parts in CLASSES.items()}
        check(sum(reported.values()) == ALL_GPUS * elapsed_ms, f"{reported} is not {ALL_GPUS} GPUs for {elapsed_ms} ms")
        own = recorded(cluster, began, ended)
        errors = {kind: abs(gpu_ms / 1000 - own[kind]) / (ALL_GPUS * (ended - began)) for kind, gpu_ms in reported.items()}
        for kind, error in errors.items():
            print(f"{kind:10} reported {reported[kind] / 1000:8.1f} GPU-s, recorded {own[kind]:8.1f}, error {error:.2%}")
        check(max(errors.values()) <= 0.01, "a class differs by more than 1% of the total")
        tokens = [grown("requests"), grown("input_tokens") + grown("cached_tokens"), grown("output_tokens")]
        check(0 not in tokens and tokens == [counts[name] for name in ("requests", "input", "output")], f"{tokens}, {counts}")

        rows = csv.DictReader(cluster.run(*words, "-o", "csv").splitlines())
        request = urllib.request.Request(f"https://{cluster.addresses[0]}/v1/ledger?since=2d", headers={"Authorization": f"Bearer {token}"})
        context = ssl.create_default_context(cafile=trust / "ca.crt")
        context.check_hostname = False
        with urllib.request.urlopen(request, context=context) as answer:
            of_rest = json.load(answer)["total"]["wasted_gpu_ms"]
        of_csv = sum(int(row["wasted_gpu_ms"] or 0) for row in rows)
        check(of_csv == of_rest == last["total"]["wasted_gpu_ms"], f"CSV has {of_csv}, and REST has {of_rest}")
        cluster.run("filler", "remove", "own", "--yes")
        print(f"The tokens of {counts['requests']} requests agree.")


if __name__ == "__main__":
    main()
