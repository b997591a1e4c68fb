"""Unmounts the store under running gateways, and uses the operator's controls for files."""

import shlex
import sys
from pathlib import Path

import openai
from shop import chat, jsonl, submit


def check(shop, _options):
    engine = [sys.executable, Path(__file__).with_name("slot_engine.py"), 4]
    shop.sell(f"exec {shlex.join(map(str, engine))}", 1, concurrency=4)
    for step in (unmount, quota, turn_off, paging):
        step(shop)
        print(f"ok: {step.__name__}")


def upload(client, prompt="hi"):
    return client.files.create(file=("requests.jsonl", jsonl([chat(prompt, 1)])), purpose="batch")


def status_of(call):
    try:
        call()
    except openai.APIStatusError as error:
        return error.status_code
    return 200


def unmount(shop):
    (client, _), (user, _) = shop.buyer("acme"), shop.buyer("user")
    batch = submit(client, [chat("hi", 10)] * 80)
    shop.cluster.until("the batch runs", lambda: client.batches.retrieve(batch.id).request_counts.completed)
    away = shop.data.rename(shop.data.with_name("away"))
    shop.data.mkdir()
    shop.cluster.until("the store is reported", lambda: shop.problem("runs no batches"))
    assert status_of(lambda: upload(client)) == status_of(lambda: client.files.content(batch.input_file_id)) == 503
    assert user.chat.completions.create(**chat("hi", 3)).usage.completion_tokens == 3
    shop.data.rename(shop.data.with_name("mount-point"))
    away.rename(shop.data)
    _, answers, errors = shop.finish(client, batch)
    assert not errors and not shop.problem("runs no batches")
    shop.check_invoice("acme", answers)


def quota(shop):
    (client, _), large = shop.buyer("hoarder"), "x" * 600_000
    shop.rowen("buyer", "set", "hoarder", "--storage", "1MiB")
    first = upload(client, large)
    assert status_of(lambda: upload(client, large)) == 400
    [listed] = shop.cluster.json("model", "batch", "files", "--tenant", "hoarder")["files"]
    assert (listed["id"], listed["bytes"]) == (first.id, first.bytes) and "secret" not in listed
    shop.rowen("model", "batch", "delete-file", first.id)
    assert status_of(lambda: client.files.content(first.id)) == 404 and upload(client, large)


def turn_off(shop):
    client, _ = shop.buyer("paused")
    batch = submit(client, [chat("hi", 10)] * 60, metadata={"note": "語" * 512})
    shop.rowen("buyer", "set", "paused", "--batches", "off")
    assert shop.wait_reason(client, batch) == "batches_disabled"
    shop.cluster.until("no batch runs", lambda: not any(shop.metric(it, "running_batches") for it in shop.addresses))
    shop.cluster.until("uploads are refused", lambda: status_of(lambda: upload(client)) == 403)
    shop.rowen("buyer", "set", "paused", "--batches", "on")
    shop.check_invoice("paused", shop.finish(client, batch)[1])


def paging(shop):
    for order in ("asc", "desc"):
        (client, _), listed = shop.buyer(order), []
        made = [upload(client).id for _ in range(6)]
        for file in client.files.list(limit=2, order=order):
            listed.append(file.id)
            if len(listed) % 2 == 0:
                client.files.delete(file.id)
        assert listed == (made if order == "asc" else made[::-1])
