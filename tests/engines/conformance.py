#!/usr/bin/env python3
"""Sends the same requests to vLLM, llama.cpp and `rowen sim engine`, and checks what the gateway relies on.

The checks are in conformance_checks.py. Set ROWEN to the path of the binary.
"""

import argparse
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from conformance_checks import CHECKS
from conformance_engines import ENGINES, started

from dev.testbed import Failure, free_port


def failures(engine):
    """Runs the checks of one engine, and returns the number that failed."""
    engine.wait_until_ready()
    checks = [
        (check, arguments, by_kind[engine.kind]) for check, arguments, by_kind in CHECKS if engine.kind in by_kind
    ]
    failed = 0
    for check, arguments, expected in checks:
        try:
            actual = check(engine, *arguments)
        except Exception as error:
            actual = error
        if actual != expected:
            failed += 1
            name = f"{check.__name__} {' '.join(map(str, arguments))}"[:200]
            print(f"FAILED: {engine.name}: {name}\n  expected: {expected!r}\n  actual: {actual!r}", flush=True)
    print(f"{engine.name}: {len(checks) - failed} passed, {failed} failed", flush=True)
    return failed


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=ENGINES, help="check one engine (default: all)")
    options = parser.parse_args()
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="rowen-conformance-")))
        names = [options.only] if options.only else list(ENGINES)
        engines = [stack.enter_context(started(name, free_port(), directory)) for name in names]
        with ThreadPoolExecutor(len(engines)) as pool:
            return 1 if sum(pool.map(failures, engines)) else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Failure as failure:
        sys.exit(f"FAILED: {failure}")
