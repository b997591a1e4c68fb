#!/usr/bin/env python3
"""Reserves loopback ports, so that several suites can run on one machine.

In a shell script, `port=$(dev/testbed/ports.py $$)` reserves a port until the script exits.
"""

import os
import socket
import sys
import time
from contextlib import suppress

# Agents give ports from 20000 up to tasks, and the kernel gives higher ones to outgoing connections. Either could take
# such a port before its server starts.
FIRST, LAST = map(int, os.environ.get("ROWEN_TEST_PORTS", "16000-19999").split("-"))


def free_port() -> int:
    """Returns a free port. No other call, in any process, returns it until this process exits."""
    ports = list(range(FIRST, LAST + 1))
    # Each process starts elsewhere, so that the leftover clients of one run rarely reach a server of the next.
    offset = os.getpid() % len(ports)
    for port in ports[offset:] + ports[:offset]:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as claim, socket.socket() as probe, suppress(OSError):
            # `rowen dev` and the Rust tests claim the same abstract names; see dev/local/src/ports.rs.
            claim.bind(f"\0rowen/port/{port}")
            probe.bind(("127.0.0.1", port))
            claim.detach()  # The kernel releases the name when this process exits.
            return port
    raise RuntimeError(f"no free port between {FIRST} and {LAST}; set ROWEN_TEST_PORTS to another range")


def free_address() -> str:
    return f"127.0.0.1:{free_port()}"


if __name__ == "__main__":
    owner = int(sys.argv[1])
    print(free_port(), flush=True)
    if os.fork() == 0:
        os.closerange(0, 3)  # The shell reads until the output is closed.
        while os.path.exists(f"/proc/{owner}"):
            time.sleep(1)
