"""Both roles of torchft.yaml: the coordinator, which torchft calls the lighthouse, and a replica that trains on the CPU."""

import hashlib
import os
import signal
import time
from datetime import timedelta
from pathlib import Path
from typing import Any

import torch
import torchft
from torchft.coordination import LighthouseServer

TIMEOUT = timedelta(seconds=10)


def coordinate() -> None:
    address = f"{os.environ['MASTER_ADDR']}:{os.environ['ROWEN_PORT']}"
    server = LighthouseServer(address, min_replicas=1, join_timeout_ms=5_000, heartbeat_timeout_ms=2_000)
    print(f"listening on {server.address()}", flush=True)
    signal.pause()


def last_step() -> int:
    """$STEPS, unless the file $STEPS_FILE exists and contains another number."""
    file = Path(os.environ.get("STEPS_FILE", ""))
    return int(file.read_text() if file.is_file() else os.environ["STEPS"])


def train() -> None:
    replica = int(os.environ["ROWEN_REPLICA"])
    torch.set_num_threads(1)
    torch.manual_seed(0)
    target = torch.randn(16, 1)
    # The replicas start with different weights. torchft copies those of the most advanced replica to the others.
    torch.manual_seed(1_000 * replica + int(os.environ["ROWEN_ATTEMPT"]))
    model = torch.nn.Sequential(torch.nn.Linear(16, 32), torch.nn.Tanh(), torch.nn.Linear(32, 1))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01, momentum=0.9)

    def load(state: dict[str, Any]) -> None:
        model.load_state_dict(state["model"])
        optimizer.load_state_dict(state["optimizer"])

    # A replica of several processes would use torchrun, which starts this store.
    host = os.environ["MASTER_ADDR"]
    store = torch.distributed.TCPStore(host, int(os.environ["MASTER_PORT"]), is_master=True, wait_for_workers=False)
    manager = torchft.Manager(
        pg=torchft.ProcessGroupGloo(timeout=TIMEOUT),
        load_state_dict=load,
        state_dict=lambda: {"model": model.state_dict(), "optimizer": optimizer.state_dict()},
        min_replica_size=1,
        timeout=TIMEOUT,
        rank=0,
        world_size=1,
        store_port=store.port,
        hostname=host,
        replica_id=f"train_{replica}",
        lighthouse_addr=f"http://{os.environ['ROWEN_ROLE_LIGHTHOUSE_ADDR']}:{os.environ['ROWEN_ROLE_LIGHTHOUSE_PORT']}",
    )
    stepper = torchft.Optimizer(manager, optimizer)
    while manager.current_step() < last_step():
        inputs = torch.randn(64, 16)
        stepper.zero_grad()
        loss = torch.nn.functional.mse_loss(model(inputs), inputs @ target)
        loss.backward()  # type: ignore[no-untyped-call]
        # In torchft 0.2.0, DistributedDataParallel raises an error if a peer dies during the all-reduce. This call instead
        # makes the optimizer skip the step.
        for parameter in model.parameters():
            manager.allreduce(parameter.grad).wait()
        stepper.step()
        print(f"step {manager.current_step()} replicas {manager.num_participants()} loss {loss.item():.4f}", flush=True)
        time.sleep(0.1)  # A real step takes longer.
    weights = torch.cat([parameter.detach().flatten() for parameter in model.parameters()])
    print(f"weights {hashlib.sha256(weights.numpy().tobytes()).hexdigest()}", flush=True)
    manager.shutdown(wait=False)


if __name__ == "__main__":
    coordinate() if os.environ["ROWEN_ROLE"] == "lighthouse" else train()
