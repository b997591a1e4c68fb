"""A model repository with the Hugging Face Hub's routes, which counts the bytes that it sends and can pause."""

import contextlib
import hashlib
import json
import math
import random
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

MIB = 1 << 20
TOKEN = "test-token"


class Origin(ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.url, self.lock = f"http://127.0.0.1:{port}", threading.Lock()
        self.files = {f"shard{seed}": random.Random(seed).randbytes(48 * MIB + seed) for seed in range(2)}
        self.hashes = {name: hashlib.sha256(data).hexdigest() for name, data in self.files.items()}
        self.sent_bytes = 0
        self.commit = "a" * 40
        self.is_down = False
        self.listed_commits: list[str] = []
        # No file is sent beyond this position.
        self.pause_at = math.inf
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def copies(self) -> float:
        return self.sent_bytes / sum(map(len, self.files.values()))


class Handler(BaseHTTPRequestHandler):
    server: Origin

    def do_GET(self) -> None:
        files, hashes = self.server.files, self.server.hashes
        if self.headers["Authorization"] != f"Bearer {TOKEN}":
            self.send_error(401)
        elif self.server.is_down:
            self.send_error(503)
        elif "/revision/" in self.path:
            self.send_json({"sha": self.path.rsplit("/", 1)[1].replace("main", self.server.commit)})
        elif "/tree/" in self.path:
            self.server.listed_commits.append(self.path.split("/tree/")[1][:40])
            self.send_json(
                [
                    {"type": "file", "path": name, "size": len(files[name]), "lfs": {"oid": hashes[name]}}
                    for name in files
                ]
            )
        else:
            with contextlib.suppress(ConnectionError):
                self.send_file(files[self.path.rsplit("/", 1)[1]])

    def send_json(self, value: object) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(value).encode())

    def send_file(self, data: bytes) -> None:
        start = int(self.headers.get("Range", "0").removeprefix("bytes=").split("-")[0])
        self.send_response(206 if start else 200)
        self.send_header("Content-Length", str(len(data) - start))
        if start:
            self.send_header("Content-Range", f"bytes {start}-{len(data) - 1}/{len(data)}")
        self.end_headers()
        for offset in range(start, len(data), MIB):
            while offset >= self.server.pause_at:
                time.sleep(0.05)
            sent = self.wfile.write(data[offset : offset + MIB])
            with self.server.lock:
                self.server.sent_bytes += sent

    def log_message(self, *_: object) -> None:
        pass
