"""Tests the package without Rowen's binary. Usage: python3 -m unittest dev.testbed.test_testbed"""

import os
import signal
import socket
import sys
import tempfile
import unittest
from pathlib import Path

from . import Cluster, Failure, free_port, output, ports, run, wait

ROOT = Path(__file__).resolve().parents[2]


def reserve(port: int | str) -> str:
    """Tries to reserve a port in another process, and returns the port or the error."""
    done = run(ports.__file__, os.getpid(), env=os.environ | {"ROWEN_TEST_PORTS": f"{port}-{port}"}, good=None)
    return done.stdout + done.stderr


class Testbed(unittest.TestCase):
    def cluster(self) -> Cluster:
        return self.enterContext(Cluster(Path(self.enterContext(tempfile.TemporaryDirectory()))))

    def test_a_port_is_reserved_before_its_server_listens(self) -> None:
        for port in (free_port(), int(output(ports.__file__, os.getpid()))):
            self.assertIn("no free port", reserve(port))
            self.assertNotEqual(free_port(), port)
            socket.create_server(("127.0.0.1", port)).close()

    def test_a_port_in_use_is_not_returned(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as server:
            self.assertIn("no free port", reserve(server.getsockname()[1]))

    def test_wait_returns_the_first_true_value_or_fails(self) -> None:
        self.assertEqual(wait("a value", iter([None, 0, 7, 8]).__next__, pause_s=0), 7)
        with self.assertRaisesRegex(Failure, "after 0.01 s waiting for: a value"):
            wait("a value", lambda: 0, 0.01, 0)

    def test_a_command_fails_on_an_unexpected_code_or_a_timeout(self) -> None:
        self.assertEqual(output("sh", "-c", "cat; exit 3", stdin="text\n", good=(3,)), "text")
        with self.assertRaisesRegex(Failure, "exited with 3: reason"):
            run("sh", "-c", "echo reason >&2; exit 3")
        with self.assertRaisesRegex(Failure, "timed out"):
            run("sleep", 60, timeout_s=0.01, good=None)

    def test_a_wait_ends_with_the_log_of_a_crashed_server(self) -> None:
        cluster = self.cluster()
        cluster.spawn("server", "sh", "-c", "echo $WHY; exit 1", WHY="no disk")
        with self.assertRaisesRegex(Failure, "server exited with 1:\nno disk"):
            cluster.until("the server is ready", lambda: False, pause_s=0.01)

    def test_a_server_that_ignores_sigterm_is_killed(self) -> None:
        with self.cluster() as cluster:
            cluster.stop_s = 0.01
            cluster.spawn("server", "sh", "-c", "trap '' TERM; echo ready; exec sleep 60")
            cluster.until("the server is ready", cluster.log("server").read_text, pause_s=0.01)
            server = cluster.processes["server"]
        self.assertEqual(server.poll(), -signal.SIGKILL)

    def test_a_server_dies_with_its_suite(self) -> None:
        # A surviving server would keep the output open until the timeout.
        suite = "import pathlib, dev.testbed as t; t.spawn('sleep', 60, log=pathlib.Path('/dev/stdout'), env=None)"
        run(sys.executable, "-Bc", suite, cwd=ROOT, timeout_s=30)
