"""Both roles of rl.yaml. An agent learns with REINFORCE to walk to the right end of a corridor."""

import http.client
import json
import math
import os
import queue
import random
import threading
import time
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import rowen

LENGTH, MAX_MOVES, BATCH, LEARNING_RATE = 6, 30, 16, 0.5
#: The position before each move and whether the move went right, and the reward.
Episode = tuple[list[tuple[int, bool]], float]

#: For each position, the log-odds of moving right.
policy = [0.0] * LENGTH
batches: "queue.Queue[list[Episode]]" = queue.Queue(maxsize=8)


def chance(log_odds: float) -> float:
    return 1 / (1 + math.exp(-log_odds))


def play(current: list[float]) -> Episode:
    position = 0
    moves: list[tuple[int, bool]] = []
    while position < LENGTH and len(moves) < MAX_MOVES:
        goes_right = random.random() < chance(current[position])
        moves.append((position, goes_right))
        position = max(0, position + (1 if goes_right else -1))
    return moves, LENGTH / len(moves) if position == LENGTH else 0.0


def roll_out() -> None:
    trainer = f"{os.environ['ROWEN_ROLE_TRAINER_ADDR']}:{os.environ['ROWEN_ROLE_TRAINER_PORT']}"
    while True:
        time.sleep(0.2)  # A real rollout takes longer.
        try:
            with closing(http.client.HTTPConnection(trainer, timeout=30)) as connection:
                connection.request("GET", "/policy")
                current = json.load(connection.getresponse())
                connection.request("POST", "/episodes", json.dumps([play(current) for _ in range(BATCH)]))
                connection.getresponse().read()
        except (OSError, ValueError, http.client.HTTPException):
            continue  # The trainer has finished, so this task is about to be stopped.


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(policy).encode())

    def do_POST(self) -> None:
        batches.put(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.do_GET()

    def log_message(self, format: str, *args: object) -> None:
        pass


def report_replicas() -> None:
    for replicas in rowen.replicas.watch("rollout"):
        print(f"rollout workers: {sum(replica['ready'] for replica in replicas)}", flush=True)


def train() -> None:
    server = ThreadingHTTPServer((os.environ["MASTER_ADDR"], int(os.environ["ROWEN_PORT"])), Handler)
    for target in (server.serve_forever, report_replicas):
        threading.Thread(target=target, daemon=True).start()
    for update in range(1, int(os.environ["UPDATES"]) + 1):
        batch = batches.get()
        mean = sum(reward for _, reward in batch) / len(batch)
        for moves, reward in batch:
            for position, goes_right in moves:
                policy[position] += LEARNING_RATE * (reward - mean) * (goes_right - chance(policy[position])) / 4
        if update % 10 == 0:
            print(f"update {update} reward {mean:.2f}", flush=True)


if __name__ == "__main__":
    train() if os.environ["ROWEN_ROLE"] == "trainer" else roll_out()
