"""A vLLM worker whose logits follow script.py. Sampling, grammars and parsers work as with a real model.

The logits depend on every token of the answer so far, so a continuation from other tokens ends at once.
"""

import os
import time
from pathlib import Path

import torch
import torch_worker
from script import CALLS, DOCUMENTS, REMARKS, THOUGHTS
from tokenizers import Tokenizer

SLOW_STEP_SECONDS = 0.15


def answers():
    """Yields each answer with its logit."""
    calls = f"<tool_call>{CALLS[0]}"
    # vLLM's grammar for required calls allows nothing between them.
    forced = calls.replace("\n<tool_call>", "<tool_call>")
    for rank, thought in enumerate(THOUGHTS):
        for logit, endings in ((60, [remark + calls for remark in REMARKS]), (30, [*DOCUMENTS, forced])):
            for place, ending in enumerate(endings):
                yield f"<think>{thought}\n</think>{ending}".replace("|", ""), logit - (rank + place) / 10


class Worker(torch_worker.Worker):
    def load_model(self, **_):
        tokenizer = Tokenizer.from_file(f"{self.model_config.tokenizer}/tokenizer.json")
        self.start, self.end = map(tokenizer.token_to_id, ("<|im_start|>", "<|im_end|>"))
        self.successors = {}
        for text, logit in answers():
            ids = tokenizer.encode(f"assistant\n{text}<|im_end|>").ids
            for at, token in enumerate(ids):
                self.successors.setdefault(tuple(ids[:at]), {}).setdefault(token, logit)

    def execute_model(self, step):
        self.scheduled = list(step.num_scheduled_tokens)
        return super().execute_model(step)

    def forward(self, *_):
        if Path(os.environ["RECORDS"], "slow").exists():
            time.sleep(SLOW_STEP_SECONDS)
        logits = torch.zeros(len(self.scheduled), self.shape.vocab_size)
        logits[:, self.end] = 1
        for row, name in zip(logits, self.scheduled):
            ids = self.sequences[name].ids
            turn = tuple(ids[len(ids) - ids[::-1].index(self.start) :])
            for token, logit in self.successors.get(turn, {}).items():
                row[token] = logit
        return logits
