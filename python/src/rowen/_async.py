"""The client for asyncio."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ._api import AsyncApi
from ._client import Client
from ._threads import awaitable, iterable


class AsyncClient:
    """Has the arguments, the job methods and the `api` of `Client`. Canceling a call does not stop its request.

    The methods of job objects block, so use `await client.wait(job)` instead of `job.wait()`.
    """

    def __init__(self, addr: str | Sequence[str] | None = None, **options: Any) -> None:
        client = Client(addr, **options)
        self.api, self.whoami = AsyncApi(client.api), awaitable(client.whoami)
        self.submit, self.plan = awaitable(client.submit), awaitable(client.plan)
        self.job, self.jobs = awaitable(client.job), awaitable(client.jobs)
        self.wait, self.logs = awaitable(client.wait), iterable(client.logs)
        self.cancel, self.set_replicas = awaitable(client.cancel), awaitable(client.set_replicas)

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *error: object) -> None:
        """Each request closes its own connection."""
