"""Prints the counts of a run, and keeps what is needed to find the cause of a broken promise."""

import shutil
import tempfile
from pathlib import Path

from cluster import Broken, Cluster
from judge import FATES, Verdict
from record import Record
from terms import FILLER, MIN

# So many broken promises are printed, each with so many lines of the diary before it.
SHOWN, CONTEXT = 8, 10
# Larger files are copies of the model.
LARGEST_KEPT = 100 << 20


def print_counts(record: Record, verdict: Verdict) -> None:
    print(f"requests sent: {verdict.fates.total()}")
    for fate in FATES:
        print(f"{verdict.fates[fate]:8} {fate}")
    print(f"requests not sent, because the list was empty: {verdict.unsent}")
    if took := sorted(one.ended - one.sent for one in record.requests if one.to and not one.error):
        print(f"an answer took {took[len(took) // 2]:.2f} s in the median, and {took[-1]:.2f} s at most")
    print(f"seconds with fewer than {MIN} ready:")
    for cause, seconds in verdict.below.items():
        print(f"{seconds:8.1f} {cause}")
    print("faults:")
    for kind, count in sorted(record.faults.items()):
        seen = f", off the list after {verdict.detection[kind]:.1f} s at most" if kind in verdict.detection else ""
        print(f"{count:8} {kind}{seen}")


def print_breaches(record: Record, verdict: Verdict) -> None:
    told = 0.0
    for at, what in verdict.breaches[:SHOWN]:
        for line in [one for one in record.diary if told < one[0] <= at][-CONTEXT:]:
            print(record.line(*line))
        print(record.line(at, f"BROKEN: {what}"))
        told = at
    if len(verdict.breaches) > SHOWN:
        print(f"{len(verdict.breaches) - SHOWN} more are in diary.txt")


def save_views(cluster: Cluster) -> None:
    """Writes down what Rowen says of the filler and the nodes, while it still runs."""
    views = {"show": ["filler", "show", FILLER], "story": ["filler", "story", FILLER], "nodes": ["node", "list"]}
    for name, words in views.items():
        try:
            said = cluster.rowen(*words, "-o", "wide")
        except Broken as error:
            said = f"{error}\n"
        (cluster.folder / f"{name}.txt").write_text(said)


def keep(folder: Path, record: Record, verdict: Verdict) -> Path:
    """Copies the cluster's logs and state into a folder that stays, and adds the diary."""
    kept = Path(tempfile.mkdtemp(prefix="rowen-serving-failed-"))
    for path in folder.rglob("*"):
        if path.is_file() and path.stat().st_size <= LARGEST_KEPT:
            copy = kept / path.relative_to(folder)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(path, copy)
    lines = sorted(record.diary + [(at, f"BROKEN: {what}") for at, what in verdict.breaches])
    (kept / "diary.txt").write_text("".join(f"{record.line(*line)}\n" for line in lines))
    return kept
