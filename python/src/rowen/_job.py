"""Job objects: the API's dictionaries, with methods. They are snapshots, and never update themselves."""

from __future__ import annotations

import copy
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, TypeVar

from .types import LogLine

if TYPE_CHECKING:
    from ._client import Client
    from .types import Job as JobFields
    from .types import Submitted as SubmittedFields
else:
    JobFields = SubmittedFields = dict
J = TypeVar("J", bound="JobMethods")


class JobMethods(dict[str, Any]):
    _client: Client

    def wait(self, *, timeout: float | None = None) -> Job:
        """Returns the finished job. See `Client.wait`."""
        return self._client.wait(self, timeout=timeout)

    def logs(self, *, follow: bool = False, **options: Any) -> Iterator[LogLine]:
        """Yields the job's log lines. See `Client.logs` for the options."""
        return self._client.logs(self, follow=follow, **options)

    def cancel(self, *, idempotency_key: str | None = None) -> None:
        """Cancels the job. See `Client.cancel`."""
        self._client.cancel(self, idempotency_key=idempotency_key)

    def _of(self: J, client: Client) -> J:
        self._client = client
        # PyYAML's `safe_dump` rejects the subclasses of dict that are not registered.
        if dumper := getattr(sys.modules.get("yaml"), "SafeDumper", None):
            dumper.add_representer(type(self), dumper.represent_dict)
        return self

    def __copy__(self: J) -> J:
        return type(self)(self)._of(self._client)

    def __deepcopy__(self: J, memo: dict[int, Any]) -> J:
        return type(self)(copy.deepcopy(dict(self), memo))._of(self._client)

    def __reduce__(self) -> tuple[Any, ...]:
        """A pickle is a plain dictionary, because it must not contain the client's token."""
        return dict, (dict(self),)


class Job(JobMethods, JobFields):
    """An active or finished job, with the keys of `types.JobView`."""


class SubmittedJob(JobMethods, SubmittedFields):
    """An accepted job, with the keys of `types.SubmittedView`."""
