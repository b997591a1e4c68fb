"""A callback for the Hugging Face `Trainer` that saves a checkpoint and exits after a preemption notice."""

from __future__ import annotations

import json
import os
import re
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import torch
import torch.distributed
from transformers import TrainerCallback, TrainerControl, TrainerState, TrainingArguments

from . import preemption

__all__ = ["PreemptionCallback", "latest_checkpoint"]

# An empty file in a checkpoint, written after all ranks have saved.
_MARKER = "rowen_complete"


class PreemptionCallback(TrainerCallback):
    """Saves a checkpoint after the first optimizer step that follows a notice, and exits with code 143.

    It also reports the trainer's regular checkpoints. To resume, pass `latest_checkpoint(output_dir)` as the
    `resume_from_checkpoint` of `Trainer.train`.
    """

    def __init__(self) -> None:
        self._must_stop = False
        self._signals = ExitStack()

    def on_train_begin(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **kwargs: Any
    ) -> None:
        if args.save_only_model:
            raise ValueError("PreemptionCallback cannot resume without the optimizer's state; unset save_only_model")
        self._must_stop = False
        self._signals.enter_context(preemption.defer_sigterm())

    def on_step_end(self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **kwargs: Any) -> None:
        # The notice reaches each node at a different time, but all ranks must save the same step.
        self._must_stop = _on_any_rank(preemption.notice() is not None, args)
        if self._must_stop:
            control.should_save = True
            # Evaluation runs before the save and can outlast the grace period. With `save_strategy="best"`, it can
            # also cancel the save.
            control.should_evaluate = False

    def on_save(self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **kwargs: Any) -> None:
        # Every rank writes its own files.
        _barrier(args)
        if state.is_world_process_zero:
            # A hyperparameter search saves to another directory.
            with suppress(FileNotFoundError):
                Path(args.output_dir or "", f"checkpoint-{state.global_step}", _MARKER).touch()
            preemption.checkpointed()
        # This is also a barrier: a launcher kills all ranks when one exits.
        if _on_any_rank(self._must_stop, args):
            # With `should_training_stop`, `train` would return as if training were complete.
            raise SystemExit(preemption.EXIT_CODE)

    def on_train_end(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **kwargs: Any
    ) -> None:
        self._signals.close()


def latest_checkpoint(output_dir: str | os.PathLike[str]) -> str | None:
    """Returns the latest complete checkpoint, or None if there is none.

    In contrast, `resume_from_checkpoint=True` fails on the first attempt, and after a save that was interrupted.
    """
    candidates = [
        ((entry / _MARKER).exists(), int(match[1]), str(entry))
        for entry in Path(output_dir).glob("checkpoint-*")
        if (match := re.fullmatch(r"checkpoint-(\d+)", entry.name)) and _has_state(entry)
    ]
    # Requiring the marker could restart training from the beginning: the trainer deletes old checkpoints before
    # `on_save`, and a run can have started without the callback.
    return max(candidates)[2] if candidates else None


def _has_state(checkpoint: Path) -> bool:
    # Rank 0 writes this file last, without waiting for the other ranks.
    try:
        json.loads((checkpoint / "trainer_state.json").read_bytes())
    except (FileNotFoundError, NotADirectoryError, ValueError):
        return False
    return True


def _barrier(args: TrainingArguments) -> None:
    _on_any_rank(False, args)


def _on_any_rank(value: bool, args: TrainingArguments) -> bool:
    if not (torch.distributed.is_available() and torch.distributed.is_initialized()):
        return value
    count = torch.tensor(int(value), device=args.device)
    torch.distributed.all_reduce(count)
    return bool(count.item())
