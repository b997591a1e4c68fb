"""Operations on fillers, which are preemptible inference deployments."""

from __future__ import annotations

from collections.abc import Iterator
from typing import cast

from ._http import path
from ._specs import File, body_of
from ._streams import read_log
from ._transport import Body, Transport
from .types import Filler, FillerInput, LogLine


class Fillers:
    """Available as `Client.fillers`."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    def apply(self, spec: FillerInput | File, *, idempotency_key: str | None = None) -> None:
        """Creates a filler from a mapping or a file, or starts a rolling update of the filler with that name."""
        self._transport.write("POST", path("fillers"), body_of(spec), idempotency_key)

    def get(self, name: str) -> Filler:
        """Returns a filler and its instances."""
        return cast(Filler, self._transport.get(path("fillers", name)))

    def list(self) -> list[Filler]:
        """Returns all fillers."""
        return self._transport.pages(path("fillers"), "fillers", {})

    def scale(
        self, name: str, max_instances: int, *, min_instances: int | None = None, idempotency_key: str | None = None
    ) -> None:
        """Changes the limits on the number of instances."""
        body = Body.of({"max_instances": max_instances, "min_instances": min_instances})
        self._transport.write("POST", path("fillers", name, "scale"), body, idempotency_key)

    def logs(self, name: str, *, instance: int | None = None, follow: bool = False) -> Iterator[LogLine]:
        """Yields the log lines of the instances. With `follow`, continues until those instances exit."""
        return read_log(self._transport, path("fillers", name, "logs"), {"instance": instance, "follow": follow})

    def delete(self, name: str, *, idempotency_key: str | None = None) -> None:
        """Stops the instances and removes the filler."""
        self._transport.write("DELETE", path("fillers", name), Body.of({}), idempotency_key)
