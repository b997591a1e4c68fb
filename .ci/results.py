#!/usr/bin/env python3
"""Keeps the latest result of each stage of `.ci/long` and `.ci/bench` in `.ci/results.csv`. It runs no stage."""

import argparse
import csv
import fcntl
import functools
import math
import os
import platform
import re
import signal
import subprocess
import sys
from collections import Counter
from datetime import datetime, timezone
from pathlib import Path
from typing import NamedTuple

CI = Path(__file__).resolve().parent
FILE = CI / "results.csv"
SUITES = ("long", "bench")
OUTCOMES = ("passed", "failed", "could not run", "never run")
RESULT_FILES = (".ci/results.csv", "dev/benches/figures.csv")
# A benchmark rewrites the figures on these pages, which must not keep the next run from being recorded.
GENERATED_PAGES = ("README.md", "docs/reference/*benchmarks.md", "docs/reference/trace-studies.md")


class Result(NamedTuple):
    """A row of the file."""

    suite: str
    stage: str
    result: str = "never run"
    seconds: str = ""
    commit: str = ""
    time: str = ""
    machine: str = ""
    note: str = ""

    def needs_repair(self) -> bool:
        """Whether the stage, or a build or download that it needs, has failed."""
        return self.result == "failed" or (self.result == "could not run" and not self.note.startswith("skipped"))


def git(*args: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["git", *args], cwd=CI.parent, capture_output=True, text=True, check=False)


def excluding(*patterns: str) -> list[str]:
    return ["--", ".", *(f":(exclude){pattern}" for pattern in patterns)]


def read() -> dict[tuple[str, str], Result]:
    """Returns the row of each stage. If a merge has left several, the newest code counts, and then the latest run."""
    if not FILE.exists():
        return {}
    results = []
    with FILE.open(encoding="utf-8-sig", errors="replace", newline="") as file:
        for number, row in enumerate(csv.reader(file), 1):
            fields = tuple(field.strip() for field in row)
            if not any(fields) or fields == Result._fields:
                continue
            if len(fields) != len(Result._fields) or fields[2] not in OUTCOMES or not fields[3].isdecimal():
                sys.exit(f"error: {FILE}:{number}: expected {','.join(Result._fields)}, in UTF-8")
            results.append(Result(*fields))
    latest: dict[tuple[str, str], Result] = {}
    for result in sorted(results, key=lambda result: result.time):
        earlier = latest.get((result.suite, result.stage))
        if not earlier or commits_since(result.commit) <= commits_since(earlier.commit):
            latest[result.suite, result.stage] = result
    return latest


def stages(suite: str) -> list[Result]:
    """Returns the result of every stage that the suite's script has today."""
    names = re.findall(r"^(?:stage|beside) ([a-z0-9.-]+) ", (CI / suite).read_text(), re.MULTILINE)
    results = read()
    return [results.get((suite, name), Result(suite, name)) for name in names]


@functools.cache
def commits_since(commit: str) -> float:
    """Counts the later commits that changed more than Markdown and results. Infinite if HEAD lacks the commit."""
    if git("merge-base", "--is-ancestor", "--end-of-options", commit, "HEAD").returncode:
        return math.inf
    paths = excluding("*.md", *RESULT_FILES)
    return int(git("rev-list", "--count", f"{commit}..HEAD", *paths).stdout)


def machine() -> str:
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return f"{len(os.sched_getaffinity(0))} cores of {model[1] if model else platform.machine()}"


def record(suite: str, commit: str, stage: str, result: str, seconds: str, note: str) -> None:
    # Stages can end at the same time. The lock is on the directory, because the file is replaced.
    fcntl.flock(os.open(CI, os.O_RDONLY), fcntl.LOCK_EX)
    now = datetime.now(timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")
    note = "".join(filter(str.isprintable, note))[:200]
    results = read()
    if result == "could not run" and seconds == "0" and (suite, stage) in results:
        seconds = results[suite, stage].seconds  # `--for` needs the duration.
    results[suite, stage] = Result(suite, stage, result, seconds, commit[:12], now, machine(), note)
    partial = FILE.with_suffix(".new")
    with partial.open("w", encoding="utf-8", newline="") as file:
        csv.writer(file, lineterminator="\n").writerows([Result._fields, *sorted(results.values())])
    partial.replace(FILE)


def is_clean(commit: str, tree: str) -> None:
    """Exits with an error if the tested tree differs from the commit by more than the output of earlier runs."""
    read()  # Reports a damaged file before the stages run.
    diff = git("diff", "--name-only", commit, tree, *excluding(*RESULT_FILES, *GENERATED_PAGES))
    diff.check_returncode()
    if diff.stdout:
        sys.exit(f"warning: results will not be recorded, because {diff.stdout.splitlines()[0]} has uncommitted changes")


def oldest(suite: str) -> None:
    """Prints each stage and its last duration: first the failed stages, then those that never ran, then the oldest."""
    for row in sorted(stages(suite), key=lambda row: (not row.needs_repair(), -commits_since(row.commit), row.time)):
        print(row.stage, row.seconds or 0)


def status(*args: str) -> None:
    parser = argparse.ArgumentParser(
        prog=".ci/status",
        description="Lists the latest result of each stage, and exits with 1 unless all have passed. "
        "SINCE counts the later commits that changed anything but Markdown and results.",
        epilog="With --oldest [--for DURATION], runs the failed and the oldest stages of the suite [default: long].",
    )
    parser.add_argument("suite", nargs="?", choices=SUITES, help="list only this script's stages")
    suite = parser.parse_args(args).suite
    rows = [row for name in ([suite] if suite else SUITES) for row in stages(name)]
    table = [("SUITE", "STAGE", "RESULT", "SECONDS", "COMMIT", "SINCE", "DATE", "NOTE")]
    for row in rows:
        count = commits_since(row.commit)
        since = row.commit and ("unknown" if count == math.inf else str(count))
        table.append((row.suite, row.stage, row.result, row.seconds, row.commit[:8], since, row.time[:10], row.note))
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    for line in table:
        print("  ".join(map(str.ljust, line, widths)).rstrip())
    counts = Counter(row.result for row in rows)
    print(f"\n{len(rows)} stages: " + ", ".join(f"{counts[outcome]} {outcome}" for outcome in OUTCOMES))
    sys.exit(counts["passed"] < len(rows))


if __name__ == "__main__":
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    match sys.argv[1:]:
        case ["status", *rest]:
            status(*rest)
        case ["record", *rest]:
            record(*rest)
        case ["is-clean", *rest]:
            is_clean(*rest)
        case ["oldest", *rest]:
            oldest(*rest)
        case ["machine"]:
            print(machine())
        case _:
            sys.exit("error: this script is internal to the stage runner; use .ci/status")
