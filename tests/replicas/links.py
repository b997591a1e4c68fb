"""Delays the TCP traffic between replicas in user space, because netem is not available everywhere."""

import asyncio
import contextlib
import os
import threading
import time
from pathlib import Path


class Links:
    """Each replica advertises a relay. `delay(sender, receiver)` returns the one-way delay in seconds."""

    def __init__(self, processes):
        self.processes, self.delay = processes, lambda sender, receiver: 0
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def add(self, name, advertised, listen):
        server = asyncio.start_server(lambda *near: self.relay(name, listen, near), *advertised.split(":"))
        asyncio.run_coroutine_threadsafe(server, self.loop).result()

    def owner(self, port):
        """The name of the replica that has connected from this port, or None for a client."""
        table = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
        inodes = {int(row[9]) for row in table if row[1].endswith(f":{port:04X}")}
        for name, process in list(self.processes.items()):
            for file in Path(f"/proc/{process.pid}/fd").glob("*"):
                with contextlib.suppress(OSError):
                    if file.is_socket() and os.stat(file).st_ino in inodes:
                        return name
        return None

    async def relay(self, name, listen, near):
        with contextlib.closing(near[1]), contextlib.suppress(OSError):
            caller = await asyncio.to_thread(self.owner, near[1].get_extra_info("peername")[1])
            far = await asyncio.open_connection(*listen.split(":"))
            await asyncio.gather(self.copy(near[0], far[1], caller, name), self.copy(far[0], near[1], name, caller))

    async def copy(self, reader, writer, sender, receiver):
        due = 0
        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                # The times must increase, so that the data stays in order.
                due = max(due + 1e-6, time.monotonic() + (self.delay(sender, receiver) if sender and receiver else 0))
                self.loop.call_at(due, lambda data=data: writer.is_closing() or writer.write(data))
        await asyncio.sleep(due - time.monotonic())
        writer.close()
