"""Checks the record of a run: the answers, the bill and the number of ready instances."""

import bisect
import itertools
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from record import Outage, Record, Request
from settings import GPUS, MIN

COMPLETE = "complete, with the expected text and usage"
INTERRUPTED = "ended with an error event during a rollout"
WRONG = "WRONG TEXT OR USAGE"
LOST = "LOST"
OUTCOMES = (COMPLETE, INTERRUPTED, WRONG, LOST)

NO_CAPACITY = "while gangs left no room, and until a replacement could be ready"
RECOVERING = "after a crash, hang or dead node, until a replacement could be ready"
UNEXCUSED = "WHILE GPUS WERE AVAILABLE"
CAUSES = (NO_CAPACITY, RECOVERING, UNEXCUSED)


@dataclass
class Result:
    outcomes: Counter[str] = field(default_factory=Counter)
    # The streams that the gateway continued on another instance.
    continuations: int = 0
    # Tokens by type, as the clients counted them and as the invoice lists them.
    received: Counter[str] = field(default_factory=Counter)
    billed: Counter[str] = field(default_factory=Counter)
    # The seconds with fewer than `min` ready instances, by cause.
    below_min: dict[str, float] = field(default_factory=lambda: dict.fromkeys(CAUSES, 0.0))
    # The longest time for which a failed instance stayed in the endpoints, by kind of fault.
    detection: dict[str, float] = field(default_factory=dict)
    violations: list[tuple[float, str]] = field(default_factory=list)


def outcome(request: Request, record: Record) -> str:
    expected = request.reference
    if not expected.text.startswith(request.text):
        return WRONG
    if request.error is None:
        usage = expected.input_tokens, len(expected.token_ends)
        return COMPLETE if request.text == expected.text and request.usage == usage else WRONG
    # A stream continues only on the same revision, and a rollout stops the last instance of a revision.
    in_rollout = any(rollout.at <= request.ended and request.sent <= rollout.ended for rollout in record.rollouts)
    return INTERRUPTED if request.is_interrupted and in_rollout else LOST


def check_requests(record: Record, result: Result) -> None:
    for request in record.requests:
        found = outcome(request, record)
        result.outcomes[found] += 1
        if found in (WRONG, LOST):
            detail = f"received {request.text!r} of {request.reference.text!r}, usage {request.usage}, {request.error}"
            result.violations.append((request.ended, f"{found} after {request.ended - request.sent:.1f} s: {detail}"))


def check_bill(record: Record, invoice: Any, result: Result) -> None:
    """Compares the invoice with the text that the clients received. The gateway's own counts play no part."""
    for request in record.requests:
        # An answer that an update has interrupted is free.
        if request.text and outcome(request, record) != INTERRUPTED:
            result.received["input"] += request.reference.input_tokens
            result.received["output"] += request.reference.tokens_in(request.text)
    for row in invoice["rows"]:
        result.billed[row["tokens"]["token_type"]] += row["tokens"]["count"]
    if result.billed != result.received:
        result.violations.append((record.now(), f"billed {dict(result.billed)}, received {dict(result.received)}"))


def listed_until(record: Record, outage: Outage, end: float) -> float | None:
    """Returns the last time at which a failed instance was in the endpoints, or None if it never was."""
    last = None
    for (since, ready), (until, _) in itertools.pairwise([*record.endpoints, (end, [])]):
        if until > outage.at and since < outage.resumed and any(e.instance == outage.instance for e in ready):
            last = min(until, outage.resumed)
    return last


def check_detection(record: Record, end: float, result: Result) -> None:
    for outage in record.outages:
        if (last := listed_until(record, outage, end)) is not None:
            result.detection[outage.kind] = max(result.detection.get(outage.kind, 0), last - outage.at)
            if last > outage.detected_by:
                delay = f"{last - outage.at:.1f} s (limit: {outage.detected_by - outage.at:.0f} s)"
                message = f"{outage.kind}: instance {outage.instance} stayed in the endpoints for {delay}"
                result.violations.append((outage.detected_by, message))


def check_minimum(record: Record, start: float, end: float, result: Result) -> None:
    """A failed instance does not count as ready even while it is listed, and it excuses one missing instance."""
    outages = [outage for outage in record.outages if listed_until(record, outage, end) is not None]
    changes = [at for at, _ in record.endpoints]
    moments = {start, end, *changes}
    moments.update(at for outage in outages for at in (outage.at, outage.recovered_by, outage.resumed))
    moments.update(at for gang in record.gangs for at in (gang.at, gang.recovered_by))

    def state(at: float) -> tuple[int, str | None]:
        listed = {endpoint.instance for endpoint in record.endpoints[bisect.bisect_right(changes, at) - 1][1]}
        ready = len(listed - {outage.instance for outage in outages if outage.at <= at < outage.resumed})
        possible = min(MIN, GPUS - sum(gang.gpus for gang in record.gangs if gang.at <= at < gang.recovered_by))
        recovering = sum(outage.at <= at < outage.recovered_by for outage in outages)
        if ready >= MIN:
            return ready, None
        return ready, NO_CAPACITY if ready >= possible else RECOVERING if ready + recovering >= possible else UNEXCUSED

    spans = itertools.pairwise(sorted(at for at in moments if start <= at <= end))
    for (ready, cause), group in itertools.groupby(spans, key=lambda span: state(span[0])):
        merged = list(group)
        since, seconds = merged[0][0], merged[-1][1] - merged[0][0]
        if cause:
            result.below_min[cause] += seconds
        if cause == UNEXCUSED:
            result.violations.append((since, f"only {ready} ready for {seconds:.2f} s while GPUs were available"))


def check(record: Record, start: float, invoice: Any, continuations: int) -> Result:
    """Checks a run in which the filler had to serve from `start` until now."""
    result, end = Result(continuations=continuations), record.now()
    check_requests(record, result)
    check_bill(record, invoice, result)
    check_detection(record, end, result)
    check_minimum(record, start, end, result)
    result.violations.sort()
    return result
