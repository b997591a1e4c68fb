"""Skips a suite on a machine that cannot isolate it. tests/needs.sh does the same for shell scripts."""

import os
import sys

from .outcomes import report_skip
from .processes import run

# Runs a command as the first process of new namespaces. When it exits, the kernel terminates all their processes.
UNSHARE = ("unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child")


def require_namespaces() -> None:
    _require(os.geteuid() == 0, "root", "needs root")
    _require(run(*UNSHARE, "true", good=None).returncode == 0, "namespaces", "cannot create namespaces")


def require_loop_devices() -> None:
    _require(run("/sbin/losetup", "--find", good=None).returncode == 0, "loop-devices", "needs a loop device")


def _require(is_met: bool, name: str, reason: str) -> None:
    if not is_met:
        report_skip(name, f"{sys.argv[0]} {reason}")
        sys.exit(0)
