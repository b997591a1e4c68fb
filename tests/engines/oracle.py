"""Checks a bill against the bytes that the client received and the tokens that the engine recorded.

Nothing here depends on the gateway's counts. The rules are those of "Token counts" in docs/reference/gateway.md.
"""

import json
from collections import Counter, defaultdict
from dataclasses import dataclass, field

from fields import MESSAGES, RESPONSES, TOOL
from tokenizers import Tokenizer
from tokenizers.pre_tokenizers import ByteLevel


@dataclass
class Exchange:
    """One request from the gateway to an engine."""

    path: str
    instance: str
    prompts: list = field(default_factory=list)
    limit: int | None = None
    # The token IDs of each choice of each prompt.
    sequences: dict = field(default_factory=lambda: defaultdict(list))
    is_cut: bool = False
    is_rejected: bool = False

    def output(self):
        return sum(map(len, self.sequences.values()))


def read_record(path):
    exchanges = {}
    # The text after the last newline is still being written.
    for line in map(json.loads, path.read_text().split("\n")[:-1] if path.exists() else []):
        if "path" in line:
            exchanges[line["exchange"]] = Exchange(line["path"], line["instance"])
        exchange = exchanges[line["exchange"]]
        exchange.is_cut |= "is_cut" in line
        exchange.is_rejected |= "is_rejected" in line
        if "prompt" in line:
            exchange.prompts.append(line["prompt"])
            exchange.limit = line["limit"]
        if "ids" in line:
            exchange.sequences[line["sequence"]] += line["ids"]
    return list(exchanges.values())


def answers(exchanges):
    """Returns the exchanges that generated the answer, without those in which the gateway only counted the prompt."""
    started = [it for it in exchanges if it.prompts]
    is_count = lambda it: it.limit == 1 and started[0].limit != 1 and it.prompts == started[0].prompts
    return [it for it in started if not is_count(it)]


class Oracle:
    def __init__(self, model):
        self.tokenizer = Tokenizer.from_file(str(model / "tokenizer.json"))
        self.vocabulary = self.tokenizer.get_vocab()
        self.longest = max(map(len, self.vocabulary))

    def violations(self, case, exchanges, billed):
        """Yields each rule that the bill of a case breaks."""
        response, attempts = case.response, answers(exchanges)
        billed_prompt, billed_output = billed["input"] + billed["cached"], billed["output"]
        prompts = attempts[0].prompts if attempts else []
        delivered, most = self.delivered(case, max(prompts, default=0)), self.most_output(case, attempts)
        if billed_output < delivered:
            yield f"{delivered} output tokens were delivered"
        if billed_output > most:
            yield f"the output can cost at most {most} tokens"
        if billed_prompt > sum(prompts):
            yield f"the prompts have only {sum(prompts)} tokens"
        # A request that is rejected, or that fails before any output is delivered, may leave the prompt unbilled.
        has_failed = response.error() or any(it.is_cut or it.is_rejected for it in exchanges)
        if billed_prompt < sum(prompts) and (delivered or not has_failed):
            yield f"the prompts have {sum(prompts)} tokens"
        if response.is_whole and not response.error() and len(attempts) == 1 and not has_failed:
            if billed_output != (produced := attempts[0].output()):
                yield f"the complete answer has {produced} tokens"

    def most_output(self, case, attempts):
        if not attempts:
            return 0
        is_stream, sequences = case.body["stream"], [ids for it in attempts for ids in it.sequences.values()]
        # Without running counts, the gateway has the engine tokenize the text, which can yield more tokens.
        count = self.most_retokenized if is_stream and case.route in (RESPONSES, MESSAGES) else len
        produced = sum(map(count, sequences)) if is_stream else max(it.output() for it in attempts)
        if count is not len and is_tool_selected(case):
            produced += len(self.tokenizer.encode(TOOL["name"]).ids)
        # However often the answer has moved, it costs no more than its limit.
        return min(produced, attempts[0].limit * len(attempts[0].prompts) * int(case.body.get("n", 1)))

    def most_retokenized(self, ids):
        texts = self.tokenizer.decode_batch([ids[:end] for end in range(len(ids) + 1)], skip_special_tokens=False)
        return max(len(ids), *(len(it.ids) for it in self.tokenizer.encode_batch(texts, add_special_tokens=False)))

    def delivered(self, case, longest_prompt):
        """Returns the fewest output tokens that explain everything that the client has received."""
        seen = Seen()
        for event in case.response.objects:
            seen.add(event)
        echoed, total = longest_prompt if case.body.get("echo") else 0, 0
        for index in {*seen.texts, *seen.ids, *seen.logprobs}:
            text = seen.texts[index] + ("" if is_tool_selected(case) else seen.names[index])
            total += max(self.fewest_tokens(text) - echoed, seen.logprobs[index] - echoed, seen.ids[index], 0)
        return max(total, seen.usage, self.fewest_tokens(seen.repeated))

    def fewest_tokens(self, text):
        """A model need not generate the usual tokenization of its text, so this finds the shortest one."""
        pieces = ByteLevel(add_prefix_space=False, use_regex=False).pre_tokenize_str(text.replace("\ufffd", ""))
        text, fewest = "".join(piece for piece, _ in pieces), [0]
        for end in range(1, len(text) + 1):
            starts = (at for at in range(max(0, end - self.longest), end) if text[at:end] in self.vocabulary)
            fewest.append(min((fewest[at] + 1 for at in starts), default=fewest[-1]))
        return fewest[-1]


def is_tool_selected(case):
    """Returns whether the request names the tool to call, so that the answer contains a name that is not generated."""
    choice = case.body.get("tool_choice")
    return isinstance(choice, dict) and ("name" in choice or "function" in choice)


class Seen:
    """The output in a response, by choice. Any member of an object can be missing, because the client has left."""

    def __init__(self):
        self.texts, self.names, self.ids, self.logprobs = defaultdict(str), defaultdict(str), Counter(), Counter()
        # The longest text of the events that repeat earlier deltas.
        self.repeated = ""
        self.usage = 0

    def add(self, event):
        for owner in (event, event.get("response") or {}):
            usage = owner.get("usage") or {}
            self.usage = max(self.usage, usage.get("completion_tokens", 0), usage.get("output_tokens", 0))
        for choice in event.get("choices", []):
            self.add_choice(choice)
        kind = event.get("type", "")
        if kind.endswith(("_delta", ".delta")):
            self.texts[0] += event["delta"] if isinstance(event.get("delta"), str) else strings(event.get("delta"))
            self.logprobs[0] += len(event.get("logprobs") or [])
        elif kind in ("content_block_start", "response.output_item.added"):
            self.names[0] += (event.get("content_block") or event.get("item") or {}).get("name") or ""
        elif "choices" not in event:
            whole = (event.get("response") or event).get("output") or event.get("content") or event.get("item") or event
            self.repeated = max(self.repeated, strings(whole), key=len)

    def add_choice(self, choice):
        index, message = choice.get("index", 0), choice.get("delta") or choice.get("message") or choice
        self.texts[index] += strings(message)
        for call in message.get("tool_calls") or []:
            self.names[index] += (call.get("function") or {}).get("name") or ""
        self.ids[index] += len(choice.get("token_ids") or [])
        logprobs = choice.get("logprobs") or {}
        self.logprobs[index] += len(logprobs.get("content") or logprobs.get("tokens") or [])


def strings(value):
    """Joins the generated text in a delta, a message or a list of content parts."""
    if isinstance(value, list):
        return "".join(map(strings, value))
    if not isinstance(value, dict):
        return ""
    keys = ("text", "content", "reasoning", "thinking", "partial_json", "arguments", "tool_calls", "function")
    return "".join(value[key] if isinstance(value[key], str) else strings(value[key]) for key in keys if key in value)
