"""Stands in for thousands of agents: registers their nodes, and reports their tasks as running.

Each call uses one short `AgentService.Attach` stream of api/proto/rowen/v1/agent.proto. A stream sends only one
heartbeat, so two heartbeat intervals must outlast the benchmark, or the node gets no work. The few frames and fields
are encoded here, so that the benchmark needs no gRPC library.
"""

import socket
import struct
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

GPUS = 8
# HTTP/2 frame types.
DATA, HEADERS, RESET, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
# An HTTP/2 setting, and its value.
INITIAL_WINDOW_SIZE, WINDOW_BYTES = 4, 1 << 30
# Fields of AgentMessage and ServerMessage.
HELLO, HEARTBEAT, REPORT = 1, 2, 3
WELCOME, DESIRED, REPORT_ACK, REFUSED = 1, 3, 4, 7
# A field of Refused.
RETRY_AFTER_MS = 4

Fields = dict[int, list[Any]]


def varint(value: int) -> bytes:
    return bytes([value]) if value < 128 else bytes([value & 127 | 128]) + varint(value >> 7)


def encode(*fields: tuple[int, int | bytes]) -> bytes:
    def field(tag: int, value: int | bytes) -> bytes:
        if isinstance(value, int):
            return varint(tag << 3) + varint(value)
        return varint(tag << 3 | 2) + varint(len(value)) + value

    return b"".join(field(tag, value) for tag, value in fields)


def decode(message: bytes) -> Fields:
    """Supports only integers and length-delimited fields."""
    rest = iter(message)

    def number(first: int) -> int:
        return first if first < 128 else first & 127 | number(next(rest)) << 7

    fields: Fields = {}
    for first in rest:
        key, value = number(first), number(next(rest))
        fields.setdefault(key >> 3, []).append(bytes(next(rest) for _ in range(value)) if key & 7 else value)
    return fields


class Stream:
    """One gRPC call on its own connection. Its flow control windows are larger than all that it receives."""

    def __init__(self, connection: socket.socket, addr: str) -> None:
        self.connection, self.reader, self.received = connection, connection.makefile("rb"), b""
        headers = {":method": "POST", ":scheme": "http", ":authority": addr, ":path": "/rowen.v1.AgentService/Attach"}
        headers["content-type"] = "application/grpc"
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self.frame(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, WINDOW_BYTES))
        self.frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", WINDOW_BYTES))
        literals = (f"\0{len(name):c}{name}{len(value):c}{value}" for name, value in headers.items())
        self.frame(HEADERS, 4, 1, "".join(literals).encode())

    def frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        self.connection.sendall(len(payload).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + payload)

    def send(self, field: int, message: bytes) -> None:
        body = encode((field, message))
        self.frame(DATA, 0, 1, struct.pack(">BI", 0, len(body)) + body)

    def receive(self, *wanted: int) -> tuple[int, Fields]:
        """Returns the kind and the fields of the next message that has one of these kinds."""
        while True:
            while len(self.received) < (end := 5 + int.from_bytes(self.received[1:5], "big")):
                header = self.reader.read(9)
                if not header or header[3] in (RESET, GOAWAY):
                    raise SystemExit("the server closed an agent's stream")
                payload = self.reader.read(int.from_bytes(header[:3], "big"))
                if header[3] == DATA:
                    self.received += payload
                elif header[3] == PING:
                    self.frame(PING, 1, 0, payload)
            message, self.received = decode(self.received[5:end]), self.received[end:]
            for kind in message.keys() & wanted:
                return kind, decode(message[kind][0])


@contextmanager
def attach(addr: str, node: str) -> Iterator[tuple[Stream, list[Fields]]]:
    """Registers a node, and yields its stream and its tasks."""
    gpus = [(6, encode((1, gpu), (2, f"{node}-{gpu}".encode()), (3, b"H100"), (7, True))) for gpu in range(GPUS)]
    ports = [(10, port) for port in range(20_000, 20_000 + GPUS)]
    hello = encode((1, 1), (2, node.encode()), (3, b"boot"), (5, b"127.0.0.1"), *gpus, (7, True), *ports)
    host, port = addr.split(":")
    while True:
        with socket.create_connection((host, int(port)), timeout=600) as connection:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            stream = Stream(connection, addr)
            with stream.reader:
                stream.send(HELLO, hello)
                kind, fields = stream.receive(WELCOME, REFUSED)
                if kind == WELCOME:
                    # Like a real agent, respond with a heartbeat, which the leader may need to register the node.
                    stream.send(HEARTBEAT, encode((1, 1)))
                    kind, fields = stream.receive(DESIRED, REFUSED)
                if kind == DESIRED:
                    yield stream, [decode(task) for task in fields.get(3, [])]
                    return
        # The leader admits agents at a limited rate, and gives the others a time to return.
        if RETRY_AFTER_MS not in fields:
            raise SystemExit(f"the server rejected the agent of {node}: {fields}")
        time.sleep(fields[RETRY_AFTER_MS][0] / 1000)


def synchronize(addr: str, node: str) -> int:
    """Registers a node, reports its tasks as running, and returns their number."""
    with attach(addr, node) as (stream, tasks):
        if tasks:
            # A report repeats the task's allocation, rank and epoch. Phase 1 is running.
            reports = (encode(*((tag, task[tag][0]) for tag in (1, 2, 3) if tag in task), (4, 1)) for task in tasks)
            stream.send(REPORT, encode((1, 1), *((2, report) for report in reports)))
            stream.receive(REPORT_ACK)
        return len(tasks)
