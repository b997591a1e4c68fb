"""Preemption notices, checkpoint reports and heartbeats, for code that runs inside a task.

These functions use only the node's agent, so they need no credentials and work during a control plane outage.
"""

from __future__ import annotations

import http.client
import json
import logging
import math
import os
import signal
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from types import FrameType
from urllib.parse import urlsplit

from . import _data_workers
from ._errors import RowenError

__all__ = ["EXIT_CODE", "Notice", "checkpointed", "defer_sigterm", "heartbeat", "notice", "release", "wait"]

#: The exit code of a program that stops because of a notice. A shell reports the same code for SIGTERM.
EXIT_CODE = 128 + signal.SIGTERM.value
_POLL_S = 0.05
_AGENT_TIMEOUT_S = 5.0
_HEARTBEAT_PERIOD_S = 1.0
_log = logging.getLogger("rowen")


@dataclass(frozen=True)
class Notice:
    """Rowen sends SIGTERM at `not_before_unix_ms`, and SIGKILL at `deadline_unix_ms`."""

    not_before_unix_ms: int
    deadline_unix_ms: int
    reason: str

    def seconds_left(self) -> float:
        """Returns the time until SIGKILL."""
        return max(0.0, self.deadline_unix_ms / 1000 - time.time())


def notice() -> Notice | None:
    """Returns the notice, or None if there is none or this process is not in a task. Reads only a local file."""
    file = os.environ.get("ROWEN_NOTICE_FILE")
    if not file:
        return None
    try:
        fields = json.loads(Path(file).read_bytes())
    except FileNotFoundError:
        return None
    return Notice(fields["not_before_unix_ms"], fields["deadline_unix_ms"], fields["reason"])


def wait(timeout: float | None = None) -> Notice | None:
    """Returns the notice when it arrives, or None after `timeout` seconds. Use it within `defer_sigterm`."""
    if not os.environ.get("ROWEN_NOTICE_FILE"):
        raise RowenError("not_in_task", "cannot wait for a notice outside a task: ROWEN_NOTICE_FILE is not set")
    deadline = math.inf if timeout is None else time.monotonic() + timeout
    # The URL would avoid polling, but it can stop working when the agent restarts.
    while (current := notice()) is None and (left := deadline - time.monotonic()) > 0:
        time.sleep(min(_POLL_S, left))
    return current


@contextmanager
def defer_sigterm() -> Iterator[None]:
    """Ignores the SIGTERM that follows a notice, so that this process can save its work and then exit by itself.

    So do the workers of PyTorch's data loaders that are forked from now on. A SIGTERM without a notice has its previous
    effect. Python allows this only in the main thread.
    """
    _data_workers.protect(notice)
    previous = signal.getsignal(signal.SIGTERM) or signal.SIG_DFL

    def handle(number: int, frame: FrameType | None) -> None:
        if notice() is not None:
            return
        if callable(previous):
            previous(number, frame)
        elif previous == signal.SIG_DFL:
            signal.signal(number, signal.SIG_DFL)
            os.kill(os.getpid(), number)

    signal.signal(signal.SIGTERM, handle)
    try:
        yield
    finally:
        if signal.getsignal(signal.SIGTERM) is handle:
            signal.signal(signal.SIGTERM, previous)


def checkpointed() -> bool:
    """Reports that the job has just saved a checkpoint, and returns whether the agent accepted the report.

    A lost report must not stop training, so a failure is only logged. Outside a task, this returns False.
    """
    return _post("/checkpoint", "report the checkpoint")


@dataclass
class _LastHeartbeat:
    at: float = -math.inf
    accepted: bool = True


_last_heartbeat = _LastHeartbeat()


def heartbeat() -> bool:
    """Reports progress, which resets the job's progress deadline, and returns whether the agent accepted the report.

    You can call this after every training step, because it sends at most one request per second. Only the first of
    several consecutive failures is logged. Outside a task, this returns False.
    """
    last = _last_heartbeat
    if time.monotonic() >= last.at + _HEARTBEAT_PERIOD_S:
        last.accepted = _post("/heartbeat", "send a heartbeat", logging.WARNING if last.accepted else logging.DEBUG)
        last.at = time.monotonic()
    return last.accepted


def release() -> bool:
    """Ends the grace period after a notice: Rowen immediately kills all processes of this task, including the caller.

    Returns False if there is no notice, or the agent cannot be reached.
    """
    return _post("", "release the GPUs")


def _post(suffix: str, action: str, level: int = logging.WARNING) -> bool:
    url = urlsplit(os.environ.get("ROWEN_NOTICE_URL", ""))
    if not url.netloc:
        return False
    try:
        # The URL contains a secret, which `urllib` would send to the task's `http_proxy`.
        with closing(http.client.HTTPConnection(url.netloc, timeout=_AGENT_TIMEOUT_S)) as connection:
            connection.request("POST", url.path + suffix)
            response = connection.getresponse()
            if 200 <= response.status < 300:
                return True
            problem = f"HTTP {response.status} {response.read().decode(errors='replace').strip()}"
    except (OSError, http.client.HTTPException) as error:
        problem = str(error)
    _log.log(level, "cannot %s: %s", action, problem)
    return False
