#!/usr/bin/env python3
"""Serves SmolLM2 with llama.cpp through `rowen gateway`. Set ROWEN to the path of the binary.

clients      Runs the official openai and anthropic clients, and aiperf.
preemptions  Ten clients stream text through preemptions, drains and leader changes. No request may fail.
faults       The same clients also face crashes, hangs, dead nodes, scaling, and good and bad deployments.

`settings.py` contains the deadlines, and `checks.py` decides whether a run with streams has passed.
"""

import argparse
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

# Keep the imports below from writing files to the repository.
sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[3]))

import report  # noqa: E402
from checks import check  # noqa: E402
from cluster import running  # noqa: E402
from compatibility import check_compatibility  # noqa: E402
from endpoints import watching  # noqa: E402
from install import Installed, Missing, install  # noqa: E402
from record import Record  # noqa: E402
from reference import references  # noqa: E402
from scenarios import ALL_FAULTS, PREEMPTIONS, Choices, play  # noqa: E402
from service import Service, open_market  # noqa: E402
from settings import PROPAGATION, TENANT  # noqa: E402
from streams import streaming  # noqa: E402

from dev.testbed import Failure, report_skip  # noqa: E402


def check_streams(directory: Path, installed: Installed, choices: Choices, seed: int, minutes: float) -> None:
    expected, record = references(installed, directory), Record()
    with ExitStack() as stack:
        stack.callback(report.save_events, directory, record)
        cluster = stack.enter_context(running(directory))
        stack.callback(report.save_views, cluster)
        open_market(cluster)
        key = cluster.run("key", "create", "streams", "--tenant", TENANT)
        service = Service(cluster, record, installed)
        service.wanted = service.deploy()
        stack.enter_context(watching(cluster, record))
        service.settle()
        start = record.now()
        with streaming(cluster.url, key, expected, seed, record):
            play(service, choices, seed, minutes * 60)
        print(f"\nseed {seed}, {(record.now() - start) / 60:.1f} minutes")
        # The gateway reports usage once a second.
        time.sleep(PROPAGATION)
        invoice = cluster.json("invoice", "--tenant", TENANT)
        result = check(record, start, invoice, cluster.counter("rowen_gateway_continuations_total"))
        record.events += [(at, f"FAILED: {violation}") for at, violation in result.violations]
    report.print_result(record, result)
    if result.violations:
        raise Failure(f"{len(result.violations)} checks failed")
    if choices is PREEMPTIONS and not result.continuations:
        raise Failure("no stream was continued, so the run proves nothing; use more --minutes")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", choices=["clients", "preemptions", "faults"])
    parser.add_argument("--minutes", type=float, default=5, help="start no scenario after this time (default: 5)")
    parser.add_argument("--seed", type=int, default=1, help="seed for the order of the faults (default: 1)")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    with tempfile.TemporaryDirectory(prefix="rowen-serving-") as name:
        directory = Path(name).resolve()
        try:
            if args.part == "clients":
                check_compatibility(directory, install())
            else:
                choices = PREEMPTIONS if args.part == "preemptions" else ALL_FAULTS
                check_streams(directory, install(), choices, args.seed, args.minutes)
        except Missing as missing:
            report_skip("serving", str(missing))
            return 0
        except Failure as failure:
            print(f"error: {failure}\nthe logs are in {report.keep(directory)}")
            return 1
    print("all checks passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
