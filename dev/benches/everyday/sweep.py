#!/usr/bin/env python3
"""Times the most used operations with TLS, on a small cluster and on a large one with a long history. Needs root.

ROWEN names the binary, which needs `rowen-slurm` beside it. An ordinary user with a token runs each operation on the
command line, and the slowest ones also through the REST API, the Python package and the console.
"""

import statistics
import sys
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

sys.dont_write_bytecode = True
sys.path[0] = str(Path(__file__).resolve().parents[3])
sys.path.insert(1, f"{sys.path[0]}/python/src")

import rowen  # noqa: E402

from dev.benches.everyday.history import Api, Size, fabric, populated  # noqa: E402
from dev.benches.everyday.installation import Installation, Shell, private_machine  # noqa: E402
from dev.benches.harness import Figure, figure, print_report  # noqa: E402

SIZES = {
    "small": Size(nodes=8, teams=2, users=2, finished_jobs=20, active_jobs=12),
    "large": Size(nodes=2_000, teams=500, users=50, finished_jobs=100_000, active_jobs=2_200),
}
CALLS = 7
ON_REAL_NODE = "--set resources.gpu_model=L4"
# {waiting} and {finished} stand for jobs of the user.
COMMANDS = {
    "submit": "rowen submit --set hold=true -- true",
    "cancel": "read -r job <to-cancel && sed -i 1d to-cancel && rowen cancel $job",
    "run": f"rowen run {ON_REAL_NODE} -- true",
    "queue": "rowen queue",
    "queue_me": "rowen queue --me",
    "show": "rowen job show {finished}",
    "why": "rowen why {waiting}",
    "logs": "rowen logs {finished}",
    "history": "rowen job history --me",
    "status": "rowen status",
    "nodes": "rowen node list",
    "teams": "rowen team list",
    "report": "rowen report --since 7d --by team",
    "sinfo": "sinfo",
    "squeue": "squeue",
    "sacct": "sacct",
    "sacct_job": "sacct -j 1",
}
# The REST API's path, the console's path, and the call in Python.
OTHER_INTERFACES: dict[str, tuple[str, str, Callable[[rowen.Client], object]]] = {
    "queue": ("/v1/jobs", "/console/jobs", lambda client: client.jobs()),
    "history": ("/v1/history?me=true", "/console/jobs?mine=on&state=cancelled", lambda client: list(client.api.list_finished_jobs(me=True))),
    "status": ("/v1/status", "/console/", lambda client: client.api.get_status()),
    "nodes": ("/v1/nodes", "/console/fleet", lambda client: list(client.api.list_nodes())),
    "teams": ("/v1/teams", "/console/teams", lambda client: list(client.api.list_teams())),
}


def median_ms(action: Callable[[], object]) -> float:
    def once() -> float:
        began = time.monotonic()
        action()
        return (time.monotonic() - began) * 1000

    return statistics.median(once() for _ in range(CALLS))


def prepare_jobs(shell: Shell) -> dict[str, str]:
    def submit(options: str) -> str:
        return shell.run(f"rowen -o json submit {options} | jq -rs '.[0].id'")

    shell.run(f"echo '{chr(10).join(submit('--set hold=true -- true') for _ in range(CALLS))}' >to-cancel")
    waiting = submit("--workers 8 --gpus 8 --time-limit 1h --set resources.gpu_model=H100 -- train")
    return {"waiting": waiting, "finished": submit(f"--wait {ON_REAL_NODE} -- seq 100")}


def measure(cluster: Installation, size: str, token: str) -> list[Figure]:
    shell = cluster.with_token(token)
    jobs = prepare_jobs(shell)
    figures = []
    for name, command in COMMANDS.items():
        times = [shell.call_ms(command.format(**jobs), 1) for _ in range(CALLS)]
        figures.append(figure(name, f"{size} command", statistics.median(times), "ms"))
    client = rowen.Client(cluster.addresses, token=token, tls=cluster.directory / "ca")
    with closing(Api(cluster, token)) as api:
        api.headers["Cookie"] = f"rowen_console={token}"
        for name, (rest, console, call) in OTHER_INTERFACES.items():
            actions: dict[str, Callable[[], object]] = {
                "REST": partial(api.send, rest),
                "console": partial(api.send, console),
                "Python": partial(call, client),
            }
            figures += [figure(name, f"{size} {interface}", median_ms(it), "ms") for interface, it in actions.items()]
    return figures


def main() -> None:
    figures = []
    with private_machine() as directory:
        for name, size in SIZES.items():
            (directory / name).mkdir()
            (directory / name / "home").symlink_to(directory / "home")
            with Installation(directory / name) as cluster:
                cluster.start_all(fabric(size))
                with populated(cluster, size) as token:
                    figures += measure(cluster, name, token)
    print_report(figures)


if __name__ == "__main__":
    main()
