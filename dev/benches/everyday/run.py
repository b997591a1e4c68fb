#!/usr/bin/env python3
"""Times everyday commands on Rowen and on Slurm, both installed as in production. Needs root.

ROWEN names the binary, which needs `rowen-slurm` beside it. An ordinary user runs each command in a loop: on Slurm, on a
login node of Rowen, and with a token and a TLS connection for each command. The loops alternate between the three.
"""

import statistics
import sys
from pathlib import Path

sys.dont_write_bytecode = True
sys.path[0] = str(Path(__file__).resolve().parents[3])

from dev.benches.everyday import slurm  # noqa: E402
from dev.benches.everyday.installation import NODE, USER, Installation, Shell, private_machine  # noqa: E402
from dev.benches.harness import Figure, figure, print_report  # noqa: E402
from dev.testbed import check  # noqa: E402

ROUNDS = 7
HELD_JOBS = 500
FILES = r"printf '#!/bin/sh\ntrue\n' >job.sh; printf '#!/bin/sh\necho >started\n' >start.sh; mkfifo started"
START = "sbatch -o /dev/null start.sh && cat started"


def compare(name: str, command: str, calls: int, peer: tuple[str, Shell], ours: dict[str, Shell]) -> list[Figure]:
    rounds = [[shell.call_ms(command, calls) for shell in (peer[1], *ours.values())] for _ in range(ROUNDS)]
    theirs, *times = map(statistics.median, zip(*rounds))
    return [figure(name, case, time, "ms", (peer[0], theirs)) for case, time in zip(ours, times)]


def measure(default: Shell, tuned: Shell, ours: dict[str, Shell]) -> list[Figure]:
    peer, rowen = ("Slurm", default), ours["login node"]
    rowen.run(FILES)
    figures = compare("sinfo", "sinfo", 40, peer, ours)
    figures += compare("squeue_empty", "squeue", 40, peer, ours)
    figures += compare("srun", "srun true", 10, peer, ours)
    figures += compare("start", START, 1, peer, ours)
    figures += compare("start_tuned", START, 2, ("Slurm, tuned", tuned), ours)
    for shell in (default, rowen):
        shell.call_ms("sbatch --hold job.sh", HELD_JOBS)
        check(shell.run("squeue -h -t pending | wc -l") == str(HELD_JOBS), "squeue does not list every job")
    figures += compare("squeue", "squeue", 20, peer, ours)
    # This job is waiting in both clusters.
    figures += compare("show", f"scontrol show job {HELD_JOBS}", 40, peer, ours)
    return figures + compare("sbatch", "sbatch --hold job.sh", 50, peer, ours)


def main() -> None:
    with private_machine() as directory, Installation(directory) as cluster:
        cluster.start_all({"nodes": [NODE]})
        slurm.start_munge(cluster)
        default, tuned = slurm.start(cluster, "default", 6817), slurm.start(cluster, "tuned", 6827, slurm.TUNED)
        ours = {"login node": cluster.on_login_node(), "token": cluster.with_token(cluster.create_token(USER))}
        print_report(measure(default, tuned, ours))


if __name__ == "__main__":
    main()
