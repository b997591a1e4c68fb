"""Tests of the unmodified `openai` and `anthropic` packages. `compatibility.py` runs them against its cluster.

Each test has its own API key, so that it can compare its bill with the usage that the client saw.
"""

import json
import os
import subprocess
import time
import unittest
from typing import Any

import anthropic
import openai
from settings import IDLE_MODEL, MODEL, PROPAGATION, TENANT

URL = os.environ["GATEWAY_URL"]
QUESTION: Any = [{"role": "user", "content": "What is the capital of France?"}]
SCHEMA = {"type": "object", "properties": {"city": {"type": "string", "enum": ["Paris", "Rome"]}}, "required": ["city"]}
# The model is too small to call a tool unless the conversation contains an example.
ROME, PARIS = {"role": "user", "content": "Rome"}, {"role": "user", "content": "Paris"}
ARGUMENTS = '{"city": "Rome"}'
CHAT_TOOLS: Any = {
    "tools": [{"type": "function", "function": {"name": "weather", "parameters": SCHEMA}}],
    "messages": [
        ROME,
        {
            "role": "assistant",
            "tool_calls": [{"id": "c1", "type": "function", "function": {"name": "weather", "arguments": ARGUMENTS}}],
        },
        {"role": "tool", "tool_call_id": "c1", "content": "Sun"},
        PARIS,
    ],
    "tool_choice": "required",
    "parallel_tool_calls": False,
    "max_tokens": 40,
}
RESPONSES_TOOLS: Any = {
    "tools": [{"type": "function", "name": "weather", "parameters": SCHEMA}],
    "input": [
        ROME,
        {"type": "function_call", "call_id": "c1", "name": "weather", "arguments": ARGUMENTS},
        {"type": "function_call_output", "call_id": "c1", "output": "Sun"},
        PARIS,
    ],
    "tool_choice": "required",
    "parallel_tool_calls": False,
    "max_output_tokens": 40,
}
MESSAGES_TOOLS: Any = {
    "tools": [{"name": "weather", "input_schema": SCHEMA}],
    "messages": [
        ROME,
        {
            "role": "assistant",
            "content": [{"type": "tool_use", "id": "c1", "name": "weather", "input": {"city": "Rome"}}],
        },
        {"role": "user", "content": [{"type": "tool_result", "tool_use_id": "c1", "content": "Sun"}]},
        PARIS,
    ],
    "tool_choice": {"type": "any"},
    "max_tokens": 40,
}
GREEDY: Any = {"model": MODEL, "extra_body": {"temperature": 0}}
TINY: Any = {"model": MODEL, "messages": [{"role": "user", "content": "Hi"}], "max_tokens": 1}


def rowen(*arguments: str) -> Any:
    return json.loads(subprocess.check_output([os.environ["ROWEN"], *arguments, "-o", "json"]))


class GatewayTest(unittest.TestCase):
    def setUp(self) -> None:
        self.use_key()

    def use_key(self, *flags: str) -> None:
        """Creates a key, and clients that use it and do not retry."""
        created = rowen("key", "create", f"test-{time.monotonic_ns()}", "--tenant", TENANT, *flags)
        self.key = str(created["key"]["id"])
        self.openai = self.enterContext(openai.OpenAI(base_url=f"{URL}/v1", api_key=created["secret"], max_retries=0))
        self.anthropic = self.enterContext(anthropic.Anthropic(base_url=URL, api_key=created["secret"], max_retries=0))
        # The key reaches the gateway within a second.
        time.sleep(1)

    def assert_billed(self, input_tokens: int, output_tokens: int, cached_tokens: int = 0) -> None:
        self.assertGreater(input_tokens, 0)
        expected = {"input_tokens": input_tokens, "cached_tokens": cached_tokens, "output_tokens": output_tokens}
        billed = lambda: {
            kind: count for kind, count in rowen("key", "show", self.key)["used"].items() if kind in expected
        }
        deadline = time.monotonic() + PROPAGATION
        while billed() != expected and time.monotonic() < deadline:
            time.sleep(0.2)
        self.assertEqual(billed(), expected)


class OpenAI(GatewayTest):
    def test_models(self) -> None:
        self.assertEqual({model.id for model in self.openai.models.list()}, {MODEL, IDLE_MODEL})
        self.assertEqual(self.openai.models.retrieve(MODEL).id, MODEL)

    def test_chat_and_stream_agree(self) -> None:
        whole = self.openai.chat.completions.create(messages=QUESTION, max_tokens=8, **GREEDY)
        self.assertIn("Paris", whole.choices[0].message.content)
        self.assertEqual(whole.model, MODEL)
        self.assertTrue(whole._request_id)
        chunks = list(self.openai.chat.completions.create(messages=QUESTION, max_tokens=8, stream=True, **GREEDY))
        text = "".join(chunk.choices[0].delta.content or "" for chunk in chunks)
        self.assertEqual(text, whole.choices[0].message.content)
        # The client requested neither usage nor the fields that the gateway needs.
        self.assertFalse([chunk for chunk in chunks if chunk.usage or chunk.model_extra or chunk.choices[0].logprobs])
        # The repeated prompt is not cached, because other tenants can use the same engine.
        self.assert_billed(2 * whole.usage.prompt_tokens, 2 * whole.usage.completion_tokens)

    def test_completions_and_embeddings(self) -> None:
        completion = self.openai.completions.create(prompt="A B C D E F", max_tokens=3, **GREEDY)
        self.assertEqual(completion.choices[0].text, " G H I")
        embeddings = self.openai.embeddings.create(model=MODEL, input=["Paris", "Rome"])
        self.assertEqual([len(item.embedding) for item in embeddings.data], [576, 576])
        self.assert_billed(completion.usage.prompt_tokens + embeddings.usage.prompt_tokens, 3)

    def test_tools(self) -> None:
        whole = self.openai.chat.completions.create(**CHAT_TOOLS, **GREEDY)
        with self.openai.chat.completions.stream(**CHAT_TOOLS, **GREEDY) as stream:
            streamed = stream.get_final_completion()
        for answer in (whole, streamed):
            [call] = answer.choices[0].message.tool_calls
            self.assertEqual((call.function.name, json.loads(call.function.arguments)), ("weather", {"city": "Paris"}))
            self.assertTrue(call.id)
        self.assert_billed(2 * whole.usage.prompt_tokens, 2 * whole.usage.completion_tokens)

    def test_responses(self) -> None:
        whole = self.openai.responses.create(input=QUESTION, max_output_tokens=8, **GREEDY)
        self.assertIn("Paris", whole.output_text)
        events = list(self.openai.responses.create(input=QUESTION, max_output_tokens=8, stream=True, **GREEDY))
        text = "".join(event.delta for event in events if event.type == "response.output_text.delta")
        self.assertEqual((text, events[-1].type), (whole.output_text, "response.completed"))
        self.assert_billed(2 * whole.usage.input_tokens, 2 * whole.usage.output_tokens)

    def test_abandoned_response_is_billed_for_its_prompt(self) -> None:
        request: Any = {"input": "Count from 1 to 100.", "instructions": "Use digits.", **GREEDY}
        whole = self.openai.responses.create(max_output_tokens=1, **request)
        with self.openai.responses.create(max_output_tokens=200, stream=True, **request) as events:
            next(event for event in events if event.type == "response.output_text.delta")
        time.sleep(PROPAGATION)
        used = rowen("key", "show", self.key)["used"]
        self.assertEqual(used["input_tokens"], 2 * whole.usage.input_tokens)

    def test_responses_with_tools(self) -> None:
        *_, last = self.openai.responses.create(stream=True, **RESPONSES_TOOLS, **GREEDY)
        [call] = [item for item in last.response.output if item.type == "function_call"]
        self.assertEqual((call.name, json.loads(call.arguments)), ("weather", {"city": "Paris"}))
        self.assert_billed(last.response.usage.input_tokens, last.response.usage.output_tokens)

    def test_errors(self) -> None:
        with self.assertRaises(openai.NotFoundError) as caught:
            self.openai.chat.completions.create(**TINY | {"model": "other"})
        self.assertEqual(caught.exception.code, "model_not_found")
        with self.assertRaisesRegex(openai.BadRequestError, "previous_response_id"):
            self.openai.responses.create(model=MODEL, input="Hi", previous_response_id="resp_1")
        # This error comes from the engine.
        with self.assertRaisesRegex(openai.BadRequestError, "context size"):
            self.openai.completions.create(model=MODEL, prompt="word " * 3000, stream=True)
        rowen("key", "revoke", self.key)
        time.sleep(1)
        with self.assertRaises(openai.AuthenticationError):
            self.openai.chat.completions.create(**TINY)

    def test_a_request_above_the_budget_is_rejected_and_not_retried(self) -> None:
        self.use_key("--budget", "0.000001/day")
        with self.assertRaises(openai.RateLimitError) as caught:
            self.openai.with_options(max_retries=2).chat.completions.create(**TINY)
        self.assertEqual(caught.exception.code, "budget_exceeded")
        self.assertEqual(caught.exception.request.headers["x-stainless-retry-count"], "0")

    def test_first_request_wakes_a_model_whose_only_tenant_gets_the_prompt_cache(self) -> None:
        client = self.openai.with_options(max_retries=2)
        first, second = (client.chat.completions.create(**TINY | {"model": IDLE_MODEL}).usage for _ in range(2))
        cached = second.prompt_tokens_details.cached_tokens
        self.assertGreater(cached, 0)
        self.assert_billed(first.prompt_tokens + second.prompt_tokens - cached, 2, cached)


class Anthropic(GatewayTest):
    def test_models(self) -> None:
        self.assertEqual({model.id for model in self.anthropic.models.list()}, {MODEL, IDLE_MODEL})

    def test_messages_stream_and_count_agree(self) -> None:
        whole = self.anthropic.messages.create(messages=QUESTION, max_tokens=8, **GREEDY)
        self.assertIn("Paris", whole.content[0].text)
        self.assertTrue(whole._request_id)
        with self.anthropic.messages.stream(messages=QUESTION, max_tokens=8, **GREEDY) as stream:
            self.assertEqual(stream.get_final_text(), whole.content[0].text)
        counted = self.anthropic.messages.count_tokens(model=MODEL, messages=QUESTION)
        self.assertEqual(counted.input_tokens, whole.usage.input_tokens)
        self.assert_billed(2 * whole.usage.input_tokens, 2 * whole.usage.output_tokens)

    def test_tools(self) -> None:
        with self.anthropic.messages.stream(**MESSAGES_TOOLS, **GREEDY) as stream:
            message = stream.get_final_message()
        call = next(block for block in message.content if block.type == "tool_use")
        self.assertEqual((call.name, call.input), ("weather", {"city": "Paris"}))
        self.assert_billed(message.usage.input_tokens, message.usage.output_tokens)

    def test_errors(self) -> None:
        with self.assertRaisesRegex(anthropic.NotFoundError, "not_found_error"):
            self.anthropic.messages.create(**TINY | {"model": "other"})
        with self.assertRaisesRegex(anthropic.AuthenticationError, "authentication_error"):
            self.anthropic.with_options(api_key="sk-rowen-wrong").messages.create(**TINY)


class Retries(GatewayTest):
    def check_retry(self, client: Any, request: Any, error: type[Exception]) -> None:
        with self.assertRaises(error):
            for _ in range(60):
                request(client)
        # The client's own backoff totals less than 2 s, so it succeeds only if it follows `Retry-After`.
        self.assertGreater(request(client.with_options(max_retries=2)).retries_taken, 0)

    def test_openai(self) -> None:
        self.use_key("--rpm", "6")
        request = lambda client: client.embeddings.with_raw_response.create(model=MODEL, input="Hi")
        self.check_retry(self.openai, request, openai.RateLimitError)

    def test_anthropic(self) -> None:
        self.use_key("--rpm", "6")
        request = lambda client: client.messages.with_raw_response.count_tokens(model=MODEL, messages=QUESTION)
        self.check_retry(self.anthropic, request, anthropic.RateLimitError)


if __name__ == "__main__":
    unittest.main()
