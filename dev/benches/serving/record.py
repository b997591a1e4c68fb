"""The events of a run. Times are seconds since the start of the run, by the monotonic clock."""

import math
import time
from collections import Counter
from dataclasses import dataclass, field

from reference import Reference


@dataclass(frozen=True, order=True)
class Endpoint:
    instance: int
    node: str
    host: str
    port: int


@dataclass
class Request:
    """A streamed request, as its client saw it."""

    sent: float
    reference: Reference
    ended: float = math.inf
    # The number of rejections with `Retry-After` before the request was accepted.
    retries: int = 0
    text: str = ""
    # The input and output tokens in the stream's last chunk.
    usage: tuple[int, int] | None = None
    error: str | None = None
    # Whether the error was a well-formed error event.
    is_interrupted: bool = False


@dataclass
class Outage:
    """An engine that the harness has killed or stopped."""

    kind: str
    instance: int
    at: float
    # The deadline for removing the instance from the endpoints.
    detected_by: float
    # The deadline for the instance or its replacement to be in the endpoints again.
    recovered_by: float
    # When the harness resumed the engine.
    resumed: float = math.inf


@dataclass
class Gang:
    """A gang, from its submission until an instance can be ready on its GPUs again."""

    gpus: int
    at: float
    recovered_by: float = math.inf


@dataclass
class Rollout:
    """The period from a deployment until only one revision is running."""

    at: float
    ended: float = math.inf


@dataclass
class Record:
    started: float = field(default_factory=time.monotonic)
    # Each version of the endpoints, with the time at which it was received.
    endpoints: list[tuple[float, list[Endpoint]]] = field(default_factory=lambda: [(0.0, [])])
    requests: list[Request] = field(default_factory=list)
    outages: list[Outage] = field(default_factory=list)
    gangs: list[Gang] = field(default_factory=list)
    rollouts: list[Rollout] = field(default_factory=list)
    faults: Counter[str] = field(default_factory=Counter)
    events: list[tuple[float, str]] = field(default_factory=list)

    def now(self) -> float:
        return time.monotonic() - self.started

    def ready(self) -> list[Endpoint]:
        return self.endpoints[-1][1]

    def note(self, event: str) -> None:
        self.events.append((self.now(), event))

    def fault(self, kind: str, detail: str) -> None:
        """Counts a fault and prints it immediately."""
        self.faults[kind] += 1
        self.note(f"{kind}: {detail}")
        print(self.line(self.now(), f"{kind}: {detail}"), flush=True)

    def line(self, at: float, event: str) -> str:
        """Formats an event with the time of the run, and the time of day for comparison with Rowen's logs."""
        unix = time.time() - self.now() + at
        return f"{at:7.1f} s {time.strftime('%H:%M:%S', time.gmtime(unix))} UTC  {event}"
