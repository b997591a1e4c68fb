"""One HTTP request to one replica. Never retries.

This module uses `http.client` instead of `urllib`, which follows redirects and reads proxy variables. A token therefore
reaches only the configured addresses.
"""

from __future__ import annotations

import http.client
import json
import math
import os
import socket
import ssl
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any
from urllib.parse import parse_qs, quote, urlencode, urlsplit

from ._errors import RowenError
from ._settings import REPLICA_NAME, Address, Settings

CONNECT_TIMEOUT_S = 5.0
# Unlike JSON lines, server-sent events mark the end. Behind an HTTP/1.0 proxy, nothing else reveals a broken stream.
EVENT_STREAM = "text/event-stream"
# A replica sends a keep-alive comment every 15 seconds.
MAX_SILENCE_S = 45.0


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    query: Mapping[str, object] = field(default_factory=dict)
    body: bytes | None = field(default=None, repr=False)
    headers: Mapping[str, str] = field(default_factory=dict)

    def target(self) -> str:
        query = {name: _parameter(value) for name, value in self.query.items() if value is not None}
        return f"{self.path}?{urlencode(query)}" if query else self.path


def plain(value: object) -> object:
    """Converts a value that JSON lacks to the form that the API accepts."""
    if isinstance(value, os.PathLike):
        return os.fsdecode(value)
    if isinstance(value, timedelta):
        return f"{value // timedelta(milliseconds=1)}ms"
    if isinstance(value, datetime):
        return value.astimezone().isoformat(timespec="seconds")
    if isinstance(value, Mapping):
        return dict(value)
    raise RowenError("invalid_argument", f"cannot send a {type(value).__name__}; convert it to a string or a number")


def _parameter(value: object) -> str:
    if isinstance(value, (list, tuple)):
        return ",".join(map(_parameter, value))
    if isinstance(value, (timedelta, datetime)):
        return str(plain(value))
    return str(value).lower() if isinstance(value, bool) else str(value)


def reference(job: str | int | Mapping[str, Any]) -> str | int:
    """Identifies a job that the API returned. An array task that is still waiting has the `id` of its whole array."""
    if not isinstance(job, Mapping):
        return job
    task = job.get("task_of")
    return f"{task['array']}_{task['index']}" if task else str(job.get("id") or "")


def path(*parts: str | int | Mapping[str, object]) -> str:
    """Builds an API path in which no segment can name another resource."""
    segments = [reference(part) for part in parts]
    # Callers without a type checker can also pass None or an empty list.
    if any(str(segment).strip() in ("", ".", "..") or (not segment and segment != 0) for segment in segments):
        raise RowenError("invalid_argument", "an ID or a name must not be empty, `.` or `..`")
    return "/v1/" + "/".join(quote(str(segment), safe="") for segment in segments)


class Response:
    """A response whose body has not been read."""

    def __init__(self, raw: http.client.HTTPResponse, sock: socket.socket, deadline: float) -> None:
        self._raw, self._sock, self._deadline = raw, sock, deadline
        self.warnings: list[str] = raw.headers.get_all("Rowen-Warning", [])

    def json(self) -> Any:
        return _decode(self._raw.read())

    def content(self) -> bytes:
        return self._raw.read()

    def page(self) -> tuple[Any, str | None]:
        """Returns the body and the cursor of the next page. If the body is a list, only a header has the cursor."""
        body, link = self.json(), urlsplit(self._raw.headers.get("Link", "").partition(">")[0])
        return body, body.get("next_cursor") if isinstance(body, dict) else parse_qs(link.query).get("cursor", [""])[0]

    def values(self, idle_s: float) -> Iterator[Any]:
        """Yields the values of server-sent events. Raises `stream_idle` after `idle_s` seconds of only keep-alives."""
        if self._raw.headers.get_content_type() != EVENT_STREAM:
            raise RowenError("unexpected_response", "the response is not an event stream; check ROWEN_ADDR")
        # The API sends each value as a single `data` field.
        fields: dict[bytes, bytes] = {}
        for line in self._lines(idle_s):
            if line:
                name, _, content = line.partition(b":")
                fields[name] = content.strip()
                continue
            event, fields = fields, {}
            if event.get(b"event") == b"end":
                return
            if b"data" in event:
                value = _decode(event[b"data"])
                if error := _error_in(value, None):
                    raise error
                yield value
        raise ConnectionError("the stream closed before its end")

    def _lines(self, idle_s: float) -> Iterator[bytes]:
        pending, idle_at = b"", time.monotonic() + idle_s
        while chunk := self._read(min(idle_at, self._deadline)):
            is_keep_alive = not chunk.strip(b":\r\n")
            *lines, pending = (pending + chunk).split(b"\n")
            yield from (line.rstrip(b"\r") for line in lines)
            if not is_keep_alive:
                idle_at = time.monotonic() + idle_s

    def _read(self, idle_at: float) -> bytes:
        timeout_s = _limit(MAX_SILENCE_S, idle_at)
        self._sock.settimeout(timeout_s)
        try:
            return self._raw.read1(1 << 16)
        except socket.timeout as error:
            if timeout_s == MAX_SILENCE_S:
                raise
            raise RowenError("stream_idle", "the stream sent no data") from error


@contextmanager
def send(
    settings: Settings, address: Address, request: Request, timeout_s: float, deadline: float = math.inf
) -> Iterator[Response]:
    """Provides a successful response. Converts every failure, also while the body is read, to a `RowenError`."""
    headers = {**request.headers, **({"Authorization": f"Bearer {settings.token}"} if settings.token else {})}
    try:
        with ExitStack() as stack:
            connection = stack.enter_context(closing(http.client.HTTPConnection(*address)))
            sock = connection.sock = _connect(settings, address, _limit(min(CONNECT_TIMEOUT_S, timeout_s), deadline))
            sock.settimeout(_limit(timeout_s, deadline))
            connection.request(request.method, request.target(), request.body, headers)
            raw = stack.enter_context(connection.getresponse())
            if not 200 <= raw.status < 300:
                raise _rejection(address, raw)
            yield Response(raw, sock, deadline)
    except (OSError, http.client.HTTPException) as error:
        raise _failure(address, error) from error


def _connect(settings: Settings, address: Address, timeout_s: float) -> socket.socket:
    context = settings.tls_context()
    sock = socket.create_connection(address, timeout_s)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    # Without keepalive probes, a quiet stream looks the same as a replica whose machine has lost power.
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in (("TCP_KEEPIDLE", 10), ("TCP_KEEPINTVL", 5), ("TCP_KEEPCNT", 3)):
        if hasattr(socket, option):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
    if context is None:
        return sock
    return context.wrap_socket(sock, server_hostname=address.host if settings.public_tls else REPLICA_NAME)


def _limit(seconds: float, deadline: float) -> float:
    # A timeout of zero would make the socket nonblocking.
    return max(0.001, min(seconds, deadline - time.monotonic()))


def _decode(data: bytes) -> Any:
    try:
        return json.loads(data)
    except ValueError as error:
        raise RowenError("unexpected_response", "the response is not JSON; check ROWEN_ADDR") from error


def _error_in(value: Any, status: int | None) -> RowenError | None:
    try:
        return RowenError(value["error"]["code"], value["error"]["message"], status)
    except (KeyError, TypeError):
        return None


def _rejection(address: Address, raw: http.client.HTTPResponse) -> RowenError:
    try:
        error = _error_in(json.loads(raw.read()), raw.status)
    except ValueError:
        error = None
    message = f"{address} responded with HTTP {raw.status} instead of an API response; check ROWEN_ADDR"
    return error or RowenError("unexpected_response", message, raw.status)


def _failure(address: Address, error: Exception) -> RowenError:
    disconnected = (ssl.SSLEOFError, ssl.SSLZeroReturnError, ssl.SSLSyscallError)
    if isinstance(error, ssl.SSLError) and not isinstance(error, disconnected) and "EOF" not in str(error):
        return RowenError("tls_failed", f"cannot use TLS with {address}: {error}; check ROWEN_TLS")
    # 0x15 starts a TLS alert, with which a TLS server answers plain text.
    if isinstance(error, http.client.BadStatusLine) and str(error).startswith("\x15"):
        return RowenError("tls_failed", f"{address} requires TLS; set ROWEN_TLS to the directory of ca.crt")
    return RowenError("unreachable", f"cannot reach {address}: {error}")
