"""Reads streams with the official clients, checks their structure, and reduces them to what must survive a move."""

import json
from collections import defaultdict
from dataclasses import dataclass

import anthropic
import openai

MODEL = "smollm"
QUESTION = [{"role": "user", "content": "What is the weather like?"}]
PROPERTIES = {"city": {"type": "string"}, "days": {"type": "integer"}}
SCHEMA = {"type": "object", "properties": PROPERTIES, "required": list(PROPERTIES), "additionalProperties": False}
# The members that differ between two uninterrupted answers. `usage` is compared without its cached tokens.
VARYING = {"id", "item_id", "call_id", "created_at", "signature", "sequence_number", "usage", "temperature"}


@dataclass(frozen=True)
class Answer:
    content: str
    prompt_tokens: int
    output_tokens: int


def answer(content, prompt_tokens, output_tokens):
    stable = lambda members: {key: value for key, value in members.items() if key not in VARYING}
    content = json.loads(json.dumps(content), object_hook=stable)
    return Answer(json.dumps(content, sort_keys=True, ensure_ascii=False), prompt_tokens, output_tokens)


class Clients:
    """Each method streams an answer of one kind: `tools`, `strict`, `forced`, `json`, `stop` or `plain`."""

    def __init__(self, url, key, has_output_indexes):
        self.openai = openai.OpenAI(base_url=f"{url}/v1", api_key=key, max_retries=0)
        self.anthropic = anthropic.Anthropic(base_url=url, api_key=key, max_retries=0)
        self.has_output_indexes = has_output_indexes

    def chat(self, kind, **options):
        function = {"name": "weather", "parameters": SCHEMA, "strict": kind == "strict"}
        tools = {"tools": [{"type": "function", "function": function}], "parallel_tool_calls": True}
        options |= {
            "forced": tools | {"tool_choice": "required"},
            "json": {"response_format": {"type": "json_schema", "json_schema": {"name": "trip", "schema": SCHEMA}}},
            "stop": {"stop": ["those reports", "right away"]},
            "plain": {},
        }.get(kind, tools)
        options |= {"max_tokens": 200, "stream_options": {"include_usage": True}}
        with self.openai.chat.completions.stream(model=MODEL, messages=QUESTION, **options) as stream:
            chunks = [event.chunk for event in stream if event.type == "chunk"]
            final = stream.get_final_completion()
        assert len({chunk.id for chunk in chunks}) == 1, "the ID changes"
        assert sum(bool(it.finish_reason) for chunk in chunks for it in chunk.choices) == 1, "not one finish reason"
        choice, usage = final.choices[0], final.usage
        content = [choice.message.to_dict(exclude_none=True, warnings=False), choice.finish_reason]
        # vLLM's count of reasoning tokens depends on how many tokens each step has, even without an interruption.
        content.append(bool(usage.completion_tokens_details))
        return answer(content, usage.prompt_tokens, usage.completion_tokens)

    def responses(self, kind, **options):
        function = {"type": "function", "name": "weather", "parameters": SCHEMA, "strict": kind == "strict"}
        tools = {"tools": [function], "parallel_tool_calls": True}
        options |= {
            "forced": tools | {"tool_choice": "required"},
            "json": {"text": {"format": {"type": "json_schema", "name": "trip", "schema": SCHEMA}}},
            "plain": {},
        }.get(kind, tools)
        options |= {"model": MODEL, "input": QUESTION[0]["content"], "max_output_tokens": 200}
        # The client's accumulator needs members that llama.cpp never sends.
        api = self.openai.responses
        with api.stream(**options) if self.has_output_indexes else api.create(stream=True, **options) as stream:
            events = [event.to_dict(warnings=False) for event in stream]
        final, deltas = events[-1]["response"], defaultdict(str)
        identify = lambda item: item.get("id") or item["call_id"]
        ids = [identify(event["item"]) for event in events if event["type"] == "response.output_item.added"]
        assert ids == list(map(identify, final["output"])), "the final items have other IDs"
        for number, event in enumerate(events):
            assert event.get("sequence_number", number) == number, "a sequence number is wrong"
            assert event.get("response", final)["id"] == final["id"], "the ID changes"
            if name := identify(event["item"]) if "item" in event else event.get("item_id"):
                assert ids.index(name) == event.get("output_index", ids.index(name)), "an index is wrong"
                deltas[ids.index(name)] += event.get("delta", "")
        usage, others = final["usage"], [event for event in events if "delta" not in event]
        return answer([deltas, others], usage["input_tokens"], usage["output_tokens"])

    def messages(self, kind, **options):
        tools = {"tools": [{"name": "weather", "input_schema": SCHEMA, "strict": kind == "strict"}]}
        options |= {
            "forced": tools | {"tool_choice": {"type": "any"}},
            "json": {"output_config": {"format": {"type": "json_schema", "schema": SCHEMA}}},
            "stop": {"stop_sequences": ["those reports", "right away"]},
            "plain": {},
        }.get(kind, tools)
        with self.anthropic.messages.stream(model=MODEL, messages=QUESTION, max_tokens=200, **options) as stream:
            order = [(it.type, getattr(it, "index", None)) for it in stream if it.type.endswith(("_start", "_stop"))]
            final = stream.get_final_message()
        usage = final.usage
        prompt = usage.input_tokens + (usage.cache_read_input_tokens or 0) + (usage.cache_creation_input_tokens or 0)
        return answer([final.to_dict(warnings=False), order], prompt, usage.output_tokens)
