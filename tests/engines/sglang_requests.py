#!/usr/bin/env python3
"""Checks the requests that a gateway sends to SGLang against the request models in SGLang's package.

SGLang needs a GPU, so the instances are mocks that record what they receive. A field that a model ignores is a failure,
because the gateway would rely on it in vain. Set ROWEN to the path of the binary.
"""

import argparse
import http.client
import json
import os
import shlex
import sys
import types
from contextlib import closing
from pathlib import Path
from unittest.mock import MagicMock

import environment

if __name__ == "__main__" and Path(sys.prefix).resolve() != environment.PREFIX.resolve():
    # The models' dependencies are installed with vLLM.
    environment.prepare()
    os.execv(environment.PYTHON, [environment.PYTHON, "-B", *sys.argv])

from market import main

from dev.testbed import Failure

MODEL, TENANT = "mock", "acme"
CHAT, COMPLETIONS, RESPONSES, MESSAGES = "/v1/chat/completions", "/v1/completions", "/v1/responses", "/v1/messages"
EMBEDDINGS, COUNT_TOKENS, TOKENIZE = "/v1/embeddings", "/v1/messages/count_tokens", "/tokenize"
CONVERSATION = [{"role": "user", "content": "hi"}]
BODIES = {
    CHAT: {"messages": CONVERSATION, "max_completion_tokens": 9, "n": 2},
    COMPLETIONS: {"prompt": "hi", "seed": 1},
    RESPONSES: {"input": "hi"},
    MESSAGES: {"messages": CONVERSATION, "max_tokens": 9},
    EMBEDDINGS: {"input": ["a", "b"]},
    COUNT_TOKENS: {"messages": CONVERSATION},
}
GENERATING = (CHAT, COMPLETIONS, RESPONSES, MESSAGES)


def request_models():
    """Imports the models without the `__init__` files of their packages, which load the whole engine."""
    for name in ("sglang", "sglang.srt", "sglang.srt.entrypoints"):
        sys.modules[name] = types.ModuleType(name)
        sys.modules[name].__path__ = [str(environment.SGLANG_SOURCE / name.replace(".", "/"))]
    sys.modules["sglang.srt.sampling.sampling_params"] = MagicMock()
    sys.modules["xgrammar"] = None
    from sglang.srt.entrypoints.anthropic import protocol as anthropic
    from sglang.srt.entrypoints.openai import protocol as openai

    return {
        CHAT: openai.ChatCompletionRequest,
        COMPLETIONS: openai.CompletionRequest,
        RESPONSES: openai.ResponsesRequest,
        MESSAGES: anthropic.AnthropicMessagesRequest,
        EMBEDDINGS: openai.EmbeddingRequest,
        COUNT_TOKENS: anthropic.AnthropicCountTokensRequest,
        TOKENIZE: openai.TokenizeRequest,
    }


def ignored(body, parsed):
    """Yields the fields of `body` that its model does not declare."""
    declared = type(parsed).model_fields
    for name, value in body.items():
        if name not in declared:
            yield name
        elif isinstance(value, dict) and hasattr(type(getattr(parsed, name)), "model_fields"):
            yield from (f"{name}.{inner}" for inner in ignored(value, getattr(parsed, name)))


def problems(models, route, body):
    try:
        parsed = models[route].model_validate(body)
    except ValueError as error:
        return [str(error)]
    found = [f"{name} is ignored" for name in ignored(body, parsed)]
    if route in GENERATING and not parsed.cache_salt:
        found.append("the cache salt is missing")
    # SGLang's handler rejects this, although its model accepts it.
    if route == CHAT and parsed.stream and parsed.return_token_ids:
        found.append("a chat stream has no token IDs")
    return found


def scenarios():
    """Yields a name, a route, more fields, the mock's behavior, and the routes of the gateway's requests."""
    for route in BODIES:
        yield "whole answer", route, {}, "answer", [route]
    for route in GENERATING:
        yield "stream", route, {"stream": True}, "answer", [route]
        for stream in (False, True):
            yield "recount", route, {"stream": stream}, "hang", [route, route]
    yield "recount", EMBEDDINGS, {}, "hang", [EMBEDDINGS, EMBEDDINGS]
    yield "plain stream", CHAT, {"stream": True, "n": 1}, "answer", [CHAT]
    for fields in ({}, {"max_tokens": 9, "n": 1}):
        yield "continuation", COMPLETIONS, {"stream": True, **fields}, "cut", [COMPLETIONS, COMPLETIONS]
    yield "tokenization", RESPONSES, {"stream": True}, "pause", [RESPONSES, RESPONSES, TOKENIZE]
    yield "tokenization", MESSAGES, {"stream": True}, "pause", [MESSAGES, TOKENIZE]


def run(market, secret, directory, route, fields, behavior, count):
    """Sends one request, and returns the `count` or more requests that the mocks received."""
    record = directory / "requests"
    record.write_text("")
    (directory / "behavior").write_text(behavior)
    received = lambda: [json.loads(line) for line in record.read_text().split("\n")[:-1]]
    headers = {"Authorization": f"Bearer {secret}", "Content-Type": "application/json"}
    with closing(http.client.HTTPConnection(market.gateways[0].removeprefix("http://"), timeout=60)) as connection:
        connection.request("POST", route, json.dumps({"model": MODEL} | BODIES[route] | fields), headers)
        if behavior == "hang":
            market.until("an instance has the request", received, pause_s=0.02)
        else:
            with connection.getresponse() as response:
                if response.status != 200:
                    raise Failure(f"{route} returned {response.status}: {response.read()}")
                while (line := response.readline()) and not (behavior == "pause" and b'"word"' in line):
                    pass
    market.until(f"{route} has caused {count} requests", lambda: len(received()) >= count, pause_s=0.02)
    return received()


def check(market, _):
    models, directory = request_models(), market.directory
    if not problems(models, COMPLETIONS, {"prompt": "a", "cache_salt": "s", "stream_options": {"unknown": 1}}):
        raise Failure("an ignored field was not noticed")
    market.run("model", "price", MODEL, "--input", "1", "--output", "1")
    market.run("buyer", "set", TENANT, "--credit", "1000")
    mock = [sys.executable, "-B", str(Path(__file__).resolve().with_name("sglang_mock.py")), str(directory)]
    command = f"exec {shlex.join(mock)} {environment.SGLANG.partition('==')[2]}"
    market.deploy(MODEL, command, 8, serve={"model": MODEL, "engine": "sglang", "concurrency": 8})
    market.until_served(MODEL)
    [secret] = market.keys(TENANT, ["key"])
    checked = failed = 0
    for name, route, fields, behavior, routes in scenarios():
        requests = run(market, secret, directory, route, fields, behavior, len(routes))
        if [path for path, _ in requests] != routes:
            raise Failure(f"{name} on {route}: expected requests to {routes}, but received {requests}")
        if name == "continuation" and not isinstance(requests[1][1]["prompt"], list):
            raise Failure(f"the stream was not continued from its token IDs: {requests}")
        for path, body in requests:
            checked += 1
            if found := problems(models, path, body):
                failed += 1
                print(f"FAILED: {name} on {route}: {'; '.join(found)}\n  {path} {json.dumps(body)}")
    tests = lambda: dict(map(json.loads, (directory / "tests").read_text().split("\n")[:-1]))
    market.until("the gateway has tested three routes", lambda: len(tests()) == 3)
    for path, body in tests().items():
        checked += 1
        failed += any(ignored(body, models[path].model_validate(body)))
    print(f"SGLang: {checked - failed} requests passed, {failed} failed")
    if failed:
        raise Failure("SGLang would not read these requests as the gateway means them")


if __name__ == "__main__":
    main(check, argparse.ArgumentParser(description=__doc__))
