"""Uses every route of the Files and Batches APIs."""

import json
from concurrent.futures import ThreadPoolExecutor

import openai
from shop import CHAT, MODEL, SIMULATION, chat, jsonl, submit


def check(shop, options):
    if options.llama:
        shop.sell_llama(4)
    else:
        shop.sell(SIMULATION, 1, concurrency=4)
    for step in (files, endpoints, idempotency, stops, funds, export):
        step(shop)
        print(f"ok: {step.__name__}")


def refused(status, words, call, *arguments, **keywords):
    try:
        call(*arguments, **keywords)
    except openai.APIStatusError as error:
        assert error.status_code == status and words in error.message, error
    else:
        raise AssertionError(f"expected status {status}")


def files(shop):
    (east, west), (other, _) = shop.buyer("files"), shop.buyer("other")
    text = b"\xef\xbb\xbf" + jsonl([chat("hello " * 500, 1)] * 900).replace(b"\n", b"\r\n\r\n")
    hour = {"anchor": "created_at", "seconds": 3600}
    made = [east.files.create(file=("é.jsonl", text), purpose="batch", expires_after=hour) for _ in range(3)]
    file = openai.types.FileObject.model_validate(west.files.wait_for_processing(made[0].id).to_dict())
    assert (file.filename, file.bytes, file.expires_at - file.created_at) == ("é.jsonl", len(text), 3600)
    assert west.files.content(file.id).content == text
    assert list(west.files.list(limit=2, order="asc")) == made and not list(other.files.list())
    new = {"input_file_id": file.id, "endpoint": CHAT, "completion_window": "24h"}
    refused(404, "not exist", other.batches.create, **new)
    for call in (other.files.retrieve, other.files.content, other.files.delete):
        refused(404, "not exist", call, file.id)
    for key, value in {"endpoint": "/v1/embeddings", "completion_window": "1h", "metadata": {"a": "b" * 513}}.items():
        refused(400, key, east.batches.create, **new | {key: value})
    for status, words, content in [
        (400, "no requests", b""),
        (400, "line 1801", text + text),
        (400, "UTF-8", text[:99].decode().encode("utf-16")),
        (400, "50000", jsonl([{"model": MODEL}] * 50_001)),
        (400, "8 MiB", b"x" * (10 << 20)),
        (413, "200 MiB", b"x" * (201 << 20)),
    ]:
        refused(status, words, east.files.create, file=content, purpose="batch")
    refused(400, "purpose", east.files.create, file=text, purpose="fine-tune")
    assert not shop.is_store_empty() and all(west.files.delete(one.id).deleted for one in made)
    refused(404, "not exist", east.files.content, file.id)
    shop.cluster.until("the store is empty", shop.is_store_empty)


def endpoints(shop):
    (east, west), (other, _), billed = shop.buyer("acme"), shop.buyer("rival"), []
    for url, body in {
        CHAT: chat("Hello", 4),
        "/v1/completions": {"model": MODEL, "prompt": "Hello", "max_tokens": 4},
        "/v1/responses": {"model": MODEL, "input": "Hello", "max_output_tokens": 4},
        "/v1/embeddings": {"model": MODEL, "input": "Hello"},
    }.items():
        batch = submit(east, [body, body | {"stream": "yes"}, body], url, metadata={"url": url})
        assert batch.created_at <= batch.expected_completion_at < batch.created_at + 60
        batch, answers, errors = shop.finish(west, batch)
        assert (batch.status, batch.metadata) == ("completed", {"url": url})
        assert [(line["custom_id"], line["response"]["status_code"]) for line in errors] == [("1", 400)], errors
        billed += answers
    _, _, errors = shop.finish(east, submit(east, [{"model": MODEL}, chat("Hello", 4, stream=True)]))
    assert [line["response"]["status_code"] for line in errors] == [400, 400], errors
    shop.check_invoice("acme", billed)
    assert len(list(west.batches.list(limit=2))) == 5 and not list(other.batches.list())
    refused(404, "not exist", other.batches.cancel, batch.id)
    refused(404, "model", submit, east, [{"model": "unknown"}])


def idempotency(shop):
    (east, west), (other, _) = shop.buyer("careful"), shop.buyer("unrelated")
    key, lines = {"extra_headers": {"Idempotency-Key": "nightly"}}, [chat("Hello", 4)]
    file = east.files.create(file=jsonl(lines), purpose="batch")
    new = {"input_file_id": file.id, "endpoint": CHAT, "completion_window": "24h", **key}
    with ThreadPoolExecutor(6) as pool:
        ids = set(pool.map(lambda client: client.batches.create(**new).id, [east, west] * 3))
    (batch,) = east.batches.list()
    shop.check_invoice("careful", shop.finish(east, batch)[1])
    east.files.delete(file.id)
    assert ids == {batch.id} == {west.batches.create(**new).id}
    refused(400, "Idempotency-Key", east.batches.create, **new, metadata={"a": "b"})
    refused(400, "Idempotency-Key", submit, east, lines, **key)
    assert shop.finish(other, submit(other, lines, **key))[0].id != batch.id


def stops(shop):
    for tenant, status, code in [
        ("client", "cancelled", "batch_cancelled"),
        ("operator", "cancelled", "batch_cancelled"),
        ("restricted", "failed", "invalid_api_key"),
    ]:
        client, _ = shop.buyer(tenant)
        batch = submit(client, [chat("Hello", 8)] * 5000)
        client.files.delete(batch.input_file_id)
        shop.cluster.until(
            "lines finish", lambda: shop.cluster.json("model", "batch", "list")["batches"][0]["completed"]
        )
        if tenant == "client":
            assert client.batches.cancel(batch.id).cancelling_at
        elif tenant == "operator":
            shop.rowen("model", "batch", "cancel", batch.id)
        else:
            shop.rowen("key", "set", "app", "--tenant", tenant, "--model", "another")
        batch, answers, errors = shop.finish(client, batch)
        assert (batch.status, {line["error"]["code"] for line in errors}) == (status, {code})
        shop.check_invoice(tenant, answers)


def funds(shop):
    for code, (client, _) in {
        "budget_exceeded": shop.buyer("budget-exceeded", "--budget", "0.001/month"),
        "insufficient_quota": shop.buyer("insufficient-quota", credit="0.001"),
    }.items():
        body = {"model": MODEL, "prompt": "Once upon a time", "max_tokens": 16}
        tenant, batch = code.replace("_", "-"), submit(client, [body] * 25, "/v1/completions")
        assert shop.wait_reason(client, batch) == code
        assert 0 < shop.cluster.json("invoice", "--tenant", tenant)["total_micros"] <= 1000
        shop.rowen("buyer", "set", tenant, "--credit", "1")
        shop.rowen("key", "set", "app", "--tenant", tenant, "--budget", "1/month")
        _, answers, errors = shop.finish(client, batch)
        assert not errors and shop.check_invoice(tenant, answers) > 1000


def export(shop):
    client, _ = shop.buyer("leaving")
    batch, _, _ = shop.finish(client, submit(client, [chat("Hello", 4)]))
    to = shop.cluster.directory / "export"
    shop.rowen("tenant", "export", "leaving", "--to", str(to), "--batch-store", shop.store)
    assert json.loads((to / "batches.jsonl").read_text())["id"] == batch.id
    expected = {file: client.files.content(file).content for file in (batch.input_file_id, batch.output_file_id)}
    assert {path.stem: path.read_bytes() for path in to.glob("file-*")} == expected
    print(shop.rowen("model", "batch", "list", "--all"))
