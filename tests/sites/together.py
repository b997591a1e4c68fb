#!/usr/bin/env python3
"""Runs gangs, roles, fillers, batches, leases, prepaid buyers, guests and a power limit on one TLS cluster with faults.

Usage: ROWEN=target/debug/rowen tests/sites/together.py [--minutes N] [--seed N]

Two sites have nodes and gateways, and a third has only a replica. Nodes are drained, the power limit falls, the leader
slows down, a site is cut off, and a backup is restored. `rowen status` must name each fault, no GPU may have two
owners, every job must start, requests may fail only as documented, and the answers, receipts, leases and invoices
must agree. The test needs root.
"""

import argparse
import csv
import json
import shutil
import time
from collections import Counter
from decimal import Decimal

import run
from customers import BATCH_LINES, BUYERS, GPU_HOUR_MICROS, LEASE_GPUS, LEASE_S, SITES, Customers
from network import SITES as REPLICA_SITES
from network import address

from dev.testbed import ROWEN, check, output

NODES = [(site, number) for site in SITES for number in run.NODES]


class Fleet(run.Fleet):
    wait_s = 120
    settings = "join_tokens = true\n"

    def certificate(self, role, name):
        directory = super().certificate(role, name)
        if role == "replica":
            shutil.copy(self.directory / "tls/ca.key", directory)
        return directory

    def host_model(self):
        for line in (
            "queue set research --guarantee 4",
            "market set --forecast false --min-term 10s --hand-over 2s --hand-back 2s",
            f"price set H100 --kind spot --per-gpu-hour {GPU_HOUR_MICROS['spot'] / 10**6} --notice 5s",
            f"price set H100 --kind on-demand --per-gpu-hour {GPU_HOUR_MICROS['on-demand'] / 10**6}",
            "model price sim-1 --input 10 --output 40",
            "buyer set acme --credit 1000",
            "buyer set prepaid --credit 0",
            "power declare H100 --host 1kW --idle-gpu 100W --busy-gpu 700W",
            # This limit leaves one of the site's eight GPUs idle.
            "power set site=west 9kW",
        ):
            self.run(*line.split())

    def add_nodes(self):
        super().add_nodes(SITES, "--allow-root-buyers")

    def start_gateways(self):
        (store := self.directory / "store").mkdir()
        for site in SITES:
            self.start_gateway(site, "--site", site, "--site-listen", f"{address(site, run.GATEWAY)}:8444", "--store", store)

    def await_status(self, kind, subject="", is_listed=True):
        problems = lambda: self.json("status").get("problem_details")
        agrees = lambda all: all is not None and any(one["kind"] == kind and subject in one["message"] for one in all) == is_listed
        self.until(f"{kind} {subject} to {'appear' if is_listed else 'disappear'}", lambda: agrees(problems()), pause_s=1)

    def journal(self):
        return [line.split() for line in (self.directory / "journal").read_text().splitlines()]


def drain(fleet, random):
    node = "{}-{}".format(*random.choice(NODES))
    fleet.run("node", "drain", node, "--reason", "maintenance")
    yield "node_cordoned", node
    fleet.run("node", "undrain", node)


def lower_power(fleet, random):
    site = random.choice(SITES)
    fleet.run("power", "set", f"site={site}", "4kW", "--name", "event", "--ramp", "1s")
    yield "power_limit_exceeded", site
    fleet.run("power", "set", f"site={site}", "none", "--name", "event")


def slow_leader(fleet, _):
    (leader,) = fleet.until("a leader", lambda: [one["addr"] for one in fleet.voters() if one["role"] == "leader"])
    fleet.network.slow(REPLICA_SITES[fleet.addresses.index(leader)])
    yield "replica_slow", ""
    fleet.network.heal()


def cut(fleet, random):
    fleet.network.cut(site := random.choice(SITES))
    yield "site_unreachable", site
    fleet.network.heal()


def inflict(fault, fleet, random):
    """A fault yields its problem, and then repairs itself."""
    began = time.monotonic()
    for problem in fault(fleet, random):
        fleet.await_status(*problem)
        print(f"  {' '.join(problem).strip()} after {time.monotonic() - began:.0f} s", flush=True)
        time.sleep(random.uniform(5, 20))
    fleet.await_status(*problem, is_listed=False)


def restore(fleet, customers):
    """Jobs start and end after the backup. Nothing is sold then, because a restore loses those charges."""
    for seconds in (40, 40, 5, 5, 5, 5):
        customers.train(seconds)
    fleet.run("cluster", "backup", "all.backup")
    time.sleep(8)
    first, *others = names = [f"{site}-replica" for site in REPLICA_SITES]
    for name in names:
        fleet.kill(name)
        shutil.rmtree(fleet.directory / name)
    fleet.run("cluster", "restore", "all.backup", "--config", f"{first}.toml", "--longest-lease", "20s", env=fleet.server_env())
    fleet.start(first)
    for kind in ("market_closed", "keys_suspended"):
        fleet.await_status(kind)
    for name in others:
        fleet.run("cluster", "join", "--peer", fleet.addresses[0], "--config", f"{name}.toml", env=fleet.server_env())
        fleet.start(name)
    for line in ("cluster wait --voters 3", "key confirm --all", "market open"):
        fleet.run(*line.split())


def check_jobs(fleet, customers):
    fleet.until("all leases to end", lambda: fleet.json("lease", "list").get("leases") == [])
    for job in fleet.json("queue", "--tenant", "acme")["jobs"]:
        fleet.run("cancel", job["id"], good=None)
    fleet.until("all jobs to finish", lambda: fleet.json("queue").get("jobs") == [])
    journal = fleet.journal()
    conflicts = [line for line in journal if line[0] == "conflict"]
    check(not conflicts, f"a GPU had two owners: {conflicts}")
    completed = {job["spec"]["name"] for job in fleet.json("queue", "--all")["jobs"] if job["state"] == "completed"}
    missing = set(customers.jobs) - (completed & {line[1] for line in journal})
    check(not missing, f"these jobs have not run to their end: {missing}")


def check_bills(fleet, customers):
    batch = lambda name: json.load(customers.call("acme", f"batches/{name}"))
    for name in customers.batches:
        fleet.until(f"{name} to complete", lambda name=name: batch(name)["status"] == "completed")
        lines = [json.loads(line)["response"] for line in customers.call("acme", f"files/{batch(name)['output_file_id']}/content")]
        check(len(lines) == BATCH_LINES, f"{name} has {len(lines)} answers")
        customers.answers |= {line["request_id"]: line["body"]["usage"]["completion_tokens"] for line in lines}
    billed = Counter()
    for buyer in BUYERS:

        def export(buyer=buyer):
            file = customers.call(buyer, f"receipts/export?month={time.strftime('%Y-%m', time.gmtime())}")
            rows = list(csv.DictReader(file.read().decode().splitlines()))
            return all(row["outcome"] != "difference" for row in rows) and rows

        rows = fleet.until(f"the receipts of {buyer} to have the tokens of its invoice", export)
        invoice = fleet.json("invoice", "--tenant", buyer)
        micros = sum(row["amount_micros"] for row in invoice["rows"] if row["tokens"])
        check(sum(Decimal(row["cost"]) for row in rows) * 10**6 == micros, f"the receipts of {buyer} do not cost {micros}")
        check(buyer != "prepaid" or invoice["balance_micros"] <= 0, f"the prepaid buyer owes {invoice['balance_micros']}")
        for row in rows:
            billed[row["id"]] += int(row["output_tokens"] or 0)
    wrong = {name: (tokens, billed[name]) for name, tokens in customers.answers.items() if billed[name] != tokens}
    check(not wrong, f"the received and billed tokens differ: {wrong}")


def check_leases(fleet, customers):
    """Uses the cluster's list, because a purchase can succeed without an acknowledgment."""
    leases = {lease["id"]: lease for lease in fleet.json("lease", "list", "--all", "--tenant", "acme")["leases"]}
    rows = [row for row in fleet.json("invoice", "--tenant", "acme")["rows"] if not row["tokens"]]
    missing = ({lease["id"] for lease in customers.leases} | {row["lease"] for row in rows}) - set(leases)
    check(not missing, f"these leases were bought or billed, but are not listed: {missing}")
    for number, lease in leases.items():
        gpu_ms = Counter()
        for row in (row for row in rows if row["lease"] == number):
            micros = row["gpu_ms"] * GPU_HOUR_MICROS[lease["kind"]] // 3_600_000
            check(row["amount_micros"] == {"usage": micros, "credit": -micros}.get(row["charge"]), f"wrong charge: {row}")
            gpu_ms[row["charge"]] += row["gpu_ms"]
        term_ms = max(0, lease["end_unix_ms"] - lease["start_unix_ms"])
        check(term_ms <= LEASE_S * 1000 if lease["taken_back"] else term_ms == LEASE_S * 1000, f"wrong term: {lease}")
        check(gpu_ms["usage"] == LEASE_GPUS * term_ms, f"wrong billed time: {gpu_ms} for {lease}")
        check(gpu_ms["credit"] <= gpu_ms["usage"], f"more credit than usage: {gpu_ms} for {lease}")


def check_the_journal_finds_a_conflict(fleet, customers):
    nested = customers.journaled("outer", *customers.journaled("inner", "true"))
    output(*nested, env={**fleet.env, "ROWEN_NODE": "planted", "ROWEN_GPUS": "0"})
    check([line[0] for line in fleet.journal()] == ["start", "conflict"], "the journal misses a second owner")
    (fleet.directory / "journal").unlink()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=30, help="least time with faults (default: 30)")
    parser.add_argument("--seed", type=int, default=1, help="selects the work and the faults, but not their timing")
    options = parser.parse_args()
    if not (work := run.isolate()):
        return
    fleet = Fleet(work, round_trip_ms=20)
    customers = Customers(fleet, options.seed)
    check_the_journal_finds_a_conflict(fleet, customers)
    engine = customers.journaled("filler", ROWEN, "sim", "engine", "--host", "0.0.0.0", "--token-interval-ms", 100)
    filler = {"name": "sim", "serve": {"model": "sim-1", "engine": "vllm"}, "command": engine, "resources": {"gpus": 1}}
    filler |= {"instances": {"min": 2, "max": 18}, "value_per_gpu_hour": 1, "notice": "3s", "warm_up": "1s", "settle": "1s"}
    fleet.run("filler", "deploy", fleet.write("sim.json", filler))
    for half in ("before the restore", "after the restore"):
        if half == "after the restore":
            restore(fleet, customers)
        end = time.monotonic() + options.minutes * 30
        with customers.active():
            while time.monotonic() < end:
                # The payment runs out within the round.
                fleet.run("buyer", "paid", "prepaid", "0.02", "--reference", customers.name("wire"))
                for fault in (drain, lower_power, slow_leader, cut):
                    inflict(fault, fleet, customers.random)
        check_jobs(fleet, customers)
        check_bills(fleet, customers)
        check_leases(fleet, customers)
        starts = Counter("guest" if node.startswith("guest") else name.split("-")[0] for _, name, node, *_ in fleet.journal())
        counts = {name: len(getattr(customers, name)) for name in ("jobs", "leases", "batches", "answers")}
        print(f"{half}: {counts}; errors: {dict(customers.unanswered)}; GPU starts: {dict(starts)}", flush=True)
    check(not fleet.failures, f"{len(fleet.failures)} checks failed")
    check(all(counts.values()) and len(starts) == 6, "a kind of work has never run")
    check(fleet.json("status")["violations"] == [], "the state violates an invariant")


if __name__ == "__main__":
    main()
