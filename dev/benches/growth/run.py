#!/usr/bin/env python3
"""What ten times as large a file or log costs `rowen`, in instructions, and how it refuses one that is too large.

    ROWEN=target/release/rowen dev/benches/growth/run.py

Fails when ten times the size takes more than 15 times the instructions, or a refusal more than a second or 200 MB,
or when a log that is read over a slow link breaks off.
"""

import contextlib
import os
import pathlib
import resource
import socket
import subprocess
import sys
import tempfile
import threading
import time

ROWEN = os.environ.get("ROWEN", str(pathlib.Path(__file__).parents[3] / "target/release/rowen"))
MOST_GROWTH = 15.0
MOST_SECONDS, MOST_MB = 1.0, 200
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
    command = ["valgrind", "--tool=callgrind", f"--callgrind-out-file={work}/profile", ROWEN, *words]
    done = subprocess.run(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, check=False)
    counted = [line.split(":")[-1] for line in done.stderr.splitlines() if "Collected" in line]
    if done.returncode != 0 or not counted:
        sys.exit(f"rowen {' '.join(words)}: {done.stderr}")
    return int(counted[0])


def growth(kind: str, small: int, large: int) -> bool:
    times = large / small
    print(f"{kind}: ten times the size takes {times:.1f} times the instructions")
    return times <= MOST_GROWTH


def forward(source: socket.socket, target: socket.socket) -> None:
    """Passes bytes on as a slow link does."""
    with contextlib.suppress(OSError):
        while data := source.recv(4096):
            target.sendall(data)
            time.sleep(len(data) / SLOW_BYTES_A_SECOND)
    target.close()


def slow_link(port: int, name: str, lines: int) -> bool:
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
    print(f"a log at 1 Mbit/s: {got} of {lines} lines, connections: {len(connections)}")
    return got == lines and len(connections) == 1


def logs(work: pathlib.Path) -> bool:
    """Reads logs of 20,000 and 200,000 lines from a cluster of its own."""
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    addr = f"127.0.0.1:{port}"
    os.environ["ROWEN_ADDR"] = addr
    command = [ROWEN, "dev", "--data", str(work / "data"), "--nodes", "1", "--listen", addr]
    with (work / "dev.log").open("w") as log:
        cluster = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        counts = []
        for lines in (20_000, 200_000):
            name = f"lines-{lines}"
            submit = [ROWEN, "submit", "--wait", "--name", name, "--", "seq", str(lines)]
            # The cluster may still be starting.
            while subprocess.run(submit, capture_output=True, check=False).returncode != 0:
                if cluster.poll() is not None:
                    sys.exit((work / "dev.log").read_text())
                time.sleep(0.2)
            counts.append(instructions(work, "job", "logs", name))
        is_whole = slow_link(port, name, lines)
    finally:
        cluster.terminate()
        cluster.wait()
    return growth("a log", *counts) and is_whole


def refusal(path: pathlib.Path, *words: str) -> bool:
    """A file that is far too large, and takes no room on the disk."""
    with path.open("wb") as file:
        file.truncate(5 << 30)
    began = time.monotonic()
    done = subprocess.run([ROWEN, *words, str(path)], capture_output=True, text=True, check=False)
    took = time.monotonic() - began
    most_mb = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss // 1024
    print(f"{words[-1]} of 5 GiB: refused in {took:.2f} s with {most_mb} MB: {done.stderr.strip()[:160]}")
    return done.returncode != 0 and took <= MOST_SECONDS and most_mb <= MOST_MB


def main() -> int:
    with tempfile.TemporaryDirectory() as folder:
        work = pathlib.Path(folder)
        good = [
            refusal(work / "large.csv", "sim", "jobs"),
            refusal(work / "large.yaml", "fabric", "check"),
            refusal(work / "large.sh", "job", "validate"),
        ]
        for kind, make, words, size in (
            ("a table", table, ("sim", "jobs"), 2_000),
            ("a fabric", fabric, ("fabric", "check"), 400),
        ):
            counts = []
            for times in (1, 10):
                path = work / f"{times}.{'csv' if make is table else 'yaml'}"
                make(path, size * times)
                counts.append(instructions(work, *words, str(path)))
            good.append(growth(kind, *counts))
        good.append(logs(work))
    return 0 if all(good) else 1


if __name__ == "__main__":
    sys.exit(main())
