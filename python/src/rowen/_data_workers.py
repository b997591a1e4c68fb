"""Keeps PyTorch's data loader workers alive during the grace period.

Rowen sends SIGTERM to every process of a task. A worker that dies raises an exception in the training process, at any
point of a step or a checkpoint. PyTorch replaces the SIGTERM handler that a worker inherits, but keeps the signal mask.
Each worker therefore blocks SIGTERM, and receives it in a thread instead. Other child processes must not block the
signal, because the mask survives `exec`.
"""

from __future__ import annotations

import functools
import multiprocessing
import multiprocessing.util
import os
import signal
import threading
from collections.abc import Callable


@functools.cache
def protect(notice: Callable[[], object]) -> None:
    """Protects the workers that are forked from now on, while `notice` returns a notice. Does nothing outside a task."""
    if os.environ.get("ROWEN_NOTICE_FILE"):
        # The first argument only keeps the registration alive.
        multiprocessing.util.register_after_fork(protect, lambda _: _protect_if_worker(notice))


def _protect_if_worker(notice: Callable[[], object]) -> None:
    # `get_worker_info` is not set yet. The loaders of PyTorch and TorchData both use this name.
    target = getattr(multiprocessing.current_process(), "_target", None)
    if getattr(target, "__name__", None) != "_worker_loop":
        return
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    threading.Thread(target=_receive_sigterm, args=(notice,), name="rowen-sigterm", daemon=True).start()
    os.register_at_fork(after_in_child=_unblock_sigterm)


def _unblock_sigterm() -> None:
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})


def _receive_sigterm(notice: Callable[[], object]) -> None:
    while True:
        if signal.sigwaitinfo({signal.SIGTERM}).si_pid == os.getppid():
            # This is how a data loader stops its workers, and how PyTorch's own handler responds.
            os._exit(0)
        if notice() is None:
            _unblock_sigterm()
            signal.raise_signal(signal.SIGTERM)
            signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
