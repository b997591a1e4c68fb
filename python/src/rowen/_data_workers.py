"""Keeps PyTorch's data loader workers alive during the grace period.

Rowen sends SIGTERM to every process of a task. A worker that dies raises an exception in the training process, at any
point of a step or a checkpoint. PyTorch replaces the SIGTERM handler that a worker inherits, but keeps the signal mask.
Each forked process therefore blocks SIGTERM, and receives it in a thread instead.
"""

from __future__ import annotations

import functools
import os
import signal
import threading

import torch.utils.data

from . import preemption


@functools.cache
def protect() -> None:
    """Protects the processes that are forked from now on. Does nothing outside a task."""
    if os.environ.get("ROWEN_NOTICE_FILE"):
        os.register_at_fork(after_in_child=_block_sigterm)


def _block_sigterm() -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    threading.Thread(target=_receive_sigterm, name="rowen-sigterm", daemon=True).start()


def _receive_sigterm() -> None:
    while True:
        is_from_parent = signal.sigwaitinfo({signal.SIGTERM}).si_pid == os.getppid()
        if is_from_parent and torch.utils.data.get_worker_info() is not None:
            # This is how a data loader stops its workers, and how PyTorch's own handler responds.
            os._exit(0)
        if is_from_parent or preemption.notice() is None:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})
            signal.raise_signal(signal.SIGTERM)
            signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
