"""Generates requests from the engines' fields, each with the point at which a connection is cut."""

import itertools
from dataclasses import dataclass, field

from fields import CHAT, COMPLETIONS, DOUBTFUL, MESSAGES, RESPONSES, TEXTS, values
from wire import Leave, Response

PROMPTS = {CHAT: "messages", COMPLETIONS: "prompt", RESPONSES: "input", MESSAGES: "messages"}
LIMITS = {CHAT: "max_tokens", COMPLETIONS: "max_tokens", RESPONSES: "max_output_tokens", MESSAGES: "max_tokens"}
# The fields that change how tokens reach a client are used more often than the others.
FREQUENT = """echo include logprobs min_tokens n return_token_ids stop stop_sequences stream_interval stream_options
    tool_choice""".split()
GRAMMARS = ["tool_choice", "structured_outputs", "response_format", "text", "output_config"]
# The usual size of a streamed answer of a dozen tokens.
STREAM_BYTES = {CHAT: 3500, COMPLETIONS: 3500, RESPONSES: 5500, MESSAGES: 1500}
WHOLE_BYTES = 800
# An answer of this length outlasts the time that a preemption takes.
PREEMPTED_TOKENS = 200


@dataclass
class Case:
    name: str
    route: str
    body: dict
    leave: Leave = field(default_factory=Leave)
    # The engine closes its first connection after this many bytes.
    cut: int | None = None
    response: Response | None = None


class Generator:
    def __init__(self, rng, fields):
        self.rng, self.fields, self.numbers = rng, fields, itertools.count()
        self.decks = {route: self.deal(names) for route, names in fields.items()}
        self.routes = self.deal([CHAT] * 4 + [COMPLETIONS] * 3 + [RESPONSES] * 3 + [MESSAGES] * 2)
        self.doubtful = self.deal(DOUBTFUL)

    def deal(self, items):
        """Yields every item once before it repeats any."""
        while True:
            yield from self.rng.sample(items, len(items))

    def with_cut(self):
        """Returns a case in which the client, the engine, both or neither may cut a connection."""
        rng, number = self.rng, next(self.numbers)
        kind = rng.choices(["none", "upload", "early", "client", "engine", "both"], [8, 2, 10, 40, 30, 10])[0]
        if number % 14 == 13:
            route, name, value = next(self.doubtful)
            body = self.body(route, []) | {name: value}
        elif number % 14 in (3, 9):
            # Many fields prevent a continuation, so these streams have few.
            route, kind = rng.choice([CHAT, COMPLETIONS]), rng.choice(["engine", "engine", "both"])
            body = self.plain_stream(route, rng.choice([12, 16]))
        elif number % 14 == 6:
            # A tool call needs more tokens than other answers.
            route = rng.choice([CHAT, RESPONSES, MESSAGES])
            body = self.body(route, ["tool_choice"]) | {"stream": True, LIMITS[route]: 32}
        else:
            route = next(self.routes)
            frequent = [name for name in FREQUENT if name in self.fields[route] and rng.random() < 0.2]
            body = self.body(route, [*itertools.islice(self.decks[route], 6), *frequent])
        case, size = Case(f"case{number}", route, body), STREAM_BYTES[route] if body["stream"] else WHOLE_BYTES
        if kind in ("engine", "both"):
            case.cut = rng.randrange(size)
        if kind in ("client", "both"):
            case.leave = Leave(after_bytes=rng.randrange(1, size))
        elif kind == "upload":
            case.leave = Leave(after_sending=rng.random())
        elif kind == "early":
            case.leave = Leave(after_seconds=rng.random() / 2)
        return case

    def for_preemption(self, route):
        return Case(f"case{next(self.numbers)}", route, self.plain_stream(route, PREEMPTED_TOKENS))

    def plain_stream(self, route, limit):
        """Returns a request for one text, which reaches the limit unless the route has no field for that."""
        body = self.body(route, ["stream_interval", "stream_options"] if route in (CHAT, COMPLETIONS) else [])
        if route == COMPLETIONS:
            body["prompt"] = self.rng.choice(TEXTS)
        return body | {"stream": True, "ignore_eos": True, LIMITS[route]: limit}

    def body(self, route, names):
        rng, body = self.rng, {"stream": self.rng.random() < 0.8}
        has_limit = route == MESSAGES or rng.random() < 0.85
        for name in ["model", PROMPTS[route], *[LIMITS[route]] * has_limit, *names]:
            body[name] = rng.choice(values(route, name))
        if route != MESSAGES:
            body.setdefault("seed", rng.randrange(1 << 30))
        return reconcile(route, body)


def reconcile(route, body):
    """Resolves the combinations of fields that vLLM rejects, so that most requests are answered."""
    for name in [name for name in GRAMMARS if name in body][1:]:
        body[name] = None
    if body.get("use_beam_search"):
        body |= {"stream": body["stream"] and route == CHAT, "echo": False, "logprob_token_ids": None}
    if "tool_choice" in body:
        body["tools"] = values(route, "tools")[0]
    if route == CHAT and (body.get("top_logprobs") or body.get("logprob_token_ids")):
        body["logprobs"] = True
    if route == COMPLETIONS and body.get("logprob_token_ids"):
        body["logprobs"] = 2
    # The CPU worker computes no log probabilities for a prompt.
    if body.get("echo") and (body.get("logprobs") is not None or "top_logprobs" in body):
        body["echo"] = False
    if body.get("continue_final_message"):
        body["add_generation_prompt"] = False
    if "n" in body and body.get("temperature") == 0:
        body["temperature"] = 0.7
    if "min_tokens" in body and 1 in (body.get(LIMITS[route]), body.get("max_completion_tokens")):
        body["min_tokens"] = 0
    if not body["stream"] and "stream_options" in body:
        body["stream_options"] = None
    return body
