#!/usr/bin/env python3
"""Compares the commit rate of a release's archive with that of $ROWEN, which Cargo has built with the same profile.

Usage: ROWEN=target/release/rowen dev/benches/package/run.py ARCHIVE

The archive's binary has another C compiler and linker, and uses only the functions of an old glibc.
"""

import json
import subprocess
import sys
import tempfile
from collections import defaultdict
from pathlib import Path
from statistics import median

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[3]))

from dev.benches.harness import figure, print_report  # noqa: E402
from dev.testbed import ROWEN, clean_env  # noqa: E402

ROUNDS = 7
# With an etcd that does not exist, the benchmark measures only Rowen.
BENCH = ["bench", "commit", "--replicas", "3", "--clients", "1,16,128", "--etcd", "/nonexistent", "--json"]


def commit_rates(binary: str) -> dict[str, float]:
    output = subprocess.run([binary, *BENCH], env=clean_env(), stdout=subprocess.PIPE, check=True).stdout
    return {one["case"]: one["value"] for one in json.loads(output)["figures"] if one["name"] == "commit"}


def main() -> None:
    if len(sys.argv) != 2 or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    rates: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run(["tar", "-xzf", sys.argv[1], "-C", directory, "--strip-components=1"], check=True)
        packaged, cargo = f"{directory}/bin/rowen", str(ROWEN)
        for number in range(ROUNDS):
            # The order alternates, so that a change in the machine's speed affects both alike.
            for binary in (packaged, cargo) if number % 2 else (cargo, packaged):
                for case, rate in commit_rates(binary).items():
                    rates[case][binary].append(rate)
    print_report(
        [figure("commit", case, median(of[packaged]), "1/s", ("Cargo", median(of[cargo]))) for case, of in rates.items()]
    )


if __name__ == "__main__":
    main()
