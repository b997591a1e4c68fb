"""Runs a function with torch.compile, and prints how much of it had to be compiled."""

import json
import os
import time
from pathlib import Path

import torch
from torch._dynamo.utils import counters


def function(x: torch.Tensor) -> torch.Tensor:
    return torch.softmax(x.sin() * 2 + x.cos(), dim=-1)


def libraries() -> set[tuple[Path, int]]:
    return {(path, path.stat().st_mtime_ns) for path in Path(os.environ["TORCHINDUCTOR_CACHE_DIR"]).rglob("*.so")}


before, started, sample = libraries(), time.monotonic(), torch.rand(8, 64)
torch.testing.assert_close(torch.compile(function)(sample), function(sample))
report = {
    "hits": counters["inductor"]["fxgraph_cache_hit"],
    "misses": counters["inductor"]["fxgraph_cache_miss"],
    "libraries_built": len(libraries() - before),
    "seconds": round(time.monotonic() - started, 1),
}
print(json.dumps(report))
