"""Runs batches with huge lines and answers, and on an engine that reports failures in unusual ways."""

import json
import shlex
import sys
from pathlib import Path

from shop import chat, submit


def scripted(**script):
    return chat("hi", 1, user=json.dumps(script))


def check(shop, _options):
    engine = shlex.join([sys.executable, str(Path(__file__).with_name("slot_engine.py")), "32"])
    shop.sell(f"exec {engine}", 1, concurrency=32)
    never_ready = {"name": "absent", "command": "exec sleep 900", "serve": {"model": "absent", "engine": "vllm"}}
    shop.rowen("filler", "deploy", shop.cluster.write("absent.json", never_ready | {"instances": {"max": 1}}))
    shop.rowen("model", "price", "absent", "--input", "1", "--output", "1")
    (client, _), (hog, _) = shop.buyer("acme"), shop.buyer("hog")
    shop.cluster.kill("west")
    large = chat("x" * (7 << 20), 1)
    first = submit(hog, [large | {"model": "absent"}] * 2)
    for _ in range(10):
        last = hog.batches.create(input_file_id=first.input_file_id, endpoint=first.endpoint, completion_window="24h")
    shop.cluster.until("all batches wait", lambda: shop.metric("east", "running_batches") == 11)

    failing = [scripted(bytes=65 << 20), scripted(http_status=500, error="too long"), scripted(status="cancelled")]
    _, answers, errors = shop.finish(client, submit(client, [*failing, large, *[scripted(bytes=20 << 20)] * 8]))
    by_status = {line["response"]["status_code"]: line["response"]["body"] for line in errors}
    assert len(answers) == 9 and set(by_status) == {413, 500, 502} and by_status[500]["error"] == "too long", errors
    shop.check_invoice("acme", answers)
    assert shop.finish(hog, hog.batches.cancel(last.id))[0].status == "cancelled"

    for file in client.files.list(limit=1):
        client.files.delete(file.id)
    assert not list(client.files.list())
