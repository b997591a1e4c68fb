"""The cluster, the filler's file and the times that Rowen is held to. All times are in seconds."""

import shlex
from typing import Any

from install import Installed

FILLER = "smollm"
NODES, NODE_GPUS = 4, 2
GPUS = NODES * NODE_GPUS
MIN, MAX = 2, 3

# Every task ends if the control plane is away for a lease, and on busy cores its restart can take dev's usual 2 s.
LEASE = 5
# The engine cuts its requests at SIGTERM, so each has to be answered within the withdraw time.
NOTICE, WITHDRAW = 48, 8
PROBE_PERIOD, PROBE_TIMEOUT, PROBE_FAILURES = 1, 2, 3
REPLACE_AFTER = 10

# News may take so long from an agent to the clients.
NEWS = 3
# A successor may take so long from the moment in which it could be placed until it is on the list.
WARM = 15
# An engine has to be off the list so long after its fault.
CRASH_SEEN = NEWS
HANG_SEEN = PROBE_FAILURES * (PROBE_PERIOD + PROBE_TIMEOUT) + NEWS
DEAD_NODE_SEEN = LEASE + NEWS
# Whatever else was asked of Rowen has to be done within this time.
PATIENCE = 3 * NOTICE

FLAWS = ("a typo in the command", "a wrong probe", "a wrong checksum")


def filler_file(installed: Installed, revision: int, flaw: str | None) -> dict[str, Any]:
    """Gives the content of a filler file. Its engines find `revision` in their environment."""
    server = shlex.quote(str(installed.server))
    command = f'exec {server} --model "$ROWEN_CACHE/model.gguf" --host 127.0.0.1 --port "$ROWEN_PORT"'
    command += " --threads 1 --threads-batch 1 --parallel 4 --ctx-size 1024"
    return {
        "name": FILLER,
        "model": "SmolLM2-135M-Instruct",
        "resources": {"gpus": 1},
        "instances": {"min": MIN, "max": MAX},
        "value_per_gpu_hour": 1,
        "warm_up": "3s",
        "notice": f"{NOTICE}s",
        "withdraw": f"{WITHDRAW}s",
        "spread": "node",
        "readiness": {
            "http": "/helth" if flaw == "a wrong probe" else "/health",
            "period": f"{PROBE_PERIOD}s",
            "timeout": f"{PROBE_TIMEOUT}s",
            "failures": PROBE_FAILURES,
            "replace_after": f"{REPLACE_AFTER}s",
            "start_limit": f"{2 * WARM}s",
        },
        "cache": [
            {
                "from": str(installed.model),
                "name": "model.gguf",
                "size": installed.model.stat().st_size,
                "sha256": "0" * 64 if flaw == "a wrong checksum" else installed.sha256,
            }
        ],
        "env": {"REVISION": str(revision), "OMP_NUM_THREADS": "1", "MKL_NUM_THREADS": "1"},
        "command": command + (" --treads 1" if flaw == "a typo in the command" else ""),
    }
