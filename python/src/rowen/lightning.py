"""A Lightning callback that saves a checkpoint and exits after a preemption notice."""

from __future__ import annotations

import os
import re
import shutil
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from lightning.pytorch import LightningModule, Trainer
from lightning.pytorch.callbacks import Checkpoint
from lightning.pytorch.plugins.io import AsyncCheckpointIO

from . import _data_workers, preemption

__all__ = ["PreemptionCheckpoint"]


class PreemptionCheckpoint(Checkpoint):
    """Saves a checkpoint after the first optimizer step that follows a notice, and exits with code 143.

    To resume, pass `latest()` as the `ckpt_path` of `Trainer.fit`. Lightning runs a `Checkpoint` after the other
    callbacks, so the saved state includes their updates for the step.

    Args:
        dirpath: A directory for this run only, which all nodes share. Only the latest checkpoint is kept.
        every_n_steps: Also save at this interval, which limits the work that a node failure loses.
    """

    def __init__(self, dirpath: str | os.PathLike[str], *, every_n_steps: int | None = None) -> None:
        if "://" in os.fspath(dirpath):
            raise ValueError("dirpath must be a directory of a mounted file system, not a URL")
        if every_n_steps is not None and every_n_steps < 1:
            raise ValueError("every_n_steps must be at least 1")
        self._directory = Path(dirpath).expanduser().absolute()
        self._every_n_steps = every_n_steps
        self._step = 0
        self._signals = ExitStack()

    def latest(self) -> Path | None:
        """Returns the latest complete checkpoint, or None if there is none."""
        checkpoints = self._checkpoints()
        return checkpoints[max(checkpoints)] if checkpoints else None

    def setup(self, trainer: Trainer, pl_module: LightningModule, stage: str) -> None:
        if isinstance(trainer.strategy.checkpoint_io, AsyncCheckpointIO):
            raise ValueError("PreemptionCheckpoint requires synchronous checkpoints; remove AsyncCheckpointIO")
        # Lightning starts the workers before `on_train_start`.
        _data_workers.protect(preemption.notice)

    def on_train_start(self, trainer: Trainer, pl_module: LightningModule) -> None:
        self._step = trainer.global_step
        # Lightning installs its handler after `setup`. That handler exits without saving, and starts a broadcast in
        # the middle of whichever collective operation the other ranks are in.
        self._signals.enter_context(preemption.defer_sigterm())

    def on_train_batch_end(
        self, trainer: Trainer, pl_module: LightningModule, outputs: Any, batch: Any, batch_idx: int
    ) -> None:
        previous, self._step = self._step, trainer.global_step
        if self._step == previous:
            # A checkpoint does not contain accumulated gradients.
            return
        # The notice reaches each node at a different time, but all ranks must save the same step.
        must_stop = trainer.strategy.reduce_boolean_decision(preemption.notice() is not None, all=False)
        interval = self._every_n_steps
        if must_stop or (interval and self._step // interval > previous // interval):
            self._save(trainer)
        if must_stop:
            # `should_stop` would run validation, and `fit` would return as if training were complete.
            raise SystemExit(preemption.EXIT_CODE)

    def teardown(self, trainer: Trainer, pl_module: LightningModule, stage: str) -> None:
        self._signals.close()

    def on_exception(self, trainer: Trainer, pl_module: LightningModule, exception: BaseException) -> None:
        self._signals.close()

    def _save(self, trainer: Trainer) -> None:
        # Lightning's own write is not atomic across file systems, or for sharded checkpoints.
        partial = self._directory / "partial.ckpt"
        if trainer.is_global_zero:
            _remove(partial)
        trainer.strategy.barrier()
        trainer.save_checkpoint(partial, weights_only=False)
        if trainer.is_global_zero:
            self._publish(partial)
            preemption.checkpointed()
        # If a rank exited earlier, its launcher could kill rank 0 before the rename.
        trainer.strategy.barrier()

    def _publish(self, partial: Path) -> None:
        for entry in (*partial.rglob("*"), partial):
            _sync(entry)
        complete = partial.replace(self._directory / f"step-{self._step}.ckpt")
        _sync(self._directory)
        for checkpoint in self._checkpoints().values():
            if checkpoint != complete:
                _remove(checkpoint)

    def _checkpoints(self) -> dict[int, Path]:
        matches = (re.fullmatch(r"step-(\d+)\.ckpt", entry.name) for entry in self._directory.glob("step-*.ckpt"))
        return {int(match[1]): self._directory / match[0] for match in matches if match}


def _sync(entry: Path) -> None:
    descriptor = os.open(entry, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _remove(checkpoint: Path) -> None:
    if checkpoint.is_dir():
        shutil.rmtree(checkpoint)
    else:
        checkpoint.unlink(missing_ok=True)
