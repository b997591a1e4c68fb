"""A vLLM middleware that records the tokens of each request, and cuts connections where the test asks for it.

It reads the token IDs below vLLM's API server, so the record does not depend on any usage that the gateway sees. It uses
internal interfaces of vLLM and uvicorn.
"""

import json
import os
import time
from contextlib import aclosing
from contextvars import ContextVar
from pathlib import Path

from vllm.entrypoints.anthropic.protocol import AnthropicMessagesRequest
from vllm.entrypoints.generate.beam_search.online import BeamSearchOnlineMixin
from vllm.entrypoints.openai.chat_completion.protocol import ChatCompletionRequest
from vllm.entrypoints.openai.completion.protocol import CompletionRequest
from vllm.entrypoints.openai.responses.protocol import ResponsesRequest
from vllm.sampling_params import RequestOutputKind

RECORDS = Path(os.environ["RECORDS"])
MODELS = (ChatCompletionRequest, CompletionRequest, ResponsesRequest, AnthropicMessagesRequest)
# An answer whose limit is above the first value ends after the second, which keeps the test short.
LONG_TOKENS, SHORTENED_TOKENS = 256, 20
# The case of the current HTTP request, and the time at which the request arrived.
EXCHANGE = ContextVar("exchange", default=None)


class Recorder:
    def __init__(self, app):
        self.app, self.is_attached = app, False
        fields = {model.__name__: list(model.model_fields) for model in MODELS}
        (RECORDS / f"fields-{os.getpid()}").write_text(json.dumps(fields))
        (RECORDS / f"fields-{os.getpid()}").replace(RECORDS / "fields.json")

    async def __call__(self, scope, receive, send):
        headers = dict(scope.get("headers", []))
        if case := headers.get(b"anthropic-test-case", b"").decode():
            self.attach(scope["app"].state.engine_client)
            is_first = not (RECORDS / case).exists()
            EXCHANGE.set((case, time.monotonic_ns()))
            note(path=scope["path"], instance=os.environ["ROWEN_INSTANCE"])
            if is_first and (cut := headers.get(b"anthropic-test-cut")):
                cycle = receive.__self__
                cycle.transport = Cut(cycle.transport, int(cut))

        async def send_and_note(message):
            if case and message.get("status", 200) != 200:
                note(is_rejected=True)
            await send(message)

        await self.app(scope, receive, send_and_note)

    def attach(self, engine):
        if self.is_attached:
            return
        self.is_attached, generate, search = True, engine.generate, BeamSearchOnlineMixin.beam_search

        def record_generate(prompt, params, name, **options):
            outputs = generate(prompt, params, name, **options)
            # A beam search runs the engine for each step. Its result is recorded instead.
            return outputs if "-beam-" in name or not EXCHANGE.get() else record(prompt, params, name, outputs)

        def record_search(server, prompt, request_id, params, **options):
            return record(prompt, params, request_id, search(server, prompt, request_id, params, **options))

        engine.generate, BeamSearchOnlineMixin.beam_search = record_generate, record_search


def record(prompt, params, name, outputs):
    note(prompt=len(prompt["prompt_token_ids"]), limit=params.max_tokens)
    if params.max_tokens > LONG_TOKENS:
        params.max_tokens = SHORTENED_TOKENS
    assert getattr(params, "output_kind", None) != RequestOutputKind.CUMULATIVE

    async def recorded():
        async with aclosing(outputs):
            try:
                async for output in outputs:
                    for choice in output.outputs:
                        note(sequence=f"{name}/{choice.index}", ids=list(choice.token_ids))
                    yield output
            except Exception:
                note(is_rejected=True)
                raise

    return recorded()


def note(**values):
    case, exchange = EXCHANGE.get()
    with (RECORDS / case).open("a") as file:
        file.write(json.dumps({"exchange": exchange, **values}) + "\n")


class Cut:
    """A transport that closes after a number of bytes."""

    def __init__(self, transport, left):
        self.transport, self.left = transport, left

    def write(self, data):
        if self.left < 0:
            return
        self.transport.write(data[: self.left])
        self.left -= len(data)
        if self.left < 0:
            note(is_cut=True)
            self.transport.close()

    def __getattr__(self, name):
        return getattr(self.transport, name)
