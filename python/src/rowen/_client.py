"""The client's entry point, and its operations on jobs."""

from __future__ import annotations

import math
import os
import time
from collections.abc import Iterator, Sequence
from typing import Literal, cast

from . import _settings, _streams
from ._api import Api, JobId
from ._errors import RowenError, WaitTimeout
from ._fillers import Fillers
from ._http import path, reference
from ._job import Job, SubmittedJob
from ._leases import Leases
from ._specs import File, body_of
from ._transport import Body, Transport, is_temporary
from .types import Identity, JobInput, JobSpecView, JobState, LogLine, Plan

# The time that `wait` allows for its first request, even if its timeout is shorter.
FIRST_CHECK_S = 5.0


class Client:
    """A client for the REST API. Threads can share a client, and it needs no cleanup.

    Methods identify a job by a job object, by its ID, by its name, or as an array task such as `"12_3"`.
    `client.api` has a method for every operation of the REST API.

    Args:
        addr: The replicas as `HOST:PORT` or `https://HOST`, in a list or comma-separated. The default is `$ROWEN_ADDR`.
        context: A context of the `rowen` command, instead of `addr`, `token` and `tls`.
        token: An access token. The default is `$ROWEN_TOKEN` or, without a certificate, your `rowen login`.
        tls: The directory of `ca.crt` and, without a token, `tls.crt` and `tls.key`. The default is `$ROWEN_TLS`.
        public_tls: Verify each replica's host name against the system's CAs instead of using `ca.crt`.
        timeout: Seconds to wait for a replica's response before trying the next replica.
        retry_for: Seconds to keep retrying after a temporary failure. Every replica is tried at least once.
    """

    def __init__(
        self,
        addr: str | Sequence[str] | None = None,
        *,
        context: str | None = None,
        token: str | None = None,
        tls: str | os.PathLike[str] | None = None,
        public_tls: bool = False,
        timeout: float = 20.0,
        retry_for: float = 60.0,
    ) -> None:
        if not (0 < timeout < math.inf and retry_for >= 0):
            raise RowenError("invalid_configuration", "timeout must be positive and finite, and retry_for at least 0")
        self._transport = Transport(_settings.resolve(addr, token, tls, public_tls, context), timeout, retry_for)
        self.api = Api(self._transport)
        self.fillers = Fillers(self._transport)
        self.leases = Leases(self._transport)

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *error: object) -> None:
        """Each request closes its own connection."""

    def whoami(self) -> Identity:
        """Returns your identity and permissions."""
        return cast(Identity, self._transport.get(path("whoami")))

    def submit(
        self, spec: JobInput | JobSpecView | File, *, batch: bool | None = None, idempotency_key: str | None = None
    ) -> SubmittedJob:
        """Submits a job from a mapping, a job file or a batch script. A job that cannot start yet is also accepted.

        `batch` chooses whether a script runs once or on every node.
        """
        answer = self._transport.write("POST", path("jobs"), body_of(spec), idempotency_key, {"batch": batch})
        return SubmittedJob(answer)._of(self)

    def plan(self, spec: JobInput | JobSpecView | File, *, batch: bool | None = None) -> Plan:
        """Previews a job's placement and preemptions without submitting the job."""
        return cast(Plan, self._transport.write("POST", path("plan"), body_of(spec), None, {"batch": batch}))

    def job(self, job: JobId) -> Job:
        """Returns an active or finished job."""
        return Job(self.api.get_job(job))._of(self)

    def jobs(
        self,
        *,
        me: bool = False,
        name: str | None = None,
        queue: str | None = None,
        state: JobState | Sequence[JobState] | None = None,
    ) -> list[Job]:
        """Returns the active jobs that match all filters. `name` can contain `*`."""
        return [Job(job)._of(self) for job in self.api.list_jobs(me=me, name=name, queue=queue, state=state)]

    def wait(self, job: JobId, *, timeout: float | None = None) -> Job:
        """Returns the job when it has completed, failed or been canceled. Raises `WaitTimeout` after `timeout` s.

        The state is checked at least once, so `timeout=0` returns a job that has already finished.
        """
        start = time.monotonic()
        deadline = math.inf if timeout is None else start + timeout
        timed_out = WaitTimeout("wait_timeout", f"timed out after {timeout} s while waiting for job {reference(job)}")
        try:
            current = self._transport.get(path("jobs", job), deadline=max(deadline, start + FIRST_CHECK_S))
            if current["state"] in _streams.FINAL_STATES or time.monotonic() < deadline:
                return Job(_streams.watch_until(self._transport, current, lambda _: False, deadline))._of(self)
        except RowenError as error:
            if time.monotonic() < deadline or not (is_temporary(error) or error.code == "stream_idle"):
                raise
            raise timed_out from error
        raise timed_out

    def logs(
        self,
        job: JobId,
        *,
        follow: bool = False,
        attempt: int | None = None,
        rank: int | None = None,
        stream: Literal["stdout", "stderr"] | None = None,
        tail: int | None = None,
    ) -> Iterator[LogLine]:
        """Yields the log lines of one attempt, by default the latest.

        With `follow`, waits for the job to start and, unless `attempt` is set, continues with later attempts until the
        job finishes. `tail` limits each log to its last lines, and cannot be combined with `follow`.
        """
        if follow and tail is not None:
            raise RowenError("invalid_argument", "tail: cannot be combined with follow, because a tail cannot resume")
        current = self.api.get_job(job)
        query = {"rank": rank, "stream": stream, "tail": tail}
        if follow and not attempt:
            return _streams.follow_job(self._transport, current, query)
        logs = path("jobs", current, "logs")
        attempt = attempt or max(current["attempt"], 1)
        return _streams.read_log(self._transport, logs, {**query, "attempt": attempt, "follow": follow})

    def set_replicas(self, job: JobId, role: str, minimum: int, maximum: int | None = None) -> None:
        """Changes the number of a role's replicas. Those above `minimum` run only on idle GPUs."""
        replicas = f"{role}={minimum}-{minimum if maximum is None else maximum}"
        self._transport.write("PATCH", path("jobs", job), Body.of({"replicas": replicas}), None)

    def cancel(self, job: JobId, *, idempotency_key: str | None = None) -> None:
        """Cancels a job. Its tasks still have their grace period, so use `wait` to wait until they have exited."""
        self._transport.write("POST", path("jobs", job, "cancel"), Body.of({}), idempotency_key)
