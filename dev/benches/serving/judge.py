"""Holds the record of a run against the promises."""

import bisect
import itertools
import math
from collections import Counter
from dataclasses import dataclass, field

from record import Harm, Record, Request
from terms import GPUS, MIN

ANSWERED = "answered"
CUT = "lost, cut mid-stream in an engine that was killed, hung or on a dead node"
INSIDE = "lost, inside such an engine before the first token"
UNSEEN = "lost, sent to such an engine within its detection time"
LOST = "LOST OTHERWISE"
FATES = (ANSWERED, CUT, INSIDE, UNSEEN, LOST)

NO_ROOM = "while gangs left no room, and until a successor could be warm"
MENDING = "after a crash, hang or dead node, until a successor could be warm"
SHORT = "WHILE GPUS WERE TO BE HAD"
CAUSES = (NO_ROOM, MENDING, SHORT)


@dataclass
class Verdict:
    fates: Counter[str] = field(default_factory=Counter)
    # So many requests found the list empty. The seconds below the minimum say whether that was excused.
    unsent: int = 0
    below: dict[str, float] = field(default_factory=lambda: dict.fromkeys(CAUSES, 0.0))
    # These are the longest times for which a struck engine stayed on the list, by the kind of fault.
    detection: dict[str, float] = field(default_factory=dict)
    breaches: list[tuple[float, str]] = field(default_factory=list)


def fate(request: Request, harms: list[Harm]) -> str:
    if request.error is None:
        return ANSWERED
    for harm in harms:
        # An engine that was let go on has not died, so it excuses nothing.
        is_dead = harm.at <= request.ended and harm.resumed == math.inf
        if request.to and request.to.instance == harm.instance and is_dead:
            if request.sent <= harm.at:
                return CUT if request.pieces else INSIDE
            if request.sent <= harm.seen_by:
                return UNSEEN
    return LOST


def judge_requests(record: Record, verdict: Verdict) -> None:
    for request in record.requests:
        if request.to is None:
            verdict.unsent += 1
            continue
        found = fate(request, record.harms)
        verdict.fates[found] += 1
        if found == LOST:
            to, took = request.to, request.ended - request.sent
            what = f"a request to instance {to.instance} on {to.node} is lost after {took:.1f} s"
            verdict.breaches.append((request.ended, f"{what} and {request.pieces} tokens: {request.error}"))


def listed_until(record: Record, harm: Harm, end: float) -> float | None:
    """Gives the last time at which a struck engine was on the list, or None if it never was."""
    last = None
    for (since, ready), (until, _) in itertools.pairwise([*record.lists, (end, [])]):
        if until > harm.at and since < harm.resumed and any(one.instance == harm.instance for one in ready):
            last = min(until, harm.resumed)
    return last


def judge_detection(record: Record, end: float, verdict: Verdict) -> None:
    for harm in record.harms:
        if (last := listed_until(record, harm, end)) is not None:
            verdict.detection[harm.kind] = max(verdict.detection.get(harm.kind, 0), last - harm.at)
            if last > harm.seen_by:
                what = f"{harm.kind}: instance {harm.instance} is listed for {last - harm.at:.1f} s more"
                verdict.breaches.append((harm.seen_by, f"{what}, and {harm.seen_by - harm.at:.0f} s are allowed"))


def judge_minimum(record: Record, start: float, end: float, verdict: Verdict) -> None:
    """A struck engine does not count as ready even while it is listed, and it excuses the lack of just one instance."""
    served = [harm for harm in record.harms if listed_until(record, harm, end) is not None]
    changes = [at for at, _ in record.lists]
    moments = {start, end, *changes}
    moments.update(at for harm in served for at in (harm.at, harm.mended_by, harm.resumed))
    moments.update(at for gang in record.gangs for at in (gang.at, gang.mended_by))

    def state(at: float) -> tuple[int, str | None]:
        listed = {one.instance for one in record.lists[bisect.bisect_right(changes, at) - 1][1]}
        ready = len(listed - {harm.instance for harm in served if harm.at <= at < harm.resumed})
        owed = min(MIN, GPUS - sum(gang.gpus for gang in record.gangs if gang.at <= at < gang.mended_by))
        mending = sum(harm.at <= at < harm.mended_by for harm in served)
        if ready >= MIN:
            return ready, None
        return ready, NO_ROOM if ready >= owed else MENDING if ready + mending >= owed else SHORT

    spans = itertools.pairwise(sorted(at for at in moments if start <= at <= end))
    for (ready, cause), group in itertools.groupby(spans, key=lambda span: state(span[0])):
        alike = list(group)
        since, seconds = alike[0][0], alike[-1][1] - alike[0][0]
        if cause:
            verdict.below[cause] += seconds
        if cause == SHORT:
            verdict.breaches.append((since, f"only {ready} ready for {seconds:.2f} s while GPUs were to be had"))


def judge(record: Record, start: float, end: float) -> Verdict:
    """Judges a run in which the filler had to serve from `start` to `end`."""
    verdict = Verdict()
    judge_requests(record, verdict)
    judge_detection(record, end, verdict)
    judge_minimum(record, start, end, verdict)
    verdict.breaches.sort()
    return verdict
