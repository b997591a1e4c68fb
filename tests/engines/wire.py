"""An HTTP client that can disconnect at any byte, and that decodes a response which ends at any byte."""

import asyncio
import json
from contextlib import suppress
from dataclasses import dataclass, field
from urllib.parse import urlsplit


@dataclass(frozen=True)
class Leave:
    """When a client disconnects. By default, it reads the whole response."""

    after_sending: float = 1.0  # A fraction of the request's bytes.
    after_seconds: float | None = None
    after_bytes: int = 1 << 40


@dataclass
class Response:
    # None if the client left before the status.
    status: int | None = None
    is_whole: bool = False
    # The body, or each event of a stream. The last one can be incomplete.
    objects: list = field(default_factory=list)

    def error(self):
        """Returns the error in the body or in an event."""
        return next((it["error"] for it in self.objects if it.get("error")), None)


async def post(url, path, secret, body, leave=None, headers=()):
    leave, address, content = leave or Leave(), urlsplit(url), json.dumps(body).encode()
    head = [f"POST {path} HTTP/1.1", f"Host: {address.netloc}", f"Authorization: Bearer {secret}", *headers]
    head += ["Content-Type: application/json", f"Content-Length: {len(content)}", "Connection: close", "", ""]
    request, received, is_whole = "\r\n".join(head).encode() + content, bytearray(), False
    reader, writer = await asyncio.open_connection(address.hostname, address.port)
    try:
        writer.write(request[: int(len(request) * leave.after_sending)])
        await writer.drain()
        with suppress(TimeoutError):
            async with asyncio.timeout(leave.after_seconds):
                while leave.after_sending == 1 and len(received) < leave.after_bytes and not is_whole:
                    more = await reader.read(min(1 << 16, leave.after_bytes - len(received)))
                    received += more
                    is_whole = not more
    finally:
        writer.close()
    return decode(bytes(received), is_whole)


def decode(received, is_whole):
    head, _, body = received.partition(b"\r\n\r\n")
    if len(head) < len("HTTP/1.1 200"):
        return Response()
    if b"transfer-encoding: chunked" in head.lower():
        body = unchunk(body)
    texts = [body.decode(errors="ignore")]
    if b"text/event-stream" in head:
        texts = [line.removeprefix("data: ") for line in texts[0].split("\n") if line.startswith("data: {")]
    return Response(int(head.split()[1]), is_whole, [it for it in map(salvage, texts) if it])


def unchunk(body):
    chunks, at = [], 0
    while (end := body.find(b"\r\n", at)) > at:
        size = int(body[at:end], 16)
        chunks.append(body[end + 2 : end + 2 + size])
        at = end + size + 4
    return b"".join(chunks)


def salvage(text):
    """Decodes the longest prefix of a JSON object that can be closed."""
    with suppress(ValueError):
        return json.loads(text)
    endings, closers, is_string, is_escaped = [], "", False, False
    for char in text:
        if is_string:
            is_string, is_escaped = is_escaped or char != '"', not is_escaped and char == "\\"
        elif char == '"':
            is_string = True
        elif char in "{[":
            closers = {"{": "}", "[": "]"}[char] + closers
        elif char in "}]":
            closers = closers[1:]
        endings.append('"' * is_string + closers)
    for length in range(len(text), 0, -1):
        with suppress(ValueError):
            return json.loads(text[:length] + endings[length - 1])
    return None
