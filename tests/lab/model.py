#!/usr/bin/env python3
"""Serves a model from a directory with llama.cpp, and calls it with a member's `openai` client through a preemption.

The gateway joins with a token, and the cluster has no buyer and no price. Usage: ROWEN=path/to/rowen tests/lab/model.py
"""

import os
import shutil
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
sys.path.append(str(Path(__file__).resolve().parents[2] / "dev/benches/serving"))
import install

from dev.testbed import ACCEPTED, Cluster, check, free_address

CLIENT = """import json, os, openai
client, tokens = openai.OpenAI(max_retries=0), 0
while not os.path.exists("stop"):
    messages = [{"role": "user", "content": "Write a long story about a lighthouse."}]
    options = {"stream": True, "stream_options": {"include_usage": True}, "max_tokens": 100, "temperature": 0}
    chunks = list(client.chat.completions.create(model="tuned", messages=messages, **options))
    assert "".join(choice.delta.content or "" for chunk in chunks for choice in chunk.choices).strip()
    tokens += chunks[-1].usage.completion_tokens
    print(tokens, flush=True)
"""


def main():
    engine, python = install.install(), install.environment("clients", install.CLIENTS) / "python"
    directory = Path(tempfile.mkdtemp(prefix="rowen-lab-model-"))
    print(f"The logs are in {directory}.", flush=True)
    with Cluster(directory, tls=True) as cluster:
        cluster.good, address = ACCEPTED, free_address()
        cluster.start("replica", *cluster.prepare_replica("replica", cluster.addresses[0], "join_tokens = true\n"))
        token = cluster.until("the replica answers", lambda: cluster.run("join-token", "create", good=None))
        agent = "agent --node n1 --dir n1 --addr 127.0.0.1 --simulate-gpus 2 --no-cgroup"
        cluster.start("n1", *agent.split(), ROWEN_JOIN_TOKEN=token)
        cluster.run("cluster", "wait", "--nodes", 1)
        cluster.run("team", "set", "nlp", "--members", "ann")
        (trust := directory / "trust").mkdir()
        os.link(directory / "tls/ca.crt", trust / "ca.crt")
        token = cluster.run("token", "create", "ann", "--role", "submitter", "--user", "ann")
        ann = cluster.env | {"ROWEN_TLS": str(trust), "ROWEN_TOKEN": token}
        (directory / "tuned").mkdir()
        shutil.copy(engine.model, directory / "tuned/model.gguf")
        flags = '--alias tuned --host 127.0.0.1 --port "$ROWEN_PORT" --parallel 2 --ctx-size 2048 --threads 1'
        filler = {
            "name": "tuned",
            "serve": {"model": "tuned", "engine": "llama.cpp", "teams": ["nlp"]},
            "cache": str(directory / "tuned"),
            "resources": {"gpus": 1},
            "instances": {"min": 0, "max": 1},
            "value_per_gpu_hour": 1,
            "command": f'exec {engine.server} --model "$ROWEN_CACHE/tuned/model.gguf" {flags}',
        }

        token = cluster.run("join-token", "create", "--role", "gateway")
        cluster.start("gateway", "gateway", "--listen", address, "--data-dir", "gateway", ROWEN_JOIN_TOKEN=token)
        cluster.run("filler", "deploy", cluster.write("tuned.json", filler))
        key = cluster.run("key", "create", "laptop", env=ann)

        def answers():
            return [int(line) for line in cluster.log("client").read_text().split()]

        first = cluster.until("the model is ready", lambda: cluster.json("filler", "endpoints", "tuned")["ready"], 120)
        cluster.spawn("client", python, "-c", CLIENT, OPENAI_API_KEY=key, OPENAI_BASE_URL=f"http://{address}/v1")
        cluster.until("the first answer", answers)
        cluster.run("submit", "--wait", "--gpus", 2, "--", "sleep", 3, env=ann, timeout_s=120)
        before = len(answers())
        cluster.until("answers after the job", lambda: len(answers()) > before + 1, 180)
        check(cluster.json("filler", "endpoints", "tuned")["ready"][0]["instance"] != first[0]["instance"], "no preemption")
        cluster.write("stop", "")
        check(cluster.processes.pop("client").wait(60) == 0, "the client has failed")

        def total():
            return cluster.json("report", "--since", "2d", "--team", "nlp")["total"]

        cluster.until("the report has the client's tokens", lambda: total()["output_tokens"] == answers()[-1], 10)
        check(total()["delayed_starts"] == 1, "the job has not waited for the filler")
        check(not cluster.json("buyer", "list")["buyers"], "the cluster has a buyer")
        print(cluster.run("report", "--since", "2d", "--by", "team"))
        cluster.run("filler", "remove", "tuned", "--yes")
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
