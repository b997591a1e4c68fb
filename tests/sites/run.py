#!/usr/bin/env python3
"""Tests three sites, each with four nodes, a replica and a gateway in its own network namespace.

Usage: ROWEN=target/debug/rowen tests/sites/run.py [SCENARIO...]

`cuts` cuts off each site in turn. `locality` checks where requests run, and looks for prompts in the packets between
sites. The test needs root, and changes nothing outside its own namespaces. Timing settings have their defaults,
but jobs have no default tolerance.
"""

import argparse
import json
import os
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise, permutations
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from network import SITES, Network, address

from dev import testbed
from dev.testbed import ACCEPTED, ROWEN, UNSHARE, check, report_skip, require_namespaces

# The last byte of each address in a site.
NODES, REPLICA, GATEWAY = range(1, 5), 5, 6
SLOTS = 4
TOKENS_PER_S = 10
# The time in which the leader must notice a cut, and in which the nodes' witnesses stop vouching after one.
SETTLE_S = 30
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Fleet(testbed.Cluster):
    """The name of each process begins with its site."""

    settings = "[timing]\ndefault_tolerance_ms = 0\n"

    def __init__(self, work, round_trip_ms):
        super().__init__(work, [f"{address(site, REPLICA)}:7077" for site in SITES], tls=True)
        self.network = Network(work / "wan.pcap", round_trip_ms)
        # The input and output tokens of every answer.
        self.received = []
        self.failures = set()
        for count, (site, listen) in enumerate(zip(SITES, self.addresses), 1):
            self.start(f"{site}-replica", *self.prepare_replica(f"{site}-replica", listen, self.settings))
            self.until("the replica to vote", lambda count=count: len(self.voters()) == count)
        self.add_nodes()
        self.host_model()
        self.start_gateways()

    def spawn(self, name, *words, **variables):
        super().spawn(name, "nsenter", f"--net=/run/netns/{name.split('-')[0]}", *words, **variables)

    def json(self, *words):
        """Returns an empty object if the command fails without output."""
        return json.loads(self.run("-o", "json", *words, good=None) or "{}")

    def expect(self, condition, message):
        """Like `check`, but lets a long scenario continue."""
        if not condition and message not in self.failures:
            self.failures.add(message)
            print(f"  FAILED: {message}", flush=True)

    def voters(self):
        return [one for one in self.json("cluster", "status").get("replicas", []) if one["role"] != "learner"]

    def add_nodes(self, sites=SITES, *flags):
        node = {"gpu": {"model": "H100", "count": 2, "memory_mib": 81920}, "cpus": 16, "memory_mib": 65536}
        groups = [{"names": f"{site}-[1-4]", "site": site, "rack": site, "leafs": site, **node} for site in sites]
        fabric = {"leafs": [{"names": site} for site in sites], "nodes": groups}
        self.run("fabric", "set", self.write("fabric.json", fabric))
        for site in sites:
            for number in NODES:
                self.start(f"{site}-{number}", *self.prepare_agent(f"{site}-{number}", 2, address(site, number)), *flags)

    def host_model(self):
        """Fills one node of each site with a single filler, so that the leader always reaches some of its instances."""
        engine = [ROWEN, "sim", "engine", "--host", "0.0.0.0", "--token-interval-ms", str(1000 // TOKENS_PER_S)]
        filler = {"name": "sim", "serve": {"model": "sim-1", "engine": "vllm", "concurrency": SLOTS}, "command": engine}
        filler |= {"resources": {"gpus": 2}, "instances": {"min": 3, "max": 3}, "value_per_gpu_hour": 1}
        for site in SITES:
            self.submit(site)
        self.run("model", "price", "sim-1", "--input", "0.10", "--output", "0.40")
        self.run("filler", "deploy", self.write("sim.json", filler))
        self.run("buyer", "set", "acme", "--credit", "100")
        self.keys = {site: self.run("key", "create", site, "--tenant", "acme", "--site", site) for site in SITES}
        self.keys[None] = self.run("key", "create", "anywhere", "--tenant", "acme")

    def submit(self, site):
        """Starts a job on three nodes. Each worker writes its start and then the time, every second, to a journal."""
        journal = f"{self.directory}/{site}.$RANK.journal"
        script = f"exec >>{journal}; echo start; while date +%s; do sleep 1; done"
        flags = ["--name", site, "-n", 3, "-g", 2, "--set", f"nodes.only={site}-[1-4]"]
        self.run("submit", *flags, "--", "sh", "-c", script, good=ACCEPTED)
        self.until(f"the job in {site} to start", lambda: self.json("job", "show", site).get("state") == "running")

    def start_gateway(self, site, *flags):
        name = f"{site}-gateway"
        if name in self.processes:
            self.terminate(name)
        listen = ["--listen", f"{address(site, GATEWAY)}:8000", "--data-dir", self.directory / name]
        listen += ["--allow-http", "--metrics-listen", f"{address(site, GATEWAY)}:9464"]
        self.start(name, "gateway", *listen, "--tls", self.certificate("gateway", name), *flags)

    def start_gateways(self, have_sites=True):
        for site in SITES:
            flags = ["--site", site, "--site-listen", f"{address(site, GATEWAY)}:8444"]
            self.start_gateway(site, *(flags if have_sites else []))
        self.await_routes()

    def await_routes(self):
        for site in SITES:
            for target in SITES:
                self.until(f"{site} to reach {target}", lambda pair=(site, target): self.status_of(*pair) == 200)

    def status_of(self, site, only_in):
        try:
            self.stream(site, 1, only_in)
        except urllib.error.URLError as error:
            return getattr(error, "code", None)
        return 200

    def stream(self, site, tokens, only_in=None, prompt="Hello"):
        """Reads a whole answer from a site's gateway. Returns the seconds before each token."""
        body = {"model": "sim-1", "messages": [{"role": "user", "content": prompt}], "max_tokens": tokens}
        body |= {"ignore_eos": True, "stream": True, "stream_options": {"include_usage": True}}
        headers = {"Authorization": f"Bearer {self.keys[only_in]}", "Content-Type": "application/json"}
        url, times = f"http://{address(site, GATEWAY)}:8000/v1/chat/completions", [time.monotonic()]
        with OPENER.open(urllib.request.Request(url, json.dumps(body).encode(), headers), timeout=20) as response:
            for event in (json.loads(line[6:]) for line in response if line.startswith(b"data: {")):
                check("error" not in event, f"a stream in {site} failed: {event}")
                times += [time.monotonic() for choice in event["choices"] if choice["delta"].get("content")]
        check(len(times) - 1 == tokens, f"a stream in {site} had {len(times) - 1} of {tokens} tokens")
        self.received.append(Counter(input=event["usage"]["prompt_tokens"], output=tokens))
        return [later - earlier for earlier, later in pairwise(times)]

    def metric(self, name):
        """Returns the sum over all gateways."""
        pages = [OPENER.open(f"http://{address(site, GATEWAY)}:9464/metrics", timeout=10).read() for site in SITES]
        lines = b"".join(pages).decode().splitlines()
        return sum(int(line.split()[1]) for line in lines if line.startswith(f"rowen_gateway_{name} "))

    def problems(self):
        """Omits the problems of the machine that runs the test."""
        return [one for one in self.json("status")["problem_details"] if not one["kind"].endswith("disk_full")]

    def await_problem(self, part):
        matches = lambda one: one["kind"] == "gateway_unlinked" and part in one["message"]
        self.until(f"a problem with {part!r}", lambda: any(map(matches, self.problems())))

    def check_jobs(self):
        for site in SITES:
            for rank in range(3):
                lines = (self.directory / f"{site}.{rank}.journal").read_text().split()
                check(lines.count("start") == 1, f"worker {rank} in {site} has started twice")
                check(int(lines[-1]) > time.time() - 5, f"worker {rank} in {site} has stopped")

    def check_invoice(self):
        time.sleep(2)  # A gateway writes a report every second.
        self.until("all usage to be reported", lambda: self.metric("spooled_reports") == 0)
        billed, received = Counter(), sum(self.received, Counter())
        for row in self.json("invoice", "--tenant", "acme")["rows"]:
            billed["output" if row["tokens"]["token_type"] == "output" else "input"] += row["tokens"]["count"]
        check(billed == received, f"billed {billed}, but received {received}")
        return f"the invoice has exactly the {received.total()} tokens of {len(self.received)} answers"


def cuts(fleet, options):
    has_witnesses = lambda node: fleet.json("node", "show", node).get("witnesses")
    fleet.until("witnesses", lambda: all(has_witnesses(f"{site}-{number}") for site in SITES for number in NODES))
    time.sleep(SETTLE_S)
    for site in SITES:
        print(f"  {site}: {cut_with_clients(fleet, site, options.cut_seconds)}", flush=True)
        fleet.await_routes()
    for job in (fleet.json("job", "show", site) for site in SITES):
        check((job["state"], job["attempt"]) == ("running", 1), f"a job was interrupted: {job}")
    return "no job stopped or ran twice"


def cut_with_clients(fleet, site, seconds):
    """In every site, one stream lasts from before the cut until after it, and short streams follow each other."""
    is_over, counters = threading.Event(), ["remote_attempts_total", "continuations_total", "retries_total"]
    before = [fleet.metric(name) for name in counters]

    def repeat(where, tokens):
        pauses = []
        while not is_over.is_set():
            pauses.append(max(fleet.stream(where, tokens)))
        return pauses

    with ThreadPoolExecutor(2 * len(SITES)) as pool:
        long = [pool.submit(fleet.stream, where, (seconds + SETTLE_S) * TOKENS_PER_S) for where in SITES]
        short = [pool.submit(repeat, where, 3) for where in SITES]
        try:
            time.sleep(2)
            healed_s = cut(fleet, site, seconds)
        finally:
            is_over.set()
    pauses = [max(one.result()) for one in long] + [pause for one in short for pause in one.result()]
    after = [fleet.metric(name) for name in counters]
    fleet.expect(after == before, f"requests have moved: {counters} rose from {before} to {after}")
    return f"{len(pauses)} local streams, longest pause {max(pauses):.1f} s, healthy {healed_s:.0f} s after the cut"


def cut(fleet, site, seconds):
    """Returns how long the cluster needs to recover."""
    others = [one for one in SITES if one != site]
    fleet.env["ROWEN_ADDR"] = ",".join(f"{address(one, REPLICA)}:7077" for one in others)
    fleet.network.cut(site)
    end = time.monotonic() + seconds
    time.sleep(SETTLE_S)
    check(fleet.status_of(site, others[0]) == fleet.status_of(others[0], site) == 503, "the cut is not reported")
    fleet.expect(fleet.metric("has_leader") == 2, "a gateway has not found the leader")
    while True:
        problems = fleet.problems()
        # A replica has no site, so it is reported by itself.
        found = [(one["kind"], site in one["message"]) for one in problems if one["kind"] != "replica_down"]
        fleet.expect(found == [("site_unreachable", True)], f"expected one problem about {site}: {problems}")
        fleet.check_jobs()
        time.sleep(min(10, max(0, end - time.monotonic())))
        if time.monotonic() >= end:
            break
    fleet.network.heal()
    fleet.env["ROWEN_ADDR"] = ",".join(fleet.addresses)
    fleet.until("the problems to end", lambda: not fleet.problems())
    healed_s = time.monotonic() - end
    time.sleep(SETTLE_S)
    fleet.check_jobs()
    return healed_s


def locality(fleet, _):
    def leaving(sites, streams):
        """Runs streams at once in each site, and returns how many of them have left it."""
        time.sleep(2)  # The gateways learn that each other's earlier requests have ended.
        before = fleet.metric("remote_attempts_total")
        with ThreadPoolExecutor(len(sites) * streams) as pool:
            results = []
            for site in sites * streams:
                results.append(pool.submit(fleet.stream, site, 3 * TOKENS_PER_S, prompt="secret-anywhere"))
                time.sleep(0.05)
        for result in results:
            result.result()
        return fleet.metric("remote_attempts_total") - before

    def visible(label):
        """Forces a request from each site to each other site, and returns how many prompts the capture shows."""
        prompts = {pair: f"secret-{label}-{'-'.join(pair)}" for pair in permutations(SITES, 2)}
        for (site, target), prompt in prompts.items():
            fleet.stream(site, 2, target, f"{prompt} {prompt}")  # A packet's end can divide only one copy.
        return sum(prompt.encode() in fleet.network.capture.read_bytes() for prompt in prompts.values())

    check(sum(leaving(SITES, SLOTS) for _ in range(5)) == 0, "a request left a site that had a free slot")
    check(leaving(SITES[:1], SLOTS + 2) == 2, "exactly the requests without a local slot must leave")
    check(visible("linked") == 0 and b"secret-" not in fleet.network.capture.read_bytes(), "a prompt is readable")
    check(not (problems := fleet.problems()), f"unexpected problems: {problems}")

    fleet.run("cert", "revoke", "gateway/west-gateway", "--yes")
    fleet.await_problem("instances in site west")
    check(fleet.status_of("east", "west") == 503, "a revoked gateway is still in use")
    fleet.start_gateway("west", "--site", "wset")
    fleet.await_problem("site wset")

    fleet.start_gateways(have_sites=False)
    check(visible("direct") == 6, "the capture misses prompts that are not encrypted")
    fleet.await_problem("has no site")
    fleet.start_gateways()
    return f"0 of {15 * SLOTS} requests left a site with free slots; 6 of 6 prompts readable without --site, 0 with it"


def isolate():
    """Restarts the script in its own namespaces. Returns a new directory, or nothing if the test cannot run."""
    if os.getpid() != 1:
        require_namespaces()
        if not os.path.exists("/dev/net/tun"):
            return report_skip("tun", f"{sys.argv[0]} needs /dev/net/tun")
        os.execvp("unshare", [*UNSHARE, sys.executable, "-B", *sys.argv])
    testbed.run("mount", "-t", "tmpfs", "none", "/run")
    work = Path(tempfile.mkdtemp(prefix="rowen-sites-"))
    print(f"logs and wan.pcap: {work}", flush=True)
    return work


def main():
    scenarios = {"locality": locality, "cuts": cuts}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help="default: all")
    parser.add_argument("--cut-seconds", type=int, default=180, help="length of each cut, 40 or more (default: 180)")
    parser.add_argument("--round-trip-ms", type=int, default=80, help="delay between two sites (default: 80)")
    options = parser.parse_args()
    if set(options.scenarios) - set(scenarios) or options.cut_seconds < 40:
        parser.error(f"choose from {', '.join(scenarios)}, and cut for at least 40 seconds")
    if not (work := isolate()):
        return
    fleet = Fleet(work, options.round_trip_ms)
    for name in options.scenarios or scenarios:
        print(f"{name}: {scenarios[name](fleet, options)}; {fleet.check_invoice()}", flush=True)
    check(not fleet.failures, f"{len(fleet.failures)} checks failed")
    check(fleet.json("status")["violations"] == [], "the state violates an invariant")


if __name__ == "__main__":
    main()
