"""Checks conditions, waits for them, and reports skipped tests."""

import sys
import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


class Failure(AssertionError):
    """The system under test did not behave as expected."""


def check(condition: object, message: str) -> None:
    if not condition:
        raise Failure(message)


def wait(what: str, condition: Callable[[], T | None], timeout_s: float = 60, pause_s: float = 0.2) -> T:
    """Returns the first true value of `condition()`."""
    __tracebackhide__ = True  # pytest then shows the caller's line.
    deadline = time.monotonic() + timeout_s
    while not (value := condition()):
        if time.monotonic() >= deadline:
            raise Failure(f"timed out after {timeout_s:g} s waiting for: {what}")
        time.sleep(pause_s)
    return value


def report_skip(name: str, reason: str) -> None:
    """Reports that a test cannot run on this machine. CI fails unless it allows a skip of this name."""
    print(f"!!! SKIPPED {name}: {reason}", file=sys.stderr, flush=True)
