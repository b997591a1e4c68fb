"""The researchers, buyers and guests of together.py. Each records only the requests that the cluster acknowledged."""

import contextlib
import http.client
import itertools
import json
import random
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from network import address
from run import GATEWAY, OPENER

from dev.testbed import check

SITES = ["east", "west"]
BUYERS = ["acme", "prepaid"]
CHAT = {"model": "sim-1", "messages": [{"role": "user", "content": "Hello"}], "ignore_eos": True}
BATCH_LINES = 10
UNAVAILABLE = (OSError, http.client.HTTPException)


class Customers:
    def __init__(self, fleet, seed):
        self.fleet, self.random, self.numbers = fleet, random.Random(seed), itertools.count()
        self.is_over = threading.Event()
        self.jobs, self.leases, self.batches, self.unanswered = [], [], [], 0
        # The output tokens of each complete answer, by its request ID.
        self.answers = {}
        self.keys = {buyer: fleet.run("key", "create", "app", "--tenant", buyer) for buyer in BUYERS}

    @contextlib.contextmanager
    def active(self):
        """Creates new tokens, because a restore revokes them."""
        token = self.fleet.run("token", "create", self.name("buyer"), "--role", "buyer", "--tenant", "acme")
        self.buyer = {**self.fleet.env, "ROWEN_TOKEN": token}
        self.guest_token = self.fleet.run("join-token", "create", "--role", "guest")
        self.is_over.clear()
        habits = [(self.train, 5), (self.lease, 5), (self.send_batch, 30), (self.visit, 5), (self.ask, 1), (self.ask, 1)]
        with ThreadPoolExecutor(len(habits)) as pool:
            threads = [pool.submit(self.repeat, *habit) for habit in habits]
            try:
                yield
            finally:
                self.is_over.set()
        for thread in threads:
            thread.result()

    def repeat(self, action, pause_s):
        while not self.is_over.is_set():
            action()
            self.is_over.wait(pause_s)

    def name(self, kind):
        return f"{kind}-{next(self.numbers)}"

    def journaled(self, name, *command):
        return [str(word) for word in (Path(__file__).resolve().with_name("task.sh"), self.fleet.directory, name, *command)]

    def submit(self, name, seconds, keys, env=None):
        spec = {"name": name, "command": self.journaled(name, "sleep", seconds), "notice": "2s", **keys}
        return self.fleet.run("submit", "--parsable", self.fleet.write(f"{name}.json", spec), good=None, env=env or self.fleet.env)

    def train(self, seconds=None):
        shapes = {
            "gang": {"workers": self.random.randint(1, 3), "resources": {"gpus": 2}},
            "array": {"array": "1-3"},
            "roles": {"roles": [{"name": "head"}, {"name": "work", "replicas": 2, "max_replicas": 4}]},
        }
        kind = self.random.choice(list(shapes))
        name, keys = self.name(kind), {"queue": self.random.choice(["research", "default"]), **shapes[kind]}
        if len(self.fleet.json("queue").get("jobs", [])) < 6 and self.submit(name, seconds or self.random.randint(2, 10), keys):
            self.jobs.append(name)

    def lease(self):
        """Its job may be too late for a reclaimed lease, so it counts only in the journal."""
        call = lambda *words: json.loads(self.fleet.run("-o", "json", *words, good=None, env=self.buyer) or "{}")
        quote = call("quote", "--gpus", 2, "--for", "40s", "--kind", self.random.choice(["spot", "on-demand"])).get("quote")
        if quote and (bought := call("lease", "buy", quote["body"]["quote"])):
            self.leases.append(bought)
            self.submit(self.name("leased"), 15, {"resources": {"gpus": 2}}, self.buyer)
            self.is_over.wait(40)

    def visit(self):
        """Starts and preempts a guest as Slurm would. tests/slurm/guests.py does so with Slurm itself."""
        job = {"JOB_ID": next(self.numbers) + 1, "STEP_ID": 0, "JOB_END_TIME": int(time.time()) + 3600, "MEM_PER_NODE": 4096}
        flags = ["--guest", "--grace=10s", "--node=guest-1", "--simulate-gpus=2", f"--addr={address('east', 1)}"]
        variables = {f"SLURM_{name}": str(value) for name, value in job.items()}
        flags += ["--dir", self.fleet.directory / "guest"]
        self.fleet.start("east-guest", "agent", *flags, ROWEN_JOIN_TOKEN=self.guest_token, **variables)
        # A guest may also leave by itself.
        guest = self.fleet.processes.pop("east-guest")
        self.is_over.wait(45)
        guest.terminate()
        guest.wait(30)

    def call(self, buyer, path, body=None, kind="application/json"):
        url = f"http://{address(self.random.choice(SITES), GATEWAY)}:8000/v1/{path}"
        headers = {"Authorization": f"Bearer {self.keys[buyer]}", "Content-Type": kind}
        return OPENER.open(urllib.request.Request(url, body and body.encode(), headers), timeout=60)

    def ask(self):
        tokens, lines = self.random.randint(1, 30), []
        body = json.dumps({**CHAT, "stream": True, "max_tokens": tokens})
        with contextlib.suppress(*UNAVAILABLE), self.call(self.random.choice(BUYERS), "chat/completions", body) as answer:
            lines = [line[6:].strip() for line in answer if line.startswith(b"data: ")]
        events = [json.loads(line) for line in lines[:-1]]
        if lines[-1:] != [b"[DONE]"] or "error" in events[-1]:
            self.unanswered += 1
            return
        received = sum(bool(choice["delta"].get("content")) for event in events for choice in event["choices"])
        check(received == tokens, f"an answer has {received} of {tokens} tokens")
        self.answers[answer.headers["x-request-id"]] = tokens

    def send_batch(self):
        lines = "\n".join(json.dumps({"custom_id": str(at), "body": {**CHAT, "max_tokens": 5}}) for at in range(BATCH_LINES))
        parts = {'"purpose"': "batch", '"file"; filename="in.jsonl"': lines}
        form = "".join(f"--b\r\nContent-Disposition: form-data; name={name}\r\n\r\n{text}\r\n" for name, text in parts.items())
        with contextlib.suppress(*UNAVAILABLE):
            file = json.load(self.call("acme", "files", f"{form}--b--\r\n", "multipart/form-data; boundary=b"))
            batch = {"input_file_id": file["id"], "endpoint": "/v1/chat/completions", "completion_window": "24h"}
            self.batches.append(json.load(self.call("acme", "batches", json.dumps(batch)))["id"])
