"""Client and preemption helpers for the Rowen GPU scheduler.

The callbacks in `rowen.lightning` and `rowen.huggingface` import their frameworks, so they are not imported here.
"""

from . import preemption, replicas, types
from ._async import AsyncClient
from ._client import Client
from ._errors import RowenError, RowenWarning, WaitTimeout
from ._job import Job, SubmittedJob
from .preemption import checkpointed, heartbeat

__version__ = "0.7.0"
__all__ = [
    "AsyncClient",
    "Client",
    "Job",
    "RowenError",
    "RowenWarning",
    "SubmittedJob",
    "WaitTimeout",
    "checkpointed",
    "heartbeat",
    "preemption",
    "replicas",
    "types",
]
