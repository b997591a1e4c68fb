"""Records every change of the filler's endpoints."""

import itertools
import json
import socket
import ssl
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException
from typing import Any
from urllib.parse import urlencode

from cluster import Cluster
from record import Endpoint, Record
from settings import FILLER


def poll(address: str, tls: ssl.SSLContext, version: str) -> Any:
    host, port = address.split(":")
    with closing(HTTPConnection(address)) as connection:
        connection.sock = tls.wrap_socket(
            socket.create_connection((host, int(port)), 5), server_hostname="replica.rowen"
        )
        connection.request("GET", f"/v1/fillers/{FILLER}/endpoints?{urlencode({'version': version, 'wait_ms': 2000})}")
        response = connection.getresponse()
        if response.status != 200:
            raise HTTPException(response.status)
        return json.load(response)


def names(endpoints: list[dict[str, object]]) -> str:
    return ", ".join(f"{endpoint['instance']} on {endpoint['node']}" for endpoint in endpoints) or "none"


def watch(cluster: Cluster, record: Record, stop: threading.Event) -> None:
    tls = ssl.create_default_context(cafile=cluster.directory / "tls/ca.crt")
    replicas = itertools.cycle(cluster.replicas.values())
    address, version = next(replicas), ""
    while not stop.is_set():
        try:
            found = poll(address, tls, version)
        except (OSError, HTTPException):
            address = next(replicas)
            stop.wait(0.1)
            continue
        if found["version"] != version:
            version = found["version"]
            ready = sorted(Endpoint(e["instance"], e["node"], e["host"], e["port"]) for e in found["ready"])
            record.endpoints.append((record.now(), ready))
            record.note(f"ready: {names(found['ready'])}; leaving: {names(found['leaving'])}")


@contextmanager
def watching(cluster: Cluster, record: Record) -> Iterator[None]:
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        watcher = pool.submit(watch, cluster, record, stop)
        try:
            yield
        finally:
            stop.set()
            watcher.result()
