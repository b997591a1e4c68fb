"""Retries requests and fails over between replicas. Contains nothing that is specific to a resource."""

from __future__ import annotations

import json
import math
import random
import re
import time
import uuid
import warnings
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from dataclasses import replace
from typing import Any, NamedTuple

from ._errors import RowenError, RowenWarning
from ._http import EVENT_STREAM, Request, Response, plain, send
from ._settings import Settings

# `log_unreadable` is temporary after a leader change, until the node's agent has reconnected.
TEMPORARY_CODES = {"unreachable", "unavailable", "deadline_exceeded", "log_unreadable"}
TEMPORARY_STATUSES = {408, 502, 503, 504}

Reader = Callable[[Response], Any]


def is_temporary(error: RowenError) -> bool:
    return error.code in TEMPORARY_CODES or error.status in TEMPORARY_STATUSES


class Body(NamedTuple):
    data: bytes
    content_type: str

    @staticmethod
    def of(fields: Mapping[str, object]) -> Body:
        return Body(json.dumps(fields, default=plain).encode(), "application/json")


class Transport:
    """Sends requests to the replica that last worked. Threads can share it, because connections are never reused."""

    def __init__(self, settings: Settings, timeout_s: float, retry_for_s: float) -> None:
        self.settings, self.timeout_s, self.retry_for_s = settings, timeout_s, retry_for_s
        self.preferred = 0

    def get(self, path: str, query: Mapping[str, object] | None = None, deadline: float = math.inf) -> Any:
        return Retries(self, deadline).call(Request("GET", path, query or {}))

    def pages(self, path: str, field: str, query: Mapping[str, object]) -> list[Any]:
        """Returns the items of all pages, or those of one page if the query has a `limit`.

        The items are in `field`. If that is empty, each page is a list.
        """
        items, cursor = [], query.get("cursor")
        while True:
            request = Request("GET", path, {"limit": 1000, **query, "cursor": cursor})
            page, cursor = Retries(self).call(request, Response.page)
            items += page[field] if field else page
            if not cursor or "limit" in query:
                return items

    def file(self, path: str, query: Mapping[str, object]) -> bytes:
        return bytes(Retries(self).call(Request("GET", path, query), Response.content))

    def stream(self, path: str, query: Mapping[str, object]) -> Iterator[Any]:
        """Retries only until the first value, because a new request would repeat the values."""
        retries, has_started = Retries(self), False
        while True:
            try:
                for value in retries.stream(Request("GET", path, query), math.inf):
                    has_started = True
                    yield value
                return
            except RowenError as error:
                if has_started:
                    raise
                retries.failed(error)

    def write(
        self,
        method: str,
        path: str,
        body: Body,
        key: str | None,
        query: Mapping[str, object] | None = None,
        read: Reader = Response.json,
    ) -> Any:
        """Sends every retry with the same idempotency key, so that the cluster applies the write only once."""
        key = str(uuid.uuid4()) if key is None else key
        if not re.fullmatch(r"[!-~]{1,255}", key):
            raise RowenError("invalid_argument", "idempotency_key: must be 1 to 255 ASCII characters without spaces")
        headers = {"Content-Type": body.content_type, "Idempotency-Key": key}
        try:
            return Retries(self).call(Request(method, path, query or {}, body.data, headers), read)
        except RowenError as error:
            error.idempotency_key = key
            raise


class Retries:
    """The tries of one operation. No try continues past `deadline`, which is a time of `time.monotonic`."""

    def __init__(self, transport: Transport, deadline: float = math.inf) -> None:
        self._transport, self._deadline = transport, deadline
        self._replica = transport.preferred
        self._failures = 0
        self._give_up_at = math.inf

    def call(self, request: Request, read: Reader = Response.json) -> Any:
        while True:
            try:
                with self._send(request) as response:
                    value = read(response)
            except RowenError as error:
                self.failed(error)
                continue
            for warning in response.warnings:
                warnings.warn(warning, RowenWarning, stacklevel=4)
            return value

    def stream(self, request: Request, idle_s: float) -> Iterator[Any]:
        """Makes a single try, because only the caller can resume a stream. Pass its error to `failed`."""
        opened = math.inf
        try:
            with self._send(replace(request, headers={**request.headers, "Accept": EVENT_STREAM})) as response:
                opened = time.monotonic()
                yield from response.values(idle_s)
        except RowenError as error:
            # A stream that stayed open has recovered from the previous outage, even if it had nothing new to send.
            if error.code != "stream_idle" and time.monotonic() - opened > self._transport.timeout_s:
                self.progressed()
            raise

    def progressed(self) -> None:
        """Starts a new retry period, so that a long stream survives any number of separate outages."""
        self._failures, self._give_up_at = 0, math.inf

    def failed(self, error: RowenError) -> None:
        """Prepares the next try on the next replica, or raises `error` if there must be none."""
        now, replicas = time.monotonic(), len(self._transport.settings.addresses)
        if now >= self._deadline:
            raise error
        if error.code == "stream_idle":
            self.progressed()
            return
        self._failures += 1
        self._give_up_at = min(self._give_up_at, now + self._transport.retry_for_s)
        # Another replica can have a valid certificate, but waiting does not fix an invalid certificate.
        if not is_temporary(error) and error.code != "tls_failed":
            raise error
        self._replica = self._transport.preferred = (self._replica + 1) % replicas
        if self._failures < replicas:
            return
        if not is_temporary(error) or now >= self._give_up_at:
            raise error
        if self._failures % replicas == 0:
            # A replica's 503 has `Retry-After: 1`.
            pause = 1.0 if error.status == 503 else 0.1 * min(self._failures // replicas, 10)
            time.sleep(min(pause * random.uniform(1, 1.5), self._give_up_at - now, self._deadline - now))

    def _send(self, request: Request) -> AbstractContextManager[Response]:
        settings = self._transport.settings
        return send(settings, settings.addresses[self._replica], request, self._transport.timeout_s, self._deadline)
