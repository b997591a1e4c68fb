"""The behavior of engines that the gateway relies on.

A check sends requests and returns what it observed. `expect` lists the right result for each kind of engine. Results
never depend on the model or its tokenizer, so that the simulation can give the same ones as vLLM.
"""

import http.client
import itertools
import json
import threading
import uuid
from contextlib import ExitStack, closing, suppress

from conformance_engines import MODEL

CHAT, COMPLETIONS, RESPONSES, MESSAGES = "/v1/chat/completions", "/v1/completions", "/v1/responses", "/v1/messages"
ROUTES = (CHAT, COMPLETIONS, RESPONSES, MESSAGES)
# It fills more than one block of the cache. On every engine and route, its answer has more than `UNLIMITED` tokens.
PROMPT = "Count from one to fifty in words, please, and do not stop before you have reached the very end of it."
UNLIMITED = 18
GRACE_SECONDS = 10
# The fields that the gateway adds to a stream with choices, and to one that it may have to continue.
RUNNING_COUNTS = {"stream_options": {"include_usage": True, "continuous_usage_stats": True}, "timings_per_token": True}
TRACED = {"vllm": {"return_token_ids": True}, "llama_cpp": {"n_probs": 1}}

CHECKS = []


def expect(*arguments, both=None, **by_kind):
    """Registers a call of a check. It runs only on the kinds of engine that have a result."""

    def register(check):
        CHECKS.append((check, arguments, by_kind or {"vllm": both, "llama_cpp": both}))
        return check

    return register


def request(route, limit=None, **fields):
    messages = {"messages": [{"role": "user", "content": PROMPT}]}
    body = {COMPLETIONS: {"prompt": PROMPT}, RESPONSES: {"input": PROMPT}}.get(route, messages)
    if limit:
        body["max_output_tokens" if route == RESPONSES else "max_tokens"] = limit
    return {"model": MODEL, "temperature": 0, "ignore_eos": True, **body, **fields}


def stream(engine, route, limit=None, **fields):
    """Yields the JSON events of a stream, which is requested as the gateway does."""
    options = RUNNING_COUNTS if route in (CHAT, COMPLETIONS) else {}
    events = engine.events(route, request(route, limit, stream=True, **options, **fields))
    with closing(events):
        yield from itertools.takewhile(lambda event: event != "[DONE]", events)


def at(value, *path):
    """Returns a nested value, or None if it is missing."""
    with suppress(LookupError, TypeError):
        for key in path:
            value = value[key]
        return value


def text(event):
    choice, delta = at(event, "choices", 0), event.get("delta")
    found = at(choice, "text") or at(choice, "delta", "content") or at(delta, "text")
    return found or (delta if isinstance(delta, str) else "")


def counts(event):
    """Returns the prompt, cached and output tokens of a response or an event. The prompt includes the cached tokens."""
    usage = event.get("usage") or at(event, "response", "usage") or at(event, "message", "usage")
    if not usage:
        timings = event.get("timings")
        return timings and (timings["cache_n"] + timings["prompt_n"], timings["cache_n"], timings["predicted_n"])
    if "prompt_tokens" in usage:
        return usage["prompt_tokens"], at(usage, "prompt_tokens_details", "cached_tokens"), usage["completion_tokens"]
    if "input_tokens_details" in usage:
        return usage["input_tokens"], usage["input_tokens_details"]["cached_tokens"], usage["output_tokens"]
    parts = [usage.get(key) for key in ("input_tokens", "cache_read_input_tokens", "cache_creation_input_tokens")]
    return sum(filter(None, parts)), parts[1], usage["output_tokens"]


def outline(event):
    """Describes an event, for example as `text length prompt output=2`."""
    choice, (prompt, cached, output) = at(event, "choices", 0), counts(event) or (None, None, None)
    words = [event.get("type"), at(choice, "delta", "role"), text(event) and "text", at(choice, "finish_reason")]
    words += [at(event, "delta", "stop_reason"), event.get("choices") == [] and "totals"]
    words += [prompt and "prompt", cached is not None and "cached", output is not None and f"output={output}"]
    return " ".join(filter(None, words))


def tokenize(engine, string):
    field = "content" if engine.kind == "llama_cpp" else "prompt"
    return engine.call("/tokenize", {"model": MODEL, "add_special_tokens": False, field: string})["tokens"]


# Output limits (size.rs)


@expect(COMPLETIONS, {}, vllm=16, llama_cpp=None)
@expect(COMPLETIONS, {"max_tokens": None}, vllm=16, llama_cpp=None)
@expect(COMPLETIONS, {"max_tokens": 3, "max_completion_tokens": 2}, vllm=3, llama_cpp=2)
@expect(COMPLETIONS, {"max_tokens": 3, "n_predict": 2}, vllm=3, llama_cpp=2)
@expect(COMPLETIONS, {"max_tokens": "2"}, llama_cpp=None)
@expect(CHAT, {}, both=None)
@expect(CHAT, {"max_tokens": None, "max_output_tokens": 2}, both=None)
@expect(CHAT, {"max_tokens": 3, "max_completion_tokens": 2}, both=2)
@expect(CHAT, {"max_tokens": 2, "max_completion_tokens": 3}, both=3)
@expect(CHAT, {"max_tokens": 2, "max_completion_tokens": None}, both=2)
@expect(CHAT, {"max_completion_tokens": 2, "n_predict": 3}, vllm=2, llama_cpp=3)
@expect(RESPONSES, {"max_output_tokens": None}, both=None)
@expect(RESPONSES, {"max_output_tokens": 2, "max_tokens": 3}, both=2)
@expect(RESPONSES, {"max_output_tokens": 2, "max_completion_tokens": 3}, vllm=2, llama_cpp=3)
@expect(MESSAGES, {"max_tokens": 2, "max_completion_tokens": 3, "max_output_tokens": 3}, both=2)
def output_limit(engine, route, fields):
    """Returns the length of the answer, or None if it has no limit."""
    deltas = 0
    for event in stream(engine, route, **fields):
        deltas += bool(text(event))
        if deltas == UNLIMITED:
            return None
    return counts(event)[2] if route != MESSAGES else deltas


@expect(vllm=[200, 200, 400], llama_cpp=[200, 200, 200])
def limit_at_and_beyond_the_context(engine):
    """A continuation asks for exactly the rest of the context, whose length is in the model list."""
    model = engine.call("/v1/models")["data"][0]
    context = model.get("max_model_len") or model["meta"]["n_ctx"]
    limits = (context - len(tokenize(engine, PROMPT)), context, context + 1)
    return [engine.status(COMPLETIONS, request(COMPLETIONS, limit, stream=True)) for limit in limits]


# Counts (usage.rs, meter.rs, transcript.rs)


@expect(
    CHAT,
    vllm=[
        "assistant prompt cached output=0",
        "text prompt output=1",
        "text length prompt output=2",
        "totals prompt cached output=2",
    ],
    llama_cpp=[
        "assistant",
        "text prompt cached output=1",
        "text prompt cached output=2",
        "length",
        "totals prompt cached output=2",
    ],
)
@expect(
    COMPLETIONS,
    vllm=["text prompt output=1", "text length prompt output=2", "totals prompt cached output=2"],
    llama_cpp=["text prompt cached output=1", "text prompt cached output=2", "length prompt cached output=2"],
)
@expect(
    RESPONSES,
    **{
        kind: [
            "response.created",
            "response.in_progress",
            "response.output_item.added",
            "response.content_part.added",
            *["response.output_text.delta text"] * 2,
            "response.output_text.done",
            "response.content_part.done",
            "response.output_item.done",
            f"response.{status} prompt cached output=2",
        ]
        for kind, status in (("vllm", "incomplete"), ("llama_cpp", "completed"))
    },
)
@expect(
    MESSAGES,
    **{
        kind: [
            "message_start prompt cached output=0",
            "content_block_start",
            *["content_block_delta text"] * 2,
            "content_block_stop",
            f"message_delta max_tokens {final}",
            "message_stop",
        ]
        for kind, final in (("vllm", "prompt cached output=2"), ("llama_cpp", "output=2"))
    },
)
def events_of_two_tokens(engine, route):
    return [outline(event) for event in stream(engine, route, 2)]


@expect(both={CHAT: True, COMPLETIONS: True, RESPONSES: False, MESSAGES: False})
def stream_ends_with_done(engine):
    return {route: list(engine.events(route, request(route, 1, stream=True)))[-1] == "[DONE]" for route in ROUTES}


@expect(both=dict.fromkeys(ROUTES, (1, 1)))
def recount_has_the_same_prompt(engine):
    """Returns the number of different prompt counts in a stream and a recount, and the output of the recount."""
    results = {}
    for route in ROUTES:
        prompt, _, output = counts(engine.call(route, request(route, 1)))
        streamed = {found[0] for found in map(counts, stream(engine, route, 2)) if found and found[0]}
        results[route] = len(streamed | {prompt}), output
    return results


def batch(engine, route):
    """Returns the fields for two choices of each prompt, and the names of the possible prompt counts."""
    fields = {"n": 2, "temperature": 0.01}
    if route == CHAT:
        return fields, {counts(engine.call(CHAT, request(CHAT, 1)))[0]: "first"}
    first, second = len(tokenize(engine, PROMPT)), len(tokenize(engine, "a b c"))
    return fields | {"prompt": [PROMPT, "a b c"]}, {first: "first", second: "second", first + second: "both"}


@expect(CHAT, vllm=(2, "first", 6), llama_cpp=(2, "first", 3))
@expect(COMPLETIONS, vllm=(4, "both", 12), llama_cpp=(4, "first", 3))
def usage_of_several_choices(engine, route):
    """llama.cpp reports only the first choice, so the gateway bills an upper bound."""
    fields, names = batch(engine, route)
    answer = engine.call(route, request(route, 3, **fields))
    prompt, _, output = counts(answer)
    return len(answer["choices"]), names.get(prompt), output


@expect(
    CHAT,
    vllm={0: ("first", 3), 1: ("first", 3), "totals": [("first", 6)]},
    llama_cpp={0: ("first", 3), 1: ("first", 3), "totals": [("first", 3), ("first", 3)]},
)
@expect(
    COMPLETIONS,
    vllm={0: ("first", 3), 1: ("first", 3), 2: ("second", 3), 3: ("second", 3), "totals": [("both", 12)]},
    llama_cpp={0: ("first", 3), 1: ("first", 3), 2: ("second", 3), 3: ("second", 3), "totals": []},
)
def running_counts_of_several_choices(engine, route):
    """Returns the last count of each choice, and the totals."""
    (fields, names), found = batch(engine, route), {"totals": []}
    for event in filter(counts, stream(engine, route, 3, **fields)):
        prompt, _, output = counts(event)
        if event["choices"]:
            found[event["choices"][0]["index"]] = names.get(prompt), output
        else:
            found["totals"].append((names.get(prompt), output))
    return found


@expect(llama_cpp=["stop", "stop"])
def totals_follow_their_choice(engine):
    """Returns the finish reason before each event with totals. Only the totals include the end-of-text token."""
    messages = [{"role": "user", "content": "Say hi"}]
    events = stream(engine, CHAT, 40, messages=messages, n=2, ignore_eos=False)
    return [before["choices"][0]["finish_reason"] for before, it in itertools.pairwise(events) if not it["choices"]]


@expect(both=([3], [3, 2]))
def prompts_of_token_ids(engine):
    def prompt_counts(prompt):
        events = [it for it in stream(engine, COMPLETIONS, 1, prompt=prompt) if it["choices"]]
        return [count for _, count in sorted({(it["choices"][0]["index"], counts(it)[0]) for it in events})]

    return prompt_counts([81, 278, 265]), prompt_counts([[81, 278, 265], [81, 278]])


@expect(CHAT, vllm=[1, 4, 6], llama_cpp=[1, 2, 3, 4, 5, 6])
@expect(COMPLETIONS, vllm=[1, 4, 6], llama_cpp=[1, 2, 3, 4, 5, 6])
def running_counts_with_a_stream_interval(engine, route):
    return [counts(event)[2] for event in stream(engine, route, 6, stream_interval=3) if text(event)]


@expect(CHAT, True, vllm=[1, 2], llama_cpp=[1])
@expect(COMPLETIONS, 1, both=[1, 2])
def withheld_tokens_are_counted(engine, route, logprobs):
    """Returns the running count at each token that has log probabilities but no text."""
    stop = "".join(map(text, stream(engine, route, 2))) + "#" * 40
    found = []
    for event in stream(engine, route, 3, stop=[stop], logprobs=logprobs):
        if own := at(event, "choices", 0, "logprobs"):
            # vLLM merges the tokens that it has not sent yet. Text then comes only with the last of them.
            tokens, count = len(own.get("tokens") or own["content"]), counts(event)[2]
            found += range(count - tokens + 1, count + (not text(event)))
    return found


@expect(both=(True, ["stop"], 3))
def stop_string_is_removed_but_counted(engine):
    first, *rest = filter(None, map(text, stream(engine, CHAT, 3)))
    events = list(stream(engine, CHAT, 9, stop="".join(rest)))
    reasons = [reason for event in events if (reason := at(event, "choices", 0, "finish_reason"))]
    return "".join(map(text, events)) == first, reasons, counts(events[-1])[2]


@expect(both=(4, True))
def tokenizer_agrees_with_the_counts(engine):
    delivered = "".join(map(text, stream(engine, RESPONSES, 4)))
    counted = engine.call(f"{MESSAGES}/count_tokens", request(MESSAGES))["input_tokens"]
    return len(tokenize(engine, delivered)), counted == counts(engine.call(MESSAGES, request(MESSAGES, 1)))[0]


# Caches (request.rs)


@expect(CHAT, both=[False, True, False])
@expect(COMPLETIONS, both=[False, True, False])
@expect(RESPONSES, both=[False, True, False])
# llama.cpp ignores `cache_prompt` on this route, so only LLAMA_ARG_CACHE_PROMPT separates tenants.
@expect(MESSAGES, vllm=[False, True, False], llama_cpp=[False, False, False])
def prompt_is_cached(engine, route):
    """Sends a prompt three times. Only the second request may use the cache."""
    if engine.kind == "llama_cpp":
        options = [{"cache_prompt": is_allowed} for is_allowed in (False, True, False)]
    else:
        own, other = uuid.uuid4().hex, uuid.uuid4().hex
        options = [{"cache_salt": salt} for salt in (own, own, other)]
    return [counts(engine.call(route, request(route, 1, **fields)))[1] > 0 for fields in options]


# Continuations (trace.rs, resume.rs)


@expect(CHAT, both=(3, True))
@expect(COMPLETIONS, both=(3, True))
def answer_continues_from_token_ids(engine, route):
    """Returns the number of IDs in three deltas, and whether a completion of those IDs has the rest of the answer."""
    events = list(stream(engine, route, 6, **TRACED[engine.kind]))
    deltas = list(filter(text, events))
    choices = [event["choices"][0] for event in deltas[:3]]
    if engine.kind == "llama_cpp":
        prompt = engine.call("/apply-template", request(CHAT))["prompt"] if route == CHAT else PROMPT
        output = [token["id"] for choice in choices for token in choice["logprobs"]["content"]]
        body = {"content": [prompt, *output], "add_special": True, "parse_special": True}
        ids = engine.call("/tokenize", body)["tokens"]
        assert engine.call("/detokenize", {"tokens": ids})["content"] == prompt + "".join(map(text, deltas[:3]))
    else:
        prompt = events[0]["prompt_token_ids"] if route == CHAT else choices[0]["prompt_token_ids"]
        ids = prompt + [token for choice in choices for token in choice["token_ids"]]
    rest = "".join(map(text, stream(engine, COMPLETIONS, 3, prompt=ids)))
    return len(ids) - counts(events[-1])[0], rest == "".join(map(text, deltas[3:]))


# Errors and the probe (forward.rs, instance.rs)


@expect(CHAT, {"messages": 5}, both=(400, True))
@expect(CHAT, {"messages": 5, "stream": True}, both=(400, True))
@expect(COMPLETIONS, {"prompt": None}, both=(400, True))
@expect(COMPLETIONS, {"prompt": "a " * 140_000, "stream": True}, both=(400, True))
@expect(CHAT, {"n": 0}, vllm=(400, True), llama_cpp=(200, False))
@expect(RESPONSES, {"input": 5}, both=(400, True))
@expect(CHAT, {"max_tokens": 0}, vllm=(400, True), llama_cpp=(200, False))
@expect(MESSAGES, {"max_tokens": None}, vllm=(400, True))
@expect(CHAT, {"a_future_field": {}}, both=(200, False))
def status_and_error_message(engine, route, fields):
    """The gateway would send a request to other instances after a server error."""
    with engine.send(route, request(route, 1) | fields) as response:
        return response.status, isinstance(at(json.load(response), "error", "message"), str)


@expect(both=[MODEL])
def model_names(engine):
    return [model["id"] for model in engine.call("/v1/models")["data"]]


@expect(CHAT, vllm={401}, llama_cpp={401}, bare_vllm={401})
@expect(COMPLETIONS, both={401})
@expect(RESPONSES, both={401})
@expect(MESSAGES, both={401})
@expect("/tokenize", both={401})
@expect("/invocations", vllm={401}, bare_vllm={400})
@expect("/generative_scoring", vllm={401})
def status_without_the_key(engine, path):
    """The probe sends an empty object. It reports an engine that answers /invocations with 400 as exposed."""
    return {engine.status(path, {}, key) for key in (None, "wrong")}


@expect(vllm=401, bare_vllm=200)
def invocations_generate_without_the_key(engine):
    return engine.status("/invocations", request(CHAT, 1), key=None)


@expect("/health", both=200)
@expect("/metrics", vllm=200)
def route_needs_no_key(engine, path):
    return engine.status(path, key=None)


# This check stops the engine, so it must be the last.
@expect(both=set())
def stopped_engine_claims_no_success(engine):
    """Returns the finish reasons of a stream that a preemption ends, except those that mean a failure."""
    events, reasons = stream(engine, CHAT, 1_900), set()
    next(filter(text, events))
    engine.process.terminate()
    # After SIGTERM, llama.cpp can keep a stream open without sending anything until it is killed.
    kill = threading.Timer(GRACE_SECONDS, engine.process.kill)
    kill.start()
    with ExitStack() as stack, suppress(ConnectionError, http.client.IncompleteRead):
        stack.callback(kill.cancel)
        for event in events:
            reasons.add(at(event, "choices", 0, "finish_reason"))
    return reasons - {None, "abort", "error"}
