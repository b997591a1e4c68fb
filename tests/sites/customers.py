"""The researchers, buyers and guests of together.py. Each records only the requests that the cluster acknowledged."""

import contextlib
import http.client
import itertools
import json
import random
import threading
import time
import urllib.error
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from network import address
from run import GATEWAY, OPENER

from dev.testbed import ACCEPTED, check, run

SITES = ["east", "west"]
BUYERS = ["acme", "prepaid"]
CHAT = {"model": "sim-1", "messages": [{"role": "user", "content": "Hello"}], "ignore_eos": True}
BATCH_LINES = 10
LEASE_GPUS = 2
GPU_HOUR_MICROS = {"spot": 1_500_000, "on-demand": 3_000_000}
# The errors in docs/reference/gateway.md that these faults can cause. Status 200 means an error event in a stream.
NO_INSTANCE = {(503, "model_starting"), (503, "model_unavailable"), (529, "overloaded_error")}
NO_CREDIT = {(429, "insufficient_quota"), (200, "insufficient_quota")}
NO_LEADER = {(503, "batches_unavailable")}
SUSPENDED = {(403, "account_suspended"), (200, "account_suspended")}


class Customers:
    def __init__(self, fleet, seed):
        self.fleet, self.random, self.numbers = fleet, random.Random(seed), itertools.count()
        self.is_over = threading.Event()
        # An earlier release has neither budgets nor declared jobs.
        self.queues, self.can_declare = ["research", "default"], False
        # Until this time, the requests of the buyer `acme` may be rejected because it is suspended.
        self.suspended_until = 0
        self.jobs, self.leases, self.batches, self.unanswered = [], [], [], Counter()
        # The output tokens of each complete answer, by its request ID.
        self.answers = {}
        self.keys = {buyer: fleet.run("key", "create", "app", "--tenant", buyer) for buyer in BUYERS}

    @contextlib.contextmanager
    def active(self, only_asks=False):
        """Creates new tokens, because a restore revokes them."""
        token = self.fleet.run("token", "create", self.name("buyer"), "--role", "buyer", "--tenant", "acme")
        self.buyer = {**self.fleet.env, "ROWEN_TOKEN": token}
        self.guest_token = self.fleet.run("join-token", "create", "--role", "guest")
        self.is_over.clear()
        habits = [(self.ask, 1), (self.ask, 1)]
        if not only_asks:
            habits += [(self.train, 5), (self.lease, 5), (self.send_batch, 30), (self.visit, 5)]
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

    def request(self, *words, env=None):
        """Runs a command. Returns its answer, or nothing if it was rejected, for which it must give a reason."""
        done = run(self.fleet.binary, "-o", "json", *words, env=env or self.fleet.env, good=None)
        if done.returncode in ACCEPTED and done.stdout:
            return json.loads(done.stdout)
        errors = [json.loads(line)["error"] for line in done.stderr.splitlines() if line.startswith('{"error"')]
        error = errors[0] if errors else {}
        self.unanswered[f"{words[0]} {error.get('code')}"] += 1
        self.fleet.expect(error.get("code") and error.get("message"), f"`{words[0]}` failed without a reason: {done.stderr}")
        return {}

    def submit(self, name, seconds, keys, env=None):
        spec = {"name": name, "command": self.journaled(name, "sleep", seconds), **keys}
        return self.request("submit", self.fleet.write(f"{name}.json", spec), env=env)

    def train(self, seconds=None):
        shapes = {
            "gang": {"workers": self.random.randint(1, 3), "resources": {"gpus": 2}},
            "array": {"array": "1-3"},
            "roles": {"roles": [{"name": "head"}, {"name": "work", "replicas": 2, "max_replicas": 4}]},
        }
        kind = self.random.choice(list(shapes))
        name, keys = self.name(kind), {"queue": self.random.choice(self.queues), **shapes[kind]}
        if self.can_declare and kind != "roles" and self.random.random() < 0.5:
            keys["checkpoint_on_notice"] = True
        if len(self.fleet.json("queue").get("jobs", [])) < 6 and self.submit(name, seconds or self.random.randint(2, 10), keys):
            self.jobs.append(name)

    def lease(self):
        """Its job may be too late for a reclaimed lease, so it counts only in the journal."""
        call = lambda *words: self.request(*words, env=self.buyer)
        kind = self.random.choice(list(GPU_HOUR_MICROS))
        quote = call("quote", "--gpus", LEASE_GPUS, "--for", f"{self.fleet.lease_s}s", "--kind", kind).get("quote")
        if quote and (bought := call("lease", "buy", quote["body"]["quote"])):
            self.leases.append(bought)
            self.submit(self.name("leased"), 15, {"resources": {"gpus": LEASE_GPUS}}, self.buyer)
            self.is_over.wait(self.fleet.lease_s)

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

    def call(self, buyer, path, body=None, kind="application/json", site=None):
        url = f"http://{address(site or self.random.choice(SITES), GATEWAY)}:8000/v1/{path}"
        headers = {"Authorization": f"Bearer {self.keys[buyer]}", "Content-Type": kind}
        return OPENER.open(urllib.request.Request(url, body and body.encode(), headers), timeout=60)

    def count_error(self, allowed, status, error):
        self.unanswered[f"{status} {error['code']}"] += 1
        if time.monotonic() < self.suspended_until:
            allowed = allowed | SUSPENDED
        is_explained = (status, error["code"]) in allowed and error["message"]
        self.fleet.expect(is_explained, f"unexpected error with status {status}: {error}")

    @contextlib.contextmanager
    def allowing(self, allowed):
        """No fault stops a gateway or separates it from its clients, so a connection must never fail."""
        try:
            yield
        except urllib.error.HTTPError as response:
            self.count_error(allowed, response.code, json.load(response)["error"])
        except (OSError, http.client.HTTPException) as error:
            self.fleet.expect(False, f"a connection to a gateway failed: {error!r}")

    def ask(self, model="sim-1", buyer=None, tokens=None):
        tokens, buyer, lines = tokens or self.random.randint(1, 30), buyer or self.random.choice(BUYERS), None
        allowed = NO_INSTANCE | NO_CREDIT if buyer == "prepaid" else NO_INSTANCE
        body = json.dumps({**CHAT, "model": model, "stream": True, "max_tokens": tokens})
        with self.allowing(allowed), self.call(buyer, "chat/completions", body) as answer:
            lines = [line[6:].strip() for line in answer if line.startswith(b"data: ")]
        if lines is None:
            return
        events = [json.loads(line) for line in lines if line != b"[DONE]"]
        if events and "error" in events[-1]:
            self.count_error(allowed, answer.status, events[-1]["error"])
            return
        check(lines[-1:] == [b"[DONE]"], f"a stream was cut off without an error: {lines[-1:]}")
        received = sum(bool(choice["delta"].get("content")) for event in events for choice in event["choices"])
        check(received == tokens, f"an answer has {received} of {tokens} tokens")
        self.answers[answer.headers["x-request-id"]] = tokens

    def send_batch(self):
        lines = "\n".join(json.dumps({"custom_id": str(at), "body": {**CHAT, "max_tokens": 5}}) for at in range(BATCH_LINES))
        parts = {'"purpose"': "batch", '"file"; filename="in.jsonl"': lines}
        form = "".join(f"--b\r\nContent-Disposition: form-data; name={name}\r\n\r\n{text}\r\n" for name, text in parts.items())
        with self.allowing(NO_LEADER):
            file = json.load(self.call("acme", "files", f"{form}--b--\r\n", "multipart/form-data; boundary=b"))
            batch = {"input_file_id": file["id"], "endpoint": "/v1/chat/completions", "completion_window": "24h"}
            self.batches.append(json.load(self.call("acme", "batches", json.dumps(batch)))["id"])
