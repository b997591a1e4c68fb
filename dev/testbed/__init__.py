"""Starts clusters, finds ports and waits, for all test suites and benchmarks.

The package uses only the standard library, so that it works in every virtual environment.
"""

from .cluster import Cluster
from .namespaces import UNSHARE, require_loop_devices, require_namespaces
from .outcomes import Failure, check, report_skip, wait
from .ports import free_address, free_port
from .processes import ACCEPTED, ROWEN, check_running, clean_env, output, run, spawn

__all__ = [
    "ACCEPTED",
    "ROWEN",
    "UNSHARE",
    "Cluster",
    "Failure",
    "check",
    "check_running",
    "clean_env",
    "free_address",
    "free_port",
    "output",
    "report_skip",
    "require_loop_devices",
    "require_namespaces",
    "run",
    "spawn",
    "wait",
]
