"""What happened in a run. Times are seconds since its start, by the monotonic clock."""

import math
import time
from collections import Counter
from dataclasses import dataclass, field


@dataclass(frozen=True, order=True)
class Endpoint:
    instance: int
    node: str
    host: str
    port: int


@dataclass
class Request:
    """One request. It has no endpoint if the list was empty."""

    sent: float
    to: Endpoint | None
    ended: float = math.inf
    pieces: int = 0
    error: str | None = None


@dataclass
class Harm:
    """An engine that the harness has killed or stopped."""

    kind: str
    instance: int
    at: float
    # It has to be off the list by this time.
    seen_by: float
    # It or a successor has to be on the list by this time.
    mended_by: float
    # The harness let it go on at this time.
    resumed: float = math.inf


@dataclass
class Gang:
    """A gang, from its submission until an instance can be warm on its GPUs."""

    gpus: int
    at: float
    mended_by: float = math.inf


@dataclass
class Record:
    began: float = field(default_factory=time.monotonic)
    # Each ready list is kept with the time from which the clients used it.
    lists: list[tuple[float, list[Endpoint]]] = field(default_factory=lambda: [(0.0, [])])
    requests: list[Request] = field(default_factory=list)
    harms: list[Harm] = field(default_factory=list)
    gangs: list[Gang] = field(default_factory=list)
    faults: Counter[str] = field(default_factory=Counter)
    diary: list[tuple[float, str]] = field(default_factory=list)

    def now(self) -> float:
        return time.monotonic() - self.began

    def ready(self) -> list[Endpoint]:
        return self.lists[-1][1]

    def note(self, what: str) -> None:
        self.diary.append((self.now(), what))

    def fault(self, kind: str, detail: str) -> None:
        """Counts a fault and tells of it at once."""
        self.faults[kind] += 1
        self.note(f"{kind}: {detail}")
        print(self.line(self.now(), f"{kind}: {detail}"), flush=True)

    def line(self, at: float, what: str) -> str:
        """Puts the time of the run before a text, and the time of day by which Rowen's logs go."""
        unix = time.time() - self.now() + at
        return f"{at:7.1f} s {time.strftime('%H:%M:%S', time.gmtime(unix))} UTC  {what}"
