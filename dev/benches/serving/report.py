"""Prints the result of a run, and saves the files that are needed to diagnose a failure."""

import shutil
import tempfile
from pathlib import Path

from checks import OUTCOMES, Result
from cluster import Cluster
from record import Record
from settings import FILLER, MIN

from dev.testbed import Failure

# The number of violations to print, and the number of events to print before each.
SHOWN, CONTEXT = 8, 10
# Larger files are copies of the model.
LARGEST_KEPT = 100 << 20


def print_result(record: Record, result: Result) -> None:
    print(f"requests: {len(record.requests)}")
    for outcome in OUTCOMES:
        print(f"{result.outcomes[outcome]:8} {outcome}")
    print(f"retries after a rejection: {sum(request.retries for request in record.requests)}")
    print(f"continuations on another instance: {result.continuations}")
    for kind in sorted(result.received | result.billed):
        print(f"{kind} tokens: {result.received[kind]} counted by the clients, {result.billed[kind]} billed")
    if durations := sorted(request.ended - request.sent for request in record.requests if not request.error):
        print(f"duration of an answer: median {durations[len(durations) // 2]:.1f} s, maximum {durations[-1]:.1f} s")
    print(f"seconds with fewer than {MIN} ready instances:")
    for cause, seconds in result.below_min.items():
        print(f"{seconds:8.1f} {cause}")
    print("faults:")
    for kind, count in sorted(record.faults.items()):
        detection = f", detected within {result.detection[kind]:.1f} s" if kind in result.detection else ""
        print(f"{count:8} {kind}{detection}")
    previous = 0.0
    for at, violation in result.violations[:SHOWN]:
        for event in [event for event in record.events if previous < event[0] <= at][-CONTEXT:]:
            print(record.line(*event))
        print(record.line(at, f"FAILED: {violation}"))
        previous = at


def save_events(directory: Path, record: Record) -> None:
    (directory / "events.txt").write_text("".join(f"{record.line(*event)}\n" for event in sorted(record.events)))


def save_views(cluster: Cluster) -> None:
    """Saves the state of the filler and the nodes while the cluster is still running."""
    views = {"show": ["filler", "show", FILLER], "story": ["filler", "story", FILLER], "nodes": ["node", "list"]}
    for name, arguments in views.items():
        try:
            output = cluster.run(*arguments, "-o", "wide")
        except Failure as error:
            output = f"{error}\n"
        (cluster.directory / f"{name}.txt").write_text(output)


def keep(directory: Path) -> Path:
    """Copies the logs and the state to a directory that outlives the run."""
    kept = Path(tempfile.mkdtemp(prefix="rowen-serving-failed-"))
    for path in directory.rglob("*"):
        if path.is_file() and path.stat().st_size <= LARGEST_KEPT:
            copy = kept / path.relative_to(directory)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(path, copy)
    return kept
