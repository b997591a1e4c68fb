"""Compares receipts with the responses and the invoice, through disconnects, preemptions, batches and a price change."""

import csv
import http.client
import io
import json
import random
import time
from argparse import Namespace
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import openai
from settings import NODE_GPUS, NODES
from shop import CHAT, GATEWAYS, MODEL, SIMULATION, Shop, chat, submit

REQUESTS, LINES, CLIENTS = 10_000, 1_000, 48
SECRET = "a confidential question"
TYPES = ("input", "cached", "output")
Row = dict[str, str]


@dataclass
class Result:
    """What a client knows about a request that was accepted."""

    id: str
    cost: Decimal | None = None


def check(shop: Shop, options: Namespace) -> None:
    shop.sell(f"{SIMULATION} --token-interval-ms 2", NODES, concurrency=16)
    set_price(shop, "0.137")
    clients = shop.buyer("acme")
    shop.cluster.until("the instances run", lambda: shop.ready() == NODES)
    batch = submit(clients[0], [chat(f"{SECRET} {line}", 5) for line in range(LINES)])
    results = run_load(shop, clients, options.seed)
    _, answers, errors = shop.finish(clients[1], batch)
    assert not errors, errors[:3]
    for response in (answer["response"] for answer in answers):
        results.append(Result(response["request_id"], Decimal(str(response["body"]["usage"]["cost"]))))
    check_sum(shop, clients, results)
    check_kill(shop, clients)
    files = (path for path in shop.data.rglob("*") if path.is_file())
    assert not any(SECRET.encode() in path.read_bytes() for path in files)


def set_price(shop: Shop, dollars: str) -> None:
    shop.rowen("model", "price", MODEL, "--input", dollars, "--cached", "0.0133", "--output", "0.777")


def run_load(shop: Shop, clients: list[openai.OpenAI], seed: int) -> list[Result]:
    with ThreadPoolExecutor(CLIENTS) as pool:
        futures = [pool.submit(send, clients, random.Random(f"{seed} {at}")) for at in range(REQUESTS)]
        for step in range(1, 8):
            futures[step * REQUESTS // 10].result()
            if step == 3:
                set_price(shop, "0.291")
            elif step == 5:
                shop.restart(GATEWAYS[0])
            else:
                shop.rowen("submit", "--wait", "-n", str(NODES - 1), "-g", str(NODE_GPUS), "--", "true")
        return [future.result() for future in futures]


def request(rng: random.Random) -> tuple[str, dict[str, Any]]:
    # The prompts repeat, so that some are cached. A few answers outlast the grace period of a preemption.
    prompt, tokens = f"{SECRET} {rng.randrange(50)} " * rng.randint(1, 12), rng.randint(1, 12)
    body: dict[str, Any] = {"model": MODEL, "stream": rng.random() < 0.6}
    if rng.random() < 0.03:
        tokens, body["sim"] = 30, {"token_interval_ms": 100}
    if rng.random() < 0.1:
        body["service_tier"] = "flex"
    totals = {"stream_options": {"include_usage": True}}
    return rng.choice(
        [
            (CHAT, body | chat(prompt, tokens) | totals),
            ("/v1/completions", body | {"prompt": prompt, "max_tokens": tokens} | totals),
            ("/v1/responses", body | {"input": prompt, "max_output_tokens": tokens}),
            ("/v1/messages", body | chat(prompt, tokens)),
            ("/v1/embeddings", {"model": MODEL, "input": prompt}),
        ]
    )


@contextmanager
def call(client: openai.OpenAI, path: str, body: object = None) -> Iterator[http.client.HTTPResponse]:
    with closing(http.client.HTTPConnection(client.base_url.host, client.base_url.port, timeout=120)) as connection:
        method, text = ("POST", json.dumps(body)) if body else ("GET", None)
        connection.request(method, path, text, {"x-api-key": client.api_key})
        with connection.getresponse() as response:
            yield response


def send(clients: list[openai.OpenAI], rng: random.Random) -> Result:
    """Repeats a request until a gateway accepts it."""
    path, body = request(rng)
    lines = rng.randint(0, 8) if body.get("stream") and rng.random() < 0.25 else None
    for _ in range(1_000):
        try:
            with call(rng.choice(clients), path, body) as response:
                if response.status == 200:
                    return read(response, lines)
                assert response.status in (429, 503, 529), response.read()
        except ConnectionError:
            pass  # The gateway is restarting.
        time.sleep(0.1)
    raise TimeoutError(f"no gateway accepts {body}")


def read(response: http.client.HTTPResponse, lines: int | None) -> Result:
    """Reads the response, or only this many lines of it."""
    result = Result(response.headers["x-request-id"])
    for _, line in zip(range(10**6 if lines is None else lines), response):
        if b'"cost"' in line:
            event = json.loads(line.removeprefix(b"data: "), parse_float=Decimal)
            result.cost = Decimal(event.get("response", event)["usage"]["cost"])
    return result


def export(client: openai.OpenAI) -> list[Row]:
    with call(client, f"/v1/receipts/export?month={time.strftime('%Y-%m', time.gmtime())}") as response:
        assert response.status == 200, response.read()
        return list(csv.DictReader(io.StringIO(response.read().decode(), newline="")))


def settled(shop: Shop, client: openai.OpenAI) -> tuple[list[Row], Any]:
    """Returns the export and the invoice, once neither changes."""
    latest = None
    while True:
        time.sleep(3)
        rows, invoice = export(client), shop.cluster.json("invoice", "--tenant", "acme")
        state, latest = latest, (rows, [row["tokens"] for row in invoice["rows"]])
        if state == latest:
            assert sum(Decimal(row["cost"]) for row in rows) == Decimal(invoice["total_micros"]) / 10**6
            return rows, invoice


def check_sum(shop: Shop, clients: list[openai.OpenAI], results: list[Result]) -> None:
    (*rows, rounding), invoice = settled(shop, clients[1])
    assert rounding["outcome"] == "rounding"
    outcomes = Counter(row["outcome"] for row in rows)
    assert "difference" not in outcomes, [row for row in rows if not row["id"]]
    receipted: Counter[tuple[str, str, int]] = Counter()
    for row in rows:
        for kind in TYPES:
            receipted[row["tier"], kind, int(Decimal(row[f"{kind}_price"]) * 10**6)] += int(row[f"{kind}_tokens"])
    charges = (row["tokens"] for row in invoice["rows"])
    assert +receipted == {(it["tier"], it["token_type"], it["million_micros"]): it["count"] for it in charges}
    by_id = {row["id"]: row for row in rows}
    assert (
        len(by_id) == len(rows) == shop.cluster.json("key", "list", "--tenant", "acme")["keys"][0]["used"]["requests"]
    )
    priced = [result for result in results if result.cost is not None]
    for result in priced:
        assert Decimal(by_id[result.id]["cost"]) == result.cost, (result, by_id[result.id])
    for result in priced[:: len(priced) // 20]:
        with call(clients[0], f"/v1/receipts/{result.id}") as response:
            assert {name: str(value).lower() for name, value in json.load(response).items()} == {
                name: value.lower() for name, value in by_id[result.id].items()
            }
    moved = sum(shop.metric(gateway, "continuations_total") for gateway in GATEWAYS)
    tiers, preemptions = Counter(row["tier"] for row in rows), shop.cluster.json("status")["evictions"]
    print(
        f"{len(rows)} receipts equal the {len(invoice['rows'])} rows of an invoice for ${invoice['total_micros'] / 1e6}"
    )
    print(f"{dict(outcomes)}, {dict(tiers)}, {preemptions} preemptions, at least {moved} continued streams")
    print(f"{len(priced)} responses had the cost of their receipt")
    assert outcomes["disconnected"] > 100 and tiers["batch"] == LINES and tiers["flex"] and preemptions and moved
    assert len(priced) > REQUESTS * 0.8


def check_kill(shop: Shop, clients: list[openai.OpenAI]) -> None:
    """A stream is billed every second, but has a receipt only when it ends."""
    before = settled(shop, clients[1])[1]["total_micros"]
    body = chat(SECRET, 1_000, stream=True, sim={"token_interval_ms": 100})
    with call(clients[0], CHAT, body) as response:
        for _ in range(80):
            response.readline()
        shop.cluster.kill(GATEWAYS[0])
    shop.cluster.start(GATEWAYS[0])
    rows, invoice = settled(shop, clients[1])
    differences = [row for row in rows if row["outcome"] == "difference"]
    tokens, dollars = (sum(Decimal(row[name]) for row in differences) for name in ("output_tokens", "cost"))
    print(f"after a kill, the export shows {tokens} output tokens and ${dollars} without a receipt")
    assert 0 < tokens < 100 and abs(dollars * 10**6 - (invoice["total_micros"] - before)) < len(TYPES)
