"""Runs the batches of several buyers together, and then beside an instance that returns errors or hangs."""

import shlex
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import openai
from shop import MODEL, chat, submit


def check(shop, _options):
    engine = [sys.executable, Path(__file__).with_name("slot_engine.py"), 4, shop.cluster.directory]
    shop.sell(f"exec {shlex.join(map(str, engine))}", 3, concurrency=4)
    shop.cluster.until("the instances are ready", lambda: shop.ready() == 3)
    weights(shop)
    for fault in ("broken", "hung"):
        bad_instance(shop, fault)
    bad_updates(shop, f"exec {shlex.join(map(str, engine))}")


def weights(shop):
    """Neither more files nor longer lines get a buyer more tokens."""
    buyers = {"split": (1, 12, 3), "long": (1, 1, 11), "heavy": (2, 1, 3)}
    for name, (weight, files, tokens) in buyers.items():
        client, _ = shop.buyer(name)
        shop.rowen("buyer", "set", name, "--weight", str(weight))
        for _ in range(files):
            submit(client, [chat("hi", tokens)] * 5000)

    def batches():
        return shop.cluster.json("model", "batch", "list")["batches"]

    def served():
        tokens = Counter()
        for batch in batches():
            if batch["completed"]:
                tokens[batch["tenant"]] += batch["completed"] * (1 + buyers[batch["tenant"]][2])
        return tokens

    shop.cluster.until("every buyer has answers", lambda: len(served()) == 3)
    before = served()
    shop.cluster.until("enough lines have run", lambda: (served() - before).total() > 6000)
    tokens = served() - before
    print(dict(tokens))
    assert all(abs(tokens[name] / tokens.total() - weight / 4) < 0.04 for name, (weight, _, _) in buyers.items())
    for batch in batches():
        shop.rowen("model", "batch", "cancel", batch["id"])


def bad_instance(shop, fault):
    """No line or request fails, and the instance is replaced."""
    (buyer, _), users = shop.buyer(fault), shop.buyer(f"{fault}-user")
    batch = submit(buyer, [chat("hi", 10)] * 300)
    bad = shop.cluster.json("filler", "endpoints", MODEL)["ready"][0]
    marker, started = shop.cluster.directory / f"{fault}-{bad['port']}", time.monotonic()
    marker.touch()
    with ThreadPoolExecutor(4) as pool:
        sends = [user.with_options(max_retries=0).chat.completions.create for user in users] * 20
        requests = [pool.submit(send, **chat("hi", 5)) for send in sends]
        text = f"instance {bad['instance']} of filler {MODEL} on {bad['node']} failed"
        shop.cluster.until("the instance is stopped", lambda: shop.problem(text), 120)
        marker.unlink()
        shop.cluster.until("the instance is replaced", lambda: shop.ready() == 3)
        seconds = time.monotonic() - started
        assert seconds < 120 and all(request.result().usage.completion_tokens == 5 for request in requests)
    _, answers, errors = shop.finish(buyer, batch)
    assert not errors
    shop.check_invoice(fault, answers)
    print(f"the {fault} instance was replaced after {seconds:.0f} s")


def bad_updates(shop, command):
    """A revision that passes its probe but answers nothing is rolled back, during its trial and after it."""
    client, directory = shop.buyer("updates")[0].with_options(max_retries=0), shop.cluster.directory

    def filler():
        return shop.cluster.json("filler", "show", MODEL)

    def ready():
        return shop.cluster.json("filler", "endpoints", MODEL)["ready"]

    def is_rolled_back():
        with suppress(openai.InternalServerError):
            client.chat.completions.create(**chat("hi", 1))
        return filler()["rolled_back"]

    shop.sell(f"FAULT=broken {command}", 3, concurrency=4)
    shop.cluster.until("the trial has failed", lambda: filler()["rolled_back"] and shop.ready() == 3)
    assert "the new revision is serving" not in shop.rowen("filler", "story", MODEL)
    last = max(it["instance"] for it in ready())
    shop.sell(f"FAULT=none {command}", 3, concurrency=4)
    shop.cluster.until("the update is complete", lambda: [it["instance"] > last for it in ready()] == [True] * 3)
    for instance in ready():
        (directory / f"broken-{instance['port']}").touch()
    shop.cluster.until("the update is rolled back", is_rolled_back)
