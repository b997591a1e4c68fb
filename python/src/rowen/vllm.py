"""A vLLM middleware that lets a Rowen gateway continue a stream on another instance.

    vllm serve MODEL --middleware rowen.vllm.Continuation

It reports the generated token IDs in comments, which the gateway removes. If the instance stops, the gateway sends the
request to another instance with those IDs. There, the model reads them as part of its prompt, but vLLM's reasoning and
tool parsers receive them as output. The stream therefore starts again with the same content, which the gateway skips.

It also reports the cached and generated tokens so far, so that the gateway can bill a stream that its client interrupts.

The module uses internal interfaces of vLLM 0.36.
"""

from __future__ import annotations

import asyncio
import copy
import dataclasses
import inspect
from collections.abc import AsyncGenerator, Iterator
from contextvars import ContextVar
from types import SimpleNamespace
from typing import Any

from vllm.outputs import RequestOutput
from vllm.v1.engine.detokenizer import IncrementalDetokenizer

__all__ = ["Continuation"]

if "num_cache_creation_tokens" not in inspect.signature(RequestOutput).parameters:
    raise ImportError("rowen.vllm does not support this version of vLLM; install vLLM 0.36, or remove the middleware")

# The comments that precede the next event of the current response.
_COMMENTS: ContextVar[list[str]] = ContextVar("comments")
_PATH: ContextVar[str] = ContextVar("path", default="")
# The cached and generated tokens of the current response, if the gateway has asked for them.
_COUNTS: ContextVar[list[int] | None] = ContextVar("counts", default=None)


class Continuation:
    """The ASGI middleware."""

    def __init__(self, app: Any) -> None:
        self._app, self._is_attached = app, False

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] == "http" and not self._is_attached:
            engine = scope["app"].state.engine_client
            engine.generate, self._is_attached = _Generator(engine), True
        comments: list[str] = []
        _COMMENTS.set(comments)
        _PATH.set(scope.get("path", ""))
        _COUNTS.set([0, 0] if b"x-rowen-counts" in dict(scope.get("headers", [])) else None)

        async def send_with_comments(message: Any) -> None:
            if message["type"] == "http.response.start":
                # Without this header, a gateway distrusts the Responses that end during a shutdown.
                message = {**message, "headers": [*message.get("headers", []), (b"x-rowen-middleware", b"1")]}
            if comments and message.get("more_body"):
                message = {**message, "body": "".join(comments).encode() + message["body"]}
                comments.clear()
            await send(message)

        await self._app(scope, receive, send_with_comments)


class _Generator:
    """Replaces the engine's `generate` method."""

    def __init__(self, engine: Any) -> None:
        self._engine, self._generate = engine, engine.generate

    def __call__(self, prompt: Any, sampling_params: Any, request_id: str, **options: Any) -> Any:
        outputs = self._start(prompt, sampling_params, request_id, options)
        if counts := _COUNTS.get():
            outputs = _counted(outputs, counts, _COMMENTS.get())
        return _failing_on_abort(outputs) if _PATH.get() == "/v1/responses" else outputs

    def _start(self, prompt: Any, params: Any, request_id: str, options: dict[str, Any]) -> Any:
        earlier = (params.extra_args or {}).pop("rowen_tokens", None)
        if earlier is None or not self._can_continue(prompt, params, options):
            return self._generate(prompt, params, request_id, **options)
        ids = [int(word) for word in earlier.split()]
        # A step with several tokens could contain both the end of the reasoning and the start of the grammar.
        if ids or params.structured_outputs:
            outputs = self._token_by_token(prompt, params, request_id, options, ids)
        else:
            outputs = self._generate(prompt, params, request_id, **options)
        return _reported(outputs, len(ids), _COMMENTS.get())

    def _can_continue(self, prompt: Any, params: Any, options: dict[str, Any]) -> bool:
        """A grammar starts again on the next instance, so it must not apply to any text that the gateway delivers."""
        if not isinstance(prompt, dict) or prompt.get("type") not in ("token", "multimodal"):
            return False
        if not params.structured_outputs:
            return True
        config = self._engine.vllm_config
        covers_reasoning = (
            config.structured_outputs_config.enable_in_reasoning
            or config.model_config.hf_config.model_type == "gpt_oss"
        )
        waits_for_call = '"triggered_tags"' in (params.structured_outputs.structural_tag or "")
        # Stop strings delay the text, so the last reasoning would be delivered after the grammar's first tokens.
        return not covers_reasoning and not params.stop and (waits_for_call or not options.get("reasoning_ended"))

    async def _token_by_token(
        self, prompt: Any, params: Any, request_id: str, options: dict[str, Any], earlier: list[int]
    ) -> AsyncGenerator[Any, None]:
        """Yields the earlier tokens and then the new ones, as if the engine had generated all of them."""
        prompt_ids, rest = list(prompt["prompt_token_ids"]), copy.copy(params)
        request = SimpleNamespace(
            request_id=request_id, sampling_params=params, prompt_token_ids=prompt_ids, prompt_embeds=None
        )
        detokenizer = IncrementalDetokenizer.from_new_request(self._engine.renderer.tokenizer, request)
        rest.max_tokens -= len(earlier)
        rest.min_tokens = max(0, rest.min_tokens - len(earlier))
        if earlier and not options.get("reasoning_ended"):
            # The engine then looks for the end of the reasoning in the longer prompt.
            options["reasoning_ended"] = None
        outputs = self._generate({**prompt, "prompt_token_ids": prompt_ids + earlier}, rest, request_id, **options)
        try:
            async for output in outputs:
                for choice in _split(output.outputs[0], earlier, detokenizer):
                    yield _with_choice(output, choice, prompt_ids)
                    if choice.finish_reason:
                        return
                    # Other requests must not wait for a long replay.
                    await asyncio.sleep(0)
                earlier = []
        finally:
            await outputs.aclose()


def _split(choice: Any, earlier: list[int], detokenizer: Any) -> Iterator[Any]:
    """Yields a copy of `choice` for each token. Characters and stop strings can span earlier and new tokens."""
    steps = [[token] for token in (*earlier, *choice.token_ids)] or [[]]
    for ids in steps:
        finish, stop = (choice.finish_reason, choice.stop_reason) if ids is steps[-1] else (None, None)
        if matched := detokenizer.update(ids, finish == "stop" and not isinstance(stop, str)):
            finish, stop = "stop", matched
        text = detokenizer.get_next_output_text(finish is not None, True)
        yield dataclasses.replace(choice, text=text, token_ids=ids, finish_reason=finish, stop_reason=stop)


def _with_choice(output: Any, choice: Any, prompt_ids: list[int]) -> Any:
    """Returns a copy of `output` whose counts refer to the original prompt."""
    output = copy.copy(output)
    output.outputs, output.finished, output.prompt_token_ids = [choice], bool(choice.finish_reason), prompt_ids
    output.num_cached_tokens = min(output.num_cached_tokens or 0, len(prompt_ids))
    if output.num_cache_creation_tokens:
        uncached = len(prompt_ids) - output.num_cached_tokens
        output.num_cache_creation_tokens = min(output.num_cache_creation_tokens, uncached)
    return output


async def _failing_on_abort(outputs: Any) -> AsyncGenerator[Any, None]:
    """vLLM would report a response that it aborts during a shutdown as completed."""
    try:
        async for output in outputs:
            for choice in output.outputs:
                if choice.finish_reason == "abort":
                    choice.finish_reason = "error"
            yield output
    finally:
        await outputs.aclose()


async def _reported(outputs: Any, replayed: int, comments: list[str]) -> AsyncGenerator[Any, None]:
    """Adds a comment for each new step. An answer cannot continue after its last step, which is only marked."""
    try:
        async for output in outputs:
            if output.finished:
                comments.append(": rowen-tokens end\n\n")
            elif replayed:
                replayed -= 1
            else:
                comments.append(f": rowen-tokens {' '.join(map(str, output.outputs[0].token_ids))}\n\n")
            yield output
    finally:
        await outputs.aclose()


async def _counted(outputs: Any, counts: list[int], comments: list[str]) -> AsyncGenerator[Any, None]:
    """Adds a comment with the totals after each step. The prompts of one request share `counts`."""
    is_first = True
    try:
        async for output in outputs:
            counts[0] += (output.num_cached_tokens or 0) if is_first else 0
            counts[1] += sum(len(choice.token_ids) for choice in output.outputs)
            comments.append(f": rowen-counts {counts[0]} {counts[1]}\n\n")
            is_first = False
            yield output
    finally:
        await outputs.aclose()
