#!/usr/bin/env python3
"""Counts the instructions that `rowen` needs when an input grows tenfold, and measures the rejection of a huge file.

    ROWEN=target/release/rowen dev/benches/growth/run.py

The run fails if a huge file is accepted, or if a log that is read over a slow link breaks off.
"""

import contextlib
import os
import pathlib
import re
import resource
import socket
import subprocess
import sys
import tempfile
import threading
import time

sys.dont_write_bytecode = True
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[3]))

from dev.benches.harness import Figure, figure, print_report, start_cluster  # noqa: E402
from dev.testbed import ROWEN  # noqa: E402

SLOW_BYTES_A_SECOND = 125_000


def table(path: pathlib.Path, rows: int) -> None:
    """A trace of jobs."""
    with path.open("w") as file:
        file.write("job_id,submission_time,duration,num_gpu\n")
        file.writelines(f"{row},{row * 97},{100 + row % 600},{1 << row % 4}\n" for row in range(rows))


def fabric(path: pathlib.Path, nodes: int) -> None:
    """A fabric whose nodes are listed one by one."""
    gpu = "gpu: { model: H100, count: 8, memory_mib: 81920 }, cpus: 96, memory_mib: 1048576"
    with path.open("w") as file:
        file.write("site: lab\nspines: s1\nleafs:\n")
        file.writelines(f"  - {{ names: l{leaf}, spines: s1 }}\n" for leaf in range(nodes // 20))
        file.write("nodes:\n")
        file.writelines(
            f"  - {{ names: n{node}, rack: r{node // 20}, leafs: l{node // 20}, {gpu} }}\n"
            for node in range(nodes)
        )


def instructions(work: pathlib.Path, *words: str) -> int:
    """How many instructions `rowen` takes for this. Unlike time, they are the same on a busy machine."""
    command = ["valgrind", "--tool=cachegrind", "--cache-sim=no", f"--cachegrind-out-file={work}/profile", ROWEN, *words]
    done = subprocess.run(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, check=False)
    counted = re.findall(r"I +refs: +([\d,]+)", done.stderr)
    if done.returncode != 0 or not counted:
        sys.exit(f"rowen {' '.join(words)}: {done.stderr}")
    return int(counted[0].replace(",", ""))


def growth(kind: str, small: int, large: int) -> Figure:
    return figure("instructions", kind, large, "instructions", ("a tenth of the size", small))


def forward(source: socket.socket, target: socket.socket) -> None:
    """Passes bytes on as a slow link does."""
    with contextlib.suppress(OSError):
        while data := source.recv(4096):
            target.sendall(data)
            time.sleep(len(data) / SLOW_BYTES_A_SECOND)
    target.close()


def slow_link(port: int, name: str, lines: int) -> None:
    """Reads a log over a link of 1 Mbit/s. Each new connection would read it again from its first line."""
    listener = socket.create_server(("127.0.0.1", 0))
    connections = []

    def accept() -> None:
        while True:
            near, far = listener.accept()[0], socket.create_connection(("127.0.0.1", port))
            connections.append(near)
            for ends in ((near, far), (far, near)):
                threading.Thread(target=forward, args=ends, daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    env = os.environ | {"ROWEN_ADDR": f"127.0.0.1:{listener.getsockname()[1]}"}
    done = subprocess.run([ROWEN, "job", "logs", name], env=env, capture_output=True, check=False, timeout=600)
    got = done.stdout.count(b"\n")
    if got != lines or len(connections) != 1:
        sys.exit(f"a log at 1 Mbit/s: received {got} of {lines} lines over {len(connections)} connections")


def logs(work: pathlib.Path) -> Figure:
    """Reads logs of 20,000 and 200,000 lines from a cluster of its own."""
    with start_cluster("--nodes", "1") as cluster:
        os.environ["ROWEN_ADDR"] = cluster.addr
        counts = []
        for lines in (20_000, 200_000):
            name = f"lines-{lines}"
            cluster.run("submit", "--wait", "--name", name, "--", "seq", str(lines))
            counts.append(instructions(work, "job", "logs", name))
        slow_link(int(cluster.addr.rpartition(":")[2]), name, lines)
    return growth("log", *counts)


def rejection(path: pathlib.Path, *words: str) -> list[Figure]:
    """Passes a sparse file of 5 GiB to a command."""
    with path.open("wb") as file:
        file.truncate(5 << 30)
    began = time.monotonic()
    done = subprocess.run([ROWEN, *words, str(path)], capture_output=True, text=True, check=False)
    took_s, case = time.monotonic() - began, " ".join(words)
    # A negative code means that a signal killed the process.
    if done.returncode <= 0:
        sys.exit(f"rowen {case} did not reject a file of 5 GiB: exit code {done.returncode}")
    most_mb = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss / 1024
    return [figure("rejection_time", case, took_s, "s"), figure("rejection_memory", case, most_mb, "MB")]


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        work = pathlib.Path(directory)
        figures = [
            *rejection(work / "large.csv", "sim", "jobs"),
            *rejection(work / "large.yaml", "fabric", "check"),
            *rejection(work / "large.sh", "job", "validate"),
        ]
        for kind, make, words, size in (
            ("table", table, ("sim", "jobs"), 2_000),
            ("fabric", fabric, ("fabric", "check"), 400),
        ):
            counts = []
            for times in (1, 10):
                path = work / f"{times}.{'csv' if make is table else 'yaml'}"
                make(path, size * times)
                counts.append(instructions(work, *words, str(path)))
            figures.append(growth(kind, *counts))
        figures.append(logs(work))
    print_report(figures)


if __name__ == "__main__":
    main()
