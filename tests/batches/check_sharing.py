"""Runs the batches of several buyers together, and then beside an instance that returns only errors."""

import shlex
import sys
from collections import Counter
from pathlib import Path

from shop import MODEL, chat, submit


def check(shop, _options):
    engine = [sys.executable, Path(__file__).with_name("slot_engine.py"), 4, shop.cluster.directory]
    shop.sell(f"exec {shlex.join(map(str, engine))}", 3, concurrency=4)
    shop.cluster.until("the instances are ready", lambda: shop.ready() == 3)
    for step in (weights, broken_instance):
        step(shop)
        print(f"ok: {step.__name__}")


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


def broken_instance(shop):
    client, _ = shop.buyer("acme")
    port = shop.cluster.json("filler", "endpoints", MODEL)["ready"][0]["port"]
    (shop.cluster.directory / f"broken-{port}").touch()
    _, answers, errors = shop.finish(client, submit(client, [chat("hi", 10)] * 300))
    assert not errors and sum(shop.metric(gateway, "batch_restarts_total") for gateway in shop.addresses) > 0
    shop.check_invoice("acme", answers)
