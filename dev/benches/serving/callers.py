"""Clients that follow the ready list and stream completions. None tries a request twice."""

import json
import random
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException
from urllib.parse import urlencode

from record import Endpoint, Record, Request
from terms import FILLER

CLIENTS = 10
# A token takes about 65 ms on a core, so these numbers keep all engines together at a quarter of one.
TOKENS = 4
LONGEST_PAUSE = 20
# A client gives up when an engine has been silent for so many seconds.
SILENCE = 30
PROMPTS = ("Once", "Water", "Paris", "The")


def names(listed: list[dict[str, object]]) -> str:
    return ", ".join(f"{one['instance']} on {one['node']}" for one in listed) or "none"


def watch(addr: str, record: Record, stop: threading.Event) -> None:
    """Follows the endpoints by long polling. The last list stands while there is no answer."""
    version, trouble = "", ""
    while not stop.is_set():
        try:
            with closing(HTTPConnection(addr, timeout=5)) as connection:
                query = urlencode({"version": version, "wait_ms": 2000})
                connection.request("GET", f"/v1/fillers/{FILLER}/endpoints?{query}")
                answer = connection.getresponse()
                body = answer.read()
            if answer.status != 200:
                raise HTTPException(f"{answer.status} {body[:200]!r}")
        except (OSError, HTTPException) as error:
            if trouble != repr(error):
                trouble = repr(error)
                record.note(f"no list: {trouble}")
            stop.wait(0.1)
            continue
        found = json.loads(body)
        if found["version"] != version or trouble:
            ready = sorted(Endpoint(one["instance"], one["node"], one["host"], one["port"]) for one in found["ready"])
            record.lists.append((record.now(), ready))
            record.note(f"ready: {names(found['ready'])}; leaving: {names(found['leaving'])}")
        version, trouble = found["version"], ""


def stream(request: Request, to: Endpoint, prompt: str) -> None:
    """Reads a completion, and raises an error unless all of it arrives."""
    asked = {"prompt": prompt, "max_tokens": TOKENS, "temperature": 0, "ignore_eos": True, "stream": True}
    with closing(HTTPConnection(to.host, to.port, timeout=SILENCE)) as connection:
        connection.request("POST", "/v1/completions", json.dumps(asked), {"Content-Type": "application/json"})
        answer = connection.getresponse()
        if answer.status != 200:
            raise HTTPException(f"{answer.status} {answer.read(200)!r}")
        finish = None
        for line in answer:
            if line.strip() == b"data: [DONE]":
                break
            if line.startswith(b"data: "):
                for choice in json.loads(line.removeprefix(b"data: "))["choices"]:
                    request.pieces += bool(choice["text"])
                    finish = choice.get("finish_reason") or finish
        if finish != "length" or request.pieces == 0:
            raise HTTPException(f"the stream ends early, with the reason {finish}")


def client(draw: random.Random, record: Record, stop: threading.Event) -> None:
    while not stop.wait(draw.uniform(0, LONGEST_PAUSE)):
        sent, ready = record.now(), record.ready()
        request = Request(sent, draw.choice(ready) if ready else None)
        record.requests.append(request)
        if request.to:
            try:
                stream(request, request.to, draw.choice(PROMPTS))
            except (OSError, HTTPException, ValueError, KeyError) as error:
                request.error = repr(error)
        request.ended = record.now()


@contextmanager
def watching(addr: str, record: Record) -> Iterator[None]:
    """Keeps the record's list up to date."""
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        watcher = pool.submit(watch, addr, record, stop)
        try:
            yield
        finally:
            stop.set()
            watcher.result()


@contextmanager
def calling(seed: int, record: Record) -> Iterator[None]:
    """Runs the clients. At the end it waits for their last requests."""
    stop = threading.Event()
    with ThreadPoolExecutor(CLIENTS) as pool:
        clients = [pool.submit(client, random.Random(f"{seed} client {n}"), record, stop) for n in range(CLIENTS)]
        try:
            yield
        finally:
            stop.set()
            for one in clients:
                one.result()
