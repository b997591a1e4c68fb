"""Resumes the API's job and log streams, which the server ends on a leader change."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterator, Mapping

from ._errors import RowenError
from ._http import Request, path
from ._transport import Retries, Transport
from .types import JobView, LogLine

FINAL_STATES = ("completed", "failed", "cancelled")


def watch_until(transport: Transport, job: JobView, is_done: Callable[[JobView], bool], deadline: float = math.inf) -> JobView:
    """Returns the job once it satisfies `is_done` or has finished."""
    request, retries = Request("GET", path("jobs", job, "watch")), Retries(transport, deadline)
    states = iter([job])
    while True:
        try:
            for job in states:
                retries.progressed()
                if job["state"] in FINAL_STATES or is_done(job):
                    return job
        except RowenError as error:
            retries.failed(error)
        states = retries.stream(request, transport.timeout_s)


def follow_job(transport: Transport, job: JobView, query: Mapping[str, object]) -> Iterator[LogLine]:
    """Yields the logs of the latest attempt and of all later attempts, until the job finishes."""
    logs = path("jobs", job, "logs")
    attempt = max(job["attempt"], 1)
    while True:
        # An array has no attempts. The server's error for its logs explains that.
        if "array" not in job:
            job = watch_until(transport, job, _has_started(attempt))
            if job["attempt"] < attempt:
                return
        yield from read_log(transport, logs, {**query, "attempt": attempt, "follow": True})
        attempt += 1


def _has_started(attempt: int) -> Callable[[JobView], bool]:
    return lambda job: job["attempt"] >= attempt


def read_log(transport: Transport, logs: str, query: Mapping[str, object]) -> Iterator[LogLine]:
    """Yields each line once. After a failure, reads the log again and skips the lines that it has yielded."""
    request, retries, position = Request("GET", logs, query), Retries(transport), LogPosition()
    while True:
        try:
            # Reopening a log transfers it again from the start, so a followed log stays open while it is quiet.
            lines = retries.stream(request, math.inf if query.get("follow") else transport.timeout_s)
            # The end of a log moves, so a tail has no position to resume from. It is buffered and retried as a whole.
            for line in list(lines) if query.get("tail") else lines:
                if position.advance(line):
                    retries.progressed()
                    yield line
            return
        except RowenError as error:
            if error.code == "stream_idle":
                error = RowenError("unreachable", "the replica stopped sending the log")
            retries.failed(error)
            position.rewind()


class LogPosition:
    """Counts lines for each rank and stream, because the order between streams differs from one read to the next."""

    def __init__(self) -> None:
        self._read: Counter[tuple[int, str]] = Counter()
        self._delivered: Counter[tuple[int, str]] = Counter()
        self._is_resumed = False

    def advance(self, line: LogLine) -> bool:
        """Returns whether the line is new. Reduces a truncation marker's count to the lines that were not delivered."""
        gap = line.get("gone")
        if gap and "lines" not in gap and self._is_resumed:
            raise RowenError("log_not_resumable", "cannot resume a log whose truncated lines were not counted")
        key = (line["rank"], gap["stream"] if gap else line["stream"])
        self._read[key] += gap.get("lines", 1) if gap else 1
        new = self._read[key] - self._delivered[key]
        if new <= 0:
            return False
        self._delivered[key] += new
        if gap and "lines" in gap:
            gap["lines"] = new
        return True

    def rewind(self) -> None:
        self._read.clear()
        self._is_resumed = bool(self._delivered)
