"""An instance for sglang_requests.py, which records requests and answers just enough to cause the gateway's next one.

Usage: sglang_mock.py DIRECTORY VERSION. The file `behavior` in the directory applies to the first recorded request:
`answer`, `hang` before the response, `pause` after the first delta, or `cut` the connection after the first delta.
"""

import json
import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

DIRECTORY, VERSION = Path(sys.argv[1]), sys.argv[2]
USAGE = {"prompt_tokens": 2, "completion_tokens": 1}
TYPED_USAGE = {"input_tokens": 2, "output_tokens": 1}


def events(path):
    """Returns the events up to the first delta, and the others."""
    if path == "/v1/responses":
        delta = {"type": "response.output_text.delta", "delta": "word"}
        return [delta], [{"type": "response.completed", "response": {"usage": TYPED_USAGE}}]
    if path == "/v1/messages":
        start = {"type": "message_start", "message": {"usage": TYPED_USAGE}}
        end = {"type": "message_delta", "delta": {"stop_reason": "end_turn"}, "usage": TYPED_USAGE}
        return [start, {"type": "content_block_delta", "delta": {"text": "word"}}], [end, {"type": "message_stop"}]
    completion = {"text": "word", "prompt_token_ids": [1, 2], "token_ids": [3]}
    choice = completion if path == "/v1/completions" else {"delta": {"content": "word"}}
    return [{"choices": [choice], "usage": USAGE}], [{"choices": [{"finish_reason": "stop"}], "usage": USAGE}, "[DONE]"]


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        models = [{"id": "weights", "max_model_len": 4096}]
        self.reply({"version": VERSION, "disable_radix_cache": True, "data": models})

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.headers["Authorization"] != f"Bearer {os.environ['ROWEN_API_KEY']}":
            return self.reply({}, 401)
        if "x-request-id" not in self.headers:
            # A rejection makes the gateway's test continue with the next route.
            with (DIRECTORY / "tests").open("a") as record:
                record.write(json.dumps([self.path, body]) + "\n")
            return self.reply({}, 400)
        with (DIRECTORY / "requests").open("a") as record:
            behavior = (DIRECTORY / "behavior").read_text() if record.tell() == 0 else "answer"
            record.write(json.dumps([self.path, body]) + "\n")
        if behavior == "hang":
            self.rfile.read()
        elif body.get("stream"):
            self.stream(behavior)
        else:
            self.reply({"count": 1, "usage": TYPED_USAGE})

    def stream(self, behavior):
        self.start(200, "text/event-stream")
        first, rest = events(self.path)
        for event in first + rest if behavior == "answer" else first:
            self.wfile.write(f"data: {event if event == '[DONE]' else json.dumps(event)}\n\n".encode())
        if behavior == "pause":
            self.rfile.read()

    def reply(self, body, status=200):
        self.start(status, "application/json")
        self.wfile.write(json.dumps(body).encode())

    def start(self, status, content_type):
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.end_headers()


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", int(os.environ["ROWEN_PORT"])), Handler).serve_forever()
