"""An engine with a fixed number of slots, which queues further requests. `rowen sim engine` never queues.

Unlike a real engine, it does not slow down as its slots fill. `run.py latency --llama` measures that effect.
If the second argument is a directory that has the file `broken-PORT`, every request fails. With `hung-PORT`, none ends.
"""

import asyncio
import json
import os
import re
import sys
from contextlib import closing, suppress

TOKEN_SECONDS = 0.05
SLOTS = asyncio.Semaphore(int(sys.argv[1]))


def has_fault(name):
    has_file = sys.argv[2:] and os.path.exists(f"{sys.argv[2]}/{name}-{os.environ['ROWEN_PORT']}")
    return has_file or os.environ.get("FAULT") == name


async def answer(head, body, writer):
    status, reply = 200, {}
    if head.startswith("POST") and os.environ["ROWEN_API_KEY"] not in head:
        status = 401
    elif head.startswith("POST") and has_fault("broken"):
        status = 500
    elif head.startswith("POST"):
        request = json.loads(body)
        tokens = request["max_tokens"]
        async with SLOTS:
            await asyncio.sleep(86400 if has_fault("hung") else tokens * TOKEN_SECONDS)
        reply = {"choices": [], "usage": {"prompt_tokens": 1, "completion_tokens": tokens}}
        # The request's `user` can script the response.
        script = json.loads(request.get("user", "{}"))
        status = script.pop("http_status", status)
        reply |= {"padding": "x" * script.pop("bytes", 0)} | script
    text = json.dumps(reply)
    headers = f"content-type: application/json\r\ncontent-length: {len(text)}\r\nconnection: close"
    writer.write(f"HTTP/1.1 {status} OK\r\n{headers}\r\n\r\n{text}".encode())
    writer.write_eof()


async def serve(reader, writer):
    with closing(writer), suppress(EOFError, ConnectionError):
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        length = re.search(r"content-length: (\d+)", head, re.IGNORECASE)
        task = asyncio.create_task(answer(head, await reader.readexactly(int(length[1]) if length else 0), writer))
        try:
            await reader.read()
        finally:
            task.cancel()


async def main():
    await (await asyncio.start_server(serve, "127.0.0.1", int(os.environ["ROWEN_PORT"]))).serve_forever()


asyncio.run(main())
