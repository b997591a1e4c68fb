#!/usr/bin/env python3
"""Serves a model with vLLM on two nodes, and preempts and loses each node in the middle of a stream.

Each node has half of every feed-forward layer. Every answer must equal the uninterrupted one, and the invoice must match
the tokens that the client received. Set ROWEN to the path of the binary.
"""

import json
import os
import shutil
import signal
import sys
import tempfile
import urllib.request
from contextlib import suppress
from pathlib import Path

import environment
from cluster import running
from market import accepts, tokens_by_key

from dev.testbed import Failure

MODEL, TOKENS, GRACE_S = "sharded", 60, 10
COMMAND = (
    'if [ "$ROWEN_RANK" != 0 ]; then set -- --headless; fi\n'
    + environment.vllm_command("$ROWEN_PORT")
    + " --worker-cls sharded_worker.Worker"
    + """ --hf-overrides '{"num_attention_heads": 18}' --tensor-parallel-size 2 --nnodes "$ROWEN_WORKERS" """
    + '--node-rank "$ROWEN_RANK" --master-addr "$MASTER_ADDR" --master-port "$MASTER_PORT" "$@"'
)
SPEC = {
    "name": MODEL,
    "serve": {"model": MODEL, "engine": "vllm"},
    "workers": 2,
    "resources": {"gpus": 2},
    "instances": {"min": 0, "max": 1},
    "notice": f"{GRACE_S}s",
    "withdraw": "0s",
    "settle": "0s",
    "sigterm": "main",
    # Without SPT_NOENV, the process titles of vLLM overwrite the environment by which its processes are found.
    "env": {"GLOO_SOCKET_IFNAME": "lo", "SPT_NOENV": "1"},
    "command": COMMAND,
}


def ready_instances(cluster):
    return [one for one in cluster.json("filler", "show", MODEL)["instances"] if one["state"] == "ready"]


def busy_nodes(cluster):
    """Returns the nodes of the instance that is generating."""
    for instance in ready_instances(cluster):
        with urllib.request.urlopen(f"http://{instance['address']}/metrics", timeout=30) as response:
            if any(line.startswith(b"vllm:num_requests_running{") and float(line.split()[-1]) for line in response):
                return instance["worker_nodes"]
    raise Failure("the answer ended before the fault")


def stream(cluster, key, fault):
    """Returns an answer, and calls `fault` after its third token."""
    body = {"model": MODEL, "prompt": "1, 2, 3, 4,", "max_tokens": TOKENS, "temperature": 0, "stream": True}
    headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}
    request = urllib.request.Request(f"{cluster.url}/v1/completions", json.dumps(body).encode(), headers)
    parts = []
    with urllib.request.urlopen(request, timeout=120) as response:
        for event in (json.loads(line[6:]) for line in response if line.startswith(b"data: {")):
            if "error" in event:
                raise Failure(f"the stream failed: {event}")
            parts += [choice["text"] for choice in event["choices"]]
            if len(parts) == 3:
                fault()
    return "".join(parts)


def signal_tasks(directory, number):
    for entry in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if f"ROWEN_TASK_DIR={directory}/".encode() in (entry / "environ").read_bytes():
                os.kill(int(entry.name), number)


def preempt(cluster, node):
    """Starts the fault, and returns the function that ends it."""
    spec = {"name": "train", "resources": {"gpus": 1}, "nodes": {"only": [node]}, "command": ["true"]}
    job = cluster.run("submit", "--parsable", cluster.write("job.yaml", spec))

    def check():
        cluster.until("the job has run", lambda: cluster.json("job", "show", job)["state"] == "completed")

    return check


def lose(cluster, node):
    """Freezes the node's processes, so that their connections stay open, as after a power failure."""
    cluster.kill(node)
    for shim in cluster.tasks_of(node):
        shim.signal(signal.SIGSTOP)
    signal_tasks(cluster.directory / node, signal.SIGSTOP)

    def restart():
        for shim in cluster.tasks_of(node):
            shim.signal(signal.SIGCONT)
        cluster.start(node)

    return restart


def check(cluster):
    cluster.run("filler", "deploy", cluster.write("filler.yaml", SPEC))
    cluster.run("model", "price", MODEL, "--input", "1", "--output", "2")
    cluster.run("buyer", "set", "acme", "--credit", "100")
    key = cluster.run("key", "create", "key", "--tenant", "acme")
    is_served = lambda: len(ready_instances(cluster)) == 2 and accepts(cluster.url, key)
    cluster.until("an instance is ready", lambda: ready_instances(cluster), pause_s=3)
    cluster.run("filler", "scale", MODEL, "2")
    expected = stream(cluster, key, lambda: None)
    if not expected.startswith(" 5, 6, 7"):
        raise Failure(f"the model cannot count: {expected!r}")
    for count, (fault, rank) in enumerate([(preempt, 0), (preempt, 1), (lose, 0), (lose, 1)], 1):
        cluster.until("two instances are ready", is_served, pause_s=3)
        ends = []
        answer = stream(cluster, key, lambda: ends.append(fault(cluster, busy_nodes(cluster)[rank])))  # noqa: B023
        ends[0]()
        if answer != expected or cluster.counter("rowen_gateway_continuations_total") != count:
            raise Failure(f"{fault.__name__} worker {rank}: the answer was not continued exactly: {answer!r}")
        print(f"ok: {fault.__name__} worker {rank}", flush=True)
    billed = lambda: tokens_by_key(cluster.json("invoice", "--tenant", "acme")["rows"])["key"]["output"]
    cluster.until(f"{5 * TOKENS} output tokens are billed", lambda: billed() == 5 * TOKENS)


if __name__ == "__main__":
    environment.prepare()
    directory = Path(tempfile.mkdtemp(prefix="rowen-nodes-"))
    try:
        with running(directory) as started:
            check(started)
    except Failure as failure:
        sys.exit(f"FAILED: {failure}\nThe logs are in {directory}.")
    finally:
        signal_tasks(directory, signal.SIGKILL)
    shutil.rmtree(directory)
