"""Runs the largest batch through faults, and checks its answers, its invoice and the gateways' memory."""

import random
import re
import signal
import subprocess
import time
from pathlib import Path

from settings import NODE_GPUS, NODES
from shop import GATEWAYS, SIMULATION, chat, submit

LINES, PREEMPTIONS = 50_000, 50
# With these settings, the engines need over two minutes, so the batch outlasts the faults.
SLOTS, TOKEN_MS = 32, 100
SECRET = "a confidential question"
# The padding brings the file close to its size limit without slowing the engines.
PADDING = "x" * 3700
PROMPTS = 31
MAX_GROWTH_MIB = 100


def request(line):
    return chat(f"{SECRET} {line % PROMPTS}", 3 + line % PROMPTS % 3, user=PADDING)


def check(shop, options):
    cluster = shop.cluster
    shop.sell(f"{SIMULATION} --token-interval-ms {TOKEN_MS}", NODES, concurrency=SLOTS, autoscale={"idle": "3s"})
    (east, west), (oracle, _) = shop.buyer("acme"), shop.buyer("oracle")
    expected = [oracle.chat.completions.create(**request(at)).choices[0].message.content for at in range(PROMPTS)]
    cluster.until("the model has scaled to zero", lambda: shop.ready() == 0)
    run, started = Run(shop), time.monotonic()
    batch = submit(east, map(request, range(LINES)))
    run.inject(random.Random(options.seed))
    left = LINES - run.progress()
    assert left > 0, "the batch ended before the faults"
    forecast = cluster.json("model", "batch", "list")["batches"][0]["expected_unix_ms"] / 1000 - time.time()
    calm = time.time()
    while run.progress() < LINES:
        run.wait_for_progress()
        time.sleep(3)
    batch, answers, errors = shop.finish(west, batch)
    assert batch.status == "completed" and not errors, errors[:3]
    for line in answers:
        text = line["response"]["body"]["choices"][0]["message"]["content"]
        assert text == expected[int(line["custom_id"]) % PROMPTS], line
    micros = shop.check_invoice("acme", answers)
    assert cluster.json("key", "list", "--tenant", "acme")["keys"][0]["used"]["requests"] == LINES
    size_mib = len(west.files.content(batch.input_file_id).content) >> 20
    for name in GATEWAYS:
        run.note(name)
    print(f"{LINES} lines ({size_mib} MiB) in {time.monotonic() - started:.0f} s, billed once for ${micros / 1e6}")
    print(f"{run.preemptions()} preemptions interrupted {run.restarts} attempts")
    print(f"the last {left} lines took {batch.completed_at - calm:.0f} s; the forecast was {forecast:.0f} s")
    print(f"a gateway's memory grew from {run.idle_mib} MiB to at most {run.peak_mib} MiB")
    assert run.restarts >= PREEMPTIONS and run.peak_mib - run.idle_mib <= MAX_GROWTH_MIB
    found = subprocess.run(
        ["grep", "-rlsF", "-e", SECRET, "-e", "finish_reason", cluster.directory], capture_output=True
    )
    assert not found.stdout, f"unencrypted prompts or answers in {found.stdout}"
    cluster.until("the model has scaled to zero again", lambda: shop.ready() == 0)


class Run:
    def __init__(self, shop):
        self.shop, self.cluster, self.peak_mib, self.restarts = shop, shop.cluster, 0, 0
        self.note(GATEWAYS[0])
        self.idle_mib = self.peak_mib

    def inject(self, rng):
        faults = [self.kill_gateway] * 5 + [self.freeze_gateway, self.kill_leader]
        rng.shuffle(faults)
        while faults or self.preemptions() < PREEMPTIONS:
            self.wait_for_progress()
            self.shop.rowen("submit", "--wait", "-n", str(NODES), "-g", str(NODE_GPUS), "--", "true")
            self.cluster.until("the instances return", lambda: self.shop.ready() == NODES)
            if faults:
                self.wait_for_progress()
                time.sleep(rng.random())
                print(f"{faults[-1].__name__} after {self.progress()} lines")
                faults.pop()()

    def kill_gateway(self):
        name = self.runner()
        self.note(name)
        self.cluster.kill(name)
        self.cluster.start(name)

    def freeze_gateway(self):
        """The gateway wakes up with uncommitted results after the other has taken over."""
        name = self.runner()
        (other,) = set(GATEWAYS) - {name}
        self.cluster.processes[name].send_signal(signal.SIGSTOP)
        self.cluster.until("the other gateway takes over", lambda: self.shop.metric(other, "running_batches"))
        self.wait_for_progress()
        self.cluster.processes[name].send_signal(signal.SIGCONT)

    def kill_leader(self):
        leader = self.cluster.leader()
        self.cluster.kill(leader)
        self.cluster.until("there is a new leader", lambda: self.cluster.leader() not in (None, leader))
        self.cluster.start(leader)

    def runner(self):
        return max(GATEWAYS, key=lambda name: self.shop.metric(name, "running_batches"))

    def preemptions(self):
        return self.cluster.json("status")["evictions"]

    def progress(self):
        (batch,) = self.cluster.json("model", "batch", "list", "--all")["batches"]
        return batch["completed"] + batch["failed"]

    def wait_for_progress(self):
        before = min(self.progress(), LINES - 1)
        self.cluster.until("more lines finish", lambda: self.progress() > before)

    def note(self, gateway):
        status = Path(f"/proc/{self.cluster.processes[gateway].pid}/status").read_text()
        self.peak_mib = max(self.peak_mib, int(re.search(r"VmHWM:\s+(\d+)", status)[1]) >> 10)
        self.restarts += self.shop.metric(gateway, "batch_restarts_total")
