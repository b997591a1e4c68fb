#!/usr/bin/env python3
"""Checks the bills of generated requests to vLLM, with disconnects and preemptions at any byte.

The requests use every field of vLLM's and SGLang's request models. Each has its own key, and so its own rows in the
invoice. Set ROWEN to the path of the binary. The seed selects the requests and the cuts, but not the timing.
"""

import argparse
import asyncio
import json
import os
import random
import sys
import time
from collections import Counter
from pathlib import Path

import environment

if __name__ == "__main__" and Path(sys.prefix).resolve() != environment.PREFIX.resolve():
    # The model's tokenizer is installed with vLLM.
    environment.prepare()
    os.execv(environment.PYTHON, [environment.PYTHON, "-B", *sys.argv])

import fields
from cases import Generator
from market import GPUS, main, tokens_by_key
from oracle import Oracle, answers, read_record
from wire import Leave, post

from dev.testbed import Failure

MODEL, TENANT = "smollm", "acme"
CLIENTS, PREEMPTIONS = 8, 2
START_SECONDS = 600
# The streams that run during a preemption. They are sent in this order, so each instance gets one of every route.
PREEMPTED_ROUTES = [route for route in fields.MODELS for _ in range(GPUS)]
# Each of them has this many tokens before the preemption. A stream that has delivered no text would simply start again.
HEAD_TOKENS = 12
MOST_REJECTED = 0.2


def serve(market):
    """Starts the instances, and returns the directory of their records."""
    records = market.directory / "records"
    records.mkdir()
    env = {"RECORDS": str(records), "PYTHONPATH": str(Path(__file__).resolve().with_name("metering_plugin"))}
    command = environment.vllm_command("$ROWEN_PORT") + " --shutdown-timeout 0 --middleware recorder.Recorder"
    readiness = {"http": "/health", "timeout": "5s", "failures": 10, "start_limit": f"{START_SECONDS}s"}
    market.run("model", "price", MODEL, "--input", "2", "--cached", "1", "--output", "5")
    market.run("buyer", "set", TENANT, "--credit", "1000")
    market.deploy(MODEL, command, 32, env=env, readiness=readiness)
    market.until("vLLM has listed its fields", (records / "fields.json").exists, START_SECONDS)
    return records


def generate(records, options):
    """Returns the cases with cuts, and the cases of each preemption."""
    names = fields.of_engines(records / "fields.json")
    if missing := sorted({name for route in names for name in names[route] if not fields.values(route, name)}):
        raise Failure(f"add values for these fields to fields.py: {', '.join(missing)}")
    generator = Generator(random.Random(options.seed), names)
    cases = [generator.with_cut() for _ in range(options.requests - PREEMPTIONS * len(PREEMPTED_ROUTES))]
    sent = {(case.route, name) for case in cases for name in case.body}
    if unsent := [(route, name) for route in names for name in names[route] if (route, name) not in sent]:
        raise Failure(f"{len(unsent)} fields are in no request; raise --requests")
    print(f"seed {options.seed}: {sum(map(len, names.values()))} fields on {len(names)} routes")
    return cases, [[generator.for_preemption(route) for route in PREEMPTED_ROUTES] for _ in range(PREEMPTIONS)]


async def send(market, secrets, case):
    headers = [f"anthropic-test-case: {case.name}", *[f"anthropic-test-cut: {case.cut}"] * (case.cut is not None)]
    case.response = await post(market.gateways[-1], case.route, secrets[case.name], case.body, case.leave, headers)


async def send_all(market, secrets, cases):
    async def client(queue):
        for case in queue:
            await send(market, secrets, case)

    await asyncio.gather(*map(client, [iter(cases)] * CLIENTS))


async def preempt(market, secrets, cases, records):
    """Starts long streams, and then a job that needs the GPU of one instance."""
    streams = []
    for case in cases:
        streams.append(asyncio.create_task(send(market, secrets, case)))
        while not streams[-1].done() and not read_record(records / case.name):
            await asyncio.sleep(0.05)
    for case, stream in zip(cases, streams):
        while not stream.done() and sum(it.output() for it in read_record(records / case.name)) < HEAD_TOKENS:
            await asyncio.sleep(0.05)
    job = await asyncio.to_thread(market.run, "submit", "--parsable", "--gpus", "1", "--", "sleep", "3600")
    await asyncio.gather(*streams)
    return job


def describe(case, exchanges):
    """Returns what happened to a case."""
    response, attempts = case.response, answers(exchanges)
    error = response.error() or {}
    is_interrupted = "stream_interrupted" in json.dumps(error) or "instance stopped" in json.dumps(error)
    has_left = case.leave != Leave() and not response.is_whole
    return {
        "rejected": (response.status or 200) != 200 or bool(error) and not is_interrupted,
        "complete": response.is_whole and not error,
        "left before the answer": has_left and bool(attempts) and not response.objects,
        "left during the answer": has_left and bool(response.objects),
        "cut by the engine": any(it.is_cut for it in exchanges),
        "sent again": any(it.prompts == attempts[0].prompts for it in attempts[1:]),
        "continued": any(sum(it.prompts) > sum(attempts[0].prompts) for it in attempts[1:]),
        "interrupted": is_interrupted,
    }


def judge(market, cases, records):
    """Checks every bill, and that the cases have covered every outcome."""
    # The gateway may still be counting the prompts of clients that have left.
    market.until("the gateway is idle", lambda: is_idle(market, records), 120, 0)
    oracle, billed = Oracle(environment.MODEL), tokens_by_key(market.invoice(TENANT))
    outcomes, totals, wrong = Counter(), Counter(), 0
    for case in cases:
        exchanges, bill = read_record(records / case.name), billed[case.name]
        outcomes.update(describe(case, exchanges))
        attempts = answers(exchanges)
        totals["delivered"] += oracle.delivered(case, max(attempts[0].prompts) if attempts else 0)
        totals.update(billed=bill["output"], produced=sum(it.output() for it in attempts))
        if violations := list(oracle.violations(case, exchanges, bill)):
            wrong += 1
            print(f"{case.name}: billed {dict(bill)}, but {' and '.join(violations)}")
            print(f"  {case.route} {json.dumps(case.body)[:1000]}, {case.leave}, cut={case.cut}")
    print(f"{len(cases)} requests: {', '.join(f'{count} {name}' for name, count in outcomes.items())}")
    print(f"output tokens: {', '.join(f'{count} {name}' for name, count in totals.items())}")
    if wrong:
        raise Failure(f"{wrong} bills are wrong")
    if outcomes["rejected"] > MOST_REJECTED * len(cases):
        errors = Counter(str(case.response.error())[:200] for case in cases if case.response.error())
        raise Failure(f"too many requests were rejected: {errors.most_common(5)}")
    if absent := [name for name, count in outcomes.items() if count == 0]:
        raise Failure(f"no request had these outcomes: {', '.join(absent)}")


def is_idle(market, records):
    size = lambda: sum(path.stat().st_size for path in records.iterdir())
    before = size()
    time.sleep(5)
    return size() == before and market.metric("held_requests") == 0


def check(market, options):
    records = serve(market)
    cases, preemptions = generate(records, options)
    everything = [case for group in (cases, *preemptions) for case in group]
    names = [case.name for case in everything]
    secrets = dict(zip(names, market.keys(TENANT, names)))
    market.until_served(MODEL, START_SECONDS)
    asyncio.run(send_all(market, secrets, cases))
    job = None
    for streams in preemptions:
        if job:
            market.run("cancel", job)
            market.until_served(MODEL, START_SECONDS)
        market.until("the gateway is idle", lambda: is_idle(market, records), 120, 0)
        job = asyncio.run(preempt(market, secrets, streams, records))
        outcomes = [describe(case, read_record(records / case.name)) for case in streams]
        # The recorder sees a continuation through `rowen.vllm` as the original request.
        continued = sum(it["complete"] and (it["continued"] or it["sent again"]) for it in outcomes)
        interrupted = sum(it["interrupted"] for it in outcomes)
        print(f"preemption: {continued} of {len(streams)} streams continued, and {interrupted} were interrupted")
        if not continued:
            raise Failure("no stream continued after the preemption")
    judge(market, everything, records)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="selects the requests and the cuts (default: 1)")
    parser.add_argument("--requests", type=int, default=200, help="the number of requests (default: 200)")
    main(check, parser)
