"""Ten clients that continuously stream text through the gateway. A client never resends an accepted request."""

import json
import random
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.client import HTTPException

from record import Record, Request
from reference import Reference
from settings import TIMEOUT

CLIENTS = 10
# The default of the official clients.
MAX_RETRIES = 2


def read(lines: Iterable[bytes], request: Request) -> None:
    """Reads a stream, and raises an error unless it looks like one uninterrupted answer."""
    ids, roles = set(), 0
    finish_reasons: list[str] = []
    for data in (line.removeprefix(b"data: ").strip() for line in lines if line.startswith(b"data: ")):
        if data == b"[DONE]":
            break
        chunk = json.loads(data)
        if "error" in chunk:
            request.is_interrupted = True
            raise HTTPException(f"error event: {chunk['error']}")
        ids.add(chunk["id"])
        if usage := chunk.get("usage"):
            request.usage = usage["prompt_tokens"], usage["completion_tokens"]
        for choice in chunk["choices"]:
            if "messages" in request.reference.body:
                request.text += choice["delta"].get("content") or ""
                roles += "role" in choice["delta"]
            else:
                request.text += choice["text"]
            finish_reasons += filter(None, [choice["finish_reason"]])
    else:
        raise HTTPException("the stream ended without [DONE] or an error event")
    if len(ids) != 1 or roles > 1 or finish_reasons != ["length"]:
        raise HTTPException(f"the stream has the IDs {ids}, {roles} roles and the finish reasons {finish_reasons}")


def send(url: str, key: str, request: Request) -> None:
    body = request.reference.body | {"stream": True, "stream_options": {"include_usage": True}}
    headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}
    message = urllib.request.Request(url + request.reference.path, json.dumps(body).encode(), headers)
    while True:
        try:
            with urllib.request.urlopen(message, timeout=TIMEOUT) as response:
                return read(response, request)
        except urllib.error.HTTPError as rejection:
            if "Retry-After" not in rejection.headers or request.retries == MAX_RETRIES:
                raise HTTPException(f"{rejection.code} {rejection.read(300)!r}") from rejection
            request.retries += 1
            time.sleep(float(rejection.headers["Retry-After"]))


@contextmanager
def streaming(url: str, key: str, references: list[Reference], seed: int, record: Record) -> Iterator[None]:
    """Runs the clients. On exit, waits for their last requests."""
    stop = threading.Event()

    def client(number: int) -> None:
        rng = random.Random(f"{seed} client {number}")
        while not stop.wait(rng.uniform(0, 1)):
            request = Request(record.now(), rng.choice(references))
            record.requests.append(request)
            try:
                send(url, key, request)
            except (OSError, HTTPException, ValueError, KeyError) as error:
                request.error = repr(error)
            request.ended = record.now()

    with ThreadPoolExecutor(CLIENTS) as pool:
        clients = [pool.submit(client, number) for number in range(CLIENTS)]
        try:
            yield
        finally:
            stop.set()
            for future in clients:
                future.result()
