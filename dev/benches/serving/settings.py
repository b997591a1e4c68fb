"""The size of the cluster, the filler's spec and the deadlines that Rowen must meet. All times are in seconds."""

import shlex
from pathlib import Path
from typing import Any

from install import Installed

FILLER, MODEL, TENANT = "smollm", "smollm2", "acme"
# A second model, which scales to zero.
IDLE_MODEL = f"{MODEL}-idle"
REPLICAS, NODES, NODE_GPUS = 3, 4, 2
GPUS = NODES * NODE_GPUS
MIN, MAX = 2, 3

HEARTBEAT_TIMEOUT = 5
# llama.cpp aborts its requests at SIGTERM. The drain delay is shorter than an answer, so preemption interrupts streams.
GRACE_PERIOD, DRAIN_DELAY = 48, 1
PROBE_PERIOD, PROBE_TIMEOUT, PROBE_FAILURES = 1, 2, 3
REPLACE_AFTER = 10

# The time for an agent's report to reach the endpoints.
PROPAGATION = 3
# The time from when a replacement can be placed until it is in the endpoints.
WARM_UP = 15
# The time from a fault until the instance has left the endpoints.
CRASH_DETECTION = PROPAGATION
HANG_DETECTION = PROBE_FAILURES * (PROBE_PERIOD + PROBE_TIMEOUT) + PROPAGATION
DEAD_NODE_DETECTION = HEARTBEAT_TIMEOUT + PROPAGATION
# The deadline for everything else.
TIMEOUT = 3 * GRACE_PERIOD

DEFECTS = ("a typo in the command", "a wrong probe", "a wrong checksum")

ENGINE_ENV = {"OMP_NUM_THREADS": "1", "MKL_NUM_THREADS": "1"}
ENGINE_FLAGS = [
    *"--host 127.0.0.1 --threads 1 --threads-batch 1 --parallel 5 --ctx-size 2560 --embeddings --pooling mean".split(),
    *("--chat-template-file", str(Path(__file__).resolve().with_name("tools.jinja"))),
]


def filler_spec(installed: Installed, revision: int, defect: str | None = None) -> dict[str, Any]:
    """Returns a filler spec. Its engines have `revision` in their environment."""
    # The engines saturate a small machine, so they run at a lower priority than the control plane.
    command = f'exec nice -n 5 {shlex.quote(str(installed.server))} --model "$ROWEN_CACHE/model.gguf"'
    command += f' --port "$ROWEN_PORT" {shlex.join(ENGINE_FLAGS)}'
    return {
        "name": FILLER,
        "serve": {"model": MODEL, "engine": "llama.cpp", "concurrency": 5},
        "resources": {"gpus": 1},
        "instances": {"min": MIN, "max": MAX},
        "value_per_gpu_hour": 1,
        "warm_up": "3s",
        "notice": f"{GRACE_PERIOD}s",
        "withdraw": f"{DRAIN_DELAY}s",
        "spread": "node",
        "readiness": {
            "http": "/helth" if defect == "a wrong probe" else "/health",
            "period": f"{PROBE_PERIOD}s",
            "timeout": f"{PROBE_TIMEOUT}s",
            "failures": PROBE_FAILURES,
            "replace_after": f"{REPLACE_AFTER}s",
            "start_limit": f"{2 * WARM_UP}s",
        },
        "cache": [
            {
                "from": str(installed.model),
                "name": "model.gguf",
                "size": installed.model.stat().st_size,
                "sha256": "0" * 64 if defect == "a wrong checksum" else installed.sha256,
            }
        ],
        "env": {"REVISION": str(revision), **ENGINE_ENV},
        "command": command + (" --treads 1" if defect == "a typo in the command" else ""),
    }
