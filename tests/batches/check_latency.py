"""Sends the same interactive requests to both gateways: alone, beside a batch, and beside ordinary bulk requests.

The last case is a control, which shows that the measurement detects requests that do not yield.
"""

import random
import shlex
import statistics
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from shop import GATEWAYS, chat, submit

SECONDS = 60
SHORT, LONG = (chat("Write a long story.", tokens, temperature=0) for tokens in (10, 60))


def check(shop, options):
    slots, rate = (4, 0.4) if options.llama else (32, 15)
    if options.llama:
        shop.sell_llama(slots)
    else:
        engine = shlex.join([sys.executable, str(Path(__file__).with_name("slot_engine.py")), str(slots)])
        shop.sell(f"exec {engine}", 1, concurrency=slots)
    clients, (bulk, _) = shop.buyer("app"), shop.buyer("bulk")
    shop.cluster.until("the model is ready", shop.ready)
    for client in clients:
        client.chat.completions.create(**SHORT)
    alone = measure("alone", clients, rate, options.seed, SECONDS)

    batch = submit(bulk, [LONG] * 50_000)
    # Gateways keep slots empty for up to 20 s after a request. The measurement starts with all slots taken.
    time.sleep(22)
    before = bulk.batches.retrieve(batch.id).request_counts.completed
    beside = measure("beside a batch", clients, rate, options.seed, SECONDS)
    lines = bulk.batches.cancel(batch.id).request_counts.completed - before
    yielded = sum(shop.metric(name, "batch_restarts_total") for name in GATEWAYS)
    print(f"p99 changed by {beside / alone - 1:+.1%}, while {lines} lines finished and {yielded} yielded")
    shop.finish(bulk, batch)
    assert beside <= 1.1 * alone and yielded > 0 and (lines > 0 or options.batch_fill == "0")

    stop = threading.Event()

    def flood():
        while not stop.is_set():
            bulk.chat.completions.create(**LONG)

    for _ in range(slots):
        threading.Thread(target=flood, daemon=True).start()
    control = measure("beside ordinary requests", clients, rate, options.seed, SECONDS // 4)
    stop.set()
    for thread in set(threading.enumerate()) - {threading.current_thread()}:
        thread.join()
    assert control > 1.1 * alone


def measure(name, clients, rate, seed, seconds):
    """Returns the 99th percentile of the latency of requests that arrive at random times."""

    def ask(client):
        started = time.monotonic()
        client.chat.completions.create(**SHORT)
        return 1000 * (time.monotonic() - started)

    rng, futures = random.Random(seed), []
    with ThreadPoolExecutor(128) as pool:
        for _ in range(int(rate * seconds)):
            time.sleep(rng.expovariate(rate))
            futures.append(pool.submit(ask, rng.choice(clients)))
    times = [future.result() for future in futures]
    cuts = statistics.quantiles(times, n=100, method="inclusive")
    print(f"{name}: p50 {cuts[49]:.0f} ms, p99 {cuts[98]:.0f} ms, max {max(times):.0f} ms ({len(times)} requests)")
    return cuts[98]
