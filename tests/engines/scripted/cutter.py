"""Runs an engine behind a proxy that cuts its streams: `cutter.py COMMAND`. The engine listens on `$ENGINE_SOCKET`.

The header `anthropic-test-cuts: NAME 0.2 0.7` cuts the first stream with that name after 20% of its bytes, and the
second after 70%. While the file `$RECORDS/slow` exists, each event is delayed by `$EVENT_SECONDS`.
"""

import http.client
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

RECORDS = Path(os.environ["RECORDS"])
SOCKET = str(RECORDS / f"{os.getpid()}.sock")


class Proxy(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        with suppress(OSError, http.client.HTTPException), closing(http.client.HTTPConnection("engine")) as engine:
            engine.sock = socket.socket(socket.AF_UNIX)
            engine.sock.connect(SOCKET)
            engine.request(self.command, self.path, body, dict(self.headers))
            response = engine.getresponse()
            self.send_response_only(response.status)
            self.send_header("content-type", response.getheader("content-type", "text/plain"))
            self.end_headers()
            self.relay(response, self.next_cut(body))

    do_GET = do_POST

    def relay(self, response, cut):
        if cut is not None:
            whole = response.read()
            self.wfile.write(whole[: int(cut * len(whole))])
        for line in response:
            if line.startswith(b"data:") and (RECORDS / "slow").exists():
                time.sleep(float(os.environ["EVENT_SECONDS"]))
            self.wfile.write(line)

    def next_cut(self, body):
        name, *cuts = self.headers.get("anthropic-test-cuts", "none").split()
        request = json.loads(body) if cuts else {}
        # The gateway counts prompts with requests for one token.
        if request.get("stream") and 1 not in (request.get("max_tokens"), request.get("max_output_tokens")):
            for index, cut in enumerate(cuts):
                with suppress(FileExistsError):
                    (RECORDS / f"{name}.{index}.cut").touch(exist_ok=False)
                    return float(cut)
        return None


class Server(ThreadingHTTPServer):
    request_queue_size = 128


if __name__ == "__main__":
    child = subprocess.Popen(sys.argv[1], shell=True, env=os.environ | {"ENGINE_SOCKET": SOCKET})
    signal.signal(signal.SIGTERM, lambda *_: child.terminate())
    server = Server(("127.0.0.1", int(os.environ["ROWEN_PORT"])), Proxy)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    sys.exit(child.wait())
