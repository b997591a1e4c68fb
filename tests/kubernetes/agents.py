"""Simulates the agents of nodes n1 to nCOUNT, whose tasks start and stop at once. Usage: agents.py ADDRESS COUNT"""

import asyncio
import itertools
import random
import sys
import time
from pathlib import Path

import grpc

sys.path.append(str(Path(__file__).parents[2] / "api/proto"))
messages, services = grpc.protos_and_services("rowen/v1/agent.proto")
# A replica limits the number of streams on a connection.
AGENTS_PER_CONNECTION = 16


class Agent:
    def __init__(self, node):
        self.node, self.outbox = node, asyncio.Queue()
        self.generation, self.phases, self.reports = 0, {}, itertools.count(1)

    async def attach(self, stub):
        """Returns the delay in milliseconds if the replica asks the agent to connect later."""
        stream = stub.Attach()
        await stream.write(messages.AgentMessage(hello=self.hello()))
        first = await stream.read()
        if first.refused.retry_after_ms:
            stream.cancel()
            return first.refused.retry_after_ms
        assert first.HasField("welcome"), f"{self.node}: {first}"
        await asyncio.gather(self.send(stream), self.receive(stream), self.beat(first.welcome.heartbeat_ms / 1000))

    def hello(self):
        gpu = {"model": "H100", "memory_mib": 81920, "healthy": True}
        return messages.Hello(
            protocol=1,
            **dict.fromkeys(("node", "boot_id", "instance", "folder"), self.node),
            **dict.fromkeys(("simulated", "enforces_failure_notices", "runs_pods"), True),
            addr="127.0.0.1",
            gpus=[gpu | {"ordinal": index, "uuid": f"GPU-{self.node}-{index}"} for index in range(8)],
            ports=range(14500, 14532),
            said_ms=int(time.monotonic() * 1000),
        )

    async def send(self, stream):
        while True:
            await stream.write(messages.AgentMessage(**await self.outbox.get()))

    async def beat(self, period_s):
        for seq in itertools.count(1):
            self.outbox.put_nowait({"heartbeat": {"seq": seq, "generation": self.generation}})
            await asyncio.sleep(period_s * (random.random() if seq == 1 else 1))

    async def receive(self, stream):
        while (message := await stream.read()) is not grpc.aio.EOF:
            if message.HasField("desired"):
                self.obey(message.desired)
        raise ConnectionError(f"the replica closed the stream of {self.node}")

    def obey(self, desired):
        self.generation, changes = desired.generation, []
        for task in desired.tasks:
            key = (task.allocation, task.rank, task.epoch.SerializeToString())
            phase = messages.TASK_PHASE_EXITED if task.HasField("stop") else messages.TASK_PHASE_RUNNING
            if self.phases.get(key) != phase:
                self.phases[key] = phase
                changes.append({"allocation": task.allocation, "rank": task.rank, "epoch": task.epoch, "phase": phase})
        if changes:
            self.outbox.put_nowait({"report": {"seq": next(self.reports), "tasks": changes}})


async def run_agent(node, stub):
    while True:
        await asyncio.sleep(await Agent(node).attach(stub) / 1000)


async def main(address, count):
    options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
    async with asyncio.TaskGroup() as agents:
        for number in range(count):
            if number % AGENTS_PER_CONNECTION == 0:
                stub = services.AgentServiceStub(grpc.aio.insecure_channel(f"ipv4:{address}", options))
                await asyncio.sleep(0.05)
            agents.create_task(run_agent(f"n{number + 1}", stub))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))
