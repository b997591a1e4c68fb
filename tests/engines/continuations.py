#!/usr/bin/env python3
"""Cuts streams with reasoning, tool calls and structured output, and compares them with uninterrupted answers.

The engine is real, and runs a scripted model. Half of the streams use sampling, and must equal one of the uninterrupted
answers. Set ROWEN to the path of the binary.
"""

import argparse
import json
import os
import random
import shlex
import subprocess
import sys
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import product
from pathlib import Path

import environment
from environment import install

if __name__ == "__main__" and Path(sys.prefix).resolve() != install.CACHE / "clients":
    with install.locked():
        python = install.environment("clients", install.CLIENTS) / "python"
    os.execv(python, [python, "-B", *sys.argv])

from market import main, tokens_by_key
from stream_clients import MODEL, Clients

from dev.testbed import Failure

SCRIPTED = Path(__file__).resolve().with_name("scripted")
TENANT, START_SECONDS, CLIENTS = "acme", 600, 6
ROUTES = ("chat", "responses", "messages")
KINDS = ("tools", "tools", "strict", "forced", "json", "stop", "plain")
# A request has at most six answers, so this many samples miss one with a probability below 1e-9.
MOST_SAMPLES = 200


@dataclass(frozen=True)
class Case:
    route: str
    kind: str
    temperature: int

    def send(self, clients, cuts="none"):
        options = {"extra_body": {"temperature": self.temperature}, "extra_headers": {"anthropic-test-cuts": cuts}}
        return getattr(clients, self.route)(self.kind, **options)


def vllm(directory, options):
    """Returns the command, and writes a tokenizer in which the tags replace unused special tokens."""
    environment.prepare()
    tokenizer = json.loads((environment.MODEL / "tokenizer.json").read_bytes())
    vocabulary = tokenizer["model"]["vocab"]
    for token, tag in zip(tokenizer["added_tokens"][3:], ("<think>", "</think>", "<tool_call>", "</tool_call>")):
        vocabulary[tag] = vocabulary.pop(token["content"])
        token.update(content=tag, special=False)
    (directory / "tokenizer.json").write_text(json.dumps(tokenizer))
    config = {"tokenizer_class": "PreTrainedTokenizerFast", "eos_token": "<|im_end|>"}
    (directory / "tokenizer_config.json").write_text(json.dumps(config))
    flags = ["--tokenizer", str(directory), "--chat-template", f"{SCRIPTED}/chat.jinja", "--shutdown-timeout", "0"]
    flags += ["--worker-cls", "scripted_worker.Worker", "--reasoning-parser", options.reasoning_parser]
    return f'{environment.vllm_command("0")} --uds "$ENGINE_SOCKET" {shlex.join(flags)}'


def llama_cpp(directory, _):
    """Returns the command, and writes the model."""
    with install.locked():
        server = install.llama_server()
        python = install.environment("convert", ("-r", str(install.EXAMPLE / "requirements.txt"))) / "python"
    subprocess.run([python, "-B", SCRIPTED / "scripted_gguf.py", directory / "model.gguf"], check=True)
    words = [str(server), "--model", f"{directory}/model.gguf", "--chat-template-file", f"{SCRIPTED}/chat.jinja"]
    return f'exec {shlex.join(words)} --alias {MODEL} --parallel 8 --ctx-size 8192 --threads 1 --host "$ENGINE_SOCKET"'


ENGINES = {"vllm": vllm, "llama.cpp": llama_cpp}


def serve(market, options):
    records = market.directory / "records"
    records.mkdir()
    command = shlex.join([sys.executable, f"{SCRIPTED}/cutter.py", ENGINES[options.engine](records, options)])
    # vLLM's worker slows down by itself.
    delay = "0" if options.engine == "vllm" else "0.4"
    market.run("model", "price", MODEL, "--input", "2", "--cached", "1", "--output", "5")
    market.run("buyer", "set", TENANT, "--credit", "1000")
    market.deploy(
        MODEL,
        f"exec {command}",
        8,
        serve={"model": MODEL, "engine": options.engine, "concurrency": 8},
        env={"RECORDS": str(records), "PYTHONPATH": str(SCRIPTED), "EVENT_SECONDS": delay},
        readiness={"http": "/health", "timeout": "5s", "failures": 10, "start_limit": f"{START_SECONDS}s"},
        sigterm="main",
    )
    market.until_served(MODEL, START_SECONDS)
    return records


def random_cuts(rng, name):
    """Some streams are cut twice. Two instances only allow that if the second has delivered something."""
    cuts = [rng.uniform(0.1, 0.15), rng.uniform(0.6, 1)] if rng.random() < 0.15 else [rng.random()]
    return " ".join(map(str, [name, *cuts]))


def preempt(market, records, rng, start):
    """Starts slow streams, and then a job that needs the GPU of one instance. Returns the streams."""
    market.until_served(MODEL, START_SECONDS)
    (records / "slow").touch()
    before = market.metric("continuations_total")
    streams = [start(Case(route, "tools", temperature)) for route, temperature in product(ROUTES, (0, 1))]
    time.sleep(rng.uniform(1, 8))
    job = market.run("submit", "--parsable", "--gpus", "1", "--", "sleep", "3600")
    market.until("a stream has moved", lambda: market.metric("continuations_total") > before)
    (records / "slow").unlink()
    market.until("the streams have ended", lambda: all(future.done() for *_, future in streams))
    print(f"preemption: {market.metric('continuations_total') - before} of {len(streams)} streams moved")
    market.run("cancel", job)
    return streams


def difference(case, future, clients, expected):
    """Describes the problem, unless the answer also occurs without an interruption."""
    if error := future.exception():
        return f"failed: {error!r}"
    answer = future.result()
    while answer not in expected and len(expected) < (MOST_SAMPLES if case.temperature else 1):
        expected.append(case.send(clients))
    if answer not in expected:
        nearest = max(expected, key=lambda it: len(os.path.commonprefix([it.content, answer.content])))
        return f"returned\n{answer}\ninstead of\n{nearest}"
    has_calls = "Lima" in answer.content and "<tool_call>" not in answer.content
    if "think>" in answer.content or (case.kind in ("tools", "strict", "forced") and not has_calls):
        return f"was not parsed by the engine: {answer}"
    return None


def compare(streams, clients, known):
    wrong = 0
    for case, cuts, future in sorted(streams, key=lambda stream: stream[0].temperature):
        if problem := difference(case, future, clients, known[case]):
            print(f"{case} with the cuts {cuts!r} {problem}")
            wrong += 1
    if wrong:
        raise Failure(f"{wrong} of {len(streams)} streams are wrong")


def check(market, options):
    records, rng, known = serve(market, options), random.Random(options.seed), defaultdict(list)
    keys = market.keys(TENANT, ["cut", "whole"])
    cut, whole = (Clients(market.gateways[0], key, options.engine == "vllm") for key in keys)
    cases = [Case(*values) for values in product(ROUTES, KINDS, (0, 1))]
    with ThreadPoolExecutor(CLIENTS) as pool:
        start = lambda case, cuts="none": (case, cuts, pool.submit(case.send, cut, cuts))
        streams = [start(cases[at % len(cases)], random_cuts(rng, at)) for at in range(options.streams)]
        compare(streams, whole, known)
        if len(list(records.glob("*.0.cut"))) != len(streams):
            raise Failure("some streams were not cut")
        cuts, moves = len(list(records.glob("*.cut"))), market.metric("continuations_total")
        print(f"seed {options.seed}: {len(streams)} streams, {cuts} cuts, {moves} continuations")
        for _ in range(options.preemptions):
            streams += preempt(market, records, rng, start)
            compare(streams, whole, known)
    answers, bill = [future.result() for *_, future in streams], tokens_by_key(market.invoice(TENANT))["cut"]
    used = sum(it.prompt_tokens for it in answers), sum(it.output_tokens for it in answers)
    if used != (bill["input"] + bill["cached"], bill["output"]):
        raise Failure(f"the clients used {used} tokens, but the invoice has {dict(bill)}")
    print(f"all {len(streams)} streams equal an uninterrupted answer; billed {used[0]} + {used[1]} tokens, as received")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("engine", choices=ENGINES)
    parser.add_argument("--seed", type=int, default=1, help="selects the cuts (default: 1)")
    parser.add_argument("--streams", type=int, default=300, help="the number of cut streams (default: 300)")
    parser.add_argument("--preemptions", type=int, default=5, help="the number of preemptions (default: 5)")
    parser.add_argument("--reasoning-parser", default="qwen3", help="vLLM's parser for <think> (default: qwen3)")
    main(check, parser)
