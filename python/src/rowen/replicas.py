"""Lists and watches the replicas of the job that this process belongs to. It needs no address and no credentials."""

from __future__ import annotations

import http.client
import json
import math
import os
import time
from collections.abc import Generator
from contextlib import closing
from urllib.parse import urlsplit

from ._errors import RowenError, WaitTimeout
from .types import Replica

_RETRY_S = 0.5


def current(role: str | None = None, *, timeout: float = 60.0) -> list[Replica]:
    """Returns the replicas of one role or of all roles. Raises `WaitTimeout` if the control plane is unavailable."""
    with closing(watch(role, timeout=timeout)) as lists:
        return next(lists)


def watch(role: str | None = None, *, timeout: float | None = None) -> Generator[list[Replica], None, None]:
    """Yields the replicas of one role or of all roles, at once and after each change.

    It continues after a leader change or an agent restart. Raises `WaitTimeout` after `timeout` s without a change.
    """
    url, job = urlsplit(os.environ.get("ROWEN_NOTICE_URL", "")), os.environ.get("ROWEN_JOB_ID")
    if not (url.netloc and job and os.environ.get("ROWEN_ROLE")):
        raise RowenError("not_in_task", "cannot list replicas outside a job with roles: ROWEN_ROLE is not set")
    limit_s = math.inf if timeout is None else timeout
    last, deadline = None, time.monotonic() + limit_s
    while (left_s := deadline - time.monotonic()) > 0:
        try:
            # The URL contains a secret, which `urllib` would send to the task's `http_proxy`.
            with closing(http.client.HTTPConnection(url.netloc, timeout=timeout and left_s)) as connection:
                connection.request("GET", f"{url.path}/replicas/{job}")
                response = connection.getresponse()
                if response.status == http.client.NOT_FOUND:
                    cause = response.read().decode(errors="replace").strip()
                    raise RowenError("not_found", f"cannot list replicas: {cause}")
                for line in response if response.status == http.client.OK else ():
                    replicas = [replica for replica in json.loads(line) if role in (None, replica["role"])]
                    if replicas != last:
                        last = replicas
                        yield [replica.copy() for replica in replicas]
                        deadline = time.monotonic() + limit_s
                    elif time.monotonic() > deadline:
                        break
        except (OSError, ValueError, http.client.HTTPException):
            pass  # The agent is restarting, or the time is up.
        time.sleep(max(0.0, min(_RETRY_S, deadline - time.monotonic())))
    raise WaitTimeout("wait_timeout", f"timed out after {timeout} s while waiting for the list of replicas")
