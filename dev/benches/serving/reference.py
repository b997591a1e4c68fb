"""Computes the expected answers on a separate engine, without Rowen.

Greedy decoding is not exactly reproducible, because rounding depends on how the engine batches tokens. The prompts
therefore make the model count, so that its best token leads by much more than the rounding error, and `compute` checks
that lead. Any missing or repeated token then changes the text, and nothing else does.
"""

import itertools
import json
import os
import urllib.request
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from install import Installed
from settings import ENGINE_ENV, ENGINE_FLAGS, MODEL, TIMEOUT

from dev.testbed import Failure, check_running, free_port, spawn, wait

# The smallest accepted difference between the log probabilities of the best token and the second best.
MIN_LEAD = 0.5
REQUESTS: list[tuple[str, dict[str, Any]]] = [
    ("/v1/completions", {"prompt": "1, 2, 3, 4, 5,", "max_tokens": 24}),
    # Each emoji has two tokens, so a stream can be interrupted within a character.
    ("/v1/completions", {"prompt": "1 😀 2 😀 3 😀 4 😀 5", "max_tokens": 21}),
    (
        "/v1/chat/completions",
        {"messages": [{"role": "user", "content": "Repeat: 1, 2, 3, 4, 5, 6, 7, 8, 9"}], "max_tokens": 24},
    ),
]


@dataclass(frozen=True)
class Reference:
    path: str
    body: dict[str, Any]
    text: str
    input_tokens: int
    # For each output token, the length of the text up to its end, in bytes.
    token_ends: list[int]

    def tokens_in(self, received: str) -> int:
        """Returns the number of tokens in a prefix of the answer."""
        return sum(end <= len(received.encode()) for end in self.token_ends)


def post(url: str, body: object) -> Any:
    request = urllib.request.Request(url, json.dumps(body).encode(), {"Content-Type": "application/json"})
    with urllib.request.urlopen(request, timeout=TIMEOUT) as response:
        return json.load(response)


def compute(url: str, path: str, fields: dict[str, Any]) -> Reference:
    body = {"model": MODEL, "temperature": 0, **fields}
    answer = post(url + path, body | ({"logprobs": True, "top_logprobs": 2} if "messages" in body else {"logprobs": 2}))
    choice, usage = answer["choices"][0], answer["usage"]
    text = choice["message"]["content"] if "messages" in body else choice["text"]
    alternatives = [token["top_logprobs"] for token in choice["logprobs"]["content"]]
    lead = min(best["logprob"] - second["logprob"] for best, second in alternatives)
    pieces = [token["piece"] for token in post(f"{url}/tokenize", {"content": text, "with_pieces": True})["tokens"]]
    if lead < MIN_LEAD or not len(pieces) == usage["completion_tokens"] == body["max_tokens"]:
        raise Failure(f"{text!r} is not a reliable reference: it has {len(pieces)} tokens and a lead of {lead:.2f}")
    # A piece that is not valid UTF-8 is a list of bytes.
    lengths = (len(piece.encode() if isinstance(piece, str) else piece) for piece in pieces)
    return Reference(path, body, text, usage["prompt_tokens"], list(itertools.accumulate(lengths)))


def references(installed: Installed, directory: Path) -> list[Reference]:
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    command = [str(installed.server), "--model", str(installed.model), "--port", str(port), *ENGINE_FLAGS]
    log = directory / "reference.log"
    engine = spawn(*command, log=log, env=os.environ | ENGINE_ENV, cwd=directory)

    def is_ready() -> bool:
        check_running(engine, log)
        with suppress(OSError), urllib.request.urlopen(f"{url}/health", timeout=TIMEOUT):
            return True
        return False

    try:
        wait("the reference engine", is_ready, TIMEOUT)
        return [compute(url, path, fields) for path, fields in REQUESTS]
    except OSError as error:
        raise Failure(f"the reference engine failed ({error}); see reference.log") from error
    finally:
        engine.kill()
        engine.wait()
