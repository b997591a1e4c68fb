"""Runs scenarios in parallel, each in new mount, PID and network namespaces with a cluster of its own."""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import machines

from dev.testbed import UNSHARE, Failure, require_loop_devices, require_namespaces

LIMIT_S = 480


def main(description: str | None, scenarios: Mapping[str, Callable[[], None]], jobs: int) -> None:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="SCENARIO", help=f"any of {', '.join(scenarios)} (default: all)")
    parser.add_argument("--jobs", type=int, default=jobs, help="how many scenarios run at once (default: %(default)s)")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - set(scenarios):
        parser.error(f"unknown scenario: {', '.join(unknown)}")
    if "ROWEN" not in os.environ:
        parser.error("set ROWEN to the path of the binary")
    if arguments.inside:
        sys.exit(run_inside(scenarios[arguments.names[0]], arguments.inside))
    require_namespaces()
    require_loop_devices()
    with ThreadPoolExecutor(arguments.jobs) as pool:
        results = list(pool.map(run_isolated, arguments.names or scenarios))
    print(f"{sum(results)} of {len(results)} scenarios passed")
    sys.exit(0 if all(results) else 1)


def run_isolated(name: str) -> bool:
    logs, started = Path(tempfile.mkdtemp(prefix=f"rowen-{name}-")), time.monotonic()
    command = [*UNSHARE, sys.executable, "-Bu", sys.argv[0], name, "--inside", str(logs)]
    with open(logs / "scenario.log", "w") as output:
        passed = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output).returncode == 0
    report = f"{'ok' if passed else 'FAILED':6} {time.monotonic() - started:4.0f} s  {name}"
    if passed:
        shutil.rmtree(logs)
    else:
        lines = (logs / "scenario.log").read_text().splitlines()[-40:]
        report = "\n    ".join([report, *lines, f"logs: {logs}"])
    print(report, flush=True)
    return passed


def run_inside(scenario: Callable[[], None], logs: Path) -> int:
    def interrupt(number: int, _: object) -> None:
        # An exception lets the scenario thaw a frozen file system.
        raise Failure(f"interrupted by {signal.Signals(number).name}")

    for number in (signal.SIGALRM, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, interrupt)
    signal.alarm(LIMIT_S)
    machines.prepare(Path(os.environ["ROWEN"]).resolve(strict=True), logs)
    try:
        scenario()
    except (Failure, subprocess.TimeoutExpired) as error:
        subprocess.run("rowen status --read stale -o json | grep '\"message\":'; rowen job list --read stale", shell=True)
        for frame in traceback.extract_tb(error.__traceback__)[1:4]:
            print(f"{Path(frame.filename).name}:{frame.lineno}: {frame.line}")
        print(f"error: {error}")
        return 1
    return 0
